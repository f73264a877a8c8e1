//! DISPLAY: lists the requested objects in name order, a limited number in each step.

use std::fmt;
use std::ops::Bound;
use std::str::FromStr;

use mq_wire::QName;
use mqsc::{Display, DisplayedObject, Name, Namespace, ObjectKind, Pattern};

use crate::manager::QueueManager;
use crate::mqi::marks::HandleId;
use crate::mqi::verb::{ConnId, Now};
use crate::object::Definition;
use crate::queue::LocalQueue;

/// The maximum number of objects that one step examines.
const STEP_OBJECTS_MAX: usize = 1_000;
/// The maximum number of objects that one step returns. Showing all attributes of an object costs more than a
/// put, and applications wait in the meantime.
const STEP_RESULTS_MAX: usize = 4;

/// The position from which a DISPLAY continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DisplayCursor(CursorPosition);

/// The last object that was examined. It remains a valid position if the object is deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CursorPosition {
    Handle(HandleId),
    Queue(QName),
    Other(Namespace, Name),
}

/// The text form lets an external client request the next step.
impl fmt::Display for DisplayCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            CursorPosition::Handle((conn, number)) => write!(f, "Handle {}.{number}", conn.0),
            CursorPosition::Queue(name) => write!(f, "{:?} {name}", Namespace::Queue),
            CursorPosition::Other(namespace, name) => write!(f, "{namespace:?} {name}"),
        }
    }
}

impl FromStr for DisplayCursor {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("{text:?} is not a valid DISPLAY cursor");
        let (prefix, name) = text.split_once(' ').ok_or_else(invalid)?;
        if prefix == "Handle" {
            let handle = name
                .split_once('.')
                .and_then(|(conn, number)| Some((ConnId(conn.parse().ok()?), number.parse().ok()?)));
            return Ok(Self(CursorPosition::Handle(handle.ok_or_else(invalid)?)));
        }
        let name = QName::new(name).map_err(|_| invalid())?;
        let namespaces = ObjectKind::ALL.iter().map(|kind| kind.namespace());
        let namespace = namespaces
            .into_iter()
            .find(|namespace| format!("{namespace:?}") == prefix)
            .ok_or_else(invalid)?;
        Ok(Self(if namespace == Namespace::Queue {
            CursorPosition::Queue(name)
        } else {
            CursorPosition::Other(namespace, Name::from(name))
        }))
    }
}

