//! The retained messages and rollouts, and which of them each device has had and holds.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut};
use mq_wire::MsgId;
use serde::{Deserialize, Serialize};
use store::Commit;

use super::Checksum;
use super::marks::{Bits, Caveat, Mark, Marks, Receipt, Reminders, Withheld, head_key};
use super::rank::PutTime;
use super::record::{Record, put_packed, read_msg_id, read_packed};
use super::records::set_member;
use super::replace::{Key, Slot};
use crate::DeviceName;
use crate::area::common::{DeviceNumber, Version};

/// The number of unused versions above which the oldest are forgotten.
const UNUSED_MAX: usize = 200;
/// The same, for those that explain why a device is behind. They do not count towards the first limit.
const UNSETTLED_MAX: usize = 2_000;
/// How long an unused version is kept if it has no devices to retry, and stops no copy from a peer. A release of it may still be on its way.
const GRACE_MS: u64 = 3_600_000;
/// The number of superseded versions of a group and key that can always count as missed. One put can end this many. An older one
/// counts while it is the last that some device has missed.
const SUPERSEDED_MIN: usize = 3;

/// The fields by which versions are compared.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Subject {
    pub(super) address: DeviceName,
    pub(super) key: Key,
    pub(super) put_time: PutTime,
}

/// A version. The fields that version 0.1.14 knows are stored first, and the others follow as MessagePack.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Head {
    #[serde(skip)]
    pub(super) msg_id: MsgId,
    #[serde(skip)]
    pub(super) changed_ms: u64,
    #[serde(skip)]
    pub(super) is_rollout: bool,
    #[serde(skip)]
    pub(super) is_running: bool,
    #[serde(skip)]
    pub(super) is_current: bool,
    /// Whether it has ever been current, so that a late release cannot bring it back.
    #[serde(skip)]
    pub(super) was_current: bool,
    /// Whether it becomes current again if its successor is halted or rolled back.
    pub(super) is_previous: bool,
    /// Whether it has ended permanently. Its marks still say which devices have had neither it nor a later one.
    pub(super) is_superseded: bool,
    /// When it expires, if it is superseded. No device misses it after that.
    pub(super) expiry_ms: Option<u64>,
    pub(super) is_retained: bool,
    /// Whether its copies are no longer sent.
    pub(super) is_halted: bool,
    /// Whether that has another cause than failures.
    pub(super) is_blameless: bool,
    /// How often a halt has begun or ended.
    pub(super) halt_changes: u32,
    pub(super) is_cancelled: bool,
    /// When it was first cancelled. Version 0.1.14 has not stored that.
    pub(super) cancelled_ms: Option<u64>,
    /// Whether it has been rolled back.
    pub(super) is_recalled: bool,
    /// Whether it is a rollout that has completed, and so can be retried.
    pub(super) has_completed: bool,
    /// Whether it stands for a message that has ended at a peer, and has no releases here.
    pub(super) is_adopted: bool,
    /// Whether its receipts are stored. Version 0.1.14 has none.
    pub(super) has_receipts: bool,
    /// At a member: the id of the last record before the hub accepted the message.
    pub(super) held_as: Option<u64>,
    /// The user that has put it. Version 0.1.14 has not stored that.
    pub(super) sender: Option<[u8; 12]>,
    /// `None` if it has no key.
    pub(super) subject: Option<Subject>,
    /// `None` without a key, at a sharded gateway, or if version 0.1.14 has ended it.
    pub(super) checksum: Option<Checksum>,
}

#[derive(Debug, Default)]
pub(super) struct Versions {
    heads: BTreeMap<Version, Head>,
    marks: Marks,
    running: BTreeSet<(MsgId, Version)>,
    in_use: BTreeSet<(Key, Version)>,
    unused: BTreeSet<Version>,
    superseded: BTreeSet<(Key, Version)>,
    by_key: BTreeSet<(Key, PutTime, Version)>,
    /// The versions that any device has had in doubt.
    doubted: BTreeSet<(Key, Version)>,
    /// The versions of which a halt has withdrawn any copy.
    once_halted: BTreeSet<Version>,
    /// The devices that may be owed a version that is offered.
    owing: BTreeSet<DeviceNumber>,
    changed_heads: BTreeSet<Version>,
}

