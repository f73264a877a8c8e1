//! A chain instance: a worker thread with its own runtime (a task in simulations) and its own object for each
//! exit. The current job is kept in a shared [`WorkerSlot`], so that the pool can take it back after a
//! timeout.

use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tracing::{debug, info};

use super::ExecutionMode;
use super::guard::{catch_panic, guarded};
use super::job::{Job, MessageOutcome, WorkItem};
use super::pool::{NextAction, Pool, lock};
use crate::{
    Direction, ExitContext, ExitError, ExitMessage, ExitResponse, InitContext, OnFailure, Origin, ReceiveExit,
};

/// The state that an instance shares with the pool. The lock is held only briefly, and never while an exit
/// runs.
pub(super) struct WorkerSlot {
    number: usize,
    mode: ExecutionMode,
    state: Mutex<WorkerState>,
}

enum WorkerState {
    /// The instance is starting its exits.
    Starting { since: Instant },
    /// The instance is waiting for a job.
    Idle,
    /// The instance is running the exit at index `exit` on a message.
    Working { job: Box<Job>, exit: usize, since: Instant },
    /// The pool has abandoned the instance, and ignores any result that it still produces.
    Abandoned,
}

/// The result of checking an instance for a timeout.
pub(super) enum TimeoutCheck {
    Idle,
    /// The instance is busy, and times out at this deadline.
    Deadline(Instant),
    /// The instance timed out during startup, and has been abandoned.
    StartupTimedOut,
    /// The instance timed out in this exit, and has been abandoned. The caller takes over the job.
    TimedOut {
        job: Box<Job>,
        exit: usize,
    },
}

impl WorkerSlot {
    pub(super) fn new(number: usize, mode: ExecutionMode) -> Self {
        Self { number, mode, state: Mutex::new(WorkerState::Starting { since: mode.now() }) }
    }

    /// Checks whether the instance has timed out, and abandons it if so.
    pub(super) fn check_timeout(
        &self,
        now: Instant,
        start_limit: Duration,
        exit_limit: impl Fn(usize) -> Duration,
    ) -> TimeoutCheck {
        let mut state = lock(&self.state);
        let deadline = match &*state {
            WorkerState::Idle | WorkerState::Abandoned => return TimeoutCheck::Idle,
            WorkerState::Starting { since } => *since + start_limit,
            WorkerState::Working { exit, since, .. } => *since + exit_limit(*exit),
        };
        if now < deadline {
            return TimeoutCheck::Deadline(deadline);
        }
        match std::mem::replace(&mut *state, WorkerState::Abandoned) {
            WorkerState::Working { job, exit, .. } => TimeoutCheck::TimedOut { job, exit },
            _ => TimeoutCheck::StartupTimedOut,
        }
    }

    /// Assigns a job to the instance. Returns the job if the instance has been abandoned.
    pub(super) fn assign(&self, job: Box<Job>) -> Result<(), Box<Job>> {
        let mut state = lock(&self.state);
        if matches!(*state, WorkerState::Abandoned) {
            return Err(job);
        }
        *state = WorkerState::Working { job, exit: 0, since: self.mode.now() };
        Ok(())
    }

    pub(super) fn is_abandoned(&self) -> bool {
        matches!(*lock(&self.state), WorkerState::Abandoned)
    }

    /// Marks the startup as complete. Returns `false` if the instance has been abandoned.
    fn finish_startup(&self) -> bool {
        let mut state = lock(&self.state);
        if matches!(*state, WorkerState::Abandoned) {
            return false;
        }
        *state = WorkerState::Idle;
        true
    }

    /// Records the outcome of the previous message and returns the next one. Returns `None` if the instance
    /// has been abandoned, or if the job is complete, in which case the verdicts are sent.
    fn next(&self, outcome: Option<MessageOutcome>) -> Option<WorkItem> {
        let mut state = lock(&self.state);
        let WorkerState::Working { job, exit, since } = &mut *state else { return None };
        if let Some(outcome) = outcome {
            job.record_outcome(outcome);
        }
        if let Some(item) = job.next() {
            (*exit, *since) = (item.from_exit, self.mode.now());
            return Some(item);
        }
        let done = std::mem::replace(&mut *state, WorkerState::Idle);
        drop(state);
        if let WorkerState::Working { job, .. } = done {
            job.finish();
        }
        None
    }

