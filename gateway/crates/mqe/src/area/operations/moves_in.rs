//! Receives devices from other gateways, and the messages that are forwarded for them later.

use std::collections::{BTreeMap, BTreeSet};

use mq_wire::QMgrName;
use store::{Batch, Id};

use crate::area::Area;
use crate::area::common::{AreaEffect, DeviceNumber, EnqueueError, GroupError, NoticeKind};
use crate::area::messages::{Route, Transaction};
use crate::area::moves::{Demand, RequestError};
use crate::area::registry::{Role, export_has_password};
use crate::area::sessions::{ImportedSession, PutHistory};
use crate::peer::{DeliveryState, Handover, MovedRecords, Request, Response};
use crate::{ConnId, DecodeError, DeviceMessage, DeviceName, Now, Uid};

/// What the caller knows about the messages in a peer's requests, and what has become of them.
#[doc(hidden)]
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Arrivals {
    pub records: MovedRecords,
    /// The messages to acknowledge without storing them, unless the device may have them already.
    pub duplicates: BTreeSet<Uid>,
    /// The outcomes of the messages in the batches that were accepted. One that had expired has none.
    pub outcomes: BTreeMap<Uid, Arrival>,
}

/// The outcome of a peer's message.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Arrival {
    /// It is in its device's queue, as this record.
    Queued(Id),
    /// It waits for its time, as this record.
    Held(Id),
    Discarded,
}

