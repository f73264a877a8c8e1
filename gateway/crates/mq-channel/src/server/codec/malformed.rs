//! Chooses the reason codes for malformed and oversized calls.

use mq_wire::{ApiHeader, Coding, DecodeError, Mqgmo, Mqmd, Mqod, Mqpmo, Mqsts, Reader, Reason, SegmentType};

use super::{AsyncPut, DecodedCall, ReplyFormat, ReplyFormatKind, failure_reply, put_structures};
use crate::event::CallDetails;
use crate::link::{Frame, Message};
use crate::negotiate::NegotiatedMqiParams;

/// Maps a decode error to a reason code, based on the structure and field. Returns `None` if no reason code
/// applies, in which case the channel fails.
pub(crate) fn reason_for_decode_error(error: &DecodeError) -> Option<Reason> {
    Some(match (error.structure, error.field) {
        ("API", _) => return None,
        (_, "SelectorCount" | "Selectors") => Reason::SELECTOR_COUNT_ERROR,
        (_, "IntAttrCount" | "IntAttrs") => Reason::INT_ATTR_COUNT_ERROR,
        (_, "CharAttrLength" | "CharAttrs") => Reason::CHAR_ATTR_LENGTH_ERROR,
        (_, "BufferLength") => Reason::BUFFER_LENGTH_ERROR,
        ("MQPUT", _) => Reason::DATA_LENGTH_ERROR,
        (_, "RecsPresent" | "ObjectRecords" | "PutMsgRecords") => Reason::RECS_PRESENT_ERROR,
        ("MQCONN" | "FCNO", _) => Reason::CNO_ERROR,
        ("MQCLOSE", _) => Reason::OPTIONS_ERROR,
        ("MQSTAT", _) => Reason::STS_ERROR,
        (structure, _) => match structure {
            Mqod::TITLE => Reason::OD_ERROR,
            Mqmd::TITLE => Reason::MD_ERROR,
            Mqpmo::TITLE => Reason::PMO_ERROR,
            Mqgmo::TITLE => Reason::GMO_ERROR,
            Mqsts::TITLE => Reason::STS_ERROR,
            // An MQOPEN without options, or an invalid SPI structure.
            _ => Reason::UNEXPECTED_ERROR,
        },
    })
}

/// Encodes the reply to a malformed MQOPEN. It echoes the request's body, because a failed MQOPEN must have
/// one.
pub(crate) fn malformed_open_reply(frame: &Frame, reason: Reason, out: Coding) -> Message {
    let body = frame.body.get(ApiHeader::LENGTH..).unwrap_or_default();
    super::encode::failure_with_body(SegmentType::MQOPEN, reason, 0, body, out)
}

/// Rejects a call of which only the beginning was kept. Returns `None` unless it is a put, because no other
/// valid call can be that long.
pub(crate) fn reject_truncated(
    frame: &Frame,
    reason: Reason,
    negotiated: &NegotiatedMqiParams,
    out: Coding,
) -> Option<DecodedCall> {
    let segment_type = frame.header.segment_type;
    let reader = &mut Reader::new(&frame.body, frame.header.coding());
    let handle = ApiHeader::decode(reader).ok()?.object_handle;
    let name = match segment_type {
        SegmentType::MQPUT => "MQPUT",
        SegmentType::MQPUT1 => "MQPUT1",
        _ => return None,
    };
    let od = match segment_type {
        SegmentType::MQPUT1 => Some(Mqod::decode(reader)),
        _ => None,
    };
    let (od, Ok(md), Ok(pmo)) = (od.transpose(), Mqmd::decode(reader), Mqpmo::decode(reader)) else {
        return Some(DecodedCall::Handled(failure_reply(segment_type, handle, reason, out)));
    };
    let (structures, options) = (put_structures(&md, &pmo, 0), pmo.options);
    let body = match od {
        Ok(Some(od)) => ReplyFormatKind::Put1(Box::new(od), structures),
        _ => ReplyFormatKind::Put(structures),
    };
    let async_put = AsyncPut::from_options(negotiated, options);
    Some(DecodedCall::Refused(
        ReplyFormat { segment_type, handle, name, body, async_put, details: CallDetails::default() },
        reason,
    ))
}
