//! Released names of items that have been renamed. They keep working, but are hidden from the documentation.

use bytes::Bytes;
use mq_wire::{Mqmd, NameError};

use crate::DeviceMessage;
use crate::DeviceName;
use crate::device_end::Device;
use crate::frame::ErrorCode;

pub(crate) mod parts {
    pub use crate::parts::PartSpan as Span;
}

#[cfg(feature = "gateway")]
pub(crate) mod outbox {
    pub use crate::outbox::OutboxDepth as Depth;
}

pub(crate) mod device_end {
    pub use crate::device_end::CloseReason as EndWhy;
}

pub(crate) mod peer {
    pub use crate::peer::{
        DeliveryState as Passage, Response as Answer, decode_responses as decode_answers,
        encode_responses as encode_answers,
    };
}

impl Device {
    #[doc(hidden)]
    pub fn is_off(&self) -> bool {
        self.is_disconnected()
    }
}

impl DeviceMessage {
    #[doc(hidden)]
    pub fn with_properties_apart(self) -> Self {
        self.with_extracted_properties()
    }

    #[doc(hidden)]
    pub fn joined(&self, md: Mqmd) -> (Mqmd, Bytes) {
        self.to_mq_with_descriptor(md)
    }
}

impl ErrorCode {
    #[doc(hidden)]
    pub fn ends(self) -> bool {
        self.closes_connection()
    }
}

impl DeviceName {
    #[doc(hidden)]
    pub fn or_class(text: &str) -> Result<Self, NameError> {
        Self::parse_name_or_class(text)
    }
}

#[cfg(feature = "gateway")]
pub(crate) mod area {
    use std::collections::BTreeSet;
    use std::time::Instant;

    use mq_wire::{QMgrName, Reason};
    use store::{Batch, Commit, Deletion, DiskSpace, Id, UnitId};

    use crate::area::{
        AccessState, Area, AreaEffect, Class, Classes, EventCursor, Happening, HistoryEntry, HistoryPage,
        HistorySearch, MoveView, OffloadRequest, OnboardError, SessionAction, SessionParams, SessionSnapshot,
        TraceEntry, TraceEventKind, TraceKey, WillId,
    };
    pub use crate::area::{
        AccessState as Standing, EnqueueError as Undelivered, EnqueueOutcome as Accepted,
        InFlightSlot as Slot, LoginClientInfo as Caller, OffloadIndexError as ColdError,
        OffloadRequest as ColdWork, PacketIdClaim as Claim, PendingReport as Owed, PurgeSummary as Cleared,
        PutConflict as PutGone, QueueFullPolicy as WhenFull, RemovalMode as Removal, SessionAction as Step,
        SessionParams as Join, SessionSnapshot as Joined, TraceEntry as Traced, TraceEventKind as Happened,
        TraceKey as Sought, rebuild_offloaded_entries as cold_entries,
    };
    use crate::outbox::Outbox;
    use crate::{ConnId, DecodeError, DeviceId, DeviceName, Incarnation, Now, RequestId};

    /// A [`HistoryPage`] with only the events of messages.
    #[doc(hidden)]
    #[derive(Debug)]
    #[non_exhaustive]
    pub struct NewEvents {
        pub events: Vec<TraceEntry>,
        pub cursor: EventCursor,
        pub has_gap: bool,
    }

    impl Area {
        #[doc(hidden)]
        pub fn events_after(&self, after: EventCursor, search: Option<&mut HistorySearch>) -> NewEvents {
            let HistoryPage { events, cursor, has_gap } = self.history_after(after, search);
            NewEvents {
                events: events.iter().filter_map(HistoryEntry::of_message).collect(),
                cursor,
                has_gap,
            }
        }

        #[doc(hidden)]
        pub fn finish_search_with_totals(
            &self,
            search: HistorySearch,
        ) -> (Vec<TraceEntry>, Vec<(TraceEventKind, u64)>) {
            let (events, totals) = self.finish_history_search(search);
            let totals = totals.into_iter().filter_map(|(happening, count)| match happening {
                Happening::Message(kind) => Some((kind, count)),
                _ => None,
            });
            (events.iter().filter_map(HistoryEntry::of_message).collect(), totals.collect())
        }

        #[doc(hidden)]
        pub fn poll_cold(&mut self) -> Option<OffloadRequest> {
            self.poll_offload_request()
        }

        #[doc(hidden)]
        pub fn warm(&mut self, device: &DeviceName) -> Result<bool, OnboardError> {
            self.ensure_loaded(device)
        }

        #[doc(hidden)]
        pub fn warm_parked(&mut self, device: &DeviceName) -> Option<bool> {
            self.ensure_parked_loaded(device)
        }

        #[doc(hidden)]
        pub fn not_evicted(&mut self, number: u32) {
            self.eviction_failed(number);
        }

        #[doc(hidden)]
        pub fn introduce(&mut self, conn: ConnId, id: DeviceId, join: Option<Box<SessionParams>>) {
            self.set_login_params(conn, id, join);
        }

        #[doc(hidden)]
        pub fn take_joined(&mut self, conn: ConnId) -> Option<SessionSnapshot> {
            self.take_session_snapshot(conn)
        }

