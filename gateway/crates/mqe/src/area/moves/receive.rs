//! The receiving side of a move, which also accepts the messages that are forwarded later.

use std::ops::RangeInclusive;

use mq_wire::QMgrName;
use store::{Commit, Id};

use super::Moves;
use super::error::RequestError;
use super::flush::move_number;
use super::monitor::check_move_age;
use super::send::{RETRY_MAX, prepare_freeze};
use crate::area::common::{DeviceNumber, keys};
use crate::area::messages::{Messages, Route};
use crate::area::registry::{Recipient, Registry, Role};
use crate::peer::{DeliveryState, Handover, MoveId, Request, Response};
use crate::{ConnId, DeviceMessage, DeviceName, Now, StoreIdentity, Uid};

/// The action that the rest of the area must take for a peer's request.
pub(crate) enum Demand {
    Respond(Response),
    Begin(MoveId),
    /// Store the batch with this number.
    Store(u64, Vec<(DeliveryState, DeviceMessage)>),
    /// Serve the device from now on.
    End(Option<Box<Handover>>),
    /// Send the received messages back.
    Return,
}

impl Moves {
    /// Returns whether a connection is a peer's newest. It then fences the older ones.
    pub(crate) fn admits_link(&mut self, from: QMgrName, link: ConnId) -> bool {
        if !self.settings.peers.contains_key(&from) {
            return false;
        }
        let newest = self.links.entry(from).or_insert(link);
        *newest = link.max(*newest);
        *newest == link
    }

    /// Decides about a peer's request.
    pub(crate) fn on_request(
        &mut self,
        now: Now,
        from: QMgrName,
        (name, request): (DeviceName, Request),
        registry: &Registry,
        messages: &Messages,
    ) -> Result<Demand, RequestError> {
        if let Request::Begin(id) | Request::End(id, _) | Request::Abandon(id) = &request
            && self.completed.get(&name).is_some_and(|completed| completed.contains(id))
        {
            return Ok(Demand::Respond(Response::Ended));
        }
        let device = registry.find(&name);
        if let Some(move_number) = move_number(&request) {
            let is_done =
                device.is_none_or(|device| self.flush_for_peer(now, device, messages, from, move_number));
            return Ok(Demand::Respond(if is_done { Response::Ended } else { Response::Returning }));
        }
        let found = device.and_then(|device| Some((device.number, self.states.get_mut(&device.number)?)));
        let Some((number, state)) = found else {
            return match request {
                Request::Ask => Ok(Demand::Respond(Response::Last(0, Vec::new()))),
                Request::Begin(id) => Ok(Demand::Begin(id)),
                Request::Abandon(_) => Ok(Demand::Respond(Response::NeverBegun)),
                Request::End(..) => Err(RequestError::UnknownDevice),
                Request::Batch(..) => Err(RequestError::Removed),
            };
        };
        // The role applies only if the move is with this peer.
        let role = if state.peer == from { state.role } else { Role::Home };
        let current_move = state.id;
        if role.is_move_target() {
            state.progress.stall_reason = None;
            self.monitor.set_incoming(number, true);
        }
        let receipt = state.receipt(from);
        Ok(Demand::Respond(match request {
            // END was applied, but its response was lost.
            Request::Begin(id) | Request::End(id, _) | Request::Abandon(id)
                if id == receipt.completed_move =>
            {
                Response::Ended
            }
            Request::Begin(id) if role.is_move_target() && id == current_move => Response::Begun,
            Request::Begin(id) => return Ok(Demand::Begin(id)),
            Request::Batch(..) if role == Role::Away => return Err(RequestError::AlreadyMoved),
            Request::Batch(next, batch) if next == receipt.batch.wrapping_add(1) => {
                return Ok(Demand::Store(next, batch));
            }
            Request::Ask | Request::Batch(..) => Response::Last(receipt.batch, receipt.uids.clone()),
            Request::End(id, handover) if role.is_move_target() && id == current_move => {
                return Ok(Demand::End(handover));
            }
            Request::End(..) => return Err(RequestError::NotInProgress),
            Request::Abandon(id) if role == Role::Arriving && id == current_move => {
                self.begin(number, from, id.next());
                return Ok(Demand::Return);
            }
            Request::Abandon(id) if role == Role::Returning && id.next() == current_move => {
                Response::Returning
            }
            Request::Abandon(_) => Response::NeverBegun,
        }))
    }

