//! An application's connection: its user, its open handles and its unit of work.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use mq_wire::{ApplName, ApplType, ChannelName, OpenOptions, QMgrName, QName, Reason, UserId};
use mqsc::{Name, Namespace};
use store::{Id, UnitId};

use crate::authority::Rights;
use crate::message::order::PutGroupState;
use crate::monitoring::statistics::Accounting;
use crate::mqi::get::GroupProgress;
use crate::mqi::own_puts::UncommittedPutIndex;
use crate::mqi::verb::{Connect, ConnectionKind, Now};
use crate::mqi::waiting::Turn;
use crate::queue::Directory;
use crate::queue::index::Key;

/// An application's connection to the queue manager.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) user: UserId,
    pub(crate) appl_name: ApplName,
    pub(crate) appl_type: ApplType,
    pub(crate) rights: Rights,
    /// The channel and address of a client connection.
    pub(crate) origin: Option<(ChannelName, IpAddr)>,
    pub(crate) handles: BTreeMap<i32, Handle>,
    next_handle: i32,
    /// When a refusal with 2017 was last logged.
    pub(crate) handle_warning_at: Option<Instant>,
    pub(crate) unit: Unit,
    /// The connection's waiting gets, by queue and waiter sequence number.
    pub(crate) waiting_gets: BTreeSet<(u64, Turn)>,
    /// The lowest `CallExtras::listener_round` that is still served. A message listener's gets with a lower
    /// number are cancelled.
    pub(crate) listener_round: u64,
    /// Whether the connection is quiescing, so that calls with FAIL_IF_QUIESCING fail.
    pub(crate) quiescing: bool,
    /// When the connection will be broken, if its channel was stopped with MODE(QUIESCE).
    pub(crate) grace_ends_at: Option<Instant>,
    pub(crate) accounting: Accounting,
}

/// A unit of work. Its messages are in the queue manager's table of held messages.
#[derive(Debug, Default)]
pub(crate) struct Unit {
    /// The store transaction in which the puts are written ahead. It is assigned at the first put.
    pub(crate) id: Option<UnitId>,
    pub(crate) puts: Vec<Id>,
    pub(crate) gets: Vec<Id>,
    /// An index of `puts` for the unit's own gets. A message that the unit has put and then retrieved is in
    /// both `puts` and `gets`.
    pub(crate) uncommitted_put_index: UncommittedPutIndex,
    /// The number of trigger messages that the unit's puts caused.
    pub(crate) triggers: usize,
    /// The group state from before the unit, for each handle that advanced within it.
    pub(crate) group_snapshots: BTreeMap<i32, GroupSnapshot>,
    /// The start time of the unit, in wall clock milliseconds.
    pub(crate) since_ms: Option<u64>,
}

/// A snapshot of a handle's position in its groups, for gets and for puts.
#[derive(Debug)]
pub(crate) struct GroupSnapshot {
    get_progress: Option<Box<GroupProgress>>,
    put_group_state: Option<Box<PutGroupState>>,
}

impl Unit {
    /// Records the start time at the unit's first put or get.
    pub(crate) fn begin(&mut self, now: Now) {
        self.since_ms.get_or_insert(now.wall_ms);
    }

    /// Returns the number of messages in the unit, as MAXUMSGS counts them.
    pub(crate) fn messages(&self) -> usize {
        self.puts.len() + self.gets.len() + self.triggers
    }
}

/// An open object.
#[derive(Debug, Clone)]
pub(crate) struct Handle {
    pub(crate) options: OpenOptions,
    pub(crate) target: Target,
    /// The browse cursor, which is the key of the message last browsed.
    pub(crate) cursor: Option<Key>,
    /// Whether the last browse was in logical order.
    pub(crate) last_browse_in_logical_order: Option<bool>,
    /// The position of destructive gets in their group or logical message. `browse_progress` is the position
    /// of browses.
    pub(crate) get_progress: Option<Box<GroupProgress>>,
    pub(crate) browse_progress: Option<Box<GroupProgress>>,
    /// The messages that were browsed with a lock.
    pub(crate) locked: Vec<Id>,
    /// Set if the handle is open for input: `true` if exclusive, `false` if shared.
    pub(crate) input: Option<bool>,
    /// Whether the handle created its temporary dynamic queue, which is deleted when the handle closes.
    pub(crate) created_queue: bool,
    /// The group or logical message that puts have left incomplete.
    pub(crate) put_group_state: Option<Box<PutGroupState>>,
}

impl Handle {
    pub(crate) fn new(options: OpenOptions, target: Target) -> Self {
        Self {
            options,
            target,
            cursor: None,
            last_browse_in_logical_order: None,
            get_progress: None,
            browse_progress: None,
            locked: Vec::new(),
            input: None,
            created_queue: false,
            put_group_state: None,
        }
    }

