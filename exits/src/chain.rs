//! The exit chain: runs the configured exits on batches of messages and returns a verdict for each.
//!
//! ```text
//!  run(batch) --slices--> pool: queue --> instance (thread + runtime): exit 1, exit 2, ... for each message
//!      ^                                     |  hung: abandoned and replaced (pool.rs)
//!      '------ verdicts, put back in order <-'
//! ```
//!
//! `guard` catches the panics and timeouts of one call, `job` tracks a slice of a batch, `instance` is a
//! worker thread, `pool` queues work and replaces hung instances, and `stats` counts calls. If no exit can
//! block, `inline` runs the batch in the caller's task instead. The gateway handles undelivered messages.

mod guard;
mod inline;
mod instance;
mod job;
mod pool;
mod stats;
#[cfg(test)]
mod tests;

use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Instant;

use mq_wire::{QMgrName, Reason};

pub(crate) use guard::{catch_panic, guarded};
pub(crate) use pool::lock;
pub use stats::{ChainStatus, ExitStatus};

use crate::registry::Constructor;
use crate::{ExitConfig, ExitError, ExitMessage, Registry};
use pool::Pool;
use tokio::sync::RwLock;

/// The chain's result for one message.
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

impl Verdict {
    /// Returns whether this message and all later ones stay at their source.
    fn is_stop(&self) -> bool {
        matches!(self, Self::CloseChannel { .. } | Self::Stopped { .. })
    }
}

/// A running chain of exits.
#[derive(Debug)]
pub struct Chain {
    /// The pool that runs the current exits. A reload replaces it.
    pool: Mutex<Arc<Pool>>,
    /// The lock that keeps batches and reloads apart. Each batch holds it for reading and a reload for
    /// writing, so that a batch finishes with the exits it started with.
    reload_lock: RwLock<()>,
}

/// Configures and starts a [`Chain`].
#[derive(Debug)]
pub struct ChainBuilder<'a> {
    registry: &'a Registry,
    configs: Vec<ExitConfig>,
    gateway_names: Vec<QMgrName>,
    instances: Option<NonZeroUsize>,
    mode: ExecutionMode,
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

/// An exit's configuration and constructor.
#[derive(Clone)]
pub(crate) struct ExitSpec {
    config: ExitConfig,
    constructor: Constructor,
}

impl<'a> ChainBuilder<'a> {
    /// Sets the names under which the gateway is addressed. The first is its own name.
    pub fn gateway_names(self, names: impl IntoIterator<Item = QMgrName>) -> Self {
        Self { gateway_names: names.into_iter().collect(), ..self }
    }

    /// Sets the number of parallel instances. The default is the number of cores, or one if an exit is
    /// serial.
    pub fn instances(self, instances: Option<NonZeroUsize>) -> Self {
        Self { instances, ..self }
    }

    /// Runs the instances as tasks on the current runtime instead of on their own threads. An exit that
    /// blocks then stalls that runtime. Intended for deterministic simulations.
    pub fn as_tasks(self) -> Self {
        Self { mode: ExecutionMode::Tasks, ..self }
    }

    /// Starts all exits of all instances.
    pub async fn start(self) -> Result<Chain, ExitError> {
        let mut exits = Vec::with_capacity(self.configs.len());
        for config in self.configs {
            let constructor = self
                .registry
                .constructor(&config.kind)
                .map_err(|error| error.during_startup(config.display_name()))?;
            exits.push(ExitSpec { config, constructor });
        }
        let cores = thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let instances = self.instances.map_or(cores, NonZeroUsize::get);
        // Create the chain first, so that if startup fails, dropping the chain shuts down the exits that did
        // start.
        let pool = Arc::new(Pool::new(exits, self.gateway_names.into(), cores, self.mode));
        let chain = Chain { pool: Mutex::new(Arc::clone(&pool)), reload_lock: RwLock::default() };
        pool.start(instances).await?;
        Ok(chain)
    }
}

