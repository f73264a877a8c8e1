//! Packs rows of numbers into checksummed sled values.
//!
//! A row is stored as its difference (XOR) from the row before. Each number takes a mask byte and the bytes
//! that differ.

/// A sled value under construction.
#[derive(Debug)]
pub(crate) struct Pack<const N: usize> {
    bytes: Vec<u8>,
    previous: [u64; N],
}

impl<const N: usize> Default for Pack<N> {
    fn default() -> Self {
        Self { bytes: Vec::new(), previous: [0; N] }
    }
}

impl<const N: usize> Pack<N> {
    pub(crate) fn push(&mut self, row: &[u64; N]) {
        for (previous, number) in self.previous.iter().zip(row) {
            let mask = self.bytes.len();
            self.bytes.push(0);
            let mut difference = previous ^ number;
            while difference != 0 {
                let byte = difference.trailing_zeros() / 8;
                self.bytes[mask] |= 1 << byte;
                self.bytes.push((difference >> (8 * byte)) as u8);
                difference &= !(0xFF << (8 * byte));
            }
        }
        self.previous = *row;
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the value to store under `key`, and starts a new pack.
    pub(crate) fn finish(&mut self, key: &[u8]) -> Vec<u8> {
        let mut bytes = std::mem::take(self).bytes;
        bytes.extend_from_slice(&checksum(key, &bytes));
        bytes
    }
}

/// Packs all rows into the value for `key`.
pub(crate) fn pack<const N: usize>(key: &[u8], rows: impl IntoIterator<Item = [u64; N]>) -> Vec<u8> {
    let mut pack = Pack::default();
    rows.into_iter().for_each(|row| pack.push(&row));
    pack.finish(key)
}

/// Returns the rows of a value, or `None` if it is damaged or belongs to another key.
pub(crate) fn unpack<const N: usize>(key: &[u8], value: &[u8]) -> Option<Vec<[u64; N]>> {
    let (bytes, stored) = value.split_last_chunk::<4>()?;
    if checksum(key, bytes) != *stored {
        return None;
    }
    let (mut bytes, mut row, mut rows) = (bytes.iter(), [0; N], Vec::new());
    while bytes.len() > 0 {
        for number in &mut row {
            let mut mask = *bytes.next()?;
            while mask != 0 {
                *number ^= u64::from(*bytes.next()?) << (8 * mask.trailing_zeros());
                mask &= mask - 1;
            }
        }
        rows.push(row);
    }
    Some(rows)
}

fn checksum(key: &[u8], bytes: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(key);
    hasher.update(bytes);
    hasher.finalize().to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_round_trip_and_detect_damage() {
        let rows = vec![[0, u64::MAX, 1 << 63], [0, u64::MAX, 1 << 63], [0x0100_0000_0000_ff01, 7, 0]];
        let value = pack(b"key", rows.clone());
        assert_eq!(unpack(b"key", &value), Some(rows));
        assert_eq!(unpack::<3>(b"other", &value), None);
        for at in 0..value.len() {
            let mut damaged = value.clone();
            damaged[at] ^= 1;
            assert_eq!((unpack::<3>(b"key", &damaged), unpack::<3>(b"key", &value[..at])), (None, None));
        }
    }
}
