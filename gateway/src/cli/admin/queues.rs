//! `queues list|browse|explain-trigger`: inspects the local queues of the embedded queue manager.

use clap::Subcommand;
use serde_json::Value;

use super::explain_trigger::{self, ExplainTriggerArgs};
use super::pages::PagedList;
use crate::cli::http::percent_encode;
use crate::cli::response::{ListingArgs, ReportArgs};
use crate::cli::table::{age, table_from_items};
use crate::schema::{MqscRequest, Page, PageQuery, QueueMessage, WithContent};

#[derive(Debug, Subcommand)]
#[command(
    after_help = "Example:\n  mqe-gateway queues list\n\nUse `runmqsc` to define, alter and clear queues."
)]
pub(in crate::cli) enum QueuesCommand {
    /// List the local queues and their depths
    #[command(after_help = "Example:\n  mqe-gateway queues list 'APP.*'")]
    List {
        /// List only names that match this pattern; * matches any characters [default: all but empty SYSTEM
        /// queues]
        pattern: Option<String>,
        #[command(flatten)]
        output: ListingArgs,
    },
    /// List the messages on a queue, or show one, without removing any
    #[command(after_help = "Example:\n  mqe-gateway queues browse APP.FROM.DEVICES --limit 20")]
    Browse {
        /// Queue name
        queue: String,
        /// Show the message that is listed under this entry; needs the admin role and is audited
        #[arg(conflicts_with_all = ["limit", "csv"])]
        entry: Option<String>,
        /// Maximum number of messages to list [default: all]
        #[arg(long, value_name = "N")]
        limit: Option<usize>,
        #[command(flatten)]
        output: ListingArgs,
    },
    /// Explain whether the next message on a queue would fire its trigger
    ExplainTrigger(ExplainTriggerArgs),
}

pub(in crate::cli) fn run(command: &QueuesCommand) -> anyhow::Result<()> {
    match command {
        QueuesCommand::List { pattern, output } => list(pattern.as_deref(), output),
        QueuesCommand::Browse { queue, entry, limit, output } => {
            let path = format!("/queues/{}/messages", percent_encode(queue));
            match entry {
                Some(entry) => show(&format!("{path}/{}", percent_encode(entry)), output),
                None => browse(&path, *limit, output),
            }
        }
        QueuesCommand::ExplainTrigger(args) => explain_trigger::run(args),
    }
}

fn list(pattern: Option<&str>, output: &ListingArgs) -> anyhow::Result<()> {
    let (mut request, mut queues) =
        (MqscRequest::from("DISPLAY QLOCAL(*) CURDEPTH MAXDEPTH IPPROCS OPPROCS"), Vec::new());
    loop {
        let Page::<Value> { items, next } =
            output.get(&format!("/display?{}", serde_urlencoded::to_string(&request)?))?;
        queues.extend(items.iter().filter_map(ListedQueue::from_attributes));
        request.after = next;
        if request.after.is_none() {
            break;
        }
    }
    queues.retain(|queue| match pattern {
        Some(pattern) => mqe::area::matches(pattern.as_bytes(), queue.name.as_bytes()),
        None => queue.depth > 0 || !queue.name.starts_with("SYSTEM."),
    });
    output.format.print(&queues, "name depth depth_max open_input open_output", |queues| {
        table_from_items(&["QUEUE", "DEPTH", "MAX DEPTH", "OPEN INPUT", "OPEN OUTPUT"], queues, |queue| {
            let counts = [queue.depth, queue.depth_max, queue.open_input, queue.open_output];
            [queue.name.clone()].into_iter().chain(counts.map(|count| count.to_string())).collect()
        })
    })
}

#[derive(serde::Serialize)]
struct ListedQueue {
    name: String,
    depth: u64,
    depth_max: u64,
    open_input: u64,
    open_output: u64,
}

impl ListedQueue {
    fn from_attributes(attributes: &Value) -> Option<Self> {
        let number = |key: &str| attributes[key].as_str()?.parse().ok();
        Some(Self {
            name: attributes["QUEUE"].as_str()?.to_owned(),
            depth: number("CURDEPTH")?,
            depth_max: number("MAXDEPTH")?,
            open_input: number("IPPROCS")?,
            open_output: number("OPPROCS")?,
        })
    }
}

fn browse(path: &str, limit: Option<usize>, output: &ListingArgs) -> anyhow::Result<()> {
    let row = |message: &QueueMessage, now_ms| {
        let delay = message
            .not_before_ms
            .map(|at_ms| format!("  delayed until {}", super::delivery::timestamp(at_ms)));
        vec![
            message.entry.clone(),
            message.put_ms.map_or_else(|| "-".to_owned(), |at_ms| age(at_ms, now_ms)),
            message.user.clone(),
            message.application.clone(),
            message.payload_bytes.to_string(),
            message.unreadable.as_ref().unwrap_or(&message.message_id).clone() + &delay.unwrap_or_default(),
        ]
    };
    let heading = &["ENTRY", "AGE", "USER", "APPLICATION", "BYTES", "MSGID"];
    let columns = "entry message_id put_ms user application format priority payload_bytes";
    PagedList { service: &output.service, format: output.format, columns, limit, heading, row }
        .print(path, |after, limit| PageQuery { after, limit: Some(limit) })
}

fn show(path: &str, output: &ListingArgs) -> anyhow::Result<()> {
    let report = ReportArgs { service: output.service.clone(), json: output.format.json };
    report.print(path, |message: WithContent<QueueMessage>| message.decoded)
}