    /// Records that the current message enters the exit at index `index`. Returns `false` if the instance has
    /// been abandoned.
    fn enter_exit(&self, index: usize, input: Option<ExitMessage>, now: Instant) -> bool {
        let mut state = lock(&self.state);
        let WorkerState::Working { job, exit, since } = &mut *state else { return false };
        job.save_input(input);
        (*exit, *since) = (index, now);
        true
    }
}

/// One exit of an instance, with its context.
pub(super) struct StartedExit {
    exit: Arc<dyn ReceiveExit>,
    context: ExitContext,
}

impl StartedExit {
    /// Returns the same object with a context of its own, for inline calls.
    pub(super) fn share(&self) -> Self {
        Self { exit: Arc::clone(&self.exit), context: self.context.fork() }
    }
}

/// How the exits of a chain may be called.
struct Concurrency {
    is_serial: bool,
    /// The size of the largest message for which all exits may run inline.
    inline_bytes_max: Option<usize>,
}

/// Spawns the instance's thread or task. `ready` receives whether any exit is serial, or the startup error.
/// `terminated` is dropped when the instance terminates.
pub(super) fn spawn(
    pool: &Arc<Pool>,
    slot: Arc<WorkerSlot>,
    ready: oneshot::Sender<Result<bool, ExitError>>,
    terminated: oneshot::Sender<()>,
) -> Result<(), ExitError> {
    let (pool, number) = (Arc::clone(pool), slot.number);
    if pool.mode == ExecutionMode::Tasks {
        tokio::spawn(async move {
            let _ended = terminated;
            serve(&pool, &slot, ready).await;
            pool.on_terminated(&slot);
        });
        return Ok(());
    }
    let body = move || {
        let _ended = terminated;
        // Enable all drivers, because an exit may use timers and sockets.
        match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime.block_on(serve(&pool, &slot, ready)),
            Err(error) => pool.on_start_failed(ready, ExitError::Thread(error)),
        }
        pool.on_terminated(&slot);
    };
    let name = format!("exits-{number}");
    thread::Builder::new().name(name).spawn(body).map(drop).map_err(ExitError::Thread)
}

async fn serve(pool: &Arc<Pool>, slot: &WorkerSlot, ready: oneshot::Sender<Result<bool, ExitError>>) {
    let mut exits = Vec::with_capacity(pool.exits.len());
    match start_exits(pool, slot.number, &mut exits).await {
        Ok(Concurrency { is_serial, inline_bytes_max }) if slot.finish_startup() => {
            if let Some(bytes_max) = inline_bytes_max.filter(|_| !is_serial) {
                pool.allow_inline(&exits, bytes_max);
            }
            let _ = ready.send(Ok(is_serial));
            run_jobs(pool, slot, &mut exits).await;
        }
        Ok(_) => {}
        Err(error) => {
            slot.finish_startup();
            pool.on_start_failed(ready, error);
        }
    }
    for (StartedExit { exit, .. }, plan) in exits.iter_mut().zip(&pool.exits) {
        if let Err(error) = guarded("term", plan.config.start_limit, || {
            let term = exit.term();
            Box::pin(async move {
                term.await;
                Ok(())
            })
        })
        .await
        {
            info!(exit = plan.config.display_name(), %error, "an exit failed during shutdown");
        }
    }
    // Destructors are exit code too, and may panic.
    let _ = catch_panic("drop", || drop(exits));
}

/// Creates and initializes the exits. On failure, `exits` holds the exits created so far.
async fn start_exits(
    pool: &Pool,
    instance: usize,
    exits: &mut Vec<StartedExit>,
) -> Result<Concurrency, ExitError> {
    let (mut is_serial, mut inline_bytes_max) = (false, Some(usize::MAX));
    for (index, plan) in pool.exits.iter().enumerate() {
        let config = &plan.config;
        let startup_error = |error: ExitError| error.during_startup(config.display_name());
        let exit =
            catch_panic("its constructor", || (plan.constructor)(config)).flatten().map_err(startup_error)?;
        is_serial |= catch_panic("serial", || exit.serial()).map_err(startup_error)?;
        // `None` is less than any size, so one exit that may block decides for the whole chain.
        inline_bytes_max = catch_panic("inline_bytes_max", || exit.inline_bytes_max())
            .map_err(startup_error)?
            .min(inline_bytes_max);
        let init = InitContext {
            exit_name: config.display_name().into(),
            exit_data: config.data.as_str().into(),
            exit_number: index + 1,
            instance,
            gateway_names: Arc::clone(&pool.gateway_names),
        };
        // The origin is a placeholder until the first message sets it.
        let context = ExitContext::new(init.clone(), Origin::new("", Direction::FromMq));
        exits.push(StartedExit { exit, context });
        let exit = &exits[index].exit;
        guarded("init", config.start_limit, || exit.init(&init)).await.map_err(startup_error)?;
    }
    Ok(Concurrency { is_serial, inline_bytes_max })
}

