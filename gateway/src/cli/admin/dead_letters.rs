//! `dead-letters list|show|retry|redirect|discard`: handles the messages that could not be delivered.

use std::io::{self, Write};

use anyhow::Context;
use base64::prelude::{BASE64_STANDARD, Engine};
use clap::{Args, Subcommand};

use super::pages::PagedList;
use crate::cli::AlreadyReported;
use crate::cli::destructive::{ConfirmArgs, DryRunArgs, prompt_to_continue};
use crate::cli::http::{ServiceArgs, percent_encode};
use crate::cli::response::{self, ListingArgs, ReportArgs};
use crate::cli::table::{age, format_pairs, time_and_age};
use crate::clock;
use crate::schema::human::count;
use crate::schema::{
    DeadLetter, DeadLetterAction, DeadLetterCause, DeadLetterCauses, DeadLetterFailure, DeadLetterOutcome,
    DeadLetterQuery, DeadLetterRequest, WithContent,
};

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway dead-letters list --causes\n  mqe-gateway dead-letters retry --device PUMP7"
)]
pub(in crate::cli) struct DeadLettersArgs {
    #[command(subcommand)]
    command: DeadLettersCommand,
}

#[derive(Debug, Subcommand)]
enum DeadLettersCommand {
    /// List dead letters, or count them by cause
    #[command(after_help = "Example:\n  mqe-gateway dead-letters list --device 'SHOP*' --reason Q_FULL")]
    List {
        #[command(flatten)]
        filter: LetterFilter,
        /// Count the letters by reason, and show the remedy for each
        #[arg(long)]
        causes: bool,
        /// Maximum number of letters to show
        #[arg(long, value_name = "NUMBER", conflicts_with = "causes")]
        limit: Option<usize>,
        #[command(flatten)]
        output: ListingArgs,
    },
    /// Show a dead letter with its cause and content
    #[command(after_help = "Example:\n  mqe-gateway dead-letters show 3-17 --raw > order.xml")]
    Show {
        /// Id from the list, or MsgId
        #[arg(value_name = "ID")]
        id: String,
        /// Print only the message data, unmodified
        #[arg(long, conflicts_with_all = ["json", "verbose"])]
        raw: bool,
        /// Also print every field of the descriptor and headers
        #[arg(long)]
        verbose: bool,
        #[command(flatten)]
        output: ReportArgs,
    },
    /// Send dead letters to their destinations again; fails if any is refused, and keeps those
    #[command(
        after_help = "Example:\n  mqe-gateway dead-letters retry --reason Q_FULL --dry-run\n  mqe-gateway dead-letters retry --all"
    )]
    Retry(ResendArgs),
    /// Send dead letters to another destination; fails if any is refused, and keeps those
    #[command(after_help = "Example:\n  mqe-gateway dead-letters redirect --device PUMP7 --to-device PUMP8")]
    Redirect {
        /// New device, or /NAME for a group
        #[arg(long, value_name = "DEVICE", required_unless_present = "to_queue")]
        to_device: Option<String>,
        /// New queue at that device, or without --to-device a queue of the gateway's queue manager
        #[arg(long, value_name = "QUEUE")]
        to_queue: Option<String>,
        #[command(flatten)]
        letters: ResendArgs,
    },
    /// Delete dead letters
    #[command(
        after_help = "Example:\n  mqe-gateway dead-letters discard 3-17\n  mqe-gateway dead-letters discard --reason 2085"
    )]
    Discard(ActionArgs),
}

#[derive(Debug, Args)]
struct LetterFilter {
    /// Ids from the list, or MsgIds
    #[arg(value_name = "ID")]
    ids: Vec<String>,
    /// Only letters for this device or /GROUP; * matches any characters
    #[arg(long, value_name = "DEVICE")]
    device: Option<String>,
    /// Only letters with this reason, such as 2053 or Q_FULL
    #[arg(long, value_name = "REASON")]
    reason: Option<String>,
}

