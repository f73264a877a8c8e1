//! A stage's job queue, instances and timeout detection. There is no watchdog thread: every task that waits for
//! verdicts checks all instances at the earliest deadline. If one source stops waiting, the remaining ones
//! still monitor the instances that they depend on.

use std::collections::VecDeque;
use std::fmt;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::{Notify, oneshot};
use tracing::{error, warn};

use super::call::{ExitSpec, run_exits};
use super::instance::{self, StartedExit, WorkerSlot};
use super::job::Job;
use super::progress::{Halt, Item, Progress};
use super::stages::Settings;
use crate::{ChainStatus, ExitError};

/// The time after an exit's limit at which its instance is abandoned. An exit that awaits is cancelled at the
/// limit by its own instance, so this applies only to exits that block.
const GRACE: Duration = Duration::from_millis(200);
/// The minimum work per slice that justifies waking another thread.
const MIN_SLICE_WORK_NS: u64 = 50_000;

/// The state shared by the instances of a stage.
pub(super) struct Pool {
    pub(super) exits: Vec<ExitSpec>,
    pub(super) settings: Settings,
    /// Notified when a job is queued or the chain is closed.
    pub(super) changed: Notify,
    state: Mutex<State>,
    /// Whether the workers share one instance, so that the calls of one object overlap.
    overlaps: bool,
    workers: usize,
    /// The number of workers that one direction may occupy.
    direction_workers_max: usize,
    /// The number of messages that workers have processed, and the time they took.
    work_count: AtomicU64,
    work_ns: AtomicU64,
}

#[derive(Default)]
struct State {
    /// One queue for each direction.
    queues: [JobQueue; 2],
    instances: Vec<InstanceHandle>,
    /// The quick exits of the most recently started instance, which callers run in their own task.
    inline: Vec<Option<StartedExit>>,
    next_instance: usize,
    abandoned: u64,
    abandoned_running: usize,
    /// The reason why the chain stopped accepting jobs.
    stopped: Option<String>,
    closed: bool,
}

#[derive(Default)]
struct JobQueue {
    jobs: VecDeque<Box<Job>>,
    /// Each running job holds a reference.
    running: Arc<()>,
}

impl JobQueue {
    fn running_count(&self) -> usize {
        Arc::strong_count(&self.running) - 1
    }
}

struct InstanceHandle {
    slots: Arc<[WorkerSlot]>,
    terminated: oneshot::Receiver<()>,
}

/// A worker's next action.
pub(super) enum NextAction {
    /// Run the job assigned to this worker.
    RunJob,
    Wait,
    Terminate,
}

/// A handle to the results of a submitted slice.
struct Slice {
    first_input: usize,
    results: oneshot::Receiver<Progress>,
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, NonZeroUsize::get)
}

/// Allows one abandoned thread per two cores, because a spinning thread occupies a whole core.
pub(super) fn abandoned_max() -> usize {
    (cores() / 2).max(1)
}

impl Pool {
    pub(super) fn new(exits: Vec<ExitSpec>, settings: Settings) -> Self {
        let concurrency = exits.iter().find_map(|exit| exit.section.concurrency);
        let configured = concurrency.or(settings.instances.map(NonZeroUsize::get));
        let direction_workers_max = configured.unwrap_or_else(cores);
        // An operator who asks for one worker relies on there being only one.
        let has_spare = settings.is_gateway
            && configured != Some(1)
            && exits.iter().any(|exit| exit.section.selector.only_direction().is_none());
        Self {
            exits,
            settings,
            changed: Notify::new(),
            state: Mutex::default(),
            overlaps: concurrency.is_some(),
            workers: direction_workers_max + usize::from(has_spare),
            direction_workers_max,
            work_count: AtomicU64::new(0),
            work_ns: AtomicU64::new(0),
        }
    }

