//! The exits of one channel instance, as owned by their thread: creation, startup, guarded calls and
//! shutdown.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use mq_wire::QMgrName;

use super::message::MessageExit;
use super::security::Exchange;
use super::{
    AutoDefinitionExit, ChannelContext, ChannelExit, EXIT_SPACE_MAX, EndedByExit, ExitPoint, Makes,
    NamedExit, RetryExit, SecurityExit, SegmentExit,
};
use crate::chain::{caught, guarded, locked};
use crate::{ExitError, Registry};

/// The time after the limit at which a blocking call is considered hung. A call that awaits is cancelled at
/// the limit.
const GRACE: Duration = Duration::from_millis(200);

pub(super) type Call<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Tracks which exit a thread is calling, so that waiting callers can detect a hang.
#[derive(Debug)]
pub(super) struct Watch {
    limit: Duration,
    calling: Mutex<Option<(Arc<NamedExit>, &'static str, Instant)>>,
}

impl Watch {
    pub(super) fn new(limit: Duration) -> Self {
        Self { limit, calling: Mutex::default() }
    }

    /// Returns the exit and a timeout error if the current call is overdue.
    pub(super) fn hung(&self) -> Option<(Arc<NamedExit>, ExitError)> {
        let (exit, call, since) = locked(&self.calling).clone()?;
        (since.elapsed() > self.limit + GRACE).then_some((exit, ExitError::Late { call, limit: self.limit }))
    }

    async fn over<T>(
        &self,
        exit: &Arc<NamedExit>,
        call: &'static str,
        code: impl Future<Output = Result<T, ExitError>>,
    ) -> Result<T, EndedByExit> {
        *locked(&self.calling) = Some((Arc::clone(exit), call, Instant::now()));
        let outcome = code.await;
        *locked(&self.calling) = None;
        outcome.map_err(|error| EndedByExit::Failed { exit: Arc::clone(exit), error })
    }
}

/// An exit object for one entry in the channel's definition.
pub(super) struct Seat<E: ?Sized> {
    pub(super) named: Arc<NamedExit>,
    /// Whether the exit returned MQXCC_SUPPRESS_EXIT, after which only `term` is called.
    pub(super) suppressed: bool,
    exit: Box<E>,
    watch: Arc<Watch>,
}

impl<E: ?Sized> Seat<E> {
    pub(super) async fn call<'a, T>(
        &'a mut self,
        call: &'static str,
        code: impl FnOnce(&'a mut E) -> Call<'a, Result<T, ExitError>>,
    ) -> Result<T, EndedByExit> {
        let exit = &mut *self.exit;
        self.watch.over(&self.named, call, guarded(call, self.watch.limit, move || code(exit))).await
    }

    pub(super) fn closes(&self, why: impl Into<String>) -> EndedByExit {
        EndedByExit::Closed { exit: Arc::clone(&self.named), why: why.into() }
    }

    pub(super) fn fails(&self, why: impl std::fmt::Display) -> EndedByExit {
        EndedByExit::Failed { exit: Arc::clone(&self.named), error: ExitError::failed(why) }
    }
}

/// All exits of a channel instance. There is at most one security exit, one retry exit and one
/// auto-definition exit.
pub(super) struct Seats {
    pub(super) channel: ChannelContext,
    pub(super) security: Vec<Seat<dyn SecurityExit>>,
    pub(super) exchange: Exchange,
    pub(super) message: Vec<Seat<MessageExit>>,
    /// Send and receive exits.
    pub(super) segment: Vec<Seat<dyn SegmentExit>>,
    pub(super) retry: Vec<Seat<dyn RetryExit>>,
    pub(super) auto_definition: Vec<Seat<dyn AutoDefinitionExit>>,
    watch: Arc<Watch>,
}

impl Seats {
    pub(super) fn new(channel: ChannelContext, watch: Arc<Watch>) -> Self {
        let (security, exchange, message, segment, retry, auto_definition) = Default::default();
        Self { channel, security, exchange, message, segment, retry, auto_definition, watch }
    }

    /// Creates and initializes every exit. Returns the bytes per segment that the send exits reserve.
    pub(super) async fn start(
        &mut self,
        named: Vec<Arc<NamedExit>>,
        registry: &Registry,
        gateway_names: &Arc<[QMgrName]>,
    ) -> Result<u32, EndedByExit> {
        for named in named {
            let place = (&named, &self.watch, &self.channel);
            if named.point == ExitPoint::Message {
                let number = self.message.len() + 1;
                seat(&mut self.message, place, |_| MessageExit::new(&named, number, registry, gateway_names))
                    .await?;
                continue;
            }
            let found = registry.channel_exit(&named.name, named.point);
            match &found.map_err(|error| EndedByExit::Failed { exit: Arc::clone(&named), error })?.0 {
                Makes::Security(make) => seat(&mut self.security, place, |data| make(data)).await?,
                Makes::Segment(make) => seat(&mut self.segment, place, |data| make(data)).await?,
                Makes::Retry(make) => seat(&mut self.retry, place, |data| make(data)).await?,
                Makes::AutoDefinition(make) => {
                    seat(&mut self.auto_definition, place, |data| make(data)).await?;
                }
            }
        }
        let mut space = 0_u32;
        for seat in &mut self.segment {
            if seat.named.point == ExitPoint::Send {
                space = space.saturating_add(
                    seat.call("space", |exit| Box::pin(async move { Ok(exit.space()) })).await?,
                );
            }
            if space > EXIT_SPACE_MAX {
                return Err(seat.fails(format!(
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

/// Creates and initializes an exit. The exit is added to `seats` even if `init` fails, so that `term` is
/// still called.
async fn seat<E: ChannelExit + ?Sized>(
    seats: &mut Vec<Seat<E>>,
    (named, watch, channel): (&Arc<NamedExit>, &Arc<Watch>, &ChannelContext),
    make: impl FnOnce(&str) -> Result<Box<E>, ExitError>,
) -> Result<(), EndedByExit> {
    let call = "its constructor";
    let exit = watch.over(named, call, async { caught(call, || make(&named.data)).flatten() }).await?;
    let mut seat = Seat { named: Arc::clone(named), suppressed: false, exit, watch: Arc::clone(watch) };
    let started = seat.call("init", |exit| exit.init(channel)).await;
    seats.push(seat);
    started
}

async fn term<E: ChannelExit + ?Sized>(seats: &mut Vec<Seat<E>>) {
    for Seat { named, mut exit, watch, .. } in std::mem::take(seats) {
        // Move the exit into the future, so that the guard also covers its destructor.
        let term = async move {
            exit.term().await;
            Ok(())
        };
        if let Err(error) = watch.over(&named, "term", guarded("term", watch.limit, || Box::pin(term))).await
        {
            tracing::warn!("{error}");
        }
    }
}
