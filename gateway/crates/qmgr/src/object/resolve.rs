//! Name resolution: maps the names in an object descriptor to a queue on this queue manager. It only reads
//! definitions, and can optionally record each step. The `route` module presents the steps to operators.
//!
//! Clusters are not supported, so a name that only a cluster could resolve is unknown (2085, 2087). A queue
//! manager alias for this queue manager may lead to one local definition of a remote queue, which always
//! leads to another queue manager. Resolution therefore cannot loop.

use mq_wire::{QMgrName, QName, Reason};
use mqsc::ObjectKind;

use crate::queue::{Directory, QueueObject};

/// The result of name resolution.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Resolution {
    /// The name of the destination queue.
    pub(crate) queue: QName,
    /// The name of the destination queue manager.
    pub(crate) q_mgr: QMgrName,
    /// The object number of the queue that is used on this queue manager: the destination itself, a
    /// transmission queue, or a model queue.
    pub(crate) local_queue: u64,
    pub(crate) kind: DestinationKind,
    /// The object numbers on the resolution path, from the opened object to the resolved queue.
    pub(crate) path: Vec<u64>,
}

/// The kind of destination that a name resolves to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DestinationKind {
    Local,
    /// A remote queue, reached through a transmission queue with an MQXQH.
    Remote,
    /// A model queue, from which a dynamic queue must be created.
    Model,
}

/// Collects the steps of a resolution. The implementation for `()` discards them at no cost.
pub(crate) trait Trace {
    fn record_step(&mut self, step: impl FnOnce() -> String);
}

impl Trace for () {
    fn record_step(&mut self, _: impl FnOnce() -> String) {}
}

impl Trace for Vec<String> {
    fn record_step(&mut self, step: impl FnOnce() -> String) {
        self.push(step());
    }
}

/// Resolves names against this queue manager's definitions.
pub(crate) struct Resolver<'a> {
    pub(crate) directory: &'a Directory,
    /// The name of this queue manager.
    pub(crate) local_q_mgr: QMgrName,
    /// The default transmission queue (DEFXMITQ).
    pub(crate) default_xmitq: QName,
}

