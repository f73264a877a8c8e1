//! `devices list`: lists devices, with filtering and sorting.

use clap::Args;
use jiff::{Span, SpanRelativeTo};

use crate::cli::admin::pages::PagedList;
use crate::cli::admin::selector::DeviceFilter;
use crate::cli::http::ServiceArgs;
use crate::cli::response::ListFormat;
use crate::cli::table::age;
use crate::schema::{DeviceOrder, DeviceQuery, DeviceReport, NEVER_SEEN};

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway devices list --sort waiting --limit 20\n  mqe-gateway devices list 'PUMP*' --state waiting --unseen-for 7d\n  mqe-gateway devices list --state attention --csv"
)]
pub(super) struct ListArgs {
    /// Show only names that match this pattern; * matches any characters
    #[arg(value_name = "PATTERN")]
    name: Option<String>,
    #[command(flatten)]
    filter: DeviceFilter,
    /// Show only devices that have messages
    #[arg(hide = true, long)]
    waiting: bool,
    /// Show only connected devices
    #[arg(hide = true, long, conflicts_with = "offline")]
    connected: bool,
    /// Show only offline devices
    #[arg(hide = true, long)]
    offline: bool,
    /// Show only devices with a message at least this old, such as 90s, 12h or 7d
    #[arg(long, value_name = "TIME", value_parser = parse_seconds)]
    older_than: Option<u64>,
    /// Show only devices not seen for this long, counted from their enrolment if they have never connected;
    /// excludes moving and moved devices
    #[arg(long, value_name = "TIME", value_parser = parse_seconds)]
    unseen_for: Option<u64>,
    /// Show only devices that have never connected
    #[arg(hide = true, long, conflicts_with = "unseen_for")]
    never_seen: bool,
    /// Sort order
    #[arg(long, value_name = "BY", default_value = "name")]
    sort: DeviceOrder,
    /// Reverse the order
    #[arg(long)]
    reverse: bool,
    /// Maximum number of devices to show
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
    #[command(flatten)]
    service: ServiceArgs,
    #[command(flatten)]
    format: ListFormat,
}

pub(super) fn run(args: &ListArgs) -> anyhow::Result<()> {
    let heading = &["DEVICE", "CONNECTED", "WAITING", "IN DOUBT", "BYTES", "OLDEST", "LAST SEEN", "STATE"];
    let columns = crate::schema::csv::DEVICE_COLUMNS;
    let list =
        PagedList { service: &args.service, format: args.format, columns, limit: args.limit, heading, row };
    list.print("/devices", |after, remaining| DeviceQuery {
        name: args.name.clone(),
        reverse: args.reverse,
        connected: (args.connected || args.offline).then_some(args.connected),
        waiting: args.waiting,
        older_than_s: args.older_than,
        unseen_for_s: args.unseen_for.or(args.never_seen.then_some(NEVER_SEEN)),
        sort: args.sort,
        limit: Some(remaining),
        after,
        ..args.filter.to_query()
    })
}

fn row(device: &DeviceReport, now_ms: u64) -> Vec<String> {
    vec![
        // An older service reports no id.
        if device.id.is_empty() { &device.name } else { &device.id }.clone(),
        if device.connected { "yes" } else { "no" }.to_owned(),
        device.waiting.to_string(),
        device.in_doubt.to_string(),
        device.bytes.to_string(),
        device.oldest_ms.map_or_else(|| "-".to_owned(), |at_ms| age(at_ms, now_ms)),
        format_last_seen(device, |at_ms| format!("{} ago", age(at_ms, now_ms))),
        format_state(device),
    ]
}

pub(super) fn format_last_seen(device: &DeviceReport, format_time: impl Fn(u64) -> String) -> String {
    match device.last_seen_ms {
        _ if device.connected => "now".to_owned(),
        Some(at_ms) => format_time(at_ms),
        None if device.incarnation == 0 => "never".to_owned(),
        None => "unknown".to_owned(),
    }
}

pub(super) fn format_state(device: &DeviceReport) -> String {
    let move_state = device.moving.as_ref().map_or("home", |moving| moving.state.as_str());
    let flags = [
        (move_state != "home", move_state),
        (device.state != "enabled", device.state.as_str()),
        (device.paused, "paused"),
        (device.credential == "revoked", "revoked"),
    ];
    let is_in = |state| (device.states.iter().any(|name| name == state), state);
    let flags = flags
        .into_iter()
        .chain(["overdue", "not-receiving", "move-blocked", "refused", "full", "no-token"].map(is_in));
    let flags: Vec<_> = flags.filter_map(|(is_set, word)| is_set.then_some(word)).collect();
    if flags.is_empty() { device.state.clone() } else { flags.join(",") }
}

pub(in crate::cli) fn parse_seconds(text: &str) -> anyhow::Result<u64> {
    let duration =
        text.parse::<Span>().and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()));
    duration
        .ok()
        .and_then(|duration| duration.as_secs().try_into().ok())
        .ok_or_else(|| anyhow::anyhow!("expected a duration such as 90s, 15m, 12h or 7d"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formatted_age_round_trips() {
        for (text, s) in [("59s", 59), ("1m1s", 61), ("2h0m", 7_200), ("7d3h", 615_600)] {
            assert_eq!((age(0, s * 1_000).as_str(), parse_seconds(text).unwrap()), (text, s));
        }
        assert!(parse_seconds("7").is_err() && parse_seconds("-1h").is_err());
    }
}
