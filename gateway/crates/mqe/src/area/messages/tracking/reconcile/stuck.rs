//! Finds the devices that do not reach the right version without an operator.

use mq_wire::MsgId;

use super::standing::{Difference, IsMember, VersionStanding};
use crate::DeviceName;
use crate::area::common::{DeviceNumber, Version};
use crate::area::messages::tracking::Tracking;
use crate::area::messages::tracking::marks::{Mark, Receipt};
use crate::area::messages::tracking::versions::Head;
use crate::area::registry::Registry;

/// The maximum number of devices and versions that one step examines.
const STEP_MAX: usize = 1_000;
/// The number of devices that are named for each problem.
const EXAMPLES_MAX: usize = 3;

/// The devices that have the same problem with a version.
#[doc(hidden)]
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Stuck {
    /// The version that they lack, have failed or should not have.
    pub msg_id: MsgId,
    /// The difference. [`Difference::Stopped`] also stands for failures.
    pub difference: Difference,
    /// The number of devices.
    pub count: u64,
    /// The first few, by name.
    pub examples: Vec<DeviceName>,
    /// The message whose rollback makes the version current again.
    pub successor: Option<MsgId>,
}

/// A search for stuck devices. It runs in steps, because the marks of a whole fleet can suggest a problem that few of its devices have.
#[doc(hidden)]
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct StuckSearch {
    /// The problems that are left, with the next at the end. `None` before the first step.
    problems: Option<Vec<(Version, Difference)>>,
    current: Option<Examination>,
    found: Vec<Stuck>,
}

/// The progress with one possible problem.
#[derive(Debug)]
struct Examination {
    version: Version,
    head: Head,
    suspects: Vec<DeviceNumber>,
    stuck: Stuck,
}

impl Stuck {
    /// Creates a problem without examples.
    pub fn new(msg_id: MsgId, difference: Difference, count: u64) -> Self {
        Self { msg_id, difference, count, examples: Vec::new(), successor: None }
    }
}

impl StuckSearch {
    /// Returns the problems that it has found so far.
    pub fn into_found(self) -> Vec<Stuck> {
        self.found
    }
}

impl Examination {
    /// Counts a suspect, if its standing shows the problem.
    fn examine(&mut self, name: DeviceName, standing: &VersionStanding) {
        let msg_id = Some(self.head.msg_id);
        let is_stuck = match (self.stuck.difference, standing.difference) {
            (Difference::Stopped, Some(Difference::Stopped | Difference::Failed)) => {
                standing.wanted == msg_id
            }
            // A current version has a problem of its own for this device.
            (Difference::Withdrawn, Some(Difference::Failed)) if standing.brought == Some(self.version) => {
                standing.wanted.is_none()
            }
            (Difference::Withdrawn, found) => {
                matches!(found, Some(Difference::Withdrawn | Difference::Failed)) && standing.has == msg_id
            }
            (difference @ (Difference::Starved | Difference::Moved), found) => {
                found == Some(difference) && standing.wanted == msg_id
            }
            (Difference::Uncovered, _) => standing.missed == Some(self.version),
            (difference, found) => found == Some(difference),
        };
        if is_stuck {
            let Stuck { count, examples, .. } = &mut self.stuck;
            *count += 1;
            examples.insert(examples.partition_point(|other| *other < name), name);
            examples.truncate(EXAMPLES_MAX);
        }
    }
}

impl Tracking {
    /// Runs one step of a search, and returns whether it has finished.
    pub(crate) fn search_stuck(
        &self,
        search: &mut StuckSearch,
        registry: &Registry,
        is_member: IsMember<'_>,
    ) -> bool {
        let problems = search.problems.get_or_insert_with(|| {
            let all = self.versions.iter().flat_map(|(version, head)| {
                self.possible_problems(head).map(move |difference| (version, difference))
            });
            let mut all = Vec::from_iter(all);
            all.reverse();
            all
        });
        for _ in 0..STEP_MAX {
            let Some(examination) = &mut search.current else {
                let Some((version, difference)) = problems.pop() else { return true };
                search.current = self.begin_examination(version, difference);
                continue;
            };
            let Some(number) = examination.suspects.pop() else {
                search.found.extend(search.current.take().map(|it| it.stuck).filter(|it| it.count > 0));
                continue;
            };
            if let Some((device, subject)) = registry.get(number).zip(examination.head.subject)
                && let Some(standing) = self.standing(device, subject.key, is_member)
            {
                examination.examine(device.name, &standing);
            }
        }
        false
    }

    /// Returns `None` if no device's marks suggest the problem.
    fn begin_examination(&self, version: Version, difference: Difference) -> Option<Examination> {
        let head = self.versions.get(version).filter(|head| head.subject.is_some())?;
        let (mark, receipts): (_, &[Receipt]) = match difference {
            Difference::Stopped => (Some(Mark::Failed), &[Receipt::Stopped, Receipt::Again]),
            Difference::Moved => (None, &[Receipt::Again]),
            Difference::Stranded => (None, &[Receipt::Held]),
            Difference::Uncovered => (Some(Mark::Owed), &[]),
            Difference::Starved => (None, &[]),
            _ => (Some(Mark::Failed), &[Receipt::Again]),
        };
        let marked = mark.into_iter().flat_map(|mark| self.versions.devices_with(version, mark));
        let with_receipt = receipts.iter().flat_map(|receipt| self.versions.devices_with(version, *receipt));
        let mut suspects = Vec::from_iter(marked.chain(with_receipt));
        if difference == Difference::Starved {
            let lacks_it = |number: &_| self.versions.receipt(version, *number) != Receipt::Held;
            suspects.extend(self.starving_devices().filter(lacks_it));
        }
        suspects.sort();
        suspects.dedup();
        (!suspects.is_empty()).then(|| {
            let successor =
                self.versions.way_back_to(head).and_then(|it| Some(self.versions.get(it)?.msg_id));
            let stuck = Stuck { successor, ..Stuck::new(head.msg_id, difference, 0) };
            Examination { version, head, suspects, stuck }
        })
    }

    /// Iterates over the ways in which devices can be stuck with a version.
    fn possible_problems(&self, head: Head) -> impl Iterator<Item = Difference> {
        let has_ended = head.can_be_missed() && !self.has_successor(head, |it| it.is_current);
        let is_given_up = self.is_left_over(head) || head.is_abandoned() && head.is_halted;
        let problems = [
            (Difference::Stopped, head.is_current),
            (Difference::Moved, head.is_current),
            (Difference::Stranded, head.is_recalled),
            (
                Difference::Withdrawn,
                !head.is_recalled && (head.is_cancelled || has_ended && head.was_current || is_given_up),
            ),
            (Difference::Uncovered, self.is_missed(head)),
            (Difference::Starved, !head.is_cancelled && self.starving_devices().next().is_some()),
        ];
        problems.into_iter().filter_map(|(difference, is_possible)| is_possible.then_some(difference))
    }
}
