//! The link between two gateways: mutual authentication, and frames that cannot be forged.
//!
//! The link uses the device listener. Both sides send a PEER frame with their name and a nonce. Each later
//! frame consists of a length, a body and an HMAC-SHA-256. The HMAC is keyed with the shared secret, and
//! covers both PEER frames, the direction, the frame counter and the body.
//!
//! Each side's first such frame is empty, and the initiator sends first, so an unauthenticated client gets no
//! tag to test guessed secrets against. The link is encrypted only if TLS is configured.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use bytes::{BufMut, Bytes, BytesMut};
use hmac::{Hmac, KeyInit, Mac};
use mq_wire::QMgrName;
use mqe::RequestId;
use mqe::frame::{Decoded, ErrorCode, Frame, HELLO_BYTES_MAX, LENGTH_BYTES, Splitter};
use mqe_tls::Connector;
use sha2::Sha256;

use crate::core::watch;
use crate::net::{self, PartialMessage, Pipe, Upload};
use crate::settings::{Config, SecretFile};
use crate::system;

const SECRET_BYTES_MIN: usize = 32;
const TAG_BYTES: usize = 32;

/// The start of the nonce of a gateway that holds forwarded messages. Older versions accept no further field, and 24 random
/// bytes remain.
const HOLDS_SCHEDULED: &[u8] = b"SCHEDULE";
/// The maximum size of one batch of requests to a peer. A batch has a few MiB of messages plus one more message, which an
/// operator's request has in Base64; the rest is for tombstones.
const BATCH_BYTES_MAX: usize = (32 << 20) + mqe::frame::download::PAYLOAD_BYTES_MAX as usize / 2 * 3;
/// The time without progress after which a link is considered broken.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Another gateway or member, and how to reach it.
#[derive(Debug, Clone)]
pub(crate) struct Peer {
    pub(crate) own_name: QMgrName,
    pub(crate) name: QMgrName,
    /// The peer's addresses, in the order in which they are tried.
    pub(crate) addresses: Vec<String>,
    pub(crate) uses_tls: bool,
    secret: SecretFile,
}

/// The current peers, which a reload or a new topology replaces.
#[derive(Debug)]
pub(crate) struct Peers(watch::Sender<Vec<Peer>>);

impl Peer {
    /// Reads the secret. `addresses` are separated by commas.
    pub(crate) fn new(
        [own_name, name]: [QMgrName; 2],
        addresses: &str,
        uses_tls: bool,
        secret_file: &Path,
    ) -> anyhow::Result<Self> {
        let secret = SecretFile::open(secret_file, parse_secret)?;
        Ok(Self { own_name, name, addresses: Vec::new(), uses_tls, secret }.for_gateway(name, addresses))
    }

    /// Returns another peer with the same secret.
    pub(crate) fn for_gateway(&self, name: QMgrName, addresses: &str) -> Self {
        Self {
            name,
            addresses: addresses.split(',').map(|address| address.trim().to_owned()).collect(),
            ..self.clone()
        }
    }

    /// Returns whether a link to `other` can stay open for this peer.
    pub(crate) fn is_same_link(&self, other: &Self) -> bool {
        let settings = |peer: &Self| {
            (
                peer.name,
                peer.uses_tls,
                peer.secret.path().to_owned(),
                BTreeSet::from_iter(peer.addresses.clone()),
            )
        };
        settings(self) == settings(other)
    }
}

impl Peers {
    pub(crate) fn new(peers: Vec<Peer>) -> Self {
        Self(watch::channel(peers).0)
    }

    pub(crate) fn set(&self, peers: Vec<Peer>) {
        self.0.update(|current| *current = peers);
    }

    pub(super) fn find(&self, name: QMgrName) -> Option<Peer> {
        self.0.get().iter().find(|peer| peer.name == name).cloned()
    }

    /// Waits until `check` returns something for the peers.
    pub(super) async fn wait<T>(&self, check: impl Fn(&Vec<Peer>) -> Option<T>) -> T {
        match self.0.receiver().wait(check).await {
            Ok(found) => found,
            Err(_) => std::future::pending().await,
        }
    }
}

