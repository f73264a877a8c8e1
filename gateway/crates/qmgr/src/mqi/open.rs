//! MQOPEN and MQCLOSE: creates and closes handles, enforces exclusive input, and creates and deletes dynamic
//! queues.

use std::sync::Arc;

use mq_wire::{
    Chars, CloseOptions, CompCode, Mqod, ObjectName, ObjectType, OpenOptions, QMgrName, QName, Reason,
    is_name_byte,
};
use mqsc::{Attribute, Keyword, Name, Namespace, ObjectKind, row};
use store::{Batch, Commit, Id};

use crate::authority::{AccessRequest, ObjectType as Protected, is_system_name, queue_manager_profile};
use crate::error::reason;
use crate::manager::{QueueManager, Response, success_reply, written_position};
use crate::mqi::connection::{Handle, Route, Target};
use crate::mqi::marks::HandleId;
use crate::mqi::put::reject_distribution_list;
use crate::mqi::verb::{ConnId, Effect, Now, OpenRequest, OpenResponse, QueueDefaults, Reply, Rights};
use crate::object::resolve::{DestinationKind, Resolution};
use crate::object::{Definition, DefinitionType};
use crate::queue::QueueObject;
use crate::queue::index::MatchCriteria;
use crate::queue::selection::SelectorCache;
use crate::selector::MessageSelector;
use crate::trigger::TriggerEvent;

const INPUT: OpenOptions =
    OpenOptions::INPUT_AS_Q_DEF.union(OpenOptions::INPUT_SHARED).union(OpenOptions::INPUT_EXCLUSIVE);
/// Options that require a local queue.
const LOCAL_ONLY: OpenOptions = INPUT.union(OpenOptions::BROWSE).union(OpenOptions::SET);
const SET_CONTEXT: OpenOptions = OpenOptions::SET_IDENTITY_CONTEXT.union(OpenOptions::SET_ALL_CONTEXT);
const CONTEXT: OpenOptions =
    SET_CONTEXT.union(OpenOptions::PASS_IDENTITY_CONTEXT).union(OpenOptions::PASS_ALL_CONTEXT);
/// Options that require resolving the name to its destination, instead of opening only the named definition.
const DESTINATION: OpenOptions =
    INPUT.union(OpenOptions::BROWSE).union(OpenOptions::OUTPUT).union(OpenOptions::RESOLVE_NAMES);

/// The options allowed on objects that hold no messages.
const ATTRIBUTES_ONLY: OpenOptions =
    OpenOptions::INQUIRE.union(OpenOptions::FAIL_IF_QUIESCING).union(OpenOptions::ALTERNATE_USER_AUTHORITY);

/// The maximum length of a dynamic queue's name prefix.
const DYNAMIC_PREFIX_MAX: usize = 33;

