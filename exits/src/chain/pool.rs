//! The job queue, the instances and timeout detection. There is no watchdog thread: every task that waits for
//! verdicts checks all instances at the earliest deadline. If one source stops waiting, the remaining ones
//! still monitor the instances that they depend on.

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use mq_wire::QMgrName;
use tokio::sync::{Notify, oneshot};
use tracing::{error, warn};

use super::instance::{self, StartedExit, TimeoutCheck, WorkerSlot};
use super::job::Job;
use super::stats::{ChainStatus, ExitStats, compute_shares};
use super::{ExecutionMode, ExitSpec, Verdict};
use crate::{ExitError, ExitMessage};

/// The time after an exit's limit at which its instance is abandoned. An exit that awaits is cancelled at the
/// limit by its own instance, so this applies only to exits that block.
const GRACE: Duration = Duration::from_millis(200);
/// The minimum work per slice that justifies waking another thread.
const MIN_SLICE_WORK_NS: u64 = 50_000;

/// The state shared by the instances of a chain.
pub(super) struct Pool {
    pub(super) exits: Vec<ExitSpec>,
    pub(super) stats: Vec<ExitStats>,
    pub(super) gateway_names: Arc<[QMgrName]>,
    pub(super) mode: ExecutionMode,
    /// Notified when a job is queued or the chain is closed.
    pub(super) changed: Notify,
    state: Mutex<State>,
    /// The number of messages submitted so far, used to assign message numbers.
    submitted: AtomicU64,
    abandoned_max: usize,
}

#[derive(Default)]
struct State {
    jobs: VecDeque<Box<Job>>,
    instances: Vec<InstanceHandle>,
    inline: Option<InlineExits>,
    next_instance: usize,
    abandoned: u64,
    abandoned_running: usize,
    /// The reason why the chain stopped accepting jobs.
    stopped: Option<String>,
    closed: bool,
}

/// The exits of the most recently started instance, which callers may also run in their own task.
struct InlineExits {
    exits: Vec<StartedExit>,
    message_bytes_max: usize,
}

struct InstanceHandle {
    slot: Arc<WorkerSlot>,
    terminated: oneshot::Receiver<()>,
}

/// An instance's next action.
pub(super) enum NextAction {
    /// Run the job assigned to this instance.
    RunJob,
    Wait,
    Terminate,
}

/// A handle to the verdicts of a submitted slice.
pub(super) struct Slice {
    count: usize,
    verdicts: oneshot::Receiver<Vec<Verdict>>,
}

impl Pool {
    pub(super) fn new(
        exits: Vec<ExitSpec>,
        gateway_names: Arc<[QMgrName]>,
        cores: usize,
        mode: ExecutionMode,
    ) -> Self {
        Self {
            stats: exits.iter().map(|_| ExitStats::default()).collect(),
            exits,
            gateway_names,
            mode,
            changed: Notify::new(),
            state: Mutex::default(),
            submitted: AtomicU64::new(0),
            // Allow one abandoned thread per two cores, because a spinning thread occupies a whole core.
            abandoned_max: (cores / 2).max(1),
        }
    }

    /// Returns a new pool with the same exits and no running instances.
    pub(super) fn clone_unstarted(&self) -> Self {
        let new = Self::new(self.exits.clone(), Arc::clone(&self.gateway_names), 1, self.mode);
        Self { abandoned_max: self.abandoned_max, ..new }
    }

    pub(super) fn has_no_exits(&self) -> bool {
        self.exits.is_empty()
    }

    /// Starts `instances` instances, or only one if the first reports that an exit is serial.
    pub(super) async fn start(self: &Arc<Self>, instances: usize) -> Result<(), ExitError> {
        if self.has_no_exits() {
            return Ok(());
        }
        let spawn = || self.spawn(&mut lock(&self.state));
        let first = spawn()?;
        if self.wait_started(first).await? {
            return Ok(());
        }
        let starting = (1..instances).map(|_| spawn()).collect::<Result<Vec<_>, _>>()?;
        for ready in starting {
            self.wait_started(ready).await?;
        }
        Ok(())
    }

