//! `devices`: its subcommands, and those that are one operation on one name.

mod list;
mod show;

use clap::{Args, Subcommand};

use crate::cli::http::ServiceArgs;
use crate::report::Operation;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway devices list\n  mqe-gateway devices show DEV00042 --json")]
pub(in crate::cli) struct DevicesArgs {
    #[command(subcommand)]
    command: DevicesCommand,
}

#[derive(Debug, Subcommand)]
enum DevicesCommand {
    /// Devices with what waits for them, how old that is, and when they were last seen
    List(list::ListArgs),
    /// One device, and why it gets nothing
    #[command(after_help = "Example:\n  mqe-gateway devices show DEV00042")]
    Show(Named),
    /// Throw away what waits for a device; what is in doubt stays
    #[command(after_help = "Example:\n  mqe-gateway devices purge DEV00042")]
    Purge(Named),
    /// Make a device known; what is parked for it waits for it then
    #[command(after_help = "Example:\n  mqe-gateway devices add PUMP7")]
    Add(Named),
    #[command(flatten)]
    Registry(super::registry::RegistryCommand),
    /// Move a device to another gateway with its messages, also while it is offline
    Move(super::moving::MoveArgs),
}

#[derive(Debug, Args)]
struct Named {
    /// Its name
    #[arg(value_name = "D")]
    device: String,
    #[command(flatten)]
    service: ServiceArgs,
    /// Print the answer as JSON
    #[arg(long)]
    json: bool,
}

pub(in crate::cli) fn run(args: &DevicesArgs) -> anyhow::Result<()> {
    match &args.command {
        DevicesCommand::List(args) => list::run(args),
        DevicesCommand::Show(args) => show::run(args),
        DevicesCommand::Purge(Named { device, service, json }) => {
            service.operate(&Operation::PurgeDevice { device: device.clone() }, *json)
        }
        DevicesCommand::Registry(command) => super::registry::run(command),
        DevicesCommand::Move(args) => super::moving::run(args),
        DevicesCommand::Add(Named { device, service, json }) => {
            service.operate(&Operation::AddDevice { device: device.clone() }, *json)
        }
    }
}