impl Subject {
    pub(super) fn of(record: &Record) -> Option<Self> {
        let key = Slot::new(DeviceNumber::NONE, record).key();
        record.key.as_ref().map(|_| Self { address: record.address, key, put_time: record.put_time() })
    }
}

impl Head {
    /// Returns whether further copies of it can be made.
    pub(super) fn is_in_use(self) -> bool {
        self.is_running || self.is_current || self.is_previous
    }

    /// Returns whether a device that is owed it gets a copy when it asks.
    pub(super) fn is_offered(self) -> bool {
        self.is_current || self.is_running && !self.is_halted
    }

    /// Returns whether it has been replaced, so that a device which is owed it depends on its successor.
    pub(super) fn can_be_missed(self) -> bool {
        self.is_replaced() && !self.is_cancelled && !self.is_stopped_as_bad()
    }

    pub(super) fn is_stopped_as_bad(self) -> bool {
        self.is_halted && !self.is_blameless
    }

    pub(super) fn is_replaced(self) -> bool {
        self.is_previous || self.is_superseded
    }

    /// Returns whether it is a rollout that has ended without completing.
    pub(super) fn is_abandoned(self) -> bool {
        self.is_rollout && !(self.is_running || self.has_completed || self.was_current)
    }

    pub(super) fn put_time(self) -> PutTime {
        self.subject.map(|subject| subject.put_time).unwrap_or_default()
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.put_slice(&self.msg_id.0);
        out.put_u64(self.changed_ms);
        out.extend([self.is_rollout, self.is_running, self.is_current, self.was_current].map(u8::from));
    }

    pub(super) fn read(bytes: &mut &[u8]) -> Option<Self> {
        let msg_id = read_msg_id(bytes)?;
        let changed_ms = bytes.try_get_u64().ok()?;
        let [is_rollout, is_running, is_current, was_current] =
            bytes.try_get_u32().ok()?.to_be_bytes().map(|flag| flag != 0);
        Some(Self { msg_id, is_rollout, is_running, is_current, was_current, changed_ms, ..Self::default() })
    }

    /// Like [`Self::write`], followed by the other fields.
    pub(super) fn write_whole(&self, out: &mut Vec<u8>) {
        self.write(out);
        put_packed(self, out);
    }

    pub(super) fn read_whole(bytes: &mut &[u8]) -> Option<Self> {
        let Self { msg_id, changed_ms, is_rollout, is_running, is_current, was_current, .. } =
            Self::read(bytes)?;
        let mut head = if bytes.is_empty() { Self::default() } else { read_packed(bytes)? };
        head.is_retained |= is_current;
        Some(Self { msg_id, changed_ms, is_rollout, is_running, is_current, was_current, ..head })
    }
}

impl Versions {
    pub(super) fn recover(&mut self, mut key: &[u8], mut value: &[u8]) -> Option<()> {
        let version = Version(key.try_get_u64().ok()?);
        if !key.is_empty() {
            return self.marks.recover(version, key, value);
        }
        self.insert(version, Head::read_whole(&mut value)?);
        Some(())
    }

    /// Completes the head that version 0.1.14 has stored for a record.
    pub(super) fn recover_subject(&mut self, record: &Record) {
        if let Some(version) = record.version().filter(|_| record.address.is_class())
            && let Some(head) = self.get(version).filter(|head| head.subject.is_none())
        {
            self.insert(
                version,
                Head { subject: Subject::of(record), sender: Some(*record.user.as_bytes()), ..head },
            );
        }
    }

    pub(super) fn set_has_receipts(&mut self, version: Version, has_completed: bool) {
        self.heads.entry(version).and_modify(|head| {
            head.has_receipts = true;
            head.has_completed = has_completed;
        });
        self.changed_heads.insert(version);
    }

    pub(super) fn finish_recovery(&mut self) {
        let offered = self.heads.iter().filter(|(_, head)| head.is_offered());
        self.owing.extend(offered.flat_map(|(version, _)| self.marks.with(*version, Mark::Owed)));
        let doubted =
            self.by_key.iter().filter(|(.., it)| self.marks.with(*it, Caveat::InDoubt).next().is_some());
        self.doubted.extend(doubted.map(|(key, _, version)| (*key, *version)));
        self.once_halted = self.heads.keys().copied().filter(|it| self.has_withheld(*it)).collect();
    }

