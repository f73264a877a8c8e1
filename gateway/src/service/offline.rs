//! Opens the queue manager of a data directory whose service is not running, for commands that need no
//! listeners.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use mqe::area::OWNERS;
use mqe_exits::Registry;
use mqsc::{Kinds, Pattern};
use store::mirror::{ActiveReplica, Lease};
use store::{Journal, Location, OpenOptions, Recovered, StoreError};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use super::api::dry_run::RouteContext;
use super::api::{messages, operations};
use super::objects::{execute, scripts};
use super::{CoreParts, close_store, start_core};
use crate::audit::Actor;
use crate::core::{Command, Core, Lane, MergeProgress, MergeReport, Merger, Stopped};
use crate::schema::{MqscAnswer, MqscRequest, Operation, Problem, RouteReport, RouteRequest};
use crate::settings::Config;

/// Returns a function that opens the journal with the index of the devices' queues, on the mirror if there is
/// one.
pub(super) fn open_indexed(
    config: &Config,
    active: Option<ActiveReplica>,
) -> impl FnOnce(OpenOptions) -> OpenResult + Send + 'static {
    let bytes_max = config.store.index_bytes_max;
    move |options| match active {
        Some(active) => active.open_within(options, OWNERS, bytes_max),
        None => Journal::open_indexed_within(options, OWNERS, bytes_max),
    }
}

type OpenResult = Result<(Journal, Recovered), StoreError>;

/// A queue manager without listeners, which only the command that opened it can use.
pub(crate) struct Offline {
    config: Arc<Config>,
    runtime: Runtime,
    parts: CoreParts,
    task: JoinHandle<anyhow::Result<Core>>,
    merge_progress: MergeProgress,
}

impl Offline {
    /// Opens the data directory exclusively. Blocks.
    pub(crate) fn open(config: Config) -> anyhow::Result<Self> {
        let open = open_indexed(&config, None);
        Self::open_with(config, open, None)
    }

    /// Like `open`, for a mirrored store whose lease this process holds.
    pub(crate) fn open_mirrored(config: Config, active: ActiveReplica) -> anyhow::Result<Self> {
        let lease = Arc::clone(active.lease());
        let open = open_indexed(&config, Some(active));
        Self::open_with(config, open, Some(lease))
    }

    /// Like `open`, but for a read-only command. No store file is modified, even if the store needs crash
    /// recovery.
    pub(crate) fn open_read_only(config: Config) -> anyhow::Result<Self> {
        Self::open_with(config, Journal::open_unchanged, None)
    }

    /// Like `open_read_only`, with the objects that the startup scripts will define.
    pub(crate) fn rehearse_start(config: Config) -> anyhow::Result<Self> {
        let offline = Self::open_read_only(config)?;
        offline.runtime.block_on(scripts::apply_definitions(&offline.parts.core, &offline.config))?;
        Ok(offline)
    }

    fn open_with(
        config: Config,
        open: impl FnOnce(OpenOptions) -> OpenResult + Send + 'static,
        lease: Option<Arc<Lease>>,
    ) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        let config = Arc::new(config);
        let merge_progress = MergeProgress::default();
        let progress = merge_progress.clone();
        let open = move |options| open(options).inspect(|(_, recovered)| progress.recover(recovered));
        let (core, parts) = runtime.block_on(start_core(&config, qmgr::ExitNames::default(), open, lease))?;
        // Unit tests use an offline core in place of a running node.
        #[cfg(test)]
        let core = core.without_exits();
        let task = runtime.spawn(core.serve());
        Ok(Self { config, runtime, parts, task, merge_progress })
    }

    /// Executes an MQSC command. Blocks.
    pub(crate) fn mqsc(&self, request: &MqscRequest) -> Result<MqscAnswer, Problem> {
        self.runtime.block_on(execute::run(
            &self.parts.core,
            &Arc::default(),
            request,
            Actor::current_process(),
        ))
    }

    /// Performs an operation on a device. Blocks until it is durable.
    pub(crate) fn operate(&self, operation: Operation) -> Result<(), Problem> {
        self.runtime.block_on(async {
            operations::apply_to(&self.parts.core, None, operation)
                .await?
                .wait_until_durable()
                .await
                .map(drop)
        })
    }

    /// Returns the HTTP status that a lookup of a device would have. Blocks.
    pub(crate) fn device_status(&self, device: &str) -> u16 {
        self.runtime
            .block_on(messages::device(&self.parts.core, device))
            .map_or_else(|problem| problem.status, |_| 200)
    }

    /// Exports the matching object definitions as MQSC commands. Blocks.
    pub(crate) fn definitions(&self, kinds: Kinds, pattern: Pattern) -> Result<String, Stopped> {
        self.runtime.block_on(execute::definitions(&self.parts.core, kinds, pattern))
    }

    /// Returns how a message would be routed with the configured exits. Blocks.
    pub(crate) fn route(&self, registry: &Registry, request: &RouteRequest) -> anyhow::Result<RouteReport> {
        self.runtime.block_on(async {
            let chain = Arc::new(self.parts.start_chain(registry).await?);
            let routing = RouteContext::new(&self.config, self.parts.core.connection(), chain);
            routing
                .explain(request, super::api::exit_calls::Detail::Content)
                .await
                .map_err(anyhow::Error::msg)
        })
    }

    /// Adds the messages that are live in the store directory `copy` and were committed at or after `from`,
    /// where its history and this store's forked. Does not modify `copy`. Blocks until everything is durable.
    pub(crate) fn merge(&self, copy: &Path, from: Location) -> anyhow::Result<MergeReport> {
        self.merger().merge(copy, from)
    }

    /// Describes the most that [`Self::merge`] would add. Reads only `copy`. Blocks.
    pub(crate) fn predict_merge(copy: &Path, from: Location) -> anyhow::Result<String> {
        crate::core::predict_merge(copy, from)
    }

    pub(crate) fn merger(&self) -> Merger<'_> {
        Merger { runtime: &self.runtime, core: &self.parts.core, progress: &self.merge_progress }
    }

    /// Stops the core and closes the store cleanly. Blocks.
    pub(crate) fn close(self) -> anyhow::Result<()> {
        let Self { runtime, parts, task, .. } = self;
        let closed = runtime.block_on(async {
            // Sending fails only if the core has already stopped.
            let _ = parts.core.send(Lane::Control, Command::Stop).await;
            drop(parts);
            close_store(task).await
        });
        runtime.shutdown_timeout(Duration::from_secs(5));
        closed
    }
}
