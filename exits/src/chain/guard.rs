//! Guards that turn an exit's panics and timeouts into errors. A timeout only interrupts a call that awaits.
//! The pool handles calls that block or spin forever.

use std::any::Any;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use crate::ExitError;

type Call<'a, T> = Pin<Box<dyn Future<Output = Result<T, ExitError>> + Send + 'a>>;

/// Runs exit code, converting a panic into [`ExitError::Panicked`].
pub(crate) fn catch_panic<T>(call: &'static str, code: impl FnOnce() -> T) -> Result<T, ExitError> {
    // Asserting unwind safety is acceptable because the message is discarded after a panic, and the exit is
    // responsible for its own state.
    catch_unwind(AssertUnwindSafe(code))
        .map_err(|payload| ExitError::Panicked { call, why: panic_message(payload) })
}

/// Awaits an exit call, cancelling it after `limit`. Catches panics while the future is created, polled or
/// dropped.
pub(crate) async fn guarded<'a, T>(
    call: &'static str,
    limit: Duration,
    make: impl FnOnce() -> Call<'a, T>,
) -> Result<T, ExitError> {
    guarded_since(tokio::time::Instant::now(), call, limit, make).await
}

/// Like [`guarded`], for a caller that has just read the clock.
pub(crate) async fn guarded_since<'a, T>(
    started: tokio::time::Instant,
    call: &'static str,
    limit: Duration,
    make: impl FnOnce() -> Call<'a, T>,
) -> Result<T, ExitError> {
    let mut future = Guarded { call, future: Some(catch_panic(call, make)?) };
    // Most calls finish in their first poll, and need no timer.
    if let Poll::Ready(result) = poll_fn(|cx| Poll::Ready(Pin::new(&mut future).poll(cx))).await {
        return result;
    }
    // The timer is boxed, so that the future of a quick call stays small.
    match Box::pin(tokio::time::timeout(limit.saturating_sub(started.elapsed()), future)).await {
        Ok(result) => result,
        Err(_) => Err(ExitError::Late { call, limit }),
    }
}

struct Guarded<'a, T> {
    call: &'static str,
    /// The call's future, or `None` once it has been dropped.
    future: Option<Call<'a, T>>,
}

impl<T> Guarded<'_, T> {
    fn drop_future(&mut self) -> Result<(), ExitError> {
        let future = self.future.take();
        catch_panic(self.call, || drop(future))
    }
}

impl<T> Future for Guarded<'_, T> {
    type Output = Result<T, ExitError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        let Some(future) = this.future.as_mut() else { return Poll::Pending };
        let result = match catch_panic(this.call, || future.as_mut().poll(cx)) {
            Ok(Poll::Pending) => return Poll::Pending,
            Ok(Poll::Ready(result)) => result,
            Err(panicked) => Err(panicked),
        };
        Poll::Ready(this.drop_future().and(result))
    }
}

impl<T> Drop for Guarded<'_, T> {
    fn drop(&mut self) {
        // The call is being cancelled after a timeout, so a panic in its destructor can be ignored.
        let _ = self.drop_future();
    }
}

fn panic_message(payload: Box<dyn Any + Send>) -> String {
    match payload.downcast::<String>() {
        Ok(text) => *text,
        Err(payload) => payload.downcast_ref::<&str>().map_or("no text", |text| text).to_owned(),
    }
}
