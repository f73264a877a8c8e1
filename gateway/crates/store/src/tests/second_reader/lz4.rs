//! Decodes the LZ4 block format, in which a compact message may store its front.

use super::raw::Cursor;

/// Expands a block. Returns `None` if it is malformed, or does not expand to exactly `length` bytes.
pub(super) fn expand(block: &[u8], length: usize) -> Option<Vec<u8>> {
    let mut cursor = Cursor::new(block);
    let mut output = Vec::new();
    loop {
        let token = cursor.byte()?;
        let literals = extended_length(&mut cursor, token >> 4)?;
        output.extend_from_slice(cursor.take(literals)?);
        if cursor.rest.is_empty() {
            return (output.len() == length).then_some(output);
        }
        let distance = usize::from(u16::from_le_bytes([cursor.byte()?, cursor.byte()?]));
        let from = output.len().checked_sub(distance).filter(|_| distance != 0)?;
        let matched = extended_length(&mut cursor, token & 15)? + 4;
        // The block format forbids a match that begins in the last 12 bytes, or extends into the last 5.
        if output.len() + 12.max(matched + 5) > length {
            return None;
        }
        // A match may overlap its own output.
        for index in from..from + matched {
            output.push(output[index]);
        }
    }
}

/// Returns the length in one half of a token. The value 15 continues in the bytes that follow.
fn extended_length(cursor: &mut Cursor<'_>, nibble: u8) -> Option<usize> {
    let mut length = usize::from(nibble);
    let mut continues = nibble == 15;
    while continues {
        let byte = cursor.byte()?;
        length += usize::from(byte);
        continues = byte == 255;
    }
    Some(length)
}
