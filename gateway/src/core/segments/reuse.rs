//! Remembers how the last message with each id has ended, because an application can use a GroupId again.

use store::UnitId;

use super::SegmentedId;
use crate::core::exit_state::{ExitState, Note, NoteTable};

const REMEMBERED_S: u64 = 86_400;
/// The number of low bits in which the ids for a [`Separation`] differ.
const SEPARATION_BITS: u32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EarlierUse {
    Joined = 0,
    /// None has been joined, so further segments are probably those of the same message.
    Abandoned = 1,
    JoinedThenAbandoned = 2,
}

/// Why a segment with a reused id is kept apart from those of the current message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Separation {
    /// It is a dead letter, and joins only other retried ones.
    Retried = 1,
    /// It leaves a gap, so it may belong to the joined message.
    Stray = 2,
    /// It leaves a gap, so it may belong to the abandoned message.
    Late = 3,
}

impl EarlierUse {
    pub(crate) fn has_joined(self) -> bool {
        self != Self::Abandoned
    }
}

impl SegmentedId {
    pub(crate) fn separated(self, separation: Separation) -> Self {
        Self(self.0 ^ separation as u64)
    }

    pub(in crate::core) fn earlier_use(self, state: &ExitState) -> Option<EarlierUse> {
        let note = state.note(NoteTable::SegmentedIds, &self.note_key())?;
        [EarlierUse::Joined, EarlierUse::Abandoned, EarlierUse::JoinedThenAbandoned]
            .into_iter()
            .find(|known| *note == [*known as u8])
    }

    pub(in crate::core) fn record_use(
        self,
        mut outcome: EarlierUse,
        state: &mut ExitState,
        unit: UnitId,
        now_ms: u64,
    ) {
        if outcome == EarlierUse::Abandoned && self.earlier_use(state).is_some_and(EarlierUse::has_joined) {
            outcome = EarlierUse::JoinedThenAbandoned;
        }
        let key = &self.note_key();
        let note = Note { table: NoteTable::SegmentedIds, key, value: &[outcome as u8], ttl_s: REMEMBERED_S };
        state.stage_note(&note, unit, now_ms);
    }

    fn note_key(self) -> [u8; 8] {
        (self.0 >> SEPARATION_BITS).to_be_bytes()
    }
}
