//! Turns a put into store records: completes the descriptor, assigns the group position, splits the message
//! into segments and generates COA reports. All checks run before the first write, so either all records are
//! written or none.

use bytes::Bytes;
use mq_wire::{
    Ccsid, CorrelId, GroupId, MessageFlags, Mqmd, Mqxqh, Persistence, PutOptions, QMgrName, Reason,
    ReportOptions,
};
use mqsc::{Attribute, ObjectKind};
use store::{Batch, BodyFile, Commit, DiskSpace, NewMessage, UnitId};

use super::check::{CheckedDescriptor, check_descriptor};
use crate::error::reason;
use crate::manager::QueueManager;
use crate::message::context::{Sender, set_context};
use crate::message::envelope::{
    Destination, encode_envelope, take_extension, to_version_2, wrap_for_transmission,
};
use crate::message::headers;
use crate::message::order;
use crate::message::order::{PutGroupState, PutMode};
use crate::message::report::ReportKind;
use crate::message::segment;
use crate::mqi::connection::Route;
use crate::mqi::verb::{Now, Properties};
use crate::object::DefinitionType;
use crate::object::defaults::LENGTH_MAX;
use crate::queue::extra_attributes::ExtraAttributes;
use crate::queue::held::HeldMessage;
use crate::queue::index::{Entry, Flags};
use crate::queue::{expiry_ms, owner_id};
use crate::trigger::is_dead_lettered_trigger_for;

/// The header allowance of a message that only a queue with less than the highest MAXMSGL can refuse.
pub(crate) const ANY_LENGTH: u32 = u32::MAX;

/// MQ_MSG_HEADER_LENGTH: the bytes that a transmission queue reserves for headers in addition to the data.
const HEADER_LENGTH: u32 = 4_000;
/// The highest message priority (MAXPRTY).
const PRIORITY_MAX: i32 = 9;

/// A message to put, with the options that control its validation.
#[derive(Debug)]
pub(crate) struct Message {
    pub(crate) md: Mqmd,
    pub(crate) body: Bytes,
    /// The file that already holds the tail of the body, if any.
    pub(crate) file: Option<BodyFile>,
    /// The put options. Only MQPMO_NEW_MSG_ID, MQPMO_NEW_CORREL_ID, MQPMO_LOGICAL_ORDER,
    /// MQPMO_SUPPRESS_REPLYTO and MQPMO_SYNCPOINT are used.
    pub(crate) options: PutOptions,
    /// The handle's incomplete group or logical message, if any.
    pub(crate) put_group_state: Option<Box<PutGroupState>>,
    /// The bytes allowed above the queue manager's MAXMSGL, for headers that the application did not add.
    pub(crate) header_allowance: u32,
    /// Whether to accept any descriptor that can be stored, because the message is only being forwarded.
    pub(crate) skip_descriptor_checks: bool,
    /// Whether to validate the headers at the start of the data. Applies only to version 2 descriptors.
    pub(crate) check_headers: bool,
    /// The message properties at the start of the data.
    pub(crate) properties: Properties,
}

/// A validated message that is ready to be written.
#[derive(Debug)]
pub(crate) struct PreparedPut {
    /// The descriptor of the message before segmentation.
    pub(crate) md: Mqmd,
    pub(crate) reason: Reason,
    pub(crate) put_group_state: Option<Box<PutGroupState>>,
    /// The unsplit body, or its segments.
    parts: Parts,
    file: Option<BodyFile>,
    properties: Properties,
    /// The time at which a delayed message becomes available. See [`ExtraAttributes::due_ms`].
    pub(crate) due_ms: u64,
}

#[derive(Debug)]
enum Parts {
    Whole(Bytes),
    Segments(Vec<(Mqmd, Bytes)>),
}

impl PreparedPut {
    /// Returns the number of messages that the put adds to a unit of work: its segments and their COA
    /// reports.
    pub(crate) fn message_count(&self, remote: bool) -> usize {
        let parts = self.parts();
        if !remote && ReportKind::Arrival.is_wanted(&self.md) { 2 * parts } else { parts }
    }

    /// Returns `true` if the message was split into segments.
    pub(crate) fn is_segmented(&self) -> bool {
        matches!(self.parts, Parts::Segments(_))
    }

