//! Decides what shows that an HTTP device has failed on a message (http.md#failed-deliveries).

use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use mq_wire::Reason;
use mqe::frame::{ErrorCode, MessageHead};
use mqe::{DeviceName, Uid};

use super::problem::Problem;
use super::proxies::{self, fit_headers};
use super::proxy_check::Trial;
use super::range::BodyRequest;
use super::redeliveries::{HEADER_TRIALS, History};
use super::routes::Device;
use super::session::unavailable;
use crate::core::{RefusedAction, SessionCommand};
use crate::device::core_connection::Refusal;
use crate::device::{BLOCKING_DELIVERIES, DeviceServer};

/// The kind of evidence by which a delivery counts as failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Evidence {
    /// The device's report.
    Report,
    /// A response that was read to its end and is not settled.
    Connection,
    /// A report, or a poll which shows that the device has kept the body.
    KeptBody,
}

/// How much of a message a response has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    Whole,
    /// The remaining range of a resumed download.
    Rest,
    /// The end of a body that the device already has.
    Repeat,
    /// A range that leaves the device without the end, or a refusal.
    Partial,
}

/// A redelivery whose response has the end of the message.
#[derive(Debug, Clone)]
pub(super) struct SentRedelivery {
    pub(super) device: DeviceName,
    pub(super) uid: Uid,
    length: u32,
    tag: String,
    can_count: bool,
    trial: Option<Trial>,
}

impl SentRedelivery {
    /// Records that the peer has read the response, and returns whether that counts unless the message is settled.
    pub(super) fn on_read(&self, server: &DeviceServer) -> bool {
        if self.trial.as_ref().is_some_and(|trial| !trial.shows_client()) {
            return false;
        }
        let has_hidden_proxy = server.traffic.redeliveries.update(&self.device, self.uid, |history| {
            history.was_read = true;
            history.proxy_check.has_found_proxy()
        });
        self.can_count && !server.distrusts_connection(has_hidden_proxy == Some(true))
    }

    /// Returns whether the next poll shows that the device lacks a part after all.
    pub(super) fn is_resumed_by(&self, request: &BodyRequest) -> bool {
        request.lacks_end(self.length, &self.tag)
    }
}

/// The outcome of [`Attempt::finish`].
pub(super) enum Verdict {
    Send(Response, Option<SentRedelivery>),
    /// The message has become a dead letter, so the one after it is next.
    Rejected,
}

/// One delivery to a device.
pub(super) struct Attempt<'a> {
    device: &'a Device,
    head: MessageHead,
    is_proxied: bool,
    evidence: Evidence,
}

impl<'a> Attempt<'a> {
    pub(super) async fn begin(device: &'a Device, head: MessageHead) -> Result<Self, Problem> {
        let server = &device.sessions.server;
        let name = device.id.name();
        let redeliveries = &server.traffic.redeliveries;
        match head.resent.then(|| redeliveries.update(&name, head.uid, History::add_redelivery)) {
            Some(None) => {
                let core = server.core.connection();
                let failures_left =
                    core.query(move |core| core.failures_left(&name)).await.map_err(|_| unavailable())?;
                redeliveries.begin(name, head.uid, failures_left);
            }
            Some(Some(has_found_proxy)) if server.distrusts_connection(has_found_proxy) => {
                device.notify(SessionCommand::ClearFailures { device: name }).await;
            }
            _ => {}
        }
        Ok(Self {
            device,
            head,
            is_proxied: is_proxied(device, head.uid),
            evidence: evidence(device, head.uid),
        })
    }

    /// Returns whether the bodies that the device keeps must show its failures. The libraries of version 0.1.14 make no reports,
    /// but keep a download until they have handled it. Both refuse content codings, which exempts most other clients.
    pub(super) fn tracks_body(&self, request: &HeaderMap) -> bool {
        let may_be_library =
            request.get(header::ACCEPT_ENCODING).is_some_and(|codings| codings == "identity");
        self.evidence == Evidence::KeptBody
            && may_be_library
            && self.history(|history| history.is_suspect()) == Some(true)
    }

    /// Returns whether a short message should look like a download. An offer without a result is followed by a plain delivery,
    /// because the device may have no space for the body.
    pub(super) fn offers_short_body(&self) -> bool {
        let offer = |history: &mut History| {
            history.has_open_offer = !history.has_open_offer;
            history.has_open_offer
        };
        self.history(offer) == Some(true)
    }

    pub(super) fn on_download_begun(&self) {
        self.history(|history| history.has_open_offer = true);
    }

