//! The exits of one channel instance, as owned by their thread: creation, startup, guarded calls and
//! shutdown.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use mq_wire::QMgrName;

use super::message::MessageExit;
use super::security::SecurityExchange;
use super::{
    AutoDefinitionExit, ChannelContext, ChannelExit, ChannelExitError, EXIT_SPACE_MAX, ExitPoint,
    FactoryKind, NamedExit, RetryExit, SecurityExit, SegmentExit,
};
use crate::chain::{catch_panic, guarded, guarded_since, lock};
use crate::{ExitError, Registry};

/// The time after the limit at which a blocking call is considered hung. A call that awaits is cancelled at
/// the limit.
const GRACE: Duration = Duration::from_millis(200);

pub(super) type Call<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Tracks which exit a thread is calling, so that waiting callers can detect a hang.
#[derive(Debug)]
pub(super) struct Watchdog {
    limit: Duration,
    current_call: Mutex<Option<(Arc<NamedExit>, &'static str, Instant)>>,
}

impl Watchdog {
    pub(super) fn new(limit: Duration) -> Self {
        Self { limit, current_call: Mutex::default() }
    }

    /// Returns the exit and a timeout error if the current call is overdue.
    pub(super) fn hung_exit(&self) -> Option<(Arc<NamedExit>, ExitError)> {
        let (exit, call, since) = lock(&self.current_call).clone()?;
        (since.elapsed() > self.limit + GRACE).then_some((exit, ExitError::Late { call, limit: self.limit }))
    }

    /// Records the start of a call, and returns the time.
    fn begin(&self, exit: &Arc<NamedExit>, call: &'static str) -> Instant {
        let now = Instant::now();
        *lock(&self.current_call) = Some((Arc::clone(exit), call, now));
        now
    }

    fn finish<T>(&self, exit: &Arc<NamedExit>, outcome: Result<T, ExitError>) -> Result<T, ChannelExitError> {
        *lock(&self.current_call) = None;
        outcome.map_err(|error| ChannelExitError::Failed { exit: Arc::clone(exit), error })
    }
}

/// An exit object for one entry in the channel's definition.
pub(super) struct ExitInstance<E: ?Sized> {
    pub(super) definition: Arc<NamedExit>,
    /// Whether the exit returned MQXCC_SUPPRESS_EXIT, after which only `term` is called.
    pub(super) suppressed: bool,
    pub(super) exit: Box<E>,
    watchdog: Arc<Watchdog>,
}

impl<E: ?Sized> ExitInstance<E> {
    pub(super) async fn call<'a, T>(
        &'a mut self,
        call: &'static str,
        code: impl FnOnce(&'a mut E) -> Call<'a, Result<T, ExitError>>,
    ) -> Result<T, ChannelExitError> {
        let exit = &mut *self.exit;
        let started = self.watchdog.begin(&self.definition, call).into();
        let outcome = guarded_since(started, call, self.watchdog.limit, move || code(exit)).await;
        self.watchdog.finish(&self.definition, outcome)
    }

    pub(super) fn closed_error(&self, why: impl Into<String>) -> ChannelExitError {
        ChannelExitError::Closed { exit: Arc::clone(&self.definition), why: why.into() }
    }

    pub(super) fn failed_error(&self, why: impl std::fmt::Display) -> ChannelExitError {
        ChannelExitError::Failed { exit: Arc::clone(&self.definition), error: ExitError::failed(why) }
    }
}

/// All exits of a channel instance. There is at most one security exit, one retry exit and one
/// auto-definition exit.
pub(super) struct ExitSet {
    pub(super) channel: ChannelContext,
    pub(super) security: Vec<ExitInstance<dyn SecurityExit>>,
    pub(super) exchange: SecurityExchange,
    pub(super) message: Vec<ExitInstance<MessageExit>>,
    /// Send and receive exits.
    pub(super) segment: Vec<ExitInstance<dyn SegmentExit>>,
    pub(super) retry: Vec<ExitInstance<dyn RetryExit>>,
    pub(super) auto_definition: Vec<ExitInstance<dyn AutoDefinitionExit>>,
    watchdog: Arc<Watchdog>,
}

impl ExitSet {
    pub(super) fn new(channel: ChannelContext, watchdog: Arc<Watchdog>) -> Self {
        let (security, exchange, message, segment, retry, auto_definition) = Default::default();
        Self { channel, security, exchange, message, segment, retry, auto_definition, watchdog }
    }

