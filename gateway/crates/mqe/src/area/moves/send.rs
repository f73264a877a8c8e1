//! The sending side of a move, which also forwards the messages that arrive for the device later.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use mq_wire::QMgrName;
use store::{Id, Location};

use super::Moves;
use super::error::FreezeError;
use crate::area::common::DeviceNumber;
use crate::area::groups::Groups;
use crate::area::messages::{Mailbox, Messages, Transaction};
use crate::area::registry::{Access, Recipient, Registry, Role};
use crate::peer::{DeliveryState, Request, Response};
use crate::{Now, StoreIdentity, Uid};

/// The maximum number of devices in one batch of requests to a peer.
const DEVICES_MAX: usize = 64;
/// The maximum number of messages in one batch of requests to a peer. No further message is added once their
/// size reaches `BYTES_MAX`.
const MESSAGES_MAX: usize = 256;
const BYTES_MAX: usize = 1024 * 1024;
/// The maximum retry delay. The back-off starts at 1/32 of it.
pub(crate) const RETRY_MAX: Duration = Duration::from_secs(8);
/// The interval at which a move checks for the copy of a group message that it waits for.
const COPY_RETRY: Duration = Duration::from_millis(50);
const OLDER_PEER_HINT: &str = "; if that gateway is older than version 0.1.4, it cannot take the device's groups: \
    upgrade it, or use --abandon and `groups remove`";

/// The remaining capacity of a batch of requests to a peer.
pub(crate) struct BatchBudget {
    messages: usize,
    bytes: usize,
}

impl BatchBudget {
    pub(crate) const FULL: Self = Self { messages: MESSAGES_MAX, bytes: BYTES_MAX };

    pub(crate) fn spend_bytes(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    pub(crate) fn is_spent(&self) -> bool {
        self.messages == 0 || self.bytes == 0
    }
}

/// The action that the rest of the area must take after a peer's response.
pub(crate) enum Consequence {
    /// The next request may follow.
    Continue,
    /// The peer has these messages.
    Acknowledged(Vec<Uid>),
    /// The peer serves the device.
    Departed,
    NewRole(Role),
}

impl Moves {
    pub(crate) fn next_due(&self, peer: QMgrName) -> Option<Instant> {
        self.due.get(&peer)?.first().map(|(at, _)| *at)
    }

    /// Returns the devices for the next batch of requests to a peer.
    pub(crate) fn due_devices(&self, now: Now, peer: QMgrName) -> Vec<DeviceNumber> {
        let due = self.due.get(&peer).into_iter().flatten().take_while(|(at, _)| *at <= now.instant);
        due.take(DEVICES_MAX).map(|(_, number)| *number).collect()
    }

    /// Returns whether a leaving device should be frozen. That waits until the peer has responded, so that a wrong address or
    /// secret does not take the device out of service.
    pub(crate) fn should_freeze(&self, number: DeviceNumber) -> bool {
        self.states
            .get(&number)
            .is_some_and(|state| state.role == Role::Leaving && state.progress.last_batch.is_some())
    }

    /// Refreshes the time of a move, because the receiver refuses an old move and this one may have waited long for a
    /// connection.
    pub(crate) fn refresh(&mut self, now: Now, number: DeviceNumber) {
        self.state_mut(number).id.ordered_ms = now.wall_ms;
    }

    /// Schedules an ASK for a device that has no other request.
    pub(crate) fn ask(&mut self, now: Now, number: DeviceNumber) {
        if self.states.get(&number).is_some_and(|state| state.progress.due.is_none()) {
            self.state_mut(number).progress.last_batch = None;
            self.schedule(number, Some(now.instant));
        }
    }

