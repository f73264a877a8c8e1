//! Splits a message into its chain of MQ headers and the data that follows them.

use mq_wire::{
    Ccsid, Coding, DecodeError, Described, Folder, FormatName, Mqdlh, Mqmde, Mqrfh2, Mqtm, Mqxqh,
    PropertyValue, Reader,
};

use super::pcf;
use super::field::Shown;
use super::structures;

/// The maximum number of headers to decode. Anything after them is treated as data.
const HEADERS_MAX: usize = 256;

/// The format names of PCF messages.
const PCF: [FormatName; 3] = [FormatName::ADMIN, FormatName::EVENT, FormatName::PCF];

/// A message split into headers and data.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Parts {
    pub(super) headers: Vec<Header>,
    /// The format, encoding and CCSID of the data, from the last header or the descriptor.
    pub(super) described: Described,
    /// The offset at which the data starts.
    pub(super) at: usize,
    /// The reason why an expected header could not be decoded and is shown as data.
    pub(super) problem: Option<String>,
}

/// A decoded header.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Header {
    /// The structure's name, such as MQDLH.
    pub(super) name: &'static str,
    /// The header's offset in the message.
    pub(super) at: usize,
    /// The header's length in bytes.
    pub(super) length: usize,
    pub(super) fields: Vec<Shown>,
    /// The folders, if the header is an MQRFH2.
    pub(super) folders: Vec<FolderShown>,
}

/// A folder of an MQRFH2.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct FolderShown {
    /// The folder's raw text, without padding.
    pub(super) text: String,
    /// The parsed folder, or the parse error.
    pub(super) read: Result<FolderRead, String>,
}

/// A successfully parsed folder.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct FolderRead {
    pub(super) name: String,
    pub(super) properties: Vec<PropertyShown>,
}

/// A message property prepared for display: a folder element that has a value.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct PropertyShown {
    /// The property name, qualified by the names of its enclosing elements.
    pub(crate) name: String,
    /// The type as given by the `dt` attribute, or empty for a string.
    pub(super) kind: &'static str,
    /// The value. Numbers and booleans keep their JSON types.
    pub(crate) value: serde_json::Value,
}

/// The result of decoding one header. `next` describes what follows it, or is `None` if the header does not
/// describe that.
struct Read {
    name: &'static str,
    fields: Vec<Shown>,
    folders: Vec<FolderShown>,
    next: Option<Described>,
}

impl Parts {
    /// Decodes all the headers at the start of `data`.
    pub(super) fn of(described: Described, data: &[u8]) -> Self {
        let mut parts = Self { headers: Vec::new(), described, at: 0, problem: None };
        while parts.headers.len() < HEADERS_MAX {
            let Described { format, encoding, ccsid } = parts.described;
            let coding = Coding::of(encoding, ccsid);
            if PCF.contains(&format) && parts.at < data.len() {
                parts.commands(coding, data);
                return parts;
            }
            let rest = &data[parts.at..];
            let mut reader = Reader::new(rest, Coding::of_header(encoding, ccsid, rest));
            let read = match header(format, &mut reader) {
                None => break,
                Some(Ok(read)) => read,
                Some(Err(error)) => {
                    parts.problem = Some(format!("malformed header: {error}"));
                    return parts;
                }
            };
            let Read { name, fields, folders, next } = read;
            let length = reader.position();
            parts.headers.push(Header { name, at: parts.at, length, fields, folders });
            parts.at += length;
            let none = Described { format: FormatName::NONE, ..parts.described };
            parts.described = next.map_or(none, |next| resolved(next, parts.described));
        }
        parts.problem = not_shown(parts.described.format, parts.at < data.len());
        parts
    }

    /// Decodes the rest of `data` as a PCF message.
    fn commands(&mut self, coding: Coding, data: &[u8]) {
        match pcf::message(coding, &data[self.at..]) {
            Ok(fields) => {
                let (at, length) = (self.at, data.len() - self.at);
                self.headers.push(Header { name: "PCF", at, length, fields, folders: Vec::new() });
                self.at = data.len();
                self.described.format = FormatName::NONE;
            }
            Err(error) => self.problem = Some(format!("invalid PCF message: {error}")),
        }
    }
}

/// Fills in the CCSID and encoding that `next` leaves unspecified from the preceding description.
fn resolved(next: Described, before: Described) -> Described {
    let ccsid = if matches!(next.ccsid, Ccsid::INHERIT | Ccsid::Q_MGR) { before.ccsid } else { next.ccsid };
    let encoding = if next.encoding.0 == 0 { before.encoding } else { next.encoding };
    Described { format: next.format, encoding, ccsid }
}