    fn parts(&self) -> usize {
        if let Parts::Segments(segments) = &self.parts { segments.len() } else { 1 }
    }

    pub(crate) fn is_persistent(&self) -> bool {
        self.md.persistence == Persistence::PERSISTENT
    }
}

impl QueueManager {
    /// Validates a message against its route and completes its descriptor. Writes nothing.
    pub(crate) fn prepare(
        &mut self,
        now: Now,
        sender: &Sender<'_>,
        route: &Route,
        message: Message,
        start: u32,
    ) -> Result<PreparedPut, Reason> {
        route.check(&self.directory)?;
        let Message {
            md,
            body,
            file,
            options,
            put_group_state: put_order,
            header_allowance,
            skip_descriptor_checks,
            check_headers,
            properties,
        } = message;
        let is_version_2 = md.version >= 2;
        let (md, body) = match take_extension(&md, &body, self.ccsid()) {
            Ok(Some(taken)) => taken,
            Err(_) if skip_descriptor_checks => (to_version_2(md), body),
            Err(reason) => return Err(reason),
            Ok(None) if options.contains(PutOptions::LOGICAL_ORDER) && md.version < 2 => {
                return Err(Reason::WRONG_MD_VERSION);
            }
            Ok(None) => (to_version_2(md), body),
        };
        let mut checked = CheckedDescriptor { flags: md.msg_flags, warning: Reason::NONE };
        if !skip_descriptor_checks {
            checked = check_descriptor(&md, options, route.remote)?;
        }
        if check_headers && is_version_2 && !self.is_direct_xmitq_put(route) {
            headers::check(&md, &body)?;
        }
        self.check_properties(properties)?;
        self.check_put_enabled(route)?;
        // Headers may be prepended, but the stored data always ends with the body, so the file stays valid. A
        // file that is longer than the body cannot be its tail, and is not used.
        let mut file = file.filter(|file| file.length() <= body.len() as u64);
        let (mut md, priority_warning) = self.complete_descriptor(now, sender, route, md, options, start)?;
        md.msg_flags = checked.flags;
        let (mut order_warning, mut next) = (Reason::NONE, None);
        if !skip_descriptor_checks {
            let mode = PutMode {
                logical: options.contains(PutOptions::LOGICAL_ORDER),
                persistent: md.persistence == Persistence::PERSISTENT,
                in_unit: options.contains(PutOptions::SYNCPOINT),
                length: body.len(),
            };
            let new_id = || GroupId(self.new_msg_id(start).0);
            let (warning, put_order) =
                order::assign_group_position(put_order.as_deref(), &mut md, mode, new_id)?;
            (order_warning, next) = (warning, put_order.map(Box::new));
        }
        let mut parts = self.fit_to_max_length(route, &md, body, header_allowance, start)?;
        if !sender.vouches_for_header && self.takes_raw_header(route) {
            // Each segment is read as a message of its own.
            let messages = match &mut parts {
                Parts::Whole(data) => vec![(&md, data)],
                Parts::Segments(segments) => segments.iter_mut().map(|(md, data)| (&*md, data)).collect(),
            };
            for (md, data) in messages {
                if let Some((changed, unchanged_tail)) = self.with_verified_user(sender, route, md, data) {
                    *data = changed;
                    file.take_if(|file| file.length() > unchanged_tail as u64);
                }
            }
        }
        let reason = [order_warning, priority_warning, checked.warning]
            .into_iter()
            .find(|reason| *reason != Reason::NONE);
        let reason = reason.unwrap_or(Reason::NONE);
        let prepared = PreparedPut { md, reason, put_group_state: next, parts, file, properties, due_ms: 0 };
        self.check_capacity(now, route, &prepared)?;
        Ok(prepared)
    }

