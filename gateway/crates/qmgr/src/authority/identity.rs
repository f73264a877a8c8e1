//! Keeps a sender without authority to set context from choosing the user of a message on a transmission queue. Group
//! senders, cancellation and exits rely on that user.
//!
//! IBM MQ refuses such a sender. Here the put succeeds with the verified user, so that honest applications keep working.

use bytes::{Bytes, BytesMut};
use mq_wire::{Coding, DataDescription, Mqmd, Mqxqh, PropertyHeaders, Reader, UserId, Writer};

use super::authority_set::{AuthoritySet, ObjectType};
use super::connect::queue_manager_profile;
use super::{AccessRefusal, RefusedCall, Rights};
use crate::manager::QueueManager;
use crate::message::context::Sender;
use crate::mqi::connection::Route;

/// The offset of the UserIdentifier in an MQXQH.
const USER_OFFSET: usize = Mqxqh::MSG_DESC_OFFSET + 196;

impl QueueManager {
    /// Returns the last put whose user was replaced since the previous call.
    #[doc(hidden)]
    pub fn take_replaced_user(&mut self) -> Option<AccessRefusal> {
        self.rules.replaced_user.take()
    }

    /// Returns whether the data of a put on this route is read as a transmission queue message.
    pub(crate) fn takes_raw_header(&self, route: &Route) -> bool {
        self.is_direct_xmitq_put(route) || (!route.remote && self.is_drained(route))
    }

    /// Returns whether an application may choose the user of a message on this route.
    pub(crate) fn may_set_identity(&mut self, rights: Rights, route: &Route) -> bool {
        let Rights::User(user) = rights else { return rights == Rights::Admin };
        let Some(queue) = self.directory.get(route.local_queue).map(|queue| queue.definition.name) else {
            return false;
        };
        let on_queue = self.effective_authorities(user, ObjectType::QUEUE, queue);
        let on_queue_manager = self.effective_authorities(user, ObjectType::QMGR, queue_manager_profile());
        [AuthoritySet::SETID, AuthoritySet::SETALL].into_iter().any(|required| {
            [on_queue, on_queue_manager]
                .into_iter()
                .all(|granted| required.without(granted) == AuthoritySet::NONE)
        })
    }

    /// Gives the MQXQH in `data` the user of the completed descriptor `md`. Returns the changed data, and the length
    /// of its tail that is unchanged.
    pub(crate) fn with_verified_user(
        &mut self,
        sender: &Sender<'_>,
        route: &Route,
        md: &Mqmd,
        data: &Bytes,
    ) -> Option<(Bytes, usize)> {
        // A source also accepts properties in front of the header.
        let headers = PropertyHeaders::parse(DataDescription::from_md(md), data);
        let start = headers.data_offset;
        let DataDescription { encoding, ccsid, .. } = headers.data_description;
        let coding = Coding::detect(encoding, ccsid, &data[start..]);
        let mut header = Mqxqh::decode(&mut Reader::new(&data[start..], coding)).ok()?;
        let claimed = std::mem::replace(&mut header.msg_desc.user_identifier, md.user_identifier);
        // A put without context may still name its own user.
        if claimed == md.user_identifier || (md.user_identifier.is_blank() && claimed == sender.user) {
            return None;
        }
        if !claimed.is_blank() {
            let user = if md.user_identifier.is_blank() { sender.user } else { md.user_identifier };
            self.record_replaced_user(user, claimed, route);
        }
        let mut encoded = BytesMut::new();
        header.encode(&mut Writer::new(&mut encoded, coding));
        let end = USER_OFFSET + size_of::<UserId>();
        let mut changed = BytesMut::from(&data[..]);
        changed.get_mut(start + USER_OFFSET..start + end)?.copy_from_slice(encoded.get(USER_OFFSET..end)?);
        Some((changed.freeze(), data.len() - start - end))
    }

    /// Returns the user for a message that a channel with the MCAUSER `partner` relays. A partner speaks for its own
    /// users, but needs authority to send to devices as a user that is known here.
    pub(crate) fn relayed_user(&mut self, partner: UserId, claimed: UserId, route: &Route) -> UserId {
        if claimed == partner
            || !self.is_drained(route)
            || !self.is_known_user(claimed)
            || self.may_set_identity(Rights::User(partner), route)
        {
            return claimed;
        }
        self.record_replaced_user(partner, claimed, route);
        partner
    }

    /// Returns whether the gateway reads the queue in which a route ends.
    fn is_drained(&self, route: &Route) -> bool {
        self.directory.get(route.local_queue).is_some_and(|queue| {
            let name = queue.definition.queue_name();
            self.drain_set.contains(queue) || (self.watched.contains(&name) && name != Self::command_queue())
        })
    }

    fn record_replaced_user(&mut self, user: UserId, claimed: UserId, route: &Route) {
        let Some(queue) = self.directory.get(route.local_queue).map(|queue| queue.definition.name) else {
            return;
        };
        let objects = [(ObjectType::QMGR, queue_manager_profile()), (ObjectType::QUEUE, queue)];
        let grants =
            objects.map(|(kind, name)| self.explain_refusal(user, kind, name, AuthoritySet::SETID).1);
        let request = format!("put to {queue} as user {:?}", claimed.text());
        let rule = "its message was accepted without that name".to_owned();
        let remedy = if user.is_blank() { String::new() } else { grants.join(" and ") };
        self.rules.replaced_user = Some(AccessRefusal::new(RefusedCall::Open, user, request, rule, remedy));
    }
}
