//! `devices`: defines the subcommands and runs those that are a single operation on one device.

mod list;
mod show;

use clap::{Args, Subcommand};

use crate::cli::response::ResultArgs;
use crate::schema::Operation;
pub(super) use list::parse_seconds;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway devices list\n  mqe-gateway devices show DEV00042 --json")]
pub(in crate::cli) struct DevicesArgs {
    #[command(subcommand)]
    command: DevicesCommand,
}

#[derive(Debug, Subcommand)]
enum DevicesCommand {
    /// List devices with their backlog and last connection time
    List(list::ListArgs),
    /// Show a device and explain why it is not receiving messages
    #[command(after_help = "Example:\n  mqe-gateway devices show DEV00042")]
    Show(SingleDeviceArgs),
    /// Delete the messages waiting for a device, except those in doubt
    #[command(after_help = "Example:\n  mqe-gateway devices purge DEV00042")]
    Purge(super::registry::Selection),
    /// Add a device and release any messages parked for it
    #[command(after_help = "Example:\n  mqe-gateway devices add PUMP7")]
    Add(SingleDeviceArgs),
    #[command(flatten)]
    Registry(super::registry::RegistryCommand),
    /// Move a device and its messages to another gateway, even while it is offline
    Move(super::move_device::MoveArgs),
}

#[derive(Debug, Args)]
struct SingleDeviceArgs {
    /// Device name
    #[arg(value_name = "DEVICE")]
    device: String,
    #[command(flatten)]
    output: ResultArgs,
}

pub(in crate::cli) fn run(args: &DevicesArgs) -> anyhow::Result<()> {
    match &args.command {
        DevicesCommand::List(args) => list::run(args),
        DevicesCommand::Show(args) => show::run(args),
        DevicesCommand::Purge(devices) => devices.apply_to_each(|device| Operation::PurgeDevice { device }),
        DevicesCommand::Registry(command) => super::registry::run(command),
        DevicesCommand::Move(args) => super::move_device::run(args),
        DevicesCommand::Add(SingleDeviceArgs { device, output }) => {
            output.operate(&Operation::AddDevice { device: device.clone() })
        }
    }
}
