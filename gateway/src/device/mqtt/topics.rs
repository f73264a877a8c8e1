//! Maps a device's topics and filters to MQ queues (mqtt.md#topics).

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Instant;

use mq_wire::{QMgrName, QName, field_text};
use mqe::{DeviceId, DeviceMessage};

use super::reason::{self, MqttError};
use super::replies::{ReplyTopics, is_reply_queue, reply_queue};
use super::subscriptions::Subscriptions;
use super::template::{self, TopicError};
use crate::core::TopicRules;
use crate::schema::parse_msg_id;
use crate::settings::{DeliveryRule, QueueAddress, TOPIC_BYTES_MAX, TopicStyle};

/// The replacement in topics for the `/` of an MQ name, so that a queue name is always one topic level.
const SLASH: char = '~';

pub(super) struct TopicMapper {
    pub(super) id: DeviceId,
    pub(super) rules: Arc<TopicRules>,
    pub(super) subscriptions: Subscriptions,
    pub(super) replies: ReplyTopics,
    /// The time until which a telemetry-style client is sent only the messages that it has subscribed to.
    pub(super) subscribing_until: Option<Instant>,
    /// The embedded queue manager.
    q_mgr: QMgrName,
}

impl TopicMapper {
    pub(super) fn new(id: DeviceId, rules: Arc<TopicRules>, q_mgr: QMgrName) -> Self {
        let (subscriptions, replies) = Default::default();
        Self { id, rules, subscriptions, replies, subscribing_until: None, q_mgr }
    }

    /// Returns the prefix of the topics on which the device receives messages.
    pub(super) fn inbox(&self) -> String {
        format!("devices/{}/in", self.id)
    }

    /// Returns the topic on which a message is delivered.
    pub(super) fn delivery_topic(&self, message: &DeviceMessage) -> Result<String, TopicError> {
        if is_reply_queue(&message.queue) {
            return self.replies.topic_of(&message.queue).ok_or(TopicError::ForgottenRequest);
        }
        match self.rule_for(&message.queue) {
            Some(rule) => template::render(rule, &self.id, message),
            None => Ok(self.default_topic(&message.queue)),
        }
    }

    fn rule_for(&self, queue: &QName) -> Option<&DeliveryRule> {
        self.rules.deliver.iter().find(|rule| rule.applies_to(queue))
    }

    fn has_default_topic(&self, queue: &QName) -> bool {
        !is_reply_queue(queue) && self.rule_for(queue).is_none()
    }

    fn default_topic(&self, queue: &QName) -> String {
        if self.is_telemetry() {
            return queue.to_string();
        }
        ["devices/", self.id.as_str(), "/in/", &replaced(&field_text(queue.trimmed()), '/', SLASH)].concat()
    }

    /// Returns the topic on which the device publishes to a queue.
    pub(super) fn put_topic(&self, to: QueueAddress) -> String {
        format!("devices/{}/out/{}", self.id, replaced(&to.to_string(), '/', SLASH))
    }

