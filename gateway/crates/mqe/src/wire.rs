//! Bounds-checked reading of big-endian data, and decoding errors. Used for fields, frames and records.

/// An error from decoding bytes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} at offset {offset}: {kind}")]
pub struct DecodeError {
    /// The structure and field that were being decoded.
    pub what: &'static str,
    /// The offset from the start of the input.
    pub offset: usize,
    /// The kind of error.
    pub kind: DecodeErrorKind,
}

/// The kind of a decoding error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeErrorKind {
    /// The input ends too early.
    #[error("needs {needed} bytes, but only {left} are left")]
    Truncated {
        /// The number of bytes needed.
        needed: usize,
        /// The number of bytes remaining.
        left: usize,
    },
    /// The input has extra bytes after the end of the value.
    #[error("{left} bytes too many")]
    Trailing {
        /// The number of extra bytes.
        left: usize,
    },
    /// A number exceeds its limit.
    #[error("{found} is more than {max}")]
    TooLarge {
        /// The number that was read.
        found: u64,
        /// The limit.
        max: u64,
    },
    /// A type or kind code is unknown.
    #[error("unknown code {found:#04x}")]
    Code {
        /// The code that was read.
        found: u8,
    },
    /// A name is invalid.
    #[error("not a valid name")]
    Name,
    /// Field names are out of order or duplicated.
    #[error("names are not in strictly ascending order")]
    Order,
    /// Text is not valid in its character set.
    #[error("not valid text")]
    Text,
    /// A required field is missing, or has the wrong type.
    #[error("missing, or of another type")]
    Missing,
    /// A checksum does not match.
    #[error("checksum mismatch")]
    Checksum,
}

/// A read position in a byte slice.
#[derive(Debug, Clone)]
pub(crate) struct Cursor<'a> {
    bytes: &'a [u8],
    position: usize,
}

impl<'a> Cursor<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, position: 0 }
    }

    pub(crate) fn position(&self) -> usize {
        self.position
    }

    pub(crate) fn remaining(&self) -> usize {
        self.bytes.len() - self.position
    }

    pub(crate) fn error(&self, context: &'static str, kind: DecodeErrorKind) -> DecodeError {
        DecodeError { what: context, offset: self.position, kind }
    }

    pub(crate) fn take(&mut self, context: &'static str, length: usize) -> Result<&'a [u8], DecodeError> {
        let rest = &self.bytes[self.position..];
        let Some(taken) = rest.get(..length) else {
            return Err(self.error(context, DecodeErrorKind::Truncated { needed: length, left: rest.len() }));
        };
        self.position += length;
        Ok(taken)
    }

    pub(crate) fn array<const N: usize>(&mut self, context: &'static str) -> Result<[u8; N], DecodeError> {
        let mut fixed = [0; N];
        fixed.copy_from_slice(self.take(context, N)?);
        Ok(fixed)
    }

    pub(crate) fn u8(&mut self, context: &'static str) -> Result<u8, DecodeError> {
        self.array(context).map(u8::from_be_bytes)
    }

    pub(crate) fn u16(&mut self, context: &'static str) -> Result<u16, DecodeError> {
        self.array(context).map(u16::from_be_bytes)
    }

    pub(crate) fn u32(&mut self, context: &'static str) -> Result<u32, DecodeError> {
        self.array(context).map(u32::from_be_bytes)
    }

    pub(crate) fn u64(&mut self, context: &'static str) -> Result<u64, DecodeError> {
        self.array(context).map(u64::from_be_bytes)
    }

    /// Reads at most `max` bytes with a u32 length prefix.
    pub(crate) fn length_prefixed(
        &mut self,
        context: &'static str,
        max: usize,
    ) -> Result<&'a [u8], DecodeError> {
        let at = self.clone();
        let length = self.u32(context)?;
        let length = length as usize;
        if length > max {
            return Err(
                at.error(context, DecodeErrorKind::TooLarge { found: length as u64, max: max as u64 })
            );
        }
        self.take(context, length)
    }

    /// Reads ASCII text with a u8 length prefix.
    pub(crate) fn short_text(&mut self, context: &'static str) -> Result<&'a str, DecodeError> {
        let length = self.u8(context)?;
        let at = self.clone();
        let bytes = self.take(context, usize::from(length))?;
        let text = std::str::from_utf8(bytes).ok().filter(|text| text.is_ascii());
        text.ok_or_else(|| at.error(context, DecodeErrorKind::Text))
    }

    /// Reads a gateway name with a u8 length prefix.
    pub(crate) fn gateway_name(&mut self, context: &'static str) -> Result<mq_wire::QMgrName, DecodeError> {
        mq_wire::QMgrName::new(self.short_text(context)?)
            .map_err(|_| self.error(context, DecodeErrorKind::Name))
    }

    /// Fails if any input remains.
    pub(crate) fn finish(&self, context: &'static str) -> Result<(), DecodeError> {
        match self.remaining() {
            0 => Ok(()),
            left => Err(self.error(context, DecodeErrorKind::Trailing { left })),
        }
    }
}
