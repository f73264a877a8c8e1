//! The progress of messages that devices download in ranges (exactly-once.md#downloads).
//!
//! It is stored only at a clean shutdown. Without its progress, a message is in doubt like any other.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Buf;
use store::{Commit, Id, Recovered};

use super::Messages;
use super::outcome::Outcome;
use super::queue::Entry;
use super::tracking::CopyState;
use crate::area::common::{DeviceNumber, Table, keys};
use crate::area::registry::Recipient;
use crate::frame::download::GoneCause;

/// A step of a download. Offsets and lengths are those of the payload as the device gets it.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum DownloadStep {
    /// The latest delivery of the message does not carry its payload. `is_first` says that there was none before.
    Announced { length: u32, is_first: bool },
    /// The device requests the payload from this offset on, and so has not stored the message.
    Requested { length: u32, offset: u32 },
    /// The payload is about to be sent up to this offset.
    Sending { end: u32 },
}

/// The progress of a download since the gateway started.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct DownloadView {
    pub id: Id,
    pub length: u32,
    /// The offset up to which the payload has been sent.
    pub position: u32,
    /// The bytes sent, including repeats.
    pub sent_bytes: u64,
}

/// How much of a payload the device may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Extent {
    /// It was sent before a restart, or as a whole.
    Unknown,
    /// It lacks the last byte. With `is_exact`, it has nothing beyond the position.
    Partial { is_exact: bool },
    /// The last byte has been sent.
    Whole,
}

#[derive(Debug, Clone, Copy)]
struct Download {
    view: DownloadView,
    extent: Extent,
    /// The highest offset from which the device has resumed.
    resumed_at: u32,
    /// Whether the latest delivery is known not to have carried the payload.
    is_announced: bool,
    /// Whether the download has advanced since that delivery.
    has_advanced: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Downloads {
    open: BTreeMap<(DeviceNumber, Id), Download>,
    /// The last download of each device that was withdrawn. Its message may have no record that says why.
    withdrawn: BTreeMap<DeviceNumber, (Id, GoneCause)>,
    /// The devices whose download has ended without a confirm, so that later messages can be delivered.
    ended: BTreeSet<DeviceNumber>,
    /// The bytes of messages sent to each device since the start.
    sent_bytes: Table<u64>,
}

impl Downloads {
    pub(crate) fn of_device(&self, number: DeviceNumber) -> impl Iterator<Item = DownloadView> {
        self.open.range(number.messages()).map(|(_, download)| download.view)
    }

    pub(crate) fn sent_bytes(&self, number: DeviceNumber) -> u64 {
        self.sent_bytes[number]
    }

    /// Returns whether the device certainly lacks a message that it was sent.
    pub(super) fn is_incomplete(&self, number: DeviceNumber, id: Id) -> bool {
        let download = self.open.get(&(number, id));
        download.is_some_and(|download| {
            download.is_announced && matches!(download.extent, Extent::Partial { .. })
        })
    }

    /// Returns whether a download is the reason why the latest delivery of a message was not settled.
    pub(super) fn is_under_way(&self, number: DeviceNumber, id: Id) -> bool {
        let download = self.open.get(&(number, id));
        download.is_some_and(|download| {
            download.has_advanced || matches!(download.extent, Extent::Partial { .. })
        })
    }

    /// Returns whether the device cannot have a payload up to `offset`.
    pub(crate) fn is_beyond_sent(&self, number: DeviceNumber, id: Id, offset: u32) -> bool {
        let download = self.open.get(&(number, id));
        download.is_some_and(|download| {
            download.extent == Extent::Partial { is_exact: true } && offset > download.view.position
        })
    }

    pub(super) fn has_ended(&self) -> bool {
        !self.ended.is_empty()
    }

    pub(super) fn on_delivery(&mut self, number: DeviceNumber, id: Id) {
        let Some(download) = self.open.get_mut(&(number, id)) else { return };
        if !std::mem::take(&mut download.is_announced) {
            download.extent = Extent::Unknown;
        }
        download.has_advanced = false;
    }

    pub(super) fn on_released(&mut self, number: DeviceNumber, id: Id) {
        self.open.remove(&(number, id));
    }

    pub(super) fn on_finished(&mut self, number: DeviceNumber, id: Id, outcome: Outcome) {
        if self.open.remove(&(number, id)).is_some() && !matches!(outcome, Outcome::Delivered) {
            self.withdrawn.extend(outcome.copy_state().and_then(cause_of).map(|cause| (number, (id, cause))));
            self.ended.insert(number);
        }
    }

    pub(super) fn forget_device(&mut self, number: DeviceNumber) {
        self.withdrawn.remove(&number);
        self.ended.remove(&number);
        self.sent_bytes.take(number, |bytes| *bytes == 0);
    }

