//! An exit's explanation and the gateway's record in a dead letter. They are properties in an MQRFH2 that follows the MQDLH, because MQ
//! recognises a dead letter by its first header, and would otherwise report its arrival and delivery.

use bytes::{Bytes, BytesMut};
use mq_wire::{
    Coding, DataDescription, FormatName, Mqdlh, Mqrfh2, Properties, PropertyValue, Reader, Writer,
    prepend_properties,
};

use crate::core::undelivered::letter::DeadLetter;
use crate::core::undelivered::seal::Seal;

/// The property's name. Its folder is not one that PROPCTL(COMPAT) delivers.
pub(crate) const EXPLANATION_PROPERTY: &str = "gateway.explanation";

/// Returns the property's value: one line of limited length.
pub(in crate::core) fn explanation_value(why: &str) -> PropertyValue {
    const BYTES_MAX: usize = 512;
    why[..why.floor_char_boundary(BYTES_MAX)].replace(char::is_control, " ").into()
}

/// Returns the description and bytes of the header to insert before a letter's data. It is empty if the letter has neither an
/// explanation nor a record.
pub(in crate::core) fn gateway_header(letter: &DeadLetter, seal: Option<&Seal>) -> (DataDescription, Bytes) {
    let explanation = letter.explanation.as_deref().map(|why| (EXPLANATION_PROPERTY, explanation_value(why)));
    let record = seal.and_then(|seal| seal.sign(letter));
    let mut properties = Properties::default();
    for (name, value) in explanation.into_iter().chain(record.into_iter().flatten()) {
        // Only an invalid name is refused.
        _ = properties.set(name, value);
    }
    prepend_properties(&properties, DataDescription::from_md(&letter.md), &Bytes::new())
}

/// Returns a dead letter without the header from [`gateway_header`], or `None` if it has none.
pub(crate) fn without_explanation(description: DataDescription, letter: &[u8]) -> Option<Bytes> {
    if description.format != FormatName::DEAD_LETTER_HEADER {
        return None;
    }
    let coding = Coding::detect(description.encoding, description.ccsid, letter);
    let mut reader = Reader::new(letter, coding);
    let header = Mqdlh::decode(&mut reader).ok().filter(|header| header.format == FormatName::RF_HEADER_2)?;
    let rest = reader.rest();
    let mut reader = Reader::new(rest, Coding::detect(header.encoding, header.ccsid, rest));
    let Mqrfh2 { format, encoding, ccsid, folders, .. } = Mqrfh2::decode(&mut reader).ok()?;
    if !matches!(&folders[..], [folder] if folder.starts_with("<gateway content='properties'>")) {
        return None;
    }
    let mut bytes = BytesMut::with_capacity(letter.len());
    Mqdlh { format, encoding, ccsid, ..header }.encode(&mut Writer::new(&mut bytes, coding));
    bytes.extend_from_slice(reader.rest());
    // A copy's explanation is in a header of its own.
    without_explanation(description, &bytes).or(Some(bytes.freeze()))
}