/// Returns the configured peers, and reads their secrets.
pub(crate) fn peers(config: &Config) -> anyhow::Result<Vec<Peer>> {
    let peers = config.peers.iter().map(|peer| {
        Peer::new([config.gateway.name, peer.name], &peer.address, peer.tls, &peer.secret_file)
            .with_context(|| format!("[[peer]] {}", peer.name))
    });
    peers.collect()
}

pub(crate) fn peer_secret(file: &Path) -> anyhow::Result<Vec<u8>> {
    Ok(parse_secret(&std::fs::read(file)?)?.to_vec())
}

fn parse_secret(bytes: &[u8]) -> anyhow::Result<&[u8]> {
    let secret = bytes.trim_ascii();
    anyhow::ensure!(
        secret.len() >= SECRET_BYTES_MIN,
        "the secret is shorter than {SECRET_BYTES_MIN} characters; generate one with `openssl rand -hex \
         32`"
    );
    Ok(secret)
}

/// One end of an authenticated link.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) peer: QMgrName,
    /// The address to which this end has connected.
    pub(crate) address: Option<SocketAddr>,
    /// Whether the accepting gateway holds a forwarded message until its time, and accepts exits' keys. Version 0.1.14 does neither.
    pub(super) holds_scheduled: bool,
    /// The keyed HMAC state, already updated with both PEER frames.
    mac: Hmac<Sha256>,
    is_initiator: bool,
    sent: u64,
    received: u64,
    splitter: Splitter,
}

impl Link {
    /// Tries the peer's addresses in order, each for at most `timeout`, until one completes the handshake.
    /// That address is then first in the list.
    pub(crate) async fn connect(
        peer: &mut Peer,
        tls: Option<&Connector>,
        timeout: Duration,
    ) -> anyhow::Result<(Self, Pipe)> {
        let mut failures = Vec::new();
        for _ in 0..peer.addresses.len() {
            match Self::connect_to_host(peer, tls, timeout).await {
                Ok(linked) => return Ok(linked),
                Err(error) => failures.push(format!("cannot connect to {}: {error:#}", peer.addresses[0])),
            }
            peer.addresses.rotate_left(1);
        }
        // Sort, so that the same outage gives the same text however the list is rotated.
        failures.sort_unstable();
        anyhow::bail!(failures.join("; "))
    }

    /// Tries each IP address of the first host in the list.
    async fn connect_to_host(
        peer: &Peer,
        tls: Option<&Connector>,
        timeout: Duration,
    ) -> anyhow::Result<(Self, Pipe)> {
        let found = tokio::time::timeout(timeout, tokio::net::lookup_host(&peer.addresses[0])).await;
        let mut failures = Vec::new();
        for address in found.ok().context("host name resolution timed out")?? {
            // The caller names the host as configured.
            let resolved =
                if address.to_string() == peer.addresses[0] { String::new() } else { format!("{address}: ") };
            match tokio::time::timeout(timeout, Self::connect_to_address(peer, tls, address)).await {
                Ok(Ok(linked)) => return Ok(linked),
                Ok(Err(error)) => failures.push(format!("{resolved}{error:#}")),
                Err(_) => failures.push(format!("{resolved}no response")),
            }
        }
        anyhow::bail!(failures.join("; "))
    }