impl Resolver<'_> {
    /// Resolves the names of an object descriptor.
    pub(crate) fn resolve(
        &self,
        q_mgr: QMgrName,
        queue: QName,
        trace: &mut impl Trace,
    ) -> Result<Resolution, Reason> {
        if !q_mgr.is_valid() {
            trace.record_step(|| format!("The queue manager name '{q_mgr}' is invalid."));
            return Err(Reason::UNKNOWN_OBJECT_Q_MGR);
        }
        if self.is_local(q_mgr) {
            trace.record_step(|| match q_mgr.is_blank() {
                true => {
                    format!("No queue manager is specified: {} resolves the queue locally.", self.local_q_mgr)
                }
                false => format!("{q_mgr} is this queue manager: it resolves the queue locally."),
            });
            return self.resolve_local(queue, Vec::new(), trace);
        }
        if queue.is_blank() {
            trace.record_step(|| format!("{q_mgr} is another queue manager, and no queue is specified."));
            return Err(Reason::REMOTE_Q_NAME_ERROR);
        }
        trace.record_step(|| {
            format!("{q_mgr} is not the local queue manager, so the queue of that name decides the route.")
        });
        let Some(object) = self.find(QName(q_mgr.0)) else {
            trace.record_step(|| format!("There is no queue {q_mgr}."));
            let local_queue = self.default_xmitq(trace)?;
            return Ok(remote_resolution(queue, q_mgr, local_queue, Vec::new()));
        };
        match object.definition.kind {
            ObjectKind::LocalQueue if object.attrs.transmission => {
                trace.record_step(|| format!("{q_mgr} is a transmission queue, so the message goes there."));
                Ok(remote_resolution(queue, q_mgr, object.number(), Vec::new()))
            }
            ObjectKind::LocalQueue => {
                trace.record_step(|| format!("{q_mgr} is a local queue, but not with USAGE(XMITQ)."));
                Err(Reason::XMIT_Q_USAGE_ERROR)
            }
            ObjectKind::RemoteQueue if object.attrs.rname.is_blank() => {
                let replacement = QMgrName(object.attrs.rqmname.0);
                if self.is_local(replacement) {
                    trace.record_step(|| format!("{q_mgr} is a queue manager alias of this queue manager."));
                    return self.resolve_local(queue, vec![object.number()], trace);
                }
                trace.record_step(|| format!("{q_mgr} is a queue manager alias of {replacement}."));
                let local_queue = self.transmission_queue(object.attrs.xmitq, replacement, trace)?;
                Ok(remote_resolution(queue, replacement, local_queue, vec![object.number()]))
            }
            kind => {
                trace.record_step(|| match kind {
                    ObjectKind::RemoteQueue => {
                        format!(
                            "{q_mgr} is a remote queue with an RNAME, so it is not a queue manager alias."
                        )
                    }
                    _ => format!(
                        "{q_mgr} is {}, which cannot resolve to a queue manager.",
                        describe_kind(kind)
                    ),
                });
                Err(Reason::UNKNOWN_REMOTE_Q_MGR)
            }
        }
    }

    /// Routes a destination through the transmission queue `via`, bypassing normal resolution.
    pub(crate) fn resolve_via(
        &self,
        via: QName,
        q_mgr: QMgrName,
        queue: QName,
    ) -> Result<Resolution, Reason> {
        let local_queue = self.transmission_queue(via, q_mgr, &mut ())?;
        Ok(remote_resolution(queue, q_mgr, local_queue, Vec::new()))
    }

    fn resolve_local(
        &self,
        queue: QName,
        mut path: Vec<u64>,
        trace: &mut impl Trace,
    ) -> Result<Resolution, Reason> {
        // IBM's clients check this queue for message security policies before they open a queue. It is
        // visible only to MQSC.
        let is_policy_queue = queue.0.as_bytes().starts_with(b"SYSTEM.PROTECTION.POLICY.QUEUE ");
        let Some(mut object) = self.find(queue).filter(|_| !is_policy_queue) else {
            trace.record_step(|| format!("There is no queue '{queue}'."));
            return Err(Reason::UNKNOWN_OBJECT_NAME);
        };
        path.push(object.number());
        if object.definition.kind == ObjectKind::AliasQueue {
            let target = object.attrs.target;
            trace.record_step(|| format!("{queue} is an alias queue: its TARGET is '{target}'."));
            if object.attrs.targets_topic {
                trace.record_step(|| format!("{target} is a topic, and topics are not supported."));
                return Err(Reason::FUNCTION_NOT_SUPPORTED);
            }
            let Some(base) = self.find(target) else {
                trace.record_step(|| format!("There is no queue '{target}'."));
                return Err(Reason::UNKNOWN_ALIAS_BASE_Q);
            };
            object = base;
            let kind = object.definition.kind;
            if matches!(kind, ObjectKind::AliasQueue | ObjectKind::ModelQueue) {
                trace.record_step(|| {
                    format!("{target} is {}, which cannot be the target of an alias.", describe_kind(kind))
                });
                return Err(Reason::ALIAS_BASE_Q_TYPE_ERROR);
            }
            path.push(object.number());
        }
        let queue = object.definition.queue_name();
        let destination_kind = match object.definition.kind {
            ObjectKind::RemoteQueue => return self.resolve_remote_definition(object, path, trace),
            ObjectKind::ModelQueue => {
                trace.record_step(|| {
                    format!("{queue} is a model queue: MQOPEN creates a dynamic queue from it.")
                });
                DestinationKind::Model
            }
            _ => {
                trace.record_step(|| match object.attrs.transmission {
                    true => {
                        format!("{queue} is a transmission queue: the application must supply the MQXQH.")
                    }
                    false => format!("{queue} is a local queue."),
                });
                DestinationKind::Local
            }
        };
        Ok(Resolution {
            queue,
            q_mgr: self.local_q_mgr,
            local_queue: object.number(),
            kind: destination_kind,
            path,
        })
    }

    /// Resolves a local definition of a remote queue.
    fn resolve_remote_definition(
        &self,
        object: &QueueObject,
        path: Vec<u64>,
        trace: &mut impl Trace,
    ) -> Result<Resolution, Reason> {
        let (attrs, name) = (&object.attrs, object.definition.queue_name());
        let q_mgr = QMgrName(attrs.rqmname.0);
        if attrs.rname.is_blank() {
            trace.record_step(|| {
                format!("{name} is a remote queue without an RNAME, so it cannot be opened as a queue.")
            });
            return Err(Reason::REMOTE_Q_NAME_ERROR);
        }
        trace.record_step(|| format!("{name} is a remote queue: {} at '{q_mgr}'.", attrs.rname));
        if self.is_local(q_mgr) {
            trace.record_step(|| "Its RQMNAME does not name another queue manager.".to_owned());
            return Err(Reason::UNKNOWN_REMOTE_Q_MGR);
        }
        let local_queue = self.transmission_queue(attrs.xmitq, q_mgr, trace)?;
        Ok(remote_resolution(attrs.rname, q_mgr, local_queue, path))
    }

    /// Returns the transmission queue for a definition: its XMITQ if set, otherwise the queue named after the
    /// remote queue manager, otherwise DEFXMITQ.
    fn transmission_queue(
        &self,
        xmitq: QName,
        q_mgr: QMgrName,
        trace: &mut impl Trace,
    ) -> Result<u64, Reason> {
        const REASONS: [Reason; 2] = [Reason::XMIT_Q_TYPE_ERROR, Reason::XMIT_Q_USAGE_ERROR];
        if xmitq.is_blank() {
            trace.record_step(|| format!("It has no XMITQ: a queue named {q_mgr} is looked up."));
            return match self.find(QName(q_mgr.0)) {
                Some(object) => check_transmission_queue(object, REASONS, trace),
                None => {
                    trace.record_step(|| format!("There is no queue {q_mgr}."));
                    self.default_xmitq(trace)
                }
            };
        }
        trace.record_step(|| format!("Its XMITQ is {xmitq}."));
        let Some(object) = self.find(xmitq) else {
            trace.record_step(|| format!("There is no queue {xmitq}."));
            return Err(Reason::UNKNOWN_XMIT_Q);
        };
        check_transmission_queue(object, REASONS, trace)
    }

    fn default_xmitq(&self, trace: &mut impl Trace) -> Result<u64, Reason> {
        let name = self.default_xmitq;
        if name.is_blank() {
            trace.record_step(|| "The queue manager has no DEFXMITQ, and belongs to no cluster.".to_owned());
            return Err(Reason::UNKNOWN_REMOTE_Q_MGR);
        }
        trace.record_step(|| format!("The DEFXMITQ of the queue manager is {name}."));
        let Some(object) = self.find(name) else {
            trace.record_step(|| format!("There is no queue {name}."));
            return Err(Reason::UNKNOWN_DEF_XMIT_Q);
        };
        check_transmission_queue(
            object,
            [Reason::DEF_XMIT_Q_TYPE_ERROR, Reason::DEF_XMIT_Q_USAGE_ERROR],
            trace,
        )
    }

    fn is_local(&self, q_mgr: QMgrName) -> bool {
        q_mgr.is_blank() || q_mgr == self.local_q_mgr
    }

    fn find(&self, name: QName) -> Option<&QueueObject> {
        self.directory.by_name(name)
    }
}

