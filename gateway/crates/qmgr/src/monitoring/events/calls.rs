//! Events for failed calls: inhibited (INHIBTEV) or unauthorized (AUTHOREV) operations, and names that cannot
//! be resolved (LOCALEV, REMOTEEV).

use mq_wire::pcf::ParameterId;
use mq_wire::{ObjectName, ObjectType, OpenOptions, QMgrName, QName, Reason};
use mqsc::{Attribute, ObjectKind};

use super::{Event, Qualifier};
use crate::manager::QueueManager;
use crate::mqi::connection::Target;
use crate::mqi::verb::{ConnId, Verb};

/// The object of a call, saved so that an event can name it if the call fails.
#[derive(Debug, Clone, Copy)]
pub(crate) enum CallTarget {
    Nothing,
    Handle(i32),
    /// A handle that is being closed.
    Closing(i32),
    Object {
        object_type: ObjectType,
        name: ObjectName,
        q_mgr: QMgrName,
        options: OpenOptions,
    },
}

impl CallTarget {
    pub(crate) fn from_verb(verb: &Verb) -> Self {
        let (od, options) = match verb {
            Verb::Close { handle, .. } => return Self::Closing(*handle),
            Verb::Put(put) | Verb::PutFile(put, _) => return Self::Handle(put.handle),
            Verb::Get(get) => return Self::Handle(get.handle),
            Verb::Open(open) => (&open.od, open.options),
            Verb::Put1(put) | Verb::Put1File(put, _) => (&put.od, OpenOptions::OUTPUT),
            _ => return Self::Nothing,
        };
        Self::Object {
            object_type: od.object_type,
            name: od.object_name,
            q_mgr: od.object_q_mgr_name,
            options,
        }
    }
}

/// Returns the queue manager attribute that enables events for this failure reason.
fn enabling_attribute(reason: Reason) -> Option<Attribute> {
    Some(match reason {
        Reason::NOT_AUTHORIZED => Attribute::AUTHOREV,
        Reason::GET_INHIBITED | Reason::PUT_INHIBITED => Attribute::INHIBTEV,
        Reason::ALIAS_BASE_Q_TYPE_ERROR | Reason::UNKNOWN_ALIAS_BASE_Q | Reason::UNKNOWN_OBJECT_NAME => {
            Attribute::LOCALEV
        }
        Reason::DEF_XMIT_Q_TYPE_ERROR
        | Reason::DEF_XMIT_Q_USAGE_ERROR
        | Reason::Q_TYPE_ERROR
        | Reason::REMOTE_Q_NAME_ERROR
        | Reason::UNKNOWN_DEF_XMIT_Q
        | Reason::UNKNOWN_REMOTE_Q_MGR
        | Reason::UNKNOWN_XMIT_Q
        | Reason::XMIT_Q_TYPE_ERROR
        | Reason::XMIT_Q_USAGE_ERROR => Attribute::REMOTEEV,
        _ => return None,
    })
}

impl QueueManager {
    /// Raises the event for a failed call, if there is one and it is enabled.
    pub(crate) fn raise_failed_call_event(&mut self, conn: ConnId, target: CallTarget, reason: Reason) {
        let Some(switch) = enabling_attribute(reason).filter(|switch| self.is_event_enabled(*switch)) else {
            return;
        };
        let Some(connection) = self.connections.get(&conn) else { return };
        let (object_type, name, q_mgr, options) = match target {
            CallTarget::Nothing => return,
            CallTarget::Object { object_type, name, q_mgr, options } => {
                (object_type, name, q_mgr, Some(options))
            }
            CallTarget::Handle(handle) | CallTarget::Closing(handle) => {
                let Some(Target::Queue(route)) = connection.handles.get(&handle).map(|handle| &handle.target)
                else {
                    return;
                };
                let Some(object) = self.directory.get(route.named_object) else { return };
                (ObjectType::Q, object.definition.name.object(), QMgrName::BLANK, None)
            }
        };
        let id = match object_type {
            ObjectType::PROCESS => ParameterId::CA_PROCESS_NAME,
            ObjectType::NAMELIST => ParameterId::CA_NAMELIST_NAME,
            _ => ParameterId::CA_Q_NAME,
        };
        let mut event = Event::new(switch, reason);
        if reason == Reason::NOT_AUTHORIZED {
            let closes = matches!(target, CallTarget::Closing(_));
            let qualifier = if closes { Qualifier::CloseNotAuthorized } else { Qualifier::OpenNotAuthorized };
            event = event.qualified(qualifier).chars(ParameterId::CACF_USER_IDENTIFIER, connection.user);
            if let Some(options) = options {
                let options = i32::try_from(options.bits()).unwrap_or(i32::MAX);
                event = event.int(ParameterId::IACF_OPEN_OPTIONS, options);
            }
        }
        event = event.chars(id, name.0);
        if let Some((id, indirect)) = self.indirect_name(name.into(), reason) {
            event = event.chars(id, indirect.0);
            if let Some(kind) = self.queue_kind(indirect).filter(|_| is_type_error(reason)) {
                event = event.int(ParameterId::IA_Q_TYPE, kind.type_number().unwrap_or_default());
            }
        }
        event = event
            .int(ParameterId::IA_APPL_TYPE, connection.appl_type.0)
            .chars(ParameterId::CACF_APPL_NAME, connection.appl_name);
        if reason != Reason::GET_INHIBITED {
            event = event.chars(ParameterId::CACF_OBJECT_Q_MGR_NAME, q_mgr.0);
        }
        self.raise_event(event);
    }

    /// Returns the name that caused the failure, if it is not the requested one but an alias target or a
    /// transmission queue.
    fn indirect_name(&self, name: QName, reason: Reason) -> Option<(ParameterId, QName)> {
        let object = self.directory.by_name(name);
        match reason {
            Reason::ALIAS_BASE_Q_TYPE_ERROR | Reason::UNKNOWN_ALIAS_BASE_Q => {
                let object = object.filter(|object| object.definition.kind == ObjectKind::AliasQueue)?;
                Some((ParameterId::CA_BASE_OBJECT_NAME, object.attrs.target))
            }
            Reason::DEF_XMIT_Q_TYPE_ERROR | Reason::DEF_XMIT_Q_USAGE_ERROR | Reason::UNKNOWN_DEF_XMIT_Q => {
                Some((ParameterId::CA_XMIT_Q_NAME, self.resolver().default_xmitq))
            }
            Reason::XMIT_Q_TYPE_ERROR | Reason::XMIT_Q_USAGE_ERROR | Reason::UNKNOWN_XMIT_Q => {
                let attrs = &object?.attrs;
                let named = if attrs.xmitq.is_blank() { attrs.rqmname } else { attrs.xmitq };
                Some((ParameterId::CA_XMIT_Q_NAME, named))
            }
            _ => None,
        }
    }
}

fn is_type_error(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::ALIAS_BASE_Q_TYPE_ERROR | Reason::DEF_XMIT_Q_TYPE_ERROR | Reason::XMIT_Q_TYPE_ERROR
    )
}
