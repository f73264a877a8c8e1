//! MQOPEN and MQCLOSE: creates and closes handles, enforces exclusive input, and creates and deletes dynamic
//! queues.

use std::sync::Arc;

use mq_wire::{
    Chars, CloseOptions, CompCode, Mqod, ObjectName, ObjectType, OpenOptions, QMgrName, QName, Reason,
    is_name_byte,
};
use mqsc::{Attribute, Keyword, Name, ObjectKind, Space, row};
use store::{Batch, Commit, Id};

use crate::authority::{Asked, ObjectType as Protected, is_system, self_name};
use crate::error::reason;
use crate::manager::{Answer, QueueManager, done, written};
use crate::mqi::connection::{Handle, Route, Target};
use crate::mqi::marks::Who;
use crate::mqi::put::check_no_list;
use crate::mqi::verb::{ConnId, Effect, Now, OpenRequest, Opened, QueueDefaults, Reply, Rights};
use crate::object::resolve::{How, Resolution};
use crate::object::{Definition, Dynamic};
use crate::queue::Object;
use crate::queue::index::Want;
use crate::queue::selection::Selection;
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
    ) -> Result<Answer, Reason> {
        let OpenRequest { mut od, options } = request;
        if od.object_type == ObjectType::TOPIC {
            return Err(Reason::FUNCTION_NOT_SUPPORTED);
        }
        check_options(options)?;
        self.check_quiescing(conn, options.contains(OpenOptions::FAIL_IF_QUIESCING))?;
        let connection = self.connections.get(&conn).ok_or(Reason::HCONN_ERROR)?;
        if connection.handles.len() as i64 >= i64::from(self.number(Attribute::MAXHANDS)) {
            return Err(Reason::HANDLE_NOT_AVAILABLE);
        }
        let rights = connection.rights;
        if od.version >= 2 && od.recs_present < 0 {
            return Err(Reason::RECS_PRESENT_ERROR);
        }
        check_no_list(&od)?;
        check_selector(&od, options, selector.is_some())?;
        match od.object_type {
            ObjectType::Q => {}
            ObjectType::Q_MGR => return self.open_queue_manager(conn, od, options),
            ObjectType::NAMELIST | ObjectType::PROCESS => return self.open_other(conn, od, options),
            _ => return Err(Reason::OBJECT_TYPE_ERROR),
        }
        let mut route = self.route(&od, options, rights)?;
        let mut made = false;
        let mut needs = self.position_of(route.first);
        if self
            .directory
            .get(route.used)
            .is_some_and(|object| object.definition.kind == ObjectKind::ModelQueue)
        {
            let (number, temporary) = self.make_dynamic(now, route.used, &od, rights, batch)?;
            let object = self.directory.get(number).ok_or(Reason::UNEXPECTED_ERROR)?;
            let name = object.definition.queue_name();
            made = temporary;
            if let (Rights::User(user), false) = (rights, temporary) {
                let mut commit = Commit::default();
                self.owns_queue(user, name.into(), &mut commit);
                batch.commit(commit);
            }
            needs = (!temporary).then(|| batch.position());
            route = Route { queue: name, used: number, path: vec![(number, 0)], first: number, ..route };
            (od.object_name, od.object_q_mgr_name) = (name.into(), self.settings.name);
        }
        let input = self.begin_use(&route, options)?;
        describe(&mut od, &route, options, self.directory.get(route.used), self.settings.name);
        let defaults = self.directory.get(route.first).map(queue_defaults);
        let understood =
            self.directory.get(route.first).map_or(options, |object| with_read_ahead(options, object));
        let selection = selector.filter(|selector| !selector.is_always_true()).map(|selector| {
            let msg_id = selector.required_msg_id().map(|id| self.tag(&id.0));
            let correl_id = selector.required_correl_id().map(|id| self.tag(&id.0));
            Selection::new(selector, Want { msg_id, correl_id, ..Want::default() })
        });
        let (queue, target) = (route.used, Target::Queue(Arc::new(route)));
        let connection = self.connections.get_mut(&conn).ok_or(Reason::HCONN_ERROR)?;
        let handle = connection.add(Handle { input, made, ..Handle::new(options, target) });
        if let Some((local, selection)) = self.directory.local_mut(queue).zip(selection) {
            local.selections.insert((conn, handle), selection);
        }
        let opened = Opened { handle, od, options: understood, defaults };
        Ok(Answer::at(needs, Reply::Opened(Box::new(opened))))
    }

    /// Resolves the names in an object descriptor, then checks permissions and options against the result.
    pub(crate) fn route(&mut self, od: &Mqod, options: OpenOptions, rights: Rights) -> Result<Route, Reason> {
        let name = QName::from(od.object_name);
        let alternate = od.alternate_user_id;
        let asked = |name: Name| Asked { of: Protected::QUEUE, name, options, alternate };
        if !options.intersects(DESTINATION) && self.is_this(od.object_q_mgr_name) {
            let object = self.directory.by_name(name).ok_or(Reason::UNKNOWN_OBJECT_NAME)?;
            let kind = object.definition.kind;
            if matches!(kind, ObjectKind::AliasQueue | ObjectKind::RemoteQueue) {
                let (number, version) = (object.number(), object.version);
                self.authorise(rights, asked(name.into()))?;
                if kind == ObjectKind::RemoteQueue && options.intersects(LOCAL_ONLY) {
                    return Err(Reason::OPTION_NOT_VALID_FOR_TYPE);
                }
                let path = vec![(number, version)];
                let (queue, q_mgr) = (QName::BLANK, QMgrName::BLANK);
                return Ok(Route { queue, q_mgr, remote: true, used: number, path, first: number });
            }
        }
        let found = match self.diverted.filter(|_| options.contains(OpenOptions::PASS_ALL_CONTEXT)) {
            Some(via) => self.resolver().via(via, od.object_q_mgr_name, name)?,
            None => self.resolver().resolve(od.object_q_mgr_name, name, &mut ())?,
        };
        let Resolution { queue, q_mgr, used, how, path } = found;
        if !self.is_this(od.object_q_mgr_name) {
            // A queue manager alias allows only puts, even if it resolves to this queue manager (IBM MQ
            // reference, reasons 2045 and 2057).
            if options.intersects(LOCAL_ONLY | OpenOptions::INQUIRE) {
                return Err(Reason::OPTION_NOT_VALID_FOR_TYPE);
            }
            if how == How::Model {
                return Err(Reason::Q_TYPE_ERROR);
            }
        }
        let first = *path.first().ok_or(Reason::UNEXPECTED_ERROR)?;
        // Permissions are checked on the named object or, for a queue manager alias, on the object that it
        // resolves to.
        let is_alias = |object: &Object| {
            object.definition.kind == ObjectKind::RemoteQueue && object.facts.rname.is_blank()
        };
        let mut named = path.iter().filter_map(|number| self.directory.get(*number));
        let named = named.find(|object| !is_alias(object)).ok_or(Reason::UNEXPECTED_ERROR)?;
        self.authorise(rights, asked(named.definition.name))?;
        if matches!(rights, Rights::Device | Rights::DeviceAs(_)) {
            // Devices may not put commands or raw transmission messages, even through an alias.
            let raw =
                how != How::Remote && self.directory.get(used).is_some_and(|used| used.facts.transmission);
            // A forged trigger message could make a trigger monitor start any program.
            let initiates =
                how != How::Remote && self.directory.initiated_by(queue).into_iter().next().is_some();
            if raw || initiates || is_system(queue.into()) {
                return Err(self.refuse_device(rights, queue.into()));
            }
        }
        if how == How::Remote && options.intersects(LOCAL_ONLY) {
            return Err(Reason::OPTION_NOT_VALID_FOR_TYPE);
        }
        let version = |number: &u64| Some((*number, self.directory.get(*number)?.version));
        let path = path.iter().filter_map(version).collect();
        Ok(Route { queue, q_mgr, remote: how == How::Remote, used, path, first })
    }

    /// Adds a handle to its queue's open counts, or fails with 2042 if that conflicts with exclusive input.
    /// Returns whether input is exclusive, or `None` if the handle is not open for input.
    fn begin_use(&mut self, route: &Route, options: OpenOptions) -> Result<Option<bool>, Reason> {
        let Some(object) = self.directory.get_mut(route.used) else { return Err(Reason::UNEXPECTED_ERROR) };
        let Some(local) = object.local.as_deref_mut() else { return Ok(None) };
        let mut input = None;
        if options.intersects(INPUT) {
            let wanted = options.contains(OpenOptions::INPUT_EXCLUSIVE)
                || (options.contains(OpenOptions::INPUT_AS_Q_DEF) && object.facts.def_exclusive);
            let exclusive = wanted || !object.facts.share;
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
            self.look_at_served(name);
        }
        Ok(input)
    }

    /// Reverses [`Self::begin_use`] when a handle is closed.
    fn end_use(&mut self, who: Who, handle: &Handle) {
        let Target::Queue(route) = &handle.target else { return };
        let Some(local) = self.directory.local_mut(route.used) else { return };
        local.selections.remove(&who);
        local.open = local.open.saturating_sub(1);
        if handle.options.contains(OpenOptions::OUTPUT) {
            local.open_output = local.open_output.saturating_sub(1);
        }
        if let Some(exclusive) = handle.input {
            local.open_input = local.open_input.saturating_sub(1);
            local.exclusive = local.exclusive && !exclusive;
            if local.open_input == 0 {
                if exclusive && local.index.len() > 0 && self.is_watched(route.used) {
                    self.arrived.insert(route.used);
                }
                self.look_at(route.used, TriggerEvent::Closed);
            }
        }
    }

    fn open_queue_manager(
        &mut self,
        conn: ConnId,
        mut od: Mqod,
        options: OpenOptions,
    ) -> Result<Answer, Reason> {
        self.check_local(od.object_q_mgr_name)?;
        if !od.object_name.is_blank() {
            return Err(Reason::NAME_NOT_VALID_FOR_TYPE);
        }
        if !ATTRIBUTES_ONLY.contains(options) {
            return Err(Reason::OPTION_NOT_VALID_FOR_TYPE);
        }
        let rights = self.connections.get(&conn).ok_or(Reason::HCONN_ERROR)?.rights;
        let (of, name, alternate) = (Protected::QMGR, self_name(), od.alternate_user_id);
        self.authorise(rights, Asked { of, name, options, alternate })?;
        if od.version >= 3 {
            (od.resolved_q_name, od.resolved_q_mgr_name) = (ObjectName::BLANK, QMgrName::BLANK);
        }
        let handle = Handle::new(options, Target::QueueManager);
        let needs = crate::queue::needs(self.this_position);
        let connection = self.connections.get_mut(&conn).ok_or(Reason::HCONN_ERROR)?;
        let handle = connection.add(handle);
        Ok(Answer::at(needs, Reply::Opened(Box::new(Opened { handle, od, options, defaults: None }))))
    }

    /// Opens a process or a namelist.
    fn open_other(&mut self, conn: ConnId, mut od: Mqod, options: OpenOptions) -> Result<Answer, Reason> {
        self.check_local(od.object_q_mgr_name)?;
        let (space, of) = match od.object_type {
            ObjectType::PROCESS => (Space::Process, Protected::PROCESS),
            ObjectType::NAMELIST => (Space::Namelist, Protected::NAMELIST),
            _ => return Err(Reason::OBJECT_TYPE_ERROR),
        };
        let name = Name::from(QName(od.object_name.0));
        if !self.others.contains_key(&(space, name)) {
            return Err(Reason::UNKNOWN_OBJECT_NAME);
        }
        let rights = self.connections.get(&conn).ok_or(Reason::HCONN_ERROR)?.rights;
        self.authorise(rights, Asked { of, name, options, alternate: od.alternate_user_id })?;
        if !ATTRIBUTES_ONLY.contains(options) {
            return Err(Reason::OPTION_NOT_VALID_FOR_TYPE);
        }
        if od.version >= 3 {
            (od.resolved_q_name, od.resolved_q_mgr_name) = (ObjectName::BLANK, QMgrName::BLANK);
        }
        let connection = self.connections.get_mut(&conn).ok_or(Reason::HCONN_ERROR)?;
        let handle = connection.add(Handle::new(options, Target::Other(space, name)));
        Ok(Answer::now(Reply::Opened(Box::new(Opened { handle, od, options, defaults: None }))))
    }

    fn is_this(&self, q_mgr: QMgrName) -> bool {
        q_mgr.is_blank() || q_mgr == self.settings.name
    }

    fn check_local(&self, q_mgr: QMgrName) -> Result<(), Reason> {
        if self.is_this(q_mgr) { Ok(()) } else { Err(Reason::UNKNOWN_OBJECT_Q_MGR) }
    }

    /// Creates a dynamic queue from a model queue. Returns its object number and whether it is temporary.
    fn make_dynamic(
        &mut self,
        now: Now,
        model: u64,
        od: &Mqod,
        rights: Rights,
        batch: &mut Batch,
    ) -> Result<(u64, bool), Reason> {
        self.authorise_dynamic(rights, QName::from(od.dynamic_q_name).into())?;
        self.may_define()?;
        let model = self.directory.get(model).ok_or(Reason::UNEXPECTED_ERROR)?;
        let mut attributes = model.definition.attributes.clone();
        let temporary = !attributes.is(Attribute::DEFTYPE, Keyword::PERMDYN);
        let wanted = DynamicName::of(od.dynamic_q_name)?;
        if let DynamicName::Given(name) = wanted
            && self.directory.number(name).is_some()
        {
            return Err(Reason::OBJECT_ALREADY_EXISTS);
        }
        // Nothing may fail after this point, because allocating a number may add a new reservation to
        // `commit`, which must then be written.
        let mut commit = Commit::default();
        let (number, name) = loop {
            let number = self.new_number(&mut commit);
            let name = wanted.with(number, batch.start());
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
            dynamic: if temporary { Dynamic::Temporary } else { Dynamic::Permanent },
            attributes,
        };
        let mut position = store::Position::default();
        if !temporary {
            commit.set(definition.key(), definition.encode());
            position = batch.position();
        }
        batch.commit(commit);
        self.directory.add(Object::new(definition, position));
        Ok((number, temporary))
    }

    pub(crate) fn close(
        &mut self,
        now: Now,
        (conn, number): (ConnId, i32),
        options: CloseOptions,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<Answer, Reason> {
        let known = CloseOptions::DELETE | CloseOptions::DELETE_PURGE | CloseOptions::QUIESCE;
        let both = CloseOptions::DELETE | CloseOptions::DELETE_PURGE;
        if !known.contains(options) || options.contains(both) {
            return Err(Reason::OPTIONS_ERROR);
        }
        let connection = self.connections.get(&conn).ok_or(Reason::HCONN_ERROR)?;
        let handle = connection.handle(number)?.clone();
        let mut needs = None;
        let warning = handle.left_incomplete();
        // Closing a deleted queue succeeds regardless of the delete options (IBM MQ reference, reason 2052).
        let gone = |route: &Route| !route.remote && self.directory.get(route.used).is_none();
        let gone = matches!(&handle.target, Target::Queue(route) if gone(route));
        if options.intersects(both) && !gone {
            let (purge, rights) = (options.contains(CloseOptions::DELETE_PURGE), connection.rights);
            self.check_delete(&handle, purge)?;
            if let Target::Queue(route) = &handle.target {
                if !handle.made {
                    self.authorise_delete(rights, route.queue.into(), purge)?;
                }
                self.end_handle(now, conn, number, batch, out);
                self.delete_queue(now, route.used, batch, out);
                needs = written(batch);
            }
        } else {
            self.end_handle(now, conn, number, batch, out);
            self.drop_made(now, &handle, batch, out);
        }
        let reply = match warning {
            None => done(),
            Some(reason) => Reply::Plain { cc: CompCode::WARNING, reason },
        };
        Ok(Answer::at(needs, reply))
    }

    /// Checks that MQCO_DELETE is allowed for the handle. Fails with 2045 or 2055 otherwise.
    fn check_delete(&self, handle: &Handle, purge: bool) -> Result<(), Reason> {
        let Target::Queue(route) = &handle.target else { return Err(Reason::OPTION_NOT_VALID_FOR_TYPE) };
        route.check(&self.directory)?;
        let object = self.directory.get(route.used).ok_or(Reason::Q_DELETED)?;
        let Some(local) = object.local.as_deref() else { return Err(Reason::OPTION_NOT_VALID_FOR_TYPE) };
        if route.remote || object.definition.dynamic == Dynamic::Predefined {
            return Err(Reason::OPTION_NOT_VALID_FOR_TYPE);
        }
        let temporary = object.definition.dynamic == Dynamic::Temporary;
        // Only the handle that created a temporary queue may delete it.
        if temporary && !handle.made {
            return Err(Reason::OPTION_NOT_VALID_FOR_TYPE);
        }
        if !temporary && (local.uncommitted() > 0 || (!purge && local.depth() > 0)) {
            return Err(Reason::Q_NOT_EMPTY);
        }
        Ok(())
    }

    /// Removes a handle and fails the gets that are waiting on it.
    fn end_handle(&mut self, now: Now, conn: ConnId, number: i32, batch: &mut Batch, out: &mut Vec<Effect>) {
        let Some(connection) = self.connections.get(&conn) else { return };
        for (queue, turn) in connection.waits.clone() {
            let waits = self.directory.local(queue).and_then(|local| local.waiting.get(turn));
            if waits.is_some_and(|waiter| waiter.plan.handle == number) {
                self.end_wait(queue, turn, Reason::HOBJ_ERROR, out);
            }
        }
        let Some(connection) = self.connections.get_mut(&conn) else { return };
        if let Some(handle) = connection.handles.remove(&number) {
            self.end_use((conn, number), &handle);
            self.end_browsing(now, (conn, number), &handle, batch, out);
        }
    }

    /// Deletes the temporary dynamic queue that `handle` created, if any.
    fn drop_made(&mut self, now: Now, handle: &Handle, batch: &mut Batch, out: &mut Vec<Effect>) {
        if let (true, Target::Queue(route)) = (handle.made, &handle.target) {
            self.delete_queue(now, route.used, batch, out);
        }
    }

    /// Closes all handles of a connection.
    pub(crate) fn close_all(&mut self, now: Now, conn: ConnId, batch: &mut Batch, out: &mut Vec<Effect>) {
        let Some(connection) = self.connections.get_mut(&conn) else { return };
        for (number, handle) in std::mem::take(&mut connection.handles) {
            self.end_use((conn, number), &handle);
            self.end_browsing(now, (conn, number), &handle, batch, out);
            self.drop_made(now, &handle, batch, out);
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
        self.end_waits_on(number, Reason::Q_DELETED, out);
        self.undelay_all(number);
        let Some(object) = self.directory.remove(number) else { return };
        self.arrived.remove(&number);
        let durable = object.definition.dynamic != Dynamic::Temporary;
        if durable {
            commit.remove(object.definition.key());
        }
        if object.definition.dynamic == Dynamic::Permanent {
            self.forget_owners(Protected::QUEUE, object.definition.name, &mut commit);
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
    Given(QName),
    /// A prefix. The trailing `*` is replaced with a unique suffix.
    Generic(String),
}

impl DynamicName {
    fn of(wanted: ObjectName) -> Result<Self, Reason> {
        let text = wanted.trimmed();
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
            Ok(Self::Given(wanted.into()))
        }
    }

    fn with(&self, number: u64, start: u32) -> QName {
        match self {
            Self::Given(name) => *name,
            // The prefix has at most 33 characters and the suffix 15. Three bytes of the start counter are
            // enough (see `Id`), and object numbers are never reused.
            Self::Generic(prefix) => {
                QName(Chars::cut(&format!("{prefix}{:06X}{:09X}", start & 0xFF_FFFF, number & 0xF_FFFF_FFFF)))
            }
        }
    }
}

fn check_options(options: OpenOptions) -> Result<(), Reason> {
    let one_of = |several: OpenOptions| (options & several).bits().count_ones() <= 1;
    let binding = OpenOptions::BIND_ON_OPEN | OpenOptions::BIND_NOT_FIXED | OpenOptions::BIND_ON_GROUP;
    let access =
        LOCAL_ONLY | OpenOptions::OUTPUT | OpenOptions::INQUIRE | OpenOptions::RESOLVE_NAMES | binding;
    let ahead = OpenOptions::NO_READ_AHEAD | OpenOptions::READ_AHEAD;
    let known = options.unknown() == 0 && options.intersects(access);
    let exclusive = one_of(INPUT) && one_of(binding) && one_of(ahead);
    let context = !options.intersects(CONTEXT) || options.contains(OpenOptions::OUTPUT);
    let save = !options.contains(OpenOptions::SAVE_ALL_CONTEXT) || options.intersects(INPUT);
    let co_op = !options.contains(OpenOptions::CO_OP) || options.contains(OpenOptions::BROWSE);
    let multicast = !options.contains(OpenOptions::NO_MULTICAST) || options.contains(OpenOptions::OUTPUT);
    let fits = known && exclusive && context && save && co_op && multicast;
    if fits { Ok(()) } else { Err(Reason::OPTIONS_ERROR) }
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
fn with_read_ahead(options: OpenOptions, object: &Object) -> OpenOptions {
    match object.definition.attributes.keyword(Attribute::DEFREADA) {
        Some(Keyword::DISABLED) => (options - OpenOptions::READ_AHEAD) | OpenOptions::NO_READ_AHEAD,
        Some(Keyword::YES) if !options.contains(OpenOptions::NO_READ_AHEAD) => {
            options | OpenOptions::READ_AHEAD
        }
        _ => options,
    }
}

/// Returns the put and get defaults of the named definition.
fn queue_defaults(object: &Object) -> QueueDefaults {
    let attributes = &object.definition.attributes;
    let number = |attribute: Attribute| {
        let row = row(object.definition.kind, attribute)?;
        row.number(attributes.get(attribute)?)
    };
    QueueDefaults {
        persistent: object.facts.def_persistent,
        put_response: number(Attribute::DEFPRESP).unwrap_or(1),
        property_control: number(Attribute::PROPCTL).unwrap_or(0),
    }
}

/// Sets the output fields of the object descriptor that MQOPEN returns.
fn describe(od: &mut Mqod, route: &Route, options: OpenOptions, used: Option<&Object>, this: QMgrName) {
    if od.version >= 2 {
        od.known_dest_count = i32::from(!route.remote);
        od.unknown_dest_count = i32::from(route.remote);
        od.invalid_dest_count = 0;
    }
    if od.version >= 3 {
        let named = options.intersects(INPUT | OpenOptions::BROWSE | OpenOptions::OUTPUT);
        let used = used.filter(|_| options.contains(OpenOptions::RESOLVE_LOCAL_Q));
        let (queue, q_mgr) =
            used.map_or((route.queue, route.q_mgr), |object| (object.definition.queue_name(), this));
        od.resolved_q_name = if named { queue.into() } else { ObjectName::BLANK };
        od.resolved_q_mgr_name = if named { q_mgr } else { QMgrName::BLANK };
    }
    if od.version >= 4 {
        od.resolved_type = ObjectType::Q;
    }
}
