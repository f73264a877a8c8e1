//! Judges a rollout by the failures of the copies that have come from a peer, or gone to one.

use super::{Rollout, WaveCounts};

impl Rollout {
    /// Returns the number of waves whose failures a resume has accepted.
    pub(crate) fn accepted_waves(&self) -> u8 {
        self.progress.accepted
    }

    /// Returns the latest wave with the failures and devices, if those are too many. The copies belong to no wave, so this judges
    /// all devices that have been sent the data. Only a new failure counts, because that number falls as devices leave or take
    /// later messages.
    pub(crate) fn judge_brought(&self, counts: &[WaveCounts]) -> Option<(u8, u64, u64)> {
        let failed = self.failures_with_brought(counts);
        let copies = counts.iter().map(|wave| wave.copies + wave.brought).sum();
        let has_new_failure = self.progress.tolerated_brought.is_some_and(|tolerated| failed > tolerated);
        (has_new_failure && self.is_too_many(failed, copies)).then_some((
            self.progress.released,
            failed,
            copies,
        ))
    }

    /// Returns the failures of the copies from or at a peer, and if there are any, those of the waves that are judged too.
    pub(super) fn failures_with_brought(&self, counts: &[WaveCounts]) -> u64 {
        let brought = brought_failures(counts).saturating_sub(self.progress.accepted_brought);
        let judged = self.progress.accepted + 1..=self.progress.released;
        if brought == 0 {
            0
        } else {
            brought + judged.map(|wave| self.failures_in(wave, counts)).sum::<u64>()
        }
    }
}

pub(super) fn brought_failures(counts: &[WaveCounts]) -> u64 {
    counts.iter().map(|wave| wave.brought_failed).sum()
}
