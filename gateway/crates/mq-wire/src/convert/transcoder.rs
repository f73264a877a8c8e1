//! Converts integers and text from one encoding and character set to another. Used for every part of a
//! message.

use crate::ccsid::Charset;
use crate::{ByteOrder, Ccsid, Coding, Converter, EbcdicNewline, Encoding, Field, Reason, UnknownCcsid};

/// A numeric encoding and a character set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DataEncoding {
    pub(super) encoding: Encoding,
    pub(super) ccsid: Ccsid,
}

impl DataEncoding {
    pub(super) fn coding(self) -> Coding {
        Coding::new(self.encoding, self.ccsid)
    }
}

/// Converts integers and text from one [`DataEncoding`] to another.
#[derive(Debug)]
pub(super) struct Transcoder {
    pub(super) from: DataEncoding,
    pub(super) to: DataEncoding,
    newline: EbcdicNewline,
    /// The text converter, or `None` if text needs no conversion.
    text: Option<Converter>,
    /// A blank, encoded in the target character set.
    blank: Vec<u8>,
}

impl Transcoder {
    /// Creates a transcoder, or fails with a reason from 2111 to 2118 if an encoding or character set is
    /// unsupported. Set `has_integers` if the data contains integers.
    pub(super) fn new(
        from: DataEncoding,
        to: DataEncoding,
        newline: EbcdicNewline,
        has_integers: bool,
    ) -> Result<Self, Reason> {
        check_encodings(from.encoding, to.encoding, has_integers)?;
        let mut transcoder = Self::numbers_only(from, to, newline);
        transcoder.text = transcoder.converter(from.ccsid)?;
        if let Some(charset) = Charset::lookup(to.ccsid, to.encoding) {
            transcoder.blank.clear();
            charset.encode(" ", &mut transcoder.blank);
        }
        Ok(transcoder)
    }

    /// Creates a transcoder for data in which each string specifies its own character set.
    pub(super) fn for_embedded_ccsids(
        from: DataEncoding,
        to: DataEncoding,
        newline: EbcdicNewline,
    ) -> Result<Self, Reason> {
        check_encodings(from.encoding, to.encoding, true)?;
        Charset::lookup(to.ccsid, to.encoding).ok_or(Reason::TARGET_CCSID_ERROR)?;
        Self::new(DataEncoding { ccsid: to.ccsid, ..from }, to, newline, true)
    }

    fn numbers_only(from: DataEncoding, to: DataEncoding, newline: EbcdicNewline) -> Self {
        Self { from, to, newline, text: None, blank: vec![b' '] }
    }

    fn converter(&self, ccsid: Ccsid) -> Result<Option<Converter>, Reason> {
        if ccsid == self.to.ccsid && !ccsid.is_utf_16() {
            return Ok(None);
        }
        let from = (ccsid, self.from.encoding);
        match Converter::new(from, (self.to.ccsid, self.to.encoding), self.newline) {
            Ok(converter) => Ok(Some(converter).filter(|converter| !converter.is_identity())),
            Err(UnknownCcsid::Source(_)) => Err(Reason::SOURCE_CCSID_ERROR),
            Err(UnknownCcsid::Target(_)) => Err(Reason::TARGET_CCSID_ERROR),
        }
    }

    /// Returns a copy of this transcoder with a different source character set.
    pub(super) fn with_source(&self, ccsid: Ccsid) -> Result<Self, Reason> {
        Ok(Self {
            from: DataEncoding { ccsid, ..self.from },
            to: self.to,
            newline: self.newline,
            text: self.converter(ccsid)?,
            blank: self.blank.clone(),
        })
    }

    /// Returns `true` if text needs no conversion.
    pub(super) fn is_text_unchanged(&self) -> bool {
        self.text.is_none()
    }

    fn swaps_bytes(&self) -> bool {
        self.from.encoding.byte_order() != self.to.encoding.byte_order()
    }

    /// Reads the integer at `offset` in the source data, or returns `None` if it is out of bounds.
    pub(super) fn read_integer(&self, bytes: &[u8], offset: usize) -> Option<i32> {
        let end = offset.checked_add(4)?;
        bytes.get(offset..end).map(|bytes| i32::read(bytes, self.from.coding()))
    }

    /// Reads a non-negative length or count at `offset`.
    pub(super) fn read_count(&self, bytes: &[u8], offset: usize) -> Option<usize> {
        self.read_integer(bytes, offset).and_then(|value| usize::try_from(value).ok())
    }

