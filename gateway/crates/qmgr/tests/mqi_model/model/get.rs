//! Models MQGET, following IBM's documentation of its options.

use super::{Context, GroupProgress, Handle, Message, Model, State, Waiter};
use crate::calls::value::*;
use crate::calls::{Body, Conn, Data, Gmo, Hobj, Id, NO_ID, Outcome, Output, Retrieved};

impl Model {
    pub(crate) fn get(&mut self, conn: Conn, hobj: Hobj, gmo: Gmo, buffer: usize) -> Outcome {
        let errors = self.get_errors(conn, hobj, &gmo);
        if let Some(first) = errors.first().copied() {
            self.possible_reasons = errors;
            return Outcome::failed(first);
        }
        self.expire_locked(hobj, &gmo);
        if let Some(outcome) = self.try_get(conn, hobj, &gmo, buffer) {
            return outcome;
        }
        // A browse that finds no message releases the handle's lock, before any wait begins.
        if gmo.options & (GMO_BROWSE_FIRST | GMO_BROWSE_NEXT) != 0 {
            self.unlock(hobj);
        }
        if gmo.options & GMO_WAIT == 0 || gmo.wait_ms == 0 {
            return Outcome::failed(2033);
        }
        let deadline = (gmo.wait_ms >= 0).then(|| self.now + u64::from(gmo.wait_ms.unsigned_abs()));
        self.waiters.push(Waiter { conn, hobj, gmo, buffer, deadline });
        Outcome { cc: 0, reason: 0, output: Output::Waiting }
    }

    /// Discards expired messages that this handle has locked. Only the handle's own gets can see them, and
    /// any get discards the expired messages that it sees.
    fn expire_locked(&mut self, hobj: Hobj, gmo: &Gmo) {
        let Some(handle) = self.handles.get(&hobj).filter(|_| gmo.options & GMO_UNLOCK == 0) else { return };
        let inhibited = handle.resolved.path.iter().any(|index| self.objects[*index].def.get_inhibited);
        if inhibited || Self::is_browse_order_changed(handle, gmo) {
            return;
        }
        let (now, object) = (self.now, handle.resolved.object);
        for message in &mut self.objects[object].messages {
            if message.locked_by == Some(hobj) && message.expires.is_some_and(|expires| expires <= now) {
                message.locked_by = None;
            }
        }
        let still_locked =
            self.objects[object].messages.iter().any(|message| message.locked_by == Some(hobj));
        if let Some(handle) = self.handles.get_mut(&hobj).filter(|_| !still_locked) {
            handle.locked = None;
        }
        self.expire();
    }

    /// Returns `true` if a BROWSE_NEXT switches between logical and physical order.
    fn is_browse_order_changed(handle: &Handle, gmo: &Gmo) -> bool {
        let logical = gmo.options & GMO_LOGICAL_ORDER != 0;
        gmo.options & GMO_BROWSE_NEXT != 0 && handle.cursor.is_some() && handle.cursor_logical != logical
    }

