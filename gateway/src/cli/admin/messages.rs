//! `messages`: lists the messages waiting for a device, shows or removes one of them, or sets aside a message that
//! blocks others.

use std::ffi::OsString;
use std::io::{self, Write};

use anyhow::Context;
use base64::prelude::{BASE64_STANDARD, Engine};
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use mq_wire::Ccsid;

use super::pages::PagedList;
use crate::cli::destructive::DryRunArgs;
use crate::cli::http::percent_encode;
use crate::cli::response::{ListFormat, ListingArgs, ResultArgs};
use crate::cli::table::{age, format_pairs, time, time_and_age};
use crate::message_dump::dump::dump;
use crate::schema::{MessageContent, MessageQuery, MessageReport, Operation, human};

/// The maximum number of data bytes shown in text output.
const SHOWN_BYTES_MAX: usize = 4096;

#[derive(Debug, Subcommand)]
#[command(after_help = "Example:\n  mqe-gateway messages list DEV00042\n\n\
    Viewing messages does not change them, but is recorded in the audit trail.")]
pub(in crate::cli) enum MessagesCommand {
    /// List the messages waiting for a device, oldest first
    #[command(after_help = "Example:\n  mqe-gateway messages list DEV00042 --queue ORDERS")]
    List {
        /// Device name
        device: String,
        #[command(flatten)]
        filter: MessageFilter,
        #[command(flatten)]
        output: ListingArgs,
    },
    /// Show a message and its data
    #[command(after_help = "Example:\n  mqe-gateway messages show DEV00042 1-17 --raw > order.xml")]
    Show {
        #[command(flatten)]
        message: MessageName,
        /// Print only the message data, unmodified
        #[arg(long, conflicts_with = "json")]
        raw: bool,
        #[command(flatten)]
        output: ResultArgs,
    },
    /// Remove a message
    #[command(after_help = "Example:\n  mqe-gateway messages remove DEV00042 1-17")]
    Remove {
        #[command(flatten)]
        message: MessageName,
        /// Remove the message even if it is in doubt; the device may already have it
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        output: DryRunArgs,
    },
    /// Make a dead letter of the message that blocks a source, an outbox or a device's puts
    #[command(after_help = "Example:\n  mqe-gateway messages set-aside DEV00042:5C0FFEE1")]
    SetAside {
        /// The message's id, as shown by `mqe-gateway status` or `devices show`
        id: String,
        #[command(flatten)]
        output: DryRunArgs,
    },
}

