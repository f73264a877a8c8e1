//! The receiving end of a channel. Messages pass through the message exits, are sent to the core as they
//! arrive, and are committed with their batch. A batch is confirmed to the partner once it is durable. A
//! message that its queue refuses is retried, and later messages wait.

use std::collections::VecDeque;
use std::time::Duration;

use mq_channel::message::{OpenChannel, ReceivedMessage, ReceivingEnd, ReceivingEvent};
use mq_wire::{LastBatch, Mqxqh, Reason, StatusCode};
use mqe_exits::ExitMessage;
use mqe_exits::channel::{ExitPoint, FailedPut, SuppressedMessage};
use mqsc::Attribute;
use qmgr::{ChannelMessage, ResyncInfo};

use super::error::ChannelError;
use super::link::Link;
use super::{Channel, call_core};
use crate::clock;
use crate::core::{self, ChannelCommand};
use crate::net::{MemoryReservation, PartialMessage, SenderKind, Upload};

/// Receives messages until the channel stops.
pub(super) async fn receive(
    channel: &Channel<'_>,
    opened: OpenChannel,
    sync_state: ResyncInfo,
    link: &mut Link,
) -> Result<(), ChannelError> {
    let Some(protocol) = ReceivingEnd::new(opened, sync_state.last, sync_state.next) else { return Ok(()) };
    let upload = channel.server.incoming.upload(SenderKind::Server);
    let mut receiving = ChannelReceiver {
        channel,
        link,
        protocol,
        upload,
        messages: Vec::new(),
        reservations: Vec::new(),
        in_batch: false,
        is_finished: false,
    };
    let outcome = channel.stop_tokens.immediate.run_until_cancelled(async {
        let outcome = receiving.run().await;
        if let Some(code) = outcome.as_ref().err().and_then(ChannelError::status) {
            receiving.protocol.refused(clock::instant(), code);
        }
        // Ignore a failure to send the status, because the original error is more informative.
        let _ = receiving.flush().await;
        outcome
    });
    outcome.await.unwrap_or(Err(ChannelError::Stopped { with_in_doubt: false }))
}

struct ChannelReceiver<'a> {
    channel: &'a Channel<'a>,
    link: &'a mut Link,
    protocol: ReceivingEnd,
    /// The messages from the last read that have not been sent to the core yet.
    messages: Vec<ReceivedMessage>,
    /// The memory reservations for the long messages in `messages`.
    reservations: Vec<MemoryReservation>,
    upload: Upload,
    /// Whether messages have arrived whose batch is not confirmed yet.
    in_batch: bool,
    is_finished: bool,
}

