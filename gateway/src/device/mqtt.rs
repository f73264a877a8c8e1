//! MQTT 3.1.1 and 5 for devices, over TCP, TLS and WebSocket (mqtt.md).
//!
//! This file opens and closes a connection, and `session` runs it. `inbound` handles the device's
//! publications. `in_flight` tracks deliveries to it, and `hold` delays them. `topics` and `publish` map both to
//! MQ. `wire` reads and writes packets.

mod description;
mod hold;
mod in_flight;
mod inbound;
mod link_probe;
mod notice;
mod publish;
mod reason;
mod replies;
mod session;
mod subscriptions;
mod syntax;
mod takeover;
mod template;
mod topics;
mod websocket;
mod wills;
mod wire;

use std::io;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use hyper_util::rt::TokioIo;
use mqe::area::DisconnectReason;
use mqe::area::SessionParams;
use mqe::frame::Hello;
use mqe::{ConnId, DeviceId};
use rmqtt_codec::v5::{Connect, ConnectAck, Packet};
use tracing::Instrument;

pub(crate) use description::describe_mqtt;
pub(crate) use notice::NoticeAddress;
pub(super) use takeover::TakeoverRegistry;
pub(super) use wills::put_wills;

use super::core_connection::{ClientOrigin, CoreConnection, Failure, ProtocolOutput};
use super::pending_logins::PendingLogin;
use super::{DeviceServer, handshake};
use crate::core::{Command, CoreHandle, Lane, LoginOrder, RefusedAction, SessionCommand};
use crate::net::{AcceptedConnection, OpeningOrder, Pipe, PipeIo};
use crate::settings::{DeviceListener, IdentitySource};
use crate::{clock, telemetry};
use reason::MqttError;
use session::Session;
use topics::TopicMapper;
use websocket::WebSocketError;
use wire::PacketStream;

/// A bound on the time from a connection's opening to its login, in handshake timeouts. The proxy's header, TLS, CONNECT
/// and a takeover each have a timeout of their own.
const LOGIN_TIMEOUTS_MAX: u32 = 4;

/// The allowance for the parts of a PUBLISH other than its payload.
const PACKET_OVERHEAD_MAX: u32 = 64 << 10;

