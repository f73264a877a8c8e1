//! `park list|release|redirect|purge`: manages the messages parked for unknown devices.

use clap::{Args, Subcommand};

use crate::cli::destructive::{ConfirmArgs, DryRunArgs};
use crate::cli::response::ListingArgs;
use crate::cli::table::{bytes, date_time, table_from_items};
use crate::schema::{Operation, ParkAct, ParkedReport};

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway park list\n  mqe-gateway park release DEV00042")]
pub(in crate::cli) struct ParkArgs {
    #[command(subcommand)]
    command: ParkCommand,
}

#[derive(Debug, Subcommand)]
enum ParkCommand {
    /// List the messages parked for unknown devices
    #[command(after_help = "Example:\n  mqe-gateway park list --json")]
    List {
        #[command(flatten)]
        filter: DeviceFilter,
        #[command(flatten)]
        output: ListingArgs,
    },
    /// Add the device and queue its parked messages for delivery; messages parked under the gateway's own
    /// name are retried at their original destination
    #[command(after_help = "Example:\n  mqe-gateway park release DEV00042")]
    Release(ChangeArgs),
    /// Give the messages that are parked under a mistyped name to the right device
    #[command(after_help = "Example:\n  mqe-gateway park redirect PMUP7 --to PUMP7")]
    Redirect {
        /// The name under which they are parked
        #[arg(value_name = "NAME")]
        device: String,
        /// The device that gets them
        #[arg(long, alias = "to-device", value_name = "DEVICE")]
        to: String,
        #[command(flatten)]
        output: DryRunArgs,
    },
    /// Delete parked messages
    #[command(
        after_help = "Example:\n  mqe-gateway park purge DEV00042\n  mqe-gateway park purge --all --dry-run"
    )]
    Purge(ChangeArgs),
}

#[derive(Debug, Args)]
struct DeviceFilter {
    /// Device name
    #[arg(value_name = "DEVICE")]
    name: Option<String>,
    /// The same as DEVICE
    #[arg(long, hide = true, value_name = "DEVICE", conflicts_with = "name")]
    device: Option<String>,
    /// Select every device, as omitting the name does
    #[arg(long, conflicts_with_all = ["name", "device"])]
    all: bool,
}

impl DeviceFilter {
    fn device(&self) -> Option<String> {
        self.name.clone().or_else(|| self.device.clone())
    }
}

#[derive(Debug, Args)]
struct ChangeArgs {
    #[command(flatten)]
    filter: DeviceFilter,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: DryRunArgs,
}

pub(in crate::cli) fn run(args: &ParkArgs) -> anyhow::Result<()> {
    let (ChangeArgs { filter, confirm, output }, act) = match &args.command {
        ParkCommand::List { filter, output } => {
            let mut parked: Vec<ParkedReport> = output.get("/park")?;
            let name = filter
                .device()
                .as_deref()
                .map(mqe::DeviceId::new)
                .transpose()?
                .map(|id| id.name().to_string());
            parked.retain(|parked| name.as_ref().is_none_or(|name| *name == parked.device));
            return output.format.print(&parked, "device messages bytes oldest_ms problem", list);
        }
        ParkCommand::Redirect { device, to, output } => {
            return output.operate(&Operation::RedirectParked { device: device.clone(), to: to.clone() });
        }
        ParkCommand::Release(change) => (change, ParkAct::Release),
        ParkCommand::Purge(change) => (change, ParkAct::Purge),
    };
    let operation = Operation::Park { act, device: filter.device() };
    if filter.device().is_none() && !output.dry_run {
        confirm.confirm(&output.result.service, &operation)?;
    }
    output.operate(&operation)
}

fn list(parked: &[ParkedReport]) -> String {
    let mut text = table_from_items(&["DEVICE", "MESSAGES", "BYTES", "OLDEST (UTC)"], parked, |row| {
        vec![row.device.clone(), row.messages.to_string(), bytes(row.bytes), date_time(row.oldest_ms)]
    });
    let problems = parked.iter().filter_map(|parked| parked.problem.as_deref());
    text.extend(problems.map(|problem| format!("\n{}\n", user_input::escape(problem))));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_parked_messages_as_table() {
        let parked = ParkedReport {
            device: "DEV1".to_owned(),
            messages: 3,
            bytes: 2048,
            oldest_ms: 1_700_000_000_000,
            problem: None,
            advice: None,
        };
        let expected =
            "DEVICE  MESSAGES  BYTES    OLDEST (UTC)\nDEV1           3  2.0 KiB  2023-11-14 22:13:20\n";
        assert_eq!(list(&[parked]), expected);
    }
}
