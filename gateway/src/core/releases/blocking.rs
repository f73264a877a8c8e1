//! Reports the due messages that hold up their destinations, and makes one a dead letter at an operator's request.

use std::collections::BTreeMap;

use mq_wire::{Reason, ReportOptions};
use mqe::area::{Area, KeptMessage, Scheduled};
use store::Id;
use tokio::sync::oneshot;

use super::{Content, Obstacle, Releases};
use crate::core::placement::Placement;
use crate::core::turn::Turn;
use crate::core::undelivered::letter::DeadLetter;
use crate::core::unit::{Unit, stores::Stores};
use crate::schema::blocking::destination;
use crate::schema::{Blocked, BlockingMessage};

#[derive(Debug, Default)]
pub(super) struct Blocking {
    messages: BTreeMap<Id, BlockingMessage>,
    /// The reply channels of the operators who wait for a dead letter.
    requests: BTreeMap<Id, oneshot::Sender<Result<(), Reason>>>,
}

impl Blocking {
    pub(super) fn contains(&self, id: Id) -> bool {
        self.messages.contains_key(&id)
    }

    pub(super) fn retain_held(&mut self, area: &Area) {
        self.messages.retain(|id, _| area.is_kept(*id));
        self.requests.retain(|id, _| area.is_kept(*id));
    }

    /// Records a failed attempt, unless its cause concerns the whole gateway.
    pub(super) fn record(&mut self, kept: &KeptMessage, content: &Content, obstacle: &Obstacle, turn: &Turn) {
        let Obstacle::Wait { reason, refusal, .. } = *obstacle else { return };
        if kept.due_ms == Some(Scheduled::RETURNED_MS)
            || matches!(reason, Reason::STORAGE_MEDIUM_FULL | Reason::STORAGE_NOT_AVAILABLE)
        {
            return;
        }

        let refusal = refusal.unwrap_or(reason);
        let (queue, q_mgr) = content.message.address(&kept.address);
        let why = if refusal == reason {
            reason.to_string()
        } else {
            format!("{refusal}; its dead letter or parking: {reason}")
        };
        let message = BlockingMessage {
            id: kept.msg_id.to_string(),
            blocks: Blocked::Schedule,
            source: None,
            device: (!kept.address.is_class()).then(|| kept.address.to_string()),
            destination: destination(queue, q_mgr),
            reason: refusal.0,
            why,
            last_attempt_ms: turn.now.wall_ms,
        };
        self.messages.insert(kept.id, message);
    }

    /// Returns whether the message has become a dead letter.
    pub(super) fn set_aside_if_requested(
        &mut self,
        kept: &KeptMessage,
        content: &Content,
        placement: &Placement,
        unit: &mut Unit<'_>,
    ) -> bool {
        let request = self.requests.remove(&kept.id).filter(|request| !request.is_closed());
        let Some((request, blocking)) = request.zip(self.messages.get(&kept.id)) else { return false };

        let mut letter = DeadLetter::for_device(
            content.original(),
            &kept.address,
            Reason(blocking.reason),
            unit.turn.now.wall_ms,
        )
        .explained(Some(blocking.explanation()));
        letter.md.report.remove(ReportOptions::DISCARD_MSG);
        let outcome = placement.dead_letter_to_origin(
            Some(&kept.address),
            content.message.origin_qmgr,
            letter.clone(),
            unit,
        );
        if outcome.is_ok() {
            placement.free_claims(letter.trail(), unit);
            unit.stores.trace_refusal(&kept.address, &letter, letter.copy_state());
        }
        _ = request.send(outcome);
        outcome.is_ok()
    }
}

impl Releases {
    pub(crate) fn blocking_messages(&self, stores: &Stores) -> impl Iterator<Item = &BlockingMessage> {
        self.blocking.messages.iter().filter(|(id, _)| stores.area.is_kept(**id)).map(|(_, message)| message)
    }

    /// Has a blocking message tried at once, as a dead letter. The channel closes if it no longer blocks.
    pub(crate) fn request_set_aside(
        &mut self,
        msg_id: &str,
        placement: &mut Placement,
        stores: &Stores,
        turn: &Turn,
    ) -> oneshot::Receiver<Result<(), Reason>> {
        let (request, outcome) = oneshot::channel();
        let mut named = self.blocking.messages.iter().filter(|(_, message)| message.id == msg_id);
        if let Some(kept) = named.find_map(|(id, _)| stores.area.kept_message(*id)) {
            placement.order.wait(kept.address, kept.due_ms.unwrap_or_default(), turn.now.instant);
            self.blocking.requests.insert(kept.id, request);
        }
        outcome
    }
}
