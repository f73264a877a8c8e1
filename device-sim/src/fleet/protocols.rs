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
    /// Returns the index of this protocol's listener in [`FleetProtocols::listeners`].
    pub(super) fn listener_index(self) -> usize {
        match self {
            Self::Native => 0,
            Self::Mqtt(_) => 1,
            Self::Http => 2,
        }
    }
}

impl FleetProtocols {
    /// Returns a device's protocol. Device numbers start at 1.
    pub(super) fn protocol_for(&self, device: u32) -> DeviceProtocol {
        let index = device as usize - 1;
        let mqtt = |nth: usize| match self.qos.get(nth % self.qos.len().max(1)) {
            Some(1) => DeviceProtocol::Mqtt(QoS::AtLeastOnce),
            _ => DeviceProtocol::Mqtt(QoS::ExactlyOnce),
        };
        match (self.protocol, index % 3) {
            (Protocol::Native, _) | (Protocol::Mixed, 0) => DeviceProtocol::Native,
            (Protocol::Mqtt, _) => mqtt(index),
            (Protocol::Mixed, 1) => mqtt(index / 3),
            (Protocol::Http | Protocol::Mixed, _) => DeviceProtocol::Http,
        }
    }

    pub(super) fn listeners<'a>(&'a self, native: &'a str) -> [&'a str; 3] {
        [native, &self.mqtt, &self.http]
    }

    /// Returns the average number of sockets per connected device. An HTTP device uses a second one while it
    /// puts.
    pub(super) fn sockets_per_device(&self) -> f64 {
        match self.protocol {
            Protocol::Native | Protocol::Mqtt => 1.0,
            Protocol::Mixed => 4.0 / 3.0,
            Protocol::Http => 2.0,
        }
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
