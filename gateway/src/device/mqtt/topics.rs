//! Maps a device's topics and filters to MQ queues (mqtt.md#topics).

use std::borrow::Cow;
use std::sync::Arc;

use mq_wire::{QMgrName, QName, field_text};
use mqe::DeviceId;
use mqe::area::Filters;

use super::reason::{self, MqttError};
use crate::core::TopicRules;
use crate::settings::{QueueAddress, TopicStyle, is_topic_filter};

/// The filters that a device can subscribe to, after the prefix `devices/ID/`. Stored sessions depend on the
/// order.
const FILTERS: [&str; 3] = ["in/#", "in/+", "#"];

/// The replacement in topics for the `/` of an MQ name, so that a queue name is always one topic level.
const SLASH: char = '~';

pub(super) struct TopicMapper {
    pub(super) id: DeviceId,
    pub(super) rules: Arc<TopicRules>,
    /// The embedded queue manager.
    q_mgr: QMgrName,
}

impl TopicMapper {
    pub(super) fn new(id: DeviceId, rules: Arc<TopicRules>, q_mgr: QMgrName) -> Self {
        Self { id, rules, q_mgr }
    }

    /// Returns the prefix of the topics on which the device receives messages.
    pub(super) fn inbox(&self) -> String {
        format!("devices/{}/in", self.id)
    }

    /// Returns the topic for delivering a message from one of the device's queues.
    pub(super) fn delivery_topic(&self, queue: QName) -> String {
        if self.is_telemetry() {
            return queue.to_string();
        }
        ["devices/", self.id.as_str(), "/in/", &replaced(&field_text(queue.trimmed()), '/', SLASH)].concat()
    }

    /// Returns the topic on which the device publishes to a queue.
    pub(super) fn put_topic(&self, to: QueueAddress) -> String {
        format!("devices/{}/out/{}", self.id, replaced(&to.to_string(), '/', SLASH))
    }

    /// Returns the queue that a publication on `topic` is put to.
    pub(super) fn destination(&self, topic: &str) -> Result<QueueAddress, MqttError> {
        if let Some(address) = self.strip_device_prefix(topic)?.and_then(|rest| rest.strip_prefix("out/")) {
            return parse(topic, address);
        }
        if let Some(route) = self.rules.routes.iter().find(|route| route.matches(topic, self.id.as_str())) {
            return Ok(route.to);
        }
        if self.is_telemetry() {
            return parse(topic, topic);
        }
        let text = format!("no route matches {}; publish to devices/{}/out/QUEUE", quoted(topic), self.id);
        Err(MqttError::new(reason::TOPIC_NAME_INVALID, text))
    }

    /// Returns the reply-to queue for a response topic. The device's own queues have no queue manager.
    pub(super) fn reply_to(&self, topic: &str) -> Result<QueueAddress, MqttError> {
        if let Some(queue) = self.strip_device_prefix(topic)?.and_then(|rest| rest.strip_prefix("in/")) {
            return parse(topic, queue);
        }
        if self.is_telemetry() && !topic.starts_with("devices/") {
            return parse(topic, topic);
        }
        let to = self.destination(topic).map_err(|_| {
            let text = format!("the response topic {} is not {}/QUEUE", quoted(topic), self.inbox());
            MqttError::new(reason::TOPIC_NAME_INVALID, text)
        })?;
        Ok(if to.q_mgr.is_blank() { QueueAddress { q_mgr: self.q_mgr, ..to } } else { to })
    }

    /// Returns the index of a filter in the session's [`Filters`].
    pub(super) fn filter_index(&self, filter: &str) -> Option<usize> {
        let rest = self.strip_device_prefix(filter).ok()??;
        FILTERS.iter().position(|known| *known == rest)
    }

    /// Adds a subscription, and returns the granted QoS.
    pub(super) fn subscribe(&self, filters: &mut Filters, filter: &str, qos: u8) -> Result<u8, MqttError> {
        if filter.starts_with("$share/") {
            return Err(MqttError::new(
                reason::NO_SHARED_SUBSCRIPTIONS,
                "shared subscriptions are not supported",
            ));
        }
        self.strip_device_prefix(filter)?;
        // Telemetry-style devices receive their messages regardless of their subscriptions.
        if self.is_telemetry() && is_topic_filter(filter) {
            return Ok(qos);
        }
        let Some(index) = self.filter_index(filter) else {
            let text =
                format!("the filter {} is not available; subscribe to {}/#", quoted(filter), self.inbox());
            return Err(MqttError::new(reason::TOPIC_FILTER_INVALID, text));
        };
        let qos_min = self.rules.qos_min;
        if qos < qos_min {
            let text =
                format!("subscribe at QoS {qos_min} or higher, or lower qos_min for the device's class");
            return Err(MqttError::new(reason::IMPLEMENTATION_SPECIFIC, text));
        }
        filters[index] = Some(qos);
        Ok(qos)
    }

    /// Returns the QoS for new messages to the device, or `None` if it is not subscribed.
    pub(super) fn delivery_qos(&self, filters: Filters) -> Option<u8> {
        if self.is_telemetry() { Some(self.rules.qos) } else { filters.into_iter().flatten().max() }
    }

    fn is_telemetry(&self) -> bool {
        self.rules.style == TopicStyle::Telemetry
    }

    /// Returns the part of the topic after `devices/ID/`, or `None` if it has no such prefix. Another
    /// device's id is an error.
    fn strip_device_prefix<'t>(&self, topic: &'t str) -> Result<Option<&'t str>, MqttError> {
        match topic.strip_prefix("devices/").and_then(|rest| rest.split_once('/')) {
            Some((id, _)) if id != self.id.as_str() => {
                let text = format!("{} is not under devices/{}/", quoted(topic), self.id);
                Err(MqttError::new(reason::NOT_AUTHORIZED, text))
            }
            found => Ok(found.map(|(_, rest)| rest)),
        }
    }
}

fn parse(topic: &str, address: &str) -> Result<QueueAddress, MqttError> {
    let invalid = |error| {
        MqttError::new(reason::TOPIC_NAME_INVALID, format!("{} names no queue: {error}", quoted(topic)))
    };
    replaced(address, SLASH, '/').parse().map_err(invalid)
}

/// Replaces a character, and allocates only if it occurs.
fn replaced(text: &str, from: char, to: char) -> Cow<'_, str> {
    if text.contains(from) { text.replace(from, to.encode_utf8(&mut [0; 4])).into() } else { text.into() }
}

/// Quotes and truncates a client's topic for logging.
fn quoted(topic: &str) -> String {
    format!("{:?}", &topic[..topic.floor_char_boundary(120)])
}