    /// Returns the MsgId in the topic of a result. A topic without a valid one may match a route instead.
    pub(super) fn result_subject<'t>(&self, topic: &'t str) -> Option<&'t str> {
        let subject = self.strip_device_prefix(topic).ok()??.strip_prefix("result/")?;
        let is_routed = || self.rules.routes.iter().any(|route| route.matches(topic, self.id.as_str()));
        (parse_msg_id(subject).is_ok() || !is_routed()).then_some(subject)
    }

    /// Returns the queue that a publication on `topic` is put to.
    pub(super) fn destination(&self, topic: &str) -> Result<QueueAddress, MqttError> {
        let own = self.strip_device_prefix(topic);
        if let Ok(Some(rest)) = own
            && let Some(address) = rest.strip_prefix("out/")
        {
            return parse(topic, address);
        }
        // A topic under another id needs a route that names the prefix. A catch-all route is not enough.
        let mut routes =
            self.rules.routes.iter().filter(|route| own.is_ok() || route.filter.starts_with("devices/"));
        if let Some(route) = routes.find(|route| route.matches(topic, self.id.as_str())) {
            return Ok(route.to);
        }
        own?;
        if self.is_telemetry() {
            return parse(topic, topic);
        }
        let text = format!("no route matches {}; publish to devices/{}/out/QUEUE", quoted(topic), self.id);
        Err(MqttError::new(reason::TOPIC_NAME_INVALID, text))
    }

    /// Returns the reply-to queue for a response topic. The device's own queues have no queue manager. If the
    /// result is a [`reply_queue`], the caller must remember the topic.
    pub(super) fn reply_to(&self, topic: &str) -> Result<QueueAddress, MqttError> {
        let own = self.strip_device_prefix(topic).ok().flatten();
        let is_bare = self.is_telemetry() && !topic.starts_with("devices/");
        let is_subscribed = self.subscriptions.granted_qos(topic).is_some();
        // A client that listens only on the queue's usual topic gets the reply there.
        let arrives_as_usual = |queue: &QName| {
            let usual = self.default_topic(queue);
            let is_heard = self.is_telemetry() || self.subscriptions.granted_qos(&usual).is_some();
            self.has_default_topic(queue) && (usual == topic || (is_heard && !is_subscribed))
        };
        let at_queue_manager = |to: QueueAddress| {
            if to.q_mgr.is_blank() { QueueAddress { q_mgr: self.q_mgr, ..to } } else { to }
        };
        let named =
            if let Some(queue) = own.and_then(|rest| rest.strip_prefix("in/")).or(is_bare.then_some(topic)) {
                parse(topic, queue).ok().filter(|to| !to.q_mgr.is_blank() || arrives_as_usual(&to.queue))
            } else if own.is_some_and(|rest| rest.starts_with("out/")) {
                Some(at_queue_manager(self.destination(topic)?))
            } else {
                self.destination(topic).ok().filter(|_| !is_subscribed).map(at_queue_manager)
            };
        if named.is_none() && (!(1..=TOPIC_BYTES_MAX).contains(&topic.len()) || topic.contains(['+', '#'])) {
            let text = format!("a response topic has 1 to {TOPIC_BYTES_MAX} bytes and no wildcard");
            return Err(MqttError::new(reason::TOPIC_NAME_INVALID, text));
        }
        Ok(named.unwrap_or_else(|| QueueAddress { queue: reply_queue(topic), q_mgr: QMgrName::BLANK }))
    }

    /// Subscribes to a valid filter, and returns the granted QoS.
    pub(super) fn subscribe(&mut self, filter: &str, qos: u8) -> Result<u8, MqttError> {
        if filter.starts_with("$share/") {
            return Err(MqttError::new(
                reason::NO_SHARED_SUBSCRIPTIONS,
                "shared subscriptions are not supported",
            ));
        }
        let qos_min = self.rules.qos_min;
        if qos < qos_min && !(self.is_telemetry() && self.rules.deliver.is_empty()) {
            let text =
                format!("subscribe at QoS {qos_min} or higher, or lower qos_min for the device's class");
            return Err(MqttError::new(reason::IMPLEMENTATION_SPECIFIC, text));
        }
        self.subscriptions.add(filter, qos).map(|()| qos)
    }

    /// Returns the QoS for a message from `queue`, or `None` if it must wait for a subscription.
    pub(super) fn qos_for(&self, queue: &QName, topic: &str) -> Option<u8> {
        let granted = self.subscriptions.granted_qos(topic);
        if self.is_telemetry() && self.has_default_topic(queue) {
            return granted.map(|qos| self.telemetry_qos(qos)).or(self.unsubscribed_qos());
        }
        granted
    }

    /// Returns the highest QoS for new messages to the device, or `None` if it is sent none.
    pub(super) fn delivery_qos(&self) -> Option<u8> {
        let highest = self.subscriptions.qos_levels().max().max(self.unsubscribed_qos())?;
        let is_capped = self.is_telemetry() && self.has_only_default_topics();
        Some(if is_capped { self.telemetry_qos(highest) } else { highest })
    }

    /// Returns whether each message must be checked, because not all are sent whole and at [`Self::delivery_qos`].
    pub(super) fn is_selective(&self) -> bool {
        let Some(highest) = self.delivery_qos() else { return false };
        let takes_all = if self.is_telemetry() {
            self.subscribing_until.is_none()
                && self.subscriptions.qos_levels().all(|qos| self.telemetry_qos(qos) == highest)
        } else {
            // Only a wildcard matches the level `+`.
            self.subscriptions.granted_qos(&["devices/", self.id.as_str(), "/in/+"].concat()) == Some(highest)
        };
        !(takes_all && self.has_only_default_topics()) || self.rules.notice_above_bytes.is_some()
    }

    /// Returns the QoS for a telemetry-style subscription. It weakens the class's guarantee only if the class
    /// allows losses.
    fn telemetry_qos(&self, granted: u8) -> u8 {
        if self.rules.qos_min == 0 { granted.min(self.rules.qos) } else { self.rules.qos }
    }

    fn has_only_default_topics(&self) -> bool {
        self.rules.deliver.is_empty() && self.replies.is_empty()
    }

    /// Returns the QoS at which messages are sent without a subscription, if they are.
    fn unsubscribed_qos(&self) -> Option<u8> {
        (self.is_telemetry() && self.subscribing_until.is_none()).then_some(self.rules.qos)
    }

    pub(super) fn is_telemetry(&self) -> bool {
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