    /// Returns a due device's next request. The caller adds the device's state to an END.
    pub(crate) fn next_request(
        &mut self,
        now: Now,
        device: &Recipient,
        (registry, messages, groups): (&Registry, &mut Messages, &mut Groups),
        budget: &mut BatchBudget,
        tx: &mut Transaction,
    ) -> Option<Request<(Id, Location)>> {
        let number = device.number;
        self.schedule(number, None);
        let state = &self.states[&number];
        if state.role == Role::Away && device.is_retiring() {
            // The device's messages are being deleted here, so none of them may also reach the peer.
            return None;
        }
        let Some(last) = state.progress.last_batch else { return Some(Request::Ask) };
        let flush =
            if state.progress.is_flushing(now.instant) { state.progress.flush.as_deref() } else { None };
        let (first, last_rank) = match (state.role, state.progress.newest_id_at_begin) {
            (Role::Abandoning, _) => return Some(Request::Abandon(state.id)),
            (Role::Regaining, _) => return Some(Request::Abandon(state.id.previous())),
            (Role::Frozen | Role::Returning, None) => return Some(Request::Begin(state.id)),
            // Only copies of earlier group messages can arrive while a slot moves.
            (Role::Frozen, Some(_)) if messages.is_sharded() => {
                (&state.transferred, Some(Id::from_u64(u64::MAX)))
            }
            (Role::Frozen, Some(newest)) => (&state.transferred, Some(newest)),
            (Role::Returning, Some(_)) => (&state.incoming, None),
            (Role::Away, _) if flush.is_some() => (&state.transferred, flush.map(|flush| flush.last_id)),
            (Role::Away, _) if state.progress.paused_until > Some(now.instant) => {
                self.schedule(number, state.progress.paused_until);
                return None;
            }
            (Role::Away, _) => (&state.transferred, Some(Id::from_u64(u64::MAX))),
            _ => return None,
        };
        let mut ahead = first.iter().map(|ids| messages.mailbox(number).oldest_entries(ids, budget.messages));
        let mut entries = ahead.find(|entries| !entries.is_empty()).unwrap_or_default();
        if entries.is_empty()
            && let Some(last_rank) = last_rank
        {
            // The peer delivers in the order in which it receives, so no message may leave before an earlier group message.
            entries = messages.lowest_ranked(number, last_rank, budget.messages);
            let outstanding = groups.outstanding(device, registry, messages);
            let blocked = entries
                .iter()
                .enumerate()
                .find_map(|(at, entry)| Some((at, outstanding.before(entry, messages)?)));
            if let Some((at, original)) = blocked {
                groups.request_copy(original, number, now.instant);
                entries.truncate(at);
                if at == 0 {
                    self.schedule(number, Some(now.instant + COPY_RETRY));
                    return None;
                }
            }
        }
        if entries.is_empty() {
            if flush.is_some() {
                return Some(self.state_mut(number).progress.flush.as_mut()?.next_request());
            }
            // The peer will not give the device the current messages, and a new member has no other message for it.
            let is_needed = |original| messages.is_sharded() || messages.tracking().is_current(original);
            if let Some(original) = groups.outstanding(device, registry, messages).find(is_needed) {
                groups.request_copy(original, number, now.instant);
                self.schedule(number, Some(now.instant + COPY_RETRY));
                return None;
            }
            return (state.role != Role::Away).then_some(Request::End(state.id, None));
        }
        // The peer has answered for every earlier batch, so it has none of these.
        entries.retain(|entry| !messages.withhold_from_peer(device, entry.id, tx));
        if entries.is_empty() {
            self.schedule(number, Some(now.instant));
            return None;
        }
        let mailbox = messages.mailbox(number);
        let mut batch = Vec::new();
        for entry in entries {
            let uid = messages.uid(entry.id);
            let doubt =
                mailbox.doubt(entry.id).map(|_| (self.device_uid(number, uid), mailbox.last_delivery_ms()));
            let releases = messages.releases(number, entry.id);
            batch.push((
                DeliveryState { uid, expiry_ms: entry.expiry_ms, releases, doubt },
                (entry.id, entry.location),
            ));
            budget.messages -= 1;
            budget.spend_bytes(entry.length() as usize);
            if budget.bytes == 0 {
                break;
            }
        }
        let progress = &mut self.state_mut(number).progress;
        progress.has_unacked_batch = true;
        // This gateway's own flush does not cover the new batch, so discard the flush.
        progress.flush.take_if(|flush| flush.requester.is_none());
        Some(Request::Batch(last.wrapping_add(1), batch))
    }

    /// Returns the stores that have served a device, and the messages that they or this one removed by force.
    pub(crate) fn export_history(
        &self,
        number: DeviceNumber,
        messages: &Messages,
    ) -> (Vec<StoreIdentity>, Vec<Uid>) {
        let state = &self.states[&number];
        let stores = BTreeSet::from_iter(messages.identities().chain(state.previous_stores.iter().copied()));
        let tombstones =
            messages.mailbox(number).tombstones().map(|id| self.device_uid(number, messages.uid(id)));
        (stores.into_iter().collect(), tombstones.chain(state.tombstones.iter().copied()).collect())
    }

