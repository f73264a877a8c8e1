//! The queue manager as a pure state machine: objects, queues, units of work, name resolution, waiting gets.
//!
//! The owner calls one function for each event (a verb of a connection, a lost socket, a time-out, a command) and
//! gets back what must be told to whom, with the journal position that each answer depends on. What must be durable
//! is written into the owner's [`store::Batch`]. Time and the position come in as parameters: the crate reads no
//! clock, opens no file, draws no random number. It knows nothing of sockets, devices or exits.
//!
//! Bodies are not kept: an index entry says where a message lies, and the side of the connection reads it there.
//!
//! # The machine
//!
//! ```text
//! QueueManager::new(settings, &Recovered, now, &mut Batch) -> Result<Self, StartError>
//!   .apply(now, conn, call, verb, &mut batch, &mut out)       .closed(now, conn, &mut batch, &mut out)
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
//! # Where things are
//!
//! | module | what |
//! |---|---|
//! | `verb`, `settings` | what crosses the seam |
//! | `attributes`, `object`, `defaults` | definitions: the table of attributes, their record, the default objects |
//! | `resolve`, `route` | name resolution, and its explanation |
//! | `queue`, `index`, `waiting` | a local queue: its messages in order, who waits for which |
//! | `open`, `put`, `context`, `get`, `offer`, `inquire`, `set`, `unit` | the verbs |
//! | `order`, `segment`, `report`, `headers` | groups and segments at a put, reports |
//! | `own` | messages that the queue manager itself puts |
//! | `hand_out`, `browse`, `marks`, `read_first` | what a get leaves behind: units, locks, marks; records read before |
//! | `sweep` | expiry |
//! | `trigger` | trigger messages: under which conditions, and why not |
//! | `special` | what few messages have beside their entry: reports wanted, groups, properties |
//! | `clearing` | CLEAR, and the messages of deleted queues, in steps |
//! | `held`, `moved` | messages off their queues; where compaction puts a message |
//! | `channels` | message channels: states, batches, what is in doubt |
//! | `local` | the gateway's own way to a queue: locks and puts in a unit of the owner |
//! | `events` | what administrators ask to hear of |
//! | `asked`, `figures`, `ages`, `statistics`, `traffic`, `status` | what is counted and shown of queues and connections |
//! | `command_server` | whether commands in messages are done, and which come next |
//! | `authority` | who may connect, open and command what |
//! | `define`, `run`, `display` | DEFINE, ALTER, DELETE, DISPLAY, typed and as MQSC |
//! | `running`, `initiator` | listeners, services, channel initiators: what the owner is to start and stop |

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
mod settings;
mod start;
mod trigger;

#[cfg(test)]
mod tests;

pub use admin::display::DisplayCursor;
pub use admin::running::{RunRequest, RunState};
pub use authority::{Accounts, Arrival, Login, NoAccounts, Refused, RefusedCall, Rights};
pub use channels::{
    AutoDefinition, CallOutcome, CallRefusal, CalledChannel, ChannelBatch, ChannelBound, ChannelEnding,
    ChannelLetter, ChannelMessage, ChannelProgress, ChannelRequest, ChannelRun, ChannelState, ChannelSummary,
    ConfirmedBatch, Disposal, DoubtReport, ExitNames, NowhereToGo, PartnerCall, PingPlan, Standing,
    StartedBy, Traffic, UndeliveredCounts,
};
pub use clock::put_date_time;
pub use error::{RecordError, StartError};
pub use local::{ChannelView, Holder, Locked, PutContext, PutOutcome, Putter, QueueView, UnitPut};
pub use manager::QueueManager;
pub use message::report::{ReportKind, ReportMessage, Undelivered, report_message};
pub use monitoring::events::{Event, Qualifier};
pub use mqi::mismatch::Mismatch;
pub use mqi::verb::{
    CallId, ConnId, Connect, Connected, Context, Effect, Entrance, GetRequest, Got, IdCheck, Inquired,
    NotGot, Now, OpenRequest, Opened, Part, Properties, Put1Request, PutDone, PutRequest, QueueDefaults,
    ReadFirst, Reply, SetRequest, Verb,
};
pub use object::defaults::DEVICES;
pub use object::route::{RouteExplanation, RouteOutcome};
pub use settings::{Limits, Settings};
pub use trigger::initiator::NotTriggered;
pub use trigger::{
    Condition, ConditionFound, TriggerCause, TriggerEvent, TriggerExplanation, TriggerOutcome, TriggerRecord,
};
