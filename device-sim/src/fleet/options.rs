//! The options of a fleet run.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use mq_client::ConnectOptions;
use mq_wire::{QMgrName, QName};
use mqe::DeviceName;

use super::faults::Faults;
use super::pattern::Pattern;
use super::payload::MessageDirection;
use super::shared::Progress;
use super::tokens::Tokens;
use crate::device::{self, Counts};

/// The directions in which a run sends messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Direction {
    /// From MQ to devices.
    Down,
    /// From devices to MQ.
    Up,
    /// Both directions, with the same number of messages in each.
    Both,
}

impl Direction {
    /// Returns whether MQ puts messages to devices.
    pub fn is_down(self) -> bool {
        self != Self::Up
    }

    /// Returns whether devices put messages to MQ.
    pub fn is_up(self) -> bool {
        self != Self::Down
    }
}

/// The options of a fleet run.
#[derive(Debug, Clone)]
pub struct FleetOptions {
    /// The address of the device listener as `host:port`, or several separated by commas.
    pub gateway: String,
    /// The options for connecting to the queue manager.
    pub mq: ConnectOptions,
    /// The gateway's name, by which MQ addresses devices.
    pub via: QMgrName,
    /// The number of devices.
    pub devices: u32,
    /// The number of queues per device.
    pub queues: u32,
    /// The number of messages per queue and direction.
    pub messages: u32,
    /// The minimum message size in bytes. The label takes about 90.
    pub size: usize,
    /// The fraction of devices that are online from the start. The others connect after all messages have
    /// been put.
    pub online: f64,
    /// The maximum number of devices connected at a time.
    pub connections: usize,
    /// The timing of puts, in each direction.
    pub arrivals: Pattern,
    /// The timing of device connections.
    pub connect: Pattern,
    /// The devices' login tokens. If empty, devices log in without a token.
    pub tokens: Tokens,
    /// The seed for all random choices.
    pub seed: u64,
    /// The faults to inject.
    pub faults: Faults,
    /// The directions in which messages are sent.
    pub direction: Direction,
    /// The number of MQ connections that put, and also of those that get.
    pub mq_connections: u32,
    /// The maximum number of messages per unit of work.
    pub unit_messages: u32,
    /// Whether the application keeps its unit of work open while it waits for its next put time, so that a
    /// kill interrupts an open unit.
    pub holds_units: bool,
    /// The queue for the state messages of the putting applications.
    pub put_state_queue: QName,
    /// The queue for the state messages of the getting applications.
    pub get_state_queue: QName,
    /// The queue that devices put to.
    pub reply_queue: QName,
    /// The prefix of the numbered device names.
    pub device_prefix: String,
    /// The prefix of the numbered queue names, or the whole name if each device has only one queue.
    pub queue_prefix: String,
    /// The separator between queue and device in an address.
    pub separator: char,
    /// The directory for the devices' stores and the run's journal, so that the run can resume after a kill.
    /// If `None`, the state is kept in memory.
    pub state: Option<PathBuf>,
    /// The time without progress after which the run is abandoned.
    pub give_up: Duration,
    /// Whether to drop, duplicate and swap one message each after the devices receive them. The ledger must
    /// find each fault.
    pub self_test: bool,
    /// Whether MQ puts requests and the devices put replies. If `false`, the two directions are independent.
    pub request_reply: bool,
    /// The number of messages that must be put to the devices before they connect. With 0 they connect
    /// immediately.
    pub devices_after: u64,
    /// The progress counters, which the run updates.
    pub progress: Arc<Progress>,
    /// The device library's counters, shared by all devices.
    pub counts: Arc<Counts>,
}

