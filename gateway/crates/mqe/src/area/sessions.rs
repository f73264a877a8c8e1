//! The sessions of devices: their connections, the delivery of messages over them, and their puts.

mod connect;
mod deliver;
mod downloads;
mod hosted;
mod link;
mod puts;
mod settle;
mod timers;

use std::collections::BTreeMap;

use store::{Commit, Id};

use crate::area::common::{AreaEffect, AreaSettings, DeviceNumber, Notices, RecoverError, Table, keys};
use crate::area::groups::Groups;
use crate::area::messages::Messages;
use crate::area::moves::Moves;
use crate::area::registry::Registry;
use crate::frame::Frame;
use crate::{ConnId, Incarnation, RequestId};
use connect::WaitingHellos;
pub(crate) use deliver::Window;
pub use downloads::{DownloadRefusal, Downloadable};
use hosted::HostedSessions;
pub(crate) use hosted::ImportedSession;
pub use hosted::{
    CORRELATIONS_MAX, Checkpoint, Filters, InFlightSlot, MqttSessionView, PacketIdClaim, Protocol,
    SESSION_ENTRY_TAG, SelectionUpdate, SessionAction, SessionParams, SessionSnapshot, UnmatchedMessages,
    WillId,
};
use link::Connections;
pub(crate) use puts::{CREDIT_MAX, Decision, PutHistory};
use puts::{DeferredPut, PutHistories};
pub use puts::{PutCheck, PutConflict, PutDigest, Repeat};
use timers::Timers;

/// The state of all sessions.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    connections: Table<Option<Box<Connections>>>,
    /// The device of each connection that holds a current session.
    numbers: BTreeMap<ConnId, DeviceNumber>,
    issued: u64,
    waiting_hellos: WaitingHellos,
    timers: Timers,
    hosted: HostedSessions,
    /// The put histories of each device's most recent incarnations, oldest first.
    put_histories: Table<PutHistories>,
    /// Puts whose response waits for an outbox entry to complete, by the id of that entry.
    deferred_puts: BTreeMap<Id, DeferredPut>,
}

/// The sessions, with the lower parts of the area that their requests act on.
pub(crate) struct Exchange<'a> {
    pub(crate) settings: &'a AreaSettings,
    pub(crate) registry: &'a mut Registry,
    pub(crate) messages: &'a mut Messages,
    pub(crate) groups: &'a mut Groups,
    pub(crate) moves: &'a mut Moves,
    pub(crate) sessions: &'a mut Sessions,
    pub(crate) notices: &'a mut Notices,
}

impl Sessions {
    /// Restores one of a device's keys. `suffix` is the part of the key after its number.
    pub(crate) fn recover_key(
        &mut self,
        key: &[u8],
        number: DeviceNumber,
        suffix: u64,
        value: &[u8],
        now_ms: u64,
    ) -> Result<(), RecoverError> {
        let unreadable = |error| RecoverError::Value { key: key.to_vec(), error };
        let unknown = || RecoverError::Key { key: key.to_vec() };
        match &key[..2] {
            keys::PUTS => {
                let incarnation = Incarnation(u32::try_from(suffix).map_err(|_| unknown())?);
                self.recover_puts(number, incarnation, PutHistory::from_bytes(value).map_err(unreadable)?);
                Ok(())
            }
            keys::WILL => {
                self.hosted.wills.recover(WillId(number, suffix), value, now_ms).ok_or_else(unknown)
            }
            _ => self
                .hosted
                .sessions
                .entry(number)
                .or_default()
                .recover(key, suffix, value)
                .map_err(unreadable),
        }
    }

    /// Deletes the state of a device that is being removed, and returns its connections.
    pub(crate) fn remove_device(&mut self, number: DeviceNumber, commit: &mut Commit) -> Vec<ConnId> {
        self.replace_put_histories(number, PutHistories::default(), commit);
        self.put_histories.take(number, |histories| histories.is_empty());
        self.discard_hosted_session(number, commit);
        self.hosted.wills.remove_all(number, commit);
        self.timers.set(number, None);
        let conns = Vec::from_iter(self.links(number).map(|link| link.conn));
        conns.iter().for_each(|conn| _ = self.detach(*conn));
        conns
    }
}

impl Exchange<'_> {
    /// Sends a frame once the device's latest change is durable.
    fn respond(
        &self,
        number: DeviceNumber,
        (conn, request): (ConnId, RequestId),
        frame: Frame,
        out: &mut Vec<AreaEffect>,
    ) {
        let needs = Some(self.messages.mailbox(number).last_change());
        out.push(AreaEffect::Frame { conn, needs, request, frame });
    }
}
