//! Sends frames and messages to the device connections.

use std::sync::Arc;

use mqe::area::AreaEffect;
use mqe::frame::download::WHOLE_BYTES_MAX;
use mqe::frame::{ErrorCode, Frame, MessageHead};
use mqe::{ConnId, DeviceName, RequestId};
use store::{BodyRef, Position};

use super::Devices;
use crate::core::placement::Placement;
use crate::core::placement::permissions::{TopicRules, TransferRules};
use crate::core::storage::Storage;
use crate::core::turn::Turn;
use crate::core::unit::stores::Stores;

/// Output for a device. Items are sent in order, each once the position that it depends on is durable.
#[derive(Debug)]
pub(crate) enum DeviceOutput {
    /// A frame that needs no read from the store.
    Frame { after_durable: Option<Position>, request: RequestId, frame: Frame },
    /// A message, whose envelope and payload must still be read.
    Message {
        after_durable: Position,
        request: RequestId,
        head: MessageHead,
        body: BodyRef,
        bytes: u32,
        /// Whether the device gets the payload in ranges, so that it must not be read as a whole.
        is_download: bool,
    },
    /// The limits of the device's class, before WELCOME and after a reload. Sent only if they are not the present ones.
    Rules(TransferRules),
    /// The messages that an MQTT connection must check against its subscriptions. Precedes the END of `request`.
    Candidates { request: RequestId, candidates: Vec<Candidate> },
    /// The session of an MQTT or HTTP device has opened. Sent instead of WELCOME.
    SessionOpened {
        after_durable: Option<Position>,
        joined: Box<mqe::area::SessionSnapshot>,
        topics: Arc<TopicRules>,
    },
    /// Closes the connection.
    Close { code: ErrorCode },
}

/// A waiting message, and the size of its envelope and payload.
#[derive(Debug)]
pub(crate) struct Candidate {
    pub(crate) body: BodyRef,
    pub(crate) bytes: usize,
}

impl Devices {
    /// Sends a connection the limits of its device's class, unless they equal the `known` ones.
    pub(in crate::core) fn send_transfer_rules(
        &self,
        conn: ConnId,
        known: impl FnOnce(&DeviceName) -> TransferRules,
        placement: &Placement,
        stores: &Stores,
    ) {
        let Some(device) = stores.area.device_of(conn) else { return };
        let rules = placement.rules(&device, stores).transfer;
        if rules != known(&device) {
            self.send_to_device(conn, DeviceOutput::Rules(rules));
        }
    }

    pub(in crate::core) fn dispatch_area_effect(
        &mut self,
        effect: AreaEffect,
        placement: &Placement,
        storage: &Storage,
        stores: &mut Stores,
    ) {
        if let AreaEffect::Frame { conn, frame: Frame::Welcome(_), .. } = effect {
            self.send_transfer_rules(conn, |_| TransferRules::DEFAULT, placement, stores);
        }
        match effect {
            AreaEffect::Frame { conn, needs: after_durable, frame: Frame::Welcome(_), .. }
                if let Some(joined) = stores.area.take_session_snapshot(conn) =>
            {
                let topics = stores.area.device_of(conn).map(|device| placement.topic_rules(&device, stores));
                // If the connection has lost its session in the meantime, the next effect reports that.
                if let Some(topics) = topics {
                    if !joined.subscriptions.is_empty() {
                        self.send_candidates(conn, None, storage, stores);
                    }
                    self.send_to_device(
                        conn,
                        DeviceOutput::SessionOpened { after_durable, joined: Box::new(joined), topics },
                    );
                }
            }
            AreaEffect::Frame { conn, needs: after_durable, request, frame } => {
                if matches!(frame, Frame::End { waiting: 1.., .. }) {
                    self.send_candidates(conn, Some(request), storage, stores);
                }
                self.send_to_device(conn, DeviceOutput::Frame { after_durable, request, frame });
            }
            AreaEffect::Message { conn, needs: after_durable, request, head, id, place: location, bytes } => {
                let body = storage.store.body(id, location);
                let is_download =
                    stores.area.on_message_effect(conn, request, bytes).unwrap_or(bytes > WHOLE_BYTES_MAX);
                self.send_to_device(
                    conn,
                    DeviceOutput::Message { after_durable, request, head, body, bytes, is_download },
                );
            }
            AreaEffect::Close { conn, why: code } => self.send_to_device(conn, DeviceOutput::Close { code }),
            // The event loop passes these to the pending reports.
            AreaEffect::Owes { .. } => {}
            AreaEffect::DeadLetter { device, uid, place: location, reason } => {
                let body = storage.store.body(uid.id, location);
                self.read_rejected_message(device, uid, body, reason);
            }
        }
    }

    /// Sends a WELCOME that is the only effect since `before`, if it does not depend on the open batch.
    pub(super) fn send_welcome_early(
        &mut self,
        before: usize,
        placement: &Placement,
        storage: &Storage,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        if let [AreaEffect::Frame { needs: after_durable, frame: Frame::Welcome(_), .. }] =
            &turn.area_effects[before..]
            && *after_durable < Some(turn.batch.position())
            // A session's first candidates cannot be read from locations in the open batch.
            && !turn.has_relocations
            && let Some(welcome) = turn.area_effects.pop()
        {
            self.dispatch_area_effect(welcome, placement, storage, stores);
        }
    }

    /// Sends the messages that a connection must check, at the end of a request or when its session opens.
    fn send_candidates(
        &mut self,
        conn: ConnId,
        request: Option<RequestId>,
        storage: &Storage,
        stores: &mut Stores,
    ) {
        let unchecked = stores.area.unchecked_messages(conn, request.is_none());
        if unchecked.is_empty() {
            return;
        }
        let candidates = unchecked.into_iter().map(|message| Candidate {
            body: storage.store.body(message.id, message.location),
            bytes: message.bytes as usize,
        });
        let (request, candidates) = (request.unwrap_or(RequestId(0)), candidates.collect());
        self.send_to_device(conn, DeviceOutput::Candidates { request, candidates });
    }

    fn send_to_device(&self, conn: ConnId, message: DeviceOutput) {
        if let Some(out) = self.connections.get(&conn) {
            let _ = out.send(Box::new(message));
        }
    }
}
