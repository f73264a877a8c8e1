//! The destinations to which a device may put, and may direct replies and reports.
//!
//! These rules apply to every destination. The embedded queue manager also checks its authority records.

use std::sync::Arc;
use std::time::Duration;

use mq_wire::{QMgrName, QName, UserId};
use mqe::DeviceName;
use mqe::area::matches;
use mqe::frame::FRAME_BYTES_MAX;

use crate::settings::{
    Config, DeliveryRule, Destinations, Devices, MESSAGE_BYTES_DEFAULT, Route, TopicStyle,
};

/// The rights of all devices.
#[derive(Debug)]
pub(crate) struct DeviceRights {
    /// The rules of each class, in configuration order.
    classes: Vec<ClassRights>,
    default: ClassRights,
}

/// The rights of the devices in one class.
#[derive(Debug)]
pub(crate) struct ClassRights {
    /// The user that the devices act as in the embedded queue manager.
    pub(crate) user: UserId,
    may_put: Vec<Destinations>,
    may_reply_to: Vec<Destinations>,
    pub(crate) separator: char,
    pub(in crate::core) deliveries_max: u8,
    pub(in crate::core) sender_property: bool,
    pub(crate) transfer: TransferRules,
    pub(crate) topics: Arc<TopicRules>,
}

/// The limits of a class that its connections apply, in every protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TransferRules {
    /// The longest payload of a put.
    pub(crate) put_bytes_max: u32,
    /// The rate of each device, or 0 for that of `[limits]`.
    pub(crate) bytes_per_second_max: u64,
    pub(crate) convert_text: bool,
    pub(crate) compress: bool,
}

impl TransferRules {
    pub(crate) const DEFAULT: Self = Self {
        put_bytes_max: FRAME_BYTES_MAX as u32,
        bytes_per_second_max: 0,
        convert_text: true,
        compress: true,
    };

    fn from_settings(devices: &Devices) -> Self {
        let put_bytes_max = match devices.message_bytes_max {
            // Devices rely on being able to fill a frame.
            MESSAGE_BYTES_DEFAULT => Self::DEFAULT.put_bytes_max,
            bytes => bytes,
        };
        Self {
            put_bytes_max,
            bytes_per_second_max: devices.bytes_per_second_max,
            convert_text: devices.convert_text,
            compress: devices.compress,
        }
    }
}

/// The MQTT settings of a class. A connection keeps the settings that it started with.
#[derive(Debug)]
pub(crate) struct TopicRules {
    pub(crate) style: TopicStyle,
    pub(crate) qos: u8,
    pub(crate) qos_min: u8,
    pub(crate) routes: Vec<Route>,
    pub(crate) deliver: Vec<DeliveryRule>,
    pub(crate) subscribe_wait: Duration,
    pub(crate) resume_wait: Duration,
    pub(crate) repeat_expired: bool,
    pub(crate) mqtt3_window: u32,
    pub(crate) burst: Option<BurstLimit>,
    pub(crate) tls_record_bytes_max: usize,
    pub(crate) topic_properties: bool,
    pub(crate) disconnect_on_refusal: bool,
    /// The length above which a message is sent as a notice, if the class can have such messages.
    pub(crate) notice_above_bytes: Option<usize>,
}

/// The number of messages that an MQTT client is sent at a time, and the pause after them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BurstLimit {
    pub(crate) messages: u32,
    pub(crate) pause: Duration,
}