    /// Returns all errors of the call that do not depend on the messages on the queue.
    fn get_errors(&self, conn: Conn, hobj: Hobj, gmo: &Gmo) -> Vec<i32> {
        let Some(handle) = self.handles.get(&hobj).filter(|handle| handle.conn == conn) else {
            return vec![2019];
        };
        let options = gmo.options;
        let has = |bits: i32| options & bits != 0;
        let one_of = |bits: i32| (options & bits).count_ones() <= 1;
        let browse = has(GMO_BROWSES);
        let incompatible_with_marks =
            GMO_LOCK | GMO_LOGICAL_ORDER | GMO_COMPLETE_MSG | GMO_ALL_MSGS | GMO_ALL_SEGMENTS;
        let valid = one_of(GMO_SYNCPOINT | GMO_NO_SYNCPOINT | GMO_IF_PERSISTENT)
            && one_of(GMO_BROWSES | GMO_UNDER_CURSOR | GMO_UNLOCK)
            && (!browse || !has(GMO_SYNCPOINT | GMO_IF_PERSISTENT))
            && (!has(GMO_LOCK) || browse)
            && (!has(GMO_UNLOCK) || options & !(GMO_UNLOCK | GMO_NO_SYNCPOINT) == 0)
            && (!has(GMO_MARK_HANDLE | GMO_MARK_CO_OP | GMO_UNMARKED) || browse)
            && one_of(GMO_MARK_HANDLE | GMO_MARK_CO_OP | GMO_UNMARK_HANDLE | GMO_UNMARK_CO_OP)
            && !(has(GMO_MARKS) && has(incompatible_with_marks))
            // The segments of a message would all need to have the same persistence.
            && !(has(GMO_COMPLETE_MSG) && has(GMO_IF_PERSISTENT));
        let needs_browse = browse || has(GMO_UNDER_CURSOR | GMO_UNLOCK);
        let needs_input = !browse && !has(GMO_UNLOCK);
        let token = gmo.matches & MO_TOKEN != 0;
        let checks = [
            (!valid, 2046),
            (gmo.matches & !0x3f != 0, 2247),
            // A token identifies one existing message, so IBM does not allow waiting for it.
            (token && has(GMO_WAIT), 2331),
            (needs_browse && handle.options & OO_BROWSE == 0, 2036),
            (needs_input && handle.options & OO_INPUT_ANY == 0, 2037),
            (has(GMO_WAIT) && gmo.wait_ms < -1, 2090),
        ];
        let mut errors: Vec<i32> =
            checks.into_iter().filter(|(failed, _)| *failed).map(|(_, reason)| reason).collect();
        if !errors.is_empty() {
            if self.objects[handle.resolved.object].deleted {
                errors.push(2052);
            }
            if handle.resolved.path.iter().any(|index| self.objects[*index].def.get_inhibited) {
                errors.push(2016);
            }
        }
        errors
    }

    /// Attempts the get once, without waiting. Returns `None` if there is no suitable message.
    pub(crate) fn try_get(&mut self, conn: Conn, hobj: Hobj, gmo: &Gmo, buffer: usize) -> Option<Outcome> {
        let handle = self.handles.get(&hobj)?.clone();
        let object = handle.resolved.object;
        if self.objects[object].deleted {
            return Some(Outcome::failed(2052));
        }
        let options = gmo.options;
        if options & GMO_UNLOCK != 0 {
            let was_locked = handle.locked.is_some();
            self.unlock(hobj);
            return Some(Outcome::warning(if was_locked { 0 } else { 2209 }, Output::Nothing));
        }
        if handle.resolved.path.iter().any(|index| self.objects[*index].def.get_inhibited) {
            return Some(Outcome::failed(2016));
        }
        let browse = options & GMO_BROWSES != 0;
        let logical = options & GMO_LOGICAL_ORDER != 0;
        if options & (GMO_UNDER_CURSOR | GMO_BROWSE_UNDER_CURSOR) != 0 {
            let under_cursor = handle.cursor.and_then(|(_, serial)| self.message(object, serial));
            let Some(message) = under_cursor.filter(|m| self.is_visible(m, hobj, options)).cloned() else {
                return Some(Outcome::failed(2034));
            };
            let progress = handle.get_position.as_ref().filter(|_| !browse && !logical);
            let warning = progress.map_or(0, GroupProgress::incomplete_reason);
            return Some(self.deliver(conn, hobj, gmo, buffer, &[message], warning));
        }
        if Self::is_browse_order_changed(&handle, gmo) {
            return Some(Outcome::failed(2259));
        }
        let first = options & GMO_BROWSE_FIRST != 0;
        let progress = if browse { handle.browse_position.clone() } else { handle.get_position.clone() };
        let mut warning = 0;
        if !logical && let Some(progress) = &progress {
            warning = progress.incomplete_reason();
        }
        // BROWSE_FIRST ignores the current group when scanning, but still warns if that group is incomplete.
        let progress = progress.filter(|_| !first);
        let candidates = self.candidates(object, hobj, &handle, gmo, progress.as_ref())?;
        if logical
            && !browse
            && let Some(progress) = progress.as_ref().filter(|p| p.is_incomplete())
            && progress.syncpoint != Self::in_syncpoint(options, &candidates[0])
        {
            return Some(Outcome::failed(2245));
        }
        Some(self.deliver(conn, hobj, gmo, buffer, &candidates, warning))
    }