impl QueueManager {
    pub(crate) fn open(
        &mut self,
        now: Now,
        conn: ConnId,
        request: OpenRequest,
        selector: Option<Arc<MessageSelector>>,
        batch: &mut Batch,
    ) -> Result<Response, Reason> {
        let OpenRequest { mut od, options } = request;
        if od.object_type == ObjectType::TOPIC {
            return Err(Reason::FUNCTION_NOT_SUPPORTED);
        }
        check_options(options)?;
        self.check_quiescing(conn, options.contains(OpenOptions::FAIL_IF_QUIESCING))?;
        let connection = self.connections.get(&conn).ok_or(Reason::HCONN_ERROR)?;
        self.check_handle_limits(connection)?;
        let rights = connection.rights;
        if od.version >= 2 && od.recs_present < 0 {
            return Err(Reason::RECS_PRESENT_ERROR);
        }
        reject_distribution_list(&od)?;
        check_selector(&od, options, selector.is_some())?;
        match od.object_type {
            ObjectType::Q => {}
            ObjectType::Q_MGR => return self.open_queue_manager(conn, od, options),
            ObjectType::NAMELIST | ObjectType::PROCESS => {
                return self.open_process_or_namelist(conn, od, options);
            }
            _ => return Err(Reason::OBJECT_TYPE_ERROR),
        }
        let mut route = self.route(&od, options, rights)?;
        let mut created_queue = false;
        let mut after_durable = self.required_position(route.named_object);
        if self
            .directory
            .get(route.local_queue)
            .is_some_and(|object| object.definition.kind == ObjectKind::ModelQueue)
        {
            let (number, temporary) =
                self.create_dynamic_queue(now, route.local_queue, &od, rights, batch)?;
            let object = self.directory.get(number).ok_or(Reason::UNEXPECTED_ERROR)?;
            let name = object.definition.queue_name();
            created_queue = temporary;
            if let (Rights::User(user), false) = (rights, temporary) {
                let mut commit = Commit::default();
                self.grant_to_creator(user, name.into(), &mut commit);
                batch.commit(commit);
            }
            after_durable = (!temporary).then(|| batch.position());
            route = Route {
                queue: name,
                local_queue: number,
                path: vec![(number, 0)],
                named_object: number,
                ..route
            };
            (od.object_name, od.object_q_mgr_name) = (name.into(), self.settings.name);
        }
        let input = self.register_open(&route, options)?;
        set_od_output(&mut od, &route, options, self.directory.get(route.local_queue), self.settings.name);
        let defaults = self.directory.get(route.named_object).map(queue_defaults);
        let effective_options =
            self.directory.get(route.named_object).map_or(options, |object| with_read_ahead(options, object));
        let selection = selector.filter(|selector| !selector.is_always_true()).map(|selector| {
            let msg_id = selector.required_msg_id().map(|id| self.hash_id(&id.0));
            let correl_id = selector.required_correl_id().map(|id| self.hash_id(&id.0));
            SelectorCache::new(selector, MatchCriteria { msg_id, correl_id, ..MatchCriteria::default() })
        });
        let (queue, target) = (route.local_queue, Target::Queue(Arc::new(route)));
        let handle =
            self.add_handle(conn, Handle { input, created_queue, ..Handle::new(options, target) })?;
        if let Some((local, selection)) = self.directory.local_mut(queue).zip(selection) {
            local.selector_caches.insert((conn, handle), selection);
        }
        let opened = OpenResponse { handle, od, options: effective_options, defaults };
        Ok(Response::deferred(after_durable, Reply::Opened(Box::new(opened))))
    }

    /// Resolves the names in an object descriptor, then checks permissions and options against the result.
    pub(crate) fn route(&mut self, od: &Mqod, options: OpenOptions, rights: Rights) -> Result<Route, Reason> {
        let name = QName::from(od.object_name);
        let alternate = od.alternate_user_id;
        let access_request =
            |name: Name| AccessRequest { object_type: Protected::QUEUE, name, options, alternate };
        if !options.intersects(DESTINATION) && self.is_this_q_mgr(od.object_q_mgr_name) {
            let object = self.directory.by_name(name).ok_or(Reason::UNKNOWN_OBJECT_NAME)?;
            let kind = object.definition.kind;
            if matches!(kind, ObjectKind::AliasQueue | ObjectKind::RemoteQueue) {
                let (number, version) = (object.number(), object.version);
                self.authorise(rights, access_request(name.into()))?;
                if kind == ObjectKind::RemoteQueue && options.intersects(LOCAL_ONLY) {
                    return Err(Reason::OPTION_NOT_VALID_FOR_TYPE);
                }
                let path = vec![(number, version)];
                let (queue, q_mgr) = (QName::BLANK, QMgrName::BLANK);
                return Ok(Route {
                    queue,
                    q_mgr,
                    remote: true,
                    local_queue: number,
                    path,
                    named_object: number,
                });
            }
        }
        let found = match self.xmitq_override.filter(|_| options.contains(OpenOptions::PASS_ALL_CONTEXT)) {
            Some(via) => self.resolver().resolve_via(via, od.object_q_mgr_name, name)?,
            None => self.resolver().resolve(od.object_q_mgr_name, name, &mut ())?,
        };
        let Resolution { queue, q_mgr, local_queue: used, kind: destination_kind, path } = found;
        if !self.is_this_q_mgr(od.object_q_mgr_name) {
            // A queue manager alias allows only puts, even if it resolves to this queue manager (IBM MQ
            // reference, reasons 2045 and 2057).
            if options.intersects(LOCAL_ONLY | OpenOptions::INQUIRE) {
                return Err(Reason::OPTION_NOT_VALID_FOR_TYPE);
            }
            if destination_kind == DestinationKind::Model {
                return Err(Reason::Q_TYPE_ERROR);
            }
        }
        let named_object = *path.first().ok_or(Reason::UNEXPECTED_ERROR)?;
        let mut protected = self.protected_object(&path).ok_or(Reason::UNEXPECTED_ERROR)?;
        // A handler that may put to the destination needs no further authority because its put is diverted.
        if let (Some(_), Rights::User(user)) = (self.xmitq_override, rights)
            && let Ok(direct) = self.resolver().resolve(od.object_q_mgr_name, name, &mut ())
            && let Some(destination) = self.protected_object(&direct.path)
            && self.may_pass_messages_to(user, destination)
        {
            protected = destination;
        }
        self.authorise(rights, access_request(protected))?;
        if matches!(rights, Rights::Device | Rights::DeviceAs(_)) {
            // Devices may not put commands or raw transmission messages, even through an alias.
            let raw = destination_kind != DestinationKind::Remote
                && self.directory.get(used).is_some_and(|used| used.attrs.transmission);
            // A forged trigger message could make a trigger monitor start any program.
            let is_initiation_queue = destination_kind != DestinationKind::Remote
                && self.directory.queues_with_init_q(queue).into_iter().next().is_some();
            if raw || is_initiation_queue || is_system_name(queue.into()) {
                return Err(self.deny_device_put(rights, queue.into()));
            }
        }
        if destination_kind == DestinationKind::Remote && options.intersects(LOCAL_ONLY) {
            return Err(Reason::OPTION_NOT_VALID_FOR_TYPE);
        }
        let version = |number: &u64| Some((*number, self.directory.get(*number)?.version));
        let path = path.iter().filter_map(version).collect();
        Ok(Route {
            queue,
            q_mgr,
            remote: destination_kind == DestinationKind::Remote,
            local_queue: used,
            path,
            named_object,
        })
    }

