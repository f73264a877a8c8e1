//! A delivery record, its copies, and their stored forms.

use std::fmt;
use std::ops::{Index, IndexMut, RangeInclusive};

use bytes::{Buf, BufMut};
use mq_wire::{Chars, MsgId, QName, UserId};
use store::Id;

use super::extras::{Extras, Kept, Selection};
use super::options::Options;
use super::results::StoredResult;
use crate::area::common::{DeviceNumber, Version, keys};
use crate::area::messages::counters::Counter;
use crate::area::messages::order::UNKNOWN_PRIORITY;
use crate::peer::put_length_prefixed;
use crate::slots::SlotSet;
use crate::{DeviceMessage, DeviceName};

/// The stored state of a copy that has a result. Its real state and that result follow.
const HAS_RESULT: u8 = 15;
/// A flag in the stored length of a discarded dead letter or a needed spare. Earlier versions do not use those lengths.
const LENGTH_FLAG: u32 = 1 << 31;
/// How far a put time may be ahead of the gateway's clock. A later one would outrank the corrections of its message.
const CLOCK_TOLERANCE_MS: u64 = 60_000;

pub(super) const FIRST_ID: Id = Id::from_u64(0);
pub(crate) const LAST_ID: Id = Id::from_u64(u64::MAX);

/// The state of one device's copy of a message. The order is part of the stored format.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum CopyState {
    /// The device does not have it yet.
    #[default]
    Waiting,
    /// It was sent, and the device may have it.
    InDoubt,
    /// The device has it.
    Delivered,
    /// It expired.
    Expired,
    /// A newer message took its place.
    Replaced,
    /// The sender or an operator withdrew it.
    Cancelled,
    /// It became a dead letter.
    DeadLettered,
    /// It went to the device's new gateway.
    Moved,
    /// It was purged, displaced by a limit, or not persistent at a restart.
    Discarded,
}

impl CopyState {
    /// Every state, with its name in reports.
    pub const ALL: [(Self, &str); 9] = [
        (Self::Waiting, "waiting"),
        (Self::InDoubt, "in_doubt"),
        (Self::Delivered, "delivered"),
        (Self::Expired, "expired"),
        (Self::Replaced, "replaced"),
        (Self::Cancelled, "cancelled"),
        (Self::DeadLettered, "dead_lettered"),
        (Self::Moved, "moved"),
        (Self::Discarded, "discarded"),
    ];

    /// Returns the state of a copy that ended with this outcome. Only a dead letter has a reason code.
    pub fn after(outcome: Counter, has_reason: bool) -> Self {
        match outcome {
            Counter::Delivered => Self::Delivered,
            Counter::Expired => Self::Expired,
            Counter::Moved => Self::Moved,
            Counter::Rejected => Self::DeadLettered,
            _ if has_reason => Self::DeadLettered,
            _ => Self::Discarded,
        }
    }

    /// Returns the name in reports.
    pub fn name(self) -> &'static str {
        Self::ALL[self as usize].1
    }

    /// Returns whether the copy has no outcome yet.
    pub fn is_pending(self) -> bool {
        matches!(self, Self::Waiting | Self::InDoubt)
    }
}

/// A number of copies for each state.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct CopyCounts([u64; CopyState::ALL.len()]);

impl Index<CopyState> for CopyCounts {
    type Output = u64;

    fn index(&self, state: CopyState) -> &u64 {
        &self.0[state as usize]
    }
}

impl IndexMut<CopyState> for CopyCounts {
    fn index_mut(&mut self, state: CopyState) -> &mut u64 {
        &mut self.0[state as usize]
    }
}

/// How a message reached this gateway. The order is part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// From a source or a device.
    Local,
    /// From the device's previous gateway, after the move.
    Forwarded,
    /// With a moving device, or from a lost history of the store.
    Imported,
}

