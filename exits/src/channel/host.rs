//! The thread that runs the exits of one channel instance, and detection of hung calls. The module for each
//! kind of exit defines when that kind is called.

use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::Duration;

use mq_wire::QMgrName;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Interval, MissedTickBehavior};

use super::exit_set::{Call, ExitSet, Watchdog};
use super::{ChannelContext, ChannelExitError, ExitPoint, NamedExit};
use crate::chain::lock;
use crate::{ExitError, Registry};

/// The maximum number of threads that may hang in the same exit. Without a limit, a retrying channel would
/// add one per attempt, and each can occupy a core.
const HUNG_MAX: usize = 2;
/// The interval at which a waiting caller checks whether the exit has hung.
const HANG_CHECK_INTERVAL: Duration = Duration::from_millis(100);

type Job = Box<dyn for<'a> FnOnce(&'a mut ExitSet) -> Call<'a, ()> + Send>;

/// Starts the exits of channels.
#[derive(Debug)]
pub struct ExitHost {
    registry: Arc<Registry>,
    gateway_names: Arc<[QMgrName]>,
    limit: Duration,
    /// The watchdogs of all exit threads that are still running.
    watchdogs: Mutex<Vec<Weak<Watchdog>>>,
}

impl ExitHost {
    /// Creates a host. Each call of an exit may take up to `limit`.
    pub fn new(registry: Arc<Registry>, gateway_names: Arc<[QMgrName]>, limit: Duration) -> Self {
        Self { registry, gateway_names, limit, watchdogs: Mutex::default() }
    }

    /// Creates and starts the exits of one channel instance, in the given order. Has no cost if there are
    /// none.
    pub async fn start(
        &self,
        channel: ChannelContext,
        named: Vec<NamedExit>,
    ) -> Result<ChannelExits, ChannelExitError> {
        let named: Vec<Arc<NamedExit>> = named.into_iter().map(Arc::new).collect();
        let Some(first) = named.first().cloned() else { return Ok(ChannelExits::default()) };
        let watchdog = self.new_watchdog(&named)?;
        let jobs = spawn(ExitSet::new(channel, Arc::clone(&watchdog)))
            .map_err(|error| ChannelExitError::Failed { exit: first, error: ExitError::Thread(error) })?;
        let mut check_timer = tokio::time::interval(HANG_CHECK_INTERVAL);
        check_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut exits = ChannelExits {
            running: Some(ExitThread { jobs, watchdog, check_timer: check_timer.into() }),
            definitions: named.clone(),
            space: 0,
        };
        let (registry, names) = (Arc::clone(&self.registry), Arc::clone(&self.gateway_names));
        exits.space = exits
            .run(move |exit_set| Box::pin(async move { exit_set.start(named, &registry, &names).await }))
            .await?;
        Ok(exits)
    }

    /// Creates the watchdog for a new thread. Fails if too many threads already hang in one of the `named`
    /// exits.
    fn new_watchdog(&self, named: &[Arc<NamedExit>]) -> Result<Arc<Watchdog>, ChannelExitError> {
        let mut watchdogs = lock(&self.watchdogs);
        watchdogs.retain(|watchdog| watchdog.strong_count() > 0);
        let hung: Vec<_> = watchdogs.iter().filter_map(|watchdog| watchdog.upgrade()?.hung_exit()).collect();
        for exit in named {
            if hung.iter().filter(|(other, _)| other.name == exit.name).count() >= HUNG_MAX {
                let why = format!("{HUNG_MAX} calls have not returned; the exit cannot start until one does");
                return Err(ChannelExitError::Failed {
                    exit: Arc::clone(exit),
                    error: ExitError::failed(why),
                });
            }
        }
        let watchdog = Arc::new(Watchdog::new(self.limit));
        watchdogs.push(Arc::downgrade(&watchdog));
        Ok(watchdog)
    }
}

/// The exits of one channel instance; the default has none. The caller must end the channel after an error.
/// Dropping this value shuts the exits down in the background.
#[derive(Debug, Default)]
pub struct ChannelExits {
    running: Option<ExitThread>,
    definitions: Vec<Arc<NamedExit>>,
    space: u32,
}

#[derive(Debug)]
struct ExitThread {
    /// The job queue. It can be unbounded because a channel waits for each job before it submits the next.
    jobs: mpsc::UnboundedSender<Job>,
    watchdog: Arc<Watchdog>,
    /// One timer shared by all jobs, because setting a new timer would wake another runtime worker each time.
    check_timer: tokio::sync::Mutex<Interval>,
}

impl ChannelExits {
    /// Returns whether there are no exits.
    pub fn is_empty(&self) -> bool {
        self.definitions.is_empty()
    }

    /// Returns whether there is an exit at `point`.
    pub fn has(&self, point: ExitPoint) -> bool {
        self.definitions.iter().any(|exit| exit.point == point)
    }

    /// Returns the bytes that each segment must leave free for the send exits (MQCXP.ExitSpace).
    pub fn space(&self) -> u32 {
        self.space
    }

    /// Records the partner's queue manager name once it is known.
    pub async fn set_partner(&self, partner: QMgrName) -> Result<(), ChannelExitError> {
        self.run(move |exit_set| {
            exit_set.channel.partner = partner;
            Box::pin(async { Ok(()) })
        })
        .await
    }

    /// Shuts down the exits and waits for them, unless one hangs.
    pub async fn term(self) {
        // Ignore the error, because a hung exit was already reported by the call in which it hung.
        let _ = self
            .run(|exit_set| {
                Box::pin(async {
                    exit_set.term().await;
                    Ok(())
                })
            })
            .await;
    }

    /// Runs `work` on the exit thread and waits for the result. Returns the default value if there are no
    /// exits.
    pub(super) async fn run<T: Default + Send + 'static>(
        &self,
        work: impl for<'a> FnOnce(&'a mut ExitSet) -> Call<'a, Result<T, ChannelExitError>> + Send + 'static,
    ) -> Result<T, ChannelExitError> {
        let (Some(ExitThread { jobs, watchdog, check_timer }), Some(first)) =
            (&self.running, self.definitions.first())
        else {
            return Ok(T::default());
        };
        let (reply, mut response) = oneshot::channel();
        // If the thread has terminated, the job and its reply sender are dropped, which is detected below.
        let _ = jobs.send(Box::new(|exit_set| Box::pin(async { drop(reply.send(work(exit_set).await)) })));
        let mut check_timer = check_timer.lock().await;
        loop {
            if let Some((exit, error)) = watchdog.hung_exit() {
                return Err(ChannelExitError::Failed { exit, error });
            }
            tokio::select! {
                biased;
                result = &mut response => {
                    let stopped_error = || ExitError::failed("the exit's thread has stopped");
                    return result.map_err(|_| ChannelExitError::Failed { exit: Arc::clone(first), error: stopped_error() })?;
                }
                _ = check_timer.tick() => {}
            }
        }
    }
}

fn spawn(mut exit_set: ExitSet) -> std::io::Result<mpsc::UnboundedSender<Job>> {
    let (jobs, mut waiting) = mpsc::unbounded_channel::<Job>();
    let serve = async move {
        while let Some(job) = waiting.recv().await {
            job(&mut exit_set).await;
        }
        exit_set.term().await;
    };
    let span = tracing::Span::current();
    thread::Builder::new().name("channel-exits".to_owned()).spawn(move || {
        let _entered = span.enter();
        match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime.block_on(serve),
            Err(error) => tracing::error!(%error, "cannot create a runtime for channel exits"),
        }
    })?;
    Ok(jobs)
}
