//! The tasks for links between gateways: one per peer that sends batches of requests, and one per incoming
//! link that serves them. The only rule of device moves that they enforce is that nothing is sent before it
//! is durable.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use mq_wire::QMgrName;
use mqe::area::PeerNotices;
use mqe::peer::{self, MovedRecord, MovedRecords, Request, Response};
use mqe::{ConnId, DeviceMessage, DeviceName};
use mqe_exits::Trail;
use store::{Id, Record, StoreError};

use super::DeviceServer;
use super::early_resends;
use super::peer_link::{IDLE_TIMEOUT, Link, Peer};
use crate::core::{
    self, Command, CoreHandle, Lane, LeavingOrder, MovingKeys, MovingMessage, PeerCommand, Stopped,
};
use crate::net::{IncomingBudget, Pipe, SenderKind};
use crate::schema::human;
use crate::supervisor::Supervisor;
use crate::{clock, system};

/// The bounds of the backoff between attempts to connect to a peer. They are short, because a device that is
/// frozen for a move waits too.
const RETRY_FIRST: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(5);
const WAITS_FOR_SOURCE: &str = "the new gateway waits until a source has completed its batch, which repeats one of the device's messages";
/// Starts a frame with exits' keys, which has no response. A batch of requests starts with its version instead.
const KEYS_FRAME: &[u8] = b"K";
/// Starts a frame with notices about versions, which has none either.
const NOTICES_FRAME: &[u8] = b"N";

/// The receiving end of a link from a peer or another member.
#[derive(Debug, Default)]
pub(crate) struct IncomingMoves {
    /// The keys for the next batch of requests that cannot be stored yet. Only their devices must wait.
    undecided: MovingKeys,
    /// The notices for the next batch of requests. They apply with it, and so only if this is the peer's newest link.
    notices: PeerNotices,
}

/// A batch of requests whose messages have been read.
#[derive(Default)]
struct ReadRound {
    requests: Vec<(DeviceName, Request<ReadMessage>)>,
    orders: Vec<LeavingOrder>,
    /// The responses that stand for the requests with an unreadable message.
    refusals: Vec<(DeviceName, Response)>,
}

struct ReadMessage {
    id: Id,
    record: Record,
    moved: Option<MovedRecord>,
}

/// Starts a task for each peer, including those that are added later.
pub(super) async fn run(server: Arc<DeviceServer>, tasks: Supervisor) {
    let mut started = BTreeSet::new();
    loop {
        let name = server
            .peers
            .wait(|peers| peers.iter().map(|peer| peer.name).find(|name| !started.contains(name)))
            .await;
        started.insert(name);
        tasks.spawn_cancellable(format!("link to peer {name}"), run_peer(Arc::clone(&server), name));
    }
}

/// Connects to a peer whenever there are requests for it, with its current settings.
async fn run_peer(server: Arc<DeviceServer>, name: QMgrName) {
    // Reconnect to the core after each journal recovery.
    while let Ok(core) = server.core.live_connection().await {
        let settings = server.peers.wait(|peers| peers.iter().find(|peer| peer.name == name).cloned()).await;
        let mut peer = settings.clone();
        let has_changed =
            |peers: &Vec<Peer>| (!peers.iter().any(|peer| peer.is_same_link(&settings))).then_some(());
        tokio::select! {
            biased;
            () = server.peers.wait(has_changed) => {
                _ = core.send(Lane::Completion, Command::Peer(PeerCommand::Closed { peer: name, error: None })).await;
            }
            Err(Stopped) = maintain_link(&server, &core, &mut peer) => {}
        }
        clock::sleep_until(Some(clock::instant() + RETRY_FIRST)).await;
    }
    std::future::pending::<()>().await;
}

/// Serves the batches of requests on an incoming link.
pub(super) async fn serve(
    core: &CoreHandle,
    budget: &IncomingBudget,
    link: &mut Link,
    pipe: &mut Pipe,
) -> anyhow::Result<()> {
    // Confirm the lease, because some responses need no write, and a replaced node would serve them from
    // stale state.
    core.confirm_lease().await?;
    let mut upload = budget.upload(SenderKind::Server);
    let mut moves = IncomingMoves::default();
    while let Some(bytes) = link.receive_with_budget(pipe, Some(&mut upload)).await? {
        let _charge = upload.complete(bytes.len());
        anyhow::ensure!(
            link.holds_scheduled || !core.is_store_upgraded(),
            "the peer must reconnect to learn of `ha upgrade`"
        );
        if let Some(response) = moves.respond(core, link.peer, &bytes).await? {
            link.send(pipe, &response).await?;
        }
    }
    Ok(())
}