    /// Creates and initializes every exit. Returns the bytes per segment that the send exits reserve.
    pub(super) async fn start(
        &mut self,
        named: Vec<Arc<NamedExit>>,
        registry: &Registry,
        gateway_names: &Arc<[QMgrName]>,
    ) -> Result<u32, ChannelExitError> {
        for named in named {
            let (watchdog, channel) = (&self.watchdog, &self.channel);
            if named.point == ExitPoint::Message {
                let number = self.message.len() + 1;
                start_exit(&mut self.message, &named, watchdog, channel, |_| {
                    MessageExit::new(&named, number, registry, gateway_names)
                })
                .await?;
                continue;
            }
            let found = registry.channel_exit(&named.name, named.point);
            match &found.map_err(|error| ChannelExitError::Failed { exit: Arc::clone(&named), error })?.0 {
                FactoryKind::Security(make) => {
                    start_exit(&mut self.security, &named, watchdog, channel, |data| make(data)).await?;
                }
                FactoryKind::Segment(make) => {
                    start_exit(&mut self.segment, &named, watchdog, channel, |data| make(data)).await?;
                }
                FactoryKind::Retry(make) => {
                    start_exit(&mut self.retry, &named, watchdog, channel, |data| make(data)).await?;
                }
                FactoryKind::AutoDefinition(make) => {
                    start_exit(&mut self.auto_definition, &named, watchdog, channel, |data| make(data))
                        .await?;
                }
            }
        }
        let mut space = 0_u32;
        for instance in &mut self.segment {
            if instance.definition.point == ExitPoint::Send {
                space = space.saturating_add(
                    instance.call("space", |exit| Box::pin(async move { Ok(exit.space()) })).await?,
                );
            }
            if space > EXIT_SPACE_MAX {
                return Err(instance.failed_error(format!(
                    "send exits reserve {space} bytes of each segment, but the limit is {EXIT_SPACE_MAX}"
                )));
            }
        }
        Ok(space)
    }

    /// Shuts down every exit that was created.
    pub(super) async fn term(&mut self) {
        term(&mut self.security).await;
        term(&mut self.message).await;
        term(&mut self.segment).await;
        term(&mut self.retry).await;
        term(&mut self.auto_definition).await;
    }
}

/// Creates and initializes an exit. The exit is added to `instances` even if `init` fails, so that `term` is
/// still called.
async fn start_exit<E: ChannelExit + ?Sized>(
    instances: &mut Vec<ExitInstance<E>>,
    named: &Arc<NamedExit>,
    watchdog: &Arc<Watchdog>,
    channel: &ChannelContext,
    make: impl FnOnce(&str) -> Result<Box<E>, ExitError>,
) -> Result<(), ChannelExitError> {
    let call = "its constructor";
    watchdog.begin(named, call);
    let exit = watchdog.finish(named, catch_panic(call, || make(&named.data)).flatten())?;
    let mut instance = ExitInstance {
        definition: Arc::clone(named),
        suppressed: false,
        exit,
        watchdog: Arc::clone(watchdog),
    };
    let started = instance.call("init", |exit| exit.init(channel)).await;
    instances.push(instance);
    started
}

async fn term<E: ChannelExit + ?Sized>(instances: &mut Vec<ExitInstance<E>>) {
    for ExitInstance { definition, mut exit, watchdog, .. } in std::mem::take(instances) {
        // Move the exit into the future, so that the guard also covers its destructor.
        let term = async move {
            exit.term().await;
            Ok(())
        };
        watchdog.begin(&definition, "term");
        if let Err(error) =
            watchdog.finish(&definition, guarded("term", watchdog.limit, || Box::pin(term)).await)
        {
            tracing::warn!("{error}");
        }
    }
}