    /// Iterates over the versions in use with a key, or with any key of its queue.
    pub(super) fn in_use_with(&self, key: Key, any_key: bool) -> impl Iterator<Item = (Version, Head)> {
        self.in_index(&self.in_use, key, any_key)
    }

    /// Like [`Self::in_use_with`], followed by the superseded versions.
    pub(super) fn owable_with(&self, key: Key, any_key: bool) -> impl Iterator<Item = (Version, Head)> {
        let superseded = self.in_index(&self.superseded, key, any_key).filter(|(_, head)| !head.is_in_use());
        self.in_use_with(key, any_key).chain(superseded)
    }

    fn in_index(
        &self,
        index: &BTreeSet<(Key, Version)>,
        key: Key,
        any_key: bool,
    ) -> impl Iterator<Item = (Version, Head)> {
        let (first, last) = key.range(any_key);
        let versions = index.range((first, Version(0))..=(last, Version(u64::MAX)));
        versions.filter_map(|(_, version)| Some((*version, self.get(*version)?)))
    }

    /// Records that a group's message has ended permanently, while devices may lack it.
    pub(super) fn supersede(&mut self, version: Version, record: &Record, now_ms: u64) {
        let Some(subject) = Subject::of(record) else { return };
        if self.get(version).is_some_and(|head| head.is_superseded) {
            return;
        }
        let is_own =
            |(_, head): &(Version, Head)| head.subject.is_some_and(|it| it.address == subject.address);
        let mut own = Vec::from_iter(self.in_index(&self.superseded, subject.key, false).filter(is_own));
        own.sort_by_key(|(_, head)| head.put_time());
        let mut later = Vec::new();
        for (older, head) in own.into_iter().rev() {
            let lacks_no_later = |number| later.iter().all(|it| self.mark(*it, number) != Mark::Owed);
            if later.len() + 1 < SUPERSEDED_MIN
                || head.can_be_missed() && self.devices_with(older, Mark::Owed).any(lacks_no_later)
            {
                later.extend(head.can_be_missed().then_some(older));
            } else {
                self.update(older, head.msg_id, head.changed_ms, |head| head.is_superseded = false);
            }
        }

        self.update(version, record.msg_id, now_ms, |head| {
            head.is_superseded = true;
            head.subject = Some(subject);
            head.sender = Some(*record.user.as_bytes());
            head.expiry_ms = record.extras.as_ref().and_then(|extras| extras.expiry_ms);
        });
    }

    /// Iterates over the keys that have versions.
    pub(super) fn keys(&self) -> impl Iterator<Item = Key> {
        let next = |key: &Key| self.by_key.range((*key, PutTime::MAX, Version(u64::MAX))..).next();
        std::iter::successors(self.by_key.first().map(|(key, ..)| *key), move |key| Some(next(key)?.0))
    }

    /// Iterates over the versions in use that have a version's key and another group, with that group.
    pub(super) fn rivals(&self, version: Version) -> impl Iterator<Item = (Version, DeviceName)> {
        self.get(version).and_then(|head| head.subject).into_iter().flat_map(|own| {
            let same_key = self.in_use_with(own.key, false);
            let addresses = same_key.filter_map(|(other, head)| Some((other, head.subject?.address)));
            addresses.filter(move |(_, address)| *address != own.address)
        })
    }

    pub(super) fn reminders(&self, version: Version, number: DeviceNumber) -> Reminders {
        self.marks.get(version, number)
    }

    pub(super) fn change_reminders(
        &mut self,
        version: Version,
        number: DeviceNumber,
        change: impl FnOnce(&mut Reminders),
    ) {
        let before = self.reminders(version, number);
        let mut after = before;
        change(&mut after);
        if after != before && self.heads.contains_key(&version) {
            self.marks.set(version, number, after);
        }
    }

    pub(super) fn may_owe(&self, number: DeviceNumber) -> bool {
        self.owing.contains(&number)
    }

