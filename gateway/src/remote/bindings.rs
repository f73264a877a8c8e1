//! Sends all ordered puts for a destination to the same instance of a cluster queue.
//!
//! MQPUT1 chooses an instance for each message, whatever DEFBIND says. So the first put opens the destination with
//! MQOO_BIND_ON_OPEN. The handle is kept only if no name can select that instance, because an open handle keeps
//! administrators from clearing, deleting or redefining a queue.

use std::collections::{BTreeMap, VecDeque};

use mq_wire::{CloseOptions, Mqod, ObjectName, OpenOptions, PutOptions, QMgrName, Reason};

use super::link::{Link, LinkError};
use super::puts::Put;

/// The maximum number of open destinations, which is far below IBM's default MAXHANDS.
const HANDLES_MAX: usize = 32;
/// The maximum number of remembered destinations without a handle.
const NAMES_MAX: usize = 1_024;

/// The way to reach a destination's instance.
#[derive(Debug, Clone, Copy)]
pub(super) enum Binding {
    /// MQPUT with this handle.
    Handle(i32),
    /// MQPUT1 with this queue manager name.
    Named(QMgrName),
}

/// The destinations that a connection has put to.
#[derive(Debug, Default)]
pub(super) struct Bindings {
    /// The least recently used comes first.
    handles: VecDeque<(Destination, i32)>,
    names: BTreeMap<Destination, QMgrName>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Destination {
    queue: ObjectName,
    q_mgr: QMgrName,
    sets_identity: bool,
}

impl Destination {
    fn of(put: &Put) -> Self {
        let sets_identity = put.options.contains(PutOptions::SET_IDENTITY_CONTEXT);
        Self { queue: put.od.object_name, q_mgr: put.od.object_q_mgr_name, sets_identity }
    }
}

impl Bindings {
    /// Returns the binding of a put's destination, and marks it as used.
    pub(super) fn find(&mut self, put: &Put) -> Option<Binding> {
        let destination = Destination::of(put);
        let Some(index) = self.handles.iter().rposition(|(other, _)| *other == destination) else {
            return self.names.get(&destination).copied().map(Binding::Named);
        };
        let (_, handle) = self.handles.remove(index)?;
        self.handles.push_back((destination, handle));
        Some(Binding::Handle(handle))
    }
}

/// Returns whether a refusal may only mean that a definition has changed since the destination was bound.
pub(crate) fn is_stale_binding(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::OBJECT_CHANGED
            | Reason::Q_DELETED
            | Reason::UNKNOWN_OBJECT_NAME
            | Reason::UNKNOWN_ALIAS_BASE_Q
    )
}

/// Returns the descriptor and options with which a destination of ordered puts is opened.
pub(crate) fn bound_open(od: Mqod, sets_identity: bool) -> (Mqod, OpenOptions) {
    let mut options = OpenOptions::OUTPUT | OpenOptions::BIND_ON_OPEN | OpenOptions::FAIL_IF_QUIESCING;
    options.set(OpenOptions::SET_IDENTITY_CONTEXT, sets_identity);
    // Version 3 returns the resolved names.
    (Mqod { version: 3, ..od }, options)
}

impl Link {
    /// Lets the queue manager choose the instance for a put's destination, and remembers it.
    pub(super) async fn bind(&mut self, put: &Put) -> Result<Binding, LinkError> {
        let destination = Destination::of(put);
        let (od, options) = bound_open(put.od.clone(), destination.sets_identity);
        let opened = match self.connection.open(od, options).await {
            // It is a model queue, for which MQPUT1 has the more helpful reason.
            Err(error) if error.reason() == Reason::DYNAMIC_Q_NAME_ERROR => {
                return Ok(Binding::Named(destination.q_mgr));
            }
            opened => opened?,
        };
        let named = if destination.q_mgr.is_blank() { self.q_mgr } else { destination.q_mgr };
        if opened.od.resolved_q_mgr_name != named {
            self.bind_to_handle(put, opened.handle).await?;
            return Ok(Binding::Handle(opened.handle));
        }
        self.close_destination(opened.handle).await?;
        if self.bindings.names.len() == NAMES_MAX {
            self.bindings.names.clear();
        }
        self.bindings.names.insert(destination, named);
        Ok(Binding::Named(named))
    }

    /// Makes ordered puts to the destination of `put` use an open handle.
    pub(crate) async fn bind_to_handle(&mut self, put: &Put, handle: i32) -> Result<(), LinkError> {
        self.bindings.handles.push_back((Destination::of(put), handle));
        if self.bindings.handles.len() > HANDLES_MAX {
            self.close_least_recently_used().await?;
        }
        Ok(())
    }

    /// Forgets the binding of a refused put, because some refusals last as long as it does.
    pub(super) async fn unbind(&mut self, put: &Put, reason: Reason) -> Result<(), LinkError> {
        let destination = Destination::of(put);
        self.bindings.names.remove(&destination);
        let handles = &mut self.bindings.handles;
        let index = handles.iter().position(|(other, _)| *other == destination);
        match index.and_then(|index| handles.remove(index)) {
            Some((_, handle)) => self.close_destination(handle).await,
            None if reason == Reason::HANDLE_NOT_AVAILABLE => self.close_least_recently_used().await,
            None => Ok(()),
        }
    }

    async fn close_least_recently_used(&mut self) -> Result<(), LinkError> {
        let Some((_, handle)) = self.bindings.handles.pop_front() else { return Ok(()) };
        self.close_destination(handle).await
    }

    /// Closes a handle for output. A refusal does not matter, because the handle is never used again.
    pub(super) async fn close_destination(&mut self, handle: i32) -> Result<(), LinkError> {
        match self.connection.close(handle, CloseOptions::empty()).await.map_err(LinkError::from) {
            Ok(_) | Err(LinkError::Refused(..)) => Ok(()),
            Err(link_error) => Err(link_error),
        }
    }
}
