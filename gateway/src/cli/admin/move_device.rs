//! `devices move`: starts or cancels a move, and waits for it to finish.

use std::io::{self, Write};
use std::time::Duration;

use clap::Args;
use mqe::area::Role;

use crate::cli::destructive::DryRunArgs;
use crate::cli::http::percent_encode;
use crate::cli::response;
use crate::clock;
use crate::schema::{DeviceReport, MoveReport, MoveTarget, Operation, OperationReport};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Args)]
#[command(
    after_help = "Each gateway needs a [[peer]] section for the other. A move continues in the background and \
         survives restarts.\n\n\
         Example:\n  mqe-gateway devices move DEV00042 --to GATE2\n  mqe-gateway devices move DEV00042 \
         --abandon"
)]
pub(in crate::cli) struct MoveArgs {
    /// Device name
    #[arg(value_name = "DEVICE")]
    device: String,
    /// Name of the destination gateway, as configured in a [[peer]] section
    #[arg(long, value_name = "GATEWAY", required_unless_present_any = ["abandon", "adopt"])]
    to: Option<String>,
    /// Cancel an unfinished move; the other gateway must be running to return the messages it received
    #[arg(long, conflicts_with = "to")]
    abandon: bool,
    /// End an unfinished move at this gateway, with the messages that are here, because the other gateway is
    /// lost
    #[arg(long, conflicts_with_all = ["to", "abandon", "wait"])]
    adopt: bool,
    /// Seconds to wait for the move to finish; 0 starts it and returns immediately
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    wait: u32,
    #[command(flatten)]
    output: DryRunArgs,
}

pub(in crate::cli) fn run(args: &MoveArgs) -> anyhow::Result<()> {
    let device = args.device.clone();
    let operation = match args.to.clone() {
        Some(to) => Operation::MoveDevice { device, to: MoveTarget::Peer(to) },
        None if args.adopt => Operation::MoveDevice { device, to: MoveTarget::Adopt },
        None => Operation::AbandonMove { device },
    };
    if args.wait == 0 || args.adopt || args.output.dry_run {
        return args.output.operate(&operation);
    }
    args.output.result.service.post_operation(&operation)?;
    let device = &args.device;
    let summary = match (wait_for_move(args)?, args.abandon) {
        (Some(gateway), false) => format!(
            "device {device} was moved to gateway {gateway}; messages that still arrive here are \
             forwarded"
        ),
        (None, true) => {
            format!("the move was abandoned: device {device} is served here, with all its messages")
        }
        (Some(gateway), true) => {
            anyhow::bail!(
                "too late to abandon the move: device {device} is already at gateway {gateway}; move it \
                 back from there"
            )
        }
        (None, false) => {
            anyhow::bail!("the move was abandoned by another operator: device {device} is served here")
        }
    };
    let text = if args.output.result.json {
        serde_json::to_string(&OperationReport { done: vec![summary] })?
    } else {
        summary
    };
    Ok(writeln!(io::stdout(), "{}", user_input::escape_lines(&text))?)
}

/// Formats the state of a move as one line of text.
pub(in crate::cli) fn describe_move(MoveReport { state, gateway, trouble }: &MoveReport) -> String {
    let trouble = trouble.as_ref().map_or_else(String::new, |trouble| format!(": {trouble}"));
    format!("{state} ({gateway}){trouble}")
}

/// Waits for the move to finish. Returns the gateway that then serves the device, or `None` for this gateway.
fn wait_for_move(
    MoveArgs { device, output, wait, abandon, .. }: &MoveArgs,
) -> anyhow::Result<Option<String>> {
    let deadline = clock::instant() + Duration::from_secs((*wait).into());
    let mut last_reported = None;
    loop {
        let text = output.result.service.get_json(&format!("/devices/{}", percent_encode(device)))?;
        let report: DeviceReport = response::parse(&text)?;
        let Some(moving) = report.moving else { return Ok(None) };
        if moving.state == Role::Away.name() {
            return Ok(Some(moving.gateway));
        }
        anyhow::ensure!(
            clock::instant() < deadline,
            "device {device} is still {}; the move continues in the background: check `devices show \
             {device}` at both gateways{}",
            describe_move(&moving),
            if *abandon { "" } else { ", or cancel it with --abandon" }
        );
        if moving.trouble.is_some() && moving.trouble != last_reported {
            writeln!(io::stderr(), "waiting: {}", describe_move(&moving))?;
            last_reported = moving.trouble;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