    /// Returns the object on which permissions are checked: the named one or, for a queue manager alias, the one that it
    /// resolves to.
    fn protected_object(&self, path: &[u64]) -> Option<Name> {
        let is_alias = |object: &QueueObject| {
            object.definition.kind == ObjectKind::RemoteQueue && object.attrs.rname.is_blank()
        };
        let mut named = path.iter().filter_map(|number| self.directory.get(*number));
        named.find(|object| !is_alias(object)).map(|object| object.definition.name)
    }

    /// Adds a handle to its queue's open counts, or fails with 2042 if that conflicts with exclusive input.
    /// Returns whether input is exclusive, or `None` if the handle is not open for input.
    fn register_open(&mut self, route: &Route, options: OpenOptions) -> Result<Option<bool>, Reason> {
        let Some(object) = self.directory.get_mut(route.local_queue) else {
            return Err(Reason::UNEXPECTED_ERROR);
        };
        let Some(local) = object.local.as_deref_mut() else { return Ok(None) };
        let mut input = None;
        if options.intersects(INPUT) {
            let requested = options.contains(OpenOptions::INPUT_EXCLUSIVE)
                || (options.contains(OpenOptions::INPUT_AS_Q_DEF) && object.attrs.def_exclusive);
            let exclusive = requested || !object.attrs.share;
            if local.exclusive || (exclusive && local.open_input > 0) {
                return Err(Reason::OBJECT_IN_USE);
            }
            local.exclusive = exclusive;
            local.open_input += 1;
            input = Some(exclusive);
        }
        local.open += 1;
        local.open_output += u32::from(options.contains(OpenOptions::OUTPUT));
        if input.is_some() && local.open_input == 1 {
            let name = object.definition.queue_name();
            self.on_init_q_opened(name);
        }
        Ok(input)
    }

    /// Gives a handle to a connection, and returns its number.
    fn add_handle(&mut self, conn: ConnId, handle: Handle) -> Result<i32, Reason> {
        let connection = self.connections.get_mut(&conn).ok_or(Reason::HCONN_ERROR)?;
        self.open_handles += 1;
        Ok(connection.add_handle(handle))
    }

    /// Removes a closed handle from the open counts.
    fn unregister_open(&mut self, handle_id: HandleId, handle: &Handle) {
        self.open_handles = self.open_handles.saturating_sub(1);
        let Target::Queue(route) = &handle.target else { return };
        let Some(local) = self.directory.local_mut(route.local_queue) else { return };
        local.selector_caches.remove(&handle_id);
        local.open = local.open.saturating_sub(1);
        if handle.options.contains(OpenOptions::OUTPUT) {
            local.open_output = local.open_output.saturating_sub(1);
        }
        if let Some(exclusive) = handle.input {
            local.open_input = local.open_input.saturating_sub(1);
            local.exclusive = local.exclusive && !exclusive;
            if local.open_input == 0 {
                if exclusive && local.index.len() > 0 && self.is_watched(route.local_queue) {
                    self.queues_with_arrivals.insert(route.local_queue);
                }
                self.queue_trigger_event(route.local_queue, TriggerEvent::Closed);
            }
        }
    }

