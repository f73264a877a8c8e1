//! Calls a member. The hub calls itself without a socket.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use bytes::Bytes;
use mqe::DeviceName;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::wire::{self, PulledEntry, Request};
use super::{Shard, server};
use crate::admin::RelayedRequest;
use crate::clock;
use crate::core::sharding::{MemberName, MemberStatus, Pull, ShardingError, Topology, Whereabouts};
use crate::core::{CoreHandle, Stopped};
use crate::device::{IDLE_TIMEOUT, Link, Peer};
use crate::net::Pipe;

/// The time limits for connecting to one node, and for a call. They bound the delay after a node has hung.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(3);
const CALL_TIME_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// The request may or may not have been applied.
    #[error("{member} does not respond: {error:#}")]
    Unreachable { member: MemberName, error: anyhow::Error },
    #[error("{0}")]
    Refused(String),
    #[error("the service is stopping, or its journal failed")]
    Stopped,
}

impl From<Stopped> for CallError {
    fn from(_: Stopped) -> Self {
        Self::Stopped
    }
}

impl From<ShardingError> for CallError {
    fn from(error: ShardingError) -> Self {
        Self::Refused(error.to_string())
    }
}

/// A link to one member, which is opened when a call needs it. Calls can be cancelled.
#[derive(Debug)]
pub(crate) struct Client {
    shard: Arc<Shard>,
    member: MemberName,
    /// The address to use instead of the one in the topology.
    address: Option<String>,
    peer: Peer,
    /// The idle link, and when it was last used.
    link: Option<(Link, Pipe, Instant)>,
}

impl Client {
    pub(crate) fn new(shard: &Arc<Shard>, member: MemberName) -> Self {
        Self { shard: Arc::clone(shard), member, address: None, peer: shard.peer(member, ""), link: None }
    }

    pub(crate) fn with_address(self, address: &str) -> Self {
        Self { address: Some(address.to_owned()), ..self }
    }

    /// Offers a topology, which must be durable, and returns the member's status.
    pub(crate) async fn status(&mut self, topology: Option<Topology>) -> Result<MemberStatus, CallError> {
        let (mut status, _) =
            self.call::<MemberStatus>(&Request::Status(topology.map(Box::new)), &[]).await?;
        status.endpoints.host = self.host();
        Ok(status)
    }

    pub(super) async fn expect_letters(&mut self, may_exist: bool) -> Result<(), CallError> {
        self.call(&Request::ExpectLetters(may_exist), &[]).await.map(|((), _)| ())
    }

    pub(crate) async fn topology(&mut self) -> Result<Topology, CallError> {
        Ok(self.call(&Request::Topology, &[]).await?.0)
    }

    /// Returns whether the member has each of these devices or groups.
    pub(crate) async fn lookup(&mut self, names: &[DeviceName]) -> Result<Vec<Whereabouts>, CallError> {
        Ok(self.call(&Request::Lookup(names.iter().map(ToString::to_string).collect()), &[]).await?.0)
    }

    /// Passes on an operator's request, and returns the HTTP status and body of the response.
    pub(crate) async fn relay(
        &mut self,
        request: RelayedRequest,
        body: &[u8],
    ) -> Result<(u16, Bytes), CallError> {
        self.call(&Request::Admin(request), body).await
    }

    /// Pulls the next entries: the hub's for this member, or else the member's for the hub. `adjust` completes the pull,
    /// which is returned too.
    pub(super) async fn pull<N: DeserializeOwned + Default>(
        &mut self,
        core: &CoreHandle,
        is_from_hub: bool,
        adjust: impl FnOnce(&mut Pull),
    ) -> Result<(Pull, Vec<PulledEntry<N>>), CallError> {
        let sender = (!is_from_hub).then_some(self.member);
        let mut pull = core.update_durably(move |core, _| core.placement.next_pull(sender)).await??;
        adjust(&mut pull);
        let request = if is_from_hub { Request::PullFromHub } else { Request::PullFromMember };
        let ((), data) = self.call(&request(pull.clone()), &[]).await?;
        let entries = wire::decode_entries(data).context("cannot read its entries");
        Ok((pull, entries.map_err(|error| CallError::Unreachable { member: self.member, error })?))
    }

    fn host(&self) -> Option<IpAddr> {
        self.link.as_ref().and_then(|(link, ..)| link.address).map(|address| address.ip())
    }

    async fn call<T: DeserializeOwned>(
        &mut self,
        request: &Request,
        data: &[u8],
    ) -> Result<(T, Bytes), CallError> {
        let time_max = if matches!(request, Request::Admin(_)) { IDLE_TIMEOUT } else { CALL_TIME_MAX };
        let response =
            self.exchange(request, data, time_max).await.and_then(wire::decode::<Result<T, String>>);
        match response.map_err(|error| CallError::Unreachable { member: self.member, error })? {
            (Ok(header), data) => Ok((header, data)),
            (Err(refusal), _) => Err(CallError::Refused(refusal)),
        }
    }

    async fn exchange(
        &mut self,
        request: &impl Serialize,
        data: &[u8],
        time_max: Duration,
    ) -> anyhow::Result<Bytes> {
        let frame = wire::encode(request, data)?;
        if self.member == self.shard.name {
            let core = self.shard.core.live_connection().await?;
            return Ok(server::respond(&self.shard, &core, self.member, frame.into()).await?.into());
        }
        self.follow_address();
        // The other end closes a link that has been idle for twice as long.
        let idle = self.link.take().filter(|(.., used_at)| clock::instant() < *used_at + IDLE_TIMEOUT / 2);
        let (mut link, mut pipe) = match idle {
            Some((link, pipe, _)) => (link, pipe),
            None => self.connect().await?,
        };
        let exchange = async {
            link.send(&mut pipe, &frame).await?;
            link.receive(&mut pipe).await?.context("it closed the connection")
        };
        let response =
            tokio::time::timeout(time_max, exchange).await.ok().context("the call timed out").flatten();
        match response {
            Ok(_) => self.link = Some((link, pipe, clock::instant())),
            // Its standby may have taken over.
            Err(_) => self.peer.addresses.rotate_left(1),
        }
        response
    }

    /// Drops the link if the member's address has changed.
    fn follow_address(&mut self) {
        let topology = self.shard.topology();
        let known = topology.member(self.member).map(|member| member.address.as_str());
        let peer = self.shard.peer(self.member, self.address.as_deref().or(known).unwrap_or_default());
        if !peer.is_same_link(&self.peer) {
            self.peer = peer;
            self.link = None;
        }
    }

    async fn connect(&mut self) -> anyhow::Result<(Link, Pipe)> {
        let tls = self.peer.uses_tls.then(|| self.shard.certificates.outbound()).transpose()?;
        let connected = Link::connect(&mut self.peer, tls.as_ref(), CONNECT_TIME_MAX).await?;
        self.shard.core.confirm_lease().await?;
        Ok(connected)
    }
}