impl TopicRules {
    pub(crate) fn from_settings(devices: &Devices) -> Arc<Self> {
        Arc::new(Self {
            style: devices.topics,
            qos: devices.qos as u8,
            qos_min: devices.qos_min as u8,
            routes: devices.routes.clone(),
            deliver: devices.deliver.clone(),
            subscribe_wait: Duration::from_millis(devices.subscribe_wait_ms.into()),
            resume_wait: Duration::from_millis(devices.resume_wait_ms.into()),
            repeat_expired: devices.repeat_expired,
            mqtt3_window: devices.mqtt3_window,
            burst: (devices.burst_messages_max > 0).then(|| BurstLimit {
                messages: devices.burst_messages_max,
                pause: Duration::from_millis(devices.burst_pause_ms.into()),
            }),
            tls_record_bytes_max: devices.tls_record_bytes_max as usize,
            topic_properties: devices.topic_properties,
            disconnect_on_refusal: devices.disconnect_on_refusal,
            notice_above_bytes: (devices.notice_above_bytes < devices.message_bytes_max)
                .then_some(devices.notice_above_bytes as usize),
        })
    }
}

/// The kind of queue manager that a destination names.
#[derive(Debug, Clone, Copy)]
pub(crate) enum QueueLocation {
    /// The embedded queue manager, or that of a source. The name may be blank.
    Direct(QMgrName),
    /// The gateway, where a queue name can include a device name.
    Gateway(QMgrName),
    /// A device, or any other queue manager.
    Other(QMgrName),
}

impl DeviceRights {
    pub(crate) fn from_config(config: &Config) -> Self {
        let rules = |devices: &Devices| ClassRights {
            user: devices.user,
            may_put: devices.may_put.clone(),
            may_reply_to: devices.may_reply_to.clone(),
            separator: config.gateway.separator.char(),
            deliveries_max: devices.deliveries_max as u8,
            sender_property: devices.sender_property,
            transfer: TransferRules::from_settings(devices),
            topics: TopicRules::from_settings(devices),
        };
        Self {
            classes: config.classes.iter().map(|class| rules(&class.devices)).collect(),
            default: rules(&config.devices),
        }
    }

    pub(crate) fn for_class(&self, class: Option<usize>) -> &ClassRights {
        class.and_then(|class| self.classes.get(class)).unwrap_or(&self.default)
    }
}

