//! A chain instance: a worker thread with its own runtime (a task in simulations) and its own object for each
//! exit. The current job is kept in a shared [`Desk`], so that the pool can take it back after a timeout.

use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tracing::{debug, info};

use super::Place;
use super::guard::{caught, guarded};
use super::job::{Ending, Job, Turn};
use super::pool::{Next, Pool, locked};
use crate::{
    Direction, ExitContext, ExitError, ExitMessage, ExitResponse, InitContext, OnFailure, Origin, ReceiveExit,
};

/// The state that an instance shares with the pool. The lock is held only briefly, and never while an exit
/// runs.
pub(super) struct Desk {
    number: usize,
    place: Place,
    doing: Mutex<Doing>,
}

enum Doing {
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
pub(super) enum Found {
    Idle,
    /// The instance is busy, and times out at this deadline.
    Until(Instant),
    /// The instance timed out during startup, and has been abandoned.
    LateStart,
    /// The instance timed out in this exit, and has been abandoned. The caller takes over the job.
    Late {
        job: Box<Job>,
        exit: usize,
    },
}

impl Desk {
    pub(super) fn new(number: usize, place: Place) -> Self {
        Self { number, place, doing: Mutex::new(Doing::Starting { since: place.now() }) }
    }

    /// Checks whether the instance has timed out, and abandons it if so.
    pub(super) fn look(
        &self,
        now: Instant,
        start_limit: Duration,
        exit_limit: impl Fn(usize) -> Duration,
    ) -> Found {
        let mut doing = locked(&self.doing);
        let until = match &*doing {
            Doing::Idle | Doing::Abandoned => return Found::Idle,
            Doing::Starting { since } => *since + start_limit,
            Doing::Working { exit, since, .. } => *since + exit_limit(*exit),
        };
        if now < until {
            return Found::Until(until);
        }
        match std::mem::replace(&mut *doing, Doing::Abandoned) {
            Doing::Working { job, exit, .. } => Found::Late { job, exit },
            _ => Found::LateStart,
        }
    }

    /// Assigns a job to the instance. Returns the job if the instance has been abandoned.
    pub(super) fn put(&self, job: Box<Job>) -> Result<(), Box<Job>> {
        let mut doing = locked(&self.doing);
        if matches!(*doing, Doing::Abandoned) {
            return Err(job);
        }
        *doing = Doing::Working { job, exit: 0, since: self.place.now() };
        Ok(())
    }

    pub(super) fn is_abandoned(&self) -> bool {
        matches!(*locked(&self.doing), Doing::Abandoned)
    }

    /// Marks the startup as complete. Returns `false` if the instance has been abandoned.
    fn idle(&self) -> bool {
        let mut doing = locked(&self.doing);
        if matches!(*doing, Doing::Abandoned) {
            return false;
        }
        *doing = Doing::Idle;
        true
    }

    /// Records the outcome of the previous message and returns the next one. Returns `None` if the instance
    /// has been abandoned, or if the job is complete, in which case the verdicts are sent.
    fn next(&self, ending: Option<Ending>) -> Option<Turn> {
        let mut doing = locked(&self.doing);
        let Doing::Working { job, exit, since } = &mut *doing else { return None };
        if let Some(ending) = ending {
            job.settle(ending);
        }
        if let Some(turn) = job.next() {
            (*exit, *since) = (turn.from_exit, self.place.now());
            return Some(turn);
        }
        let done = std::mem::replace(&mut *doing, Doing::Idle);
        drop(doing);
        if let Doing::Working { job, .. } = done {
            job.finish();
        }
        None
    }

    /// Records that the current message enters the exit at index `at`. Returns `false` if the instance has
    /// been abandoned.
    fn enter(&self, at: usize, input: Option<ExitMessage>, now: Instant) -> bool {
        let mut doing = locked(&self.doing);
        let Doing::Working { job, exit, since } = &mut *doing else { return false };
        job.keep_input(input);
        (*exit, *since) = (at, now);
        true
    }
}

/// One exit of this instance, with its contexts.
struct Seat {
    exit: Arc<dyn ReceiveExit>,
    init: InitContext,
    context: ExitContext,
}

/// Spawns the instance's thread or task. `ready` receives whether any exit is serial, or the startup error.
/// `ended` is dropped when the instance terminates.
pub(super) fn spawn(
    pool: &Arc<Pool>,
    desk: Arc<Desk>,
    ready: oneshot::Sender<Result<bool, ExitError>>,
    ended: oneshot::Sender<()>,
) -> Result<(), ExitError> {
    let (pool, number) = (Arc::clone(pool), desk.number);
    if pool.place == Place::Tasks {
        tokio::spawn(async move {
            let _ended = ended;
            serve(&pool, &desk, ready).await;
            pool.returned(&desk);
        });
        return Ok(());
    }
    let body = move || {
        let _ended = ended;
        // Enable all drivers, because an exit may use timers and sockets.
        match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime.block_on(serve(&pool, &desk, ready)),
            Err(error) => pool.not_started(ready, ExitError::Thread(error)),
        }
        pool.returned(&desk);
    };
    let name = format!("exits-{number}");
    thread::Builder::new().name(name).spawn(body).map(drop).map_err(ExitError::Thread)
}

