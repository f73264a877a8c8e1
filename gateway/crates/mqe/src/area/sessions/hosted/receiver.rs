//! Decides which protocol receives a device's messages when it uses several
//! (exactly-once.md#several-protocols).
//!
//! The native protocol comes first, then a subscribed MQTT connection, then HTTP. Messages in flight stay
//! with the protocol that they were sent on, unless the new receiver accepts duplicates or an operator has
//! reset the device.

use store::Batch;

use super::session::Session;
use super::{HostedSessions, UNNUMBERED};
use crate::area::common::{AreaEffect, DeviceNumber, NoticeKind, Protocol};
use crate::area::messages::{Counter, Transaction};
use crate::area::sessions::Exchange;
use crate::area::sessions::link::Link;
use crate::frame::{ErrorCode, Frame};

/// The reason why an HTTP request may not receive a device's messages.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReceiverError {
    #[error("the device receives its messages on another connection, over MQTT or the native protocol")]
    AnotherReceiver,
    #[error(
        "messages that were sent over MQTT or the native protocol are unacknowledged; \
         connect with that protocol, or have the operator run `devices reset`"
    )]
    Unacknowledged,
}

impl Exchange<'_> {
    /// Makes the connection with the highest precedence the receiver. If that displaces a waiting HTTP
    /// request, the request is refused.
    pub(crate) fn select_receiver(
        &mut self,
        number: DeviceNumber,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        let Some(session) = self.sessions.session(number) else { return };
        let mut is_http = session.receiver == Some(Protocol::Http);
        if is_http && self.can_mqtt_replace_http(number, session) {
            self.change_receiver(number, Protocol::Mqtt, batch);
            is_http = false;
        }
        is_http &= self.sessions.links(number).all(|link| link.protocol.is_some());
        self.sessions.set_primary_link(number, |link| link.is_http() == is_http);
        if !is_http
            && let Some(link) = self.sessions.links_mut(number).find(|link| link.is_http())
            && let Some(get) = link.waiting_get.take()
        {
            let frame = Frame::error(ErrorCode::FENCED, 0, ReceiverError::AnotherReceiver.to_string());
            out.push(AreaEffect::Frame { conn: link.conn, needs: None, request: get.window.request, frame });
        }
    }

    /// Makes HTTP the receiver for one request, or returns why it cannot be.
    pub(super) fn receive_over_http(
        &mut self,
        number: DeviceNumber,
        batch: &mut Batch,
    ) -> Result<(), ReceiverError> {
        let Some(session) = self.sessions.session(number) else { return Ok(()) };
        let other = self.sessions.links(number).find(|link| !link.is_http());
        let is_receiver = session.receiver == Some(Protocol::Http);
        if other.is_some_and(|link| link.protocol.is_none()) || (!is_receiver && session.qos.is_some()) {
            return Err(ReceiverError::AnotherReceiver);
        }
        if !is_receiver {
            let has_session =
                other.is_some() || !session.has_expired(number, self.registry, self.messages.now().wall_ms);
            let has_unsettled = match session.receiver {
                None => self.messages.mailbox(number).in_doubt_count() > 0,
                Some(_) => !session.slots.is_empty() && has_session,
            };
            if has_unsettled && (other.is_some() || !self.registry.device(number).is_reset) {
                return Err(ReceiverError::Unacknowledged);
            }
            self.change_receiver(number, Protocol::Http, batch);
        }
        let mut tx = Transaction::for_device(number);
        self.messages.dead_letter_exhausted(&self.registry[number], &mut tx, self.notices);
        self.messages.commit(tx, batch);
        // Treat each request as a new connection, because earlier responses may not have reached the
        // device.
        self.sessions.hosted.sessions.entry(number).and_modify(|session| {
            session.slots.retain(|slot| self.messages.mailbox(number).doubt(slot.id).is_some());
            session.slots.iter_mut().for_each(|slot| slot.sent = false);
        });
        self.sessions.set_primary_link(number, Link::is_http);
        if let Some(link) = self.sessions.link_mut(number) {
            link.suspected_poison = None;
        }
        Ok(())
    }

    /// Returns how many new messages a connection of this protocol can accept.
    pub(crate) fn receive_window_capacity(&self, number: DeviceNumber, protocol: Protocol) -> u32 {
        let Some(session) = self.sessions.session(number) else { return 0 };
        match protocol {
            Protocol::Mqtt if session.qos.is_none() => 0,
            _ if session.receiver == Some(protocol) => session.free_slots(),
            Protocol::Mqtt => self.can_mqtt_replace_http(number, session).into(),
            Protocol::Http => 0,
        }
    }

    /// Discards the MQTT session and the HTTP delivery of a device that has resumed with the native protocol.
    /// Its HTTP puts keep their numbering. Returns whether messages were in flight.
    pub(crate) fn switch_to_native_protocol(&mut self, number: DeviceNumber, tx: &mut Transaction) -> bool {
        let has_http = self.sessions.links(number).any(Link::is_http);
        let HostedSessions { sessions, wills, .. } = &mut self.sessions.hosted;
        let Some(session) = sessions.get_mut(&number).filter(|session| session.receiver.is_some()) else {
            return false;
        };
        let had_slots = !std::mem::take(&mut session.slots).is_empty();
        if session.has_mqtt {
            let text = "it changed from MQTT to the native protocol, which discards its MQTT session";
            self.notices.push(self.registry[number].name, NoticeKind::PossiblyBoth, text);
            // A will must not arrive after the device's newer puts.
            let dropped = wills.remove_all(number, tx);
            self.messages.count(number, Counter::PutRefused, dropped as u64, tx);
        }
        if session.http_incarnation == UNNUMBERED && !has_http {
            self.sessions.discard_hosted_session(number, tx);
        } else {
            session.clear(number, tx);
            session.receiver = None;
            session.has_mqtt = false;
            session.save(number, tx);
        }
        had_slots
    }

    /// Returns the messages in flight to the queue, for delivery over another protocol.
    fn change_receiver(&mut self, number: DeviceNumber, protocol: Protocol, batch: &mut Batch) {
        let Some(mut session) = self.sessions.hosted.sessions.remove(&number) else { return };
        let mut tx = Transaction::for_device(number);
        if session.receiver == Some(Protocol::Mqtt) && !session.slots.is_empty() {
            // The client may hold packet ids that will never be released, so it must not resume.
            session.clear(number, &mut tx);
        }
        self.restore_slots(number, &mut session, true, &mut tx);
        session.receiver = Some(protocol);
        session.save(number, &mut tx);
        self.sessions.hosted.sessions.insert(number, session);
        if self.registry.device(number).is_reset {
            self.registry.update(number, &mut tx, |device| device.is_reset = false);
        }
        self.messages.commit(tx, batch);
    }

    /// Returns whether a subscribed MQTT connection can replace HTTP as the receiver.
    fn can_mqtt_replace_http(&self, number: DeviceNumber, session: &Session) -> bool {
        let is_in_flight =
            session.slots.iter().any(|slot| self.messages.mailbox(number).is_unsettled(slot.id));
        session.qos.is_some_and(|qos| qos < 2 || !is_in_flight || self.registry.device(number).is_reset)
    }
}
