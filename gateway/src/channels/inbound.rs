//! Inbound channels, which the partner starts. The definition is looked up or auto-defined, and the security
//! exit runs, before the queue manager admits the channel.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use mq_channel::message::{ChannelResponder, ChannelStartRequest};
use mq_wire::ChannelName;
use mqe_exits::channel::ChannelContext;
use mqsc::{Attributes, ObjectKind};
use qmgr::{
    ChannelEndReason, ChannelInstanceId, PartnerConnectError, PartnerConnectOutcome, PartnerConnectRequest,
    RequestedChannel,
};
use tracing::Instrument;

use super::error::ChannelError;
use super::link::Link;
use super::{Channel, ChannelServer, call_core};
use crate::clock;
use crate::core::{ChannelCommand, Command, CoreHandle, DisconnectGuard};
use crate::net::Pipe;

/// Serves an inbound channel until it stops. `first` is the input already read from its socket.
pub(crate) async fn serve(server: &ChannelServer, pipe: Pipe, peer: SocketAddr, exposed: bool, first: Bytes) {
    let Ok(core) = server.core.live_connection().await else { return };
    let core = Arc::new(core);
    let (state_machine, link) = (
        ChannelResponder::new(clock::instant(), server.handshake_timeout),
        Link::new(pipe, server.write_stall),
    );
    let mut responder = Responder { server, core: Arc::clone(&core), peer, exposed, state_machine, link };
    let span = tracing::info_span!("channel", name = tracing::field::Empty);
    async {
        let admitted = tokio::select! {
            biased;
            () = server.stop.cancelled() => return,
            () = core.wait_for_journal_failure() => return,
            admitted = responder.admit(&first) => admitted,
        };
        match admitted {
            Ok(Some(admitted)) => return responder.run(admitted).await,
            Ok(None) => {}
            Err(error) => match error.status() {
                Some(code) => {
                    tracing::warn!("{error}");
                    responder.state_machine.refuse(clock::instant(), code);
                }
                None => tracing::info!("{error}"),
            },
        }
        responder.close().await;
    }
    .instrument(span)
    .await;
}

/// The responding end of a channel, until negotiation completes.
struct Responder<'a> {
    server: &'a ChannelServer,
    core: Arc<CoreHandle>,
    peer: SocketAddr,
    /// Whether other hosts can reach the listener.
    exposed: bool,
    state_machine: ChannelResponder,
    link: Link,
}

/// A channel that the queue manager has accepted.
struct AcceptedChannel {
    run: ChannelInstanceId,
    name: ChannelName,
    attributes: Box<Attributes>,
}