/// The part of a delivery record that all copies share. Its id is that of the message, or of a group's original.
#[derive(Debug, Clone)]
pub(super) struct Record {
    pub(super) msg_id: MsgId,
    pub(super) address: DeviceName,
    pub(super) queue: QName,
    pub(super) user: UserId,
    pub(super) key: Option<Box<str>>,
    pub(super) origin: Origin,
    /// The digits of the descriptor's put date and time, or of a later scheduled time, or 0 if it has none.
    pub(super) put_at: u64,
    pub(super) arrived_ms: u64,
    pub(super) finished_ms: Option<u64>,
    pub(super) is_partial: bool,
    pub(super) is_copying: bool,
    pub(super) is_cancelled: bool,
    /// The priority of a message to a group. Only the record's own key stores it.
    pub(super) priority: u8,
    /// The slots whose devices get a copy, if not all do. Only the record's own key stores it.
    pub(super) scope: Option<Box<SlotSet>>,
    pub(super) extras: Option<Box<Extras>>,
    pub(super) totals: Totals,
}

/// The figures that are derived from a record's copies.
#[derive(Debug, Clone, Default)]
pub(super) struct Totals {
    pub(super) counts: CopyCounts,
    pub(super) next_position: u32,
    pub(super) uncollected: u32,
    /// The number of dead-lettered copies that are reported as discarded.
    pub(super) discarded_letters: u32,
    pub(super) needed_spares: u32,
    /// The number of copies in the index of replaceable ones.
    pub(super) replaceable: u32,
    /// The share of the memory limit that the finished record uses.
    pub(super) retained_bytes: u64,
}

impl Record {
    pub(super) fn new(
        address: DeviceName,
        message: &DeviceMessage,
        options: Options,
        origin: Origin,
        arrived_ms: u64,
    ) -> Self {
        let Options { key, result_s, not_before_ms, .. } = options;
        let is_from_future = key.is_some() && put_at(message) > time_digits(arrived_ms + CLOCK_TOLERANCE_MS);
        let counted_ms = not_before_ms.unwrap_or(0).max(arrived_ms);
        let counts_as_put =
            is_from_future.then(|| time_digits(counted_ms).filter(|_| origin == Origin::Local).unwrap_or(0));
        let expiry_ms = message.expiry_ms.filter(|_| key.is_some() && address.is_class());
        let has_extras =
            result_s.is_some() || not_before_ms.is_some() || is_from_future || expiry_ms.is_some();
        let put_before_schedule = put_at(message).filter(|_| not_before_ms.is_some() || is_from_future);
        Self {
            msg_id: message.descriptor.msg_id,
            address,
            queue: message.queue,
            user: message.descriptor.user_identifier,
            key,
            origin,
            put_at: put_at(message).max(not_before_ms.and_then(time_digits)).unwrap_or(0),
            arrived_ms,
            finished_ms: None,
            is_partial: message.descriptor.msg_flags.is_partial(),
            is_copying: address.is_class(),
            is_cancelled: false,
            priority: message.priority(),
            scope: None,
            extras: has_extras.then(|| {
                Box::new(Extras {
                    result_s,
                    not_before_ms,
                    put_before_schedule,
                    counts_as_put,
                    expiry_ms,
                    ..Extras::default()
                })
            }),
            totals: Totals::default(),
        }
    }

    /// Returns whether the retry of a dead letter may need this record: to find that the message was cancelled or replaced, or
    /// that it is older than this one.
    pub(super) fn guards_retries(&self) -> bool {
        let has_letters = self.totals.counts[CopyState::DeadLettered] > 0;
        self.totals.replaceable > 0 || (has_letters && (self.is_cancelled || self.key.is_some()))
    }

