//! Lets the gateway at which a version was put, its *origin*, stop the copies that have moved to peers, and count their failures
//! (versions.md#copies-that-have-moved).
//!
//! A notice carries a state and not an event. It is derived from the records, so it can be repeated, and after a start
//! both ends send all again. Other gateways pass it on, so it has the time of its author, and the latest counts.

mod failures;
mod receive;

use std::collections::{BTreeMap, BTreeSet};

use mq_wire::{MsgId, QMgrName};
use serde::{Deserialize, Serialize};
use store::Id;

use self::failures::{Results, results_for_upstream};
use super::Tracking;
use super::record::{CopyState, FIRST_ID, Origin, Record};
use super::records::set_member;
use super::versions::Head;
use crate::DeviceName;
use crate::area::messages::Messages;

/// The maximum number of messages in one frame.
const FRAME_MESSAGES_MAX: usize = 1_000;
/// The time of this gateway's own notice until it is compared with the previous one.
const UNDATED: u64 = 0;
/// How long after its last outcome a record is kept, so that a cancellation still finds its copies.
const FOLLOWED_MS: u64 = 31 * 24 * 3_600_000;

/// The notices in one frame of a link between peers.
#[doc(hidden)]
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PeerNotices {
    notices: Vec<Notice>,
    /// Whether they are the first since the sender's start. A restore may have lost those that it had received.
    is_first: bool,
}

/// A stopped message whose copies a peer may still deliver.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct UnconfirmedStop {
    /// The message.
    pub msg_id: MsgId,
    /// The peer.
    pub peer: QMgrName,
    /// Whether the peer has responded, but runs a version without notices.
    pub is_unsupported: bool,
}

/// The transfers of a record's copies to another gateway, and the results that it has reported, directly or through peers.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct AtPeer {
    /// Counts the transfers, because each can create a record there that needs the notice too.
    transfers: u64,
    /// Only one record of a put has them.
    results: Option<Results>,
}

/// The state of a message at its origin.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Decision {
    origin: Box<str>,
    state: State,
    /// The number of halts and resumes so far. It tells a new halt from the repeat of one.
    sequence: u32,
    /// Whether it has become current, so that a failure needs an operator.
    was_current: bool,
    /// Whether its last wave has passed.
    #[serde(default)]
    has_completed: bool,
    /// When the origin derived it, by its own clock.
    #[serde(default)]
    time_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Outbox {
    /// The notices about each message that has crossed between peers, with their recipients.
    notices: BTreeMap<MsgId, Vec<(QMgrName, Notice)>>,
    /// The messages whose notices must be derived again.
    outdated: BTreeSet<MsgId>,
    unconfirmed: BTreeSet<(QMgrName, MsgId)>,
    unsupported: BTreeSet<(QMgrName, MsgId)>,
    /// The peers that have confirmed any notices since the start.
    informed: BTreeSet<QMgrName>,
    /// The messages that their origins have halted.
    halted: BTreeSet<MsgId>,
    /// The records whose copies are suspended, with the number of their copies at that time.
    suspended: BTreeMap<Id, u32>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Notice {
    put: Put,
    content: Content,
}

/// Identifies a put at every gateway. An application can use a MsgId again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Put {
    msg_id: [u8; 24],
    address: DeviceName,
    time: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Content {
    /// To each peer that has copies.
    Decision { decision: Decision, transfers: u64 },
    /// To the origin and upstream. They keep the name of their gateway, so that they count once on any route.
    Results { gateway: Box<str>, results: Results },
}

#[derive(Debug, Clone, Copy, PartialEq, PartialOrd, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum State {
    Running,
    Halted,
    /// It is cancelled, or has too many failures and cannot be resumed.
    Ended,
    RolledBack,
}

impl PeerNotices {
    /// Returns whether there are none.
    pub fn is_empty(&self) -> bool {
        self.notices.is_empty()
    }

    /// Encodes them as MessagePack.
    pub fn encode(&self) -> Vec<u8> {
        // MessagePack can represent all of this module's types.
        rmp_serde::to_vec_named(self).unwrap_or_default()
    }

    /// Returns `None` if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        rmp_serde::from_slice(bytes).ok()
    }
}

impl Notice {
    /// Gives this gateway's own notice the time of its previous one if nothing has changed, and otherwise a later time.
    fn date(&mut self, previous: &[(QMgrName, Self)], now_ms: u64) {
        let (author, time_ms) = self.content.authorship();
        if time_ms != UNDATED {
            return;
        }
        let mut earlier = previous.iter().map(|(_, notice)| notice);
        let earlier = earlier.find(|it| it.put == self.put && it.content.authorship().0 == author);
        let earlier_ms = earlier.map_or(UNDATED, |it| it.content.authorship().1);
        self.content.set_time(earlier_ms);
        if !earlier.is_some_and(|it| it.content.has_same_state(&self.content)) {
            self.content.set_time(now_ms.max(earlier_ms + 1));
        }
    }
}

