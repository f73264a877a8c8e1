//! Starts the queue manager, either from the recovered store or as a new one with default objects.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mq_wire::QMgrName;
use mqsc::{Attribute, Attributes, Name, ObjectKind};
use store::{Batch, Commit, DiskSpace, Id, Position, Recovered, RecoveredMessage};

use crate::admin::command_server;
use crate::admin::running::RunningObjects;
use crate::authority::{self, Rules};
use crate::channels::{self, Channels};
use crate::drain::DrainSet;
use crate::error::{RecordError, StartError};
use crate::local::LockOwner;
use crate::manager::QueueManager;
use crate::monitoring::settings::MonitoringSettings;
use crate::monitoring::statistics::Statistics;
use crate::mqi::scan::ScanScheduler;
use crate::mqi::verb::Now;
use crate::object::defaults;
use crate::object::{AttributeDecodeCache, Definition, DefinitionType, is_other_object_key, key};
use crate::queue::ages::MessageAgeTracker;
use crate::queue::clearing;
use crate::queue::clearing::ClearedMessages;
use crate::queue::delayed::DelayedMessages;
use crate::queue::extra_attributes::{ExtraAttributeTable, ExtraAttributes};
use crate::queue::held::{HeldMessage, HeldMessageTable};
use crate::queue::index::{Entry, Flags};
use crate::queue::sweep::ExpirySweep;
use crate::queue::{Directory, ExpiredMessages, QueueObject};
use crate::settings::Settings;
use crate::trigger::Triggers;

/// The recovered state of messages that is stored apart from their records.
struct MessageState<'a> {
    backouts: &'a BTreeMap<u64, u16>,
    extra_attributes: &'a BTreeMap<u64, ExtraAttributes>,
    clearing: &'a BTreeMap<u64, Id>,
    in_doubt: &'a BTreeMap<Id, LockOwner>,
}

