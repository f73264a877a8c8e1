//! Code shared by remote sources and outboxes: the connection, retry backoff and the sync message.

mod backoff;
mod bindings;
mod dead_letters;
mod endpoint;
mod link;
mod puts;
mod repair;
mod settings;
mod sync;
mod unit_limit;

pub(crate) use backoff::Backoff;
pub(crate) use bindings::{bound_open, is_stale_binding};
pub(crate) use dead_letters::{DeadLetterWriter, Refusal, qmgr_now};
pub(crate) use endpoint::{Endpoint, certificate_files};
pub(crate) use link::{Link, LinkError, is_shutdown, supports_properties};
pub(crate) use puts::{AsyncPutError, Put};
pub(crate) use settings::RemoteSettings;
pub(crate) use sync::{SyncDirection, SyncKey, SyncLookup, SyncQueue};
pub(crate) use unit_limit::UnitLimit;
