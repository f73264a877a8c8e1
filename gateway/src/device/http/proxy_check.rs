//! Finds an nginx that does not show itself, as with a bare `proxy_pass` from version 1.29.7 on (http.md#proxies).
//!
//! `X-Accel-Redirect` makes nginx drop a response after its head, whereas a client ignores that header. So a trial has the header
//! and delays the body. A client can also leave after the head, so a control without the header follows. It delays the head
//! too, because a peer that leaves before that has not crashed on the message. A client that passes for nginx by chance waits
//! for a later trial as well, which ends the verdict.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::HeaderValue;
use axum::response::Response;
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};

use super::proxies::header_bytes;

/// A named location that does not exist, so nginx responds with 500 and logs the name. A path could lead to another site's page.
const MISSING_LOCATION: HeaderValue = HeaderValue::from_static("@mqe_gateway_needs_x_forwarded_for");
/// Longer than a round trip to nginx, and shorter than a client's timeout.
const DELAY: Duration = Duration::from_millis(200);
/// An aborted poll can invalidate a trial, and a client that leaves after the head invalidates every control.
const TRIALS_MAX: u8 = 5;
/// The number of deliveries through a proxy before it is checked again.
const RECHECK_DELIVERIES: u8 = 8;
/// nginx passes a head of 1,460 bytes on without waiting for the body, so a link that breaks at it would end every control.
const HEADER_BYTES_MAX: usize = 1_100;

/// The check for one message.
#[derive(Debug, Default)]
pub(super) struct ProxyCheck {
    stage: Stage,
    trials: u8,
    latest: Option<Trial>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Stage {
    #[default]
    Redirect,
    Control,
    Direct,
    Found {
        deliveries_left: u8,
    },
}

impl ProxyCheck {
    /// Returns the trial for a delivery, if one is due.
    pub(super) fn begin_trial(&mut self) -> Option<Trial> {
        match &mut self.stage {
            Stage::Redirect | Stage::Control if self.trials < TRIALS_MAX => self.trials += 1,
            Stage::Found { deliveries_left: left @ 0 } => *left = RECHECK_DELIVERIES,
            Stage::Found { deliveries_left } => {
                *deliveries_left -= 1;
                return None;
            }
            _ => return None,
        }
        self.latest = Some(Trial { is_control: self.stage == Stage::Control, sent: Arc::default() });
        self.latest.clone()
    }

    /// Takes the result of the latest trial, because the device polls again. Returns whether it has found a proxy.
    pub(super) fn end_trial(&mut self) -> bool {
        let Some(trial) = self.latest.take() else { return false };
        match (self.stage, trial.sent()) {
            (Stage::Redirect, Sent::Body) => self.stage = Stage::Direct,
            (Stage::Redirect, _) => self.stage = Stage::Control,
            (Stage::Control, Sent::Nothing | Sent::Body) => {
                self.stage = Stage::Found { deliveries_left: RECHECK_DELIVERIES };
                return true;
            }
            // nginx may have been slow once.
            (Stage::Found { .. }, Sent::Body) => *self = Self::default(),
            _ => {}
        }
        false
    }

    pub(super) fn has_found_proxy(&self) -> bool {
        matches!(self.stage, Stage::Found { .. })
    }
}

/// How much of a trial's response the peer has waited for.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Sent {
    #[default]
    Nothing,
    Head,
    Body,
}

/// One response with a delayed body.
#[derive(Debug, Clone)]
pub(super) struct Trial {
    is_control: bool,
    sent: Arc<Mutex<Sent>>,
}

impl Trial {
    pub(super) fn can_use(response: &Response) -> bool {
        !response.body().is_end_stream() && header_bytes(response.headers()) <= HEADER_BYTES_MAX
    }

    /// Returns whether the peer has acted as only a client does.
    pub(super) fn shows_client(&self) -> bool {
        !self.is_control && self.sent() == Sent::Body
    }

    /// Makes a trial of a response. The server drops this future, or the body, when the peer leaves.
    pub(super) async fn apply(self, mut response: Response) -> Response {
        if self.is_control {
            tokio::time::sleep(DELAY).await;
        } else {
            response.headers_mut().insert("x-accel-redirect", MISSING_LOCATION);
        }
        // Without buffering, nginx would pass even a short head on at once.
        response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("yes"));
        self.set_sent(Sent::Head);
        let delay = async move {
            tokio::time::sleep(DELAY).await;
            self.set_sent(Sent::Body);
        };
        response.map(|body| Body::new(DelayedBody { delay: Some(Box::pin(delay)), body }))
    }

    fn sent(&self) -> Sent {
        *self.sent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set_sent(&self, sent: Sent) {
        *self.sent.lock().unwrap_or_else(PoisonError::into_inner) = sent;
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

    /// Returns the number of trials in 200 deliveries, and which of the others were taken for a direct client's. `peer` gets
    /// a trial's number and whether it is a control.
    fn run(peer: impl Fn(u32, bool) -> Sent) -> (u32, Vec<bool>) {
        let mut check = ProxyCheck::default();
        let mut trials = 0;
        let mut are_direct = Vec::new();
        for _ in 0..200 {
            check.end_trial();
            if let Some(trial) = check.begin_trial() {
                trial.set_sent(peer(trials, trial.is_control));
                trials += 1;
            } else {
                are_direct.push(!check.has_found_proxy());
            }
        }
        (trials, are_direct)
    }

    #[test]
    fn nginx_is_found_despite_aborted_polls_and_a_slow_moment() {
        for aborted in 0..TRIALS_MAX.into() {
            let waits = |number, is_control| number == 9 || is_control && number >= aborted;
            let (_, are_direct) =
                run(|number, is_control| if waits(number, is_control) { Sent::Body } else { Sent::Head });
            assert!(!are_direct.contains(&true), "{aborted}");
        }
    }

    #[test]
    fn nginx_is_found_before_a_link_that_breaks_after_each_request() {
        let (_, are_direct) = run(|_, is_control| if is_control { Sent::Nothing } else { Sent::Head });
        assert!(!are_direct.contains(&true));
    }

    #[test]
    fn client_that_waits_for_the_body_has_one_trial() {
        assert_eq!(run(|_, _| Sent::Body), (1, vec![true; 199]));
    }

    #[test]
    fn client_that_crashes_on_the_head_is_no_proxy() {
        assert_eq!(run(|_, _| Sent::Head), (5, vec![true; 195]));
    }

    #[test]
    fn client_that_waits_by_chance_does_not_remain_a_proxy() {
        for pattern in 0..256 {
            let waits = |number: u32| number >= 8 || (pattern >> number) & 1 == 1;
            let (_, are_direct) = run(|number, _| if waits(number) { Sent::Body } else { Sent::Head });
            assert_eq!(are_direct.last(), Some(&true), "{pattern:b}");
        }
    }
}
