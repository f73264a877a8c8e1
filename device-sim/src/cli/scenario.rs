//! `device-sim run` and `device-sim merge`.

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::Args;

use super::output::OutputArgs;
use super::simulation::SimulationArgs;
use super::stderr::note;
use crate::fleet::{self, Shard};

#[derive(Debug, Args)]
pub(super) struct RunArgs {
    /// The scenario file
    #[arg(value_name = "SCENARIO.toml")]
    scenario: PathBuf,
    /// Check the file and print what it would do, without connecting
    #[arg(long)]
    check: bool,
    /// Seconds of the scenario that pass in one real second, instead of the file's speed
    #[arg(long, value_name = "FACTOR", value_parser = |text: &str| parse_factor(text, 0.01))]
    speed: Option<f64>,
    /// Multiply the numbers of devices, and with them the load
    #[arg(long, value_name = "FACTOR", default_value = "1", value_parser = |text: &str| parse_factor(text, 0.000_001))]
    scale: f64,
    /// Simulate only part I of N; `merge` combines the parts' reports
    #[arg(long, value_name = "I/N", default_value = "1/1", hide_default_value = true)]
    shard: Shard,
    /// Start at this time, as seconds since 1970 or as 2030-01-31T09:00:00Z; give all shards the same
    #[arg(long, value_name = "TIME", value_parser = parse_start)]
    start_at: Option<u64>,
    #[command(flatten)]
    simulation: SimulationArgs,
}

#[derive(Debug, Args)]
pub(super) struct MergeArgs {
    /// The JSON report of each shard
    #[arg(value_name = "REPORT.json", required = true)]
    reports: Vec<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn run(args: Box<RunArgs>) -> anyhow::Result<ExitCode> {
    args.simulation.output.check(std::slice::from_ref(&args.scenario))?;
    let mut plan = match fleet::load_scenario(&args.scenario, args.speed, args.scale) {
        Ok(plan) => plan,
        Err(error) => {
            note!("device-sim: {error}");
            return Ok(ExitCode::from(2));
        }
    };
    (plan.shard, plan.start_at_us) = (args.shard, args.start_at);
    let outline = plan.outline().join("\n");
    if args.check {
        writeln!(std::io::stdout(), "{}", user_input::escape_lines(&outline))?;
        return Ok(ExitCode::SUCCESS);
    }
    note!("{outline}");
    note!(
        "checking for leftovers{}",
        if args.start_at.is_some() { ", then waiting for --start-at" } else { "" }
    );
    let (options, protocols) = args.simulation.options();
    args.simulation.run(options, protocols, plan).await
}

pub(super) fn merge(MergeArgs { reports, output }: MergeArgs) -> anyhow::Result<ExitCode> {
    output.check(&reports)?;
    output.publish(&fleet::merge(&reports, output.threshold.clone())?)
}

fn parse_factor(text: &str, least: f64) -> anyhow::Result<f64> {
    let factor = text.parse().ok().filter(|factor| (least..=1e6).contains(factor));
    factor.with_context(|| format!("expected a number from {least} to 1000000"))
}

/// Returns microseconds since the Unix epoch.
fn parse_start(text: &str) -> anyhow::Result<u64> {
    let time = text.parse().map_or_else(|_| text.parse(), jiff::Timestamp::from_second);
    time.ok().and_then(|time| time.as_microsecond().try_into().ok()).context(
        "expected seconds since 1970, as `date +%s` prints them, or a time such as 2030-01-31T09:00:00Z",
    )
}
