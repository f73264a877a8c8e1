//! Inbound channels, which the partner starts. The definition is looked up or auto-defined, and the security
//! exit runs, before the queue manager admits the channel.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use mq_channel::message::{ChannelCall, ChannelResponder};
use mq_wire::ChannelName;
use mqe_exits::channel::ChannelContext;
use mqsc::{Attributes, ObjectKind};
use qmgr::{CallOutcome, CallRefusal, CalledChannel, ChannelEnding, ChannelRun, PartnerCall};
use tracing::Instrument;

use super::error::ChannelError;
use super::link::Link;
use super::{Channel, ChannelServer, ask_core};
use crate::clock;
use crate::core::{ChannelCommand, Command, CoreHandle, DisconnectGuard};
use crate::net::Pipe;

/// Serves an inbound channel until it stops. `first` is the input already read from its socket.
pub(crate) async fn serve(server: &ChannelServer, pipe: Pipe, peer: SocketAddr, exposed: bool, first: Bytes) {
    let Ok(core) = server.core.live_connection().await else { return };
    let core = Arc::new(core);
    let (machine, link) = (
        ChannelResponder::new(clock::now().instant, server.handshake_timeout),
        Link::new(pipe, server.write_stall),
    );
    let mut responder = Responder { server, core: Arc::clone(&core), peer, exposed, machine, link };
    let span = tracing::info_span!("channel", name = tracing::field::Empty);
    async {
        let admitted = tokio::select! {
            biased;
            () = server.stop.cancelled() => return,
            () = core.ended() => return,
            admitted = responder.admit(&first) => admitted,
        };
        match admitted {
            Ok(Some(admitted)) => return responder.run(admitted).await,
            Ok(None) => {}
            Err(error) => match error.status() {
                Some(code) => {
                    tracing::warn!("{error}");
                    responder.machine.refuse(clock::now().instant, code);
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
    machine: ChannelResponder,
    link: Link,
}

/// A channel that the queue manager has accepted.
struct Admitted {
    run: ChannelRun,
    name: ChannelName,
    attributes: Box<Attributes>,
}

impl Responder<'_> {
    /// Reads the partner's initial data, and accepts or refuses the channel. Returns `None` if the partner
    /// will be called back.
    async fn admit(&mut self, first: &[u8]) -> Result<Option<Admitted>, ChannelError> {
        self.machine.handle_bytes(clock::now().instant, first)?;
        let ChannelCall { channel: name, partner, requests, wrap, secures } =
            self.drive_until(|machine| machine.call()).await?;
        tracing::Span::current().record("name", tracing::field::display(name));
        self.server.check_encrypted(&self.link.pipe)?;
        let (partner, address) = (partner.qmgr_name, self.peer.ip());
        let context = ChannelContext { name, partner, address, calls: false };
        let mut call = PartnerCall {
            channel: name,
            partner,
            connection: address.to_string(),
            exposed: self.exposed,
            requests,
            wrap,
            exit_user: None,
        };
        let (kind, attributes) = self.definition(&call, &context).await?;
        let tls = self.link.pipe.tls_session();
        qmgr::check_tls(&attributes, tls.as_deref())?;
        // A sender channel's exits run only when it calls back.
        if kind != ObjectKind::Sender {
            self.link.start_exits(self.server, context, &attributes).await?;
            if secures {
                self.machine.accept(clock::now().instant, self.server.terms(name, &attributes))?;
                self.exchange_security().await?;
            }
            call.exit_user = self.link.exits.security_end().await?;
        }
        match ask_core(&self.core, |reply| ChannelCommand::Accept {
            call: Box::new(call),
            tls,
            responder: reply,
        })
        .await?
        {
            CallOutcome::Accepted { run, attributes, .. } => Ok(Some(Admitted { run, name, attributes })),
            CallOutcome::CallsBack => {
                tracing::info!(%partner, "the partner requested messages; calling it back");
                self.machine.call_back(clock::now().instant);
                Ok(None)
            }
            CallOutcome::Refused(refusal) => Err(refusal.into()),
        }
    }

    async fn definition(
        &self,
        call: &PartnerCall,
        context: &ChannelContext,
    ) -> Result<(ObjectKind, Attributes), ChannelError> {
        loop {
            let tls = self.link.pipe.tls_session();
            match ask_core(&self.core, |reply| ChannelCommand::LookUp {
                call: Box::new(call.clone()),
                tls,
                responder: reply,
            })
            .await??
            {
                CalledChannel::Defined(kind, attributes) => return Ok((kind, attributes)),
                CalledChannel::Automatic(definition) => {
                    if !self.server.define(&self.core, context, definition).await? {
                        return Err(CallRefusal::Unknown.into());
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
            self.machine.security_reply(clock::now().instant, &reply);
        }
    }

    /// Confirms the channel to the partner, and runs it.
    async fn run(mut self, Admitted { run, name, attributes }: Admitted) {
        let (server, core) = (self.server, Arc::clone(&self.core));
        let on_abort = ChannelCommand::Ended { run, ending: ChannelEnding::Failed { in_doubt: true } };
        let disconnect_guard = DisconnectGuard::new(Arc::clone(&core), Command::MessageChannel(on_abort));
        let stop_tokens = server.register(run);
        let channel =
            Channel { server, core: &core, run, name, attributes: &attributes, stop_tokens: &stop_tokens };
        let work = async {
            let agreed = stop_tokens.immediate.run_until_cancelled(self.negotiate(&channel)).await;
            if let Err(error) = agreed.unwrap_or(Err(ChannelError::Stopped { in_doubt: false })) {
                self.close().await;
                return Err(error);
            }
            match self.machine.opened() {
                Some(opened) => channel.transfer(opened, self.link).await,
                None => Ok(()),
            }
        };
        let outcome = tokio::select! {
            biased;
            () = core.ended() => Err(ChannelError::Core { in_doubt: true }),
            outcome = work => outcome,
        };
        channel.finish(outcome).await;
        disconnect_guard.disarm();
    }

    async fn negotiate(&mut self, channel: &Channel<'_>) -> Result<(), ChannelError> {
        let now = clock::now().instant;
        // If the partner has a security exit, the terms were already agreed before the security exchange.
        match self.machine.call() {
            Some(_) => self.machine.accept(now, self.server.terms(channel.name, channel.attributes))?,
            None => self.machine.secured(now),
        }
        self.drive_until(|machine| machine.is_agreed().then_some(())).await
    }

    /// Drives the state machine until `poll` returns a value.
    async fn drive_until<T>(
        &mut self,
        poll: impl Fn(&mut ChannelResponder) -> Option<T>,
    ) -> Result<T, ChannelError> {
        let Self { machine, link, .. } = self;
        loop {
            link.flush(|| machine.poll_output()).await?;
            if let Some(found) = poll(machine) {
                return Ok(found);
            }
            tokio::select! {
                read = link.read() => match read? {
                    Some(bytes) => machine.handle_bytes(clock::now().instant, &bytes)?,
                    None => machine.handle_end_of_stream()?,
                },
                () = clock::sleep_until(machine.poll_timeout()) => machine.handle_timeout(clock::now().instant)?,
            }
        }
    }

    /// Tries to send any pending output, and closes the connection.
    async fn close(mut self) {
        let _ = self.link.flush(|| self.machine.poll_output()).await;
        self.link.close().await;
    }
}