    /// Starts the instances, or only one if the first reports that an exit is serial.
    pub(super) async fn start(self: &Arc<Self>) -> Result<(), ExitError> {
        let spawn = || self.spawn(&mut lock(&self.state));
        let first = spawn()?;
        if self.wait_started(first).await? || self.overlaps {
            return Ok(());
        }
        let starting = (1..self.workers).map(|_| spawn()).collect::<Result<Vec<_>, _>>()?;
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
        let count = if self.overlaps { self.workers } else { 1 };
        let now = self.settings.mode.now();
        let slots = Arc::from_iter((0..count).map(|_| WorkerSlot::starting(now)));
        instance::spawn(self, state.next_instance, Arc::clone(&slots), ready, terminated_tx)?;
        state.next_instance += 1;
        state.instances.push(InstanceHandle { slots, terminated });
        Ok(ready_rx)
    }

    /// Lets callers run those of these exits in their own task that never block.
    pub(super) fn allow_inline(&self, exits: &[StartedExit]) {
        let mut state = lock(&self.state);
        if state.stop_reason().is_none() {
            state.inline = exits.iter().map(|exit| exit.inline_bytes_max.map(|_| exit.share())).collect();
        }
    }

    /// Runs a batch's messages through the stage. Selectors and quick exits run in the caller's task first, because
    /// switching to an instance's thread would cost more than they do.
    pub(super) async fn run(self: &Arc<Self>, progress: &mut Progress) {
        let mut exits =
            Vec::from_iter(lock(&self.state).inline.iter().map(|exit| exit.as_ref().map(StartedExit::share)));
        let mut waiting = VecDeque::from(progress.take_items());
        progress.items.reserve(waiting.len());
        while let Some(item) = waiting.pop_front() {
            let input = item.input;
            // Messages of one input share their state, so none may overtake one that waits for a worker.
            let mut siblings = progress.items.iter().rev().take_while(|earlier| earlier.input == input);
            let exits =
                if siblings.all(|earlier| self.has_passed(earlier)) { &mut exits[..] } else { &mut [] };
            let step = run_exits(self, None, exits, item).await;
            // Only a worker can be abandoned, so there is always a result.
            step.into_iter().for_each(|step| progress.record(input, step, &mut waiting));
            // Let other tasks run during a long batch.
            tokio::task::coop::consume_budget().await;
        }
        if progress.items.iter().all(|item| self.has_passed(item)) {
            return;
        }
        for slice in self.submit(progress.take_items()) {
            let results = self.wait_for_slice(slice).await;
            let is_halted = results.halt.is_some();
            progress.append(results);
            if is_halted {
                // Dropping the later slices cancels them.
                break;
            }
        }
    }

    pub(super) fn has_passed(&self, item: &Item) -> bool {
        item.next_exit == self.exits.len()
    }

    pub(super) fn has_queued_jobs(&self) -> bool {
        lock(&self.state).queues.iter().any(|queue| !queue.jobs.is_empty())
    }

    pub(super) fn record_work(&self, count: u64, elapsed: Duration) {
        self.work_count.fetch_add(count, Relaxed);
        self.work_ns.fetch_add(elapsed.as_nanos() as u64, Relaxed);
    }

    /// Splits messages into slices and queues them. Those that have already passed are included, to keep the order.
    fn submit(&self, items: Vec<Item>) -> Vec<Slice> {
        let mut state = lock(&self.state);
        let count = items.iter().filter(|item| !self.has_passed(item)).count().max(1);
        let is_sequential = items.first().is_some_and(|item| item.run.is_sequential);
        let slice_count = if is_sequential { 1 } else { self.slice_count(count, state.instances.len()) };
        let size = count.div_ceil(slice_count);
        let mut previous_input = None;
        let mut slices = Vec::new();
        let mut rest = items.into_iter().peekable();
        while let Some(first_input) = rest.peek().map(|item| item.input) {
            let mut items = Vec::with_capacity(size);
            let mut count = 0;
            while let Some(mut item) = rest.next_if(|item| count < size || self.has_passed(item)) {
                count += usize::from(!self.has_passed(&item));
                item.is_out_of_turn = previous_input == Some(item.input);
                items.push(item);
            }
            previous_input = items.last().map(|item| item.input);
            let (reply, results) = oneshot::channel();
            slices.push(Slice { first_input, results });
            self.enqueue(&mut state, Box::new(Job::new(items, reply)), VecDeque::push_back);
        }
        slices
    }

