//! Applies DEFINE and ALTER to stored definitions, and to the handles and gets that use them.

use mq_wire::{QName, Reason};
use mqsc::{Attributes, Name, Namespace, ObjectKind};
use store::{Batch, Commit, Position};

use crate::manager::QueueManager;
use crate::monitoring::settings::MonitoringSettings;
use crate::mqi::connection::Target;
use crate::mqi::marks::Marks;
use crate::mqi::verb::{Effect, Now};
use crate::object::{CachedAttributes, Definition, DefinitionType};
use crate::queue::QueueObject;
use crate::queue::extra_attributes::ExtraAttributeTable;
use crate::trigger::TriggerEvent;

impl QueueManager {
    /// Adds a new definition. `attributes` must be the complete set.
    pub(crate) fn add_definition(
        &mut self,
        now: Now,
        kind: ObjectKind,
        name: Name,
        attributes: Attributes,
        position: Position,
        commit: &mut Commit,
    ) {
        let number = self.new_object_number(commit);
        let definition = Definition {
            kind,
            name,
            number,
            created_ms: now.wall_ms,
            altered_ms: now.wall_ms,
            dynamic: DefinitionType::Predefined,
            attributes,
        };
        commit.set(definition.key(), definition.encode());
        if kind.is_queue() {
            self.directory.add(QueueObject::new(definition, position));
        } else {
            self.other_definitions.insert((kind.namespace(), name), definition);
        }
    }

    /// Changes attributes of a queue. Handles whose route changes become invalid (2041). Waiting gets fail if
    /// gets are inhibited (2016).
    pub(crate) fn alter_queue(
        &mut self,
        now: Now,
        number: u64,
        attributes: &Attributes,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        let Some(object) = self.directory.get_mut(number) else { return };
        object.definition.attributes.merge(attributes);
        object.definition.altered_ms = now.wall_ms;
        let cached = CachedAttributes::from_attributes(&object.definition.attributes);
        let old = std::mem::replace(&mut object.attrs, cached);
        let route_changed = !old.same_route(&object.attrs);
        let was_inhibited = !old.get_enabled;
        if let Some(local) = object.local.as_deref_mut() {
            local.stats.on_alter(attributes);
        }
        let (reordered, inhibited) = (old.fifo != object.attrs.fifo, !object.attrs.get_enabled);
        let (trigger, trigger_changed) =
            (&object.attrs.trigger, object.attrs.trigger.is_enabled_or_changed(&old.trigger));
        let init_q = trigger.init_q;
        object.version += u32::from(route_changed);
        if object.definition.dynamic != DefinitionType::Temporary {
            object.position = batch.position();
            let mut commit = Commit::default();
            commit.set(object.definition.key(), object.definition.encode());
            batch.commit(commit);
        }
        if reordered {
            object.reorder(&self.extra_attributes);
        }
        self.directory.update_init_q(number, old.trigger.init_q, init_q);
        if trigger_changed {
            self.queue_trigger_event(number, TriggerEvent::Changed);
        } else if was_inhibited && !inhibited {
            self.queue_trigger_event(number, TriggerEvent::GetEnabled);
        }
        if route_changed {
            self.fail_waiting_gets_by_route(|route| route.includes(number), Reason::OBJECT_CHANGED, out);
        }
        if was_inhibited && !inhibited && self.is_watched(number) {
            self.queues_with_arrivals.insert(number);
        }
        if inhibited {
            self.fail_waiting_gets_by_route(|route| route.includes(number), Reason::GET_INHIBITED, out);
        }
    }

    /// Changes attributes of an object other than a queue.
    pub(crate) fn alter_non_queue(
        &mut self,
        now: Now,
        namespace: Namespace,
        name: Name,
        attributes: &Attributes,
        batch: &mut Batch,
    ) {
        let Some(definition) = self.other_definitions.get_mut(&(namespace, name)) else { return };
        definition.attributes.merge(attributes);
        definition.altered_ms = now.wall_ms;
        let mut commit = Commit::default();
        commit.set(definition.key(), definition.encode());
        batch.commit(commit);
    }

    /// Changes attributes of the queue manager.
    pub(crate) fn alter_queue_manager(&mut self, now: Now, attributes: &Attributes, batch: &mut Batch) {
        self.qmgr_definition.attributes.merge(attributes);
        self.monitoring = MonitoringSettings::from_attributes(&self.qmgr_definition.attributes);
        self.qmgr_definition.altered_ms = now.wall_ms;
        self.qmgr_definition_position = batch.position();
        let mut commit = Commit::default();
        commit.set(self.qmgr_definition.key(), self.qmgr_definition.encode());
        batch.commit(commit);
    }

    /// Returns whether the queue is open under any name, or has uncommitted messages.
    pub(crate) fn is_in_use(&self, number: u64) -> bool {
        let held =
            self.directory.local(number).is_some_and(|local| local.open > 0 || local.uncommitted() > 0);
        held || self.connections.values().any(|connection| {
            connection.handles.values().any(|handle| match &handle.target {
                Target::Queue(route) => route.includes(number),
                Target::QueueManager | Target::Other(..) => false,
            })
        })
    }

    /// Returns whether `attributes` would change where messages are routed, or who may get them.
    pub(crate) fn changes_route(&self, number: u64, attributes: &Attributes) -> bool {
        let Some(object) = self.directory.get(number) else { return false };
        let mut altered = object.definition.attributes.clone();
        altered.merge(attributes);
        !CachedAttributes::from_attributes(&altered).same_route(&object.attrs)
    }

    /// Returns the attributes that a DEFINE inherits, which are the current ones of the default object for
    /// `kind`.
    pub(crate) fn inherited_attributes(&self, kind: ObjectKind) -> Attributes {
        let name = kind.default_object().and_then(|name| QName::new(name).ok());
        let definition = name.and_then(|name| self.definition(kind, Name::from(name)));
        definition.map_or_else(|| Attributes::defaults(kind), |definition| definition.attributes.clone())
    }

    /// Returns the definition with this kind and name.
    pub(crate) fn definition(&self, kind: ObjectKind, name: Name) -> Option<&Definition> {
        let found = match kind {
            ObjectKind::QueueManager => Some(&self.qmgr_definition),
            kind if kind.is_queue() => self.directory.by_name(name.queue()).map(|object| &object.definition),
            kind => self.other_definitions.get(&(kind.namespace(), name)),
        };
        found.filter(|definition| definition.kind == kind)
    }
}

impl QueueObject {
    /// Rebuilds the index in the delivery order that the definition specifies.
    fn reorder(&mut self, specials: &ExtraAttributeTable) {
        let Some(mut local) = self.local.take() else { return };
        // Browse marks refer to index keys, which are about to change.
        local.marks = Marks::default();
        for selection in local.selector_caches.values_mut() {
            selection.reset();
        }
        let index = std::mem::take(&mut local.index);
        for (key, entry) in index.iter_after(None) {
            local.index.insert(self.key(entry.priority, key.order), *entry, specials.for_entry(entry));
        }
        self.local = Some(local);
    }
}