    /// Returns whether it is a retry whose devices count with their earlier failures again if their copies are dropped. That is
    /// impossible if those are in another store.
    pub(super) fn restores_failures(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| matches!(extras.selection, Some(Selection::Failed)))
    }

    /// Makes it count as a retry in the wave of another record.
    pub(super) fn continue_as_retry(&mut self, other: &Self) {
        let place = other.put_time_extras();
        let extras = self.extras.get_or_insert_default();
        extras.version = other.version();
        extras.wave = other.wave();
        extras.counts_as_put = place.counts_as_put;
        extras.put_before_schedule = place.put_before_schedule;
        extras.continues_retry = true;
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_copying
            || self.totals.counts[CopyState::Waiting] + self.totals.counts[CopyState::InDoubt] > 0
            || self.extras.as_ref().is_some_and(|extras| extras.is_held() || extras.results.awaited > 0)
    }

    /// Returns whether it has only results that count at another gateway or member, only keeps a previous version, or is a
    /// member's record of a retained message that was withdrawn while the member lacked its group.
    pub(super) fn is_uncounted(&self) -> bool {
        (self.origin == Origin::Imported && self.version().is_none()
            || self.version().is_some()
                && self.is_summarized()
                && self.is_cancelled
                && self.origin == Origin::Local
            || self.kept().is_some_and(|it| it.is_previous))
            && self.totals.counts == CopyCounts::default()
    }

    pub(super) fn kept(&self) -> Option<&Kept> {
        self.extras.as_ref()?.kept.as_ref()
    }

    pub(super) fn version(&self) -> Option<Version> {
        self.extras.as_ref()?.version
    }

    pub(super) fn wave(&self) -> Option<u8> {
        self.extras.as_ref()?.wave
    }

    /// Returns whether it is a group's message with a key, and its own expiry has passed.
    pub(super) fn has_expired(&self, now_ms: u64) -> bool {
        self.extras.as_ref().and_then(|extras| extras.expiry_ms).is_some_and(|at_ms| at_ms <= now_ms)
    }

    pub(super) fn is_retry(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| extras.is_retry())
    }

    pub(super) fn is_summarized(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| extras.is_summarized)
    }

    pub(super) fn result_s(&self) -> Option<u32> {
        self.extras.as_ref()?.result_s
    }

    /// Returns whether this may be one of several records of the same put.
    pub(super) fn is_released_in_steps(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| extras.version.is_some() || extras.not_before_ms.is_some())
    }

    /// Returns whether both records have the same address, queue and replacement key.
    pub(super) fn has_subject_of(&self, other: &Self) -> bool {
        self.key.is_some()
            && self.key == other.key
            && self.address == other.address
            && self.queue == other.queue
    }

    pub(super) fn subject(&self) -> Option<u64> {
        Some(subject(&self.address, &self.queue, self.key.as_ref()?))
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let mut out = self.msg_id.0.to_vec();
        [self.put_at, self.arrived_ms, self.finished_ms.unwrap_or(0)]
            .iter()
            .for_each(|time| out.put_u64(*time));
        out.put_u8(pack(
            self.origin as u8,
            [self.is_partial, self.is_copying, self.is_cancelled, self.extras.is_some()],
        ));
        let key = self.key.as_deref().unwrap_or_default().as_bytes();
        for text in [self.address.trimmed(), self.queue.trimmed(), self.user.trimmed(), key] {
            out.put_u8(text.len() as u8);
            out.put_slice(text);
        }
        if let Some(extras) = &self.extras {
            put_packed(extras, &mut out);
        }
        out
    }

    pub(super) fn read(bytes: &mut &[u8]) -> Option<Self> {
        let msg_id = read_msg_id(bytes)?;
        let [put_at, arrived_ms, finished_ms] = [(); 3].map(|()| bytes.try_get_u64().ok());
        let (origin, [is_partial, is_copying, is_cancelled, has_extras]) = unpack(bytes.try_get_u8().ok()?);
        let [address, queue, user, key] = [(); 4].map(|()| {
            let length = usize::from(bytes.try_get_u8().ok()?);
            bytes.split_off(..length)
        });
        Some(Self {
            msg_id,
            address: DeviceName::from_stored(address?)?,
            queue: QName(padded(queue?)?),
            user: padded(user?)?,
            key: Some(str::from_utf8(key?).ok()?).filter(|key| !key.is_empty()).map(Box::from),
            origin: *[Origin::Local, Origin::Forwarded, Origin::Imported].get(origin)?,
            put_at: put_at?,
            arrived_ms: arrived_ms?,
            finished_ms: Some(finished_ms?).filter(|at| *at > 0),
            is_partial,
            is_copying,
            is_cancelled,
            priority: UNKNOWN_PRIORITY,
            scope: None,
            extras: if has_extras { Some(read_packed(bytes)?) } else { None },
            totals: Totals::default(),
        })
    }
}

