//! `devices move`: starts or cancels moves, and waits for them to finish.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use mqe::area::Role;
use serde::de::DeserializeOwned;

use super::bulk::{Action, BulkOutcome, Selection};
use super::device_list::ListPurpose;
use super::selector::{find_names, mq_name};
use crate::cli::destructive;
use crate::cli::http::percent_encode;
use crate::cli::response;
use crate::clock;
use crate::schema::human::count;
use crate::schema::{
    DeviceDiagnosis, DeviceQuery, DeviceReport, DeviceState, MoveReport, MoveTarget, Operation,
    OperationReport,
};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The interval for several devices, for which each poll visits the whole fleet.
const BULK_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Each gateway decides a group's members when it copies a message, so no order of puts is safe during a move.
const GROUP_ADVICE: &str = "a moving device can miss a message to a group, or get it twice; stop such messages and \
     wait until they are copied before you move devices";

#[derive(Debug, Args)]
#[command(
    after_help = "Each gateway needs a [[peer]] section for the other. A move continues in the background and \
         survives restarts. Stop messages to groups and wait until they are copied before you move devices.\n\n\
         Example:\n  mqe-gateway devices move --group north --to GATE2\n  mqe-gateway devices move DEV00042 \
         --abandon"
)]
pub(in crate::cli) struct MoveArgs {
    #[command(flatten)]
    devices: Selection,
    /// Name of the destination gateway, as configured in a [[peer]] section
    #[arg(long, value_name = "GATEWAY", required_unless_present_any = ["abandon", "adopt", "scheduled"])]
    to: Option<String>,
    /// Cancel an unfinished move; the other gateway must be running to return the messages it received
    #[arg(long, conflicts_with = "to")]
    abandon: bool,
    /// Serve a moving or moved device here, with the messages that are here, because the other gateway is lost
    #[arg(long, conflicts_with_all = ["to", "abandon", "wait"])]
    adopt: bool,
    /// Send a moved device's scheduled messages after it, once applications put to its new gateway
    #[arg(long, conflicts_with_all = ["to", "abandon", "adopt"])]
    scheduled: bool,
    /// Seconds to wait for the next move to finish; 0 starts the moves and returns immediately
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    wait: u32,
}

pub(in crate::cli) fn run(args: &MoveArgs) -> anyhow::Result<()> {
    if args.scheduled {
        return move_scheduled(args);
    }
    let operation = |device| match args.to.clone() {
        Some(to) => Operation::MoveDevice { device, to: MoveTarget::Peer(to) },
        None if args.adopt => Operation::MoveDevice { device, to: MoveTarget::Adopt },
        None => Operation::AbandonMove { device },
    };
    let (selection, output) = (&args.devices, &args.devices.output);
    let waits = args.wait > 0 && !args.adopt && !selection.dry_run;
    if args.to.is_some() && !output.json {
        eprintln!("note: {GROUP_ADVICE}");
    }
    if let Some(device) = selection.selector.only_name() {
        let operation = operation(device.to_owned());
        if !waits {
            return if selection.dry_run {
                destructive::print_prediction(output, &operation)
            } else {
                output.operate(&operation)
            };
        }
        let started = output.service.post_operation(&operation)?;
        started.done.iter().skip(1).for_each(|line| eprintln!("note: {}", user_input::escape(line)));
        return report_move(args, device);
    }
    let verb = match &args.to {
        Some(to) if args.wait == 0 => format!("told to move to gateway {to}"),
        Some(to) => format!("moved to gateway {to}"),
        None if args.adopt => "adopted".to_owned(),
        None if args.wait == 0 => "told to stay at this gateway".to_owned(),
        None => "kept at this gateway".to_owned(),
    };
    let Some(list) = selection.read_devices(Action::destructive(&verb), ListPurpose::Select, &[])? else {
        return Ok(());
    };
    let mut outcome = selection.apply_in_batches(&list.devices, operation)?;
    if waits {
        wait_for_all(args, &mut outcome)
            .context("the moves continue in the background; repeat the command to wait for them")?;
    }
    selection.finish(&verb, outcome)
}

