//! Admits a client: first its channel, then each MQCONN.

use std::sync::Arc;
use std::time::Duration;

use mq_channel::{ChannelRequest, Reply, ServerChannelConfig};
use mq_wire::{Chars, QMgrName, Reason, StatusCode, UserId};
use mqe_exits::channel::ChannelContext;
use mqsc::Attribute;
use qmgr::{CallId, ClientSocket, ConnectionKind, ConnectionOrigin, Login, Verb};

use super::{Channel, CloseReason, Socket, log_refusal};
use crate::core::{self, Command, JmsCommand, Lane, MqCommand};
use crate::mq::conversation::Conversation;
use crate::mq::convert::{PendingCall, ReplyContext};
use crate::mq::exits::SocketExits;
use crate::{channels, clock};

impl Socket<'_> {
    pub(super) async fn admit_channel(&mut self, request: ChannelRequest) -> Result<(), CloseReason> {
        let name = request.channel;
        if let Some(limit) = self.over_limit {
            log_refusal(limit);
            return Ok(self.state_machine.channel_refused(StatusCode::CONNECTION_LIMIT)?);
        }
        let tls = self.pipe.tls_session();
        if self.operator.is_none()
            && let Err(refusal) = self.server.channels.check_encrypted(&self.pipe)
        {
            tracing::warn!(peer = %self.peer, channel = %name, "refused: {refusal}");
            return Ok(self.state_machine.channel_refused(StatusCode::CIPHER_SPEC)?);
        }
        let context =
            ChannelContext { name, partner: QMgrName::BLANK, address: self.peer.ip(), calls: false };
        let mut settings = if self.operator.is_some() {
            Some(core::ChannelSettings::for_admin())
        } else {
            self.core.channel(name).await?
        };
        if settings.is_none()
            && self.server.channels.define_for_client(self.core, &context, self.exposed).await?
        {
            settings = self.core.channel(name).await?;
        }
        let Some(settings) = settings else {
            tracing::info!(peer = %self.peer, channel = %name, "refused: no such server-connection channel");
            return Ok(self.state_machine.channel_refused(StatusCode::NO_CHANNEL)?);
        };
        if let Err(refusal) = qmgr::check_tls(&settings.attributes, tls.as_deref()) {
            tracing::warn!(peer = %self.peer, channel = %name, "refused: {refusal}");
            return Ok(self.state_machine.channel_refused(refusal.status())?);
        }
        if settings.stopped {
            tracing::info!(peer = %self.peer, channel = %name, "refused: the channel is stopped; START CHANNEL enables it");
            return Ok(self.state_machine.channel_refused(StatusCode::CHANNEL_UNAVAILABLE)?);
        }
        let (total_max, client_max) = (settings.instances_max, settings.instances_per_client_max);
        let instance =
            match self.server.channels.clients.register(name, self.peer.ip(), total_max, client_max) {
                Ok(instance) => instance,
                Err(limit_error) => {
                    // The client gets MQRC 2537. MQRC 2025 would refer to the queue manager's connection limit
                    // instead.
                    tracing::warn!(peer = %self.peer, channel = %name, "refused: {limit_error}");
                    return Ok(self.state_machine.channel_refused(StatusCode::CHANNEL_UNAVAILABLE)?);
                }
            };
        tracing::debug!(channel = %name, product = %request.product_id, "channel");
        self.pipe.set_keep_alive(settings.attributes.int(Attribute::KAINT))?;
        let exits =
            self.server.channels.exits.start(context, channels::named_exits(&settings.attributes)).await?;
        self.exits = (!exits.is_empty()).then(|| Box::new(SocketExits::new(exits)));
        self.server.users.refresh();
        // Readable passwords limit the protocol level, so they are requested only if there are users.
        let reads_passwords = self.operator.is_none() && !self.server.users.is_empty();
        let (fail_delay, ccsid) = (settings.fail_delay, settings.ccsid);
        let mut status = ClientSocket::default();
        status.job = u64::from(std::process::id()) << 32 | self.core.conn().0 & u64::from(u32::MAX);
        (status.started_ms, status.product) = (clock::now().wall_ms, request.product_id);
        status.conversations_max = settings.conversations;
        let status = Arc::new(status);
        self.channel = Some(Channel { name, fail_delay, reads_passwords, ccsid, instance, tls, status });
        self.state_machine.channel_accepted(ServerChannelConfig {
            max_msg_length: settings.max_msg_length,
            heartbeat_s: settings.heartbeat_s,
            conversations: settings.conversations,
            idle_s: settings.idle_s,
            passwords_in_clear: reads_passwords,
            ccsid: Some(settings.ccsid),
            exit_space: self.exits.as_ref().map(|socket| socket.exits.space()),
        })?;
        Ok(())
    }

    /// Sends an MQCONN to the core, which authorises it.
    pub(super) async fn connect(
        &mut self,
        id: CallId,
        connect: mq_channel::Connect,
        user: UserId,
        login: Login,
    ) -> Result<(), CloseReason> {
        // The conversation may have ended in the meantime.
        let Some(PendingCall { call, conversation, .. }) = self.pending.remove(&id) else { return Ok(()) };
        let Some(Channel { name, fail_delay, tls, status, .. }) = &self.channel else {
            return self.reply(call, Reply::failed(Reason::UNKNOWN_CHANNEL_NAME));
        };
        // Delay the response to a failed login, to slow down password guessing (FAILDLAY).
        let login_failed = matches!(login, Login::Wrong | Login::Unknown);
        let fail_delay = if login_failed { *fail_delay } else { Duration::ZERO };
        let exit_user = match &self.exits {
            Some(socket) => socket.exits.security_end().await?,
            None => None,
        };
        let origin = ConnectionOrigin {
            channel: *name,
            address: self.peer.ip(),
            login,
            exposed: self.exposed,
            exit_user,
        };
        let verb = Verb::Connect(Box::new(qmgr::Connect {
            // A name that begins with `*` matches any queue manager.
            q_mgr: match connect.qmgr_name.trimmed().first() {
                Some(b'*') => QMgrName::BLANK,
                _ => connect.qmgr_name,
            },
            user: if user.is_blank() { self.operator.unwrap_or(user) } else { user },
            appl_name: connect.appl_name,
            appl_type: connect.appl_type,
            entrance: if self.operator.is_some() {
                ConnectionKind::Owner(qmgr::Rights::Admin)
            } else {
                ConnectionKind::Channel(origin)
            },
        }));
        let state = Conversation::new(self.core.connection());
        let conn = state.conn();
        tracing::debug!(conversation, conn = conn.0, "conversation");
        state
            .core
            .send(Lane::Control, Command::Mq(MqCommand::Opened { conn, out: self.out.clone() }))
            .await?;
        let attached = JmsCommand::Attached { conn, socket: Arc::clone(status) };
        state.core.send(Lane::Control, Command::Jms(attached)).await?;
        if let Some(session) = tls.clone() {
            state.core.send(Lane::Control, Command::Mq(MqCommand::TlsEstablished { conn, session })).await?;
        }
        self.conversations.insert(conversation, state);
        let reply_context = ReplyContext::Connect { connection_id: self.connection_id(conn), fail_delay };
        self.pending.insert(id, PendingCall { call, conversation, reply_context, in_unit: false });
        self.send(id, conversation, verb, None).await
    }

    /// Builds a connection id from `AMQC`, the queue manager's name and the connection number.
    pub(super) fn connection_id(&self, conn: qmgr::ConnId) -> [u8; 24] {
        let mut id = [0; 24];
        id[..4].copy_from_slice(b"AMQC");
        id[4..16].copy_from_slice(
            &Chars::<12>::truncated(&self.server.config.qmgr_name.to_string()).as_bytes()[..],
        );
        id[16..].copy_from_slice(&conn.0.to_be_bytes());
        id
    }
}
