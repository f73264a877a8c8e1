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

mod admission;
mod application;
mod bodies;
mod channels;
mod clients;
mod command;
mod command_server;
mod copies;
mod devices;
mod dispatch;
mod effects;
mod event_loop;
mod exit_state;
mod handle;
mod incidents;
mod jms;
mod jobs;
mod lanes;
mod merge;
mod messages;
mod operator;
mod outboxes;
mod placement;
mod presence;
mod queries;
mod recovery;
mod releases;
mod reload;
mod reports;
mod segments;
mod storage;
mod summaries;
#[cfg(test)]
pub(crate) mod tests;
mod turn;
mod undelivered;
mod unit;
pub(crate) mod watch;
mod wiring;

pub(crate) use admission::redrive::{DeviceLookup, redrive_target};
pub(crate) use admission::remote::{RemoteBatch, RemoteState};
pub(crate) use admission::transfer::needed_capacity;
pub(crate) use application::Application;
pub(crate) use bodies::{
    BodyBudget, MemoryPermit, MessageRecords, has_same_tail, open, read, read_blocking, read_shareable,
};
pub(crate) use channels::{ChannelCommand, ChannelStarterRequest};
pub(crate) use clients::{MqReply, MqResponse};
pub(crate) use command::{ChannelSettings, Command, StateMutation};
pub(crate) use command_server::{DisplayPage, ReplaceMessages};
pub(crate) use copies::{apply_copy_changes, copy_for_exits};
pub(crate) use devices::downloads::{DownloadCommand, DownloadReport, DownloadSource};
pub(crate) use devices::hosted::{SessionCommand, SubscriptionUpdate};
pub(crate) use devices::logins::DeviceLogin;
pub(crate) use devices::moving::{MovingMessage, PeerCommand};
pub(crate) use devices::output::{Candidate, DeviceOutput};
pub(crate) use devices::puts::{DESTINATION_PROPERTY, SENDER_PROPERTY};
pub(crate) use devices::recent_logins::LoginOrder;
pub(crate) use devices::refusals::RefusedAction;
pub(crate) use dispatch::{AdminCommand, DeviceCommand, MqCommand, ObjectCommand, SourceCommand};
pub(crate) use event_loop::Core;
pub(crate) use exit_state::{ExitAttempt, KeyRange, MovingKeys, StateUse};
pub(crate) use handle::{ConnectionCount, CoreHandle, DisconnectGuard, write_body_file};
pub(crate) use incidents::IncidentKind;
pub(crate) use jms::JmsCommand;
pub(crate) use jobs::SharedChain;
pub(crate) use lanes::{Lane, Stopped};
pub(crate) use merge::{MergeProgress, MergeReport, Merger, predict_merge};
pub(crate) use messages::{
    BatchLimits, Delivery, DevicePut, DevicePutBody, DevicePutOptions, EmittedPut, ExitEffects, MessageKey,
    MqscResult, RefusedMessage, Transfer, TransferResult,
};
pub(crate) use operator::delayed::{DelayedPage, browse_delayed, cancel_delayed};
pub(crate) use operator::exposure::{DEVELOPER_CHANNELS, developer_warning};
pub(crate) use operator::groups::{GroupSummary, MemberRequest, class_overlaps};
pub(crate) use operator::inspect::{
    InspectCommand, InspectedMessage, MessageOperation, MessageOwner, TraceResult,
};
pub(crate) use operator::listing::DeviceListBuilder;
pub(crate) use operator::operate::OperationResult;
pub(crate) use operator::scheduled::ScheduledBacklog;
pub(crate) use operator::startup::plan::{CommandId, ScriptPlan};
pub(crate) use operator::status::{CoreHealth, STALLED_AFTER};
pub(crate) use operator::submit::{QueueEntry, RetryRoute, Submission, SubmitError, Submitted};
pub(crate) use outboxes::OutboxCommand;
pub(crate) use outboxes::undelivered::{FailedEntry, retry_outbox_entry, set_aside_entry};
pub(crate) use placement::control::{is_cancel_queue, is_control_queue, would_cancel};
pub(crate) use placement::explain::describe_gateway_queue_route;
pub(crate) use placement::letters::LocalOutcome;
pub(crate) use placement::peer_claims::{LeavingOrder, QueuedOrder};
pub(crate) use placement::permissions::{DeviceRights, TopicRules, TransferRules};
pub(crate) use placement::redirect::check_redirect;
pub(crate) use placement::sharding;
pub(crate) use placement::sharding::member::whereabouts_of;
pub(crate) use placement::sources::default_source_alias;
pub(crate) use presence::PresenceSettings;
pub(crate) use recovery::{StateFactory, StateMachines};
pub(crate) use reload::Reconfiguration;
pub(crate) use segments::coverage::{Coverage, SegmentFault, Span};
pub(crate) use segments::reuse::{EarlierUse, Separation};
pub(crate) use segments::{Segment, SegmentUse, SegmentedId};
pub(crate) use storage::durable::{DurabilityNotifier, DurabilityWatcher};
pub(crate) use storage::identity::Identity;
pub(crate) use storage::uptime::Uptime;
pub(crate) use summaries::scan::{CopyScan, scan_copies};
pub(crate) use turn::{LockedBody, NextBatch, NextEntry, NextMessages};
pub(crate) use undelivered::explanation::{
    EVERY_RECORD_SIGNAL, EXPLANATION_PROPERTY, has_only_optional_record,
};
pub(crate) use undelivered::letter::{
    APPL_NAME, DeadLetter, FALLBACK_EXPIRY, application_data, data_for_file, dead_letter,
    dead_letter_message, dead_letter_message_with_appl_name, split_xqh, to_mq_even_if_expired,
};
pub(crate) use undelivered::policy::{
    Bypass, Custody, Fallbacks, RefusalSource, Verdict, refusal_of_expired,
};
pub(crate) use undelivered::seal::{LetterRecord, Seal, without_record};
pub(crate) use undelivered::trail::{rename_gateway, set_trail, trail_of};
pub(crate) use unit::parts::is_later_part;
pub(crate) use unit::readers::OutboxShared;
pub(crate) use unit::redrive_queue::redrive_queue;
pub(crate) use unit::reports::{entry_reporter, report_entry, reporter};
pub(crate) use unit::tokens::reply_token;
pub(crate) use wiring::CoreContext;
