//! `device-sim push`: puts each line of standard input, or a file, as a message from a device.

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use clap::Args;
use mq_wire::{MsgType, Persistence, QMgrName, QName};
use mqe::DeviceMessage;
use mqe::fields::Value;
use mqe::frame::PutOutcome;
use user_input::Kind;

use super::DeviceArgs;
use super::stderr::note;
use crate::device::{Device, DeviceOptions, FlushResult, NewPut, ReceiveMode, text_message};

const LINE: Kind = Kind::MESSAGE.at_most_mib(4);
/// The number of unconfirmed puts at which reading of further lines pauses.
const UNCONFIRMED_MAX: usize = 256;

#[derive(Debug, Args)]
pub(super) struct PushArgs {
    #[command(flatten)]
    device: DeviceArgs,
    /// Destination: an MQ queue, or a device's queue as QUEUE%DEVICE@GATEWAY
    #[arg(long, value_name = "QUEUE[@QMGR]", value_parser = target)]
    to: Target,
    /// Send the messages as requests with this reply-to queue, as QUEUE[@QMGR]
    #[arg(long, value_name = "QUEUE", value_parser = target)]
    reply_to: Option<Target>,
    /// Put this file, of up to 100 MiB, as one message instead of reading standard input
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Put each line, or the file, this many times
    #[arg(long, alias = "count", value_name = "N", default_value_t = 1)]
    repeat: u32,
    /// Put messages that do not survive a restart of the queue manager
    #[arg(long)]
    non_persistent: bool,
    /// Set a string message property; can be repeated
    #[arg(long = "property", value_name = "NAME=VALUE", value_parser = property)]
    properties: Vec<(String, String)>,
}

/// A queue name and its queue manager, which may be blank.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) queue: QName,
    pub(super) queue_manager: QMgrName,
}

/// The number of puts by outcome.
#[derive(Debug, Default)]
struct PutCounts {
    put: u64,
    /// The number of confirmed puts, including those left in the outbox by an earlier run.
    confirmed: u64,
    refused: u64,
    unconfirmed: usize,
}

