//! Reading, measuring, removing and adding the properties of a message.

pub(super) mod edit;

use bytes::{Bytes, BytesMut};

use super::folder::FolderSummary;
use super::{Folder, Mqrfh2, Property, PropertyValue};
use crate::{Ccsid, Coding, DataDescription, Encoding, FormatName, Reader, Reason, Writer};

/// A message's properties, in the order in which they appear in it.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Properties {
    list: Vec<Property>,
}

impl Properties {
    /// Returns the value of a property by its full name. The `usr.` prefix is optional. `a.b` means `b` in
    /// the folder `a` if that exists, and otherwise `a.b` in `usr`. A plain name that starts with `mq` is found in any folder.
    pub fn get(&self, name: &str) -> Option<&PropertyValue> {
        let find = |(folder, name): (&str, &str)| {
            self.list.iter().find(|property| property.folder == folder && property.name == name)
        };
        let displaced = || self.list.iter().find(|property| property.is_displaced(name));
        find(split(name)).or_else(|| find(("usr", name))).or_else(displaced).map(|property| &property.value)
    }

    /// Adds a property, or replaces the value of the property with the same full name.
    pub fn set(&mut self, name: &str, value: PropertyValue) -> Result<(), PropertyNameError> {
        check_property_name(name)?;
        let (folder, name) = split(name);
        match self.list.iter_mut().find(|property| property.folder == folder && property.name == name) {
            Some(property) => property.value = value,
            None => self.list.push(Property { folder: folder.to_owned(), name: name.to_owned(), value }),
        }
        Ok(())
    }

    /// Iterates over the properties in order.
    pub fn iter(&self) -> impl Iterator<Item = &Property> {
        self.list.iter()
    }

    /// Returns the number of properties.
    pub fn len(&self) -> usize {
        self.list.len()
    }

    /// Returns `true` if there are no properties.
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Serializes the properties into one text for each folder, ordered by each folder's first property.
    fn folders(&self) -> Vec<String> {
        let mut names: Vec<&str> = Vec::new();
        for property in &self.list {
            if !names.contains(&property.folder.as_str()) {
                names.push(&property.folder);
            }
        }
        names.into_iter().map(|name| Folder::write(name, &self.list)).collect()
    }
}

/// Splits a full name into the folder and the name within it. A name without a dot is in `usr`.
fn split(name: &str) -> (&str, &str) {
    name.split_once('.').unwrap_or(("usr", name))
}

/// The error for an invalid property name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PropertyNameError {
    /// The name, or one of its dot-separated parts, is empty.
    #[error("a part of the name is empty")]
    Empty,
    /// The name is longer than MQ_MAX_PROPERTY_NAME_LENGTH (4095).
    #[error("the name is longer than {max}")]
    TooLong {
        /// The maximum length in bytes.
        max: usize,
    },
    /// The name contains a character that is not allowed.
    #[error("the name has the character {found:?}")]
    Character {
        /// The first invalid character.
        found: char,
    },
    /// The name is a keyword in message selectors.
    #[error("the name is a selector keyword")]
    Keyword,
    /// The name is reserved for JMS or the queue manager.
    #[error("the name is reserved")]
    Reserved,
}

/// Checks that an application may use `name` for a property.
///
/// A name consists of dot-separated parts. Each part contains letters, digits, `_` and `$`, and does not
/// start with a digit. Selector keywords and reserved names (`JMS...`, `usr.JMS...`, and folders `mq...` in any
/// letter case) are rejected. See "Property names" and "Property name restrictions" in the IBM MQ reference.
pub fn check_property_name(name: &str) -> Result<(), PropertyNameError> {
    const MAX: usize = 4095;
    const KEYWORDS: [&str; 11] =
        ["NULL", "TRUE", "FALSE", "NOT", "AND", "OR", "BETWEEN", "LIKE", "IN", "IS", "ESCAPE"];
    if name.len() > MAX {
        return Err(PropertyNameError::TooLong { max: MAX });
    }
    for part in name.split('.') {
        let first = part.chars().next().ok_or(PropertyNameError::Empty)?;
        let is_invalid = |character: &char| !character.is_alphanumeric() && !matches!(character, '_' | '$');
        if let Some(found) =
            Some(first).filter(|first| first.is_numeric()).or_else(|| part.chars().find(is_invalid))
        {
            return Err(PropertyNameError::Character { found });
        }
    }
    if KEYWORDS.iter().any(|keyword| keyword.eq_ignore_ascii_case(name)) {
        return Err(PropertyNameError::Keyword);
    }
    let is_in_mq_folder =
        name.contains('.') && name.get(..2).is_some_and(|start| start.eq_ignore_ascii_case("mq"));
    if is_in_mq_folder || name.strip_prefix("usr.").unwrap_or(name).starts_with("JMS") {
        return Err(PropertyNameError::Reserved);
    }
    Ok(())
}

