//! The sending end of a channel: sends batches from the transmission queue to the partner.
//!
//! ```text
//!             messages                    no more, or full              committed
//!   Next ───────────────> Next (filling) ─────────────────> confirming ─────────────> Next
//! ```
//!
//! The task waits either for the next messages or for the partner's response to a batch, never for both. To
//! stop waiting for messages, it cancels the pending request and still awaits the response, so that no
//! messages from the core are dropped.

use std::time::{Duration, Instant};

use mq_channel::message::{OpenChannel, SendingEnd, SendingEvent, next_sequence};
use mq_wire::Reason;
use mqsc::Attribute;
use qmgr::ResyncInfo;
use store::Position;
use tokio::sync::oneshot;

use super::error::ChannelError;
use super::link::Link;
use super::{Channel, call_core, outgoing};
use crate::clock;
use crate::core::{ChannelCommand, Command, Lane, LockedBody, NextMessages};

/// The number of bytes buffered in the state machine above which they are written.
const UNSENT_BYTES_MAX: usize = 256 * 1024;

type NextResult = Result<Option<NextMessages>, Reason>;

/// Sends messages until the channel stops.
pub(super) async fn send(
    channel: &Channel<'_>,
    opened: OpenChannel,
    sync_state: ResyncInfo,
    link: &mut Link,
) -> Result<(), ChannelError> {
    let Some(protocol) = SendingEnd::new(opened) else { return Ok(()) };
    let number = |attribute| {
        channel
            .attributes
            .int(attribute)
            .and_then(|value| u64::try_from(value).ok())
            .filter(|value| *value > 0)
    };
    let mut sending = ChannelSender {
        channel,
        link,
        protocol,
        batch_interval: number(Attribute::BATCHINT).map(Duration::from_millis).unwrap_or_default(),
        batch_heartbeat: number(Attribute::BATCHHB).map(Duration::from_millis),
        idle_max: number(Attribute::DISCINT).map(Duration::from_secs),
        next: None,
        is_next_cancelled: false,
        batch: None,
        commit_unreported: false,
        closing: None,
        idle_since: clock::instant(),
        is_finished: false,
    };
    let outcome = channel.stop_tokens.immediate.run_until_cancelled(async {
        let outcome = sending.run(sync_state).await;
        if let Err(error @ (ChannelError::Protocol { .. } | ChannelError::Exit { .. })) = &outcome {
            if let Some(code) = error.status() {
                sending.protocol.refuse(clock::instant(), code);
            }
            // Ignore a failure to send the status, because the original error is more informative.
            let _ = sending.flush().await;
        }
        outcome
    });
    let outcome = outcome.await.unwrap_or(Err(ChannelError::Stopped { with_in_doubt: false }));
    let in_doubt = sending.commit_unreported || sending.protocol.is_in_doubt();
    outcome.map_err(|error| error.with_in_doubt(in_doubt))
}

struct ChannelSender<'a> {
    channel: &'a Channel<'a>,
    link: &'a mut Link,
    protocol: SendingEnd,
    /// BATCHINT: how long a batch stays open for more messages.
    batch_interval: Duration,
    /// BATCHHB: the silence after which the partner must respond to a heartbeat before confirmation is
    /// requested.
    batch_heartbeat: Option<Duration>,
    /// DISCINT: the idle time after which the channel closes.
    idle_max: Option<Duration>,
    /// The pending request for the next messages.
    next: Option<oneshot::Receiver<NextResult>>,
    /// Whether the pending request has been cancelled.
    is_next_cancelled: bool,
    batch: Option<OpenBatch>,
    /// Whether the partner has committed a batch that has not been reported to the core yet.
    commit_unreported: bool,
    closing: Option<CloseReason>,
    idle_since: Instant,
    is_finished: bool,
}

