//! Authorizes puts whose destination is chosen by a user's message: reports, command responses and forwarded
//! messages. Without a check of the sender's rights, a user who may put to one queue could have anything
//! written to every other queue.

use mq_wire::{Mqod, OpenOptions, QMgrName, QName, Reason, UserId};

use super::{PUBLIC_GROUP, Rights};
use crate::manager::QueueManager;
use crate::object::DefinitionType;

impl QueueManager {
    /// Checks a put that a message from `user` requests. It is allowed if the user may put to the queue, or
    /// if the queue is dynamic, as reply queues are. A message without context has the rights of `nobody`. A
    /// user that is unknown here is allowed, because the message arrived through a channel or source that was
    /// authorized as a whole.
    pub fn may_put_for(&mut self, user: UserId, queue: QName, q_mgr: QMgrName) -> Result<(), Reason> {
        let user = match user {
            user if user.is_blank() => UserId::truncated(PUBLIC_GROUP),
            user if self.is_known_user(user) => user,
            _ => return Ok(()),
        };
        let od = Mqod { object_name: queue.into(), object_q_mgr_name: q_mgr, ..Mqod::default() };
        let target_queue = self.route(&od, OpenOptions::OUTPUT, Rights::Admin)?.local_queue;
        if self
            .directory
            .get(target_queue)
            .is_some_and(|queue| queue.definition.dynamic != DefinitionType::Predefined)
        {
            return Ok(());
        }
        self.route(&od, OpenOptions::OUTPUT, Rights::User(user)).map(drop)
    }

    /// Returns whether a user has an account or an authority record here.
    pub(super) fn is_known_user(&self, user: UserId) -> bool {
        self.settings.accounts.is_defined(&user) || self.rules.authorities.has_principal(user)
    }
}