        #[doc(hidden)]
        pub fn steps(
            &mut self,
            now: Now,
            request: (ConnId, RequestId),
            steps: &[SessionAction],
            batch: &mut Batch,
            out: &mut Vec<AreaEffect>,
        ) {
            self.apply_session_actions(now, request, steps, batch, out);
        }

        #[doc(hidden)]
        pub fn number_puts(
            &mut self,
            conn: ConnId,
            reserved: Option<Incarnation>,
            batch: &mut Batch,
        ) -> Option<bool> {
            self.select_put_incarnation(conn, reserved, batch)
        }

        #[doc(hidden)]
        pub fn end_will(&mut self, id: WillId, commit: &mut Commit) {
            self.remove_will(id, commit);
        }

        #[doc(hidden)]
        pub fn link_ended(&mut self, now: Now, peer: QMgrName, stall_reason: Option<&str>) {
            self.on_peer_disconnected(now, peer, stall_reason);
        }

        #[doc(hidden)]
        pub fn entries_ended(
            &mut self,
            entries: &[Id],
            refused: Option<Reason>,
            commit: &mut Commit,
            batch: &Batch,
            out: &mut Vec<AreaEffect>,
        ) {
            self.on_outbox_entries_completed(entries, refused, commit, batch, out);
        }

        #[doc(hidden)]
        pub fn awaiting(&self, entry: Id) -> Option<DeviceName> {
            self.device_awaiting_entry(entry)
        }

        #[doc(hidden)]
        pub fn holders<'a>(
            &'a self,
            id: Id,
            after: Option<&DeviceName>,
        ) -> impl Iterator<Item = (DeviceName, bool)> + use<'a> {
            self.scan_devices_for_message(id, after)
        }

        #[doc(hidden)]
        pub fn owed(&self) -> usize {
            self.pending_report_count()
        }

        #[doc(hidden)]
        pub fn standing(&self, device: &DeviceName) -> Result<(u32, AccessState), OnboardError> {
            self.access_state(device)
        }

        #[doc(hidden)]
        pub fn set_room(&mut self, disk_space: DiskSpace) {
            self.set_disk_space(disk_space);
        }

        #[doc(hidden)]
        pub fn lost(&mut self, number: u32, out: &mut Vec<AreaEffect>) {
            self.load_failed(number, out);
        }

        #[doc(hidden)]
        pub fn id_sought(&self, key: TraceKey) -> Option<Id> {
            self.resolve_trace_key(key)
        }

        #[doc(hidden)]
        pub fn history_reach(&self) -> (u64, usize) {
            self.history_coverage()
        }

        #[doc(hidden)]
        pub fn unit_is_real(&mut self, now: Now, unit: UnitId, batch: &mut Batch, out: &mut Vec<AreaEffect>) {
            self.on_commit(now, unit, batch, out);
        }

        #[doc(hidden)]
        pub fn troubled_moves(&self) -> impl Iterator<Item = (DeviceName, MoveView)> {
            self.stalled_moves()
        }

        #[doc(hidden)]
        pub fn paid(&mut self, id: Id, commit: &mut Commit) -> bool {
            self.report_sent(id, commit)
        }

        #[doc(hidden)]
        pub fn unpaid(&mut self, id: Id, now: Instant) {
            self.report_failed(id, now);
        }

        #[doc(hidden)]
        pub fn park_again(
            &mut self,
            now: Now,
            device: &DeviceName,
            batch: &mut Batch,
        ) -> Result<u64, OnboardError> {
            self.park_redrive(now, device, batch)
        }

        #[doc(hidden)]
        pub fn export_standing(&self, number: u32) -> Vec<u8> {
            self.export_access_state(number)
        }

        #[doc(hidden)]
        pub fn import_standing(
            &mut self,
            number: u32,
            bytes: &[u8],
            commit: &mut Commit,
        ) -> Result<(), DecodeError> {
            self.import_access_state(number, bytes, commit)
        }

        #[doc(hidden)]
        pub fn unit_dropped(&mut self, unit: UnitId) -> Vec<Deletion> {
            self.on_rollback(unit)
        }

        #[doc(hidden)]
        pub fn fanning_out(&self, class: &str) -> usize {
            self.pending_fan_outs(class)
        }
    }

    impl Classes {
        #[doc(hidden)]
        pub fn of(&self, device: &DeviceName) -> Option<&Class> {
            self.class_for(device)
        }

        #[doc(hidden)]
        pub fn addressed(&self, address: &DeviceName) -> Option<usize> {
            self.index_of_address(address)
        }
    }

    impl Outbox {
        #[doc(hidden)]
        pub fn holds(&self, device: &DeviceName) -> bool {
            self.has_entries_for(device)
        }

        #[doc(hidden)]
        pub fn end(&mut self, target: &str, number: u64, ids: &[Id], commit: &mut Commit) -> bool {
            self.complete_batch(target, number, ids, commit)
        }

        #[doc(hidden)]
        pub fn unit_is_real(&mut self, unit: UnitId) -> BTreeSet<String> {
            self.on_commit(unit)
        }
    }
}
