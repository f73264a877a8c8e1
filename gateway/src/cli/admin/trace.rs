//! `trace`: what happened to a message for a device.

use std::io::{self, Write};

use anyhow::Context;
use clap::Args;
use mq_wire::Reason;

use crate::cli::http::{ServiceArgs, path_part};
use crate::cli::table::{table, time, time_and_age};
use crate::report::{TraceEvent, TraceReport};

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway trace 1-17\n\n\
                  The history is in the service's memory: the newest events of all devices ([admin] trace_events_max), none from before \
                  its start. It begins when a message leaves the transmission queue. Exit status 1 if nothing is known.")]
pub(in crate::cli) struct TraceArgs {
    /// An id as `messages` shows it, a uid as the device has it, or a MsgId in hexadecimal
    #[arg(value_name = "ID")]
    id: String,
    #[command(flatten)]
    service: ServiceArgs,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
}

pub(in crate::cli) fn run(TraceArgs { id, service, json }: &TraceArgs) -> anyhow::Result<()> {
    let text = service.get_json(&format!("/trace/{}", path_part(id)))?;
    let report: TraceReport = serde_json::from_str(&text).context("the answer is not a report")?;
    let since = time_and_age(report.history_since_ms, crate::clock::now().wall_ms);
    let reach = format!(
        "the history is in memory, holds {} events and goes back to {since}",
        report.history_events_max
    );
    let mut out = io::stdout().lock();
    if *json {
        writeln!(out, "{text}")?;
    } else if let Some(device) = &report.held_for {
        writeln!(out, "it is held for {device}: `messages {device} --show {id}`\n{reach}")?;
    } else if !report.events.is_empty() {
        let rows: Vec<_> = report.events.iter().map(row).collect();
        writeln!(out, "{}\n{reach}", table(&["TIME", "DEVICE", "ID", "EVENT"], &rows))?;
    }
    anyhow::ensure!(
        report.held_for.is_some() || !report.events.is_empty(),
        "nothing is known of {id}: {reach}; it may be older (`messages D`), or on a transmission or dead-letter queue (`amqsbcg`)"
    );
    Ok(())
}

fn row(event: &TraceEvent) -> Vec<String> {
    let or_dash = |text: &Option<String>| text.clone().unwrap_or_else(|| "-".to_owned());
    let reason = event.reason.map_or_else(String::new, |reason| format!(": {}", Reason(reason.into())));
    let at = format!("{:.3}", time(event.at_ms).unwrap_or_default());
    vec![at, or_dash(&event.device), or_dash(&event.id), event.event.replace('_', " ") + &reason]
}
