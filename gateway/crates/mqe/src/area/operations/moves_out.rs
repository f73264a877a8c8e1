//! Moves devices to other gateways, and forwards the messages that arrive for them later.
//!
//! The caller keeps one connection to each peer, and works in rounds. It calls [`Area::next_requests`], waits
//! until that turn's batch and all earlier ones are durable, sends the requests, and calls
//! [`Area::peer_answered`] for each response. If the connection is lost at any point, it calls
//! [`Area::on_peer_disconnected`].

use std::collections::BTreeSet;
use std::time::Instant;

use mq_wire::QMgrName;
use store::{Batch, Id, Location};

use crate::area::Area;
use crate::area::common::{AdoptError, AreaEffect, DeviceNumber, MoveError, NoticeKind};
use crate::area::messages::{Outcome, Transaction};
use crate::area::moves::{BatchBudget, Consequence, FreezeError, MoveView, prepare_freeze};
use crate::area::registry::{Access, AccessState, Recipient, Role};
use crate::frame::ErrorCode;
use crate::peer::{Handover, MovedRecord, Request, Response};
use crate::{DeviceName, Now, SessionId, Uid};

impl Area {
    /// Starts a move, which [`Area::next_requests`] then drives, even after a restart. Repeating the call has
    /// no effect.
    pub fn move_device(
        &mut self,
        now: Now,
        device: &DeviceName,
        to: QMgrName,
        batch: &mut Batch,
    ) -> Result<(), MoveError> {
        if self.may_move(device, to)? {
            let number = self.known_device(device)?.number;
            // A peer has other versions, so the device must take its own along.
            if !self.messages.is_sharded() {
                let device = &self.registry[number];
                for current in Vec::from_iter(self.groups.current_for(device, &self.messages)) {
                    self.messages.expedite(current, device, &self.registry);
                }
                self.groups.check_for_joins(&[number]);
            }
            self.moves.start(now, number, to);
            self.set_role(now, number, Role::Leaving, Transaction::for_device(number), batch);
        }
        Ok(())
    }

    /// Checks [`Area::move_device`] without changing anything, and returns `false` if that move has already
    /// been started.
    #[doc(hidden)]
    pub fn may_move(&self, device: &DeviceName, to: QMgrName) -> Result<bool, MoveError> {
        self.moves.check_start(self.known_device(device)?, to)
    }

    /// Cancels a move. Once the device is frozen this needs the agreement of the peer, which may respond that
    /// it is too late.
    pub fn abandon_move(
        &mut self,
        now: Now,
        device: &DeviceName,
        batch: &mut Batch,
    ) -> Result<(), MoveError> {
        let number = self.known_device(device)?.number;
        self.set_role(now, number, self.may_abandon(device)?, Transaction::for_device(number), batch);
        Ok(())
    }

    /// Checks [`Area::abandon_move`], and returns the role that the device would get.
    #[doc(hidden)]
    pub fn may_abandon(&self, device: &DeviceName) -> Result<Role, MoveError> {
        match self.known_device(device)?.role() {
            Role::Leaving => Ok(Role::Home),
            Role::Frozen => Ok(Role::Abandoning),
            // Keep the role, so that the request to the peer is repeated.
            role @ (Role::Abandoning | Role::Regaining) => Ok(role),
            _ => Err(MoveError::NotLeaving(*device)),
        }
    }

    /// Returns the devices whose move or forwarding is stalled.
    pub fn stalled_moves(&self) -> impl Iterator<Item = (DeviceName, MoveView)> {
        self.moves.stalled(&self.registry, &self.messages)
    }

    /// Serves a device whose move is unfinished or that has moved away, without the other gateway. The messages
    /// that are stored here are kept.
    ///
    /// Returns whether this gateway has the device's current token and put history. If not, the device is disabled,
    /// and gets a new incarnation at its next login.
    ///
    /// An arriving device can always be adopted, because a sender that reconnects sees the move as complete.
    /// In any other role the other gateway may already serve the device, so it must have been removed from
    /// the peers.
    pub fn adopt(&mut self, now: Now, device: &DeviceName, batch: &mut Batch) -> Result<bool, AdoptError> {
        let is_known = self.may_adopt(device)?;
        let number = self.known_device(device)?.number;
        let peer = self.moves.adopt(number);
        let mut tx = Transaction::for_device(number);
        if !is_known {
            // Disable the device, because it may have been revoked or had a token at the other gateway.
            self.registry.change_access(number, &mut tx, |device| {
                device.state.access = Access::DisabledKeeping;
                device.is_reset = true;
            });
        }
        self.notices.push(*device, NoticeKind::Moved, format!("it was adopted without gateway {peer}"));
        self.set_role(now, number, Role::Home, tx, batch);
        Ok(is_known)
    }

