//! The connections of MQ clients, and the responses that wait for the journal.

use std::collections::HashMap;

use qmgr::{CallId, ConnId, GetResult};
use store::Position;
use tokio::sync::mpsc;

use crate::core::bodies::MessageRecords;
use crate::core::storage::Storage;

#[derive(Debug, Default)]
pub(super) struct MqClients {
    connections: HashMap<ConnId, mpsc::UnboundedSender<MqResponse>>,
    /// Responses that are waiting for their positions to become durable. Keeping them here wakes a connection
    /// once for each response, and only for its own.
    waiting_replies: Vec<(ConnId, MqResponse)>,
    /// The durable position when `waiting_replies` was last checked.
    replies_checked_at: Position,
}

/// A response to an MQ client. It must not be sent until `after_durable` is durable.
#[derive(Debug)]
pub(crate) struct MqResponse {
    pub(crate) call: CallId,
    pub(crate) after_durable: Option<Position>,
    pub(crate) reply: MqReply,
}

/// The content of a response to an MQ client.
#[derive(Debug)]
pub(crate) enum MqReply {
    /// A response that needs no read from the store.
    Plain(qmgr::Reply),
    /// A retrieved message, whose descriptor and data must still be read.
    Message(Box<GetResult>, MessageRecords),
}

impl MqClients {
    pub(super) fn opened(&mut self, conn: ConnId, out: mpsc::UnboundedSender<MqResponse>) {
        self.connections.insert(conn, out);
    }

    pub(super) fn closed(&mut self, conn: ConnId) {
        self.connections.remove(&conn);
    }

    pub(super) fn is_open(&self, conn: ConnId) -> bool {
        self.connections.contains_key(&conn)
    }

    pub(super) fn send_when_durable(&mut self, conn: ConnId, response: MqResponse) {
        self.waiting_replies.push((conn, response));
    }

    /// Sends the waiting responses whose positions have become durable.
    pub(super) fn send_durable_replies(&mut self, storage: &Storage) {
        let durable = storage.store.durable();
        if self.waiting_replies.is_empty() || durable == self.replies_checked_at {
            return;
        }
        self.replies_checked_at = durable;
        let waiting = std::mem::take(&mut self.waiting_replies);
        for (conn, response) in waiting {
            match response.after_durable {
                Some(after_durable) if after_durable > durable => self.waiting_replies.push((conn, response)),
                _ => self.send_to_mq(conn, response),
            }
        }
    }

    /// Sends a response. A failure is ignored, because a closed connection notifies the core separately.
    pub(super) fn send_to_mq(&self, conn: ConnId, response: MqResponse) {
        if let Some(out) = self.connections.get(&conn) {
            let _ = out.send(response);
        }
    }
}
