//! An instance of a stage: a thread with its own runtime (a task in simulations) and its own object for each exit.
//!
//! It has one worker, or one for each call that may overlap. A worker's job is kept in a shared [`WorkerSlot`], so
//! that the pool can take it back after a timeout.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tracing::info;

use super::ExecutionMode;
use super::call::run_exits;
use super::guard::{catch_panic, guarded};
use super::job::Job;
use super::pool::{NextAction, Pool, lock};
use super::progress::{Item, Step};
use crate::{Direction, ExitContext, ExitError, ExitSetup, InitContext, Origin, ReceiveExit};

/// The state that a worker shares with the pool. The lock is held only briefly, and never while an exit runs.
#[derive(Default)]
pub(super) struct WorkerSlot {
    state: Mutex<WorkerState>,
    /// Whether the pool has given up on the instance, and ignores any result that it still produces.
    is_abandoned: AtomicBool,
    /// Whether exit code is executing for this worker, which identifies the call that blocks a shared thread.
    is_polling: AtomicBool,
}

#[derive(Default)]
enum WorkerState {
    /// The instance is starting its exits.
    Starting { since: Instant },
    #[default]
    Idle,
    /// The worker is running the exit at index `exit` on a message.
    Working { job: Box<Job>, exit: usize, since: Instant },
}

impl WorkerSlot {
    pub(super) fn starting(since: Instant) -> Self {
        Self { state: Mutex::new(WorkerState::Starting { since }), ..Self::default() }
    }

    /// Returns the time at which a busy worker times out.
    pub(super) fn deadline(
        &self,
        start_limit: Duration,
        exit_limit: impl Fn(usize) -> Duration,
    ) -> Option<Instant> {
        match &*lock(&self.state) {
            WorkerState::Idle => None,
            WorkerState::Starting { since } => Some(*since + start_limit),
            WorkerState::Working { exit, since, .. } => Some(*since + exit_limit(*exit)),
        }
    }

    /// Abandons the worker. Returns its job, with the index of the current exit and the start of that call.
    pub(super) fn abandon(&self) -> Option<(Box<Job>, usize, Instant)> {
        let mut state = lock(&self.state);
        self.is_abandoned.store(true, Relaxed);
        let WorkerState::Working { job, exit, since } = std::mem::take(&mut *state) else { return None };
        Some((job, exit, since))
    }

    pub(super) fn assign(&self, job: Box<Job>, since: Instant) {
        *lock(&self.state) = WorkerState::Working { job, exit: 0, since };
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.is_abandoned.load(Relaxed)
    }

    pub(super) fn is_starting(&self) -> bool {
        matches!(*lock(&self.state), WorkerState::Starting { .. })
    }

    pub(super) fn is_polling(&self) -> bool {
        self.is_polling.load(Relaxed)
    }

    /// Polls an exit's call. The result is `None` once the worker has been abandoned.
    pub(super) fn poll_call<T>(&self, poll: impl FnOnce() -> Poll<T>) -> Poll<Option<T>> {
        self.is_polling.store(true, Relaxed);
        let result = if self.is_abandoned() { Poll::Pending } else { poll() };
        self.is_polling.store(false, Relaxed);
        if self.is_abandoned() { Poll::Ready(None) } else { result.map(Some) }
    }

    /// Records that the current message enters the exit at `index`.
    pub(super) fn enter_exit(&self, index: usize, input: Option<&Item>, now: Instant) {
        if let WorkerState::Working { job, exit, since } = &mut *lock(&self.state) {
            input.inspect(|input| job.save_input(input));
            *exit = index;
            *since = now;
        }
    }

    /// Records the result for the previous message and returns the next one. Returns `None` if the worker has been
    /// abandoned, or if the job is complete, in which case the results are sent.
    fn next(&self, step: Option<Step>) -> Option<Item> {
        let mut state = lock(&self.state);
        let WorkerState::Working { job, .. } = &mut *state else { return None };
        step.into_iter().for_each(|step| job.record(step));
        if let Some(item) = job.next() {
            return Some(item);
        }
        let done = std::mem::take(&mut *state);
        drop(state);
        if let WorkerState::Working { job, .. } = done {
            job.finish();
        }
        None
    }
}

/// One exit of an instance, with its context.
pub(super) struct StartedExit {
    pub(super) exit: Arc<dyn ReceiveExit>,
    pub(super) context: ExitContext,
    /// The size of the largest message for which the exit may run in the caller's task.
    pub(super) inline_bytes_max: Option<usize>,
}

impl StartedExit {
    /// Returns the same object with a context of its own.
    pub(super) fn share(&self) -> Self {
        Self { exit: Arc::clone(&self.exit), context: self.context.fork(), ..*self }
    }
}

/// Spawns the instance's thread or task. `ready` receives whether any exit is serial, or the startup error.
/// `terminated` is dropped when the instance terminates.
pub(super) fn spawn(
    pool: &Arc<Pool>,
    number: usize,
    slots: Arc<[WorkerSlot]>,
    ready: oneshot::Sender<Result<bool, ExitError>>,
    terminated: oneshot::Sender<()>,
) -> Result<(), ExitError> {
    let pool = Arc::clone(pool);
    if pool.settings.mode == ExecutionMode::Tasks {
        tokio::spawn(async move {
            let _ended = terminated;
            serve(&pool, number, &slots, ready).await;
            pool.on_terminated(&slots[0]);
        });
        return Ok(());
    }
    let body = move || {
        let _ended = terminated;
        // Enable all drivers, because an exit may use timers and sockets.
        match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime.block_on(serve(&pool, number, &slots, ready)),
            Err(error) => pool.on_start_failed(ready, ExitError::Thread(error)),
        }
        pool.on_terminated(&slots[0]);
    };
    let name = format!("exits-{number}");
    thread::Builder::new().name(name).spawn(body).map(drop).map_err(ExitError::Thread)
}