impl Content {
    /// Returns the gateway that has derived it, and its time.
    fn authorship(&self) -> (&str, u64) {
        match self {
            Self::Decision { decision, .. } => (&decision.origin, decision.time_ms),
            Self::Results { gateway, results } => (gateway, results.time_ms),
        }
    }

    fn set_time(&mut self, time_ms: u64) {
        match self {
            Self::Decision { decision, .. } => decision.time_ms = time_ms,
            Self::Results { results, .. } => results.time_ms = time_ms,
        }
    }

    fn has_same_state(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Decision { decision, .. }, Self::Decision { decision: theirs, .. }) => decision == theirs,
            _ => self == other,
        }
    }
}

impl State {
    fn is_final(self) -> bool {
        self >= Self::Ended
    }
}

impl Record {
    /// Returns whether its changes can change a notice.
    pub(super) fn concerns_peers(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| extras.decision.is_some() || !extras.at_peers.is_empty())
    }

    pub(super) fn decision(&self) -> Option<&Decision> {
        self.extras.as_ref()?.decision.as_deref()
    }

    /// Returns whether it is a peer's message that its origin has not ended.
    pub(super) fn continues_at_origin(&self) -> bool {
        self.decision().is_some_and(|decision| !decision.state.is_final())
    }

    fn accepted_failures(&self) -> Option<i64> {
        self.extras.as_ref()?.accepted_failures
    }

    /// Returns whether a later decision about a group's message would need this record: to reach its copies at a peer, or to take
    /// back the devices that have it here.
    fn awaits_decision(&self, now_ms: u64) -> bool {
        let is_needed = match self.decision() {
            Some(decision) => {
                let passes_on = self.at_peers().any(|(peer, _)| *peer != *decision.origin);
                !decision.state.is_final() && (passes_on || self.totals.replaceable > 0)
            }
            None => self.concerns_peers() && self.totals.counts[CopyState::Moved] > 0 && !self.is_cancelled,
        };
        is_needed
            && self.address.is_class()
            && self.finished_ms.is_some_and(|at_ms| now_ms < at_ms + FOLLOWED_MS)
    }

    fn at_peers(&self) -> impl Iterator<Item = (&str, AtPeer)> {
        let entries = self.extras.iter().flat_map(|extras| &extras.at_peers);
        entries.map(|(peer, copies)| (&**peer, *copies))
    }

    fn put(&self) -> Put {
        let time = self.extras.as_ref().and_then(|extras| extras.put_before_schedule).unwrap_or(self.put_at);
        Put { msg_id: self.msg_id.0, address: self.address, time }
    }
}

impl Outbox {
    pub(super) fn is_outdated(&self) -> bool {
        !self.outdated.is_empty()
    }

    pub(super) fn on_record_changed(&mut self, record: &Record) {
        if record.concerns_peers() || self.notices.contains_key(&record.msg_id) {
            self.outdated.insert(record.msg_id);
        }
    }

    pub(super) fn on_version_changed(&mut self, msg_id: MsgId) {
        if self.notices.contains_key(&msg_id) {
            self.outdated.insert(msg_id);
        }
        // The version may overrule their halts.
        self.outdated.extend(&self.halted);
    }

    fn notices_for(&self, peer: QMgrName, msg_id: MsgId) -> impl Iterator<Item = &Notice> {
        let all = self.notices.get(&msg_id).into_iter().flatten();
        all.filter(move |(to, _)| *to == peer).map(|(_, notice)| notice)
    }

    fn unconfirmed_by(&self, peer: QMgrName) -> impl Iterator<Item = MsgId> {
        let from_peer = self.unconfirmed.range((peer, MsgId::NONE)..);
        from_peer.take_while(move |(other, _)| *other == peer).map(|(_, msg_id)| *msg_id)
    }

    fn repeat_for(&mut self, peer: QMgrName) {
        let addressed = self.notices.iter().filter(|(_, notices)| notices.iter().any(|(to, _)| *to == peer));
        self.unconfirmed.extend(addressed.map(|(msg_id, _)| (peer, *msg_id)));
    }