fn move_scheduled(args: &MoveArgs) -> anyhow::Result<()> {
    const VERB: &str = "followed by their scheduled messages";
    let selection = &args.devices;
    let Some(list) = selection.read_devices(Action::destructive(VERB), ListPurpose::SelectMoved, &[])? else {
        return Ok(());
    };
    anyhow::ensure!(
        !list.devices.is_empty(),
        "no device is selected; a moved device has left its groups, so use names or `--state moved`"
    );
    let mut outcome =
        selection.apply_in_batches(&list.devices, |device| Operation::MoveScheduled { device })?;
    if args.wait > 0 && !selection.dry_run {
        wait_for_scheduled(args, &mut outcome)?;
        if outcome.failed.count() == 0 {
            eprintln!("the transfer is complete");
        }
    }
    selection.finish(VERB, outcome)
}

/// Waits for as long as messages keep leaving. Then counts each device that still has some here as failed.
fn wait_for_scheduled(args: &MoveArgs, outcome: &mut BulkOutcome) -> anyhow::Result<()> {
    let mut last_progress = clock::instant();
    for device in std::mem::take(&mut outcome.succeeded) {
        // Scheduled messages leave through the device's queue.
        let count_remaining = || {
            show::<DeviceDiagnosis>(&args.devices, &device)
                .map(|found| found.scheduled + found.device.waiting)
        };
        let mut remaining = count_remaining()?;
        while remaining > 0 && clock::instant() < last_progress + Duration::from_secs(args.wait.into()) {
            std::thread::sleep(POLL_INTERVAL);
            let before = std::mem::replace(&mut remaining, count_remaining()?);
            if remaining < before {
                last_progress = clock::instant();
            }
        }
        if remaining == 0 {
            outcome.succeeded.push(device);
        } else {
            outcome.failed.push(format!(
                "device {device} still has {} here, so keep this gateway running; the transfer continues, \
                 and `status` says why it waits",
                count(remaining, "message")
            ));
        }
    }
    Ok(())
}

fn show<T: DeserializeOwned>(selection: &Selection, device: &str) -> anyhow::Result<T> {
    response::parse(&selection.output.service.get_json(&format!("/devices/{}", percent_encode(device)))?)
}

/// Waits for as long as moves keep finishing. Then counts each device that is not where it should be as failed.
fn wait_for_all(args: &MoveArgs, outcome: &mut BulkOutcome) -> anyhow::Result<()> {
    let in_state = |state| {
        find_names(&args.devices.output.service, DeviceQuery { state: Some(state), ..DeviceQuery::default() })
    };
    let started = std::mem::take(&mut outcome.succeeded);
    let mut moving = started.iter().map(|id| mq_name(id)).collect::<Result<BTreeSet<_>, _>>()?;
    let mut last_progress = clock::instant();
    while !moving.is_empty() && clock::instant() < last_progress + Duration::from_secs(args.wait.into()) {
        std::thread::sleep(BULK_POLL_INTERVAL);
        let before = moving.len();
        moving = &moving & &in_state(DeviceState::Moving)?;
        if (1..before).contains(&moving.len()) {
            last_progress = clock::instant();
            writeln!(
                io::stderr(),
                "{} of {} finished",
                started.len() - moving.len(),
                count(started.len(), "move")
            )?;
        }
    }
    let moved = in_state(DeviceState::Moved)?;
    for device in started {
        let name = mq_name(&device)?;
        match (moving.contains(&name), moved.contains(&name), args.abandon) {
            (true, ..) => outcome.failed.push(format!(
                "device {device} is still moving, in the background: see `devices show {device}`"
            )),
            (_, true, true) => outcome.failed.push(format!("too late: device {device} has already moved")),
            (_, false, false) => {
                outcome.failed.push(format!("another operator abandoned the move of device {device}"));
            }
            _ => outcome.succeeded.push(device),
        }
    }
    Ok(())
}

/// Waits for the move of one device, and prints its result.
fn report_move(args: &MoveArgs, device: &str) -> anyhow::Result<()> {
    let summary = match (wait_for_move(args, device)?, args.abandon) {
        (Some(gateway), false) => format!(
            "device {device} was moved to gateway {gateway}; messages that still arrive here are \
             forwarded, except those to groups"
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
    let text = if args.devices.output.json {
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
    MoveArgs { devices, wait, abandon, .. }: &MoveArgs,
    device: &str,
) -> anyhow::Result<Option<String>> {
    let deadline = clock::instant() + Duration::from_secs((*wait).into());
    let mut last_reported = None;
    loop {
        let Some(moving) = show::<DeviceReport>(devices, device)?.moving else { return Ok(None) };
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