    async fn connect_to_address(
        peer: &Peer,
        tls: Option<&Connector>,
        address: SocketAddr,
    ) -> anyhow::Result<(Self, Pipe)> {
        let mut pipe = net::dial(address, &[]).await?;
        let greeting = greeting(peer.own_name, false)?;
        if let Some(tls) = tls {
            let host = peer.addresses[0].rsplit_once(':').map_or("", |(host, _)| host);
            pipe = pipe.start_tls(|socket| tls.connect(socket, host, IDLE_TIMEOUT)).await?;
        }
        pipe.write(greeting.clone(), IDLE_TIMEOUT).await?;
        let response = next_frame(&mut Splitter::new(HELLO_BYTES_MAX), &mut pipe, None).await?;
        let response = match Frame::decode(&response.context("the peer closed the connection")?)?.1 {
            Decoded::Frame(response @ Frame::Peer { gateway, .. }) if gateway == peer.name => response,
            Decoded::Frame(Frame::Peer { gateway, .. }) => {
                anyhow::bail!("the gateway at that address is {gateway}")
            }
            Decoded::Frame(Frame::Error { text, .. }) => anyhow::bail!("the peer reported: {text}"),
            _ => anyhow::bail!("the address is not a gateway's device listener"),
        };
        let mut link = Self::new(
            peer.name,
            &peer.secret.current(),
            [&greeting, &response.to_bytes(RequestId(0))],
            true,
        )?;
        link.send(&mut pipe, &[]).await?;
        link.receive(&mut pipe)
            .await?
            .context("the peer closed the connection; check that both gateways use the same secret")?;
        Ok((
            Self {
                address: Some(address),
                holds_scheduled: matches!(response, Frame::Peer { nonce, .. } if nonce.starts_with(HOLDS_SCHEDULED)),
                ..link
            },
            pipe,
        ))
    }

    /// Completes the handshake with a client whose PEER frame claims to be from the gateway `caller`.
    pub(super) async fn accept(
        own_name: QMgrName,
        peer: Option<Peer>,
        caller: QMgrName,
        peer_frame: &Frame,
        holds_scheduled: bool,
        pipe: &mut Pipe,
    ) -> anyhow::Result<Self> {
        let Some(peer) = peer else {
            let text = format!("the configuration of {own_name} has no [[peer]] {caller}");
            pipe.write(
                Frame::error(ErrorCode::NOT_AUTHENTICATED, 0, &text).to_bytes(RequestId(0)),
                IDLE_TIMEOUT,
            )
            .await?;
            anyhow::bail!(text);
        };
        let greeting = greeting(own_name, holds_scheduled)?;
        let mut link = Self::new(
            peer.name,
            &peer.secret.current(),
            [&peer_frame.to_bytes(RequestId(0)), &greeting],
            false,
        )?;
        link.holds_scheduled = holds_scheduled;
        pipe.write(greeting, IDLE_TIMEOUT).await?;
        link.receive(pipe).await?.context("the peer closed the connection")?;
        link.send(pipe, &[]).await?;
        Ok(link)
    }

    /// Runs the handshake with any caller that has the secret of `template`. Returns `None` if the caller sends nothing.
    pub(crate) async fn accept_any(template: &Peer, pipe: &mut Pipe) -> anyhow::Result<Option<Self>> {
        let Some(first) = next_frame(&mut Splitter::new(HELLO_BYTES_MAX), pipe, None).await? else {
            return Ok(None);
        };
        let Decoded::Frame(frame @ Frame::Peer { gateway, .. }) = Frame::decode(&first)?.1 else {
            anyhow::bail!("the caller is not a member");
        };
        Self::accept(template.own_name, Some(template.for_gateway(gateway, "")), gateway, &frame, true, pipe)
            .await
            .map(Some)
    }

    pub(crate) async fn send(&mut self, pipe: &mut Pipe, body: &[u8]) -> anyhow::Result<()> {
        Ok(pipe.write(self.seal(body), IDLE_TIMEOUT).await?)
    }

    /// Returns the next frame's body, or `None` if the peer has closed the link.
    pub(crate) async fn receive(&mut self, pipe: &mut Pipe) -> anyhow::Result<Option<Bytes>> {
        self.receive_with_budget(pipe, None).await
    }

    /// Like [`Link::receive`], counting the body against the memory budget.
    pub(crate) async fn receive_with_budget(
        &mut self,
        pipe: &mut Pipe,
        upload: Option<&mut Upload>,
    ) -> anyhow::Result<Option<Bytes>> {
        next_frame(&mut self.splitter, pipe, upload).await?.map(|frame| self.open(frame)).transpose()
    }

