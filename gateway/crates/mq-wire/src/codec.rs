//! Reading and writing of fields: byte order, character set, bounds, and errors that name structure, field
//! and offset.

use std::fmt;

use bytes::{BufMut, BytesMut};

/// Byte order of the integers of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ByteOrder {
    /// Big-endian; wire value 1.
    Big,
    /// Little-endian; wire value 2.
    Little,
}

/// A coded character set id. Unknown values are preserved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Ccsid(pub i32);

impl Ccsid {
    /// MQCCSI_Q_MGR (0): the queue manager's character set.
    pub const Q_MGR: Self = Self(0);
    /// ISO 8859-1.
    pub const LATIN_1: Self = Self(819);
    /// UTF-8.
    pub const UTF_8: Self = Self(1208);

    /// Returns `true` if this is a supported EBCDIC code page.
    pub const fn is_ebcdic(self) -> bool {
        crate::ccsid::is_ebcdic(self.0)
    }
}

/// A numeric encoding (MQENC_*): how integers, decimals and floats of message data are laid out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Encoding(pub i32);

impl Encoding {
    /// 273: big-endian integers and decimals, IEEE floats.
    pub const BIG: Self = Self(0x111);
    /// 546: little-endian integers and decimals, IEEE floats. MQENC_NATIVE of this product on every host.
    pub const LITTLE: Self = Self(0x222);
    /// The encoding in which this product writes its own structures.
    pub const NATIVE: Self = Self::LITTLE;

    /// Returns the byte order of integers (MQENC_INTEGER_MASK 0x0F: 1 normal, 2 reversed).
    pub const fn byte_order(self) -> ByteOrder {
        if self.0 & 0x0F == 2 { ByteOrder::Little } else { ByteOrder::Big }
    }
}

/// The byte order and character set of a structure's fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Coding {
    /// The byte order of integer fields.
    pub order: ByteOrder,
    /// Character set of character fields.
    pub ccsid: Ccsid,
}

impl Coding {
    /// Little-endian and ISO 8859-1, which the embedded queue manager uses on the wire and in storage.
    pub const NATIVE: Self = Self { order: ByteOrder::Little, ccsid: Ccsid::LATIN_1 };

    /// Returns the coding that an MQMD or another header declares for the data that follows it.
    pub const fn new(encoding: Encoding, ccsid: Ccsid) -> Self {
        Self { order: encoding.byte_order(), ccsid }
    }

    /// Returns the coding of the header at the start of `bytes`.
    ///
    /// If the header's identifier or version contradicts the declared coding, the detected coding is used for
    /// all of its fields. This also covers unsupported EBCDIC pages. They are read as CCSID 500, which has
    /// the name characters at the same code points.
    pub fn detect(encoding: Encoding, ccsid: Ccsid, bytes: &[u8]) -> Self {
        let ccsid = match bytes.first() {
            Some(b'A'..=b'Z') if ccsid.is_ebcdic() => Ccsid::LATIN_1,
            Some(0xC1..=0xE9) if !ccsid.is_ebcdic() => Ccsid(500),
            _ => ccsid,
        };
        let order = match bytes.get(4..8) {
            Some([0, 0, 0, 1..=255]) => ByteOrder::Big,
            Some([1..=255, 0, 0, 0]) => ByteOrder::Little,
            _ => encoding.byte_order(),
        };
        Self { order, ccsid }
    }
}

/// The name and position of a field in a structure. See each structure's `FIELDS`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FieldInfo {
    /// The field's name in the structure declaration.
    pub name: &'static str,
    /// Offset from the start of the structure.
    pub offset: usize,
    /// Length in bytes.
    pub length: usize,
    /// The first version of the structure that has this field.
    pub version: i32,
}

/// The error for input that cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{structure}.{field} at offset {offset}: {kind}")]
pub struct DecodeError {
    /// The name of the structure that was being decoded.
    pub structure: &'static str,
    /// The name of the field that was being decoded.
    pub field: &'static str,
    /// The offset from the start of the input.
    pub offset: usize,
    /// The cause of the error.
    pub kind: DecodeErrorKind,
}

/// The cause of a [`DecodeError`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeErrorKind {
    /// There are fewer bytes than the field needs.
    #[error("needs {needed} bytes, but only {left} are left")]
    Truncated {
        /// The number of bytes required.
        needed: usize,
        /// The number of bytes available.
        left: usize,
    },
    /// The structure identifier is not the expected one.
    #[error("structure identifier {found:02X?}")]
    StrucId {
        /// The identifier in the input.
        found: [u8; 4],
    },
    /// The structure version is unknown.
    #[error("unknown version {found}")]
    Version {
        /// The version in the input.
        found: i32,
    },
    /// A code is unknown, or is not allowed in this field.
    #[error("unknown value {found}")]
    Value {
        /// The code in the input.
        found: i32,
    },
    /// A length is not a multiple of the required alignment.
    #[error("length {found} is not a multiple of {of}")]
    Multiple {
        /// The length in the input.
        found: i32,
        /// The required alignment.
        of: i32,
    },
    /// Text is in an unsupported character set, or is invalid in its character set.
    #[error("invalid text for character set {}", .ccsid.0)]
    Text {
        /// The character set of the text.
        ccsid: Ccsid,
    },
    /// The input has unexpected trailing bytes.
    #[error("{left} bytes are left over")]
    Left {
        /// The number of trailing bytes.
        left: usize,
    },
    /// A length or count outside its bounds.
    #[error("value {found} is not between {min} and {max}")]
    Range {
        /// The value in the input.
        found: i64,
        /// The minimum allowed value.
        min: i64,
        /// The maximum allowed value.
        max: i64,
    },
}

