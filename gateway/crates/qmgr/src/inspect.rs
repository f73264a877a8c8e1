//! An operator's access to individual messages. Unlike an MQI browse, it needs no handle and changes nothing.

use mq_wire::{QName, Reason};
use store::{Commit, Id};

use crate::local::{LockOwner, LockedMessage};
use crate::manager::QueueManager;
use crate::mqi::verb::Now;
use crate::queue::held::HeldMessage;
use crate::queue::index::Key;

/// The position of a message in its queue.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueuePosition(Key);

impl QueuePosition {
    /// Parses the displayed form.
    pub fn parse(text: &str) -> Option<Self> {
        let (class, order) = text.split_once('-')?;
        Some(Self(Key { class: class.parse().ok()?, order: order.parse().ok()? }))
    }
}

impl std::fmt::Display for QueuePosition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.0.class, self.0.order)
    }
}

impl QueueManager {
    /// Iterates over the available messages of a local queue after a position, without locking them.
    #[doc(hidden)]
    pub fn messages_after(
        &self,
        now: Now,
        queue: QName,
        after: Option<QueuePosition>,
    ) -> Result<impl Iterator<Item = (QueuePosition, LockedMessage)>, Reason> {
        let object = self.directory.by_name(queue).ok_or(Reason::UNKNOWN_OBJECT_NAME)?;
        let local = object.local.as_ref().ok_or(Reason::OPTION_NOT_VALID_FOR_TYPE)?;
        let entries = local.index.iter_after(after.map(|after| after.0));
        let live = entries.filter(move |(_, entry)| !entry.is_expired(now.wall_ms));
        Ok(live.map(|(key, entry)| (QueuePosition(key), LockedMessage::new(key, entry))))
    }

    /// Checks that a message is still available, and that its queue allows a get.
    #[doc(hidden)]
    pub fn may_take(&self, now: Now, queue: QName, position: QueuePosition, id: Id) -> Result<(), Reason> {
        let object = self.directory.by_name(queue).ok_or(Reason::UNKNOWN_OBJECT_NAME)?;
        match object.local.as_ref().and_then(|local| local.index.get(position.0)) {
            _ if !object.attrs.get_enabled => Err(Reason::GET_INHIBITED),
            _ if object.is_held_exclusively() => Err(Reason::OBJECT_IN_USE),
            Some(entry) if entry.id == id && !entry.is_expired(now.wall_ms) => Ok(()),
            _ => Err(Reason::NO_MSG_AVAILABLE),
        }
    }

    /// Deletes a message that [`Self::may_take`] has just accepted, in a unit that is about to commit.
    #[doc(hidden)]
    pub fn take_at(&mut self, now: Now, queue: QName, position: QueuePosition, commit: &mut Commit) {
        // The lock lasts only for this call, so its owner is irrelevant.
        const OWNER: LockOwner = LockOwner(0);
        if let Some(locked) = self.lock_at(now, queue, position, OWNER) {
            self.take_locked(OWNER, &[locked.id], commit);
        }
    }

    /// Locks a message that [`Self::may_take`] has just accepted.
    #[doc(hidden)]
    pub fn lock_at(
        &mut self,
        now: Now,
        queue: QName,
        QueuePosition(key): QueuePosition,
        lock_owner: LockOwner,
    ) -> Option<LockedMessage> {
        let number = self.directory.number(queue)?;
        let local = self.directory.local_mut(number)?;
        let entry = local.remove(key)?;
        local.uncommitted_gets += 1;
        let id = self.held.add(HeldMessage { queue: number, key, entry });
        self.locks.insert((lock_owner, id));
        self.monitor_gets(now, number, [id].into_iter());
        Some(LockedMessage::new(key, &entry))
    }

    /// Checks that a local queue would accept a message of this length now.
    #[doc(hidden)]
    pub fn predict_put(&self, queue: QName, length: usize) -> Result<(), Reason> {
        let object = self.directory.by_name(queue).ok_or(Reason::UNKNOWN_OBJECT_NAME)?;
        match &object.local {
            _ if !object.attrs.put_enabled => Err(Reason::PUT_INHIBITED),
            Some(_) if length > object.attrs.max_msgl as usize => Err(Reason::MSG_TOO_BIG_FOR_Q),
            Some(local) if local.depth() >= object.attrs.max_depth => Err(Reason::Q_FULL),
            _ => Ok(()),
        }
    }
}
