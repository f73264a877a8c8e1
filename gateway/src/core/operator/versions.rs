//! Shows which version each device has, and rolls one back.

use mq_wire::{Chars, MsgId, QName};
use mqe::area::{Difference, ROLLBACK_QUEUE, Stuck, TrackingError};
use mqe::{DeviceMessage, DeviceName};

use super::operate::{OperationError, OperationResult};
use crate::core::event_loop::Core;
use crate::core::placement::sharding::empty_message;
use crate::core::turn::Turn;
use crate::core::unit::Unit;
use crate::schema::{BehindReport, RemoveMode, RollbackReport, human};

/// The number of versions that have a problem of their own.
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

    /// Returns whether a cancellation, halt or rollback could concern what this store sends.
    pub(crate) fn has_tracked_messages(&self) -> bool {
        self.stores.area.has_versions() || self.stores.area.tracking_stats().open > 0
    }

    pub(crate) fn has_older_reader(&self) -> bool {
        self.stores.area.has_older_reader()
    }

    pub(crate) fn is_missed_without_record(&self, msg_id: MsgId) -> bool {
        self.stores.area.is_missed_without_record(msg_id)
    }

    pub(crate) fn predict_rollback(&self, msg_id: MsgId) -> Result<RollbackReport, TrackingError> {
        self.stores.area.predict_rollback(msg_id).map(Into::into)
    }

    /// Returns the counts for this store, if a message can be rolled back.
    pub(crate) fn check_rollback(&self, msg_id: MsgId) -> Result<RollbackReport, TrackingError> {
        if self.has_older_reader() { Err(TrackingError::OlderReader) } else { self.predict_rollback(msg_id) }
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

    /// Checks that a removal does not end the forwarding to a moved device before its copy of a halted rollout has followed it.
    pub(super) fn check_nothing_withheld(
        &self,
        device: DeviceName,
        mode: RemoveMode,
    ) -> Result<(), OperationError> {
        match self.stores.area.withheld_from_moved(&device) {
            Some(msg_id) if mode != RemoveMode::Purge => Err(OperationError::WithheldCopy { device, msg_id }),
            _ => Ok(()),
        }
    }

    pub(super) fn version_problems(&self, stuck: Vec<Stuck>) -> impl Iterator<Item = String> {
        let others = stuck.len().checked_sub(PROBLEMS_MAX).filter(|count| *count > 0).map(|count| {
            let messages = human::count(count as u64, "more message");
            format!("devices are stuck with or without {messages}; see `mqe-gateway deliveries behind`")
        });
        let id_of = |name: &DeviceName| self.stores.distinct_id(name).unwrap_or_else(|| name.to_string());
        let describe = move |stuck: Stuck| {
            let ids = Vec::from_iter(stuck.examples.iter().map(id_of));
            describe_stuck(&stuck, &ids)
        };
        stuck.into_iter().take(PROBLEMS_MAX).map(describe).chain(others)
    }
}

/// Describes a problem, given the ids of its examples.
fn describe_stuck(Stuck { msg_id, difference, count, successor, .. }: &Stuck, ids: &[String]) -> String {
    let devices = human::devices(*count, ids);
    let fact = match difference {
        Difference::Stranded => {
            format!(
                "message {msg_id} was rolled back, but has no earlier version for {devices}; send a new one"
            )
        }
        Difference::Withdrawn => {
            format!(
                "message {msg_id} has ended, but stays at {devices} where it has failed; roll it back, or send a new one"
            )
        }
        Difference::Starved => {
            format!(
                "message {msg_id} does not reach {devices}, because other messages keep going first; send it with a \
                     higher priority, or check the subscriptions"
            )
        }
        Difference::Moved => {
            format!(
                "the current message {msg_id} may be missing at {devices} after a move from a peer; \
                     `mqe-gateway deliveries resend DEVICE` sends it"
            )
        }
        Difference::Uncovered => {
            let remedy = successor.map_or_else(
                || "send a new one, or cancel it".to_owned(),
                |id| format!("run `mqe-gateway deliveries rollback {id}`, or send a new one"),
            );
            format!(
                "message {msg_id} has not reached {devices}, and no later version is on its way; {remedy}"
            )
        }
        _ => format!("the current message {msg_id} has failed at, or will not reach, {devices}"),
    };
    format!("{fact}; see `mqe-gateway deliveries behind`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starved_devices_are_named_with_the_remedy() {
        let stuck = Stuck::new(MsgId([0xAB; 24]), Difference::Starved, 4);
        let text = describe_stuck(&stuck, &["SHOP1".to_owned(), "till-7".to_owned()]);
        let fact = format!("message {} does not reach 4 devices (SHOP1, till-7 and others)", stuck.msg_id);
        assert!(text.starts_with(&fact) && text.contains("send it with a higher priority"), "{text}");
    }
}
