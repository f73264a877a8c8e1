//! Counts the received copies at each position of a group, and finds the first position that lacks one.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::part::{Part, Position};

/// The number of boundaries beyond which counting ends, because the counts are stored again for each part.
const BOUNDARIES_MAX: usize = 500;
/// The number of parts whose data later ones are compared with.
const SAMPLES_MAX: usize = 8;

/// The first part that a device lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Lack {
    Expired(Position),
    /// The device has later parts.
    Gap(Position),
    /// The device has none from here on, and none that is marked as the last.
    End(Position),
}

/// How the data of parts with the same position compare. The later variant prevails.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Likeness {
    #[default]
    Unknown,
    /// The group has been sent again, so one copy of each part is enough.
    Same,
    /// Several groups have the id, so each part needs as many copies as any other.
    Different,
}

/// Some parts with one GroupId. They can be added in any order, because their messages are read in any order.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Coverage {
    /// The counts for each kind of [`Part::ends`]. The parts are complete if they are so for either.
    counts: [Counts; 2],
    samples: BTreeMap<Position, u32>,
    pub(super) likeness: Likeness,
    /// The number of first parts.
    pub(super) starts: u32,
    /// The lowest part that has expired.
    pub(super) expired: Option<Position>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Counts {
    /// The change in the number of copies at each position.
    changes: BTreeMap<Position, i32>,
    has_given_up: bool,
}

impl Lack {
    pub(super) fn position(self) -> Position {
        let (Self::Expired(at) | Self::Gap(at) | Self::End(at)) = self;
        at
    }
}

impl Coverage {
    pub(super) fn add(&mut self, part: Part) {
        self.likeness = self.likeness.max(self.compare(part));
        self.add_sample(part.start, part.digest);
        self.starts = self.starts.saturating_add(part.start.is_first().into());
        for (kind, counts) in self.counts.iter_mut().enumerate() {
            counts.change(part.start, 1);
            if let Some(ends) = part.ends {
                counts.change(ends[kind], -1);
            }
        }
    }

    pub(super) fn add_expired(&mut self, start: Option<Position>) {
        self.expired = self.expired.into_iter().chain(start).min();
    }

    /// Returns these parts and later ones, which have a `likeness` to them.
    pub(super) fn merged(&self, later: &Self, likeness: Likeness) -> Self {
        let mut all = self.clone();
        all.likeness = likeness.max(self.likeness).max(later.likeness);
        all.starts = self.starts.saturating_add(later.starts);
        all.add_expired(later.expired);
        for (start, digest) in &later.samples {
            all.add_sample(*start, *digest);
        }
        for (counts, later) in all.counts.iter_mut().zip(&later.counts) {
            counts.has_given_up |= later.has_given_up;
            for (at, change) in &later.changes {
                counts.change(*at, *change);
            }
        }
        all
    }

    pub(super) fn compare(&self, part: Part) -> Likeness {
        match self.samples.get(&part.start) {
            None => Likeness::Unknown,
            Some(digest) if *digest == part.digest => Likeness::Same,
            Some(_) => Likeness::Different,
        }
    }

    pub(super) fn has_received(&self) -> bool {
        !self.samples.is_empty()
    }

    /// Returns whether every part has been received equally often.
    pub(super) fn is_uniform(&self) -> bool {
        self.counts.iter().any(|counts| counts.changes.keys().eq([&Position::FIRST]))
    }

    /// Returns the first gap in the received parts.
    pub(super) fn gap(&self) -> Option<Lack> {
        let followed = self.counts.iter().filter(|counts| self.has_received() && !counts.has_given_up);
        let gaps = followed.map(|counts| counts.gap(self.likeness)).collect::<Option<Vec<_>>>()?;
        // The wrong kind of end leaves a gap after the first segment with properties.
        gaps.into_iter().max_by_key(|gap| gap.position())
    }

    pub(super) fn lack(&self) -> Option<Lack> {
        // A device that gets nothing has no part either.
        if !self.has_received() {
            return self.expired.filter(|lowest| !lowest.is_first()).map(Lack::Expired);
        }
        // If the device has a part that has expired, that was one of an earlier attempt.
        let gap = self.gap()?;
        Some(self.expired.filter(|lowest| *lowest >= gap.position()).map_or(gap, Lack::Expired))
    }

    fn add_sample(&mut self, start: Position, digest: u32) {
        if self.samples.len() < SAMPLES_MAX {
            self.samples.entry(start).or_insert(digest);
        }
    }
}

impl Counts {
    fn change(&mut self, at: Position, change: i32) {
        let sum = self.changes.remove(&at).unwrap_or(0).saturating_add(change);
        if sum != 0 {
            self.changes.insert(at, sum);
        }
        self.has_given_up |= self.changes.len() > BOUNDARIES_MAX;
        if self.has_given_up {
            self.changes.clear();
        }
    }

    fn gap(&self, likeness: Likeness) -> Option<Lack> {
        let mut copies = BTreeMap::from([(Position::FIRST, 0)]);
        let mut count = 0_i64;
        for (at, change) in &self.changes {
            count += i64::from(*change);
            copies.insert(*at, count);
        }

        let needed = if likeness == Likeness::Same { 1 } else { *copies.values().max()?.max(&1) };
        let (at, count) = copies.iter().find(|(_, count)| **count < needed)?;
        let has_later = copies.range(at..).any(|(_, later)| later > count);
        Some(if has_later { Lack::Gap(*at) } else { Lack::End(*at) })
    }
}

impl fmt::Display for Lack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Expired(at) => write!(f, "{at} has expired"),
            Self::Gap(at) => write!(f, "there is no record that it has received {at}"),
            Self::End(at) => write!(f, "it has received neither {at} nor a part that is marked as the last"),
        }
    }
}
