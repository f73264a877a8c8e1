//! `amqsget`: prints each message as a line. A message is removed from its queue only after its line has been
//! written.

use std::io::{self, BufWriter, IsTerminal, Write};

use anyhow::Context;
use clap::Args;
use mq_client::{ClientError, GetResult};
use mq_wire::{
    CloseOptions, DataDescription, GetOptions, MatchOptions, Mqgmo, Mqmd, ObjectName, OpenOptions, QMgrName,
    parse_properties, without_properties,
};
use serde_json::Value;

use super::connect::{ToolConnectArgs, open_queue};
use super::json_lines::as_json;
use crate::cli::{PROGRAM, block_on};
use crate::message_dump::chain::DisplayProperty;
use crate::telemetry::print_error;

/// The maximum number of messages in one unit of work.
const UNIT_MESSAGES_MAX: u64 = 100;

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway amqsget DEV.QUEUE.1\n  mqe-gateway amqsget DEV.QUEUE.1 --wait 0 --limit 10 --json"
)]
pub(in crate::cli) struct GetArgs {
    /// Queue to get from
    #[arg(value_name = "QUEUE")]
    queue: ObjectName,
    /// Queue manager that owns the queue [default: the connected queue manager]
    #[arg(value_name = "QMGR")]
    qmgr: Option<QMgrName>,
    #[command(flatten)]
    connect: ToolConnectArgs,
    /// Exit after this many seconds without a message
    #[arg(long, value_name = "SECONDS", default_value_t = 15, value_parser = clap::value_parser!(u32).range(0..=2_000_000))]
    wait: u32,
    /// Exit after this many messages
    #[arg(long, alias = "count", value_name = "N")]
    limit: Option<u64>,
    /// Print a JSON object for each message, with descriptor fields
    #[arg(long)]
    json: bool,
}

pub(in crate::cli) fn run(args: &GetArgs) -> anyhow::Result<()> {
    block_on(get_all(args))
}

async fn get_all(args: &GetArgs) -> anyhow::Result<()> {
    let mut connection = args.connect.sample_destination("amqsget")?.connect_once().await?;
    let handle = open_queue(&mut connection, args.queue, args.qmgr, OpenOptions::INPUT_AS_Q_DEF)
        .await
        .with_context(|| format!("cannot open {}", args.queue))?;
    let mut out = BufWriter::new(io::stdout());
    let mut remaining = args.limit.unwrap_or(u64::MAX);
    let (mut uncommitted, mut has_warned) = (0, false);
    while remaining > 0 {
        // Do not wait with an open unit of work, which would keep the messages already printed locked.
        let wait = if uncommitted == 0 { args.wait } else { 0 };
        // With version 1, the data of a group's member would start with an MQMDE, which also hides its properties.
        let md = Mqmd { version: 2, ..Mqmd::default() };
        let received = connection
            .get(handle, md, get_options(wait), connection.max_msg_length())
            .await
            .map_err(|error| with_uncommitted(error, uncommitted))
            .with_context(|| format!("cannot get from {}", args.queue))?;
        match received {
            Some(message) => {
                if print(args, &message, &mut out)? && !std::mem::replace(&mut has_warned, true) {
                    print_error(format_args!(
                        "{PROGRAM}: message properties are not printed; --json prints them"
                    ));
                }
                remaining -= 1;
                uncommitted += 1;
                if uncommitted < UNIT_MESSAGES_MAX && remaining > 0 {
                    continue;
                }
            }
            None if uncommitted == 0 => break,
            None => {}
        }
        // Flush before committing, so that a message is backed out if its line cannot be written.
        out.flush()?;
        connection.commit().await.map_err(|error| with_uncommitted(error, uncommitted))?;
        uncommitted = 0;
    }
    connection.close(handle, CloseOptions::empty()).await?;
    Ok(connection.disconnect().await?)
}

/// Adds the number of printed but uncommitted messages to `error`.
fn with_uncommitted(error: ClientError, uncommitted: u64) -> anyhow::Error {
    if uncommitted == 0 {
        return error.into();
    }
    let verb = if matches!(error, ClientError::OutcomeUnknown { .. }) { "may be" } else { "are" };
    anyhow::Error::new(error)
        .context(format!("the last {uncommitted} of the printed messages {verb} still on the queue"))
}

fn get_options(wait_seconds: u32) -> Mqgmo {
    let wait = if wait_seconds == 0 { GetOptions::empty() } else { GetOptions::WAIT };
    Mqgmo {
        version: 2,
        options: wait | GetOptions::SYNCPOINT | GetOptions::FAIL_IF_QUIESCING,
        wait_interval: i32::try_from(u64::from(wait_seconds) * 1_000).unwrap_or(i32::MAX),
        match_options: MatchOptions::empty(),
        ..Mqgmo::default()
    }
}

/// Prints a message. Returns `true` if it had properties that were not printed.
fn print(args: &GetArgs, message: &GetResult, out: &mut impl Write) -> io::Result<bool> {
    let description = DataDescription::from_md(&message.md);
    let properties = parse_properties(description, &message.data);
    let (DataDescription { format, encoding, ccsid }, data) = without_properties(description, &message.data);
    if args.json {
        let mut line = as_json(&Mqmd { format, encoding, ccsid, ..message.md.clone() }, &data);
        for property in properties.iter() {
            let display = DisplayProperty::new(property.full_name(), property.value.clone());
            // A property name may be repeated, in which case its values are collected in an array.
            match &mut line["properties"][display.name] {
                Value::Array(values) => values.push(display.value),
                slot @ Value::Null => *slot = display.value,
                slot => *slot = Value::Array(vec![slot.take(), display.value]),
            }
        }
        writeln!(out, "{}", user_input::escape(&line.to_string()))?;
    } else if io::stdout().is_terminal() {
        writeln!(out, "{}", user_input::escape_lines(&String::from_utf8_lossy(&data)))?;
    } else {
        out.write_all(&data)?;
        out.write_all(b"\n")?;
    }
    Ok(!args.json && !properties.is_empty())
}
