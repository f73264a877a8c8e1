//! The tasks of links between gateways: one for each peer that carries rounds there, and one for each link that brings them.
//! They know nothing of moves but that nothing leaves before it is durable.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use mqe::ConnId;
use mqe::peer::{self, Answer, Request};
use store::BodyRef;

use super::DeviceServer;
use super::peer_link::{Link, PATIENCE, Peer};
use crate::core::{self, Command, CoreHandle, Lane, PeerCommand, Stopped};
use crate::net::{IncomingBudget, Pipe, Sender};
use crate::{clock, system};

/// The waits between tries to reach a gateway. A frozen device waits too, so they stay short.
const RETRY_FIRST: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(5);

/// Calls the peer whenever there is something to say, until the service stops.
pub(super) async fn run(server: Arc<DeviceServer>, mut peer: Peer) {
    let work = async {
        // Each recovery of the journal is a new core.
        while let Ok(core) = server.core.newest().await {
            let Err(Stopped) = keep_linked(&server, &core, &mut peer).await;
            clock::until(Some(clock::now().instant + RETRY_FIRST)).await;
        }
    };
    server.quiesce.run_until_cancelled(work).await;
}

/// Answers the rounds of a gateway that has called.
pub(super) async fn serve(
    core: &CoreHandle,
    budget: &IncomingBudget,
    link: &mut Link,
    pipe: &mut Pipe,
) -> anyhow::Result<()> {
    let (peer, conn) = (link.peer, ConnId(core.conn().0));
    // Some answers need no write, and a node that was replaced would give them from an old state.
    core.confirm_lease().await?;
    let mut upload = budget.upload(Sender::Server);
    while let Some(bytes) = link.receive_within(pipe, Some(&mut upload)).await? {
        let _charge = upload.complete(bytes.len());
        let mut requests = peer::decode_requests(&bytes)?;
        for (device, request) in &mut requests {
            match request {
                Request::Batch(_, messages) => {
                    for (_, message) in messages {
                        message.file = core::write_long(core, &message.payload).await?;
                    }
                }
                Request::End(..) => {
                    tracing::info!(%device, %peer, "the other gateway is transferring the device");
                }
                _ => {}
            }
        }
        let command = |answer| Command::Peer(PeerCommand::Requests { peer, link: conn, requests, answer });
        let (answers, needs) = core
            .ask(Lane::Intake, command)
            .await
            .ok()
            .context("replaced by a newer link, or the core has stopped")?;
        core.durable(Some(needs)).await.ok().context("the journal failed")?;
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
        has_work(core, peer).await?;
        let ended = carry(server, core, peer, &mut retry).await;
        let trouble = ended.err().map(|error| format!("{error:#}"));
        // Once for each outage; status goes on saying it.
        if let Some(trouble) = trouble.as_ref().filter(|_| retry == RETRY_FIRST) {
            tracing::warn!(peer = %peer.name, trouble, "device moves and forwarding are suspended");
        }
        core.send(Lane::Complete, Command::Peer(PeerCommand::Ended { peer: peer.name, trouble })).await?;
        clock::until(Some(clock::now().instant + retry)).await;
        retry = RETRY_MAX.min(retry * 2);
    }
}

async fn has_work(core: &CoreHandle, peer: &Peer) -> Result<(), Stopped> {
    core.ask(Lane::Complete, |answer| Command::Peer(PeerCommand::Wait { peer: peer.name, answer })).await
}

/// One link, until it fails or has been idle for a while.
async fn carry(
    server: &DeviceServer,
    core: &CoreHandle,
    peer: &mut Peer,
    retry: &mut Duration,
) -> anyhow::Result<()> {
    let tls = peer.uses_tls.then(|| server.certificates.outbound()).transpose()?;
    let linked = Link::call(server.names.gateway, peer, tls.as_ref(), server.handshake_timeout).await?;
    // The peer follows the newest link, which must not be that of a node that was replaced.
    core.confirm_lease().await?;
    let ended = send_rounds(core, peer, linked, retry).await;
    let ended = ended.with_context(|| format!("the link to {} failed", peer.addresses[0]));
    if ended.is_err() {
        // Its standby may have taken over, and a frozen node would hold up the next call.
        peer.addresses.rotate_left(1);
    }
    ended
}

async fn send_rounds(
    core: &CoreHandle,
    peer: &Peer,
    (mut link, mut pipe): (Link, Pipe),
    retry: &mut Duration,
) -> anyhow::Result<()> {
    let mut used = clock::now().instant;
    // Before the other end takes it for dead.
    while let Ok(woken) = tokio::time::timeout_at((used + PATIENCE / 2).into(), has_work(core, peer)).await {
        woken?;
        let next = |answer| Command::Peer(PeerCommand::Next { peer: peer.name, answer });
        let (round, needs) = core.ask(Lane::Complete, next).await?;
        core.durable(Some(needs)).await.ok().context("the journal failed")?;
        let (requests, mut answers) = system::blocking(move || {
            let (mut requests, mut unread) = (Vec::new(), Vec::new());
            let read = |body: BodyRef| body.read().map(|record| (record.envelope, record.body));
            for (device, request) in round {
                match request.try_map(read) {
                    Ok(request) => requests.push((device, request)),
                    // It holds up its own device, and no other.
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
            let said = peer::decode_answers(&response)?;
            let (received, sent) = (said.len(), requests.len());
            anyhow::ensure!(received == sent, "the peer sent {received} responses to {sent} requests");
            answers.extend(requests.into_iter().map(|(device, _)| device).zip(said));
            (used, *retry) = (clock::now().instant, RETRY_FIRST);
        }
        core.send(Lane::Complete, Command::Peer(PeerCommand::Answered { peer: peer.name, answers })).await?;
    }
    Ok(())
}