    async fn wait_started(
        &self,
        ready: oneshot::Receiver<Result<bool, ExitError>>,
    ) -> Result<bool, ExitError> {
        let limit = self.start_limit();
        match tokio::time::timeout(limit, ready).await {
            Ok(Ok(result)) => result,
            // The sender was dropped without a result, so the thread has terminated.
            Ok(Err(_)) => Err(ExitError::failed("an exit chain instance stopped during startup")),
            Err(_) => Err(ExitError::Late { call: "exit chain startup", limit }),
        }
    }

    fn spawn(
        self: &Arc<Self>,
        state: &mut State,
    ) -> Result<oneshot::Receiver<Result<bool, ExitError>>, ExitError> {
        let (ready, ready_rx) = oneshot::channel();
        let (terminated_tx, terminated) = oneshot::channel();
        let slot = Arc::new(WorkerSlot::new(state.next_instance, self.mode));
        instance::spawn(self, Arc::clone(&slot), ready, terminated_tx)?;
        state.next_instance += 1;
        state.instances.push(InstanceHandle { slot, terminated });
        Ok(ready_rx)
    }

    /// Lets callers run these exits inline, on messages of up to `message_bytes_max` bytes.
    pub(super) fn allow_inline(&self, exits: &[StartedExit], message_bytes_max: usize) {
        let mut state = lock(&self.state);
        if !state.closed {
            let exits = exits.iter().map(StartedExit::share).collect();
            state.inline = Some(InlineExits { exits, message_bytes_max });
        }
    }

    /// Returns the exits with which the caller may run this batch inline, or `None` if it must submit it.
    pub(super) fn inline_exits(&self, batch: &[ExitMessage]) -> Option<Vec<StartedExit>> {
        let largest = batch.iter().map(ExitMessage::byte_count).max()?;
        let state = lock(&self.state);
        let inline = state.inline.as_ref().filter(|_| state.stop_reason().is_none())?;
        (largest <= inline.message_bytes_max).then(|| inline.exits.iter().map(StartedExit::share).collect())
    }

    /// Assigns consecutive numbers to `count` messages, and returns the first.
    pub(super) fn reserve_numbers(&self, count: usize) -> u64 {
        self.submitted.fetch_add(count as u64, Relaxed) + 1
    }

    /// Splits a batch into slices and queues them.
    pub(super) fn submit(&self, batch: Vec<ExitMessage>) -> Vec<Slice> {
        let mut number = self.reserve_numbers(batch.len());
        let mut state = lock(&self.state);
        let size = batch.len().div_ceil(self.slice_count(batch.len(), state.instances.len()));
        let mut slices = Vec::new();
        let mut rest = batch.into_iter();
        loop {
            let messages: Vec<ExitMessage> = rest.by_ref().take(size).collect();
            if messages.is_empty() {
                break;
            }
            let (reply, verdicts) = oneshot::channel();
            let count = messages.len();
            slices.push(Slice { count, verdicts });
            let mut job = Box::new(Job::new(messages, number, reply));
            number += count as u64;
            if let Some(reason) = state.stop_reason() {
                job.stop(reason);
                job.finish();
            } else {
                state.jobs.push_back(job);
                self.changed.notify_one();
            }
        }
        slices
    }

    /// Returns the number of slices for a batch. Fast exits get one slice. Slow exits get up to one per
    /// message, so that all instances stay busy until the batch is complete.
    fn slice_count(&self, messages: usize, instances: usize) -> usize {
        if instances <= 1 {
            return 1;
        }
        let max = messages.max(1);
        let (calls, total_ns) = self
            .stats
            .iter()
            .map(ExitStats::call_totals)
            .fold((0, 0), |(calls, sum), (c, ns)| (u64::max(calls, c), u64::saturating_add(sum, ns)));
        if calls == 0 {
            return max.min(instances);
        }
        let work_ns = (total_ns / calls).saturating_mul(messages as u64);
        usize::try_from(work_ns / MIN_SLICE_WORK_NS).unwrap_or(max).clamp(1, max)
    }

