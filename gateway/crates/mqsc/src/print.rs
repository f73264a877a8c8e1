//! Formats outcomes as runmqsc does, and definitions as MQSC that recreates the same object.

use std::fmt::Write as _;

use crate::amq::Amq;
use crate::attributes::Attributes;
use crate::command::Name;
use crate::kind::{Namespace, ObjectKind};
use crate::outcome::{DisplayedObject, Outcome};
use crate::secret::{HIDDEN, is_sensitive};
use crate::table::{Row, ValueType, row, rows};
use crate::value::Value;
use crate::verb::Verb;
use crate::words::{Attribute, Keyword};

/// Formats an outcome as runmqsc does. Every line ends with a newline.
pub fn print_outcome(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Done { message } => format!("{}: {}\n", message.with_letter(), message.text()),
        Outcome::Displayed(objects) => objects.iter().map(print_object).collect(),
        Outcome::Failed(refusal) => format!("{}: {refusal}.\n", refusal.amq().with_letter()),
    }
}

/// Formats one displayed object with its heading.
pub fn print_object(object: &DisplayedObject) -> String {
    let message = Amq::displayed(object.kind);
    format!("{}: {}\n{}", message.with_letter(), message.text(), format_columns(&displayed_items(object)))
}

/// Returns the name, type and attributes of an object as DISPLAY shows them, each as KEYWORD(value) or a bare
/// keyword.
pub fn displayed_items(object: &DisplayedObject) -> Vec<String> {
    let kind = object.kind;
    let mut items = vec![format!("{}({})", kind.name_word(), object.name)];
    items.extend(kind.type_words().map(|(word, value)| format!("{word}({value})")));
    items.extend(
        object
            .attributes
            .iter()
            .filter_map(|(attribute, value)| Some(format_for_display(row(kind, *attribute)?, value))),
    );
    items
}

/// Formats an object as a multi-line DEFINE command. The queue manager becomes an ALTER command, and a
/// CHLAUTH or AUTHREC record a SET command.
///
/// Read-only attributes and passwords are omitted.
pub fn definition(kind: ObjectKind, name: Name, attributes: &Attributes, replace: bool) -> String {
    if matches!(kind.namespace(), Namespace::ChannelAuth | Namespace::Authority) {
        return record_definition(kind, name, attributes);
    }
    let (verb, mut text) = match kind {
        ObjectKind::QueueManager => (Verb::Alter, "ALTER QMGR".to_owned()),
        _ => (Verb::Define, format!("DEFINE {}({})", kind.noun(), quoted(&name.to_string()))),
    };
    if !kind.is_queue()
        && let Some((word, value)) = kind.type_words()
    {
        _ = write!(text, " {word}({value})");
    }
    if replace && verb == Verb::Define {
        text.push_str(" +\n   REPLACE");
    }
    for row in rows(kind).filter(|row| row.allows(verb) && !row.is_secret()) {
        if let Some(value) = attributes.get(row.attribute()) {
            _ = write!(text, " +\n   {}", format_for_script(row, value));
        }
    }
    text.push('\n');
    text
}

/// Formats a CHLAUTH or AUTHREC record as a SET command that overwrites any existing record.
fn record_definition(kind: ObjectKind, name: Name, attributes: &Attributes) -> String {
    let word = |attribute| attributes.keyword(attribute).map_or("", Keyword::word);
    if kind == ObjectKind::AuthorityRecord {
        let (entity, target_type) =
            (attributes.text(Attribute::ENTITY).unwrap_or_default(), word(Attribute::OBJTYPE));
        // There is only one queue manager, so the command for its record has no PROFILE parameter.
        let profile = match target_type {
            "QMGR" => String::new(),
            _ => format!("PROFILE({}) ", quoted(&name.to_string())),
        };
        let granted: Vec<_> = attributes.list(Attribute::AUTHLIST).unwrap_or_default().iter().collect();
        let granted: Vec<_> =
            granted.iter().map(|value| format_value(ValueType::Flag, value, str::to_owned)).collect();
        let (entity, granted) = (quoted(entity), granted.join(","));
        return format!(
            "SET AUTHREC {profile}OBJTYPE({target_type}) {}({entity}) +\n   AUTHRMV(ALL) AUTHADD({granted})\n",
            word(Attribute::ENTTYPE)
        );
    }
    let (word, value) = kind.type_words().unwrap_or_default();
    let mut text = format!("SET CHLAUTH({}) {word}({value}) ACTION(REPLACE)", quoted(&name.to_string()));
    let is_blank = |value: &Value| match value {
        Value::Text(text) => text.is_empty(),
        Value::List(items) => items.is_empty(),
        _ => false,
    };
    for row in rows(kind).filter(|row| row.allows(Verb::Set)) {
        if let Some(value) = attributes.get(row.attribute()).filter(|value| !is_blank(value)) {
            _ = write!(text, " +\n   {}", format_for_script(row, value));
        }
    }
    text.push('\n');
    text
}