impl ChannelReceiver<'_> {
    async fn run(&mut self) -> Result<(), ChannelError> {
        let mut alarm = clock::DeadlineTimer::new();
        let mut stopping = false;
        loop {
            while let Some(event) = self.protocol.poll_event() {
                self.handle_event(event).await?;
            }
            self.deliver().await?;
            let (received, expected) = self.protocol.partial_input();
            let input = PartialMessage { received: received + self.link.buffered(), expected };
            if self.upload.spool(input, self.protocol.partial_buffer()).await? {
                self.protocol.handle_bytes(clock::instant(), &[])?;
                continue;
            }
            let may_read = self.upload.may_read(input, true);
            // Heartbeats keep the partner from timing out while the channel waits for memory.
            let heartbeat_at = (!may_read)
                .then(|| self.protocol.pause(clock::instant(), self.channel.server.write_stall / 2));
            self.flush().await?;
            if self.is_finished {
                return Ok(());
            }
            if stopping && !self.in_batch && self.protocol.is_idle() {
                self.send_stop_status();
                return Ok(());
            }
            tokio::select! {
                biased;
                () = self.channel.stop_tokens.quiesce.cancelled(), if !stopping => {
                    stopping = true;
                    self.protocol.stop();
                }
                read = self.link.read(), if may_read => match read? {
                    Some(bytes) => self.protocol.handle_bytes(clock::instant(), &self.link.run_receive_exits(bytes).await?)?,
                    None => self.protocol.handle_end_of_stream()?,
                },
                outcome = self.upload.watch() => outcome?,
                () = alarm.sleep_until(heartbeat_at.or(self.protocol.poll_timeout())) => if may_read {
                    self.protocol.handle_timeout(clock::instant())?;
                },
            }
        }
    }

    fn send_stop_status(&mut self) {
        let is_quiescing = self.channel.server.quiesce.is_cancelled();
        self.protocol.refused(
            clock::instant(),
            if is_quiescing { StatusCode::QM_TERMINATING } else { StatusCode::USER_CLOSED },
        );
    }

    async fn flush(&mut self) -> Result<(), ChannelError> {
        self.link.flush(|| self.protocol.poll_output()).await
    }

    async fn handle_event(&mut self, event: ReceivingEvent) -> Result<(), ChannelError> {
        match event {
            ReceivingEvent::Message(message) => {
                self.in_batch |= message.in_batch;
                self.reservations.extend(self.upload.complete(message.data.len()));
                self.messages.push(message);
            }
            ReceivingEvent::Confirm(batch) => self.confirm(batch).await?,
            ReceivingEvent::Reset { sequence } => {
                tracing::info!(sequence, "the partner reset the message sequence number");
                self.channel.notify_core(ChannelCommand::Reset { run: self.channel.run, sequence }).await?;
            }
            ReceivingEvent::Ended(_) => self.is_finished = true,
        }
        Ok(())
    }

    /// Runs the received messages through the exits and puts them to their queues, in order.
    async fn deliver(&mut self) -> Result<(), ChannelError> {
        let (received, _charges) =
            (std::mem::take(&mut self.messages), std::mem::take(&mut self.reservations));
        let mut outcomes = self.run_message_exits(&received).await?.into_iter();
        let mut passed = VecDeque::with_capacity(received.len());
        for ReceivedMessage { in_batch, header, data: body } in received {
            let mut message = ChannelMessage { in_batch, header, body, file: None };
            if let Some(Err(SuppressedMessage { reason, why: detail })) = outcomes
                .next()
                .map(|changed| changed?.map_or(Ok(()), |changed| apply_exit_changes(&mut message, changed)))
            {
                self.put(std::mem::take(&mut passed)).await?;
                self.handle_undeliverable(message, reason, &detail).await?;
                continue;
            }
            // If the file cannot be written, pass the data inline. The core then detects the disk failure
            // itself.
            message.file = core::write_body_file(self.channel.core, &message.body).await.unwrap_or_default();
            passed.push_back(message);
        }
        self.put(passed).await
    }

    /// Runs the message exits, if there are any. The result for an unchanged message is `None`.
    async fn run_message_exits(
        &self,
        received: &[ReceivedMessage],
    ) -> Result<Vec<Result<Option<ExitMessage>, SuppressedMessage>>, ChannelError> {
        if !self.link.exits.has(ExitPoint::Message) {
            return Ok(Vec::new());
        }
        let origin = self.channel.origin();
        let wrap = |message: &ReceivedMessage| {
            ExitMessage::wrap_shared(origin.clone(), &message.header, message.data.clone())
        };
        let wrapped: Vec<_> = received.iter().map(wrap).collect();
        let outcomes = self.link.exits.messages(wrapped.clone()).await?;
        let changed = |(outcome, original): (Result<ExitMessage, _>, &ExitMessage)| {
            outcome.map(|passed| Some(passed).filter(|passed| !passed.has_content_of(original)))
        };
        Ok(outcomes.into_iter().zip(&wrapped).map(changed).collect())
    }

    async fn put(&mut self, mut messages: VecDeque<ChannelMessage>) -> Result<(), ChannelError> {
        // The number of failed attempts for the first message.
        let mut count = 0_u32;
        while !messages.is_empty() {
            let (run, traffic, submitted) = (self.channel.run, self.link.traffic(), messages.len());
            let put = call_core(self.channel.core, |responder| ChannelCommand::Put {
                run,
                traffic,
                messages,
                responder,
            });
            let Err((reason, remaining)) = put.await? else { break };
            count = if remaining.len() == submitted { count.saturating_add(1) } else { 1 };
            messages = remaining;
            let Some(message) = messages.pop_front() else { break };
            if self.wait_for_retry(&message, reason, count).await? {
                messages.push_front(message);
            } else {
                self.handle_undeliverable(message, reason, reason.meaning().unwrap_or_default()).await?;
                count = 0;
            }
        }
        Ok(())
    }

    /// Waits until a message's next retry. Returns `false` at once if it is not to be retried.
    async fn wait_for_retry(
        &mut self,
        message: &ChannelMessage,
        reason: Reason,
        count: u32,
    ) -> Result<bool, ChannelError> {
        let number = |attribute| self.channel.attributes.int(attribute).unwrap_or_default().unsigned_abs();
        let failed = FailedPut {
            reason,
            count,
            retries_max: number(Attribute::MRRTY),
            interval: Duration::from_millis(number(Attribute::MRTMR).into()),
            header: message.header.clone(),
            data: message.body.clone(),
        };
        let Some(wait) = self.link.exits.retry(failed).await? else { return Ok(false) };
        if count == 1 {
            let queue = message.header.remote_q_name;
            tracing::warn!(%queue, %reason, "channel PAUSED to retry a message; check that the destination queue accepts puts");
        }
        self.channel.notify_core(ChannelCommand::Pause { run: self.channel.run }).await?;
        let until = clock::instant() + wait;
        loop {
            let heartbeat_at = self.protocol.pause(clock::instant(), self.channel.server.write_stall / 2);
            self.flush().await?;
            if self
                .channel
                .stop_tokens
                .quiesce
                .run_until_cancelled(clock::sleep_until(Some(until.min(heartbeat_at))))
                .await
                .is_none()
            {
                self.send_stop_status();
                return Err(ChannelError::Stopped { with_in_doubt: false });
            }
            if until <= heartbeat_at {
                return Ok(true);
            }
        }
    }

    async fn handle_undeliverable(
        &self,
        message: ChannelMessage,
        reason: Reason,
        detail: &str,
    ) -> Result<(), ChannelError> {
        let Mqxqh { remote_q_name: queue, remote_q_mgr_name: q_mgr, msg_desc, .. } = &message.header;
        let description = format!(
            "message {} for {queue} at {q_mgr} could not be delivered ({reason}: {detail})",
            msg_desc.msg_id
        );
        let (run, message) = (self.channel.run, Box::new(message));
        match call_core(self.channel.core, |responder| ChannelCommand::Undeliverable {
            run,
            message,
            reason,
            responder,
        })
        .await?
        {
            Some(Ok(disposal)) => tracing::warn!("AMQ9544: {description}: {disposal}"),
            Some(Err(disposal_error)) => tracing::warn!("AMQ9511: {description}, and {disposal_error}"),
            None => {}
        }
        Ok(())
    }

    async fn confirm(&mut self, last: LastBatch) -> Result<(), ChannelError> {
        self.deliver().await?;
        let Channel { core, run, .. } = *self.channel;
        let (confirmed, after_durable) =
            call_core(core, |responder| ChannelCommand::Confirm { run, last, responder }).await?;
        self.in_batch = false;
        let batch = confirmed.map_err(ChannelError::NotStored)?;
        core.wait_durable(Some(after_durable))
            .await
            .map_err(|_| ChannelError::Core { with_in_doubt: false })?;
        Ok(self.protocol.committed(clock::instant(), batch.dead_letters > 0)?)
    }
}

/// Applies the exits' changes to a message.
fn apply_exit_changes(message: &mut ChannelMessage, passed: ExitMessage) -> Result<(), SuppressedMessage> {
    let corrupted = |error| SuppressedMessage {
        reason: Reason::XQH_ERROR,
        why: format!("a message exit corrupted the header: {error}"),
    };
    message.header = passed.xqh().map_err(corrupted)?;
    message.body = passed.into_parts().1.slice(Mqxqh::LENGTH..);
    Ok(())
}
