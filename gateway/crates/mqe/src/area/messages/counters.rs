//! Per-device message counters, stored as keyed state and updated in the same unit as the event they count
//! (exactly-once.md#general-rules).
//!
//! The accepted count is not stored, but derived as the live messages plus the completed ones. Accepting a
//! message therefore changes no counter, and a device that has only had messages queued stores no counters.

use store::{Commit, DiskSpace};

use super::Messages;
use super::transaction::Transaction;
use crate::area::common::{DeviceNumber, keys};
use crate::area::registry::Registry;
use crate::wire::Cursor;

macro_rules! counters {
    ($($(#[doc = $doc:literal])+ $name:ident, $text:literal;)+) => {
        /// A per-device counter.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Counter {
            $($(#[doc = $doc])+ $name,)+
        }

        impl Counter {
            /// Every counter, in the order in which they are stored.
            pub const ALL: &'static [Self] = &[$(Self::$name),+];

            /// Returns the description for the metrics reference.
            #[doc(hidden)]
            pub fn meaning(self) -> &'static str {
                match self {
                    $(Self::$name => concat!($($doc),+).trim_start(),)+
                }
            }

            /// Returns the name used in status output and reports.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)+
                }
            }
        }
    };
}

counters! {
    /// Messages accepted for the device.
    Accepted, "accepted";
    /// Messages that the device confirmed.
    Delivered, "delivered";
    /// Messages that expired.
    Expired, "expired";
    /// Messages that the device rejected, and that were put to the dead-letter queue unless they had MQRO_DISCARD_MSG.
    Rejected, "rejected";
    /// Messages that an operator purged, that were replaced or cancelled, or that MQRO_DISCARD_MSG kept out of `dead_lettered`.
    Purged, "purged";
    /// In-doubt messages removed by an operator or the age limit, or withdrawn after their device lost its store or session.
    Forced, "forced";
    /// Non-persistent messages discarded at a restart.
    LostNonPersistent, "lost_nonpersistent";
    /// In-doubt messages that the device confirmed or rejected after they had been removed.
    Late, "late";
    /// Confirmations and other reports from the device that were ignored, because this gateway never sent the
    /// message that they name. Expected after a restore from a backup.
    Strange, "strange";
    /// Messages from the device that the gateway accepted.
    PutTaken, "put_taken";
    /// Messages from the device that were permanently refused.
    PutRefused, "put_refused";
    /// Messages dead-lettered because they were parked for too long, were poison messages, or were refused
    /// copies of a class message.
    DeadLettered, "dead_lettered";
    /// Messages returned to MQ by an operator's command.
    Returned, "returned";
    /// Messages dropped to free space for a newer one.
    Displaced, "displaced";
    /// Refusals of a message because the device or its class was full.
    RefusedFull, "refused_full";
    /// Refusals of a message because the device was disabled or being removed.
    RefusedDisabled, "refused_disabled";
    /// Logins whose credentials were not valid.
    LoginRefused, "login_refused";
    /// Refused puts for which the device was not authorized. They also count as `put_refused`.
    PutNotAuthorized, "put_not_authorized";
    /// Enrolments delayed by the per-minute limit.
    EnrolmentDelayed, "enrolment_delayed";
    /// Connections that replaced an older one. A high count suggests that two devices share this name.
    Takeover, "takeovers";
    /// Unconfirmed messages that were queued again because the device lost or replaced its stored state. It
    /// may have received them twice.
    PossiblyBoth, "possibly_delivered_to_both";
    /// Messages transferred to the gateway that the device was moved to.
    Moved, "moved";
}

const COUNT: usize = Counter::ALL.len();

