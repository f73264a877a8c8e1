//! Exchanges batches of requests with the gateways to and from which devices move.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Instant;

use mq_wire::QMgrName;
use mqe::area::{Arrivals, PeerNotices};
use mqe::peer::{MovedRecord, MovedRecords, Request, Response};
use mqe::{ConnId, DeviceName};
use store::{BodyRef, Id, Location, Position};
use tokio::sync::oneshot;

use super::Devices;
use crate::core::exit_state::MovingKeys;
use crate::core::placement::Placement;
use crate::core::storage::Storage;
use crate::core::turn::{Turn, reply};
use crate::core::undelivered::trail::rename_gateway;
use crate::core::unit::stores::Stores;

/// One batch of requests to or from a peer gateway.
type RequestBatch<B> = Vec<(DeviceName, Request<B>)>;

/// A stored message, and its delivery record.
pub(crate) type MovingMessage = (BodyRef, Option<MovedRecord>);

/// A reply channel for a value that may be sent once the accompanying position is durable.
type DurableReply<T> = oneshot::Sender<(T, Position)>;

/// A command from the task of a link between gateways.
#[derive(Debug)]
pub(crate) enum PeerCommand {
    /// Responds when there are requests to send to the peer.
    Wait { peer: QMgrName, responder: oneshot::Sender<()> },
    /// Fetches the next batch of requests to send to the peer.
    Next { peer: QMgrName, responder: DurableReply<RequestBatch<MovingMessage>> },
    /// The peer's responses to a batch of requests, which confirm the notices before it.
    Responses {
        peer: QMgrName,
        responses: Vec<(DeviceName, Response)>,
        notices: PeerNotices,
        holds_scheduled: bool,
    },
    /// Returns those of the leaving devices' keys that may be sent, and those that need a further call.
    ExportKeys {
        keys: MovingKeys,
        leaving: Arc<BTreeSet<String>>,
        responder: oneshot::Sender<(MovingKeys, MovingKeys)>,
    },
    /// Stores the keys of devices whose END follows. The response to that shows that they are durable. Returns those that must
    /// wait, and the devices that may have resends here.
    ImportKeys { keys: MovingKeys, responder: oneshot::Sender<MovingKeys> },
    /// The link to the peer has closed.
    Closed { peer: QMgrName, error: Option<String> },
    /// A batch of requests from the peer. A link that a newer one has replaced gets no response.
    Requests {
        peer: QMgrName,
        link: ConnId,
        requests: Vec<(DeviceName, Request)>,
        records: MovedRecords,
        notices: PeerNotices,
        responder: DurableReply<Vec<Response>>,
    },
}

/// The links that are waiting for work, or for the batch to be submitted.
#[derive(Debug, Default)]
pub(in crate::core) struct PeerLinks {
    idle: BTreeMap<QMgrName, oneshot::Sender<()>>,
    ready: Vec<PendingReply>,
}

#[derive(Debug)]
enum PendingReply {
    RequestBatch(DurableReply<RequestBatch<MovingMessage>>, RequestBatch<(Id, Location)>),
    Responses(DurableReply<Vec<Response>>, Vec<Response>),
}

impl Stores {
    pub(crate) fn next_notices(&mut self, peer: QMgrName) -> PeerNotices {
        self.area.next_notices(peer)
    }
}

