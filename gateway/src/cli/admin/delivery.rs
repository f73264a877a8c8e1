//! `deliveries`: shows what became of a message at each device, withdraws its copies, and steers its rollout.

use std::io::{self, Write};

use clap::{Args, Subcommand};
use mq_wire::MsgId;
use mqe::area::CopyState;

use super::pages::PagedList;
use crate::cli::destructive::{ConfirmArgs, DryRunArgs};
use crate::cli::http::ServiceArgs;
use crate::cli::response::{self, ListFormat, ListingArgs};
use crate::cli::table::{format_pairs, time_and_age};
use crate::clock;
use crate::schema::{
    BehindReport, CopyFilter, CopyQuery, CopyReport, DeliveryKind, DeliveryQuery, DeliveryReport, Operation,
    PageQuery, human, parse_msg_id,
};

#[derive(Debug, Subcommand)]
#[command(after_help = "Example:\n  mqe-gateway deliveries list")]
pub(in crate::cli) enum DeliveriesCommand {
    /// List the messages to groups and the scheduled ones, newest first
    #[command(after_help = "Example:\n  mqe-gateway deliveries list --limit 10")]
    List {
        /// List only the current messages, which new members of their groups get
        #[arg(long)]
        current: bool,
        /// List only the messages that wait for their time
        #[arg(long, conflicts_with = "current")]
        scheduled: bool,
        /// Maximum number of messages to list [default: all]
        #[arg(long, value_name = "N")]
        limit: Option<usize>,
        #[command(flatten)]
        output: ListingArgs,
    },
    /// Show what became of a message at each device
    #[command(mut_arg("msg_id", |arg| arg.required(true)))]
    Show(DeliveryArgs),
    /// Withdraw all waiting copies of a message, and list the devices for which it is too late
    Cancel(CancelArgs),
    /// Cancel a retained message or a rollout, and send the previous version to the devices that have it
    #[command(
        after_help = "Example:\n  mqe-gateway deliveries rollback 414D5120514D312020202020202020200000010000000002"
    )]
    Rollback(CancelArgs),
    /// List the devices that differ from the version that they should have
    #[command(after_help = "Example:\n  mqe-gateway deliveries behind --limit 20")]
    Behind {
        /// Maximum number of entries to list [default: all]
        #[arg(long, value_name = "N")]
        limit: Option<usize>,
        #[command(flatten)]
        output: ListingArgs,
    },
    /// Stop a rollout from releasing further waves
    #[command(
        after_help = "Example:\n  mqe-gateway deliveries pause 414D5120514D312020202020202020200000010000000002"
    )]
    Pause(RolloutArgs),
    /// Continue a paused rollout; if it has paused itself, its waves so far count as passed
    #[command(
        after_help = "Example:\n  mqe-gateway deliveries resume 414D5120514D312020202020202020200000010000000002"
    )]
    Resume(RolloutArgs),
    /// Send a rollout's message again to the devices that have failed, or given no result in time
    #[command(
        after_help = "Example:\n  mqe-gateway deliveries retry 414D5120514D312020202020202020200000010000000002"
    )]
    Retry(RolloutArgs),
    /// Send a device the current messages of its groups again
    #[command(after_help = "Example:\n  mqe-gateway deliveries resend SHOP7")]
    Resend {
        /// Device name
        #[arg(value_name = "DEVICE")]
        device: String,
        /// Send only this current message [default: all]
        #[arg(value_name = "MSGID", value_parser = parse_msg_id)]
        msg_id: Option<MsgId>,
        #[command(flatten)]
        output: DryRunArgs,
    },
}

