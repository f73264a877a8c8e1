//! Transfers bytes between the socket and the state machine, one call at a time. The MQI verbs are in
//! `calls`.

use std::io;
use std::time::{Duration, Instant};

use mq_channel::{ClientEvent, Reply, Request, UsageError};
use mq_wire::CompCode;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time;

use super::Connection;
use crate::error::{ClientError, DisconnectCause};

/// The time limit for flushing the final output when the connection closes.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

impl Connection {
    /// Makes a call and returns its reply. A failed completion code becomes an error.
    pub(super) async fn call(&mut self, request: Request) -> Result<Reply, ClientError> {
        let name = request.name();
        let event = self.exchange(name, request).await?;
        self.reply_to_result(name, event)
    }

    /// Sends a get `count` times in one write, then reads all replies.
    pub(super) async fn pipeline(
        &mut self,
        request: Request,
        count: usize,
    ) -> Result<Vec<Result<Reply, ClientError>>, ClientError> {
        let call = request.name();
        self.check_open(call).await?;
        for request in std::iter::repeat_n(request, count) {
            self.state_machine
                .pipeline_get(now(), request)
                .map_err(|error| rejected_call_error(call, error))?;
            self.buffer_output();
        }
        self.usable = false;
        let mut events = Vec::with_capacity(count);
        while events.len() < count {
            let event = match self.close_cause.take() {
                None => self.next_event().await,
                Some(source) => Err(source),
            };
            events.push(event.map_err(|source| ClientError::Broken { call, source })?);
        }
        self.usable = true;
        Ok(events.into_iter().map(|event| self.reply_to_result(call, event)).collect())
    }

    fn buffer_output(&mut self) {
        while let Some(bytes) = self.state_machine.poll_output() {
            self.write_buffer.extend_from_slice(&bytes);
        }
    }

    pub(super) fn reply_to_result(
        &mut self,
        name: &'static str,
        event: ClientEvent,
    ) -> Result<Reply, ClientError> {
        match event {
            ClientEvent::Reply { reply, .. } => match reply.outcome() {
                (CompCode::FAILED, reason) => Err(ClientError::Call { call: name, reason }),
                _ => Ok(reply),
            },
            _ => Err(self.unexpected_reply()),
        }
    }

    /// Makes a call and returns the event that completes it.
    pub(super) async fn exchange(
        &mut self,
        call: &'static str,
        request: Request,
    ) -> Result<ClientEvent, ClientError> {
        let commits = matches!(request, Request::Commit | Request::Disconnect);
        self.check_open(call).await?;
        self.state_machine.call(now(), request).map_err(|error| rejected_call_error(call, error))?;
        self.await_reply(call, commits).await
    }

    /// Asks the queue manager whether it supports SPI RESERVE, and fails if it does not.
    pub(super) async fn query_reserve(&mut self) -> Result<(), ClientError> {
        let call = "SPI QUERY";
        self.check_open(call).await?;
        self.state_machine.query_reserve(now()).map_err(|error| rejected_call_error(call, error))?;
        let event = self.await_reply(call, false).await?;
        self.reply_to_result(call, event).map(drop)
    }

    async fn await_reply(&mut self, call: &'static str, commits: bool) -> Result<ClientEvent, ClientError> {
        // Mark the connection unusable until the reply arrives, in case this future is dropped.
        self.usable = false;
        match self.next_event().await {
            Ok(event) => {
                self.usable = true;
                Ok(event)
            }
            Err(source) => {
                tracing::debug!(call, error = %source, "connection broken");
                if commits {
                    return Err(ClientError::OutcomeUnknown { call, source });
                }
                Err(ClientError::Broken { call, source })
            }
        }
    }

    /// Sends an asynchronous put. Returns once the put has been written to the socket or buffered.
    pub(super) async fn send_async_put(
        &mut self,
        call: &'static str,
        request: Request,
        in_unit: bool,
    ) -> Result<(), ClientError> {
        if self.write_buffer.is_empty() || !self.is_usable() {
            self.check_open(call).await?;
        }
        self.state_machine.put(request).map_err(|error| rejected_call_error(call, error))?;
        while in_unit && self.write_buffer.len() < self.write_buffer_bytes_max {
            let Some(bytes) = self.state_machine.poll_output() else { return Ok(()) };
            self.write_buffer.extend_from_slice(&bytes);
        }
        self.usable = false;
        let fallback_deadline = Some(now() + self.reply_timeout);
        self.send(fallback_deadline).await.map_err(|source| ClientError::Broken { call, source })?;
        self.usable = true;
        Ok(())
    }

