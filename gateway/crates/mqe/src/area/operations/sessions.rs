//! The requests of connected devices, except their puts.
//!
//! For an MQTT or HTTP device, the caller calls [`Area::login`], [`Area::set_login_params`] and [`Area::hello`], then
//! [`Area::take_session_snapshot`] on WELCOME, and [`Area::apply_session_actions`] from then on.

use std::net::IpAddr;
use std::time::Duration;

use mq_wire::Reason;
use store::{Batch, Commit, Id};

use crate::area::Area;
use crate::area::common::{AreaEffect, DeviceNumber, refuse, refuse_temporarily};
use crate::area::messages::{Messages, SuspectView, Transaction, UncheckedMessage};
use crate::area::registry::{DisconnectReason, EnrolError, Recipient};
use crate::area::sessions::{SelectionUpdate, SessionAction, SessionParams, SessionSnapshot, Window};
use crate::frame::{ErrorCode, Hello, Refusal, VERSION, VERSION_MIN};
use crate::{ConnId, DeviceId, DeviceName, Now, RequestId, Uid};

impl Area {
    /// Handles a HELLO that [`Area::login`] has authenticated.
    pub fn hello(
        &mut self,
        conn: ConnId,
        request: RequestId,
        hello: &Hello,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        self.hello_from(None, (conn, request), hello, batch, out);
    }

    /// Like [`Self::hello`], and records the client's address.
    #[doc(hidden)]
    pub fn hello_from(
        &mut self,
        address: Option<IpAddr>,
        (conn, request): (ConnId, RequestId),
        hello: &Hello,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        let Some(version) = hello.common_version() else {
            let Hello { version: low, version_max: high, .. } = hello;
            let text = format!(
                "the device supports versions {low} to {high}, the gateway {VERSION_MIN} to {VERSION}"
            );
            return refuse(conn, request, ErrorCode::VERSION, text, out);
        };
        if self.sessions.has_hello(conn) {
            return refuse(conn, request, ErrorCode::PROTOCOL, "a second HELLO on one connection", out);
        }
        match self.find_or_enrol(hello.device, batch) {
            Ok(number) => {
                address.into_iter().for_each(|address| self.registry.record_address(number, address));
                self.exchange().open(number, (conn, request), (hello, version), batch, out);
            }
            Err(EnrolError::Unknown) => {
                let text = format!("device {} is not known here", hello.device);
                refuse(conn, request, ErrorCode::UNKNOWN_DEVICE, text, out);
            }
            Err(EnrolError::RateLimited) => {
                refuse_temporarily(conn, request, "too many new devices in one minute", out);
            }
            Err(EnrolError::NoDiskSpace) => {
                refuse_temporarily(conn, request, "the gateway has no disk space for a new device", out);
            }
        }
    }

    /// Handles RESUME, applying in one unit the messages that the device has stored or refused
    /// (exactly-once.md#gateway-to-device).
    pub fn resume(
        &mut self,
        conn: ConnId,
        request: RequestId,
        stored: &[Uid],
        refused: &[(Uid, Refusal)],
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        self.exchange().resume((conn, request), stored, refused, batch, out);
    }

    /// Handles a closed connection. The messages sent on it stay in doubt.
    pub fn closed(&mut self, conn: ConnId) {
        self.exchange().close(conn, None);
    }

    /// Like [`Self::closed`], and records why.
    #[doc(hidden)]
    pub fn closed_because(&mut self, conn: ConnId, reason: DisconnectReason) {
        self.exchange().close(conn, Some(reason));
    }

    /// Handles a GET. If no message is available, the request waits for up to `wait_ms`.
    #[expect(clippy::too_many_arguments, reason = "takes the fields of GET, plus the batch and effects")]
    pub fn get(
        &mut self,
        now: Now,
        conn: ConnId,
        request: RequestId,
        messages: u32,
        bytes: u32,
        wait_ms: u32,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        self.set_time(now);
        let mut exchange = self.exchange();
        let Some(number) = exchange.require_resumed(conn, request, out) else { return };
        let wait = Duration::from_millis(wait_ms.min(exchange.settings.limits.wait_ms_max).into());
        exchange.request_window(number, now, Window { request, messages, bytes }, wait, batch, out);
    }

    /// Handles CONFIRM: the device has stored these messages durably, so they are completed as delivered. A
    /// message that no longer exists is not an error.
    pub fn confirm(
        &mut self,
        now: Now,
        conn: ConnId,
        request: RequestId,
        uids: &[Uid],
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        self.set_time(now);
        self.exchange().confirm(now, (conn, request), uids, batch, out);
    }

