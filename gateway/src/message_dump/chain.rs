//! Splits a message into its chain of MQ headers and the data that follows them.

use mq_wire::{
    Ccsid, Coding, DataDescription, DecodeError, Folder, FolderError, FormatName, Mqdlh, Mqmde, Mqrfh2, Mqtm,
    Mqxqh, PropertyValue, Reader,
};

use super::field::Field;
use super::pcf;
use super::structures;

/// The maximum number of headers to decode. Anything after them is treated as data.
const HEADERS_MAX: usize = 256;

/// The format names of PCF messages.
const PCF: [FormatName; 3] = [FormatName::ADMIN, FormatName::EVENT, FormatName::PCF];

/// A message split into headers and data.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct MessageParts {
    pub(super) headers: Vec<Header>,
    /// The format, encoding and CCSID of the data, from the last header or the descriptor.
    pub(super) description: DataDescription,
    /// The offset at which the data starts.
    pub(super) data_offset: usize,
    /// The reason why an expected header could not be decoded and is shown as data.
    pub(super) problem: Option<String>,
}

/// A decoded header.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Header {
    /// The structure's name, such as MQDLH.
    pub(super) name: &'static str,
    /// The header's offset in the message.
    pub(super) offset: usize,
    /// The header's length in bytes.
    pub(super) length: usize,
    pub(super) fields: Vec<Field>,
    /// The folders, if the header is an MQRFH2.
    pub(super) folders: Vec<Rfh2Folder>,
}

/// A folder of an MQRFH2.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Rfh2Folder {
    /// The folder's raw text, without padding.
    pub(super) text: String,
    /// The parsed folder, or the parse error.
    pub(super) parsed: Result<ParsedFolder, FolderError>,
}

/// A successfully parsed folder.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct ParsedFolder {
    pub(super) name: String,
    pub(super) properties: Vec<DisplayProperty>,
}

/// A message property prepared for display: a folder element that has a value.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct DisplayProperty {
    /// The property name, qualified by the names of its enclosing elements.
    pub(crate) name: String,
    /// The type as given by the `dt` attribute, or empty for a string.
    pub(super) kind: &'static str,
    /// The value. Numbers and booleans keep their JSON types.
    pub(crate) value: serde_json::Value,
}

/// The result of decoding one header. `next` describes what follows it, or is `None` if the header does not
/// describe that.
struct DecodedHeader {
    name: &'static str,
    fields: Vec<Field>,
    folders: Vec<Rfh2Folder>,
    next: Option<DataDescription>,
}

impl MessageParts {
    /// Decodes all the headers at the start of `data`.
    pub(super) fn parse(description: DataDescription, data: &[u8]) -> Self {
        let mut parts = Self { headers: Vec::new(), description, data_offset: 0, problem: None };
        while parts.headers.len() < HEADERS_MAX {
            let DataDescription { format, encoding, ccsid } = parts.description;
            let coding = Coding::new(encoding, ccsid);
            if PCF.contains(&format) && parts.data_offset < data.len() {
                parts.decode_pcf(coding, data);
                return parts;
            }
            let rest = &data[parts.data_offset..];
            let mut reader = Reader::new(rest, Coding::detect(encoding, ccsid, rest));
            let decoded = match decode_header(format, &mut reader) {
                None => break,
                Some(Ok(decoded)) => decoded,
                Some(Err(error)) => {
                    parts.problem = Some(format!("malformed header: {error}"));
                    return parts;
                }
            };
            let DecodedHeader { name, fields, folders, next } = decoded;
            let length = reader.position();
            parts.headers.push(Header { name, offset: parts.data_offset, length, fields, folders });
            parts.data_offset += length;
            let no_format = DataDescription { format: FormatName::NONE, ..parts.description };
            parts.description = next.map_or(no_format, |next| inherit_unspecified(next, parts.description));
        }
        parts.problem = unsupported_header_note(parts.description.format, parts.data_offset < data.len());
        parts
    }