    fn new(
        peer: QMgrName,
        secret: &[u8],
        [request, response]: [&[u8]; 2],
        is_initiator: bool,
    ) -> anyhow::Result<Self> {
        let key = Hmac::<Sha256>::new_from_slice(secret).ok().context("the secret is not a valid key")?;
        let mac = key.chain_update(request).chain_update(response);
        Ok(Self {
            peer,
            address: None,
            holds_scheduled: false,
            mac,
            is_initiator,
            sent: 0,
            received: 0,
            splitter: Splitter::new(TAG_BYTES),
        })
    }

    fn seal(&mut self, body: &[u8]) -> Bytes {
        self.sent += 1;
        let mut frame = BytesMut::with_capacity(LENGTH_BYTES + body.len() + TAG_BYTES);
        frame.put_u32((body.len() + TAG_BYTES) as u32);
        frame.put_slice(body);
        frame.put_slice(&self.tag(self.is_initiator, self.sent, body).finalize().into_bytes());
        frame.freeze()
    }

    fn open(&mut self, mut frame: Bytes) -> anyhow::Result<Bytes> {
        let tag = frame.split_off(frame.len().saturating_sub(TAG_BYTES));
        let is_valid = self.tag(!self.is_initiator, self.received + 1, &frame).verify_slice(&tag).is_ok();
        anyhow::ensure!(is_valid, "a frame failed authentication with the secret for {}", self.peer);
        self.received += 1;
        self.splitter.set_frame_bytes_max(BATCH_BYTES_MAX);
        Ok(frame)
    }

    fn tag(&self, from_initiator: bool, count: u64, body: &[u8]) -> Hmac<Sha256> {
        self.mac
            .clone()
            .chain_update([u8::from(from_initiator)])
            .chain_update(count.to_be_bytes())
            .chain_update(body)
    }
}

fn greeting(gateway: QMgrName, holds_scheduled: bool) -> anyhow::Result<Bytes> {
    let mut nonce = [0; 32];
    system::random(&mut nonce)?;
    if holds_scheduled {
        nonce[..HOLDS_SCHEDULED.len()].copy_from_slice(HOLDS_SCHEDULED);
    }
    Ok(Frame::Peer { gateway, nonce }.to_bytes(RequestId(0)))
}

async fn next_frame(
    splitter: &mut Splitter,
    pipe: &mut Pipe,
    mut upload: Option<&mut Upload>,
) -> anyhow::Result<Option<Bytes>> {
    loop {
        if let Some(frame) = splitter.next_frame()? {
            return Ok(Some(frame));
        }
        let partial =
            PartialMessage { received: splitter.buffered(), expected: splitter.announced().unwrap_or(0) };
        // The timeout starts when the budget allows the read.
        let read = async { tokio::time::timeout(IDLE_TIMEOUT, pipe.read()).await };
        let read = match &mut upload {
            Some(upload) => upload.read(partial, read).await?,
            None => read.await,
        };
        let Some(bytes) = read.ok().context("the peer stopped responding")?? else { return Ok(None) };
        splitter.extend(&bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link_end(secret: &[u8], nonce: &[u8], is_initiator: bool) -> Link {
        Link::new(QMgrName::new("GATE2").unwrap(), secret, [b"call", nonce], is_initiator).unwrap()
    }

    #[test]
    fn rejects_forged_reordered_and_replayed_frames() {
        let (mut caller, mut responder) = (link_end(b"secret", b"1", true), link_end(b"secret", b"1", false));
        let [first, second] = [b"one", b"two"].map(|body| caller.seal(body).slice(LENGTH_BYTES..));
        assert!(link_end(b"other", b"1", false).open(first.clone()).is_err(), "another secret");
        assert!(link_end(b"secret", b"2", false).open(first.clone()).is_err(), "another link");
        assert!(caller.open(first.clone()).is_err(), "reflected to its sender");
        assert!(responder.open(second.clone()).is_err(), "out of order");
        for at in 0..first.len() {
            let mut changed = first.to_vec();
            changed[at] ^= 1;
            assert!(responder.open(changed.into()).is_err() && responder.open(first.slice(..at)).is_err());
        }
        assert_eq!(responder.open(first.clone()).unwrap(), "one");
        assert!(responder.open(first).is_err(), "repeated");
        assert_eq!(responder.open(second).unwrap(), "two");
    }
}
