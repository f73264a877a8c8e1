//! The exits of one configuration, divided into stages. Each stage has its own pool of instances.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use mq_wire::QMgrName;

use super::ExecutionMode;
use super::call::ExitSpec;
use super::pool::Pool;
use super::progress::Progress;
use crate::monitor::compute_shares;
use crate::{ChainStatus, DeviceDirectory, ExitError, StateReader};

/// The settings that all stages share.
#[derive(Debug, Clone)]
pub(super) struct Settings {
    pub(super) gateway_names: Arc<[QMgrName]>,
    pub(super) devices: Arc<dyn DeviceDirectory>,
    pub(super) state: Option<Arc<dyn StateReader>>,
    pub(super) instances: Option<NonZeroUsize>,
    /// Whether the chain is a gateway's. It then gets the copies of group messages, and a stage that serves both
    /// directions has one more worker than a direction may use.
    pub(super) is_gateway: bool,
    pub(super) mode: ExecutionMode,
}

/// Dropping this shuts the exits down in the background.
#[derive(Debug)]
pub(super) struct Stages {
    pools: Vec<Arc<Pool>>,
    pub(super) settings: Settings,
    /// The number of messages submitted so far, used to assign message numbers.
    submitted: AtomicU64,
}

impl Stages {
    /// Starts the exits. Neighbours share a stage if they serve the same directions and their calls do not overlap.
    pub(super) async fn start(mut exits: Vec<ExitSpec>, settings: Settings) -> Result<Self, ExitError> {
        for index in 1..exits.len() {
            let namesakes = exits[..index].iter().filter(|other| other.name() == exits[index].name()).count();
            if namesakes > 0 {
                exits[index].trail_name += &format!(" #{}", namesakes + 1);
            }
        }

        let mut stages = Self { pools: Vec::new(), settings, submitted: AtomicU64::new(0) };
        let stage_key = |exit: &ExitSpec| {
            (exit.section.selector.only_direction(), exit.section.concurrency.map(|_| exit.number))
        };
        let mut exits = exits.into_iter().peekable();
        while let Some(key) = exits.peek().map(stage_key) {
            let members = std::iter::from_fn(|| exits.next_if(|exit| stage_key(exit) == key)).collect();
            let pool = Arc::new(Pool::new(members, stages.settings.clone()));
            stages.pools.push(Arc::clone(&pool));
            pool.start().await?;
        }
        let names = Vec::from_iter(stages.exits().flat_map(|exit| exit.monitor.metrics.all().into_keys()));
        match names.iter().find(|name| names.contains(&format!("{name}_total"))) {
            Some(name) => Err(ExitError::failed(format!("metric {name} is both a counter and a histogram"))),
            None => Ok(stages),
        }
    }

    pub(super) fn exits(&self) -> impl Iterator<Item = &ExitSpec> {
        self.pools.iter().flat_map(|pool| &pool.exits)
    }

    /// Returns the number of exits up to the last one that has changed a message. The earlier ones would not see what they
    /// saw then. If the chain no longer has that exit, any other may be the same under a new name, so all count.
    pub(super) fn passed_by(&self, message: &crate::ExitMessage) -> usize {
        let trail = message.trail().filter(|trail| trail.address.is_some());
        let Some(last) = trail.and_then(|trail| trail.exits(message.origin()).last()) else { return 0 };
        self.exits().find(|exit| exit.trail_name == *last).map_or(usize::MAX, |exit| exit.number)
    }

    /// Returns the first of `count` new message numbers.
    pub(super) fn take_numbers(&self, count: usize) -> u64 {
        self.submitted.fetch_add(count as u64, Relaxed) + 1
    }

    pub(super) async fn run(&self, progress: &mut Progress) {
        for pool in &self.pools {
            for item in &mut progress.items {
                item.next_exit = 0;
                item.is_out_of_turn = false;
            }
            pool.run(progress).await;
        }
    }

    pub(super) fn state_bytes_max(&self, exit: &str) -> u64 {
        self.exits().find(|spec| spec.name() == exit).map_or(0, |spec| spec.section.state_bytes_max)
    }

    pub(super) fn status(&self) -> ChainStatus {
        let status = |exit: &ExitSpec| {
            exit.monitor.stats.status(&exit.section.config, exit.is_suppressed.load(Relaxed))
        };
        let mut exits = Vec::from_iter(self.exits().map(status));
        let slowest = compute_shares(&mut exits);
        let abandoned_max = super::pool::abandoned_max();
        let mut status = ChainStatus {
            exits,
            slowest,
            instances: 0,
            abandoned: 0,
            abandoned_now: 0,
            abandoned_max,
            stopped: None,
        };
        self.pools.iter().for_each(|pool| pool.add_status(&mut status));
        status
    }

    /// Shuts down all exits and waits for them, each within its limit.
    pub(super) async fn term(&self) {
        self.pools.iter().for_each(|pool| pool.close());
        for pool in &self.pools {
            pool.wait_terminated().await;
        }
    }
}

impl Drop for Stages {
    fn drop(&mut self) {
        self.pools.iter().for_each(|pool| pool.close());
    }
}