#[derive(Debug, Args)]
pub(in crate::cli) struct RolloutArgs {
    /// Hexadecimal MsgId or JMSMessageID
    #[arg(value_name = "MSGID", value_parser = |text: &str| parse_msg_id(text).map(|id| id.to_string()))]
    msg_id: String,
    #[command(flatten)]
    output: DryRunArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  \
    mqe-gateway deliveries show 414D5120514D312020202020202020200000010000000002 --missing\n\n\
    Exit status: 1 if the message is not found.")]
pub(in crate::cli) struct DeliveryArgs {
    /// Hexadecimal MsgId or JMSMessageID
    #[arg(value_name = "MSGID", value_parser = parse_msg_id)]
    msg_id: Option<MsgId>,
    /// List only the devices that have not confirmed it, have failed, or gave no result in time
    #[arg(long, requires = "msg_id")]
    missing: bool,
    /// List only the devices whose copy has this state, such as waiting, dead_lettered or failed, or too_late after `cancel`
    #[arg(long, requires = "msg_id", conflicts_with = "missing", value_parser = |text: &str| text.parse::<CopyFilter>().map(|_| text.to_owned()))]
    state: Option<String>,
    /// Maximum number of devices to list [default: all]
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
    #[command(flatten)]
    output: ListingArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  \
    mqe-gateway deliveries cancel 414D5120514D312020202020202020200000010000000002\n\n\
    Exit status: 0 even if it came too late for some devices, and 1 if the message is not found.")]
pub(in crate::cli) struct CancelArgs {
    /// Hexadecimal MsgId or JMSMessageID
    #[arg(value_name = "MSGID", value_parser = parse_msg_id)]
    msg_id: MsgId,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: DryRunArgs,
}

/// A selection of a message's devices.
struct DeviceList<'a> {
    service: &'a ServiceArgs,
    msg_id: MsgId,
    state: Option<&'a str>,
    limit: Option<usize>,
}

pub(in crate::cli) fn run(command: &DeliveriesCommand) -> anyhow::Result<()> {
    match command {
        DeliveriesCommand::List { current, scheduled, limit, output } => {
            let only =
                current.then_some(DeliveryKind::Current).or(scheduled.then_some(DeliveryKind::Scheduled));
            list_messages(only, *limit, output)
        }
        DeliveriesCommand::Pause(RolloutArgs { msg_id, output }) => {
            output.operate(&Operation::PauseRollout { message_id: msg_id.clone() })
        }
        DeliveriesCommand::Resume(RolloutArgs { msg_id, output }) => {
            output.operate(&Operation::ResumeRollout { message_id: msg_id.clone() })
        }
        DeliveriesCommand::Retry(RolloutArgs { msg_id, output }) => {
            output.operate(&Operation::RetryRollout { message_id: msg_id.clone() })
        }
        DeliveriesCommand::Resend { device, msg_id, output } => output.operate(&Operation::ResendCurrent {
            device: device.clone(),
            message_id: msg_id.map(|id| id.to_string()),
        }),
        DeliveriesCommand::Rollback(CancelArgs { msg_id, confirm, output }) => {
            let operation = Operation::RollBackMessage { message_id: msg_id.to_string() };
            if !output.dry_run {
                confirm.confirm(&output.result.service, &operation)?;
            }
            output.operate(&operation)
        }
        DeliveriesCommand::Behind { limit, output } => list_behind(*limit, output),
        DeliveriesCommand::Show(args) => show(args),
        DeliveriesCommand::Cancel(args) => cancel(args),
    }
}

pub(in crate::cli) fn show(
    DeliveryArgs { msg_id, missing, state, limit, output }: &DeliveryArgs,
) -> anyhow::Result<()> {
    let Some(msg_id) = *msg_id else { return list_messages(None, *limit, output) };
    let state = if *missing { Some("missing") } else { state.as_deref() };
    let devices = DeviceList { service: &output.service, msg_id, state, limit: *limit };
    if output.format.json {
        return devices.print_with_report("devices");
    }
    if output.format.is_table() {
        write!(io::stdout(), "{}", format_report(&output.get(&devices.report_path())?))?;
    }
    devices.print(output.format)
}

pub(in crate::cli) fn cancel(CancelArgs { msg_id, confirm, output }: &CancelArgs) -> anyhow::Result<()> {
    let (operation, service) =
        (Operation::CancelMessage { message_id: msg_id.to_string() }, &output.result.service);
    let too_late = DeviceList { service, msg_id: *msg_id, state: Some("too_late"), limit: None };
    // A message that was waiting for its delivery delay leaves no record, and one that devices have missed needs none.
    let find_report = || -> anyhow::Result<Option<DeliveryReport>> {
        let reply = service.get(&too_late.report_path())?;
        (reply.status != 404).then(|| response::parse(&reply.into_success_body()?)).transpose()
    };
    if !output.dry_run
        && confirm.is_required_by(service)?
        && let Some(report) = find_report()?
        && (report.copies > 1 || report.state == "copying" || report.is_current || report.rollout.is_some())
    {
        confirm.confirm(service, &operation)?;
    }
    if output.result.json && !output.dry_run {
        service.post_operation(&operation)?;
        let report = find_report()?.unwrap_or_else(|| DeliveryReport {
            message_id: msg_id.to_string(),
            state: "finished".to_owned(),
            is_cancelled: true,
            ..DeliveryReport::default()
        });
        if report.copies > 0 {
            return too_late.print_with_report("too_late");
        }
        let mut report = serde_json::to_value(report)?;
        report["too_late"] = serde_json::json!([]);
        return Ok(writeln!(io::stdout(), "{report:#}")?);
    }
    output.operate(&operation)?;
    let Some(DeliveryReport { counts, state, .. }) = find_report()? else { return Ok(()) };
    if output.dry_run
        || state == "cancelling"
        || counts.waiting + counts.in_doubt + counts.delivered + counts.moved == 0
    {
        return Ok(());
    }
    writeln!(io::stdout())?;
    too_late.print(ListFormat::default())
}

impl DeviceList<'_> {
    fn report_path(&self) -> String {
        format!("/deliveries/{}", self.msg_id)
    }

