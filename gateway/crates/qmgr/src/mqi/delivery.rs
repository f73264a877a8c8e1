//! Delivers the message that an MQGET found. Decides whether it fits the buffer, which bytes are returned,
//! whether it leaves the queue, and how the handle's state changes.

use mq_wire::{CompCode, GetOptions, MessageFlags, Mqgmo, OpenOptions, PropertyControl, Reason};
use mqsc::{Attribute, row};
use store::{Batch, Commit, Id, Position};

use crate::manager::QueueManager;
use crate::mqi::get::{GetAction, GetPlan, GroupProgress, Outcome, encode_token};
use crate::mqi::marks::MarkScope;
use crate::mqi::read_first::PendingRead;
use crate::mqi::verb::{CallId, ConnId, GetResult, Now, SegmentLocation};
use crate::queue::extra_attributes::ExtraAttributes;
use crate::queue::held::HeldMessage;
use crate::queue::index::{Entry, Flags, Key};
use crate::queue::{QueueObject, delete_message};

/// The length of an MQMDE in bytes.
const EXTENSION_LENGTH: u32 = 72;

/// The message to deliver: one physical message, or the segments of a logical one.
#[derive(Debug)]
struct FoundMessage {
    key: Key,
    entry: Entry,
    extra_attributes: Option<ExtraAttributes>,
    /// The segments after the first.
    remaining_segments: Vec<(Key, Entry)>,
    /// Whether this is a complete logical message that is reassembled from one or more segments.
    reassembled: bool,
    /// The reason why reassembly stopped early (2243, 2244), or `Reason::NONE`.
    reassembly_warning: Reason,
}

impl FoundMessage {
    fn entries(&self) -> impl Iterator<Item = &Entry> {
        std::iter::once(&self.entry).chain(self.remaining_segments.iter().map(|(_, entry)| entry))
    }

    fn keyed_entries(&self) -> impl Iterator<Item = (Key, Entry)> {
        std::iter::once((self.key, self.entry)).chain(self.remaining_segments.iter().copied())
    }
}

/// The lengths that determine which bytes the application receives.
#[derive(Debug, Clone, Copy)]
struct DeliveryLengths {
    skip: u32,
    extension_length: u32,
    length: u32,
}

impl QueueManager {
    /// Delivers the message at `key`.
    pub(crate) fn deliver_message(
        &mut self,
        now: Now,
        conn: ConnId,
        call: CallId,
        plan: &GetPlan,
        key: Key,
        batch: &mut Batch,
    ) -> Outcome {
        let found = match self.collect_message(plan, key) {
            Ok(Some(found)) if plan.read_ahead && found.entry.persistent() => return Outcome::Nothing,
            Ok(Some(found)) => found,
            Ok(None) => return Outcome::Nothing,
            Err(reason) => return Outcome::Failed(reason),
        };
        let lengths = self.delivery_lengths(plan, &found);
        let fits = lengths.length <= plan.buffer_length;
        let is_delivered = fits || plan.has_option(GetOptions::ACCEPT_TRUNCATED_MSG);
        let taken = is_delivered && !plan.is_browse();
        let in_unit = taken && plan.syncpoint.applies_to(found.entry.persistent());
        if let Err(reason) =
            self.check_deliverable(conn, plan, &found, is_delivered, taken.then_some(in_unit))
        {
            return Outcome::Failed(reason);
        }
        let warning = is_delivered.then(|| self.update_group_progress(conn, plan, &found, in_unit)).flatten();
        let reason = match (fits, is_delivered, warning) {
            (true, _, warning) => {
                if found.reassembly_warning == Reason::NONE {
                    warning.unwrap_or(Reason::NONE)
                } else {
                    found.reassembly_warning
                }
            }
            (false, true, _) => Reason::TRUNCATED_MSG_ACCEPTED,
            (false, false, _) => Reason::TRUNCATED_MSG_FAILED,
        };
        let Some(local) = self.directory.local(plan.queue) else { return Outcome::Nothing };
        let required_position = |entry: &Entry| local.required_position(entry, batch.start());
        let mut after_durable = found.entries().filter_map(required_position).max();
        let result = Box::new(self.build_get_reply(now, plan, &found, lengths, reason, taken));
        if !is_delivered {
            if plan.action == GetAction::BrowseFirst {
                self.rewind_cursor(conn, plan);
            }
            return Outcome::Got { got: result, after_durable };
        }
        let (persistent, length) = (found.entry.persistent(), result.deliver_length);
        self.count(conn, Some(plan.queue), |counters| {
            let messages = if plan.is_browse() { &mut counters.browses } else { &mut counters.gets };
            messages.count(persistent, length);
        });
        if plan.is_browse() {
            self.record_browse(now, conn, plan, &found);
            return Outcome::Got { got: result, after_durable };
        }
        let cod = found.entry.flags.contains(Flags::COD);
        if cod || (result.check.is_some() && !found.remaining_segments.is_empty()) {
            let ids = self.hold_message(now, plan.queue, &found);
            let first = self.begin_read(
                conn,
                call,
                PendingRead { ids, in_unit, cod, plan: plan.clone(), result, after_durable },
            );
            return Outcome::Read { first, after_durable };
        }
        if in_unit {
            let ids = self.hold_message(now, plan.queue, &found);
            if let Some(connection) = self.connections.get_mut(&conn) {
                connection.unit.begin(now);
                connection.unit.gets.extend(ids);
            }
        } else if let Some(position) = self.remove_message(now, plan.queue, &found, batch) {
            after_durable = Some(position);
        }
        Outcome::Got { got: result, after_durable }
    }