    /// Returns whether a device is owed a version that is offered, and remembers it if not.
    pub(super) fn check_owes(&mut self, number: DeviceNumber) -> bool {
        let is_owed = |version| self.mark(version, number) == Mark::Owed && self.heads[&version].is_offered();
        let owes = self.in_use.iter().any(|(_, version)| is_owed(*version));
        if !owes {
            self.owing.remove(&number);
        }
        owes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.heads.is_empty()
    }

    pub(super) fn get(&self, version: Version) -> Option<Head> {
        self.heads.get(&version).copied()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Version, Head)> {
        self.heads.iter().map(|(version, head)| (*version, *head))
    }

    /// Iterates over the versions that have been released with a MsgId.
    pub(super) fn with_msg_id(&self, msg_id: MsgId) -> impl Iterator<Item = (Version, Head)> {
        self.iter()
            .filter(move |(version, head)| head.msg_id == msg_id && *version != Version::of_arrival(msg_id))
    }

    pub(super) fn replaced_with(&self, msg_id: MsgId) -> impl Iterator<Item = (Version, Head)> {
        self.iter().filter(move |(_, head)| head.msg_id == msg_id && head.is_replaced())
    }

    pub(super) fn running(&self) -> impl Iterator<Item = (MsgId, Version)> {
        self.running.iter().copied()
    }

    pub(super) fn running_with(&self, msg_id: MsgId) -> impl Iterator<Item = Version> {
        self.running.range((msg_id, Version(0))..=(msg_id, Version(u64::MAX))).map(|(_, version)| *version)
    }

    /// Changes a version, and creates it if it is new.
    pub(super) fn update(
        &mut self,
        version: Version,
        msg_id: MsgId,
        now_ms: u64,
        change: impl FnOnce(&mut Head),
    ) {
        let old = self.get(version).unwrap_or(Head { has_receipts: true, ..Head::default() });
        let mut head = Head { msg_id, changed_ms: now_ms, ..old };
        change(&mut head);
        head.halt_changes += u32::from(head.is_halted != old.is_halted);
        if head.is_offered() && !old.is_offered() {
            self.owing.extend(self.marks.with(version, Mark::Owed));
        }
        self.insert(version, head);
        self.changed_heads.insert(version);
    }

    pub(super) fn mark(&self, version: Version, number: DeviceNumber) -> Mark {
        self.marks.get(version, number)
    }

    pub(super) fn receipt(&self, version: Version, number: DeviceNumber) -> Receipt {
        self.marks.get(version, number)
    }

    /// Iterates over the devices with a mark or a receipt, including removed ones.
    pub(super) fn devices_with(
        &self,
        version: Version,
        value: impl Bits,
    ) -> impl Iterator<Item = DeviceNumber> {
        self.marks.with(version, value)
    }

    pub(super) fn set_mark(&mut self, version: Version, number: DeviceNumber, mark: Mark) {
        if self.heads.contains_key(&version) {
            self.marks.set(version, number, mark);
            if self.caveat(version, number) == Caveat::PassedOver {
                self.marks.set(version, number, Caveat::None);
            }
            self.owing.extend((mark == Mark::Owed).then_some(number));
        }
    }

    pub(super) fn set_receipt(&mut self, version: Version, number: DeviceNumber, receipt: Receipt) {
        if self.heads.contains_key(&version) {
            self.marks.set(version, number, receipt);
        }
    }

    /// Does that unless the device holds the version, which it does until it confirms another.
    pub(super) fn set_receipt_unless_held(
        &mut self,
        version: Version,
        number: DeviceNumber,
        receipt: Receipt,
    ) {
        if self.receipt(version, number) != Receipt::Held {
            self.set_receipt(version, number, receipt);
        }
    }

    pub(super) fn is_in_doubt(&self, version: Version, number: DeviceNumber) -> bool {
        self.caveat(version, number) == Caveat::InDoubt
    }

    pub(super) fn caveat(&self, version: Version, number: DeviceNumber) -> Caveat {
        self.marks.get(version, number)
    }

    /// Records that only a later version stands for one that a device was owed, until its mark changes. A doubt takes precedence.
    pub(super) fn pass_over(&mut self, version: Version, number: DeviceNumber) {
        if self.heads.contains_key(&version) && !self.is_in_doubt(version, number) {
            self.marks.set(version, number, Caveat::PassedOver);
        }
    }

