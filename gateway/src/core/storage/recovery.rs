//! What a start makes of a store, and the recovery in a process that has served (store.md#start-and-recovery).
//!
//! When a write or a sync fails, memory is ahead of the disk. Nobody is answered, all connections are dropped, and
//! queue manager and area are made anew of what the store says is real: a new generation. Listeners, exits and
//! administration stay. Where that fails too, or in a start, the process ends: only the next one may decide again.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::Context;
use mqe::area::Area;
use mqe::outbox::Outbox;
use qmgr::QueueManager;
use rustix::io::Errno;
use store::{Batch, Commit, Id, Position, Recovered, Store, StoreError, Watch};

use super::cold::{ColdCounts, take_summaries};
use super::downtime::LastWrite;
use super::durable::Durable;
use super::enrolment_times::EnrolmentTimes;
use super::history::Recorder;
use super::uptime::Uptime;
use crate::clock::{self, Moment};
use crate::core::Identity;
use crate::core::delivery::dropped_reports::DroppedReports;
use crate::core::delivery::outbox::Targets;
use crate::core::delivery::remote::Remotes;
use crate::core::delivery::tokens::Tokens;
use crate::core::handle::Generation;
use crate::core::newest;
use crate::core::turn::Core;
use crate::core::wiring::Wiring;
use crate::system;

/// Time between the beginnings of two recoveries: a disk that fails again at once must not keep the process busy with
/// nothing else.
const RECOVERY_EVERY: Duration = Duration::from_secs(1);

/// Makes queue manager and area of what a store holds, with the same settings at each start and each recovery.
pub(crate) trait Machinery: Debug + Send + Sync {
    /// What must be written for it goes into the batch.
    fn machines(&self, recovered: &Recovered, now: Moment, batch: &mut Batch) -> anyhow::Result<Machines>;
}

/// What the core owns beside the store.
#[derive(Debug)]
pub(crate) struct Machines {
    pub(crate) queue_manager: QueueManager,
    pub(crate) area: Area,
    pub(crate) outbox: Outbox,
    pub(crate) identity: Identity,
}

/// A store with what was made of it; nothing may be served before `first` is durable (store.md#start-and-recovery).
#[derive(Debug)]
pub(in crate::core) struct Made {
    pub(in crate::core) store: Box<dyn Store>,
    pub(in crate::core) machines: Machines,
    pub(in crate::core) tokens: Tokens,
    pub(in crate::core) remotes: Remotes,
    pub(in crate::core) targets: Targets,
    pub(in crate::core) last_write: LastWrite,
    pub(in crate::core) enrolment_times: EnrolmentTimes,
    pub(in crate::core) uptime: Uptime,
    pub(in crate::core) dropped_reports: DroppedReports,
    first: Position,
}

impl Machines {
    /// A salvaged store has given its messages new ids: puts that wait for entries by their old ones would wait for ever. They
    /// count as taken, since what was saved goes on to its queue manager; what was lost is in the salvage's list. Refused, most
    /// of them would be put once more.
    fn end_lost_waits(&mut self, batch: &mut Batch) {
        let Self { area, outbox, .. } = self;
        let lost: Vec<Id> = area.awaited_entries().filter(|id| !outbox.has(*id)).collect();
        if lost.is_empty() {
            return;
        }
        tracing::error!(
            puts = lost.len(),
            "cannot find the ids of puts that devices are waiting for, as can happen after a salvage; \
             treating them as accepted"
        );
        let mut commit = Commit::default();
        // Nobody is connected yet.
        area.entries_ended(&lost, None, &mut commit, batch, &mut Vec::new());
        batch.commit(commit);
    }
}

impl Made {
    /// Makes the machines and hands their first batch over. Takes its time where there is much: not for a runtime's
    /// thread.
    pub(in crate::core) fn of(
        mut store: Box<dyn Store>,
        mut recovered: Recovered,
        machinery: &dyn Machinery,
    ) -> anyhow::Result<Self> {
        let summaries = take_summaries(&mut *store, &mut recovered)?;
        let last_write = LastWrite::recover(&recovered, &summaries, clock::now().wall_ms);
        let mut batch = store.begin();
        let mut machines = machinery.machines(&recovered, clock::now(), &mut batch)?;
        machines.area.start_offloading(summaries)?;
        machines.end_lost_waits(&mut batch);
        let remotes = Remotes::recover(&recovered, &mut machines.area)?;
        let tokens = Tokens::recover(&recovered);
        let targets = Targets::recover(&recovered);
        let dropped_reports = DroppedReports::recover(&recovered);
        let uptime = Uptime::recover(&recovered, &mut batch);
        let mut enrolment_times = EnrolmentTimes::recover(&recovered);
        enrolment_times.record(machines.area.next_device_number(), clock::now().wall_ms, &mut batch);
        drop(recovered);
        let first = store.submit(batch);
        Ok(Self {
            store,
            machines,
            tokens,
            remotes,
            targets,
            last_write,
            enrolment_times,
            uptime,
            dropped_reports,
            first,
        })
    }

