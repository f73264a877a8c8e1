//! The exit chain: runs the configured exits on batches of messages and returns a verdict for each.
//!
//! ```text
//!  batch --> stage 1 --> stage 2 --> outcomes, in order
//!              |  quick exits run in the caller's task; the rest is sliced into jobs
//!              '--> pool: queue --> instance (thread + runtime); a hung one is abandoned and replaced
//! ```
//!
//! `stages` divides the exits, `pool` queues a stage's work, `instance` is a worker thread, and `job` is a slice of
//! a batch. `call` runs one message under `guard`, `progress` collects the results, and `retry` computes back-offs.
//! `serial` runs a message again if it has read outdated state.

mod call;
mod guard;
mod instance;
mod job;
mod pool;
mod progress;
mod retry;
mod serial;
mod stages;
mod temporary;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use mq_wire::{QMgrName, Reason};
use tokio::sync::RwLock;

pub(crate) use guard::{catch_panic, guarded, guarded_since};
pub(crate) use pool::lock;

use crate::attempts::Attempts;
use crate::devices::NoDevices;
use crate::{
    ChainStatus, DeviceDirectory, Direction, ExitActivity, ExitConfig, ExitError, ExitMessage, ExitSection,
    PendingWrites, Registry, STOPPED_BY_MSG_EXIT, StateAccess, StateReader, Tap,
};
use call::ExitSpec;
use progress::Halt;
use retry::Retries;
use serial::{Batch, Results};
use stages::{Settings, Stages};

/// The result of [`Chain::process`] for one message. Each explanation names the exit.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum ChainOutcome {
    /// The message has passed all exits.
    Passed {
        /// The message with the exits' changes, or `None` if one discarded it.
        message: Option<ExitMessage>,
        /// The further messages that exits emitted for it, in order.
        emitted: Vec<ExitMessage>,
    },
    /// An exit refused the message or one that was emitted for it, or failed.
    Refused {
        /// The reason or feedback code for the dead-letter header.
        reason: Reason,
        /// A human-readable explanation.
        why: String,
    },
    /// This message and all later ones stay at their source.
    Held {
        /// The delay before the next attempt, or `None` if an operator must act first.
        retry_after: Option<Duration>,
        /// Whether an exit responded with [`crate::ExitResponse::CloseChannel`].
        is_closed: bool,
        /// A human-readable explanation.
        why: String,
    },
}

/// The result of [`Chain::process_with_state`].
#[doc(hidden)]
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct ProcessedBatch {
    pub outcomes: Vec<ChainOutcome>,
    /// The state accesses of the messages that have passed or were refused, by their index in the batch.
    pub accesses: BTreeMap<usize, StateAccess>,
}

/// The result of [`Chain::run`] for one message.
#[derive(Debug, Clone)]
pub enum Verdict {
    /// The message continues, with any changes that the exits made.
    Pass(ExitMessage),
    /// The message is not delivered, because an exit refused it or failed.
    Undelivered {
        /// The original message.
        message: ExitMessage,
        /// The reason or feedback code for the dead-letter header.
        reason: Reason,
        /// A human-readable explanation that names the exit.
        why: String,
    },
    /// An exit closed the channel. This message and all later ones stay at their source.
    CloseChannel {
        /// An explanation that names the exit.
        why: String,
    },
    /// Exits are not returning, or an exit with `on_failure = "stop"` failed. This message and all later ones
    /// stay at their source.
    Stopped {
        /// The cause of the stop.
        why: String,
    },
}

/// A running chain of exits.
#[derive(Debug)]
pub struct Chain {
    /// The current exits. A reload replaces them.
    stages: Mutex<Arc<Stages>>,
    retries: Mutex<Retries>,
    attempts: Mutex<Attempts>,
    /// The lock that keeps batches and reloads apart. Each batch holds it for reading and a reload for
    /// writing, so that a batch finishes with the exits it started with.
    reload_lock: RwLock<()>,
    /// In a temporary chain, why an exit that a message has reached could not be started.
    start_failure: Arc<OnceLock<String>>,
}