impl QueueManager {
    /// Builds the queue manager from the recovered keys that start with `q`, and the recovered messages whose
    /// owner id has the top bit clear. Creates the default objects on the first start. Deletes non-persistent
    /// messages, unless their queue has NPMCLASS(HIGH).
    pub fn new(
        settings: Settings,
        recovered: &Recovered,
        now: Now,
        batch: &mut Batch,
    ) -> Result<Self, StartError> {
        let stored = StoredState::decode(recovered, now)?;
        let mut commit = Commit::default();
        let is_first_start = stored.q_mgr.is_none();
        if let Some(own_definition) = &stored.q_mgr {
            let (found, expected) = (QMgrName(own_definition.queue_name().0), settings.name);
            if found != expected {
                return Err(StartError::OtherName { found, wanted: expected });
            }
        }
        let own_definition = stored.q_mgr.unwrap_or_else(|| initial_definition(&settings, now));
        let hash_key = stored.hash_key.unwrap_or_else(|| {
            let key: Vec<u8> = settings.hash_key.iter().flat_map(|half| half.to_le_bytes()).collect();
            commit.set(key::HASH, key);
            settings.hash_key
        });
        if is_first_start {
            commit.set(own_definition.key(), own_definition.encode());
        }
        let monitoring = MonitoringSettings::from_attributes(&own_definition.attributes);
        let mut manager = Self {
            hash_key,
            command_server_running: command_server::starts_automatically(&own_definition.attributes),
            qmgr_definition: own_definition,
            qmgr_definition_position: if is_first_start { batch.position() } else { Position::default() },
            directory: stored.directory,
            other_definitions: BTreeMap::new(),
            connections: BTreeMap::new(),
            open_handles: 0,
            grace_periods: BTreeSet::new(),
            stopped_connections: BTreeSet::new(),
            tls_sessions: BTreeMap::new(),
            client_sockets: BTreeMap::new(),
            units: BTreeMap::new(),
            held: HeldMessageTable::default(),
            locks: BTreeSet::new(),
            deadlines: BTreeSet::new(),
            next_waiter_seq: 0,
            // Start above every number in use, even if the reservation is lower. Reusing a number would merge
            // the messages of two queues.
            next_number: stored.numbers_reserved.max(stored.highest_number.saturating_add(1)),
            numbers_reserved: stored.numbers_reserved,
            id_counter: 0,
            expired: ExpiredMessages::default(),
            delayed: DelayedMessages::default(),
            scans: ScanScheduler::default(),
            pending_reads: BTreeMap::new(),
            mark_deadlines: BTreeSet::new(),
            extra_attributes: ExtraAttributeTable::default(),
            running: RunningObjects::default(),
            triggers: Triggers::new(now.instant),
            channels: stored.channels,
            rules: stored.rules,
            watched: BTreeSet::new(),
            drain_set: DrainSet::default(),
            xmitq_override: None,
            queues_with_arrivals: BTreeSet::new(),
            dirty: BTreeSet::new(),
            started_ms: now.wall_ms,
            quiescing: false,
            stopping: false,
            disk_space: DiskSpace::Enough,
            sweep: ExpirySweep::default(),
            clearing: ClearedMessages::default(),
            clear_at: None,
            highest_id: Id::new(batch.start(), 0),
            orphans: 0,
            undelivered_counters: crate::monitoring::tally::UndeliveredCounters::default(),
            pending_events: Vec::new(),
            monitoring,
            statistics: Statistics::default(),
            ages: MessageAgeTracker::new(now),
            command_user: None,
            last_step: now.instant,
            settings,
        };
        for definition in stored.other_definitions {
            manager.other_definitions.insert((definition.kind.namespace(), definition.name), definition);
        }
        if let Some(record) = &stored.ages {
            manager.ages.recover(key::AGES, record)?;
        }
        manager.channels.seed_instance_ids(batch.start());
        let in_doubt = manager.channels.in_doubt_messages();
        manager.recover_messages(
            now,
            recovered,
            MessageState {
                backouts: &stored.backouts,
                extra_attributes: &stored.extra_attributes,
                clearing: &stored.clearing,
                in_doubt: &in_doubt,
            },
            &mut commit,
        );
        manager.sweep.next_step = Some(now.instant);
        manager.clear_at = (!manager.clearing.is_empty()).then_some(now.instant);
        let (mut missing, mut new_rules) = (Vec::new(), None);
        // Add only the default objects that are newer than the stored version, so that objects deleted by an
        // administrator stay deleted.
        if stored.defaults < defaults::VERSION {
            commit.set(key::DEFAULTS, vec![defaults::VERSION]);
            missing = defaults::objects(&manager.settings, stored.defaults.max(u8::from(!is_first_start)));
            missing.retain(|(kind, name, _)| match kind.is_queue() {
                true => manager.directory.number(name.queue()).is_none(),
                false => !manager.other_definitions.contains_key(&(kind.namespace(), *name)),
            });
            new_rules = Some(stored.defaults);
        }
        // Stores older than version 3 of the defaults required no credentials. With developer objects, keep
        // them optional.
        let default = Attributes::defaults(ObjectKind::QueueManager);
        let has_default_conn_auth =
            |of: &Attributes| of.get(Attribute::CONNAUTH) == default.get(Attribute::CONNAUTH);
        if !is_first_start
            && stored.defaults < 3
            && manager.settings.dev_objects
            && has_default_conn_auth(&manager.qmgr_definition.attributes)
        {
            manager.qmgr_definition.attributes.set(Attribute::CONNAUTH, defaults::dev_conn_auth());
            commit.set(manager.qmgr_definition.key(), manager.qmgr_definition.encode());
        }
        // The gateway needs its transmission queue, so recreate it if it was deleted.
        let gateway = defaults::gateway_queue(&manager.settings);
        if manager.directory.number(gateway.1.queue()).is_none() {
            missing.push(gateway);
        }
        for (kind, name, overrides) in missing {
            let mut attributes = Attributes::defaults(kind);
            attributes.merge(&overrides);
            manager.add_definition(now, kind, name, attributes, batch.position(), &mut commit);
        }
        if let Some(installed_version) = new_rules {
            manager.add_default_rules(now.wall_ms, installed_version, &mut commit);
        }
        batch.commit(commit);
        Ok(manager)
    }

