//! Conversion of a trigger message, which is a single MQTM with no data after it.

use super::layout;
use super::transcoder::{Transcoder, ensure};
use crate::{Mqtm, Reader, Reason};

/// Converts a complete trigger message.
pub(super) fn convert_trigger(
    bytes: &[u8],
    transcoder: &Transcoder,
    out: &mut Vec<u8>,
) -> Result<(), Reason> {
    let mut reader = Reader::new(bytes, transcoder.from.coding());
    let valid = Mqtm::decode(&mut reader).is_ok() && reader.rest().is_empty();
    ensure(valid, Reason::TM_ERROR)?;
    layout::convert(bytes, layout::TM, transcoder, out)
}