impl Area {
    /// Handles a list of requests from an authenticated peer. Send the responses only once the current store
    /// batch and all earlier ones are durable. Returns `None` if a newer connection has fenced this one.
    pub fn peer_requests(
        &mut self,
        now: Now,
        (from, link): (QMgrName, ConnId),
        requests: Vec<(DeviceName, Request)>,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Option<Vec<Response>> {
        self.peer_requests_with_records(now, (from, link), (requests, &MovedRecords::new()), batch, out)
    }

    /// Like [`Self::peer_requests`], with the delivery records of the messages.
    #[doc(hidden)]
    pub fn peer_requests_with_records(
        &mut self,
        now: Now,
        (from, link): (QMgrName, ConnId),
        (requests, records): (Vec<(DeviceName, Request)>, &MovedRecords),
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Option<Vec<Response>> {
        let mut arrivals = Arrivals { records: records.clone(), ..Arrivals::default() };
        self.peer_requests_with_arrivals(now, (from, link), (requests, &mut arrivals), batch, out)
    }

    /// Like [`Self::peer_requests`], with further details of the messages.
    #[doc(hidden)]
    pub fn peer_requests_with_arrivals(
        &mut self,
        now: Now,
        (from, link): (QMgrName, ConnId),
        (requests, arrivals): (Vec<(DeviceName, Request)>, &mut Arrivals),
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Option<Vec<Response>> {
        if !self.moves.admits_link(from, link) {
            return None;
        }
        self.set_time(now);
        let gateway = self.settings.gateway;
        let answers = requests.into_iter().map(|(device, request)| {
            let answer = self.peer_request(now, from, device, (request, arrivals), batch, out);
            answer.unwrap_or_else(|reason| Response::Refused(format!("{gateway} refuses: {reason}")))
        });
        Some(answers.collect())
    }

    fn peer_request(
        &mut self,
        now: Now,
        from: QMgrName,
        device: DeviceName,
        (request, arrivals): (Request, &mut Arrivals),
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Result<Response, RequestError> {
        let demand = self.moves.on_request(now, from, (device, request), &self.registry, &self.messages)?;
        if let Demand::Begin(id) = demand {
            self.moves.check_begin(now, device, id, &self.registry)?;
            if self.known_device(&device).is_err() {
                self.add_device(device, batch)?;
            }
        }
        let number = self.known_device(&device).map(|device| device.number);
        match demand {
            Demand::Respond(response) => Ok(response),
            Demand::Begin(id) => {
                let number = number?;
                self.moves.begin_arrival(now, &self.registry[number], &mut self.messages, from, id)?;
                self.set_role(now, number, Role::Arriving, Transaction::for_device(number), batch);
                Ok(Response::Begun)
            }
            Demand::Store(batch_number, messages) => {
                self.accept_batch(now, number?, (from, batch_number), (&messages, arrivals), batch, out)
            }
            Demand::End(handover) => {
                let number = number?;
                let mut tx = Transaction::for_device(number);
                if let Some(handover) = handover {
                    self.import_handover(number, *handover, &mut tx, batch)?;
                }
                self.moves.complete_arrival(number);
                self.set_role(now, number, Role::Home, tx, batch);
                Ok(Response::Ended)
            }
            Demand::Return => {
                let number = number?;
                self.set_role(now, number, Role::Returning, Transaction::for_device(number), batch);
                Ok(Response::Returning)
            }
        }
    }

    /// Stores a batch's messages, the delivery mark for those in doubt, and the receipt in one unit.
    ///
    /// A batch is accepted whole or not at all. Only its first message is checked, so it may exceed a limit. A refused batch
    /// stays at the sender.
    fn accept_batch(
        &mut self,
        now: Now,
        number: DeviceNumber,
        (from, batch_number): (QMgrName, u64),
        (received, arrivals): (&[(DeliveryState, DeviceMessage)], &mut Arrivals),
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Result<Response, RequestError> {
        received.first().ok_or(RequestError::EmptyBatch)?;
        let route = self.moves.route_from(from, number);
        let name = self.registry[number].name;
        let Arrivals { records, duplicates, outcomes } = arrivals;
        let (discarded, kept): (Vec<_>, Vec<_>) = received
            .iter()
            .partition(|(delivery, _)| duplicates.contains(&delivery.uid) && delivery.doubt.is_none());
        let is_early = |(delivery, message): &&(DeliveryState, DeviceMessage)| {
            let record = records.get(&delivery.uid);
            record.is_some_and(|record| record.is_early && !record.is_cancelled)
                && message.not_before_ms() > Some(now.wall_ms)
        };
        let (early, ordinary): (Vec<_>, Vec<_>) = kept.into_iter().partition(is_early);
        if route == Route::Forwarded {
            self.check_forwarded(now, name, !early.is_empty()).map_err(RequestError::Undelivered)?;
        }

        let checked = ordinary.first().map(|(_, first)| {
            let checked = match self.messages.check_message(name, first) {
                // The peer has accepted the message, and waiting would not shorten it.
                Err(EnqueueError::TooBig { .. }) => Ok(first.envelope()),
                checked => checked,
            };
            checked.and_then(|envelope| {
                let to = (&self.registry, &self.registry[number]);
                // The devices of a slot would be locked out while it waited for the limits.
                if self.messages.is_sharded() {
                    return Ok(self.messages.plan_unchecked(now, to, first, route));
                }
                self.messages.plan(now, to, (first, envelope), route, None)
            })
        });
        let checked = checked.transpose().inspect_err(|error| self.record_refusal(now, &name, error, batch));
        let mut checked = checked.map_err(RequestError::Undelivered)?;

        let has_open_unit = self.messages.mailbox(number).uncommitted > 0;
        let unit = batch.new_unit();
        for (delivery, message) in early {
            // Only a lack of disk space refuses this, and then already the first.
            let held =
                self.hold_forwarded(now, name, message, unit, batch).map_err(RequestError::Undelivered)?;
            outcomes.extend(held.map(|id| (delivery.uid, Arrival::Held(id))));
        }
        outcomes.extend(discarded.iter().map(|(delivery, _)| (delivery.uid, Arrival::Discarded)));

        let to = &self.registry[number];
        let mut tx = Transaction::for_unit(unit);
        let mut stored = Vec::new();
        for (delivery, message) in ordinary {
            let mut plan = checked
                .take()
                .unwrap_or_else(|| self.messages.plan_unchecked(now, (&self.registry, to), message, route));
            // Use the sender's expiry, which includes any age limit applied there.
            plan.expiry_ms = delivery.expiry_ms;
            self.messages.continue_record(now, &mut plan, records.get(&delivery.uid));
            let entry = self.messages.admit(now, (to, plan), unit, &mut tx, batch, &mut self.notices);
            stored.extend(entry.map(|entry| (entry.id, delivery)));
        }
        if let (Route::Moved, Some(&(first, _)), Some(&(last, _))) = (route, stored.first(), stored.last()) {
            let mailbox = self.messages.mailbox(number);
            let follows = |end| !has_open_unit && mailbox.oldest_entries(&(end..=first), 2).len() == 1;
            self.moves.add_incoming(number, first..=last, follows);
        }
        for &(id, delivery) in &stored {
            outcomes.insert(delivery.uid, Arrival::Queued(id));
            self.messages.import_releases(number, id, delivery.releases, &mut tx);
            // Messages are in doubt only as part of a move, which means before END.
            if let (Route::Moved, Some((device_uid, since_ms))) = (route, delivery.doubt) {
                self.messages.import_in_doubt(now, to, (id, since_ms), &mut tx);
                self.moves.add_alias(number, id, device_uid, &mut tx);
            }
        }
        let uids = Vec::from_iter(received.iter().map(|(delivery, _)| delivery.uid));
        self.moves.acknowledge(number, from, batch_number, uids.clone(), &mut tx);
        self.commit_unit(now, unit, tx, batch, out);
        Ok(Response::Last(batch_number, uids))
    }

    /// Imports the device's state from END. Changes nothing if any part of it cannot be decoded.
    fn import_handover(
        &mut self,
        number: DeviceNumber,
        handover: Handover,
        commit: &mut Transaction,
        batch: &mut Batch,
    ) -> Result<(), RequestError> {
        let histories = handover
            .put_histories
            .iter()
            .map(|(incarnation, history)| Ok((*incarnation, PutHistory::from_bytes(history)?)));
        let histories = histories.collect::<Result<_, DecodeError>>()?;
        let ImportedSession { id, session, groups, deliveries, stop_report } =
            self.exchange().decode_session(number, &handover.encoded_session)?;
        if self.groups.refuses_imports && !groups.is_empty() {
            return Err(GroupError::StoreNotUpgraded.into());
        }
        if self.groups.refuses_imports && export_has_password(&handover.access_state) {
            return Err(RequestError::NoPasswords);
        }
        self.registry.import_access_state(number, &handover.access_state, commit)?;
        self.registry.update(number, commit, |device| {
            device.highest_incarnation = handover.highest_incarnation;
            device.active_incarnation = handover.active_incarnation;
            device.last_session = handover.last_session;
            device.is_reset = handover.is_reset;
        });
        self.registry.set_id(number, id, commit);
        self.store_stopped(number, stop_report, commit);
        if handover.last_seen_ms > 0 {
            self.registry.last_seen.record(number, handover.last_seen_ms);
        }
        for group in groups {
            self.groups.set_members(&self.registry, group, &[number], true, commit);
        }
        let device = &self.registry[number];
        self.messages.import_deliveries((&self.registry, device), deliveries, commit, batch);
        // A move is not a join. Only the members of a sharded gateway have the same versions, and know which it has had.
        if !self.messages.is_sharded() {
            let current = Vec::from_iter(self.groups.current_for(device, &self.messages));
            self.messages.on_arrival_from_peer(&current, number);
        }
        if let Some(session) = session {
            self.sessions.import_session(number, session, commit);
        }
        self.sessions.replace_put_histories(number, histories, commit);
        let session_offset = handover.highest_session.0.saturating_sub(self.sessions.highest_session(batch));
        let peer =
            self.moves.import_history(number, handover.previous_stores, handover.tombstones, session_offset);
        self.notices.push(
            self.registry[number].name,
            NoticeKind::Moved,
            format!("it was moved here from gateway {peer}"),
        );
        Ok(())
    }
}