/// The reason a connection closed, other than the client's DISCONNECT.
#[derive(Debug, thiserror::Error)]
enum CloseReason {
    #[error("{0}")]
    Fault(#[from] MqttError),
    #[error("{0}")]
    Failure(Failure),
}

impl<T: Into<Failure>> From<T> for CloseReason {
    fn from(failure: T) -> Self {
        Self::Failure(failure.into())
    }
}

/// Serves a connection to the MQTT listener.
pub(super) async fn serve(
    server: Arc<DeviceServer>,
    listener: Arc<DeviceListener>,
    accepted: AcceptedConnection,
) {
    let Ok(core) = server.core.live_connection().await.map(Arc::new) else { return };
    let conn = ConnId(core.conn().0);
    let span = telemetry::device_connection(conn, accepted.peer);
    async {
        if let Some((pipe, origin, pending_login)) =
            handshake::accept(&server, conn, accepted, listener, Bytes::new()).await
        {
            let mut wire = PacketStream::new(pipe, server.write_stall);
            wire.is_proxied = server.distrusts_connection(origin.listener.behind_proxy);
            run_connection(&server, &core, wire, origin, pending_login).await;
        }
    }
    .instrument(span)
    .await;
}

/// Accepts a WebSocket request of the HTTP listener, and serves its connection once the response has been
/// sent.
pub(super) fn upgrade(
    server: Arc<DeviceServer>,
    origin: ClientOrigin,
    request: Request,
    is_proxied: bool,
) -> Result<Response, WebSocketError> {
    let response = websocket::accept(&request)?;
    // A proxy can send the request on a connection that it opened long before.
    let origin = ClientOrigin { opened: OpeningOrder::next(), ..origin };
    tokio::spawn(async move {
        let upgraded = hyper::upgrade::on(request).await;
        if let Ok(Ok(parts)) = upgraded.map(hyper::upgrade::Upgraded::downcast::<TokioIo<PipeIo>>) {
            let pipe = parts.io.into_inner().into_pipe(&parts.read_buf);
            drop(parts.read_buf);
            serve_upgraded(server, pipe, origin, is_proxied).await;
        }
    });
    Ok(response)
}

async fn serve_upgraded(server: Arc<DeviceServer>, pipe: Pipe, origin: ClientOrigin, is_proxied: bool) {
    let Ok(core) = server.core.live_connection().await.map(Arc::new) else { return };
    let conn = ConnId(core.conn().0);
    let (span, pending_login) = (
        telemetry::device_connection(conn, origin.address),
        server.traffic.pending_logins.register(conn, false),
    );
    let mut wire = PacketStream::new(pipe, server.write_stall).over_websocket();
    wire.is_proxied = server.distrusts_connection(is_proxied);
    run_connection(&server, &core, wire, origin, pending_login).instrument(span).await;
}

/// Responds to a client's CONNECT with "server unavailable". The caller must apply a timeout.
pub(crate) async fn refuse_unavailable(pipe: Pipe, reason: &str, write_stall: Duration) -> io::Result<()> {
    let mut wire = PacketStream::new(pipe, write_stall);
    let fault = loop {
        match wire.next_packet() {
            Ok(Some(_)) => break MqttError::new(reason::SERVER_UNAVAILABLE, reason),
            Ok(None) => _ = wire.read().await.map_err(io::Error::other)?,
            Err(fault) => break fault,
        }
    };
    wire.refuse(&fault, None);
    wire.flush().await?;
    wire.close(false).await;
    Ok(())
}

async fn run_connection(
    server: &DeviceServer,
    core: &Arc<CoreHandle>,
    mut wire: PacketStream,
    origin: ClientOrigin,
    pending_login: PendingLogin<'_>,
) {
    let _count_guard = server.count.register();
    let mut id = None;
    let outcome = async {
        // Boxed, so that an idle connection's task does not reserve space for the handshake.
        let connect = Box::pin(await_connect(server, &mut wire, pending_login)).await?;
        let device = identify(&origin, &connect)?;
        id = Some(device);
        let takeovers = &server.traffic.takeovers;
        let should_wait = !takeovers.contains(device.name())
            || Box::pin(credentials_are_valid(core, device, &origin, &connect)).await?;
        let (ticket, caught_up) = takeovers.register(device.name(), ConnId(core.conn().0), should_wait);
        // Limit the wait, because an earlier connection may be stuck writing to a broken link.
        let _ = Box::pin(tokio::time::timeout(server.handshake_timeout / 2, caught_up)).await;
        let (mut core_conn, has_will) =
            (CoreConnection::open(server, core).await?, connect.last_will.is_some());
        let run = async {
            let mut session = Box::pin(accept(&mut core_conn, &mut wire, device, origin, connect)).await?;
            session.run(&mut core_conn, &mut wire, &ticket).await
        };
        let outcome = tokio::select! {
            biased;
            () = core.wait_for_journal_failure() => Err(Failure::Recovery.into()),
            outcome = run => outcome,
        };
        let is_closed_by_client =
            matches!(outcome, Ok(()) | Err(CloseReason::Failure(Failure::Closed | Failure::Socket(_))));
        if is_closed_by_client && wire.rules_out_crash() {
            // The barrier shows whether the core has stopped.
            let _ =
                core_conn.send_session_command(SessionCommand::ClearFailures { device: device.name() }).await;
        }
        // The next connection must not overtake this one's last commands. If the core has stopped, none are
        // pending.
        let _ = core_conn.barrier().await;
        let reason = match &outcome {
            Ok(()) => DisconnectReason::Closed,
            Err(CloseReason::Failure(failure)) => failure.disconnect_reason(),
            Err(CloseReason::Fault(fault)) if fault.code == reason::KEEP_ALIVE_TIMEOUT => {
                DisconnectReason::Timeout
            }
            Err(CloseReason::Fault(_)) => DisconnectReason::Error,
        };
        core_conn.close(reason).await;
        if has_will {
            server.wills.notify_one();
        }
        outcome
    }
    .await;
    Box::pin(close_connection(core, wire, id, outcome)).await;
}

async fn await_connect(
    server: &DeviceServer,
    wire: &mut PacketStream,
    mut pending_login: PendingLogin<'_>,
) -> Result<Box<Connect>, CloseReason> {
    let deadline = Some(clock::instant() + server.handshake_timeout);
    loop {
        if let Some(Packet::Connect(connect)) = wire.next_packet()? {
            return Ok(connect);
        }
        tokio::select! {
            biased;
            () = server.quiesce.cancelled() => return Err(crate::core::Stopped.into()),
            () = pending_login.evicted() => return Err(Failure::Evicted.into()),
            () = clock::sleep_until(deadline) => {
                return Err(MqttError::new(reason::UNSPECIFIED, "timed out waiting for CONNECT").into());
            }
            read = wire.read() => read.map(drop)?,
        }
    }
}

/// Returns the device that a client claims to be.
fn identify(origin: &ClientOrigin, connect: &Connect) -> Result<DeviceId, MqttError> {
    match origin.listener.identity {
        IdentitySource::ClientId => DeviceId::new(&connect.client_id).map_err(|error| {
            MqttError::new(reason::CLIENT_ID_NOT_VALID, format!("invalid client id: {error}"))
        }),
        IdentitySource::UserName => {
            DeviceId::new(connect.username.as_deref().unwrap_or_default()).map_err(|error| {
                MqttError::new(
                    reason::BAD_PASSWORD,
                    format!("the user name must be the device's id: {error}"),
                )
            })
        }
        IdentitySource::Certificate => {
            let field = origin.listener.certificate_name;
            let ids = origin
                .certificate
                .iter()
                .flat_map(|certificate| handshake::certified_ids(certificate, field));
            // The client id can choose among several names. Otherwise the first one counts.
            ids.min_by_key(|id| id.as_str() != &*connect.client_id).ok_or_else(|| {
                MqttError::new(
                    reason::NOT_AUTHORIZED,
                    "the certificate names no device; see certificate_name",
                )
            })
        }
    }
}

/// Returns whether a login with these credentials would succeed, without attempting it.
async fn credentials_are_valid(
    core: &CoreHandle,
    id: DeviceId,
    origin: &ClientOrigin,
    connect: &Connect,
) -> Result<bool, Failure> {
    let hello = Hello { token: connect.password.clone().unwrap_or_default(), ..Hello::new(id.name()) };
    let caller = origin.caller(id)?;
    Ok(core.query(move |core| core.accepts_credentials(&hello, caller)).await?)
}

/// Logs the client in, and sends CONNACK once its session and will are durable.
async fn accept<'a>(
    core_conn: &mut CoreConnection<'a>,
    wire: &mut PacketStream,
    id: DeviceId,
    origin: ClientOrigin,
    mut connect: Box<Connect>,
) -> Result<Box<Session<'a>>, CloseReason> {
    let server = core_conn.server;
    if connect.auth_method.is_some() {
        let text = "enhanced authentication is not supported; send the token as the password";
        return Err(MqttError::new(reason::BAD_AUTHENTICATION_METHOD, text).into());
    }
    let mut join = SessionParams::default();
    // A client without an id cannot have session state.
    join.clean = connect.clean_start || connect.client_id.is_empty();
    join.expiry_s = connect.session_expiry_interval_secs;
    join.mqtt_level = wire.level();
    // The core applies the limit of a 3.1.1 client's class.
    let window = u32::from(connect.receive_max.map_or(u16::MAX, NonZeroU16::get));
    join.window = window.min(server.limits.window_messages_max);
    let mut will_fault = None;
    if let Some(will) = connect.last_will.take() {
        let rules =
            core_conn.core.query(move |core| core.placement.topic_rules(&id.name(), &core.stores)).await?;
        let will = wills::convert(&TopicMapper::new(id, rules, server.names.q_mgr), will)?;
        join.will = Some((will.put, will.delay_s));
        will_fault = will.fault;
    }
    let (token, caller) = (connect.password.as_deref().unwrap_or_default(), origin.caller(id)?);
    let order =
        LoginOrder { opened: origin.opened, delay_max: server.handshake_timeout * LOGIN_TIMEOUTS_MAX };
    let (joined, rules, after_durable) = core_conn.open_session(id, token, caller, join, Some(order)).await?;
    if let Some(fault) = will_fault {
        let detail = format!("{fault}; the will becomes a dead letter if the connection is lost");
        let refused = SessionCommand::Refused { device: id.name(), action: RefusedAction::Will, detail };
        core_conn.send_session_command(refused).await?;
    }
    if joined.owes_wills {
        wills::put_pending_wills(core_conn.core, server, id.name()).await?;
    }

    wire.limit_tls_records(rules.tls_record_bytes_max);
    let topics = TopicMapper::new(id, rules, server.names.q_mgr);
    // The packet has a topic and properties too. A payload that exceeds a lower limit is refused like any other put.
    let bytes_max = match core_conn.put_bytes_max {
        limit if limit == server.limits.frame_bytes_max => limit,
        limit => server.limits.frame_bytes_max.max(limit + PACKET_OVERHEAD_MAX),
    };
    let credit = u16::try_from(server.limits.put_credit).ok().and_then(NonZeroU16::new);
    wire.accept(
        bytes_max as usize,
        ConnectAck {
            session_present: joined.resumed,
            assigned_client_id: connect.client_id.is_empty().then(|| id.as_str().into()),
            receive_max: credit.unwrap_or(NonZeroU16::MIN),
            max_packet_size: Some(bytes_max),
            subscription_identifiers_available: false,
            shared_subscription_available: false,
            response_info: connect.request_response_info.then(|| topics.inbox().into()),
            ..ConnectAck::default()
        },
    )?;
    // A client cannot read a part of a TLS record or WebSocket frame, so on a slow link it would get a shared
    // CONNACK too late.
    let with_window = joined.has_waiting && wire.is_plain_tcp();
    let repeats_release = joined.slots.iter().any(|(slot, _)| slot.received);
    let mut session = Box::new(Session::new(core_conn, topics, joined, &connect, wire));
    if repeats_release
        && wire.is_proxied
        && core_conn.core.query(move |core| core.has_suspect(&id.name())).await?
    {
        wire.probe_link();
    }
    session.start(core_conn, wire, after_durable, with_window).await?;
    Ok(session)
}

