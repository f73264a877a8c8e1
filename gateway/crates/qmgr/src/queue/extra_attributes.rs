//! Extra attributes, which few messages have: requested reports, a position in a group or segmented message,
//! message properties and a delivery delay. They are kept outside the index entry, so that they cost other
//! messages nothing.
//!
//! For a message that survives a restart, they are stored as keyed state. The record is written in the unit
//! that commits the message, and deleted with the message. It has 11 bytes, or 63 with a group, and is
//! little-endian:
//! - version (u8, 1)
//! - report options (u32)
//! - the length of the properties (u32), and whether any has a name that older MQRFH2 readers know (u8: 0
//!   or 1)
//! - whether group fields follow (u8: 0 or 1)
//! - with a group: GroupId (24 bytes), then MsgSeqNumber, Offset, MsgFlags, OriginalLength, CodedCharSetId,
//!   Encoding and Feedback (i32 each). Feedback is 0 unless the message is a report.
//! - for a delayed message, 8 more bytes: the due time (u64, milliseconds since 1970)
//!
//! A record is corrupt if it is too short or if a flag is neither 0 nor 1. Trailing bytes come from later
//! releases and are ignored.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use mq_wire::{Ccsid, Encoding, Feedback, GroupId, MessageFlags, Mqmd, MsgType, ReportOptions};
use store::{Commit, Id};

use crate::error::RecordError;
use crate::message::report::ReportKind;
use crate::mqi::verb::{Now, Properties};
use crate::object::key;
use crate::queue::index::{Entry, Flags};

/// The attributes of a message that are kept outside its index entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ExtraAttributes {
    /// The descriptor's report options, without the reports that will not be generated.
    pub(crate) report: ReportOptions,
    /// The message properties at the start of the data.
    pub(crate) properties: Properties,
    /// The group and segment fields, if any.
    pub(crate) group: Option<GroupFields>,
    /// The due time in wall clock milliseconds, or 0 if there is no delivery delay.
    pub(crate) due_ms: u64,
}

/// The group and segment fields of a version 2 descriptor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct GroupFields {
    pub(crate) group_id: GroupId,
    pub(crate) seq_number: i32,
    pub(crate) offset: i32,
    pub(crate) flags: MessageFlags,
    pub(crate) original_length: i32,
    /// Segments that differ in CCSID or encoding are not reassembled (2243, 2244).
    pub(crate) ccsid: Ccsid,
    pub(crate) encoding: Encoding,
    /// The feedback code, if the message is a report. Reports on segments are reassembled like the segments,
    /// but only with reports of the same type (IBM MQ documentation, "Reports and segmented messages").
    pub(crate) feedback: Option<Feedback>,
}

impl ExtraAttributes {
    /// Returns the extra attributes of a message, or `None` if it has none.
    pub(crate) fn from_message(md: &Mqmd, properties: Properties, due_ms: u64) -> Option<Self> {
        let mut report = md.report;
        if !ReportKind::Delivery.is_wanted(md) {
            report.remove(ReportOptions::COD_WITH_FULL_DATA);
        }
        if !ReportKind::Expiration.is_wanted(md) {
            report.remove(ReportOptions::EXPIRATION_WITH_FULL_DATA);
        }
        let requested = ReportOptions::COD_WITH_FULL_DATA | ReportOptions::EXPIRATION_WITH_FULL_DATA;
        let special = Self { report, properties, group: GroupFields::from_descriptor(md), due_ms };
        let plain =
            !report.intersects(requested) && properties == Properties::default() && special.group.is_none();
        (!plain || due_ms > 0).then_some(special)
    }

    /// Returns the index entry flags that summarize these attributes.
    pub(crate) fn flags(&self) -> Flags {
        Flags::EXTRA_ATTRIBUTES
            .with(Flags::COD, self.report.contains(ReportOptions::COD))
            .with(Flags::EXPIRATION, self.report.contains(ReportOptions::EXPIRATION))
            .with(Flags::PROPERTIES, self.properties != Properties::default())
            .with(Flags::GROUPED, self.group.is_some())
    }

