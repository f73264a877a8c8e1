//! The reports that a message requests.

use bytes::Bytes;
use mq_wire::{Feedback, Mqmd, QMgrName};
use mqe::outbox::{EntryKind, OutboxEntry};
use mqe::{DeviceMessage, DeviceName};
use qmgr::{ReportKind, ReportMessage, report_message};

use crate::core::turn::Turn;
use crate::core::undelivered::letter::{DeadLetter, to_mq_even_if_expired};

/// A report that is due, before it is built.
#[derive(Debug)]
pub(in crate::core) struct RequestedReport {
    pub(in crate::core) kind: ReportKind,
    /// The descriptor of its message, with the remaining expiry.
    pub(in crate::core) md: Mqmd,
    pub(in crate::core) data: Bytes,
}

impl RequestedReport {
    pub(in crate::core) fn new(kind: ReportKind, message: &DeviceMessage, turn: &Turn) -> Self {
        let (md, data) = to_mq_even_if_expired(message, turn.now.wall_ms);
        Self { kind, md, data }
    }

    pub(in crate::core) fn exception(letter: &DeadLetter) -> Self {
        Self {
            kind: ReportKind::Exception(Feedback(letter.reason.0)),
            md: letter.md.clone(),
            data: letter.body.clone(),
        }
    }

    /// Returns the report message, unless its message does not request one.
    pub(in crate::core) fn build(&self, reporter: QMgrName, turn: &Turn) -> Option<ReportMessage> {
        report_message(turn.qmgr_now(), reporter, self.kind, &self.md, &self.data, self.md.expiry)
    }
}

pub(in crate::core) fn requested_report(
    kind: ReportKind,
    message: &DeviceMessage,
    turn: &Turn,
) -> Option<RequestedReport> {
    kind.is_wanted(&message.descriptor).then(|| RequestedReport::new(kind, message, turn))
}

/// Returns the outbox entry that puts a report.
pub(crate) fn report_entry(
    report: ReportMessage,
    device: Option<DeviceName>,
    origin: QMgrName,
    wall_ms: u64,
) -> OutboxEntry {
    let ReportMessage { queue, q_mgr, md, body } = report;
    let message = DeviceMessage::from_mq(queue, origin, &md, body, wall_ms);
    OutboxEntry { kind: EntryKind::Report, device, q_mgr, message }
}

/// Returns the queue manager that a report names: the device, unless the message is for a whole group.
pub(crate) fn reporter(device: &DeviceName) -> Option<QMgrName> {
    (!device.is_class()).then(|| device.queue_manager())
}

/// Like [`reporter`], for an outbox entry. Only a dead letter was a message for its device.
pub(crate) fn entry_reporter(entry: &OutboxEntry) -> Option<QMgrName> {
    match entry.kind {
        EntryKind::DeadLetter(_) => reporter(entry.device.as_ref()?),
        _ => None,
    }
}