    fn set_notices(&mut self, msg_id: MsgId, mut new: Option<Vec<(QMgrName, Notice)>>, now_ms: u64) {
        let old = self.notices.remove(&msg_id).unwrap_or_default();
        for (_, notice) in new.iter_mut().flatten() {
            notice.date(&old, now_ms);
        }
        self.notices.extend(new.map(|new| (msg_id, new)));
        let new = self.notices.get(&msg_id).map_or(&[][..], Vec::as_slice);
        for (peer, _) in &old {
            if new.iter().all(|(other, _)| other != peer) {
                self.unconfirmed.remove(&(*peer, msg_id));
                self.unsupported.remove(&(*peer, msg_id));
            }
        }
        for (peer, _) in new.iter().filter(|notice| !old.contains(notice)) {
            self.unconfirmed.insert((*peer, msg_id));
        }
    }
}

impl Tracking {
    /// Records that a peer has taken over a copy in a record, its result, or the fact that a device has or lacks it.
    pub(super) fn note_transfer(&mut self, id: Id, peer: QMgrName) {
        let is_version = |it: &Record| it.key.is_some() || it.version().is_some() || it.decision().is_some();
        if !self.is_sharded && self.records.get(id).is_some_and(is_version) {
            self.records.change_extras(id, |extras| {
                extras.at_peers.entry(peer.to_string().into()).or_default().transfers += 1;
            });
        }
    }

    /// Returns whether a notice that is on its way, or one about a later halt or cancellation, depends on a record.
    pub(super) fn is_needed_for_notices(&self, record: &Record) -> bool {
        let Outbox { notices, outdated, unconfirmed, .. } = &self.outbox;
        let is_unconfirmed = |(peer, _): &(QMgrName, Notice)| unconfirmed.contains(&(*peer, record.msg_id));
        record.concerns_peers()
            && (self.head_of(record).is_some_and(Head::is_in_use)
                || outdated.contains(&record.msg_id)
                || notices.get(&record.msg_id).is_some_and(|notices| notices.iter().any(is_unconfirmed)))
    }

    /// Returns whether any record of a message awaits a decision. The others then hold the counts by which that is made.
    pub(super) fn is_followed(&self, msg_id: MsgId, now_ms: u64) -> bool {
        self.outbox.notices.contains_key(&msg_id)
            && self.records.with_msg_id(msg_id, FIRST_ID).any(|(_, record)| record.awaits_decision(now_ms))
    }

    pub(crate) fn has_notices_for(&self, peer: QMgrName) -> bool {
        self.outbox.unconfirmed_by(peer).next().is_some()
    }

    pub(crate) fn unconfirmed_stops(&self) -> impl Iterator<Item = UnconfirmedStop> {
        let Outbox { unconfirmed, unsupported, .. } = &self.outbox;
        let waiting = unconfirmed.iter().map(|key| (*key, false));
        let refused = unsupported.difference(unconfirmed).map(|key| (*key, true));
        waiting.chain(refused).filter_map(|((peer, msg_id), is_unsupported)| {
            let is_stop = |notice: &Notice| match &notice.content {
                // Nothing would end that problem at an older peer, so `deliveries cancel` lists its devices instead.
                Content::Decision { decision, .. } if decision.state.is_final() => !is_unsupported,
                Content::Decision { decision, .. } => decision.state == State::Halted,
                Content::Results { .. } => false,
            };
            let mut records = self.records.with_msg_id(msg_id, FIRST_ID);
            let is_at_risk = self.outbox.notices_for(peer, msg_id).any(is_stop)
                && records.any(|(_, record)| record.totals.counts[CopyState::Moved] > 0);
            is_at_risk.then_some(UnconfirmedStop { msg_id, peer, is_unsupported })
        })
    }

    pub(crate) fn suspended_messages(&self) -> BTreeMap<MsgId, &str> {
        let records = self.outbox.suspended.keys().filter_map(|id| self.records.get(*id));
        let waiting = records.filter(|record| record.totals.counts[CopyState::Waiting] > 0);
        waiting.filter_map(|record| Some((record.msg_id, &*record.decision()?.origin))).collect()
    }

    /// Returns what has been decided about a put here, or else at its origin. A message to one device needs a notice only once it is
    /// cancelled.
    fn decision_about(&self, records: &[&Record], gateway: QMgrName) -> Option<Decision> {
        let mut own = records.iter().filter(|record| record.origin == Origin::Local).peekable();
        if own.peek().is_none() {
            return records.iter().find_map(|record| record.decision()).cloned();
        }

        let head = own.clone().find_map(|record| self.head_of(record)).unwrap_or_default();
        let state = if head.is_recalled {
            State::RolledBack
        } else if head.is_cancelled || own.any(|record| record.is_cancelled) || self.fails_unwatched(records)
        {
            State::Ended
        } else if head.is_stopped_as_bad() {
            if head.is_running { State::Halted } else { State::Ended }
        } else if records.iter().any(|record| record.address.is_class()) {
            State::Running
        } else {
            return None;
        };
        Some(Decision {
            origin: gateway.to_string().into(),
            state,
            sequence: head.halt_changes,
            was_current: head.was_current,
            has_completed: head.has_completed,
            time_ms: UNDATED,
        })
    }