impl IncomingMoves {
    /// Applies a frame, and returns any response once it is durable. `core` must be the link's own handle.
    pub(crate) async fn respond(
        &mut self,
        core: &CoreHandle,
        peer: QMgrName,
        frame: &Bytes,
    ) -> anyhow::Result<Option<Vec<u8>>> {
        if let Some(keys) = frame.strip_prefix(KEYS_FRAME) {
            let keys = MovingKeys::decode(keys).context("the peer sent malformed keys")?;
            let import = |responder| Command::Peer(PeerCommand::ImportKeys { keys, responder });
            self.undecided.extend(core.call(Lane::Request, import).await?);
            return Ok(None);
        }

        if let Some(notices) = frame.strip_prefix(NOTICES_FRAME) {
            self.notices = PeerNotices::decode(notices).context("the peer sent malformed notices")?;
            return Ok(None);
        }

        // The peer sends the keys again with each END.
        let undecided = std::mem::take(&mut self.undecided);
        let mut records = MovedRecords::new();
        let requests = peer::decode_requests_with_records(frame, &mut records)?;
        let ends = requests.iter().filter(|(_, request)| matches!(request, Request::End(..)));
        let (mut delayed, arriving): (BTreeSet<_>, _) =
            ends.map(|(device, _)| *device).partition(|device| undecided.has_order_for(device.as_str()));
        delayed.extend(early_resends::withdraw(core, arriving).await?);

        let mut ready = Vec::new();
        let mut waiting = Vec::new();
        for (index, (device, request)) in requests.into_iter().enumerate() {
            if matches!(request, Request::End(..)) && delayed.contains(&device) {
                waiting.push(index);
            } else {
                ready.push((device, request));
            }
        }

        let notices = std::mem::take(&mut self.notices);
        let mut responses = apply_requests(core, peer, ready, records, notices).await?;
        for index in waiting {
            responses.insert(index, Response::Refused(WAITS_FOR_SOURCE.to_owned()));
        }
        Ok(Some(peer::encode_responses(&responses)))
    }
}

async fn apply_requests(
    core: &CoreHandle,
    peer: QMgrName,
    mut requests: Vec<(DeviceName, Request)>,
    records: MovedRecords,
    notices: PeerNotices,
) -> anyhow::Result<Vec<Response>> {
    for (device, request) in &mut requests {
        match request {
            Request::Batch(_, messages) => {
                for (_, message) in messages {
                    message.file = core::write_body_file(core, &message.payload).await?;
                }
            }
            Request::End(..) => {
                tracing::debug!(%device, %peer, "the other gateway is transferring the device");
            }
            _ => {}
        }
    }
    let link = ConnId(core.conn().0);
    let command = |responder| {
        Command::Peer(PeerCommand::Requests { peer, link, requests, records, notices, responder })
    };
    let (results, after_durable) = core
        .call(Lane::Request, command)
        .await
        .ok()
        .context("replaced by a newer link, no longer a peer, or the core has stopped")?;
    core.wait_durable(Some(after_durable)).await.ok().context("the journal failed")?;
    Ok(results)
}

async fn maintain_link(
    server: &DeviceServer,
    core: &CoreHandle,
    peer: &mut Peer,
) -> Result<Infallible, Stopped> {
    let mut retry = RETRY_FIRST;
    loop {
        wait_for_work(core, peer).await?;
        let outcome = run_link(server, core, peer, &mut retry).await;
        let last_error = outcome.err().map(|error| format!("{error:#}"));
        // Log once per outage. Status keeps reporting the error.
        if let Some(last_error) = last_error.as_ref().filter(|_| retry == RETRY_FIRST) {
            tracing::warn!(peer = %peer.name, trouble = last_error, "device moves and forwarding are suspended");
        }
        core.send(
            Lane::Completion,
            Command::Peer(PeerCommand::Closed { peer: peer.name, error: last_error }),
        )
        .await?;
        clock::sleep_until(Some(clock::instant() + retry)).await;
        retry = RETRY_MAX.min(retry * 2);
    }
}

