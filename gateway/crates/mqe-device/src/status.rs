//! The status and counters that a device's task publishes.

use std::sync::atomic::{AtomicU64, Ordering};

use super::DeviceError;

/// The status of a device.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Status {
    /// Whether the device can send and receive, which is after the gateway has responded to RESUME.
    pub ready: bool,
    /// The number of times the device became ready.
    pub sessions: u64,
    /// Whether the gateway has acknowledged everything that the device sent.
    pub settled: bool,
    /// The number of puts that have no outcome yet.
    pub open_puts: usize,
    /// The total number of puts in the lifetime of this store.
    pub puts: u64,
    /// The number of GETs that returned nothing, meaning that all waiting messages had been delivered.
    pub empty: u64,
    /// The reason why the device is not ready, if known.
    pub trouble: Option<String>,
    /// The error that stopped the device, if any.
    pub error: Option<DeviceError>,
}

impl Status {
    pub(super) fn has_failed(&self) -> bool {
        self.error.is_some()
    }
}

macro_rules! counts {
    ($($(#[$meta:meta])* $name:ident;)+) => {
        /// Counters of device activity.
        #[derive(Debug, Default)]
        pub struct Counts { $( $(#[$meta])* pub $name: AtomicU64, )+ }

        impl Counts {
            /// Returns each counter's name and value.
            pub fn list(&self) -> Vec<(&'static str, u64)> {
                vec![$( (stringify!($name), self.$name.load(Ordering::Relaxed)), )+]
            }
        }
    };
}

counts! {
    /// Connections that were made.
    connections;
    /// Connections that completed RESUME.
    sessions;
    /// Connections that broke, at either end.
    breaks;
    /// Messages that were stored durably.
    stored;
    /// Stored messages that the gateway had sent before.
    resent;
    /// Messages whose confirm was acknowledged.
    confirmed;
    /// Rejections that were acknowledged.
    refused;
    /// Puts that were stored durably in an outbox.
    put;
    /// Puts that the gateway accepted.
    taken;
    /// Puts that the gateway refused permanently.
    put_refused;
}

/// Counters of the network use of one or more devices.
#[doc(hidden)]
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Traffic {
    /// Connections that were made.
    pub connections: AtomicU64,
    /// Bytes from the gateway, after decryption.
    pub received_bytes: AtomicU64,
    /// The part of those bytes that was payload of downloads.
    pub downloaded_bytes: AtomicU64,
}

/// Adds `by` to a counter.
pub(super) fn increment(counter: &AtomicU64, by: usize) {
    counter.fetch_add(by as u64, Ordering::Relaxed);
}