#[derive(Debug, Args)]
pub(in crate::cli) struct MessageName {
    /// Device name
    device: String,
    /// The message's id, as listed, or its uid
    id: String,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct MessageFilter {
    /// List only messages for this device queue
    #[arg(long)]
    queue: Option<String>,
    /// Maximum number of messages to list
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
}

/// The released form, `messages DEVICE [--show ID | --remove ID]`.
#[derive(Parser)]
struct WithoutVerb {
    device: String,
    #[command(flatten)]
    filter: MessageFilter,
    #[arg(long, conflicts_with_all = ["MessageFilter", "remove", "force", "dry_run"])]
    show: Option<String>,
    #[arg(long, requires = "show", conflicts_with_all = ["MessageFilter", "json", "remove"])]
    raw: bool,
    #[arg(long, conflicts_with = "MessageFilter")]
    remove: Option<String>,
    #[arg(long, requires = "remove", conflicts_with = "MessageFilter")]
    force: bool,
    #[arg(long, requires = "remove", conflicts_with = "MessageFilter")]
    dry_run: bool,
    #[command(flatten)]
    output: ResultArgs,
}

/// Parses the arguments that follow the program's name, if they have the released form. That form has one
/// positional argument and the others have more, so a device can be named like a verb.
pub(in crate::cli) fn parse_without_verb(args: &[OsString]) -> Option<MessagesCommand> {
    args.first().filter(|command| *command == "messages")?;
    let matches = user_input::args::parse(WithoutVerb::command(), args.iter().cloned()).ok()?;
    let WithoutVerb { device, filter, show, raw, remove, force, dry_run, output } =
        WithoutVerb::from_arg_matches(&matches).ok()?;
    Some(if let Some(id) = show {
        MessagesCommand::Show { message: MessageName { device, id }, raw, output }
    } else if let Some(id) = remove {
        let output = DryRunArgs { dry_run, result: output };
        MessagesCommand::Remove { message: MessageName { device, id }, force, output }
    } else {
        let format = ListFormat { json: output.json, csv: false };
        MessagesCommand::List { device, filter, output: ListingArgs { service: output.service, format } }
    })
}

pub(in crate::cli) fn run(command: &MessagesCommand) -> anyhow::Result<()> {
    match command {
        MessagesCommand::List { device, filter, output } => list(device, filter, output),
        MessagesCommand::Show { message, raw, output } => show(message, *raw, output),
        MessagesCommand::Remove { message: MessageName { device, id }, force, output } => output
            .operate(&Operation::RemoveMessage { device: device.clone(), id: id.clone(), force: *force }),
        MessagesCommand::SetAside { id, output } => output.operate(&Operation::SetAside { id: id.clone() }),
    }
}

fn list(device: &str, filter: &MessageFilter, output: &ListingArgs) -> anyhow::Result<()> {
    let (path, service) = (format!("/devices/{}", percent_encode(device)), &output.service);
    if MessagesCommand::has_subcommand(device) && service.get(&path)?.status == 404 {
        anyhow::ensure!(device != "set-aside", "give the id of the message; `mqe-gateway status` shows it");
        let id = if device == "list" { "" } else { " ID" };
        anyhow::bail!(
            "name a device: `mqe-gateway messages {device} DEVICE{id}`; `devices list --state waiting` lists those with messages"
        );
    }
    let heading = &["ID", "QUEUE", "AGE", "PRIORITY", "STATE", "DELIVERIES", "BYTES"];
    let columns = "id message_id queue arrived_ms expiry_ms priority state deliveries payload_bytes";
    let list = PagedList { service, format: output.format, columns, limit: filter.limit, heading, row };
    list.print(&format!("{path}/messages"), |after, remaining| MessageQuery {
        queue: filter.queue.clone(),
        limit: filter.queue.is_none().then_some(remaining),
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
        format!("{}{}", message.deliveries, if is_capped(message) { "+" } else { "" }),
        message.payload_bytes.map_or_else(|| message.bytes.to_string(), |bytes| bytes.to_string()),
    ]
}

fn describe_state(message: &MessageReport) -> String {
    if let Some(due) = message.due_ms.and_then(time) {
        return format!("scheduled for {due:.0}");
    }
    let at_least = if is_capped(message) { "at least " } else { "" };
    format!("{}, sent {at_least}{}", message.state, human::count(message.deliveries, "time"))
}

/// Returns whether the message's delivery count has the highest value that the gateway keeps.
fn is_capped(message: &MessageReport) -> bool {
    message.deliveries >= 7
}

fn show(MessageName { device, id }: &MessageName, raw: bool, output: &ResultArgs) -> anyhow::Result<()> {
    let path = format!("/devices/{}/messages/{}", percent_encode(device), percent_encode(id));
    let json = &output.service.get_json(&path)?;
    let mut out = io::stdout().lock();
    if output.json {
        return Ok(writeln!(out, "{}", user_input::escape_lines(json))?);
    }
    const UNREADABLE: &str = "cannot parse the message in the service's response";
    let content: MessageContent = serde_json::from_str(json).context(UNREADABLE)?;
    let data = BASE64_STANDARD.decode(&content.payload_base64).context(UNREADABLE)?;
    if raw {
        out.write_all(&data)?;
        return Ok(out.flush()?);
    }
    let (message, now_ms) = (content.message, crate::clock::now().wall_ms);
    let state = describe_state(&message);
    let mut lines = vec![
        ("id", message.id),
        ("uid", message.uid),
        ("queue", message.queue.unwrap_or_default()),
        ("state", state),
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
        if shown_bytes < total_bytes { truncation_note } else { human::count(total_bytes, "byte") },
    ));
    out.write_all(format_pairs(&lines).as_bytes())?;
    Ok(dump(&data[..shown_bytes], Ccsid(content.ccsid), &mut out)?)
}
