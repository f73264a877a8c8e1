//! What became of a device's messages: keyed state, changed in the unit of the cause (exactly-once.md#general-rules).
//!
//! How many were taken in is not kept: it is how many there are and how many have ended, so that a message for a device
//! changes no counter, and a device that was only given messages has none stored.

use store::Commit;

use super::keys;
use crate::wire::Cursor;

macro_rules! counters {
    ($($(#[$meta:meta])* $name:ident, $text:literal;)+) => {
        /// What is counted for each device.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Counter {
            $($(#[$meta])* $name,)+
        }

        impl Counter {
            /// Every counter, in the order in which they are stored.
            pub const ALL: &'static [Self] = &[$(Self::$name),+];

            /// Its name in status and reports.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)+
                }
            }
        }
    };
}

counters! {
    /// Taken in for the device.
    Accepted, "accepted";
    /// Ended by a confirm or RESUME.
    Delivered, "delivered";
    /// Ended by expiry.
    Expired, "expired";
    /// Ended on the dead-letter queue because the device refused it.
    Rejected, "rejected";
    /// Ended by an operator's purge.
    Purged, "purged";
    /// Ended by an operator's force, or by the age limit, while in doubt.
    Forced, "forced";
    /// Non-persistent and lost at a start.
    LostNonPersistent, "lost_nonpersistent";
    /// Tombstones that the device's word settled.
    Late, "late";
    /// Uids above the mark or of another store: they ended nothing.
    Strange, "strange";
    /// Puts of the device that were taken.
    PutTaken, "put_taken";
    /// Puts of the device that were refused for good.
    PutRefused, "put_refused";
    /// Ended on the dead-letter queue, because nobody came for it in time, it was poison, or it was a copy that was refused.
    DeadLettered, "dead_lettered";
    /// Ended by being given back to MQ, by an operator's word.
    Returned, "returned";
    /// Ended to make room for a newer one.
    Displaced, "displaced";
    /// Times that a message was refused because the device or its class was full.
    RefusedFull, "refused_full";
    /// Times that a message was refused because the device was disabled or being removed.
    RefusedDisabled, "refused_disabled";
    /// Logins whose credentials were not valid.
    LoginRefused, "login_refused";
    /// Of the puts that were refused, those for which the device has no right.
    PutNotAuthorized, "put_not_authorized";
    /// Times that a new device had to wait, because too many came in one minute.
    EnrolmentDelayed, "enrolment_delayed";
    /// Connections that took over from an older one. Many of them mean that two devices have this name.
    Takeover, "takeovers";
    /// Messages that were in doubt with one store of the device, and went to its next one.
    PossiblyBoth, "possibly_delivered_to_both";
    /// Ended here by going to the gateway to which the device was moved.
    Moved, "moved";
}

const COUNT: usize = Counter::ALL.len();

/// How a message can end: each does so once.
const ENDS: &[Counter] = &[
    Counter::Displaced,
    Counter::Delivered,
    Counter::Expired,
    Counter::Rejected,
    Counter::Purged,
    Counter::Forced,
    Counter::LostNonPersistent,
    Counter::DeadLettered,
    Counter::Returned,
    Counter::Moved,
];

/// The counters of a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counters([u64; COUNT]);

impl Counters {
    /// One of them.
    pub fn get(&self, counter: Counter) -> u64 {
        self.0[counter as usize]
    }

    /// With how many were taken in, when so many of them are there.
    pub(super) fn with_live(mut self, live: u64) -> Self {
        let ended: u64 = ENDS.iter().map(|counter| self.get(*counter)).sum();
        self.0[Counter::Accepted as usize] = live + ended;
        self
    }
}

/// Refusals that are not counted yet: see [`Area::defer_refusals`](super::Area::defer_refusals).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct DeferredRefusals(pub(super) Vec<(Option<u32>, Counter)>);

/// The counters in memory: few of them are ever used.
#[derive(Debug, Clone, Default)]
pub(super) struct Counts {
    delivered: u32,
    put_taken: u32,
    /// The others that are not 0, and what is too much for these two.
    rare: Option<Box<Rare>>,
}

#[derive(Debug, Clone, Default)]
struct Rare(Box<[(Counter, u64)]>);

impl Counts {
    pub(super) fn get(&self) -> Counters {
        let mut counters = Counters::default();
        counters.0[Counter::Delivered as usize] = u64::from(self.delivered);
        counters.0[Counter::PutTaken as usize] = u64::from(self.put_taken);
        for (counter, count) in self.rare.iter().flat_map(|rare| &rare.0) {
            counters.0[*counter as usize] += count;
        }
        counters
    }

    pub(super) fn add(&mut self, counter: Counter, count: u64) {
        let small = match counter {
            Counter::Delivered => Some(&mut self.delivered),
            Counter::PutTaken => Some(&mut self.put_taken),
            _ => None,
        };
        let sum = small.as_deref().and_then(|small| u32::try_from(u64::from(*small) + count).ok());
        match (small, sum) {
            (Some(small), Some(sum)) => *small = sum,
            _ => {
                let Rare(rare) = &mut **self.rare.get_or_insert_default();
                match rare.iter_mut().find(|(other, _)| *other == counter) {
                    Some((_, sum)) => *sum += count,
                    None => *rare = [&rare[..], &[(counter, count)]].concat().into(),
                }
            }
        }
    }

    /// All of the other's too.
    pub(super) fn add_all(&mut self, other: &Self) {
        let other = other.get();
        for counter in Counter::ALL.iter().filter(|counter| other.get(**counter) > 0) {
            self.add(*counter, other.get(*counter));
        }
    }

    /// Each in seven bits a byte, lowest first: most are small.
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(COUNT + 8);
        for mut value in self.get().0 {
            while value >= 0x80 {
                out.push(value as u8 | 0x80);
                value >>= 7;
            }
            out.push(value as u8);
        }
        out
    }

    /// Counters that a newer or older version wrote have more or fewer numbers.
    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let mut counts = Self::default();
        let mut cursor = Cursor::new(bytes);
        for counter in Counter::ALL {
            if cursor.left() == 0 {
                break;
            }
            let mut value = 0;
            for shift in (0..64).step_by(7) {
                let byte = cursor.u8("counters").ok()?;
                value |= u64::from(byte & 0x7F) << shift;
                if byte < 0x80 {
                    break;
                }
            }
            // An older version stored how many were taken in; it follows from the rest.
            if value > 0 && *counter != Counter::Accepted {
                counts.add(*counter, value);
            }
        }
        Some(counts)
    }
}