/// A batch that is being filled. Its confirmation has not been requested yet.
#[derive(Debug, Clone, Copy)]
struct OpenBatch {
    since: Instant,
    /// The journal position that must be durable before confirmation is requested.
    after_durable: Position,
}

/// The reason the channel will close between batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CloseReason {
    /// No message arrived within DISCINT.
    Idle,
    Stopped,
    ClosedByPartner,
}

impl ChannelSender<'_> {
    async fn run(&mut self, sync_state: ResyncInfo) -> Result<(), ChannelError> {
        let now = clock::instant();
        match sync_state.doubt {
            Some(in_doubt) => {
                tracing::info!(luwid = %in_doubt.luwid, "batch in doubt; querying the partner for its outcome");
                self.protocol.resolve(now, in_doubt);
            }
            None => self.begin(sync_state).await?,
        }
        let mut alarm = clock::DeadlineTimer::new();
        while !self.is_finished {
            self.flush().await?;
            while let Some(event) = self.protocol.poll_event() {
                self.handle_event(event, sync_state).await?;
                self.flush().await?;
            }
            if self.is_finished {
                break;
            }
            let timeout = self.next_timeout();
            let stop_tokens = self.channel.stop_tokens;
            tokio::select! {
                biased;
                () = stop_tokens.quiesce.cancelled(), if self.closing.is_none() => self.begin_close(CloseReason::Stopped).await?,
                result = wait_for_next(&mut self.next), if self.next.is_some() => self.handle_next(result).await?,
                read = self.link.read() => match read? {
                    Some(bytes) => self.protocol.handle_bytes(clock::instant(), &self.link.run_receive_exits(bytes).await?)?,
                    None => self.protocol.handle_end_of_stream()?,
                },
                () = alarm.sleep_until(timeout) => self.handle_timeout().await?,
            }
        }
        match self.closing {
            Some(CloseReason::ClosedByPartner) => Err(ChannelError::ClosedByPartner),
            _ => Ok(()),
        }
    }

    /// Starts sending, once no batch is in doubt.
    async fn begin(&mut self, sync_state: ResyncInfo) -> Result<(), ChannelError> {
        if let Some(next) = sync_state.next {
            self.protocol.reset(clock::instant(), next);
        }
        self.request_next().await
    }

    async fn flush(&mut self) -> Result<(), ChannelError> {
        self.link.flush(|| self.protocol.poll_output()).await
    }

    async fn request_next(&mut self) -> Result<(), ChannelError> {
        let (responder, next) = oneshot::channel();
        (self.next, self.is_next_cancelled) = (Some(next), false);
        let (run, traffic) = (self.channel.run, self.link.traffic());
        self.channel.notify_core(ChannelCommand::Next { run, traffic, responder }).await
    }

    async fn begin_close(&mut self, cause: CloseReason) -> Result<(), ChannelError> {
        self.closing = Some(cause);
        self.cancel_next().await
    }

    async fn cancel_next(&mut self) -> Result<(), ChannelError> {
        if self.next.is_some() && !std::mem::replace(&mut self.is_next_cancelled, true) {
            self.channel.notify_core(ChannelCommand::CancelNext { run: self.channel.run }).await?;
        }
        Ok(())
    }

    async fn handle_event(
        &mut self,
        event: SendingEvent,
        sync_state: ResyncInfo,
    ) -> Result<(), ChannelError> {
        let run = self.channel.run;
        match event {
            SendingEvent::Resolved { committed } => {
                tracing::info!(committed, "in-doubt batch resolved with the partner");
                self.channel.notify_core(ChannelCommand::Resolved { run, committed }).await?;
                self.begin(ResyncInfo { next: sync_state.next.filter(|_| !committed), ..sync_state }).await
            }
            SendingEvent::Committed { dead_letters } => {
                self.commit_unreported = true;
                if dead_letters {
                    tracing::warn!("AMQ9544: the partner has put messages on its dead-letter queue");
                }
                self.channel.notify_core(ChannelCommand::Committed { run }).await?;
                self.commit_unreported = false;
                self.idle_since = clock::instant();
                self.continue_or_close().await
            }
            SendingEvent::BackedOut { code } => {
                self.channel.notify_core(ChannelCommand::BackedOut { run }).await?;
                Err(ChannelError::BackedOut(code))
            }
            SendingEvent::CloseWanted => self.begin_close(CloseReason::ClosedByPartner).await,
            SendingEvent::Pinged => Ok(()),
        }
    }

    /// Requests the next messages between batches, or closes the channel if it is stopping.
    async fn continue_or_close(&mut self) -> Result<(), ChannelError> {
        if self.closing.is_none() {
            return self.request_next().await;
        }
        self.protocol.close(clock::instant());
        self.is_finished = true;
        self.flush().await
    }

    async fn handle_next(&mut self, result: Option<NextResult>) -> Result<(), ChannelError> {
        (self.next, self.is_next_cancelled) = (None, false);
        let next = result
            .ok_or(ChannelError::Core { with_in_doubt: false })?
            .map_err(ChannelError::from_queue_reason)?;
        let Some(next) = next else {
            return if self.batch.is_some() { self.confirm().await } else { self.continue_or_close().await };
        };
        let (last, full) = (next.is_last, next.is_batch_full);
        self.send_messages(next).await?;
        let now = clock::instant();
        self.idle_since = now;
        let Some(batch) = self.batch else { return self.continue_or_close().await };
        let keeps_filling =
            !full && self.closing.is_none() && (!last || now < batch.since + self.batch_interval);
        if keeps_filling { self.request_next().await } else { self.confirm().await }
    }

    async fn send_messages(&mut self, next: NextMessages) -> Result<(), ChannelError> {
        let NextMessages { luwid, mut previous_sequence, mut messages, withdrawn, mut after_durable, .. } =
            next;
        for (locked, _) in messages.extract_if(.., |(locked, _)| withdrawn.contains(&locked.body.id())) {
            after_durable = self.discard_withdrawn(locked).await?;
        }
        let bytes = messages.iter().map(|(locked, _)| locked.length).sum();
        let permit = self.channel.server.bodies.acquire(bytes).await;
        let terms = self.protocol.terms().clone();
        let (mut unsent, now) = (0, clock::instant());
        let entries: Vec<_> = messages
            .iter()
            .map(|(locked, persistent)| (locked.body.id(), *persistent || !terms.fast))
            .collect();
        let locked = messages.into_iter().map(|(locked, _)| locked).collect();
        let messages = outgoing::prepare_messages(self.channel, locked, &terms, &self.link.exits).await?;
        // Release the memory permit, because a receiver may pause for hours and must not block other
        // connections. A channel holds at most one `NextMessages` in memory at a time.
        drop(permit);
        for ((id, in_batch), message) in entries.into_iter().zip(messages) {
            let data = match message {
                Ok(data) => data,
                Err(unsendable) => {
                    let disposal_position = self.dispose_unsendable(id, unsendable).await?;
                    // Until the removal is durable, the stored batch record still lists this message, so the
                    // partner's commit would delete it.
                    after_durable = if in_batch { disposal_position } else { after_durable };
                    continue;
                }
            };
            unsent += data.len();
            if in_batch {
                previous_sequence = next_sequence(previous_sequence, terms.wrap);
                self.protocol.send(now, luwid, previous_sequence, data);
                self.batch.get_or_insert(OpenBatch { since: now, after_durable });
            } else {
                self.protocol.send_unbatched(now, data);
            }
            if unsent > UNSENT_BYTES_MAX {
                self.flush().await?;
                unsent = 0;
            }
        }
        if let Some(batch) = &mut self.batch {
            batch.after_durable = after_durable;
        }
        self.flush().await
    }

    /// Discards a message that has turned out to be a duplicate. Returns the journal position of that change.
    async fn discard_withdrawn(&self, locked: LockedBody) -> Result<Position, ChannelError> {
        let Channel { core, run, .. } = *self.channel;
        let id = locked.body.id();
        let message = match outgoing::read_as_put(locked, self.protocol.terms(), self.channel).await {
            Ok(message) => message,
            Err(unsendable) => return self.dispose_unsendable(id, unsendable).await,
        };
        let discard = core.update(move |core, turn| {
            core.placement.discard_withdrawn_transmission(run, id, message, &mut core.stores, turn);
        });
        Ok(discard.await?.1)
    }

    /// Disposes of a message that cannot be sent, or leaves it on its queue if it is unreadable. Returns the
    /// journal position of that change.
    async fn dispose_unsendable(
        &self,
        id: store::Id,
        unsendable: outgoing::UnsendableMessage,
    ) -> Result<Position, ChannelError> {
        let Channel { core, run, .. } = *self.channel;
        let outgoing::UnsendableMessage { detail: cause, dead_letter } = unsendable;
        let Some(dead_letter) = dead_letter else {
            let description = format!("message {id} on a transmission queue: {cause}");
            core.send(Lane::Completion, Command::Damaged { id, description }).await?;
            return Ok(call_core(core, |responder| ChannelCommand::Skip { run, id, responder }).await?);
        };
        let description = format!(
            "message {} for {} at {} cannot be sent ({cause})",
            dead_letter.md.msg_id, dead_letter.queue, dead_letter.q_mgr
        );
        let (disposed, after_durable) = call_core(core, |responder| ChannelCommand::DisposeUnsendable {
            run,
            id,
            letter: dead_letter,
            responder,
        })
        .await?;
        match disposed.ok_or(ChannelError::Stopped { with_in_doubt: false })? {
            Ok(disposal) => tracing::warn!("AMQ9544: {description}: {disposal}"),
            Err(cause) => return Err(ChannelError::NotSent { description, error: cause }),
        }
        Ok(after_durable)
    }

    /// Requests confirmation of the batch from the partner, once the local record of the batch is durable.
    async fn confirm(&mut self) -> Result<(), ChannelError> {
        let Some(batch) = self.batch.take() else { return Ok(()) };
        let durable = self.channel.core.wait_durable(Some(batch.after_durable)).await;
        durable.map_err(|_| ChannelError::Core { with_in_doubt: false })?;
        self.channel.notify_core(ChannelCommand::AwaitingConfirm { run: self.channel.run }).await?;
        self.protocol.confirm(clock::instant(), self.batch_heartbeat);
        self.flush().await
    }

    /// Returns the BATCHINT deadline of the open batch, or the DISCINT deadline if there is no batch.
    fn wait_deadline(&self) -> Option<Instant> {
        if self.next.is_none() || self.is_next_cancelled {
            return None;
        }
        match self.batch {
            Some(batch) => Some(batch.since + self.batch_interval),
            None => self.idle_max.map(|idle| self.idle_since + idle),
        }
    }

    fn next_timeout(&self) -> Option<Instant> {
        [self.protocol.poll_timeout(), self.wait_deadline()].into_iter().flatten().min()
    }

    async fn handle_timeout(&mut self) -> Result<(), ChannelError> {
        let now = clock::instant();
        self.protocol.handle_timeout(now)?;
        if self.wait_deadline().is_some_and(|at| at <= now) {
            if self.batch.is_some() {
                return self.cancel_next().await;
            }
            tracing::info!("AMQ9545: disconnect interval (DISCINT) expired; closing the channel");
            return self.begin_close(CloseReason::Idle).await;
        }
        Ok(())
    }
}

/// Waits for the requested messages. Returns `None` if the core has stopped. Cancel safe.
async fn wait_for_next(next: &mut Option<oneshot::Receiver<NextResult>>) -> Option<NextResult> {
    match next {
        Some(next) => next.await.ok(),
        None => std::future::pending().await,
    }
}