/// Returns the total length of the leading MQRFH2 headers that contain only properties.
pub fn properties_length(description: DataDescription, data: &[u8]) -> usize {
    skip_properties(description, data).1
}

/// Returns the description and offset of the data after the leading MQRFH2 headers that contain only
/// properties.
pub fn skip_properties(description: DataDescription, data: &[u8]) -> (DataDescription, usize) {
    let HeaderChain { headers, next, .. } = parse_chain(description, data);
    let leading = headers.iter().take_while(|parsed| parsed.has_only_properties());
    let (count, length) = leading.fold((0, 0), |(count, length), parsed| (count + 1, length + parsed.length));
    (headers.get(count).map_or(next, |parsed| parsed.description), length)
}

/// Returns the properties in the leading MQRFH2 headers.
pub fn parse_properties(description: DataDescription, data: &[u8]) -> Properties {
    let headers = parse_chain(description, data).headers;
    let texts = headers.iter().flat_map(|parsed| parsed.header.folders.iter().zip(&parsed.folders));
    let texts = texts.filter(|(_, folder)| folder.is_some()).map(|(text, _)| text);
    Properties { list: texts.flat_map(|text| Folder::parse(text).ok()).flat_map(|f| f.properties).collect() }
}

/// Returns `true` if any property is in a folder that older applications expect in an MQRFH2: `mcd`, `jms`,
/// `usr` or `mqext`.
pub(super) fn has_compat_property(description: DataDescription, data: &[u8]) -> bool {
    let mut folders = parse_chain(description, data).headers.into_iter().flat_map(|parsed| parsed.folders);
    folders.any(|folder| folder.is_some_and(|folder| folder.is_compatible))
}

/// Returns the message without its properties. An MQRFH2 that contains only properties is removed, and the
/// others keep their remaining folders. A message without properties is not copied.
pub fn without_properties(description: DataDescription, data: &Bytes) -> (DataDescription, Bytes) {
    let HeaderChain { headers, next, length } = parse_chain(description, data);
    if headers.iter().all(|parsed| parsed.folders.iter().all(Option::is_none)) {
        return (description, data.clone());
    }
    let mut kept: Vec<_> = headers.into_iter().filter(|parsed| !parsed.has_only_properties()).collect();
    let Some(first) = kept.first().map(|parsed| parsed.description) else {
        return (next, data.slice(length..));
    };
    // Update each remaining header to describe its new successor.
    let mut following: Vec<_> = kept.iter().skip(1).map(|parsed| parsed.description).collect();
    following.push(next);
    let mut out = BytesMut::with_capacity(data.len());
    for (parsed, following) in kept.iter_mut().zip(following) {
        let mut folders = parsed.folders.iter();
        parsed.header.folders.retain(|_| folders.next().is_none_or(Option::is_none));
        set_description(&mut parsed.header, following, parsed.description.ccsid);
        let coding = Coding::new(parsed.description.encoding, parsed.description.ccsid);
        parsed.header.encode(&mut Writer::as_read(&mut out, coding));
    }
    out.extend_from_slice(&data[length..]);
    (first, out.freeze())
}

/// Returns the message with `properties` prepended in an MQRFH2, or unchanged if there are none. The header
/// uses the native encoding, and the data's character set if that is a common Latin page, otherwise UTF-8.
pub fn prepend_properties(
    properties: &Properties,
    description: DataDescription,
    data: &Bytes,
) -> (DataDescription, Bytes) {
    if properties.is_empty() {
        return (description, data.clone());
    }
    let ccsid = if description.ccsid.is_latin() { description.ccsid } else { Ccsid::UTF_8 };
    let described = DataDescription { format: FormatName::RF_HEADER_2, encoding: Encoding::NATIVE, ccsid };
    let mut header = Mqrfh2 { folders: properties.folders(), ..Mqrfh2::default() };
    set_description(&mut header, description, ccsid);
    header.ccsid = description.ccsid;
    let mut out = BytesMut::with_capacity(Mqrfh2::LEAST + data.len());
    header.encode(&mut Writer::new(&mut out, Coding::new(described.encoding, ccsid)));
    out.extend_from_slice(data);
    (described, out.freeze())
}