    /// Handles REJECT: the device can never accept the message. It stays in doubt until
    /// [`Area::finish_reject`].
    pub fn reject(
        &mut self,
        conn: ConnId,
        request: RequestId,
        uid: Uid,
        reason: Reason,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        self.exchange().reject((conn, request), uid, reason, batch, out);
    }

    /// Deletes a rejected message in `commit`, the unit that puts it to the dead-letter queue. Returns
    /// `false` if it was completed in another way in the meantime. In that case nothing is added to the
    /// commit, and the caller must not put the dead letter.
    pub fn finish_reject(
        &mut self,
        device: &DeviceName,
        uid: Uid,
        commit: &mut Commit,
        batch: &Batch,
        out: &mut Vec<AreaEffect>,
    ) -> bool {
        self.registry
            .device_number(device)
            .is_some_and(|number| self.exchange().finish_reject(number, uid, commit, batch, out))
    }

    /// Handles RELEASE: the device does not accept the message yet, so it is requeued at its original
    /// position.
    pub fn release(
        &mut self,
        now: Now,
        conn: ConnId,
        request: RequestId,
        uid: Uid,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        self.exchange().release(now, (conn, request), (uid, None), batch, out);
    }

    /// Like [`Area::release`], but the message is not delivered again for `delay_ms` milliseconds.
    pub fn defer(
        &mut self,
        now: Now,
        conn: ConnId,
        request: RequestId,
        (uid, delay_ms): (Uid, u32),
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        self.set_time(now);
        self.exchange().release(now, (conn, request), (uid, Some(delay_ms)), batch, out);
    }

    /// Supplies the device id and, for a hosted session, the session parameters for the next HELLO on this
    /// connection.
    pub fn set_login_params(&mut self, conn: ConnId, id: DeviceId, join: Option<Box<SessionParams>>) {
        self.sessions.set_login_params(conn, id, join);
    }

    /// Returns the hosted session for which this connection was sent WELCOME.
    pub fn take_session_snapshot(&mut self, conn: ConnId) -> Option<SessionSnapshot> {
        self.sessions.take_snapshot(conn)
    }

    /// Applies steps in one unit. Unless `request` is 0, responds with CONFIRMED once they and all earlier
    /// changes are durable.
    pub fn apply_session_actions(
        &mut self,
        now: Now,
        (conn, request): (ConnId, RequestId),
        steps: &[SessionAction],
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        self.set_time(now);
        self.exchange().apply_actions(now, (conn, request), steps, batch, out);
    }

    /// Replaces a session's further subscriptions, each of which is a topic filter and its granted QoS.
    #[doc(hidden)]
    pub fn set_subscriptions(&mut self, conn: ConnId, all: &[(String, u8)], batch: &mut Batch) {
        let Some(number) = self.sessions.number_of(conn) else { return };
        let mut tx = Transaction::for_device(number);
        self.sessions.set_subscriptions(number, all, &mut tx);
        self.messages.commit(tx, batch);
    }

    /// Applies a connection's report. The connection must request messages afterwards.
    #[doc(hidden)]
    pub fn update_selection(&mut self, conn: ConnId, update: SelectionUpdate) {
        self.exchange().update_selection(conn, update);
    }

    /// Returns the messages that a connection must check before it can be sent more. With `is_opening`, returns
    /// the first waiting messages, for a connection that has not turned checking on yet.
    #[doc(hidden)]
    pub fn unchecked_messages(&mut self, conn: ConnId, is_opening: bool) -> Vec<UncheckedMessage> {
        self.exchange().unchecked_messages(conn, is_opening)
    }

    /// Counts a delivery that the device received whole, with no other in flight, and did not settle. After
    /// `limit` of them, the message becomes a dead letter instead of being delivered again.
    #[doc(hidden)]
    pub fn count_failed_delivery(&mut self, device: &DeviceName, uid: Uid, limit: u8, batch: &mut Batch) {
        if let Some((number, id)) = self.own_message(device, uid) {
            let mut tx = Transaction::default();
            self.messages.count_failure(number, id, limit, &mut tx);
            self.messages.commit(tx, batch);
        }
    }

    /// Takes all those deliveries back, because a probe has shown that the device does not crash.
    #[doc(hidden)]
    pub fn clear_failed_deliveries(&mut self, device: &DeviceName, batch: &mut Batch) {
        self.change_failures(device, batch, |messages, number, tx| messages.clear_failures(number, tx));
    }

    /// Takes back the one from the device's last connection, which it states did not end in a crash.
    #[doc(hidden)]
    pub fn retract_failed_delivery(&mut self, device: &DeviceName, limit: u8, batch: &mut Batch) {
        self.change_failures(device, batch, |messages, number, tx| {
            messages.retract_failure(number, limit, tx);
        });
    }

