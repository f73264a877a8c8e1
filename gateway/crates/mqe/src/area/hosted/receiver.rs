//! Decides which protocol receives a device's messages when it uses several
//! (exactly-once.md#several-protocols).
//!
//! The native protocol comes first, then a subscribed MQTT connection, then HTTP. Messages in flight stay
//! with the protocol that they were sent on, unless the new receiver accepts duplicates or an operator has
//! reset the device.

use store::{Batch, Commit};

use super::{Protocol, Session, UNNUMBERED};
use crate::DeviceName;
use crate::area::device::{Device, Flags, Link};
use crate::area::{Area, AreaEffect, Counter, NoticeKind};
use crate::frame::{ErrorCode, Frame};

/// The reason why an HTTP request may not receive a device's messages.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReceiverError {
    #[error("the device receives its messages on another connection, over MQTT or the native protocol")]
    AnotherReceiver,
    #[error(
        "messages that were sent over MQTT or the native protocol are unacknowledged; \
         connect with that protocol, or have the operator run `devices reset`"
    )]
    Unacknowledged,
}

impl Area {
    /// Makes the connection with the highest precedence the receiver. If that displaces a waiting HTTP
    /// request, the request is refused.
    pub(in crate::area) fn select_receiver(
        &mut self,
        number: u32,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        let Some((session, device)) =
            self.hosted_sessions.sessions.get(&number).zip(self.devices.get(number))
        else {
            return;
        };
        let mut is_http = session.receiver == Some(Protocol::Http);
        if is_http && can_mqtt_replace_http(session, device) {
            self.change_receiver(number, Protocol::Mqtt, batch);
            is_http = false;
        }
        let Some(device) = self.devices.get_mut(number).filter(|device| device.link().is_some()) else {
            return;
        };
        is_http &= device.links().all(|link| link.protocol.is_some());
        device.active().set_primary_link(|link| link.is_http() == is_http);
        if let Some(link) = device.links_mut().find(|link| link.is_http() && !is_http)
            && let Some(get) = link.waiting_get.take()
        {
            let frame = Frame::error(ErrorCode::FENCED, 0, ReceiverError::AnotherReceiver.to_string());
            out.push(AreaEffect::Frame { conn: link.conn, needs: None, request: get.request, frame });
        }
    }

    /// Makes HTTP the receiver for one request, or returns why it cannot be.
    pub(super) fn receive_over_http(&mut self, number: u32, batch: &mut Batch) -> Result<(), ReceiverError> {
        let Some((session, device)) =
            self.hosted_sessions.sessions.get(&number).zip(self.devices.get(number))
        else {
            return Ok(());
        };
        let other = device.links().find(|link| !link.is_http());
        let is_receiver = session.receiver == Some(Protocol::Http);
        if other.is_some_and(|link| link.protocol.is_none()) || (!is_receiver && session.qos.is_some()) {
            return Err(ReceiverError::AnotherReceiver);
        }
        if !is_receiver {
            let has_unsettled = match session.receiver {
                None => device.in_doubt_count() > 0,
                Some(_) => {
                    !session.slots.is_empty()
                        && (other.is_some() || !self.session_has_expired(number, session))
                }
            };
            if has_unsettled && (other.is_some() || !device.flags.contains(Flags::RESET)) {
                return Err(ReceiverError::Unacknowledged);
            }
            self.change_receiver(number, Protocol::Http, batch);
        }
        let mut commit = Commit::default();
        self.dead_letter_exhausted(number, &mut commit);
        if let Some((session, device)) =
            self.hosted_sessions.sessions.get_mut(&number).zip(self.devices.get_mut(number))
        {
            // Treat each request as a new connection, because earlier responses may not have reached the
            // device.
            session.slots.retain(|slot| device.active().in_doubt.contains_key(&slot.id));
            session.slots.iter_mut().for_each(|slot| slot.sent = false);
            device.active().set_primary_link(Link::is_http);
            device.link_mut().into_iter().for_each(|link| link.suspected_poison = None);
            device.commit(commit, batch, &mut self.last_change);
        }
        Ok(())
    }

    /// Returns whether a subscribed MQTT connection gets nothing because a message sent over HTTP is
    /// unsettled.
    #[doc(hidden)]
    pub fn waits_for_http(&self, device: &DeviceName) -> bool {
        let session = self.number(device).ok().and_then(|number| self.hosted_sessions.sessions.get(&number));
        session.is_some_and(|session| session.qos.is_some() && session.receiver == Some(Protocol::Http))
    }

    /// Returns how many new messages a connection of this protocol can accept.
    pub(in crate::area) fn receive_window_capacity(&self, device: &Device, protocol: Protocol) -> u32 {
        let Some(session) = self.hosted_sessions.sessions.get(&device.number) else { return 0 };
        match protocol {
            Protocol::Mqtt if session.qos.is_none() => 0,
            _ if session.receiver == Some(protocol) => session.free_slots(),
            Protocol::Mqtt => can_mqtt_replace_http(session, device).into(),
            Protocol::Http => 0,
        }
    }

    /// Discards the MQTT session and the HTTP delivery of a device that has resumed with the native protocol.
    /// Its HTTP puts keep their numbering. Returns whether messages were in flight.
    pub(in crate::area) fn switch_to_native_protocol(&mut self, number: u32, commit: &mut Commit) -> bool {
        let session =
            self.hosted_sessions.sessions.get_mut(&number).filter(|session| session.receiver.is_some());
        let Some((session, device)) = session.zip(self.devices.get_mut(number)) else { return false };
        let had_slots = !std::mem::take(&mut session.slots).is_empty();
        if session.has_mqtt {
            let text = "it changed from MQTT to the native protocol, which discards its MQTT session";
            self.notices.push(device.name, NoticeKind::PossiblyBoth, text);
            // A will must not arrive after the device's newer puts.
            device.count(Counter::PutRefused, self.hosted_sessions.wills.remove_all(number, commit) as u64);
        }
        if session.http_incarnation == UNNUMBERED && !device.links().any(Link::is_http) {
            self.discard_hosted_session(number, commit);
        } else {
            session.clear(number, commit);
            (session.receiver, session.has_mqtt) = (None, false);
            session.save(number, commit);
        }
        had_slots
    }

    /// Returns the messages in flight to the queue, for delivery over another protocol.
    fn change_receiver(&mut self, number: u32, protocol: Protocol, batch: &mut Batch) {
        let Some(mut session) = self.hosted_sessions.sessions.remove(&number) else { return };
        let mut commit = Commit::default();
        if session.receiver == Some(Protocol::Mqtt) && !session.slots.is_empty() {
            // The client may hold packet ids that will never be released, so it must not resume.
            session.clear(number, &mut commit);
        }
        self.restore_slots(number, &mut session, true, &mut commit);
        session.receiver = Some(protocol);
        session.save(number, &mut commit);
        self.hosted_sessions.sessions.insert(number, session);
        let Some(device) = self.devices.get_mut(number) else { return };
        if device.flags.set(Flags::RESET, false) {
            device.save_record(&mut commit);
        }
        device.commit(commit, batch, &mut self.last_change);
    }
}

/// Returns whether a subscribed MQTT connection can replace HTTP as the receiver.
fn can_mqtt_replace_http(session: &Session, device: &Device) -> bool {
    let is_in_flight = session.slots.iter().any(|slot| device.is_unsettled(slot.id));
    session.qos.is_some_and(|qos| qos < 2 || !is_in_flight || device.flags.contains(Flags::RESET))
}
