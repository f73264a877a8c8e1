//! `device-sim pull`: receives a device's messages and prints them.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use mq_wire::{QName, Reason};
use tokio::fs;
use tokio::sync::{oneshot, watch};

use super::DeviceArgs;
use super::stderr::note;
use crate::device::{Delivery, Device, DeviceError, DeviceOptions, DownloadOptions, ReceiveMode, Status};

/// The maximum number of messages that are marked as consumed in one store write.
const BATCH: usize = 64;
/// The number of messages that are searched when `--queue` is given.
const SEARCH_WINDOW: u32 = 256;
/// The maximum wait for the final confirms of the printed messages.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The shorter wait for the final confirms. It applies when some messages may be neither accepted nor
/// rejected, in which case the wait cannot complete.
const SHORT_SETTLE_TIMEOUT: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
pub(super) struct PullArgs {
    #[command(flatten)]
    device: DeviceArgs,
    /// Print only messages for this queue. Others are kept in --state for a later run. Without --state they
    /// are left unconfirmed and redelivered, and only the first 256 messages are searched
    #[arg(long, value_name = "QUEUE")]
    queue: Option<QName>,
    /// Exit after this many messages
    #[arg(long, alias = "max", value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Print each message and reject it with this MQ reason code or name; it goes to the dead-letter queue
    #[arg(long, value_name = "REASON", value_parser = reason, conflicts_with = "no_confirm")]
    reject: Option<Reason>,
    /// Print the first messages without storing or confirming them; they will be redelivered
    #[arg(long)]
    no_confirm: bool,
    /// Write each payload to a file in this directory, named after the message's uid, and print the file's path
    /// instead of the payload
    #[arg(long, value_name = "DIR")]
    output_dir: Option<PathBuf>,
    /// Receive messages of a higher priority while a long message is being downloaded
    #[arg(long)]
    overtake: bool,
}

/// The action taken on a printed message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Disposition {
    Stored,
    Accepted,
    Rejected(Reason),
    Unconfirmed,
}

pub(super) async fn run(args: PullArgs) -> anyhow::Result<ExitCode> {
    let disposition = match (args.reject, args.no_confirm) {
        (Some(reason), _) => Disposition::Rejected(reason),
        (None, true) => Disposition::Unconfirmed,
        (None, false) if args.queue.is_some() && args.device.state.is_none() => Disposition::Accepted,
        (None, false) => Disposition::Stored,
    };
    let options = args.device.options()?;
    let options = DeviceOptions {
        intake: if disposition == Disposition::Stored { ReceiveMode::Store } else { ReceiveMode::Ask },
        // With `--wait 0`, do not wait at the gateway. With `--queue`, stored messages for other queues stay
        // unused, so they must not count towards the limits.
        get_wait: if args.device.wait.is_zero() { Duration::ZERO } else { options.get_wait },
        take_max: args.limit.filter(|_| args.queue.is_none()),
        unused_max: if args.queue.is_some() { usize::MAX } else { options.unused_max },
        window_messages: match (args.limit, args.queue) {
            (_, Some(_)) => SEARCH_WINDOW,
            (Some(max), None) => options.window_messages.min(u32::try_from(max).unwrap_or(u32::MAX)),
            (None, None) => options.window_messages,
        },
        ..options
    };
    if let Some(directory) = &args.output_dir {
        fs::create_dir_all(directory)
            .await
            .with_context(|| format!("cannot create {}", directory.display()))?;
    }
    let mut downloads = DownloadOptions::default();
    downloads.overtaking = args.overtake;
    downloads.as_files = args.output_dir.is_some();
    let tls = args.device.tls.connector()?;
    let mut device = Device::open_with_downloads(args.device.device, options, tls, downloads).await?;
    let (finish, finished) = oneshot::channel();
    let reconnects = tokio::spawn(report_reconnects(device.watch(), finished));
    let mut printed = 0;
    while args.limit.is_none_or(|max| printed < max) {
        let next = if args.device.wait.is_zero() {
            next_until_drained(&mut device, args.device.gateway_timeout()).await?
        } else {
            device.receive(args.device.wait).await?
        };
        let Some(first) = next else { break };
        let remaining = args.limit.map_or(u64::MAX, |max| max - printed);
        let mut batch = vec![first];
        while batch.len() < BATCH && (batch.len() as u64) < remaining {
            let Some(delivery) = device.try_receive() else { break };
            batch.push(delivery);
        }
        printed += print_batch(&args, disposition, &device, batch).await?;
    }
    let _ = finish.send(());
    reconnects.await?;
    if let Some(download) = *device.watch_download().borrow() {
        note!(
            "device-sim: the download of {} stopped at {} of {} bytes",
            download.uid,
            download.received,
            download.length
        );
    }
    let status = device.status();
    close_device(device, disposition, disposition != Disposition::Stored && args.queue.is_some(), printed)
        .await?;
    let has_enough = args.limit.is_some_and(|max| printed >= max);
    if let Some(cause) = status.trouble.filter(|_| !status.ready && !has_enough) {
        anyhow::bail!(
            "{} printed before the gateway became unreachable: {cause}",
            user_input::count_with(printed, "message was", "messages were")
        );
    }
    Ok(ExitCode::SUCCESS)
}

