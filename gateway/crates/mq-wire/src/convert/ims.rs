//! Conversion of MQFMT_IMS_VAR_STRING data (see the IBM MQ reference). The data is a sequence of segments.
//! Each has a two-byte length that includes itself, two bytes that are not converted, and text.

use super::transcoder::{Transcoder, ensure};
use crate::{ByteOrder, Field, Reason};

/// Converts a message that consists of IMS string segments.
pub(super) fn convert_ims(bytes: &[u8], transcoder: &Transcoder, out: &mut Vec<u8>) -> Result<(), Reason> {
    let mut rest = bytes;
    while !rest.is_empty() {
        let length = rest.get(..2).ok_or(Reason::FORMAT_ERROR)?;
        let length = usize::from(<u16 as Field>::read(length, transcoder.from.coding()));
        ensure(length >= 4, Reason::FORMAT_ERROR)?;
        let (segment, tail) = rest.split_at_checked(length).ok_or(Reason::FORMAT_ERROR)?;
        let start = out.len();
        out.extend_from_slice(&[0, 0]);
        out.extend_from_slice(&segment[2..4]);
        transcoder.text(&segment[4..], out)?;
        let length = i16::try_from(out.len() - start).map_err(|_| Reason::CONVERTED_STRING_TOO_BIG)?;
        let mut number = Vec::with_capacity(2);
        // Encode the length in the source byte order, because `convert_numbers` swaps it to the target's.
        let source = match transcoder.from.encoding.byte_order() {
            ByteOrder::Big => length.to_be_bytes(),
            ByteOrder::Little => length.to_le_bytes(),
        };
        transcoder.convert_numbers(&source, 2, &mut number);
        out[start..start + 2].copy_from_slice(&number);
        rest = tail;
    }
    Ok(())
}
