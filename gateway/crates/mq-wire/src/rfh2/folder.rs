//! MQRFH2 folders. A folder is one XML element, and its leaf elements are properties.
//!
//! Folders use only elements, attributes, and character and entity references. Declarations, processing instructions, comments
//! and CDATA are rejected.

use quick_xml::Reader;
use quick_xml::escape::{EscapeError, ParseCharRefError, resolve_xml_entity};
use quick_xml::events::{BytesRef, BytesStart, Event};

use super::PropertyValue;

/// Folders whose elements are properties, whatever they say (the IBM MQ reference, "Property names"). Those of
/// publish/subscribe commands (`psc`, `pscr`) are none.
const KNOWN: &[&str] =
    &["mcd", "jms", "usr", "mqext", "mq", "mq_usr", "mqema", "mqps", "mqtt", "sib", "sib_usr", "sib_context"];

/// Elements in each other. Names of properties have far fewer parts.
const DEPTH_MAX: usize = 64;

/// MQ_MAX_PROPERTY_NAME_LENGTH.
const NAME_BYTES_MAX: usize = 4095;

/// Bytes of all names of a folder together for a byte of its text. The names of groups stand in the text once, and in
/// those of all their members: without a bound a small message could take much memory.
const NAMES_PER_TEXT_MAX: usize = 8;

/// A folder that has been read.
#[derive(Debug, Clone, PartialEq)]
pub struct Folder {
    /// Its name.
    pub name: String,
    /// Whether its elements are properties: known for it, or with the attribute `content='properties'`.
    pub is_properties: bool,
    /// Its elements with a value, in order. Their folder is this one.
    pub properties: Vec<Property>,
}

/// A property.
#[derive(Debug, Clone, PartialEq)]
pub struct Property {
    /// The folder that it is in.
    pub folder: String,
    /// Its name there: the names of the elements around it and its own, with dots between.
    pub name: String,
    /// Its value.
    pub value: PropertyValue,
}

impl Property {
    /// Its name as an application knows it: with the folder before it. `usr` is left out, unless the name has a dot: what
    /// stands before that would be taken for the folder.
    pub fn full_name(&self) -> String {
        if self.folder == "usr" && !self.name.contains('.') {
            self.name.clone()
        } else {
            format!("{}.{}", self.folder, self.name)
        }
    }
}

/// The text is not a valid folder.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid MQRFH2 folder: {problem} at offset {offset}")]
pub struct FolderError {
    /// The byte offset of the tag, reference or text that is invalid.
    pub offset: usize,
    /// What is wrong.
    pub problem: &'static str,
}

impl Folder {
    /// Reads the text of a folder. Blanks and zeros around it are padding.
    pub fn parse(text: &str) -> Result<Self, FolderError> {
        let mut properties = Vec::new();
        let head = walk(text, &mut |open, value| {
            let names: Vec<_> = open.iter().map(|element| element.name).collect();
            let (folder, path) = names.split_first().map_or(("", &[][..]), |(folder, path)| (*folder, path));
            properties.push(Property { folder: folder.to_owned(), name: path.join("."), value });
        })?;
        Ok(Self { name: head.name.to_owned(), is_properties: head.is_properties, properties })
    }

