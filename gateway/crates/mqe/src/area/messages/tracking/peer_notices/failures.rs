//! Counts a message's failures across the gateways to which its copies have moved.
//!
//! A failure stays in the count of the gateway at which it was reported, although its result moves with the device. A move then
//! changes no count, so the origin's sum is right however late each gateway's notice arrives. A correction does not lower a peer's
//! count either, because it could then hide a new failure behind one that a resume has accepted.

use std::collections::{BTreeMap, BTreeSet};

use mq_wire::{MsgId, QMgrName};
use serde::{Deserialize, Serialize};
use store::Id;

use super::{Content, Notice, Put, UNDATED};
use crate::area::common::{Version, WaveCounts};
use crate::area::messages::tracking::Tracking;
use crate::area::messages::tracking::record::{CopyRef, CopyState, FIRST_ID, Origin, Record};

/// One gateway's share of the failures of a put.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Results {
    pub(super) failed: i64,
    /// When that gateway counted them, by its own clock.
    #[serde(default)]
    pub(super) time_ms: u64,
}

impl Record {
    /// Returns the failures that were reported here for a peer's record.
    pub(super) fn own_failures(&self) -> i64 {
        self.peer_failures() + self.totals.counts[CopyState::DeadLettered].cast_signed()
    }

    pub(in crate::area::messages::tracking) fn is_moved_retry(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| extras.is_moved_retry)
    }

    fn peer_failures(&self) -> i64 {
        self.extras.as_ref().map_or(0, |extras| extras.peer_failures)
    }
}

/// Derives the notices with this gateway's results, and with those that it passes on, for each peer that leads to the origin.
pub(super) fn results_for_upstream(
    records: &[&Record],
    origin: &str,
    own_name: &str,
) -> Vec<(Box<str>, Content)> {
    let first_attempts = records.iter().filter(|record| !record.is_moved_retry());
    let failed = first_attempts.map(|record| record.own_failures()).sum();
    let mut all_results = BTreeMap::from([(own_name, Results { failed, time_ms: UNDATED })]);
    let mut upstream = BTreeSet::from([origin]);
    for extras in records.iter().flat_map(|record| &record.extras) {
        all_results.extend(extras.at_peers.iter().filter_map(|(peer, it)| Some((&**peer, it.results?))));
        upstream.extend(extras.upstream.iter().map(|peer| &**peer));
    }

    let mut contents = Vec::new();
    for peer in upstream {
        for (&gateway, &results) in all_results.iter().filter(|(gateway, _)| **gateway != peer) {
            contents.push((peer.into(), Content::Results { gateway: gateway.into(), results }));
        }
    }
    contents
}

impl Notice {
    fn is_results(&self) -> bool {
        matches!(self.content, Content::Results { .. })
    }
}

impl Tracking {
    /// Records that a device has failed its copy in a record, which counts at the origin if that has come from a peer.
    pub(in crate::area::messages::tracking) fn note_failure(&mut self, id: Id) {
        if self.records.get(id).is_some_and(|record| self.is_brought(record)) {
            self.records.change_extras(id, |extras| extras.peer_failures += 1);
        }
    }

    /// Records that a failed copy's result has left for a peer.
    pub(in crate::area::messages::tracking) fn note_departed_failure(&mut self, at: CopyRef) {
        self.note_moved_failure(at.record, 1);
        if self.records.get(at.record).is_some_and(|it| self.is_brought(it) && it.checksum().is_some()) {
            self.records.change_extras(at.record, |extras| _ = extras.departed_failures.insert(at.position));
        }
    }

    /// Records that a failure in a wave has left for a peer (1), or arrived from one (-1).
    pub(in crate::area::messages::tracking) fn note_moved_failure(&mut self, id: Id, change: i64) {
        if self.records.get(id).is_some_and(|it| !it.is_retry() && self.is_in_judged_wave(it)) {
            self.records.change_extras(id, |extras| extras.peer_failures += change);
        }
    }

    /// Adds the devices that have taken a rollout's copy to peers, once anything is known of their results.
    pub(in crate::area::messages::tracking) fn count_at_peers(&self, version: Version, sum: &mut WaveCounts) {
        let mut is_known = false;
        let mut moved = 0;
        let mut failed = 0;
        for record in self.releases_of(version).filter_map(|id| self.records.get(id)) {
            let departed = record.totals.counts[CopyState::Moved];
            moved += departed;
            failed += record.peer_failures();
            if record.is_retry() && self.is_in_judged_wave(record) {
                failed += departed.cast_signed();
            }
            for results in record.at_peers().filter_map(|(_, at_peer)| at_peer.results) {
                is_known = true;
                failed += results.failed;
            }
        }
        if is_known || failed > 0 {
            sum.brought += moved;
            sum.brought_failed += u64::try_from(failed).unwrap_or(0);
        }
    }

    /// Iterates over the messages whose failures a peer has yet to confirm, with that peer and the gateways that have them.
    pub(crate) fn unconfirmed_failures(&self) -> impl Iterator<Item = (QMgrName, MsgId, Vec<&str>)> {
        self.outbox.unconfirmed.iter().filter_map(|&(peer, msg_id)| {
            let failing = self.outbox.notices_for(peer, msg_id).filter_map(|notice| match &notice.content {
                Content::Results { gateway, results } if results.failed > 0 => Some(&**gateway),
                _ => None,
            });
            let gateways = Vec::from_iter(failing);
            (!gateways.is_empty()).then_some((peer, msg_id, gateways))
        })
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

    /// Returns the failures of a peer's message here, including those of its retries.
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

    /// Returns whether a record is in a wave whose failures no resume has accepted. Members count their waves together instead.
    fn is_in_judged_wave(&self, record: &Record) -> bool {
        let Some((version, wave)) = record.version().zip(record.wave()) else { return false };
        let releases = self.releases_of(version).filter_map(|release| self.records.get(release));
        let mut rollouts = releases.filter_map(|release| release.extras.as_ref()?.rollout.as_ref());
        !self.is_sharded && rollouts.all(|rollout| wave >= rollout.accepted_waves())
    }
}
