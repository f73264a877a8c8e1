//! Sources, which drain transmission queues of the embedded or a remote queue manager through one trait.
//!
//! `listener` is the shared loop, supported by `segments`, `exits` and `undelivered`. `local` and `remote` implement the
//! trait. `headers` and `address` convert a transmission queue message to a device message, and `control` is the interface
//! for administration. `blocking`, `blocked_part`, `set_aside` and `waiting` handle a message that holds up the others.
//! `fallback` suspends an optimisation of a remote source or its outbox that has failed.

mod address;
mod blocked_part;
mod blocking;
mod control;
mod exits;
mod fallback;
mod headers;
mod listener;
mod local;
mod remote;
mod returned;
mod rewrites;
mod segments;
mod set_aside;
mod undelivered;
mod waiting;

use std::time::Duration;

use mq_wire::Reason;

pub(crate) use address::{AddressSettings, address_to_origin, resolve_delivery, resolve_emitted};
pub(crate) use blocking::SetAsideRequest;
pub(crate) use control::{
    DesiredState, SourceControl, SourceKind, Sources, State, stop_or_pause_requested, wait_to_resume,
};
pub(crate) use exits::Exits;
pub(crate) use fallback::{Fallback, Optimisation};
pub(crate) use headers::wrap;
pub(crate) use listener::{ChunkKind, Interruption, Listener, SourceMessage, TransmissionQueue};
pub(crate) use local::LocalQueue;
pub(crate) use remote::RemoteQueue;
pub(crate) use rewrites::Rewrites;
pub(crate) use segments::{Joiner, sweep_segments};
pub(crate) use undelivered::UndeliveredHandler;
pub(crate) use waiting::{BrowseStep, Waiting};

/// The name of the source that drains the re-drive queue.
pub(crate) const REDRIVE_SOURCE: &str = "(re-drive)";

/// The default delay before a retry after a temporary error.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Formats a reason code with its meaning.
fn explain(reason: Reason) -> String {
    format!("{reason}: {}", reason.meaning().unwrap_or("see the reason code"))
}