    /// Writes a prepared message and its COA reports to the batch. They are not yet visible to gets.
    ///
    /// If `unit` is `None`, records that must be stored atomically get their own unit, which is committed
    /// here.
    pub(crate) fn write(
        &mut self,
        now: Now,
        route: &Route,
        prepared: PreparedPut,
        unit: Option<UnitId>,
        batch: &mut Batch,
    ) -> Result<Vec<HeldMessage>, Reason> {
        let needs_coa = !route.remote && ReportKind::Arrival.is_wanted(&prepared.md);
        let properties = if route.remote { Properties::default() } else { prepared.properties };
        // On a transmission queue the MQXQH hides the original descriptor, so the only extra attribute is a
        // requested expiry report.
        let special = match route.remote {
            true => prepared.md.report.contains(ReportOptions::EXPIRATION),
            false => ExtraAttributes::from_message(&prepared.md, properties, 0).is_some(),
        };
        let needs_atomicity = prepared.is_segmented() || needs_coa || special || prepared.due_ms > 0;
        let survives = prepared.is_persistent() || self.is_npm_class_high(route.local_queue);
        let own_unit = (unit.is_none() && needs_atomicity && survives).then(|| batch.new_unit());
        let unit = unit.or(own_unit);
        let mut held = Vec::with_capacity(prepared.message_count(route.remote));
        let messages = prepared.parts() as u64;
        let trigger_depth =
            self.trigger_depth_before_put(now, route.local_queue).filter(|_| match &prepared.parts {
                // A delayed message triggers when it becomes due.
                _ if prepared.due_ms > 0 => false,
                Parts::Whole(data) => !is_dead_lettered_trigger_for(route.queue, &prepared.md, data),
                Parts::Segments(_) => true,
            });
        let PreparedPut { md, parts, file, properties, due_ms, .. } = prepared;
        match parts {
            Parts::Whole(data) => {
                held.push(self.write_one(
                    now,
                    route,
                    &md,
                    data.clone(),
                    file,
                    properties,
                    due_ms,
                    unit,
                    batch,
                )?);
                if needs_coa {
                    self.report(now, ReportKind::Arrival, &md, &data, md.expiry, unit, batch, &mut held);
                }
            }
            Parts::Segments(segments) => {
                let mut properties = properties;
                for (md, data) in segments {
                    let properties = std::mem::take(&mut properties);
                    held.push(self.write_one(
                        now,
                        route,
                        &md,
                        data.clone(),
                        None,
                        properties,
                        due_ms,
                        unit,
                        batch,
                    )?);
                    if needs_coa {
                        self.report(now, ReportKind::Arrival, &md, &data, md.expiry, unit, batch, &mut held);
                    }
                }
            }
        }
        if let (Some(before), Some(first)) = (trigger_depth, held.first()) {
            self.evaluate_put_trigger(now, first, before, messages, batch);
        }
        if let Some(unit) = own_unit {
            self.undelivered_counters.commit(unit);
            let mut commit = Commit { unit: own_unit, ..Commit::default() };
            held.iter().for_each(|held| self.extra_attributes.write(&held.entry, &mut commit));
            batch.commit(commit);
        }
        Ok(held)
    }

    /// Returns `true` if the queue has NPMCLASS(HIGH).
    fn is_npm_class_high(&self, number: u64) -> bool {
        self.directory.get(number).is_some_and(|object| object.attrs.npm_class_high)
    }

    /// Returns the flags of a message that is being written to the queue with this number.
    pub(crate) fn flags_of_new_message(
        &self,
        queue: u64,
        persistent: bool,
        extra: Option<&ExtraAttributes>,
    ) -> Flags {
        extra
            .map_or(Flags::default(), ExtraAttributes::flags)
            .with(Flags::PERSISTENT, persistent)
            .with(Flags::NPM_HIGH, !persistent && self.is_npm_class_high(queue))
    }

