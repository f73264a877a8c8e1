//! An exit's explanation in a dead letter. It is a message property in an MQRFH2 that follows the MQDLH, because MQ
//! recognises a dead letter by its first header, and would otherwise report its arrival and delivery.

use bytes::{Bytes, BytesMut};
use mq_wire::{
    Coding, DataDescription, FormatName, Mqdlh, Mqrfh2, Properties, PropertyValue, Reader, Writer,
    prepend_properties,
};

/// The property's name. Its folder is not one that PROPCTL(COMPAT) delivers.
pub(crate) const EXPLANATION_PROPERTY: &str = "gateway.explanation";

/// Returns the property's value: one line of limited length.
pub(in crate::core) fn explanation_value(why: &str) -> PropertyValue {
    const BYTES_MAX: usize = 512;
    why[..why.floor_char_boundary(BYTES_MAX)].replace(char::is_control, " ").into()
}

/// Returns the description and bytes of the header to insert between an MQDLH and data of this description. Without
/// an explanation, there is none.
pub(super) fn explanation_header(why: Option<&str>, data: DataDescription) -> (DataDescription, Bytes) {
    let mut properties = Properties::default();
    // Only an invalid name is refused.
    _ = why.map(|why| properties.set(EXPLANATION_PROPERTY, explanation_value(why)));
    prepend_properties(&properties, data, &Bytes::new())
}

/// Returns a dead letter without the header from [`explanation_header`], or `None` if it has none.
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
    if !matches!(&folders[..], [folder] if folder.starts_with("<gateway content='properties'><explanation>"))
    {
        return None;
    }
    let mut bytes = BytesMut::with_capacity(letter.len());
    Mqdlh { format, encoding, ccsid, ..header }.encode(&mut Writer::new(&mut bytes, coding));
    bytes.extend_from_slice(reader.rest());
    Some(bytes.freeze())
}