async fn serve(pool: &Arc<Pool>, desk: &Desk, ready: oneshot::Sender<Result<bool, ExitError>>) {
    let mut seats = Vec::with_capacity(pool.exits.len());
    match open(pool, desk.number, &mut seats).await {
        Ok(serial) if desk.idle() => {
            let _ = ready.send(Ok(serial));
            work(pool, desk, &mut seats).await;
        }
        Ok(_) => {}
        Err(error) => {
            desk.idle();
            pool.not_started(ready, error);
        }
    }
    for (Seat { exit, .. }, plan) in seats.iter_mut().zip(&pool.exits) {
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
    let _ = caught("drop", || drop(seats));
}

/// Creates and initializes the exits, and returns whether any is serial. On failure, `seats` holds the exits
/// created so far.
async fn open(pool: &Pool, instance: usize, seats: &mut Vec<Seat>) -> Result<bool, ExitError> {
    let mut serial = false;
    for (place, plan) in pool.exits.iter().enumerate() {
        let config = &plan.config;
        let starting = |error: ExitError| error.starting(config.display_name());
        let exit = caught("its constructor", || (plan.constructor)(config)).flatten().map_err(starting)?;
        serial |= caught("serial", || exit.serial()).map_err(starting)?;
        let init = InitContext {
            exit_name: config.display_name().into(),
            exit_data: config.data.as_str().into(),
            exit_number: place + 1,
            instance,
            gateway_names: Arc::clone(&pool.gateway_names),
        };
        // The origin is a placeholder until the first message sets it.
        let context = ExitContext::new(init.clone(), Origin::new("", Direction::FromMq));
        seats.push(Seat { exit, init, context });
        let Seat { exit, init, .. } = &seats[place];
        guarded("init", config.start_limit, || exit.init(init)).await.map_err(starting)?;
    }
    Ok(serial)
}

/// Runs jobs until the chain is closed or this instance is abandoned.
async fn work(pool: &Arc<Pool>, desk: &Desk, seats: &mut [Seat]) {
    loop {
        // Register before checking for a job, so that no notification is missed.
        let changed = pool.changed.notified();
        match pool.next_job(desk) {
            Next::Job => {
                let mut ending = None;
                while let Some(turn) = desk.next(ending.take()) {
                    match pass(pool, desk, seats, turn).await {
                        Some(end) => ending = Some(end),
                        None => return,
                    }
                }
                if desk.is_abandoned() {
                    return;
                }
                // Let tasks spawned by exits run, even if the job queue is never empty.
                tokio::task::yield_now().await;
            }
            Next::Wait => changed.await,
            Next::End => return,
        }
    }
}

/// Runs a message through the exits. Returns `None` if the instance is abandoned in the meantime.
async fn pass(pool: &Pool, desk: &Desk, seats: &mut [Seat], turn: Turn) -> Option<Ending> {
    let Turn { mut message, number, from_exit, .. } = turn;
    let mut now = pool.place.now();
    for (place, seat) in seats.iter_mut().enumerate().skip(from_exit) {
        let (config, stats) = (&pool.exits[place].config, &pool.stats[place]);
        if stats.is_suppressed() {
            continue;
        }
        let input = (config.on_failure == OnFailure::Pass).then(|| {
            message.share();
            message.clone()
        });
        if !desk.enter(place, input.clone(), now) {
            return None;
        }
        let had_header = message.has_xqh();
        seat.context.begin(message.origin(), number);
        let (exit, context) = (&seat.exit, &mut seat.context);
        let result = guarded("receive", config.time_limit, || exit.receive(context, &mut message)).await;
        if desk.is_abandoned() {
            // The pool already counted this call when it abandoned the instance.
            return None;
        }
        let before = std::mem::replace(&mut now, pool.place.now());
        stats.called(now - before);
        let bytes = message.bytes().len();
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
                return Some(Ending::Undelivered { reason, why: format!("exit {name}: {why}") });
            }
            Ok(ExitResponse::CloseChannel) => {
                return Some(Ending::Close { why: format!("exit {name} closed the channel") });
            }
            Err(error) => {
                stats.failed(&error);
                debug!(exit = name, message = number, %error, "an exit failed");
                match (failure(config.on_failure, name, &error), input) {
                    (Some(ending), _) => return Some(ending),
                    (None, Some(input)) => message = input,
                    (None, None) => {}
                }
            }
        }
    }
    message.share();
    Some(Ending::Pass(message))
}

/// Returns the outcome of a message whose exit failed, or `None` if the message continues to the next exit.
pub(super) fn failure(on_failure: OnFailure, exit: &str, error: &ExitError) -> Option<Ending> {
    let why = format!("exit {exit}: {error}");
    match on_failure {
        OnFailure::DeadLetter => Some(Ending::Undelivered { reason: error.reason(), why }),
        OnFailure::Pass => None,
        OnFailure::Stop => Some(Ending::Stop { why }),
    }
}