async fn wait_for_work(core: &CoreHandle, peer: &Peer) -> Result<(), Stopped> {
    core.call(Lane::Completion, |responder| Command::Peer(PeerCommand::Wait { peer: peer.name, responder }))
        .await
}

/// Opens one link and uses it until it fails or has been idle for a while.
async fn run_link(
    server: &DeviceServer,
    core: &CoreHandle,
    peer: &mut Peer,
    retry: &mut Duration,
) -> anyhow::Result<()> {
    let tls = peer.uses_tls.then(|| server.certificates.outbound()).transpose()?;
    let (link, pipe) = Link::connect(peer, tls.as_ref(), server.handshake_timeout).await?;
    // The peer uses only the newest link, so a replaced node must not send on one.
    core.confirm_lease().await?;
    let outcome = send_request_batches(core, peer, link, pipe, retry).await;
    let outcome = outcome.with_context(|| format!("the link to {} failed", peer.addresses[0]));
    if outcome.is_err() {
        // Try the next address first, because the peer's standby may have taken over and a hung node would
        // delay the next attempt.
        peer.addresses.rotate_left(1);
    }
    outcome
}

async fn send_request_batches(
    core: &CoreHandle,
    peer: &Peer,
    mut link: Link,
    mut pipe: Pipe,
    retry: &mut Duration,
) -> anyhow::Result<()> {
    let aliases = core.query(|core| core.placement.unshared_aliases().to_vec()).await?;
    let is_for_peer = core.query(|core| core.placement.has_whole_fleet()).await?;
    let mut last_used = clock::instant();
    // Close an idle link before the peer times it out.
    while let Ok(woken) =
        tokio::time::timeout_at((last_used + IDLE_TIMEOUT / 2).into(), wait_for_work(core, peer)).await
    {
        woken?;
        let next = |responder| Command::Peer(PeerCommand::Next { peer: peer.name, responder });
        let (round, after_durable) = core.call(Lane::Completion, next).await?;
        core.wait_durable(Some(after_durable)).await.ok().context("the journal failed")?;
        let finds_orders = is_for_peer && link.holds_scheduled;
        let read = system::blocking(move || read_round(round, finds_orders)).await?;
        let ReadRound { requests, orders, refusals: mut results } = read;
        let mut trails = BTreeMap::new();
        if !orders.is_empty() {
            let hand_over = core
                .update_durably(|core, turn| core.placement.hand_over_claims(orders, &mut core.stores, turn));
            trails = hand_over.await?;
        }
        let requests = Vec::from_iter(requests.into_iter().map(|(device, request)| {
            let Ok(request) = request.try_map(|read: ReadMessage| {
                let trail = trails.get(&read.id);
                Ok::<_, Infallible>(read.into_parts(trail, &aliases, peer.own_name))
            });
            (device, request)
        }));
        let has_sent_parts =
            is_for_peer && send_scheduled_parts(core, peer.name, &mut link, &mut pipe).await?;
        let notices = if is_for_peer {
            send_notices(core, peer.name, &mut link, &mut pipe).await?
        } else {
            PeerNotices::default()
        };
        // The response to an empty batch shows that the peer has stored those.
        if !requests.is_empty() || has_sent_parts || !notices.is_empty() {
            let leaving = requests.iter().filter(|(_, request)| matches!(request, Request::End(_, Some(_))));
            let leaving = leaving.map(|(device, _)| device.to_string()).collect();
            send_keys(core, leaving, is_for_peer, &mut link, &mut pipe).await?;
            link.send(&mut pipe, &peer::encode_requests(&requests)).await?;
            let response = link.receive(&mut pipe).await?.context("the peer closed the connection")?;
            let responses = peer::decode_responses(&response)?;
            let (received, sent) = (responses.len(), requests.len());
            anyhow::ensure!(
                received == sent,
                "the peer sent {} to {}",
                human::count(received, "response"),
                human::count(sent, "request")
            );
            results.extend(requests.into_iter().map(|(device, _)| device).zip(responses));
            (last_used, *retry) = (clock::instant(), RETRY_FIRST);
        }
        core.send(
            Lane::Completion,
            Command::Peer(PeerCommand::Responses {
                peer: peer.name,
                responses: results,
                notices,
                holds_scheduled: link.holds_scheduled,
            }),
        )
        .await?;
    }
    Ok(())
}

