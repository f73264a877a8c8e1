//! Tells the checkpoints of an HTTP device from those of an old copy of its state (http-batches.md#checkpoints).

use store::Batch;

use crate::area::sessions::Exchange;
use crate::{ConnId, Incarnation};

/// The range in which a device expects its next incarnation.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Checkpoint {
    lowest: Incarnation,
    /// The number to skip to, so that the device's earlier checkpoints have no effect if they still arrive.
    skip_to: Incarnation,
    highest: Incarnation,
}

impl Checkpoint {
    /// Returns `None` unless the numbers are positive and in order.
    pub fn new(lowest: u32, skip_to: u32, highest: u32) -> Option<Self> {
        [1, lowest, skip_to, highest].is_sorted().then_some(Self {
            lowest: Incarnation(lowest),
            skip_to: Incarnation(skip_to),
            highest: Incarnation(highest),
        })
    }

    pub fn expects(self, number: Incarnation) -> bool {
        (self.lowest..=self.highest).contains(&number)
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Reserve(Incarnation),
    /// The device is told this number, which is above its range.
    Refuse(Incarnation),
}

/// A device's latest checkpoints. Not stored, because it matters only between the repeats of a request.
#[derive(Debug, Default)]
pub(super) struct CheckpointHistory {
    /// The checkpoint that has set the counter, unless something else has.
    accepted: Option<Checkpoint>,
    /// The start of an old copy's range. If the copy misses its refusal, it widens that range until it has the counter.
    refused_lowest: Incarnation,
}

impl CheckpointHistory {
    fn judge(&mut self, checkpoint: Checkpoint, next: Incarnation) -> Verdict {
        let Checkpoint { lowest, skip_to, highest } = checkpoint;
        if next < lowest {
            self.accepted = None;
            return Verdict::Reserve(next);
        }
        if next <= highest && lowest != self.refused_lowest {
            self.accepted = Some(checkpoint);
            return Verdict::Reserve(next.max(skip_to));
        }

        let is_overtaken = |accepted: Checkpoint| accepted.lowest == lowest && accepted.highest > highest;
        if self.accepted.is_some_and(|accepted| !is_overtaken(accepted)) {
            self.refused_lowest = lowest;
        }
        Verdict::Refuse(next.max(Incarnation(highest.0.saturating_add(1))))
    }
}

impl Exchange<'_> {
    pub(crate) fn reserve_for_checkpoint(
        &mut self,
        conn: ConnId,
        checkpoint: Option<Checkpoint>,
        batch: &mut Batch,
    ) -> Option<Incarnation> {
        let number = self.sessions.number_of(conn)?;
        let next = Incarnation(self.registry.device(number).highest_incarnation.0.checked_add(1)?);
        let history = &mut self.sessions.hosted.sessions.get_mut(&number)?.checkpoints;
        let reserved = match checkpoint.map(|checkpoint| history.judge(checkpoint, next)) {
            Some(Verdict::Refuse(above_range)) => return Some(above_range),
            Some(Verdict::Reserve(reserved)) => reserved,
            None => {
                history.accepted = None;
                next
            }
        };
        self.update_device(number, batch, |device| device.highest_incarnation = reserved);
        Some(reserved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns which of the checkpoints pass, from a counter of 10.
    fn passes<const N: usize>(checkpoints: [(u32, u32, u32); N]) -> [bool; N] {
        let mut history = CheckpointHistory::default();
        let mut counter = 10;
        checkpoints.map(|(lowest, skip_to, highest)| {
            let checkpoint = Checkpoint::new(lowest, skip_to, highest).unwrap();
            match history.judge(checkpoint, Incarnation(counter + 1)) {
                Verdict::Reserve(number) => {
                    counter = number.0;
                    checkpoint.expects(number)
                }
                Verdict::Refuse(number) => checkpoint.expects(number),
            }
        })
    }

    #[test]
    fn overtaken_request_does_not_harm_its_device() {
        assert_eq!(passes([(11, 12, 12), (11, 11, 11), (11, 13, 13)]), [true, false, true]);
        assert_eq!(
            passes([(11, 12, 12), (13, 13, 13), (11, 11, 11), (14, 14, 14)]),
            [true, true, false, true]
        );
    }

    #[test]
    fn copy_that_misses_its_refusals_never_catches_up() {
        assert_eq!(
            passes([(11, 11, 11), (11, 11, 11), (11, 12, 12), (12, 12, 12)]),
            [true, false, false, true]
        );
    }

    #[test]
    fn numbers_above_the_skip_remain_for_other_requests() {
        assert_eq!(passes([(11, 11, 13), (12, 12, 12)]), [true, true]);
    }
}