    /// Applies a step, and returns whether the download has advanced.
    fn apply(&mut self, number: DeviceNumber, id: Id, step: DownloadStep) -> bool {
        let new = Download {
            view: DownloadView { id, length: 0, position: 0, sent_bytes: 0 },
            extent: Extent::Unknown,
            resumed_at: 0,
            is_announced: true,
            has_advanced: false,
        };
        let download = self.open.entry((number, id)).or_insert(new);
        let before = (download.resumed_at, download.view.position);
        match step {
            DownloadStep::Announced { length, is_first } => {
                download.view.length = length;
                download.is_announced = true;
                if length == 0 {
                    download.extent = Extent::Whole;
                } else if is_first && download.extent == Extent::Unknown {
                    download.extent = Extent::Partial { is_exact: true };
                }
            }
            DownloadStep::Requested { length, offset } => {
                download.view.length = length;
                download.view.position = download.view.position.max(offset);
                download.resumed_at = download.resumed_at.max(offset);
                // After the last byte, this may be a delayed request of a device that has stored the message.
                if download.extent == Extent::Unknown {
                    download.extent = Extent::Partial { is_exact: false };
                }
            }
            DownloadStep::Sending { end } => {
                download.view.position = download.view.position.max(end);
                if end >= download.view.length {
                    download.extent = Extent::Whole;
                }
            }
        }
        let has_advanced = before != (download.resumed_at, download.view.position);
        download.has_advanced |= has_advanced;
        has_advanced
    }
}

fn cause_of(state: CopyState) -> Option<GoneCause> {
    match state {
        CopyState::Cancelled => Some(GoneCause::Cancelled),
        CopyState::Replaced => Some(GoneCause::Replaced),
        _ => None,
    }
}

impl Messages {
    /// Stores the incomplete downloads at the end of a start, after which no further byte may be permitted.
    pub(crate) fn save_downloads(&self, start: u32, commit: &mut Commit) {
        for (&(number, id), Download { view, .. }) in &self.downloads.open {
            if self.downloads.is_incomplete(number, id) {
                let fields = [start, view.length, view.position];
                commit.set(keys::download(number, id), fields.map(u32::to_be_bytes).concat());
            }
        }
    }

    /// Restores those of the previous start. Any start since, as of an older version, may have completed the others.
    pub(super) fn recover_downloads(&mut self, recovered: &Recovered, start: u32, commit: &mut Commit) {
        for (key, value) in recovered.keyed.iter().filter(|(key, _)| key.starts_with(keys::DOWNLOAD)) {
            commit.remove(key.clone());
            let mut fields = &value[..];
            if let Some((number, id)) =
                keys::parse_numbered(key).map(|(number, id)| (number, Id::from_u64(id)))
                && let [Ok(saved_at), Ok(length), Ok(offset)] = [(); 3].map(|()| fields.try_get_u32())
                && start.checked_sub(1) == Some(saved_at)
                && !recovered.restored
                && self.mailboxes[number].doubt(id).is_some()
            {
                self.downloads.apply(number, id, DownloadStep::Requested { length, offset });
            }
        }
    }

    /// Returns a message that was sent to the device and is not settled.
    pub(crate) fn downloadable(&self, number: DeviceNumber, id: Id) -> Result<Entry, GoneCause> {
        let mailbox = &self.mailboxes[number];
        let entry = match mailbox.doubt(id) {
            Some(doubt) => doubt.reject_reason.is_none().then_some(doubt.entry),
            // A new MQTT session has returned it to the queue.
            None => mailbox.queue.find(id).filter(|_| self.may_have_message(number, id)),
        };
        entry.ok_or_else(|| {
            let last = self.downloads.withdrawn.get(&number).filter(|(withdrawn, _)| *withdrawn == id);
            let recorded = || self.tracking.state_of(number, id).and_then(cause_of);
            last.map(|(_, cause)| *cause).or_else(recorded).unwrap_or(GoneCause::Unknown)
        })
    }

    /// Records a step in the download of a [`Self::downloadable`] message, and returns whether it has advanced. Progress
    /// restarts the message's timers, and cancels any suspicion that its earlier deliveries have raised.
    pub(crate) fn record_download_step(&mut self, device: &Recipient, id: Id, step: DownloadStep) -> bool {
        let number = device.number;
        let has_advanced = self.downloads.apply(number, id, step);
        let is_last =
            matches!(step, DownloadStep::Sending { .. }) && !self.downloads.is_incomplete(number, id);
        if is_last && self.mailboxes[number].doubt(id).is_none() && self.may_have_message(number, id) {
            // The delivery mark of a waiting message can be removed before the device confirms it.
            self.tracking.on_possibly_delivered(id);
        }
        if has_advanced || is_last {
            // A device that downloads one message at a time cannot settle those that wait for their turn.
            let others = self.downloads.of_device(number).map(|other| other.id).filter(|other| *other != id);
            for other in Vec::from_iter(others.filter(|other| self.downloads.is_incomplete(number, *other))) {
                self.restart_deadline(self.now, device, other);
            }
        }
        if has_advanced {
            self.clear_suspicion(number, id);
            self.restart_deadline(self.now, device, id);
            if let Some(doubt) = self.mailboxes[number].doubt_mut(id) {
                doubt.sent_at = doubt.sent_at.map(|_| self.now.instant);
            }
            self.history.record_progress(number);
        }
        has_advanced
    }

    pub(crate) fn count_sent_bytes(&mut self, number: DeviceNumber, bytes: u64) {
        self.downloads.sent_bytes[number] += bytes;
    }

    /// Adds sent bytes to a download, and returns whether it still exists.
    pub(crate) fn count_download_bytes(&mut self, number: DeviceNumber, id: Id, bytes: u64) -> bool {
        let download = self.downloads.open.get_mut(&(number, id));
        download.map(|download| download.view.sent_bytes += bytes).is_some()
    }

    /// Takes the devices whose download has ended without a confirm.
    pub(crate) fn take_ended_downloads(&mut self) -> BTreeSet<DeviceNumber> {
        let ended = std::mem::take(&mut self.downloads.ended);
        ended.iter().for_each(|number| self.shrink_if_idle(*number));
        ended
    }
}
