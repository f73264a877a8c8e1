//! The core's part in moving devices between gateways: operator commands, and the batches of requests
//! exchanged with peers.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Instant;

use mq_wire::QMgrName;
use mqe::area::{AdoptError, Role};
use mqe::outbox::device_lane;
use mqe::peer::{MovedRecord, MovedRecords, Request, Response};
use mqe::{ConnId, DeviceName};
use store::{BodyRef, Id, Location, Position};
use tokio::sync::oneshot;

use crate::core::event_loop::{Core, Turn, reply};
use crate::core::sharding::HUB_QUEUE;
use crate::core::{OperationError, OperationResult};

/// The maximum number of stalled moves that `status` lists.
const PROBLEMS_MAX: usize = 10;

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
    /// The peer's responses to a batch of requests.
    Responses { peer: QMgrName, responses: Vec<(DeviceName, Response)> },
    /// The link to the peer has closed.
    Closed { peer: QMgrName, error: Option<String> },
    /// A batch of requests from the peer. A link that a newer one has replaced gets no response.
    Requests {
        peer: QMgrName,
        link: ConnId,
        requests: Vec<(DeviceName, Request)>,
        records: MovedRecords,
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

impl Core {
    pub(in crate::core) fn handle_peer_command(&mut self, command: PeerCommand, turn: &mut Turn) {
        let (now, batch, out) = (turn.mqe_now(), &mut turn.batch, &mut turn.area_effects);
        match command {
            PeerCommand::Wait { peer, responder: answer } => drop(self.links.idle.insert(peer, answer)),
            PeerCommand::Next { peer, responder: answer } => {
                let round = self.area.next_requests(
                    now,
                    peer,
                    |device| match self.sharding {
                        // The device's later puts reach the hub's outboxes behind these.
                        Some(_) => self.outbox.has_lane(HUB_QUEUE, device_lane(device)),
                        None => self.outbox.has_entries_for(device),
                    },
                    batch,
                    out,
                );
                self.links.ready.push(PendingReply::RequestBatch(answer, round));
            }
            PeerCommand::Responses { peer, responses } => {
                for (device, answer) in responses {
                    if answer == Response::Ended && self.sharding.is_none() {
                        tracing::info!(%device, %peer, "the device is now served by the other gateway");
                    }
                    self.area.peer_answered(now, peer, &device, answer, batch);
                }
            }
            PeerCommand::Closed { peer, error } => {
                self.area.on_peer_disconnected(now, peer, error.as_deref());
            }
            PeerCommand::Requests { peer, link, requests, records, responder: answer } => {
                self.area.refuse_group_imports(!self.is_store_upgraded());
                let responses =
                    self.area.peer_requests_with_records(now, (peer, link), (requests, &records), batch, out);
                // The messages were counted in full, but may share their bodies.
                self.space.needs_measuring = true;
                self.links
                    .ready
                    .extend(responses.map(|responses| PendingReply::Responses(answer, responses)));
            }
        }
    }

    /// Wakes links that have work, and sends the pending responses. Called after each submit, so at least
    /// once a second, with the latest position.
    pub(in crate::core) fn reply_to_links(&mut self, now: Instant, position: Position) {
        let has_work = |peer: &QMgrName, _: &mut _| self.area.peer_due(*peer).is_some_and(|at| at <= now);
        self.links.idle.extract_if(.., has_work).for_each(|(_, answer)| reply(answer, ()));
        for ready in self.links.ready.drain(..) {
            match ready {
                PendingReply::Responses(answer, responses) => reply(answer, (responses, position)),
                PendingReply::RequestBatch(answer, round) => {
                    let round = round.into_iter().map(|(device, request)| {
                        let Ok(request) = request.try_map(|(id, location)| {
                            Ok::<_, Infallible>((self.store.body(id, location), self.area.moved_record(id)))
                        });
                        (device, request)
                    });
                    reply(answer, (round.collect(), position));
                }
            }
        }
    }

    pub(crate) fn move_device(&mut self, device: &str, to: &str, turn: &mut Turn) -> OperationResult {
        let device = self.resolve_movable(device)?;
        let to = parse_peer(to)?;
        self.area.move_device(turn.mqe_now(), &device, to, &mut turn.batch)?;
        Ok(vec![format!("device {device} is being moved to gateway {to}")])
    }

    pub(crate) fn adopt_device(&mut self, device: &str, turn: &mut Turn) -> OperationResult {
        let device = self.resolve_movable(device)?;
        let warning = self.lost_gateway_warning(&device);
        let is_known = self.area.adopt(turn.mqe_now(), &device, &mut turn.batch)?;
        let mut lines = vec![format!("device {device} was adopted with the messages that are here")];
        if !is_known {
            lines.push(
                "it is disabled, because its current token and state are not here: check its token, then run `devices enable`"
                    .to_owned(),
            );
        }
        lines.extend(warning);
        Ok(lines)
    }

    pub(crate) fn abandon_move(&mut self, device: &str, turn: &mut Turn) -> OperationResult {
        let device = self.resolve_movable(device)?;
        self.area.abandon_move(turn.mqe_now(), &device, &mut turn.batch)?;
        Ok(vec![format!("the move of device {device} is being abandoned")])
    }

    /// Resolves a device whose moves an operator may direct.
    pub(in crate::core) fn resolve_movable(&self, device: &str) -> Result<DeviceName, OperationError> {
        if self.sharding.is_some() { Err(OperationError::Sharded) } else { self.resolve_device(device) }
    }

    /// Returns the stalled moves as problems for `status`.
    pub(in crate::core) fn describe_stalled_moves(&self) -> impl Iterator<Item = String> {
        self.area.stalled_moves().take(PROBLEMS_MAX).map(|(device, view)| {
            let (state, detail) = (view.role.name(), view.trouble.unwrap_or_default());
            let remedy = self.lost_gateway_remedy(&device, view.role);
            format!("device {device} ({state}) is waiting for gateway {}: {detail}{remedy}", view.peer)
        })
    }

    /// Returns the clause that tells an operator how to free a device whose other gateway is lost.
    pub(in crate::core) fn lost_gateway_remedy(&self, device: &DeviceName, role: Role) -> String {
        let adopt = format!("run `devices move {device} --adopt`");
        let steps = match (role, self.area.may_adopt(device)) {
            _ if self.sharding.is_some() => "replace it and run `members accept`".to_owned(),
            (Role::Leaving, _) => format!("run `devices move {device} --abandon`"),
            (Role::Away, Ok(_)) => format!("{adopt} or `devices remove {device} --mode return`"),
            (_, Err(AdoptError::StillAPeer { .. })) => {
                format!("remove its [[peer]] section, reload, and {adopt}")
            }
            (_, Ok(_)) => adopt,
            (_, Err(_)) => return String::new(),
        };
        format!("; if that gateway is lost for good, {steps}")
    }

    /// Returns the warning for an operation that takes back or removes a device that has moved to a lost gateway.
    pub(in crate::core) fn lost_gateway_warning(&self, device: &DeviceName) -> Option<String> {
        let peer = self.area.lost_gateway_of(device)?;
        Some(format!(
            "warning: duplicates are possible, because gateway {peer} may have delivered messages of device {device} \
             that are still here, or accepted puts that the device will repeat; do not let {peer} serve the device again"
        ))
    }
}

pub(in crate::core) fn parse_peer(text: &str) -> Result<QMgrName, OperationError> {
    QMgrName::new(text).map_err(|error| OperationError::InvalidPeer { text: text.to_owned(), error })
}