/// Runs jobs until the chain is closed or this instance is abandoned.
async fn run_jobs(pool: &Arc<Pool>, slot: &WorkerSlot, exits: &mut [StartedExit]) {
    loop {
        // Register before checking for a job, so that no notification is missed.
        let changed = pool.changed.notified();
        match pool.next_job(slot) {
            NextAction::RunJob => {
                let mut outcome = None;
                while let Some(WorkItem { message, number, from_exit, .. }) = slot.next(outcome.take()) {
                    match run_exits(pool, Some(slot), exits, message, number, from_exit).await {
                        Some(result) => outcome = Some(result),
                        None => return,
                    }
                }
                if slot.is_abandoned() {
                    return;
                }
                // Let tasks spawned by exits run, even if the job queue is never empty.
                tokio::task::yield_now().await;
            }
            NextAction::Wait => changed.await,
            NextAction::Terminate => return,
        }
    }
}

/// Runs a message through the exits, starting at index `from_exit`. An inline call has no `slot`. Returns
/// `None` if the instance is abandoned in the meantime.
pub(super) async fn run_exits(
    pool: &Pool,
    slot: Option<&WorkerSlot>,
    exits: &mut [StartedExit],
    mut message: ExitMessage,
    number: u64,
    from_exit: usize,
) -> Option<MessageOutcome> {
    let mut now = pool.mode.now();
    for (index, started) in exits.iter_mut().enumerate().skip(from_exit) {
        let (config, stats) = (&pool.exits[index].config, &pool.stats[index]);
        if stats.is_suppressed() {
            continue;
        }
        let input = (config.on_failure == OnFailure::Pass).then(|| {
            message.freeze();
            message.clone()
        });
        if slot.is_some_and(|slot| !slot.enter_exit(index, input.clone(), now)) {
            return None;
        }
        let had_header = message.has_xqh();
        started.context.begin(message.origin(), number);
        let (exit, context) = (&started.exit, &mut started.context);
        let result = guarded("receive", config.time_limit, || exit.receive(context, &mut message)).await;
        if slot.is_some_and(WorkerSlot::is_abandoned) {
            // The pool already counted this call when it abandoned the instance.
            return None;
        }
        let before = std::mem::replace(&mut now, pool.mode.now());
        stats.record_call(now - before);
        let bytes = message.byte_count();
        let result = match result {
            Ok(_) if bytes > config.message_bytes_max => {
                Err(ExitError::TooLarge { bytes, bytes_max: config.message_bytes_max })
            }
            Ok(ExitResponse::Ok | ExitResponse::SuppressExit) if had_header && !message.has_xqh() => {
                Err(ExitError::HeaderLost)
            }
            result => result,
        };
        let name = config.display_name();
        match result {
            Ok(ExitResponse::Ok) => {}
            Ok(ExitResponse::SuppressExit) => {
                if stats.suppress() {
                    info!(exit = name, "the exit asked not to be called again");
                }
            }
            Ok(ExitResponse::SuppressFunction { reason, why }) => {
                stats.refused();
                return Some(MessageOutcome::Undelivered {
                    reason,
                    explanation: format!("exit {name}: {why}"),
                });
            }
            Ok(ExitResponse::CloseChannel) => {
                return Some(MessageOutcome::Close {
                    explanation: format!("exit {name} closed the channel"),
                });
            }
            Err(error) => {
                stats.record_failure(&error);
                debug!(exit = name, message = number, %error, "an exit failed");
                match (failure_outcome(config.on_failure, name, &error), input) {
                    (Some(outcome), _) => return Some(outcome),
                    (None, Some(input)) => message = input,
                    (None, None) => {}
                }
            }
        }
    }
    message.freeze();
    Some(MessageOutcome::Pass(message))
}

/// Returns the outcome of a message whose exit failed, or `None` if the message continues to the next exit.
pub(super) fn failure_outcome(
    on_failure: OnFailure,
    exit: &str,
    error: &ExitError,
) -> Option<MessageOutcome> {
    let explanation = format!("exit {exit}: {error}");
    match on_failure {
        OnFailure::DeadLetter => Some(MessageOutcome::Undelivered { reason: error.reason(), explanation }),
        OnFailure::Pass => None,
        OnFailure::Stop => Some(MessageOutcome::Stop { explanation }),
    }
}
