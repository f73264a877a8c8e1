//! Outbound channels, which this end starts by connecting to the partner and negotiating.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use mq_channel::message::{
    ChannelCaller, HandshakeOutcome, LastBatch, SecurityExitInput, SendingEnd, SendingEvent,
};
use mq_client::TlsOptions;
use mq_wire::{ChannelName, QMgrName};
use mqe_exits::channel::ChannelContext;
use mqsc::{Attribute, Attributes, ObjectKind};
use qmgr::{ChannelEndReason, ChannelInstanceId};

use super::error::{ChannelError, ConnectError};
use super::link::Link;
use super::{Channel, ChannelServer, address};
use crate::clock;
use crate::core::{ChannelCommand, Command, DisconnectGuard};
use crate::net;

/// Starts a channel, and runs it until it stops.
pub(super) async fn start(
    server: Arc<ChannelServer>,
    run: ChannelInstanceId,
    kind: ObjectKind,
    name: ChannelName,
    attributes: Box<Attributes>,
) {
    let Ok(core) = server.core.live_connection().await else { return };
    let core = Arc::new(core);
    let on_abort = ChannelCommand::Ended { run, ending: ChannelEndReason::Failed { in_doubt: true } };
    let disconnect_guard = DisconnectGuard::new(Arc::clone(&core), Command::MessageChannel(on_abort));
    let (stop_tokens, count_guard) = (server.register(run), server.count.register());
    let channel = Channel {
        server: &server,
        core: &core,
        run,
        name,
        attributes: &attributes,
        stop_tokens: &stop_tokens,
    };
    tracing::info!("AMQ9002: the channel is starting");
    let outcome = tokio::select! {
        biased;
        () = core.wait_for_journal_failure() => Err(ChannelError::Core { with_in_doubt: true }),
        outcome = connect_and_run(&channel, kind) => outcome,
    };
    channel.finish(outcome).await;
    disconnect_guard.disarm();
    drop(count_guard);
}

async fn connect_and_run(channel: &Channel<'_>, kind: ObjectKind) -> Result<(), ChannelError> {
    let Channel { server, run, name, attributes, .. } = *channel;
    super::call_core(channel.core, |reply| ChannelCommand::Open { run, responder: reply })
        .await?
        .map_err(ChannelError::from_queue_reason)?;
    let dialler =
        Dialler { server, name, attributes, sends: kind != ObjectKind::Requester, channel: Some(channel) };
    let agreed = tokio::select! {
        biased;
        () = channel.stop_tokens.immediate.cancelled() => return Err(ChannelError::Stopped { with_in_doubt: false }),
        () = channel.stop_tokens.quiesce.cancelled() => return Err(ChannelError::Stopped { with_in_doubt: false }),
        agreed = dialler.connect() => agreed,
    };
    match agreed? {
        (link, HandshakeOutcome::Opened(opened)) => channel.transfer(opened, link).await,
        (link, HandshakeOutcome::CallsBack | HandshakeOutcome::Goes(_)) => {
            link.close().await;
            Err(ChannelError::CallbackExpected)
        }
    }
}

/// Connects to the addresses in a channel's CONNAME.
struct Dialler<'a> {
    server: &'a ChannelServer,
    name: ChannelName,
    attributes: &'a Attributes,
    sends: bool,
    /// The running channel, whose status shows the address being tried. `None` for a ping or an in-doubt
    /// query.
    channel: Option<&'a Channel<'a>>,
}