/// Configures and starts a [`Chain`].
#[derive(Debug)]
pub struct ChainBuilder<'a> {
    registry: &'a Registry,
    sections: Vec<ExitSection>,
    settings: Settings,
    previous: Option<&'a Chain>,
}

/// Whether instances run on dedicated threads or as tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExecutionMode {
    Threads,
    Tasks,
}

impl ExecutionMode {
    /// Returns the current time for timeouts. Tasks use their runtime's clock, which a simulation controls.
    fn now(self) -> Instant {
        match self {
            Self::Threads => Instant::now(),
            Self::Tasks => tokio::time::Instant::now().into_std(),
        }
    }
}

impl<'a> ChainBuilder<'a> {
    /// Sets the names under which the gateway is addressed. The first is its own name.
    pub fn gateway_names(self, names: impl IntoIterator<Item = QMgrName>) -> Self {
        Self { settings: Settings { gateway_names: names.into_iter().collect(), ..self.settings }, ..self }
    }

    /// Sets the number of parallel instances. The default is the number of cores, or one if an exit is
    /// serial.
    pub fn instances(self, instances: Option<NonZeroUsize>) -> Self {
        Self { settings: Settings { instances, ..self.settings }, ..self }
    }

    /// Runs the instances as tasks on the current runtime instead of on their own threads. An exit that
    /// blocks then stalls that runtime. Intended for deterministic simulations.
    pub fn as_tasks(self) -> Self {
        Self { settings: Settings { mode: ExecutionMode::Tasks, ..self.settings }, ..self }
    }

    /// Replaces the exits with those of a gateway, whose two directions must not delay each other.
    #[doc(hidden)]
    pub fn for_gateway(self, sections: Vec<ExitSection>, devices: Arc<dyn DeviceDirectory>) -> Self {
        Self { sections, settings: Settings { devices, is_gateway: true, ..self.settings }, ..self }
    }

    /// Gives the exits their committed state.
    #[doc(hidden)]
    pub fn with_state(self, state: Arc<dyn StateReader>) -> Self {
        Self { settings: Settings { state: Some(state), ..self.settings }, ..self }
    }

    /// Continues the statistics, metrics and taps of the exits that have the same names in `previous`.
    #[doc(hidden)]
    pub fn continuing(self, previous: Option<&'a Chain>) -> Self {
        Self { previous, ..self }
    }

    /// Starts all exits of all instances.
    pub async fn start(self) -> Result<Chain, ExitError> {
        let mut exits = Vec::new();
        let previous = self.previous.map(Chain::stages);
        for (number, section) in (1..).zip(self.sections) {
            let name = section.config.display_name();
            let constructor = self
                .registry
                .constructor(&section.config.kind)
                .map_err(|error| error.during_startup(name))?;
            let same = previous.as_ref().and_then(|stages| stages.exits().find(|exit| exit.name() == name));
            let monitor = same.map(|exit| Arc::clone(&exit.monitor)).unwrap_or_default();
            exits.push(ExitSpec::new(number, section, constructor, monitor));
        }
        Stages::start(exits, self.settings).await.map(Chain::from_stages)
    }
}

// This implementation is part of the released API. The stages close their own pools.
impl Drop for Chain {
    fn drop(&mut self) {}
}

