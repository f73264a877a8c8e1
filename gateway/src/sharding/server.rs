//! Serves the links from the hub and the other members.

use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use mqe::DeviceName;
use mqe::outbox::OutboxEntry;
use mqe_tls::Acceptor;
use serde::Serialize;

use super::Shard;
use super::client::CallError;
use super::wire::{self, Request};
use crate::core::sharding::{MemberName, MemberStatus, Pull, PullOutcome, Queue, ShardingError, Topology};
use crate::core::whereabouts_of;
use crate::core::{Command, CoreHandle, Lane, NextBatch};
use crate::device::{Link, mover};
use crate::net::{AcceptedConnection, Pipe, SenderKind};
use crate::{clock, system};

const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(5);
/// The time for which a pull waits for an entry.
pub(super) const PULL_WAIT_MAX: Duration = Duration::from_secs(1);

pub(super) async fn serve(shard: Arc<Shard>, acceptor: Option<Acceptor>, accepted: AcceptedConnection) {
    let AcceptedConnection { pipe, peer, .. } = accepted;
    let secured = match acceptor {
        Some(acceptor) => pipe.accept_tls(&acceptor, HANDSHAKE_TIME_MAX).await,
        None => Some(pipe),
    };
    let Some(mut pipe) = secured else { return };
    let handshake =
        tokio::time::timeout(HANDSHAKE_TIME_MAX, Link::accept_any(&shard.template, &mut pipe)).await;
    match handshake.ok().context("the handshake timed out").flatten() {
        Ok(Some(mut link)) => {
            if let Err(error) = serve_link(&shard, &mut link, &mut pipe).await {
                tracing::debug!(member = %link.peer, "link closed: {error:#}");
            }
        }
        Ok(None) => {}
        Err(error) => tracing::warn!(%peer, "refused a connection to the sharding listener: {error:#}"),
    }
}

async fn serve_link(shard: &Shard, link: &mut Link, pipe: &mut Pipe) -> anyhow::Result<()> {
    let core = shard.core.live_connection().await?;
    // A node that has been replaced would respond from stale state.
    core.confirm_lease().await?;
    let mut upload = shard.incoming.upload(SenderKind::Server);
    let mut moves = mover::IncomingMoves::default();
    while let Some(frame) = link.receive_with_budget(pipe, Some(&mut upload)).await? {
        let _charge = upload.complete(frame.len());
        let response = if frame.first() == Some(&wire::TAG) {
            Some(respond(shard, &core, MemberName(link.peer), frame).await?)
        } else {
            moves.respond(&core, link.peer, &frame).await?
        };
        if let Some(response) = response {
            link.send(pipe, &response).await?;
        }
    }
    Ok(())
}

/// Returns the frame that answers a request. Fails if the link must be closed.
pub(super) async fn respond(
    shard: &Shard,
    core: &CoreHandle,
    caller: MemberName,
    frame: Bytes,
) -> anyhow::Result<Vec<u8>> {
    let (request, data) = wire::decode(frame)?;
    match request {
        Request::PullFromHub(pull) => {
            to_frame(serve_pull(core, caller, Queue::To(caller), pull).await.map(|it| ((), it)))
        }
        _ if caller != shard.hub => {
            let refusal =
                format!("{} has the [gateway] name {}, but the hub has {caller}", shard.name, shard.hub);
            to_frame(Err::<((), [u8; 0]), _>(CallError::Refused(refusal)))
        }
        Request::PullFromMember(pull) => {
            to_frame(serve_pull(core, caller, Queue::ToHub, pull).await.map(|it| ((), it)))
        }
        Request::Status(topology) => {
            to_frame(status(shard, core, topology.map(|it| *it)).await.map(|status| (status, [])))
        }
        Request::Topology => {
            let topology = core.update_durably(|core, _| core.placement.topology()).await?;
            to_frame(Ok((&*topology, [])))
        }
        Request::ExpectLetters(may_exist) => {
            core.update(move |core, _| core.placement.expect_letters(may_exist)).await?;
            to_frame(Ok(((), [])))
        }
        Request::Lookup(names) => {
            let names: Result<Vec<_>, _> =
                names.iter().map(|name| DeviceName::parse_name_or_class(name)).collect();
            let names = names?;
            let found = core.update(move |core, _| {
                Vec::from_iter(names.iter().map(|name| whereabouts_of(name, &core.stores)))
            });
            to_frame(Ok((found.await?.0, [])))
        }
        Request::Admin(request) => {
            let api =
                shard.api.get().and_then(Weak::upgrade).context("the service is starting or stopping")?;
            to_frame(Ok(api.call(request, data).await))
        }
    }
}

