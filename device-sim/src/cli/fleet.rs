//! `device-sim fleet`: a shorthand for a scenario with one kind of device and a fixed number of messages.

use std::process::ExitCode;

use anyhow::Context;
use clap::Args;

use super::simulation::SimulationArgs;
use crate::fleet::{Direction, FleetOptions, FleetProtocols, Pattern, Plan, Protocol};

#[derive(Debug, Args)]
pub(super) struct FleetArgs {
    /// The devices' protocol
    #[arg(long, value_enum, default_value_t)]
    protocol: Protocol,
    /// QoS of the MQTT devices: 1, 2, or 1,2 for both in turn. At QoS 1, repeats are counted and allowed
    #[arg(long, value_name = "LEVELS", default_value = "2", value_delimiter = ',', value_parser = clap::value_parser!(u8).range(1..=2))]
    qos: Vec<u8>,
    /// Number of devices
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    devices: u32,
    /// Queues per device
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    queues: u32,
    /// Messages per queue and direction
    #[arg(long, value_name = "N", default_value_t = 10)]
    messages: u32,
    /// Minimum message size in bytes; the label takes about 90
    #[arg(long, value_name = "BYTES", default_value_t = 256)]
    size: usize,
    /// Fraction of devices that are online from the start; the rest connect after all messages are put
    #[arg(long, value_name = "FRACTION", default_value_t = 0.5)]
    online: f64,
    /// When devices connect: storm (all at once), steady=PER_SECOND, or duty=ON/OFF (seconds online and
    /// offline, alternating)
    #[arg(long, value_name = "PATTERN", default_value = "storm")]
    connect: Pattern,
    /// Connect no device until this many messages have been put
    #[arg(long, value_name = "N", default_value_t = 0)]
    connect_after: u64,
    /// When messages are put, in each direction: storm (as fast as possible), steady=PER_SECOND, or
    /// duty=ON/OFF (bursts, in seconds)
    #[arg(long, value_name = "PATTERN", default_value = "storm")]
    arrivals: Pattern,
    /// Short for --arrivals steady=N; 0 means as fast as possible
    #[arg(long, value_name = "N", conflicts_with = "arrivals", value_parser = parse_rate)]
    rate: Option<Pattern>,
    /// Direction of the messages
    #[arg(long, value_enum, default_value_t = Direction::Down)]
    direction: Direction,
    /// MQ puts requests, and devices reply to each; round trips are timed
    #[arg(long, conflicts_with = "direction")]
    request_reply: bool,
    /// Prefix of the numbered device names
    #[arg(long, value_name = "TEXT", default_value = "DEV")]
    device_prefix: String,
    /// Prefix of the numbered queue names
    #[arg(long, value_name = "TEXT", default_value = "FLEET.Q")]
    queue_prefix: String,
    /// Secretly lose, duplicate and swap one message each; passes if the ledger reports exactly these
    #[arg(long)]
    self_test: bool,
    #[command(flatten)]
    simulation: SimulationArgs,
}

pub(super) async fn run(args: Box<FleetArgs>) -> anyhow::Result<ExitCode> {
    args.simulation.output.check(&[])?;
    let (options, protocols) = args.simulation.options();
    let protocols = FleetProtocols { protocol: args.protocol, qos: args.qos, ..protocols };
    let options = FleetOptions {
        devices: args.devices,
        queues: args.queues,
        messages: args.messages,
        size: args.size,
        online: args.online,
        arrivals: args.rate.unwrap_or(args.arrivals),
        connect: args.connect,
        devices_after: args.connect_after,
        request_reply: args.request_reply,
        direction: if args.request_reply { Direction::Both } else { args.direction },
        device_prefix: args.device_prefix,
        queue_prefix: args.queue_prefix,
        self_test: args.self_test,
        ..options
    };
    let plan = Plan::for_fleet(&options, &protocols)?;
    args.simulation.run(options, protocols, plan).await
}

fn parse_rate(text: &str) -> anyhow::Result<Pattern> {
    if text.parse() == Ok(0.0) {
        return Ok(Pattern::Storm);
    }
    format!("steady={text}").parse().ok().context("expected a number of messages per second")
}
