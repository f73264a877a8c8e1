//! A fleet: many simulated devices and the MQ application at the other end, with a ledger of what must arrive.
//!
//! The application puts to `QUEUE%DEVICE` at the gateway in units of work; the devices, some of them offline until all
//! is put, some through cut connections, some crashing, take it, and put messages of their own to an MQ queue, which the
//! application reads back. In the end the ledger says exactly what was lost, doubled or out of order. The service may
//! be killed and started again meanwhile, and so may a fleet that has a state directory.
//!
//! Nothing is printed here: [`run`] gives a [`Report`], [`Progress`] says how far it is.

mod application;
mod books;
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
mod report;
mod room;
mod shared;
mod tls;
mod tokens;
mod units;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use tokio::task::JoinSet;
use tokio::time::{self, Instant};

pub use books::{Sample, WaySample};
pub use faults::{Faults, FaultsError};
pub use ledger::{Account, Arrival, Findings, Ledger};
pub use options::{Direction, FleetOptions};
pub use pattern::Pattern;
pub use payload::{Id, Label, Stream, Unreadable, Way};
pub use protocols::{FleetProtocols, Protocol};
pub use report::{Latency, Report, WayReport};
pub use shared::Progress;
pub use tls::FleetTls;
pub use tokens::Tokens;
pub use units::UnitsError;

use shared::Shared;

/// The time between two samples is this part of the run so far, within bounds: short runs have detail, long ones stay small.
const SAMPLE_PART: u32 = 200;
const SAMPLE_EVERY_MIN: Duration = Duration::from_millis(50);
const SAMPLE_EVERY_MAX: Duration = Duration::from_secs(10);

/// Plays the fleet to its end. An error is one of the set-up or of MQ; what went wrong with messages is in the report.
pub async fn run(options: FleetOptions) -> anyhow::Result<Report> {
    let fleet = Fleet::open(options).await?;
    let report = fleet.play().await?;
    fleet.close(&report);
    Ok(report)
}

/// A fleet that is ready to be played.
#[derive(Debug)]
pub struct Fleet {
    shared: Arc<Shared>,
    /// What was done about the limit of open files, if anything had to be.
    pub descriptors: Option<String>,
}

impl Fleet {
    /// Prepares a new run, or takes up the one that was left unfinished in the state directory.
    pub async fn open(options: FleetOptions) -> anyhow::Result<Self> {
        Self::open_with(options, FleetTls::default()).await
    }

    /// Like [`Fleet::open`], with TLS options.
    pub async fn open_with(options: FleetOptions, tls: FleetTls) -> anyhow::Result<Self> {
        Self::open_with_protocols(options, tls, FleetProtocols::default()).await
    }

    /// Like [`Fleet::open_with`], for devices that speak MQTT or HTTP.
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
        let descriptors = limits::fit(&mut options, protocols.sockets());
        let shared = Arc::new(Shared::open(options, tls, protocols).await?);
        shared.sample()?;
        Ok(Self { shared, descriptors })
    }

    /// The options in force: a run that is taken up keeps its seed.
    pub fn options(&self) -> &FleetOptions {
        &self.shared.options
    }

    /// How often this run was taken up again.
    pub fn restarts(&self) -> u32 {
        self.shared.books().restarts
    }

    /// See [`run`].
    pub async fn play(&self) -> anyhow::Result<Report> {
        let gave_up = play(&self.shared).await?;
        self.shared.sample()?;
        Ok(report::make(&self.shared, gave_up))
    }

    /// How long devices took to get a session, from switching on or from losing the last one; failed attempts included. Covers
    /// the connections of this process only.
    pub fn connect_latency(&self) -> Latency {
        report::latency(&self.shared.connect_times())
    }

    /// Removes the state of the run, when its report is safe. One that gave up stays, to be taken up again.
    pub fn close(self, report: &Report) {
        if report.gave_up.is_none() {
            self.shared.finish();
        }
    }
}

/// Runs all parts until all is done, or nothing moves any more. Why it gave up, if it did.
async fn play(shared: &Arc<Shared>) -> anyhow::Result<Option<String>> {
    let mut parts: JoinSet<anyhow::Result<()>> = JoinSet::new();
    let options = &shared.options;
    // On a thread of their own: else each of their round trips would wait behind thousands of busy devices.
    let (_playing, over) = tokio::sync::oneshot::channel::<()>();
    let applications = applications(Arc::clone(shared));
    parts.spawn_blocking(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            tokio::select! {
                outcome = applications => outcome,
                _ = over => Ok(()),
            }
        })
    });
    parts.spawn(devices::run(Arc::clone(shared)));
    let (mut seen, mut since) = (shared.progress.total(), Instant::now());
    let patience = options
        .give_up
        .saturating_add(options.arrivals.pause(options.unit_messages) + options.connect.pause(1));
    loop {
        let pause = (shared.elapsed() / SAMPLE_PART).clamp(SAMPLE_EVERY_MIN, SAMPLE_EVERY_MAX);
        tokio::select! {
            ended = parts.join_next() => match ended {
                None => return Ok(None),
                Some(ended) => ended.context("a fleet task failed")??,
            },
            () = time::sleep(pause) => {
                shared.sample()?;
                let total = shared.progress.total();
                if total != seen {
                    (seen, since) = (total, Instant::now());
                }
                if since.elapsed() >= patience {
                    let trouble = shared.trouble().unwrap_or_else(|| "none reported".to_owned());
                    let seconds = patience.as_secs();
                    return Ok(Some(format!("no progress for {seconds} s; last error: {trouble}")));
                }
            }
        }
    }
}

/// The MQ applications that put and get.
async fn applications(shared: Arc<Shared>) -> anyhow::Result<()> {
    let workers = |is_wanted: bool| 0..if is_wanted { shared.options.mq_connections } else { 0 };
    let direction = shared.options.direction;
    let putters = workers(direction.is_down()).map(|worker| putter::run(Arc::clone(&shared), worker));
    let getters = workers(direction.is_up()).map(|worker| getter::run(Arc::clone(&shared), worker));
    let put = async { join(putters.collect()).await.map(|()| shared.all_put.send_replace(true)) };
    tokio::try_join!(put, join(getters.collect())).map(drop)
}

async fn join(mut tasks: JoinSet<anyhow::Result<()>>) -> anyhow::Result<()> {
    while let Some(ended) = tasks.join_next().await {
        ended.context("an application task failed")??;
    }
    Ok(())
}
