//! The status of server-connection channels. An instance is a socket, which may carry several connections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mq_wire::Chars;
use mqsc::{Attribute, Keyword, Name, ObjectKind, Value};

use super::display::{channel_type, count, yes_no};
use crate::clock::definition_date_time;
use crate::manager::QueueManager;
use crate::mqi::connection::Connection;
use crate::mqi::verb::ConnId;

/// The details and counters of a client's socket. The socket's task updates the counters without involving
/// the queue manager.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct ClientSocket {
    /// Identifies the socket; shown as JOBNAME.
    pub job: u64,
    /// When the channel started, in wall clock milliseconds.
    pub started_ms: u64,
    /// The client's product and version.
    pub product: Chars<12>,
    /// The channel's SHARECNV.
    pub conversations_max: u32,
    /// The number of MQI calls.
    pub calls: AtomicU64,
    /// When the last call arrived, in wall clock milliseconds.
    pub last_call_ms: AtomicU64,
    /// Bytes sent.
    pub bytes_sent: AtomicU64,
    /// Bytes received.
    pub bytes_received: AtomicU64,
    /// Segments sent.
    pub segments_sent: AtomicU64,
    /// Segments received.
    pub segments_received: AtomicU64,
}

/// A running instance of a server-connection channel.
pub(super) struct ClientInstance<'a> {
    pub(super) name: Name,
    /// The oldest connection.
    pub(super) conn: ConnId,
    connections: Vec<&'a Connection>,
    socket: Option<&'a ClientSocket>,
}

impl QueueManager {
    /// Records the socket that carries a connection. Without it, the connection is shown as a separate
    /// instance.
    pub fn connection_attached(&mut self, conn: ConnId, socket: Arc<ClientSocket>) {
        self.client_sockets.insert(conn, socket);
    }

    pub(super) fn client_instances(&self) -> impl Iterator<Item = ClientInstance<'_>> {
        let mut instances = BTreeMap::new();
        for (conn, connection) in &self.connections {
            let Some((channel, _)) = connection.origin else { continue };
            let socket = self.client_sockets.get(conn).map(Arc::as_ref);
            let new =
                || ClientInstance { name: channel.into(), conn: *conn, connections: Vec::new(), socket };
            let key = socket.map(|socket| socket.job).ok_or(*conn);
            instances.entry(key).or_insert_with(new).connections.push(connection);
        }
        instances.into_values()
    }
}

impl ClientInstance<'_> {
    pub(super) fn status_value(&self, attribute: Attribute) -> Option<Value> {
        let (first, all) = (self.connections.first()?, || self.connections.iter());
        Some(match attribute {
            Attribute::CURRENT => Value::Flag(true),
            Attribute::STATUS | Attribute::MCASTAT => Value::Keyword(Keyword::RUNNING),
            Attribute::SUBSTATE if all().all(|client| client.waiting_gets.is_empty()) => {
                Value::Keyword(Keyword::RECEIVE)
            }
            Attribute::SUBSTATE => Value::Keyword(Keyword::MQGET),
            Attribute::CONNAME => Value::Text(first.origin?.1.to_string()),
            Attribute::CHLTYPE => channel_type(ObjectKind::ServerConnection)?,
            Attribute::MCAUSER => Value::Text(first.user.to_string()),
            Attribute::RAPPLTAG => Value::Text(first.appl_name.to_string()),
            Attribute::CURSHCNV => count(self.connections.len() as u64),
            Attribute::STOPREQ => yes_no(first.quiescing),
            _ => return self.socket?.status_value(attribute),
        })
    }
}

impl ClientSocket {
    fn status_value(&self, attribute: Attribute) -> Option<Value> {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let (started, last) = (self.started_ms, read(&self.last_call_ms));
        Some(match attribute {
            Attribute::JOBNAME => Value::Text(format!("{:016X}", self.job)),
            Attribute::MAXSHCNV => count(self.conversations_max.into()),
            Attribute::RPRODUCT => Value::Text(self.product.text().chars().take(4).collect()),
            Attribute::RVERSION => Value::Text(self.product.text().chars().skip(4).collect()),
            Attribute::CHSTADA => Value::Text(definition_date_time(started).0),
            Attribute::CHSTATI => Value::Text(definition_date_time(started).1),
            Attribute::LSTMSGDA => Value::Text(definition_date_time(last).0),
            Attribute::LSTMSGTI => Value::Text(definition_date_time(last).1),
            Attribute::MSGS => count(read(&self.calls)),
            Attribute::BYTSSENT => count(read(&self.bytes_sent)),
            Attribute::BYTSRCVD => count(read(&self.bytes_received)),
            Attribute::BUFSSENT => count(read(&self.segments_sent)),
            Attribute::BUFSRCVD => count(read(&self.segments_received)),
            _ => return None,
        })
    }
}
