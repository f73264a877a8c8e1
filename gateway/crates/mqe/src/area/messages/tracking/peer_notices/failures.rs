//! Counts a message's failures across the gateways to which its copies have moved.
//!
//! A failure stays in the count of the gateway at which it was reported, although its result moves with the device. A move then
//! changes no count, so the origin's sum is right however late each gateway's notice arrives.

use mq_wire::{MsgId, QMgrName};
use serde::{Deserialize, Serialize};
use store::Id;

use super::{Content, Notice, Put};
use crate::area::common::{Version, WaveCounts};
use crate::area::messages::tracking::Tracking;
use crate::area::messages::tracking::record::{CopyState, FIRST_ID, Origin, Record};

/// One gateway's share of the failures of a put.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Results {
    /// Negative if devices have corrected failures here that they had reported elsewhere.
    pub(super) failed: i64,
    /// When that gateway counted them, by its own clock.
    #[serde(default)]
    pub(super) time_ms: u64,
}

impl Record {
    /// Returns its part of this gateway's share.
    pub(super) fn own_failures(&self) -> i64 {
        let Some(extras) = &self.extras else { return 0 };
        let reported = extras.results.failed.iter().sum::<u64>() + extras.results.missing;
        (reported + self.totals.counts[CopyState::DeadLettered]).cast_signed() + extras.moved_failures
    }
}

impl Notice {
    fn is_results(&self) -> bool {
        matches!(self.content, Content::Results { .. })
    }

    fn has_failures(&self) -> bool {
        matches!(self.content, Content::Results { results, .. } if results.failed > 0)
    }
}

impl Tracking {
    /// Records that a failure in a record has left for a peer (1), or arrived from one (-1).
    pub(in crate::area::messages::tracking) fn note_moved_failure(&mut self, id: Id, change: i64) {
        if !self.is_sharded && !self.is_in_accepted_wave(id) {
            self.records.change_extras(id, |extras| extras.moved_failures += change);
        }
    }

    /// Adds the devices that have taken a rollout's copy to peers, once anything is known of their results.
    pub(in crate::area::messages::tracking) fn count_at_peers(&self, version: Version, sum: &mut WaveCounts) {
        let mut is_known = false;
        let mut moved = 0;
        let mut failed = 0;
        for record in self.releases_of(version).filter_map(|id| self.records.get(id)) {
            let moved_failures = record.extras.as_ref().map_or(0, |extras| extras.moved_failures);
            is_known |= moved_failures > 0;
            moved += record.totals.counts[CopyState::Moved];
            failed += moved_failures;
            for results in record.at_peers().filter_map(|(_, at_peer)| at_peer.results) {
                is_known = true;
                failed += results.failed;
            }
        }
        if is_known {
            sum.brought += moved;
            sum.brought_failed += u64::try_from(failed).unwrap_or(0);
        }
    }

    /// Iterates over the failures that a peer has yet to confirm.
    pub(crate) fn unconfirmed_failures(&self) -> impl Iterator<Item = (QMgrName, MsgId)> {
        let unconfirmed = self.outbox.unconfirmed.iter().copied();
        unconfirmed.filter(|(peer, msg_id)| self.outbox.notices_for(*peer, *msg_id).any(Notice::has_failures))
    }

    /// Returns whether only an operator here can act on the failures in a peer's record: its message is current at its origin, is
    /// sent despite a halt, or has no route to its origin any more.
    pub(in crate::area::messages::tracking) fn has_unjudged_failures(&self, record: &Record) -> bool {
        let Some(decision) = record.decision() else { return false };
        let mut notices = self.outbox.notices.get(&record.msg_id).into_iter().flatten();
        !decision.state.is_final()
            && (decision.was_current
                || record.accepted_failures().is_some()
                || !notices.any(|(_, notice)| notice.is_results()))
    }

    /// Returns this gateway's share of the failures of a peer's message.
    pub(super) fn brought_failures(&self, msg_id: MsgId) -> i64 {
        let records = self.records.with_msg_id(msg_id, FIRST_ID).map(|(_, record)| record);
        records.filter(|record| record.origin != Origin::Local).map(Record::own_failures).sum()
    }

    /// Stores a gateway's results in place of its earlier ones: in a release at the origin, and elsewhere to pass them on. Its own
    /// notice always counts, because its clock can go back.
    pub(super) fn store_results(&mut self, put: Put, sender: &str, gateway: Box<str>, results: Results) {
        let earlier = |record: &Record| record.extras.as_ref()?.at_peers.get(&gateway)?.results;
        let rank = |it: &Record| (earlier(it).is_some(), it.origin == Origin::Local, it.concerns_peers());
        let records = self.records.with_msg_id(MsgId(put.msg_id), FIRST_ID);
        let records = records.filter(|(_, record)| record.put() == put);
        let Some((id, record)) = records.max_by_key(|(_, record)| rank(record)) else { return };
        if *gateway == *sender || earlier(record).is_none_or(|old| results.time_ms > old.time_ms) {
            self.records.change_extras(id, |extras| {
                extras.at_peers.entry(gateway).or_default().results = Some(results);
            });
        }
    }

    /// Returns whether a rollout that is no longer judged, because it has been replaced, has too many failures at peers.
    pub(super) fn fails_unwatched(&self, records: &[&Record]) -> bool {
        let judge = |record: &Record| {
            let rollout = record.extras.as_ref()?.rollout.as_ref()?;
            let is_judged = record.kept().is_some() && !self.head_of(record)?.is_previous;
            if is_judged || !rollout.has_ended() {
                return None;
            }
            rollout.judge_brought(&self.delivery_of_version(record.msg_id, record.version()?)?.waves)
        };
        records.iter().any(|record| judge(record).is_some())
    }

    /// Returns whether a resume has accepted the failures of a record's wave, so that they count nowhere.
    fn is_in_accepted_wave(&self, id: Id) -> bool {
        let Some((version, wave)) = self.records.get(id).and_then(|it| it.version().zip(it.wave())) else {
            return false;
        };
        let releases = self.releases_of(version).filter_map(|release| self.records.get(release));
        let mut rollouts = releases.filter_map(|record| record.extras.as_ref()?.rollout.as_ref());
        rollouts.any(|rollout| wave < rollout.accepted_waves())
    }
}
