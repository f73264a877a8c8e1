//! `trace`: shows the delivery history of a message or device, or follows new events.

use std::io::{self, Write};
use std::time::Duration;

use clap::Args;
use mq_wire::Reason;

use crate::cli::http::percent_encode;
use crate::cli::response::{self, ReportArgs};
use crate::cli::table::{Table, table_from_items, time, time_and_age};
use crate::schema::{EventPage, EventQuery, TraceEvent, TraceReport, human};

const HEADING: &[&str] = &["TIME", "DEVICE", "ID", "EVENT"];
/// The number of past events with which following begins.
const PAST_EVENTS: usize = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The size of a response after which a follower polls again at once, because more events may be waiting.
const BUSY_EVENTS: usize = 1_000;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway trace 1-17\n  mqe-gateway trace DEV00042 --follow\n\n\
     A message's history begins when it leaves the transmission queue, or when a device puts it. A device's \
     also has its connections, its refused logins and the operators' actions. The history \
     is bounded by [store] history_hours_max and history_bytes_max, and a crash can drop its last seconds.\n\n\
     Exit status: 1 if the message is not found.")]
pub(in crate::cli) struct TraceArgs {
    /// Message id (as shown by `messages`), uid (as seen by the device), hexadecimal MsgId, or a device name
    #[arg(value_name = "ID", required_unless_present = "follow")]
    id: Option<String>,
    /// Show the last ten events of ID, and then new ones as they happen; without ID, the new events of all devices.
    /// With --json, each is one line
    #[arg(long, short)]
    follow: bool,
    /// Exit after this many new events
    #[arg(long, value_name = "NUMBER", requires = "follow")]
    limit: Option<usize>,
    #[command(flatten)]
    output: ReportArgs,
}

pub(in crate::cli) fn run(args: &TraceArgs) -> anyhow::Result<()> {
    let TraceArgs { id: Some(id), follow: false, output: ReportArgs { service, json }, .. } = args else {
        return follow(args);
    };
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
            "the message is waiting for {device}: see `messages show {device} {id}`\n{history_note}"
        )?;
    } else if !report.events.is_empty() {
        writeln!(out, "{}\n{history_note}", table_from_items(HEADING, &report.events, row))?;
        if events_omitted > 0 {
            let totals = totals.iter().map(|(event, count)| format!("{count} {}", event.replace('_', " ")));
            let totals = totals.collect::<Vec<_>>().join(", ");
            writeln!(
                out,
                "{} not shown; all events: {totals}",
                human::count_with(events_omitted, "earlier event is", "earlier events are")
            )?;
        }
    }
    anyhow::ensure!(
        report.held_for.is_some() || !report.events.is_empty(),
        "no record of {id}: {history_note}; the message may be older (try `messages list DEVICE`), or still on the \
         transmission queue (try `sources list`), or a dead letter (try `dead-letters list`)"
    );
    Ok(())
}

/// Prints events until the limit is reached. Continues through a restart or takeover of the service.
fn follow(
    TraceArgs { id, limit, output: ReportArgs { service, json }, .. }: &TraceArgs,
) -> anyhow::Result<()> {
    let mut table = Table::new(HEADING);
    let mut print = |events: &[TraceEvent]| {
        let text = match json {
            _ if events.is_empty() => return Ok(()),
            true => events.iter().map(|event| format!("{}\n", serde_json::json!(event))).collect(),
            false => table.rows(&Vec::from_iter(events.iter().map(row))),
        };
        io::stdout().write_all(text.as_bytes())
    };
    let mut cursor = response::parse::<EventPage>(&service.get_json("/events")?)?.cursor;
    let mut past = Vec::new();
    if let Some(id) = id {
        TraceReport { events: past, cursor, .. } =
            response::parse(&service.get_json(&format!("/trace/{}", percent_encode(id)))?)?;
    }
    eprintln!("following {}; press Ctrl-C to stop", id.as_deref().unwrap_or("all devices"));
    print(&past[past.len().saturating_sub(PAST_EVENTS)..])?;
    let (mut remaining, mut is_reachable) = (limit.unwrap_or(usize::MAX), true);
    while remaining > 0 {
        let query = serde_urlencoded::to_string(EventQuery { id: id.clone(), after: Some(cursor.clone()) })?;
        let Some(reply) = service.get(&format!("/events?{query}")).ok().filter(|reply| reply.status < 500)
        else {
            if std::mem::take(&mut is_reachable) {
                eprintln!("warning: the service is not available; waiting for it");
            }
            std::thread::sleep(POLL_INTERVAL);
            continue;
        };
        anyhow::ensure!(reply.status == 200, "{}", reply.body.trim());
        let page: EventPage = response::parse(&reply.body)?;
        if page.missed {
            eprintln!(
                "warning: events may be missing here, because the service restarted or this command fell behind"
            );
        }
        let shown = page.events.len().min(remaining);
        print(&page.events[..shown])?;
        (cursor, remaining, is_reachable) = (page.cursor, remaining - shown, true);
        if remaining > 0 && shown < BUSY_EVENTS {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    Ok(())
}

fn row(event: &TraceEvent) -> Vec<String> {
    let or_dash = |text: &Option<String>| text.clone().unwrap_or_else(|| "-".to_owned());
    let reason = event.reason.map_or_else(String::new, |reason| format!(": {}", Reason(reason.into())));
    let at = format!("{:.3}", time(event.at_ms).unwrap_or_default());
    let name = event.event.replace('_', " ");
    let description = match (&event.text, &event.queue) {
        (Some(text), _) if event.action.is_some() => text.clone(),
        (Some(text), _) if event.protocol.is_some() => format!("{name} {text}"),
        (Some(text), _) => format!("{name}: {text}"),
        (None, Some(queue)) => {
            format!("{name}{reason} ({}{queue})", if event.id.is_none() { "to " } else { "" })
        }
        (None, None) => name + &reason,
    };
    vec![at, or_dash(&event.device_id.clone().or(event.device.clone())), or_dash(&event.id), description]
}
