//! Deliberate bugs that the crash test can enable, to verify that it detects them
//! (store.md#how-it-is-tested). Outside this crate's tests, they are always disabled and compile to nothing.

/// A deliberate violation of one of the store's rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bug {
    /// Batches are acknowledged before they are synced.
    AckBeforeSync,
    /// Segments and body files are removed before their checkpoint is durable.
    DropBeforeCheckpoint,
    /// The directory is not synced after a segment is created.
    NoDirSync,
    /// The new checkpoint file is not synced before it is renamed.
    CheckpointNotSynced,
    /// The directory is not synced after the checkpoint is renamed.
    CheckpointRenameNotSynced,
    /// A checkpoint is written before the journal is synced up to its position.
    CheckpointBeforeJournalSync,
    /// Compaction's copy of a message becomes live even if the original was deleted.
    MoveWithoutRecheck,
    /// A group header reports data as synced before it is.
    SyncMarkerBeforeSync,
    /// A failed segment sync is treated as successful.
    IgnoredSyncError,
    /// A failed segment sync is retried, and the second result is trusted.
    RetriedSync,
    /// Recovery in a running process keeps all valid groups, instead of stopping at the last successful sync.
    UnsyncedTailTrusted,
    /// A body file is removed before the deletion of its last message is durable.
    BodyUnlinkedEarly,
    /// A body file is not synced.
    BodyNotSynced,
    /// Recovery removes unreferenced body files before its own writes are durable.
    OrphansRemovedEarly,
    /// Recovery does not back out open units.
    NoBackout,
    /// The first group written at startup is not synced.
    StartNotDurable,
    /// The checkpoint is not synced again when it is read at startup.
    CheckpointNotResynced,
    /// A key takes the value that was written last, instead of the one that was committed last.
    KeysInWriteOrder,
    /// The keyed changes within a commit record are not counted as live.
    CommitKeysUncounted,
    /// A footer is accepted even if it belongs to another segment.
    FooterSegmentUnchecked,
    /// The synced offsets in group headers are ignored, so an invalid group is always treated as a torn tail.
    SyncedOffsetsIgnored,
    /// The index is used without checking that its manifest matches the checkpoint.
    IndexUnchecked,
    /// Recovery does not compare the index's summaries with the journal.
    SummariesUnchecked,
    /// A summary remains valid after its queue's messages were loaded.
    SummaryKeptOnLoad,
    /// A record refers to a body in an earlier segment.
    SharedAcrossSegments,
    /// A copy in another segment keeps its distance to a shared tail.
    ReferenceCopiedUnchanged,
    /// A read leaves out the part of the body before a shared tail.
    PrefixDropped,
    /// Compaction does not read a shared tail whose holder is dead.
    DeadHolderIgnored,
    /// A read does not verify a shared tail.
    SharedTailUnchecked,
    /// A compact record counts as live twice, so that its segment outlives all of its messages.
    SegmentPinned,
    /// Each copy of a record gets its own copy of a shared tail.
    TailCopiedForEachReference,
    /// The size of a batch omits the bodies that it refers to.
    SharedBytesUncounted,
    /// Compact messages are written while the `format` file does not allow them.
    CompactBeforeUpgrade,
    /// A node that takes over does not update the files that it already has.
    LocalFilesTrusted,
    /// The unknown outcome of a step is resolved by reading the mirror's head.
    OutcomeResolvedByRead,
    /// A commit whose wait for a replica was cancelled counts as durable.
    WarningIgnored,
    /// Histories are compared by their step numbers alone.
    StepNumbersCompared,
    /// A step is acknowledged before the marker file durably records that it was sent.
    SentStepNotSynced,
    /// A node concludes that writes are lost from a server that may be a former primary.
    StalePrimaryTrusted,
}

#[cfg(test)]
impl Bug {
    pub(crate) const MIRROR_BUGS: [Self; 7] = [
        Self::CompactBeforeUpgrade,
        Self::LocalFilesTrusted,
        Self::OutcomeResolvedByRead,
        Self::WarningIgnored,
        Self::StepNumbersCompared,
        Self::SentStepNotSynced,
        Self::StalePrimaryTrusted,
    ];

    pub(crate) const ALL: [Self; 32] = [
        Self::AckBeforeSync,
        Self::DropBeforeCheckpoint,
        Self::NoDirSync,
        Self::CheckpointNotSynced,
        Self::CheckpointRenameNotSynced,
        Self::CheckpointBeforeJournalSync,
        Self::MoveWithoutRecheck,
        Self::SyncMarkerBeforeSync,
        Self::IgnoredSyncError,
        Self::RetriedSync,
        Self::UnsyncedTailTrusted,
        Self::BodyUnlinkedEarly,
        Self::BodyNotSynced,
        Self::OrphansRemovedEarly,
        Self::NoBackout,
        Self::StartNotDurable,
        Self::CheckpointNotResynced,
        Self::KeysInWriteOrder,
        Self::CommitKeysUncounted,
        Self::FooterSegmentUnchecked,
        Self::SyncedOffsetsIgnored,
        Self::IndexUnchecked,
        Self::SummariesUnchecked,
        Self::SummaryKeptOnLoad,
        Self::SharedAcrossSegments,
        Self::ReferenceCopiedUnchanged,
        Self::PrefixDropped,
        Self::DeadHolderIgnored,
        Self::SharedTailUnchecked,
        Self::SegmentPinned,
        Self::TailCopiedForEachReference,
        Self::SharedBytesUncounted,
    ];
}

#[cfg(test)]
thread_local! {
    static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

/// Returns whether `bug` is enabled on this thread.
#[cfg(test)]
pub(crate) fn is_injected(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

/// Returns `false`, because bugs are enabled only in tests.
#[cfg(not(test))]
pub(crate) const fn is_injected(_bug: Bug) -> bool {
    false
}

/// Enables one bug on this thread, or disables all with `None`.
#[cfg(test)]
pub(crate) fn inject(bug: Option<Bug>) {
    PLANTED.set(bug);
}