/// Returns an explanation if `format` indicates a header that this module cannot decode.
fn not_shown(format: FormatName, has_data: bool) -> Option<String> {
    const KNOWN: [FormatName; 6] = [
        FormatName::CICS,
        FormatName::DIST_HEADER,
        FormatName::EMBEDDED_PCF,
        FormatName::IMS,
        FormatName::REF_MSG_HEADER,
        FormatName::WORK_INFO_HEADER,
    ];
    let name = format.text();
    if KNOWN.contains(&format) && has_data {
        return Some(format!("decoding of header {name} is not supported"));
    }
    let is_unknown = name.starts_with("MQH") && format.constant().is_none();
    (is_unknown && has_data).then(|| format!("unknown header {name}"))
}

/// Decodes the header that `format` indicates. Returns `None` if it does not indicate a supported header.
fn header(format: FormatName, reader: &mut Reader<'_>) -> Option<Result<Read, DecodeError>> {
    Some(match format.constant()? {
        "MQFMT_XMIT_Q_HEADER" => Mqxqh::decode(reader).map(|header| {
            let next = Described::by(&header.msg_desc);
            Read::new(Mqxqh::TITLE, structures::xqh(&header), Some(next))
        }),
        "MQFMT_DEAD_LETTER_HEADER" => Mqdlh::decode(reader).map(|header| {
            let Mqdlh { format, encoding, ccsid, .. } = header;
            Read::new(Mqdlh::TITLE, structures::dlh(&header), Some(Described { format, encoding, ccsid }))
        }),
        "MQFMT_MD_EXTENSION" => Mqmde::decode(reader).map(|header| {
            let Mqmde { format, encoding, ccsid, .. } = header;
            Read::new(Mqmde::TITLE, structures::mde(&header), Some(Described { format, encoding, ccsid }))
        }),
        "MQFMT_RF_HEADER" => {
            structures::rfh(reader).map(|(fields, next)| Read::new("MQRFH", fields, Some(next)))
        }
        "MQFMT_RF_HEADER_2" => Mqrfh2::decode(reader).map(|header| {
            let Mqrfh2 { format, encoding, ccsid, .. } = header;
            Read {
                name: Mqrfh2::TITLE,
                fields: structures::rfh2(&header, reader.position()),
                folders: header.folders.iter().map(|text| FolderShown::of(text)).collect(),
                next: Some(Described { format, encoding, ccsid }),
            }
        }),
        "MQFMT_TRIGGER" if reader.at_struc_id(structures::TMC_ID) => {
            structures::tmc2(reader).map(|fields| Read::new("MQTMC2", fields, None))
        }
        "MQFMT_TRIGGER" => {
            Mqtm::decode(reader).map(|message| Read::new(Mqtm::TITLE, structures::tm(&message), None))
        }
        _ => return None,
    })
}

impl Read {
    fn new(name: &'static str, fields: Vec<Shown>, next: Option<Described>) -> Self {
        Self { name, fields, folders: Vec::new(), next }
    }
}

impl FolderShown {
    fn of(text: &str) -> Self {
        let read = Folder::parse(text).map_err(|error| error.to_string()).map(|folder| FolderRead {
            name: folder.name,
            properties: folder.properties.into_iter().map(|p| PropertyShown::of(p.name, p.value)).collect(),
        });
        Self { text: text.trim_matches([' ', '\0']).to_owned(), read }
    }
}

impl PropertyShown {
    pub(crate) fn of(name: String, value: PropertyValue) -> Self {
        let (kind, value) = match value {
            PropertyValue::Null => ("null", serde_json::Value::Null),
            PropertyValue::Boolean(value) => ("boolean", value.into()),
            PropertyValue::Int8(value) => ("i1", value.into()),
            PropertyValue::Int16(value) => ("i2", value.into()),
            PropertyValue::Int32(value) => ("i4", value.into()),
            PropertyValue::Int64(value) => ("i8", value.into()),
            PropertyValue::Float32(value) => ("r4", value.into()),
            PropertyValue::Float64(value) => ("r8", value.into()),
            PropertyValue::Bytes(value) => ("bin.hex", hex::encode_upper(&value).into()),
            PropertyValue::String(value) => ("", value.into()),
        };
        Self { name, kind, value }
    }
}