/// A destination that a device may not use.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{destination}: {restriction}")]
pub(crate) struct ForbiddenDestination {
    destination: String,
    restriction: Restriction,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Restriction {
    #[error("devices cannot use SYSTEM queues")]
    SystemQueue,
    #[error("a device cannot address a whole class or group")]
    Class,
    #[error("no pattern in {0} matches")]
    NoPattern(&'static str),
}

impl ClassRights {
    /// Checks that a device may put to this queue.
    pub(crate) fn may_put(&self, queue: &QName, location: QueueLocation) -> Result<(), ForbiddenDestination> {
        self.allows(&self.may_put, "may_put", &queue.to_string(), location)
    }

    /// Returns whether the `may_emit` of an exit's section covers this queue.
    pub(crate) fn may_emit(&self, patterns: &[String], queue: &QName, location: QueueLocation) -> bool {
        // The configuration's check has refused invalid patterns.
        let patterns = Vec::from_iter(patterns.iter().filter_map(|pattern| pattern.parse().ok()));
        self.allows(&patterns, "may_emit", &queue.to_string(), location).is_ok()
    }

    /// Checks that a device may use this reply-to queue. Its own queues are always allowed.
    pub(crate) fn may_reply_to(
        &self,
        device: &DeviceName,
        queue: &QName,
        location: QueueLocation,
    ) -> Result<(), ForbiddenDestination> {
        if queue.is_blank() {
            return Ok(());
        }
        let queue = queue.to_string();
        match (location, self.split(&queue)) {
            (QueueLocation::Gateway(_), Some((_, owner))) if owner.as_bytes() == device.trimmed() => Ok(()),
            _ => self.allows(&self.may_reply_to, "may_reply_to", &queue, location),
        }
    }

    /// Splits an address into queue and device.
    fn split<'a>(&self, address: &'a str) -> Option<(&'a str, &'a str)> {
        let (queue, device) = address.split_once(self.separator)?;
        Some((queue, device.strip_prefix(mqe_exits::EXACT_MARK).unwrap_or(device)))
    }

    fn allows(
        &self,
        patterns: &[Destinations],
        key: &'static str,
        queue: &str,
        location: QueueLocation,
    ) -> Result<(), ForbiddenDestination> {
        let (QueueLocation::Direct(q_mgr) | QueueLocation::Gateway(q_mgr) | QueueLocation::Other(q_mgr)) =
            location;
        let (q_mgr, parts) = (q_mgr.to_string(), self.split(queue));
        let (queue, q_mgr) =
            parts.filter(|_| matches!(location, QueueLocation::Gateway(_))).unwrap_or((queue, &q_mgr));
        let is_match = |pattern: &Destinations| {
            let q_mgr_matches = |q_mgr_pattern: &String| matches(q_mgr_pattern.as_bytes(), q_mgr.as_bytes());
            matches(pattern.queue.as_bytes(), queue.as_bytes())
                && pattern.q_mgr.as_ref().map_or(matches!(location, QueueLocation::Direct(_)), q_mgr_matches)
        };
        let is_class = |name: &str| name.starts_with(['/', '@']);
        let restriction = if queue.starts_with("SYSTEM.") {
            Restriction::SystemQueue
        } else if is_class(q_mgr) || parts.is_some_and(|(_, device)| is_class(device)) {
            // Refuse a put to a device class at any queue manager, because an alias or another gateway would
            // copy the message to its members.
            Restriction::Class
        } else if patterns.iter().any(is_match) {
            return Ok(());
        } else {
            Restriction::NoPattern(key)
        };
        let separator = if q_mgr.is_empty() { "" } else { "@" };
        let destination = format!("{}{separator}{}", queue.escape_debug(), q_mgr.escape_debug());
        Err(ForbiddenDestination { destination, restriction })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_restrict_destinations() {
        let name = |text: &str| QMgrName::new(text).unwrap();
        let (home, gateway, peer) = (
            QueueLocation::Direct(QMgrName::BLANK),
            QueueLocation::Gateway(name("GATE1")),
            QueueLocation::Other(name("DEV2")),
        );
        for (pattern, queue, location, expected) in [
            ("METER.*", "METER.1", home, true),
            ("METER.*", "METER.1", QueueLocation::Direct(name("QM1")), true),
            ("METER.*", "PAYROLL", home, false),
            ("METER.*", "METER.1", peer, false),
            ("METER.*", "METER.1%DEV2", gateway, false),
            ("CHAT@DEV*", "CHAT", peer, true),
            ("CHAT@DEV*", "CHAT%DEV2", gateway, true),
            ("CHAT@DEV*", "CHAT", home, false),
            ("*@*", "ANY", home, true),
            ("*@*", "SYSTEM.ADMIN.COMMAND.QUEUE", QueueLocation::Direct(name("HQ")), false),
            ("*@*", "ORDERS", QueueLocation::Other(name("/pumps")), false),
            ("*@*", "ORDERS%/pumps", QueueLocation::Other(name("GATE2")), false),
        ] {
            let patterns = vec![pattern.parse().unwrap()];
            let rules = ClassRights {
                user: UserId::BLANK,
                may_put: patterns.clone(),
                may_reply_to: patterns,
                separator: '%',
                deliveries_max: 0,
                sender_property: false,
                transfer: TransferRules::DEFAULT,
                topics: TopicRules::from_settings(&Devices::default()),
            };
            let (device, queue) = ("DEV1".parse().unwrap(), QName::new(queue).unwrap());
            assert_eq!(rules.may_put(&queue, location).is_ok(), expected, "{pattern} {queue} {location:?}");
            assert_eq!(
                rules.may_reply_to(&device, &queue, location).is_ok(),
                expected,
                "{pattern} {queue} {location:?}"
            );
            assert_eq!(rules.may_reply_to(&device, &QName::new("OWN%DEV1").unwrap(), gateway), Ok(()));
        }
    }
}