fn to_frame(outcome: Result<(impl Serialize, impl AsRef<[u8]>), CallError>) -> anyhow::Result<Vec<u8>> {
    Ok(match outcome {
        Ok((header, data)) => wire::encode(&Ok::<_, String>(header), data.as_ref())?,
        Err(CallError::Refused(refusal)) => wire::encode(&Err::<(), _>(refusal), &[])?,
        Err(error) => return Err(error.into()),
    })
}

async fn status(
    shard: &Shard,
    core: &CoreHandle,
    topology: Option<Topology>,
) -> Result<MemberStatus, CallError> {
    let status = core.update_durably(|core, turn| {
        topology.into_iter().for_each(|topology| {
            core.placement.offer_topology(topology, &mut core.presence, &mut core.stores, turn);
        });
        core.placement.member_status(&core.storage, &core.stores)
    });
    Ok(MemberStatus { endpoints: shard.endpoints(), digests: shard.digests(), ..status.await?? })
}

/// Returns the next entries of a queue, once they and the deletion of the applied ones are durable.
async fn serve_pull(
    core: &CoreHandle,
    receiver: MemberName,
    queue: Queue,
    mut pull: Pull,
) -> Result<Vec<u8>, CallError> {
    loop {
        let request = pull.clone();
        let outcome = core.update(move |core, turn| {
            core.placement.serve_pull(receiver, queue, &request, &mut core.presence, &mut core.stores, turn)
        });
        let outcome: Result<PullOutcome, ShardingError> = outcome.await?.0;
        let PullOutcome { batch, changed } = outcome?;
        let NextBatch { entries, after_durable, retry_at, .. } =
            batch.await.map_err(|_| CallError::Stopped)?;
        if entries.is_empty() && pull.waits {
            let deadline = clock::instant() + PULL_WAIT_MAX;
            _ = tokio::time::timeout_at(retry_at.map_or(deadline, |at| at.min(deadline)).into(), changed)
                .await;
            pull = Pull { applied: Vec::new(), deferred: Vec::new(), waits: false, ..pull };
            continue;
        }
        let mut next = Pull { applied: Vec::new(), deferred: Vec::new(), ..pull };
        let read = system::blocking(move || {
            let mut data = Vec::new();
            let mut withdrawn = Vec::new();
            let mut damaged = None;
            for entry in entries {
                match entry.body.clone().read() {
                    Ok(record) if next.omits(OutboxEntry::split_note(&record.envelope).0) => {
                        next.applied.push((entry.id.as_u64(), None));
                    }
                    Ok(record) if entry.is_withdrawn => withdrawn.push((entry.id, record)),
                    Ok(record) => wire::encode_entry(&entry, &record, &mut data),
                    Err(error) => damaged = Some((entry.id, error)),
                }
            }
            (data, withdrawn, damaged, next)
        });
        let (data, withdrawn, damaged, next) = read.await.map_err(|_| CallError::Stopped)?;
        for (id, record) in withdrawn {
            let discard = core.update(move |core, turn| {
                core.placement.discard_withdrawn_record(queue, id, record, &mut core.stores, turn)
            });
            discard
                .await?
                .0
                .map_err(|error| CallError::Refused(format!("cannot read entry {id}: {error:#}")))?;
        }
        if !next.applied.is_empty() {
            pull = next;
            continue;
        }

        core.wait_durable(Some(after_durable)).await.map_err(|_| CallError::Stopped)?;
        // As at a source, an unreadable message does not block the others.
        let Some((id, error)) = damaged else { return Ok(data) };
        let description = format!("entry {id} of the outbox for {}: {error}", queue.name());
        core.send(Lane::Control, Command::Damaged { id, description: description.clone() }).await?;
        return if data.is_empty() { Err(CallError::Refused(description)) } else { Ok(data) };
    }
}
