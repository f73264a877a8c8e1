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
//! # Calls and effects
//!
//! ```text
//! QueueManager::new(settings, &Recovered, now, &mut Batch) -> Result<Self, StartError>
//!   .apply(now, conn, call, verb, &mut batch, &mut out)       .closed(now, conn, &mut batch, &mut out)
//!   .apply_with(now, conn, call, verb, CallExtras, ..)        .cancel_get(conn, call, ..) .interrupt(by, conn, ..)
//!   .next_scan() -> Option<Scan>                              .scanned(now, Scan, &mut batch, &mut out)
//!   .mismatched(now, conn, call, get, found, record, ..)
//!   .poll_timeout() -> Option<Instant>                        .handle_timeout(now, &mut batch, &mut out)
//!   .record_read(now, conn, call, record, ..)                 .expired_read(now, Id, record, &mut batch, &mut out)
//!   .quiesce(&mut out) .quiesce_connection(conn, &mut out)    .stopping(&mut out)
//!   .watch(&QName)   .unwatch(&QName)
//!   .set_room(store::Room)                                    .moved(&store::Moved) -> bool
//!   .lock_next(now, &QName, Holder, messages_max, bytes_max) -> Result<Vec<Locked>, Reason>
//!   .drain(QName, &[mqsc pattern])                            .lock_next_of_drained(now, Holder, messages_max, bytes_max)
//!   .unlock(now, Holder, &[Id], &mut batch, &mut out)         .take_locked(Holder, &[Id], &mut Commit) -> Vec<bool>
//!   .put_in_unit(now, &Putter, UnitPut, &Commit, &mut batch) -> Result<PutOutcome, Reason>
//!   .unit_is_real(now, UnitId, &mut batch, &mut out)          .unit_dropped(UnitId, &mut batch)
//!   .exception_report(now, &Mqmd, &body, Feedback, &mut Commit, &mut batch) -> Result<Undelivered, Reason>
//!   .explain_route(QName, QMgrName) -> RouteExplanation       .explain_trigger(now, QName) -> Result<TriggerExplanation, Reason>
//!   .run_as(user, now, &mqsc command, &mut batch, &mut out)   .may_run(user, &mqsc command)
//!   .dead_letter_queue() .channel(&ChannelName) .queues() .run(now, &mqsc command, &mut batch, &mut out)
//!   .tell(Event)                                          .next_commands(now, Holder, messages_max, bytes_max)
//!   .clear(now, &QName, &mut batch, &mut out)                 .display(now, &mqsc display, Option<DisplayCursor>)
//! ```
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
//! | `local` | The gateway's direct access to queues |

mod admin;
mod authority;
mod channels;
mod clock;
mod drain;
mod error;
mod local;
mod manager;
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
    AutoDefinition, CallOutcome, CallRefusal, CalledChannel, ChannelBatch, ChannelEnding, ChannelMessage,
    ChannelProgress, ChannelRequest, ChannelRun, ChannelState, ChannelSummary, ClientSocket, ConfirmedBatch,
    Disposal, DisposalError, ExitNames, InDoubtReport, NegotiatedParameters, PartnerCall, PingPlan,
    ResyncInfo, StartedBy, Traffic, UndeliverableMessage, UndeliveredCounts,
};
pub use clock::put_date_time;
pub use error::{RecordError, StartError};
pub use local::{ChannelView, LockOwner, LockedMessage, PutContext, PutOutcome, Putter, QueueView, UnitPut};
pub use manager::QueueManager;
pub use message::report::{DroppedReport, ReportKind, ReportMessage, UndeliveredAction, report_message};
pub use monitoring::events::{Event, Qualifier};
pub use mqi::mismatch::Mismatch;
pub use mqi::scan::{Scan, ScannedMessage};
pub use mqi::verb::{
    CallExtras, CallId, ConnId, Connect, Connected, ConnectionKind, Context, Effect, GetRequest, GetResult,
    IdCheck, InquireResult, NoMessage, Now, OpenRequest, Opened, Part, Properties, Put1Request, PutDone,
    PutRequest, QueueDefaults, ReadFirst, Reply, SetRequest, Verb,
};
pub use object::defaults::DEVICES;
pub use object::route::{RouteExplanation, RouteOutcome};
#[doc(hidden)]
pub use released::*;
pub use selector::{MessageSelector, SelectorError};
pub use settings::{Limits, Settings};
pub use trigger::initiator::NotTriggered;
pub use trigger::{
    Condition, ConditionStatus, TriggerCause, TriggerEvent, TriggerExplanation, TriggerOutcome, TriggerRecord,
};
