//! `messages`: lists the messages waiting for a device, or shows or removes one of them.

use std::io::{self, Write};

use anyhow::Context;
use base64::prelude::{BASE64_STANDARD, Engine};
use clap::Args;
use mq_wire::Ccsid;

use super::pages::PagedList;
use crate::cli::destructive;
use crate::cli::http::percent_encode;
use crate::cli::response::ResultArgs;
use crate::cli::table::{age, format_pairs, time, time_and_age};
use crate::message_dump::dump::dump;
use crate::schema::{MessageContent, MessageQuery, MessageReport, Operation};

/// The maximum number of data bytes shown in text output.
const SHOWN_BYTES_MAX: usize = 4096;

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway messages DEV00042 --queue ORDERS\n  mqe-gateway messages DEV00042 \
         --show 1-17 --raw > order.xml\n\n\
         Viewing messages does not change them, but is recorded in the audit trail."
)]
pub(in crate::cli) struct MessagesArgs {
    /// Device name
    #[arg(value_name = "D")]
    device: String,
    /// Show only messages for this device queue
    #[arg(long, value_name = "Q", conflicts_with = "one")]
    queue: Option<String>,
    /// Maximum number of messages to show, oldest first
    #[arg(long, value_name = "N", conflicts_with = "one")]
    limit: Option<usize>,
    /// Print the message with this id or uid
    #[arg(long, value_name = "ID", group = "one")]
    show: Option<String>,
    /// Print only the message data, unmodified
    #[arg(long, requires = "show", conflicts_with_all = ["json", "remove"])]
    raw: bool,
    /// Delete the message with this id or uid
    #[arg(long, value_name = "ID", group = "one")]
    remove: Option<String>,
    /// Delete the message even if it is in doubt; the device may already have it
    #[arg(long, requires = "remove", conflicts_with = "show")]
    force: bool,
    /// Show the outcome of --remove without changing anything
    #[arg(long, requires = "remove", conflicts_with = "show")]
    dry_run: bool,
    #[command(flatten)]
    output: ResultArgs,
}

pub(in crate::cli) fn run(args: &MessagesArgs) -> anyhow::Result<()> {
    let path = format!("/devices/{}/messages", percent_encode(&args.device));
    if let Some(id) = args.remove.clone() {
        let remove = Operation::RemoveMessage { device: args.device.clone(), id, force: args.force };
        return if args.dry_run {
            destructive::print_prediction(&args.output, &remove)
        } else {
            args.output.operate(&remove)
        };
    }
    if let Some(id) = &args.show {
        return show(args, &args.output.service.get_json(&format!("{path}/{}", percent_encode(id)))?);
    }
    let heading = &["ID", "QUEUE", "AGE", "PRIORITY", "STATE", "DELIVERIES", "BYTES"];
    let ResultArgs { ref service, json } = args.output;
    let list = PagedList { service, json, limit: args.limit, heading, row };
    list.print(&path, |after, remaining| MessageQuery {
        queue: args.queue.clone(),
        limit: args.queue.is_none().then_some(remaining),
        after,
    })
}

fn row(message: &MessageReport, now_ms: u64) -> Vec<String> {
    vec![
        message.id.clone(),
        message.queue.clone().unwrap_or_else(|| "(unreadable)".to_owned()),
        message.arrived_ms.map_or_else(|| "-".to_owned(), |at_ms| age(at_ms, now_ms)),
        message.priority.to_string(),
        message.state.clone(),
        message.deliveries.to_string(),
        message.bytes.to_string(),
    ]
}

fn show(args: &MessagesArgs, json: &str) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    if args.output.json {
        return Ok(writeln!(out, "{}", user_input::escape_lines(json))?);
    }
    const UNREADABLE: &str = "cannot parse the message in the service's response";
    let content: MessageContent = serde_json::from_str(json).context(UNREADABLE)?;
    let data = BASE64_STANDARD.decode(&content.payload_base64).context(UNREADABLE)?;
    if args.raw {
        out.write_all(&data)?;
        return Ok(out.flush()?);
    }
    let (message, now_ms) = (content.message, crate::clock::now().wall_ms);
    let mut lines = vec![
        ("id", message.id),
        ("uid", message.uid),
        ("queue", message.queue.unwrap_or_default()),
        ("state", format!("{}, sent {} times", message.state, message.deliveries)),
        ("arrived", message.arrived_ms.map(|at_ms| time_and_age(at_ms, now_ms)).unwrap_or_default()),
        (
            "expires",
            message.expiry_ms.and_then(time).map_or_else(|| "never".to_owned(), |at| format!("{at:.0}")),
        ),
        ("priority", message.priority.to_string()),
        ("persistent", if content.persistent { "yes" } else { "no" }.to_owned()),
        ("message id", message.message_id.unwrap_or_default()),
        ("correlation id", content.correlation_id),
        ("put by", format!("{} ({}) at {}", content.user, content.application, content.origin_qmgr)),
        ("format", format!("'{}', CCSID {}, encoding {}", content.format, content.ccsid, content.encoding)),
    ];
    if !content.reply_to.is_empty() {
        lines.push(("reply to", format!("{} at {}", content.reply_to, content.reply_to_qmgr)));
    }
    lines.extend(content.properties.iter().map(|(name, value)| ("property", format!("{name} = {value}"))));
    let (total_bytes, shown_bytes) = (data.len(), data.len().min(SHOWN_BYTES_MAX));
    let truncation_note =
        format!("showing {shown_bytes} of {total_bytes} bytes; --raw and --json print everything");
    lines.push((
        "data",
        if shown_bytes < total_bytes { truncation_note } else { format!("{total_bytes} bytes") },
    ));
    out.write_all(format_pairs(&lines).as_bytes())?;
    Ok(dump(&data[..shown_bytes], Ccsid(content.ccsid), &mut out)?)
}
