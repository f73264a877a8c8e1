//! A minimal in-memory queue manager, written from IBM's MQ documentation. It has no indexes, so every query
//! is a linear scan. It shares no code with the crate under test.

mod checks;
mod get;
mod groups;
mod handles;
mod objects;
mod put;
mod units;

use std::collections::BTreeMap;

use crate::calls::value::*;
use crate::calls::{Call, Conn, Data, Gmo, Hobj, Id, Md, Outcome, Output, Step};
pub(crate) use groups::GroupProgress;
pub(crate) use objects::{Definition, Kind, Resolution};

pub(crate) const PERMANENT: u8 = 2;
pub(crate) const TEMPORARY: u8 = 3;

/// Attributes of the queue manager.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) name: String,
    pub(crate) max_uncommitted: usize,
    pub(crate) max_handles: usize,
    pub(crate) max_length: usize,
    pub(crate) mark_ms: u64,
    pub(crate) dead_q: String,
    pub(crate) default_xmitq: String,
}

/// The transactional state of a message, which determines its visibility.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Available,
    PutBy(Conn),
    GotBy(Conn),
    /// The message was put and then retrieved in the same unit of work.
    PutAndGotBy(Conn),
}

#[derive(Clone, Debug)]
pub(crate) struct Message {
    /// The arrival number across all queues. It also serves as the message token.
    pub(crate) serial: u64,
    pub(crate) md: Md,
    pub(crate) data: Data,
    pub(crate) state: State,
    pub(crate) expires: Option<u64>,
    pub(crate) locked_by: Option<Hobj>,
    /// The handle that set the cooperative browse mark, and the time at which the mark expires.
    pub(crate) marked: Option<(Hobj, u64)>,
}

#[derive(Clone, Debug)]
pub(crate) struct Object {
    pub(crate) def: Definition,
    pub(crate) messages: Vec<Message>,
    pub(crate) deleted: bool,
}

/// The context fields that the receiver of a message can pass on.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    pub(crate) user: String,
    pub(crate) identity: String,
    pub(crate) put_type: i32,
    pub(crate) put_name: String,
    pub(crate) origin: String,
}

#[derive(Clone, Debug)]
pub(crate) struct Handle {
    pub(crate) conn: Conn,
    pub(crate) resolved: Resolution,
    pub(crate) options: i32,
    /// Whether this handle created the dynamic queue.
    pub(crate) creator: bool,
    /// The browse cursor: the sort key of the message under it, which includes that message's serial number.
    pub(crate) cursor: Option<(i32, u64)>,
    /// The position from which a logical-order browse continues: the first message of the last browsed group.
    pub(crate) logical_cursor: Option<(i32, u64)>,
    pub(crate) cursor_logical: bool,
    pub(crate) locked: Option<u64>,
    pub(crate) marks: Vec<u64>,
    pub(crate) saved_context: Option<Context>,
    /// The values of `put_position` and `get_position` before the current unit of work changed them.
    pub(crate) saved_group_state: Option<(Option<GroupProgress>, Option<GroupProgress>)>,
    pub(crate) put_position: Option<GroupProgress>,
    pub(crate) get_position: Option<GroupProgress>,
    pub(crate) browse_position: Option<GroupProgress>,
}

#[derive(Clone, Debug)]
pub(crate) struct Connection {
    pub(crate) handles: Vec<Hobj>,
}

#[derive(Clone, Debug)]
pub(crate) struct Waiter {
    pub(crate) conn: Conn,
    pub(crate) hobj: Hobj,
    pub(crate) gmo: Gmo,
    pub(crate) buffer: usize,
    pub(crate) deadline: Option<u64>,
}