    fn open_queue_manager(
        &mut self,
        conn: ConnId,
        mut od: Mqod,
        options: OpenOptions,
    ) -> Result<Response, Reason> {
        self.check_local(od.object_q_mgr_name)?;
        if !od.object_name.is_blank() {
            return Err(Reason::NAME_NOT_VALID_FOR_TYPE);
        }
        if !ATTRIBUTES_ONLY.contains(options) {
            return Err(Reason::OPTION_NOT_VALID_FOR_TYPE);
        }
        let rights = self.connections.get(&conn).ok_or(Reason::HCONN_ERROR)?.rights;
        let (object_type, name, alternate) = (Protected::QMGR, queue_manager_profile(), od.alternate_user_id);
        self.authorise(rights, AccessRequest { object_type, name, options, alternate })?;
        if od.version >= 2 {
            (od.known_dest_count, od.unknown_dest_count, od.invalid_dest_count) = (1, 0, 0);
        }
        if od.version >= 3 {
            (od.resolved_q_name, od.resolved_q_mgr_name) = (ObjectName::BLANK, QMgrName::BLANK);
        }
        let handle = Handle::new(options, Target::QueueManager);
        let after_durable = crate::queue::position_to_await(self.qmgr_definition_position);
        let handle = self.add_handle(conn, handle)?;
        Ok(Response::deferred(
            after_durable,
            Reply::Opened(Box::new(OpenResponse { handle, od, options, defaults: None })),
        ))
    }

    /// Opens a process or a namelist.
    fn open_process_or_namelist(
        &mut self,
        conn: ConnId,
        mut od: Mqod,
        options: OpenOptions,
    ) -> Result<Response, Reason> {
        self.check_local(od.object_q_mgr_name)?;
        let (namespace, object_type) = match od.object_type {
            ObjectType::PROCESS => (Namespace::Process, Protected::PROCESS),
            ObjectType::NAMELIST => (Namespace::Namelist, Protected::NAMELIST),
            _ => return Err(Reason::OBJECT_TYPE_ERROR),
        };
        let name = Name::from(QName(od.object_name.0));
        if !self.other_definitions.contains_key(&(namespace, name)) {
            return Err(Reason::UNKNOWN_OBJECT_NAME);
        }
        let rights = self.connections.get(&conn).ok_or(Reason::HCONN_ERROR)?.rights;
        self.authorise(
            rights,
            AccessRequest { object_type, name, options, alternate: od.alternate_user_id },
        )?;
        if !ATTRIBUTES_ONLY.contains(options) {
            return Err(Reason::OPTION_NOT_VALID_FOR_TYPE);
        }
        if od.version >= 3 {
            (od.resolved_q_name, od.resolved_q_mgr_name) = (ObjectName::BLANK, QMgrName::BLANK);
        }
        let handle = self.add_handle(conn, Handle::new(options, Target::Other(namespace, name)))?;
        Ok(Response::immediate(Reply::Opened(Box::new(OpenResponse { handle, od, options, defaults: None }))))
    }

    fn is_this_q_mgr(&self, q_mgr: QMgrName) -> bool {
        q_mgr.is_blank() || q_mgr == self.settings.name
    }

    fn check_local(&self, q_mgr: QMgrName) -> Result<(), Reason> {
        if self.is_this_q_mgr(q_mgr) { Ok(()) } else { Err(Reason::UNKNOWN_OBJECT_Q_MGR) }
    }