/// The counters for a message's final outcome. Each message is counted in exactly one of them.
const OUTCOMES: &[Counter] = &[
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
    /// Returns the value of one counter.
    pub fn get(&self, counter: Counter) -> u64 {
        self.0[counter as usize]
    }

    /// Derives the accepted count from the number of live messages and the final outcomes.
    pub(crate) fn with_accepted(mut self, live: u64) -> Self {
        let completed: u64 = OUTCOMES.iter().map(|counter| self.get(*counter)).sum();
        self.0[Counter::Accepted as usize] = live + completed;
        self
    }

    /// Omits the dead letters that may yet be discarded. They stay accepted.
    pub(crate) fn without_unread(mut self, letters: usize) -> Self {
        let count = &mut self.0[Counter::DeadLettered as usize];
        *count = count.saturating_sub(letters as u64);
        self
    }
}

/// Refusals that are not counted yet: see [`Area::defer_refusals`](crate::area::Area::defer_refusals).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct DeferredRefusals(pub(crate) Vec<(Option<DeviceNumber>, Counter)>);

/// The compact in-memory form of the counters, most of which stay zero.
#[derive(Debug, Clone, Default)]
pub(crate) struct Counts {
    delivered: u32,
    puts_accepted: u32,
    /// The other nonzero counters, and any overflow of `delivered` and `puts_accepted`.
    sparse: Option<Box<SparseCounts>>,
}

#[derive(Debug, Clone, Default)]
struct SparseCounts(Box<[(Counter, u64)]>);

impl Counts {
    pub(crate) fn get(&self) -> Counters {
        let mut counters = Counters::default();
        counters.0[Counter::Delivered as usize] = u64::from(self.delivered);
        counters.0[Counter::PutTaken as usize] = u64::from(self.puts_accepted);
        for (counter, count) in self.sparse.iter().flat_map(|sparse| &sparse.0) {
            counters.0[*counter as usize] += count;
        }
        counters
    }

    pub(crate) fn add(&mut self, counter: Counter, count: u64) {
        let small = match counter {
            Counter::Delivered => Some(&mut self.delivered),
            Counter::PutTaken => Some(&mut self.puts_accepted),
            _ => None,
        };
        let sum = small.as_deref().and_then(|small| u32::try_from(u64::from(*small) + count).ok());
        match (small, sum) {
            (Some(small), Some(sum)) => *small = sum,
            _ => {
                let SparseCounts(sparse) = &mut **self.sparse.get_or_insert_default();
                match sparse.iter_mut().find(|(other, _)| *other == counter) {
                    Some((_, sum)) => *sum += count,
                    None => *sparse = [&sparse[..], &[(counter, count)]].concat().into(),
                }
            }
        }
    }

    /// Counts one dead letter as purged instead.
    fn discard_letter(&mut self) {
        let mut counts = self.sparse.iter_mut().flat_map(|sparse| &mut sparse.0);
        if let Some((_, count @ 1..)) = counts.find(|(counter, _)| *counter == Counter::DeadLettered) {
            *count -= 1;
            self.add(Counter::Purged, 1);
        }
    }

    /// Adds all of the counts in `other`.
    pub(crate) fn add_all(&mut self, other: &Self) {
        let other = other.get();
        for counter in Counter::ALL.iter().filter(|counter| other.get(**counter) > 0) {
            self.add(*counter, other.get(*counter));
        }
    }

    /// Encodes each counter as an LEB128 varint, because most values are small.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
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

    /// Decodes the counters. Data written by another version may have more or fewer of them.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let mut counts = Self::default();
        let mut cursor = Cursor::new(bytes);
        for counter in Counter::ALL {
            if cursor.remaining() == 0 {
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
            // Older versions stored the accepted count. Ignore it, because it is derived from the others.
            if value > 0 && *counter != Counter::Accepted {
                counts.add(*counter, value);
            }
        }
        Some(counts)
    }
}

/// The accumulated counters of devices whose records were deleted, so that every outcome stays counted.
#[derive(Debug, Default)]
pub(crate) struct OrphanCounters {
    pub(crate) counts: Counts,
    /// The number of times that counts were transferred here from a device, or from an unknown name to its
    /// newly enrolled device.
    pub(crate) transfer_count: u64,
}