#[derive(Debug, Args)]
struct ActionArgs {
    #[command(flatten)]
    filter: LetterFilter,
    /// Select every dead letter
    #[arg(long, conflicts_with_all = ["ids", "device", "reason"])]
    all: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: DryRunArgs,
}

#[derive(Debug, Args)]
struct ResendArgs {
    /// Do not run the exits; those that have already changed a letter are skipped anyway, unless it has no record
    #[arg(long)]
    skip_exits: bool,
    #[command(flatten)]
    letters: ActionArgs,
}

pub(in crate::cli) fn run(args: &DeadLettersArgs) -> anyhow::Result<()> {
    let request = |action| DeadLetterRequest { action, ..DeadLetterRequest::default() };
    match &args.command {
        DeadLettersCommand::List { filter, causes, limit, output } => list(filter, *causes, *limit, output),
        DeadLettersCommand::Show { id, raw: true, output, .. } => {
            let text =
                output.service.get_json(&format!("/dead-letters/{}?payload=true", percent_encode(id)))?;
            let letter: WithContent<DeadLetter> = response::parse(&text)?;
            io::stdout().write_all(&BASE64_STANDARD.decode(letter.payload_base64.unwrap_or_default())?)?;
            Ok(io::stdout().flush()?)
        }
        DeadLettersCommand::Show { id, verbose, output, .. } => {
            let path = format!("/dead-letters/{}?payload={}", percent_encode(id), output.json);
            output.print(&path, |letter| format_letter(letter, *verbose))
        }
        DeadLettersCommand::Retry(letters) => letters.run("retried", request(DeadLetterAction::Retry)),
        DeadLettersCommand::Discard(letters) => letters.run("discarded", request(DeadLetterAction::Discard)),
        DeadLettersCommand::Redirect { to_device, to_queue, letters } => {
            let to_device = to_device.clone();
            let to_queue = to_queue.clone();
            letters.run(
                "redirected",
                DeadLetterRequest { to_device, to_queue, ..request(DeadLetterAction::Redirect) },
            )
        }
    }
}

impl LetterFilter {
    fn to_query(&self) -> DeadLetterQuery {
        let id = (!self.ids.is_empty()).then(|| self.ids.join(","));
        DeadLetterQuery {
            id,
            device: self.device.clone(),
            reason: self.reason.clone(),
            ..DeadLetterQuery::default()
        }
    }
}

impl ResendArgs {
    fn run(&self, verb: &str, request: DeadLetterRequest) -> anyhow::Result<()> {
        self.letters.run(verb, DeadLetterRequest { skip_exits: self.skip_exits, ..request })
    }
}

impl ActionArgs {
    fn run(&self, verb: &str, request: DeadLetterRequest) -> anyhow::Result<()> {
        let Self {
            filter: LetterFilter { ids, device, reason },
            all,
            output: DryRunArgs { dry_run, result },
            ..
        } = self;
        anyhow::ensure!(
            *all || !ids.is_empty() || device.is_some() || reason.is_some(),
            "select the letters by ID, --device or --reason, or pass --all"
        );
        let DeadLetterCauses { total, through, queue, .. } = self.count_and_confirm(verb)?;
        let ids = ids.clone();
        let device = device.clone();
        let reason = reason.clone();
        let mut request = DeadLetterRequest {
            ids,
            device,
            reason,
            all: *all,
            through,
            queue: Some(queue),
            dry_run: *dry_run,
            ..request
        };
        let mut sum = DeadLetterOutcome::default();
        while sum.selected < total {
            let batch = result.service.post_change("/dead-letters/actions", &request);
            let batch = match sum.selected {
                0 => batch?,
                done => batch.with_context(|| {
                    format!(
                        "stopped after {done} of {}; repeat the command to continue",
                        count(total, "letter")
                    )
                })?,
            };
            add_batch(&mut sum, batch);
            let Some(next) = sum.next.take() else { break };
            if sum.selected >= total {
                break;
            }
            request.after = Some(next);
            _ = writeln!(io::stderr(), "{} of {}", sum.selected, count(total, "dead letter"));
        }
        let text = if result.json { serde_json::to_string(&sum)? } else { format_outcome(&sum, &request) };
        let printed = writeln!(io::stdout(), "{}", user_input::escape_lines(&text));
        anyhow::ensure!(sum.failed == 0, AlreadyReported);
        Ok(printed?)
    }

