//! The state that a socket's task keeps for each conversation. In the core, each conversation is a separate
//! connection with its own unit of work, handles and waiting get.

use std::collections::HashMap;
use std::sync::Arc;

use mq_wire::{CompCode, GetOptions, PutOptions};
use qmgr::{ConnId, Context, Verb};
use store::Position;

use super::convert::ReplyContext;
use crate::core::{Command, CoreHandle, DisconnectGuard, MqCommand};

/// The state of one conversation.
#[derive(Debug)]
pub(super) struct Conversation {
    /// The conversation's own core handle, which keeps its calls in order.
    pub(super) core: Arc<CoreHandle>,
    guard: DisconnectGuard,
    /// The saved context of each handle opened with MQOO_SAVE_ALL_CONTEXT, or `None` before its first get.
    contexts: HashMap<i32, Option<Box<Context>>>,
    /// Whether a unit of work may hold a put or get. A graceful stop then gives the conversation the grace
    /// period.
    pub(super) in_unit: bool,
    /// The position at which all asynchronous puts so far are durable.
    async_puts_position: Option<Position>,
}

impl Conversation {
    /// Creates a conversation with its own core connection.
    pub(super) fn new(core: CoreHandle) -> Self {
        let core = Arc::new(core);
        let guard =
            DisconnectGuard::new(Arc::clone(&core), Command::Mq(MqCommand::Closed { conn: core.conn() }));
        Self { core, guard, contexts: HashMap::new(), in_unit: false, async_puts_position: None }
    }

    /// Returns the conversation's connection id in the core.
    pub(super) fn conn(&self) -> ConnId {
        self.core.conn()
    }

    /// Closes the core connection, which backs out any open unit of work.
    pub(super) async fn close(self) {
        self.guard.notify().await;
    }

    /// Returns the context of the last message retrieved with a handle.
    pub(super) fn saved_context(&self, handle: i32) -> Option<Box<Context>> {
        self.contexts.get(&handle).cloned().flatten()
    }

    /// Records that a message was retrieved with a handle.
    pub(super) fn record_get(&mut self, in_unit: bool, handle: i32, context: Box<Context>) {
        self.in_unit |= in_unit;
        if let Some(saved) = self.contexts.get_mut(&handle) {
            *saved = Some(context);
        }
    }

    /// Updates the saved contexts when a handle is opened or closed.
    pub(super) fn record_open_or_close(&mut self, reply_context: &ReplyContext, reply: &qmgr::Reply) {
        match (reply_context, reply) {
            (ReplyContext::Open { save_context: true }, qmgr::Reply::Opened(opened)) => {
                self.contexts.insert(opened.handle, None);
            }
            // A warning (2241 or 2242) also closes the handle.
            (ReplyContext::Close { handle }, qmgr::Reply::Plain { cc, .. }) if *cc != CompCode::FAILED => {
                self.contexts.remove(handle);
            }
            _ => {}
        }
    }

    /// Records the start of a call, and returns whether its put or get may be under syncpoint. Only the
    /// response marks the unit of work as open, because a client that polls an empty queue has nothing to
    /// lose.
    pub(super) fn begin_call(&mut self, verb: &Verb) -> bool {
        match verb {
            Verb::Put(put) => put.pmo.options.contains(PutOptions::SYNCPOINT),
            Verb::Put1(put) => put.pmo.options.contains(PutOptions::SYNCPOINT),
            Verb::Get(get) => get.gmo.options.intersects(SYNCPOINT_OPTIONS),
            Verb::Commit | Verb::Back | Verb::Disconnect => {
                self.in_unit = false;
                false
            }
            _ => false,
        }
    }

    /// Records the response to a put.
    pub(super) fn record_put(&mut self, in_unit: bool, reply: &qmgr::Reply) {
        self.in_unit |= in_unit && matches!(reply, qmgr::Reply::Put(_));
    }

    /// Records the position at which an asynchronous put is durable.
    pub(super) fn record_async_put(&mut self, after_durable: Option<Position>) {
        self.async_puts_position = self.async_puts_position.max(after_durable);
    }

    /// Returns the position that a response must wait for, which includes earlier asynchronous puts.
    pub(super) fn required_position(&self, after_durable: Option<Position>) -> Option<Position> {
        self.async_puts_position.max(after_durable)
    }
}

/// The options that may place a get under syncpoint.
const SYNCPOINT_OPTIONS: GetOptions = GetOptions::SYNCPOINT.union(GetOptions::SYNCPOINT_IF_PERSISTENT);

#[cfg(test)]
mod tests {
    use mq_wire::{Mqgmo, Mqmd, Mqod, Mqpmo, Reason};

    use super::*;
    use crate::core::tests::read_first::get_three_segments;

    fn conversation() -> Conversation {
        Conversation::new(get_three_segments(GetOptions::BROWSE_FIRST, 0).0)
    }

    fn plain(cc: CompCode, reason: Reason) -> qmgr::Reply {
        qmgr::Reply::Plain { cc, reason }
    }

    #[tokio::test]
    async fn close_with_warning_drops_saved_context() {
        let mut conversation = conversation();
        let open = ReplyContext::Open { save_context: true };
        let opened = |handle| {
            let (od, options, defaults) = Default::default();
            let opened = qmgr::OpenResponse { handle, od, options, defaults };
            qmgr::Reply::Opened(Box::new(qmgr::OpenResponse { od: Mqod::default(), ..opened }))
        };
        for handle in 1..=3 {
            conversation.record_open_or_close(&open, &opened(handle));
        }
        let replies = [
            plain(CompCode::OK, Reason::NONE),
            plain(CompCode::WARNING, Reason(2241)),
            plain(CompCode::FAILED, Reason::HOBJ_ERROR),
        ];
        for (handle, reply) in (1..).zip(&replies) {
            conversation.record_open_or_close(&ReplyContext::Close { handle }, reply);
        }
        assert_eq!(conversation.contexts.keys().collect::<Vec<_>>(), [&3]);
    }

    #[tokio::test]
    async fn unit_opens_only_after_successful_call() {
        let mut conversation = conversation();
        let get = |options| {
            let gmo = Mqgmo { options, ..Mqgmo::default() };
            Verb::Get(Box::new(qmgr::GetRequest::new(1, gmo, 10)))
        };
        // A client that polls an empty queue does not delay a stop.
        assert!(conversation.begin_call(&get(GetOptions::SYNCPOINT)) && !conversation.in_unit);
        assert!(conversation.begin_call(&get(GetOptions::SYNCPOINT_IF_PERSISTENT)));
        assert!(!conversation.begin_call(&get(GetOptions::NO_SYNCPOINT)));
        conversation.record_get(false, 1, Box::default());
        assert!(!conversation.in_unit);
        conversation.record_get(true, 1, Box::default());
        assert!(conversation.in_unit);
        conversation.begin_call(&Verb::Commit);
        assert!(!conversation.in_unit);

        let (cc, reason, md) = (CompCode::OK, Reason::NONE, Mqmd::default());
        let done = qmgr::Reply::Put(Box::new(qmgr::PutResponse { cc, reason, md, pmo: Mqpmo::default() }));
        conversation.record_put(true, &plain(CompCode::FAILED, Reason::Q_FULL));
        conversation.record_put(false, &done);
        assert!(!conversation.in_unit);
        conversation.record_put(true, &done);
        assert!(conversation.in_unit);
    }
}
