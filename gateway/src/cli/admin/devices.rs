//! `devices`: defines the subcommands and runs those that are a single operation for each device.

mod list;
mod show;

use clap::{Args, Subcommand};

use super::bulk::{Action, Selection};
use crate::cli::response::ResultArgs;
use crate::schema::Operation;
pub(in crate::cli) use list::parse_seconds;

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
    /// Delete the messages waiting for devices, except those in doubt
    #[command(after_help = "Example:\n  mqe-gateway devices purge DEV00042")]
    Purge(Selection),
    /// Add devices without tokens, and release any messages parked for them
    #[command(after_help = "Example:\n  mqe-gateway devices add PUMP7")]
    Add(Selection),
    #[command(flatten)]
    Registry(super::registry::RegistryCommand),
    /// Move devices and their messages to another gateway, even while they are offline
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
        DevicesCommand::Purge(devices) => {
            devices.apply_to_each(Action::destructive("purged"), |device| Operation::PurgeDevice { device })
        }
        DevicesCommand::Registry(command) => super::registry::run(command),
        DevicesCommand::Move(args) => super::move_device::run(args),
        DevicesCommand::Add(devices) => {
            devices.apply_to_each(Action::harmless("added"), |device| Operation::AddDevice { device })
        }
    }
}