    /// Queues a job, unless it is complete or the stage has stopped.
    fn enqueue(&self, state: &mut State, mut job: Box<Job>, push: fn(&mut VecDeque<Box<Job>>, Box<Job>)) {
        job.running = None;
        match (job.first().map(|item| item.message.origin().direction()), state.stop_reason()) {
            (None, _) => job.finish(),
            (_, Some(reason)) => job.stop(reason),
            (Some(direction), None) => {
                push(&mut state.queues[direction as usize].jobs, job);
                self.changed.notify_one();
            }
        }
    }

    /// Returns the number of slices for a batch. Fast exits get one slice. Slow exits get up to one per
    /// message, so that all workers stay busy until the batch is complete.
    fn slice_count(&self, messages: usize, instances: usize) -> usize {
        match self.work_ns.load(Relaxed).checked_div(self.work_count.load(Relaxed)) {
            _ if self.overlaps => messages,
            _ if instances <= 1 => 1,
            None => messages.min(self.direction_workers_max),
            Some(mean_ns) => (mean_ns.saturating_mul(messages as u64) / MIN_SLICE_WORK_NS)
                .clamp(1, messages as u64) as usize,
        }
    }

    /// Waits for a slice's results, checking all instances for timeouts in the meantime.
    async fn wait_for_slice(self: &Arc<Self>, slice: Slice) -> Progress {
        let Slice { first_input, mut results } = slice;
        let mut next_check = self.settings.mode.now() + self.shortest_limit();
        let mut stalled = false;
        loop {
            let wait = next_check.saturating_duration_since(self.settings.mode.now());
            match tokio::time::timeout(wait, &mut results).await {
                Ok(Ok(results)) => return results,
                Ok(Err(_)) => {
                    let mut stopped = Progress::default();
                    stopped.halt = Some((first_input, Halt::Stop(SHUTDOWN_REASON.to_owned())));
                    return stopped;
                }
                Err(_) => {}
            }
            let now = self.settings.mode.now();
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
        let deadline = |slot: &WorkerSlot| slot.deadline(self.start_limit(), |exit| self.abandon_after(exit));
        let timed_out = Vec::from_iter(state.instances.extract_if(.., |handle| {
            let Some(deadline) = handle.slots.iter().filter_map(deadline).min() else { return false };
            if now < deadline {
                next_check = next_check.min(deadline);
            }
            deadline <= now
        }));
        for handle in timed_out {
            self.abandon(&mut state, &handle.slots, now);
        }
        next_check
    }

    fn abandon_after(&self, exit: usize) -> Duration {
        self.exits[exit].section.config.time_limit + GRACE
    }

    /// Handles a timed-out instance. Applies the exit's failure policy to the message that blocks it and starts a
    /// replacement, or stops the stage if too many instances are abandoned.
    fn abandon(self: &Arc<Self>, state: &mut State, slots: &[WorkerSlot], now: Instant) {
        // The inline exits may be those of this instance. Its replacement provides new ones.
        state.inline.clear();
        state.abandoned += 1;
        state.abandoned_running += 1;
        if slots.iter().any(WorkerSlot::is_starting) {
            let timed_out =
                ExitError::Late { call: "startup of a replacement instance", limit: self.start_limit() };
            self.stop(state, &timed_out.to_string());
        }
        let blocking = if self.overlaps { slots.iter().position(WorkerSlot::is_polling) } else { None };
        let mut jobs = Vec::new();
        for (index, slot) in slots.iter().enumerate() {
            let Some((mut job, exit, since)) = slot.abandon() else { continue };
            // Calls that merely share the blocked thread are repeated.
            if blocking.map_or(since + self.abandon_after(exit) <= now, |blocking| blocking == index) {
                let spec = &self.exits[exit];
                spec.monitor.stats.record_call(self.abandon_after(exit));
                warn!(
                    exit = spec.name(),
                    abandoned = state.abandoned_running,
                    abandoned_max = abandoned_max(),
                    "an exit did not return; its thread is abandoned and replaced"
                );
                let error = ExitError::Late { call: "receive", limit: spec.section.config.time_limit };
                let step = job.first().and_then(|item| spec.on_failure(&error, item));
                job.fail(step);
            }
            jobs.push(job);
        }
        // The instance's idle workers must not take the notifications for new jobs.
        self.changed.notify_waiters();
        if state.stop_reason().is_none() {
            if state.abandoned_running > abandoned_max() {
                let number = state.abandoned_running;
                self.stop(state, &format!("exits do not return: {number} threads were abandoned"));
            } else if let Err(error) = self.spawn(state) {
                self.stop(state, &error.to_string());
            }
        }
        jobs.into_iter().for_each(|job| self.enqueue(state, job, VecDeque::push_front));
    }

    /// Assigns a queued job to a worker, preferring the direction that occupies fewer workers.
    pub(super) fn next_job(&self, slot: &WorkerSlot) -> NextAction {
        let mut state = lock(&self.state);
        if state.closed || slot.is_abandoned() {
            return NextAction::Terminate;
        }
        let is_ready = |queue: &&mut JobQueue| {
            !queue.jobs.is_empty() && queue.running_count() < self.direction_workers_max
        };
        let oldest = |queue: &JobQueue| Some(queue.jobs.front()?.first()?.number);
        let queue = state
            .queues
            .iter_mut()
            .filter(is_ready)
            .min_by_key(|queue| (queue.running_count(), oldest(queue)));
        let Some((mut job, queue)) = queue.and_then(|queue| Some((queue.jobs.pop_front()?, queue))) else {
            return NextAction::Wait;
        };
        job.running = Some(Arc::clone(&queue.running));
        slot.assign(job, self.settings.mode.now());
        NextAction::RunJob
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
        state.stop_jobs(reason);
    }

    /// Signals all instances to terminate after their current job. Queued jobs are not run.
    pub(super) fn close(&self) {
        let mut state = lock(&self.state);
        state.closed = true;
        state.stop_jobs(SHUTDOWN_REASON);
        drop(state);
        self.changed.notify_waiters();
    }

    /// Waits, with a timeout, until all instances that are not abandoned have terminated.
    pub(super) async fn wait_terminated(&self) {
        let handles = std::mem::take(&mut lock(&self.state).instances);
        let limit = self.start_limit() + self.exits.iter().map(|exit| exit.section.config.time_limit).sum();
        let all = async {
            for handle in handles {
                let _ = handle.terminated.await;
            }
        };
        if tokio::time::timeout(limit, all).await.is_err() {
            warn!(?limit, "exits did not end in time; their threads are abandoned");
        }
    }

    pub(super) fn add_status(&self, status: &mut ChainStatus) {
        let state = lock(&self.state);
        status.instances += state.instances.len();
        status.abandoned += state.abandoned;
        status.abandoned_now += state.abandoned_running;
        status.stopped = status.stopped.take().or_else(|| state.stopped.clone());
    }

    fn start_limit(&self) -> Duration {
        self.exits.iter().map(|exit| exit.section.config.start_limit).sum::<Duration>() + GRACE
    }

    fn shortest_limit(&self) -> Duration {
        self.exits.iter().map(|exit| exit.section.config.time_limit).min().unwrap_or_default() + GRACE
    }
}

const SHUTDOWN_REASON: &str = "the exit chain has been shut down";

impl State {
    fn stop_jobs(&mut self, reason: &str) {
        self.inline.clear();
        self.queues.iter_mut().flat_map(|queue| queue.jobs.drain(..)).for_each(|job| job.stop(reason));
    }

    fn stop_reason(&self) -> Option<&str> {
        self.stopped.as_deref().or(self.closed.then_some(SHUTDOWN_REASON))
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.exits.iter().map(ExitSpec::name)).finish()
    }
}

/// Locks a mutex, ignoring poisoning. The critical sections are short and only update counters and queues, so
/// the data remains usable after a panic.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