/// A fixed-length field of a wire structure. Any bytes of that length are valid unless [`Field::check`]
/// rejects them.
pub trait Field: Sized {
    /// The encoded length in bytes.
    const LENGTH: usize;
    /// Validates [`Field::LENGTH`] bytes before they are read. Most fields accept any bytes, but nested
    /// structures do not. An error's offset is relative to the field.
    fn check(_bytes: &[u8], _coding: Coding) -> Result<(), DecodeError> {
        Ok(())
    }
    /// Decodes the field from [`Field::LENGTH`] bytes that have passed [`Field::check`].
    fn read(bytes: &[u8], coding: Coding) -> Self;
    /// Appends the encoded field to `out`.
    fn write(&self, out: &mut BytesMut, coding: Coding);
    /// Appends the field with its original padding. See [`Writer::as_read`].
    fn write_as_read(&self, out: &mut BytesMut, coding: Coding) {
        self.write(out, coding);
    }
}

macro_rules! integer_field {
    ($($ty:ident: $length:literal, $put:ident, $put_le:ident);+ $(;)?) => { $(
        impl Field for $ty {
            const LENGTH: usize = $length;
            fn read(bytes: &[u8], coding: Coding) -> Self {
                let mut fixed = [0; $length];
                fixed.copy_from_slice(&bytes[..$length]);
                match coding.order {
                    ByteOrder::Big => Self::from_be_bytes(fixed),
                    ByteOrder::Little => Self::from_le_bytes(fixed),
                }
            }
            fn write(&self, out: &mut BytesMut, coding: Coding) {
                match coding.order {
                    ByteOrder::Big => out.$put(*self),
                    ByteOrder::Little => out.$put_le(*self),
                }
            }
        }
    )+ };
}

integer_field! {
    u16: 2, put_u16, put_u16_le;
    u32: 4, put_u32, put_u32_le;
    i32: 4, put_i32, put_i32_le;
    i64: 8, put_i64, put_i64_le;
    u64: 8, put_u64, put_u64_le;
}

impl Field for u8 {
    const LENGTH: usize = 1;
    fn read(bytes: &[u8], _coding: Coding) -> Self {
        bytes[0]
    }
    fn write(&self, out: &mut BytesMut, _coding: Coding) {
        out.put_u8(*self);
    }
}

/// Raw bytes, unaffected by encoding and CCSID.
impl<const N: usize> Field for [u8; N] {
    const LENGTH: usize = N;
    fn read(bytes: &[u8], _coding: Coding) -> Self {
        let mut fixed = [0; N];
        fixed.copy_from_slice(&bytes[..N]);
        fixed
    }
    fn write(&self, out: &mut BytesMut, _coding: Coding) {
        out.put_slice(self);
    }
}

impl<const N: usize> Field for [u16; N] {
    const LENGTH: usize = 2 * N;
    fn read(bytes: &[u8], coding: Coding) -> Self {
        let mut fixed = [0; N];
        for (value, pair) in fixed.iter_mut().zip(bytes.as_chunks::<2>().0) {
            *value = u16::read(pair, coding);
        }
        fixed
    }
    fn write(&self, out: &mut BytesMut, coding: Coding) {
        for value in self {
            value.write(out, coding);
        }
    }
}

/// A field that must not appear in logs. It is encoded and compared like the inner value, but `Debug` redacts
/// it.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct Secret<T>(pub T);

impl<T> fmt::Debug for Secret<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

impl<T: Field> Field for Secret<T> {
    const LENGTH: usize = T::LENGTH;
    fn read(bytes: &[u8], coding: Coding) -> Self {
        Self(T::read(bytes, coding))
    }
    fn write(&self, out: &mut BytesMut, coding: Coding) {
        self.0.write(out, coding);
    }
    fn write_as_read(&self, out: &mut BytesMut, coding: Coding) {
        self.0.write_as_read(out, coding);
    }
}

impl Field for Ccsid {
    const LENGTH: usize = 4;
    fn read(bytes: &[u8], coding: Coding) -> Self {
        Self(i32::read(bytes, coding))
    }
    fn write(&self, out: &mut BytesMut, coding: Coding) {
        self.0.write(out, coding);
    }
}

