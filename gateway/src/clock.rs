//! The only module that reads the system's clocks. All other code takes the time as a parameter.

mod guard;

use std::pin::Pin;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tokio::time::Sleep;

use guard::{ClockEvent, Guard, Jump};

/// The clock-jump guard. It is set only in the service; commands and simulations use the system clock
/// directly.
static GUARD: OnceLock<Shared> = OnceLock::new();

struct Shared {
    guard: Mutex<Guard>,
    started_at: Instant,
    /// The last trusted value of the system clock minus the time since `started_at`, or [`JUMPED`] during a
    /// jump. Readings that agree with this offset need no lock.
    offset_ms: AtomicI64,
}

const JUMPED: i64 = i64::MIN;
/// The maximum drift from the trusted offset. A reading that drifts further is checked by the guard.
const DRIFT_MS_MAX: u64 = 1_000;

impl Shared {
    fn offset_at(&self, moment: ClockReading) -> i64 {
        moment.wall_ms as i64 - moment.instant.saturating_duration_since(self.started_at).as_millis() as i64
    }

    fn guard(&self) -> MutexGuard<'_, Guard> {
        self.guard.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A point in time on both the wall clock and the monotonic clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClockReading {
    /// Milliseconds since the Unix epoch, for put times and expiry.
    pub(crate) wall_ms: u64,
    /// The monotonic time, for everything except put times and expiry.
    pub(crate) instant: Instant,
}

impl From<ClockReading> for mqe::Now {
    fn from(ClockReading { wall_ms, instant }: ClockReading) -> Self {
        Self { wall_ms, instant }
    }
}

impl From<ClockReading> for qmgr::Now {
    fn from(ClockReading { wall_ms, instant }: ClockReading) -> Self {
        Self { wall_ms, instant }
    }
}

/// Sleeps until `moment`, or forever if it is `None`.
pub(crate) async fn sleep_until(moment: Option<Instant>) {
    match moment {
        Some(moment) => tokio::time::sleep_until(moment.into()).await,
        None => std::future::pending().await,
    }
}

/// A reusable timer for deadlines that mostly move later.
///
/// The timer is reset only if the deadline moves earlier, or after it has fired. It may therefore fire early,
/// so the caller must check the clock.
#[derive(Debug)]
pub(crate) struct DeadlineTimer {
    sleep: Pin<Box<Sleep>>,
    deadline: Option<Instant>,
}

impl DeadlineTimer {
    pub(crate) fn new() -> Self {
        Self { sleep: Box::pin(tokio::time::sleep(Duration::ZERO)), deadline: None }
    }

    /// Like [`sleep_until`], but may return early. Cancel safe.
    pub(crate) async fn sleep_until(&mut self, moment: Option<Instant>) {
        let Some(moment) = moment else { return std::future::pending().await };
        if self.deadline.is_none_or(|at| moment < at) {
            self.sleep.as_mut().reset(moment.into());
            self.deadline = Some(moment);
        }
        self.sleep.as_mut().await;
        // The timer has fired, so the next call must reset it.
        self.deadline = None;
    }
}

/// Reads only the monotonic clock.
pub(crate) fn instant() -> Instant {
    // Use tokio's clock, because tests can pause it.
    tokio::time::Instant::now().into_std()
}

/// Reads both clocks. In the service, the wall-clock time ignores a recent jump (see [`guard`]).
pub(crate) fn now() -> ClockReading {
    let moment = system_now();
    let differs = |shared: &&Shared| {
        shared.offset_at(moment).abs_diff(shared.offset_ms.load(Ordering::Relaxed)) > DRIFT_MS_MAX
    };
    let Some(shared) = GUARD.get().filter(differs) else { return moment };
    let mut guard = shared.guard();
    // Read the clocks again under the lock, so that the guard sees the readings in order.
    let moment @ ClockReading { instant, .. } = system_now();
    let (wall_ms, change) = guard.read(moment.wall_ms, instant);
    shared
        .offset_ms
        .store(if guard.jump.is_some() { JUMPED } else { shared.offset_at(moment) }, Ordering::Relaxed);
    drop(guard);
    match change {
        None => {}
        Some(ClockEvent::Jumped(by_ms)) => tracing::warn!(
            seconds = by_ms / 1_000,
            "the system clock jumped; expiry and age limits ignore the jump for ten minutes, or until `clock accept`"
        ),
        Some(ClockEvent::Reverted) => tracing::warn!("the system clock is back at the expected time"),
        Some(ClockEvent::Accepted(by_ms)) => {
            tracing::warn!(seconds = by_ms / 1_000, "the service now uses the new system time");
        }
    }
    ClockReading { wall_ms, instant }
}

/// Makes subsequent calls to [`now`] ignore jumps of the system clock.
pub(crate) fn enable_jump_guard() {
    let ClockReading { wall_ms, instant } = now();
    GUARD.get_or_init(|| Shared {
        guard: Mutex::new(Guard::new(wall_ms, instant)),
        started_at: instant,
        offset_ms: AtomicI64::new(wall_ms as i64),
    });
}

/// Returns the jump that is being ignored, if any.
pub(crate) fn pending_jump() -> Option<Jump> {
    now();
    GUARD.get()?.guard().jump
}

/// Accepts the jump that is being ignored, and returns it.
pub(crate) fn accept_jump() -> Option<Jump> {
    let at = now().instant;
    GUARD.get()?.guard().accept(at)
}

/// Returns the number of jumps that were accepted since startup.
pub(crate) fn accepted_jump_count() -> u64 {
    GUARD.get().map_or(0, |shared| shared.guard().accepted_count)
}

fn system_now() -> ClockReading {
    let wall_ms = u64::try_from(since_unix_epoch().as_millis()).unwrap_or(u64::MAX);
    ClockReading { wall_ms, instant: instant() }
}

fn since_unix_epoch() -> Duration {
    #[cfg(test)]
    if let Some(since) = crate::tests::simulation::since_epoch() {
        return since;
    }
    // A time before 1970 means that the host has no working clock. Messages are then dated 1970, and nothing
    // else is affected.
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Returns the Expiry field, in tenths of a second, of a message that expires at this wall clock time.
pub(crate) fn remaining_expiry(expiry_ms: u64) -> i32 {
    let tenths = expiry_ms.saturating_sub(now().wall_ms).div_ceil(100);
    i32::try_from(tenths).unwrap_or(i32::MAX).max(1)
}
