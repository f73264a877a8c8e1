//! The MQ client listener. Each socket has a task that moves bytes between the socket and the protocol state
//! machine, and MQI calls between the state machine and the core. The core treats each conversation on a
//! socket as a separate connection.
//!
//! | Module | Purpose |
//! |---|---|
//! | `socket` | the task's event loop, admission, and the events of JMS consumers |
//! | `conversation` | per-conversation state |
//! | `convert` | converts protocol requests to queue manager calls, and results to replies |
//! | `deliver` | completes a reply: waits for durability, reads and converts the message |
//! | `exits` | the channel's exits |
//! | `pending` | slow operations that run concurrently with the event loop |

mod conversation;
mod convert;
mod deliver;
mod exits;
mod pending;
mod socket;

use std::time::Duration;

use mq_wire::{Chars, Coding};

use crate::settings::{ByteOrder, QueueManager};

pub(crate) use socket::{MqServer, serve};

/// Builds the configuration for the connections' protocol state machines.
pub(crate) fn server_config(
    config: &QueueManager,
    qmgr_id: Chars<48>,
    handshake_timeout: Duration,
) -> anyhow::Result<mq_channel::ServerConfig> {
    let order = match config.byte_order {
        ByteOrder::Little => mq_wire::ByteOrder::Little,
        ByteOrder::Big => mq_wire::ByteOrder::Big,
    };
    let mut random = [0; 12];
    crate::system::random(&mut random)?;
    Ok(mq_channel::ServerConfig {
        coding: Coding { order, ..Coding::NATIVE },
        // The configuration allows at most 14.
        fap_level_max: u8::try_from(config.fap_level_max).unwrap_or(14),
        random,
        handshake_timeout,
        ..mq_channel::ServerConfig::new(config.name, qmgr_id)
    })
}