    /// Counts a failure of a device that has the whole body and polls again, and returns whether it must discard the body.
    /// Otherwise a lost response would look like the next failure.
    pub(super) async fn on_kept_body(&self) -> bool {
        let must_discard = self.history(|history| history.demands_discard()) == Some(true);
        if self.history(|history| std::mem::take(&mut history.has_open_offer)) == Some(true) {
            let failed = SessionCommand::FailedDelivery { device: self.device.id.name(), uid: self.head.uid };
            // A core that has stopped counts nothing. The wait keeps the count ahead of the next poll.
            let _ = self.device.store_report(failed).await;
        }
        must_discard
    }

    /// Fits a response to a proxy, and deals with a message that keeps coming back.
    pub(super) async fn finish(
        &self,
        request: &HeaderMap,
        mut response: Response,
        extent: Extent,
        length: u32,
    ) -> Result<Verdict, Problem> {
        let fits = fit_headers(request, response.headers_mut());
        if extent == Extent::Partial {
            return Ok(Verdict::Send(response, None));
        }

        let was_read = self.history(|history| history.was_read) == Some(true);
        let may_be_refused = !fits && !was_read && extent == Extent::Whole;
        if may_be_refused && self.is_proxied && self.head.deliveries >= BLOCKING_DELIVERIES - HEADER_TRIALS {
            // A proxy stops reading a long body when its link breaks, so only a short one shows whether it takes the headers.
            let header_bytes = proxies::header_bytes(response.headers());
            drop(response);
            if self.history(History::take_header_trial) == Some(false) {
                self.reject_long_headers().await?;
                return Ok(Verdict::Rejected);
            }
            return Ok(self.send(proxies::pad_refusal(trial_refusal(), header_bytes), length, None));
        }

        let is_repeated = extent != Extent::Rest && self.head.deliveries >= BLOCKING_DELIVERIES;
        // A proxy that does not show itself refuses long headers too.
        if is_repeated && (self.is_proxied || may_be_refused) {
            self.device
                .notify(SessionCommand::Blocked { device: self.device.id.name(), uid: self.head.uid })
                .await;
        }

        let may_hide_proxy = !self.device.is_proxied && !self.device.reports_failures;
        let trial = self.history(|history| may_hide_proxy.then(|| history.begin_proxy_trial())?).flatten();
        if let Some(trial) = &trial {
            if !Trial::can_use(&response) {
                response = trial_refusal();
            }
            response = trial.clone().apply(response).await;
        }
        Ok(self.send(response, length, trial))
    }

    /// Adds what the connection must remember of a response, if it matters whether the peer reads it.
    fn send(&self, response: Response, length: u32, trial: Option<Trial>) -> Verdict {
        let can_count = self.evidence == Evidence::Connection && !response.status().is_server_error();
        // Do not count the first delivery, because that would cost a write for every message.
        if !self.head.resent || !can_count && proxies::fits(response.headers()) {
            return Verdict::Send(response, None);
        }
        let tag = response.headers().get(header::ETAG).and_then(|tag| tag.to_str().ok()).unwrap_or_default();
        let sent = SentRedelivery {
            device: self.device.id.name(),
            uid: self.head.uid,
            length,
            tag: tag.trim_matches('"').to_owned(),
            can_count,
            trial,
        };
        Verdict::Send(response, Some(sent))
    }

    fn history<T>(&self, change: impl FnOnce(&mut History) -> T) -> Option<T> {
        self.device.sessions.server.traffic.redeliveries.update(&self.device.id.name(), self.head.uid, change)
    }

    /// Makes a message a dead letter whose headers a proxy evidently refuses, so that it blocks no later one.
    async fn reject_long_headers(&self) -> Result<(), Problem> {
        let uid = self.head.uid;
        let detail = format!(
            "the headers of message {uid} are too long for a proxy's default buffer, so it is now a dead letter; \
             upgrade the device's library, or raise proxy_buffer_size in nginx"
        );
        self.device.record_refusal(RefusedAction::Delivery, detail).await;
        self.device.reject(uid, Reason::PROPERTIES_TOO_BIG).await
    }
}

pub(super) fn evidence(device: &Device, uid: Uid) -> Evidence {
    if device.reports_failures {
        Evidence::Report
    } else if device.sessions.server.distrusts_connection(is_proxied(device, uid)) {
        Evidence::KeptBody
    } else {
        Evidence::Connection
    }
}

fn is_proxied(device: &Device, uid: Uid) -> bool {
    let redeliveries = &device.sessions.server.traffic.redeliveries;
    device.is_proxied
        || redeliveries.update(&device.id.name(), uid, |history| history.proxy_check.has_found_proxy())
            == Some(true)
}

/// Returns the response of a trial for which the message is unsuitable.
fn trial_refusal() -> Response {
    let text = "the gateway is checking whether a proxy keeps the message from the device; poll again";
    Problem::from(Refusal::new(ErrorCode::LATER, 1_000, text)).into_response()
}