    #[expect(clippy::too_many_arguments, reason = "each argument is a part of the record")]
    pub(crate) fn write_one(
        &mut self,
        now: Now,
        route: &Route,
        md: &Mqmd,
        data: Bytes,
        file: Option<BodyFile>,
        properties: Properties,
        due_ms: u64,
        unit: Option<UnitId>,
        batch: &mut Batch,
    ) -> Result<HeldMessage, Reason> {
        let wrapped = route.remote.then(|| {
            let msg_id = self.new_msg_id(batch.start());
            let destination = Destination { queue: route.queue, q_mgr: route.q_mgr };
            wrap_for_transmission(now, self.settings.name, self.ccsid(), destination, msg_id, md, &data)
        });
        // On a transmission queue the data starts with the MQXQH, not with properties.
        let properties = if route.remote { Properties::default() } else { properties };
        let (stored_md, data) = match &wrapped {
            Some((outer, data)) => (outer, data.clone()),
            None => (md, data),
        };
        let special = ExtraAttributes::from_message(stored_md, properties, due_ms);
        let tags = [self.hash_id(&stored_md.msg_id.0), self.hash_id(&stored_md.correl_id.0)];
        let expiry_ms = expiry_ms(now, md.expiry);
        let priority = md.priority.clamp(0, PRIORITY_MAX) as u8;
        let persistent = md.persistence == Persistence::PERSISTENT;
        let body_length = u32::try_from(data.len()).map_err(|_| Reason::MSG_TOO_BIG_FOR_Q_MGR)?;
        let is_xmitq = route.remote || self.is_direct_xmitq_put(route);
        let header_bytes = if is_xmitq { Mqxqh::LENGTH } else { 0 };
        let message = NewMessage {
            unit,
            owner: owner_id(route.local_queue),
            order: None,
            priority,
            persistent,
            expiry_ms,
            tags,
            envelope: encode_envelope(stored_md),
            body: data,
            file,
        };
        let stored = batch.packed_message(message, header_bytes);
        let (id, location) = (stored.id, stored.place);
        self.highest_id = id;
        let flags = self.flags_of_new_message(route.local_queue, persistent, special.as_ref());
        if let Some(special) = special {
            self.extra_attributes.add(id, special);
        }
        let entry =
            Entry { id, expiry_ms, tags, location, body_length, batch: 0, backouts: 0, priority, flags };
        let object = self.directory.get_mut(route.local_queue).ok_or(Reason::UNEXPECTED_ERROR)?;
        let held = HeldMessage { queue: route.local_queue, key: object.key(priority, stored.order), entry };
        if let Some(local) = object.local.as_deref_mut() {
            local.uncommitted_puts.increment(priority);
            let depth = local.depth();
            local.stats.record_put(now, depth);
        }
        self.monitor_put(now, route.local_queue, id);
        Ok(held)
    }

    /// Returns `true` if the message is put directly to a transmission queue. The sending channel then
    /// validates its contents.
    pub(crate) fn is_direct_xmitq_put(&self, route: &Route) -> bool {
        !route.remote && self.directory.get(route.local_queue).is_some_and(|object| object.attrs.transmission)
    }

    /// Checks the length of the message properties against MAXPROPL (2478), which can be NOLIMIT (-1).
    fn check_properties(&self, properties: Properties) -> Result<(), Reason> {
        match self.qmgr_definition.attributes.int(Attribute::MAXPROPL).map(u32::try_from) {
            Some(Ok(max_length)) if properties.length > max_length => Err(reason::PROPERTIES_TOO_BIG),
            _ => Ok(()),
        }
    }

    /// Checks that no definition on the route inhibits puts (2051).
    fn check_put_enabled(&self, route: &Route) -> Result<(), Reason> {
        let inhibited = |(number, _): &(u64, u32)| {
            self.directory.get(*number).is_some_and(|object| !object.attrs.put_enabled)
        };
        if route.path.iter().any(inhibited) { Err(Reason::PUT_INHIBITED) } else { Ok(()) }
    }

    /// Checks the body against the MAXMSGL of the queue (2030) and of the queue manager (2031). Splits an
    /// oversized body into segments if the message allows that.
    fn fit_to_max_length(
        &mut self,
        route: &Route,
        md: &Mqmd,
        body: Bytes,
        headers: u32,
        start: u32,
    ) -> Result<Parts, Reason> {
        let object = self.directory.get(route.local_queue).ok_or(Reason::UNEXPECTED_ERROR)?;
        let header = if route.remote { HEADER_LENGTH } else { 0 };
        let q_max = u64::from(object.attrs.max_msgl.saturating_sub(header));
        let q_mgr_max = u64::from(u32::try_from(self.int_attribute(Attribute::MAXMSGL)).unwrap_or_default());
        let q_mgr_max = q_mgr_max + u64::from(headers);
        let length = body.len() as u64;
        let takes_any = headers == ANY_LENGTH && object.attrs.max_msgl == LENGTH_MAX.unsigned_abs();
        if takes_any || (length <= q_max && length <= q_mgr_max) {
            return Ok(Parts::Whole(body));
        }
        if md.msg_flags.contains(MessageFlags::SEGMENTATION_ALLOWED) {
            let max = usize::try_from(q_max.min(q_mgr_max)).unwrap_or(usize::MAX);
            if let Some(segments) = segment::split(md, &body, max, || self.new_msg_id(start)) {
                return Ok(Parts::Segments(segments));
            }
        }
        Err(if length > q_mgr_max { Reason::MSG_TOO_BIG_FOR_Q_MGR } else { Reason::MSG_TOO_BIG_FOR_Q })
    }