/// Sends the keys and notes of frozen devices.
async fn send_keys(
    core: &CoreHandle,
    devices: BTreeSet<String>,
    is_for_peer: bool,
    link: &mut Link,
    pipe: &mut Pipe,
) -> anyhow::Result<()> {
    if devices.is_empty() || !link.holds_scheduled {
        return Ok(());
    }
    let state = Arc::clone(core.exit_state());
    let devices = Arc::new(devices);
    let sought = Arc::clone(&devices);
    let mut parts = system::blocking(move || MovingKeys::find(&sought, is_for_peer, &state)).await?;
    while let Some(keys) = parts.pop() {
        let leaving = Arc::clone(&devices);
        let export = |responder| Command::Peer(PeerCommand::ExportKeys { keys, leaving, responder });
        let (ready, rest) = core.call(Lane::Completion, export).await?;
        if !ready.is_empty() {
            link.send(pipe, &[KEYS_FRAME, &ready.encode()].concat()).await?;
        }
        parts.extend(Some(rest).filter(|rest| !rest.is_empty()));
    }
    Ok(())
}

/// Sends the changes to the parts of message groups that are scheduled here for a peer's devices. Returns whether it has sent any.
async fn send_scheduled_parts(
    core: &CoreHandle,
    peer: QMgrName,
    link: &mut Link,
    pipe: &mut Pipe,
) -> anyhow::Result<bool> {
    let (notes, position) = core.update(move |core, _| core.stores.take_unsent_parts(&peer)).await?;
    if notes.is_empty() || !link.holds_scheduled {
        return Ok(false);
    }
    core.wait_durable(Some(position)).await.ok().context("the journal failed")?;
    link.send(pipe, &[KEYS_FRAME, &notes.encode()].concat()).await?;
    Ok(true)
}

/// Sends the notices that are due, unless the peer is too old for them. Returns them in both cases.
async fn send_notices(
    core: &CoreHandle,
    peer: QMgrName,
    link: &mut Link,
    pipe: &mut Pipe,
) -> anyhow::Result<PeerNotices> {
    let (notices, position) = core.update(move |core, _| core.stores.next_notices(peer)).await?;
    if !notices.is_empty() && link.holds_scheduled {
        core.wait_durable(Some(position)).await.ok().context("the journal failed")?;
        link.send(pipe, &[NOTICES_FRAME, &notices.encode()].concat()).await?;
    }
    Ok(notices)
}

/// Reads the messages of a batch of requests, so do not call it on a runtime thread.
fn read_round(round: Vec<(DeviceName, Request<MovingMessage>)>, finds_orders: bool) -> ReadRound {
    let mut read = ReadRound::default();
    for (device, request) in round {
        let mut orders = Vec::new();
        let request = request.try_map(|(body, moved): MovingMessage| {
            let id = body.id();
            let record = body.read()?;
            if finds_orders && let Ok(message) = DeviceMessage::from_envelope(&record.envelope, Bytes::new())
            {
                orders.extend(LeavingOrder::of(id, device, &message));
            }
            Ok::<_, StoreError>(ReadMessage { id, record, moved })
        });
        match request {
            Ok(request) => {
                read.requests.push((device, request));
                read.orders.append(&mut orders);
            }
            // An unreadable message blocks only its own device.
            Err(error) => {
                read.refusals.push((device, Response::Refused(format!("cannot read a message: {error}"))));
            }
        }
    }
    read
}

impl ReadMessage {
    /// Returns its envelope and body, with any new trail. An alias in its address becomes this gateway's name, which is the only
    /// one that the peer recognises.
    fn into_parts(self, trail: Option<&Trail>, aliases: &[QMgrName], own_name: QMgrName) -> (Bytes, Bytes) {
        let mut envelope = self.record.envelope;
        if (trail.is_some() || !aliases.is_empty())
            && let Ok(mut message) = DeviceMessage::from_envelope(&envelope, Bytes::new())
        {
            if trail.is_some() {
                core::set_trail(&mut message, trail);
            }
            if core::rename_gateway(&mut message, aliases, own_name) || trail.is_some() {
                envelope = message.envelope();
            }
        }
        if let Some(moved) = self.moved {
            envelope = moved.add_to(envelope);
        }
        (envelope, self.record.body)
    }
}