    /// Records that a device may have a version, until it confirms any message with that key.
    pub(super) fn set_in_doubt(&mut self, version: Version, number: DeviceNumber) {
        if let Some(subject) = self.get(version).and_then(|head| head.subject) {
            self.marks.set(version, number, Caveat::InDoubt);
            self.doubted.insert((subject.key, version));
        }
    }

    pub(super) fn withheld(&self, version: Version, number: DeviceNumber) -> Withheld {
        self.marks.get(version, number)
    }

    pub(super) fn set_withheld(&mut self, version: Version, number: DeviceNumber, withheld: Withheld) {
        if self.heads.contains_key(&version) {
            self.marks.set(version, number, withheld);
            self.once_halted.extend((withheld != Withheld::No).then_some(version));
        }
    }

    /// Returns whether any device's copy of a version is withheld.
    pub(super) fn has_withheld(&self, version: Version) -> bool {
        [Withheld::Unsent, Withheld::InDoubt].iter().any(|it| self.marks.with(version, *it).next().is_some())
    }

    /// Iterates over the versions whose copies are withheld from a device.
    pub(super) fn withheld_from(&self, number: DeviceNumber) -> impl Iterator<Item = Version> {
        self.once_halted.iter().copied().filter(move |it| self.withheld(*it, number) != Withheld::No)
    }

    /// Iterates over the versions with a key that were put after a time.
    pub(super) fn later_than(&self, key: Key, time: PutTime) -> impl Iterator<Item = Version> {
        let with_key =
            self.by_key.range((key, time, Version(u64::MAX))..).take_while(move |(other, ..)| *other == key);
        with_key.filter(move |(_, put_time, _)| put_time.compare(time).is_gt()).map(|(.., version)| *version)
    }

    /// Iterates over the versions with a key, oldest first.
    pub(super) fn with_key(&self, key: Key) -> impl DoubleEndedIterator<Item = Version> {
        let all = (key, PutTime::default(), Version(0))..=(key, PutTime::MAX, Version(u64::MAX));
        self.by_key.range(all).map(|(.., version)| *version)
    }

    /// Returns the version with a key that a device holds.
    pub(super) fn held(&self, key: Key, number: DeviceNumber) -> Option<(Version, Head)> {
        let version = self.with_key(key).rfind(|it| self.receipt(*it, number) == Receipt::Held)?;
        Some((version, self.get(version)?))
    }

    /// Records the last message with a key that a device has confirmed. That need not be a version.
    pub(super) fn set_held(&mut self, key: Key, number: DeviceNumber, version: Option<Version>) {
        for (_, doubted) in self.doubted.range((key, Version(0))..=(key, Version(u64::MAX))) {
            if self.is_in_doubt(*doubted, number) {
                self.marks.set(*doubted, number, Caveat::None);
            }
        }
        if let Some((earlier, _)) = self.held(key, number) {
            let is_void = self.mark(earlier, number) == Mark::Unserved;
            self.set_receipt(earlier, number, if is_void { Receipt::Again } else { Receipt::None });
        }
        if let Some(version) = version {
            self.set_receipt(version, number, Receipt::Held);
        }
    }

    /// Adds the changes to `commit`, and passes the MsgId of each changed version to `on_changed`.
    pub(super) fn save(&mut self, commit: &mut Commit, mut on_changed: impl FnMut(MsgId)) {
        while let Some(version) = self.changed_heads.pop_first() {
            let mut value = Vec::new();
            self.heads[&version].write_whole(&mut value);
            commit.set(head_key(version), value);
            on_changed(self.heads[&version].msg_id);
        }
        self.marks.save(commit);
    }

