//! Released names of items that have been renamed. They keep working, but are hidden from the documentation.

use std::sync::Arc;

use mq_wire::Mqmd;
use mq_wire::{LastBatch, Reason, UserId};
use mqsc::{Display, DisplayedObject, Name, ObjectKind};
use store::{Batch, DiskSpace, Id, Location, UnitId};

use crate::{
    CallId, ChannelInstanceId, ChannelMessage, ConfirmedBatch, ConnId, Disposal, DisposalError, Effect,
    Event, IdMismatch, InDoubtReport, Now, PartnerConnectError, PartnerConnectOutcome, PartnerConnectRequest,
    QueueManager, RequestedChannel, TlsSession, UndeliverableMessage,
};
use crate::{Context, IdCheck};

pub use crate::{
    AccessRefusal as Refused, ChannelEndReason as ChannelEnding, ChannelInstanceId as ChannelRun,
    ChannelStartSource as StartedBy, ConditionStatus as ConditionFound, ConnectResponse as Connected,
    ConnectionKind as Entrance, ConnectionOrigin as Arrival, DisposalError as NowhereToGo, GetResult as Got,
    IdMismatch as Mismatch, InDoubtReport as DoubtReport, InquireResult as Inquired, LockOwner as Holder,
    LockedMessage as Locked, NegotiatedParameters as ChannelBound, NoMessage as NotGot,
    OpenResponse as Opened, PartnerConnectError as CallRefusal, PartnerConnectOutcome as CallOutcome,
    PartnerConnectRequest as PartnerCall, PingTarget as PingPlan, PutIdentity as Putter,
    PutResponse as PutDone, RecordReadRequest as ReadFirst, RequestedChannel as CalledChannel,
    ResyncInfo as Standing, SegmentLocation as Part, SelectorScan as Scan, TransactionalPut as UnitPut,
    TriggerStartError as NotTriggered, UndeliverableMessage as ChannelLetter,
    UndeliveredAction as Undelivered,
};

impl QueueManager {
    #[doc(hidden)]
    pub fn runs(&mut self, now: Now, kind: ObjectKind, name: Name, process: Option<u32>) {
        self.set_running_process(now, kind, name, process);
    }

    #[doc(hidden)]
    pub fn visible(&mut self, user: UserId, objects: Vec<DisplayedObject>) -> Vec<DisplayedObject> {
        self.filter_visible(user, objects)
    }

    #[doc(hidden)]
    pub fn called_channel_over(
        &mut self,
        now: Now,
        call: &PartnerConnectRequest,
        tls: Option<&TlsSession>,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<RequestedChannel, PartnerConnectError> {
        self.called_channel_with_tls(now, call, tls, batch, out)
    }

    #[doc(hidden)]
    pub fn channel_called_over(
        &mut self,
        now: Now,
        call: &PartnerConnectRequest,
        tls: Option<Arc<TlsSession>>,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> PartnerConnectOutcome {
        self.channel_called_with_tls(now, call, tls, batch, out)
    }

    #[doc(hidden)]
    pub fn channel_doubts(&self, name: Name) -> Vec<InDoubtReport> {
        self.in_doubt_batches(name)
    }

    #[doc(hidden)]
    pub fn channel_pauses(&mut self, run: ChannelInstanceId) {
        self.pause_channel(run);
    }

    #[doc(hidden)]
    pub fn channel_gives_up(
        &mut self,
        now: Now,
        run: ChannelInstanceId,
        message: ChannelMessage,
        reason: Reason,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Option<Result<Disposal, DisposalError>> {
        self.channel_abandon_put(now, run, message, reason, batch, out)
    }

    #[doc(hidden)]
    pub fn channel_confirms(
        &mut self,
        now: Now,
        run: ChannelInstanceId,
        last: LastBatch,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<ConfirmedBatch, Reason> {
        self.channel_commit_received(now, run, last, batch, out)
    }

    #[doc(hidden)]
    pub fn channel_binds(&mut self, run: ChannelInstanceId, connection: String) {
        self.channel_connected(run, connection);
    }

    #[doc(hidden)]
    pub fn channel_sets_aside(
        &mut self,
        now: Now,
        run: ChannelInstanceId,
        id: Id,
        letter: UndeliverableMessage,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Option<Result<Disposal, DisposalError>> {
        self.channel_dispose_unsendable(now, run, id, letter, batch, out)
    }

    #[doc(hidden)]
    pub fn channel_skips(&mut self, run: ChannelInstanceId, id: Id, batch: &mut Batch) {
        self.channel_skip_message(run, id, batch);
    }

    #[doc(hidden)]
    pub fn channel_asks(&mut self, run: ChannelInstanceId) {
        self.channel_confirm_requested(run);
    }

    #[doc(hidden)]
    pub fn unit_is_real(&mut self, now: Now, unit: UnitId, batch: &mut Batch, out: &mut Vec<Effect>) {
        self.on_commit(now, unit, batch, out);
    }

    #[doc(hidden)]
    pub fn set_room(&mut self, disk_space: DiskSpace) {
        self.set_disk_space(disk_space);
    }

    #[doc(hidden)]
    pub fn tell(&mut self, event: Event) {
        self.raise_event(event);
    }

    #[doc(hidden)]
    pub fn tell_displayed(&mut self, user: Option<UserId>, display: &Display) {
        self.raise_display_event(user, display);
    }

    #[doc(hidden)]
    pub fn mismatched(
        &mut self,
        now: Now,
        conn: ConnId,
        call: CallId,
        mismatch: IdMismatch,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        self.handle_mismatch(now, conn, call, mismatch, batch, out);
    }

    #[doc(hidden)]
    pub fn unreadable(
        &mut self,
        now: Now,
        conn: ConnId,
        ids: Vec<Id>,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        self.handle_unreadable(now, conn, ids, batch, out);
    }

    #[doc(hidden)]
    pub fn lies(&self, id: Id) -> Option<(Location, u32)> {
        self.current_location(id)
    }
}

impl Context {
    #[doc(hidden)]
    pub fn of(md: &Mqmd) -> Self {
        Self::from_descriptor(md)
    }
}

impl IdCheck {
    #[doc(hidden)]
    pub fn fits(&self, md: &Mqmd) -> bool {
        self.matches(md)
    }
}
