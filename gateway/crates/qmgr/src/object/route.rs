//! Explains name resolution to operators, for the `route` command: where a message would be sent, and why.

use std::fmt;

use mq_wire::{QMgrName, QName, Reason};

use crate::manager::QueueManager;
use crate::mqi::verb::{ConnId, Rights};
use crate::object::resolve::DestinationKind;

/// An explanation of how a name was resolved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteExplanation {
    /// The steps of the resolution, one sentence each.
    pub steps: Vec<String>,
    /// The result of the resolution.
    pub outcome: RouteOutcome,
}

/// The destination that a name resolves to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RouteOutcome {
    /// A queue on this queue manager.
    Local {
        /// The name of the local queue.
        queue: QName,
    },
    /// A queue on another queue manager.
    Remote {
        /// The name of the remote queue.
        queue: QName,
        /// The name of the remote queue manager.
        q_mgr: QMgrName,
        /// The local transmission queue.
        transmission_queue: QName,
    },
    /// A dynamic queue that MQOPEN would create. MQPUT1 fails with 2057.
    Model {
        /// The name of the model queue.
        queue: QName,
    },
    /// Resolution fails with this reason.
    Refused(Reason),
}

impl fmt::Display for RouteOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local { queue } => write!(f, "local {queue}"),
            Self::Remote { queue, q_mgr, transmission_queue } => {
                write!(f, "{queue} at {q_mgr} via {transmission_queue}")
            }
            Self::Model { queue } => write!(f, "a dynamic queue created from {queue}"),
            Self::Refused(reason) => write!(f, "{reason}"),
        }
    }
}

impl QueueManager {
    /// Routes opens and puts that pass all context through this transmission queue, until it is called again
    /// with `None`. The caller sets it around a single call, for a destination that the queue manager cannot
    /// resolve itself.
    pub fn divert(&mut self, transmission_queue: Option<QName>) {
        self.xmitq_override = transmission_queue;
    }

    /// Returns `true` if the connection has all permissions.
    pub fn has_all_rights(&self, conn: ConnId) -> bool {
        match self.connections.get(&conn).map(|connection| connection.rights) {
            Some(Rights::User(user)) => self.is_administrator(user),
            rights => rights == Some(Rights::Admin),
        }
    }

    /// Explains where a message for `queue` at `q_mgr` would be sent. A blank `q_mgr` means this queue
    /// manager.
    pub fn explain_route(&self, queue: QName, q_mgr: QMgrName) -> RouteExplanation {
        let mut steps = Vec::new();
        let found = match self.resolver().resolve(q_mgr, queue, &mut steps) {
            Ok(found) => found,
            Err(reason) => return RouteExplanation { steps, outcome: RouteOutcome::Refused(reason) },
        };
        for object in found.path.iter().filter_map(|number| self.directory.get(*number)) {
            if !object.attrs.put_enabled {
                let name = object.definition.queue_name();
                steps.push(format!("{name} has PUT(DISABLED): until it is altered, a put fails with 2051."));
            }
        }
        let local_queue = self.directory.get(found.local_queue).map(|object| object.definition.queue_name());
        let outcome = match found.kind {
            DestinationKind::Local => RouteOutcome::Local { queue: found.queue },
            DestinationKind::Model => RouteOutcome::Model { queue: found.queue },
            DestinationKind::Remote => RouteOutcome::Remote {
                queue: found.queue,
                q_mgr: found.q_mgr,
                transmission_queue: local_queue.unwrap_or_default(),
            },
        };
        RouteExplanation { steps, outcome }
    }
}
