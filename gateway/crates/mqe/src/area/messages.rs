//! The messages of all recipients: their queues, totals, index, delivery attempts, history and delivery records.
//!
//! A message enters by [`Messages::admit`], after [`Messages::plan`] has checked it, and ends by [`Messages::finish`]. Every
//! change that must be stored takes a [`Transaction`], which saves it.

mod admission;
mod arrivals;
mod attempts;
mod counters;
mod delays;
mod delivery;
mod downloads;
mod evict;
mod expiry;
mod finish;
mod history;
mod limits;
mod mailbox;
mod offload;
mod order;
mod outcome;
mod park;
mod purge;
mod queue;
mod recount;
mod recover;
mod relocate;
mod reports;
mod schedule;
mod selection;
mod totals;
mod tracking;
mod transaction;
mod units;
mod unread_letters;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use store::{DiskSpace, Id, Position, UnitId};

use crate::area::common::{AreaSettings, DeviceNumber, NoticeKind, Table, keys};
use crate::area::registry::Registry;
use crate::{Now, StoreIdentity, Uid};
pub use admission::PayloadLimits;
pub(crate) use admission::{Plan, Route};
use arrivals::ArrivalTimes;
use attempts::DeliveryAttempts;
pub use attempts::SuspectView;
use counters::OrphanCounters;
pub use counters::{Counter, Counters, DeferredRefusals};
use delays::Delays;
pub(crate) use delivery::Resumption;
use downloads::Downloads;
pub use downloads::{DownloadStep, DownloadView};
use evict::OffloadedQueues;
pub use evict::{OffloadIndexError, OffloadRequest, rebuild_offloaded_entries};
use history::History;
pub use history::{
    EventCursor, Happening, HistoryEntry, HistoryPage, HistorySearch, TraceEntry, TraceEventKind, TraceKey,
    VisitView,
};
pub use limits::TotalLimits;
pub(crate) use mailbox::{InDoubtMessage, Mailbox};
use offload::Residents;
pub(crate) use outcome::Outcome;
use park::ParkIndex;
pub use park::ParkedView;
pub use purge::PurgeSummary;
pub(crate) use queue::Entry;
pub use recount::RecountError;
use reports::PendingReports;
use schedule::ExpirySchedule;
pub(crate) use selection::Picker;
pub use selection::UncheckedMessage;
pub(crate) use totals::Category;
use totals::Totals;
pub use totals::Usage;
use tracking::Tracking;
pub use tracking::{
    CopyCounts, CopyRef, CopyState, CopyView, DeliveryView, Difference, DueSummary, KeptMessage, KeptStats,
    PeerNotices, RecipientList, RepeatsElsewhere, ResultCounts, ResultState, RollbackCounts, Scheduled,
    Stuck, StuckSearch, TrackingRules, TrackingStats, Treatment, UnconfirmedStop, VersionStanding,
};
pub(crate) use tracking::{ImportedDeliveries, Mark, Need, Selection};
use transaction::Changes;
pub(crate) use transaction::Transaction;
use units::OpenUnit;
use unread_letters::UnreadLetters;

/// See the module documentation. Other parts of the area can read the state, but only these methods change it.
#[derive(Debug)]
pub(crate) struct Messages {
    settings: Arc<AreaSettings>,
    /// The most recent times passed in by the caller.
    now: Now,
    /// The state of the disk. While space is short, nothing new is accepted.
    disk_space: DiskSpace,
    /// The journal position of the most recent change.
    last_change: Position,
    /// Every identity that the store has had, with the number of the first start that used it.
    identities: Vec<(u32, StoreIdentity)>,
    mailboxes: Table<Mailbox>,
    open_units: BTreeMap<UnitId, OpenUnit>,
    totals: Totals,
    /// The unsuccessful deliveries of each message that has had any.
    attempts: BTreeMap<(DeviceNumber, Id), DeliveryAttempts>,
    delays: Delays,
    downloads: Downloads,
    payload_limits: Option<PayloadLimits>,
    expiry: ExpirySchedule,
    chores: Chores,
    limit_notices: BTreeMap<DeviceNumber, NoticeKind>,
    offloaded: OffloadedQueues,
    residents: Residents,
    parked: ParkIndex,
    reports: PendingReports,
    unread_letters: UnreadLetters,
    tracking: Tracking,
    history: History,
    arrivals: ArrivalTimes,
    orphan_counters: OrphanCounters,
    /// The refusals collected while their counting is deferred.
    deferred_refusals: Option<DeferredRefusals>,
}

/// The devices with work that proceeds in steps.
#[derive(Debug, Default)]
struct Chores {
    purging: BTreeSet<DeviceNumber>,
    displacing: BTreeSet<DeviceNumber>,
    /// The devices whose delivery mark can be removed.
    obsolete_marks: BTreeSet<DeviceNumber>,
}

