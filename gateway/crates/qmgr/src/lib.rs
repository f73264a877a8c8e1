//! The queue manager as a pure state machine: objects, queues, units of work, name resolution and waiting
//! gets.
//!
//! The caller invokes one function per event: an MQI call, a lost socket, a timeout or a command. It gets
//! back the responses to send, each with the journal position that it depends on. Durable changes are written
//! to the caller's [`store::Batch`]. Time and the position are parameters: the crate reads no clock, opens no
//! file and generates no random numbers. It knows nothing about sockets, devices or exits.
//!
//! Message bodies are not kept in memory. An index entry holds the body's location, and the connection's task
//! reads it.
//!
//! # Entry points
//!
//! [`QueueManager::new`] restores the state from the store. The main methods are:
//!
//! | Purpose | Methods |
//! |---|---|
//! | MQI calls | `apply`, `apply_with`, `cancel_get`, `interrupt`, `closed` |
//! | Timers | `poll_timeout`, `handle_timeout` |
//! | Records that the caller has read | `record_read`, `expired_read`, `handle_mismatch` |
//! | Selector scans | `next_scan`, `scanned` |
//! | Store changes | `set_disk_space`, `moved` |
//! | Arrival notifications | `watch`, `unwatch`, `drain` |
//! | Locking messages | `lock_next`, `lock_next_of_drained`, `unlock`, `take_locked` |
//! | The caller's units of work | `put_in_unit`, `exception_report`, `on_commit`, `unit_dropped` |
//! | Commands | `run`, `run_as`, `may_run`, `display`, `clear`, `next_commands` |
//! | Inspection | `queues`, `channel`, `dead_letter_queue`, `explain_route`, `explain_trigger` |
//! | Event messages | `raise_event` |
//! | Shutdown | `quiesce`, `quiesce_connection`, `stopping` |
//!
//! # Modules
//!
//! | Module | Contents |
//! |---|---|
//! | `mqi` | The MQI calls, units of work and waiting gets |
//! | `queue` | A local queue: its index, expiry and clearing |
//! | `message` | Envelopes, headers, context, groups, segments and reports |
//! | `selector` | Parsing and evaluating message selectors |
//! | `object` | Definitions, default objects and name resolution |
//! | `admin` | MQSC and PCF commands, listeners and services |
//! | `authority` | Authentication and permissions |
//! | `channels` | Message channels: states, batches and in-doubt resolution |
//! | `trigger` | Trigger conditions, trigger messages and channel initiators |
//! | `monitoring` | Events and statistics |
//! | `merge` | Messages from another history of the store |
//! | `local` | The gateway's direct access to queues |
//!
//! This crate is internal to mqe-gateway. Its documented items keep working in every 0.1 release, but hidden
//! items may change.

mod admin;
mod authority;
mod channels;
mod clock;
mod drain;
mod error;
mod inspect;
mod local;
mod manager;
mod merge;
mod message;
mod monitoring;
mod mqi;
mod object;
mod queue;
mod released;
mod selector;
mod settings;
mod start;
mod trigger;

#[cfg(test)]
mod tests;

pub use admin::display::DisplayCursor;
pub use admin::running::{RunRequest, RunState};
pub use authority::{
    AccessRefusal, Accounts, ConnectionOrigin, Login, NoAccounts, RefusedCall, Rights, TlsRefusal,
    TlsSession, check_tls, tls_of_channel,
};
pub use channels::{
    AutoDefinition, ChannelBatch, ChannelEndReason, ChannelInstanceId, ChannelMessage, ChannelProgress,
    ChannelRequest, ChannelStartSource, ChannelState, ChannelSummary, ClientSocket, ConfirmedBatch, Disposal,
    DisposalError, ExitNames, InDoubtReport, LetterForms, NegotiatedParameters, PartnerConnectError,
    PartnerConnectOutcome, PartnerConnectRequest, PingTarget, RequestedChannel, ResyncInfo, Traffic,
    UndeliverableMessage, UndeliveredCounts, messages_in_doubt,
};
pub use clock::put_date_time;
pub use error::{RecordError, StartError};
pub use inspect::QueuePosition;
pub use local::{
    ChannelView, LockOwner, LockedMessage, PutContext, PutIdentity, PutOutcome, QueueView, TransactionalPut,
};
pub use manager::QueueManager;
#[doc(hidden)]
pub use merge::{QueueOrigin, StoredQueues};
pub use message::report::{DroppedReport, ReportKind, ReportMessage, UndeliveredAction, report_message};
pub use monitoring::events::{Event, Qualifier};
pub use mqi::mismatch::IdMismatch;
#[doc(hidden)]
pub use mqi::put::check_message;
pub use mqi::scan::{ScannedMessage, SelectorScan};
pub use mqi::verb::{
    CallExtras, CallId, ConnId, Connect, ConnectResponse, ConnectionKind, Context, Effect, GetRequest,
    GetResult, IdCheck, InquireResult, NoMessage, Now, OpenRequest, OpenResponse, Properties, Put1Request,
    PutRequest, PutResponse, QueueDefaults, RecordReadRequest, Reply, SegmentLocation, SetRequest, Verb,
};
pub use object::defaults::DEVICES;
pub use object::route::{RouteExplanation, RouteOutcome};
#[doc(hidden)]
pub use queue::delayed::DelayedFilter;
#[doc(hidden)]
pub use released::*;
pub use selector::{MessageSelector, SelectorError};
pub use settings::{Limits, Settings};
pub use trigger::initiator::TriggerStartError;
pub use trigger::{
    Condition, ConditionStatus, TriggerCause, TriggerEvent, TriggerExplanation, TriggerOutcome, TriggerRecord,
};
