//! Conversion of PCF commands, responses and events, which consist of a header and parameters in possibly
//! nested groups (see "Structures for commands and responses" in the IBM MQ reference).
//!
//! Strings may change length. A string with a non-zero CodedCharSetId is converted from that character set,
//! and the field is set to the target's. Zero selects the message's character set and is left unchanged.

use super::transcoder::{Transcoder, ensure};
use super::variable::{length_to_i32, update_struc_length};
use crate::{Ccsid, Reason};

/// Length of MQCFH.
const CFH_LENGTH: usize = 36;
/// The offset of ParameterCount in MQCFH.
const PARAMETER_COUNT_OFFSET: usize = 32;

/// Converts a complete PCF message.
pub(super) fn convert_pcf(
    bytes: &[u8],
    strings: &PcfTranscoders<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Reason> {
    let base = strings.base;
    let header = bytes.get(..CFH_LENGTH).ok_or(Reason::PCF_ERROR)?;
    ensure(base.read_integer(bytes, 4) == Some(length_to_i32(CFH_LENGTH)), Reason::PCF_ERROR)?;
    base.convert_numbers(header, 4, out);
    let count = base.read_count(bytes, PARAMETER_COUNT_OFFSET).ok_or(Reason::PCF_ERROR)?;
    convert_parameters(&bytes[CFH_LENGTH..], count, strings, out)
}

/// Converts the parameters after the fixed part of an MQEPH, which ends with an MQCFH. `bytes` is the whole
/// MQEPH, and `out` already holds the converted fixed part at `start`.
pub(super) fn convert_eph(
    bytes: &[u8],
    base: &Transcoder,
    out: &mut Vec<u8>,
    start: usize,
) -> Result<(), Reason> {
    /// Offset of the MQCFH.
    const CFH_OFFSET: usize = 32;
    /// MQEPH_CCSID_EMBEDDED: each string specifies its own character set.
    const CCSID_EMBEDDED: i32 = 1;
    let is_embedded = base.read_integer(bytes, 28).is_some_and(|flags| flags & CCSID_EMBEDDED != 0);
    let strings = PcfTranscoders { base, default: (!is_embedded).then_some(base) };
    ensure(base.read_integer(bytes, CFH_OFFSET + 4) == Some(length_to_i32(CFH_LENGTH)), Reason::PCF_ERROR)?;
    let count = base.read_count(bytes, CFH_OFFSET + PARAMETER_COUNT_OFFSET).ok_or(Reason::PCF_ERROR)?;
    convert_parameters(&bytes[CFH_OFFSET + CFH_LENGTH..], count, &strings, out)?;
    update_struc_length(base, out, start)
}

/// The transcoders for one PCF message.
#[derive(Debug)]
pub(super) struct PcfTranscoders<'a> {
    /// The transcoder for everything except strings.
    pub(super) base: &'a Transcoder,
    /// The transcoder for strings that specify no character set, or `None` if every string must specify one.
    pub(super) default: Option<&'a Transcoder>,
}