    /// Encodes the attributes as a record.
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(64);
        out.put_u8(VERSION);
        out.put_u32_le(self.report.bits());
        out.put_u32_le(self.properties.length);
        out.put_u8(u8::from(self.properties.compatible));
        out.put_u8(u8::from(self.group.is_some()));
        if let Some(group) = &self.group {
            out.put_slice(&group.group_id.0);
            out.put_i32_le(group.seq_number);
            out.put_i32_le(group.offset);
            out.put_u32_le(group.flags.bits());
            out.put_i32_le(group.original_length);
            out.put_i32_le(group.ccsid.0);
            out.put_i32_le(group.encoding.0);
            out.put_i32_le(group.feedback.map_or(0, |feedback| feedback.0));
        }
        if self.due_ms > 0 {
            out.put_u64_le(self.due_ms);
        }
        out.freeze()
    }

    /// Decodes the attributes from a record.
    pub(crate) fn decode(key: &[u8], value: &[u8]) -> Result<Self, RecordError> {
        let key_text = || String::from_utf8_lossy(key).into_owned();
        if let Some(version) = value.first().copied().filter(|version| *version != VERSION) {
            return Err(RecordError::Version { key: key_text(), version });
        }
        let damaged =
            || RecordError::Damaged { key: key_text(), what: "it is too short or contains invalid data" };
        Self::decode_fields(value).ok_or_else(damaged)
    }

    fn decode_fields(value: &[u8]) -> Option<Self> {
        let number = |at: usize| Some(u32::from_le_bytes(value.get(at..at + 4)?.try_into().ok()?));
        let is_set = |at: usize| match value.get(at)? {
            0 => Some(false),
            1 => Some(true),
            _ => None,
        };
        let properties = Properties { length: number(5)?, compatible: is_set(9)? };
        let group = match is_set(10)? {
            false => None,
            true => Some(GroupFields {
                group_id: GroupId(value.get(11..35)?.try_into().ok()?),
                seq_number: number(35)?.cast_signed(),
                offset: number(39)?.cast_signed(),
                flags: MessageFlags::from_bits_retain(number(43)?),
                original_length: number(47)?.cast_signed(),
                ccsid: Ccsid(number(51)?.cast_signed()),
                encoding: Encoding(number(55)?.cast_signed()),
                feedback: Some(Feedback(number(59)?.cast_signed())).filter(|feedback| feedback.0 != 0),
            }),
        };
        let due = value.get(if group.is_some() { 63 } else { 11 }..).and_then(<[u8]>::first_chunk);
        let due_ms = due.copied().map_or(0, u64::from_le_bytes);
        Some(Self { report: ReportOptions::from_bits_retain(number(1)?), properties, group, due_ms })
    }
}

impl GroupFields {
    /// Extracts the group fields of a descriptor. Returns `None` if it has neither a group id nor group or
    /// segment flags.
    pub(crate) fn from_descriptor(md: &Mqmd) -> Option<Self> {
        let grouped = MessageFlags::SEGMENT
            | MessageFlags::LAST_SEGMENT
            | MessageFlags::MSG_IN_GROUP
            | MessageFlags::LAST_MSG_IN_GROUP;
        let is_set = md.version >= 2 && (md.msg_flags.intersects(grouped) || !md.group_id.is_none());
        is_set.then_some(Self {
            group_id: md.group_id,
            seq_number: md.msg_seq_number,
            offset: md.offset,
            flags: md.msg_flags,
            original_length: md.original_length,
            ccsid: md.ccsid,
            encoding: md.encoding,
            feedback: (md.msg_type == MsgType::REPORT && md.feedback.0 != 0).then_some(md.feedback),
        })
    }

    /// Returns the length that the message occupies in its logical message. A report counts with the length
    /// of its original, whatever data it carries (IBM MQ reference, OriginalLength).
    pub(crate) fn length(&self, body_length: u32) -> u32 {
        let original = u32::try_from(self.original_length).ok();
        original.filter(|_| self.feedback.is_some()).unwrap_or(body_length)
    }
}

const VERSION: u8 = 1;

