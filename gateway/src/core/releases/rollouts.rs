//! Judges the waves of each rollout by the counts of all stores, and reports pauses (rollouts.md).

use std::collections::BTreeMap;
use std::time::Instant;

use mq_wire::{Feedback, Reason};
use mqe::DeviceMessage;
use mqe::area::KeptMessage;
use serde_json::json;
use store::Id;

use super::Releases;
use crate::core::placement::Placement;
use crate::core::turn::Turn;
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;
use crate::schema::WaveReport;

/// The feedback code of the report that a rollout is paused.
const PAUSED: Feedback = Feedback(70_003);

/// For each rollout of a hub, the step of the slots and the time since which every member has had all its releases.
#[derive(Debug, Default)]
pub(in crate::core) struct Reviews(BTreeMap<Id, (u64, Instant)>);

impl Reviews {
    pub(super) fn forget(&mut self, id: Id) {
        self.0.remove(&id);
    }
}

impl Releases {
    pub(super) fn review_rollouts(&mut self, placement: &Placement, stores: &mut Stores, turn: &mut Turn) {
        let waiting = stores.area.rollouts().filter(|(_, rollout)| rollout.needs_review());
        let waiting = Vec::from_iter(waiting.filter_map(|(id, _)| stores.area.kept_message(id)));
        self.reviews.0.retain(|id, _| waiting.iter().any(|kept| kept.id == *id));
        for kept in waiting {
            if self.has_complete_counts(&kept, turn.now.instant, placement)
                && let Some((report, false)) = placement.fleet_report(&kept, stores)
            {
                let counts = Vec::from_iter(report.waves.iter().map(WaveReport::counts));
                stores.area.review_rollout(kept.id, &counts, &mut turn.batch);
            }
        }
    }

    /// Returns whether every member has reported since it had all releases of a rollout, with no device in transit.
    fn has_complete_counts(&mut self, kept: &KeptMessage, now: Instant, placement: &Placement) -> bool {
        let settled = placement.settled_epoch(kept.msg_id);
        let (epoch, since) = *self.reviews.0.entry(kept.id).or_insert((settled.unwrap_or(0), now));
        if settled != Some(epoch) {
            self.reviews.forget(kept.id);
            return false;
        }
        placement.has_counts_since(since)
    }
}

/// Tells the sender that its rollout is paused, if it has a reply-to queue.
pub(super) fn report_pause(
    kept: &KeptMessage,
    message: &DeviceMessage,
    placement: &Placement,
    unit: &mut Unit<'_>,
) -> Result<(), Reason> {
    let Some((report, _)) = placement.fleet_report(kept, unit.stores) else { return Ok(()) };
    tracing::warn!(message_id = report.message_id, why = report.pause_reason(), "a rollout is paused");
    if message.descriptor.reply_to_q.is_blank() {
        return Ok(());
    }
    let mut body = json!(report);
    body["gateway"] = placement.primary_name().to_string().into();
    placement.put_reply(PAUSED, body.to_string().into(), message, unit)
}

pub(in crate::core) fn paused_rollouts(stores: &Stores) -> impl Iterator<Item = String> {
    stores.area.rollouts().filter_map(|(id, rollout)| {
            let pause = rollout.pause()?;
            let KeptMessage { msg_id, address, .. } = stores.area.kept_message(id)?;
            let caveat = if stores.area.has_older_reader() {
                "; its waiting copies are still delivered, because a node or member runs an older program"
            } else {
                ""
            };
            Some(format!(
                "the rollout to {address} is paused: {pause}{caveat}; see `mqe-gateway deliveries show {msg_id}`, and then resume, retry or cancel it"
            ))
        })
}
