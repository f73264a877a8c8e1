//! Helpers that connect a client to the scripted peer.

use std::time::Duration;

use mq_client::{ClientError, ConnectOptions, Connection};
use mq_wire::{ApplName, Mqod, OpenOptions};

use crate::config::{CHANNEL, PeerConfig};
use crate::conversation::{Conversation, Peer};

/// Returns options for connecting to `peer`, with generous timeouts.
pub(crate) fn options(peer: &Peer) -> ConnectOptions {
    let address = format!("{CHANNEL}/TCP/127.0.0.1({})", peer.address().port());
    ConnectOptions {
        appl_name: ApplName::truncated("demo.Main"),
        user: "Alexandra.Long-Name".to_owned(),
        connect_timeout: Duration::from_secs(20),
        reply_timeout: Duration::from_secs(20),
        ..ConnectOptions::parse(&address).unwrap()
    }
}

/// Connects a client to a peer with the given settings.
pub(crate) async fn connected(config: PeerConfig) -> (Connection, Conversation) {
    connected_with(config, |_| {}).await
}

pub(crate) async fn connected_with(
    config: PeerConfig,
    change: impl FnOnce(&mut ConnectOptions),
) -> (Connection, Conversation) {
    let peer = Peer::listen(config).await;
    let mut options = options(&peer);
    change(&mut options);
    let (connection, conversation) = tokio::join!(Connection::connect(&options), peer.accept_connected());
    (connection.unwrap(), conversation)
}

/// Runs `script` as the peer, and returns the error with which the client fails to connect.
pub(crate) async fn connect_error<F: Future<Output = ()>>(
    config: PeerConfig,
    change: impl FnOnce(&mut ConnectOptions),
    script: impl FnOnce(Peer) -> F,
) -> ClientError {
    let peer = Peer::listen(config).await;
    let mut options = options(&peer);
    change(&mut options);
    let (outcome, ()) = tokio::join!(Connection::connect(&options), script(peer));
    outcome.expect_err("the connection should be refused")
}

/// Returns an object descriptor for the named queue.
pub(crate) fn queue(name: &str) -> Mqod {
    Mqod { object_name: name.parse().unwrap(), ..Mqod::default() }
}

/// Opens a queue, to which the peer assigns `handle`.
pub(crate) async fn open(connection: &mut Connection, peer: &mut Conversation, handle: u32) -> i32 {
    let all = OpenOptions::INPUT_SHARED | OpenOptions::OUTPUT | OpenOptions::BROWSE;
    let (opened, _) = tokio::join!(connection.open(queue("APP.QUEUE"), all), peer.accept_open(handle));
    let opened = opened.unwrap();
    assert_eq!(opened.handle as u32, handle);
    opened.handle
}
