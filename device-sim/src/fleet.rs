//! A fleet simulation: many devices, the MQ application at the other end, and a ledger of expected
//! deliveries.
//!
//! The application puts to `QUEUE%DEVICE` at the gateway in units of work. The devices receive these messages
//! and put their own to an MQ queue, which the application reads back. Some devices stay offline until
//! everything has been put, some lose their connections, and some crash. At the end, the ledger reports
//! exactly which messages were lost, duplicated or reordered. The gateway may be killed and restarted during
//! a run, and so may a fleet that has a state directory.
//!
//! This module prints nothing. [`run`] returns a [`Report`], and [`Progress`] tracks a run in progress.

mod application;
mod chart;
mod client;
mod devices;
mod disk;
mod faults;
mod getter;
mod inject;
mod journal;
mod ledger;
mod limits;
mod options;
mod pattern;
mod payload;
mod protocols;
mod putter;
mod queue_capacity;
mod report;
mod run_state;
mod shared;
mod tls;
mod tokens;
mod units;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use tokio::task::JoinSet;
use tokio::time::{self, Instant};

#[doc(hidden)]
pub use crate::released::fleet::*;
pub use faults::{Faults, FaultsError};
pub use ledger::{Arrival, DeliverySummary, Ledger, MessageIdList};
pub use options::{Direction, FleetOptions};
pub use pattern::Pattern;
pub use payload::{Id, Label, LabelError, MessageDirection, Stream};
pub use protocols::{FleetProtocols, Protocol};
pub use report::{DirectionReport, Latency, Report};
pub use run_state::{DirectionSample, Sample};
pub use shared::Progress;
pub use tls::FleetTls;
pub use tokens::Tokens;
pub use units::UnitsError;

use shared::Shared;

/// The sample interval is the elapsed time divided by this number, within the bounds below. Short runs thus
/// have detail, while the timelines of long runs stay small.
const SAMPLE_DIVISOR: u32 = 200;
const SAMPLE_EVERY_MIN: Duration = Duration::from_millis(50);
const SAMPLE_EVERY_MAX: Duration = Duration::from_secs(10);

/// Runs the fleet to completion. Setup and MQ failures are returned as errors, while delivery problems appear
/// in the report.
pub async fn run(options: FleetOptions) -> anyhow::Result<Report> {
    let fleet = Fleet::open(options).await?;
    let report = fleet.run_to_completion().await?;
    fleet.close(&report);
    Ok(report)
}

/// A fleet that is ready to run.
#[derive(Debug)]
pub struct Fleet {
    shared: Arc<Shared>,
    /// A note on how the open file limit was raised, or how it restricts the fleet, if either applies.
    pub descriptors: Option<String>,
}

impl Fleet {
    /// Prepares a new run, or resumes the unfinished one in the state directory.
    pub async fn open(options: FleetOptions) -> anyhow::Result<Self> {
        Self::open_with(options, FleetTls::default()).await
    }

    /// Like [`Fleet::open`], with TLS options.
    pub async fn open_with(options: FleetOptions, tls: FleetTls) -> anyhow::Result<Self> {
        Self::open_with_protocols(options, tls, FleetProtocols::default()).await
    }

    /// Like [`Fleet::open_with`], for devices that use MQTT or HTTP.
    pub async fn open_with_protocols(
        mut options: FleetOptions,
        tls: FleetTls,
        protocols: FleetProtocols,
    ) -> anyhow::Result<Self> {
        options.check()?;
        anyhow::ensure!(
            tls.devices.is_none() || options.faults.reconfirm == 0.0,
            "the fault reconfirm cannot be injected into TLS connections; name the other faults one by one"
        );
        let descriptors = limits::fit_open_file_limit(&mut options, protocols.sockets_per_device());
        let shared = Arc::new(Shared::open(options, tls, protocols).await?);
        shared.sample()?;
        Ok(Self { shared, descriptors })
    }

    /// Returns the effective options. A resumed run keeps its original seed.
    pub fn options(&self) -> &FleetOptions {
        &self.shared.options
    }

    /// Returns the number of times this run has been resumed.
    pub fn restarts(&self) -> u32 {
        self.shared.run_state().restarts
    }

    /// Runs the fleet to completion, like [`run`], but keeps its state until [`Fleet::close`] is called.
    pub async fn run_to_completion(&self) -> anyhow::Result<Report> {
        let abandon_reason = run_to_completion(&self.shared).await?;
        self.shared.sample()?;
        Ok(report::build(&self.shared, abandon_reason))
    }

    /// Returns the time that devices took to establish a session after switching on or losing the previous
    /// one, including failed attempts. Covers only the connections of this process.
    pub fn connect_latency(&self) -> Latency {
        report::latency(&self.shared.connect_times())
    }

    /// Removes the run's state. Call this once the report has been saved. A run that timed out keeps its
    /// state, so that it can be resumed.
    pub fn close(self, report: &Report) {
        if report.gave_up.is_none() {
            self.shared.finish();
        }
    }
}

/// Runs the devices and MQ applications until they finish or stop making progress. Returns the reason if the
/// run was abandoned.
async fn run_to_completion(shared: &Arc<Shared>) -> anyhow::Result<Option<String>> {
    let mut tasks: JoinSet<anyhow::Result<()>> = JoinSet::new();
    let options = &shared.options;
    // Run the applications on their own thread, or thousands of busy devices would delay each of their round
    // trips.
    let (_running, cancelled) = tokio::sync::oneshot::channel::<()>();
    let applications = run_applications(Arc::clone(shared));
    tasks.spawn_blocking(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            tokio::select! {
                outcome = applications => outcome,
                _ = cancelled => Ok(()),
            }
        })
    });
    tasks.spawn(devices::run(Arc::clone(shared)));
    let (mut last_total, mut last_progress) = (shared.progress.total(), Instant::now());
    let stall_limit = options
        .give_up
        .saturating_add(options.arrivals.max_delay(options.unit_messages) + options.connect.max_delay(1));
    loop {
        let pause = (shared.elapsed() / SAMPLE_DIVISOR).clamp(SAMPLE_EVERY_MIN, SAMPLE_EVERY_MAX);
        tokio::select! {
            result = tasks.join_next() => match result {
                None => return Ok(None),
                Some(result) => result.context("a fleet task failed")??,
            },
            () = time::sleep(pause) => {
                shared.sample()?;
                let total = shared.progress.total();
                if total != last_total {
                    (last_total, last_progress) = (total, Instant::now());
                }
                if last_progress.elapsed() >= stall_limit {
                    let last_error = shared.last_error().unwrap_or_else(|| "none reported".to_owned());
                    let seconds = stall_limit.as_secs();
                    return Ok(Some(format!("no progress for {seconds} s; last error: {last_error}")));
                }
            }
        }
    }
}

/// Runs the MQ applications that put and get.
async fn run_applications(shared: Arc<Shared>) -> anyhow::Result<()> {
    let workers = |is_enabled: bool| 0..if is_enabled { shared.options.mq_connections } else { 0 };
    let direction = shared.options.direction;
    let putters = workers(direction.is_down()).map(|worker| putter::run(Arc::clone(&shared), worker));
    let getters = workers(direction.is_up()).map(|worker| getter::run(Arc::clone(&shared), worker));
    let put = async { join(putters.collect()).await.map(|()| shared.puts_done.send_replace(true)) };
    tokio::try_join!(put, join(getters.collect())).map(drop)
}

async fn join(mut tasks: JoinSet<anyhow::Result<()>>) -> anyhow::Result<()> {
    while let Some(result) = tasks.join_next().await {
        result.context("an application task failed")??;
    }
    Ok(())
}