impl Messages {
    pub(crate) fn new(settings: Arc<AreaSettings>, now: Now) -> Self {
        Self {
            now,
            disk_space: DiskSpace::Enough,
            last_change: Position::default(),
            identities: Vec::new(),
            mailboxes: Table::default(),
            open_units: BTreeMap::new(),
            totals: Totals::default(),
            attempts: BTreeMap::new(),
            delays: Delays::default(),
            downloads: Downloads::default(),
            payload_limits: None,
            expiry: ExpirySchedule::new(now),
            chores: Chores::default(),
            limit_notices: BTreeMap::new(),
            offloaded: OffloadedQueues::new(now),
            residents: Residents::default(),
            parked: ParkIndex::new(now),
            reports: PendingReports::default(),
            unread_letters: UnreadLetters::default(),
            tracking: Tracking::default(),
            history: History::new(settings.history_events_max, now.wall_ms),
            arrivals: ArrivalTimes::default(),
            orphan_counters: OrphanCounters::default(),
            deferred_refusals: None,
            settings,
        }
    }

    pub(crate) fn now(&self) -> Now {
        self.now
    }

    pub(crate) fn disk_space(&self) -> DiskSpace {
        self.disk_space
    }

    pub(crate) fn is_low_on_disk(&self) -> bool {
        self.disk_space == DiskSpace::Short
    }

    pub(crate) fn mailbox(&self, number: DeviceNumber) -> &Mailbox {
        &self.mailboxes[number]
    }

    pub(crate) fn totals(&self) -> &Totals {
        &self.totals
    }

    pub(crate) fn offloaded(&self) -> &OffloadedQueues {
        &self.offloaded
    }

    pub(crate) fn downloads(&self) -> &Downloads {
        &self.downloads
    }

    pub(crate) fn reports(&self) -> &PendingReports {
        &self.reports
    }

    pub(crate) fn tracking(&self) -> &Tracking {
        &self.tracking
    }

    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    pub(crate) fn arrived_ms(&self, id: Id) -> Option<u64> {
        self.arrivals.get(id)
    }

    /// Returns every identity that the store has had, oldest first.
    pub(crate) fn identities(&self) -> impl Iterator<Item = StoreIdentity> {
        self.identities.iter().map(|(_, identity)| *identity)
    }

    /// Returns the uid of a message: the store identity under which it was accepted, and its id. The first
    /// identity applies from the first start, so every id has one.
    pub(crate) fn uid(&self, id: Id) -> Uid {
        let at = self.identities.partition_point(|(start, _)| *start <= id.start());
        let found = at.checked_sub(1).and_then(|at| self.identities.get(at));
        Uid { store: found.map(|(_, store)| *store).unwrap_or_default(), id }
    }

    /// Returns whether a uid refers to a message of this store.
    pub(crate) fn is_own(&self, uid: Uid) -> bool {
        uid == self.uid(uid.id)
    }

    pub(crate) fn set_settings(&mut self, settings: Arc<AreaSettings>) {
        self.settings = settings;
        self.on_peers_changed();
    }

    pub(crate) fn set_disk_space(&mut self, disk_space: DiskSpace) {
        self.disk_space = disk_space;
    }

    pub(crate) fn set_instant(&mut self, instant: Instant) {
        self.now.instant = instant;
    }

    pub(crate) fn set_wall_clock(&mut self, wall_ms: u64) {
        self.now.wall_ms = wall_ms;
        self.history.now_ms = wall_ms;
    }

    /// Returns when the next step of the background work is due.
    pub(crate) fn next_timeout(&self, registry: &Registry) -> Option<Instant> {
        let Chores { purging, displacing, obsolete_marks } = &self.chores;
        let has_chores = !(purging.is_empty() && displacing.is_empty() && obsolete_marks.is_empty());
        let times = [
            (has_chores || self.downloads.has_ended()).then_some(self.now.instant),
            self.expiry.next_sweep(),
            self.delays.next_deadline(),
            self.next_eviction(),
            self.next_park_check(registry),
            self.reports.next_due(),
            self.tracking.next_timeout(self.now.instant),
        ];
        times.into_iter().flatten().min()
    }

    /// Deletes the state of a recipient that has no messages. Its counts stay in the totals.
    pub(crate) fn remove_recipient(&mut self, number: DeviceNumber, tx: &mut Transaction) {
        self.prune_attempts(number, tx);
        self.remove_tombstones(number, |_| true, tx);
        self.expiry.reschedule(number, &mut self.mailboxes[number], None);
        *tx.changes_of(number) = Changes::default();
        let mailbox = self.mailboxes.take(number, Mailbox::is_unused);
        self.orphan_counters.add(&mailbox.counts, tx);
        self.parked.remove_all(number, tx);
        self.limit_notices.remove(&number);
        self.history.forget_device(number);
        self.tracking.on_device_gone(number);
        self.downloads.forget_device(number);
        self.chores.purging.remove(&number);
        self.chores.displacing.remove(&number);
        for key in [keys::delivery_mark(number), keys::counters(number), keys::purge(number)] {
            tx.remove(key);
        }
    }
}
