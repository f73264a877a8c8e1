//! For a device that is connected only now and then: MQe's *home server queue*.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{self, Instant};

use crate::{Device, DeviceError, DeviceOptions};

/// What a [`Poller`] does after a poll that did not reach the gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AfterFailure {
    /// It polls again after its interval.
    GoOn,
    /// It polls no more until it is triggered, as MQe does.
    Stop,
}

/// Opens the device at an interval, or when it is triggered. Between two polls nothing runs.
#[derive(Debug)]
pub struct Poller {
    options: DeviceOptions,
    interval: Duration,
    after_failure: AfterFailure,
    due: Option<Instant>,
    trigger: Trigger,
}

/// Makes a [`Poller`] poll now: MQe's `triggerTransmission`. For "the network is up", or a button.
#[derive(Debug, Clone, Default)]
pub struct Trigger(Arc<Notify>);

impl Trigger {
    /// Several calls before the next poll make one poll.
    pub fn fire(&self) {
        self.0.notify_one();
    }
}

impl Poller {
    /// The first poll is due at once; with an interval of zero it polls only when it is triggered.
    pub fn new(options: DeviceOptions, interval: Duration, after_failure: AfterFailure) -> Self {
        let options = DeviceOptions { get_wait: Duration::ZERO, ..options };
        let due = (!interval.is_zero()).then(Instant::now);
        Self { options, interval, after_failure, due, trigger: Trigger::default() }
    }

    /// Its trigger, for any task or thread.
    pub fn trigger(&self) -> Trigger {
        self.trigger.clone()
    }

    /// When it polls next by itself: for how long the hardware may sleep.
    pub fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Waits for the next poll, and gives the device when its first try to connect is decided: [`Status::ready`] says how,
    /// and [`Status::empty`] when all has come. It takes puts either way. Close it before the next poll.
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
        let mut device = Device::open(self.options.clone()).await?;
        device.until(self.options.connect_timeout, |status| status.ready || status.trouble.is_some()).await?;
        if device.status().sessions == 0 && self.after_failure == AfterFailure::Stop {
            self.due = None;
        }
        Ok(device)
    }
}
