//! Joins segments before the exits: the segment that completes a message is replaced with the whole message.

mod sweep;
mod text;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use bytes::Bytes;
use mq_wire::{
    DataDescription, FormatName, GroupId, MessageFlags, Mqmd, Mqxqh, MsgType, PropertyHeaders, QMgrName,
};
use mqe::DeviceMessage;
use mqe::outbox::OutboxEntry;
use mqe_exits::ExitMessage;
use sha2::{Digest, Sha256};
use store::BodyRef;
use tokio::sync::oneshot;
use twox_hash::XxHash64;

pub(crate) use self::sweep::sweep_segments;
use self::text::{JoinedText, TextCoding};
use super::listener::{Interruption, SourceMessage};
use super::{address, headers};
use crate::clock;
use crate::core::{
    CoreHandle, Coverage, Delivery, EarlierUse, Segment, SegmentFault, SegmentUse, SegmentedId, Separation,
    Span, split_xqh,
};
use crate::net::{IncomingBudget, MemoryReservation};

const SEGMENT_FLAGS: MessageFlags = MessageFlags::SEGMENT.union(MessageFlags::LAST_SEGMENT);
/// The length of the joined messages beyond which a batch ends, unless it has only one.
const BATCH_BYTES_MAX: u64 = 16 << 20;
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// The segmented messages of one batch. Keep it until the batch is transferred.
#[derive(Debug, Default)]
pub(crate) struct Joiner {
    messages: BTreeMap<SegmentedId, Assembly>,
    joined_bytes: u64,
    /// The longest message that is joined.
    bytes_max: u64,
    /// The memory for the first joined message. Any others are short.
    reservation: Option<MemoryReservation>,
}

#[derive(Debug, Default)]
struct Assembly {
    coverage: Coverage,
    /// After an earlier message with the same id, only their order tells the segments of the two apart.
    earlier_use: Option<EarlierUse>,
    /// The segments in this batch, by offset. The others are stored.
    fetched: BTreeMap<u32, DeviceMessage>,
}

enum JoinError {
    Fault(SegmentFault),
    Interrupted(Interruption),
}

impl Joiner {
    /// Routes a segment to the store, or replaces it with its whole message.
    pub(super) async fn join(
        &mut self,
        core: &CoreHandle,
        origin: QMgrName,
        fetched: &mut SourceMessage,
        budget: Option<&IncomingBudget>,
    ) -> Result<(), Interruption> {
        let mut message = address::to_parkable(&fetched.message, origin);
        message.expiry_ms = Some(fetched.expiry_ms).filter(|at| *at > 0);
        let span = span_of(&message);
        let own_id = id_of(&message);
        let own = self.load(core, own_id).await?;
        let is_ahead = own.coverage.fault().is_none() && own.coverage.is_ahead(span);
        let separation = match (own.earlier_use, fetched.message.trail()) {
            (_, Some(letter)) if letter.is_stray_segment => Some(Separation::Stray),
            (Some(earlier), Some(_)) if earlier.has_joined() => Some(Separation::Retried),
            (Some(EarlierUse::Joined), None) if is_ahead => Some(Separation::Stray),
            (Some(_), None) if is_ahead => Some(Separation::Late),
            _ => None,
        };
        let id = separation.map_or(own_id, |separation| own_id.separated(separation));
        self.load(core, id).await?;

        let assembly = self.messages.entry(id).or_default();
        let mut used = Box::new(SegmentUse {
            id,
            msg_id: message.descriptor.msg_id,
            seen: assembly.coverage.revision(),
            is_joined: false,
            refused_letter_at: None,
        });
        match separation {
            _ if span.end() > self.bytes_max => assembly.coverage.fail(SegmentFault::TooLong),
            Some(Separation::Stray) => assembly.coverage.fail(SegmentFault::Ambiguous),
            Some(Separation::Late) => assembly.coverage.fail(SegmentFault::Late),
            // Their message may have been the first with its id, and so in any order.
            Some(Separation::Retried) => assembly.earlier_use = None,
            None => {}
        }
        assembly.coverage.add(span);
        assembly.fetched.insert(span.offset, message.clone());

        if let Some(length) = assembly.coverage.whole_length() {
            if self.joined_bytes > 0 && self.joined_bytes + length > BATCH_BYTES_MAX {
                return Err(Interruption::BatchFull);
            }
            if let (Some(budget), None) = (budget, &self.reservation) {
                self.reservation = Some(budget.reserve_for_joining(length as usize).await);
            }
            match assembly.join_into(core, id, length as usize, fetched).await {
                Ok(()) => {
                    *assembly = Assembly { earlier_use: Some(EarlierUse::Joined), ..Assembly::default() };
                    self.joined_bytes += length;
                    used.is_joined = true;
                }
                Err(JoinError::Fault(fault)) => assembly.coverage.fail(fault),
                Err(JoinError::Interrupted(interruption)) => return Err(interruption),
            }
        }
        if !used.is_joined {
            let source = fetched.message.origin().configured_source().to_owned();
            let fault = assembly.coverage.fault();
            fetched.routed = Some(Delivery::Segment(Box::new(Segment { id, span, source, message, fault })));
        }
        fetched.segments = Some(used);
        Ok(())
    }

