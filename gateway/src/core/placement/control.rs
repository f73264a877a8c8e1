//! Accepts applications' requests to cancel or roll back a message, or to steer its rollout (delivery.md).

use mq_wire::{DataDescription, FormatName, MsgId, QName, Reason};
use mqe::DeviceMessage;
use mqe::area::{ROLLBACK_QUEUE, RolloutRequest, TrackingError};
use qmgr::ReportKind;
use serde_json::json;
use store::UnitId;

use super::Placement;
use crate::audit::{Actor, Entry};
use crate::core::messages::Refusal;
use crate::core::undelivered::policy::RefusalSource;
use crate::core::unit::Unit;
use crate::core::unit::reports::{RequestedReport, requested_report};
use crate::core::unit::stores::Stores;
use crate::message_dump::as_text;
use crate::schema::parse_msg_id;

/// The queue at the gateway to which applications put cancellations. Devices cannot use SYSTEM queues.
const CANCEL_QUEUE: &str = "SYSTEM.MQE.CANCEL";
/// The number of bytes of a cancellation that are read, which is enough for a MsgId in any character set.
const CANCEL_BYTES_MAX: usize = 256;
/// The queues at the gateway to which applications put their requests, with the action in the audit trail.
const REQUEST_QUEUES: [(&str, RolloutRequest, &str); 3] = [
    ("SYSTEM.MQE.PAUSE", RolloutRequest::Pause, "pause-rollout"),
    ("SYSTEM.MQE.RESUME", RolloutRequest::Resume, "resume-rollout"),
    ("SYSTEM.MQE.RETRY", RolloutRequest::Retry, "retry-rollout"),
];

impl Placement {
    /// Checks a message to a control queue as the next one of `unit`, and returns the MsgId that it is about.
    pub(in crate::core) fn check_control(
        &self,
        request: &DeviceMessage,
        unit: Option<UnitId>,
        stores: &Stores,
    ) -> Result<MsgId, Refusal> {
        let msg_id = cancelled_msg_id(request)?;
        if request.is_rollback() && stores.area.has_older_reader() {
            return Err(tracking_refusal(TrackingError::OlderReader));
        }
        if self.sharding.is_some() {
            return Ok(msg_id);
        }
        let checked = match rollout_request(&request.queue) {
            Some((asked, _)) => stores.area.check_rollout_request((msg_id, asked), Some(request), unit),
            None => stores.area.check_cancellation(msg_id, request, unit),
        };
        checked.map(|()| msg_id).map_err(tracking_refusal)
    }

    /// Accepts a message to a control queue as part of a unit. Returns the reports that it requests.
    pub(in crate::core) fn accept_control(
        &mut self,
        request: &DeviceMessage,
        unit: &mut Unit<'_>,
    ) -> Result<Vec<RequestedReport>, Refusal> {
        let message_id = parse_msg_id(&cancellation_text(request)).ok().map(|id| id.to_string());
        let (asked, action) = rollout_request(&request.queue).unzip();
        let unrouted = |error| Refusal::from_undelivered(&error, RefusalSource::Destination);
        let accepted = self.check_control(request, Some(unit.id), unit.stores).and_then(|msg_id| {
            match (self.sharding.is_some(), asked) {
                (true, None) => self.route_cancellation(msg_id, request, unit).map_err(unrouted),
                (true, Some(asked)) => {
                    self.route_rollout_request(msg_id, asked, request, unit).map_err(unrouted)
                }
                (false, None) => {
                    unit.stores.area.accept_cancellation(msg_id, request, unit.id).map_err(tracking_refusal)
                }
                (false, Some(asked)) => unit
                    .stores
                    .area
                    .accept_rollout_request((msg_id, asked), Some(request), unit.id)
                    .map_err(tracking_refusal),
            }
        });

        let actor = Actor::with_name("mq", request.descriptor.user_identifier.text());
        let details = json!({ "message_id": message_id, "queue_manager": request.origin_qmgr.to_string() });
        let cancellation = if request.is_rollback() { "roll-back-message" } else { "cancel-message" };
        let entry = Entry::new(actor, action.unwrap_or(cancellation), details);
        // Audit it now, because a prepared unit may be committed by another process after a crash.
        self.audit.record_access(&match &accepted {
            Ok(()) => entry,
            Err(refusal) => entry.mark_refused(&refusal.detail),
        });
        accepted?;
        let kinds = [ReportKind::Arrival, ReportKind::Delivery];
        Ok(kinds.into_iter().filter_map(|kind| requested_report(kind, request, unit.turn)).collect())
    }
}

/// Returns whether a message to the cancel queue would be accepted now.
pub(crate) fn would_cancel(request: &DeviceMessage, stores: &Stores) -> bool {
    cancelled_msg_id(request)
        .is_ok_and(|msg_id| stores.area.check_cancellation(msg_id, request, None).is_ok())
}

pub(crate) fn is_cancel_queue(queue: &QName) -> bool {
    [CANCEL_QUEUE, ROLLBACK_QUEUE].iter().any(|name| queue.trimmed() == name.as_bytes())
}

/// Returns whether a message to this queue is a request about another message.
pub(crate) fn is_control_queue(queue: &QName) -> bool {
    is_cancel_queue(queue) || rollout_request(queue).is_some()
}

/// Returns the text of a request, which should be a MsgId.
fn cancellation_text(request: &DeviceMessage) -> String {
    let description =
        DataDescription { format: FormatName::STRING, ..DataDescription::from_md(&request.descriptor) };
    as_text(&request.payload[..request.payload.len().min(CANCEL_BYTES_MAX)], description).unwrap_or_default()
}

fn cancelled_msg_id(request: &DeviceMessage) -> Result<MsgId, Refusal> {
    parse_msg_id(&cancellation_text(request)).map_err(|error| {
        Refusal::undeliverable(
            Reason::MSG_ID_ERROR,
            &format!("a message to {} must hold a MsgId: {error}", request.queue),
        )
    })
}

fn tracking_refusal(error: TrackingError) -> Refusal {
    Refusal::undeliverable(error.reason(), &error.to_string())
}

/// Returns the request that a message to this queue makes, with its name.
pub(crate) fn rollout_request(queue: &QName) -> Option<(RolloutRequest, &'static str)> {
    let found = REQUEST_QUEUES.iter().find(|(name, ..)| queue.trimmed() == name.as_bytes());
    found.map(|(_, request, action)| (*request, *action))
}