/// Converts `count` parameters, which must fill `bytes` exactly. Each group adds its members to the count.
fn convert_parameters(
    bytes: &[u8],
    count: usize,
    strings: &PcfTranscoders<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Reason> {
    let base = strings.base;
    let (mut rest, mut remaining, mut cached) = (bytes, count, None);
    while remaining > 0 {
        let length = base.read_count(rest, 4).ok_or(Reason::PCF_ERROR)?;
        let (parameter, tail) = rest.split_at_checked(length).ok_or(Reason::PCF_ERROR)?;
        let kind = ParameterLayout::from_type(base.read_integer(rest, 0).unwrap_or_default())
            .ok_or(Reason::PCF_ERROR)?;
        ensure(length >= kind.fixed, Reason::PCF_ERROR)?;
        let start = out.len();
        base.convert_numbers(&parameter[..kind.integers], 4, out);
        match kind.payload {
            Payload::Empty => ensure(length == kind.fixed, Reason::PCF_ERROR)?,
            Payload::Group => {
                ensure(length == kind.fixed, Reason::PCF_ERROR)?;
                let members = base.read_count(parameter, 12).ok_or(Reason::PCF_ERROR)?;
                remaining = remaining.checked_add(members).ok_or(Reason::PCF_ERROR)?;
            }
            Payload::Number(width) => {
                ensure(length == kind.fixed, Reason::PCF_ERROR)?;
                base.convert_numbers(&parameter[kind.integers..], width, out);
            }
            Payload::List(width) => {
                let members = base.read_count(parameter, 12).and_then(|count| count.checked_mul(width));
                ensure(members == Some(length - kind.fixed), Reason::PCF_ERROR)?;
                base.convert_numbers(&parameter[kind.fixed..], width, out);
            }
            Payload::Bytes => {
                checked_length(base.read_count(parameter, kind.fixed - 4), length - kind.fixed)?;
                out.extend_from_slice(&parameter[kind.fixed..]);
            }
            Payload::String | Payload::PcfTranscoders => {
                convert_strings(parameter, &kind, strings, &mut cached, out, start)?;
            }
        }
        (rest, remaining) = (tail, remaining - 1);
    }
    ensure(rest.is_empty(), Reason::PCF_ERROR)
}

/// Converts the strings of a parameter whose integer fields are already in `out`. The last of those fields
/// are CodedCharSetId, the count (in a list) and the string length. `cached` holds the transcoder of the last
/// parameter that specified its own character set.
fn convert_strings(
    parameter: &[u8],
    kind: &ParameterLayout,
    strings: &PcfTranscoders<'_>,
    cached: &mut Option<Transcoder>,
    out: &mut Vec<u8>,
    start: usize,
) -> Result<(), Reason> {
    let base = strings.base;
    let is_list = matches!(kind.payload, Payload::PcfTranscoders);
    let ccsid_at = kind.fixed - if is_list { 12 } else { 8 };
    let length_at = kind.fixed - 4;
    let count = if is_list { base.read_count(parameter, kind.fixed - 8) } else { Some(1) };
    let count = count.ok_or(Reason::PCF_ERROR)?;
    let length = base.read_count(parameter, length_at).ok_or(Reason::PCF_ERROR)?;
    let text_length = checked_length(count.checked_mul(length), parameter.len() - kind.fixed)?;
    let text = &parameter[kind.fixed..kind.fixed + text_length];

    let ccsid = Ccsid(base.read_integer(parameter, ccsid_at).unwrap_or_default());
    let transcoder = match (ccsid, strings.default) {
        (Ccsid::Q_MGR, Some(default)) => default,
        (Ccsid::Q_MGR, None) if text.is_empty() => base,
        (Ccsid::Q_MGR, None) => return Err(Reason::SOURCE_CCSID_ERROR),
        (ccsid, _) => {
            base.overwrite_integer(base.to.ccsid.0, out, start + ccsid_at);
            match cached.take_if(|cached| cached.from.ccsid == ccsid) {
                Some(known) => cached.insert(known),
                None => cached.insert(base.with_source(ccsid)?),
            }
        }
    };
    if transcoder.is_text_unchanged() {
        out.extend_from_slice(&parameter[kind.fixed..]);
        return Ok(());
    }
    let mut converted = Vec::new();
    let mut ends = Vec::new();
    for text in text.chunks(length.max(1)) {
        transcoder.text(text, &mut converted)?;
        ends.push(converted.len());
    }
    let starts = std::iter::once(0).chain(ends.iter().copied());
    let longest = starts.zip(&ends).map(|(from, to)| to - from).max().unwrap_or_default();
    let mut from = 0;
    for to in ends {
        let end = out.len() + longest;
        out.extend_from_slice(&converted[from..to]);
        transcoder.pad(end, out);
        from = to;
    }
    out.resize(start + (out.len() - start).next_multiple_of(4), 0);
    base.overwrite_integer(length_to_i32(longest), out, start + length_at);
    base.overwrite_integer(length_to_i32(out.len() - start), out, start + 4);
    Ok(())
}

/// Returns `length` if it is present and at most `bytes`.
fn checked_length(length: Option<usize>, bytes: usize) -> Result<usize, Reason> {
    length.filter(|length| *length <= bytes).ok_or(Reason::PCF_ERROR)
}

/// The layout of a parameter type (MQCFT_*).
struct ParameterLayout {
    /// The length of the fixed part.
    fixed: usize,
    /// The number of leading bytes that are 32-bit integers.
    integers: usize,
    payload: Payload,
}

/// The data that follows a parameter's leading integers.
#[derive(Clone, Copy)]
enum Payload {
    Empty,
    /// One number with this width in bytes.
    Number(usize),
    /// A list of numbers with this width in bytes. The count is at offset 12.
    List(usize),
    /// A byte string, preceded by its length.
    Bytes,
    /// A string, preceded by its character set and length.
    String,
    /// Strings of equal length, preceded by their character set, count and length.
    PcfTranscoders,
    /// A group of parameters. The count is at offset 12.
    Group,
}

impl ParameterLayout {
    fn from_type(value: i32) -> Option<Self> {
        let (fixed, integers, payload) = match value {
            // MQCFIN, MQCFST, MQCFIL, MQCFSL.
            3 => (16, 16, Payload::Empty),
            4 => (20, 20, Payload::String),
            5 => (16, 16, Payload::List(4)),
            6 => (24, 24, Payload::PcfTranscoders),
            // MQCFBS; MQCFIF, MQCFSF, MQCFBF, the filters.
            9 => (16, 16, Payload::Bytes),
            13 => (20, 20, Payload::Empty),
            14 => (24, 24, Payload::String),
            15 => (20, 20, Payload::Bytes),
            // MQCFGR; MQCFIN64 and MQCFIL64.
            20 => (16, 16, Payload::Group),
            23 => (24, 16, Payload::Number(8)),
            25 => (16, 16, Payload::List(8)),
            _ => return None,
        };
        Some(Self { fixed, integers, payload })
    }
}
