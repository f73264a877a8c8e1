//! The core: a single task that owns the queue manager, the device store and the journal, and applies every
//! command synchronously.
//!
//! ```text
//!  lanes ──round──> apply ──> open batch ──submit──> committer ──> notifier ──> tasks awaiting a position
//!                     └─────> effects ────────────────────────────────────────> connections, in order
//! ```
//!
//! The core submits its batch when the committer is idle or the batch is large, so group commits form
//! naturally. A batch that no response depends on stays open for a few milliseconds. The core never waits for
//! a socket, an exit or a message body.

mod application;
mod channels;
mod command;
mod command_server;
mod delivery;
mod devices;
mod effects;
mod handle;
mod jms;
mod lanes;
mod watch;
mod operator;
mod reload;
mod storage;
#[cfg(test)]
pub(crate) mod tests;
mod event_loop;
mod wiring;

pub(crate) use application::Application;
pub(crate) use channels::{ChannelCommand, NextMessages, ToChannels};
pub(crate) use command::{
    BatchLimits, ChannelTerms, Command, DeadLetter, Delivery, DeviceLogin, DevicePut, DevicePutBody,
    HandOver, HandedOver, LockedBody, MqReply, MqscResult, PutTerms, Refused, RefusedBy, TakenKey, ToDevice,
    ToMq,
};
pub(crate) use command_server::{Exchange, Shown};
pub(crate) use delivery::dead_letter::{dead_letter, split};
pub(crate) use delivery::transfer::{APPL_NAME, dead_letter_by, dead_letter_message};
pub(crate) use delivery::outbox::{EndedHere, NextBatch, NextEntry, OutboxBell, OutboxCommand};
pub(crate) use delivery::reports::EXPIRED;
pub(crate) use delivery::redrive::redrive_queue;
pub(crate) use delivery::remote::{RemoteBatch, RemoteState};
pub(crate) use delivery::tokens::reply_token;
pub(crate) use devices::hosted::HostedCommand;
pub(crate) use devices::moving::PeerCommand;
pub(crate) use devices::rights::{DeviceRights, TopicRules};
pub(crate) use handle::{ConnectionCount, CoreHandle, Farewell};
pub(crate) use jms::JmsCommand;
pub(crate) use lanes::{Lane, Stopped};
pub(crate) use operator::exposure::{DEVELOPER_CHANNELS, developer_warning};
pub(crate) use operator::inspect::{EntryWork, Found, Holder, Inspection};
pub(crate) use operator::listing::Listing;
pub(crate) use operator::status::{CoreHealth, STALLED_AFTER};
pub(crate) use reload::Reconfiguration;
pub(crate) use storage::bodies::{Bodies, Records, Share, has_same_end, read, write_long};
pub(crate) use storage::durable::{Announcer, Durable};
pub(crate) use storage::identity::Identity;
pub(crate) use storage::recovery::{Machinery, Machines};
pub(crate) use storage::uptime::Uptime;
pub(crate) use event_loop::Core;
pub(crate) use wiring::Wiring;
