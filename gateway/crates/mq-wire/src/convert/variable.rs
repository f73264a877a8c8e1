//! Conversion of the variable parts of MQRFH, MQRFH2, MQRMH and MQDH. MQEPH is handled in `pcf`.
//!
//! In each function, `bytes` is the whole header as delimited by StrucLength. The converted fixed part is
//! already in `out`, beginning at `start`.

use super::transcoder::{Transcoder, ensure};
use crate::{Ccsid, Reason};

const STRUC_LENGTH_OFFSET: usize = 8;

/// Converts the name/value string of an MQRFH, which is in the header's character set.
pub(super) fn convert_rfh(
    bytes: &[u8],
    transcoder: &Transcoder,
    out: &mut Vec<u8>,
    start: usize,
) -> Result<(), Reason> {
    transcoder.text(&bytes[32..], out).map_err(|_| Reason::RFH_STRING_ERROR)?;
    if out.len() - start != bytes.len() {
        transcoder.pad(start + (out.len() - start).next_multiple_of(4), out);
    }
    update_struc_length(transcoder, out, start)
}

/// Converts the folders of an MQRFH2. They keep their own character set, but UTF-16 folders follow the byte
/// order of the header's integers.
pub(super) fn convert_rfh2(bytes: &[u8], transcoder: &Transcoder, out: &mut Vec<u8>) -> Result<(), Reason> {
    let is_utf_16 = transcoder.read_integer(bytes, 32).is_some_and(|ccsid| Ccsid(ccsid).is_utf_16());
    let mut at = 36;
    while at < bytes.len() {
        let length = transcoder.read_count(bytes, at).ok_or(Reason::RFH_ERROR)?;
        let folder = at.checked_add(4 + length).and_then(|end| bytes.get(at + 4..end));
        let folder = folder.ok_or(Reason::RFH_ERROR)?;
        ensure(length % 4 == 0, Reason::RFH_ERROR)?;
        transcoder.convert_numbers(&bytes[at..at + 4], 4, out);
        if is_utf_16 {
            transcoder.convert_numbers(folder, 2, out);
        } else {
            out.extend_from_slice(folder);
        }
        at += 4 + length;
    }
    Ok(())
}

/// Converts the four strings of an MQRMH, which are located by length and offset fields. If any string
/// changes length, all four are repacked after the fixed part.
pub(super) fn convert_rmh(
    bytes: &[u8],
    transcoder: &Transcoder,
    out: &mut Vec<u8>,
    start: usize,
) -> Result<(), Reason> {
    const FIXED_LENGTH: usize = 108;
    /// The offset of SrcEnvLength, which starts the four pairs of length and offset.
    const PAIRS_OFFSET: usize = 64;
    let mut strings = Vec::with_capacity(4);
    for pair in 0..4 {
        let at = PAIRS_OFFSET + 8 * pair;
        let length = transcoder.read_count(bytes, at).ok_or(Reason::RMH_ERROR)?;
        let offset = transcoder.read_count(bytes, at + 4).ok_or(Reason::RMH_ERROR)?;
        if length == 0 {
            continue;
        }
        let end = offset.checked_add(length).filter(|_| offset >= FIXED_LENGTH).ok_or(Reason::RMH_ERROR)?;
        let mut text = Vec::new();
        transcoder.text(bytes.get(offset..end).ok_or(Reason::RMH_ERROR)?, &mut text)?;
        strings.push((at, offset, length, text));
    }
    if strings.iter().all(|(_, _, length, text)| text.len() == *length) {
        out.extend_from_slice(&bytes[FIXED_LENGTH..]);
        for (_, offset, length, text) in strings {
            out[start + offset..start + offset + length].copy_from_slice(&text);
        }
        return Ok(());
    }
    for (at, _, _, text) in strings {
        let offset = out.len() - start;
        transcoder.overwrite_integer(length_to_i32(text.len()), out, start + at);
        transcoder.overwrite_integer(length_to_i32(offset), out, start + at + 4);
        out.extend_from_slice(&text);
    }
    transcoder.pad(start + (out.len() - start).next_multiple_of(4), out);
    update_struc_length(transcoder, out, start)
}

/// Converts the object records (two names each) and put message records (laid out according to
/// PutMsgRecFields) of an MQDH.
pub(super) fn convert_dh(
    bytes: &[u8],
    transcoder: &Transcoder,
    out: &mut Vec<u8>,
    start: usize,
) -> Result<(), Reason> {
    const FIXED_LENGTH: usize = 48;
    const FEEDBACK: i32 = 0x8;
    out.extend_from_slice(&bytes[FIXED_LENGTH..]);
    let value = |offset| transcoder.read_count(bytes, offset).ok_or(Reason::DH_ERROR);
    let (fields, count) = (transcoder.read_integer(bytes, 32).ok_or(Reason::DH_ERROR)?, value(36)?);
    let range = |offset: usize, record: usize| {
        let end = count.checked_mul(record).and_then(|length| offset.checked_add(length));
        end.filter(|end| offset >= FIXED_LENGTH && *end <= bytes.len()).ok_or(Reason::DH_ERROR)
    };
    let objects = value(40)?;
    if objects != 0 {
        let end = range(objects, 96)?;
        let mut names = Vec::with_capacity(end - objects);
        for name in bytes[objects..end].chunks(48) {
            transcoder.convert_fixed_text(name, &mut names)?;
        }
        out[start + objects..start + end].copy_from_slice(&names);
    }
    // MQPMRF_*: MsgId, CorrelId, GroupId, Feedback, AccountingToken, in this order.
    let (mut record, mut feedback) = (0, None);
    for (bit, length) in [(1, 24), (2, 24), (4, 24), (FEEDBACK, 4), (0x10, 32)] {
        if fields & bit != 0 {
            feedback = if bit == FEEDBACK { Some(record) } else { feedback };
            record += length;
        }
    }
    let records = value(44)?;
    if records != 0 && record != 0 {
        let end = range(records, record)?;
        for at in (records..end).step_by(record) {
            let Some(feedback_offset) = feedback.map(|feedback| at + feedback) else { break };
            let value = transcoder.read_integer(bytes, feedback_offset).ok_or(Reason::DH_ERROR)?;
            transcoder.overwrite_integer(value, out, start + feedback_offset);
        }
    }
    Ok(())
}

/// Sets StrucLength to the length of the converted structure.
pub(super) fn update_struc_length(
    transcoder: &Transcoder,
    out: &mut [u8],
    start: usize,
) -> Result<(), Reason> {
    let length = out.len() - start;
    transcoder.overwrite_integer(length_to_i32(length), out, start + STRUC_LENGTH_OFFSET);
    Ok(())
}

/// Converts a length to `i32`, saturating. Lengths from a message always fit, and conversion grows them by at
/// most a factor of four.
pub(super) fn length_to_i32(length: usize) -> i32 {
    i32::try_from(length).unwrap_or(i32::MAX)
}
