//! The configuration that the caller supplies when it starts the queue manager.

use std::sync::Arc;

use mq_wire::{Chars, QMgrName};

use crate::authority::{Accounts, NoAccounts};
use crate::channels::ExitNames;

/// The startup configuration of a queue manager.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The name of the queue manager.
    pub name: QMgrName,
    /// The QMID, `name_YYYY-MM-DD_HH.MM.SS`. The caller generates it at the first start and stores it.
    pub id: Chars<48>,
    /// The name of the gateway, which is also the name of the transmission queue created for it.
    pub gateway: QMgrName,
    /// Whether to create the developer objects at the first start.
    pub dev_objects: bool,
    /// Whether SERVICE objects start their programs. If not, they can still be defined and displayed.
    pub services: bool,
    /// The key for the 64-bit hashes of MsgId and CorrelId. It must be random at the first start. Later
    /// starts use the stored key instead, because the hashes are stored too.
    pub hash_key: [u64; 2],
    /// Whether a reconnecting channel partner replaces its own earlier instance that still appears to be
    /// running.
    pub adopts_channels: bool,
    /// The exits that channel definitions can refer to.
    pub exits: ExitNames,
    /// The command level to announce (9xx).
    pub command_level: i32,
    /// The users and their groups.
    pub accounts: Arc<dyn Accounts>,
    /// The address of the gateway's built-in listener, which has no LISTENER object. Used by DISPLAY
    /// LSSTATUS.
    pub listener: Option<std::net::SocketAddr>,
    /// Whether the MQ listener is reachable from other hosts, in which case credentials are required.
    pub exposed: bool,
    /// Whether an exposed listener accepts clients without credentials while no user is defined
    /// (`--insecure`).
    pub insecure: bool,
    /// The limits on work per step and on connections.
    pub limits: Limits,
}

impl Settings {
    /// Returns the default settings for a queue manager with this name.
    pub fn new(name: QMgrName, id: Chars<48>, gateway: QMgrName) -> Self {
        Self {
            name,
            id,
            gateway,
            dev_objects: true,
            services: false,
            hash_key: [0; 2],
            adopts_channels: true,
            exits: ExitNames::default(),
            command_level: 930,
            accounts: Arc::new(NoAccounts),
            listener: None,
            exposed: false,
            insecure: false,
            limits: Limits::default(),
        }
    }
}

/// Limits on the work done in one step, and on the number of connections.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The maximum number of messages that one step of the expiry sweep removes.
    pub sweep_messages_max: usize,
    /// The interval between expiry sweeps, in milliseconds.
    pub sweep_interval_ms: u64,
    /// The maximum number of messages that one step of CLEAR or DELETE PURGE deletes.
    pub clear_messages_max: usize,
    /// The maximum number of concurrent connections. Further connections fail with 2025.
    pub connections_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            sweep_messages_max: 1_000,
            sweep_interval_ms: 1_000,
            clear_messages_max: 1_000,
            connections_max: 100_000,
        }
    }
}
