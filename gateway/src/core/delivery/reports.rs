//! Pending reports, dead letters and retries for deleted messages (`mqe::area::PendingReport`).
//!
//! Their records are read outside the core and return as commands. Each command puts the new message and
//! clears the pending entry in one transaction (exactly-once.md#device-to-mq).

use bytes::Bytes;
use mq_wire::{Feedback, Mqmd, QMgrName, Reason};
use mqe::area::PendingReport;
use mqe::frame::FRAME_BYTES_MAX;
use mqe::outbox::{EntryKind, OutboxEntry};
use mqe::{DeviceMessage, DeviceName};
use qmgr::{ReportKind, ReportMessage, Rights, TransactionalPut, report_message};
use store::{BodyRef, Commit, Id, OpenRecord, OwnerId, Record, ShareableRecord, StoreError};
use tokio::sync::oneshot;

use super::dead_letter::keep_shared;
use super::outbox::without_alias;
use super::transfer::gateway_put_identity;
use crate::core::command::{Command, DeadLetter};
use crate::core::event_loop::{Core, Turn};
use crate::core::lanes::Lane;
use crate::core::storage::bodies::{
    BodyBudget, MemoryPermit, read_blocking, read_shareable, write_body_file,
};
use crate::core::{CoreHandle, DeviceCommand};
use crate::refusal::RefusedBy;

/// The record of a message that has a pending report.
#[derive(Debug)]
pub(crate) struct PendingReportRecord {
    id: Id,
    device: DeviceName,
    pending: PendingReport,
    record: Result<ShareableRecord, StoreError>,
    /// The exits' outcomes for the next copies of a group message.
    pub(super) copy_outcomes: Option<super::copies::CopyOutcomes>,
    /// The memory permit, held until the core has processed the record.
    _permit: Option<MemoryPermit>,
}

impl PendingReportRecord {
    pub(in crate::core) fn new(
        id: Id,
        device: DeviceName,
        pending: PendingReport,
        record: Result<ShareableRecord, StoreError>,
    ) -> Self {
        Self { id, device, pending, record, copy_outcomes: None, _permit: None }
    }
}

/// The expiry passed on from a message that has already expired, in tenths of a second. It is one minute, so
/// that the report does not expire immediately.
pub(crate) const FALLBACK_EXPIRY: i32 = 600;

/// The length of the start of a payload that has the headers and the data for a report.
const REPORT_DATA_BYTES_MAX: usize = 256 << 10;

