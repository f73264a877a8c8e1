//! `amqsput`: puts each input line as a message.

use std::io::{self, Write};
use std::path::PathBuf;

use anyhow::Context;
use bytes::Bytes;
use clap::Args;
use mq_client::{ClientError, Connection, PutResult};
use mq_wire::{
    Ccsid, Chars, CloseOptions, DataDescription, MessageFlags, Mqmd, Mqpmo, MsgType, ObjectName, OpenOptions,
    Persistence, Properties, PropertyValue, PutOptions, QMgrName, QName, Reason, prepend_properties,
};
use serde_json::json;
use user_input::Kind;

use super::connect::{ToolConnectArgs, open_queue};
use crate::cli::{PROGRAM, block_on};
use crate::schema::human;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  echo hello | mqe-gateway amqsput DEV.QUEUE.1\n  \
                  mqe-gateway amqsput 'ORDERS%DEV00042' GATE1 --persistent --file order.xml")]
pub(in crate::cli) struct PutArgs {
    /// Queue to put to
    #[arg(value_name = "QUEUE", value_parser = parse_queue)]
    queue: ObjectName,
    /// Queue manager that owns the queue, such as GATE1 for devices [default: the connected queue manager]
    #[arg(value_name = "QMGR")]
    qmgr: Option<QMgrName>,
    #[command(flatten)]
    connect: ToolConnectArgs,
    /// Put the contents of this file as one message instead of reading standard input
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Number of times to put each message
    #[arg(long, alias = "count", value_name = "N", default_value_t = 1)]
    repeat: u64,
    /// Put persistent messages, regardless of the queue's default persistence
    #[arg(long)]
    persistent: bool,
    /// Put request messages with this reply-to queue
    #[arg(long, value_name = "QUEUE")]
    reply_to: Option<QName>,
    /// Set a string message property; can be repeated
    #[arg(long = "property", value_name = "NAME=VALUE")]
    properties: Vec<String>,
    /// Put the lines of standard input as one MQ message group, in one unit of work
    #[arg(long, conflicts_with_all = ["file", "repeat"])]
    message_group: bool,
    /// Print a JSON object for each message that was put
    #[arg(long)]
    json: bool,
}

pub(in crate::cli) fn run(args: &PutArgs) -> anyhow::Result<()> {
    block_on(put_all(args))
}

async fn put_all(args: &PutArgs) -> anyhow::Result<()> {
    let destination = args.connect.sample_destination("amqsput")?;
    let properties = args.properties()?;
    let read = |file: &PathBuf| {
        user_input::read_bytes(file, Kind::MESSAGE).with_context(|| format!("cannot read {}", file.display()))
    };
    let file = args.file.as_ref().map(read).transpose()?;
    let mut connection = destination.connect_once().await?;
    let handle = open_queue(&mut connection, args.queue, args.qmgr, OpenOptions::OUTPUT)
        .await
        .map_err(|error| args.explain_open_error(error))
        .with_context(|| format!("cannot open {}", args.target()))?;
    let mut putter = Putter { args, properties, connection, handle, put_count: 0 };
    match file {
        Some(data) => putter.put_repeatedly(data.into()).await?,
        None if args.message_group => putter.put_group().await?,
        None => putter.put_lines().await?,
    }
    putter.finish().await
}

fn parse_queue(text: &str) -> anyhow::Result<ObjectName> {
    text.parse().map_err(|error| match crate::schema::mq_spelling_advice(text) {
        Some(advice) => anyhow::anyhow!(advice),
        None => anyhow::Error::new(error),
    })
}

struct Putter<'a> {
    args: &'a PutArgs,
    properties: Properties,
    connection: Connection,
    handle: i32,
    /// The number of messages put so far.
    put_count: u64,
}