    /// Checks what can refuse a BEGIN before its device exists here.
    pub(crate) fn check_begin(
        &self,
        now: Now,
        device: DeviceName,
        id: MoveId,
        registry: &Registry,
    ) -> Result<(), RequestError> {
        if registry.slot_rules().is_some_and(|rules| !rules.incoming.covers(&device)) {
            return Err(RequestError::NotIncoming);
        }
        if device.queue_manager() == self.settings.gateway {
            return Err(RequestError::SameAsGatewayName);
        }
        check_move_age(id, now)
    }

    /// Initializes the state of a move to this gateway, unless it must be refused.
    pub(crate) fn begin_arrival(
        &mut self,
        now: Now,
        device: &Recipient,
        messages: &mut Messages,
        from: QMgrName,
        id: MoveId,
    ) -> Result<(), RequestError> {
        match self.states.get_mut(&device.number).filter(|state| state.role != Role::Home) {
            None if device.has_connected() => {
                return Err(RequestError::NameInUse);
            }
            Some(state) if state.role != Role::Away => {
                return Err(RequestError::AnotherMove);
            }
            Some(state) if id.number <= state.id.number => {
                return Err(RequestError::NameUsedByMovedDevice(state.peer));
            }
            Some(state) if state.progress.has_unacked_batch => {
                // Pause forwarding, because a steady flow might otherwise always leave a batch
                // unacknowledged.
                state.progress.paused_until = Some(now.instant + 2 * RETRY_MAX);
                return Err(RequestError::Unacknowledged(state.peer));
            }
            _ => {}
        }
        self.flush_for_move(now, device, messages, from, id)?;
        prepare_freeze(device, messages)?;
        self.begin(device.number, from, id);
        Ok(())
    }

    /// Returns how a peer's batch for a device arrives.
    pub(crate) fn route_from(&self, from: QMgrName, number: DeviceNumber) -> Route {
        let state = &self.states[&number];
        if state.role.is_move_target() && state.peer == from { Route::Moved } else { Route::Forwarded }
    }

    /// Records that the messages of the current move have these ids. `follows` returns whether no other message of the
    /// device lies between an id and them, so that consecutive batches share one range.
    pub(crate) fn add_incoming(
        &mut self,
        number: DeviceNumber,
        ids: RangeInclusive<Id>,
        follows: impl FnOnce(Id) -> bool,
    ) {
        let incoming = &mut self.state_mut(number).incoming;
        let before = incoming.pop_if(|before| follows(*before.end()));
        incoming.push(*before.as_ref().unwrap_or(&ids).start()..=*ids.end());
    }

    /// Returns whether a message has arrived in its device's current move.
    pub(crate) fn is_incoming(&self, number: DeviceNumber, id: Id) -> bool {
        let ranges = self.states.get(&number).map_or(&[][..], |state| &state.incoming);
        ranges.get(ranges.partition_point(|ids| *ids.end() < id)).is_some_and(|ids| ids.contains(&id))
    }

    /// Records the uid by which a device may know a message that was in doubt when it moved here.
    pub(crate) fn add_alias(&mut self, number: DeviceNumber, id: Id, device_uid: Uid, commit: &mut Commit) {
        self.aliases.entry(number).or_default().insert(id, device_uid);
        commit.set(keys::alias(number, id), device_uid.to_bytes().to_vec());
    }

    /// Stores the receipt for a batch.
    pub(crate) fn acknowledge(
        &mut self,
        number: DeviceNumber,
        from: QMgrName,
        batch: u64,
        uids: Vec<Uid>,
        commit: &mut Commit,
    ) {
        let state = self.state_mut(number);
        let receipt = state.receipt(from);
        receipt.batch = batch;
        receipt.uids = uids;
        commit.set(keys::move_state(number), state.to_bytes());
    }

    /// Takes over the output of [`Self::export_history`], and returns the peer. Session numbers continue from `session_offset`.
    pub(crate) fn import_history(
        &mut self,
        number: DeviceNumber,
        stores: Vec<StoreIdentity>,
        tombstones: Vec<Uid>,
        session_offset: u64,
    ) -> QMgrName {
        let state = self.state_mut(number);
        state.previous_stores = stores;
        state.tombstones = tombstones;
        state.session_offset = session_offset;
        state.peer
    }

    pub(crate) fn complete_arrival(&mut self, number: DeviceNumber) {
        // The sender made the last batch's deletions durable before it sent END, so it will not ask for
        // the uids again.
        self.state_mut(number).complete_arrival().uids = Vec::new();
    }
}