impl Dialler<'_> {
    /// Tries each address of each host in CONNAME until one completes the handshake.
    async fn connect(&self) -> Result<(Link, HandshakeOutcome), ChannelError> {
        let conname = self.attributes.text(Attribute::CONNAME).unwrap_or_default();
        let addresses = address::parse_conname(conname)?;
        let (mut unreachable, mut failed) = (Vec::new(), Vec::new());
        for address in &addresses {
            let resolved =
                self.with_timeout(tokio::net::lookup_host((address.host.as_str(), address.port))).await;
            let partners: Vec<_> = resolved.map(Iterator::collect).unwrap_or_else(|detail| {
                unreachable.push((address.clone(), detail));
                Vec::new()
            });
            for partner in partners {
                match self.connect_to(address, partner).await {
                    Ok(reached) => return Ok(reached),
                    Err(error @ ChannelError::Core { .. }) => return Err(error),
                    Err(ChannelError::NoAddress(detail)) => unreachable.push((address.clone(), detail)),
                    Err(error) => failed.push((address, error)),
                }
            }
        }
        // A partner that closed a requester's connection may still call back.
        if let Some(at) = failed.iter().position(|(_, error)| matches!(error, ChannelError::CallbackExpected))
        {
            return Err(failed.swap_remove(at).1);
        }
        if failed.len() == 1 {
            return Err(failed.remove(0).1);
        }
        for (address, error) in failed {
            unreachable.push((address.clone(), ConnectError::Handshake(Box::new(error))));
        }
        Err(ConnectError::AllFailed(unreachable).into())
    }

    /// Connects to one address, starts the exits and negotiates.
    async fn connect_to(
        &self,
        address: &address::Address,
        partner: SocketAddr,
    ) -> Result<(Link, HandshakeOutcome), ChannelError> {
        let Self { server, name, attributes, channel, .. } = *self;
        let local = attributes.text(Attribute::LOCLADDR).unwrap_or_default();
        let locals = address::parse_locladdr(local, partner.ip())?;
        let tls = self.tls_options()?;
        let mut pipe = self.with_timeout(net::dial(partner, &locals)).await?;
        if let Some(tls) = tls {
            let handshake =
                pipe.start_tls(|socket| tls.handshake(socket, &address.host, name, server.handshake_timeout));
            pipe = Box::pin(handshake).await.map_err(|error| ChannelError::Tls(error.to_string()))?;
        }
        let mut link = Link::new(pipe, server.write_stall);
        let context = ChannelContext { name, partner: QMgrName::BLANK, address: partner.ip(), calls: true };
        link.start_exits(server, context, attributes).await?;
        if let Some(channel) = channel {
            let (connection, tls) = (address.to_string(), link.pipe.tls_session());
            channel.notify_core(ChannelCommand::Binding { run: channel.run, connection, tls }).await?;
        }
        let call = negotiate(self, &mut link).await?;
        server.core.confirm_lease().await?;
        Ok((link, call))
    }

    fn tls_options(&self) -> Result<Option<TlsOptions>, ChannelError> {
        let Some((cipher, peer_name)) = qmgr::tls_of_channel(self.attributes)? else { return Ok(None) };
        let connector =
            self.server.certificates.outbound().map_err(|error| ChannelError::Tls(error.to_string()))?;
        let mut options = TlsOptions::new(connector);
        (options.cipher, options.peer_name, options.sni) = (cipher, peer_name, self.server.sni);
        Ok(Some(options))
    }

    async fn with_timeout<T>(&self, step: impl Future<Output = io::Result<T>>) -> Result<T, ConnectError> {
        let limit = self.server.handshake_timeout;
        Ok(tokio::time::timeout(limit, step).await.map_err(|_| ConnectError::Timeout(limit))??)
    }
}

/// Negotiates until both ends agree, or the partner announces that it will call back.
async fn negotiate(dialler: &Dialler<'_>, link: &mut Link) -> Result<HandshakeOutcome, ChannelError> {
    let Dialler { server, name, attributes, sends, .. } = *dialler;
    let mut caller =
        ChannelCaller::new(server.terms(name, attributes), sends, clock::instant(), server.handshake_timeout);
    loop {
        link.flush(|| caller.poll_output()).await?;
        caller = match caller.outcome() {
            HandshakeOutcome::Goes(in_progress) => in_progress,
            HandshakeOutcome::Opened(opened) => {
                link.exits.set_partner(opened.terms().partner.qmgr_name).await?;
                link.exits.security_end().await?;
                return Ok(HandshakeOutcome::Opened(opened));
            }
            HandshakeOutcome::CallsBack => return Ok(HandshakeOutcome::CallsBack),
        };
        if let Err(error) = handle_input(&mut caller, link).await {
            if let Some(code) = error.status() {
                caller.refuse(clock::instant(), code);
            }
            // Try to send any pending error status.
            let _ = link.flush(|| caller.poll_output()).await;
            return Err(error);
        }
    }
}