impl QueueManager {
    /// Runs one step of a DISPLAY, from the start or after the cursor `from`. Returns the objects, and a
    /// cursor if there may be more. Objects that are defined or deleted between steps may or may not be
    /// shown.
    pub fn display(
        &self,
        now: Now,
        display: &Display,
        from: Option<DisplayCursor>,
    ) -> (Vec<DisplayedObject>, Option<DisplayCursor>) {
        let kinds = display.kinds;
        let (mut objects, mut examined) = (Vec::new(), 0);
        if from.is_none() {
            objects.extend(self.display_rules(display));
            objects.extend(self.display_running(display));
            objects.extend(self.display_status(now, display));
            objects.extend(self.display_channels(display));
        }
        if from.is_none() && kinds.contains(ObjectKind::QueueManager) {
            objects.extend(self.display_definition(display, &self.qmgr_definition, None));
        }
        let mut last_examined = from.map(|cursor| cursor.0);
        let shows_handles =
            kinds.contains(ObjectKind::QueueHandle) || kinds.contains(ObjectKind::ConnectionHandle);
        if shows_handles && matches!(last_examined, None | Some(CursorPosition::Handle(_))) {
            let after = if let Some(CursorPosition::Handle(id)) = last_examined { Some(id) } else { None };
            for (id, connection, handle) in self.handles_after(after) {
                if is_step_full(examined, &objects) {
                    return (objects, last_examined.map(DisplayCursor));
                }
                examined += 1;
                last_examined = Some(CursorPosition::Handle(id));
                objects.extend(self.display_handle(display, id, connection, handle));
            }
        }
        let matches_pattern = |name: Name| display.pattern.matches(name);
        // Matching names are contiguous in name order, and `first` is their lower bound.
        let (Pattern::Specific(first) | Pattern::Generic(first)) = display.pattern;
        let shows_status = kinds.contains(ObjectKind::QueueStatus);
        if !matches!(last_examined, Some(CursorPosition::Other(..)))
            && (shows_status || kinds.iter().any(ObjectKind::is_queue))
        {
            let start = match last_examined {
                Some(CursorPosition::Queue(name)) => Bound::Excluded(name),
                _ => Bound::Included(first.queue()),
            };
            for object in
                self.directory.iter_from(start).take_while(|object| matches_pattern(object.definition.name))
            {
                if is_step_full(examined, &objects) {
                    return (objects, last_examined.map(DisplayCursor));
                }
                examined += 1;
                last_examined = Some(CursorPosition::Queue(object.definition.queue_name()));
                if let Some(local) = object.local.as_deref().filter(|_| shows_status) {
                    let value = |attribute| self.queue_status(now, object, local, attribute);
                    objects.extend(display.object(ObjectKind::QueueStatus, object.definition.name, value));
                }
                if kinds.contains(object.definition.kind) {
                    objects.extend(self.display_definition(
                        display,
                        &object.definition,
                        object.local.as_deref(),
                    ));
                }
            }
        }
        let mut namespaces: Vec<Namespace> = kinds
            .iter()
            .filter(|kind| kind.is_defined() && !kind.is_queue())
            .map(ObjectKind::namespace)
            .collect();
        namespaces.sort_unstable();
        namespaces.dedup();
        for namespace in namespaces {
            let start = match last_examined {
                Some(CursorPosition::Other(last, _)) if last > namespace => continue,
                Some(CursorPosition::Other(last, name)) if last == namespace => {
                    Bound::Excluded((namespace, name))
                }
                _ => Bound::Included((namespace, first)),
            };
            let others = self.other_definitions.range((start, Bound::Unbounded));
            for ((object_namespace, name), definition) in
                others.take_while(|((object_namespace, name), _)| {
                    *object_namespace == namespace && matches_pattern(*name)
                })
            {
                if is_step_full(examined, &objects) {
                    return (objects, last_examined.map(DisplayCursor));
                }
                examined += 1;
                last_examined = Some(CursorPosition::Other(*object_namespace, *name));
                if kinds.contains(definition.kind) {
                    objects.extend(self.display_definition(display, definition, None));
                }
            }
        }
        (objects, None)
    }

    /// Returns the name of an object of these kinds that differs from `name` only in letter case.
    pub fn name_in_other_case(&self, kinds: mqsc::Kinds, name: Name) -> Option<Name> {
        let wanted = name.object();
        let queues = self.directory.iter_from(Bound::Unbounded).map(|object| &object.definition);
        let mut all = queues
            .chain(self.other_definitions.values())
            .filter(|found| kinds.contains(found.kind))
            .map(|found| found.name);
        all.find(|found| {
            *found != name && found.object().0.as_bytes().eq_ignore_ascii_case(wanted.0.as_bytes())
        })
    }

    /// Runs all steps of a DISPLAY.
    pub(crate) fn display_all(&self, now: Now, display: &Display) -> Vec<DisplayedObject> {
        let (mut objects, mut next) = self.display(now, display, None);
        while next.is_some() {
            let (more, after) = self.display(now, display, next);
            objects.extend(more);
            next = after;
        }
        objects
    }

    /// Returns the object's displayed form, or `None` if the filter excludes it.
    fn display_definition(
        &self,
        display: &Display,
        definition: &Definition,
        local: Option<&LocalQueue>,
    ) -> Option<DisplayedObject> {
        display.object(definition.kind, definition.name, |attribute| {
            self.attribute_value(definition, local, attribute)
        })
    }
}

fn is_step_full(examined: usize, objects: &[DisplayedObject]) -> bool {
    examined == STEP_OBJECTS_MAX || (examined > 0 && objects.len() >= STEP_RESULTS_MAX)
}