    fn in_syncpoint(options: i32, message: &Message) -> bool {
        options & GMO_SYNCPOINT != 0 || options & GMO_IF_PERSISTENT != 0 && message.md.persistence == 1
    }

    /// Returns `true` if a call with these options can see the message. A unit of work sees its own puts, but
    /// cannot lock them.
    pub(crate) fn is_visible(&self, message: &Message, hobj: Hobj, options: i32) -> bool {
        let is_in_unit =
            options & GMO_BROWSES != 0 && options & GMO_LOCK == 0 || Self::in_syncpoint(options, message);
        let is_own = || is_in_unit && message.state == State::PutBy(self.handles[&hobj].conn);
        (message.state == State::Available || is_own())
            && message.locked_by.is_none_or(|by| by == hobj)
            && message.expires.is_none_or(|expires| expires > self.now)
    }

    fn message(&self, object: usize, serial: u64) -> Option<&Message> {
        self.objects[object].messages.iter().find(|m| m.serial == serial)
    }

    /// Returns the first matching message, or all of its segments for COMPLETE_MSG.
    fn candidates(
        &self,
        object: usize,
        hobj: Hobj,
        handle: &Handle,
        gmo: &Gmo,
        progress: Option<&GroupProgress>,
    ) -> Option<Vec<Message>> {
        let options = gmo.options;
        let logical = options & GMO_LOGICAL_ORDER != 0;
        let continuing = progress.filter(|p| logical && p.is_incomplete());
        for message in &self.objects[object].messages {
            if !self.is_visible(message, hobj, options) {
                continue;
            }
            let md = &message.md;
            let segment = md.flags & MF_SEGMENT != 0;
            let in_group = md.flags & MF_IN_GROUP != 0;
            if let Some(progress) = continuing {
                let (seq, offset) = if progress.in_message {
                    (progress.seq, progress.next_offset)
                } else {
                    (progress.seq + 1, 0)
                };
                if (!in_group && !segment)
                    || md.group_id != progress.group_id
                    || md.seq != seq
                    || md.offset != offset
                {
                    continue;
                }
            } else {
                let from = if logical { handle.logical_cursor } else { handle.cursor };
                if options & GMO_BROWSE_NEXT != 0
                    && from.is_some_and(|from| self.sort_key(object, message) <= from)
                {
                    continue;
                }
                if logical && (in_group && md.seq != 1 || segment && md.offset != 0) {
                    continue;
                }
            }
            if !self.matches(message, gmo, continuing.is_some())
                || !self.passes_mark_filter(message, handle, options)
            {
                continue;
            }
            if continuing.is_none()
                && options & GMO_ALL_MSGS != 0
                && !self.group_complete(object, hobj, options, message)
            {
                continue;
            }
            // ALL_MSGS_AVAILABLE implies ALL_SEGMENTS_AVAILABLE, which is checked at the start of each
            // logical message.
            let starts_message = continuing.is_none_or(|progress| !progress.in_message);
            let all_segments = options & (GMO_ALL_SEGMENTS | GMO_ALL_MSGS) != 0;
            if starts_message
                && all_segments
                && self.segments(object, hobj, options, message, false).is_none()
            {
                continue;
            }
            if options & GMO_COMPLETE_MSG != 0 && segment {
                if md.offset != 0 {
                    continue;
                }
                let Some(serials) = self.segments(object, hobj, options, message, true) else { continue };
                return Some(
                    serials.iter().filter_map(|serial| self.message(object, *serial)).cloned().collect(),
                );
            }
            return Some(vec![message.clone()]);
        }
        None
    }

    fn matches(&self, message: &Message, gmo: &Gmo, continuing: bool) -> bool {
        let id =
            |bit: i32, wanted: &Id, has: &Id| gmo.matches & bit == 0 || *wanted == NO_ID || wanted == has;
        let md = &message.md;
        id(MO_MSG_ID, &gmo.msg_id, &md.msg_id)
            && id(MO_CORREL_ID, &gmo.correl_id, &md.correl_id)
            && (continuing || id(MO_GROUP_ID, &gmo.group_id, &md.group_id))
            && (continuing || gmo.matches & MO_SEQ == 0 || gmo.seq == md.seq)
            && (continuing || gmo.matches & MO_OFFSET == 0 || gmo.offset == md.offset)
            && (gmo.matches & MO_TOKEN == 0 || gmo.token == message.serial)
    }

