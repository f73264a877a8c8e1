//! Prints a message as text: one field per line, followed by a hex dump of the data.

use std::io::{self, Write};

use super::Message;
use super::chain::{DisplayProperty, Header, Rfh2Folder};
use super::dump;
use super::field::{Field, Value};

/// The width of the field name column.
const NAMES_WIDTH: usize = 17;

/// Writes `message` as text.
pub(crate) fn print(message: &Message<'_>, out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "Message {}", message.number)?;
    writeln!(out, "  Message descriptor")?;
    print_fields(&message.descriptor, 4, out)?;
    for header in &message.parts.headers {
        print_header(header, out)?;
    }
    if let Some(problem) = &message.parts.problem {
        writeln!(out, "  {}; the rest is shown as data", sanitize(problem))?;
    }
    let (length, data) = (message.data_length(), message.data());
    let truncation_note =
        if data.len() == length { String::new() } else { format!("; showing the first {}", data.len()) };
    let format = match message.parts.description.format.text() {
        format if format.is_empty() => "no format".to_owned(),
        format => format!("format {}", sanitize(&format)),
    };
    let (at, ccsid) = (message.parts.data_offset, message.parts.description.ccsid);
    writeln!(
        out,
        "  Data: {} at offset {at}, {format}, character set {}{truncation_note}",
        user_input::count(length, "byte"),
        ccsid.0
    )?;
    dump::dump(data, ccsid, out)?;
    writeln!(out)
}

fn print_header(header: &Header, out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "  {} at offset {}, {} bytes", header.name, header.offset, header.length)?;
    print_fields(&header.fields, 4, out)?;
    for folder in &header.folders {
        print_folder(folder, out)?;
    }
    Ok(())
}

fn print_folder(folder: &Rfh2Folder, out: &mut impl Write) -> io::Result<()> {
    let parsed = match &folder.parsed {
        Ok(parsed) => parsed,
        Err(problem) => {
            return writeln!(out, "    {}: {}", sanitize(&problem.to_string()), sanitize(&folder.text));
        }
    };
    writeln!(out, "    folder {}", sanitize(&parsed.name))?;
    for DisplayProperty { name, kind, value } in &parsed.properties {
        let kind = if kind.is_empty() { String::new() } else { format!(" ({kind})") };
        let value = value.as_str().map_or_else(|| value.to_string(), quoted);
        let label = format!("{}{kind}", sanitize(name));
        writeln!(out, "      {label:width$}: {value}", width = NAMES_WIDTH - 2)?;
    }
    Ok(())
}

fn print_fields(fields: &[Field], indent: usize, out: &mut impl Write) -> io::Result<()> {
    for Field { name, value } in fields {
        write!(out, "{:indent$}{name:NAMES_WIDTH$}:", "")?;
        match value {
            Value::Number(number, meaning) => write!(out, " {number}{}", parenthesize(meaning))?,
            Value::Text(text, meaning) => write!(out, " {}{}", quoted(text), parenthesize(meaning))?,
            Value::Id(bytes) => {
                write!(out, " X'{}'{}", hex::encode_upper(bytes), parenthesize(&embedded_qmgr_name(bytes)))?;
            }
            Value::Numbers(numbers) => {
                let numbers: Vec<_> = numbers.iter().map(ToString::to_string).collect();
                write!(out, " {}", numbers.join(", "))?;
            }
            Value::Texts(texts) => {
                let texts: Vec<_> = texts.iter().map(|text| quoted(text)).collect();
                write!(out, " {}", texts.join(", "))?;
            }
            Value::Structure(inner) => {
                writeln!(out)?;
                print_fields(inner, indent + 2, out)?;
                continue;
            }
        }
        writeln!(out)?;
    }
    Ok(())
}

fn parenthesize(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!(" ({})", sanitize(text)) }
}

/// Returns the queue manager name embedded in an id that a queue manager generated (one that starts with
/// `AMQ `), or an empty string.
fn embedded_qmgr_name(id: &[u8]) -> String {
    let name = id.strip_prefix(b"AMQ ").and_then(|rest| rest.get(..12)).unwrap_or_default();
    let is_name = name.iter().all(|byte| mq_wire::is_name_byte(*byte) || *byte == b' ');
    if is_name { String::from_utf8_lossy(name).trim_end().to_owned() } else { String::new() }
}

fn quoted(text: &str) -> String {
    format!("'{}'", sanitize(text))
}

/// Replaces characters that could break the line or affect a terminal with `.`.
fn sanitize(text: &str) -> String {
    text.chars().map(|c| if is_safe_to_print(c) { c } else { '.' }).collect()
}

/// Returns `true` if `c` is neither a control character nor one that changes the layout of other characters.
fn is_safe_to_print(c: char) -> bool {
    let changes_layout = matches!(c, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}');
    !c.is_control() && !changes_layout
}