/// What became of messages of devices that are forgotten: each end is counted for ever.
#[derive(Debug, Default)]
pub(super) struct Forgotten {
    pub(super) counts: Counts,
    /// How often the counts of a device have come here, or those of one that was not known have become its own.
    pub(super) moves: u64,
}

impl Forgotten {
    /// A device goes in the unit of this commit.
    pub(super) fn add(&mut self, counts: &Counts, commit: &mut Commit) {
        self.counts.add_all(counts);
        commit.set(keys::FORGOTTEN, self.counts.to_bytes());
        self.moves += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_exact_whatever_their_size() {
        assert_eq!(size_of::<Counts>(), 16);
        let mut counts = Counts::default();
        let mut expected = Counters::default();
        let far = u64::from(u32::MAX) - 1;
        for (counter, count) in [
            (Counter::Delivered, 7),
            (Counter::PutTaken, 1),
            (Counter::Delivered, far),
            (Counter::Late, 3),
            (Counter::Delivered, u64::from(u32::MAX) * 8),
            (Counter::PutTaken, 1),
            (Counter::Expired, 300),
        ] {
            counts.add(counter, count);
            expected.0[counter as usize] += count;
            assert_eq!(counts.get(), expected);
            assert_eq!(Counts::from_bytes(&counts.to_bytes()).map(|counts| counts.get()), Some(expected));
        }
        let ended = 7 + far + u64::from(u32::MAX) * 8 + 300;
        assert_eq!(counts.get().with_live(5).get(Counter::Accepted), ended + 5);
    }

    #[test]
    fn usual_ones_need_no_block() {
        let mut counts = Counts::default();
        counts.add(Counter::Delivered, 1_000_000);
        counts.add(Counter::PutTaken, 1_000_000);
        assert!(counts.rare.is_none());
        let again = Counts::from_bytes(&counts.to_bytes()).unwrap();
        assert!(again.rare.is_none());
    }

    #[test]
    fn what_was_taken_in_is_not_read() {
        let mut old = vec![0x85, 0x01];
        old.extend([2; 10]);
        let counts = Counts::from_bytes(&old).unwrap().get();
        assert_eq!((counts.get(Counter::Accepted), counts.get(Counter::Delivered)), (0, 2));
        assert!(Counts::from_bytes(&[0x80]).is_none(), "cut");
    }
}