    fn recover_messages(
        &mut self,
        now: Now,
        recovered: &Recovered,
        MessageState { backouts, extra_attributes, clearing, in_doubt }: MessageState<'_>,
        commit: &mut Commit,
    ) {
        for message in recovered.messages.iter().filter(|message| message.owner.0 >> 63 == 0) {
            // Non-persistent messages that reached the disk survive only with NPMCLASS(HIGH).
            let is_npm_class_high =
                |object: &QueueObject| object.attrs.npm_class_high && object.local.is_some();
            if !message.persistent && !self.directory.get(message.owner.0).is_some_and(is_npm_class_high) {
                commit.delete(message.id, message.place);
                continue;
            }
            let backouts = backouts.get(&message.id.as_u64()).copied().unwrap_or_default();
            let (number, mut entry) = (message.owner.0, recovered_entry(message, backouts));
            if let Some(special) = extra_attributes.get(&message.id.as_u64()) {
                entry.flags = special
                    .flags()
                    .with(Flags::PERSISTENT, message.persistent)
                    .with(Flags::NPM_HIGH, !message.persistent);
                self.extra_attributes.add(message.id, *special);
            }
            if clearing.get(&number).is_some_and(|up_to| message.id <= *up_to) {
                self.clearing.recover(number, message.priority, message.order, entry);
                continue;
            }
            let Some(object) = self.directory.get_mut(number) else {
                self.orphans += 1;
                continue;
            };
            let key = object.key(message.priority, message.order);
            let Some(local) = object.local.as_deref_mut() else {
                self.orphans += 1;
                continue;
            };
            if let Some(lock_owner) = in_doubt.get(&message.id) {
                // The channel partner may have received the message, so lock it until the in-doubt batch is
                // resolved.
                local.uncommitted_gets += 1;
                let id = self.held.add(HeldMessage { queue: number, key, entry });
                self.locks.insert((*lock_owner, id));
                continue;
            }
            if let Some(due_ms) = self.extra_attributes.pending_due_time(&entry, now) {
                self.delay(now, HeldMessage { queue: number, key, entry }, due_ms);
                continue;
            }
            local.insert(key, entry, &self.extra_attributes);
            if entry.expiry_ms != 0 {
                self.sweep.schedule(number, local, entry.expiry_ms);
            }
        }
        // Remove the extra attributes of messages that no longer exist.
        for id in extra_attributes
            .keys()
            .map(|id| Id::from_u64(*id))
            .filter(|id| self.extra_attributes.get(*id).is_none())
        {
            commit.remove(key::extra_attributes(id));
        }
        // Remove clearing records whose remaining messages were non-persistent and did not survive the
        // restart.
        for number in clearing.keys().filter(|number| !self.clearing.contains(**number)) {
            commit.remove(key::clearing(*number));
        }
    }
}

fn recovered_entry(message: &RecoveredMessage, backouts: u16) -> Entry {
    Entry {
        id: message.id,
        expiry_ms: message.expiry_ms,
        tags: message.tags,
        location: message.place,
        body_length: message.body_length,
        batch: 0,
        backouts,
        priority: message.priority,
        flags: Flags::default()
            .with(Flags::PERSISTENT, message.persistent)
            .with(Flags::NPM_HIGH, !message.persistent),
    }
}

fn initial_definition(settings: &Settings, now: Now) -> Definition {
    let mut attributes = Attributes::defaults(ObjectKind::QueueManager);
    attributes.merge(&defaults::queue_manager_attributes(settings));
    Definition {
        kind: ObjectKind::QueueManager,
        name: Name::from(QMgrName(settings.name.0)),
        number: 0,
        created_ms: now.wall_ms,
        altered_ms: now.wall_ms,
        dynamic: DefinitionType::Predefined,
        attributes,
    }
}

