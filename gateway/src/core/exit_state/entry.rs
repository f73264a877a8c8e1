//! A key with its value and expiry, and its encoding.

use bytes::{Buf, BufMut};
use mqe_exits::ClaimValue;

/// The length byte that announces a length of four bytes.
const LONG_VALUE: u8 = u8::MAX;

/// The space that entries take, and the part of it that counts towards `state_bytes_max`.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Size {
    pub(super) stored: u64,
    pub(super) counted: u64,
}

impl Size {
    pub(super) fn add(&mut self, other: Self) {
        self.stored += other.stored;
        self.counted += other.counted;
    }

    pub(super) fn subtract(&mut self, other: Self) {
        self.stored -= other.stored;
        self.counted -= other.counted;
    }
}

/// Stored as the key's length (1 byte), the key, the expiry (4), the value's length (1, or 255 and 4) and the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Entry<'a> {
    pub(super) key: &'a [u8],
    pub(super) value: &'a [u8],
    /// In seconds since 1970. The maximum means never.
    pub(super) expires_s: u32,
}

impl<'a> Entry<'a> {
    pub(super) fn removal(key: &'a [u8]) -> Self {
        Self { key, value: &[], expires_s: 0 }
    }

    pub(super) fn is_live(&self, now_ms: u64) -> bool {
        self.expires_s == u32::MAX || now_ms < u64::from(self.expires_s) * 1_000
    }

    pub(super) fn encoded_length(&self) -> usize {
        let length_bytes = if self.value.len() < LONG_VALUE.into() { 1 } else { 5 };
        1 + self.key.len() + 4 + length_bytes + self.value.len()
    }

    pub(super) fn size(&self) -> Size {
        let stored = self.encoded_length();
        Size { stored: stored as u64, counted: ClaimValue::counted_bytes(stored, self.value) as u64 }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.key.len() as u8);
        out.put_slice(self.key);
        out.put_u32(self.expires_s);
        if self.value.len() < LONG_VALUE.into() {
            out.put_u8(self.value.len() as u8);
        } else {
            out.put_u8(LONG_VALUE);
            out.put_u32(self.value.len() as u32);
        }
        out.put_slice(self.value);
    }

    pub(super) fn decode(bytes: &mut &'a [u8]) -> Option<Self> {
        let key_length = usize::from(bytes.try_get_u8().ok()?);
        let key = bytes.split_off(..key_length)?;
        let expires_s = bytes.try_get_u32().ok()?;
        let value_length = match bytes.try_get_u8().ok()? {
            LONG_VALUE => bytes.try_get_u32().ok()? as usize,
            length => length.into(),
        };
        Some(Self { key, value: bytes.split_off(..value_length)?, expires_s })
    }
}

/// Decodes consecutive entries.
pub(super) fn entries(mut bytes: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    std::iter::from_fn(move || Entry::decode(&mut bytes))
}