impl Putter<'_> {
    async fn put_lines(&mut self) -> anyhow::Result<()> {
        let mut lines = user_input::stdin_lines(Kind::MESSAGE)?;
        while let Some(line) = lines.recv().await {
            let line =
                line.with_context(|| format!("{}, then reading a line of the input failed", self.summary()))?;
            self.put_repeatedly(line.into()).await?;
        }
        Ok(())
    }

    /// Puts outside syncpoint, so that a confirmed put stays in effect even if a later one fails.
    async fn put_repeatedly(&mut self, data: Bytes) -> anyhow::Result<()> {
        let (md, data) = self.message(&data);
        for _ in 0..self.args.repeat {
            let put =
                self.put(md.clone(), PutOptions::NO_SYNCPOINT, data.clone()).await.with_context(|| {
                    let before = self.put_count;
                    format!(
                        "message {} for {} ({} put)",
                        before + 1,
                        self.args.target(),
                        human::count_with(before, "earlier message was", "earlier messages were")
                    )
                })?;
            self.report(&put)?;
        }
        Ok(())
    }

    /// Puts the lines in one unit of work, because a reader would wait forever for the rest of a partial group.
    async fn put_group(&mut self) -> anyhow::Result<()> {
        let group = format!("the group for {}", self.args.target());
        let members = match self.put_members().await {
            Ok(members) => members,
            Err(error) => {
                // If this call fails, the end of the connection backs the puts out.
                let _ = self.connection.back().await;
                return Err(error.context(format!("no message of {group} was put")));
            }
        };
        self.connection.commit().await.with_context(|| format!("cannot commit {group}"))?;
        members.iter().try_for_each(|put| self.report(put))
    }

    async fn put_members(&mut self) -> anyhow::Result<Vec<PutResult>> {
        let mut lines = user_input::stdin_lines(Kind::MESSAGE)?;
        let mut members = Vec::new();
        let mut next = lines.recv().await;
        while let Some(line) = next {
            let number = members.len() + 1;
            let line = line.with_context(|| format!("cannot read line {number}"))?;
            next = lines.recv().await;
            let (mut md, data) = self.message(&line.into());
            md.version = 2;
            md.msg_flags =
                if next.is_some() { MessageFlags::MSG_IN_GROUP } else { MessageFlags::LAST_MSG_IN_GROUP };
            let put = self.put(md, PutOptions::SYNCPOINT | PutOptions::LOGICAL_ORDER, data).await;
            members.push(put.with_context(|| format!("line {number}"))?);
        }
        Ok(members)
    }

    /// Returns the descriptor for `data`, and the data with the properties in front.
    fn message(&self, data: &Bytes) -> (Mqmd, Bytes) {
        let md = self.args.descriptor(data);
        let (DataDescription { format, encoding, ccsid }, data) =
            prepend_properties(&self.properties, DataDescription::from_md(&md), data);
        (Mqmd { format, encoding, ccsid, ..md }, data)
    }

    async fn put(&mut self, md: Mqmd, options: PutOptions, data: Bytes) -> Result<PutResult, ClientError> {
        let pmo = Mqpmo { options: options | PutOptions::FAIL_IF_QUIESCING, ..Mqpmo::default() };
        self.connection.put(self.handle, md, pmo, data).await
    }

    /// Counts and prints a put that has taken effect.
    fn report(&mut self, put: &PutResult) -> anyhow::Result<()> {
        self.put_count += 1;
        if put.reason != Reason::NONE {
            let meaning = put.reason.meaning().unwrap_or_default();
            crate::telemetry::print_error(format_args!(
                "{PROGRAM}: message {}: warning {}: {meaning}",
                self.put_count, put.reason
            ));
        }
        if self.args.json {
            let persistent = put.md.persistence == Persistence::PERSISTENT;
            let line = json!({ "message_id": put.md.msg_id.to_string(), "persistent": persistent });
            writeln!(io::stdout(), "{line}")?;
        }
        Ok(())
    }

    /// Returns a summary of the puts that the queue manager has confirmed.
    fn summary(&self) -> String {
        let messages = if self.put_count == 1 { "message" } else { "messages" };
        format!("put {} {messages} to {}", self.put_count, self.args.target())
    }

    async fn finish(mut self) -> anyhow::Result<()> {
        let total = self.summary();
        let failed = || format!("{total}, then the connection failed");
        self.connection.close(self.handle, CloseOptions::empty()).await.with_context(failed)?;
        self.connection.disconnect().await.with_context(failed)?;
        if !self.args.json {
            writeln!(io::stdout(), "{total}")?;
        }
        Ok(())
    }
}

impl PutArgs {
    /// Replaces the advice to define the queue if its name is a device's address.
    fn explain_open_error(&self, error: anyhow::Error) -> anyhow::Error {
        let (queue, unknown) = (self.queue.to_string(), Reason::UNKNOWN_OBJECT_NAME);
        if !queue.contains('%') || error.downcast_ref().map(ClientError::reason) != Some(unknown) {
            return error;
        }
        let (gateway, verb) = (self.connect.gateway_name(), if self.qmgr.is_some() { "use" } else { "add" });
        anyhow::anyhow!(
            "to reach a device, {verb} the gateway's name, as in `amqsput '{queue}' {gateway}`; reason {unknown}"
        )
    }

    fn properties(&self) -> anyhow::Result<Properties> {
        let mut properties = Properties::default();
        for argument in &self.properties {
            let invalid = || format!("invalid --property {argument:?}: expected NAME=VALUE");
            let (name, value) = argument.split_once('=').with_context(invalid)?;
            properties.set(name, PropertyValue::String(value.to_owned())).with_context(invalid)?;
        }
        Ok(properties)
    }

    fn target(&self) -> String {
        match self.qmgr {
            Some(qmgr) => format!("{} at {qmgr}", self.queue),
            None => self.queue.to_string(),
        }
    }

    fn descriptor(&self, data: &[u8]) -> Mqmd {
        let text = std::str::from_utf8(data).is_ok();
        Mqmd {
            format: if text { Chars::truncated("MQSTR") } else { Chars::BLANK },
            ccsid: if text { Ccsid::UTF_8 } else { Ccsid::Q_MGR },
            persistence: if self.persistent { Persistence::PERSISTENT } else { Persistence::AS_Q_DEF },
            msg_type: if self.reply_to.is_some() { MsgType::REQUEST } else { MsgType::DATAGRAM },
            reply_to_q: self.reply_to.unwrap_or(QName::BLANK),
            ..Mqmd::default()
        }
    }
}