    /// The text of a folder with these properties, which are those of it among these.
    pub(super) fn write(name: &str, properties: &[Property]) -> String {
        let mut text = format!("<{name}");
        let of_it = || properties.iter().filter(|property| property.folder == name);
        if of_it().any(|property| property.value == PropertyValue::Null) {
            text += " xmlns:xsi='http://www.w3.org/2001/XMLSchema-instance'";
        }
        if !KNOWN.contains(&name) {
            text += " content='properties'";
        }
        text.push('>');
        for property in of_it() {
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

/// What can be said of a folder without keeping what is in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Head<'a> {
    pub(super) name: &'a str,
    pub(super) is_properties: bool,
    /// Whether it has a property.
    pub(super) has_any: bool,
}

impl<'a> Head<'a> {
    /// Reads the text of a folder, all of it.
    pub(super) fn parse(text: &'a str) -> Result<Self, FolderError> {
        walk(text, &mut |_, _| ())
    }
}

/// Reads the text of a folder and calls `each` with the elements around each value, that of the folder first.
fn walk<'a>(
    text: &'a str,
    each: &mut dyn FnMut(&[Element<'a>], PropertyValue),
) -> Result<Head<'a>, FolderError> {
    let is_padding = |character: char| character.is_ascii_whitespace() || character == '\0';
    let xml = text.trim_start_matches(is_padding);
    let start = text.len() - xml.len();
    if !xml.starts_with('<') {
        return Err(FolderError { offset: start, problem: "expected an element" });
    }
    let mut reader = Reader::from_str(xml);
    reader.config_mut().expand_empty_elements = true;
    let (mut open, mut names_left) = (Vec::<Element<'a>>::new(), NAMES_PER_TEXT_MAX * text.len());
    let mut has_any = false;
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
                element.text.push(resolve(&reference).ok_or(error("unknown reference"))?);
            }
            (Event::End(_), Some(&mut Element { name, has_properties, .. })) => {
                if let Some(value) = value_of(&open, &mut names_left).map_err(error)? {
                    has_any = true;
                    each(&open, value);
                }
                open.pop();
                if open.is_empty() {
                    let offset = start + reader.buffer_position() as usize;
                    if !text.get(offset..).unwrap_or_default().chars().all(is_padding) {
                        return Err(FolderError { offset, problem: "data after the folder" });
                    }
                    return Ok(Head {
                        name,
                        is_properties: has_properties || KNOWN.contains(&name),
                        has_any,
                    });
                }
            }
            (Event::Eof, _) => return Err(error("missing end tag")),
            _ => return Err(error("unsupported XML construct")),
        }
    }
}

/// The value of the innermost of these elements, if it has one: the folder itself and groups have none.
fn value_of(open: &[Element<'_>], names_left: &mut usize) -> Result<Option<PropertyValue>, &'static str> {
    let Some((element, around)) = open.split_last() else { return Ok(None) };
    if element.has_elements && !element.text.trim().is_empty() {
        return Err("text mixed with elements");
    }
    if element.has_elements || around.is_empty() {
        return Ok(None);
    }
    let name_bytes = open.iter().skip(1).map(|element| element.name.len() + 1).sum::<usize>() - 1;
    *names_left = names_left
        .checked_sub(name_bytes)
        .filter(|_| name_bytes <= NAME_BYTES_MAX)
        .ok_or("names too long")?;
    let value = match element.nil {
        true => Some(PropertyValue::Null),
        false => PropertyValue::parse(&element.dt, element.text.clone()),
    };
    value.map(Some).ok_or("value does not match its type")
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
    /// Reads a start tag. `source` starts at the tag, so that the name can be borrowed from the folder's text.
    fn new(tag: &BytesStart<'_>, source: &'a str) -> Option<Self> {
        let name = source.get(1..=tag.name().0.len()).filter(|name| is_name(name))?;
        let mut element = Self { name, ..Self::default() };
        for attribute in tag.attributes().with_checks(false) {
            let attribute = attribute.ok().filter(|it| is_name(it.key.0) && !it.value.contains('<'))?;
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

/// Checks a name, which quick-xml does not. A dot is invalid because it separates the parts of a property name.
fn is_name(name: &str) -> bool {
    name.starts_with(|c: char| !c.is_ascii_digit() && c != '-')
        && !name.contains(|c: char| c.is_whitespace() || c.is_control() || "<>/='\"&!?.;,()[]{}".contains(c))
}

fn resolve(reference: &BytesRef<'_>) -> Option<char> {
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
    fn folders_as_clients_write_them() {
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
    fn what_is_no_folder_says_where() {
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
    fn names_take_no_more_memory_than_the_text_warrants() {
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
