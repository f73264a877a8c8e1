//! Runs MQSC through the command server of this gateway or of an IBM MQ queue manager. Each command is sent
//! as a PCF ESCAPE message, and the response text is printed.

use std::io::Write;
use std::time::Duration;

use crate::cli::mq::connect::Destination;
use anyhow::{Context, bail};
use mq_client::Connection;
use mq_wire::pcf::{CommandId, Control, Header, Message, Parameter, ParameterId, ParameterValue};
use mq_wire::{
    Ccsid, Chars, CloseOptions, Coding, CompCode, CorrelId, Encoding, FormatName, GetOptions, MatchOptions,
    Mqgmo, Mqmd, Mqod, Mqpmo, MsgType, ObjectName, OpenOptions, Persistence, PutOptions, QMgrName, QName,
    Reason,
};
use mqsc::{Amq, Kinds, Pattern, pcf};
use tokio::runtime::Runtime;

/// The model for reply queues. `REPLY_QUEUES` is their dynamic name pattern.
const MODEL_QUEUE: &str = "SYSTEM.MQSC.REPLY.QUEUE";
const REPLY_QUEUES: &str = "AMQ.MQSC.*";
const COMMAND_QUEUE: &str = "SYSTEM.ADMIN.COMMAND.QUEUE";
/// The reason codes that mean no match was found, for objects, subscriptions, authority records, channel
/// authentication records and channels.
const NOT_FOUND_REASONS: [i32; 5] = [2085, 2428, 3200, 3338, 4032];
/// The MQET_MQSC escape type.
const MQSC: i32 = 1;
const CODING: Coding = Coding { ccsid: Ccsid::UTF_8, ..Coding::NATIVE };

/// A connection to a command server.
pub(in crate::cli) struct CommandServer {
    runtime: Runtime,
    connection: Connection,
    command_handle: i32,
    reply_handle: i32,
    reply_to: QName,
    wait: Duration,
}

