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
mod bottleneck;
mod chart;
mod client;
mod content;
mod devices;
mod disk;
mod external;
mod faults;
mod getter;
mod html;
mod inject;
mod journal;
mod kinds;
mod ledger;
mod leftovers;
mod limits;
mod link;
mod live;
mod merge;
mod mq_reports;
mod online;
mod options;
mod pattern;
mod payload;
mod plan;
mod ports;
mod protocols;
mod putter;
mod queue_capacity;
mod report;
mod results;
mod run_state;
mod scenario;
mod schedule;
mod shared;
mod table;
mod thresholds;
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
pub use report::{DirectionReport, DirectionSample, Latency, Report, Sample};
pub use shared::Progress;
pub use tls::FleetTls;
pub use tokens::Tokens;
pub use units::UnitsError;

pub(crate) use live::Monitor;
pub(crate) use merge::merge;
pub(crate) use plan::{Plan, Shard};
pub(crate) use results::{Ending, Results};
pub(crate) use scenario::load as load_scenario;
pub(crate) use thresholds::Threshold;

use journal::Journal;
use shared::{Shared, lock, wall_us};

/// The sample interval is a scenario's duration, or else the elapsed time, divided by this number, within the
/// bounds below. Short runs thus have detail, while the timelines of long runs stay small.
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
        options: FleetOptions,
        tls: FleetTls,
        protocols: FleetProtocols,
    ) -> anyhow::Result<Self> {
        let plan = Plan::for_fleet(&options, &protocols)?;
        Self::open_plan(options, tls, protocols, plan).await
    }

    async fn open_plan(
        mut options: FleetOptions,
        tls: FleetTls,
        protocols: FleetProtocols,
        plan: Plan,
    ) -> anyhow::Result<Self> {
        plan.check(&options, &tls)?;
        let descriptors = limits::fit_open_file_limit(&mut options, &plan);
        let shared = Arc::new(Shared::open(options, tls, protocols, plan).await?);
        shared.sample()?;
        Ok(Self { shared, descriptors })
    }

    /// Opens a run. A new one first checks for leftovers, and then waits for its start time.
    pub(crate) async fn prepare(
        options: FleetOptions,
        tls: FleetTls,
        protocols: FleetProtocols,
        plan: Plan,
    ) -> anyhow::Result<Self> {
        if options.state.as_deref().is_some_and(Journal::has_unfinished_run) {
            return Self::open_plan(options, tls, protocols, plan).await;
        }
        plan.check(&options, &tls)?;
        let seconds_late = || plan.start_at_us.map_or(0.0, |at_us| (wall_us() as f64 - at_us as f64) / 1e6);
        anyhow::ensure!(
            seconds_late() < 60.0,
            "--start-at passed {:.0} s ago; name a time in the future",
            seconds_late()
        );
        // The check uses a fleet without state, so that neither its time nor its failure is part of the run.
        let stateless =
            FleetOptions { state: None, faults: Faults { kill: 0, ..options.faults }, ..options.clone() };
        let Self { shared, descriptors } =
            Self::open_plan(stateless, tls.clone(), protocols.clone(), plan.clone()).await?;
        let mut warnings = leftovers::check(shared).await?;
        match seconds_late() {
            late @ 0.1.. => warnings
                .push(format!("the simulator was ready {late:.1} s after --start-at; name a later time")),
            late => time::sleep(Duration::from_secs_f64((-late).max(0.0))).await,
        }
        let Self { shared, .. } = Self::open_plan(options, tls, protocols, plan).await?;
        *lock(&shared.warnings) = warnings;
        Ok(Self { shared, descriptors })
    }

    pub(crate) fn monitor(&self) -> Monitor {
        Monitor(Arc::clone(&self.shared))
    }

    /// Runs until the fleet has finished or stalled. Dropping the future stops it.
    pub(crate) async fn drive(&self) -> anyhow::Result<Ending> {
        run_to_completion(&self.shared).await
    }

    pub(crate) fn results(&self, ending: &Ending) -> anyhow::Result<Results> {
        self.shared.sample()?;
        Ok(Results::collect(&self.shared, ending))
    }

    /// Removes the state of a run that has completed.
    pub(crate) fn finish(self) {
        self.shared.finish();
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
        Ok(Report::new(&self.shared, self.results(&self.drive().await?)?))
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

/// Runs the devices and MQ applications until they finish or stop making progress.
async fn run_to_completion(shared: &Arc<Shared>) -> anyhow::Result<Ending> {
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
    let mut watcher = JoinSet::new();
    let watched = Arc::clone(shared);
    watcher.spawn(async move { watched.bottlenecks.watch_runtime().await });
    let steps = || shared.steps() + shared.downloaded_bytes();
    let mut last_steps = steps();
    let mut last_progress = Instant::now();
    let paused_for = options.arrivals.max_delay(if options.holds_units { options.unit_messages } else { 1 });
    let stall_limit = options.give_up.saturating_add(paused_for + options.connect.max_delay(1));
    let (duration, mut abort) =
        (shared.plan.duration().map(Duration::from_secs_f64), shared.abort.subscribe());
    abort.mark_changed();
    loop {
        let pause = (duration.unwrap_or_default().max(shared.elapsed()) / SAMPLE_DIVISOR)
            .clamp(SAMPLE_EVERY_MIN, SAMPLE_EVERY_MAX);
        tokio::select! {
            result = tasks.join_next() => match result {
                None => return Ok(Ending::Completed),
                Some(result) => result.context("a fleet task failed")??,
            },
            _ = abort.changed() => if let Some(reason) = abort.borrow().clone() {
                return Ok(Ending::Interrupted(reason));
            },
            () = time::sleep(pause) => shared.sample()?,
        }
        // A scenario may be quiet for any time before its end.
        if steps() != last_steps || duration.is_some_and(|duration| shared.elapsed() < duration) {
            last_steps = steps();
            last_progress = Instant::now();
        } else if last_progress.elapsed() >= stall_limit {
            let resolved = || shared.progress.total() + shared.run_state().ledger.ended();
            let before_probe = resolved();
            mq_reports::probe(shared).await;
            let last_error = shared.last_error().unwrap_or_else(|| "none reported".to_owned());
            if resolved() == before_probe {
                return Ok(Ending::Stalled(format!(
                    "no progress for {} s; last error: {last_error}",
                    stall_limit.as_secs()
                )));
            }
        }
    }
}

/// Runs the MQ applications that put and get.
async fn run_applications(shared: Arc<Shared>) -> anyhow::Result<()> {
    let workers = |is_enabled: bool| 0..if is_enabled { shared.options.mq_connections } else { 0 };
    let has_puts = !shared.plan.flows(MessageDirection::Down).is_empty();
    if shared.plan.external.is_some() {
        shared.queue_capacity.set_capacity(None);
    }
    let putters = workers(has_puts).map(|worker| putter::run(Arc::clone(&shared), worker));
    let getters = workers(has_puts || shared.plan.needs_reply_queue())
        .map(|worker| getter::run(Arc::clone(&shared), worker));
    let put = async { join(putters.collect()).await.map(|()| shared.puts_done.send_replace(true)) };
    tokio::select! {
        outcome = async { tokio::try_join!(put, join(getters.collect())) } => outcome.map(drop),
        never = shared.bottlenecks.watch_runtime() => match never {},
    }
}

async fn join(mut tasks: JoinSet<anyhow::Result<()>>) -> anyhow::Result<()> {
    while let Some(result) = tasks.join_next().await {
        result.context("an application task failed")??;
    }
    Ok(())
}
