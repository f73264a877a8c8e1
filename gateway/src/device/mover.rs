//! The tasks for links between gateways: one per peer that sends rounds of requests, and one per incoming
//! link that serves them. The only rule of device moves that they enforce is that nothing is sent before it
//! is durable.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use mqe::ConnId;
use mqe::peer::{self, Answer, Request};
use store::BodyRef;

use super::DeviceServer;
use super::peer_link::{IDLE_TIMEOUT, Link, Peer};
use crate::core::{self, Command, CoreHandle, Lane, PeerCommand, Stopped};
use crate::net::{IncomingBudget, Pipe, SenderKind};
use crate::{clock, system};

/// The bounds of the backoff between attempts to connect to a peer. They are short, because a device that is
/// frozen for a move waits too.
const RETRY_FIRST: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(5);

/// Connects to the peer whenever there are requests for it, until the service stops.
pub(super) async fn run(server: Arc<DeviceServer>, mut peer: Peer) {
    let work = async {
        // Each journal recovery starts a new generation of the core.
        while let Ok(core) = server.core.live_connection().await {
            let Err(Stopped) = keep_linked(&server, &core, &mut peer).await;
            clock::until(Some(clock::now().instant + RETRY_FIRST)).await;
        }
    };
    server.quiesce.run_until_cancelled(work).await;
}

/// Serves the rounds of requests on an incoming link.
pub(super) async fn serve(
    core: &CoreHandle,
    budget: &IncomingBudget,
    link: &mut Link,
    pipe: &mut Pipe,
) -> anyhow::Result<()> {
    let (peer, conn) = (link.peer, ConnId(core.conn().0));
    // Confirm the lease, because some responses need no write, and a replaced node would serve them from
    // stale state.
    core.confirm_lease().await?;
    let mut upload = budget.upload(SenderKind::Server);
    while let Some(bytes) = link.receive_within(pipe, Some(&mut upload)).await? {
        let _charge = upload.complete(bytes.len());
        let mut requests = peer::decode_requests(&bytes)?;
        for (device, request) in &mut requests {
            match request {
                Request::Batch(_, messages) => {
                    for (_, message) in messages {
                        message.file = core::write_body_file(core, &message.payload).await?;
                    }
                }
                Request::End(..) => {
                    tracing::info!(%device, %peer, "the other gateway is transferring the device");
                }
                _ => {}
            }
        }
        let command = |answer| Command::Peer(PeerCommand::Requests { peer, link: conn, requests, answer });
        let (answers, after_durable) = core
            .ask(Lane::Intake, command)
            .await
            .ok()
            .context("replaced by a newer link, or the core has stopped")?;
        core.durable(Some(after_durable)).await.ok().context("the journal failed")?;
        link.send(pipe, &peer::encode_answers(&answers)).await?;
    }
    Ok(())
}

async fn keep_linked(
    server: &DeviceServer,
    core: &CoreHandle,
    peer: &mut Peer,
) -> Result<std::convert::Infallible, Stopped> {
    let mut retry = RETRY_FIRST;
    loop {
        wait_for_work(core, peer).await?;
        let ended = run_link(server, core, peer, &mut retry).await;
        let trouble = ended.err().map(|error| format!("{error:#}"));
        // Log once per outage. Status keeps reporting the error.
        if let Some(trouble) = trouble.as_ref().filter(|_| retry == RETRY_FIRST) {
            tracing::warn!(peer = %peer.name, trouble, "device moves and forwarding are suspended");
        }
        core.send(Lane::Complete, Command::Peer(PeerCommand::Ended { peer: peer.name, trouble })).await?;
        clock::until(Some(clock::now().instant + retry)).await;
        retry = RETRY_MAX.min(retry * 2);
    }
}

async fn wait_for_work(core: &CoreHandle, peer: &Peer) -> Result<(), Stopped> {
    core.ask(Lane::Complete, |answer| Command::Peer(PeerCommand::Wait { peer: peer.name, answer })).await
}

/// Opens one link and uses it until it fails or has been idle for a while.
async fn run_link(
    server: &DeviceServer,
    core: &CoreHandle,
    peer: &mut Peer,
    retry: &mut Duration,
) -> anyhow::Result<()> {
    let tls = peer.uses_tls.then(|| server.certificates.outbound()).transpose()?;
    let (link, pipe) =
        Link::connect(server.names.gateway, peer, tls.as_ref(), server.handshake_timeout).await?;
    // The peer uses only the newest link, so a replaced node must not send on one.
    core.confirm_lease().await?;
    let ended = send_rounds(core, peer, link, pipe, retry).await;
    let ended = ended.with_context(|| format!("the link to {} failed", peer.addresses[0]));
    if ended.is_err() {
        // Try the next address first, because the peer's standby may have taken over and a hung node would
        // delay the next attempt.
        peer.addresses.rotate_left(1);
    }
    ended
}

async fn send_rounds(
    core: &CoreHandle,
    peer: &Peer,
    mut link: Link,
    mut pipe: Pipe,
    retry: &mut Duration,
) -> anyhow::Result<()> {
    let mut used = clock::now().instant;
    // Close an idle link before the peer times it out.
    while let Ok(woken) =
        tokio::time::timeout_at((used + IDLE_TIMEOUT / 2).into(), wait_for_work(core, peer)).await
    {
        woken?;
        let next = |answer| Command::Peer(PeerCommand::Next { peer: peer.name, answer });
        let (round, after_durable) = core.ask(Lane::Complete, next).await?;
        core.durable(Some(after_durable)).await.ok().context("the journal failed")?;
        let (requests, mut answers) = system::blocking(move || {
            let (mut requests, mut unread) = (Vec::new(), Vec::new());
            let read = |body: BodyRef| body.read().map(|record| (record.envelope, record.body));
            for (device, request) in round {
                match request.try_map(read) {
                    Ok(request) => requests.push((device, request)),
                    // An unreadable message blocks only its own device.
                    Err(error) => {
                        unread.push((device, Answer::Refused(format!("cannot read a message: {error}"))));
                    }
                }
            }
            (requests, unread)
        })
        .await?;
        if !requests.is_empty() {
            link.send(&mut pipe, &peer::encode_requests(&requests)).await?;
            let response = link.receive(&mut pipe).await?.context("the peer closed the connection")?;
            let responses = peer::decode_answers(&response)?;
            let (received, sent) = (responses.len(), requests.len());
            anyhow::ensure!(received == sent, "the peer sent {received} responses to {sent} requests");
            answers.extend(requests.into_iter().map(|(device, _)| device).zip(responses));
            (used, *retry) = (clock::now().instant, RETRY_FIRST);
        }
        core.send(Lane::Complete, Command::Peer(PeerCommand::Answered { peer: peer.name, answers })).await?;
    }
    Ok(())
}
