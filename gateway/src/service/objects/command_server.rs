//! The command server. It executes PCF command messages one at a time, and puts the responses to the reply-to
//! queue. `mqsc::pcf` parses the messages, and the queue manager executes the commands.
//!
//! ```text
//! lock ──> read ──> not a request, or no reply-to queue ──> dead letter
//!                └> execute and sync ──> put the responses and delete the command, in one unit
//! ```
//!
//! Each command therefore gets its final response once. If a crash interrupts a command, it is executed
//! again, provided that its message was persistent.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mq_wire::pcf::{CommandId, Header, Message};
use mq_wire::{
    ApplName, ApplType, Ccsid, Coding, CompCode, DataDescription, Encoding, FormatName, Mqmd, MsgId, MsgType,
    Reader, Reason, ReportOptions, UserId,
};
use mqe_exits::{Direction, ExitMessage, Origin};
use mqsc::pcf::Responses;
use mqsc::{Command as MqscCommand, Outcome};
use qmgr::{LockOwner, PutContext, PutIdentity, QueueManager, Rights, TransactionalPut};
use store::{BodyFile, Id};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::execute::{self, IncrementalDisplay};
use crate::audit::Actor;
use crate::clock;
use crate::core::{
    BatchLimits, BodyBudget, Command, CoreHandle, Delivery, Lane, LockedBody, MessageKey, ReplaceMessages,
    SourceCommand, Stopped, Transfer, read,
};

/// The owner of the command server's message locks.
const LOCK_OWNER: LockOwner = LockOwner(2);
/// The limits on one batch of commands.
const LIMITS: BatchLimits = BatchLimits { messages_max: 16, bytes_max: 1 << 20 };
/// The maximum size of a command. The largest commands are lists of names.
const COMMAND_BYTES_MAX: usize = 4 << 20;
/// The maximum number of responses that are put at once, so that applications are served in between.
const RESPONSES_MAX: usize = 64;
/// The delay before retrying an unreadable command queue, unless a notification arrives first.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// How long to wait for space on a full reply-to queue, which the requester should be draining.
const QUEUE_FULL_WAIT_MAX: Duration = Duration::from_secs(10);
const QUEUE_FULL_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The encoding of responses. The applications that get them can request conversion.
const CODING: Coding = Coding { ccsid: Ccsid::UTF_8, ..Coding::NATIVE };

pub(crate) struct CommandServer {
    pub(crate) core: CoreHandle,
    pub(crate) bodies: BodyBudget,
    /// Notified when a command arrives, and when the command server should start.
    pub(crate) command_arrived: Arc<Notify>,
    pub(crate) certificates: Arc<crate::net::Certificates>,
    pub(crate) stop: CancellationToken,
}

/// A message on the command queue.
struct Request {
    id: Id,
    md: Mqmd,
    body: Bytes,
    file: Option<BodyFile>,
}

impl CommandServer {
    /// Runs until the service stops.
    pub(crate) async fn run(self) {
        while !self.stop.is_cancelled() {
            let core = tokio::select! {
                () = self.stop.cancelled() => return,
                core = self.core.live_connection() => core,
            };
            let Ok(core) = core else { return };
            // If the core has restarted, its message locks are gone, so there is nothing to unlock.
            if self.serve(&core).await.is_ok() {
                let _ = core
                    .send(Lane::Completion, Command::Source(SourceCommand::Unlock { lock_owner: LOCK_OWNER }))
                    .await;
            }
        }
    }

    /// Executes commands until the service stops. Stops only between commands.
    async fn serve(&self, core: &CoreHandle) -> Result<(), Stopped> {
        loop {
            let next = |responder| {
                Command::Source(SourceCommand::LockNext {
                    queue: None,
                    lock_owner: LOCK_OWNER,
                    limits: LIMITS,
                    responder,
                })
            };
            let retry = match core.call(Lane::Control, next).await? {
                Ok(locked) if !locked.is_empty() => {
                    for locked in locked {
                        self.handle_message(core, locked).await?;
                        if self.stop.is_cancelled() {
                            return Ok(());
                        }
                    }
                    continue;
                }
                Ok(_) => None,
                Err(reason) => {
                    tracing::warn!(%reason, "cannot read the command queue {}", QueueManager::command_queue());
                    Some(clock::instant() + RETRY_DELAY)
                }
            };
            tokio::select! {
                () = self.stop.cancelled() => return Ok(()),
                () = core.wait_for_journal_failure() => return Err(Stopped),
                () = self.command_arrived.notified() => {}
                () = clock::sleep_until(retry) => {}
            }
        }
    }