impl OrphanCounters {
    /// Takes over the counts of a device that `commit` deletes.
    pub(crate) fn add(&mut self, counts: &Counts, commit: &mut Commit) {
        self.counts.add_all(counts);
        commit.set(keys::ORPHAN_COUNTERS, self.counts.to_bytes());
        self.transfer_count += 1;
    }
}

impl Messages {
    pub(crate) fn orphan_counters(&self) -> &OrphanCounters {
        &self.orphan_counters
    }

    /// Counts events other than the end of a message.
    pub(crate) fn count(&mut self, number: DeviceNumber, counter: Counter, count: u64, tx: &mut Transaction) {
        if count > 0 {
            self.mailboxes[number].counts.add(counter, count);
            tx.changes_of(number).counters = true;
        }
    }

    /// Like [`Self::count`], but without a write while the disk is short of space, because the reserve is only for draining
    /// the store. The next update stores this count too. Without a device, counts for the unknown ones.
    pub(crate) fn count_lazily(
        &mut self,
        number: Option<DeviceNumber>,
        counter: Counter,
        count: u64,
        commit: &mut Commit,
    ) {
        let (key, counts) = match number {
            Some(number) => (keys::counters(number), &mut self.mailboxes[number].counts),
            None => (keys::ORPHAN_COUNTERS.to_vec(), &mut self.orphan_counters.counts),
        };
        counts.add(counter, count);
        if self.disk_space != DiskSpace::Short {
            commit.changes.retain(|change| change.key != key);
            commit.set(key, counts.to_bytes());
        }
    }

    /// Corrects the count of a letter that is discarded. If its recipient has been deleted, the totals have that count.
    pub(super) fn count_discarded_letter(
        &mut self,
        registry: &Registry,
        number: DeviceNumber,
        tx: &mut Transaction,
    ) {
        if registry.get(number).is_some() {
            self.mailboxes[number].counts.discard_letter();
            tx.changes_of(number).counters = true;
        } else {
            self.orphan_counters.counts.discard_letter();
            tx.set(keys::ORPHAN_COUNTERS, self.orphan_counters.counts.to_bytes());
        }
    }

    /// Counts a refusal, unless refusals are deferred.
    pub(crate) fn count_refusal(
        &mut self,
        number: Option<DeviceNumber>,
        counter: Counter,
        commit: &mut Commit,
    ) {
        match &mut self.deferred_refusals {
            Some(deferred) => deferred.0.push((number, counter)),
            None => self.count_lazily(number, counter, 1, commit),
        }
    }

    /// Starts or stops deferring refusals, and returns those that were deferred.
    pub(crate) fn defer_refusals(&mut self, is_on: bool) -> DeferredRefusals {
        std::mem::replace(&mut self.deferred_refusals, is_on.then(DeferredRefusals::default))
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_counts_stay_exact() {
        assert_eq!(size_of::<Counts>(), 16);
        let mut counts = Counts::default();
        let mut expected = Counters::default();
        let near_max = u64::from(u32::MAX) - 1;
        for (counter, count) in [
            (Counter::Delivered, 7),
            (Counter::PutTaken, 1),
            (Counter::Delivered, near_max),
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
        let completed = 7 + near_max + u64::from(u32::MAX) * 8 + 300;
        assert_eq!(counts.get().with_accepted(5).get(Counter::Accepted), completed + 5);
    }

    #[test]
    fn common_counters_do_not_allocate() {
        let mut counts = Counts::default();
        counts.add(Counter::Delivered, 1_000_000);
        counts.add(Counter::PutTaken, 1_000_000);
        assert!(counts.sparse.is_none());
        let decoded = Counts::from_bytes(&counts.to_bytes()).unwrap();
        assert!(decoded.sparse.is_none());
    }

    #[test]
    fn stored_accepted_count_is_ignored() {
        let mut old = vec![0x85, 0x01];
        old.extend([2; 10]);
        let counts = Counts::from_bytes(&old).unwrap().get();
        assert_eq!((counts.get(Counter::Accepted), counts.get(Counter::Delivered)), (0, 2));
        assert!(Counts::from_bytes(&[0x80]).is_none(), "truncated input is rejected");
    }
}