    fn print(&self, format: ListFormat) -> anyhow::Result<()> {
        let row = |copy: &CopyReport, _| {
            let result = copy.result.as_ref().filter(|result| *result != "awaited");
            let mut state = result.unwrap_or(&copy.state).replace('_', " ");
            state.extend(copy.text.iter().filter(|text| !text.is_empty()).map(|text| format!(": {text}")));
            vec![copy.id.as_deref().or(copy.name.as_deref()).unwrap_or("(removed)").to_owned(), state]
        };
        let query =
            |after, limit| CopyQuery { state: self.state.map(str::to_owned), after, limit: Some(limit) };
        let heading = &["DEVICE", "STATE"];
        let has_results = format.csv
            && response::parse::<DeliveryReport>(&self.service.get_json(&self.report_path())?)?
                .results
                .is_some();
        let columns = if has_results { "name state result text" } else { "name state" };
        PagedList { service: self.service, format, columns, limit: self.limit, heading, row }
            .print(&format!("{}/devices", self.report_path()), query)
    }

    /// Prints the report as JSON, with the devices under `key`. They are streamed, because there may be a million.
    fn print_with_report(&self, key: &str) -> anyhow::Result<()> {
        let report = self.service.get_json(&self.report_path())?;
        let fields = report.trim_end().strip_suffix('}').unwrap_or_default();
        write!(io::stdout(), "{},\n\"{key}\":", user_input::escape_lines(fields))?;
        self.print(ListFormat { json: true, csv: false })?;
        Ok(writeln!(io::stdout(), "}}")?)
    }
}

fn list_messages(
    only: Option<DeliveryKind>,
    limit: Option<usize>,
    output: &ListingArgs,
) -> anyhow::Result<()> {
    let row = |report: &DeliveryReport, now_ms| {
        let mut counts = report.counts;
        counts.waiting += std::mem::take(&mut counts.in_doubt);
        let used = counts.to_array().into_iter().zip(CopyState::ALL).filter(|(count, _)| *count > 0);
        let copies = used.map(|(count, (state, name))| {
            format!("{count} {}", if state.is_pending() { "pending" } else { name })
        });
        let failures =
            report.results.iter().flat_map(|it| [(it.failed, "failed"), (it.no_result, "without a result")]);
        let failures =
            failures.filter(|(count, _)| *count > 0).map(|(count, name)| format!("; {count} {name}"));
        let copies = Vec::from_iter(copies).join(", ").replace('_', " ") + &String::from_iter(failures);
        vec![
            report.message_id.clone(),
            report.address.clone(),
            human::age(report.arrived_ms, now_ms),
            state(report),
            copies,
        ]
    };
    let heading = &["MSGID", "ADDRESS", "AGE", "STATE", "COPIES"];
    let counts = CopyState::ALL.map(|(_, name)| format!(" counts.{name}")).concat();
    let columns = &format!("message_id address arrived_ms state is_cancelled copies{counts}");
    PagedList { service: &output.service, format: output.format, columns, limit, heading, row }
        .print("/deliveries", |after, limit| DeliveryQuery { only, after, limit: Some(limit) })
}