    /// Forgets one unused version, if any is old or there are too many. Returns whether more may be due.
    pub(super) fn prune(&mut self, now_ms: u64, retention_ms: u64, commit: &mut Commit) -> bool {
        let superseded = self.superseded.iter().map(|(_, version)| (*version, self.heads[version]));
        let expired = superseded.filter(|(_, head)| head.expiry_ms.is_some_and(|at_ms| at_ms <= now_ms));
        for (version, head) in Vec::from_iter(expired) {
            self.update(version, head.msg_id, head.changed_ms, |head| head.is_superseded = false);
        }

        let due_ms = |head: &Head| {
            head.changed_ms
                + if head.is_rollout || head.is_cancelled { retention_ms.max(GRACE_MS) } else { GRACE_MS }
        };
        let mut unused = Vec::from_iter(self.unused.iter().map(|it| (due_ms(&self.heads[it]), *it)));
        unused.sort_unstable();
        if (UNUSED_MAX + 1..=UNUSED_MAX + UNSETTLED_MAX).contains(&unused.len()) {
            unused.retain(|(_, version)| !self.is_unsettled(*version));
        }
        let Some(&(oldest_ms, mut version)) = unused.first() else { return false };
        if unused.len() > UNUSED_MAX {
            let can_be_retried =
                |it| self.heads[&it].has_completed && self.marks.with(it, Mark::Failed).next().is_some();
            version = unused.iter().map(|(_, it)| *it).find(|it| !can_be_retried(*it)).unwrap_or(version);
        } else if oldest_ms > now_ms {
            return false;
        } else if self.is_still_needed(version) {
            self.heads.entry(version).and_modify(|head| head.changed_ms = now_ms);
            return true;
        }

        if let Some(subject) = self.heads.remove(&version).and_then(|head| head.subject) {
            self.by_key.remove(&(subject.key, subject.put_time, version));
            self.doubted.remove(&(subject.key, version));
            self.superseded.remove(&(subject.key, version));
        }
        self.unused.remove(&version);
        self.once_halted.remove(&version);
        self.changed_heads.remove(&version);
        self.marks.remove(version, commit);
        commit.remove(head_key(version));
        true
    }

    /// Returns whether a device holds a version in place of one that it should have, or has missed it.
    fn is_still_needed(&self, version: Version) -> bool {
        let head = self.heads[&version];
        let has_successor = |subject: Subject| self.in_use_with(subject.key, false).next().is_some();
        (head.is_recalled || head.subject.is_some_and(has_successor))
            && self.marks.with(version, Receipt::Held).next().is_some()
            || self.is_unsettled(version)
    }

    /// Returns whether `status` needs an unused version to name a device, or its rollback is the remedy.
    fn is_unsettled(&self, version: Version) -> bool {
        let head = self.heads[&version];
        let is_stopped = head.is_cancelled || head.is_halted || head.is_abandoned();
        let is_way_back = |subject: Subject| {
            let mut in_use = self.in_use_with(subject.key, false);
            in_use.any(|(_, previous)| self.way_back_to(previous) == Some(version))
        };
        head.can_be_missed() && self.marks.with(version, Mark::Owed).next().is_some()
            || head.is_recalled && self.marks.with(version, Receipt::Held).next().is_some()
            || is_stopped && self.is_held_with_failure(version)
            || head.was_current && head.subject.is_some_and(is_way_back)
    }

    fn is_held_with_failure(&self, version: Version) -> bool {
        self.marks.with(version, Mark::Failed).any(|number| self.receipt(version, number) == Receipt::Held)
    }

    /// Returns the ended version whose rollback makes a previous one current again, if nothing is current for its group and key.
    pub(super) fn way_back_to(&self, previous: Head) -> Option<Version> {
        let Subject { address, key, put_time } = previous.subject.filter(|_| previous.is_previous)?;
        let later = self.by_key.range((key, put_time, Version(0))..=(key, PutTime::MAX, Version(u64::MAX)));
        let (version, last) = later.rev().map(|(.., it)| (*it, self.heads[it])).find(|(_, head)| {
            head.was_current && !head.is_recalled && head.subject.is_some_and(|it| it.address == address)
        })?;
        (!last.is_in_use()).then_some(version)
    }

    fn insert(&mut self, version: Version, head: Head) {
        set_member(&mut self.running, (head.msg_id, version), head.is_running);
        set_member(&mut self.unused, version, !head.is_in_use());
        if let Some(Subject { key, put_time, .. }) = head.subject {
            self.by_key.insert((key, put_time, version));
            set_member(&mut self.in_use, (key, version), head.is_in_use());
            set_member(&mut self.superseded, (key, version), head.is_superseded);
        }
        self.heads.insert(version, head);
    }
}