#[derive(Clone, Debug)]
pub(crate) struct Model {
    pub(crate) settings: Settings,
    pub(crate) now: u64,
    pub(crate) objects: Vec<Object>,
    pub(crate) conns: BTreeMap<Conn, Connection>,
    pub(crate) handles: BTreeMap<Hobj, Handle>,
    pub(crate) waiters: Vec<Waiter>,
    /// Every reason code with which the current call could fail.
    possible_reasons: Vec<i32>,
    next_serial: u64,
    next_id: u64,
    next_hobj: Hobj,
    next_dynamic: u64,
}

/// Returns the user id that appears in a connection's messages.
pub(crate) fn user_name(conn: Conn) -> String {
    format!("user{conn}")
}

pub(crate) fn program_name(conn: Conn) -> String {
    format!("program {conn}")
}

impl Model {
    pub(crate) fn new(settings: Settings, definitions: Vec<Definition>) -> Self {
        let mut model = Self {
            settings,
            now: 1_000_000,
            objects: Vec::new(),
            conns: BTreeMap::new(),
            handles: BTreeMap::new(),
            waiters: Vec::new(),
            possible_reasons: Vec::new(),
            next_serial: 0,
            next_id: 0,
            next_hobj: 0,
            next_dynamic: 0,
        };
        for def in definitions {
            model.add(def);
        }
        model
    }

    pub(crate) fn add(&mut self, def: Definition) -> usize {
        self.objects.push(Object { def, messages: Vec::new(), deleted: false });
        self.objects.len() - 1
    }

    pub(crate) fn apply(&mut self, call: &Call) -> Step {
        let mut woken = Vec::new();
        let outcome = match call.clone() {
            Call::Connect { conn } => {
                self.conns.insert(conn, Connection { handles: Vec::new() });
                Outcome::ok(Output::Nothing)
            }
            Call::Disconnect { conn } => self.end_connection(conn, true),
            Call::ConnectionLost { conn } => self.end_connection(conn, false),
            Call::Open { conn, name, qm, dynamic, options } => {
                self.open(conn, &name, &qm, &dynamic, options).unwrap_or_else(Outcome::failed)
            }
            Call::Close { conn, hobj, options } => {
                self.close(conn, hobj, options).unwrap_or_else(Outcome::failed)
            }
            Call::Put { conn, hobj, md, options, context, data } => {
                self.put(conn, hobj, md, options, context, data.0).unwrap_or_else(Outcome::failed)
            }
            Call::Put1 { conn, name, qm, md, options, data } => {
                self.put1(conn, &name, &qm, md, options, data.0).unwrap_or_else(Outcome::failed)
            }
            Call::Get { conn, hobj, gmo, buffer } => self.get(conn, hobj, gmo, buffer),
            Call::Commit { conn } => {
                self.commit(conn);
                Outcome::ok(Output::Nothing)
            }
            Call::Backout { conn } => {
                self.back_out(conn);
                Outcome::ok(Output::Nothing)
            }
            Call::Inquire { hobj, selectors, .. } => {
                self.inquire(hobj, &selectors).unwrap_or_else(Outcome::failed)
            }
            Call::Set { hobj, values, .. } => self.set(hobj, &values).unwrap_or_else(Outcome::failed),
            Call::Clear { name } => self.clear(&name),
            Call::Delete { name, purge } => self.delete_local(&name, purge),
            Call::Advance { ms } => {
                woken = self.advance(ms);
                Outcome::ok(Output::Nothing)
            }
            Call::Crash => {
                self.crash();
                Outcome::ok(Output::Nothing)
            }
        };
        self.expire();
        woken.extend(self.wake());
        Step { outcome, woken, possible_reasons: std::mem::take(&mut self.possible_reasons) }
    }

    pub(crate) fn new_id(&mut self) -> Id {
        self.next_id += 1;
        let mut id = [0; 24];
        let text = format!("made.{}", self.next_id);
        id[..text.len()].copy_from_slice(text.as_bytes());
        id
    }

    pub(crate) fn handle(&self, hobj: Hobj) -> Result<&Handle, i32> {
        self.handles.get(&hobj).ok_or(2019)
    }

