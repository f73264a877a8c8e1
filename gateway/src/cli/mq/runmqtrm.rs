//! `runmqtrm`: the trigger monitor, which waits on an initiation queue and starts the program named in each
//! trigger message. It is an ordinary MQ client, so it also works with IBM MQ.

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
use self::program::LaunchOptions;
use super::connect::{ADMIN_CHANNEL, ToolConnectArgs};
use crate::cli::block_on;
use crate::erased::boxed;
use crate::remote::{Backoff, is_shutdown};
use crate::settings::Log;
use crate::{clock, telemetry};

/// The exit status when the monitor was stopped by an error.
const EXIT_INTERRUPTED: u8 = 10;
/// The exit status when the monitor could not start.
const EXIT_COULD_NOT_START: u8 = 20;

/// The time after which a connection counts as stable, which resets the reconnect backoff.
const STABLE_CONNECTION_TIME: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway runmqtrm -q SYSTEM.DEFAULT.INITIATION.QUEUE\n  mqe-gateway runmqtrm -q \
         SHOP.INITQ --shell --programs 20\n\n\
         The monitor runs APPLICID with the trigger message (MQTMC2, 732 bytes) as one argument, \
         followed by ENVRDATA. Without --shell, both attributes are split at spaces outside quotes, and \
         commands that use shell syntax (> < | & $ *) are refused.\n\
         If a program cannot be started, its trigger message goes to the dead-letter queue with feedback \
         265, 266 or 267.\n\
         Anyone who can put to the initiation queue can run programs as the monitor's user.\n\n\
         A trigger message is removed after its program starts. If the monitor or its connection fails \
         in between, the program is started again, so it must tolerate an empty queue. The monitor \
         reconnects automatically, and programs keep running after it exits.\n\n\
         Exit status: 0 stopped by a signal or queue manager shutdown, 10 stopped by an error, 20 could \
         not start."
)]
pub(in crate::cli) struct RunmqtrmArgs {
    /// Initiation queue to monitor
    #[arg(short = 'q', value_name = "INITQ", default_value = "SYSTEM.DEFAULT.INITIATION.QUEUE")]
    queue: QName,
    /// Expected queue manager name; the command fails if it differs [default: any]
    #[arg(short = 'm', value_name = "QMGR")]
    qmgr: Option<QMgrName>,
    /// Interpret APPLICID and ENVRDATA with /bin/sh, allowing redirections, variables and &; the trigger
    /// message is never interpreted
    #[arg(long)]
    shell: bool,
    /// Maximum number of concurrent programs; with 1 the monitor waits for each to exit, as in IBM MQ
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    programs: u32,
    #[command(flatten)]
    connect: ToolConnectArgs,
}

pub(in crate::cli) fn run(args: &RunmqtrmArgs) -> ExitCode {
    let result = telemetry::init_buffered(&Log::default()).and_then(|()| block_on(serve(args)));
    result.unwrap_or_else(|error| {
        crate::cli::report(&error);
        ExitCode::from(EXIT_COULD_NOT_START)
    })
}

/// Runs the monitor, reconnecting as needed, until a signal, a queue manager shutdown or a fatal error stops
/// it.
async fn serve(args: &RunmqtrmArgs) -> anyhow::Result<ExitCode> {
    let destination =
        args.connect.client_destination("runmqtrm", ADMIN_CHANNEL, args.qmgr.unwrap_or(QMgrName::BLANK))?;
    let stop = cancel_on_signal()?;
    let slots = Arc::new(Semaphore::new(args.programs as usize));
    let mut backoff = Backoff::new(&args.queue.to_string(), &u128::from(std::process::id()).to_le_bytes());
    let launch = LaunchOptions { shell: args.shell, server: args.connect.channel.server() };
    let connect = async || {
        let connection = destination.connect_once().await?;
        anyhow::Ok(Monitor::open(connection, args.queue, launch.clone(), Arc::clone(&slots)).await?)
    };
    let mut monitor = connect().await.with_context(|| format!("cannot wait on {}", args.queue))?;
    loop {
        let connected_at = clock::instant();
        let Err(error) = monitor.serve(&stop).await else {
            tracing::info!(queue = %args.queue, "trigger monitor stopping; started programs keep running");
            return Ok(ExitCode::SUCCESS);
        };
        if check_shutdown(&error) {
            return Ok(ExitCode::SUCCESS);
        }
        if !error.is_broken() && error.reason() != Reason::GET_INHIBITED {
            tracing::error!(queue = %args.queue, %error, "trigger monitor failed");
            return Ok(ExitCode::from(EXIT_INTERRUPTED));
        }
        if clock::instant().duration_since(connected_at) > STABLE_CONNECTION_TIME {
            backoff.reset();
        }
        let mut cause = anyhow::Error::new(error);
        monitor = loop {
            let wait = backoff.next();
            tracing::warn!(queue = %args.queue, why = %cause, again_in_ms = wait.as_millis(), "triggering suspended; retrying after a delay");
            if stop.run_until_cancelled(tokio::time::sleep(wait)).await.is_none() {
                return Ok(ExitCode::SUCCESS);
            }
            match connect().await {
                Ok(monitor) => break monitor,
                Err(error) if error.downcast_ref().is_some_and(check_shutdown) => {
                    return Ok(ExitCode::SUCCESS);
                }
                Err(error) => cause = error,
            }
        };
    }
}

/// Returns `true`, and logs it, if the queue manager is shutting down in an orderly way. The monitor then
/// exits too, and is expected to be restarted along with the queue manager.
fn check_shutdown(error: &ClientError) -> bool {
    let is_ending = is_shutdown(error.reason());
    if is_ending {
        tracing::info!(%error, "the queue manager is ending; trigger monitor stopping");
    }
    is_ending
}

/// Returns a token that is cancelled on SIGTERM or SIGINT.
fn cancel_on_signal() -> anyhow::Result<CancellationToken> {
    let mut terminate = signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot listen for SIGINT")?;
    let stop = CancellationToken::new();
    let on_signal = stop.clone();
    tokio::spawn(boxed(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        on_signal.cancel();
    }));
    Ok(stop)
}