/// Formats the attributes that a command sets, each preceded by a blank. Sensitive values are masked.
pub(crate) fn format_settings(kind: ObjectKind, attributes: &Attributes) -> String {
    let given = attributes.iter().filter_map(|(attribute, value)| {
        let row = row(kind, attribute)?;
        Some(if is_sensitive(attribute) {
            format!(" {attribute}({HIDDEN})")
        } else {
            format!(" {}", format_for_script(row, value))
        })
    });
    given.collect()
}

/// Formats an attribute as DISPLAY shows it.
fn format_for_display(row: &Row, value: &Value) -> String {
    if row.is_secret() && *value != Value::Text(String::new()) {
        return format!("{}({HIDDEN})", row.attribute());
    }
    if let (Attribute::QTIME, Value::List(items)) = (row.attribute(), value) {
        let items: Vec<_> =
            items.iter().map(|item| format_value(row.values(), item, str::to_owned)).collect();
        return format!("QTIME({})", items.join(", "));
    }
    format_attribute(row, value, |text| if text.is_empty() { " ".to_owned() } else { escape_newlines(text) })
}

/// Escapes newlines, because applications control some values, such as APPLTAG, and must not be able to add
/// lines to the output.
fn escape_newlines(text: &str) -> String {
    text.replace('\n', "\\n")
}

/// Formats an attribute as it is written in a script.
fn format_for_script(row: &Row, value: &Value) -> String {
    format_attribute(row, value, quoted)
}

fn format_attribute(row: &Row, value: &Value, text: fn(&str) -> String) -> String {
    let word = row.word();
    match value {
        Value::Flag(true) => word.to_string(),
        Value::Flag(false) => format!("NO{word}"),
        value => [word, "(", &format_value(row.values(), value, text), ")"].concat(),
    }
}

fn format_value(values: ValueType, value: &Value, text: fn(&str) -> String) -> String {
    match value {
        Value::Int(number) => {
            values.keyword_for(*number).map_or_else(|| number.to_string(), |keyword| keyword.to_string())
        }
        Value::Text(word) if matches!(values, ValueType::Choice(_)) => word.clone(),
        Value::Text(value) => text(value),
        Value::Name(name) => text(&name.to_string()),
        Value::Keyword(keyword) => keyword.to_string(),
        Value::Flag(on) => i32::from(*on).to_string(),
        Value::List(items) if items.is_empty() => text(""),
        Value::List(items) => {
            let target_type =
                if let ValueType::List { of: target_type, .. } = values { *target_type } else { values };
            let items: Vec<_> = items.iter().map(|item| format_value(target_type, item, text)).collect();
            items.join(",")
        }
    }
}

pub(crate) fn quoted(text: &str) -> String {
    if text.is_empty() { "' '".to_owned() } else { format!("'{}'", text.replace('\'', "''")) }
}

/// Lays out items in two columns. The first is 40 wide and takes items of fewer than 38 characters. The
/// second takes items of at most 36.
fn format_columns(items: &[String]) -> String {
    let (mut lines, blanks) = (String::with_capacity(44 * items.len()), " ".repeat(40));
    let mut first: Option<&str> = None;
    for item in items {
        let length = item.chars().count();
        match first.take() {
            Some(left) if length <= 36 => {
                lines.extend(["   ", left, &blanks[left.chars().count()..], item, "\n"]);
            }
            Some(left) => _ = writeln!(lines, "   {left}\n   {item}"),
            None if length >= 38 => _ = writeln!(lines, "   {item}"),
            None => first = Some(item),
        }
    }
    if let Some(left) = first {
        _ = writeln!(lines, "   {left}");
    }
    lines
}

#[cfg(test)]
mod tests {
    use mq_wire::{Chars, QName};

    use super::*;
    use crate::read_command;

    #[test]
    fn records_print_as_set_commands() {
        let name = |text: &str| Name::from(QName(Chars::truncated(text)));
        let words = |words: &[Keyword]| Value::List(words.iter().copied().map(Value::Keyword).collect());
        let record = [
            (Attribute::OBJTYPE, Value::Keyword(Keyword::QUEUE)),
            (Attribute::ENTTYPE, Value::Keyword(Keyword::GROUP)),
            (Attribute::ENTITY, Value::Text("shop".to_owned())),
            (Attribute::AUTHLIST, words(&[Keyword::PUT, Keyword::GET])),
        ];
        let text =
            definition(ObjectKind::AuthorityRecord, name("SHOP.**"), &record.into_iter().collect(), false);
        let expected = "SET AUTHREC PROFILE('SHOP.**') OBJTYPE(QUEUE) GROUP('shop') +\n   AUTHRMV(ALL) AUTHADD(PUT,GET)\n";
        assert_eq!(text, expected);
        read_command(&text).unwrap();
        let record = [
            (Attribute::ADDRESS, Value::Text("10.*".to_owned())),
            (Attribute::USERSRC, Value::Keyword(Keyword::NOACCESS)),
            (Attribute::MCAUSER, Value::Text(String::new())),
        ];
        let text = definition(ObjectKind::AddressMap, name("APP.*"), &record.into_iter().collect(), false);
        let expected = "SET CHLAUTH('APP.*') TYPE(ADDRESSMAP) ACTION(REPLACE) +\n   ADDRESS('10.*') +\n   USERSRC(NOACCESS)\n";
        assert_eq!(text, expected);
        read_command(&text).unwrap();
    }
}
