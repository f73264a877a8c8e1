//! Prints a message as a single-line JSON object. The data is written in chunks because it may be large.

use std::borrow::Cow;
use std::io::{self, Write};

use base64::prelude::{BASE64_STANDARD, Engine};
use mq_wire::{ByteOrder, Ccsid, DataDescription, Encoding, TextDecoder, decode_text};
use serde_json::{Map, Value as Json, json};

use super::Message;
use super::chain::{DisplayProperty, Header, Rfh2Folder};
use super::dump::characters;
use super::field::{Field, Value};

/// The number of bytes encoded at a time. It is a multiple of three, so that Base64 needs no padding between
/// chunks.
const CHUNK_BYTES: usize = 3 * 4096;

/// Writes `message` as one line of JSON.
pub(crate) fn print(message: &Message<'_>, out: &mut impl Write) -> io::Result<()> {
    let (length, data) = (message.data_length(), message.data());
    let DataDescription { format, encoding, ccsid } = message.parts.description;
    let mut object = json!({
        "number": message.number,
        "descriptor": object(&message.descriptor),
        "headers": message.parts.headers.iter().map(header).collect::<Vec<_>>(),
        "data_offset": message.parts.data_offset,
        "data_length": length,
        "data_format": format.text(),
        "data_encoding": encoding.0,
        "data_ccsid": ccsid.0,
        "data_cut": data.len() < length,
    });
    if let Some(problem) = &message.parts.problem {
        object["problem"] = problem.as_str().into();
    }
    let head = object.to_string();
    let head = head.strip_suffix('}').unwrap_or(&head);
    write!(out, "{head},\"data_base64\":\"")?;
    for chunk in data.chunks(CHUNK_BYTES) {
        out.write_all(BASE64_STANDARD.encode(chunk).as_bytes())?;
    }
    out.write_all(b"\"")?;
    if let Some(text) = Text::decode(data, encoding, ccsid) {
        out.write_all(b",\"data_text\":")?;
        text.print(out)?;
    }
    out.write_all(b"}\n")
}

/// Message data that can be represented as text.
enum Text<'a> {
    Decoded(Cow<'a, str>),
    /// Data in a single-byte character set, with its decoding table. It is converted in chunks.
    SingleByte(&'a [u8], Box<[Option<char>; 256]>),
}

impl<'a> Text<'a> {
    /// Interprets `data` as text in its own character set, or else as UTF-8. Returns `None` if neither works.
    fn decode(data: &'a [u8], encoding: Encoding, ccsid: Ccsid) -> Option<Self> {
        let decoded = if ccsid.is_utf_16() {
            utf_16(data, encoding).map(|text| Self::Decoded(text.into()))
        } else if TextDecoder::new(ccsid, encoding).is_some_and(|decoder| decoder.needs_context()) {
            decode_text(data, ccsid).map(Self::Decoded)
        } else if ccsid == Ccsid::UTF_8 || !ccsid.is_known() {
            None
        } else {
            let characters = Box::new(characters(ccsid));
            let is_text = data.iter().all(|byte| characters[usize::from(*byte)].is_some());
            is_text.then_some(Self::SingleByte(data, characters))
        };
        decoded.or_else(|| std::str::from_utf8(data).ok().map(|text| Self::Decoded(text.into())))
    }

    fn print(&self, out: &mut impl Write) -> io::Result<()> {
        match self {
            Self::Decoded(text) => Ok(serde_json::to_writer(out, text.as_ref())?),
            Self::SingleByte(data, characters) => {
                out.write_all(b"\"")?;
                for chunk in data.chunks(CHUNK_BYTES) {
                    let text: String =
                        chunk.iter().filter_map(|byte| characters[usize::from(*byte)]).collect();
                    let quoted = serde_json::to_string(&text)?;
                    out.write_all(&quoted.as_bytes()[1..quoted.len() - 1])?;
                }
                out.write_all(b"\"")
            }
        }
    }
}

fn utf_16(data: &[u8], encoding: Encoding) -> Option<String> {
    let units = data.as_chunks().0.iter().map(|pair| match encoding.byte_order() {
        ByteOrder::Little => u16::from_le_bytes(*pair),
        ByteOrder::Big => u16::from_be_bytes(*pair),
    });
    let text = char::decode_utf16(units).collect::<Result<_, _>>().ok();
    text.filter(|_| data.len().is_multiple_of(2))
}

fn object(fields: &[Field]) -> Json {
    let mut object = Map::new();
    for Field { name, value } in fields {
        let (value, label) = match value {
            Value::Number(number, label) => ((*number).into(), label.as_str()),
            Value::Text(text, label) => (text.as_str().into(), label.as_str()),
            Value::Id(bytes) => (hex::encode_upper(bytes).into(), ""),
            Value::Numbers(numbers) => (numbers.as_slice().into(), ""),
            Value::Texts(texts) => (texts.as_slice().into(), ""),
            Value::Structure(inner) => (self::object(inner), ""),
        };
        // A PCF group that occurs more than once becomes an array.
        match object.get_mut(&**name) {
            Some(Json::Array(existing)) if matches!(value, Json::Object(_)) => existing.push(value),
            Some(existing) if existing.is_object() => *existing = Json::Array(vec![existing.take(), value]),
            _ => _ = object.insert(name.clone().into_owned(), value),
        }
        if !label.is_empty() {
            object.insert(format!("{name}Name"), label.into());
        }
    }
    object.into()
}

fn header(header: &Header) -> Json {
    let mut json = json!({
        "name": header.name,
        "offset": header.offset,
        "length": header.length,
        "fields": object(&header.fields),
    });
    if !header.folders.is_empty() {
        json["folders"] = header.folders.iter().map(folder).collect();
    }
    json
}

fn folder(folder: &Rfh2Folder) -> Json {
    match &folder.parsed {
        Ok(parsed) => {
            let property = |p: &DisplayProperty| match p.kind {
                "" => json!({ "name": p.name, "value": p.value }),
                kind => json!({ "name": p.name, "type": kind, "value": p.value }),
            };
            let properties: Vec<_> = parsed.properties.iter().map(property).collect();
            json!({ "name": parsed.name, "text": folder.text, "properties": properties })
        }
        Err(problem) => json!({ "text": folder.text, "problem": problem.to_string() }),
    }
}