    fn count_and_confirm(&self, verb: &str) -> anyhow::Result<DeadLetterCauses> {
        let service = &self.output.result.service;
        for id in &self.filter.ids {
            let found = causes(service, &DeadLetterQuery { id: Some(id.clone()), ..self.filter.to_query() })?;
            anyhow::ensure!(found.total > 0, "no matching dead letter has the id {id}; nothing was changed");
        }
        let found = causes(service, &self.filter.to_query())?;
        // The copies of a group message share its MsgId, so one id can select many letters.
        if found.total > self.filter.ids.len() as u64 && !self.output.dry_run {
            let line = format!("{} will be {verb}", count(found.total, "dead letter"));
            if self.confirm.needs_confirmation(service)? {
                prompt_to_continue(&[line])?;
            } else {
                eprintln!("{line}");
            }
        }
        note_remote_letters(&found);
        Ok(found)
    }
}

fn causes(service: &ServiceArgs, query: &DeadLetterQuery) -> anyhow::Result<DeadLetterCauses> {
    response::parse(
        &service.get_json(&format!("/dead-letters/causes?{}", serde_urlencoded::to_string(query)?))?,
    )
}

fn note_remote_letters(found: &DeadLetterCauses) {
    for remote in &found.remote {
        eprintln!("note: {}; handle those with `re-drive --connect`", user_input::escape(remote));
    }
}

fn list(
    filter: &LetterFilter,
    by_cause: bool,
    limit: Option<usize>,
    ListingArgs { service, format }: &ListingArgs,
) -> anyhow::Result<()> {
    let found = causes(service, &filter.to_query())?;
    if by_cause {
        format.print(
            &found.causes,
            "reason reason_name letters oldest_ms destinations explanation",
            |causes| {
                let total = format!("{} on {}\n", count(found.total, "dead letter"), found.queue);
                [total].into_iter().chain(causes.iter().map(format_cause)).collect()
            },
        )?;
    } else {
        let heading = &["ID", "DESTINATION", "REASON", "AGE", "BYTES", "MSGID"];
        let columns =
            "entry device queue q_mgr reason reason_name explanation since_ms payload_bytes message_id";
        PagedList { service, format: *format, columns, limit, heading, row }.print(
            "/dead-letters",
            |after, limit| DeadLetterQuery {
                after: after.and_then(|after| after.parse().ok()),
                limit: Some(limit),
                ..filter.to_query()
            },
        )?;
    }
    note_remote_letters(&found);
    Ok(())
}

fn row(letter: &DeadLetter, now_ms: u64) -> Vec<String> {
    vec![
        letter.entry.clone(),
        letter.destination(),
        format!("{} {}", letter.reason.unwrap_or(0), letter.reason_name),
        letter.since_ms.map_or_else(|| "-".to_owned(), |at_ms| age(at_ms, now_ms)),
        letter.payload_bytes.to_string(),
        letter.message_id.clone(),
    ]
}

fn format_cause(cause: &DeadLetterCause) -> String {
    let mut lines = vec![
        ("reason", format!("{} {}: {}", cause.reason, cause.reason_name, cause.meaning)),
        ("letters", cause.letters.to_string()),
        ("such as", cause.destinations.join(", ")),
    ];
    lines.extend(cause.oldest_ms.map(|at_ms| ("oldest", time_and_age(at_ms, clock::now().wall_ms))));
    lines.extend(cause.explanation.clone().map(|text| ("detail", text)));
    lines.push(("fix", cause.remedy.to_string()));
    format!("\n{}", format_pairs(&lines))
}