/// The extra attributes of all messages, whether queued, held, expired or being cleared.
#[derive(Debug, Default)]
pub(crate) struct ExtraAttributeTable(BTreeMap<Id, ExtraAttributes>);

impl ExtraAttributeTable {
    pub(crate) fn add(&mut self, id: Id, special: ExtraAttributes) {
        self.0.insert(id, special);
    }

    pub(crate) fn get(&self, id: Id) -> Option<&ExtraAttributes> {
        self.0.get(&id)
    }

    /// Returns the extra attributes of the message with this entry.
    pub(crate) fn for_entry(&self, entry: &Entry) -> Option<&ExtraAttributes> {
        if entry.flags.contains(Flags::EXTRA_ATTRIBUTES) { self.get(entry.id) } else { None }
    }

    /// Returns the due time of a message whose delivery delay has not passed.
    pub(crate) fn pending_due_time(&self, entry: &Entry, now: Now) -> Option<u64> {
        self.for_entry(entry).map(|special| special.due_ms).filter(|due_ms| *due_ms > now.wall_ms)
    }

    /// Drops the attributes of a deleted message.
    pub(crate) fn remove(&mut self, entry: &Entry) {
        if entry.flags.contains(Flags::EXTRA_ATTRIBUTES) {
            self.0.remove(&entry.id);
        }
    }

    /// Adds a message's extra attributes to the record that commits it, if the message survives a restart.
    pub(crate) fn write(&self, entry: &Entry, commit: &mut Commit) {
        if !entry.flags.contains(Flags::EXTRA_ATTRIBUTES) || !entry.survives_restart() {
            return;
        }
        if let Some(special) = self.get(entry.id) {
            commit.set(key::extra_attributes(entry.id), special.encode());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_round_trip_and_reject_truncation() {
        let group = GroupFields {
            group_id: GroupId([7; 24]),
            seq_number: 3,
            offset: 1 << 20,
            flags: MessageFlags::MSG_IN_GROUP | MessageFlags::SEGMENT,
            original_length: -1,
            ccsid: Ccsid(850),
            encoding: Encoding::NATIVE,
            feedback: None,
        };
        let report = GroupFields { feedback: Some(Feedback::COA), ..group };
        for (group, length) in [(None, 11), (Some(group), 63), (Some(report), 63)] {
            let properties = Properties { length: 40, compatible: true };
            let special =
                ExtraAttributes { report: ReportOptions::COD_WITH_DATA, properties, group, due_ms: 0 };
            let record = special.encode();
            assert_eq!((ExtraAttributes::decode(b"qs", &record).unwrap(), record.len()), (special, length));
            assert_eq!(ExtraAttributes::decode(b"qs", &[&record[..], b"later"].concat()).unwrap(), special);
            for length in 0..record.len() {
                let decoded = ExtraAttributes::decode(b"qs", &record[..length]);
                assert!(matches!(decoded, Err(RecordError::Damaged { .. })), "{length}");
            }
            for at in [9, 10] {
                let mut other = record.to_vec();
                other[at] = 2;
                assert!(ExtraAttributes::decode(b"qs", &other).is_err(), "{at}");
            }
        }
        assert!(matches!(ExtraAttributes::decode(b"qs", &[2]), Err(RecordError::Version { .. })));
    }

    #[test]
    fn plain_messages_have_no_extra_attributes() {
        let plain = Mqmd { version: 2, report: ReportOptions::COA, ..Mqmd::default() };
        assert_eq!(ExtraAttributes::from_message(&plain, Properties::default(), 0), None);
        let grouped = Mqmd { msg_flags: MessageFlags::LAST_MSG_IN_GROUP, ..plain.clone() };
        let flags = ExtraAttributes::from_message(&grouped, Properties::default(), 0).unwrap().flags();
        assert!(flags.contains(Flags::GROUPED) && !flags.contains(Flags::COD));
        let reported = Mqmd { report: ReportOptions::COD_WITH_DATA, ..plain };
        assert!(
            ExtraAttributes::from_message(&reported, Properties::default(), 0)
                .unwrap()
                .flags()
                .contains(Flags::COD)
        );
    }
}