    /// Decodes the rest of `data` as a PCF message.
    fn decode_pcf(&mut self, coding: Coding, data: &[u8]) {
        match pcf::message(coding, &data[self.data_offset..]) {
            Ok(fields) => {
                let (offset, length) = (self.data_offset, data.len() - self.data_offset);
                self.headers.push(Header { name: "PCF", offset, length, fields, folders: Vec::new() });
                self.data_offset = data.len();
                self.description.format = FormatName::NONE;
            }
            Err(error) => self.problem = Some(format!("invalid PCF message: {error}")),
        }
    }
}

/// Fills in the CCSID and encoding that `next` leaves unspecified from the preceding description.
fn inherit_unspecified(next: DataDescription, previous: DataDescription) -> DataDescription {
    let ccsid = if matches!(next.ccsid, Ccsid::INHERIT | Ccsid::Q_MGR) { previous.ccsid } else { next.ccsid };
    let encoding = if next.encoding.0 == 0 { previous.encoding } else { next.encoding };
    DataDescription { format: next.format, encoding, ccsid }
}

/// Returns an explanation if `format` indicates a header that this module cannot decode.
fn unsupported_header_note(format: FormatName, has_data: bool) -> Option<String> {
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
fn decode_header(format: FormatName, reader: &mut Reader<'_>) -> Option<Result<DecodedHeader, DecodeError>> {
    Some(match format.constant()? {
        "MQFMT_XMIT_Q_HEADER" => Mqxqh::decode(reader).map(|header| {
            let next = DataDescription::from_md(&header.msg_desc);
            DecodedHeader::new(Mqxqh::TITLE, structures::xqh(&header), Some(next))
        }),
        "MQFMT_DEAD_LETTER_HEADER" => Mqdlh::decode(reader).map(|header| {
            let Mqdlh { format, encoding, ccsid, .. } = header;
            DecodedHeader::new(
                Mqdlh::TITLE,
                structures::dlh(&header),
                Some(DataDescription { format, encoding, ccsid }),
            )
        }),
        "MQFMT_MD_EXTENSION" => Mqmde::decode(reader).map(|header| {
            let Mqmde { format, encoding, ccsid, .. } = header;
            DecodedHeader::new(
                Mqmde::TITLE,
                structures::mde(&header),
                Some(DataDescription { format, encoding, ccsid }),
            )
        }),
        "MQFMT_RF_HEADER" => {
            structures::rfh(reader).map(|(fields, next)| DecodedHeader::new("MQRFH", fields, Some(next)))
        }
        "MQFMT_RF_HEADER_2" => Mqrfh2::decode(reader).map(|header| {
            let Mqrfh2 { format, encoding, ccsid, .. } = header;
            DecodedHeader {
                name: Mqrfh2::TITLE,
                fields: structures::rfh2(&header, reader.position()),
                folders: header.folders.iter().map(|text| Rfh2Folder::parse(text)).collect(),
                next: Some(DataDescription { format, encoding, ccsid }),
            }
        }),
        "MQFMT_TRIGGER" if reader.at_struc_id(structures::TMC_ID) => {
            structures::tmc2(reader).map(|fields| DecodedHeader::new("MQTMC2", fields, None))
        }
        "MQFMT_TRIGGER" => Mqtm::decode(reader)
            .map(|message| DecodedHeader::new(Mqtm::TITLE, structures::tm(&message), None)),
        _ => return None,
    })
}

impl DecodedHeader {
    fn new(name: &'static str, fields: Vec<Field>, next: Option<DataDescription>) -> Self {
        Self { name, fields, folders: Vec::new(), next }
    }
}

impl Rfh2Folder {
    fn parse(text: &str) -> Self {
        let parsed = Folder::parse(text).map(|folder| ParsedFolder {
            name: folder.name,
            properties: folder
                .properties
                .into_iter()
                .map(|p| DisplayProperty::new(p.name, p.value))
                .collect(),
        });
        Self { text: text.trim_matches([' ', '\0']).to_owned(), parsed }
    }
}

impl DisplayProperty {
    pub(crate) fn new(name: String, value: PropertyValue) -> Self {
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
