//! Handles SUBSCRIBE and UNSUBSCRIBE, and reports to the core which waiting messages the subscriptions match.

use std::collections::VecDeque;

use bytes::Bytes;
use mqe::DeviceMessage;
use mqe::area::{SelectionUpdate, SessionAction};
use rmqtt_codec::v5::{
    Packet, Subscribe, SubscribeAck, SubscribeAckReason, Unsubscribe, UnsubscribeAck, UnsubscribeAckReason,
};
use store::Id;

use super::Session;
use crate::core::{self, Candidate, MemoryPermit, RefusedAction, SubscriptionUpdate};
use crate::device::mqtt::reason::{self, MqttError};
use crate::device::mqtt::replies;
use crate::device::mqtt::template::TopicError;

/// The maximum number of filters in one packet. Each costs a pass over the session's filters.
const PACKET_FILTERS_MAX: usize = 10_000;

/// A message with its topic.
pub(super) struct AddressedMessage {
    pub(super) message: DeviceMessage,
    pub(super) topic: Result<String, TopicError>,
}

/// The matching messages of the last check, in id order. They are kept so that they are not read twice.
#[derive(Default)]
pub(super) struct ReadAhead {
    messages: VecDeque<(Id, AddressedMessage)>,
    permit: Option<MemoryPermit>,
}

impl ReadAhead {
    pub(super) fn take(&mut self, id: Id) -> Option<AddressedMessage> {
        let at = self.messages.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        let (_, message) = self.messages.remove(at)?;
        if self.messages.is_empty() {
            *self = Self::default();
        }
        Some(message)
    }
}

impl Session<'_> {
    pub(super) fn subscribe(
        &mut self,
        Subscribe { packet_id, id, topic_filters, .. }: Subscribe,
    ) -> Result<(), MqttError> {
        if id.is_some() {
            return Err(MqttError::new(
                reason::NO_SUBSCRIPTION_IDS,
                "subscription identifiers are not supported",
            ));
        }
        check_filter_count(topic_filters.len())?;
        let mut ack =
            SubscribeAck { packet_id, properties: Vec::new(), reason_string: None, status: Vec::new() };
        for (filter, options) in topic_filters {
            self.hold.renew(&filter);
            let code = self.topics.subscribe(&filter, options.qos.value()).unwrap_or_else(|fault| {
                if ack.reason_string.is_none() {
                    self.record_refusal(RefusedAction::Subscription, &fault);
                    ack.reason_string = Some(fault.text.into());
                }
                fault.code
            });
            ack.status.push(code.try_into().unwrap_or(SubscribeAckReason::UnspecifiedError));
        }
        self.on_filters_changed(Packet::SubscribeAck(ack));
        Ok(())
    }

    pub(super) fn unsubscribe(
        &mut self,
        Unsubscribe { packet_id, topic_filters, .. }: Unsubscribe,
    ) -> Result<(), MqttError> {
        check_filter_count(topic_filters.len())?;
        topic_filters.iter().for_each(|filter| self.hold.renew(filter));
        let status = topic_filters.iter().map(|filter| match self.topics.subscriptions.remove(filter) {
            true => UnsubscribeAckReason::Success,
            false => UnsubscribeAckReason::NoSubscriptionExisted,
        });
        let status = status.collect();
        let ack = UnsubscribeAck { packet_id, properties: Vec::new(), reason_string: None, status };
        self.on_filters_changed(Packet::UnsubscribeAck(ack));
        Ok(())
    }

    fn on_filters_changed(&mut self, reply: Packet) {
        let (built_in, others) = self.topics.subscriptions.to_stored(self.topics.id);
        self.pending_updates.push(SessionAction::Subscribe(built_in));
        self.restart_selection().filters = Some(others);
        self.replies.push(reply);
    }

    /// Has all waiting messages checked again, because what matches has changed.
    pub(super) fn restart_selection(&mut self) -> &mut SubscriptionUpdate {
        (self.is_get_due, self.read_ahead) = (true, ReadAhead::default());
        let update = self.subscription_update.get_or_insert_default();
        update.selection = SelectionUpdate::default();
        update.selection.restart = Some(self.topics.is_selective());
        update
    }

    /// Keeps a request's correlation data and Response Topic for its reply.
    pub(super) fn remember_request(&mut self, entry: Bytes) {
        let Some((topic, correlation)) = replies::decode_entry(&entry) else {
            return self.correlations.add(entry);
        };
        if !correlation.is_empty() {
            self.correlations.add(entry.slice_ref(correlation));
        }
        let is_first = self.topics.replies.is_empty();
        self.topics.replies.add(topic);
        if is_first {
            self.restart_selection();
        }
    }

    pub(super) fn address(&self, message: DeviceMessage) -> AddressedMessage {
        AddressedMessage { topic: self.topics.delivery_topic(&message), message }
    }

    /// Reserves memory for keeping these messages, and returns whether there was enough.
    pub(super) fn reserve_read_ahead(&mut self, candidates: &[Candidate]) -> bool {
        let bytes = candidates.iter().map(|candidate| candidate.bytes + size_of::<AddressedMessage>());
        self.read_ahead = ReadAhead::default();
        self.read_ahead.permit = self.server.read_ahead.try_acquire(bytes.sum());
        self.read_ahead.permit.is_some()
    }

    /// Reads messages and records which of them match. Unless [`Self::reserve_read_ahead`] succeeded, this waits
    /// for memory, so the connection must hold no permit.
    pub(super) async fn check_messages(&mut self, candidates: Vec<Candidate>) {
        let is_kept = self.read_ahead.permit.is_some();
        self.read_ahead.messages.reserve_exact(if is_kept { candidates.len() } else { 0 });
        for Candidate { body, bytes } in candidates {
            let _permit = if is_kept { None } else { self.server.bodies.acquire(bytes).await };
            let (id, record) = (body.id(), core::read(body).await.ok());
            let message =
                record.and_then(|record| DeviceMessage::from_envelope(&record.envelope, record.body).ok());
            let addressed = message.map(|message| self.address(message));
            let selection = &mut self.subscription_update.get_or_insert_default().selection;
            let Some(AddressedMessage { message, topic: Ok(topic) }) = &addressed else {
                // The delivery reports the fault. At QoS 0, a crash before that would lose the message.
                selection.matched.push((id, 1));
                continue;
            };
            match self.topics.qos_for(&message.queue, topic) {
                Some(qos) => {
                    selection.matched.push((id, qos));
                    self.read_ahead.messages.extend(addressed.filter(|_| is_kept).map(|kept| (id, kept)));
                }
                None => selection.unmatched.push((id, topic.clone())),
            }
        }
        if self.read_ahead.messages.is_empty() {
            self.read_ahead = ReadAhead::default();
        }
    }
}

fn check_filter_count(count: usize) -> Result<(), MqttError> {
    if count > PACKET_FILTERS_MAX {
        let text = format!("the packet has more than {PACKET_FILTERS_MAX} filters");
        return Err(MqttError::new(reason::QUOTA_EXCEEDED, text));
    }
    Ok(())
}
