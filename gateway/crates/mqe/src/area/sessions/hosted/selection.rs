//! The reports of an MQTT connection on which messages its subscriptions match (exactly-once.md#subscriptions).

use store::Id;

use crate::ConnId;
use crate::area::common::DeviceNumber;
use crate::area::messages::{Messages, Picker, UncheckedMessage};
use crate::area::sessions::link::Link;
use crate::area::sessions::{Exchange, Sessions};

/// The number of unmatched messages per device whose topics are kept for the operator.
const EXAMPLES_MAX: usize = 10;

/// A connection's report on which messages its subscriptions match.
#[doc(hidden)]
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct SelectionUpdate {
    /// If set, earlier results are discarded. The value is whether messages need checking from now on.
    pub restart: Option<bool>,
    /// The matching messages, each with its QoS.
    pub matched: Vec<(Id, u8)>,
    /// The other messages, each with its topic.
    pub unmatched: Vec<(Id, String)>,
}

/// The waiting messages that no subscription matched.
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct UnmatchedMessages<'a> {
    /// Their number, which is known only while the device is connected.
    pub count: Option<usize>,
    /// The latest of them, each with its topic.
    pub examples: Vec<&'a (Id, String)>,
}

impl Exchange<'_> {
    pub(crate) fn update_selection(&mut self, conn: ConnId, update: SelectionUpdate) {
        let Some(link) = self.sessions.link_of_mut(conn) else { return };
        let number = link.number;
        let is_selective = update.restart.unwrap_or(link.is_selective);
        link.is_selective = is_selective;
        let Some(session) = self.sessions.hosted.sessions.get_mut(&number) else { return };
        if update.restart.is_some() {
            session.unmatched.clear();
            self.messages.restart_selection(number, is_selective);
        }
        update.matched.into_iter().for_each(|(id, qos)| self.messages.select(number, id, qos));
        for example in
            update.unmatched.into_iter().filter(|(id, _)| self.messages.deselect(number, *id).is_some())
        {
            session.unmatched.retain(|(id, _)| *id != example.0);
            if session.unmatched.len() == EXAMPLES_MAX {
                session.unmatched.remove(0);
            }
            session.unmatched.push(example);
        }
    }

    pub(crate) fn unchecked_messages(&mut self, conn: ConnId, is_opening: bool) -> Vec<UncheckedMessage> {
        match self.sessions.number_of(conn).and_then(|number| self.sessions.link(number)) {
            Some(&Link { conn: receiver, number, is_selective, .. })
                if receiver == conn && (is_opening || is_selective) =>
            {
                self.messages
                    .unchecked(number, Picker { ahead: self.moves.transferred_ids(number), is_selective })
            }
            _ => Vec::new(),
        }
    }
}

impl Sessions {
    pub(crate) fn unmatched_messages(
        &self,
        number: DeviceNumber,
        messages: &Messages,
    ) -> Option<UnmatchedMessages<'_>> {
        let mailbox = messages.mailbox(number);
        let count = self.link(number).filter(|link| link.is_selective).map(|_| mailbox.unmatched_count());
        let may_be_waiting = |id: Id| {
            let may_be_offloaded = messages.offloaded().first_id(number).is_some_and(|first| first <= id);
            mailbox.queue.find(id).is_some() || (may_be_offloaded && !messages.tracking().is_withdrawn(id))
        };
        let examples =
            Vec::from_iter(self.session(number)?.unmatched.iter().filter(|(id, _)| may_be_waiting(*id)));
        (count.unwrap_or(examples.len()) > 0).then_some(UnmatchedMessages { count, examples })
    }
}