    /// Returns the message at `key`, with the other segments of its logical message if the get requests them.
    fn collect_message(&self, plan: &GetPlan, key: Key) -> Result<Option<FoundMessage>, Reason> {
        let Some(local) = self.directory.local(plan.queue) else { return Ok(None) };
        let Some(entry) = local.index.get(key).copied() else { return Ok(None) };
        let special = self.extra_attributes.for_entry(&entry).copied();
        let mut found = FoundMessage {
            key,
            entry,
            extra_attributes: special,
            remaining_segments: Vec::new(),
            reassembled: false,
            reassembly_warning: Reason::NONE,
        };
        let Some((position, member)) = local.index.member(key) else { return Ok(Some(found)) };
        if !plan.has_option(GetOptions::COMPLETE_MSG) || !member.is_segment() {
            return Ok(Some(found));
        }
        if position.offset > 0 && plan.action.is_under_cursor() {
            return Err(Reason::INVALID_MSG_UNDER_CURSOR);
        }
        let Some(rest) = local.index.remaining_segments(key) else { return Ok(None) };
        let first_group = special.and_then(|special| special.group);
        for key in rest {
            let Some(entry) = local.index.get(key).copied() else { return Ok(None) };
            let group = self.extra_attributes.for_entry(&entry).and_then(|special| special.group);
            let differs = match (first_group, group) {
                (Some(first_group), Some(group)) if first_group.ccsid != group.ccsid => {
                    Reason::INCONSISTENT_CCSIDS
                }
                (Some(first_group), Some(group)) if first_group.encoding != group.encoding => {
                    Reason::INCONSISTENT_ENCODINGS
                }
                _ => Reason::NONE,
            };
            if differs != Reason::NONE {
                found.reassembly_warning = differs;
                return Ok(Some(found));
            }
            found.remaining_segments.push((key, entry));
        }
        found.reassembled = true;
        Ok(Some(found))
    }

    /// Checks whether the message may be delivered. `taken` is `None` if it stays on the queue, and otherwise
    /// whether the get is in the unit of work.
    fn check_deliverable(
        &self,
        conn: ConnId,
        plan: &GetPlan,
        found: &FoundMessage,
        is_delivered: bool,
        taken: Option<bool>,
    ) -> Result<(), Reason> {
        let differs = |(required, tag): (Option<u64>, u64)| required.is_some_and(|required| required != tag);
        if plan.required_hashes.into_iter().zip(found.entry.tags).any(differs) {
            return Err(Reason::MATCH_OPTIONS_ERROR);
        }
        let marked = || {
            let local = self.directory.local(plan.queue);
            local.is_some_and(|local| local.marks.is_marked(MarkScope::CoOp, found.key))
        };
        if is_delivered && plan.has_option(GetOptions::MARK_BROWSE_CO_OP) && marked() {
            return Err(crate::error::reason::MSG_MARKED_BROWSE_CO_OP);
        }
        let (Some(in_unit), Some(connection)) = (taken, self.connections.get(&conn)) else { return Ok(()) };
        if plan.has_option(GetOptions::LOGICAL_ORDER)
            && let Some(progress) =
                connection.handles.get(&plan.handle).and_then(|handle| handle.progress(false))
        {
            progress.check_unit(in_unit)?;
        }
        let messages = connection.unit.messages();
        if !found.remaining_segments.is_empty() && found.entry.persistent() && !in_unit && messages > 0 {
            return Err(Reason::UOW_NOT_AVAILABLE);
        }
        // The delivery report counts towards the unit's limit too.
        let report = usize::from(found.entry.flags.contains(Flags::COD));
        if in_unit && messages + found.entries().count() + report > self.unit_messages_max() {
            return Err(Reason::SYNCPOINT_LIMIT_REACHED);
        }
        Ok(())
    }

