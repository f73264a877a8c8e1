//! `sources list|test|start|stop|pause|resume|discard`: manages transmission queue sources and their outboxes.

use clap::{Args, Subcommand, ValueEnum};

use crate::cli::destructive::{ConfirmArgs, DryRunArgs};
use crate::cli::preflight;
use crate::cli::response::ListingArgs;
use crate::cli::table::{bytes, table_from_items, time};
use crate::schema::{ClearedOutbox, Operation, SourceAct, SourceReport};

const CSV_COLUMNS: &str = "name kind queue queue_manager state moved parked dead_lettered discarded expired \
    waiting next_try_ms reason";

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway sources list\n  mqe-gateway sources stop hq\n  mqe-gateway sources start hq"
)]
pub(in crate::cli) struct SourcesArgs {
    #[command(subcommand)]
    command: SourcesCommand,
}

#[derive(Debug, Subcommand)]
enum SourcesCommand {
    /// List sources and outboxes with their state
    #[command(after_help = "Example:\n  mqe-gateway sources list --json")]
    List(ListingArgs),
    /// Check a source's connection, queues, permissions and limits, and print the MQSC that fixes each
    /// failure
    Test(preflight::TestArgs),
    /// Start a source, including one that stopped after an error
    #[command(after_help = "Example:\n  mqe-gateway sources start hq")]
    Start {
        #[command(flatten)]
        selection: SourceSelection,
        /// Confirm that the queue manager was replaced and that its last batch cannot be redelivered
        #[arg(long)]
        new_queue_manager: bool,
        /// Resolve in-doubt puts after the outbox was restored or its sync message was cleared:
        /// drained if they reached the queue manager, again to resend them
        #[arg(long, value_name = "drained|again")]
        outbox: Option<OutboxResolution>,
    },
    /// Stop a source and its outbox, closing their connections
    #[command(after_help = "Example:\n  mqe-gateway sources stop hq")]
    Stop(SourceSelection),
    /// Pause message transfer without disconnecting
    #[command(after_help = "Example:\n  mqe-gateway sources pause hq")]
    Pause(SourceSelection),
    /// Discard an unreadable outbox entry so that later puts can proceed; its message is lost
    #[command(alias = "drop", after_help = "Example:\n  mqe-gateway sources discard hq 3-17")]
    Discard {
        /// Source name
        #[arg(value_name = "SOURCE")]
        name: String,
        /// Entry id, as shown by `mqe-gateway status`
        #[arg(value_name = "ID")]
        entry: String,
        #[command(flatten)]
        output: DryRunArgs,
    },
    /// Resume a paused source
    #[command(after_help = "Example:\n  mqe-gateway sources resume hq")]
    Resume(SourceSelection),
}

#[derive(Debug, Args)]
struct SourceSelection {
    /// Source name
    #[arg(value_name = "SOURCE")]
    name: Option<String>,
    /// Select every source, as omitting the name does
    #[arg(long, conflicts_with = "name")]
    all: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: DryRunArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum OutboxResolution {
    Drained,
    Again,
}

pub(in crate::cli) fn run(args: &SourcesArgs) -> anyhow::Result<()> {
    let (selection, act, new_queue_manager, outbox) = match &args.command {
        SourcesCommand::List(output) => {
            return output.format.print(&output.get::<Vec<_>>("/sources")?, CSV_COLUMNS, list);
        }
        SourcesCommand::Test(args) => return preflight::run(args),
        SourcesCommand::Start { selection, new_queue_manager, outbox } => {
            let outbox = outbox.map(|outbox| match outbox {
                OutboxResolution::Drained => ClearedOutbox::Drained,
                OutboxResolution::Again => ClearedOutbox::Again,
            });
            (selection, SourceAct::Start, *new_queue_manager, outbox)
        }
        SourcesCommand::Discard { name, entry, output } => {
            return output.operate(&Operation::DropEntry { source: name.clone(), entry: entry.clone() });
        }
        SourcesCommand::Stop(selection) => (selection, SourceAct::Stop, false, None),
        SourcesCommand::Pause(selection) => (selection, SourceAct::Pause, false, None),
        SourcesCommand::Resume(selection) => (selection, SourceAct::Resume, false, None),
    };
    let SourceSelection { name, confirm, output, .. } = selection;
    let operation = Operation::Source { name: name.clone(), act, new_queue_manager, outbox };
    if name.is_none() && !output.dry_run {
        if matches!(act, SourceAct::Stop | SourceAct::Pause) {
            confirm.confirm(&output.result.service, &operation)?;
        } else if new_queue_manager || outbox.is_some() {
            // These options decide about the messages in doubt of every source.
            confirm.confirm_if_required(&output.result.service, &operation)?;
        }
    }
    output.operate(&operation)
}

fn list(sources: &[SourceReport]) -> String {
    let row = |s: &SourceReport| {
        let waiting = match s.kind.as_str() {
            "outbox" => format!("{} ({})", s.waiting, bytes(s.waiting_bytes)),
            _ => String::new(),
        };
        let next =
            s.next_try_ms.and_then(time).map_or_else(String::new, |at| at.strftime("%H:%M:%S").to_string());
        let numbers =
            [s.moved, s.parked, s.dead_lettered, s.discarded, s.expired].map(|number| number.to_string());
        let head = [&s.name, &s.kind, &s.queue, &s.queue_manager, &s.state].map(Clone::clone);
        let tail = [waiting, next, s.remark()];
        head.into_iter().chain(numbers).chain(tail).collect()
    };
    let head = [
        "SOURCE",
        "KIND",
        "QUEUE",
        "QUEUE MANAGER",
        "STATE",
        "MOVED",
        "PARKED",
        "DEAD LETTERS",
        "DISCARDED",
        "EXPIRED",
        "WAITING",
        "NEXT TRY",
        "REASON",
    ];
    table_from_items(&head, sources, row)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_sources_as_table() {
        let source = SourceReport {
            name: "hq".to_owned(),
            kind: "remote".to_owned(),
            queue: "GATE1".to_owned(),
            queue_manager: "HQ".to_owned(),
            state: "RETRYING".to_owned(),
            reason: Some("nobody answers".to_owned()),
            next_try_ms: Some(3_723_000),
            moved: 7,
            ..Default::default()
        };
        let text = list(&[source]);
        assert!(text.ends_with("01:02:03  nobody answers\n"), "{text}");
        assert!(text.contains("hq      remote  GATE1  HQ             RETRYING      7"), "{text}");
    }
}