/// Identifies a copy by its record, and by its position in the order of copying.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct CopyRef {
    pub(super) record: Id,
    pub(super) position: u32,
}

impl CopyRef {
    /// A reference at or before every copy.
    pub const MIN: Self = Self { record: FIRST_ID, position: 0 };
    pub(super) const MAX: Self = Self { record: LAST_ID, position: u32::MAX };

    /// Parses the displayed form.
    pub fn parse(text: &str) -> Option<Self> {
        let (record, position) = text.split_once('.')?;
        Some(Self { record: record.parse().ok()?, position: position.parse().ok()? })
    }

    pub(super) fn all_in(record: Id) -> RangeInclusive<Self> {
        Self { record, position: 0 }..=Self { record, position: u32::MAX }
    }

    pub(super) fn offset(self, offset: usize) -> Self {
        Self { position: self.position.saturating_add(offset as u32), ..self }
    }

    pub(super) fn chunk_key(self) -> Vec<u8> {
        [&keys::delivery(self.record)[..], &self.position.to_be_bytes()].concat()
    }
}

impl fmt::Display for CopyRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.record, self.position)
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct DeviceCopy {
    pub(super) number: DeviceNumber,
    pub(super) length: u32,
    /// A copy in flight stays `Waiting` here, because the delivery mark already records that.
    pub(super) state: CopyState,
    pub(super) is_replaceable: bool,
    /// Whether the copy was withdrawn from an offloaded queue, and its message is still in the store.
    pub(super) is_uncollected: bool,
    /// Whether the copy came back from the dead-letter queue or a peer, so that a later one stands for it.
    pub(super) has_returned: bool,
    /// Whether it is ranked as a new message, as such a later copy is.
    pub(super) is_return: bool,
    /// Whether it was refused, and discarded in place of becoming a dead letter.
    pub(super) is_letter_discarded: bool,
    /// Whether it is a spare that must return. It is `Moved`, so that it then continues this record, but counts as replaced.
    pub(super) is_needed_spare: bool,
    pub(super) result: StoredResult,
}

/// Consecutive copies of one record, which are stored under one key.
#[derive(Debug)]
pub(super) struct Chunk {
    /// The first of the messages' consecutive ids, or `None` for copies that were never written.
    pub(super) first_id: Option<Id>,
    pub(super) copies: Vec<DeviceCopy>,
}

impl Chunk {
    pub(super) fn id(&self, offset: usize) -> Option<Id> {
        self.first_id.map(|first| Id::from_u64(first.as_u64().wrapping_add(offset as u64)))
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(8 + 9 * self.copies.len());
        out.put_u64(self.first_id.map_or(0, Id::as_u64));
        for copy in &self.copies {
            out.put_u32(copy.number.0);
            let has_flag = copy.is_needed_spare || copy.is_letter_discarded && copy.state != CopyState::Moved;
            out.put_u32(copy.length | if has_flag { LENGTH_FLAG } else { 0 });
            let has_result = copy.result != StoredResult::NONE;
            out.put_u8(pack(
                if has_result { HAS_RESULT } else { copy.state as u8 },
                [copy.is_replaceable, copy.is_uncollected, copy.has_returned, copy.is_return],
            ));
            if has_result {
                out.put_u8(copy.state as u8);
                out.put_u32(copy.result.0);
            }
        }
        out
    }

