//! Splits a message that is too long for its queue into segments (MQMF_SEGMENTATION_ALLOWED; IBM MQ
//! reference, MsgFlags and the reasons 2030, 2031). The segments are put atomically.
//!
//! Each segment holds the largest multiple of 16 bytes that fits. All MQ headers stay intact in the first
//! segment. The first segment keeps the MsgId, and the others get new ids because each is a physical message.

use bytes::Bytes;
use mq_wire::{MessageFlags, Mqmd, MsgId, MsgType};

use crate::message::headers::{Headers, can_be_segmented};

/// Every segment but the last has a multiple of this many data bytes.
const ALIGNMENT: usize = 16;

/// Splits a message into segments of at most `max` bytes, or returns `None` if that is impossible. `md` must
/// already hold the message's position in its group and logical message. `new_id` generates a unique MsgId.
pub(crate) fn split(
    md: &Mqmd,
    data: &Bytes,
    max: usize,
    mut new_id: impl FnMut() -> MsgId,
) -> Option<Vec<(Mqmd, Bytes)>> {
    let headers = Headers::parse(md, data);
    let step = max / ALIGNMENT * ALIGNMENT;
    let first = headers.length + max.checked_sub(headers.length)? / ALIGNMENT * ALIGNMENT;
    if !can_be_segmented(headers.format) || step == 0 || first == headers.length {
        return None;
    }
    let was_segment = md.msg_flags.contains(MessageFlags::SEGMENT);
    let was_last = md.msg_flags.contains(MessageFlags::LAST_SEGMENT);
    let mut segments = Vec::with_capacity(data.len() / step + 1);
    let mut at = 0;
    while at < data.len() {
        let length = if at == 0 { first } else { step }.min(data.len() - at);
        let is_last = at + length == data.len();
        let mut part = md.clone();
        part.msg_flags.insert(MessageFlags::SEGMENT);
        part.msg_flags.set(MessageFlags::LAST_SEGMENT, is_last && (was_last || !was_segment));
        part.offset = md.offset.checked_add(i32::try_from(at).ok()?)?;
        if md.msg_type != MsgType::REPORT || !was_segment {
            part.original_length = i32::try_from(length).ok()?;
        }
        if at > 0 {
            part.msg_id = new_id();
            (part.format, part.encoding, part.ccsid) = (headers.format, headers.encoding, headers.ccsid);
        }
        segments.push((part, data.slice(at..at + length)));
        at += length;
    }
    Some(segments)
}

#[cfg(test)]
mod tests {
    use mq_wire::Chars;

    use super::*;

    /// Splits a message, and compares each segment with `(offset, length, is_last)`.
    fn check(md: Mqmd, length: usize, max: usize, expected: Option<&[(i32, usize, bool)]>) -> Vec<Mqmd> {
        let data: Bytes = (0..length).map(|byte| byte as u8).collect();
        let mut ids = 0;
        let new_id = || {
            ids += 1;
            MsgId([ids; 24])
        };
        let segments = split(&md, &data, max, new_id);
        let actual = segments.as_ref().map(|segments| {
            let summarize = |(md, data): &(Mqmd, Bytes)| {
                assert_eq!(md.original_length as usize, data.len());
                assert!(md.msg_flags.contains(MessageFlags::SEGMENT));
                (md.offset, data.len(), md.msg_flags.contains(MessageFlags::LAST_SEGMENT))
            };
            segments.iter().map(summarize).collect::<Vec<_>>()
        });
        assert_eq!(actual.as_deref(), expected);
        let segments = segments.unwrap_or_default();
        if expected.is_some() {
            assert_eq!(segments.iter().flat_map(|(_, data)| data.to_vec()).collect::<Vec<_>>(), data);
        }
        segments.into_iter().map(|(md, _)| md).collect()
    }

    #[test]
    fn segment_lengths_are_multiples_of_16() {
        let md = Mqmd { msg_id: MsgId([9; 24]), ..Mqmd::default() };
        let parts = check(
            md.clone(),
            100,
            40,
            Some(&[(0, 32, false), (32, 32, false), (64, 32, false), (96, 4, true)]),
        );
        assert_eq!(parts.iter().map(|md| md.msg_id.0[0]).collect::<Vec<_>>(), [9, 1, 2, 3]);
        check(md.clone(), 64, 32, Some(&[(0, 32, false), (32, 32, true)]));
        check(md.clone(), 17, 16, Some(&[(0, 16, false), (16, 1, true)]));
        check(md, 17, 15, None);
    }

    #[test]
    fn segment_can_be_split_again() {
        let msg_flags = MessageFlags::SEGMENT;
        let md = Mqmd { version: 2, msg_flags, offset: 1_000, ..Mqmd::default() };
        check(md.clone(), 40, 32, Some(&[(1_000, 32, false), (1_032, 8, false)]));
        let msg_flags = msg_flags | MessageFlags::LAST_SEGMENT;
        check(Mqmd { msg_flags, ..md }, 40, 32, Some(&[(1_000, 32, false), (1_032, 8, true)]));
    }

    #[test]
    fn structured_formats_are_not_split() {
        for (format, can_split) in
            [("MQSTR", true), ("", true), ("MINE", true), ("MQADMIN", false), ("MQHRF2", false)]
        {
            let md = Mqmd { format: Chars::truncated(format), ..Mqmd::default() };
            let expected: Option<&[_]> =
                if can_split { Some(&[(0, 32, false), (32, 8, true)]) } else { None };
            check(md, 40, 32, expected);
        }
    }

    #[test]
    fn headers_stay_in_first_segment() {
        let mut header = Vec::from(*b"RFH \x02\0\0\0\x24\0\0\0\x11\x01\0\0\xB8\x04\0\0MQSTR   ");
        header.extend([0; 8]);
        let data = Bytes::from([&header[..], &[7; 60]].concat());
        let md = Mqmd { format: Chars::truncated("MQHRF2"), ..Mqmd::default() };
        let segments = split(&md, &data, 60, || MsgId([1; 24])).unwrap();
        let lengths: Vec<_> = segments.iter().map(|(_, data)| data.len()).collect();
        assert_eq!(lengths, [36 + 16, 44]);
        let formats: Vec<_> = segments.iter().map(|(md, _)| md.format.text()).collect();
        assert_eq!(formats, ["MQHRF2", "MQSTR"]);
        assert_eq!(segments[1].0.ccsid.0, 1208);
        assert!(split(&md, &data, 50, || MsgId([1; 24])).is_none());
    }
}