    /// Waits for a slice's verdicts, checking all instances for timeouts in the meantime.
    pub(super) async fn wait_for_slice(self: &Arc<Self>, slice: Slice) -> Vec<Verdict> {
        let Slice { count, mut verdicts } = slice;
        let mut next_check = self.mode.now() + self.shortest_limit();
        let mut stalled = false;
        loop {
            let wait = next_check.saturating_duration_since(self.mode.now());
            match tokio::time::timeout(wait, &mut verdicts).await {
                Ok(Ok(verdicts)) => return verdicts,
                Ok(Err(_)) => {
                    let reason = SHUTDOWN_REASON.to_owned();
                    return vec![Verdict::Stopped { why: reason }; count];
                }
                Err(_) => {}
            }
            let now = self.mode.now();
            // If the whole process was stalled, for example on a suspended host, give the exits one grace
            // period to catch up.
            stalled = !stalled && now > next_check + GRACE;
            next_check = if stalled { now + GRACE } else { self.check_timeouts(now) };
        }
    }

    /// Abandons the instances that have timed out. Returns the time of the next check.
    fn check_timeouts(self: &Arc<Self>, now: Instant) -> Instant {
        let mut state = lock(&self.state);
        let mut next_check = now + self.shortest_limit();
        let mut timed_out = Vec::new();
        state.instances.retain(|handle| {
            let limit = |exit: usize| self.exits[exit].config.time_limit + GRACE;
            match handle.slot.check_timeout(now, self.start_limit(), limit) {
                TimeoutCheck::Idle => true,
                TimeoutCheck::Deadline(deadline) => {
                    next_check = next_check.min(deadline);
                    true
                }
                check => {
                    timed_out.push(check);
                    false
                }
            }
        });
        for check in timed_out {
            self.abandon(&mut state, check);
        }
        next_check
    }

    /// Handles a timed-out instance. Applies the exit's failure policy to the current message and starts a
    /// replacement, or stops the chain if too many instances are abandoned.
    fn abandon(self: &Arc<Self>, state: &mut State, check: TimeoutCheck) {
        // The inline exits may be those of this instance. Its replacement provides new ones.
        state.inline = None;
        state.abandoned += 1;
        state.abandoned_running += 1;
        let job = match check {
            TimeoutCheck::TimedOut { mut job, exit } => {
                let (config, stats) = (&self.exits[exit].config, &self.stats[exit]);
                let error = ExitError::Late { call: "receive", limit: config.time_limit };
                stats.record_call(config.time_limit + GRACE);
                stats.record_failure(&error);
                warn!(
                    exit = config.display_name(),
                    abandoned = state.abandoned_running,
                    abandoned_max = self.abandoned_max,
                    "an exit did not return; its thread is abandoned and replaced"
                );
                match instance::failure_outcome(config.on_failure, config.display_name(), &error) {
                    Some(outcome) => job.record_outcome(outcome),
                    None => job.skip_exit(exit),
                }
                Some(job)
            }
            _ => {
                let limit = self.start_limit();
                let timed_out = ExitError::Late { call: "startup of a replacement instance", limit };
                self.stop(state, &timed_out.to_string());
                None
            }
        };
        if state.stop_reason().is_none() {
            if state.abandoned_running > self.abandoned_max {
                let number = state.abandoned_running;
                self.stop(state, &format!("exits do not return: {number} threads were abandoned"));
            } else if let Err(error) = self.spawn(state) {
                self.stop(state, &error.to_string());
            }
        }
        let Some(mut job) = job else { return };
        if let Some(reason) = state.stop_reason() {
            job.stop(reason);
        }
        if job.is_done() {
            job.finish();
        } else {
            state.jobs.push_front(job);
            self.changed.notify_one();
        }
    }