    /// Creates a dynamic queue from a model queue. Returns its object number and whether it is temporary.
    fn create_dynamic_queue(
        &mut self,
        now: Now,
        model: u64,
        od: &Mqod,
        rights: Rights,
        batch: &mut Batch,
    ) -> Result<(u64, bool), Reason> {
        self.authorise_dynamic(rights, QName::from(od.dynamic_q_name).into())?;
        self.check_space_for_definition()?;
        let model = self.directory.get(model).ok_or(Reason::UNEXPECTED_ERROR)?;
        let mut attributes = model.definition.attributes.clone();
        let temporary = !attributes.is(Attribute::DEFTYPE, Keyword::PERMDYN);
        let requested = DynamicName::parse(od.dynamic_q_name)?;
        if let DynamicName::Exact(name) = requested
            && self.directory.number(name).is_some()
        {
            return Err(Reason::OBJECT_ALREADY_EXISTS);
        }
        // Nothing may fail after this point, because allocating a number may add a new reservation to
        // `commit`, which must then be written.
        let mut commit = Commit::default();
        let (number, name) = loop {
            let number = self.new_object_number(&mut commit);
            let name = requested.expand(self.new_unique_number(batch.start()));
            if self.directory.number(name).is_none() {
                break (number, name);
            }
        };
        // A local queue does not store DEFTYPE as an attribute. It is derived from how the queue was created.
        let inherited = attributes.iter().filter(|(attribute, _)| *attribute != Attribute::DEFTYPE);
        attributes = inherited.map(|(attribute, value)| (attribute, value.clone())).collect();
        let definition = Definition {
            kind: ObjectKind::LocalQueue,
            name: Name::from(name),
            number,
            created_ms: now.wall_ms,
            altered_ms: now.wall_ms,
            dynamic: if temporary { DefinitionType::Temporary } else { DefinitionType::Permanent },
            attributes,
        };
        let mut position = store::Position::default();
        if !temporary {
            commit.set(definition.key(), definition.encode());
            position = batch.position();
        }
        batch.commit(commit);
        self.directory.add(QueueObject::new(definition, position));
        Ok((number, temporary))
    }