    /// Notes that a message keeps being sent through a proxy, where the delivery limit may not end that.
    #[doc(hidden)]
    pub fn set_blocked(&mut self, device: &DeviceName, uid: Uid, batch: &mut Batch) {
        if let Some((number, id)) = self.own_message(device, uid) {
            let mut tx = Transaction::default();
            self.messages.set_blocking(number, id, &mut tx);
            self.messages.commit(tx, batch);
        }
    }

    /// Iterates over the devices that still have such a message.
    #[doc(hidden)]
    pub fn blocked_devices(&self) -> impl Iterator<Item = DeviceName> {
        self.messages.blocked_devices().filter_map(|number| Some(self.registry.get(number)?.name))
    }

    /// Like [`Self::count_failed_delivery`], for an MQTT client that left in an orderly way. It may have left before
    /// it could handle the message, so only the delivery of a suspect counts.
    #[doc(hidden)]
    pub fn count_ignored_delivery(&mut self, device: &DeviceName, uid: Uid, limit: u8, batch: &mut Batch) {
        if self
            .own_message(device, uid)
            .is_some_and(|(number, id)| self.suspects(number).any(|suspect| suspect.id == id))
        {
            self.count_failed_delivery(device, uid, limit, batch);
        }
    }

    /// Returns the device's oldest in-doubt message that is suspected of being poison.
    #[doc(hidden)]
    pub fn first_suspect(&self, device: &DeviceName) -> Option<SuspectView> {
        self.suspects(self.served(device).ok()?.number).next()
    }

    /// Marks messages that were in flight together as suspected poison messages, so that each is delivered
    /// alone.
    #[doc(hidden)]
    pub fn suspect(&mut self, device: &DeviceName, uids: &[Uid]) {
        if let Ok(&Recipient { number, .. }) = self.served(device) {
            uids.iter().for_each(|uid| self.messages.suspect(number, uid.id));
        }
    }

    fn suspects(&self, number: DeviceNumber) -> impl Iterator<Item = SuspectView> {
        let is_hosted = self.sessions.session(number).is_some_and(|session| session.receiver.is_some());
        self.messages.suspects(number, is_hosted)
    }

    /// Resolves a uid that a served device knows to a message of this store.
    fn own_message(&self, device: &DeviceName, uid: Uid) -> Option<(DeviceNumber, Id)> {
        let number = self.served(device).ok()?.number;
        let uid = self.moves.local_uids(number, &self.messages).get(&uid).copied().unwrap_or(uid);
        self.messages.is_own(uid).then_some((number, uid.id))
    }

    fn change_failures(
        &mut self,
        device: &DeviceName,
        batch: &mut Batch,
        change: impl FnOnce(&mut Messages, DeviceNumber, &mut Transaction),
    ) {
        if let Ok(&Recipient { number, .. }) = self.served(device)
            && self.messages.has_failures(number)
        {
            let mut tx = Transaction::default();
            change(&mut self.messages, number, &mut tx);
            self.messages.commit(tx, batch);
        }
    }

    fn find_or_enrol(&mut self, name: DeviceName, batch: &mut Batch) -> Result<DeviceNumber, EnrolError> {
        if let Some(number) = self.registry.device_number(&name) {
            return Ok(number);
        }
        let now = self.messages.now().instant;
        let device = self
            .propose_by_pattern(now, name)
            .inspect_err(|error| self.count_enrolment_error(*error, batch))?;
        let number = device.number;
        self.enrol_by_pattern(now, device, batch);
        Ok(number)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use mq_wire::QMgrName;
    use store::Recovered;

    use super::*;
    use crate::StoreIdentity;
    use crate::area::AreaSettings;

    /// Finishing a rejection that does not exist must not allocate the active state of an idle device.
    #[test]
    fn unknown_rejection_keeps_device_idle() {
        let settings = AreaSettings::new(QMgrName::new("GATE1").unwrap(), StoreIdentity::default());
        let mut batch = Batch::detached(1);
        let now = Now { wall_ms: 1, instant: Instant::now() };
        let mut area = Area::new(settings, &Recovered::default(), now, &mut batch).unwrap();
        let name = DeviceName::new("DEV1").unwrap();
        area.add_device(name, &mut batch).unwrap();
        let uid = area.messages.uid(Id::new(1, 1));
        let mut commit = Commit::default();
        assert!(!area.finish_reject(&name, uid, &mut commit, &batch, &mut Vec::new()));
        assert!(area.messages.mailbox(DeviceNumber(1)).is_unused());
    }
}
