//! Command events (CMDEV) and configuration events (CONFIGEV). They report the user, the command, and the
//! object's attributes before and after the change.

use mq_wire::pcf::{Parameter, ParameterId};
use mq_wire::{Reason, UserId};
use mqsc::{Attribute, Command, Display, DisplayedObject, Keyword, Name, ObjectKind, Outcome, Space, pcf};

use super::Event;
use crate::manager::QueueManager;

/// The object that a command targets, and its state before the command.
#[derive(Debug)]
pub(crate) struct Before {
    kind: ObjectKind,
    name: Name,
    object: Option<DisplayedObject>,
}

/// The origin of a command (MQEVO).
const CONSOLE: i32 = 1;
const MESSAGE: i32 = 3;

impl QueueManager {
    /// Captures the object that a command may change, if configuration events are enabled.
    pub(crate) fn before(&self, command: &Command) -> Option<Before> {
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
        self.hears(Attribute::CONFIGEV).then(|| Before { kind, name, object: self.object(kind, name) })
    }

    /// Raises the configuration and command events for a successful command.
    pub(crate) fn tell_command(&mut self, command: &Command, before: Option<Before>, outcome: &Outcome) {
        let user = self.giver.take();
        if matches!(outcome, Outcome::Failed(_)) {
            return;
        }
        if let Some(Before { kind, name, object }) = before {
            let now = self.object(kind, name);
            let (reason, objects) = match (object, now) {
                (None, Some(now)) => (Reason::CONFIG_CREATE_OBJECT, vec![now]),
                (Some(before), None) => (Reason::CONFIG_DELETE_OBJECT, vec![before]),
                (Some(before), Some(now)) => (Reason::CONFIG_CHANGE_OBJECT, vec![before, now]),
                (None, None) => return,
            };
            for object in objects {
                let event = Event::new(Attribute::CONFIGEV, reason).all(self.context(user));
                let event = event.int(ParameterId::IACF_OBJECT_TYPE, object_type(kind));
                self.tell(event.all(pcf::parameters(&object)));
            }
        }
        let silent = self.this.attributes.is(Attribute::CMDEV, Keyword::NODISPLAY);
        if self.hears(Attribute::CMDEV) && !(silent && matches!(command, Command::Display(_))) {
            let mut context = self.context(user);
            context.push(Parameter::int(ParameterId::IACF_COMMAND, pcf::command_id(command).0));
            let text = Parameter::text(ParameterId::CACF_COMMAND_MQSC, command.to_string());
            self.tell(Event::new(Attribute::CMDEV, Reason::COMMAND_MQSC).all(vec![
                Parameter::group(ParameterId::GACF_COMMAND_CONTEXT, context),
                Parameter::group(ParameterId::GACF_COMMAND_DATA, vec![text]),
            ]));
        }
    }

    /// Raises the command event for a DISPLAY that the caller runs in steps. `user` is set if the command
    /// arrived in a message.
    pub fn tell_displayed(&mut self, user: Option<UserId>, display: &Display) {
        if self.hears(Attribute::CMDEV) {
            self.giver = user;
            let shown = Outcome::Displayed(Vec::new());
            self.tell_command(&Command::Display(display.clone()), None, &shown);
        }
    }

    /// Returns the parameters that identify the issuer of a command. Without a user, the origin is the local
    /// console.
    fn context(&self, user: Option<UserId>) -> Vec<Parameter> {
        let origin = if user.is_some() { MESSAGE } else { CONSOLE };
        vec![
            Parameter::text(ParameterId::CACF_EVENT_USER_ID, format!("{:12}", user.unwrap_or_default())),
            Parameter::int(ParameterId::IACF_EVENT_ORIGIN, origin),
            Parameter::text(ParameterId::CACF_EVENT_Q_MGR, format!("{:48}", self.settings.name.to_string())),
        ]
    }

    /// Returns an object with all its stored attributes, with secrets masked.
    fn object(&self, kind: ObjectKind, name: Name) -> Option<DisplayedObject> {
        let definition = self.definition(kind, name)?;
        let masked = definition.attributes.masked();
        let attributes = masked.iter().map(|(attribute, value)| (attribute, value.clone()));
        Some(DisplayedObject { kind, name, attributes: attributes.collect() })
    }
}

/// Returns the MQOT value for a kind of object.
fn object_type(kind: ObjectKind) -> i32 {
    match kind.space() {
        Space::Queue => 1,
        Space::Namelist => 2,
        Space::Process => 3,
        Space::QueueManager => 5,
        Space::Channel | Space::ClientChannel => 6,
        Space::AuthInfo => 7,
        Space::Topic => 8,
        Space::CommInfo => 9,
        Space::Listener => 11,
        Space::Service => 12,
        _ => 0,
    }
}
