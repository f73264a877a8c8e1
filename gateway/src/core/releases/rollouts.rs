//! Judges the waves of each rollout by the counts of all stores, and reports pauses (rollouts.md).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use mq_wire::{Feedback, Reason};
use mqe::DeviceMessage;
use mqe::area::{CopyState, KeptMessage, UnconfirmedStop};
use serde_json::json;
use store::Id;

use super::Releases;
use crate::core::placement::Placement;
use crate::core::placement::departures::OLDER_PEER;
use crate::core::turn::Turn;
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;
use crate::schema::{WaveReport, human};

/// The feedback code of the report that a rollout is paused.
const PAUSED: Feedback = Feedback(70_003);

/// How long a rollout waits for complete counts, before the failures among the known ones can halt it.
const COUNTS_WAIT_MAX: Duration = Duration::from_secs(3);

/// The maximum number of unconfirmed halts, cancellations and failures that `status` names.
const STOPS_LISTED_MAX: usize = 10;
/// The number of devices that a problem names.
const EXAMPLES_MAX: usize = 3;

#[derive(Debug, Default)]
pub(in crate::core) struct Reviews(BTreeMap<Id, Review>);

/// Tracks whether a rollout's counts are complete.
#[derive(Debug, Default)]
struct Review {
    /// The step of the slots, and the time since which every member has had all its releases.
    settled: Option<(u64, Instant)>,
    incomplete_since: Option<Instant>,
}

impl Reviews {
    pub(super) fn forget(&mut self, id: Id) {
        self.0.remove(&id);
    }
}

impl Review {
    /// Returns whether every member has reported since it had all releases of a rollout, with no device in transit.
    fn has_all_reports(&mut self, kept: &KeptMessage, now: Instant, placement: &Placement) -> bool {
        let current = placement.settled_epoch(kept.msg_id);
        let (epoch, since) = *self.settled.get_or_insert((current.unwrap_or(0), now));
        if current != Some(epoch) {
            self.settled = None;
            return false;
        }
        placement.has_counts_since(since)
    }
}

impl Releases {
    pub(super) fn review_rollouts(&mut self, placement: &Placement, stores: &mut Stores, turn: &mut Turn) {
        let now = turn.now.instant;
        let waiting = stores.area.rollouts().filter(|(_, rollout)| rollout.needs_review());
        let waiting = Vec::from_iter(waiting.filter_map(|(id, _)| stores.area.kept_message(id)));
        self.reviews.0.retain(|id, _| waiting.iter().any(|kept| kept.id == *id));
        for kept in waiting {
            let review = self.reviews.0.entry(kept.id).or_default();
            let has_all_reports = review.has_all_reports(&kept, now, placement);
            let Some((report, is_copying)) = placement.fleet_report(&kept, stores) else { continue };
            let counts = Vec::from_iter(report.waves.iter().map(WaveReport::counts));
            if has_all_reports && !is_copying {
                review.incomplete_since = None;
                stores.area.review_rollout(kept.id, &counts, &mut turn.batch);
            } else if *review.incomplete_since.get_or_insert(now) + COUNTS_WAIT_MAX <= now {
                stores.area.review_failures(kept.id, &counts, &mut turn.batch);
            }
        }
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

/// Returns the problems of messages whose copies are at another gateway than the one at which they were put.
pub(in crate::core) fn problems_across_peers(stores: &Stores, placement: &Placement) -> Vec<String> {
    let unconfirmed = stores.area.unconfirmed_stops().filter_map(|stop| {
        let UnconfirmedStop { msg_id, peer, is_unsupported, .. } = stop;
        let cause = if is_unsupported { OLDER_PEER } else { placement.departures.link_error(peer)? };
        Some(format!(
            "message {msg_id} is stopped here, but {peer} may still deliver the copies that have moved there ({cause}); cancel it there too"
        ))
    });
    let unreported = stores.area.unconfirmed_failures().filter_map(|(peer, msg_id, gateways)| {
        let cause = placement.departures.link_error(peer)?;
        let gateways = gateways.join(", ");
        Some(format!(
            "message {msg_id} has failed at devices of {gateways}, but {peer} cannot be told ({cause}); to stop it meanwhile, cancel it at each gateway that has copies"
        ))
    });
    let suspended = stores.area.suspended_messages().into_iter().map(|(msg_id, origin)| {
        format!(
            "devices wait for message {msg_id}, whose rollout is halted at {origin}; resume or cancel it there, or here for these devices alone"
        )
    });
    let failed = stores.area.failed_from_peers().into_iter().map(|(msg_id, names)| {
        let ids = names.iter().take(EXAMPLES_MAX).map(|name| stores.distinct_id(name).unwrap_or_else(|| name.to_string()));
        let devices = human::devices(names.len() as u64, &Vec::from_iter(ids));
        format!(
            "message {msg_id}, which has come from a peer, has failed at {devices}; send a new one, and see `mqe-gateway deliveries show {msg_id} --missing`"
        )
    });
    unconfirmed.chain(unreported).take(STOPS_LISTED_MAX).chain(suspended).chain(failed).collect()
}

pub(in crate::core) fn paused_rollouts(
    stores: &Stores,
    placement: &Placement,
) -> impl Iterator<Item = String> {
    stores.area.rollouts().filter_map(|(id, rollout)| {
        let pause = rollout.pause()?;
        let KeptMessage { msg_id, address, .. } = stores.area.kept_message(id)?;
        let mut problem = format!("the rollout to {address} is paused: {pause}");
        if stores.area.has_older_reader() {
            problem +=
                "; its waiting copies are still delivered, because a node or member runs an older program";
        }
        let moved = stores.area.delivery(msg_id).map_or(0, |view| view.counts[CopyState::Moved]);
        if moved > 0 && placement.has_whole_fleet() {
            let devices = human::count_with(moved, "device has", "devices have");
            problem += &format!("; {devices} moved to a peer");
        }
        Some(format!(
            "{problem}; see `mqe-gateway deliveries show {msg_id}`, and then resume, retry or cancel it"
        ))
    })
}