    /// Returns the result that [`Area::adopt`] would have, without changing anything.
    #[doc(hidden)]
    pub fn may_adopt(&self, device: &DeviceName) -> Result<bool, AdoptError> {
        self.moves.check_adoption(self.known_device(device)?)
    }

    /// Returns the gateway to which the device has moved, if that is no longer a peer. It may have received some of
    /// the messages that still wait here.
    #[doc(hidden)]
    pub fn lost_gateway_of(&self, device: &DeviceName) -> Option<QMgrName> {
        let MoveView { role, peer, .. } = self.moves.view(self.registry.device_number(device)?)?;
        (role == Role::Away && !self.settings.peers.contains_key(&peer)).then_some(peer)
    }

    /// Returns whether a device's messages are on their way to or from a peer, so that none can be withdrawn.
    #[doc(hidden)]
    pub fn is_held_by_move(&self, device: &DeviceName) -> bool {
        // Every put asks, and most gateways have never moved a device.
        self.moves.has_any_history() && self.registry.find(device).is_some_and(Recipient::is_held)
    }

    /// Returns whether the peer may already have some of the messages that wait here for a device.
    #[doc(hidden)]
    pub fn has_unacked_batch(&self, device: &DeviceName) -> bool {
        self.registry.device_number(device).is_some_and(|number| self.moves.has_unacked_batch(number))
    }

    /// Returns when the next request to a peer is due.
    pub fn peer_due(&self, peer: QMgrName) -> Option<Instant> {
        self.moves.next_due(peer)
    }