async fn serve(
    pool: &Arc<Pool>,
    number: usize,
    slots: &Arc<[WorkerSlot]>,
    ready: oneshot::Sender<Result<bool, ExitError>>,
) {
    let mut exits = Vec::with_capacity(pool.exits.len());
    let started = start_exits(pool, number, &mut exits).await;
    slots.iter().for_each(|slot| *lock(&slot.state) = WorkerState::Idle);
    match started {
        Ok(_) if slots[0].is_abandoned() => {}
        Ok(is_serial) => {
            if !is_serial {
                pool.allow_inline(&exits);
            }
            let _ = ready.send(Ok(is_serial));
            let worker = |index: usize| {
                let pool = Arc::clone(pool);
                let slots = Arc::clone(slots);
                let mut exits = Vec::from_iter(exits.iter().map(|exit| Some(exit.share())));
                async move {
                    run_jobs(&pool, &slots[index], &mut exits).await;
                    exits
                }
            };
            // The workers return their user areas, which must outlive `term`.
            let workers = JoinSet::from_iter((0..slots.len()).map(worker));
            exits.extend(workers.join_all().await.into_iter().flatten().flatten());
        }
        Err(error) => pool.on_start_failed(ready, error),
    }
    for (StartedExit { exit, .. }, spec) in exits.iter_mut().zip(&pool.exits) {
        if let Err(error) = guarded("term", spec.section.config.start_limit, || {
            let term = exit.term();
            Box::pin(async move {
                term.await;
                Ok(())
            })
        })
        .await
        {
            info!(exit = spec.name(), error = %crate::masking::mask_error(error), "an exit failed during shutdown");
        }
    }
    // Destructors are exit code too, and may panic.
    let _ = catch_panic("drop", || drop(exits));
}

/// Creates and initializes the exits, and returns whether any is serial. On failure, `exits` holds the exits
/// created so far.
async fn start_exits(pool: &Pool, instance: usize, exits: &mut Vec<StartedExit>) -> Result<bool, ExitError> {
    let mut any_is_serial = false;
    for spec in &pool.exits {
        let config = &spec.section.config;
        let startup_error = |error| crate::masking::mask_error(error).during_startup(spec.name());
        let mut setup = ExitSetup::new(spec.section.clone(), Arc::clone(&spec.monitor));
        setup.problem = spec.problem.clone();
        let exit = setup.construct(&spec.constructor).map_err(startup_error)?;
        any_is_serial |= catch_panic("serial", || exit.serial()).map_err(startup_error)?;
        let inline_bytes_max =
            catch_panic("inline_bytes_max", || exit.inline_bytes_max()).map_err(startup_error)?;
        let receives_copies = catch_panic("receives_copies", || spec.section.selector.needs_copies(&*exit))
            .map_err(startup_error)?;
        spec.receives_copies.store(receives_copies, Relaxed);
        let checks_every_attempt =
            catch_panic("checks_every_attempt", || exit.checks_every_attempt()).map_err(startup_error)?;
        spec.checks_every_attempt.store(checks_every_attempt, Relaxed);
        let init = InitContext {
            exit_name: spec.name().into(),
            exit_data: config.data.as_str().into(),
            exit_number: spec.number,
            instance,
            gateway_names: Arc::clone(&pool.settings.gateway_names),
        };
        // The origin is a placeholder until the first message sets it.
        let mut context = ExitContext::new(init.clone(), Origin::new("", Direction::FromMq));
        context.devices = Arc::clone(&pool.settings.devices);
        context.emitted.bytes_max = config.message_bytes_max;
        exits.push(StartedExit { exit: Arc::clone(&exit), context, inline_bytes_max });
        guarded("init", config.start_limit, || exit.init(&init)).await.map_err(startup_error)?;
    }
    Ok(any_is_serial)
}

/// Runs jobs until the chain is closed or this instance is abandoned.
async fn run_jobs(pool: &Pool, slot: &WorkerSlot, exits: &mut [Option<StartedExit>]) {
    loop {
        {
            // Register before checking for a job, so that no notification is missed.
            let mut changed = pin!(pool.changed.notified());
            changed.as_mut().enable();
            match pool.next_job(slot) {
                NextAction::RunJob => {}
                NextAction::Wait => {
                    changed.await;
                    continue;
                }
                NextAction::Terminate => return,
            }
        }
        let start = pool.settings.mode.now();
        let mut count = 0;
        let mut step = None;
        while let Some(item) = slot.next(step) {
            count += u64::from(!pool.has_passed(&item));
            step = run_exits(pool, Some(slot), exits, item).await;
        }
        pool.record_work(count, pool.settings.mode.now() - start);
        // Let other workers and the tasks of exits run, even if the job queue is never empty.
        if pool.has_queued_jobs() {
            tokio::task::yield_now().await;
        }
    }
}