    /// Announces how far the start is on disk, and awaits its first batch. The committer tells only of what comes: a
    /// start that has nothing to write would wait for ever.
    fn durable<'a>(
        &self,
        wiring: &'a Wiring,
        durable: &'a Durable,
    ) -> impl Future<Output = anyhow::Result<()>> + use<'a> {
        wiring.announcer.durable(self.store.durable());
        let first = Some(self.first);
        async move {
            if durable.wait(first).await.is_err() {
                let why = durable.failure().map_or_else(String::new, |error| error.to_string());
                anyhow::bail!("cannot write to the store: {why}");
            }
            Ok(())
        }
    }
}

/// What stays when the core's state is made anew.
#[derive(Debug)]
pub(in crate::core) struct Lasting {
    /// The newest generation, for those who come.
    pub(in crate::core) generations: newest::Sender<Arc<Generation>>,
    pub(in crate::core) started: Instant,
    /// Why the last message was parked under the gateway's own name.
    pub(in crate::core) parked_why: Option<String>,
    /// Messages that cannot be read, for status.
    pub(in crate::core) damaged: BTreeMap<Id, String>,
    pub(in crate::core) recoveries: Recoveries,
    pub(in crate::core) cold: ColdCounts,
    /// None if the history is kept only in memory.
    pub(in crate::core) history: Option<Recorder>,
    /// How long turns took in which commands were applied.
    pub(in crate::core) apply_us: store::Histogram,
}

/// The recoveries of this process, for status.
#[derive(Debug, Default)]
pub(in crate::core) struct Recoveries {
    pub(in crate::core) count: u64,
    /// Why the last one, and when on the wall clock.
    pub(in crate::core) last: Option<(Arc<StoreError>, u64)>,
    began: Option<Instant>,
}

impl Recoveries {
    async fn begin(&mut self) {
        clock::until(Some(self.began.map_or_else(|| clock::now().instant, |began| began + RECOVERY_EVERY)))
            .await;
        self.began = Some(clock::now().instant);
    }
}

impl Core {
    /// The core at the start of the process, ready to serve.
    pub(crate) async fn start(
        store: Box<dyn Store>,
        recovered: Recovered,
        durable: Durable,
        wiring: Wiring,
    ) -> anyhow::Result<(Self, Identity)> {
        let made = Made::of(store, recovered, &*wiring.machinery)?;
        made.durable(&wiring, &durable).await?;
        let identity = made.machines.identity.clone();
        Ok((Self::new(made, durable, wiring), identity))
    }

    /// Serves until the last command, over recoveries.
    pub(crate) async fn serve(mut self) -> anyhow::Result<Self> {
        while let Some(error) = self.run().await {
            self = self.recover(error).await?;
        }
        self.cold.end().await;
        Ok(self)
    }

    /// The next generation, after the journal has failed.
    async fn recover(self, error: Arc<StoreError>) -> anyhow::Result<Self> {
        // A mirrored store is recovered by a takeover.
        let is_mirrored = self.wiring.lease.as_ref().inspect(|lease| lease.abandon(&error)).is_some();
        let is_replaced = matches!(*error, StoreError::Replaced { .. });
        if is_mirrored || is_replaced || !self.wiring.serving.load(Ordering::Acquire) {
            anyhow::bail!("cannot write the journal; only durable data was acknowledged: {error}");
        }
        tracing::error!(%error, "cannot write the journal; dropping all connections and recovering the store");
        // What else there was goes here: the ways to connections, and whatever of theirs was waiting.
        let Self { store, queue_manager, area, wiring, mut lasting, cold, .. } = self;
        // Files of the index are opened anew.
        cold.end().await;
        lasting.recoveries.begin().await;
        wait_for_descriptors(store.stat().segments).await;
        let durable = wiring.announcer.next_start();
        let machinery = Arc::clone(&wiring.machinery);
        let recover = move || {
            // First the old ones, so that there is memory for the new.
            drop((queue_manager, area));
            let mut store = store;
            let recovered = store.recover()?;
            Made::of(store, recovered, &*machinery)
        };
        let cannot = || format!("cannot write the journal ({error}), and store recovery failed");
        let made = system::blocking(recover).await.with_context(cannot)?.with_context(cannot)?;
        made.durable(&wiring, &durable).await.with_context(cannot)?;
        lasting.recoveries.count += 1;
        lasting.recoveries.last = Some((error, clock::now().wall_ms));
        tracing::warn!(recoveries = lasting.recoveries.count, "the store has recovered; resuming service");
        Ok(Self::of_generation(made, durable, wiring, Some(lasting)))
    }
}

/// Waits, for a minute at most, until the store's files can all be opened again. The connections that were just dropped may
/// still hold descriptors, and other processes may have filled the system's file table.
async fn wait_for_descriptors(segments: u64) {
    const SPARE: u64 = 8;
    for attempt in 0..60 {
        let opened: std::io::Result<Vec<_>> =
            (0..segments + SPARE).map(|_| std::fs::File::open("/dev/null")).collect();
        match opened.err().as_ref().and_then(Errno::from_io_error) {
            Some(Errno::MFILE | Errno::NFILE) if attempt == 0 => {
                tracing::warn!("recovery is waiting for free file descriptors");
            }
            Some(Errno::MFILE | Errno::NFILE) => {}
            _ => return,
        }
        clock::until(Some(clock::now().instant + RECOVERY_EVERY)).await;
    }
}