    /// Returns the next batch of requests for a peer. `in_outbox` returns whether the outbox holds a message
    /// from a device.
    pub fn next_requests(
        &mut self,
        now: Now,
        peer: QMgrName,
        in_outbox: impl Fn(&DeviceName) -> bool,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Vec<(DeviceName, Request<(Id, Location)>)> {
        let mut requests = Vec::new();
        let mut budget = BatchBudget::FULL;
        for number in self.moves.due_devices(now, peer) {
            let name = self.registry[number].name;
            if self.moves.should_freeze(number)
                && let Err(reason) = self.freeze(now, number, in_outbox(&name), batch, out)
            {
                self.moves.retry_later(now, number, reason.to_string());
                continue;
            }
            let parts = (&self.registry, &mut self.messages, &mut self.groups);
            let mut tx = Transaction::default();
            let mut request =
                self.moves.next_request(now, &self.registry[number], parts, &mut budget, &mut tx);
            self.messages.commit(tx, batch);
            if let Some(Request::End(_, handover)) = &mut request
                && self.registry[number].role() == Role::Frozen
            {
                let built = self.build_handover(number, batch);
                budget.spend_bytes(built.encoded_session.len());
                *handover = Some(Box::new(built));
            }
            requests.extend(request.map(|request| (name, request)));
            if budget.is_spent() {
                break;
            }
        }
        requests
    }

    /// Sends a request about a moved device, so that its peer responds.
    #[doc(hidden)]
    pub fn ask_peer(&mut self, now: Now, device: &DeviceName) {
        if let Some(number) = self.registry.device_number(device) {
            self.moves.ask(now, number);
        }
    }

    /// Returns what the next gateway needs for the delivery record of a stored message, if it has one.
    #[doc(hidden)]
    pub fn moved_record(&self, id: Id) -> Option<MovedRecord> {
        self.messages.tracking().moved_record(id)
    }

    /// Handles a peer's response to one request of the last batch.
    pub fn peer_answered(
        &mut self,
        now: Now,
        peer: QMgrName,
        device: &DeviceName,
        answer: Response,
        batch: &mut Batch,
    ) {
        // The device may have been removed since the request.
        let Some(number) = self.registry.device_number(device) else { return };
        let has_groups = || !self.groups.added_to(number).is_empty();
        match self.moves.on_answer(now, peer, (number, self.messages.mailbox(number)), answer, has_groups) {
            None => return,
            Some(Consequence::Continue) => {}
            Some(Consequence::Acknowledged(uids)) => self.finish_transferred(number, peer, &uids, batch),
            Some(Consequence::Departed) => {
                self.complete_departure(now, number, peer, batch);
                return self.forget_departed(now, number, batch);
            }
            Some(Consequence::NewRole(role)) => {
                self.set_role(now, number, role, Transaction::for_device(number), batch);
            }
        }
        self.moves.reschedule(now, &self.registry[number], &self.messages);
    }

    /// Handles a lost or failed connection to a peer. The next connection starts by querying the peer's
    /// state.
    pub fn on_peer_disconnected(&mut self, now: Now, peer: QMgrName, stall_reason: Option<&str>) {
        self.moves.on_peer_disconnected(now, peer, stall_reason, &self.registry, &self.messages);
    }

    /// Sets a new role, and commits it with the other changes in `tx`.
    pub(super) fn set_role(
        &mut self,
        now: Now,
        number: DeviceNumber,
        role: Role,
        mut tx: Transaction,
        batch: &mut Batch,
    ) {
        self.moves.set_role(number, role, &mut self.registry, &mut self.messages, &mut tx);
        self.messages.commit(tx, batch);
        self.moves.reschedule(now, &self.registry[number], &self.messages);
        self.exchange().set_timer(number);
    }

    fn freeze(
        &mut self,
        now: Now,
        number: DeviceNumber,
        in_outbox: bool,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Result<(), FreezeError> {
        if in_outbox {
            return Err(FreezeError::OutboxNotEmpty);
        }
        prepare_freeze(&self.registry[number], &mut self.messages)?;
        // The device repeats its rejections at whichever gateway it resumes.
        self.messages.cancel_rejections(number);
        // The delivery records would count an expired copy as moved.
        let mut tx = Transaction::for_device(number);
        self.messages.expire_messages(&self.registry[number], usize::MAX, now, &mut tx);
        self.moves.refresh(now, number);
        self.set_role(now, number, Role::Frozen, tx, batch);
        self.exchange().disconnect(number, ErrorCode::LATER, "the device is being moved", out);
        Ok(())
    }

    fn build_handover(&mut self, number: DeviceNumber, batch: &Batch) -> Handover {
        let groups = self.groups.added_to(number);
        let stop_report = self.moving_stop_report(number);
        let encoded_session = self.exchange().export_session(number, groups, stop_report);
        let (previous_stores, tombstones) = self.moves.export_history(number, &self.messages);
        let device = self.registry.device(number);
        let histories = self.sessions.put_histories(number).iter();
        Handover {
            highest_incarnation: device.highest_incarnation,
            active_incarnation: device.active_incarnation,
            last_session: device.last_session,
            highest_session: SessionId(
                self.sessions.highest_session(batch).saturating_add(self.moves.session_offset(number)),
            ),
            is_reset: device.is_reset,
            previous_stores,
            tombstones,
            put_histories: histories
                .map(|(incarnation, history)| (*incarnation, history.to_bytes()))
                .collect(),
            access_state: self.registry.export_access_state(number),
            last_seen_ms: self.registry.last_seen.get(number).unwrap_or(0),
            encoded_session,
        }
    }

    /// Ends the messages that the peer has acknowledged. Ids are never reused, even for messages that
    /// return, so a repeated acknowledgement deletes nothing.
    fn finish_transferred(&mut self, number: DeviceNumber, peer: QMgrName, uids: &[Uid], batch: &mut Batch) {
        let ids =
            BTreeSet::from_iter(uids.iter().filter(|uid| self.messages.is_own(**uid)).map(|uid| uid.id));
        let mut tx = Transaction::for_device(number);
        // END names a session's messages by their aliases, so those outlive the messages.
        let session = self.sessions.session(number);
        let is_needed = |id: &Id| !ids.contains(id) || session.is_some_and(|session| session.has_slot(*id));
        self.moves.retain_aliases(number, is_needed, &mut tx);
        for id in ids {
            self.messages.on_transferred(id, peer);
            self.messages.finish_id(&self.registry[number], id, Outcome::Moved, &mut tx);
        }
        self.messages.commit(tx, batch);
    }

    /// Completes a move once the peer serves the device. The token is kept, so that only the device itself is
    /// redirected.
    fn complete_departure(&mut self, now: Now, number: DeviceNumber, peer: QMgrName, batch: &mut Batch) {
        let mut tx = Transaction::for_device(number);
        self.messages.remove_tombstones(number, |_| true, &mut tx);
        // From now on the peer decides whether the device is disabled or paused.
        self.registry.change_access(number, &mut tx, |device| {
            device.state = AccessState { credential: device.state.credential, ..AccessState::default() };
        });
        self.notices.push(
            self.registry[number].name,
            NoticeKind::Moved,
            format!("gateway {peer} serves it now"),
        );
        self.moves.retain_aliases(number, |_| false, &mut tx);
        self.sessions.discard_hosted_session(number, &mut tx);
        self.groups.leave_all(&self.registry, number, &mut tx);
        self.store_stopped(number, None, &mut tx);
        if self.registry[number].role() != Role::Returning {
            self.messages.on_deliveries_exported(number, peer);
        }
        self.set_role(now, number, Role::Away, tx, batch);
    }
}
