//! Polling for devices that connect only occasionally, like MQe's *home server queue*.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::{self, Instant};

use crate::{Connector, Device, DeviceError, DeviceOptions, DownloadOptions, ForwardProxy};

/// The behaviour of a [`Poller`] after a poll that did not reach the gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PollFailurePolicy {
    /// Poll again after the interval.
    GoOn,
    /// Stop polling until triggered, as MQe does.
    Stop,
}

/// Opens the device at an interval, or when triggered. Nothing runs between polls.
#[derive(Debug)]
pub struct Poller {
    options: DeviceOptions,
    tls: Option<Connector>,
    proxy: Option<ForwardProxy>,
    downloads: DownloadOptions,
    keeps_refused: bool,
    interval: Duration,
    after_failure: PollFailurePolicy,
    due: Option<Instant>,
    trigger: Trigger,
}

/// Makes a [`Poller`] poll immediately, like MQe's `triggerTransmission`: for example when the network comes
/// up.
#[derive(Debug, Clone, Default)]
pub struct Trigger(Arc<Notify>);

impl Trigger {
    /// Requests a poll. Several calls before the next poll result in one poll.
    pub fn fire(&self) {
        self.0.notify_one();
    }
}

impl Poller {
    /// Creates a poller whose first poll is due immediately. With an interval of zero, it polls only when
    /// triggered.
    pub fn new(options: DeviceOptions, interval: Duration, after_failure: PollFailurePolicy) -> Self {
        let options = DeviceOptions { get_wait: Duration::ZERO, ..options };
        let due = (!interval.is_zero()).then(Instant::now);
        let downloads = DownloadOptions::default();
        Self {
            options,
            tls: None,
            proxy: None,
            downloads,
            keeps_refused: false,
            interval,
            after_failure,
            due,
            trigger: Trigger::default(),
        }
    }

    /// Polls over TLS. Each poll resumes the session of the previous one if it can.
    pub fn with_tls(self, tls: Connector) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// Polls through a forward proxy.
    pub fn with_proxy(self, proxy: ForwardProxy) -> Self {
        Self { proxy: Some(proxy), ..self }
    }

    /// Polls with these options for downloads.
    pub fn with_downloads(self, downloads: DownloadOptions) -> Self {
        Self { downloads, ..self }
    }

    /// Like [`DeviceBuilder::keep_refused`](crate::DeviceBuilder::keep_refused).
    pub fn keep_refused(self, keeps_refused: bool) -> Self {
        Self { keeps_refused, ..self }
    }

    /// Sets the token for later polls.
    pub fn set_token(&mut self, token: impl Into<Bytes>) {
        self.options.token = token.into();
    }

    /// Returns a trigger that any task or thread can use.
    pub fn trigger(&self) -> Trigger {
        self.trigger.clone()
    }

    /// Returns when the next scheduled poll is due, so that the hardware can sleep until then.
    pub fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Waits for the next poll, and returns the device once its first connection attempt has succeeded or
    /// failed. [`Status::ready`] tells which, and [`Status::empty`] tells when all messages have arrived. The
    /// device accepts puts either way. Close it before the next poll.
    ///
    /// [`Status::ready`]: crate::Status::ready
    /// [`Status::empty`]: crate::Status::empty
    pub async fn poll(&mut self) -> Result<Device, DeviceError> {
        let triggered = self.trigger.0.notified();
        match self.due {
            Some(due) => time::timeout_at(due, triggered).await.unwrap_or(()),
            None => triggered.await,
        }
        self.due = Instant::now().checked_add(self.interval).filter(|_| !self.interval.is_zero());
        let builder = Device::builder(self.options.clone()).tls(self.tls.clone()).proxy(self.proxy.clone());
        let mut device = builder.downloads(self.downloads).keep_refused(self.keeps_refused).open().await?;
        device.until(self.options.connect_timeout, |status| status.ready || status.trouble.is_some()).await?;
        if device.status().sessions == 0 && self.after_failure == PollFailurePolicy::Stop {
            self.due = None;
        }
        Ok(device)
    }
}
