//! The commands that the core accepts.

use std::time::Duration;

use mq_wire::Ccsid;
use store::Id;

use crate::core::channels::ChannelCommand;
use crate::core::devices::hosted::SessionCommand;
use crate::core::devices::moving::PeerCommand;
use crate::core::dispatch::{AdminCommand, DeviceCommand, MqCommand, ObjectCommand, SourceCommand};
use crate::core::event_loop::{Core, MAX_MSG_LENGTH};
use crate::core::incidents::IncidentKind;
use crate::core::jms::JmsCommand;
use crate::core::operator::inspect::InspectCommand;
use crate::core::operator::operate::OperationResult;
use crate::core::outboxes::OutboxCommand;
use crate::core::releases::DueMessages;
use crate::core::reports::PendingReportRecord;
use crate::core::storage::offload::LoadResult;
use crate::core::turn::Turn;

/// A command to the core.
#[derive(Debug)]
pub(crate) enum Command {
    Mq(MqCommand),
    Device(DeviceCommand),
    Source(SourceCommand),
    Object(ObjectCommand),
    Admin(AdminCommand),
    /// A JMS extension to the MQI calls.
    Jms(JmsCommand),
    /// A command from a message channel.
    MessageChannel(ChannelCommand),
    /// A command for an MQTT or HTTP device.
    Session(SessionCommand),
    /// A command from a link between gateways.
    Peer(PeerCommand),
    /// A command from an outbox task.
    Outbox {
        command: OutboxCommand,
    },
    /// The result of a job that loads offloaded queues.
    LoadResult(LoadResult),
    /// The held messages that were read because they are due.
    Due(DueMessages),
    /// Reports that a stored message is unreadable.
    Damaged {
        id: Id,
        description: String,
    },
    /// A connection has found something for `status`.
    Incident {
        kind: IncidentKind,
        problem: String,
    },
    /// An operator's query about devices or their messages.
    Inspect(InspectCommand),
    /// Begins shutdown: new connections are refused, and calls with a FAIL_IF_QUIESCING option fail,
    /// including waiting gets.
    Quiesce,
    /// Ends the grace period: all waiting gets fail, as does every later MQ client call except MQDISC.
    Stopping,
    /// The last command. The core submits its batch and exits, and the store is then synced and closed.
    Stop,
}

/// The settings of a server-connection channel.
#[derive(Debug, Clone)]
pub(crate) struct ChannelSettings {
    /// All channel attributes, used for the exits and KAINT.
    pub(crate) attributes: mqsc::Attributes,
    pub(crate) max_msg_length: u32,
    pub(crate) heartbeat_s: u32,
    /// The maximum number of conversations on one socket (SHARECNV).
    pub(crate) conversations: u32,
    /// The maximum number of instances (MAXINST). `instances_per_client_max` is the limit for one address
    /// (MAXINSTC).
    pub(crate) instances_max: u32,
    pub(crate) instances_per_client_max: u32,
    /// The idle timeout (DISCINT), or 0 for none.
    pub(crate) idle_s: u32,
    /// Whether STOP CHANNEL is in effect, so that connections are refused.
    pub(crate) stopped: bool,
    /// The queue manager's CCSID.
    pub(crate) ccsid: Ccsid,
    /// The delay before the response to an incorrect password (FAILDLAY).
    pub(crate) fail_delay: Duration,
}

impl ChannelSettings {
    /// Returns the settings for a connection through the admin listener, which uses no channel definition.
    pub(crate) fn for_admin() -> Self {
        Self {
            attributes: mqsc::Attributes::new(),
            max_msg_length: MAX_MSG_LENGTH,
            heartbeat_s: 300,
            conversations: 0,
            instances_max: u32::MAX,
            instances_per_client_max: u32::MAX,
            idle_s: 0,
            stopped: false,
            ccsid: Ccsid::UTF_8,
            fail_delay: Duration::ZERO,
        }
    }
}

/// A function that reads the core's state and sends the result to its caller.
pub(crate) struct StateQuery(pub(super) Box<dyn FnOnce(&Core) + Send + Sync>);

impl std::fmt::Debug for StateQuery {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Query")
    }
}

/// A function that performs an operator's operation on the core's state.
pub(crate) struct StateMutation(pub(super) Box<StateMutationFn>);

type StateMutationFn = dyn FnOnce(&mut Core, &mut Turn) -> OperationResult + Send + Sync;

impl StateMutation {
    pub(crate) fn new(
        change: impl FnOnce(&mut Core, &mut Turn) -> OperationResult + Send + Sync + 'static,
    ) -> Self {
        Self(Box::new(change))
    }
}

/// A function that changes the core's state and sends the result to its caller.
pub(crate) struct StateUpdate(pub(super) Box<StateUpdateFn>);

type StateUpdateFn = dyn FnOnce(&mut Core, &mut Turn) + Send + Sync;

impl std::fmt::Debug for StateUpdate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Change")
    }
}

impl Command {
    pub(super) fn pending_report(record: impl Into<PendingReportRecord>) -> Self {
        Self::Device(DeviceCommand::PendingReport { pending: Box::new(record.into()) })
    }
}