    async fn handle_message(&self, core: &CoreHandle, locked: LockedBody) -> Result<(), Stopped> {
        let permit = self.bodies.acquire(locked.length).await;
        let id = locked.body.id();
        let request = match read(locked.body).await {
            Ok(record) => Mqmd::decode(&mut Reader::new(&record.envelope, Coding::NATIVE))
                .map(|md| Request { id, md, body: record.body, file: record.file })
                .map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        let request = match request {
            Ok(request) => request,
            // Leave the message locked, so that the commands after it can proceed.
            Err(why) => {
                let description = format!("message {id} on the command queue: {why}");
                return core.send(Lane::Control, Command::Damaged { id, description }).await;
            }
        };
        if request.md.msg_type != MsgType::REQUEST {
            return self.dead_letter(core, request, Reason::MSG_TYPE_ERROR).await;
        }
        if request.md.reply_to_q.is_blank() {
            return self.dead_letter(core, request, Reason::MISSING_REPLY_TO_Q).await;
        }
        let responder = Responder { core, request: &request, stop: &self.stop };
        match request.parse_command() {
            Ok((command, responses)) => self.execute(&responder, command, responses).await,
            Err(responses) => responder.send_final(responses).await,
        }?;
        drop(permit);
        Ok(())
    }

    async fn execute(
        &self,
        responder: &Responder<'_>,
        command: MqscCommand,
        mut responses: Responses,
    ) -> Result<(), Stopped> {
        let core = responder.core;
        let note = execute::not_enforced_note(core, &command);
        let user = responder.request.md.user_identifier;
        tracing::debug!(%user, %command, "command message received");
        let outcome = if let MqscCommand::Display(display) = command {
            let mut steps = IncrementalDisplay::new(core, display, None).for_user(user);
            while let Some(objects) = steps.next().await? {
                if !responder.send_partial(responses.push_objects(&objects)).await? {
                    // The reply-to queue refuses responses, so abandon the DISPLAY.
                    return responder.send_final(Vec::new()).await;
                }
            }
            steps.outcome()
        } else {
            execute::execute(
                core,
                &self.certificates,
                command,
                Some(user),
                Actor::with_name("command-server", user),
            )
            .await?
        };
        if !matches!(outcome, Outcome::Failed(_)) {
            responses.remark(&note);
        }
        responder.send_final(responses.finish(&outcome)).await
    }

    /// Moves a message that cannot be replied to onto the dead-letter queue. Discards it if that queue
    /// refuses it.
    async fn dead_letter(&self, core: &CoreHandle, request: Request, reason: Reason) -> Result<(), Stopped> {
        let Request { id, md, body, file } = request;
        tracing::warn!(%reason, user = %md.user_identifier, "message on the command queue is not a command; moving it to the dead-letter queue");
        let origin = Origin::new(&QueueManager::command_queue().to_string(), Direction::FromMq);
        let original = ExitMessage::new(origin, md, body);
        for delivery in [Delivery::DeadLetter(reason), Delivery::Discard(reason)] {
            let key = MessageKey::new(id.as_u64());
            let transfer = Transfer {
                key,
                original: original.clone(),
                file: file.clone(),
                shared_body: None,
                delivery,
                reporter: None,
                explanation: None,
                before_exits: None,
                segments: None,
                state: None,
            };
            let transfer_command = |responder| {
                Command::Source(SourceCommand::Transfer {
                    lock_owner: LOCK_OWNER,
                    deliveries: [transfer].into(),
                    responder,
                })
            };
            if core.call(Lane::Completion, transfer_command).await?.remaining.is_empty() {
                return Ok(());
            }
            tracing::warn!("the dead-letter queue refused the message; discarding it");
        }
        Ok(())
    }
}

impl Request {
    /// Parses the command. On failure, returns the error responses to send.
    fn parse_command(&self) -> Result<(MqscCommand, Responses), Vec<Message>> {
        let (description, data) = mq_wire::without_properties(DataDescription::from_md(&self.md), &self.body);
        let refused = |reason| {
            let answer = |header| vec![Message { header, parameters: Vec::new() }];
            answer(Header::response(CommandId::NONE, CompCode::FAILED, reason))
        };
        if description.format != FormatName::ADMIN {
            return Err(refused(Reason::CCF_MD_FORMAT_ERROR));
        }
        if data.len() > COMMAND_BYTES_MAX {
            return Err(refused(Reason::CCF_MSG_LENGTH_ERROR));
        }
        match Message::decode_command(Coding::new(description.encoding, description.ccsid), &data) {
            Ok(message) => mqsc::pcf::read(&message),
            Err(error) => {
                tracing::info!(user = %self.md.user_identifier, %error, "malformed command");
                Err(mqsc::pcf::reject_malformed(&data, description.encoding.byte_order(), &error))
            }
        }
    }

