//! Keeps the versions before the current one, which become current again if that is halted or rolled back.

use store::Id;

use super::Tracking;
use super::kept::KeptIndex;
use super::record::Record;
use super::versions::Subject;
use crate::area::common::{Ending, Version};
use crate::area::messages::Messages;
use crate::area::messages::transaction::Transaction;

/// The numbers of previous versions for one group and key, and in all. With two, a bad correction does not push out the last
/// good version.
const PER_SUBJECT_MAX: usize = 2;
const TOTAL_MAX: usize = 2_000;

impl Messages {
    /// Keeps a current message that is replaced.
    pub(super) fn keep_as_previous(&mut self, current: Id, tx: &mut Transaction) {
        self.tracking.set_previous(current, true, self.now.wall_ms);
        let subject = self.tracking.records.get(current).and_then(Subject::of);
        let previous = subject.map(|subject| self.tracking.previous_for(subject)).unwrap_or_default();
        for id in previous.into_iter().skip(PER_SUBJECT_MAX) {
            self.forget_previous(id, tx);
        }
    }

    /// Makes the previous message current in place of a version, which can become current again.
    pub(super) fn restore_previous(&mut self, version: Version, tx: &mut Transaction) {
        let Some(head) = self.tracking.versions.get(version) else { return };
        let previous = self.tracking.restored_in_place_of(version);
        if let Some(id) = self.tracking.current_of(version) {
            self.tracking
                .versions
                .update(version, head.msg_id, self.now.wall_ms, |it| it.was_current = false);
            self.stop_keeping(id, tx);
        }
        if let Some(previous) = previous {
            self.tracking.set_previous(previous, false, self.now.wall_ms);
        }
    }

    /// Deletes the oldest previous messages, which only use the space that the limit leaves.
    pub(super) fn limit_previous(&mut self, bytes_max: u64, tx: &mut Transaction) {
        while let KeptIndex { previous, previous_bytes, limited_bytes, .. } = &self.tracking.kept
            && (previous_bytes + limited_bytes > bytes_max || previous.len() > TOTAL_MAX)
            && let Some(oldest) = previous.first().copied()
        {
            self.forget_previous(oldest, tx);
        }
    }

    /// Stops keeping a previous message, and its completed rollout.
    fn forget_previous(&mut self, id: Id, tx: &mut Transaction) {
        let version_of = |id: &Id| self.tracking.records.get(*id).and_then(Record::version);
        let rollout = self.tracking.kept.rollouts.iter().find(|it| version_of(it) == version_of(&id));
        if let Some(rollout) = rollout.copied() {
            self.withdraw_kept(rollout, Ending::Replaced, tx);
        }
        self.withdraw_kept(id, Ending::Replaced, tx);
    }
}

impl Tracking {
    /// Returns the message of a version that is current.
    pub(crate) fn current_of(&self, version: Version) -> Option<Id> {
        let is_own = |id: &Id| self.records.get(*id).and_then(Record::version) == Some(version);
        self.kept.current.iter().copied().find(is_own)
    }

    /// Returns the previous message that becomes current if a version is halted or rolled back. That needs the version to be
    /// current, or to have left none current.
    pub(super) fn restored_in_place_of(&self, version: Version) -> Option<Id> {
        let head = self.versions.get(version).filter(|head| !head.is_previous && !head.is_recalled)?;
        let subject = head.subject?;
        let mut others = self.versions.in_use_with(subject.key, false).filter(|(other, _)| *other != version);
        if others.any(|(_, it)| it.is_current && it.subject.is_some_and(|it| it.address == subject.address)) {
            return None;
        }
        let is_older = |id: &Id| self.records.get(*id).is_some_and(|it| it.put_time() <= subject.put_time);
        self.previous_for(subject).into_iter().find(is_older)
    }

    /// Returns the previous messages for a group and key, latest first.
    fn previous_for(&self, Subject { address, key, .. }: Subject) -> Vec<Id> {
        let has_subject = |id: &Id| {
            let record = self.records.get(*id).filter(|record| record.address == address);
            record.and_then(Subject::of).is_some_and(|subject| subject.key == key)
        };
        self.kept.previous.iter().rev().copied().filter(has_subject).collect()
    }

    /// Makes a current message a previous one, or the reverse.
    pub(super) fn set_previous(&mut self, id: Id, is_previous: bool, now_ms: u64) {
        let Some((record, version)) = self.records.get(id).and_then(|it| Some((it, it.version()?))) else {
            return;
        };
        self.versions.update(version, record.msg_id, now_ms, |head| {
            head.is_current = !is_previous;
            head.is_previous = is_previous;
        });
        self.kept.remove(id, record);
        self.records
            .change_extras(id, |extras| extras.kept.iter_mut().for_each(|it| it.is_previous = is_previous));
        if let Some(record) = self.records.get(id) {
            self.kept.insert(id, record);
        }
    }
}
