//! Decides whether an MQTT or HTTP device gets a payload as UTF-8 text, and describes text that cannot be converted.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;
use mq_wire::{Ccsid, Encoding, FormatName, MessageFlags, Mqmd, TextDecoder};
use mqe::{DeviceMessage, DeviceName};

pub(super) const XML_UTF_8: &str = "UTF-8";
const DECLARATION_BYTES_MAX: usize = 256;

/// The form in which a device gets a payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PayloadForm {
    Stored,
    /// The stored bytes, which are labelled as text if they are UTF-8.
    Original,
    /// Text is converted to UTF-8.
    Converted,
}

impl PayloadForm {
    pub(super) fn of_class(convert_text: bool) -> Self {
        if convert_text { Self::Converted } else { Self::Original }
    }

    /// Returns the character set in which a payload is read, unless it is sent as binary data.
    pub(super) fn coding(self, md: &Mqmd) -> Option<TextCoding> {
        let ccsid = if md.ccsid == Ccsid::Q_MGR { Ccsid::UTF_8 } else { md.ccsid };
        let is_read = self == Self::Converted || self == Self::Original && ccsid == Ccsid::UTF_8;
        let coding = TextCoding { ccsid, encoding: md.encoding, is_segment: is_segment(md) };
        (is_read && md.format == FormatName::STRING).then_some(coding)
    }

    pub(super) fn payload(self, message: &DeviceMessage) -> DevicePayload {
        let decoder = self.coding(&message.descriptor).and_then(TextCoding::decoder);
        let text = decoder.and_then(|decoder| to_utf8(decoder, &message.payload));
        DevicePayload { is_text: text.is_some(), data: text.unwrap_or_else(|| message.payload.clone()) }
    }

    /// Returns the problem for `status` if a device that expects UTF-8 gets text in another form.
    pub(super) fn problem(self, device: DeviceName, md: &Mqmd, is_text: bool) -> Option<String> {
        if is_text || self != Self::Converted {
            return None;
        }
        let ccsid = self.coding(md)?.ccsid;
        let cause = if !ccsid.is_known() {
            "the gateway does not support"
        } else if is_segment(md) {
            "it is only a segment of a text in"
        } else {
            "it is not valid in"
        };
        let fix = if ccsid.is_known() && is_segment(md) {
            "set [gateway] segments = \"join\""
        } else {
            "correct the application"
        };
        Some(format!(
            "device {device} was sent the text of message {} as binary data, because {cause} CCSID {}: {fix}, \
             or set convert_text = false for devices that read the original bytes",
            md.msg_id, ccsid.0
        ))
    }
}

/// A payload as a device gets it.
#[derive(Debug, Clone)]
pub(super) struct DevicePayload {
    pub(super) data: Bytes,
    /// Whether the data is UTF-8 text.
    pub(super) is_text: bool,
}

/// How an MQSTR payload is encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct TextCoding {
    ccsid: Ccsid,
    encoding: Encoding,
    is_segment: bool,
}

impl TextCoding {
    pub(super) fn decoder(self) -> Option<TextDecoder> {
        // A segment that starts inside a character could be valid, but wrong.
        TextDecoder::new(self.ccsid, self.encoding)
            .filter(|decoder| !(self.is_segment && decoder.needs_context()))
    }
}

/// Returns the text in UTF-8, if it converts without loss.
fn to_utf8(decoder: TextDecoder, stored: &Bytes) -> Option<Bytes> {
    let Cow::Owned(mut text) = decoder.decode(stored).ok()? else { return Some(stored.clone()) };
    if let Some(name) = declared_encoding(&text) {
        text.replace_range(name, XML_UTF_8);
    }
    Some(text.into())
}

/// Finds the name of the encoding in an XML declaration. A parser would apply it to the converted bytes.
pub(super) fn declared_encoding(text: &str) -> Option<Range<usize>> {
    const QUOTES: [char; 2] = ['"', '\''];
    if !text.starts_with("<?xml ") {
        return None;
    }
    let (declaration, _) = text[..text.floor_char_boundary(DECLARATION_BYTES_MAX)].split_once("?>")?;
    let (_, attribute) = declaration.split_once("encoding")?;
    let (_, value) = attribute.split_once(QUOTES)?;
    let (name, _) = value.split_once(QUOTES)?;
    let start = declaration.len() - value.len();
    (!name.eq_ignore_ascii_case(XML_UTF_8)).then_some(start..start + name.len())
}

/// Returns whether the message has only a part of its logical message.
fn is_segment(md: &Mqmd) -> bool {
    md.offset > 0
        || md.msg_flags.contains(MessageFlags::SEGMENT) && !md.msg_flags.contains(MessageFlags::LAST_SEGMENT)
}