impl Chain {
    /// Returns a builder for the given exits, in order. With no exits, all messages pass.
    pub fn builder(registry: &Registry, configs: Vec<ExitConfig>) -> ChainBuilder<'_> {
        ChainBuilder {
            registry,
            configs,
            gateway_names: Vec::new(),
            instances: None,
            mode: ExecutionMode::Threads,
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

    /// Runs the exits on a batch and returns one verdict per message, in the same order.
    ///
    /// After the first [`Verdict::CloseChannel`] or [`Verdict::Stopped`], all remaining verdicts are of these
    /// kinds. Exits may already have seen those messages, and will see them again.
    ///
    /// Batches from different sources may run concurrently. Each source preserves its order by waiting for
    /// the verdicts before it submits its next batch. If the future is dropped, exits finish their current
    /// message and skip the rest.
    ///
    /// Requires a tokio runtime with the time driver enabled.
    pub async fn run(&self, batch: Vec<ExitMessage>) -> Vec<Verdict> {
        if batch.is_empty() {
            return Vec::new();
        }
        let _batch = self.reload_lock.read().await;
        let pool = self.pool();
        if pool.has_no_exits() {
            return batch.into_iter().map(Verdict::Pass).collect();
        }
        if let Some(exits) = pool.inline_exits(&batch) {
            return inline::run(&pool, exits, batch).await;
        }
        let mut verdicts = Vec::with_capacity(batch.len());
        for slice in pool.submit(batch) {
            verdicts.extend(pool.wait_for_slice(slice).await);
        }
        propagate_first_stop(&mut verdicts);
        verdicts
    }

    /// Returns the verdict for a message whose origin is a [`crate::Origin::dry_run`]. The message runs
    /// through temporary instances, so the statistics, user areas and message numbers of the running ones do
    /// not change.
    pub async fn dry_run(&self, message: ExitMessage) -> Result<Verdict, ExitError> {
        let pool = Arc::new(self.pool().clone_unstarted());
        let chain = Self { pool: Mutex::new(Arc::clone(&pool)), reload_lock: RwLock::default() };
        pool.start(1).await?;
        let verdict = chain.run(vec![message]).await.pop();
        chain.term().await;
        verdict.ok_or_else(|| ExitError::failed("the exit chain did not respond"))
    }

    /// Returns statistics since the chain was started or last reloaded.
    pub fn status(&self) -> ChainStatus {
        self.pool().status()
    }

    /// Switches to the exits of another started chain. Running batches finish with the old exits, and later
    /// batches use the new ones. The old exits then shut down, each within its limit. This also revives a
    /// chain that has stopped.
    pub async fn reload(&self, other: Self) {
        let new = other.pool();
        let old = {
            let _exclusive = self.reload_lock.write().await;
            std::mem::replace(&mut *lock(&self.pool), Arc::clone(&new))
        };
        // Swap the old pool into `other`, because dropping `other` closes the pool that it holds.
        *lock(&other.pool) = Arc::clone(&old);
        old.close();
        old.wait_terminated().await;
    }

    /// Shuts down all exits and waits for them, each within its limit. Running batches finish with
    /// [`Verdict::Stopped`]. Dropping a chain instead shuts its exits down in the background.
    pub async fn term(self) {
        let pool = self.pool();
        pool.close();
        pool.wait_terminated().await;
    }

    fn pool(&self) -> Arc<Pool> {
        Arc::clone(&lock(&self.pool))
    }
}

impl Drop for Chain {
    fn drop(&mut self) {
        self.pool().close();
    }
}

/// Replaces every verdict after the first stop with that stop. Slices run concurrently, so later messages may
/// have passed, but they must also stay at their source.
fn propagate_first_stop(verdicts: &mut [Verdict]) {
    if let Some(first) = verdicts.iter().position(Verdict::is_stop) {
        let stop = verdicts[first].clone();
        verdicts[first + 1..].fill(stop);
    }
}
