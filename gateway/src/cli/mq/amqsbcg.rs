//! `amqsbcg`: browses messages without removing them. Prints the descriptor and headers field by field, and
//! the data as hex and text.

use std::io::{self, BufWriter, Write};

use anyhow::Context;
use clap::Args;
use mq_client::{ClientError, GetResult};
use mq_wire::{
    CloseOptions, GetOptions, MatchOptions, Mqgmo, Mqmd, MsgId, ObjectName, OpenOptions, QMgrName,
};

use super::connect::{APP_CHANNEL, ToolConnectArgs, open_queue};
use crate::cli::block_on;
use crate::message_dump::{Message, json, text};

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway amqsbcg DEV.DEAD.LETTER.QUEUE\n  mqe-gateway amqsbcg GATE1 --limit 1 \
     --json\n\n\
     Field and constant names follow the MQ documentation for MQMD and the other headers."
)]
pub(in crate::cli) struct BrowseArgs {
    /// Queue to browse
    #[arg(value_name = "QUEUE")]
    queue: ObjectName,
    /// Queue manager that owns the queue [default: the connected queue manager]
    #[arg(value_name = "QMGR")]
    qmgr: Option<QMgrName>,
    #[command(flatten)]
    connect: ToolConnectArgs,
    /// Exit after this many seconds without a message
    #[arg(long, value_name = "SECONDS", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=2_000_000))]
    wait: u32,
    /// Exit after this many messages
    #[arg(long, alias = "count", value_name = "N")]
    limit: Option<u64>,
    /// Show only the message with this MsgId (up to 48 hexadecimal digits)
    #[arg(long, value_name = "HEX", value_parser = parse_id)]
    id: Option<MsgId>,
    /// Maximum number of data bytes to show per message
    #[arg(long, value_name = "N")]
    max_bytes: Option<usize>,
    /// Print a JSON object for each message
    #[arg(long)]
    json: bool,
}

fn parse_id(text: &str) -> anyhow::Result<MsgId> {
    let digits = text.strip_prefix("X'").and_then(|rest| rest.strip_suffix('\'')).unwrap_or(text);
    let id = MsgId::from_hex(digits).filter(|id| !id.is_none());
    id.context("a MsgId must be an even number of hexadecimal digits, at most 48, and not all zeros")
}

pub(in crate::cli) fn run(args: &BrowseArgs) -> anyhow::Result<()> {
    block_on(browse(args))
}

async fn browse(args: &BrowseArgs) -> anyhow::Result<()> {
    let mut connection = args.connect.connect("amqsbcg", APP_CHANNEL, QMgrName::BLANK).await?;
    let handle = open_queue(&mut connection, args.queue, args.qmgr, OpenOptions::BROWSE)
        .await
        .with_context(|| format!("cannot open {}", args.queue))?;
    let mut out = BufWriter::new(io::stdout());
    // With `--id`, show only the first matching message unless `--limit` is given.
    let count = args.limit.unwrap_or(if args.id.is_some() { 1 } else { u64::MAX });
    let mut number = 0;
    while number < count {
        // Request version 2 to get all fields. With version 1, some would arrive in an extra header (MQMDE)
        // that the sender did not put.
        let md = Mqmd { version: 2, msg_id: args.id.unwrap_or(MsgId::NONE), ..Mqmd::default() };
        let received = match connection.get_whole(handle, md.clone(), browse_options(args)).await {
            // Fetch as much of the message as the channel allows, so that the browse continues after it.
            Err(ClientError::TooLongForChannel { .. }) => {
                let mut gmo = browse_options(args);
                gmo.options |= GetOptions::ACCEPT_TRUNCATED_MSG;
                connection.get(handle, md, gmo, connection.max_msg_length()).await
            }
            received => received,
        };
        let Some(received) = received.with_context(|| format!("cannot browse {}", args.queue))? else {
            break;
        };
        number += 1;
        print(args, number, &received, &mut out)?;
        // Flush each message, so that it is visible while the next browse waits.
        out.flush()?;
    }
    connection.close(handle, CloseOptions::empty()).await?;
    connection.disconnect().await?;
    if let Some(id) = args.id.filter(|_| number == 0) {
        anyhow::bail!("no message with MsgId {id} on {}", args.queue);
    }
    if !args.json && number < count {
        writeln!(out, "no more messages")?;
    }
    Ok(out.flush()?)
}

fn browse_options(args: &BrowseArgs) -> Mqgmo {
    let wait = if args.wait == 0 { GetOptions::empty() } else { GetOptions::WAIT };
    Mqgmo {
        version: 2,
        // Return all properties in their wire form, an MQRFH2 header.
        options: wait
            | GetOptions::BROWSE_NEXT
            | GetOptions::FAIL_IF_QUIESCING
            | GetOptions::PROPERTIES_FORCE_MQRFH2,
        wait_interval: i32::try_from(u64::from(args.wait) * 1_000).unwrap_or(i32::MAX),
        match_options: if args.id.is_some() { MatchOptions::MSG_ID } else { MatchOptions::empty() },
        ..Mqgmo::default()
    }
}

fn print(args: &BrowseArgs, number: u64, received: &GetResult, out: &mut impl Write) -> io::Result<()> {
    let message = Message::from_get_result(number, received, args.max_bytes);
    if args.json { json::print(&message, out) } else { text::print(&message, out) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_hexadecimal_message_ids() {
        assert_eq!(parse_id("0102").map(|id| id.0[..3].to_vec()).unwrap(), vec![1, 2, 0]);
        assert_eq!(parse_id(&format!("X'{}'", "AB".repeat(24))).map(|id| id.0).unwrap(), [0xAB; 24]);
        for invalid in ["", "0", "00", "xy", &"AB".repeat(25)] {
            assert!(parse_id(invalid).is_err(), "{invalid}");
        }
    }
}