    /// Returns the descriptor for a response (see "Message descriptor for a response" in the IBM MQ
    /// documentation).
    fn reply_md(&self) -> Mqmd {
        let md = &self.md;
        let has_option = |option| md.report.contains(option);
        let (passes_expiry, discards) =
            (has_option(ReportOptions::PASS_DISCARD_AND_EXPIRY), has_option(ReportOptions::DISCARD_MSG));
        Mqmd {
            report: if passes_expiry && discards {
                ReportOptions::DISCARD_MSG
            } else {
                ReportOptions::empty()
            },
            msg_type: MsgType::REPLY,
            expiry: if passes_expiry { md.expiry } else { -1 },
            encoding: Encoding::NATIVE,
            ccsid: CODING.ccsid,
            format: FormatName::ADMIN,
            priority: md.priority,
            persistence: md.persistence,
            msg_id: if has_option(ReportOptions::PASS_MSG_ID) { md.msg_id } else { MsgId::NONE },
            correl_id: if has_option(ReportOptions::PASS_CORREL_ID) {
                md.correl_id
            } else {
                md.msg_id.into()
            },
            user_identifier: md.user_identifier,
            accounting_token: md.accounting_token,
            appl_identity_data: md.appl_identity_data,
            ..Mqmd::default()
        }
    }
}

/// Sends the responses to one request.
struct Responder<'a> {
    core: &'a CoreHandle,
    request: &'a Request,
    stop: &'a CancellationToken,
}

impl Responder<'_> {
    /// Puts responses that are not the last ones. Returns whether the reply-to queue accepted them.
    async fn send_partial(&self, responses: Vec<Message>) -> Result<bool, Stopped> {
        for responses in responses.chunks(RESPONSES_MAX) {
            if !self.put(responses, false).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Puts the final responses, and deletes the command from its queue in the same unit.
    async fn send_final(&self, mut responses: Vec<Message>) -> Result<(), Stopped> {
        let last = responses.split_off(responses.len().saturating_sub(RESPONSES_MAX));
        let last = if self.send_partial(responses).await? { last } else { Vec::new() };
        self.put(&last, true).await.map(drop)
    }

    /// Puts responses, waiting for space if the reply-to queue is full. If the queue refuses them,
    /// dead-letters the first one, drops the rest and returns `false`.
    async fn put(&self, responses: &[Message], is_last: bool) -> Result<bool, Stopped> {
        let (queue, q_mgr) = (self.request.md.reply_to_q, self.request.md.reply_to_q_mgr);
        let put = |answer: &Message| {
            let md = self.request.reply_md();
            (TransactionalPut { queue, q_mgr, md, body: answer.encode(CODING) }, None)
        };
        let puts: Vec<_> = responses.iter().map(put).collect();
        let to_delete = if is_last { vec![self.request.id] } else { Vec::new() };
        let deadline = clock::instant() + QUEUE_FULL_WAIT_MAX;
        loop {
            match self.exchange(to_delete.clone(), puts.clone(), false).await? {
                Ok(_) => return Ok(true),
                Err(Reason::Q_FULL) if clock::instant() < deadline && !self.stop.is_cancelled() => {
                    clock::sleep_until(Some(clock::instant() + QUEUE_FULL_POLL_INTERVAL)).await;
                }
                Err(reason) => {
                    tracing::warn!(%reason, %queue, %q_mgr, "the reply-to queue refused a command response");
                    // The dead-letter queue may refuse the response too.
                    let first = puts.into_iter().take(1).collect();
                    if self.exchange(to_delete.clone(), first, true).await?.is_err() {
                        // An exchange without puts cannot be refused.
                        let _ = self.exchange(to_delete, Vec::new(), true).await?;
                    }
                    return Ok(false);
                }
            }
        }
    }

    async fn exchange(
        &self,
        to_delete: Vec<Id>,
        puts: Vec<(TransactionalPut, Option<BodyFile>)>,
        dead_letter_on_refusal: bool,
    ) -> Result<Result<store::Position, Reason>, Stopped> {
        let putter = PutIdentity {
            user: UserId::BLANK,
            appl_name: ApplName::truncated("command server"),
            appl_type: ApplType::QMGR,
            rights: Rights::Admin,
            context: PutContext::SetIdentity,
        };
        let requested_by = Some(self.request.md.user_identifier);
        let exchange = Box::new(ReplaceMessages {
            lock_owner: LOCK_OWNER,
            to_delete,
            putter,
            requested_by,
            puts,
            dead_letter_on_refusal,
            is_move: false,
        });
        self.core
            .call(Lane::Completion, |responder| {
                Command::Source(SourceCommand::ReplaceMessages { exchange, responder })
            })
            .await
    }
}
