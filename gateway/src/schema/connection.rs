//! The details with which a client connects as a device.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The shell word that stands for the device's token in a command.
pub(crate) const TOKEN_WORD: &str = "\"$TOKEN\"";

/// How to connect as a device.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ConnectionReport {
    /// The device listeners, the most suitable first.
    pub(crate) endpoints: Vec<DeviceEndpoint>,
    /// The device's id, which is its MQTT client id and user name.
    pub(crate) client_id: String,
    /// MQTT topic filters that together match all of its messages.
    pub(crate) subscribe: Vec<String>,
    /// The MQTT topics on which it can publish. QUEUE stands for a queue's name.
    pub(crate) publish: Vec<String>,
    /// The root CAs of the listeners' certificates, if the gateway has them.
    pub(crate) ca_pem: Option<String>,
    /// The file in which the commands expect `ca_pem`.
    pub(crate) ca_file: String,
    /// `3.1`, `3.1.1` or `5`, if the device has connected over MQTT since the gateway started.
    pub(crate) mqtt_version: Option<String>,
    /// The subscriptions of its MQTT session.
    pub(crate) subscriptions: Vec<Subscription>,
}

/// A listener, as a device reaches it.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct DeviceEndpoint {
    /// `mqtt`, `http` or `native`.
    pub(crate) protocol: String,
    /// Host name or IP address.
    pub(crate) host: String,
    /// TCP port.
    pub(crate) port: u16,
    /// Whether the listener uses TLS.
    pub(crate) tls: bool,
    /// Whether the command reads `ca_file`. Otherwise a TLS client trusts the system's CAs.
    pub(crate) needs_ca_file: bool,
    /// Whether the device must present a certificate, which the command reads from ID.pem and ID.key.
    pub(crate) needs_certificate: bool,
    /// A shell command that receives the device's messages. `"$TOKEN"` stands for its token or password.
    pub(crate) command: String,
}

/// An MQTT subscription.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Subscription {
    /// Topic filter.
    pub(crate) filter: String,
    /// Granted QoS.
    pub(crate) qos: u8,
}
