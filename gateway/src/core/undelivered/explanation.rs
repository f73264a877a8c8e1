//! An exit's explanation and the gateway's record in a dead letter. They are properties in an MQRFH2 that follows the MQDLH, because MQ
//! recognises a dead letter by its first header, and would otherwise report its arrival and delivery.

use bytes::Bytes;
use mq_wire::{DataDescription, GatewayHeader, Properties, PropertyValue, prepend_properties};

use crate::core::undelivered::letter::DeadLetter;
use crate::core::undelivered::seal::{LetterRecord, Seal};

/// The property's name. Its folder is not one that PROPCTL(COMPAT) delivers.
pub(crate) const EXPLANATION_PROPERTY: &str = "gateway.explanation";

/// The value of the MQGMO's Signal2, which IBM MQ ignores, with which the gateway's own handler requests every record.
pub(crate) const EVERY_RECORD_SIGNAL: u32 = u32::from_be_bytes(*b"MQER");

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

/// Returns whether a letter's header holds only a record that no retry depends on. Applications do not get such a header.
pub(crate) fn has_only_optional_record(header: &GatewayHeader<'_>) -> bool {
    let properties = header.properties();
    properties.get(EXPLANATION_PROPERTY).is_none()
        && LetterRecord::from_properties(&properties).is_some_and(|record| record.is_optional())
}
