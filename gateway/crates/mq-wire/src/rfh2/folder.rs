//! MQRFH2 folders. A folder is one XML element, and its leaf elements are properties.
//!
//! Folders use only elements, attributes, and character and entity references. Declarations, processing
//! instructions, comments and CDATA are rejected.

use quick_xml::Reader;
use quick_xml::escape::{EscapeError, ParseCharRefError, resolve_xml_entity};
use quick_xml::events::{BytesRef, BytesStart, Event};

use super::PropertyValue;

/// The folders that always contain properties, regardless of their attributes (see "Property names" in the
/// IBM MQ reference). The publish/subscribe command folders `psc` and `pscr` are not among them.
const PROPERTY_FOLDERS: &[&str] =
    &["mcd", "jms", "usr", "mqext", "mq", "mq_usr", "mqema", "mqps", "mqtt", "sib", "sib_usr", "sib_context"];

/// The maximum nesting depth of elements. Property names have far fewer parts in practice.
const DEPTH_MAX: usize = 64;

/// MQ_MAX_PROPERTY_NAME_LENGTH.
const NAME_BYTES_MAX: usize = 4095;

/// The maximum total length of a folder's property names, as a multiple of the length of its text. A group's
/// name appears once in the text but is repeated in every member's name, so without a limit a small message
/// could use a lot of memory.
const NAME_EXPANSION_MAX: usize = 8;

/// A parsed MQRFH2 folder.
#[derive(Debug, Clone, PartialEq)]
pub struct Folder {
    /// The name of the root element.
    pub name: String,
    /// Whether the folder contains properties, because it has a well-known name or the attribute
    /// `content='properties'`.
    pub is_properties: bool,
    /// The leaf elements, in order. The `folder` field of each is this folder's name.
    pub properties: Vec<Property>,
}

/// A message property.
#[derive(Debug, Clone, PartialEq)]
pub struct Property {
    /// The name of the folder that contains the property.
    pub folder: String,
    /// The name within the folder: the names of the enclosing elements and the leaf element, joined with
    /// dots.
    pub name: String,
    pub value: PropertyValue,
}

impl Property {
    /// Returns the name that applications use, with the folder as a prefix. The `usr` prefix is omitted
    /// unless the name contains a dot, because the first part would then be mistaken for the folder.
    pub fn full_name(&self) -> String {
        if self.folder == "usr" && !self.name.contains('.') {
            self.name.clone()
        } else {
            format!("{}.{}", self.folder, self.name)
        }
    }

    /// Returns whether this is the property `name` in a folder that the client has chosen. IBM's classes for Java put a
    /// plain name that starts with `mq` into the folder `mq`, and other clients put it into `usr`.
    pub(super) fn is_displaced(&self, name: &str) -> bool {
        self.name == name && name.starts_with("mq") && !name.contains('.')
    }
}

/// The text is not a valid folder.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid MQRFH2 folder: {problem} at offset {offset}")]
pub struct FolderError {
    /// The byte offset of the tag, reference or text that is invalid.
    pub offset: usize,
    /// A description of the error.
    pub problem: &'static str,
}

impl Folder {
    /// Parses the text of a folder. Leading and trailing blanks and zeros are ignored as padding.
    pub fn parse(text: &str) -> Result<Self, FolderError> {
        let mut properties = Vec::new();
        let summary = walk(text, &mut |open, value| {
            let names: Vec<_> = open.iter().map(|element| element.name).collect();
            let (folder, path) = names.split_first().map_or(("", &[][..]), |(folder, path)| (*folder, path));
            properties.push(Property { folder: folder.to_owned(), name: path.join("."), value });
        })?;
        Ok(Self { name: summary.name.to_owned(), is_properties: summary.is_properties, properties })
    }

    /// Serializes the folder `name`, using only the `properties` that belong to it.
    pub(super) fn write(name: &str, properties: &[Property]) -> String {
        let mut text = format!("<{name}");
        let members = || properties.iter().filter(|property| property.folder == name);
        if members().any(|property| property.value == PropertyValue::Null) {
            text += " xmlns:xsi='http://www.w3.org/2001/XMLSchema-instance'";
        }
        if !PROPERTY_FOLDERS.contains(&name) {
            text += " content='properties'";
        }
        text.push('>');
        for property in members() {
            let parts: Vec<_> = property.name.split('.').collect();
            let Some((last, groups)) = parts.split_last() else { continue };
            groups.iter().for_each(|group| text += &format!("<{group}>"));
            text += &format!("<{last}{}>", property.value.attribute());
            escape(&property.value.text(), &mut text);
            text += &format!("</{last}>");
            groups.iter().rev().for_each(|group| text += &format!("</{group}>"));
        }
        text + &format!("</{name}>")
    }
}

/// A summary of a folder, without its properties.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FolderSummary<'a> {
    pub(super) name: &'a str,
    pub(super) is_properties: bool,
    /// Whether the folder has at least one property.
    pub(super) has_values: bool,
}

