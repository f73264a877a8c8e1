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
mod dispatch;
mod effects;
mod event_loop;
mod exit_state;
mod handle;
mod jms;
mod lanes;
mod merge;
mod operator;
mod presence;
mod reload;
pub(crate) mod sharding;
mod storage;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod watch;
mod wiring;

pub(crate) use application::Application;
pub(crate) use channels::{ChannelCommand, ChannelStarterRequest, NextMessages};
pub(crate) use command::{
    BatchLimits, ChannelSettings, Command, DeadLetter, Delivery, DeviceLogin, DeviceOutput, DevicePut,
    DevicePutBody, DevicePutOptions, LockedBody, MessageKey, MqReply, MqResponse, MqscResult, RefusalSource,
    RefusedMessage, StateMutation, Transfer, TransferResult,
};
pub(crate) use command::{Candidate, ExitEffects};
pub(crate) use command_server::{DisplayPage, ReplaceMessages};
pub(crate) use delivery::control::{is_cancel_queue, is_control_queue};
pub(crate) use delivery::copies::copy_for_exits;
pub(crate) use delivery::dead_letter::{application_data, data_for_file, dead_letter, split_xqh};
pub(crate) use delivery::emitted::EmittedPut;
pub(crate) use delivery::explanation::{EXPLANATION_PROPERTY, without_explanation};
pub(crate) use delivery::outbox::{LocalOutcome, NextBatch, NextEntry, OutboxCommand, OutboxShared};
pub(crate) use delivery::redrive::redrive_queue;
pub(crate) use delivery::remote::{RemoteBatch, RemoteState};
pub(crate) use delivery::reports::{FALLBACK_EXPIRY, entry_reporter, reporter, to_mq_even_if_expired};
pub(crate) use delivery::tokens::reply_token;
pub(crate) use delivery::transfer::{
    APPL_NAME, dead_letter_message, dead_letter_message_with_appl_name, needed_capacity,
};
pub(crate) use devices::downloads::{DownloadCommand, DownloadReport, DownloadSource};
pub(crate) use devices::hosted::{SessionCommand, SubscriptionUpdate};
pub(crate) use devices::moving::{MovingMessage, PeerCommand};
pub(crate) use devices::permissions::{DeviceRights, TopicRules, TransferRules};
pub(crate) use devices::recent_logins::LoginOrder;
pub(crate) use devices::{DESTINATION_PROPERTY, SENDER_PROPERTY};
pub(crate) use dispatch::{AdminCommand, DeviceCommand, MqCommand, ObjectCommand, SourceCommand};
pub(crate) use event_loop::Core;
pub(crate) use exit_state::{ExitAttempt, KeyRange, SharedState, StateUse};
pub(crate) use handle::{ConnectionCount, CoreHandle, DisconnectGuard};
pub(crate) use jms::JmsCommand;
pub(crate) use lanes::{Lane, Stopped};
pub(crate) use merge::{MergeProgress, MergeReport, Merger, predict_merge};
pub(crate) use operator::delayed::DelayedPage;
pub(crate) use operator::deliveries::CopyScan;
pub(crate) use operator::exposure::{DEVELOPER_CHANNELS, developer_warning};
pub(crate) use operator::groups::{GroupSummary, MemberRequest, class_overlaps};
pub(crate) use operator::inspect::TraceResult;
pub(crate) use operator::inspect::{InspectCommand, InspectedMessage, MessageOperation, MessageOwner};
pub(crate) use operator::kept::plan::{CommandId, ScriptPlan};
pub(crate) use operator::listing::DeviceListBuilder;
pub(crate) use operator::operate::{OperationError, OperationResult};
pub(crate) use operator::refusals::RefusedAction;
pub(crate) use operator::status::{CoreHealth, STALLED_AFTER};
pub(crate) use operator::submit::{QueueEntry, RetryRoute, Submission, SubmitError, Submitted};
pub(crate) use presence::PresenceSettings;
pub(crate) use reload::Reconfiguration;
pub(crate) use storage::bodies::{
    BodyBudget, MemoryPermit, MessageRecords, has_same_tail, open, read, read_blocking, read_shareable,
    write_body_file,
};
pub(crate) use storage::durable::{DurabilityNotifier, DurabilityWatcher};
pub(crate) use storage::identity::Identity;
pub(crate) use storage::recovery::{StateFactory, StateMachines};
pub(crate) use storage::uptime::Uptime;
pub(crate) use wiring::CoreContext;
pub(crate) use wiring::SharedChain;
