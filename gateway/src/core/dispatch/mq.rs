//! Applies the commands of MQ client connections.

use std::sync::Arc;

use mq_wire::ChannelName;
use qmgr::{CallExtras, CallId, ConnId, Verb};
use store::Id;
use tokio::sync::{mpsc, oneshot};

use crate::core::admission::redrive::handle_mq_call;
use crate::core::clients::MqResponse;
use crate::core::command::ChannelSettings;
use crate::core::event_loop::{Core, MAX_MSG_LENGTH};
use crate::core::storage::read_first::ReadRecord;
use crate::core::turn::{Turn, reply};

/// The server-connection channel type (MQCHT_SVRCONN).
const SVRCONN: i32 = 7;

#[derive(Debug)]
pub(crate) enum MqCommand {
    /// Registers an MQ client connection, whose responses are sent to `out`.
    Opened { conn: ConnId, out: mpsc::UnboundedSender<MqResponse> },
    /// The connection that was just opened uses TLS.
    TlsEstablished { conn: ConnId, session: Arc<qmgr::TlsSession> },
    /// An MQI call from a client.
    Call { conn: ConnId, call: CallId, verb: Verb },
    /// A retrieved message does not have the requested id.
    Mismatched { conn: ConnId, call: CallId, mismatch: Box<qmgr::IdMismatch> },
    /// Carries the record that a get needs before it can complete.
    RecordRead { conn: ConnId, call: CallId, read: ReadRecord },
    /// Carries the record of an expired message.
    ExpiredRead { id: Id, read: ReadRecord },
    /// A retrieved message is unreadable, so the commit must not delete it.
    Unreadable { conn: ConnId, ids: Vec<Id> },
    /// The MQ client has disconnected, or its socket has closed.
    Closed { conn: ConnId },
    /// Looks up the settings of a server-connection channel.
    ChannelSettings { channel: ChannelName, responder: oneshot::Sender<Option<ChannelSettings>> },
}

impl Core {
    pub(super) fn handle_mq_command(&mut self, command: MqCommand, turn: &mut Turn) {
        match command {
            MqCommand::Opened { conn, out } => {
                self.clients.opened(conn, out);
            }
            MqCommand::TlsEstablished { conn, session } => {
                self.stores.queue_manager.connection_secured(conn, session);
            }
            MqCommand::Call { conn, call, verb } => {
                handle_mq_call(
                    conn,
                    call,
                    verb,
                    CallExtras::default(),
                    &self.placement,
                    &mut self.stores,
                    turn,
                );
            }
            MqCommand::Mismatched { conn, call, mismatch } => {
                let now = turn.qmgr_now();
                self.stores.queue_manager.handle_mismatch(
                    now,
                    conn,
                    call,
                    *mismatch,
                    &mut turn.batch,
                    &mut turn.mq_effects,
                );
            }
            MqCommand::Unreadable { conn, ids } => {
                let now = turn.qmgr_now();
                self.stores.queue_manager.handle_unreadable(
                    now,
                    conn,
                    ids,
                    &mut turn.batch,
                    &mut turn.mq_effects,
                );
            }
            // The memory permit is released here. The data of a report is then in the batch, which has its
            // own size limit.
            MqCommand::RecordRead { conn, call, read } => {
                let now = turn.qmgr_now();
                self.reads.get_read_done();
                self.stores.queue_manager.record_read(
                    now,
                    conn,
                    call,
                    read.record,
                    &mut turn.batch,
                    &mut turn.mq_effects,
                );
                drop(read.permit);
            }
            MqCommand::ExpiredRead { id, read } => {
                let now = turn.qmgr_now();
                self.reads.expired_read_done();
                self.stores.queue_manager.expired_read(
                    now,
                    id,
                    read.record,
                    &mut turn.batch,
                    &mut turn.mq_effects,
                );
                drop(read.permit);
            }
            MqCommand::Closed { conn } => {
                self.clients.closed(conn);
                self.stores.queue_manager.closed(
                    turn.qmgr_now(),
                    conn,
                    &mut turn.batch,
                    &mut turn.mq_effects,
                );
            }
            MqCommand::ChannelSettings { channel, responder } => {
                let view = self.stores.queue_manager.channel(&channel).filter(|view| view.chltype == SVRCONN);
                reply(
                    responder,
                    view.map(|view| ChannelSettings {
                        max_msg_length: u32::try_from(view.maxmsgl)
                            .ok()
                            .filter(|length| *length > 0)
                            .unwrap_or(MAX_MSG_LENGTH),
                        heartbeat_s: u32::try_from(view.hbint).unwrap_or_default(),
                        conversations: u32::try_from(view.sharecnv).unwrap_or_default(),
                        instances_max: u32::try_from(view.maxinst).unwrap_or_default(),
                        instances_per_client_max: u32::try_from(view.maxinstc).unwrap_or_default(),
                        idle_s: u32::try_from(view.discint).unwrap_or_default(),
                        stopped: self.stores.queue_manager.is_channel_stopped(&channel),
                        ccsid: self.stores.queue_manager.ccsid(),
                        fail_delay: self.stores.queue_manager.fail_delay(),
                        attributes: view.attributes,
                    }),
                );
            }
        }
    }
}
