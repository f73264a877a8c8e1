//! Counts and lists a message's copies.

use mq_wire::MsgId;
use mqe::area::{CopyCounts, CopyRef, CopyState, ResultState};

use crate::core::placement::Placement;
use crate::core::placement::answers::copy_report;
use crate::core::unit::stores::Stores;
use crate::schema::{CopyFilter, CopyReport};

/// The maximum number of copies that one query examines.
const STEP_COPIES_MAX: usize = 4_096;

/// The progress of a scan over a message's copies.
#[derive(Debug, Clone)]
pub(crate) struct CopyScan {
    pub(crate) msg_id: MsgId,
    /// The next copy to examine, or `None` at the end.
    pub(crate) next: Option<CopyRef>,
    /// The copies that were examined, by state.
    pub(crate) counts: CopyCounts,
    /// The number of them that came with their devices from another gateway or member.
    pub(crate) imported: u64,
    /// The number of waiting ones that a move holds.
    pub(crate) moving: u64,
    /// The number of replaced ones that are not missing, because their devices have brought the same data from a peer.
    pub(crate) brought: u64,
    pub(crate) listed: Vec<CopyReport>,
    /// Whether it leaves out the copies that another member has counted in its part of a summary.
    pub(in crate::core) is_summary: bool,
    /// The copies to list, and the number at which the scan stops.
    selection: Option<(CopyFilter, usize)>,
}

impl CopyScan {
    pub(crate) fn new(msg_id: MsgId, from: CopyRef, selection: Option<(CopyFilter, usize)>) -> Self {
        Self {
            msg_id,
            next: Some(from),
            counts: CopyCounts::default(),
            imported: 0,
            moving: 0,
            brought: 0,
            listed: Vec::new(),
            is_summary: false,
            selection,
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.next.is_none() || self.is_full()
    }

    /// Lets a scan whose list is full count the remaining copies.
    pub(in crate::core) fn count_beyond_list(&mut self) {
        if self.is_full() {
            self.selection = None;
        }
    }

    fn is_full(&self) -> bool {
        self.selection.is_some_and(|(_, max)| self.listed.len() >= max)
    }
}

/// Advances a scan by one step.
pub(crate) fn scan_copies(mut scan: CopyScan, placement: &Placement, stores: &Stores) -> CopyScan {
    let Some(from) = scan.next.take() else { return scan };
    let has_moves = stores.area.has_moves();
    for (examined, copy) in stores.area.copies(scan.msg_id, from).enumerate() {
        if examined == STEP_COPIES_MAX || scan.is_full() {
            scan.next = Some(copy.at);
            break;
        }
        if scan.is_summary && copy.is_summarized {
            continue;
        }
        scan.counts[copy.state] += 1;
        scan.imported += u64::from(copy.is_imported);
        if has_moves
            && copy.state == CopyState::Waiting
            && let Some(device) = stores.area.name_of(copy.number)
        {
            scan.moving += u64::from(stores.area.is_held_by_move(&device));
        }
        // The member that has the copy now lists it.
        let is_elsewhere = copy.state == CopyState::Moved && !placement.has_whole_fleet();
        let has_data = copy.brought.is_some() && copy.result.is_none_or(|it| it == ResultState::Applied);
        scan.brought += u64::from(has_data);
        let is_listed = |(filter, _): (CopyFilter, usize)| match filter {
            CopyFilter::Missing if has_data => false,
            // A result of a copy from a peer is not among this message's results.
            CopyFilter::Result(_) if copy.brought.is_some() => false,
            _ => filter.matches(copy.state, copy.result),
        };
        if !is_elsewhere && scan.selection.is_some_and(is_listed) {
            scan.listed.push(copy_report(copy, stores));
        }
    }
    scan
}
