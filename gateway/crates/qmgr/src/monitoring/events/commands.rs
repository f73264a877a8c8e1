//! Command events (CMDEV) and configuration events (CONFIGEV). They report the user, the command, and the
//! object's attributes before and after the change.

use mq_wire::pcf::{Parameter, ParameterId};
use mq_wire::{Reason, UserId};
use mqsc::{
    Attribute, Command, Display, DisplayedObject, Keyword, Name, Namespace, ObjectKind, Outcome, pcf,
};

use super::Event;
use crate::manager::QueueManager;

/// The object that a command targets, and its state before the command.
#[derive(Debug)]
pub(crate) struct ObjectSnapshot {
    kind: ObjectKind,
    name: Name,
    object: Option<DisplayedObject>,
}

/// The origin of a command (MQEVO).
const CONSOLE: i32 = 1;
const MESSAGE: i32 = 3;

impl QueueManager {
    /// Captures the object that a command may change, if configuration events are enabled.
    pub(crate) fn snapshot_before_command(&self, command: &Command) -> Option<ObjectSnapshot> {
        let (kind, name) = match command {
            Command::Define(define) => (define.kind, define.name),
            Command::Alter(alter) => (alter.kind, alter.name),
            Command::Delete(delete) => {
                let found = delete.kinds.iter().find(|kind| self.definition(*kind, delete.name).is_some());
                (found?, delete.name)
            }
            _ => return None,
        };
        let name = if kind == ObjectKind::QueueManager { Name::from(self.settings.name) } else { name };
        self.is_event_enabled(Attribute::CONFIGEV).then(|| ObjectSnapshot {
            kind,
            name,
            object: self.masked_object(kind, name),
        })
    }

    /// Raises the configuration and command events for a successful command.
    pub(crate) fn raise_command_events(
        &mut self,
        command: &Command,
        before: Option<ObjectSnapshot>,
        outcome: &Outcome,
    ) {
        let user = self.command_user.take();
        if matches!(outcome, Outcome::Failed(_)) {
            return;
        }
        if let Some(ObjectSnapshot { kind, name, object }) = before {
            let after = self.masked_object(kind, name);
            let (reason, objects) = match (object, after) {
                (None, Some(after)) => (Reason::CONFIG_CREATE_OBJECT, vec![after]),
                (Some(before), None) => (Reason::CONFIG_DELETE_OBJECT, vec![before]),
                (Some(before), Some(after)) => (Reason::CONFIG_CHANGE_OBJECT, vec![before, after]),
                (None, None) => return,
            };
            for object in objects {
                let event =
                    Event::new(Attribute::CONFIGEV, reason).with_parameters(self.command_context(user));
                let event = event.int(ParameterId::IACF_OBJECT_TYPE, object_type(kind));
                self.raise_event(event.with_parameters(pcf::parameters(&object)));
            }
        }
        let omits_display = self.qmgr_definition.attributes.is(Attribute::CMDEV, Keyword::NODISPLAY);
        if self.is_event_enabled(Attribute::CMDEV)
            && !(omits_display && matches!(command, Command::Display(_)))
        {
            let mut context = self.command_context(user);
            context.push(Parameter::int(ParameterId::IACF_COMMAND, pcf::command_id(command).0));
            let text = Parameter::text(ParameterId::CACF_COMMAND_MQSC, command.to_string());
            self.raise_event(Event::new(Attribute::CMDEV, Reason::COMMAND_MQSC).with_parameters(vec![
                Parameter::group(ParameterId::GACF_COMMAND_CONTEXT, context),
                Parameter::group(ParameterId::GACF_COMMAND_DATA, vec![text]),
            ]));
        }
    }

    /// Raises the command event for a DISPLAY that the caller runs in steps. `user` is set if the command
    /// arrived in a message.
    pub fn raise_display_event(&mut self, user: Option<UserId>, display: &Display) {
        if self.is_event_enabled(Attribute::CMDEV) {
            self.command_user = user;
            let outcome = Outcome::Displayed(Vec::new());
            self.raise_command_events(&Command::Display(display.clone()), None, &outcome);
        }
    }

    /// Returns the parameters that identify the issuer of a command. Without a user, the origin is the local
    /// console.
    fn command_context(&self, user: Option<UserId>) -> Vec<Parameter> {
        let origin = if user.is_some() { MESSAGE } else { CONSOLE };
        vec![
            Parameter::text(ParameterId::CACF_EVENT_USER_ID, format!("{:12}", user.unwrap_or_default())),
            Parameter::int(ParameterId::IACF_EVENT_ORIGIN, origin),
            Parameter::text(ParameterId::CACF_EVENT_Q_MGR, format!("{:48}", self.settings.name.to_string())),
        ]
    }

    /// Returns an object with all its stored attributes, with secrets masked.
    fn masked_object(&self, kind: ObjectKind, name: Name) -> Option<DisplayedObject> {
        let definition = self.definition(kind, name)?;
        let masked = definition.attributes.masked();
        let attributes = masked.iter().map(|(attribute, value)| (attribute, value.clone()));
        Some(DisplayedObject { kind, name, attributes: attributes.collect() })
    }
}

/// Returns the MQOT value for a kind of object.
fn object_type(kind: ObjectKind) -> i32 {
    match kind.namespace() {
        Namespace::Queue => 1,
        Namespace::Namelist => 2,
        Namespace::Process => 3,
        Namespace::QueueManager => 5,
        Namespace::Channel | Namespace::ClientChannel => 6,
        Namespace::AuthInfo => 7,
        Namespace::Topic => 8,
        Namespace::CommInfo => 9,
        Namespace::Listener => 11,
        Namespace::Service => 12,
        _ => 0,
    }
}