    /// Computes the delivered length, excluding any properties that are stripped.
    fn delivery_lengths(&self, plan: &GetPlan, found: &FoundMessage) -> DeliveryLengths {
        let mut lengths = DeliveryLengths { skip: 0, extension_length: 0, length: 0 };
        if let Some(special) = &found.extra_attributes {
            if found.entry.flags.contains(Flags::PROPERTIES) {
                let control = self
                    .directory
                    .get(plan.named_object)
                    .map_or(PropertyControl::Compatibility, property_control);
                let has_handle = plan.gmo.version >= 4 && plan.gmo.msg_handle != 0;
                // Invalid options were already refused when the call was validated.
                let is_stripped = match control.for_get(plan.gmo.options, has_handle).unwrap_or(control) {
                    PropertyControl::None => true,
                    PropertyControl::Compatibility => !special.properties.compatible,
                    _ => false,
                };
                if is_stripped {
                    lengths.skip = special.properties.length.min(found.entry.body_length);
                }
            }
            if plan.md_version < 2 && special.group.is_some() {
                lengths.extension_length = EXTENSION_LENGTH;
            }
        }
        let stored: u64 = found.entries().map(|entry| u64::from(entry.body_length)).sum();
        let length = stored + u64::from(lengths.extension_length) - u64::from(lengths.skip);
        lengths.length = u32::try_from(length).unwrap_or(u32::MAX);
        lengths
    }

    fn build_get_reply(
        &self,
        now: Now,
        plan: &GetPlan,
        found: &FoundMessage,
        lengths: DeliveryLengths,
        reason: Reason,
        taken: bool,
    ) -> GetResult {
        let entry = &found.entry;
        let deliver_length = lengths.length.min(plan.buffer_length);
        let name = |object: &QueueObject| object.definition.queue_name();
        let part = |(_, entry): &(Key, Entry)| {
            let Entry { id, location, body_length, .. } = *entry;
            SegmentLocation { id, place: location, body_length }
        };
        let token = encode_token(plan.queue, found.key);
        let flags = found.extra_attributes.and_then(|special| special.group).map(|group| group.flags);
        let has = |flag| flags.is_some_and(|flags: MessageFlags| flags.contains(flag));
        GetResult {
            cc: if reason == Reason::NONE { CompCode::OK } else { CompCode::WARNING },
            reason,
            id: entry.id,
            place: entry.location,
            parts: found.remaining_segments.iter().map(part).collect(),
            whole: found.reassembled,
            skip: lengths.skip,
            extension_length: lengths.extension_length,
            body_length: lengths.length,
            deliver_length,
            backout_count: entry.backouts.into(),
            expiry: remaining_expiry(now, entry),
            gmo: Mqgmo {
                resolved_q_name: self.directory.get(plan.queue).map(name).unwrap_or_default(),
                group_status: match (has(MessageFlags::LAST_MSG_IN_GROUP), has(MessageFlags::MSG_IN_GROUP)) {
                    (true, _) => b'L',
                    (false, true) => b'G',
                    (false, false) => b' ',
                },
                segment_status: match (has(MessageFlags::LAST_SEGMENT), has(MessageFlags::SEGMENT)) {
                    (_, true) if found.reassembled => b'L',
                    (true, _) => b'L',
                    (false, true) => b'S',
                    (false, false) => b' ',
                },
                segmentation: if has(MessageFlags::SEGMENTATION_ALLOWED) { b'A' } else { b' ' },
                msg_token: token,
                returned_length: deliver_length.try_into().unwrap_or(i32::MAX),
                ..plan.gmo.clone()
            },
            token,
            check: plan.id_check.map(Box::new),
            taken,
            handle: plan.handle,
            extra_attributes: found.extra_attributes.map(Box::new),
        }
    }

    /// Updates the handle's position in its group. Returns a warning if the get leaves logical order with an
    /// incomplete group or message.
    fn update_group_progress(
        &mut self,
        conn: ConnId,
        plan: &GetPlan,
        found: &FoundMessage,
        in_unit: bool,
    ) -> Option<Reason> {
        if plan.action == GetAction::BrowseUnderCursor {
            // Browsing under the cursor does not change the position.
            return None;
        }
        let logical = plan.has_option(GetOptions::LOGICAL_ORDER);
        let connection = self.connections.get_mut(&conn)?;
        let handle = connection.handles.get_mut(&plan.handle)?;
        if plan.is_browse() {
            handle.last_browse_in_logical_order = Some(logical);
        }
        let previous = handle.progress(plan.is_browse()).copied();
        let index = &self.directory.local(plan.queue)?.index;
        if previous.is_none() && !logical && !found.entry.flags.contains(Flags::GROUPED) {
            // Fast path for handles that have not encountered a group, which is the usual case.
            return None;
        }
        let last = index.member(found.remaining_segments.last().map_or(found.key, |(key, _)| *key));
        let next_offset = last.map_or(0, |(position, member)| index.next_offset(position, member));
        let after =
            GroupProgress::from_last_get(previous.as_ref(), found.key, last, next_offset, in_unit, logical);
        if in_unit {
            connection.save_group_state(plan.handle);
        }
        let handle = connection.handles.get_mut(&plan.handle)?;
        *handle.progress_mut(plan.is_browse()) = Some(Box::new(after));
        if logical { None } else { previous.and_then(|previous| previous.incomplete_warning()) }
    }

