//! The notices by which peers stop the copies of a version that have moved, and count their failures (versions.md#copies-that-have-moved).

use std::collections::BTreeMap;

use mq_wire::{MsgId, QMgrName};
use store::Batch;

use crate::area::Area;
use crate::area::messages::{PeerNotices, Transaction, UnconfirmedStop};
use crate::{DeviceName, Now};

impl Area {
    /// Returns whether [`Self::next_notices`] has any for a peer.
    #[doc(hidden)]
    pub fn has_notices_for(&self, peer: QMgrName) -> bool {
        self.messages.tracking().has_notices_for(peer)
    }

    /// Returns the next notices for a peer. Send them once all earlier changes are durable.
    #[doc(hidden)]
    pub fn next_notices(&mut self, peer: QMgrName) -> PeerNotices {
        self.messages.next_notices(peer)
    }

    /// Records that a peer has stored these notices, or runs a version that does not support them.
    #[doc(hidden)]
    pub fn confirm_notices(&mut self, peer: QMgrName, sent: &PeerNotices, is_supported: bool) {
        self.messages.confirm_notices(peer, sent, is_supported);
    }

    /// Applies the notices from a peer's newest link.
    #[doc(hidden)]
    pub fn apply_notices(&mut self, now: Now, peer: QMgrName, notices: PeerNotices, batch: &mut Batch) {
        if !notices.is_empty() {
            let mut tx = Transaction::default();
            self.messages.apply_notices(now, &self.registry, peer, notices, &mut tx);
            self.messages.commit(tx, batch);
        }
    }

    /// Iterates over the halts and cancellations that a peer with copies has not confirmed.
    #[doc(hidden)]
    pub fn unconfirmed_stops(&self) -> impl Iterator<Item = UnconfirmedStop> {
        self.messages.tracking().unconfirmed_stops()
    }

    /// Iterates over the messages whose failures a peer has not confirmed, each with that peer and the gateways that have them.
    #[doc(hidden)]
    pub fn unconfirmed_failures(&self) -> impl Iterator<Item = (QMgrName, MsgId, Vec<&str>)> {
        self.messages.tracking().unconfirmed_failures()
    }

    /// Returns the messages from peers whose failures no rollout will act on, each with the devices at which it has failed.
    #[doc(hidden)]
    pub fn failed_from_peers(&self) -> Vec<(MsgId, Vec<DeviceName>)> {
        let names = |numbers: Vec<_>| {
            numbers.into_iter().filter_map(|it| Some(self.registry.get(it)?.name)).collect()
        };
        let failed = self.messages.tracking().failed_from_peers();
        failed.into_iter().map(|(msg_id, numbers)| (msg_id, names(numbers))).collect()
    }

    /// Returns the messages whose copies here wait for the end of a halt, each with the name of the gateway that has halted it.
    #[doc(hidden)]
    pub fn suspended_messages(&self) -> BTreeMap<MsgId, &str> {
        self.messages.tracking().suspended_messages()
    }

    /// Sends the copies of one of those, although its origin has not ended the halt.
    #[doc(hidden)]
    pub fn overrule_halt(&mut self, msg_id: MsgId, batch: &mut Batch) {
        self.messages.overrule_halt(msg_id);
        self.messages.commit(Transaction::default(), batch);
    }
}