/// Checks that a queue can serve as a transmission queue, and returns its number. Fails with `not_local` or
/// `not_transmission` otherwise.
fn check_transmission_queue(
    object: &QueueObject,
    [not_local, not_transmission]: [Reason; 2],
    trace: &mut impl Trace,
) -> Result<u64, Reason> {
    let (name, kind) = (object.definition.queue_name(), object.definition.kind);
    if kind != ObjectKind::LocalQueue {
        trace.record_step(|| format!("{name} is {}, not a local queue.", describe_kind(kind)));
        return Err(not_local);
    }
    if !object.attrs.transmission {
        trace.record_step(|| format!("{name} is a local queue, but not with USAGE(XMITQ)."));
        return Err(not_transmission);
    }
    trace.record_step(|| format!("{name} is a transmission queue, so the message goes there."));
    Ok(object.number())
}

/// Returns the queue type with its article, for use in a sentence.
fn describe_kind(kind: ObjectKind) -> &'static str {
    match kind {
        ObjectKind::LocalQueue => "a local queue",
        ObjectKind::ModelQueue => "a model queue",
        ObjectKind::AliasQueue => "an alias queue",
        ObjectKind::RemoteQueue => "a remote queue",
        _ => "no queue",
    }
}

fn remote_resolution(queue: QName, q_mgr: QMgrName, local_queue: u64, mut path: Vec<u64>) -> Resolution {
    path.push(local_queue);
    Resolution { queue, q_mgr, local_queue, kind: DestinationKind::Remote, path }
}