    fn passes_mark_filter(&self, message: &Message, handle: &Handle, options: i32) -> bool {
        if options & GMO_UNMARKED == 0 {
            return true;
        }
        let co_op = message.marked.is_some_and(|(_, until)| until > self.now);
        !(handle.marks.contains(&message.serial) || handle.options & OO_CO_OP != 0 && co_op)
    }

    fn unlock(&mut self, hobj: Hobj) {
        let Some(handle) = self.handles.get_mut(&hobj) else { return };
        let object = handle.resolved.object;
        handle.locked = None;
        for message in &mut self.objects[object].messages {
            if message.locked_by == Some(hobj) {
                message.locked_by = None;
            }
        }
    }

    /// Delivers one message, or its segments, to the caller and applies all side effects.
    fn deliver(
        &mut self,
        conn: Conn,
        hobj: Hobj,
        gmo: &Gmo,
        buffer: usize,
        found: &[Message],
        warning: i32,
    ) -> Outcome {
        let options = gmo.options;
        let object = self.handles[&hobj].resolved.object;
        let first = found[0].clone();
        let last = &found[found.len() - 1];
        let browse = options & GMO_BROWSES != 0;
        let syncpoint = !browse && Self::in_syncpoint(options, &first);
        let bytes: Vec<u8> = found.iter().flat_map(|m| m.data.bytes.0.iter().copied()).collect();
        let data = Data { header: first.data.header.clone(), bytes: Body(bytes) };
        let length = data.len();
        let mut md = first.md.clone();
        if let Some(expires) = first.expires {
            md.expiry = (expires.saturating_sub(self.now) / 100) as i32;
        }
        let in_group = md.flags & MF_IN_GROUP != 0;
        let segment = md.flags & MF_SEGMENT != 0;
        let got = Retrieved {
            group_status: if !in_group {
                b' '
            } else if md.flags & MF_LAST_IN_GROUP != 0 {
                b'L'
            } else {
                b'G'
            },
            segment_status: if !segment {
                b' '
            } else if last.md.flags & MF_LAST_SEGMENT != 0 {
                b'L'
            } else {
                b'S'
            },
            md,
            returned: length.min(buffer),
            length,
            token: first.serial,
            q: self.objects[object].def.name.clone(),
            assembled: found.len() > 1,
            data,
        };
        let output = Output::Retrieved(Box::new(got));
        let truncated = length > buffer;
        if truncated && options & GMO_ACCEPT_TRUNCATED == 0 {
            // The cursor does not move, except that BROWSE_FIRST resets it to the start of the queue, as IBM
            // documents for 2080.
            if options & GMO_BROWSE_FIRST != 0
                && let Some(handle) = self.handles.get_mut(&hobj)
            {
                (handle.cursor, handle.logical_cursor, handle.browse_position) = (None, None, None);
            }
            return Outcome::warning(2080, output);
        }
        // Reassembling a persistent message outside syncpoint needs an internal unit of work, which is
        // unavailable while the application has one open.
        let needs_internal_unit = found.len() > 1 && first.md.persistence == 1 && !browse && !syncpoint;
        if needs_internal_unit && self.uncommitted(conn) > 0 {
            return Outcome::failed(2255);
        }
        if syncpoint {
            // The COD report also counts toward the limit.
            let report = usize::from(first.md.report & RO_COD != 0);
            if self.uncommitted(conn) + found.len() + report > self.settings.max_uncommitted {
                return Outcome::failed(2024);
            }
        }
        if browse {
            self.after_browse(hobj, object, gmo, &first, last, found);
        } else {
            self.after_get(conn, hobj, object, gmo, found, syncpoint);
        }
        let reason = if truncated { 2079 } else { warning };
        Outcome::warning(reason, output)
    }

