//! Pending reports, dead letters and retries for deleted messages (`mqe::area::PendingReport`).
//!
//! Their records are read outside the core and return as commands. Each command puts the new message and
//! clears the pending entry in one transaction (exactly-once.md#device-to-mq).

use std::sync::Arc;

use bytes::Bytes;
use mq_wire::{Feedback, Reason, ReportOptions};
use mqe::area::PendingReport;
use mqe::frame::FRAME_BYTES_MAX;
use mqe::{DeviceMessage, DeviceName};
use qmgr::ReportKind;
use store::{BodyFiles, BodyRef, DiskSpace, Id, OpenRecord, OwnerId, Record, ShareableRecord, StoreError};
use tokio::sync::oneshot;

use crate::core::bodies::{BodyBudget, MemoryPermit, read_blocking, read_shareable, write_long_body};
use crate::core::copies::{Copies, CopyOutcomes, GroupMessage, ProcessedPage};
use crate::core::jobs::Jobs;
use crate::core::placement::Placement;
use crate::core::placement::peer_claims::is_order;
use crate::core::storage::Storage;
use crate::core::turn::Turn;
use crate::core::undelivered::letter::DeadLetter;
use crate::core::unit::Unit;
use crate::core::unit::parts::needs_whole_part;
use crate::core::unit::reports::RequestedReport;
use crate::core::unit::stores::Stores;
use crate::refusal::RefusedBy;

/// The length of the start of a payload that has the headers and the data for a report.
const REPORT_DATA_BYTES_MAX: usize = 256 << 10;

/// The record of a message that has a pending report.
#[derive(Debug)]
pub(crate) struct PendingReportRecord {
    id: Id,
    device: DeviceName,
    pending: PendingReport,
    record: Result<ShareableRecord, StoreError>,
    /// The exits' outcomes for the next copies of a group message.
    pub(super) copy_outcomes: Option<CopyOutcomes>,
    /// The memory permit, held until the core has processed the record.
    _permit: Option<MemoryPermit>,
}

impl From<ProcessedPage> for PendingReportRecord {
    fn from(ProcessedPage { id, address, original, outcomes }: ProcessedPage) -> Self {
        Self { copy_outcomes: Some(outcomes), ..Self::new(id, address, PendingReport::Copies, Ok(original)) }
    }
}

impl PendingReportRecord {
    pub(super) fn new(
        id: Id,
        device: DeviceName,
        pending: PendingReport,
        record: Result<ShareableRecord, StoreError>,
    ) -> Self {
        Self { id, device, pending, record, copy_outcomes: None, _permit: None }
    }
}

#[derive(Debug)]
pub(super) struct PendingReports {
    jobs: Arc<Jobs<PendingReportRecord>>,
    /// Closes when the last message to be dead-lettered or retried has been read and queued for the core.
    last_returned_read: Option<oneshot::Receiver<()>>,
    /// The message whose report or dead letter was refused last, and why.
    refusal: Option<(Id, Reason)>,
}

impl PendingReports {
    pub(super) fn new(jobs: Arc<Jobs<PendingReportRecord>>) -> Self {
        Self { jobs, last_returned_read: None, refusal: None }
    }

    pub(super) fn refusal(&self) -> Option<Reason> {
        self.refusal.map(|(_, reason)| reason)
    }

    /// Spawns a job that reads the message for a pending report.
    pub(super) fn read_for_pending_report(
        &mut self,
        id: Id,
        device: DeviceName,
        pending: PendingReport,
        body: BodyRef,
        copies: &mut Copies,
        storage: &Storage,
    ) {
        let files = (storage.store().room() == DiskSpace::Enough).then(|| storage.store.body_files());
        let cached = copies.take_cached(id);
        // Dead letters and retries can be delivered later, so their reads must finish in order.
        let (reading, finished) = oneshot::channel();
        let previous = match pending {
            PendingReport::DeadLetter(_) | PendingReport::Again => self.last_returned_read.replace(finished),
            _ => None,
        };
        self.jobs.spawn("reader for a pending report", |jobs| async move {
            let _reading = reading;
            // Wait without a permit, which the previous job may need.
            if let Some(previous) = previous {
                _ = previous.await;
            }

            let (record, permit) = match cached {
                Some(record) => (Ok(record), jobs.bodies.acquire_for(&body).await),
                None => read_for(pending, body, &jobs.bodies, files).await,
            };
            jobs.finish(PendingReportRecord {
                id,
                device,
                pending,
                record,
                copy_outcomes: None,
                _permit: permit,
            })
            .await;
        });
    }