    /// Returns CURDEPTH, which includes uncommitted puts and excludes uncommitted gets, as IBM documents for
    /// CurrentQDepth.
    pub(crate) fn depth(&self, object: usize) -> usize {
        self.objects[object]
            .messages
            .iter()
            .filter(|m| matches!(m.state, State::Available | State::PutBy(_)))
            .count()
    }

    /// Returns the CURDEPTH of each non-empty queue.
    pub(crate) fn depths(&self) -> BTreeMap<String, usize> {
        let existing = self.objects.iter().enumerate().filter(|(_, object)| !object.deleted);
        let depths = existing.map(|(index, object)| (object.def.name.clone(), self.depth(index)));
        depths.filter(|(_, depth)| *depth > 0).collect()
    }

    /// Returns the number of a connection's uncommitted puts and gets, across all queues.
    pub(crate) fn uncommitted(&self, conn: Conn) -> usize {
        let calls = |m: &Message| match m.state {
            State::PutBy(by) | State::GotBy(by) if by == conn => 1,
            State::PutAndGotBy(by) if by == conn => 2,
            _ => 0,
        };
        self.objects.iter().flat_map(|object| &object.messages).map(calls).sum()
    }

    /// Returns a message's sort key: priority and arrival, or arrival alone, depending on MSGDLVSQ.
    pub(crate) fn sort_key(&self, object: usize, message: &Message) -> (i32, u64) {
        let fifo = self.objects[object].def.fifo;
        (if fifo { 0 } else { 9 - message.md.priority.min(9) }, message.serial)
    }

    fn inquire(&self, hobj: Hobj, selectors: &[i32]) -> Result<Outcome, i32> {
        let handle = self.handle(hobj)?;
        if handle.options & OO_INQUIRE == 0 {
            return Err(2038);
        }
        let index = handle.resolved.path[0];
        if self.objects[index].deleted {
            return Err(2052);
        }
        let def = &self.objects[index].def;
        let opens = |bits: i32| {
            let is_open_on_queue = |h: &&Handle| {
                h.resolved.object == index && h.resolved.remote.is_none() && h.options & bits != 0
            };
            self.handles.values().filter(is_open_on_queue).count()
        };
        let mut values = Vec::new();
        for selector in selectors {
            values.push(match *selector {
                SEL_INHIBIT_GET => i32::from(def.get_inhibited),
                SEL_INHIBIT_PUT => i32::from(def.put_inhibited),
                SEL_MAX_DEPTH => def.max_depth as i32,
                SEL_DEPTH => self.depth(index) as i32,
                SEL_OPEN_INPUT => opens(OO_INPUT_ANY) as i32,
                SEL_OPEN_OUTPUT => {
                    let routes_through_queue = |h: &&Handle| {
                        h.resolved.object == index
                            && h.resolved.remote.is_some()
                            && h.options & OO_OUTPUT != 0
                    };
                    (opens(OO_OUTPUT) + self.handles.values().filter(routes_through_queue).count()) as i32
                }
                _ => return Err(2067),
            });
        }
        Ok(Outcome::ok(Output::Values(values)))
    }

    fn set(&mut self, hobj: Hobj, values: &[(i32, i32)]) -> Result<Outcome, i32> {
        let handle = self.handle(hobj)?;
        if handle.options & OO_SET == 0 {
            return Err(2040);
        }
        let index = handle.resolved.path[0];
        if self.objects[index].deleted {
            return Err(2052);
        }
        for (selector, value) in values {
            if ![SEL_INHIBIT_GET, SEL_INHIBIT_PUT].contains(selector) {
                return Err(2067);
            }
            if ![0, 1].contains(value) {
                return Err(2020);
            }
        }
        let def = &mut self.objects[index].def;
        for (selector, value) in values {
            match *selector {
                SEL_INHIBIT_GET => def.get_inhibited = *value == 1,
                _ => def.put_inhibited = *value == 1,
            }
        }
        Ok(Outcome::ok(Output::Nothing))
    }
}
