//! Assigns a protocol to each device of a fleet.

use std::time::Duration;

use mq_client::ConnectOptions;
use rumqttc::v5::mqttbytes::QoS;
use serde_json::{Value, json};

/// The protocol of a fleet's devices.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Protocol {
    /// The gateway's own protocol.
    #[default]
    Native,
    /// MQTT 5.
    Mqtt,
    /// HTTP, with numbered puts.
    Http,
    /// The three in turn.
    Mixed,
}

/// The protocol options for [`Fleet::open_with_protocols`](super::Fleet::open_with_protocols). The default is
/// native.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct FleetProtocols {
    /// The devices' protocol.
    pub protocol: Protocol,
    /// The MQTT listener, `host:port`, or several separated by commas.
    pub mqtt: String,
    /// The HTTP listener, `host:port`, or several separated by commas.
    pub http: String,
    /// The QoS levels, 1 or 2, which the MQTT devices use in turn. If empty, all use 2.
    pub qos: Vec<u8>,
    /// The queue manager's other nodes. Only their channels, hosts and ports are used.
    pub other_mq: Vec<ConnectOptions>,
    /// The maximum time that a connection may be silent while a response is due. If `None`, MQTT and HTTP
    /// devices wait forever.
    pub timeout: Option<Duration>,
}

/// The protocol of one device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DeviceProtocol {
    Native,
    Mqtt(QoS),
    Http,
}

impl DeviceProtocol {
    /// Returns whether a message may be delivered more than once.
    pub(super) fn may_repeat(self) -> bool {
        self == Self::Mqtt(QoS::AtLeastOnce)
    }

    /// Returns the index of this protocol's listener in [`FleetProtocols::listeners`].
    pub(super) fn listener_index(self) -> usize {
        match self {
            Self::Native => 0,
            Self::Mqtt(_) => 1,
            Self::Http => 2,
        }
    }
}

impl Protocol {
    /// Returns the protocol of a kind's device, counted from 0.
    pub(super) fn for_device(self, index: usize, qos: &[u8]) -> DeviceProtocol {
        let mqtt = |nth: usize| match qos.get(nth % qos.len().max(1)) {
            Some(1) => DeviceProtocol::Mqtt(QoS::AtLeastOnce),
            _ => DeviceProtocol::Mqtt(QoS::ExactlyOnce),
        };
        match (self, index % 3) {
            (Self::Native, _) | (Self::Mixed, 0) => DeviceProtocol::Native,
            (Self::Mqtt, _) => mqtt(index),
            (Self::Mixed, 1) => mqtt(index / 3),
            (Self::Http | Self::Mixed, _) => DeviceProtocol::Http,
        }
    }
}

impl FleetProtocols {
    pub(super) fn listeners<'a>(&'a self, native: &'a str) -> [&'a str; 3] {
        [native, &self.mqtt, &self.http]
    }

    /// Adds the protocol options to a description of the run. A native fleet adds nothing, so that state
    /// directories of older releases can still be resumed.
    pub(super) fn describe(&self, mut options: Value) -> Value {
        if self.protocol != Protocol::Native {
            (options["protocol"], options["qos"]) = (json!(self.protocol), json!(self.qos));
        }
        options
    }
}