/// Reports the reason for closing to the client, the log and `devices show`, and closes the connection.
async fn close_connection(
    core: &CoreHandle,
    mut wire: PacketStream,
    id: Option<DeviceId>,
    outcome: Result<(), CloseReason>,
) {
    let (device, has_disconnect) = (id.as_ref().map(DeviceId::as_str), outcome.is_ok());
    match outcome {
        Ok(()) => tracing::debug!("ended"),
        Err(CloseReason::Failure(Failure::Stopped(_) | Failure::Closed)) => {
            wire.record_if_empty_connection();
            tracing::debug!("ended");
        }
        // Close at once and log at debug level, because the descriptor is needed now and there may be
        // thousands of evictions.
        Err(CloseReason::Failure(detail @ Failure::Evicted)) => {
            return tracing::debug!(why = %detail, "connection closed");
        }
        // A proxy's health checks end with a reset.
        Err(CloseReason::Failure(detail @ Failure::Socket(_))) if id.is_none() => {
            return tracing::debug!(why = %detail, "connection closed");
        }
        Err(_) if wire.client_attempted_tls() => {
            tracing::info!("refused: the caller uses TLS, but the listener lacks tls = true");
        }
        Err(CloseReason::Failure(Failure::Refused(refusal))) => {
            tracing::info!(device, why = refusal.text, "connection closed");
            // The other gateway's MQTT port is not known, so the server reference is only its host.
            let host = refusal.moved_to.as_deref().and_then(|address| Some(address.rsplit_once(':')?.0));
            wire.refuse(
                &MqttError::new(reason::from_error_code(refusal.code, wire.is_accepted()), &*refusal.text),
                host,
            );
        }
        Err(CloseReason::Failure(detail)) => {
            return tracing::info!(device, why = %detail, "connection closed");
        }
        Err(CloseReason::Fault(fault)) => {
            tracing::info!(device, why = fault.text, "connection closed");
            wire.refuse(&fault, None);
            // A device that has lost its link is merely offline.
            if let Some(id) = id.filter(|_| wire.is_accepted() && fault.code != reason::KEEP_ALIVE_TIMEOUT) {
                let action = match fault.code {
                    reason::SERVER_BUSY => RefusedAction::Publication,
                    _ => RefusedAction::MqttConnection,
                };
                let refused = SessionCommand::Refused { device: id.name(), action, detail: fault.text };
                // Ignore the error: if the core has stopped, the refusal cannot be recorded.
                let _ = core.send(Lane::Control, Command::Session(refused)).await;
            }
        }
    }
    if wire.flush().await.is_ok() {
        wire.close(has_disconnect).await;
    }
}
