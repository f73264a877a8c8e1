//! Shows which version each device has, and rolls one back.

use mq_wire::{Chars, MsgId, QName};
use mqe::area::{ROLLBACK_QUEUE, Stuck, TrackingError};
use mqe::{DeviceMessage, DeviceName};

use super::operate::OperationResult;
use crate::core::event_loop::Core;
use crate::core::placement::sharding::empty_message;
use crate::core::turn::Turn;
use crate::core::unit::Unit;
use crate::schema::{BehindReport, HoldersReport, human};

/// The numbers of devices that a problem names, and of the versions that have a problem of their own.
const NAMED_MAX: usize = 3;
const PROBLEMS_MAX: usize = 10;

impl Core {
    /// Returns the next differences, and the name after which they continue.
    pub(crate) fn behind(
        &self,
        after: Option<DeviceName>,
        max: usize,
    ) -> (Vec<BehindReport>, Option<DeviceName>) {
        let page = self.stores.area.behind(after, max);
        let reports = page.found.into_iter().map(|(name, standing)| BehindReport {
            name: name.to_string(),
            id: self.stores.distinct_id(&name),
            version: standing.into(),
        });
        (reports.collect(), page.next)
    }

    pub(crate) fn holders(&self, msg_id: MsgId) -> Result<HoldersReport, TrackingError> {
        let mut report = HoldersReport::default();
        for (earlier, count) in self.stores.area.holders_of_version(msg_id)? {
            match earlier {
                Some(earlier) => _ = report.returning.insert(earlier.to_string(), count),
                None => report.stranded = count,
            }
        }
        Ok(report)
    }

    /// Returns the holders in this store, if a message can be rolled back.
    pub(crate) fn check_rollback(&self, msg_id: MsgId) -> Result<HoldersReport, TrackingError> {
        if self.stores.area.has_older_reader() {
            Err(TrackingError::OlderReader)
        } else {
            self.holders(msg_id)
        }
    }

    pub(crate) fn roll_back(&mut self, msg_id: MsgId, turn: &mut Turn) -> OperationResult {
        let request = DeviceMessage { queue: QName(Chars::truncated(ROLLBACK_QUEUE)), ..empty_message() };
        let mut unit = Unit::begin(&mut self.stores, turn);
        if self.placement.has_whole_fleet() {
            unit.stores.area.accept_operators_cancellation(msg_id, &request, unit.id);
        } else {
            self.placement.route_withdrawal(msg_id, &request, None, &mut unit);
        }
        unit.commit(&mut self.placement);
        Ok(vec![format!("message {msg_id} is being rolled back")])
    }

    pub(super) fn version_problems(&self) -> impl Iterator<Item = String> {
        self.stores.area.stuck().into_iter().take(PROBLEMS_MAX).map(|Stuck { msg_id, is_recalled, devices, .. }| {
            let names = devices.iter().take(NAMED_MAX).map(|name| self.stores.distinct_id(name).unwrap_or_else(|| name.to_string()));
            let mut names = Vec::from_iter(names).join(", ");
            if devices.len() > NAMED_MAX {
                names += " and others";
            }
            let subject = human::count_with(devices.len() as u64, "device", "devices");
            let fact = if is_recalled {
                format!("message {msg_id} was rolled back, but has no earlier version for {subject} ({names}); send a new one")
            } else {
                format!("the current message {msg_id} has failed at, or will not reach, {subject} ({names})")
            };
            format!("{fact}; see `mqe-gateway deliveries behind`")
        })
    }
}