    /// Assigns the next queued job to an instance, if there is one.
    pub(super) fn next_job(&self, slot: &WorkerSlot) -> NextAction {
        let mut state = lock(&self.state);
        if state.closed || slot.is_abandoned() {
            return NextAction::Terminate;
        }
        let Some(job) = state.jobs.pop_front() else { return NextAction::Wait };
        match slot.assign(job) {
            Ok(()) => NextAction::RunJob,
            Err(job) => {
                state.jobs.push_front(job);
                self.changed.notify_one();
                NextAction::Terminate
            }
        }
    }

    /// Reports an instance's startup error to the caller that is waiting for it. A replacement instance has
    /// no such caller, so its failure stops the chain.
    pub(super) fn on_start_failed(&self, ready: oneshot::Sender<Result<bool, ExitError>>, error: ExitError) {
        let reason = error.to_string();
        if ready.send(Err(error)).is_err() {
            self.stop(&mut lock(&self.state), &reason);
        }
    }

    /// Records that an instance has terminated. If it was abandoned, it stops counting towards the limit.
    pub(super) fn on_terminated(&self, slot: &WorkerSlot) {
        if slot.is_abandoned() {
            lock(&self.state).abandoned_running -= 1;
        }
    }

    /// Stops the chain. Queued jobs are not run, and their messages stay at their source.
    fn stop(&self, state: &mut State, reason: &str) {
        if state.stopped.is_none() {
            error!(why = reason, "the exit chain has stopped; fix the cause, then reload the exits");
            state.stopped = Some(reason.to_owned());
        }
        for mut job in state.jobs.drain(..) {
            job.stop(reason);
            job.finish();
        }
    }

    /// Signals all instances to terminate after their current job. Queued jobs are not run.
    pub(super) fn close(&self) {
        let mut state = lock(&self.state);
        (state.closed, state.inline) = (true, None);
        for mut job in state.jobs.drain(..) {
            job.stop(SHUTDOWN_REASON);
            job.finish();
        }
        drop(state);
        self.changed.notify_waiters();
    }

    /// Waits, with a timeout, until all instances that are not abandoned have terminated.
    pub(super) async fn wait_terminated(&self) {
        let handles = std::mem::take(&mut lock(&self.state).instances);
        let limit = self.start_limit() + self.exits.iter().map(|exit| exit.config.time_limit).sum();
        let all = async {
            for handle in handles {
                let _ = handle.terminated.await;
            }
        };
        if tokio::time::timeout(limit, all).await.is_err() {
            warn!(?limit, "exits did not end in time; their threads are abandoned");
        }
    }

    pub(super) fn status(&self) -> ChainStatus {
        let named = self.stats.iter().zip(&self.exits);
        let mut exits: Vec<_> =
            named.map(|(stats, exit)| stats.status(exit.config.display_name(), &exit.config.kind)).collect();
        let slowest = compute_shares(&mut exits);
        let state = lock(&self.state);
        ChainStatus {
            exits,
            slowest,
            instances: state.instances.len(),
            abandoned: state.abandoned,
            abandoned_now: state.abandoned_running,
            abandoned_max: self.abandoned_max,
            stopped: state.stopped.clone(),
        }
    }

    fn start_limit(&self) -> Duration {
        self.exits.iter().map(|exit| exit.config.start_limit).sum::<Duration>() + GRACE
    }

    fn shortest_limit(&self) -> Duration {
        self.exits.iter().map(|exit| exit.config.time_limit).min().unwrap_or_default() + GRACE
    }
}

const SHUTDOWN_REASON: &str = "the exit chain has been shut down";

impl State {
    fn stop_reason(&self) -> Option<&str> {
        self.stopped.as_deref().or(self.closed.then_some(SHUTDOWN_REASON))
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool").field("status", &self.status()).finish_non_exhaustive()
    }
}

/// Locks a mutex, ignoring poisoning. The critical sections are short and only update counters and queues, so
/// the data remains usable after a panic.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