/// Returns a message's descriptor and data for its dead letter or report.
pub(crate) fn to_mq_even_if_expired(message: &DeviceMessage, wall_ms: u64) -> (Mqmd, Bytes) {
    let expired = || Mqmd { expiry: FALLBACK_EXPIRY, ..message.descriptor.clone() };
    message.to_mq_with_descriptor(message.to_mq(wall_ms).unwrap_or_else(expired))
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

/// Reads as much of a message as its pending action needs.
async fn read_for(
    pending: PendingReport,
    body: BodyRef,
    bodies: &BodyBudget,
    core: &CoreHandle,
) -> (Result<ShareableRecord, StoreError>, Option<MemoryPermit>) {
    if body.file_bytes() > REPORT_DATA_BYTES_MAX
        && let Some(kind) = report_kind(pending)
    {
        let permit = bodies.acquire(FRAME_BYTES_MAX).await;
        let body = body.clone();
        if let Some(start) = read_blocking(move || read_start_for(kind, &body)).await.transpose() {
            return (start.map(ShareableRecord::from), permit);
        }
    }
    let permit = bodies.acquire_for(&body).await;
    let mut read = read_shareable(body).await;
    // A long body needs a file, because copies in different journal segments cannot share it.
    if let Ok(ShareableRecord { record, .. }) = &mut read
        && pending == PendingReport::Copies
        && record.file.is_none()
        && record.body.len() > FRAME_BYTES_MAX
    {
        record.file = write_body_file(core, &record.body).await.unwrap_or_default();
    }
    (read, permit)
}

/// Returns a message with only the start of its payload, if that gives the same report.
fn read_start_for(kind: ReportKind, body: &BodyRef) -> Result<Option<Record>, StoreError> {
    let OpenRecord { envelope, body, .. } = body.open()?;
    let is_enough = DeviceMessage::from_envelope(&envelope, Bytes::new())
        .is_ok_and(|message| !kind.needs_whole_message(&message.descriptor));
    let record = |body| Record { owner: OwnerId(0), envelope, body, file: None };
    is_enough.then(|| body.read_unverified(0..REPORT_DATA_BYTES_MAX).map(record)).transpose()
}

fn report_kind(pending: PendingReport) -> Option<ReportKind> {
    match pending {
        PendingReport::Delivered => Some(ReportKind::Delivery),
        PendingReport::Expired => Some(ReportKind::Expiration),
        PendingReport::Displaced => Some(ReportKind::Exception(Feedback(Reason::Q_FULL.0))),
        PendingReport::DeadLetter(_) | PendingReport::Again | PendingReport::Copies => None,
    }
}

impl Core {
    /// Spawns a job that reads the message for a pending report.
    pub(in crate::core) fn read_for_pending_report(
        &mut self,
        id: Id,
        device: DeviceName,
        pending: PendingReport,
        body: BodyRef,
    ) {
        let sender = self.sender();
        let bodies = self.context.bodies.clone();
        let core = self.handle().connection();
        let cached = self.cached_original.take_if(|(original, _)| *original == id);
        // Dead letters and retries can be delivered later, so their reads must finish in order.
        let (reading, finished) = oneshot::channel();
        let previous = match pending {
            PendingReport::DeadLetter(_) | PendingReport::Again => self.last_returned_read.replace(finished),
            _ => None,
        };
        self.context.tasks.spawn_job("reader for a pending report", async move {
            let _reading = reading;
            // Wait without a permit, which the previous job may need.
            if let Some(previous) = previous {
                _ = previous.await;
            }
            let (record, permit) = match cached {
                Some((_, record)) => (Ok(record), bodies.acquire_for(&body).await),
                None => read_for(pending, body, &bodies, &core).await,
            };
            let pending = Box::new(PendingReportRecord {
                id,
                device,
                pending,
                record,
                copy_outcomes: None,
                _permit: permit,
            });
            // Ignore a failed send: if the service is stopping, the report is still pending at the next
            // start.
            let _ = sender
                .send(Lane::Completion, Command::Device(DeviceCommand::PendingReport { pending }))
                .await;
        });
    }

    /// Sends a pending report, dead letter or retry. If that fails, it stays pending.
    pub(in crate::core) fn send_pending_report(&mut self, pending: PendingReportRecord, turn: &mut Turn) {
        let PendingReportRecord { id, device, pending, record, copy_outcomes, .. } = pending;
        let read = record.map_err(|error| error.to_string()).and_then(|read| {
            let (record, shared_body) = read.into_parts();
            turn.batch.share_body(shared_body);
            DeviceMessage::from_envelope(&record.envelope, record.body.clone())
                .map(|message| (message.with_file(record.file.clone()), record))
                .map_err(|error| error.to_string())
        });
        let (message, record) = match read {
            Ok(read) => read,
            Err(error) => {
                let description =
                    format!("message {id} of device {device}, with pending {pending:?}: {error}");
                self.record_damaged(id, description);
                return self.area.report_failed(id, turn.now.instant);
            }
        };
        if pending == PendingReport::Copies {
            if let Some(outcomes) = copy_outcomes {
                self.set_copy_outcomes(id, outcomes);
            }
            return self.make_copies((id, device), message, record, turn);
        }
        let unit = turn.batch.new_unit();
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        if let Err(reason) = self.put_pending_report(&device, message, pending, &mut commit, turn) {
            tracing::warn!(%device, %id, owed = ?pending, %reason, "cannot put a pending report or dead letter yet");
            self.back_out_unit(unit, turn);
            self.last_report_refusal = Some((id, reason));
            return self.area.report_failed(id, turn.now.instant);
        }
        self.last_report_refusal.take_if(|(refused, _)| *refused == id);
        if self.area.report_sent(id, &mut commit) {
            self.commit_unit(commit, turn);
        } else {
            self.back_out_unit(unit, turn);
        }
    }

    fn put_pending_report(
        &mut self,
        device: &DeviceName,
        message: DeviceMessage,
        pending: PendingReport,
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> Result<(), Reason> {
        let (md, data) = to_mq_even_if_expired(&message, turn.now.wall_ms);
        match pending {
            PendingReport::DeadLetter(reason) => {
                let (queue, q_mgr) = message.address(device);
                let DeviceMessage { file, origin_qmgr, .. } = message;
                let letter = DeadLetter { reason, queue, q_mgr, md, body: data, file, explanation: None };
                return self.dead_letter_to_origin(Some(device), origin_qmgr, letter, commit, turn);
            }
            // The message was parked, and its device's slot has moved.
            PendingReport::Again
                if let Some(unit) =
                    commit.unit.filter(|_| self.sharding.is_some() && !self.is_gateway_name(device)) =>
            {
                self.send_reroute((*device, &message), None, true, unit, turn);
                return Ok(());
            }
            PendingReport::Again => return self.retry_put(device, message, md, data, commit, turn),
            _ => {}
        }
        let Some(kind) = report_kind(pending) else { return Ok(()) };
        match self.put_report(Some(device), message.origin_qmgr, kind, (&md, &data), commit, turn)? {
            // The report is the only trace of a displaced message, so it must not be dropped.
            Some(reason)
                if RefusedBy::Gateway(reason).is_temporary() || pending == PendingReport::Displaced =>
            {
                Err(reason)
            }
            _ => Ok(()),
        }
    }

    /// Puts a requested report to the queue manager that its message came from. Fails if the outbox refuses it, and
    /// returns the reason if the embedded queue manager has no place for it.
    pub(in crate::core) fn put_report(
        &mut self,
        device: Option<&DeviceName>,
        origin: QMgrName,
        kind: ReportKind,
        (md, data): (&Mqmd, &Bytes),
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> Result<Option<Reason>, Reason> {
        if let Some(unit) = commit.unit.filter(|_| self.is_remote_member()) {
            self.send_report(device.copied(), origin, (kind, md.clone(), data.clone()), unit, turn);
            return Ok(None);
        }
        let now = turn.qmgr_now();
        let reporter = device.and_then(reporter);
        let (Some(source), Some(unit)) = (self.source_for(&origin), commit.unit) else {
            return Ok(self.queue_manager.report_on_behalf(
                now,
                reporter,
                kind,
                (md, data),
                commit,
                &mut turn.batch,
            ));
        };
        let report = report_message(now, reporter.unwrap_or(origin), kind, md, data, md.expiry);
        let Some(ReportMessage { queue, q_mgr, md, body }) = report else { return Ok(None) };
        let message = DeviceMessage::from_mq(queue, origin, &md, body, turn.now.wall_ms);
        let entry = OutboxEntry { kind: EntryKind::Report, device: device.copied(), q_mgr, message };
        self.add_outbox_entry(&source, device, &entry, unit, turn).map(|_| None)
    }

    /// Retries a message that matched no device, by putting it to its original destination.
    ///
    /// The put goes to the queue manager that the message came from or was addressed to, so the message
    /// passes through the transmission queue and the exits again. A permanent refusal makes it a dead letter.
    fn retry_put(
        &mut self,
        device: &DeviceName,
        message: DeviceMessage,
        md: Mqmd,
        body: Bytes,
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> Result<(), Reason> {
        let (queue, q_mgr) = message.address(device);
        keep_shared(&md, &body, &mut turn.batch);
        let source = self.source_for(&message.origin_qmgr).or_else(|| self.source_for(&q_mgr));
        let is_undrained = self.context.names.contains(&q_mgr) && !self.context.drains_local_queue;
        let source = source.or_else(|| self.context.default_source.clone().filter(|_| is_undrained));
        // A pending retry cannot be set aside, so a local queue that inhibits puts must not hold it.
        let is_closed =
            |core: &Self, reason| reason == Reason::PUT_INHIBITED && q_mgr == core.queue_manager.name();
        let outcome = if let (Some(source), Some(unit)) = (source, commit.unit) {
            let message = DeviceMessage { queue, ..message.clone() };
            let entry =
                OutboxEntry { kind: EntryKind::Put, device: None, q_mgr: without_alias(q_mgr), message };
            self.add_outbox_entry(&source, None, &entry, unit, turn).map(drop)
        } else {
            let put = TransactionalPut { queue, q_mgr, md: md.clone(), body: body.clone() };
            let putter = gateway_put_identity(Rights::Admin);
            let file = message.file.clone();
            self.queue_manager
                .put_in_unit_with_file(turn.qmgr_now(), &putter, put, file, commit, &mut turn.batch)
                .map(drop)
        };
        match outcome {
            Err(reason) if !RefusedBy::Gateway(reason).is_temporary() || is_closed(self, reason) => {
                let letter =
                    DeadLetter { reason, queue, q_mgr, md, body, file: message.file, explanation: None };
                self.put_dead_letter(letter, None, commit, turn)
            }
            outcome => outcome,
        }
    }

    /// Puts a dead letter for an already stored message to the queue manager that the message came from.
    pub(in crate::core) fn dead_letter_to_origin(
        &mut self,
        device: Option<&DeviceName>,
        origin: QMgrName,
        letter: DeadLetter,
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> Result<(), Reason> {
        if let Some(unit) = commit.unit.filter(|_| self.is_remote_member()) {
            self.send_letter(device.copied(), origin, letter, unit, turn);
            return Ok(());
        }
        let (Some(source), Some(unit)) = (self.source_for(&origin), commit.unit) else {
            return self.put_dead_letter(letter, device.and_then(reporter), commit, turn);
        };
        let DeadLetter { reason, queue, q_mgr, md, body, file, .. } = letter;
        keep_shared(&md, &body, &mut turn.batch);
        let message = DeviceMessage::from_mq(queue, origin, &md, body, turn.now.wall_ms);
        let message = message.with_via(queue, q_mgr).with_file(file);
        let entry = OutboxEntry {
            kind: EntryKind::DeadLetter(reason),
            device: device.copied(),
            q_mgr: QMgrName::BLANK,
            message,
        };
        self.add_outbox_entry(&source, device, &entry, unit, turn).map(drop)
    }
}