    /// Reads and writes until the state machine has an event.
    pub(super) async fn next_event(&mut self) -> Result<ClientEvent, DisconnectCause> {
        loop {
            // Check for events before writing, so that a refusal is reported even if the final write would
            // fail.
            if let Some(event) = self.state_machine.poll_event() {
                return Ok(event);
            }
            self.send(None).await?;
            match with_deadline(self.state_machine.poll_timeout(), self.stream.read(&mut self.buffer)).await {
                None => self.state_machine.handle_timeout(now())?,
                Some(read) => {
                    let length = read?;
                    if let Err(source) = self.handle_read(length) {
                        // The reply may have arrived in the same read as the close. Return the reply, and
                        // report the close to the next call without sending that call.
                        let Some(event) = self.state_machine.poll_event() else { return Err(source) };
                        self.close_cause = Some(source);
                        return Ok(event);
                    }
                }
            }
        }
    }

    /// Flushes the remaining output and shuts down the stream, with a short timeout. Errors are only traced,
    /// because the result is already known.
    pub(super) async fn flush_and_shutdown(&mut self) {
        self.usable = false;
        let shutdown = async {
            while let Some(bytes) = self.state_machine.poll_output() {
                self.stream.write_all(&bytes).await?;
            }
            self.stream.shutdown().await
        };
        if let Ok(Err(error)) = time::timeout(SHUTDOWN_TIMEOUT, shutdown).await {
            tracing::trace!(%error, "the socket closed before shutdown completed");
        }
    }

    /// Marks the connection unusable after a reply that does not match its request. This is a fallback,
    /// because the state machine already checks replies.
    pub(super) fn unexpected_reply(&mut self) -> ClientError {
        self.usable = false;
        ClientError::Unusable
    }

    /// Processes input that arrived since the last call. If the queue manager has closed the connection,
    /// fails without sending the call, so that the caller knows that it had no effect.
    async fn check_open(&mut self, call: &'static str) -> Result<(), ClientError> {
        if !self.usable {
            return Err(ClientError::Unusable);
        }
        if let Some(source) = self.close_cause.take() {
            self.usable = false;
            return Err(ClientError::Ended { call, source });
        }
        self.drain_input().await.map_err(|source| {
            self.usable = false;
            ClientError::Ended { call, source }
        })
    }

    /// Reads and processes the available input without waiting.
    async fn drain_input(&mut self) -> Result<(), DisconnectCause> {
        loop {
            let Some(length) = self.stream.read_available(&mut self.buffer).await? else { return Ok(()) };
            self.handle_read(length)?;
        }
    }

    /// Processes `length` bytes from the read buffer. A length of 0 means the end of the stream.
    fn handle_read(&mut self, length: usize) -> Result<(), DisconnectCause> {
        if length == 0 {
            self.state_machine.handle_end_of_stream()?;
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        Ok(self.state_machine.handle_bytes(now(), &self.buffer[..length])?)
    }

    /// Writes all pending output. Uses the state machine's deadline, or `fallback_deadline` if it has none.
    async fn send(&mut self, fallback_deadline: Option<Instant>) -> Result<(), DisconnectCause> {
        let mut buffered =
            (!self.write_buffer.is_empty()).then(|| std::mem::take(&mut self.write_buffer).into());
        while let Some(bytes) = buffered.take().or_else(|| self.state_machine.poll_output()) {
            let deadline = self.state_machine.poll_timeout().or(fallback_deadline);
            let write = async {
                self.stream.write_all(&bytes).await?;
                self.stream.flush().await
            };
            match with_deadline(deadline, write).await {
                None => return Err(io::Error::from(io::ErrorKind::TimedOut).into()),
                Some(Ok(())) => {}
                Some(Err(error)) => {
                    // If the queue manager ended the channel during the write, report the status that it
                    // sent.
                    self.drain_input().await?;
                    return Err(error.into());
                }
            }
        }
        Ok(())
    }
}

/// Converts the error for a call that the state machine rejected, so nothing was sent.
fn rejected_call_error(call: &'static str, error: UsageError) -> ClientError {
    match error {
        UsageError::MessageLength { length, max } => ClientError::TooLongForChannel { length, max },
        error => ClientError::Broken { call, source: error.into() },
    }
}

/// Awaits `future`, or returns `None` if `deadline` passes first.
async fn with_deadline<T>(deadline: Option<Instant>, future: impl Future<Output = T>) -> Option<T> {
    match deadline {
        None => Some(future.await),
        Some(at) => time::timeout_at(at.into(), future).await.ok(),
    }
}

/// Returns the time on the runtime's clock, which tests can pause.
pub(super) fn now() -> Instant {
    time::Instant::now().into_std()
}
