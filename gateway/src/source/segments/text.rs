//! Converts later segments to the code page of the first. IBM's Java client converts only those that have properties.

use mq_wire::{Ccsid, Converter, EbcdicNewline, Encoding};

use crate::core::SegmentFault;

pub(super) type TextCoding = (Ccsid, Encoding);

pub(super) struct JoinedText {
    /// `None` if the message is not text.
    target: Option<TextCoding>,
    /// The latest segments in another code page. They are converted together, because a character may span them.
    pending: Option<(TextCoding, Vec<u8>)>,
}

impl JoinedText {
    pub(super) fn new(target: Option<TextCoding>) -> Self {
        Self { target, pending: None }
    }

    pub(super) fn append(
        &mut self,
        coding: Option<TextCoding>,
        data: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), SegmentFault> {
        let foreign = coding.filter(|(ccsid, _)| self.target.is_some_and(|(target, _)| target != *ccsid));
        if foreign != self.pending.as_ref().map(|(coding, _)| *coding) {
            self.flush(out)?;
        }
        match foreign {
            Some(coding) => self.pending.get_or_insert((coding, Vec::new())).1.extend_from_slice(data),
            None => out.extend_from_slice(data),
        }
        Ok(())
    }

    /// Appends the pending text. Fails if its conversion would lose a character.
    pub(super) fn flush(&mut self, out: &mut Vec<u8>) -> Result<(), SegmentFault> {
        let (Some(target), Some((source, data))) = (self.target, self.pending.take()) else { return Ok(()) };
        let converter = Converter::new(source, target, EbcdicNewline::NlToLf);
        if data.is_empty() || converter.is_ok_and(|converter| converter.convert(&data, out) == Ok(0)) {
            Ok(())
        } else {
            Err(SegmentFault::MixedCcsids)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(target: i32, segments: &[(i32, &[u8])], expected: Option<&[u8]>) {
        let coding = |ccsid| Some((Ccsid(ccsid), Encoding::NATIVE));
        let mut text = JoinedText::new(coding(target));
        let mut out = Vec::new();
        let appended =
            segments.iter().try_for_each(|(ccsid, data)| text.append(coding(*ccsid), data, &mut out));
        assert_eq!(appended.and_then(|()| text.flush(&mut out)).ok().map(|()| &out[..]), expected);
    }

    #[test]
    fn text_is_converted_only_without_loss() {
        check(1208, &[(500, b"\xF5\xF0"), (1208, b"."), (819, b"\xE4")], Some("50.ä".as_bytes()));
        check(819, &[(1208, b"\xC3"), (1208, b"\xA4")], Some(b"\xE4"));
        check(9999, &[(9999, b"a"), (819, b"")], Some(b"a"));
        check(819, &[(1208, "€".as_bytes())], None);
        check(819, &[(1208, b"\xC3"), (819, b"a")], None);
        check(1208, &[(9999, b"a")], None);
    }
}
