//! Handles SUBSCRIBE and UNSUBSCRIBE, and reports to the core which waiting messages the subscriptions match.

use std::collections::VecDeque;

use bytes::Bytes;
use mqe::DeviceMessage;
use mqe::area::{InFlightSlot, SelectionUpdate, SessionAction};
use rmqtt_codec::v5::{
    Packet, Subscribe, SubscribeAck, SubscribeAckReason, Unsubscribe, UnsubscribeAck, UnsubscribeAckReason,
};
use store::Id;

use super::Session;
use crate::core::{self, Candidate, MemoryPermit, RefusedAction, SubscriptionUpdate};
use crate::device::mqtt::reason::{self, MqttError};
use crate::device::mqtt::template::TopicError;
use crate::device::mqtt::{notice, replies};
use crate::device::text::PayloadForm;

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
        let bytes =
            candidates.iter().map(|candidate| self.checked_bytes(candidate) + size_of::<AddressedMessage>());
        let bytes = bytes.sum();
        self.read_ahead = ReadAhead::default();
        self.read_ahead.permit = self.server.read_ahead.try_acquire(bytes);
        self.read_ahead.permit.is_some()
    }

    /// Reads messages and records which of them match. Unless [`Self::reserve_read_ahead`] succeeded, this waits
    /// for memory, so the connection must hold no permit.
    pub(super) async fn check_messages(&mut self, candidates: Vec<Candidate>) {
        let is_kept = self.read_ahead.permit.is_some();
        self.read_ahead.messages.reserve_exact(if is_kept { candidates.len() } else { 0 });
        for candidate in candidates {
            let _permit =
                if is_kept { None } else { self.server.bodies.acquire(self.checked_bytes(&candidate)).await };
            let id = candidate.body.id();
            let has_long_file = self.needs_notice(candidate.body.file_bytes());
            let record = match has_long_file {
                true => core::open(candidate.body).await.map(|record| (record.envelope, Bytes::new())),
                false => core::read(candidate.body).await.map(|record| (record.envelope, record.body)),
            };
            let message =
                record.ok().and_then(|(envelope, body)| DeviceMessage::from_envelope(&envelope, body).ok());
            let is_notice =
                has_long_file || message.as_ref().is_some_and(|message| self.is_sent_by_notice(message));
            let qos_of = |granted| if is_notice { InFlightSlot::notice_qos(granted) } else { granted };
            let addressed = message.map(|message| self.address(message));
            let selection = &mut self.subscription_update.get_or_insert_default().selection;
            let Some(AddressedMessage { message, topic: Ok(topic) }) = &addressed else {
                // The delivery reports the fault. At QoS 0, a crash before that would lose the message. If the fault
                // has passed by then, a lower QoS than the subscription's could repeat it.
                selection.matched.push((id, qos_of(self.topics.delivery_qos().unwrap_or(0).max(1))));
                self.unreadable.extend(addressed.is_none().then_some(id));
                continue;
            };
            match self.topics.qos_for(&message.queue, topic) {
                Some(qos) => {
                    selection.matched.push((id, qos_of(qos)));
                    self.read_ahead
                        .messages
                        .extend(addressed.filter(|_| is_kept && !is_notice).map(|kept| (id, kept)));
                }
                None => selection.unmatched.push((id, topic.clone())),
            }
        }
        if self.read_ahead.messages.is_empty() {
            self.read_ahead = ReadAhead::default();
        }
    }

    /// Returns the number of bytes that the check of a message reads.
    fn checked_bytes(&self, Candidate { body, bytes }: &Candidate) -> usize {
        if self.needs_notice(body.file_bytes()) { bytes.saturating_sub(body.file_bytes()) } else { *bytes }
    }

    fn needs_notice(&self, payload_bytes: usize) -> bool {
        self.topics.rules.notice_above_bytes.is_some_and(|limit| payload_bytes > limit)
    }

    /// A message that looks like a notice is sent as one, so that no sender can make a device present its token elsewhere.
    fn is_sent_by_notice(&self, message: &DeviceMessage) -> bool {
        // A reload may change the form before the message is sent.
        let forms = [PayloadForm::Stored, PayloadForm::Converted];
        let looks_like_notice =
            |form: PayloadForm| form.payload(message).data.starts_with(notice::PREFIX.as_bytes());
        self.needs_notice(message.payload.len())
            || self.topics.rules.notice_above_bytes.is_some() && forms.into_iter().any(looks_like_notice)
    }
}

fn check_filter_count(count: usize) -> Result<(), MqttError> {
    if count > PACKET_FILTERS_MAX {
        let text = format!("the packet has more than {PACKET_FILTERS_MAX} filters");
        return Err(MqttError::new(reason::QUOTA_EXCEEDED, text));
    }
    Ok(())
}
