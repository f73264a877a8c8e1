//! Sends a message to the client, dead-letters it if it cannot be sent, and reports it if the client ignores it.

use std::num::NonZeroU16;

use bytestring::ByteString;
use mq_wire::{Ccsid, FormatName, Reason};
use mqe::area::{InFlightSlot, SessionAction};
use mqe::fields::Value;
use mqe::frame::{self, MessageHead};
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v5::Packet;

use super::Session;
use super::selection::AddressedMessage;
use crate::clock;
use crate::core::{DownloadSource, IncidentKind, RefusedAction, SessionCommand, Stopped};
use crate::device::BLOCKING_DELIVERIES;
use crate::device::core_connection::{CoreConnection, Failure};
use crate::device::download::{DownloadError, Opened};
use crate::device::metadata::CONTENT_TYPE;
use crate::device::mqtt::hold::DeliveryHold;
use crate::device::mqtt::in_flight::SUSPECT_DELIVERIES;
use crate::device::mqtt::reason::{self, MqttError};
use crate::device::mqtt::wire::PacketStream;
use crate::device::mqtt::{notice, publish};
use crate::device::text::PayloadForm;

impl Session<'_> {
    pub(super) fn deliver(
        &mut self,
        slot: InFlightSlot,
        head: &MessageHead,
        AddressedMessage { message, topic }: AddressedMessage,
        form: PayloadForm,
        wire: &mut PacketStream,
    ) {
        let Some(dup) = self.in_flight.add(slot, head.uid) else { return };
        if matches!(self.closing, Some(Ok(()))) {
            return;
        }
        let topic = match topic {
            Ok(topic) => ByteString::from(topic),
            Err(error) => {
                self.in_flight.record_sent(slot.packet, 0, head.deliveries, clock::instant());
                return self.dead_letter(slot, head, Reason::TOPIC_STRING_ERROR, &error.to_string());
            }
        };
        if self.unreadable.remove(&head.uid.id) && self.topics.qos_for(&message.queue, &topic).is_none() {
            self.in_flight.record_sent(slot.packet, 0, head.deliveries, clock::instant());
            self.restart_selection();
            return self.complete_delivery(slot.packet, Some(frame::Refusal::Released));
        }
        if wire.is_proxied && head.deliveries >= BLOCKING_DELIVERIES {
            self.blocking = Some(head.uid);
        }
        let payload = form.payload(&message);
        if !head.resent {
            let device = self.topics.id.name();
            let md = &message.descriptor;
            let unconverted = form.problem(device, md, payload.is_text);
            self.incidents.extend(unconverted.map(|problem| (IncidentKind::UnconvertedText, problem)));
            if md.msg_flags.is_partial() && !wire.is_v5() {
                let problem = format!(
                    "device {device} got message {}, a segment or a member of a group, without the fields that say so, because MQTT 3.1.1 \
                     has none: use MQTT 5, or for segments set [gateway] segments = \"join\"",
                    md.msg_id
                );
                self.incidents.push((IncidentKind::UnmarkedPart, problem));
            }
        }

        let (before, is_v5) = (wire.output_bytes(), wire.is_v5());
        // Rebuild the packet for each attempt, so that the first one, which usually fits, needs no copy.
        let is_sent = (0..)
            .map_while(|omitted| {
                let mut publish = Publish {
                    dup,
                    qos: slot.publish_qos().try_into().unwrap_or(QoS::AtLeastOnce),
                    packet_id: NonZeroU16::new(slot.packet).filter(|_| slot.publish_qos() > 0),
                    ..publish::from_message(
                        &self.topics,
                        &self.correlations,
                        topic.clone(),
                        &message,
                        &payload,
                        head,
                        is_v5,
                    )
                };
                (0..omitted).all(|_| publish::drop_optional_property(&mut publish)).then_some(publish)
            })
            .any(|publish| wire.send(Packet::Publish(Box::new(publish))));
        self.in_flight.record_sent(
            slot.packet,
            wire.output_bytes() - before,
            head.deliveries,
            clock::instant(),
        );
        if !is_sent {
            let cause = "exceeds the client's Maximum Packet Size";
            return self.dead_letter(slot, head, Reason::MSG_TOO_BIG_FOR_Q, cause);
        }
        if head.deliveries >= SUSPECT_DELIVERIES {
            wire.probe_link();
        }
        if let Some(burst) = self.topics.rules.burst {
            if self.hold.until().is_none() {
                // A request that already waits in the core would refill the window as soon as a slot is free.
                self.pending_updates.push(SessionAction::CancelGet);
            }
            self.hold = DeliveryHold::Pausing { until: clock::instant() + burst.pause };
        }
        if slot.publish_qos() == 0 {
            self.complete_delivery(slot.packet, None);
        }
    }

    /// Sends a notice in place of a message.
    pub(super) async fn send_notice(
        &mut self,
        slot: InFlightSlot,
        source: DownloadSource,
        core_conn: &mut CoreConnection<'_>,
        wire: &mut PacketStream,
    ) -> Result<(), Failure> {
        let head = source.head;
        let Some(base_url) = self.server.notice_address.base_url(wire.local_ip()) else {
            if self.in_flight.add(slot, head.uid).is_some() {
                let cause = "must be fetched over HTTP, for which the gateway has no listener";
                self.dead_letter(slot, &head, Reason::MSG_TOO_BIG_FOR_Q, cause);
            }
            return Ok(());
        };
        core_conn.flush(wire).await?;
        let link = core_conn.download_link(self.topics.id.name());
        let announce = async {
            let mut opened = link.clone().open(source, link.form).await?;
            link.report_unconverted_text(&head, &opened.message, opened.download.payload().is_text()).await;
            opened.download.announce(!head.resent).await.map(|()| opened)
        };
        let Opened { mut message, download, .. } = match announce.await {
            Ok(opened) => opened,
            Err(DownloadError::Gone(_)) => {
                // Free the slot.
                self.in_flight.add(slot, head.uid);
                self.complete_delivery(slot.packet, None);
                return Ok(());
            }
            Err(DownloadError::Failed(failure)) => return Err(failure),
        };
        message.payload = notice::encode(&base_url, self.topics.id, head.uid, download.payload().summary());
        message.descriptor.format = FormatName::STRING;
        message.descriptor.ccsid = Ccsid::UTF_8;
        // With too many properties, the notice has no content type.
        _ = message.properties.set(CONTENT_TYPE, Value::Ascii("application/json".to_owned()));
        self.deliver(slot, &head, self.address(message), link.form, wire);
        Ok(())
    }

    /// Reports the only message in flight, if the client has read it and is leaving in an orderly way.
    pub(super) async fn report_ignored_message(
        &mut self,
        core_conn: &mut CoreConnection<'_>,
        wire: &mut PacketStream,
    ) -> Result<(), Stopped> {
        let Some(uid) = self.in_flight.single_message() else { return Ok(()) };
        // A client cannot complete a message whose PUBREL has not been sent.
        let mut unsent = self.awaiting_durable.iter().flatten().chain(&self.replies);
        if unsent.any(|packet| matches!(packet, Packet::PublishRelease(_))) {
            return Ok(());
        }
        if wire.departing_peer_read_all_output().await {
            let device = self.topics.id.name();
            core_conn.send_session_command(SessionCommand::IgnoredDelivery { device, uid }).await?;
        }
        Ok(())
    }

    /// Rejects a message that cannot be sent.
    fn dead_letter(&mut self, slot: InFlightSlot, head: &MessageHead, reason: Reason, cause: &str) {
        let text = format!("message {} {cause}, and is a dead letter", head.uid);
        self.record_refusal(RefusedAction::Delivery, &MqttError::new(reason::UNSPECIFIED, text));
        self.complete_delivery(slot.packet, Some(frame::Refusal::Rejected(reason)));
    }
}
