//! The members of a sharded gateway, and the changes to them.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The members, as the hub knows them.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct MembersReport {
    /// The hub, and then the other members.
    pub(crate) members: Vec<MemberReport>,
    /// Number of slots that have yet to move until each member has its share.
    pub(crate) slots_to_move: u64,
    /// The slots that are moving now.
    pub(crate) step: Option<StepReport>,
    /// Number of messages for which the hub waits for a member's receipt or part of a summary.
    pub(crate) answers_pending: u64,
}

/// One member.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct MemberReport {
    /// Its name. The hub has that of the gateway.
    pub(crate) name: String,
    /// The host:port of each of its nodes, separated by commas; empty for the hub.
    pub(crate) address: String,
    /// Number of the 1,024 slots that it owns.
    pub(crate) slots: u64,
    /// Whether it gives up all its slots.
    pub(crate) is_draining: bool,
    /// Whether it answered the hub's last call. Otherwise its counts are 0.
    pub(crate) responds: bool,
    /// The version of its program, if it responds and is newer than 0.1.14.
    #[serde(default)]
    pub(crate) version: Option<String>,
    /// Whether a standby of it has version 0.1.14 or an earlier one.
    #[serde(default)]
    pub(crate) has_older_node: bool,
    /// Number of its devices.
    pub(crate) devices: u64,
    /// Messages that it holds for them.
    pub(crate) messages: u64,
    /// Entries in the hub's queue for it.
    pub(crate) queued_at_hub: u64,
    /// Entries in its queue for the hub.
    pub(crate) queued_at_member: u64,
    /// The address of each of its device listeners, by name.
    pub(crate) listeners: BTreeMap<String, SocketAddr>,
    /// A problem that needs an operator's attention.
    pub(crate) problem: Option<String>,
}

/// A move of slots between two members.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub(crate) struct StepReport {
    /// The member that gives them.
    pub(crate) from: String,
    /// The member that takes them.
    pub(crate) to: String,
    /// Number of slots.
    pub(crate) slots: u64,
    /// `closing`, `moving` or `opening`.
    pub(crate) phase: String,
    /// Time the move began, in Unix milliseconds.
    pub(crate) began_ms: u64,
}

/// A change to the members. The slots then move in the background.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "do", rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum MemberChange {
    /// Adds a member, changes its address, or lets one that is draining take slots again.
    Add {
        /// The member's name.
        name: String,
        /// The host:port of each of its nodes, separated by commas. Required for a new member.
        address: Option<String>,
    },
    /// Moves all slots away from a member, and then removes it unless it is the hub.
    Drain {
        /// The member's name.
        name: String,
    },
    /// Continues with the stores that the hub and the members have now, after some were restored or replaced.
    Accept {
        /// The addresses of members that the hub does not know, or that have moved, by name.
        #[serde(default)]
        addresses: BTreeMap<String, String>,
    },
}