    /// Derives the notices about a message, with the names of their recipients. Returns `None` if no peer is concerned.
    fn derive_notices(&self, msg_id: MsgId, gateway: QMgrName) -> Option<Vec<(Box<str>, Notice)>> {
        let all = || self.records.with_msg_id(msg_id, FIRST_ID).map(|(_, record)| record);
        let puts = BTreeSet::from_iter(all().filter(|record| record.concerns_peers()).map(Record::put));
        let mut notices = Vec::new();
        for put in puts.iter().copied() {
            let records = Vec::from_iter(all().filter(|record| record.put() == put));
            let Some(decision) = self.decision_about(&records, gateway) else { continue };
            let mut contents = decision_for_downstream(&records, &decision);
            if !decision.state.is_final() && decision.origin.as_bytes() != gateway.trimmed() {
                contents.extend(results_for_upstream(&records, &decision.origin, &gateway.to_string()));
            }
            notices.extend(contents.into_iter().map(|(peer, content)| (peer, Notice { put, content })));
        }
        (!puts.is_empty()).then_some(notices)
    }
}

/// Derives the notices with a decision about the records of one put, for each gateway that has its copies.
fn decision_for_downstream(records: &[&Record], decision: &Decision) -> Vec<(Box<str>, Content)> {
    let mut downstream = BTreeMap::<_, u64>::new();
    for (peer, at_peer) in records.iter().flat_map(|record| record.at_peers()) {
        if *peer != *decision.origin {
            *downstream.entry(peer).or_default() += at_peer.transfers;
        }
    }
    let content = |transfers| Content::Decision { decision: decision.clone(), transfers };
    downstream.into_iter().map(|(peer, transfers)| (peer.into(), content(transfers))).collect()
}

impl Messages {
    /// Records that a peer has stored a message, which is about to end here.
    pub(crate) fn on_transferred(&mut self, id: Id, peer: QMgrName) {
        if let Some(at) = self.tracking.records.find(id) {
            self.tracking.note_transfer(at.record, peer);
        }
    }

    /// Has all notices derived again, because the peers may have changed.
    pub(crate) fn on_peers_changed(&mut self) {
        let Outbox { notices, outdated, .. } = &mut self.tracking.outbox;
        outdated.extend(notices.keys());
    }

    /// Returns the next notices for a peer. They stay due until [`Self::confirm_notices`].
    pub(crate) fn next_notices(&mut self, peer: QMgrName) -> PeerNotices {
        self.update_notices();
        let outbox = &self.tracking.outbox;
        let messages = outbox.unconfirmed_by(peer).take(FRAME_MESSAGES_MAX);
        let notices = messages.flat_map(|msg_id| outbox.notices_for(peer, msg_id)).cloned().collect();
        PeerNotices { notices, is_first: !outbox.informed.contains(&peer) }
    }

    pub(crate) fn confirm_notices(&mut self, peer: QMgrName, sent: &PeerNotices, is_supported: bool) {
        let outbox = &mut self.tracking.outbox;
        for notices in sent.notices.chunk_by(|one, other| one.put.msg_id == other.put.msg_id) {
            outbox.informed.insert(peer);
            let msg_id = MsgId(notices[0].put.msg_id);
            if outbox.notices_for(peer, msg_id).eq(notices) {
                outbox.unconfirmed.remove(&(peer, msg_id));
                set_member(&mut outbox.unsupported, (peer, msg_id), !is_supported);
            }
        }
    }

    /// Derives the outdated notices, and applies the halts among them.
    pub(crate) fn update_notices(&mut self) {
        if !self.tracking.outbox.is_outdated() {
            return;
        }
        let tracking = &mut self.tracking;
        while let Some(msg_id) = tracking.outbox.outdated.pop_first() {
            let addressed = |(name, notice): (Box<str>, Notice)| {
                let peer = QMgrName::new(&name).ok()?;
                // A member may have the name of a former peer, but its link carries no notices.
                (self.settings.peers.contains_key(&peer) && !tracking.is_sharded).then_some((peer, notice))
            };
            let notices = tracking.derive_notices(msg_id, self.settings.gateway);
            let notices = notices.map(|all| all.into_iter().filter_map(addressed).collect());
            tracking.outbox.set_notices(msg_id, notices, self.now.wall_ms);
            let is_halted = tracking.halted_at_origin(msg_id).next().is_some();
            set_member(&mut tracking.outbox.halted, msg_id, is_halted);
        }
        self.update_suspended();
    }
}
