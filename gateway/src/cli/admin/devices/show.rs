//! `devices show`: shows a device and explains why it is not receiving messages.

use super::SingleDeviceArgs;
use super::list::{format_last_seen, format_state};
use crate::cli::http::percent_encode;
use crate::cli::response::{ReportArgs, parse};
use crate::cli::table::{bytes, format_pairs, time_and_age};
use crate::schema::connection::ConnectionReport;
use crate::schema::{DeviceDiagnosis, DeviceIdentity, DownloadProgress, VersionReport};

pub(super) fn run(SingleDeviceArgs { device, output }: &SingleDeviceArgs) -> anyhow::Result<()> {
    let output = ReportArgs { service: output.service.clone(), json: output.json };
    let path = format!("/devices/{}", percent_encode(device));
    // Ignore errors, because an older service lacks these routes and the main request reports any other
    // failure.
    let identity = output.service.get_json(&format!("{path}/identity")).and_then(|json| parse(&json)).ok();
    let connection =
        output.service.get_json(&format!("{path}/connection")).and_then(|json| parse(&json)).ok();
    output.print(&path, |diagnosis| format_device(diagnosis, identity, connection))
}

fn format_device(
    DeviceDiagnosis { device, why, downloads, sent_bytes, versions, .. }: DeviceDiagnosis,
    identity: Option<DeviceIdentity>,
    connection: Option<ConnectionReport>,
) -> String {
    let format_time = |at_ms| time_and_age(at_ms, crate::clock::now().wall_ms);
    let mut lines = vec![("device", device.name.clone())];
    let has_password = identity.as_ref().is_some_and(|identity| identity.has_password);
    if let Some(DeviceIdentity { id, mq_address, protocol, address, groups, .. }) = identity {
        lines = vec![("device", id), ("MQ address", mq_address)];
        lines.extend(protocol.map(|protocol| ("protocol", protocol)));
        lines.extend(address.map(|address| ("last address", address)));
        lines.extend((!groups.is_empty()).then(|| ("groups", groups.join(", "))));
    }
    let subscriptions = connection.into_iter().flat_map(|connection| connection.subscriptions);
    lines
        .extend(subscriptions.map(|each| ("subscription", format!("{:?} at QoS {}", each.filter, each.qos))));
    lines.extend(device.class.clone().map(|class| ("class", class)));
    lines.extend([
        ("state", format_state(&device)),
        ("credential", if has_password { "password" } else { &device.credential }.to_owned()),
        ("connected", if device.connected { "yes" } else { "no" }.to_owned()),
        ("last seen", format_last_seen(&device, format_time)),
        ("incarnation", device.incarnation.to_string()),
        ("waiting", device.waiting.to_string()),
        ("in doubt", device.in_doubt.to_string()),
        ("bytes", bytes(device.bytes)),
    ]);
    lines.extend(versions.iter().map(|version| ("version", describe_version(version))));
    lines.extend(downloads.iter().map(|download| ("download", describe_download(download))));
    lines.extend((sent_bytes > 0).then(|| ("bytes sent", format!("{} since the start", bytes(sent_bytes)))));
    lines.extend(device.oldest_ms.map(|at_ms| ("oldest", format_time(at_ms))));
    lines.extend(
        device.moving.iter().map(|moving| ("move", crate::cli::admin::move_device::describe_move(moving))),
    );
    let counted = device.counters.iter().filter(|(_, count)| **count > 0);
    lines.extend(counted.map(|(kind, count)| (kind.as_str(), count.to_string())));
    let mut text = format_pairs(&lines);
    if !why.is_empty() {
        text += "\nDiagnosis:\n";
        text += &format_pairs(&why.into_iter().map(|why| ("-", why)).collect::<Vec<_>>());
    }
    text
}

fn describe_version(version: &VersionReport) -> String {
    let mut text =
        format!("{}: has {}", version.subject(), version.has.as_deref().unwrap_or("no known version"));
    if version.difference.is_some() && version.should_have != version.has {
        text += &format!(", should have {}", version.should_have.as_deref().unwrap_or("none"));
    }
    text.extend(version.why.iter().map(|why| format!("; {why}")));
    text
}

fn describe_download(DownloadProgress { id, length, position, sent_bytes }: &DownloadProgress) -> String {
    let position = u64::from(*position);
    let length = u64::from(*length);
    let percent = (100 * position).checked_div(length).unwrap_or(100);
    format!(
        "message {id}: {} of {} ({percent} %), {} sent",
        bytes(position),
        bytes(length),
        bytes(*sent_bytes)
    )
}