    /// Sends a pending report, dead letter or retry. If that fails, it stays pending.
    pub(super) fn send_pending_report(
        &mut self,
        pending: PendingReportRecord,
        copies: &mut Copies,
        placement: &mut Placement,
        storage: &mut Storage,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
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
                storage.record_damaged(id, description);
                return stores.area.report_failed(id, turn.now.instant);
            }
        };
        if pending == PendingReport::Copies {
            if let Some(outcomes) = copy_outcomes {
                copies.set_copy_outcomes(id, outcomes);
            }
            return copies.make_copies(
                GroupMessage { id, address: device, message, record },
                placement,
                stores,
                turn,
            );
        }

        match pending {
            PendingReport::Displaced => {
                stores.note_refused_part(device, &message.descriptor, Reason::Q_FULL);
            }
            PendingReport::DeadLetter(reason) => {
                stores.note_refused_part(device, &message.descriptor, reason);
            }
            PendingReport::Expired => stores.note_expired_part(device, &message, turn),
            PendingReport::Delivered | PendingReport::Again | PendingReport::Copies => {}
        }
        // The outcome is known now, even if the letter or the exception report has to wait.
        if let PendingReport::DeadLetter(reason) = pending {
            let is_discarded = message.descriptor.report.contains(ReportOptions::DISCARD_MSG);
            stores.area.letter_read(id, is_discarded, &mut turn.batch);
            if is_discarded {
                let mut unit = Unit::begin(stores, turn);
                unit.stores.area.record_discarded_letter(&device, id, reason, &mut unit.record);
                unit.commit(placement);
            }
        }

        let mut unit = Unit::begin(stores, turn);
        if pending == PendingReport::Delivered {
            unit.note_delivered_part(device, &message);
        }
        let is_spare = pending == PendingReport::Again && unit.stores.area.is_returning_spare(id);
        let sent = if is_spare {
            placement.return_spare(device, id, &message, &mut unit)
        } else {
            put_pending_report(&device, message, pending, placement, &mut unit)
        };
        if let Err(reason) = sent {
            tracing::warn!(%device, %id, owed = ?pending, %reason, "cannot put a pending report or dead letter yet");
            unit.back_out(placement);
            self.refusal = Some((id, reason));
            return stores.area.report_failed(id, turn.now.instant);
        }
        self.refusal.take_if(|(refused, _)| *refused == id);
        // A parked message that follows its slot has not ended.
        if pending == PendingReport::Again && !placement.has_whole_fleet() {
            unit.stores.watched.forget(id, &mut unit.record);
        }
        // A spare that cannot return stays for its dead letter or report.
        let stays = is_spare && unit.stores.area.pending_report(id) != Some(pending);
        let is_pending = stays || unit.stores.area.report_sent(id, &mut unit.record);
        unit.commit_or_back_out(is_pending, placement);
    }
}

fn put_pending_report(
    device: &DeviceName,
    message: DeviceMessage,
    pending: PendingReport,
    placement: &Placement,
    unit: &mut Unit<'_>,
) -> Result<(), Reason> {
    match pending {
        PendingReport::DeadLetter(reason) => {
            let mut letter = DeadLetter::for_device(&message, device, reason, unit.turn.now.wall_ms);
            let now_ms = unit.turn.now.wall_ms;
            if matches!(reason, Reason::UNKNOWN_REMOTE_Q_MGR | mqe_exits::STOPPED_BY_MSG_EXIT)
                && let Some(trail) =
                    letter.trail().filter(|trail| reason == Reason::UNKNOWN_REMOTE_Q_MGR || is_order(trail))
                && let Some(duplicate) =
                    unit.stores.exit_state.find_duplicate_for(trail, Some(*device), Some(unit.id), now_ms)
            {
                letter = letter.explained(Some(duplicate.explain_letter()));
            }
            return placement.dead_letter_to_origin(Some(device), message.origin_qmgr, letter, unit);
        }

        PendingReport::Again => return placement.retry_put(device, message, unit),
        _ => {}
    }

    let Some(kind) = report_kind(pending) else { return Ok(()) };
    match placement.put_report(
        Some(device),
        message.origin_qmgr,
        &RequestedReport::new(kind, &message, unit.turn),
        unit,
    )? {
        // The report is the only trace of a displaced message, so it must not be dropped.
        Some(reason) if RefusedBy::Gateway(reason).is_temporary() || pending == PendingReport::Displaced => {
            Err(reason)
        }
        _ => Ok(()),
    }
}

/// Reads as much of a message as its pending action needs.
async fn read_for(
    pending: PendingReport,
    body: BodyRef,
    bodies: &BodyBudget,
    files: Option<BodyFiles>,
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
        && let Some(files) = files
        && record.file.is_none()
        && record.body.len() > FRAME_BYTES_MAX
    {
        record.file = write_long_body(&files, &record.body).await.unwrap_or_default();
    }
    (read, permit)
}

/// Returns a message with only the start of its payload, if that gives the same report.
fn read_start_for(kind: ReportKind, body: &BodyRef) -> Result<Option<Record>, StoreError> {
    let OpenRecord { envelope, body, .. } = body.open()?;
    let is_enough = DeviceMessage::from_envelope(&envelope, Bytes::new())
        .is_ok_and(|message| !kind.needs_whole_message(&message.descriptor) && !needs_whole_part(&message));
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
