//! `demo`: demonstrates message delivery in a temporary directory. This file parses the options.

mod run;

use clap::Args;

use super::AlreadyReported;
use run::DemoOptions;

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway demo --devices 1000 --messages 10\n  mqe-gateway demo --serve"
)]
pub(super) struct DemoArgs {
    /// Number of devices
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = clap::value_parser!(u32).range(10..=10_000))]
    devices: u32,
    /// Number of messages to and from each device
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    messages: u32,
    /// Message size in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=1_048_576))]
    size: u32,
    /// Print the final report as JSON instead of describing each step
    #[arg(long)]
    json: bool,
    /// Keep a fleet running until Ctrl-C, and print a login link to the web console
    #[arg(long, conflicts_with_all = ["messages", "size", "json"])]
    serve: bool,
}

pub(super) fn run(args: &DemoArgs) -> anyhow::Result<()> {
    let options = DemoOptions {
        devices: args.devices,
        messages: args.messages,
        size: args.size as usize,
        json: args.json,
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    if args.serve {
        return runtime.block_on(run::serve(args.devices));
    }
    if runtime.block_on(run::run(options))? { Ok(()) } else { Err(AlreadyReported.into()) }
}