impl<'a> FolderSummary<'a> {
    /// Validates the whole folder and returns its summary.
    pub(super) fn parse(text: &'a str) -> Result<Self, FolderError> {
        walk(text, &mut |_, _| ())
    }
}

/// Parses a folder and calls `each` with every value and its path of elements, starting with the folder's
/// root.
fn walk<'a>(
    text: &'a str,
    each: &mut dyn FnMut(&[Element<'a>], PropertyValue),
) -> Result<FolderSummary<'a>, FolderError> {
    let is_padding = |character: char| character.is_ascii_whitespace() || character == '\0';
    let xml = text.trim_start_matches(is_padding);
    let start = text.len() - xml.len();
    if !xml.starts_with('<') {
        return Err(FolderError { offset: start, problem: "expected an element" });
    }
    let mut reader = Reader::from_str(xml);
    reader.config_mut().expand_empty_elements = true;
    let (mut open, mut names_left) = (Vec::<Element<'a>>::new(), NAME_EXPANSION_MAX * text.len());
    let mut has_values = false;
    loop {
        let offset = start + reader.buffer_position() as usize;
        let error = |problem| FolderError { offset, problem };
        let rest = text.get(offset..).unwrap_or_default();
        match (reader.read_event().map_err(|_| error("malformed XML"))?, open.last_mut()) {
            (Event::Start(tag), parent) => {
                if let Some(parent) = parent {
                    parent.has_elements = true;
                }
                if open.len() == DEPTH_MAX {
                    return Err(error("elements nested too deeply"));
                }
                open.push(Element::new(&tag, rest).ok_or(error("invalid name or attribute"))?);
            }
            (Event::Text(characters), Some(element)) => element.text.push_str(&characters),
            (Event::GeneralRef(reference), Some(element)) => {
                element.text.push(resolve_entity(&reference).ok_or(error("unknown reference"))?);
            }
            (Event::End(_), Some(&mut Element { name, has_properties, .. })) => {
                if let Some(value) = leaf_value(&open, &mut names_left, offset)? {
                    has_values = true;
                    each(&open, value);
                }
                open.pop();
                if open.is_empty() {
                    let offset = start + reader.buffer_position() as usize;
                    if !text.get(offset..).unwrap_or_default().chars().all(is_padding) {
                        return Err(FolderError { offset, problem: "data after the folder" });
                    }
                    return Ok(FolderSummary {
                        name,
                        is_properties: has_properties || PROPERTY_FOLDERS.contains(&name),
                        has_values,
                    });
                }
            }
            (Event::Eof, _) => return Err(error("missing end tag")),
            _ => return Err(error("unsupported XML construct")),
        }
    }
}

/// Returns the value of the innermost open element, or `None` for the root or a group.
fn leaf_value(
    open: &[Element<'_>],
    names_left: &mut usize,
    offset: usize,
) -> Result<Option<PropertyValue>, FolderError> {
    let error = |problem| FolderError { offset, problem };
    let Some((element, ancestors)) = open.split_last() else { return Ok(None) };
    if element.has_elements && !element.text.trim().is_empty() {
        return Err(error("text mixed with elements"));
    }
    if element.has_elements || ancestors.is_empty() {
        return Ok(None);
    }
    let name_bytes = open.iter().skip(1).map(|element| element.name.len() + 1).sum::<usize>() - 1;
    *names_left = names_left
        .checked_sub(name_bytes)
        .filter(|_| name_bytes <= NAME_BYTES_MAX)
        .ok_or(error("names too long"))?;
    let value = match element.nil {
        true => Some(PropertyValue::Null),
        false => PropertyValue::parse(&element.dt, element.text.clone()),
    };
    value.map(Some).ok_or(error("value does not match its type"))
}

fn escape(text: &str, out: &mut String) {
    for character in text.chars() {
        match character {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            '\'' => out.push_str("&apos;"),
            _ => out.push(character),
        }
    }
}

/// An element whose end tag has not been read yet.
#[derive(Default)]
struct Element<'a> {
    name: &'a str,
    dt: String,
    /// Whether it has the attribute `content='properties'`.
    has_properties: bool,
    nil: bool,
    has_elements: bool,
    text: String,
}

impl<'a> Element<'a> {
    /// Parses a start tag. `source` starts at the tag, so that the name can be borrowed from the folder's
    /// text.
    fn new(tag: &BytesStart<'_>, source: &'a str) -> Option<Self> {
        let name = source.get(1..=tag.name().0.len()).filter(|name| is_valid_xml_name(name))?;
        let mut element = Self { name, ..Self::default() };
        for attribute in tag.attributes().with_checks(false) {
            let attribute =
                attribute.ok().filter(|it| is_valid_xml_name(it.key.0) && !it.value.contains('<'))?;
            match attribute.key.0 {
                "dt" => element.dt = attribute.value.into_owned(),
                "content" => element.has_properties = attribute.value == "properties",
                "xsi:nil" => element.nil = matches!(&*attribute.value, "true" | "1"),
                _ => {}
            }
        }
        Some(element)
    }
}

/// Validates an XML name, because quick-xml does not. A dot is invalid because it separates the parts of a
/// property name.
fn is_valid_xml_name(name: &str) -> bool {
    name.starts_with(|c: char| !c.is_ascii_digit() && c != '-')
        && !name.contains(|c: char| c.is_whitespace() || c.is_control() || "<>/='\"&!?.;,()[]{}".contains(c))
}

fn resolve_entity(reference: &BytesRef<'_>) -> Option<char> {
    match reference.resolve_char_ref() {
        Ok(None) => resolve_xml_entity(reference)?.chars().next(),
        Ok(character) => character,
        // A property may contain characters that XML forbids, such as NUL.
        Err(quick_xml::Error::Escape(EscapeError::InvalidCharRef(ParseCharRefError::IllegalCharacter(
            code,
        )))) => char::from_u32(code),
        Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, name: &str, is_properties: bool, expected: &[(&str, PropertyValue)]) {
        let folder = Folder::parse(text).unwrap();
        assert_eq!((folder.name.as_str(), folder.is_properties), (name, is_properties), "{text}");
        let found: Vec<_> = folder.properties.iter().map(|p| (p.name.as_str(), p.value.clone())).collect();
        assert_eq!(found, expected, "{text}");
    }

    fn string(text: &str) -> PropertyValue {
        PropertyValue::String(text.to_owned())
    }

    #[test]
    fn parses_typical_client_folders() {
        check("<mcd><Msd>jms_text</Msd></mcd>  ", "mcd", true, &[("Msd", string("jms_text"))]);
        check(
            "<jms><Dst>queue:///Q1</Dst><Tms>1700000000000</Tms><Dlv>2</Dlv></jms> ",
            "jms",
            true,
            &[("Dst", string("queue:///Q1")), ("Tms", string("1700000000000")), ("Dlv", string("2"))],
        );
        check(
            "<usr><count dt='i4'>5</count><ok dt=\"boolean\">1</ok><none xsi:nil='true'></none></usr>\0",
            "usr",
            true,
            &[
                ("count", PropertyValue::Int32(5)),
                ("ok", PropertyValue::Boolean(true)),
                ("none", PropertyValue::Null),
            ],
        );
        check("<psc><Command>RegPub</Command></psc>", "psc", false, &[("Command", string("RegPub"))]);
        check(
            "<app content='properties'>\n <a>\n  <b>x</b> <c/>\n </a>\n</app>",
            "app",
            true,
            &[("a.b", string("x")), ("a.c", string(""))],
        );
        check("<usr/>", "usr", true, &[]);
        check(" <usr><a>\r\n\0&#0;&#1;]]></a></usr>", "usr", true, &[("a", string("\r\n\0\0\u{1}]]>"))]);
        check("<usr>text</usr>", "usr", true, &[]);
        check(
            "<usr ><a  dt = 'string' >&lt;&amp;&gt;&quot;&apos;&#65;&#x20AC; \u{e4}</a ></usr >",
            "usr",
            true,
            &[("a", string("<&>\"'A€ ä"))],
        );
    }

    #[test]
    fn invalid_folder_reports_offset() {
        for (text, offset) in [
            ("", 0),
            ("text", 0),
            ("<", 0),
            ("<usr", 0),
            ("<usr>", 5),
            ("<usr><a>1</a>", 13),
            ("<usr></mcd>", 5),
            ("<usr/><usr/>", 6),
            ("<usr><a b></a></usr>", 5),
            ("<usr><a b=1></a></usr>", 5),
            ("<usr><a b='1></a></usr>", 5),
            ("<usr>&no;</usr>", 5),
            ("<usr>&#xD800;</usr>", 5),
            ("<usr>&amp</usr>", 5),
            ("<usr><a dt='i4'>x</a></usr>", 17),
            ("<usr>text<a/></usr>", 13),
            ("<!-- --><usr/>", 0),
            ("<1/>", 0),
            ("<?xml version='1.0'?><usr/>", 0),
            ("<!DOCTYPE usr [<!ENTITY a 'b'>]><usr/>", 0),
            ("<usr><a><![CDATA[x]]></a></usr>", 8),
            ("<usr><a.b/></usr>", 5),
            ("\u{feff}<usr/>", 0),
        ] {
            assert_eq!(Folder::parse(text).map_err(|error| error.offset), Err(offset), "{text}");
        }
        let deep = "<a>".repeat(100_000);
        assert_eq!(Folder::parse(&deep).unwrap_err().offset, 3 * DEPTH_MAX);
    }

    #[test]
    fn rejects_excessive_name_expansion() {
        let problem = |text: String| Folder::parse(&text).map_err(|error| error.problem);
        let group = |name: usize, members: usize| {
            let (name, members) = ("g".repeat(name), "<a/>".repeat(members));
            format!("<usr><{name}>{members}</{name}></usr>")
        };
        assert_eq!(problem(group(5_000, 1)), Err("names too long"));
        assert_eq!(problem(group(1_000, 1_000)), Err("names too long"));
        assert_eq!(problem(group(20, 1_000)).map(|folder| folder.properties.len()), Ok(1_000));
    }
}