    /// Moves the cursor before the first message, as a browse-first that fails with 2080 requires (IBM MQ
    /// reference, 2080).
    fn rewind_cursor(&mut self, conn: ConnId, plan: &GetPlan) {
        let handle = self.connections.get_mut(&conn).and_then(|c| c.handles.get_mut(&plan.handle));
        if let Some(handle) = handle {
            (handle.cursor, handle.browse_progress, handle.last_browse_in_logical_order) = (None, None, None);
        }
    }

    /// Updates the cursor, marks and lock after a browse.
    fn record_browse(&mut self, now: Now, conn: ConnId, plan: &GetPlan, found: &FoundMessage) {
        let handle_id = (conn, plan.handle);
        if plan.has_option(GetOptions::LOCK) {
            self.lock_browsed(handle_id, plan.queue, found.keyed_entries().collect());
        }
        let deadline = self.mark_deadline(now);
        let Some(handle) = self.connections.get_mut(&conn).and_then(|c| c.handles.get_mut(&plan.handle))
        else {
            return;
        };
        // A browse that fails with 2080 does not reach this point, so the cursor stays and the client can
        // simply retry.
        handle.cursor = Some(found.key);
        let co_op = handle.options.contains(OpenOptions::CO_OP);
        let Some(local) = self.directory.local_mut(plan.queue) else { return };
        if plan.has_option(GetOptions::UNMARK_BROWSE_HANDLE) {
            local.marks.unmark(MarkScope::Handle(handle_id), found.key);
        }
        if plan.has_option(GetOptions::UNMARK_BROWSE_CO_OP) && co_op {
            local.marks.unmark(MarkScope::CoOp, found.key);
        }
        if plan.has_option(GetOptions::MARK_BROWSE_HANDLE) {
            local.marks.mark(MarkScope::Handle(handle_id), found.key, handle_id, None);
        }
        if plan.has_option(GetOptions::MARK_BROWSE_CO_OP) {
            local.marks.mark(MarkScope::CoOp, found.key, handle_id, deadline);
        }
        self.update_mark_timer(plan.queue);
    }

    /// Moves messages from their queue to the held table, and returns their ids.
    fn hold_message(&mut self, now: Now, queue: u64, found: &FoundMessage) -> Vec<Id> {
        let Some(local) = self.directory.local_mut(queue) else { return Vec::new() };
        let mut ids = Vec::with_capacity(1 + found.remaining_segments.len());
        for (key, _) in found.keyed_entries() {
            let Some(entry) = local.remove(key) else { continue };
            local.uncommitted_gets += 1;
            ids.push(self.held.add(HeldMessage { queue, key, entry }));
        }
        self.monitor_gets(now, queue, ids.iter().copied());
        ids
    }

    /// Deletes messages from their queue. Returns the position that must be durable first, if any of them
    /// would survive a restart.
    fn remove_message(
        &mut self,
        now: Now,
        queue: u64,
        found: &FoundMessage,
        batch: &mut Batch,
    ) -> Option<Position> {
        let local = self.directory.local_mut(queue)?;
        let mut commit = Commit::default();
        for (key, entry) in found.keyed_entries() {
            local.remove(key);
            delete_message(&entry, &mut commit);
            self.extra_attributes.remove(&entry);
        }
        batch.commit(commit);
        let survives = found.entries().any(Entry::survives_restart);
        if survives {
            local.last_change_position = batch.position();
        }
        self.monitor_gets(now, queue, found.entries().map(|entry| entry.id));
        survives.then(|| batch.position())
    }
}

/// Returns the queue's PROPCTL.
fn property_control(object: &QueueObject) -> PropertyControl {
    let definition = &object.definition;
    let value = definition.attributes.get(Attribute::PROPCTL);
    let number =
        row(definition.kind, Attribute::PROPCTL).zip(value).and_then(|(row, value)| row.number(value));
    number.and_then(PropertyControl::from_value).unwrap_or(PropertyControl::Compatibility)
}

/// Returns the remaining lifetime in tenths of a second, or -1 if it is unlimited. It is at least 1, because
/// a delivered message has not expired.
pub(crate) fn remaining_expiry(now: Now, entry: &Entry) -> i32 {
    if entry.expiry_ms == 0 {
        return -1;
    }
    let tenths = entry.expiry_ms.saturating_sub(now.wall_ms).div_ceil(100);
    i32::try_from(tenths).unwrap_or(i32::MAX).max(1)
}