    async fn load(&mut self, core: &CoreHandle, id: SegmentedId) -> Result<&Assembly, Interruption> {
        Ok(match self.messages.entry(id) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let stored = core.query(move |core| core.stored_segments(id)).await?.ok_or_else(in_use)?;
                self.bytes_max = stored.bytes_max;
                entry.insert(Assembly {
                    coverage: stored.coverage,
                    earlier_use: stored.earlier_use,
                    fetched: BTreeMap::new(),
                })
            }
        })
    }
}

impl Assembly {
    /// Replaces `last` with the whole message, which has the descriptor of its first segment and the earliest expiry.
    async fn join_into(
        &mut self,
        core: &CoreHandle,
        id: SegmentedId,
        length: usize,
        last: &mut SourceMessage,
    ) -> Result<(), JoinError> {
        let mut stored = BTreeMap::new();
        if self.coverage.offsets().any(|offset| !self.fetched.contains_key(&offset)) {
            stored = stored_bodies(core, id).await.map_err(JoinError::Interrupted)?;
        }

        let end = self.coverage.offsets().last().unwrap_or(0);
        let segment = take_segment(end, &mut self.fetched, &mut stored).await?;
        let is_last_member = segment.descriptor.msg_flags.contains(MessageFlags::LAST_MSG_IN_GROUP);
        self.fetched.insert(end, segment);

        let first = take_segment(0, &mut self.fetched, &mut stored).await?;
        let header = Mqxqh {
            remote_q_name: first.via_queue,
            remote_q_mgr_name: first.via_qmgr,
            msg_desc: whole_descriptor(&first, is_last_member),
            ..Mqxqh::default()
        };
        let (mut descriptor, headers) =
            headers::rewrap(last.message.origin(), last.message.descriptor(), header, &[]).into_parts();
        let mut bytes = Vec::with_capacity(
            headers.len() + length + mqe::message::ENVELOPE_BYTES_MAX.min(first.payload.len()),
        );
        bytes.extend_from_slice(&headers);
        bytes.extend_from_slice(&first.payload);
        let mut text = JoinedText::new(data_of(&first).0);
        let mut expiry_ms = first.expiry_ms;
        for offset in self.coverage.offsets().skip(1) {
            let segment = take_segment(offset, &mut self.fetched, &mut stored).await?;
            if self.earlier_use.is_some_and(EarlierUse::has_joined)
                && put_time_of(&segment) < put_time_of(&first)
            {
                return Err(JoinError::Fault(SegmentFault::Ambiguous));
            }
            let (coding, data) = data_of(&segment);
            text.append(coding, &data, &mut bytes).map_err(JoinError::Fault)?;
            expiry_ms = expiry_ms.into_iter().chain(segment.expiry_ms).min();
        }
        text.flush(&mut bytes).map_err(JoinError::Fault)?;

        descriptor.expiry = expiry_ms.map_or(-1, clock::remaining_expiry);
        descriptor.correl_id = first.descriptor.msg_id.into();
        // The outer descriptor of a retried letter has the flags of its segment.
        descriptor.msg_flags = MessageFlags::default();
        last.message =
            ExitMessage::new(last.message.origin().clone(), descriptor, bytes).in_place_of(&last.message);
        last.expiry_ms = expiry_ms.unwrap_or(0);
        last.file = None;
        last.shared_body = None;
        Ok(())
    }
}

/// Returns whether a message is a segment to be joined. The report on a segment has that segment's fields, but not its data.
pub(super) fn is_segment(message: &ExitMessage) -> bool {
    // The test for an MQMDE, in ASCII or EBCDIC, spares ordinary messages the decoding.
    let has_extension = matches!(message.payload(), Ok([b'M', b'D', b'E', ..] | [0xD4, 0xC4, 0xC5, ..]));
    has_extension
        && split_xqh(message.clone()).is_some_and(|(Mqxqh { msg_desc, .. }, _)| {
            msg_desc.msg_flags.intersects(SEGMENT_FLAGS) && msg_desc.msg_type != MsgType::REPORT
        })
}