    /// Handles a peer's response about a device. Returns `None` if no request should follow at once.
    pub(crate) fn on_answer(
        &mut self,
        now: Now,
        peer: QMgrName,
        (number, mailbox): (DeviceNumber, &Mailbox),
        answer: Response,
        has_groups: impl FnOnce() -> bool,
    ) -> Option<Consequence> {
        let state = self
            .states
            .get_mut(&number)
            .filter(|state| state.peer == peer && state.role.can_send_to_peer())?;
        let progress = &mut state.progress;
        progress.has_unacked_batch = false;
        let mut flush = progress.flush.as_deref_mut().filter(|flush| flush.is_sent);
        let refusal = match (&mut flush, &answer) {
            // Any response except `Returning` completes the flush, because a release without flush support
            // responds as it would to a repeated batch.
            (Some(flush), _) => {
                flush.is_sent = false;
                flush.is_done = answer != Response::Returning;
                (!flush.is_done).then(|| "it is still forwarding earlier messages".to_owned())
            }
            // An older peer can only say that it cannot decode END.
            (None, Response::Refused(reason))
                if progress.newest_id_at_begin.is_some() && reason.contains(" refuses: ") && has_groups() =>
            {
                Some(format!("{reason}{OLDER_PEER_HINT}"))
            }
            (None, Response::Refused(reason)) => Some(reason.clone()),
            (None, _) => None,
        };
        if let Some(reason) = refusal {
            self.retry_later(now, number, reason);
            return None;
        }
        progress.refusals = 0;
        progress.stall_reason = None;
        Some(match (answer, state.role) {
            _ if flush.is_some() => Consequence::Continue,
            (Response::Last(last, uids), _) => {
                progress.last_batch = Some(last);
                Consequence::Acknowledged(uids)
            }
            (Response::Begun, _) => {
                progress.newest_id_at_begin = Some(mailbox.newest_id());
                Consequence::Continue
            }
            (Response::Ended, Role::Frozen | Role::Abandoning | Role::Returning) => {
                state.incoming.clear();
                state.tombstones.clear();
                state.forget_drained_ranges(mailbox);
                Consequence::Departed
            }
            // The peer is now returning the device, so there is nothing more to send.
            (Response::Returning, Role::Regaining) => return None,
            // While the messages of an abandoned move are coming back, this response can only come from a
            // peer that has lost its store.
            (Response::NeverBegun, Role::Abandoning | Role::Regaining) => {
                state.keep_incoming();
                Consequence::NewRole(Role::Home)
            }
            (Response::Returning, Role::Abandoning) => {
                state.id = state.id.next();
                Consequence::NewRole(Role::Regaining)
            }
            _ => Consequence::Continue,
        })
    }

    pub(crate) fn on_peer_disconnected(
        &mut self,
        now: Now,
        peer: QMgrName,
        stall_reason: Option<&str>,
        registry: &Registry,
        messages: &Messages,
    ) {
        let is_peer = self.settings.peers.contains_key(&peer);
        let states =
            self.states.iter().filter(|(_, state)| state.peer == peer && state.role.can_send_to_peer());
        for number in Vec::from_iter(states.map(|(number, _)| *number)) {
            let has_work = self.reschedule(now, &registry[number], messages);
            let progress = &mut self.state_mut(number).progress;
            progress.last_batch = None;
            progress.newest_id_at_begin = None;
            progress.flush.iter_mut().for_each(|flush| flush.is_sent = false);
            // The link to a removed peer closes after its removal has given the reason.
            if is_peer {
                progress.stall_reason = stall_reason.filter(|_| has_work).map(str::to_owned);
            }
        }
    }

    pub(crate) fn retry_later(&mut self, now: Now, number: DeviceNumber, reason: String) {
        let progress = &mut self.state_mut(number).progress;
        let wait = RETRY_MAX / (32 >> progress.refusals);
        progress.refusals = (progress.refusals + 1).min(5);
        progress.stall_reason = Some(reason);
        self.schedule(number, Some(now.instant + wait));
    }

    /// Returns whether the peer has refused the latest request about a device.
    pub(crate) fn was_refused(&self, number: DeviceNumber) -> bool {
        self.states.get(&number).is_some_and(|state| state.progress.refusals > 0)
    }
}

/// Checks that a move can hold the device: all of its entries must be in memory, and no purge or removal
/// may be in progress. Requests a load if needed.
pub(crate) fn prepare_freeze(device: &Recipient, messages: &mut Messages) -> Result<(), FreezeError> {
    let number = device.number;
    let is_offloaded = messages.offloaded().contains(number);
    // A slot cannot wait until its device connects.
    let may_drain_elsewhere = messages.is_sharded() && device.access_state().access == Access::Draining;
    messages.pin(number, is_offloaded);
    if is_offloaded {
        messages.request_load(number);
        Err(FreezeError::Loading)
    } else if device.is_retiring() && !may_drain_elsewhere {
        Err(FreezeError::Retiring)
    } else if messages.mailbox(number).purging_count() > 0 {
        Err(FreezeError::Purging)
    } else {
        // Its marks move with it, but not its finished copies.
        messages.update_marks(device, |_| true);
        Ok(())
    }
}
