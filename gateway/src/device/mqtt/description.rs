//! Describes a device's topics and session for an operator.

use mqe::DeviceId;
use mqe::area::MqttSessionView;

use super::subscriptions::Subscriptions;
use crate::core::TopicRules;
use crate::schema::connection::{ConnectionReport, Subscription};
use crate::settings::{DeliveryRule, TopicStyle};

/// Returns the MQTT part of a device's connection details.
pub(crate) fn describe_mqtt(id: DeviceId, rules: &TopicRules, session: MqttSessionView) -> ConnectionReport {
    let (inbox, outbox) = match rules.style {
        TopicStyle::Telemetry => ("#".to_owned(), "QUEUE".to_owned()),
        TopicStyle::Devices => (format!("devices/{id}/in/#"), format!("devices/{id}/out/QUEUE")),
    };
    let inbox = (!rules.deliver.iter().any(DeliveryRule::applies_to_every_queue)).then_some(inbox);
    let mut subscribe =
        Vec::from_iter(rules.deliver.iter().filter_map(|rule| rule.filter_for(id.as_str())).chain(inbox));
    subscribe.sort();
    subscribe.dedup();
    let Subscriptions(stored) = Subscriptions::from_stored(id, session.filters, session.subscriptions);
    let version = match session.level {
        3 => Some("3.1"),
        4 => Some("3.1.1"),
        5 => Some("5"),
        _ => None,
    };
    ConnectionReport {
        client_id: id.to_string(),
        subscribe,
        publish: rules
            .routes
            .iter()
            .filter_map(|route| route.filter_for(id.as_str()))
            .chain([outbox])
            .collect(),
        mqtt_version: version.map(str::to_owned),
        subscriptions: stored.into_iter().map(|(filter, qos)| Subscription { filter, qos }).collect(),
        ..ConnectionReport::default()
    }
}