impl CommandServer {
    /// Connects and opens the command queue of `q_mgr`, or of the connected queue manager if that is blank.
    /// Blocks.
    pub(super) fn connect(
        destination: &Destination,
        q_mgr: QMgrName,
        wait: Duration,
    ) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let opened = runtime.block_on(async {
            let mut connection = destination.connect_once().await?;
            let queue =
                |name: &str| Mqod { object_name: ObjectName(Chars::truncated(name)), ..Mqod::default() };
            let commands = Mqod { object_q_mgr_name: q_mgr, ..queue(COMMAND_QUEUE) };
            let commands = connection
                .open(commands, OpenOptions::OUTPUT | OpenOptions::FAIL_IF_QUIESCING)
                .await
                .with_context(|| format!("cannot open {COMMAND_QUEUE}: channel {}", destination.channel()))?;
            let model =
                Mqod { dynamic_q_name: ObjectName(Chars::truncated(REPLY_QUEUES)), ..queue(MODEL_QUEUE) };
            let replies = connection
                .open(model, OpenOptions::INPUT_EXCLUSIVE | OpenOptions::FAIL_IF_QUIESCING)
                .await
                .with_context(|| format!("cannot create a reply queue from {MODEL_QUEUE}"))?;
            anyhow::Ok((connection, commands.handle, replies))
        });
        let (connection, commands, replies) = opened?;
        let reply_to = QName(replies.od.object_name.0);
        Ok(Self {
            runtime,
            connection,
            command_handle: commands,
            reply_handle: replies.handle,
            reply_to,
            wait,
        })
    }

    /// Runs a command and writes its responses to `out`. Returns `true` if it failed or timed out. Blocks.
    pub(super) fn run(&mut self, command: &str, out: &mut dyn Write) -> anyhow::Result<bool> {
        let parameters = vec![
            Parameter::int(ParameterId::IACF_ESCAPE_TYPE, MQSC),
            Parameter::text(ParameterId::CACF_ESCAPE_TEXT, command),
        ];
        let mut failed = false;
        let completed =
            self.request(&Message { header: Header::command(CommandId::ESCAPE), parameters }, |response| {
                failed |= response.header.comp_code == CompCode::FAILED;
                match response.value(ParameterId::CACF_ESCAPE_TEXT) {
                    Some(ParameterValue::Text { text, .. }) if !text.is_empty() => {
                        writeln!(out, "{}", user_input::escape_lines(text.trim_end_matches('\n')))?;
                    }
                    None if failed && response.header.reason != Reason::CCF_COMMAND_FAILED => {
                        bail!("the command server rejects MQSC text commands: {}", response.header.reason);
                    }
                    _ => {}
                }
                Ok(())
            })?;
        if !completed {
            writeln!(out, "{}: {}", Amq::NO_ANSWER.with_letter(), Amq::NO_ANSWER.text())?;
        }
        Ok(failed || !completed)
    }

    /// Returns MQSC commands that recreate the matching objects. Blocks.
    pub(super) fn definitions(&mut self, kinds: Kinds, pattern: Pattern) -> anyhow::Result<String> {
        let mut text = String::new();
        for (kind, inquiry) in kinds.iter().filter_map(|kind| Some((kind, pcf::inquiry(kind, pattern)?))) {
            let completed = self.request(&inquiry, |response| {
                match response.header.reason {
                    Reason::NONE => text.extend(pcf::definition_from_response(kind, response)),
                    reason
                        if NOT_FOUND_REASONS.contains(&reason.0) || reason == Reason::CCF_COMMAND_FAILED => {}
                    Reason::NOT_AUTHORIZED => {
                        bail!("this user is not authorised to display every {kind} (2035)")
                    }
                    // Not every queue manager supports every object type.
                    reason => text += &format!("* No {kind} is listed: reason {reason}\n"),
                }
                Ok(())
            })?;
            anyhow::ensure!(completed, "timed out waiting for the command server; check that it is running");
        }
        Ok(text)
    }

    /// Sends a command and passes each response to the callback. Returns `false` if a timeout occurred before
    /// the last response.
    fn request(
        &mut self,
        message: &Message,
        mut on_response: impl FnMut(&Message) -> anyhow::Result<()>,
    ) -> anyhow::Result<bool> {
        let Self { runtime, connection, command_handle, reply_handle, reply_to, wait } = self;
        runtime.block_on(async {
            let md = Mqmd {
                msg_type: MsgType::REQUEST,
                // Expire the command when the wait ends, so that it is not started when its response can no
                // longer be read.
                expiry: i32::try_from(wait.as_millis() / 100).unwrap_or(i32::MAX).max(1),
                encoding: Encoding::NATIVE,
                ccsid: CODING.ccsid,
                format: FormatName::ADMIN,
                persistence: Persistence::NOT_PERSISTENT,
                reply_to_q: *reply_to,
                ..Mqmd::default()
            };
            let options = PutOptions::NO_SYNCPOINT | PutOptions::FAIL_IF_QUIESCING;
            let pmo = Mqpmo { options, ..Mqpmo::default() };
            let sent = connection.put(*command_handle, md, pmo, message.encode(CODING)).await?;
            let correl_id = CorrelId::from(sent.md.msg_id);
            loop {
                let reply_md = Mqmd { correl_id, ccsid: CODING.ccsid, ..Mqmd::default() };
                let Some(received) =
                    connection.get_whole(*reply_handle, reply_md, reply_get_options(*wait)).await?
                else {
                    return Ok(false);
                };
                let coding = Coding::new(received.md.encoding, received.md.ccsid);
                let response =
                    Message::decode(coding, &received.data).context("the response is not a PCF message")?;
                on_response(&response)?;
                if response.header.control == Control::Last {
                    return Ok(true);
                }
            }
        })
    }

    /// Deletes the reply queue and disconnects. Blocks.
    pub(super) fn close(self) -> anyhow::Result<()> {
        let Self { runtime, mut connection, reply_handle, .. } = self;
        runtime.block_on(async {
            connection.close(reply_handle, CloseOptions::DELETE_PURGE).await?;
            Ok(connection.disconnect().await?)
        })
    }
}

fn reply_get_options(wait: Duration) -> Mqgmo {
    Mqgmo {
        version: 2,
        options: GetOptions::NO_SYNCPOINT
            | GetOptions::WAIT
            | GetOptions::CONVERT
            | GetOptions::FAIL_IF_QUIESCING,
        wait_interval: i32::try_from(wait.as_millis()).unwrap_or(i32::MAX),
        match_options: MatchOptions::CORREL_ID,
        ..Mqgmo::default()
    }
}