    /// Overwrites the integer at `offset` in the output. That offset must already have been written.
    pub(super) fn overwrite_integer(&self, value: i32, out: &mut [u8], offset: usize) {
        if let Some(slot) = out.get_mut(offset..offset + 4) {
            slot.copy_from_slice(&self.encode_integer(value));
        }
    }

    fn encode_integer(&self, value: i32) -> [u8; 4] {
        match self.to.encoding.byte_order() {
            ByteOrder::Big => value.to_be_bytes(),
            ByteOrder::Little => value.to_le_bytes(),
        }
    }

    /// Appends numbers of `width` bytes each, in the target byte order.
    pub(super) fn convert_numbers(&self, bytes: &[u8], width: usize, out: &mut Vec<u8>) {
        if !self.swaps_bytes() {
            return out.extend_from_slice(bytes);
        }
        for number in bytes.chunks(width.max(1)) {
            out.extend(number.iter().rev());
        }
    }

    /// Appends converted text, whose length may change.
    pub(super) fn text(&self, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), Reason> {
        match &self.text {
            None => out.extend_from_slice(bytes),
            Some(converter) => {
                converter.convert(bytes, out).map_err(|_| Reason::DBCS_ERROR)?;
            }
        }
        Ok(())
    }

    /// Appends converted text at its original length, padding with blanks if it shrinks. If it grows,
    /// trailing blanks and everything from the first zero are dropped to make it fit.
    pub(super) fn convert_fixed_text(&self, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), Reason> {
        let (start, end) = (out.len(), out.len() + bytes.len());
        self.text(bytes, out)?;
        if out.len() > end {
            out.truncate(start);
            self.text(self.trim_padding(bytes), out)?;
        }
        if out.len() > end {
            return Err(Reason::CONVERTED_STRING_TOO_BIG);
        }
        self.pad(end, out);
        Ok(())
    }

    /// Pads `out` with blanks up to length `end`. A gap that is too short for a blank is filled with zeros.
    pub(super) fn pad(&self, end: usize, out: &mut Vec<u8>) {
        while out.len() + self.blank.len() <= end {
            out.extend_from_slice(&self.blank);
        }
        out.resize(end.max(out.len()), 0);
    }

    /// Returns the string up to its first zero, without trailing blanks. Assumes that a blank
    /// is one byte, because fixed-length fields are never converted from UTF-16.
    fn trim_padding<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        let blank = if self.from.ccsid.is_ebcdic() { 0x40 } else { b' ' };
        let bytes = bytes.split(|byte| *byte == 0).next().unwrap_or_default();
        let end = bytes.iter().rposition(|byte| *byte != blank).map_or(0, |last| last + 1);
        &bytes[..end]
    }
}

/// Validates both encodings (MQENC_* in the IBM MQ reference). Parts that are equal on both sides are not
/// checked, except that `has_integers` always requires a defined integer encoding.
fn check_encodings(from: Encoding, to: Encoding, has_integers: bool) -> Result<(), Reason> {
    const INTEGER: i32 = !0xFF0;
    let part = |mask: i32| (from.0 & mask, to.0 & mask);
    let (source, target) = part(INTEGER);
    if source != target || has_integers {
        let known = |integer| matches!(integer, 1 | 2) || (integer == 0 && !has_integers);
        ensure(known(source), Reason::SOURCE_INTEGER_ENC_ERROR)?;
        ensure(known(target), Reason::TARGET_INTEGER_ENC_ERROR)?;
    }
    let (source, target) = part(0xF0);
    if source != target {
        ensure(source <= 0x20, Reason::SOURCE_DECIMAL_ENC_ERROR)?;
        ensure(target <= 0x20, Reason::TARGET_DECIMAL_ENC_ERROR)?;
    }
    let (source, target) = part(0xF00);
    if source != target {
        ensure(source <= 0x400, Reason::SOURCE_FLOAT_ENC_ERROR)?;
        ensure(target <= 0x400, Reason::TARGET_FLOAT_ENC_ERROR)?;
    }
    Ok(())
}

/// Fails with `reason` unless the condition holds.
pub(super) fn ensure(condition: bool, reason: Reason) -> Result<(), Reason> {
    if condition { Ok(()) } else { Err(reason) }
}
