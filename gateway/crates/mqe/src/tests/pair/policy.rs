//! Helpers for tests of limits and operator commands.

use std::time::Duration;

use super::{Decision, Pair, device_name, message, message_number};
use crate::area::{AreaSettings, Class, Counter, NoticeKind, PendingReport, Policy};

impl Pair {
    /// Creates a pair with this policy for all devices.
    pub(in super::super) fn with_policy(policy: Policy) -> Self {
        Self::with(|settings| settings.classes.default = policy)
    }

    /// Creates a pair with a class `c` that contains devices 0 to 9,999.
    pub(in super::super) fn with_class(change: impl FnOnce(&mut Class, &mut AreaSettings)) -> Self {
        Self::with(|settings| {
            let (name, pattern, policy) = ("c".to_owned(), "DEV0*".to_owned(), Policy::default());
            let mut class =
                Class { name, pattern, policy, total_messages_max: u64::MAX, total_bytes_max: u64::MAX };
            change(&mut class, settings);
            settings.classes.named.push(class);
        })
    }

    /// Offers messages with these numbers to device 0, and syncs. Returns how many were refused.
    pub(in super::super) fn enqueue_all(&mut self, numbers: impl Iterator<Item = u32>) -> usize {
        let refused =
            numbers.filter(|number| self.offer(device_name(0), &message(*number, 0)).is_err()).count();
        self.sync_all();
        refused
    }

    /// Restarts device 0, connects it, and applies the given decision to every message that it receives.
    pub(in super::super) fn reconnect(&mut self, decision: Decision) {
        self.crash_device(0);
        self.devices[0].decision = decision;
        self.connect(0);
        self.run_until_idle();
    }

    /// Advances the clock, and runs all the gateway's work that is then due.
    pub(in super::super) fn run_for(&mut self, seconds: u64) {
        self.advance(Duration::from_secs(seconds));
        self.offload();
        for _ in 0..1_000 {
            self.run_until_idle();
            if self.area.poll_timeout().is_none_or(|at| at > self.time) {
                return;
            }
            self.gateway_timeout();
        }
        panic!("a timeout remains due after 1,000 steps");
    }

    /// Returns the numbers of the messages that the gateway holds for a device.
    pub(in super::super) fn queued(&self, device: usize) -> Vec<u32> {
        self.area
            .messages(&device_name(device))
            .unwrap()
            .map(|view| message_number(&self.disk.body(view.id).1))
            .collect()
    }

    pub(in super::super) fn counters<const N: usize>(&self, counters: [Counter; N]) -> [u64; N] {
        counters.map(|counter| self.view().counters.get(counter))
    }

    /// Returns how many reports or dead letters of this kind were created.
    pub(in super::super) fn reports_sent(&self, report: PendingReport) -> usize {
        self.disk.values(b"y").iter().filter(|value| value[..] == *format!("{report:?}").as_bytes()).count()
    }

    pub(in super::super) fn warnings(&mut self) -> Vec<NoticeKind> {
        self.area.take_notices().map(|notice| notice.kind).filter(|kind| kind.is_warning()).collect()
    }
}