/// Implements `--wait 0`: returns the next message, or `None` once the gateway has no more or is unreachable.
/// A download gets `timeout` to resume after a disconnect.
async fn next_until_drained(device: &mut Device, timeout: Duration) -> Result<Option<Delivery>, DeviceError> {
    let mut status = device.watch();
    let download = device.watch_download();
    let has_ended =
        move |status: &Status| status.empty > 0 || (status.trouble.is_some() && download.borrow().is_none());
    let is_drained = async move { status.wait_for(has_ended).await.map(drop) };
    tokio::select! {
        biased;
        next = device.receive(timeout) => return next,
        _ = is_drained => {}
    }
    // The last messages may not have been stored yet.
    device.settle(SHORT_SETTLE_TIMEOUT).await?;
    Ok(device.try_receive())
}

/// Reports on standard error when an established connection is lost, and when it is restored. All status
/// changes before `finished` are reported.
async fn report_reconnects(mut status: watch::Receiver<Status>, mut finished: oneshot::Receiver<()>) {
    let (mut was_ready, mut sessions) = (false, 0);
    loop {
        let now = status.borrow_and_update().clone();
        if let Some(cause) = now.trouble.filter(|_| was_ready && !now.ready && now.error.is_none()) {
            note!("device-sim: lost the connection to the gateway, reconnecting: {cause}");
        }
        if now.sessions > sessions.max(1) {
            note!("device-sim: reconnected to the gateway");
        }
        (was_ready, sessions) = (now.ready, now.sessions);
        tokio::select! {
            biased;
            Ok(()) = status.changed() => {}
            _ = &mut finished => return,
        }
    }
}

/// Accepts or rejects the messages that match `--queue`, prints them and marks them as consumed. Returns the
/// number printed.
async fn print_batch(
    args: &PullArgs,
    disposition: Disposition,
    device: &Device,
    batch: Vec<Delivery>,
) -> Result<u64, anyhow::Error> {
    let mut used = Vec::new();
    let mut lines = Vec::new();
    for delivery in &batch {
        let received = &delivery.received;
        // A message stored by an earlier run has already been accepted.
        let disposition = if received.again { Disposition::Stored } else { disposition };
        if args.queue.is_some_and(|queue| queue != received.message.queue) {
            continue;
        }
        // Save the payload first, because a rejection deletes the device's file.
        let file = args.output_dir.as_ref().map(|directory| directory.join(received.uid.to_string()));
        if let Some(file) = &file {
            save_payload(delivery, file).await.with_context(|| format!("cannot write {}", file.display()))?;
        }
        let is_decided = match disposition {
            Disposition::Stored => true,
            Disposition::Accepted => met_deadline(device.accept(received.uid).await)?,
            Disposition::Rejected(reason) => met_deadline(device.reject(received.uid, reason).await)?,
            Disposition::Unconfirmed => true,
        };
        if is_decided {
            let json = super::json::to_json(args.device.device.name(), received, file.as_deref());
            lines.push(serde_json::to_string(&json)?);
        }
        if matches!(disposition, Disposition::Stored | Disposition::Accepted) && is_decided {
            used.push(received.uid);
        }
    }
    let mut out = io::stdout().lock();
    for line in &lines {
        writeln!(out, "{}", user_input::escape(line))?;
    }
    out.flush()?;
    drop(out);
    if !used.is_empty() {
        device.used(&used).await?;
    }
    Ok(lines.len() as u64)
}

/// Writes a payload durably. The file gets its name only when it is complete.
async fn save_payload(delivery: &Delivery, path: &Path) -> io::Result<()> {
    let new = path.with_extension("new");
    match &delivery.file {
        // A move would leave the state without the payload if this program were killed before marking it as used.
        Some(file) => fs::copy(file, &new).await.map(drop)?,
        None => fs::write(&new, &delivery.received.message.payload).await?,
    }
    fs::File::open(&new).await?.sync_all().await?;
    fs::rename(&new, path).await?;
    fs::File::open(path.with_file_name(".")).await?.sync_all().await
}

/// Returns whether an accept or reject was in time. If it was not, the message will be redelivered.
fn met_deadline(outcome: Result<(), DeviceError>) -> Result<bool, DeviceError> {
    match outcome {
        Ok(()) => Ok(true),
        Err(DeviceError::TooLate) => Ok(false),
        Err(error) => Err(error),
    }
}

async fn close_device(
    device: Device,
    disposition: Disposition,
    has_others: bool,
    printed: u64,
) -> anyhow::Result<()> {
    let status = device.status();
    // The wait cannot complete while a message is neither accepted nor rejected, so keep it short in that
    // case.
    let wait = if has_others || disposition == Disposition::Unconfirmed || status.sessions == 0 {
        SHORT_SETTLE_TIMEOUT
    } else {
        SETTLE_TIMEOUT
    };
    let is_settled = device.close(wait).await? || wait == SHORT_SETTLE_TIMEOUT;
    if status.sessions == 0 {
        let cause = status.trouble.unwrap_or_else(|| "no response".to_owned());
        anyhow::bail!("cannot reach the gateway: {cause}");
    }
    if !is_settled {
        let cause = status.trouble.unwrap_or_else(|| "no response".to_owned());
        anyhow::bail!(
            "{} printed, but not all were confirmed to the gateway: {cause}",
            user_input::count_with(printed, "message was", "messages were")
        );
    }
    Ok(())
}

/// Parses a reason code, given as a number or a name.
fn reason(text: &str) -> anyhow::Result<Reason> {
    let number = text.parse().ok().filter(|number| (1..=9_999).contains(number)).map(Reason);
    number.or_else(|| Reason::from_name(text)).ok_or_else(|| {
        anyhow::anyhow!("{text:?} is not an MQ reason code; examples are 2110 and MQRC_FORMAT_ERROR")
    })
}