    fn after_browse(
        &mut self,
        hobj: Hobj,
        object: usize,
        gmo: &Gmo,
        first: &Message,
        last: &Message,
        found: &[Message],
    ) {
        let options = gmo.options;
        let logical = options & GMO_LOGICAL_ORDER != 0;
        self.unlock(hobj);
        let until = self.now + self.settings.mark_ms;
        let key = self.sort_key(object, first);
        let Some(handle) = self.handles.get_mut(&hobj) else { return };
        if options & GMO_BROWSE_UNDER_CURSOR == 0 {
            let continuing = logical
                && options & GMO_BROWSE_FIRST == 0
                && handle.browse_position.as_ref().is_some_and(GroupProgress::is_incomplete);
            if !continuing {
                handle.logical_cursor = Some(key);
            }
            handle.cursor = Some(key);
            handle.cursor_logical = logical;
            handle.browse_position =
                Some(GroupProgress::from_message(&last.md, last.data.len(), false, logical));
        }
        if options & GMO_LOCK != 0 {
            handle.locked = Some(first.serial);
        }
        for message in found {
            if options & GMO_MARK_HANDLE != 0 && !handle.marks.contains(&message.serial) {
                handle.marks.push(message.serial);
            }
            if options & GMO_UNMARK_HANDLE != 0 {
                handle.marks.retain(|serial| *serial != message.serial);
            }
        }
        for message in &mut self.objects[object].messages {
            if found.iter().all(|m| m.serial != message.serial) {
                continue;
            }
            if options & GMO_LOCK != 0 {
                message.locked_by = Some(hobj);
            }
            if options & GMO_MARK_CO_OP != 0 {
                message.marked = Some((hobj, until));
            }
            if options & GMO_UNMARK_CO_OP != 0 {
                message.marked = None;
            }
        }
    }

    fn after_get(
        &mut self,
        conn: Conn,
        hobj: Hobj,
        object: usize,
        gmo: &Gmo,
        found: &[Message],
        syncpoint: bool,
    ) {
        let logical = gmo.options & GMO_LOGICAL_ORDER != 0;
        let taken = |m: &Message| found.iter().any(|other| other.serial == m.serial);
        for message in &mut self.objects[object].messages {
            if taken(message) {
                message.locked_by = None;
                message.marked = None;
                message.state = if message.state == State::Available {
                    State::GotBy(conn)
                } else {
                    State::PutAndGotBy(conn)
                };
            }
        }
        // A get clears the browse marks, so a backed-out message is unmarked.
        for handle in self.handles.values_mut() {
            handle.marks.retain(|serial| found.iter().all(|m| m.serial != *serial));
        }
        if !syncpoint {
            self.objects[object].messages.retain(|m| !taken(m));
        }
        let md = &found[0].md;
        let last = &found[found.len() - 1];
        if let Some(handle) = self.handles.get_mut(&hobj) {
            if handle.locked.is_some_and(|serial| found.iter().any(|m| m.serial == serial)) {
                handle.locked = None;
            }
            let grouped = md.flags & (MF_IN_GROUP | MF_SEGMENT) != 0;
            if handle.get_position.is_some() || logical || grouped {
                handle.save_group_state(syncpoint);
                handle.get_position =
                    Some(GroupProgress::from_message(&last.md, last.data.len(), syncpoint, logical));
            }
            if handle.options & OO_SAVE_ALL != 0 {
                handle.saved_context = Some(Context {
                    user: md.user.clone(),
                    identity: md.identity.clone(),
                    put_type: md.put_type,
                    put_name: md.put_name.clone(),
                    origin: md.origin.clone(),
                });
            }
        }
        // A reassembled message produces a single report. See IBM's "Reports and segmented messages".
        let mut message = found[0].clone();
        if message.md.report & RO_COD == 0 {
            return;
        }
        if gmo.options & GMO_COMPLETE_MSG != 0 && message.md.flags & MF_SEGMENT != 0 {
            message.md.flags |= MF_LAST_SEGMENT;
        }
        message.data.bytes = Body(found.iter().flat_map(|m| m.data.bytes.0.iter().copied()).collect());
        self.report(&message, FB_COD, message.md.report >> 12, syncpoint.then_some(conn));
    }
}
