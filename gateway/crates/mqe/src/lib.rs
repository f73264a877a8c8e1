//! Device messages, both ends of the device protocol, and the gateway's device message store.
//!
//! | Module | Contents |
//! |---|---|
//! | [`fields`], [`message`] | A device message and its encoding |
//! | [`frame`] | The protocol's frames, as specified in `device-protocol.md` |
//! | [`gateway_end`], [`device_end`] | The two ends of a connection, as state machines |
//! | [`parts`] | Large payloads, split into parts so that a transfer resumes after a disconnect |
//! | [`peer`] | The protocol between gateways when a device moves |
//! | `area` | The device message store: a durable queue per device, delivered exactly once (exactly-once.md#general-rules) |
//! | `outbox` | Messages that wait to be put to a remote queue manager |
//!
//! `area` and `outbox` require the default feature `gateway`. Without it, the crate does not depend on the
//! store.
//!
//! The crate does no I/O, reads no clock and generates no random numbers. Time, connection numbers and store
//! batches are parameters; frames and effects are return values.
//!
//! This crate is internal to mqe-gateway. Its documented items keep working in every 0.1 release, but hidden
//! items may change.

#![cfg_attr(
    not(feature = "gateway"),
    allow(dead_code, reason = "some helpers are used only by the gateway's modules")
)]

#[cfg(feature = "gateway")]
pub mod area;
pub mod convert;
pub mod device_end;
pub mod fields;
pub mod frame;
pub mod gateway_end;
mod ids;
pub mod message;
#[cfg(feature = "gateway")]
pub mod outbox;
pub mod parts;
pub mod peer;
mod released;
#[doc(hidden)]
pub mod result;
#[doc(hidden)]
pub mod slots;
mod wire;

use std::time::Instant;

pub use ids::{
    ConnId, DeviceId, DeviceName, Incarnation, InvalidDeviceId, InvalidDeviceName, RequestId, Sequence,
    SessionId, StoreIdentity, Uid, digest,
};
pub use message::DeviceMessage;
pub use wire::{DecodeError, DecodeErrorKind};

/// The current time, supplied by the caller. Wall-clock time is used for expiry and put dates, and the
/// monotonic clock for everything else.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// The wall-clock time, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
    /// The monotonic time.
    pub instant: Instant,
}

/// Formats a number of messages for an error or a notice.
#[cfg(feature = "gateway")]
fn message_count(number: impl std::fmt::Display) -> String {
    let number = number.to_string();
    format!("{number} {}", if number == "1" { "message" } else { "messages" })
}

#[cfg(test)]
mod tests;