fn list_behind(limit: Option<usize>, output: &ListingArgs) -> anyhow::Result<()> {
    let row = |BehindReport { name, id, version }: &BehindReport, _| {
        let cell = |text: &Option<String>| text.clone().unwrap_or_else(|| "-".to_owned());
        let device = id.as_ref().unwrap_or(name).clone();
        vec![device, version.subject(), cell(&version.has), cell(&version.should_have), cell(&version.why)]
    };
    let heading = &["DEVICE", "QUEUE AND KEY", "HAS", "SHOULD HAVE", "WHY"];
    let columns = "name queue replace_key has should_have difference";
    PagedList { service: &output.service, format: output.format, columns, limit, heading, row }
        .print("/behind", |after, limit| PageQuery { after, limit: Some(limit) })
}

fn state(report: &DeliveryReport) -> String {
    let ending = report
        .rollout
        .as_ref()
        .map(|rollout| &*rollout.state)
        .filter(|state| ["replaced", "expired"].contains(state));
    let remarks =
        [report.is_cancelled.then_some("cancelled"), ending, report.is_current.then_some("current")];
    let due = report.not_before_ms.filter(|_| report.state == "scheduled");
    let state =
        due.map_or_else(|| report.state.clone(), |at_ms| format!("scheduled for {}", timestamp(at_ms)));
    Vec::from_iter([&*state].into_iter().chain(remarks.into_iter().flatten())).join(", ")
}

fn format_report(report: &DeliveryReport) -> String {
    let time = |at_ms| time_and_age(at_ms, clock::now().wall_ms);
    let source = report.from_history.then_some("the message history, because it has no delivery record");
    let facts = [
        ("address", report.address.clone()),
        ("sender", report.user.clone()),
        ("replace key", report.replace_key.clone().unwrap_or_default()),
        ("arrived", time(report.arrived_ms)),
        ("not before", report.not_before_ms.map(timestamp).unwrap_or_default()),
        ("finished", report.finished_ms.map(time).unwrap_or_default()),
        ("state", state(report)),
        ("paused because", report.pause_reason().unwrap_or_default().to_owned()),
        (
            "wave ends",
            report.rollout.as_ref().and_then(|it| it.deadline_ms).map(timestamp).unwrap_or_default(),
        ),
        ("source", source.unwrap_or_default().to_owned()),
        ("copies", report.copies.to_string()),
    ];
    let names = CopyState::ALL.map(|(_, name)| format!("  {}", name.replace('_', " ")));
    let counts =
        names.iter().map(String::as_str).zip(report.counts.to_array().map(|count| count.to_string()));
    let mut pairs = Vec::from_iter(facts.into_iter().filter(|(_, value)| !value.is_empty()).chain(counts));
    if let Some(results) = &report.results {
        let counts = [
            ("  applied", results.applied),
            ("  awaited", results.awaited),
            ("  no result", results.no_result),
            ("  failed", results.failed),
        ];
        pairs.push(("results", counts.iter().map(|(_, count)| count).sum::<u64>().to_string()));
        pairs.extend(counts.map(|(name, count)| (name, count.to_string())));
        let failures = results.failures.iter().filter(|failure| !failure.text.is_empty());
        pairs.extend(
            failures.map(|failure| ("    with text", format!("{} x {:?}", failure.count, failure.text))),
        );
    }
    let names = Vec::from_iter(
        (1..).zip(&report.waves).map(|(number, wave)| format!("wave {number}: {}", wave.name)),
    );
    let released = report.rollout.as_ref().map_or(usize::MAX, |rollout| rollout.released.into());
    for (index, (name, wave)) in names.iter().zip(&report.waves).enumerate() {
        let retrying =
            if wave.retrying > 0 { format!(", {} being retried", wave.retrying) } else { String::new() };
        let mut progress =
            format!("{} of {} succeeded, {} failed{retrying}", wave.succeeded, wave.copies, wave.failed);
        // A device that has failed counts in the wave if it is being sent the rollout's own copy.
        let brought = wave.brought.max(wave.brought_failed);
        if brought > 0 {
            progress += &format!("; {} of {brought} from or at a peer failed", wave.brought_failed);
        }
        pairs.push((name, if index < released { progress } else { "not released".to_owned() }));
    }
    format_pairs(&pairs) + "\n"
}

pub(super) fn timestamp(wall_ms: u64) -> String {
    jiff::Timestamp::from_second((wall_ms / 1_000).cast_signed())
        .map(|time| time.to_string())
        .unwrap_or_default()
}