/// Waits for input from the partner, and passes security messages to the security exit.
async fn handle_input(caller: &mut ChannelCaller, link: &mut Link) -> Result<(), ChannelError> {
    tokio::select! {
        read = link.read() => match read? {
            Some(bytes) => caller.handle_bytes(clock::instant(), &bytes)?,
            None => {
                caller.handle_end_of_stream()?;
                // A sender that will call back may simply disconnect. Any other server may do the same, so
                // the remaining addresses are still tried.
                return Err(ChannelError::CallbackExpected);
            }
        },
        () = clock::sleep_until(caller.poll_timeout()) => caller.handle_timeout(clock::instant())?,
    }
    let reply = match caller.poll_security() {
        Some(SecurityExitInput::Begin(partner)) => {
            link.exits.set_partner(partner).await?;
            link.exits.security_begin().await?
        }
        Some(SecurityExitInput::Message(message)) => link.exits.security_message(message).await?,
        None => return Ok(()),
    };
    caller.security_reply(clock::instant(), &reply.unwrap_or_default());
    Ok(())
}

/// Queries the partner for the outcome of a batch, without resolving it. Returns the partner's name, and
/// whether it committed the batch.
pub(super) async fn query_batch(
    server: &ChannelServer,
    name: ChannelName,
    attributes: &Attributes,
    batch: LastBatch,
) -> Result<(QMgrName, bool), ChannelError> {
    let resolve = |end: &mut SendingEnd| end.resolve(clock::instant(), batch);
    let (partner, event) = request_once(server, name, attributes, resolve).await?;
    Ok((partner, event == SendingEvent::Resolved { committed: true }))
}

/// Implements PING CHANNEL: sends data to the partner and waits for the echo.
pub(super) async fn ping(
    server: &ChannelServer,
    name: ChannelName,
    attributes: &Attributes,
    bytes: usize,
) -> Result<(), ChannelError> {
    let ping = |end: &mut SendingEnd| end.ping(clock::instant(), Bytes::from(vec![b'.'; bytes]));
    request_once(server, name, attributes, ping).await.map(drop)
}

/// Connects to the partner for a single request and its response.
async fn request_once(
    server: &ChannelServer,
    name: ChannelName,
    attributes: &Attributes,
    send_request: impl FnOnce(&mut SendingEnd),
) -> Result<(QMgrName, SendingEvent), ChannelError> {
    let dialler = Dialler { server, name, attributes, sends: true, channel: None };
    let (mut link, HandshakeOutcome::Opened(mut opened)) = dialler.connect().await? else {
        return Err(ChannelError::CallbackExpected);
    };
    let partner = opened.terms().partner.qmgr_name;
    link.open(&mut opened);
    let mut end = SendingEnd::new(opened).ok_or(ChannelError::CallbackExpected)?;
    send_request(&mut end);
    let reply = loop {
        // Skip a close request, because it is not the response.
        if let Some(reply) =
            std::iter::from_fn(|| end.poll_event()).find(|event| *event != SendingEvent::CloseWanted)
        {
            break reply;
        }
        link.flush(|| end.poll_output()).await?;
        tokio::select! {
            read = link.read() => match read? {
                Some(bytes) => end.handle_bytes(clock::instant(), &link.run_receive_exits(bytes).await?)?,
                None => end.handle_end_of_stream()?,
            },
            () = clock::sleep_until(end.poll_timeout()) => end.handle_timeout(clock::instant())?,
        }
    };
    end.close(clock::instant());
    link.flush(|| end.poll_output()).await?;
    link.close().await;
    Ok((partner, reply))
}