impl Devices {
    pub(in crate::core) fn handle_peer_command(
        &mut self,
        command: PeerCommand,
        placement: &mut Placement,
        storage: &mut Storage,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        let (now, batch, out) = (turn.mqe_now(), &mut turn.batch, &mut turn.area_effects);
        match command {
            PeerCommand::Wait { peer, responder: answer } => drop(self.links.idle.insert(peer, answer)),
            PeerCommand::Next { peer, responder: answer } => {
                let round = stores.area.next_requests(
                    now,
                    peer,
                    |device| placement.has_queued_puts(device, &stores.outbox),
                    batch,
                    out,
                );
                self.links.ready.push(PendingReply::RequestBatch(answer, round));
            }
            PeerCommand::Responses { peer, responses, notices, holds_scheduled } => {
                stores.area.confirm_notices(peer, &notices, holds_scheduled);
                placement.departures.set_link_error(peer, None);
                for (device, answer) in responses {
                    let has_left = answer == Response::Ended && placement.has_whole_fleet();
                    if has_left {
                        tracing::info!(%device, %peer, "the device is now served by the other gateway");
                    }
                    placement.departures.on_response(&device, holds_scheduled);
                    stores.area.peer_answered(now, peer, &device, answer, &mut turn.batch);
                    if has_left {
                        stores.note_move_of_parts(&device, turn);
                    }
                }
            }
            PeerCommand::ExportKeys { mut keys, leaving, responder } => {
                stores.exit_state.keep_final(&mut keys, &stores.watched, now.wall_ms);
                let rest = stores.exit_state.split_by_member(&mut keys, &leaving, &stores.area, now.wall_ms);
                reply(responder, (keys, rest));
            }
            PeerCommand::ImportKeys { mut keys, responder } => {
                let undecided = stores.exit_state.take_undecided(&mut keys);
                stores.exit_state.import(keys, &stores.watched, now.wall_ms, batch);
                reply(responder, undecided);
            }
            PeerCommand::Closed { peer, error } => {
                stores.area.on_peer_disconnected(now, peer, error.as_deref());
                if error.is_some() {
                    stores.forget_sent_parts();
                }
                placement.departures.set_link_error(peer, error);
            }
            PeerCommand::Requests { peer, link, mut requests, records, notices, responder: answer } => {
                if placement.has_whole_fleet() {
                    readdress(&mut requests, peer, placement.primary_name());
                }
                stores.area.refuse_group_imports(!storage.is_store_upgraded());
                let mut arrivals = Arrivals::default();
                arrivals.records = records;
                let keyed = placement.check_arrivals(&requests, &mut arrivals, stores, now.wall_ms);
                let responses = stores.area.peer_requests_with_arrivals(
                    now,
                    (peer, link),
                    (requests, &mut arrivals),
                    batch,
                    out,
                );
                if responses.is_some() {
                    stores.area.apply_notices(now, peer, notices, batch);
                }
                placement.claim_for_arrivals(keyed, &arrivals, stores, turn);
                // The messages were counted in full, but may share their bodies.
                storage.request_measurement();
                self.links
                    .ready
                    .extend(responses.map(|responses| PendingReply::Responses(answer, responses)));
            }
        }
    }

    /// Wakes links that have work, and sends the pending responses. Called after each submit, so at least
    /// once a second, with the latest position.
    pub(in crate::core) fn reply_to_links(
        &mut self,
        now: Instant,
        position: Position,
        storage: &Storage,
        stores: &Stores,
    ) {
        let has_work = |peer: &QMgrName, _: &mut _| {
            stores.area.peer_due(*peer).is_some_and(|at| at <= now)
                || stores.has_unsent_parts(peer)
                || stores.area.has_notices_for(*peer)
        };
        self.links.idle.extract_if(.., has_work).for_each(|(_, answer)| reply(answer, ()));
        for ready in self.links.ready.drain(..) {
            match ready {
                PendingReply::Responses(answer, responses) => reply(answer, (responses, position)),
                PendingReply::RequestBatch(answer, round) => {
                    let round = round.into_iter().map(|(device, request)| {
                        let Ok(request) = request.try_map(|(id, location)| {
                            Ok::<_, Infallible>((
                                storage.store.body(id, location),
                                stores.area.moved_record(id),
                            ))
                        });
                        (device, request)
                    });
                    reply(answer, (round.collect(), position));
                }
            }
        }
    }
}

/// Replaces a peer's name in the addresses of its messages, so that their dead letters return to this gateway.
fn readdress(requests: &mut [(DeviceName, Request)], peer: QMgrName, own_name: QMgrName) {
    for (_, request) in requests {
        let Request::Batch(_, messages) = request else { continue };
        for (_, message) in messages {
            rename_gateway(message, &[peer], own_name);
        }
    }
}
