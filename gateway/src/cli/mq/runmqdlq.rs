//! `runmqdlq`: the dead-letter handler, which retries, forwards or discards dead letters according to a rules
//! table.

use std::io::{self, LineWriter};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::Args;
use mq_wire::{NameError, QMgrName, QName};
use user_input::{CappedErrors, Kind};

use super::connect::{ADMIN_CHANNEL, ToolConnectArgs};
use crate::cli::block_on;
use crate::dead_letters::{Settings, Table, Totals, run_handler};
use crate::telemetry::{self, Output};

/// The exit status when dead letters remain on the queue.
const EXIT_LETTERS_REMAIN: u8 = 4;
/// The exit status when the handler could not start or finish.
const EXIT_FAILED: u8 = 8;

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway runmqdlq DEV.DEAD.LETTER.QUEUE < dead.rules\n  mqe-gateway runmqdlq -f \
         dead.rules --dry-run\n\n\
         A rules table has one entry per line (a trailing + continues the line):\n\
         \x20 WAIT(NO) RETRYINT(30)\n\
         \x20 REASON(MQRC_Q_FULL) ACTION(RETRY) RETRY(5)\n\
         \x20 DESTQ(SHOP.*) ACTION(FWD) FWDQ(SHOP.REPAIR) HEADER(NO)\n\
         \x20 ACTION(FWD) FWDQ(REALLY.DEAD)\n\n\
         The first matching rule is tried RETRY times, RETRYINT seconds apart, followed by the next \
         matching rule. Messages that no rule handles stay on the queue. Without WAIT the handler runs \
         until it is stopped.\n\n\
         When a trigger monitor starts the handler, the queue name can come from the trigger message.\n\n\
         Exit status: 0 no dead letters remain, 4 some remain, 8 the handler could not start or continue."
)]
pub(in crate::cli) struct RunmqdlqArgs {
    /// Dead-letter queue [default: INPUTQ in the rules table, otherwise the queue manager's DEADQ]
    #[arg(value_name = "QUEUE", value_parser = queue)]
    queue: Option<QName>,
    /// Expected queue manager name; the command fails if it differs [default: INPUTQM in the rules table,
    /// otherwise any]
    #[arg(value_name = "QMGR", value_parser = q_mgr)]
    qmgr: Option<QMgrName>,
    /// Trigger message, appended by a trigger monitor
    #[arg(hide = true)]
    _trigger: Option<String>,
    /// Rules table file [default: standard input]
    #[arg(short = 'f', long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Connect as an MQ client (see --connect or MQSERVER)
    #[arg(short = 'c')]
    client: bool,
    /// Show the rule and action for each message without changing anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connect: ToolConnectArgs,
}

/// Returns the field at the given byte range of an MQTMC2 trigger message, or `None` if `text` is not a
/// trigger message.
fn trigger_field(text: &str, range: std::ops::Range<usize>) -> Option<&str> {
    text.strip_prefix("TMC ").and_then(|_| text.get(range)).map(str::trim_end)
}

/// Parses a queue name or extracts it from a trigger message, so that a trigger monitor can start the handler
/// directly.
fn queue(text: &str) -> Result<QName, NameError> {
    QName::new(trigger_field(text, 8..56).unwrap_or(text))
}

fn q_mgr(text: &str) -> Result<QMgrName, NameError> {
    QMgrName::new(trigger_field(text, 684..732).unwrap_or(text))
}

pub(in crate::cli) fn run(args: &RunmqdlqArgs) -> ExitCode {
    let result = read_table(args).and_then(|table| block_on(handle(args, table)));
    match result {
        Ok(Totals { remaining: 0, .. }) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::from(EXIT_LETTERS_REMAIN),
        Err(error) => {
            crate::cli::report(&error);
            ExitCode::from(EXIT_FAILED)
        }
    }
}

fn read_table(args: &RunmqdlqArgs) -> anyhow::Result<Table> {
    let source = args.file.as_ref().map_or_else(|| "rules".to_owned(), |file| file.display().to_string());
    let text = user_input::read_or_stdin(args.file.as_deref(), Kind::RULES);
    Table::parse(&text.with_context(|| format!("cannot read {source}"))?).map_err(|syntax_errors| {
        let errors: CappedErrors =
            syntax_errors.iter().map(|syntax_error| format!("{source}:{syntax_error}")).collect();
        errors.lines().for_each(|line| telemetry::print_error(format_args!("{line}")));
        anyhow::anyhow!("the rules table has errors: {}; no messages were processed", syntax_errors.len())
    })
}

async fn handle(args: &RunmqdlqArgs, table: Table) -> anyhow::Result<Totals> {
    let q_mgr = args.qmgr.or(table.control.q_mgr).unwrap_or(QMgrName::BLANK);
    let connection = match args.client {
        true => args.connect.destination("runmqdlq", ADMIN_CHANNEL, q_mgr)?.connect_once().await?,
        false => args.connect.connect("runmqdlq", ADMIN_CHANNEL, q_mgr).await?,
    };
    let queue = args.queue.or(table.control.queue);
    let settings =
        Settings { table, dry_run: args.dry_run, is_re_drive: false, msg_id_filter: None, rate_max: None };
    if args.dry_run {
        return run_handler(connection, queue, settings, io::stdout()).await;
    }
    // The handler may run for months, so it must not block if its output is not being read.
    let output = Output::new(io::stdout());
    let totals = run_handler(connection, queue, settings, LineWriter::new(output.writer())).await;
    output.close();
    totals
}
