//! `park list|release|purge`.

use std::io::{self, Write};

use anyhow::Context;
use clap::{Args, Subcommand};

use crate::cli::http::ServiceArgs;
use crate::cli::table::{bytes, table, time};
use crate::report::{Operation, ParkAct, ParkedReport, StatusReport};

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway park list\n  mqe-gateway park release --device DEV00042")]
pub(in crate::cli) struct ParkArgs {
    #[command(subcommand)]
    command: ParkCommand,
}

#[derive(Debug, Subcommand)]
enum ParkCommand {
    /// List the messages parked for unknown devices
    #[command(after_help = "Example:\n  mqe-gateway park list --json")]
    List(Which),
    /// Add the device and queue its parked messages for delivery; messages parked under the gateway's own
    /// name are retried at their original destination
    #[command(after_help = "Example:\n  mqe-gateway park release --device DEV00042")]
    Release(Which),
    /// Delete parked messages
    #[command(after_help = "Example:\n  mqe-gateway park purge --device DEV00042")]
    Purge(Which),
}

#[derive(Debug, Args)]
struct Which {
    /// Device name [default: all devices]
    #[arg(long, value_name = "D")]
    device: Option<String>,
    #[command(flatten)]
    service: ServiceArgs,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

pub(in crate::cli) fn run(args: &ParkArgs) -> anyhow::Result<()> {
    let (which, act) = match &args.command {
        ParkCommand::List(Which { device, service, json }) => {
            let text = service.get_json("/park")?;
            let mut parked: Vec<ParkedReport> =
                serde_json::from_str(&text).context("cannot parse the service's response")?;
            parked.retain(|parked| device.as_ref().is_none_or(|device| *device == parked.device));
            if *json {
                return Ok(writeln!(io::stdout(), "{}", serde_json::to_string(&parked)?)?);
            }
            let mut text = list(&parked);
            let status: StatusReport = serde_json::from_str(&service.get_json("/status")?)
                .context("cannot parse the service's response")?;
            if parked.iter().any(|parked| parked.device == status.gateway) {
                let explained = status.problems.iter().filter(|problem| problem.contains("park release"));
                text.extend(explained.map(|problem| format!("\n{problem}\n")));
            }
            return Ok(io::stdout().write_all(text.as_bytes())?);
        }
        ParkCommand::Release(which) => (which, ParkAct::Release),
        ParkCommand::Purge(which) => (which, ParkAct::Purge),
    };
    which.service.operate(&Operation::Park { act, device: which.device.clone() }, which.json)
}

fn list(parked: &[ParkedReport]) -> String {
    let rows: Vec<Vec<String>> = parked
        .iter()
        .map(|parked| {
            let at = time(parked.oldest_ms)
                .map_or_else(String::new, |at| at.strftime("%Y-%m-%d %H:%M:%S").to_string());
            vec![parked.device.clone(), parked.messages.to_string(), bytes(parked.bytes), at]
        })
        .collect();
    table(&["DEVICE", "MESSAGES", "BYTES", "OLDEST (UTC)"], &rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parked_messages_for_people() {
        let parked = ParkedReport {
            device: "DEV1".to_owned(),
            messages: 3,
            bytes: 2048,
            oldest_ms: 1_700_000_000_000,
        };
        let expected =
            "DEVICE  MESSAGES  BYTES    OLDEST (UTC)\nDEV1           3  2.0 KiB  2023-11-14 22:13:20\n";
        assert_eq!(list(&[parked]), expected);
    }
}
