//! Splits appended bytes into the extents that the database stores, leaving out the padding.

use std::ops::Range;

/// The journal and the checkpoint pad their content with zeros up to a multiple of this size.
const BLOCK_BYTES: usize = 4096;
/// The shortest gap between two extents. A further row and its index entry would cost more than a shorter
/// one.
const GAP_BYTES_MIN: usize = 128;
/// The longest extent whose row fits in a page. PostgreSQL would cut a longer one into TOAST rows of 2 KB, each
/// with its own index entry.
const EXTENT_BYTES_MAX: usize = 8100;

/// The statement that lets a row of `extent` fill a page before it is moved to TOAST.
pub(crate) const KEEP_INLINE: &str = "ALTER TABLE extent SET (toast_tuple_target = 8160);";

/// Returns the ranges of `bytes` to store when they are appended at `offset`. All other bytes are zero. The
/// first range starts at 0 even if it is empty, because its row shows that the append was applied.
pub(crate) fn split(offset: u64, bytes: &[u8]) -> Vec<Range<usize>> {
    let pieces = |Range { start, end }: Range<usize>| {
        let starts = (start..end.max(start + 1)).step_by(EXTENT_BYTES_MAX);
        starts.map(move |start| start..end.min(start + EXTENT_BYTES_MAX))
    };
    without_padding(offset, bytes).into_iter().flat_map(pieces).collect()
}

/// Returns the ranges between the padding. Only the end of each block is inspected, so there is at most one
/// range for each block.
fn without_padding(offset: u64, bytes: &[u8]) -> Vec<Range<usize>> {
    let (mut ranges, mut current, mut start) = (Vec::new(), 0..0, 0);
    while start < bytes.len() {
        let in_block = ((offset + start as u64) % BLOCK_BYTES as u64) as usize;
        let end = bytes.len().min(start + BLOCK_BYTES - in_block);
        if let Some(last) = bytes[start..end].iter().rposition(|byte| *byte != 0) {
            if start - current.end >= GAP_BYTES_MIN {
                ranges.push(std::mem::replace(&mut current, start..start));
            }
            current.end = start + last + 1;
        }
        start = end;
    }
    ranges.push(current);
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omits_zeros_at_block_ends_and_fits_pages() {
        let check = |offset, length, nonzero: &[usize], expected: &str| {
            let mut bytes = vec![0; length];
            nonzero.iter().for_each(|at| bytes[*at] = 1);
            assert_eq!(format!("{:?}", split(offset, &bytes)), expected);
        };
        check(0, 0, &[], "[0..0]");
        check(0, 9000, &[], "[0..0]");
        check(0, 4096, &[0, 79], "[0..80]");
        check(4096, 12288, &[0, 4096, 4100, 8192], "[0..1, 4096..4101, 8192..8193]");
        check(0, 8192, &[3967, 8191], "[0..3968, 4096..8192]");
        check(0, 8192, &[3968, 8191], "[0..8100, 8100..8192]");
        check(0, 12288, &[4095, 8099], "[0..8100]");
        check(0, 12288, &[8200], "[0..0, 8192..8201]");
        check(3096, 2000, &[0, 1000], "[0..1, 1000..1001]");
    }
}
