//! The `[mqtt]` and `[http]` sections, and the routes from MQTT topics to queues.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;

use mq_wire::{QMgrName, QName};
use toml::de::DeValue;

use super::section::section;
use super::setting::read_text;
use super::{Config, Devices, Section, Setting};

section! {
    /// The listener for MQTT devices.
    pub struct Mqtt, "mqtt" {
        /// Listen address. If empty, there is no listener.
        listen: Option<SocketAddr> = None;
        /// Whether the listener uses TLS.
        tls: bool = false;
        /// Certificate of this listener. If empty, the certificate in `[tls]` is used.
        cert_file: Option<PathBuf> = None;
        /// Private key of this listener's own certificate.
        key_file: Option<PathBuf> = None;
        /// CAs that sign the certificates of this listener's clients.
        client_ca_file: Option<PathBuf> = None;
        /// Seconds after which a client that acknowledges none of its messages is disconnected.
        ack_seconds_max: u32 = 60, in 1..=86_400;
    }
}

section! {
    /// The listener for HTTP devices and for MQTT over WebSocket.
    pub struct Http, "http" {
        /// Listen address. If empty, there is no listener.
        listen: Option<SocketAddr> = None;
        /// Whether the listener uses TLS.
        tls: bool = false;
        /// Certificate of this listener. If empty, the certificate in `[tls]` is used.
        cert_file: Option<PathBuf> = None;
        /// Private key of this listener's own certificate.
        key_file: Option<PathBuf> = None;
        /// CAs that sign the certificates of this listener's clients.
        client_ca_file: Option<PathBuf> = None;
        /// Origins of the web pages that may connect.
        origins: Vec<String> = Vec::new();
    }
}

impl Config {
    /// Returns the section name and address of each listener for devices, and whether it uses TLS.
    pub(crate) fn device_listeners(&self) -> impl Iterator<Item = (&'static str, SocketAddr, bool)> + use<> {
        let all = [
            (Devices::NAME, Some(self.devices.listen), self.devices.tls),
            (Mqtt::NAME, self.mqtt.listen, self.mqtt.tls),
            (Http::NAME, self.http.listen, self.http.tls),
        ];
        all.into_iter().filter_map(|(section, address, tls)| Some((section, address?, tls)))
    }

    /// Returns `true` if `section` configures a device listener.
    pub(crate) fn is_device_listener(section: &str) -> bool {
        [Devices::NAME, Mqtt::NAME, Http::NAME].contains(&section)
    }
}

/// A queue address as written by a device: `QUEUE` or `QUEUE@QMGR`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueAddress {
    pub(crate) queue: QName,
    pub(crate) q_mgr: QMgrName,
}

/// The error for text that is not a [`QueueAddress`].
#[derive(Debug, thiserror::Error)]
#[error("expected QUEUE or QUEUE@QMGR, each 1 to 48 of the characters A-Z a-z 0-9 . / _ %")]
pub struct InvalidQueueAddress;

impl FromStr for QueueAddress {
    type Err = InvalidQueueAddress;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (queue, q_mgr) = match text.split_once('@') {
            Some((queue, q_mgr)) => (QName::new(queue), QMgrName::new(q_mgr)),
            None => (QName::new(text), Ok(QMgrName::BLANK)),
        };
        let address = queue.ok().zip(q_mgr.ok()).map(|(queue, q_mgr)| Self { queue, q_mgr });
        address.ok_or(InvalidQueueAddress)
    }
}

impl fmt::Display for QueueAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = if self.q_mgr.is_blank() { "" } else { "@" };
        write!(f, "{}{at}{}", self.queue, self.q_mgr)
    }
}

/// A rule that sends publications matching an MQTT topic filter to a queue: `FILTER -> QUEUE`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    filter: String,
    pub(crate) to: QueueAddress,
}

impl Route {
    /// Returns `true` if a device's topic matches the filter, in which `{id}` is replaced by the device's id.
    pub(crate) fn matches(&self, topic: &str, id: &str) -> bool {
        // Wildcards do not match the first level of a system topic.
        if topic.starts_with('$') && self.filter.starts_with(['+', '#']) {
            return false;
        }
        let mut levels = topic.split('/');
        for filter_level in self.filter.split('/') {
            match (filter_level, levels.next()) {
                ("#", _) => return true,
                ("+", Some(_)) => {}
                (_, Some(level)) if level == filter_level.replace("{id}", id) => {}
                _ => return false,
            }
        }
        levels.next().is_none()
    }
}

/// Returns `true` if `filter` is a non-empty MQTT topic filter whose wildcards are in valid positions.
pub(crate) fn is_topic_filter(filter: &str) -> bool {
    let levels = if filter == "#" { "" } else { filter.strip_suffix("/#").unwrap_or(filter) };
    !filter.is_empty() && levels.split('/').all(|level| level == "+" || !level.contains(['+', '#']))
}

/// The reason why text is not a [`Route`].
#[derive(Debug, thiserror::Error)]
pub enum RouteError {
    #[error("expected FILTER -> QUEUE")]
    MissingArrow,
    #[error("expected a topic filter, in which + is a whole level and # the last one")]
    Filter,
    #[error(transparent)]
    Queue(#[from] InvalidQueueAddress),
}

impl FromStr for Route {
    type Err = RouteError;
    fn from_str(text: &str) -> Result<Self, RouteError> {
        let (filter, to) = text.rsplit_once("->").ok_or(RouteError::MissingArrow)?;
        if !is_topic_filter(filter.trim()) {
            return Err(RouteError::Filter);
        }
        Ok(Self { filter: filter.trim().to_owned(), to: to.trim().parse()? })
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} -> {}", self.filter, self.to)
    }
}

impl Setting for Route {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        let text = read_text("a route such as \"sensors/{id}/# -> READINGS\"", value)?;
        text.parse().map_err(|reason| format!("invalid route {text:?}: {reason}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_match_like_mqtt_topic_filters() {
        for (filter, topic, expected) in [
            ("a/+/c", "a/b/c", true),
            ("a/+/c", "a//c", true),
            ("a/+", "a", false),
            ("a/+", "a/b/c", false),
            ("a/#", "a", true),
            ("#", "a/b", true),
            ("#", "$SYS/b", false),
            ("shop/{id}/till", "shop/S-1/till", true),
            ("shop/{id}/till", "shop/S-2/till", false),
        ] {
            let route: Route = format!("{filter} -> Q@QM").parse().unwrap();
            assert_eq!(route.matches(topic, "S-1"), expected, "{filter} {topic}");
        }
        for text in ["a/#/b -> Q", "a+ -> Q", " -> Q", "a", "a -> ", "a -> Q-1", "a -> Q@"] {
            assert!(text.parse::<Route>().is_err(), "{text}");
        }
    }
}
