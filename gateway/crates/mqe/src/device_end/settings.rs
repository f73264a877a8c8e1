//! The settings of the device's end of the protocol.

use std::time::Duration;

use bytes::Bytes;

use crate::DeviceName;
use crate::parts::PART_BYTES;

/// The configuration of a [`Device`](super::Device).
#[derive(Clone)]
pub struct DeviceSettings {
    /// The device's name.
    pub name: DeviceName,
    /// The token with which the device authenticates.
    pub token: Bytes,
    /// A human-readable product description.
    pub product: String,
    /// Whether the device requests messages automatically once it is ready.
    pub receive: bool,
    /// The maximum number of messages requested by one GET.
    pub window_messages: u32,
    /// The maximum total size of the messages requested by one GET.
    pub window_bytes: u32,
    /// How long a GET waits at the gateway. With 0, the device stops polling once the queue is empty, until
    /// [`Device::ask`](super::Device::ask) is called or the gateway sends WAKE.
    pub wait_ms: u32,
    /// The number of stored messages after which a CONFIRM is sent without waiting for the rest of the
    /// window.
    pub confirm_batch: usize,
    /// The timeout for the responses to HELLO and RESUME.
    pub handshake_timeout: Duration,
    /// The size of the parts into which longer payloads are split, so that a transfer resumes after a
    /// disconnect. 0 disables splitting.
    pub part_bytes: u32,
}

/// Omits the token.
impl std::fmt::Debug for DeviceSettings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DeviceSettings")
            .field("name", &self.name)
            .field("product", &self.product)
            .field("receive", &self.receive)
            .finish_non_exhaustive()
    }
}

impl DeviceSettings {
    /// Returns the default settings for a device with this name.
    pub fn new(name: DeviceName) -> Self {
        Self {
            name,
            token: Bytes::new(),
            product: String::new(),
            receive: true,
            window_messages: 64,
            window_bytes: 256 * 1024,
            wait_ms: 30_000,
            confirm_batch: 32,
            handshake_timeout: Duration::from_secs(30),
            part_bytes: PART_BYTES,
        }
    }
}
