//! `trace`: shows the delivery history of a device message.

use std::io::{self, Write};

use clap::Args;
use mq_wire::Reason;

use crate::cli::http::percent_encode;
use crate::cli::response::{self, ReportArgs};
use crate::cli::table::{table_from_items, time, time_and_age};
use crate::schema::{TraceEvent, TraceReport};

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway trace 1-17\n  mqe-gateway trace DEV00042\n\n\
     A message's history begins when it leaves the transmission queue, or when a device puts it. The history \
     is bounded by [store] history_hours_max and history_bytes_max, and a crash can drop its last seconds.\n\n\
     Exit status: 1 if the message is not found.")]
pub(in crate::cli) struct TraceArgs {
    /// Message id (as shown by `messages`), uid (as seen by the device), hexadecimal MsgId, or a device name
    #[arg(value_name = "ID")]
    id: String,
    #[command(flatten)]
    output: ReportArgs,
}

pub(in crate::cli) fn run(args: &TraceArgs) -> anyhow::Result<()> {
    let TraceArgs { id, output: ReportArgs { service, json } } = args;
    let text = service.get_json(&format!("/trace/{}", percent_encode(id)))?;
    let report: TraceReport = response::parse(&text)?;
    let (events_omitted, totals) = (report.events_omitted, &report.totals);
    let since = time_and_age(report.history_since_ms, crate::clock::now().wall_ms);
    let history_note = format!("the history goes back to {since}");
    let mut out = io::stdout().lock();
    if *json {
        writeln!(out, "{text}")?;
    } else if let Some(device) = &report.held_for {
        writeln!(
            out,
            "the message is waiting for {device}: see `messages {device} --show {id}`\n{history_note}"
        )?;
    } else if !report.events.is_empty() {
        writeln!(
            out,
            "{}\n{history_note}",
            table_from_items(&["TIME", "DEVICE", "ID", "EVENT"], &report.events, row)
        )?;
        if events_omitted > 0 {
            let totals = totals.iter().map(|(event, count)| format!("{count} {}", event.replace('_', " ")));
            let totals = totals.collect::<Vec<_>>().join(", ");
            writeln!(out, "{events_omitted} earlier events are not shown; all events: {totals}")?;
        }
    }
    anyhow::ensure!(
        report.held_for.is_some() || !report.events.is_empty(),
        "no record of {id}: {history_note}; the message may be older (try `messages D`), or on a transmission \
         or dead-letter queue (try `amqsbcg`)"
    );
    Ok(())
}

fn row(event: &TraceEvent) -> Vec<String> {
    let or_dash = |text: &Option<String>| text.clone().unwrap_or_else(|| "-".to_owned());
    let reason = event.reason.map_or_else(String::new, |reason| format!(": {}", Reason(reason.into())));
    let at = format!("{:.3}", time(event.at_ms).unwrap_or_default());
    vec![at, or_dash(&event.device), or_dash(&event.id), event.event.replace('_', " ") + &reason]
}
