//! MQ channel protocol state machines without I/O: both ends of MQI channels and of [message
//! channels](message).
//!
//! [`ServerConnection`] is the queue manager's end, and [`ClientConnection`] is the application's. Both take
//! received bytes and the current time as input, and produce events and bytes to send. They use no sockets,
//! tasks or clocks. The caller performs the I/O and replies to calls.
//!
//! ```text
//!  socket -> handle_bytes    ┌────────────┐  poll_event -> caller
//!  timer  -> handle_timeout  │ connection │  reply, call <- caller
//!  timer  <- poll_timeout    └────────────┘  poll_output -> socket
//! ```
//!
//! The server supports two modes of the protocol:
//!
//! - Unshared (shape A): one conversation per socket, in TSH segments, up to FAP 12.
//! - Shared (shape B): several independent conversations per socket, in TSHM segments.
//!
//! Clients retrieve messages with MQGET in both modes. With [`ServerConnection::with_jms`], the shared mode
//! also supports REQUEST_MSGS. The client supports only the unshared mode. This crate does not execute calls.
//! It passes requests to the caller and encodes each reply in the format that the request requires.
//!
//! This crate is internal to mqe-gateway. Its documented items keep working in every 0.1 release, but hidden
//! items may change.

mod characters;
mod client;
mod error;
mod event;
mod link;
pub mod message;
mod negotiate;
mod released;
mod reply;
mod request;
mod security;
mod segments;
mod server;

pub use client::{ClientChannelParams, ClientConfig, ClientConnection, ClientEvent, ReservedIds};
pub use error::{ConnectionError, PeerError, UsageError};
pub use event::{CallDetails, CallId, ChannelRequest, Event, ServerChannelConfig, ServerEvent};
#[doc(hidden)]
pub use released::*;
pub use reply::{AsyncPuts, OpenDefaults, PutObject, Reply};
pub use request::{Connect, Password, Request};
pub use segments::{SegmentLengthError, bypasses_client_exits, whole_segments};
pub use server::{HELD_BYTES_MAX, ServerConfig, ServerConnection, UNANSWERED_BYTES_MAX};