impl FleetOptions {
    /// Creates the default options: 100 devices, 10 messages from MQ to each, and no faults.
    pub fn new(gateway: impl Into<String>, mq: ConnectOptions, via: QMgrName) -> Self {
        Self {
            gateway: gateway.into(),
            mq,
            via,
            devices: 100,
            queues: 1,
            messages: 10,
            size: 256,
            online: 0.5,
            connections: usize::MAX,
            arrivals: Pattern::Storm,
            connect: Pattern::Storm,
            tokens: Tokens::default(),
            seed: 1,
            faults: Faults::default(),
            direction: Direction::Down,
            mq_connections: 4,
            unit_messages: 50,
            holds_units: false,
            put_state_queue: QName(mq_wire::Chars::truncated("DEV.QUEUE.2")),
            get_state_queue: QName(mq_wire::Chars::truncated("DEV.QUEUE.3")),
            reply_queue: QName(mq_wire::Chars::truncated("DEV.QUEUE.1")),
            device_prefix: "DEV".to_owned(),
            queue_prefix: "FLEET.Q".to_owned(),
            separator: '%',
            state: None,
            give_up: Duration::from_secs(60),
            self_test: false,
            request_reply: false,
            devices_after: 0,
            progress: Arc::default(),
            counts: Arc::default(),
        }
    }

    /// Returns the total number of messages in one direction.
    pub fn expected(&self, way: MessageDirection) -> u64 {
        u64::from(self.devices) * self.messages_per_device(way)
    }

    /// Returns the number of messages per device in one direction.
    fn messages_per_device(&self, way: MessageDirection) -> u64 {
        let is_enabled = match way {
            MessageDirection::Down => self.direction.is_down(),
            MessageDirection::Up => self.direction.is_up(),
        };
        if is_enabled { u64::from(self.queues) * u64::from(self.messages) } else { 0 }
    }

    /// Returns the options that determine the messages and their destinations. A run can be resumed only if
    /// these are unchanged.
    pub(super) fn resume_key(&self) -> serde_json::Value {
        serde_json::json!({
            "via": self.via.to_string(),
            "devices": self.devices,
            "queues": self.queues,
            "messages": self.messages,
            "size": self.size,
            "direction": self.direction,
            "request_reply": self.request_reply,
            "mq_connections": self.mq_connections,
            "unit_messages": self.unit_messages,
            "device_prefix": self.device_prefix,
            "queue_prefix": self.queue_prefix,
            "state_queue": self.put_state_queue.to_string(),
            "get_state_queue": self.get_state_queue.to_string(),
            "reply_queue": self.reply_queue.to_string(),
        })
    }

    /// Returns a device's name. Numbers start at 1.
    pub fn device_name(&self, number: u32) -> Result<DeviceName, mq_wire::NameError> {
        device::device_name(&self.device_prefix.replace(['-', ':'], "_"), number)
    }

    /// Returns the name of a device queue. Numbers start at 1.
    pub fn queue_name(&self, number: u32) -> Result<QName, mq_wire::NameError> {
        // The name has no number if devices have only one queue.
        let number = if self.queues == 1 { String::new() } else { number.to_string() };
        QName::new(&format!("{}{number}", self.queue_prefix))
    }

    /// Validates the options.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.devices > 0 && self.queues > 0,
            "a fleet needs at least one device and one queue"
        );
        anyhow::ensure!(self.connections > 0, "a fleet needs at least one connection");
        anyhow::ensure!(self.mq_connections > 0, "the application needs at least one connection");
        anyhow::ensure!(self.unit_messages > 0, "a unit of work needs at least one message");
        anyhow::ensure!((0.0..=1.0).contains(&self.online), "--online must be a fraction from 0 to 1");
        anyhow::ensure!(
            !self.request_reply || self.direction == Direction::Both,
            "requests and replies need both directions"
        );
        anyhow::ensure!(
            self.devices_after <= self.expected(MessageDirection::Down),
            "--connect-after exceeds the {} for devices",
            user_input::count(self.expected(MessageDirection::Down), "message")
        );
        anyhow::ensure!(
            self.faults.kill == 0 || self.state.is_some(),
            "the fault kill needs --state, because no state would survive it otherwise"
        );
        anyhow::ensure!(
            !self.self_test || self.faults.kill == 0 && self.faults.wipe == 0.0,
            "the self-test cannot be combined with the faults kill and wipe"
        );
        self.device_name(self.devices)?;
        let queue = self.queue_name(self.queues)?;
        let address = format!("{queue}{}{}", self.separator, self.device_name(self.devices)?);
        QName::new(&address)?;
        let can_self_test = self.devices >= 3 && self.messages >= 3 && self.direction.is_down();
        anyhow::ensure!(
            !self.self_test || can_self_test,
            "the self-test needs three devices, three messages each, and messages to devices"
        );
        Ok(())
    }
}
