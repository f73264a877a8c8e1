//! Builds the metrics reference from the exposition of a service that has one of everything.

use std::fmt::Write;

use clap::ValueEnum;
use mqe::area::Counter;
use serde_json::{from_value, json};

use crate::schema::{DeviceState, HealthReport, StatusReport};

/// Each section's heading, the prefixes of its metrics after `mqe_`, and its introduction. The longest matching
/// prefix decides.
const SECTIONS: &[[&str; 3]] = &[
    ["Service", "", "`mqe_program_info` exists only in a custom gateway."],
    [
        "Devices",
        "device park presence",
        "No metric has a label for each device: use `mqe-gateway devices list`.",
    ],
    [
        "Classes, groups and deliveries",
        "class group deliver copies",
        "A copy is one member's share of a group message.",
    ],
    ["Sharding", "member", "Only a hub has these."],
    ["Sources", "source undrained", "`kind` is `local`, `remote` or `outbox`."],
    [
        "Queues and channels",
        "mq_ queue channel dead_letter reports",
        "These describe the embedded queue manager.",
    ],
    [
        "Exits",
        "exit",
        "An exit's own counters and histograms are named `mqe_exit_custom_NAME`, with the label `exit`.",
    ],
    [
        "Network and TLS",
        "socket connections incoming tls certificate",
        "`file` is a certificate or CA file in use.",
    ],
    [
        "Store",
        "store sled history backup device_index devices_evicted",
        "`kind` is a type of journal record.",
    ],
    ["High availability", "ha_", "These exist only with `[ha]`, and are the only metrics of a standby."],
];

const INTRODUCTION: &str = "# Metrics reference

The metrics of `GET /metrics`. [Monitoring](../guide/monitoring.md) shows how to collect them.

A metric that is labelled with a channel, class, group or file is absent while there is none. A histogram has the series `_bucket`, `_sum` and `_count`.
";

const STATES: &str = "
## Device states

These are the values of the label in `mqe_devices_in_state`, and of `--state` in the `devices` commands.

| State | Meaning |
|---|---|
";

const COUNTERS: &str = "
## Device counters

`mqe-gateway devices show` prints these for one device. `mqe_device_messages_counted_total` has their totals, with the name in the label `kind`.
Each gateway or member counts what happened there, and counts do not move with a device. A hub's `status` adds up its current members.

A message is *in doubt* from when it is sent until the device confirms it. A device's *incarnation* is not a counter of messages: it numbers the device's
stored state, and rises when the device starts again without it.

| Counter | Meaning |
|---|---|
";

pub(super) fn page() -> String {
    let (text, mut page) = (exposition(), INTRODUCTION.to_owned());
    let mut families = Vec::from_iter(text.split("# HELP mqe_").skip(1));
    families.sort_unstable();
    for [heading, _, note] in SECTIONS {
        writeln!(page, "\n## {heading}\n\n{note}\n\n| Metric | Type | Labels | Meaning |\n|---|---|---|---|")
            .unwrap();
        page.extend(
            families.iter().filter(|family| section_of(family) == *heading).map(|family| row(family)),
        );
    }
    page.push_str(STATES);
    for state in DeviceState::value_variants().iter().filter_map(ValueEnum::to_possible_value) {
        writeln!(page, "| `{}` | {}. |", state.get_name(), state.get_help().unwrap()).unwrap();
    }
    page.push_str(COUNTERS);
    for counter in Counter::ALL {
        writeln!(page, "| `{}` | {} |", counter.name(), counter.meaning()).unwrap();
    }
    page
}

fn section_of(family: &str) -> &'static str {
    let prefixes =
        SECTIONS.iter().flat_map(|[heading, all, _]| all.split(' ').map(|prefix| (prefix, *heading)));
    prefixes.filter(|(prefix, _)| family.starts_with(prefix)).max().unwrap().1
}

fn row(family: &str) -> String {
    let mut lines = family.lines();
    let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
    let kind = lines.next().unwrap().rsplit(' ').next().unwrap();
    let sample = lines.find(|line| !line.starts_with('#'));
    let sample = sample.unwrap_or_else(|| panic!("`exposition` gives mqe_{name} no sample"));
    let labels = sample.split(['{', ',']).filter_map(|pair| Some(format!("`{}`", pair.split_once('=')?.0)));
    let suffix = if kind == "counter" { "_total" } else { "" };
    format!("| `mqe_{name}{suffix}` | {kind} | {} | {help} |\n", Vec::from_iter(labels).join(", "))
}

fn exposition() -> String {
    let mut status = StatusReport {
        program: from_value(json!({ "name": "", "version": "" })).unwrap(),
        sources: one(),
        exits: one(),
        ..StatusReport::default()
    };
    status.area.classes = one();
    status.area.states.extend(one::<(String, u64)>());
    status.exits[0].call_seconds.counts = one();
    status.store.bytes_by_kind.extend(one::<(String, u64)>());
    let health = HealthReport {
        channels: one(),
        certificates: one(),
        groups: one(),
        ha: one().pop(),
        ..HealthReport::default()
    };
    crate::admin::metrics::text(status, health)
}

fn one<T: Default>() -> Vec<T> {
    vec![T::default()]
}