impl Chain {
    /// Returns a builder for the given exits, in order. With no exits, all messages pass.
    pub fn builder(registry: &Registry, configs: Vec<ExitConfig>) -> ChainBuilder<'_> {
        let settings = Settings {
            gateway_names: Arc::default(),
            devices: Arc::new(NoDevices),
            state: None,
            instances: None,
            is_gateway: false,
            mode: ExecutionMode::Threads,
        };
        ChainBuilder {
            registry,
            sections: configs.into_iter().map(Into::into).collect(),
            settings,
            previous: None,
        }
    }

    /// Builds and starts a chain in one call. See [`Chain::builder`].
    pub async fn start(
        registry: &Registry,
        configs: Vec<ExitConfig>,
        gateway_names: impl IntoIterator<Item = QMgrName>,
        instances: Option<NonZeroUsize>,
    ) -> Result<Self, ExitError> {
        Self::builder(registry, configs).gateway_names(gateway_names).instances(instances).start().await
    }

    /// Runs the exits on a batch and returns one outcome per message, in the same order.
    ///
    /// After the first [`ChainOutcome::Held`], all remaining outcomes are the same. Exits may already have seen those
    /// messages, and will see them again.
    ///
    /// Batches from different sources may run concurrently. Each source preserves its order by waiting for
    /// the outcomes before it submits its next batch. If the future is dropped, exits finish their current
    /// message and skip the rest.
    ///
    /// Requires a tokio runtime with the time driver enabled.
    pub async fn process(&self, batch: Vec<ExitMessage>) -> Vec<ChainOutcome> {
        self.process_with_state(batch, &PendingWrites::default()).await.outcomes
    }

    /// Like [`Self::process`], for a caller that commits the exits' state. The messages see the `pending` writes, and add theirs.
    #[doc(hidden)]
    pub async fn process_with_state(
        &self,
        batch: Vec<ExitMessage>,
        pending: &PendingWrites,
    ) -> ProcessedBatch {
        let Some(origin) = batch.first().map(|message| message.origin().clone()) else {
            return ProcessedBatch::default();
        };
        let _batch = self.reload_lock.read().await;
        let stages = self.stages();
        let retries = lock(&self.attempts).counts(&batch);
        let first_number = stages.take_numbers(batch.len());
        let Results { mut outcomes, halt, accesses } =
            Batch { stages: &stages, messages: &batch, retries, first_number, pending }.run().await;
        let mut attempts = lock(&self.attempts);
        batch[..outcomes.len()].iter().for_each(|message| attempts.record_outcome(message));
        let mut retries = lock(&self.retries);
        if !outcomes.is_empty() || !matches!(halt, Some(Halt::Retry { .. })) {
            retries.clear(&origin);
        }
        let Some(halt) = halt else { return ProcessedBatch { outcomes, accesses } };
        let is_closed = matches!(halt, Halt::Close(_));
        let (retry_after, why) = match halt {
            Halt::Retry { exit, why } => {
                let now = stages.settings.mode.now();
                attempts.record_retry(&batch[outcomes.len()], &exit, now);
                (Some(retries.record(origin, exit, why.clone(), now)), why)
            }
            Halt::Close(why) | Halt::Stop(why) => (None, why),
        };
        outcomes.resize(batch.len(), ChainOutcome::Held { retry_after, is_closed, why });
        ProcessedBatch { outcomes, accesses }
    }

    /// Like [`Self::process`], for exits that neither discard nor emit messages. If one does, the message is
    /// undelivered. A request to retry is reported as [`Verdict::Stopped`].
    pub async fn run(&self, batch: Vec<ExitMessage>) -> Vec<Verdict> {
        let verdict = |(outcome, message)| match outcome {
            ChainOutcome::Passed { message: Some(passed), emitted } if emitted.is_empty() => {
                Verdict::Pass(passed)
            }
            ChainOutcome::Passed { .. } => {
                let why = "an exit discarded or emitted a message, which needs Chain::process".to_owned();
                Verdict::Undelivered { message, reason: STOPPED_BY_MSG_EXIT, why }
            }
            ChainOutcome::Refused { reason, why } => Verdict::Undelivered { message, reason, why },
            ChainOutcome::Held { is_closed: true, why, .. } => Verdict::CloseChannel { why },
            ChainOutcome::Held { why, .. } => Verdict::Stopped { why },
        };
        self.process(batch.clone()).await.into_iter().zip(batch).map(verdict).collect()
    }

    /// Returns the verdict for a message whose origin is a [`crate::Origin::dry_run`]. The message runs
    /// through temporary instances, so the statistics, user areas and message numbers of the running ones do
    /// not change.
    pub async fn dry_run(&self, message: ExitMessage) -> Result<Verdict, ExitError> {
        let chain = self.start_temporary().await?;
        let verdict = chain.run(vec![message]).await.pop();
        let started = chain.check_started();
        chain.term().await;
        started?;
        verdict.ok_or_else(|| ExitError::failed("the exit chain did not respond"))
    }

    /// Stops reporting that a device's puts wait for an exit, because the one that did has had another outcome.
    #[doc(hidden)]
    pub fn end_wait_of(&self, device: &str) {
        lock(&self.retries).clear(&crate::Origin::new(device, Direction::FromDevice));
    }

    /// Returns statistics since the chain was started or last reloaded.
    pub fn status(&self) -> ChainStatus {
        self.stages().status()
    }

    /// Returns each exit's status, with the statistics that [`crate::ExitStatus`] has no fields for.
    #[doc(hidden)]
    pub fn activity(&self) -> Vec<ExitActivity> {
        let stages = self.stages();
        let status = stages.status();
        let retries = lock(&self.retries);
        let now = stages.settings.mode.now();
        let activity = |(exit, status): (&ExitSpec, _)| {
            let stats = &exit.monitor.stats;
            let waits = || retries.for_exit(exit.name(), now);
            let devices = || waits().filter(|wait| wait.origin.direction() == Direction::FromDevice);
            ExitActivity {
                status,
                retries: stats.retries.get(),
                discarded: stats.discarded.get(),
                emitted: stats.emitted.get(),
                call_seconds: stats.call_seconds.0.clone(),
                metrics: exit.monitor.metrics.all(),
                waiting_devices: devices().count(),
                device_wait_reason: devices().min_by_key(|wait| wait.since).map(|wait| wait.why.clone()),
                problem: exit.problem.current(),
                state_bytes_max: exit.section.state_bytes_max,
            }
        };
        stages.exits().zip(status.exits).map(activity).collect()
    }

    /// Samples up to `count` calls of the named exit, or of each exit, whose message matches `filter`.
    #[doc(hidden)]
    pub fn tap(
        &self,
        exit: Option<&str>,
        count: usize,
        filter: impl Fn(&ExitMessage) -> bool + Send + Sync + 'static,
    ) -> Tap {
        let stages = self.stages();
        let exits = stages.exits().filter(|spec| exit.is_none_or(|name| name == spec.name()));
        Tap::new(exits.map(|spec| Arc::clone(&spec.monitor)).collect(), count, &(Arc::new(filter) as _))
    }

    /// Returns whether any exit must be called for the copies of group messages.
    #[doc(hidden)]
    pub fn receives_copies(&self) -> bool {
        self.stages().exits().any(|exit| exit.receives_copies.load(Relaxed))
    }

    /// Returns whether the chain has an exit of this kind.
    #[doc(hidden)]
    pub fn has_kind(&self, kind: &str) -> bool {
        self.stages().exits().any(|exit| exit.section.config.kind == kind)
    }

    /// Returns the highest number of overlapping calls of any exit that is called for copies.
    #[doc(hidden)]
    pub fn copy_concurrency(&self) -> usize {
        let stages = self.stages();
        let exits = stages.exits().filter(|exit| exit.receives_copies.load(Relaxed));
        exits.filter_map(|exit| exit.section.concurrency).max().unwrap_or(1)
    }

    /// Switches to the exits of another started chain. Running batches finish with the old exits, and later
    /// batches use the new ones. The old exits then shut down, each within its limit. This also revives a
    /// chain that has stopped.
    pub async fn reload(&self, other: Self) {
        let old = {
            let _exclusive = self.reload_lock.write().await;
            std::mem::replace(&mut *lock(&self.stages), other.stages())
        };
        old.term().await;
    }

    /// Shuts down all exits and waits for them, each within its limit. Running batches finish with
    /// [`Verdict::Stopped`]. Dropping a chain instead shuts its exits down in the background.
    pub async fn term(self) {
        self.stages().term().await;
    }

    fn from_stages(stages: Stages) -> Self {
        Self {
            stages: Mutex::new(Arc::new(stages)),
            retries: Mutex::default(),
            attempts: Mutex::default(),
            reload_lock: RwLock::default(),
            start_failure: Arc::default(),
        }
    }

    fn stages(&self) -> Arc<Stages> {
        Arc::clone(&lock(&self.stages))
    }
}