impl Responder<'_> {
    /// Reads the partner's initial data, and accepts or refuses the channel. Returns `None` if the partner
    /// will be called back.
    async fn admit(&mut self, first: &[u8]) -> Result<Option<AcceptedChannel>, ChannelError> {
        self.state_machine.handle_bytes(clock::instant(), first)?;
        let ChannelStartRequest { channel: name, partner, requests, wrap, secures } =
            self.drive_until(|machine| machine.call()).await?;
        tracing::Span::current().record("name", tracing::field::display(name));
        self.server.check_encrypted(&self.link.pipe)?;
        let (partner, address) = (partner.qmgr_name, self.peer.ip());
        let context = ChannelContext { name, partner, address, calls: false };
        let mut call = PartnerConnectRequest {
            channel: name,
            partner,
            connection: address.to_string(),
            exposed: self.exposed,
            requests,
            wrap,
            exit_user: None,
        };
        let (kind, attributes) = self.resolve_definition(&call, &context).await?;
        let tls = self.link.pipe.tls_session();
        qmgr::check_tls(&attributes, tls.as_deref())?;
        // A sender channel's exits run only when it calls back.
        if kind != ObjectKind::Sender {
            self.link.start_exits(self.server, context, &attributes).await?;
            if secures {
                self.state_machine.accept(clock::instant(), self.server.terms(name, &attributes))?;
                self.exchange_security().await?;
            }
            call.exit_user = self.link.exits.security_end().await?;
        }
        match call_core(&self.core, |reply| ChannelCommand::Accept {
            call: Box::new(call),
            tls,
            responder: reply,
        })
        .await?
        {
            PartnerConnectOutcome::Accepted { run, attributes, .. } => {
                Ok(Some(AcceptedChannel { run, name, attributes }))
            }
            PartnerConnectOutcome::CallsBack => {
                tracing::info!(%partner, "the partner requested messages; calling it back");
                self.state_machine.call_back(clock::instant());
                Ok(None)
            }
            PartnerConnectOutcome::Refused(refusal) => Err(refusal.into()),
        }
    }

    async fn resolve_definition(
        &self,
        call: &PartnerConnectRequest,
        context: &ChannelContext,
    ) -> Result<(ObjectKind, Attributes), ChannelError> {
        loop {
            let tls = self.link.pipe.tls_session();
            match call_core(&self.core, |reply| ChannelCommand::LookUp {
                call: Box::new(call.clone()),
                tls,
                responder: reply,
            })
            .await??
            {
                RequestedChannel::Defined(kind, attributes) => return Ok((kind, attributes)),
                RequestedChannel::Automatic(definition) => {
                    if !self.server.define(&self.core, context, definition).await? {
                        return Err(PartnerConnectError::Unknown.into());
                    }
                }
            }
        }
    }

    /// Exchanges security messages until the local security exit has no reply.
    async fn exchange_security(&mut self) -> Result<(), ChannelError> {
        loop {
            let message = self.drive_until(ChannelResponder::poll_security).await?;
            let Some(reply) = self.link.exits.security_message(message).await? else { return Ok(()) };
            self.state_machine.security_reply(clock::instant(), &reply);
        }
    }

    /// Confirms the channel to the partner, and runs it.
    async fn run(mut self, AcceptedChannel { run, name, attributes }: AcceptedChannel) {
        let (server, core) = (self.server, Arc::clone(&self.core));
        let on_abort = ChannelCommand::Ended { run, ending: ChannelEndReason::Failed { in_doubt: true } };
        let disconnect_guard = DisconnectGuard::new(Arc::clone(&core), Command::MessageChannel(on_abort));
        let stop_tokens = server.register(run);
        let channel =
            Channel { server, core: &core, run, name, attributes: &attributes, stop_tokens: &stop_tokens };
        let work = async {
            let agreed = stop_tokens.immediate.run_until_cancelled(self.negotiate(&channel)).await;
            if let Err(error) = agreed.unwrap_or(Err(ChannelError::Stopped { with_in_doubt: false })) {
                self.close().await;
                return Err(error);
            }
            match self.state_machine.opened() {
                Some(opened) => channel.transfer(opened, self.link).await,
                None => Ok(()),
            }
        };
        let outcome = tokio::select! {
            biased;
            () = core.wait_for_journal_failure() => Err(ChannelError::Core { with_in_doubt: true }),
            outcome = work => outcome,
        };
        channel.finish(outcome).await;
        disconnect_guard.disarm();
    }

    async fn negotiate(&mut self, channel: &Channel<'_>) -> Result<(), ChannelError> {
        let now = clock::instant();
        // If the partner has a security exit, the terms were already agreed before the security exchange.
        match self.state_machine.call() {
            Some(_) => self.state_machine.accept(now, self.server.terms(channel.name, channel.attributes))?,
            None => self.state_machine.secured(now),
        }
        self.drive_until(|machine| machine.is_agreed().then_some(())).await
    }

    /// Drives the state machine until `poll` returns a value.
    async fn drive_until<T>(
        &mut self,
        poll: impl Fn(&mut ChannelResponder) -> Option<T>,
    ) -> Result<T, ChannelError> {
        let Self { state_machine, link, .. } = self;
        loop {
            link.flush(|| state_machine.poll_output()).await?;
            if let Some(found) = poll(state_machine) {
                return Ok(found);
            }
            tokio::select! {
                read = link.read() => match read? {
                    Some(bytes) => state_machine.handle_bytes(clock::instant(), &bytes)?,
                    None => state_machine.handle_end_of_stream()?,
                },
                () = clock::sleep_until(state_machine.poll_timeout()) => state_machine.handle_timeout(clock::instant())?,
            }
        }
    }

    /// Tries to send any pending output, and closes the connection.
    async fn close(mut self) {
        let _ = self.link.flush(|| self.state_machine.poll_output()).await;
        self.link.close().await;
    }
}
