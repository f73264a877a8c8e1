//! Command events (CMDEV) and configuration events (CONFIGEV). They report the user, the command, and the
//! object's attributes before and after the change.

use mq_wire::pcf::{Parameter, ParameterId};
use mq_wire::{Reason, UserId};
use mqsc::{
    Attribute, AttributeSelection, Attributes, Command, Display, DisplayedObject, Keyword, Kinds, Name,
    Namespace, ObjectKind, Outcome, RefreshConfiguration, pcf,
};
use store::Batch;

use super::Event;
use crate::clock::definition_date_time;
use crate::manager::QueueManager;
use crate::mqi::verb::{Effect, Now};

/// The object that a command targets, and its state before the command.
#[derive(Debug)]
pub(crate) struct ObjectSnapshot {
    kind: ObjectKind,
    name: Name,
    object: Option<DisplayedObject>,
    /// Whether configuration events were enabled before the command.
    had_events: bool,
}

/// The origin of a command (MQEVO).
const CONSOLE: i32 = 1;
const MESSAGE: i32 = 3;

impl QueueManager {
    /// Captures the object that a command may change, if configuration events are enabled or it may enable them.
    pub(crate) fn snapshot_before_command(&self, command: &Command) -> Option<ObjectSnapshot> {
        let (kind, name) = match command {
            Command::Define(define) => (define.kind, define.name),
            Command::Alter(alter) if RefreshConfiguration::from_command(command).is_none() => {
                (alter.kind, alter.name)
            }
            Command::Delete(delete) => {
                let found = delete.kinds.iter().find(|kind| self.definition(*kind, delete.name).is_some());
                (found?, delete.name)
            }
            _ => return None,
        };
        let name = if kind == ObjectKind::QueueManager { Name::from(self.settings.name) } else { name };
        let had_events = self.is_event_enabled(Attribute::CONFIGEV);
        if !had_events && kind != ObjectKind::QueueManager {
            return None;
        }
        Some(ObjectSnapshot { kind, name, object: self.masked_object(kind, name), had_events })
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
        // The commands that enable and disable configuration events have events too.
        if let Some(ObjectSnapshot { kind, name, object, had_events }) = before
            && (had_events || self.is_event_enabled(Attribute::CONFIGEV))
        {
            let after = self.masked_object(kind, name);
            let (reason, objects) = match (object, after) {
                (None, Some(after)) => (Reason::CONFIG_CREATE_OBJECT, vec![after]),
                (Some(before), None) => (Reason::CONFIG_DELETE_OBJECT, vec![before]),
                (Some(before), Some(after)) => (Reason::CONFIG_CHANGE_OBJECT, vec![before, after]),
                (None, None) => return,
            };
            for object in objects {
                let event = self.event_message(self.configuration_event(reason, user, &object));
                self.pending_events.push(event);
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

    /// Runs REFRESH QMGR TYPE(CONFIGEV). It stops at the first event that the queue refuses, so the queue's
    /// MAXDEPTH bounds the work. As in IBM MQ, the command succeeds even then.
    pub(crate) fn refresh_configuration(
        &mut self,
        now: Now,
        refresh: &RefreshConfiguration,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        if !self.is_event_enabled(Attribute::CONFIGEV) {
            let warning = "REFRESH QMGR wrote no events; enable them with ALTER QMGR CONFIGEV(ENABLED)";
            return out.push(Effect::Warn(warning.to_owned()));
        }
        let display = Display::new(refresh.kinds(), refresh.pattern, AttributeSelection::All);
        let mut next = Some(None);
        while let Some(from) = next {
            let (objects, cursor) = self.display(now, &display, from);
            next = cursor.map(Some);
            for DisplayedObject { kind, name, attributes } in objects {
                let attributes: Attributes = attributes.into_iter().collect();
                // A name does not restrict OBJECT(QMGR).
                let is_named = refresh.pattern.matches(name) || refresh.kinds() == Kinds::QUEUE_MANAGER;
                let is_temporary =
                    kind == ObjectKind::LocalQueue && attributes.is(Attribute::DEFTYPE, Keyword::TEMPDYN);
                if !is_named || is_temporary || !changed_within(now, refresh.minutes, &attributes) {
                    continue;
                }
                let object = masked(kind, name, &attributes);
                let event =
                    self.configuration_event(Reason::CONFIG_REFRESH_OBJECT, self.command_user, &object);
                let event = self.event_message(event);
                if let Err(reason) = self.put_pending_event(now, &event, batch, out) {
                    return out.push(Effect::Warn(format!(
                        "REFRESH QMGR stopped at the {kind} {name}, because {} refused its event with reason \
                         {reason}; make space on that queue, or select fewer objects",
                        event.queue
                    )));
                }
            }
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

    fn configuration_event(&self, reason: Reason, user: Option<UserId>, object: &DisplayedObject) -> Event {
        Event::new(Attribute::CONFIGEV, reason)
            .with_parameters(self.command_context(user))
            .int(ParameterId::IACF_OBJECT_TYPE, object_type(object.kind))
            .with_parameters(pcf::parameters(object))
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
        Some(masked(kind, name, &self.definition(kind, name)?.attributes))
    }
}

fn masked(kind: ObjectKind, name: Name, attributes: &Attributes) -> DisplayedObject {
    let attributes =
        attributes.masked().iter().map(|(attribute, value)| (attribute, value.clone())).collect();
    DisplayedObject { kind, name, attributes }
}

/// Returns whether an object satisfies INCLINT. One that has no alteration time always does.
fn changed_within(now: Now, minutes: i32, attributes: &Attributes) -> bool {
    let (date, time) =
        definition_date_time(now.wall_ms.saturating_sub(u64::from(minutes.unsigned_abs()) * 60_000));
    let altered = attributes.text(Attribute::ALTDATE).zip(attributes.text(Attribute::ALTTIME));
    minutes == 0 || altered.is_none_or(|altered| altered >= (date.as_str(), time.as_str()))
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
        Namespace::ChannelAuth => 1016,
        Namespace::Authority => 1022,
        _ => 0,
    }
}