    /// Returns the handle's position in a group, for browses or for destructive gets.
    pub(crate) fn progress(&self, browses: bool) -> Option<&GroupProgress> {
        if browses { self.browse_progress.as_deref() } else { self.get_progress.as_deref() }
    }

    pub(crate) fn progress_mut(&mut self, browses: bool) -> &mut Option<Box<GroupProgress>> {
        if browses { &mut self.browse_progress } else { &mut self.get_progress }
    }

    /// Returns the warning for a close that leaves a group or logical message incomplete (2241, 2242).
    pub(crate) fn incomplete_warning(&self) -> Option<Reason> {
        let put = self.put_group_state.as_ref().and_then(|order| order.incomplete_warning());
        put.or_else(|| self.get_progress.as_ref().and_then(|get_progress| get_progress.incomplete_warning()))
    }
}

/// The object that a handle refers to.
#[derive(Debug, Clone)]
pub(crate) enum Target {
    QueueManager,
    /// A process or a namelist, which supports only MQINQ.
    Other(Namespace, Name),
    Queue(Arc<Route>),
}

/// The result of resolving a queue name at open.
#[derive(Debug, Clone)]
pub(crate) struct Route {
    /// The name of the destination queue.
    pub(crate) queue: QName,
    /// The name of the destination queue manager.
    pub(crate) q_mgr: QMgrName,
    /// Whether a transmission queue header is needed.
    pub(crate) remote: bool,
    /// The object number of the local queue that holds the messages.
    pub(crate) local_queue: u64,
    /// The object number and version of every definition that the resolution used.
    pub(crate) path: Vec<(u64, u32)>,
    /// The object number of the definition that the application named. It is used for MQINQ, MQSET and
    /// message defaults.
    pub(crate) named_object: u64,
}

impl Route {
    /// Checks that no definition on the route has been changed or deleted.
    pub(crate) fn check(&self, directory: &Directory) -> Result<(), Reason> {
        for (number, version) in &self.path {
            match directory.get(*number) {
                None if *number == self.local_queue && !self.remote => return Err(Reason::Q_DELETED),
                Some(object) if object.version == *version => {}
                _ => return Err(Reason::OBJECT_CHANGED),
            }
        }
        Ok(())
    }

    pub(crate) fn includes(&self, number: u64) -> bool {
        self.path.iter().any(|(other, _)| *other == number)
    }
}

impl Connection {
    pub(crate) fn new(connect: &Connect, rights: Rights, connected_ms: u64) -> Self {
        Self {
            user: if let Rights::User(user) = rights { user } else { connect.user },
            appl_name: connect.appl_name,
            appl_type: connect.appl_type,
            rights,
            origin: match &connect.entrance {
                ConnectionKind::Channel(origin) => Some((origin.channel, origin.address)),
                ConnectionKind::Owner(_) => None,
            },
            handles: BTreeMap::new(),
            next_handle: 1,
            handle_warning_at: None,
            unit: Unit::default(),
            waiting_gets: BTreeSet::new(),
            listener_round: 0,
            quiescing: false,
            grace_ends_at: None,
            accounting: Accounting::new(connected_ms),
        }
    }

    /// Adds a handle and returns its number. Numbers that are in use are skipped, and others are reused only
    /// after the counter wraps.
    pub(crate) fn add_handle(&mut self, handle: Handle) -> i32 {
        loop {
            let number = self.next_handle;
            self.next_handle = if number == i32::MAX { 1 } else { number + 1 };
            if let Entry::Vacant(vacant) = self.handles.entry(number) {
                vacant.insert(handle);
                return number;
            }
        }
    }

    /// Saves a handle's group state, once for each unit of work, so that a back-out can restore it.
    pub(crate) fn save_group_state(&mut self, number: i32) {
        if let Some(handle) = self.handles.get(&number) {
            self.unit.group_snapshots.entry(number).or_insert_with(|| GroupSnapshot {
                get_progress: handle.get_progress.clone(),
                put_group_state: handle.put_group_state.clone(),
            });
        }
    }

    /// Restores the saved group state of handles after a back-out.
    pub(crate) fn restore_group_state(&mut self, saved: BTreeMap<i32, GroupSnapshot>) {
        for (handle, GroupSnapshot { get_progress, put_group_state }) in saved {
            if let Some(handle) = self.handles.get_mut(&handle) {
                (handle.get_progress, handle.put_group_state) = (get_progress, put_group_state);
            }
        }
    }

    pub(crate) fn handle(&self, number: i32) -> Result<&Handle, Reason> {
        self.handles.get(&number).ok_or(Reason::HOBJ_ERROR)
    }
}