/// Returns the id of a segment's message. It is stored, so it must not change. An application chooses its GroupId, so the
/// address and the user keep different senders' segments apart.
fn id_of(segment: &DeviceMessage) -> SegmentedId {
    let md = &segment.descriptor;
    let names =
        [segment.via_queue.trimmed(), segment.via_qmgr.trimmed(), md.user_identifier.trimmed()].join(&0);
    let digest = Sha256::digest([&md.group_id.0[..], &md.msg_seq_number.to_be_bytes(), &names].concat());
    SegmentedId(u64::from_be_bytes(std::array::from_fn(|index| digest[index])))
}

fn put_time_of(segment: &DeviceMessage) -> [&[u8]; 2] {
    [segment.descriptor.put_date.trimmed(), segment.descriptor.put_time.trimmed()]
}

fn span_of(segment: &DeviceMessage) -> Span {
    let md = &segment.descriptor;
    // A queue manager may have added properties since it assigned the offsets. The OriginalLength of a retried letter includes
    // those that the gateway has removed again.
    let length_as_put = match md.original_length {
        length @ 1.. if md.format == FormatName::RF_HEADER_2 => {
            length.unsigned_abs().min(segment.payload.len() as u32)
        }
        _ => segment.payload.len() as u32,
    };
    let (_, data) = data_of(segment);
    Span {
        offset: u32::try_from(md.offset).unwrap_or(i32::MAX.unsigned_abs()),
        length: length_as_put,
        property_bytes: length_as_put.saturating_sub(data.len() as u32).try_into().unwrap_or(u16::MAX),
        is_last: md.msg_flags.contains(MessageFlags::LAST_SEGMENT),
        digest: XxHash64::oneshot(0, &data) as u32,
        id_digest: XxHash64::oneshot(0, &md.msg_id.0) as u16,
    }
}

/// Returns the coding of a segment that is text, and its data without any properties.
fn data_of(segment: &DeviceMessage) -> (Option<TextCoding>, Bytes) {
    let headers = PropertyHeaders::parse(DataDescription::from_md(&segment.descriptor), &segment.payload);
    let DataDescription { format, encoding, ccsid } = headers.data_description;
    (
        (format == FormatName::STRING).then_some((ccsid, encoding)),
        segment.payload.slice(headers.data_offset..),
    )
}

fn whole_descriptor(first: &DeviceMessage, is_last_member: bool) -> Mqmd {
    let mut md = first.descriptor.clone();
    if is_last_member {
        md.msg_flags = md.msg_flags.union(MessageFlags::LAST_MSG_IN_GROUP);
    }
    // A dead letter that was split again would have its header only in the first segment.
    md.msg_flags.remove(SEGMENT_FLAGS | MessageFlags::SEGMENTATION_ALLOWED);
    if !md.msg_flags.is_partial() {
        md.group_id = GroupId::default();
    }
    md.original_length = -1;
    md.expiry = first.expiry_ms.map_or(-1, clock::remaining_expiry);
    md
}

async fn stored_bodies(core: &CoreHandle, id: SegmentedId) -> Result<BTreeMap<u32, BodyRef>, Interruption> {
    let (responder, bodies) = oneshot::channel();
    let (offsets, _) = core.update(move |core, turn| core.read_segments(id, responder, turn)).await?;
    let bodies = bodies.await.map_err(|_| Interruption::Recovery)?.unwrap_or_default();
    Ok(offsets.into_iter().zip(bodies.into_iter().map(|locked| locked.body)).collect())
}

async fn take_segment(
    offset: u32,
    fetched: &mut BTreeMap<u32, DeviceMessage>,
    stored: &mut BTreeMap<u32, BodyRef>,
) -> Result<DeviceMessage, JoinError> {
    if let Some(segment) = fetched.remove(&offset) {
        return Ok(segment);
    }
    let body = stored.remove(&offset).ok_or_else(|| JoinError::Interrupted(in_use()))?;
    read_segment(body).await.map_err(|error| {
        tracing::warn!(%error, "cannot read a stored segment");
        JoinError::Fault(SegmentFault::Unreadable)
    })
}

async fn read_segment(body: BodyRef) -> anyhow::Result<DeviceMessage> {
    let record = crate::core::read(body).await?;
    Ok(OutboxEntry::from_record(&record.envelope, record.body)?.message.with_file(record.file))
}

fn in_use() -> Interruption {
    let detail =
        "a segment is waiting, because another transaction has other segments of its message".to_owned();
    Interruption::Retry { detail, after: RETRY_AFTER }
}