    /// Checks that the queue accepts the message's persistence (2048), that the queue is not full (2053), and
    /// that the store has free space (2192).
    fn check_capacity(&mut self, now: Now, route: &Route, prepared: &PreparedPut) -> Result<(), Reason> {
        let object = self.directory.get(route.local_queue).ok_or(Reason::UNEXPECTED_ERROR)?;
        if object.definition.dynamic == DefinitionType::Temporary && prepared.is_persistent() {
            return Err(Reason::PERSISTENT_NOT_ALLOWED);
        }
        let added = prepared.parts() as u64;
        let is_full = |manager: &Self| {
            let object = manager.directory.get(route.local_queue);
            object.is_some_and(|object| {
                object.local.as_ref().is_some_and(|local| local.depth() + added > object.attrs.max_depth)
            })
        };
        if is_full(self) {
            // Remove expired messages first, to free capacity.
            self.sweep_queue(now, route.local_queue);
            if is_full(self) {
                self.monitor_queue_full(now, route.local_queue);
                return Err(Reason::Q_FULL);
            }
        }
        match self.disk_space {
            DiskSpace::Enough => Ok(()),
            DiskSpace::Short => Err(Reason::STORAGE_MEDIUM_FULL),
        }
    }

    /// Returns whether a message is persistent. The default comes from the first definition on the route.
    fn is_persistent(&self, route: &Route, md: &Mqmd) -> bool {
        match md.persistence {
            Persistence::AS_Q_DEF => {
                self.directory.get(route.named_object).is_some_and(|object| object.attrs.def_persistent)
            }
            persistence => persistence == Persistence::PERSISTENT,
        }
    }

    /// Fills in the descriptor fields that the queue manager supplies. Also returns a warning, or
    /// `Reason::NONE`.
    fn complete_descriptor(
        &mut self,
        now: Now,
        sender: &Sender<'_>,
        route: &Route,
        mut md: Mqmd,
        options: PutOptions,
        start: u32,
    ) -> Result<(Mqmd, Reason), Reason> {
        let persistent = self.is_persistent(route, &md);
        let mut warning = Reason::NONE;
        md.persistence = if persistent { Persistence::PERSISTENT } else { Persistence::NOT_PERSISTENT };
        if md.priority == -1 {
            let first = self.directory.get(route.named_object).ok_or(Reason::OBJECT_CHANGED)?;
            md.priority = first.attrs.def_priority.into();
        } else if md.priority > PRIORITY_MAX {
            // The message is queued at the highest priority, but its descriptor keeps the given value (IBM MQ
            // reference, Priority).
            warning = Reason::PRIORITY_EXCEEDS_MAXIMUM;
        }
        if md.ccsid == Ccsid::Q_MGR {
            md.ccsid = self.ccsid();
        }
        md.backout_count = 0;
        if options.contains(PutOptions::NEW_MSG_ID) || md.msg_id.is_none() {
            md.msg_id = self.new_msg_id(start);
        }
        if options.contains(PutOptions::NEW_CORREL_ID) {
            md.correl_id = CorrelId::from(self.new_msg_id(start));
        }
        self.substitute_reply_to(&mut md);
        set_context(now, sender, &mut md);
        Ok((md, warning))
    }

    /// Resolves a reply-to queue alias. A blank reply-to queue manager defaults to this queue manager.
    fn substitute_reply_to(&self, md: &mut Mqmd) {
        if !md.reply_to_q_mgr.is_blank() {
            return;
        }
        md.reply_to_q_mgr = self.settings.name;
        if let Some(object) = self.directory.by_name(md.reply_to_q)
            && object.definition.kind == ObjectKind::RemoteQueue
        {
            md.reply_to_q = object.attrs.rname;
            md.reply_to_q_mgr = QMgrName(object.attrs.rqmname.0);
        }
    }
}