pub(super) async fn run(args: PushArgs) -> anyhow::Result<ExitCode> {
    let read = |path: &PathBuf| {
        user_input::read_bytes(path, Kind::MESSAGE).with_context(|| format!("cannot read {}", path.display()))
    };
    let file = args.file.as_ref().map(read).transpose()?;
    let options = DeviceOptions { intake: ReceiveMode::Off, ..args.device.options()? };
    let mut device = Device::open_as(args.device.device, options, args.device.tls.connector()?).await?;
    let earlier_puts = device.status().open_puts;
    if earlier_puts > 0 {
        note!(
            "device-sim: the outbox has {} from an earlier run, which will be sent first",
            user_input::count(earlier_puts, "message")
        );
    }
    let put = match file {
        Some(payload) => put_repeatedly(&args, &device, payload.into()).await?,
        None => put_lines(&args, &mut device).await?,
    };
    wait_for_outbox(&args, &mut device, 0).await?;
    let mut counts = PutCounts { put, ..PutCounts::default() };
    counts.add(device.flush(Duration::ZERO).await?);
    let status = device.status();
    device.close(Duration::ZERO).await?;
    writeln!(
        std::io::stdout(),
        "{} put by {}: {} confirmed, {} refused, {} not confirmed",
        counts.put,
        args.device.device,
        counts.confirmed,
        counts.refused,
        counts.unconfirmed
    )?;
    if counts.unconfirmed > 0 {
        let cause = status.trouble.unwrap_or_else(|| "no response".to_owned());
        let consequence = match args.device.state {
            Some(_) => "they remain in the outbox and will be sent by the next run",
            None => "they are lost because --state was not given",
        };
        anyhow::bail!(
            "{} not confirmed, {consequence}: {cause}",
            user_input::count_with(counts.unconfirmed, "message is", "messages are")
        );
    }
    Ok(if counts.refused > 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Puts the lines of standard input, and returns the number of puts.
async fn put_lines(args: &PushArgs, device: &mut Device) -> anyhow::Result<u64> {
    let mut input = user_input::stdin_lines(LINE)?;
    let mut lines = 0_u64;
    let mut puts = 0;
    while let Some(line) = input.recv().await.transpose().context("cannot read a line of standard input")? {
        lines += 1;
        puts += put_repeatedly(args, device, line.into()).await?;
        if device.status().open_puts >= UNCONFIRMED_MAX
            && !wait_for_outbox(args, device, UNCONFIRMED_MAX / 2 - 1).await?
        {
            note!(
                "device-sim: stopped reading after {} because the outbox is not draining",
                user_input::count(lines, "line")
            );
            break;
        }
    }
    Ok(puts)
}

/// Puts a payload as often as `--repeat` specifies, and returns that number.
async fn put_repeatedly(args: &PushArgs, device: &Device, payload: Bytes) -> anyhow::Result<u64> {
    let put = build_put(args, payload)?;
    for _ in 0..args.repeat {
        device.put(put.clone()).await?;
    }
    Ok(args.repeat.into())
}

/// Waits until at most `open_max` puts lack an outcome. Returns `false` after a timeout in which no long put advanced.
async fn wait_for_outbox(args: &PushArgs, device: &mut Device, open_max: usize) -> anyhow::Result<bool> {
    loop {
        let parts = device.long_put_parts();
        let has_drained =
            device.until(args.device.gateway_timeout(), |status| status.open_puts <= open_max).await?;
        if has_drained || device.long_put_parts() == parts {
            return Ok(has_drained);
        }
    }
}

impl PutCounts {
    fn add(&mut self, flushed: FlushResult) {
        for (sequence, outcome) in flushed.outcomes {
            match outcome {
                PutOutcome::Taken => self.confirmed += 1,
                PutOutcome::Refused(reason) => {
                    self.refused += 1;
                    let feedback = mq_wire::Feedback(reason.0).meaning();
                    let meaning = reason.meaning().or(feedback).unwrap_or("application-defined reason");
                    note!("device-sim: put {sequence} was refused: {reason}: {meaning}");
                }
                PutOutcome::Busy(_) => {}
            }
        }
        self.unconfirmed = flushed.open;
    }
}

fn build_put(args: &PushArgs, payload: Bytes) -> anyhow::Result<NewPut> {
    let Target { queue, queue_manager } = args.to;
    let is_text = std::str::from_utf8(&payload).is_ok();
    let mut message = if is_text { text_message(queue, payload) } else { DeviceMessage::new(queue, payload) };
    let md = &mut message.descriptor;
    md.persistence = if args.non_persistent { Persistence::NOT_PERSISTENT } else { Persistence::PERSISTENT };
    if let Some(reply_to) = args.reply_to {
        (md.reply_to_q, md.reply_to_q_mgr) = (reply_to.queue, reply_to.queue_manager);
        md.msg_type = MsgType::REQUEST;
    }
    for (name, value) in &args.properties {
        let value = Value::Unicode(value.clone());
        message.properties.set(name, value).with_context(|| format!("invalid --property {name}"))?;
    }
    Ok(NewPut { queue, queue_manager, message })
}

/// Parses `NAME=VALUE`.
fn property(text: &str) -> anyhow::Result<(String, String)> {
    let (name, value) = text.split_once('=').context("expected NAME=VALUE")?;
    mq_wire::check_property_name(name)?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Parses `QUEUE[@QMGR]`.
pub(super) fn target(text: &str) -> anyhow::Result<Target> {
    let (queue, queue_manager) = text.split_once('@').unwrap_or((text, ""));
    let queue = QName::new(queue)?;
    let queue_manager = match queue_manager {
        "" => QMgrName::BLANK,
        name => QMgrName::new(name)?,
    };
    Ok(Target { queue, queue_manager })
}