    pub(crate) fn close(
        &mut self,
        now: Now,
        conn: ConnId,
        number: i32,
        options: CloseOptions,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<Response, Reason> {
        let known = CloseOptions::DELETE | CloseOptions::DELETE_PURGE | CloseOptions::QUIESCE;
        let delete_options = CloseOptions::DELETE | CloseOptions::DELETE_PURGE;
        if !known.contains(options) || options.contains(delete_options) {
            return Err(Reason::OPTIONS_ERROR);
        }
        let connection = self.connections.get(&conn).ok_or(Reason::HCONN_ERROR)?;
        let handle = connection.handle(number)?.clone();
        let mut after_durable = None;
        let warning = handle.incomplete_warning();
        // Closing a deleted queue succeeds regardless of the delete options (IBM MQ reference, reason 2052).
        let is_deleted = |route: &Route| !route.remote && self.directory.get(route.local_queue).is_none();
        let is_deleted = matches!(&handle.target, Target::Queue(route) if is_deleted(route));
        if options.intersects(delete_options) && !is_deleted {
            let (purge, rights) = (options.contains(CloseOptions::DELETE_PURGE), connection.rights);
            self.check_delete(&handle, purge)?;
            if let Target::Queue(route) = &handle.target {
                if !handle.created_queue {
                    self.authorise_delete(rights, route.queue.into(), purge)?;
                }
                self.remove_handle(now, conn, number, batch, out);
                self.delete_queue(now, route.local_queue, batch, out);
                after_durable = written_position(batch);
            }
        } else {
            self.remove_handle(now, conn, number, batch, out);
            self.delete_temporary_queue(now, &handle, batch, out);
        }
        let reply = match warning {
            None => success_reply(),
            Some(reason) => Reply::Plain { cc: CompCode::WARNING, reason },
        };
        Ok(Response::deferred(after_durable, reply))
    }

    /// Checks that MQCO_DELETE is allowed for the handle. Fails with 2045 or 2055 otherwise.
    fn check_delete(&self, handle: &Handle, purge: bool) -> Result<(), Reason> {
        let Target::Queue(route) = &handle.target else { return Err(Reason::OPTION_NOT_VALID_FOR_TYPE) };
        route.check(&self.directory)?;
        let object = self.directory.get(route.local_queue).ok_or(Reason::Q_DELETED)?;
        let Some(local) = object.local.as_deref() else { return Err(Reason::OPTION_NOT_VALID_FOR_TYPE) };
        if route.remote || object.definition.dynamic == DefinitionType::Predefined {
            return Err(Reason::OPTION_NOT_VALID_FOR_TYPE);
        }
        let temporary = object.definition.dynamic == DefinitionType::Temporary;
        // Only the handle that created a temporary queue may delete it.
        if temporary && !handle.created_queue {
            return Err(Reason::OPTION_NOT_VALID_FOR_TYPE);
        }
        if !temporary && (local.uncommitted() > 0 || (!purge && local.depth() > 0)) {
            return Err(Reason::Q_NOT_EMPTY);
        }
        Ok(())
    }

    /// Removes a handle and fails the gets that are waiting on it.
    fn remove_handle(
        &mut self,
        now: Now,
        conn: ConnId,
        number: i32,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        let Some(connection) = self.connections.get(&conn) else { return };
        for (queue, turn) in connection.waiting_gets.clone() {
            let waits = self.directory.local(queue).and_then(|local| local.waiting.get(turn));
            if waits.is_some_and(|waiter| waiter.plan.handle == number) {
                self.fail_waiting_get(queue, turn, Reason::HOBJ_ERROR, out);
            }
        }
        let Some(connection) = self.connections.get_mut(&conn) else { return };
        if let Some(handle) = connection.handles.remove(&number) {
            self.unregister_open((conn, number), &handle);
            self.release_browse_state(now, (conn, number), &handle, batch, out);
        }
    }

    /// Deletes the temporary dynamic queue that `handle` created, if any.
    fn delete_temporary_queue(
        &mut self,
        now: Now,
        handle: &Handle,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        if let (true, Target::Queue(route)) = (handle.created_queue, &handle.target) {
            self.delete_queue(now, route.local_queue, batch, out);
        }
    }

    /// Closes all handles of a connection.
    pub(crate) fn close_all(&mut self, now: Now, conn: ConnId, batch: &mut Batch, out: &mut Vec<Effect>) {
        let Some(connection) = self.connections.get_mut(&conn) else { return };
        for (number, handle) in std::mem::take(&mut connection.handles) {
            self.unregister_open((conn, number), &handle);
            self.release_browse_state(now, (conn, number), &handle, batch, out);
            self.delete_temporary_queue(now, &handle, batch, out);
        }
    }

    /// Deletes a queue and its available messages. Messages held by units of work are deleted when those
    /// units end.
    pub(crate) fn delete_queue(&mut self, now: Now, number: u64, batch: &mut Batch, out: &mut Vec<Effect>) {
        self.delete_queue_with(now, number, Commit::default(), batch, out);
    }

    /// Like `delete_queue`, but writes the deletion in one record with the changes in `commit`.
    pub(crate) fn delete_queue_with(
        &mut self,
        now: Now,
        number: u64,
        mut commit: Commit,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        self.fail_waiting_gets_on_queue(number, Reason::Q_DELETED, out);
        self.move_delayed_to_index(number);
        let Some(object) = self.directory.remove(number) else { return };
        self.queues_with_arrivals.remove(&number);
        let durable = object.definition.dynamic != DefinitionType::Temporary;
        if durable {
            commit.remove(object.definition.key());
        }
        if object.definition.dynamic == DefinitionType::Permanent {
            self.remove_object_authorities(Protected::QUEUE, object.definition.name, &mut commit);
        }
        if let Some(local) = object.local {
            let all = durable.then_some(Id::from_u64(u64::MAX));
            self.discard(now, number, local.index, all, &mut commit);
            if local.expired > 0 {
                commit.remove(crate::object::key::expired(number));
            }
        }
        batch.commit(commit);
    }
}

/// The requested name of a dynamic queue.
enum DynamicName {
    Exact(QName),
    /// A prefix. The trailing `*` is replaced with a unique suffix.
    Generic(String),
}

impl DynamicName {
    fn parse(requested: ObjectName) -> Result<Self, Reason> {
        let text = requested.trimmed();
        let (prefix, generic) = match text.split_last() {
            Some((b'*', prefix)) => (prefix, true),
            Some(_) => (text, false),
            None => return Err(reason::DYNAMIC_Q_NAME_ERROR),
        };
        let too_long = generic && prefix.len() > DYNAMIC_PREFIX_MAX;
        if too_long || !prefix.iter().all(|byte| is_name_byte(*byte)) {
            return Err(reason::DYNAMIC_Q_NAME_ERROR);
        }
        if generic {
            Ok(Self::Generic(prefix.iter().map(|byte| char::from(*byte)).collect()))
        } else {
            Ok(Self::Exact(requested.into()))
        }
    }

