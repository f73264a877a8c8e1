//! `runmqtrm`: the trigger monitor. It waits on an initiation queue and starts the program that each trigger message names
//! (mq-objects.md 6.10). It is a client like any other, of this queue manager or of IBM's.

mod monitor;
mod program;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use mq_client::ClientError;
use mq_wire::{QMgrName, QName, Reason};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use self::monitor::Monitor;
use self::program::Manner;
use super::connect::{ADMIN_CHANNEL, ConnectArgs};
use crate::cli::block_on;
use crate::config::Log;
use crate::remote::{Backoff, is_shutdown};
use crate::{clock, telemetry};

/// An error ended it (mq-objects.md 6.10).
const INTERRUPTED: u8 = 10;
/// It did not begin.
const COULD_NOT_START: u8 = 20;

/// A connection that lived so long was a good one: the waits for the next one begin anew.
const GOOD_CONNECTION: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway runmqtrm -q SYSTEM.DEFAULT.INITIATION.QUEUE\n  mqe-gateway runmqtrm -q SHOP.INITQ --shell --programs 20\n\n\
                  It runs APPLICID, the trigger message as one argument (MQTMC2, 732 bytes), and ENVRDATA. Without --shell these are words, \
                  with quotation marks where they hold blanks; what only a shell could do (> < | & $ *) is not started.\n\
                  What cannot be started goes to the dead-letter queue with feedback 265, 266 or 267.\n\
                  Whoever may put to the initiation queue may run programs as the user of this monitor.\n\n\
                  A trigger message is taken when its program has started. If the monitor or its connection ends between the two, \
                  the program is started once more: it must not mind an empty queue.\n\n\
                  Exit status: 0 it was asked to end or the queue manager ends, 10 an error ended it, 20 it could not start. \
                  Programs that it has started go on. When a connection breaks it makes another one."
)]
pub(in crate::cli) struct RunmqtrmArgs {
    /// The initiation queue
    #[arg(short = 'q', value_name = "INITQ", default_value = "SYSTEM.DEFAULT.INITIATION.QUEUE")]
    queue: QName,
    /// The queue manager: it is an error if it has another name [default: whichever it is]
    #[arg(short = 'm', value_name = "QMGR")]
    qmgr: Option<QMgrName>,
    /// Let /bin/sh read APPLICID and ENVRDATA, for redirections, variables and &; never the trigger message
    #[arg(long)]
    shell: bool,
    /// Programs that may run at the same time; with 1 it waits for the end of each, as that of IBM MQ does
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    programs: u32,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(in crate::cli) fn run(args: &RunmqtrmArgs) -> ExitCode {
    let ended = telemetry::init_buffered(&Log::default()).and_then(|()| block_on(serve(args)));
    ended.unwrap_or_else(|error| {
        crate::cli::report(&error);
        ExitCode::from(COULD_NOT_START)
    })
}

/// Serves one connection after the other, until it is to end.
async fn serve(args: &RunmqtrmArgs) -> anyhow::Result<ExitCode> {
    let mut options = args.connect.options_on("runmqtrm", ADMIN_CHANNEL)?;
    options.qmgr_name = args.qmgr.unwrap_or(QMgrName::BLANK);
    let stop = stop_by_signal()?;
    let places = Arc::new(Semaphore::new(args.programs as usize));
    let mut backoff = Backoff::new(&args.queue.to_string(), &u128::from(std::process::id()).to_le_bytes());
    let manner = Manner { shell: args.shell, server: args.connect.server() };
    let connect = async || Monitor::connect(&options, args.queue, manner.clone(), Arc::clone(&places)).await;
    let mut monitor = connect().await.with_context(|| format!("cannot wait on {}", args.queue))?;
    loop {
        let begun = clock::now().instant;
        let Err(error) = monitor.serve(&stop).await else {
            tracing::info!(queue = %args.queue, "the trigger monitor ends; programs that it has started go on");
            return Ok(ExitCode::SUCCESS);
        };
        if ends(&error) {
            return Ok(ExitCode::SUCCESS);
        }
        if !error.is_broken() && error.reason() != Reason::GET_INHIBITED {
            tracing::error!(queue = %args.queue, %error, "the trigger monitor cannot go on");
            return Ok(ExitCode::from(INTERRUPTED));
        }
        if clock::now().instant.duration_since(begun) > GOOD_CONNECTION {
            backoff.reset();
        }
        let mut why = error;
        monitor = loop {
            let wait = backoff.next();
            tracing::warn!(queue = %args.queue, %why, again_in_ms = wait.as_millis(), "nothing is started now");
            if stop.run_until_cancelled(tokio::time::sleep(wait)).await.is_none() {
                return Ok(ExitCode::SUCCESS);
            }
            match connect().await {
                Ok(monitor) => break monitor,
                Err(error) if ends(&error) => return Ok(ExitCode::SUCCESS),
                Err(error) => why = error,
            }
        };
    }
}

/// Whether the queue manager ends in order: then the monitor does too, and whoever starts the one starts the other.
fn ends(error: &ClientError) -> bool {
    let ends = is_shutdown(error.reason());
    if ends {
        tracing::info!(%error, "the queue manager ends, and the trigger monitor with it");
    }
    ends
}

/// Cancelled by SIGTERM and SIGINT.
fn stop_by_signal() -> anyhow::Result<CancellationToken> {
    let mut terminate = signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot listen for SIGINT")?;
    let stop = CancellationToken::new();
    let asked = stop.clone();
    tokio::spawn(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        asked.cancel();
    });
    Ok(stop)
}
