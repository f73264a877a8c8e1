//! `devices show`.

use std::io::{self, Write};

use anyhow::Context;

use super::Named;
use super::list::{last_seen, state};
use crate::cli::http::path_part;
use crate::cli::table::{bytes, pairs, time_and_age};
use crate::report::DeviceDiagnosis;

pub(super) fn run(Named { device, service, json }: &Named) -> anyhow::Result<()> {
    let text = service.get_json(&format!("/devices/{}", path_part(device)))?;
    if *json {
        return Ok(writeln!(io::stdout(), "{text}")?);
    }
    let DeviceDiagnosis { device, why } =
        serde_json::from_str(&text).context("cannot parse the service's response")?;
    let when = |at_ms| time_and_age(at_ms, crate::clock::now().wall_ms);
    let mut lines = vec![("device", device.name.clone())];
    lines.extend(device.class.clone().map(|class| ("class", class)));
    lines.extend([
        ("state", state(&device)),
        ("credential", device.credential.clone()),
        ("connected", if device.connected { "yes" } else { "no" }.to_owned()),
        ("last seen", last_seen(&device, when)),
        ("incarnation", device.incarnation.to_string()),
        ("waiting", device.waiting.to_string()),
        ("in doubt", device.in_doubt.to_string()),
        ("bytes", bytes(device.bytes)),
    ]);
    lines.extend(device.oldest_ms.map(|at_ms| ("oldest", when(at_ms))));
    lines.extend(device.moving.iter().map(|moving| ("move", crate::cli::admin::moving::sentence(moving))));
    let counted = device.counters.iter().filter(|(_, count)| **count > 0);
    lines.extend(counted.map(|(kind, count)| (kind.as_str(), count.to_string())));
    let mut text = pairs(&lines);
    if !why.is_empty() {
        text += "\nWhy it is not receiving messages:\n";
        text += &pairs(&why.into_iter().map(|why| ("-", why)).collect::<Vec<_>>());
    }
    Ok(io::stdout().write_all(text.as_bytes())?)
}