    fn expand(&self, unique: u64) -> QName {
        match self {
            Self::Exact(name) => *name,
            // The prefix has at most 33 characters, which leaves 15 digits. A late reply to a queue from before a restore
            // must not reach another application.
            Self::Generic(prefix) => QName(Chars::truncated(&format!("{prefix}{:015X}", unique % (1 << 60)))),
        }
    }
}

fn check_options(options: OpenOptions) -> Result<(), Reason> {
    let at_most_one = |mask: OpenOptions| (options & mask).bits().count_ones() <= 1;
    let binding = OpenOptions::BIND_ON_OPEN | OpenOptions::BIND_NOT_FIXED | OpenOptions::BIND_ON_GROUP;
    let access =
        LOCAL_ONLY | OpenOptions::OUTPUT | OpenOptions::INQUIRE | OpenOptions::RESOLVE_NAMES | binding;
    let read_ahead = OpenOptions::NO_READ_AHEAD | OpenOptions::READ_AHEAD;
    let known = options.unknown() == 0 && options.intersects(access);
    let exclusive = at_most_one(INPUT) && at_most_one(binding) && at_most_one(read_ahead);
    let context = !options.intersects(CONTEXT) || options.contains(OpenOptions::OUTPUT);
    let save = !options.contains(OpenOptions::SAVE_ALL_CONTEXT) || options.intersects(INPUT);
    let co_op = !options.contains(OpenOptions::CO_OP) || options.contains(OpenOptions::BROWSE);
    let multicast = !options.contains(OpenOptions::NO_MULTICAST) || options.contains(OpenOptions::OUTPUT);
    let is_valid = known && exclusive && context && save && co_op && multicast;
    if is_valid { Ok(()) } else { Err(Reason::OPTIONS_ERROR) }
}

/// Rejects a selection string unless a queue is opened for input or browsing (2516), and one that the caller
/// has not parsed (2551).
pub(crate) fn check_selector(od: &Mqod, options: OpenOptions, is_parsed: bool) -> Result<(), Reason> {
    let reads = od.object_type == ObjectType::Q && options.intersects(INPUT | OpenOptions::BROWSE);
    match (od.version >= 4 && od.selection_string.length > 0, reads, is_parsed) {
        (true, false, _) => Err(reason::SELECTOR_INVALID_FOR_TYPE),
        (true, true, false) => Err(Reason::SELECTION_NOT_AVAILABLE),
        _ => Ok(()),
    }
}

/// Applies DEFREADA to the options.
fn with_read_ahead(options: OpenOptions, object: &QueueObject) -> OpenOptions {
    match object.definition.attributes.keyword(Attribute::DEFREADA) {
        Some(Keyword::DISABLED) => (options - OpenOptions::READ_AHEAD) | OpenOptions::NO_READ_AHEAD,
        Some(Keyword::YES) if !options.contains(OpenOptions::NO_READ_AHEAD) => {
            options | OpenOptions::READ_AHEAD
        }
        _ => options,
    }
}

/// Returns the put and get defaults of the named definition.
fn queue_defaults(object: &QueueObject) -> QueueDefaults {
    let attributes = &object.definition.attributes;
    let number = |attribute: Attribute| {
        let row = row(object.definition.kind, attribute)?;
        row.number(attributes.get(attribute)?)
    };
    QueueDefaults {
        persistent: object.attrs.def_persistent,
        put_response: number(Attribute::DEFPRESP).unwrap_or(1),
        property_control: number(Attribute::PROPCTL).unwrap_or(0),
    }
}

/// Sets the output fields of the object descriptor that MQOPEN returns.
fn set_od_output(
    od: &mut Mqod,
    route: &Route,
    options: OpenOptions,
    used: Option<&QueueObject>,
    local_q_mgr: QMgrName,
) {
    if od.version >= 2 {
        od.known_dest_count = i32::from(!route.remote);
        od.unknown_dest_count = i32::from(route.remote);
        od.invalid_dest_count = 0;
    }
    if od.version >= 3 {
        let named = options.intersects(INPUT | OpenOptions::BROWSE | OpenOptions::OUTPUT);
        let used = used.filter(|_| options.contains(OpenOptions::RESOLVE_LOCAL_Q));
        let (queue, q_mgr) =
            used.map_or((route.queue, route.q_mgr), |object| (object.definition.queue_name(), local_q_mgr));
        od.resolved_q_name = if named { queue.into() } else { ObjectName::BLANK };
        od.resolved_q_mgr_name = if named { q_mgr } else { QMgrName::BLANK };
    }
    if od.version >= 4 {
        od.resolved_type = ObjectType::Q;
    }
}