fn format_letter(
    WithContent { summary: letter, text, decoded, .. }: WithContent<DeadLetter>,
    is_verbose: bool,
) -> String {
    let mut lines = vec![
        ("id", letter.entry.clone()),
        ("message id", letter.message_id.clone()),
        ("destination", letter.destination()),
        ("reason", format!("{} {}: {}", letter.reason.unwrap_or(0), letter.reason_name, letter.meaning)),
    ];
    lines.extend(letter.explanation.map(|text| ("detail", text)));
    lines.extend(letter.origin.map(|origin| ("from", origin)));
    if !letter.changed_by.is_empty() {
        lines.push(("changed by", letter.changed_by.join(", ")));
    }
    lines.extend(letter.since_ms.map(|at_ms| ("since", time_and_age(at_ms, clock::now().wall_ms))));
    lines.extend([("fix", letter.remedy.into_owned()), ("data", count(letter.payload_bytes, "byte"))]);
    let content = match text {
        Some(text) if !is_verbose => text,
        _ => decoded,
    };
    format!("{}\n{}\n", format_pairs(&lines), content.trim_end())
}

fn add_batch(sum: &mut DeadLetterOutcome, batch: DeadLetterOutcome) {
    sum.selected += batch.selected;
    sum.succeeded += batch.succeeded;
    sum.forwarded += batch.forwarded;
    sum.withdrawn += batch.withdrawn;
    sum.unchecked += batch.unchecked;
    sum.incomplete_messages = batch.incomplete_messages.or(sum.incomplete_messages);
    sum.failed += batch.failed;
    sum.message_ids.extend(batch.message_ids);
    sum.next = batch.next;
    batch.failures.into_iter().for_each(|failure| sum.list_failure(failure));
}

fn format_outcome(outcome: &DeadLetterOutcome, request: &DeadLetterRequest) -> String {
    let DeadLetterOutcome { selected, succeeded, forwarded, withdrawn, unchecked, failed, .. } = *outcome;
    if selected == 0 {
        return "no dead letter matches".to_owned();
    }
    let (auxiliary, failure) = if request.dry_run { ("would be ", "would fail") } else { ("", "failed") };
    let success =
        if request.action == DeadLetterAction::Discard { "discarded" } else { "queued for delivery" };
    let mut lines = vec![format!(
        "{} {auxiliary}{success}, {failed} {failure}",
        count(succeeded - withdrawn, "dead letter")
    )];
    if withdrawn > 0 {
        lines.push(format!("  {withdrawn} more {auxiliary}removed without delivery: cancelled, or replaced by a newer version"));
    }
    if forwarded > 0 {
        lines.push(format!("  {forwarded} {auxiliary}passed on to another queue manager or gateway, which decides the outcome"));
    }
    if unchecked > 0 {
        lines.push(format!(
            "  warning: {unchecked} {auxiliary}sent without a check for duplicates, because this action bypasses the exits"
        ));
    }
    if let Some(incomplete @ 1..) = outcome.incomplete_messages {
        let messages = count(incomplete, "segmented message");
        lines.push(format!(
            "  {messages} cannot be delivered until the remaining segments arrive or are retried"
        ));
    }
    for DeadLetterFailure { destination, error, letters, .. } in &outcome.failures {
        lines.push(user_input::escape(&format!("  {letters} for {destination}: {error}")).into_owned());
    }
    let unlisted = failed - outcome.failures.iter().map(|failure| failure.letters).sum::<u64>();
    lines.extend((unlisted > 0).then(|| format!("  and {unlisted} more")));
    lines.extend(request.dry_run.then(|| "dry run: nothing was changed".to_owned()));
    lines.join("\n")
}
