//! Finds an nginx that does not show itself, as with a bare `proxy_pass` from version 1.29.7 on (http.md#proxies).
//!
//! `X-Accel-Redirect` makes nginx drop a response after its head, whereas a client ignores that header. So a trial has the header
//! and delays the body. A client can also leave after the head, so the control that follows has only the delay.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use axum::body::{Body, HttpBody};
use axum::http::HeaderValue;
use axum::response::Response;
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};

use crate::clock;

/// A named location that does not exist, so nginx responds with 500 and logs the name. A path could lead to another site's page.
const MISSING_LOCATION: HeaderValue = HeaderValue::from_static("@mqe_gateway_needs_x_forwarded_for");
const REDIRECT_DELAY: Duration = Duration::from_secs(1);
/// A control lasts this many times as long as the peer took to leave. A fixed time could be too long for a bad link.
const CONTROL_DELAY_FACTOR: u32 = 4;
const CONTROL_DELAY_MIN: Duration = Duration::from_millis(50);
/// An aborted poll can invalidate a trial, and a client that leaves after the head invalidates every control.
const TRIALS_MAX: u8 = 5;

/// The check for one message.
#[derive(Debug, Default)]
pub(super) struct ProxyCheck {
    stage: Stage,
    trials: u8,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Stage {
    #[default]
    Redirect,
    Control(Duration),
    Direct,
    Found,
}

impl ProxyCheck {
    /// Returns `None` once the check has ended.
    pub(super) fn begin_trial(&mut self, now: Instant) -> Option<Trial> {
        let delay = match self.stage {
            _ if self.trials == TRIALS_MAX => return None,
            Stage::Redirect => REDIRECT_DELAY,
            Stage::Control(delay) => delay,
            Stage::Direct | Stage::Found => return None,
        };
        self.trials += 1;
        Some(Trial { stage: self.stage, began: now, ends: now + delay })
    }

    /// Records that the peer closed its socket during a trial's delay.
    pub(super) fn on_left(&mut self, trial: Trial, now: Instant) {
        if self.stage == Stage::Redirect {
            let delay = now.duration_since(trial.began) * CONTROL_DELAY_FACTOR;
            self.stage = Stage::Control(delay.max(CONTROL_DELAY_MIN));
        }
    }

    /// Records that the peer waited for a trial's body, and returns whether that has found a proxy.
    pub(super) fn on_waited(&mut self, trial: Trial) -> bool {
        if trial.stage != self.stage {
            return false;
        }
        self.stage = if self.stage == Stage::Redirect { Stage::Direct } else { Stage::Found };
        self.has_found_proxy()
    }

    pub(super) fn has_found_proxy(&self) -> bool {
        self.stage == Stage::Found
    }
}

/// One response with a delayed body.
#[derive(Debug, Clone, Copy)]
pub(super) struct Trial {
    stage: Stage,
    began: Instant,
    ends: Instant,
}

impl Trial {
    pub(super) fn is_under_way(self, now: Instant) -> bool {
        now < self.ends
    }

    /// Makes a trial of a response that has a body. `on_waited` runs if the peer is still there after the delay.
    pub(super) fn apply(
        self,
        mut response: Response,
        on_waited: impl Future<Output = ()> + Send + 'static,
    ) -> Response {
        if self.stage == Stage::Redirect {
            response.headers_mut().insert("x-accel-redirect", MISSING_LOCATION);
        }
        // Without buffering, nginx would pass the head on at once, and a link that breaks at it would end every control.
        response.headers_mut().remove("x-accel-buffering");
        let delay = async move {
            clock::sleep_until(Some(self.ends)).await;
            on_waited.await;
        };
        response.map(|body| Body::new(DelayedBody { delay: Some(Box::pin(delay)), body }))
    }
}

struct DelayedBody {
    delay: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    body: Body,
}

impl HttpBody for DelayedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if let Some(delay) = &mut self.delay {
            ready!(delay.as_mut().poll(cx));
            self.delay = None;
        }
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the check against a peer that leaves after the given milliseconds, with and without the redirect.
    fn run(redirect_ms: u64, control_ms: u64) -> (bool, u8) {
        let mut check = ProxyCheck::default();
        let now = clock::instant();
        while let Some(trial) = check.begin_trial(now) {
            let stay_ms = if trial.stage == Stage::Redirect { redirect_ms } else { control_ms };
            let left_at = now + Duration::from_millis(stay_ms);
            if trial.is_under_way(left_at) {
                check.on_left(trial, left_at);
            } else {
                check.on_waited(trial);
            }
        }
        (check.has_found_proxy(), check.trials)
    }

    #[test]
    fn nginx_is_found_also_before_a_link_that_lasts_briefly() {
        assert_eq!(run(1, 60_000), (true, 2));
        assert_eq!(run(1, 100), (true, 2));
    }

    #[test]
    fn client_that_waits_for_the_body_has_one_trial() {
        assert_eq!(run(60_000, 60_000), (false, 1));
    }

    #[test]
    fn client_that_crashes_on_the_head_is_no_proxy() {
        for (redirect_ms, control_ms) in [(1, 30), (300, 900), (990, 1_500)] {
            assert_eq!(run(redirect_ms, control_ms), (false, TRIALS_MAX));
        }
    }

    #[test]
    fn late_end_of_an_earlier_trial_is_ignored() {
        let mut check = ProxyCheck::default();
        let now = clock::instant();
        let abandoned = check.begin_trial(now).unwrap();
        let left = check.begin_trial(now).unwrap();
        check.on_left(left, now);
        assert!(!check.on_waited(abandoned));
        let control = check.begin_trial(now).unwrap();
        assert!(check.on_waited(control));
    }
}