/// The queue manager's keyed state, decoded from the store.
#[derive(Default)]
pub(crate) struct StoredState {
    q_mgr: Option<Definition>,
    pub(crate) directory: Directory,
    other_definitions: Vec<Definition>,
    hash_key: Option<[u64; 2]>,
    numbers_reserved: u64,
    /// The highest object number in use.
    highest_number: u64,
    /// The version of the installed default objects.
    defaults: u8,
    /// The encoded arrival time samples.
    ages: Option<Bytes>,
    rules: Rules,
    /// The backout counts, by message id.
    backouts: BTreeMap<u64, u16>,
    /// The extra attributes, by message id.
    pub(crate) extra_attributes: BTreeMap<u64, ExtraAttributes>,
    /// For each queue number, the message id up to which the queue was cleared.
    pub(crate) clearing: BTreeMap<u64, Id>,
    channels: Channels,
}

impl StoredState {
    pub(crate) fn decode(recovered: &Recovered, now: Now) -> Result<Self, RecordError> {
        let mut stored = Self { numbers_reserved: 1, ..Self::default() };
        let (mut expired, mut last) = (BTreeMap::new(), AttributeDecodeCache::default());
        for (key, value) in &recovered.keyed {
            let damaged =
                |what| RecordError::Damaged { key: String::from_utf8_lossy(key).into_owned(), what };
            let number = || <[u8; 8]>::try_from(&value[..]).map(u64::from_le_bytes);
            match key.get(..2) {
                Some(b"qQ") => {
                    let definition = Definition::decode_next(key, value, &mut last)?;
                    stored.highest_number = stored.highest_number.max(definition.number);
                    stored.directory.add(QueueObject::new(definition, Position::default()));
                }
                _ if is_other_object_key(key) => {
                    let definition = Definition::decode_next(key, value, &mut last)?;
                    stored.highest_number = stored.highest_number.max(definition.number);
                    stored.other_definitions.push(definition);
                }
                Some(b"qM") => stored.q_mgr = Some(Definition::decode(key, value)?),
                Some(key::HASH) => {
                    let (halves, rest) = value.as_chunks::<8>();
                    match (halves, rest) {
                        ([one, two], []) => {
                            stored.hash_key = Some([u64::from_le_bytes(*one), u64::from_le_bytes(*two)]);
                        }
                        _ => return Err(damaged("expected two numbers")),
                    }
                }
                Some(key::DEFAULTS) => {
                    stored.defaults = *value.first().ok_or_else(|| damaged("expected a version"))?;
                }
                Some(key::AGES) => stored.ages = Some(value.clone()),
                Some(authority::RECORDS) => stored.rules.authorities.recover(key, value)?,
                Some(authority::CHANNELS) => {
                    let (number, rule) = authority::recover_rule(key, value)?;
                    stored.highest_number = stored.highest_number.max(number);
                    stored.rules.channels.insert(number, rule);
                }
                Some(key::NUMBER) => {
                    stored.numbers_reserved = number().map_err(|_| damaged("expected a number"))?;
                }
                Some(b"qb") => {
                    let count = <[u8; 2]>::try_from(&value[..]).map(u16::from_le_bytes);
                    let id = key::parse_number(key).ok_or_else(|| damaged("its key has no id"))?;
                    stored.backouts.insert(id, count.map_err(|_| damaged("expected a count"))?);
                }
                Some(b"qs") => {
                    let id = key::parse_number(key).ok_or_else(|| damaged("its key has no id"))?;
                    stored.extra_attributes.insert(id, ExtraAttributes::decode(key, value)?);
                }
                Some(b"qc") => {
                    let queue = key::parse_number(key).ok_or_else(|| damaged("its key has no number"))?;
                    stored.highest_number = stored.highest_number.max(queue);
                    stored.clearing.insert(queue, clearing::decode(key, value)?);
                }
                Some(b"qx") => {
                    let queue = key::parse_number(key).ok_or_else(|| damaged("its key has no number"))?;
                    expired.insert(queue, number().map_err(|_| damaged("expected a number"))?);
                }
                Some(channels::SYNC_PREFIX | channels::STATE_PREFIX) => {
                    stored.channels.recover(key, value, now.instant)?;
                }
                // The key belongs to another component, or comes from a later release and may be ignored.
                _ => {}
            }
        }
        for (number, count) in expired {
            if let Some(local) = stored.directory.local_mut(number) {
                local.expired = count;
            }
        }
        Ok(stored)
    }
}