impl Field for Encoding {
    const LENGTH: usize = 4;
    fn read(bytes: &[u8], coding: Coding) -> Self {
        Self(i32::read(bytes, coding))
    }
    fn write(&self, out: &mut BytesMut, coding: Coding) {
        self.0.write(out, coding);
    }
}

/// Decodes fields in sequence. Each error identifies the structure, field and offset.
#[derive(Debug, Clone)]
pub struct Reader<'a> {
    bytes: &'a [u8],
    position: usize,
    coding: Coding,
}

impl<'a> Reader<'a> {
    /// Creates a reader at the start of `bytes`.
    pub fn new(bytes: &'a [u8], coding: Coding) -> Self {
        Self { bytes, position: 0, coding }
    }

    /// Returns the current byte order and character set.
    pub fn coding(&self) -> Coding {
        self.coding
    }

    /// Changes the coding for subsequent reads.
    pub fn set_coding(&mut self, coding: Coding) {
        self.coding = coding;
    }

    /// Returns the number of bytes read so far.
    pub fn position(&self) -> usize {
        self.position
    }

    /// Returns the unread bytes.
    pub fn rest(&self) -> &'a [u8] {
        &self.bytes[self.position..]
    }

    /// Consumes and returns the next `length` bytes.
    pub fn take(
        &mut self,
        structure: &'static str,
        field: &'static str,
        length: usize,
    ) -> Result<&'a [u8], DecodeError> {
        let rest = self.rest();
        let Some(taken) = rest.get(..length) else {
            let kind = DecodeErrorKind::Truncated { needed: length, left: rest.len() };
            return Err(self.error(structure, field, kind));
        };
        self.position += length;
        Ok(taken)
    }

    /// Decodes the next field.
    pub fn field<T: Field>(
        &mut self,
        structure: &'static str,
        field: &'static str,
    ) -> Result<T, DecodeError> {
        let (coding, start) = (self.coding, self.position);
        let bytes = self.take(structure, field, T::LENGTH)?;
        T::check(bytes, coding).map_err(|error| DecodeError { offset: start + error.offset, ..error })?;
        Ok(T::read(bytes, coding))
    }

    /// Consumes the structure identifier `id`, which may be in the reader's character set or in ASCII.
    pub fn struc_id(&mut self, structure: &'static str, id: [u8; 4]) -> Result<(), DecodeError> {
        let start = self.clone();
        let found: crate::Chars<4> = self.field(structure, "StrucId")?;
        if found.as_bytes() == &id {
            return Ok(());
        }
        let raw: [u8; 4] = start.clone().field(structure, "StrucId")?;
        // IBM's client writes identifiers in ASCII even when it writes names in its queue manager's EBCDIC.
        if raw == id {
            return Ok(());
        }
        *self = start;
        Err(self.error(structure, "StrucId", DecodeErrorKind::StrucId { found: raw }))
    }

    /// Returns `true` if the next bytes are the structure identifier `id`.
    pub fn at_struc_id(&self, id: [u8; 4]) -> bool {
        self.clone().struc_id("", id).is_ok()
    }

    /// Creates an error at the current position.
    pub fn error(&self, structure: &'static str, field: &'static str, kind: DecodeErrorKind) -> DecodeError {
        DecodeError { structure, field, offset: self.position, kind }
    }
}

/// Appends fields to a buffer.
pub struct Writer<'a> {
    out: &'a mut BytesMut,
    coding: Coding,
    as_read: bool,
}

impl<'a> Writer<'a> {
    /// Creates a writer that appends to `out`.
    pub fn new(out: &'a mut BytesMut, coding: Coding) -> Self {
        Self { out, coding, as_read: false }
    }

    /// Creates a writer that keeps the original padding of character fields, including the zeros that some
    /// clients send. [`Writer::new`] pads with blanks, as queue managers do.
    pub fn as_read(out: &'a mut BytesMut, coding: Coding) -> Self {
        Self { out, coding, as_read: true }
    }

    /// Creates a writer with the same settings for another buffer. Use it for a structure that must be
    /// truncated or measured before it is written.
    pub fn with_buffer<'b>(&self, out: &'b mut BytesMut) -> Writer<'b> {
        Writer { out, coding: self.coding, as_read: self.as_read }
    }

    /// Returns the byte order and character set used for writing.
    pub fn coding(&self) -> Coding {
        self.coding
    }

    /// Appends a field.
    pub fn field<T: Field>(&mut self, value: &T) {
        if self.as_read {
            value.write_as_read(self.out, self.coding);
        } else {
            value.write(self.out, self.coding);
        }
    }

    /// Appends bytes without conversion.
    pub fn raw(&mut self, bytes: &[u8]) {
        self.out.put_slice(bytes);
    }

    /// Appends a structure identifier.
    pub fn struc_id(&mut self, id: [u8; 4]) {
        self.field(&crate::Chars::<4>::from_bytes(id));
    }
}

impl fmt::Debug for Writer<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Writer").field("length", &self.out.len()).field("coding", &self.coding).finish()
    }
}
