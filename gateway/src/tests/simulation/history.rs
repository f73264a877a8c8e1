//! The record of a run: what applications, devices and the operator observed, and what the disks synced.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mq_wire::Reason;
use mqe::area::OWNERS;
use store::{Id, Op, OwnerId, UnitId};

use super::disk::Disk;
use super::workload::find_tag;
use crate::schema::Blocked;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ReportKind {
    Arrival,
    Delivery,
    Expiration,
    Exception,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Location {
    Queue,
    /// With the waiting, parked and scheduled messages.
    DeviceStore,
    /// On the way to a remote source, a hub or a member.
    Outbox,
}

impl Location {
    fn of(OwnerId(owner): OwnerId) -> Self {
        if owner < *OWNERS.start() {
            Self::Queue
        } else if OWNERS.contains(&owner) {
            Self::DeviceStore
        } else {
            Self::Outbox
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Event {
    /// The application committed its put, or the gateway acknowledged a device's put.
    Accepted,
    /// The gateway refused a device's put or an operator's message.
    Refused,
    /// The application or the operator began to send the message. Without a further event, the outcome is unknown.
    SendStarted,
    /// The first segment is about to be put, ahead of the one that completes the message. It has the message's put time.
    FirstSegmentStarted,
    /// The operator found a dead letter of the message, and began to retry that of one device, or all of them.
    RetryStarted {
        device: Option<usize>,
    },
    /// The retry certainly had no effect.
    RetryFailed {
        device: Option<usize>,
    },
    /// The operator tried to remove a waiting copy of the message.
    RemovalRequested,
    /// The scripted exit was called, other than for a copy.
    ExitCalled,
    /// An application, device or exit got invalid content. The run continues.
    Mismatch(String),
    /// A device sent its put at QoS 0, which has no acknowledgement.
    SentAtQos0,
    /// The exit refused the message, failed or stalled.
    StoppedByExit,
    /// An exit asked for a retry, which must not change the outcome.
    RetriedByExit,
    /// An exit found that another put has its key.
    FoundDuplicate,
    /// A device read the message. It may still release or reject it.
    Read {
        device: usize,
    },
    Stored {
        device: usize,
    },
    /// The application retrieved a device's put.
    Retrieved,
    /// The application retrieved a dead letter. `device` is `None` for a device's put and for a whole class.
    DeadLetter {
        device: Option<usize>,
        reason: Reason,
    },
    Report(ReportKind),
    /// A delivery report named this device, or no device.
    ReportedDelivered {
        device: Option<usize>,
    },
    /// The sender or the operator tried to cancel the message.
    CancelRequested,
    /// The operator cancelled the message while this device's copy was a dead letter.
    LetterCancelled {
        device: usize,
    },
    Summary,
    /// The state of a copy in the message's delivery record, at the end of the run.
    Recorded {
        device: Option<usize>,
        state: String,
    },
    /// The rollout is shown as completed, at the end of the run.
    Completed,
    /// The result in a copy's record, at the end of the run.
    RecordedResult {
        device: Option<usize>,
        result: String,
    },
    /// The message's count in the state of the exit `tally`, at the end of the run.
    Tallied {
        host: &'static str,
        count: u32,
    },
    /// A device began to report a result.
    ResultSent {
        device: usize,
        is_applied: bool,
    },
    ResultAcknowledged {
        device: usize,
        is_applied: bool,
    },
    ResultRefused {
        device: usize,
    },
    /// The application retrieved the dead letter of a result.
    ResultLetter,
    PauseReport,
    /// The operator tried to resume the rollout.
    ResumeRequested,
    /// The operator tried to pause it.
    PauseRequested,
    /// The operator tried to retry the rollout, or to send a device the message again.
    RepeatRequested {
        device: Option<usize>,
    },
    /// The operator tried to set the message aside while faults were injected.
    SetAsideEarly,
    /// The operator set aside the message's dead letter in an outbox. If that parks it, a release retries the message.
    LetterSetAside,
    /// The operator sets aside the message with this number, which cannot succeed.
    HopelessSetAside(usize),
    /// A record with the message's data became durable.
    Written {
        host: &'static str,
        id: Id,
        location: Location,
    },
    Deleted {
        host: &'static str,
        id: Id,
    },

    // The following events concern no single message.
    /// A service crashed or its disk failed, which loses non-persistent messages.
    Restart {
        host: String,
    },
    /// The operator asked to delete the waiting messages of a device, or of any device.
    Purge {
        device: Option<usize>,
    },
    /// The operator asked that a device refuse new messages.
    RefuseNewMessages {
        device: usize,
    },
    Enabled {
        device: usize,
    },
    /// The operator asked to remove the device that never connects.
    DeviceRemovalRequested,
    /// A purge or removal of a device succeeded.
    Emptied {
        device: usize,
        started: Duration,
        is_purge: bool,
    },
    /// An operation at the gateway succeeded or failed.
    OperationEnded,
    /// The operator began to block the gateway's queue for devices' puts.
    PutQueueBlocked,
    PutQueueUnblocked,
    DiskFull {
        host: &'static str,
    },
    DiskFreed {
        host: &'static str,
    },
    /// The operator released the messages that were parked under the gateway's name, so they are put again.
    ParkedReleased,
    /// A device continued a download of which it had a part.
    Resumed,
    /// A device was told that the message that it was downloading is gone.
    DownloadStopped,
    /// The operator purged the parked messages that kept returning.
    HopelessPurged,
    /// `status` named a message that blocks others.
    Stall {
        id: String,
        blocks: Blocked,
        reason: Reason,
    },
    /// The operator successfully ran a command that `status` gave.
    Remedy(String),
    /// The gateway accepted the command to move the roaming device to the peer.
    DepartureStarted,
    /// The peer accepted the command to move the roaming device back to the gateway.
    ReturnStarted,
    /// The link between the gateway and its peer broke.
    PeerLinkBroken,
    /// The operator of either gateway tried `devices move --scheduled` for the roaming device.
    ScheduleMoveRequested,
    /// The gateway accepted `devices move --scheduled` for the roaming device.
    ScheduleMoved,
    /// The hub assigned some slots to another member.
    SlotsMoved,
    /// A sum in the state of the exit `tally`, at the end of the run.
    TallySum {
        host: &'static str,
        index: usize,
        count: u32,
    },
    /// The totals of a service matched a recount of its disk.
    Recounted,
    /// The gateway acknowledged the addition of the members to the group.
    GroupFilled,
    /// The operator asked to roll the version back, and was told that it is done.
    RollbackRequested,
    RolledBack,
    /// The gateway shows a version as cancelled, or as paused for its failures, and these devices as able to have it.
    Stopped {
        is_cancelled: bool,
        too_late: Vec<usize>,
    },
    /// A member has been removed, so its records are neither shown nor updated.
    MemberRemoved,
    /// A summary lists a device as missing.
    ListedAsMissing {
        device: usize,
    },
    /// What `devices show` says about a till's version at the end. `has` is a message's number.
    Standing {
        device: usize,
        has: Option<usize>,
        difference: Option<String>,
    },
    /// The operator asked to add a device to the tills.
    JoinRequested {
        device: usize,
    },
    Joined {
        device: usize,
    },
    LeaveRequested {
        device: usize,
    },
    /// The application retrieved a presence event.
    Presence {
        device: String,
        event: String,
        sequence: u64,
    },
    Note(String),
    Violation(String),
}

#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) at: Duration,
    pub(super) message: Option<usize>,
    pub(super) event: Event,
}

#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) entries: Vec<Entry>,
    pub(super) now: Duration,
    pub(super) has_violation: bool,
    /// The time of the last event other than a recount.
    pub(super) last_activity: Duration,
    /// The time at which a message last left a disk.
    pub(super) last_deletion: Duration,
    disks: Vec<WatchedDisk>,
}

#[derive(Debug)]
struct WatchedDisk {
    host: &'static str,
    disk: Arc<Disk>,
    /// The message number of each tagged record.
    records: BTreeMap<Id, usize>,
    uncommitted: BTreeMap<UnitId, Vec<(usize, Event)>>,
}

impl History {
    pub(super) fn watch(&mut self, host: &'static str, disk: Arc<Disk>) {
        self.disks.push(WatchedDisk { host, disk, records: BTreeMap::new(), uncommitted: BTreeMap::new() });
    }

    pub(super) fn add(&mut self, message: Option<usize>, event: Event) {
        tracing::info!(?message, at = ?self.now, ?event, "history");
        self.has_violation |= matches!(event, Event::Violation(_));
        if event != Event::Recounted {
            self.last_activity = self.now;
        }
        if matches!(event, Event::Deleted { .. }) {
            self.last_deletion = self.now;
        }
        self.entries.push(Entry { at: self.now, message, event });
    }

    pub(super) fn events_for_message(&self, message: usize) -> impl Iterator<Item = &Event> {
        self.entries.iter().filter(move |entry| entry.message == Some(message)).map(|entry| &entry.event)
    }

    /// Returns the number of the message whose data a live record has.
    pub(super) fn message_in(&self, host: &str, id: Id) -> Option<usize> {
        self.disks.iter().find(|disk| disk.host == host)?.records.get(&id).copied()
    }

    /// Adds the records that the disks have synced since the last call.
    pub(super) fn read_disks(&mut self) {
        let mut events = Vec::new();
        for WatchedDisk { host, disk, records, uncommitted } in &mut self.disks {
            for op in disk.take_synced() {
                let (written, deleted) = match op {
                    Op::Message(stored, message) => {
                        let Some((number, _)) = find_tag(&message.body) else { continue };
                        records.insert(stored.id, number);
                        let written =
                            Event::Written { host, id: stored.id, location: Location::of(message.owner) };
                        let Some(unit) = message.unit else {
                            events.push((number, written));
                            continue;
                        };
                        uncommitted.entry(unit).or_default().push((number, written));
                        continue;
                    }
                    Op::Commit(commit) => (
                        commit.unit.and_then(|unit| uncommitted.remove(&unit)).unwrap_or_default(),
                        commit.kills,
                    ),
                    _ => continue,
                };
                events.extend(written);
                let deleted = deleted.iter().filter_map(|deletion| records.remove_entry(&deletion.id));
                events.extend(deleted.map(|(id, number)| (number, Event::Deleted { host, id })));
            }
        }
        events.into_iter().for_each(|(number, event)| self.add(Some(number), event));
    }
}

/// Returns whether a message's last record was deleted just after the operator had purged the parked messages.
pub(super) fn is_deleted_by_park_purge(entries: &[Entry], message: usize) -> bool {
    const PURGE_TIME_MAX: Duration = Duration::from_millis(250);
    let is_change = |entry: &&Entry| {
        entry.message == Some(message) && matches!(entry.event, Event::Written { .. } | Event::Deleted { .. })
    };
    let Some(Entry { at, event: Event::Deleted { .. }, .. }) = entries.iter().rfind(is_change) else {
        return false;
    };
    let mut purges = entries.iter().filter(|entry| entry.event == Event::Purge { device: None });
    purges.any(|purge| (purge.at..purge.at + PURGE_TIME_MAX).contains(at))
}