/// Updates `header`, whose own character set is `ccsid`, to describe `following`. Keeps MQCCSI_INHERIT if it
/// is still correct.
fn set_description(header: &mut Mqrfh2, following: DataDescription, ccsid: Ccsid) {
    (header.format, header.encoding) = (following.format, following.encoding);
    if header.ccsid.0 != following.ccsid.0 && !(header.ccsid == Ccsid::INHERIT && following.ccsid == ccsid) {
        header.ccsid = following.ccsid;
    }
}

/// The maximum number of consecutive MQRFH2 headers to parse. Any further ones are treated as data.
const HEADERS_MAX: usize = 256;

/// The consecutive MQRFH2 headers at the start of a message.
struct HeaderChain {
    headers: Vec<ParsedHeader>,
    /// The description of the data after the headers, which starts at offset `length`.
    next: DataDescription,
    length: usize,
}

struct ParsedHeader {
    /// The format, encoding and character set of this header itself.
    description: DataDescription,
    header: Mqrfh2,
    length: usize,
    /// One entry for each folder, which is `None` unless it is a valid property folder.
    folders: Vec<Option<PropertyFolder>>,
}

/// A folder that contains properties.
#[derive(Clone, Copy)]
struct PropertyFolder {
    /// Whether it has a property that [`has_compat_property`] counts.
    is_compatible: bool,
}

impl PropertyFolder {
    fn parse(text: &str) -> Option<Self> {
        let summary = FolderSummary::parse(text).ok().filter(|summary| summary.is_properties)?;
        Some(Self {
            is_compatible: summary.has_values && matches!(summary.name, "mcd" | "jms" | "usr" | "mqext"),
        })
    }
}

impl ParsedHeader {
    fn has_only_properties(&self) -> bool {
        !self.folders.is_empty() && self.folders.iter().all(Option::is_some)
    }
}

/// Fails with reason 2421, as MQPUT does, if an `mcd`, `jms`, `usr` or `mqext` folder cannot be parsed.
pub fn check_folders(description: DataDescription, data: &[u8]) -> Result<(), Reason> {
    const FOLDERS: [&str; 4] = ["mcd", "jms", "usr", "mqext"];
    let headers = parse_chain(description, data).headers;
    let mut texts = headers.iter().flat_map(|parsed| &parsed.header.folders);
    let is_malformed = |text: &String| {
        let name = text.trim_start().strip_prefix('<').unwrap_or_default();
        let name = name.split(|c: char| c == '>' || c == '/' || c.is_whitespace()).next();
        name.is_some_and(|name| FOLDERS.contains(&name)) && Folder::parse(text).is_err()
    };
    if texts.any(is_malformed) { Err(Reason::RFH_FORMAT_ERROR) } else { Ok(()) }
}

/// Parses the leading MQRFH2 headers. A header that cannot be decoded ends the chain and is treated as data.
fn parse_chain(description: DataDescription, data: &[u8]) -> HeaderChain {
    let mut chain = HeaderChain { headers: Vec::new(), next: description, length: 0 };
    while chain.next.format == FormatName::RF_HEADER_2 && chain.headers.len() < HEADERS_MAX {
        let described = chain.next;
        let rest = &data[chain.length..];
        let ccsid = Coding::detect(described.encoding, described.ccsid, rest).ccsid;
        let mut reader = Reader::new(rest, Coding::new(described.encoding, ccsid));
        let Ok(header) = Mqrfh2::decode(&mut reader) else { break };
        let length = reader.position();
        let folders = header.folders.iter().map(|text| PropertyFolder::parse(text)).collect();
        let inherits = matches!(header.ccsid, Ccsid::INHERIT | Ccsid::Q_MGR);
        chain.next = DataDescription {
            format: header.format,
            encoding: header.encoding,
            ccsid: if inherits { described.ccsid } else { header.ccsid },
        };
        chain.length += length;
        chain.headers.push(ParsedHeader {
            description: DataDescription { ccsid, ..described },
            header,
            length,
            folders,
        });
    }
    chain
}

#[cfg(test)]
mod tests;