    pub(super) fn from_bytes(mut bytes: &[u8]) -> Option<Self> {
        let first_id = Some(read_id(&mut bytes)?).filter(|id| *id != FIRST_ID);
        let mut copies = Vec::with_capacity(bytes.len() / 9);
        while !bytes.is_empty() {
            let number = DeviceNumber(bytes.try_get_u32().ok()?);
            let length = bytes.try_get_u32().ok()?;
            let (mut state, [is_replaceable, is_uncollected, has_returned, is_return]) =
                unpack(bytes.try_get_u8().ok()?);
            let mut result = StoredResult::NONE;
            if state == usize::from(HAS_RESULT) {
                state = bytes.try_get_u8().ok()?.into();
                result = StoredResult(bytes.try_get_u32().ok()?);
            }
            let (state, _) = *CopyState::ALL.get(state)?;
            copies.push(DeviceCopy {
                number,
                length: length & !LENGTH_FLAG,
                state,
                is_replaceable,
                is_uncollected,
                has_returned,
                is_return,
                is_letter_discarded: length & LENGTH_FLAG != 0 && state != CopyState::Moved,
                is_needed_spare: length & LENGTH_FLAG != 0 && state == CopyState::Moved,
                result,
            });
        }
        Some(Self { first_id, copies })
    }
}

pub(super) fn read_id(bytes: &mut &[u8]) -> Option<Id> {
    bytes.try_get_u64().ok().map(Id::from_u64)
}

pub(super) fn read_msg_id(bytes: &mut &[u8]) -> Option<MsgId> {
    bytes.split_off(..size_of::<MsgId>())?.try_into().ok().map(MsgId)
}

pub(super) fn put_packed(value: &impl serde::Serialize, out: &mut Vec<u8>) {
    // MessagePack can represent all of this module's types.
    put_length_prefixed(&rmp_serde::to_vec_named(value).unwrap_or_default(), out);
}

pub(super) fn read_packed<T: serde::de::DeserializeOwned>(bytes: &mut &[u8]) -> Option<T> {
    let length = bytes.try_get_u32().ok()? as usize;
    rmp_serde::from_slice(bytes.split_off(..length)?).ok()
}

pub(super) fn subject(address: &DeviceName, queue: &QName, key: &str) -> u64 {
    crate::digest(&[address.trimmed(), queue.trimmed(), key.as_bytes()].join(&b' '))
}

/// Returns a time in the digits of a descriptor, which end with hundredths of a second.
fn time_digits(wall_ms: u64) -> Option<u64> {
    let time = jiff::Timestamp::from_millisecond(wall_ms.try_into().ok()?).ok()?;
    Some(time.strftime("%Y%m%d%H%M%S").to_string().parse::<u64>().ok()? * 100 + wall_ms % 1_000 / 10)
}

fn put_at(message: &DeviceMessage) -> Option<u64> {
    let mut digits =
        message.descriptor.put_date.as_bytes().iter().chain(message.descriptor.put_time.as_bytes());
    digits.try_fold(0, |number, digit| Some(number * 10 + u64::from(char::from(*digit).to_digit(10)?)))
}

/// Packs a code into the low four bits of a byte, and flags into the others.
fn pack<const N: usize>(code: u8, flags: [bool; N]) -> u8 {
    flags.into_iter().zip(4..).fold(code, |byte, (flag, bit)| byte | u8::from(flag) << bit)
}

fn unpack<const N: usize>(byte: u8) -> (usize, [bool; N]) {
    (usize::from(byte & 0x0F), std::array::from_fn(|at| byte >> (4 + at) & 1 == 1))
}

fn padded<const N: usize>(text: &[u8]) -> Option<Chars<N>> {
    let mut bytes = [b' '; N];
    bytes.get_mut(..text.len())?.copy_from_slice(text);
    Some(Chars::from_bytes(bytes))
}
