//! Released names of items that have been renamed. They keep working, but are hidden from the documentation.

use std::path::Path;

use crate::mirror::{Head, Lease, Replica};
use crate::tools::Snapshot;
use crate::{Commit, Id, Location, SnapshotTicket, StoreError};

pub use crate::{
    Deletion as Kill, DiskSpace as Room, Location as Place, MessagePlacement as Stored,
    MovedMessage as Moved, ScratchIndex as ColdIndex,
};

pub(crate) mod mirror {
    pub use crate::mirror::{ActiveReplica as Active, CopySummary as Copied, LeaseEndReason as LeaseEnd};
}

pub(crate) mod tools {
    pub use crate::tools::{
        AffectedMessages as Affected, DoubtfulMessage as Doubt, LostData as LostPart,
        OfflineStats as StoppedStat, SavedMessage as Saved, excluded_files as left_out, read_key as value_of,
    };
}

impl Commit {
    #[doc(hidden)]
    pub fn kill(&mut self, id: Id, place: Location) {
        self.delete(id, place);
    }
}

impl Snapshot {
    #[doc(hidden)]
    pub fn of(ticket: SnapshotTicket, directory: &Path, time_ms: u64) -> Result<Self, StoreError> {
        Self::from_ticket(ticket, directory, time_ms)
    }
}

impl Lease {
    #[doc(hidden)]
    pub fn is_wanted_elsewhere(&self) -> bool {
        self.is_handover_requested()
    }
}

impl Replica {
    #[doc(hidden)]
    pub fn held(&self, head: &Head) -> bool {
        self.holds_lease(head)
    }
}
