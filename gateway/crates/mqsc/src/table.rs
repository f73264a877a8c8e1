//! The attribute tables.
//!
//! One row describes an attribute for a set of object kinds. It drives validation, defaults, DISPLAY, and the
//! numbers used by MQINQ and PCF. Rows are listed in print order.

mod administration;
mod authentication;
mod channel;
mod publish;
mod queue;
mod queue_manager;
mod status;

use mq_wire::{Chars, ObjectName};

use crate::kind::{Kinds, ObjectKind};
use crate::parse::Word;
use crate::value::{Value, ValueError};
use crate::verb::Verb;
use crate::words::{Attribute, ExtraAttribute, Keyword, is_extra_attribute};

/// The description of one attribute for a set of object kinds.
#[derive(Debug)]
pub struct Row {
    attribute: Attribute,
    word: &'static str,
    kinds: Kinds,
    selector: i32,
    values: ValueType,
    default: DefaultValue,
    verbs: &'static [Verb],
    effect: Effect,
    secret: bool,
}

/// The type and range of an attribute's values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueType {
    /// An integer.
    Int {
        /// The minimum value.
        min: i32,
        /// The maximum value.
        max: i32,
        /// Keywords for special values, which may be outside the range.
        words: &'static [(Keyword, i32)],
    },
    /// A string of limited length.
    Text {
        /// The maximum number of characters, which is also the fixed length in MQINQ.
        max: usize,
    },
    /// An object name of up to 48 characters, or blank.
    Name,
    /// One keyword from a fixed list. Each keyword has a number in MQINQ and PCF.
    Choice(&'static [(Keyword, i32)]),
    /// A bare keyword, or the keyword prefixed with NO. MQINQ and PCF use 1 and 0.
    Flag,
    /// A list of values.
    List {
        /// The item type.
        of: &'static ValueType,
        /// The maximum number of items.
        max: usize,
    },
}

/// Whether an attribute has an effect. Every attribute is validated, stored and displayed regardless.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// The attribute takes effect.
    Now,
    /// The attribute takes effect only if the configuration allows it.
    IfAllowed,
    /// The attribute is not implemented in this version.
    Later,
    /// The attribute belongs to an unsupported MQ feature, such as clusters.
    Never,
}

/// The default value of an attribute.
#[derive(Debug, Clone, Copy)]
enum DefaultValue {
    /// No default. The queue manager supplies the value, or it is absent until it is set.
    Unset,
    /// A blank name, an empty string or an empty list.
    Blank,
    Int(i32),
    Word(Keyword),
    Flag(bool),
    /// A list with one keyword.
    KeywordList(Keyword),
    Name(&'static str),
    Text(&'static str),
}

/// Returns `true` if DISPLAY shows the attribute even when it is not requested. For example, a channel status
/// is of no use without its channel partner.
pub(crate) fn is_always_shown(kind: ObjectKind, attribute: Attribute) -> bool {
    kind == ObjectKind::ChannelStatus && status::CHANNEL_STATUS_ALWAYS.contains(&attribute)
}

/// The verbs allowed for a settable attribute.
const SET: &[Verb] = &[Verb::Define, Verb::Alter, Verb::Set, Verb::Display];
/// The verbs allowed for a read-only attribute.
const READ_ONLY: &[Verb] = &[Verb::Display];
/// The placeholder selector for an attribute whose selector is not known.
const UNNUMBERED: i32 = 0;

const fn set(
    kinds: Kinds,
    attribute: Attribute,
    selector: i32,
    values: ValueType,
    default: DefaultValue,
) -> Row {
    Row {
        attribute,
        word: attribute.word(),
        kinds,
        selector,
        values,
        default,
        verbs: SET,
        effect: Effect::Now,
        secret: false,
    }
}

const fn read_only(kinds: Kinds, attribute: Attribute, selector: i32, values: ValueType) -> Row {
    Row { verbs: READ_ONLY, ..set(kinds, attribute, selector, values, DefaultValue::Unset) }
}

/// Builds the row for an attribute that has no effect and exists only on some MQ platforms or versions. An
/// object has it only if it was specified, so that a dump still loads where the attribute is unknown.
const fn optional_row(
    kinds: Kinds,
    (word, attribute): ExtraAttribute,
    selector: i32,
    values: ValueType,
) -> Row {
    Row { word, ..set(kinds, attribute, selector, values, DefaultValue::Unset).unsupported() }
}

/// Builds the row for the size of a queue file or of a part of the log. Monitoring tools request these sizes,
/// although the gateway has no such files.
const fn file_size(kinds: Kinds, added: ExtraAttribute, selector: i32) -> Row {
    Row { word: added.0, ..read_only(kinds, added.1, selector, int(0, i32::MAX)) }
}

impl Row {
    const fn config_dependent(mut self) -> Self {
        self.effect = Effect::IfAllowed;
        self
    }

    const fn not_implemented(mut self) -> Self {
        self.effect = Effect::Later;
        self
    }

    const fn unsupported(mut self) -> Self {
        self.effect = Effect::Never;
        self
    }

    /// Marks the value as secret, so that it is never displayed.
    const fn secret(mut self) -> Self {
        self.secret = true;
        self
    }
}

const fn int(min: i32, max: i32) -> ValueType {
    ValueType::Int { min, max, words: &[] }
}

const fn text(max: usize) -> ValueType {
    ValueType::Text { max }
}

/// Keyword choices that many attributes share, with their numbers.
mod choices {
    use Keyword::*;

    use super::{Keyword, ValueType};

    pub(super) const NO_YES: ValueType = ValueType::Choice(&[(NO, 0), (YES, 1)]);
    /// Event switches and similar attributes (MQEVR).
    pub(super) const SWITCH: ValueType = ValueType::Choice(&[(ENABLED, 1), (DISABLED, 0)]);
    /// PUT and GET (MQQA). The numbers are inverted because the MQI attribute means "inhibit".
    pub(super) const ALLOWED: ValueType = ValueType::Choice(&[(ENABLED, 0), (DISABLED, 1)]);
    pub(super) const OFF_ON: ValueType = ValueType::Choice(&[(OFF, 0), (ON, 1)]);
    pub(super) const QMGR_OFF_ON: ValueType = ValueType::Choice(&[(QMGR, -3), (OFF, 0), (ON, 1)]);
    /// The monitoring levels of an object (MQMON).
    pub(super) const QMGR_LEVEL: ValueType =
        ValueType::Choice(&[(QMGR, -3), (OFF, 0), (LOW, 17), (MEDIUM, 33), (HIGH, 65)]);
    /// The monitoring levels of the queue manager.
    pub(super) const NONE_LEVEL: ValueType =
        ValueType::Choice(&[(NONE, -1), (OFF, 0), (LOW, 17), (MEDIUM, 33), (HIGH, 65)]);
    pub(super) const OFF_ON_NONE: ValueType = ValueType::Choice(&[(NONE, -1), (OFF, 0), (ON, 1)]);
}

/// Iterates over the rows of `kind` in print order.
pub fn rows(kind: ObjectKind) -> impl Iterator<Item = &'static Row> {
    let table = match kind {
        ObjectKind::QueueManager => queue_manager::ROWS,
        ObjectKind::LocalQueue
        | ObjectKind::ModelQueue
        | ObjectKind::AliasQueue
        | ObjectKind::RemoteQueue => queue::ROWS,
        kind if kind.is_channel() => channel::ROWS,
        ObjectKind::Process => administration::PROCESS,
        ObjectKind::Namelist => administration::NAMELIST,
        ObjectKind::Listener => administration::LISTENER,
        ObjectKind::Service => administration::SERVICE,
        ObjectKind::Topic => publish::TOPIC,
        ObjectKind::Subscription => publish::SUBSCRIPTION,
        ObjectKind::CommInfo => publish::COMM_INFO,
        ObjectKind::AuthorityRecord | ObjectKind::EntityAuthority => authentication::AUTHORITY,
        ObjectKind::ChannelCheck => authentication::CHANNEL_CHECK,
        ObjectKind::QueueStatus => status::QUEUE,
        ObjectKind::QueueHandle => status::QUEUE_HANDLE,
        ObjectKind::QueueStatistics => status::QUEUE_STATISTICS,
        ObjectKind::Connection | ObjectKind::ConnectionHandle => status::CONNECTION,
        ObjectKind::ChannelStatus => status::CHANNEL_STATUS,
        ObjectKind::ListenerStatus => status::LISTENER,
        ObjectKind::ServiceStatus => status::SERVICE,
        ObjectKind::QueueManagerStatus => status::QUEUE_MANAGER,
        kind if Kinds::AUTH_INFOS.contains(kind) => authentication::AUTH_INFO,
        _ => authentication::CHANNEL_AUTH,
    };
    table.iter().filter(move |row| row.kinds.contains(kind))
}

/// Returns the row of an attribute, if objects of this kind have it.
pub fn row(kind: ObjectKind, attribute: Attribute) -> Option<&'static Row> {
    rows(kind).find(|row| row.attribute == attribute)
}

/// Returns the row with this MQINQ, MQSET and PCF selector.
pub fn row_by_selector(kind: ObjectKind, selector: i32) -> Option<&'static Row> {
    rows(kind).find(|row| row.selector == selector && selector != UNNUMBERED)
}

/// Returns the attributes of a DISPLAY group keyword, such as EVENT.
pub(crate) fn group(kind: ObjectKind, word: &str) -> Option<&'static [Attribute]> {
    (kind == ObjectKind::QueueManager && word == "EVENT").then_some(queue_manager::EVENTS)
}

impl Row {
    /// Returns the attribute that this row describes.
    pub fn attribute(&self) -> Attribute {
        self.attribute
    }

    /// Returns the attribute's MQSC keyword. For attributes added after [`Attribute`] was released, it
    /// differs from the variant's keyword.
    pub fn word(&self) -> &'static str {
        self.word
    }

    /// Returns `true` if `word` names this row, given that it maps to the row's `Attribute` variant.
    /// Attributes added later reuse the variant of another keyword.
    pub(crate) fn matches_word(&self, word: &str) -> bool {
        if is_extra_attribute(self.word) || is_extra_attribute(word) { self.word == word } else { true }
    }

    /// Returns the attribute's selector in MQINQ, MQSET and PCF.
    pub fn selector(&self) -> Option<i32> {
        (self.selector != UNNUMBERED).then_some(self.selector)
    }

    /// Returns the type and range of the attribute's values.
    pub fn values(&self) -> ValueType {
        self.values
    }

    /// Returns whether the attribute has an effect.
    pub fn effect(&self) -> Effect {
        self.effect
    }

    /// Returns `true` if the value is a password that is never displayed.
    pub fn is_secret(&self) -> bool {
        self.secret
    }

    /// Returns `true` if the attribute may be used with `verb`.
    pub fn allows(&self, verb: Verb) -> bool {
        self.verbs.contains(&verb)
    }

    /// Returns the value that the default object has in a new queue manager. Returns `None` for read-only
    /// attributes and others without a default.
    pub fn default_value(&self) -> Option<Value> {
        Some(match self.default {
            DefaultValue::Unset => return None,
            DefaultValue::Blank => match self.values {
                ValueType::Name => Value::Name(ObjectName::BLANK),
                ValueType::List { .. } => Value::List(Vec::new()),
                _ => Value::Text(String::new()),
            },
            DefaultValue::Int(number) => Value::Int(number),
            DefaultValue::Word(keyword) => Value::Keyword(keyword),
            DefaultValue::Flag(on) => Value::Flag(on),
            DefaultValue::KeywordList(keyword) => Value::List(vec![Value::Keyword(keyword)]),
            DefaultValue::Name(name) => Value::Name(ObjectName(Chars::truncated(name))),
            DefaultValue::Text(text) => Value::Text(text.to_owned()),
        })
    }

    /// Returns the value as MQINQ and PCF report it, if they report it as an integer.
    pub fn number(&self, value: &Value) -> Option<i32> {
        self.values.number(value)
    }

    /// Returns the value as MQINQ and PCF report a string, padded with blanks to its fixed length. Secrets
    /// are masked.
    pub fn characters(&self, value: &Value) -> Option<Vec<u8>> {
        let (text, length) = match (self.values, value) {
            (ValueType::Text { max }, Value::Text(text)) if self.secret && !text.is_empty() => {
                (crate::secret::HIDDEN.to_owned(), max)
            }
            (ValueType::Text { max }, Value::Text(text)) => (text.clone(), max),
            (ValueType::Name, Value::Name(name)) => return Some(name.0.as_bytes().to_vec()),
            _ => return None,
        };
        // Encode as ISO 8859-1, the queue manager's default code page. Other characters become `?`.
        let mut bytes: Vec<u8> = text.chars().map(|c| u8::try_from(c).unwrap_or(b'?')).collect();
        bytes.resize(length, b' ');
        Some(bytes)
    }

    /// Converts an MQSET or PCF integer to a value.
    pub fn value_from_number(&self, number: i32) -> Result<Value, ValueError> {
        self.values.value_from_number(number)
    }

    /// Converts an MQSET or PCF string to a value.
    pub fn value_from_characters(&self, characters: &[u8]) -> Result<Value, ValueError> {
        let text: String = characters.iter().map(|byte| char::from(*byte)).collect();
        self.values.read_one(text.trim_end_matches([' ', '\0']), true)
    }

    /// Returns the keyword for a special integer value, if it has one.
    pub fn keyword_for(&self, number: i32) -> Option<Keyword> {
        self.values.keyword_for(number)
    }

    /// Validates a value for this attribute.
    pub fn check(&self, value: &Value) -> Result<(), ValueError> {
        self.values.check(value)?;
        match (self.values, value) {
            (ValueType::Text { max }, Value::Text(text)) if self.is_copied_to_fixed_field() => {
                check_fixed_field(text, max)
            }
            _ => Ok(()),
        }
    }

    /// Returns `true` if the text is used in a fixed-length field, either in a trigger message or as a user
    /// id. A substituted or truncated character would name a different program or user there.
    fn is_copied_to_fixed_field(&self) -> bool {
        use Attribute::{APPLICID, CLNTUSER, ENVRDATA, MCAUSER, TRIGDATA, USERDATA};
        matches!(self.attribute, APPLICID | CLNTUSER | ENVRDATA | MCAUSER | TRIGDATA | USERDATA)
    }

    /// Parses the words between the parentheses into a value.
    pub(crate) fn read(&self, words: &[Word]) -> Result<Value, ValueError> {
        if let ValueType::List { of: item_type, max } = self.values {
            if words.len() > max {
                return Err(too_many_values_error(words, max));
            }
            if let [only] = words
                && only.text.trim().is_empty()
                && !matches!(item_type, ValueType::Choice(_))
            {
                return Ok(Value::List(Vec::new()));
            }
            let items = words.iter().map(|word| item_type.read_one(&word.value(), word.quoted));
            return if words.is_empty() {
                Err(ValueError::Empty)
            } else {
                items.collect::<Result<_, _>>().map(Value::List)
            };
        }
        match words {
            [] => Err(ValueError::Empty),
            [word] => {
                let value = self.values.read_one(&word.value(), word.quoted)?;
                self.check(&value).map(|()| value)
            }
            several => Err(too_many_values_error(several, 1)),
        }
    }
}

impl ValueType {
    /// Returns the choices that have no [`Keyword`] variant, because that enum is exhaustive and part of the
    /// released API. They are stored as text.
    pub(crate) fn extra_keywords(&self) -> &'static [(&'static str, i32)] {
        match *self {
            channel::COMPRESSION => &[("LZ4FAST", 16), ("LZ4HIGH", 32)],
            queue_manager::SUITE_B => &[("128_BIT", 2), ("192_BIT", 4)],
            queue_manager::EVENT_SCOPE => &[("FAILURES", 0), ("ALLCONNS", 1), ("ALLCHECKS", 2)],
            _ => &[],
        }
    }

    fn extra_keyword_number(&self, text: &str) -> Option<i32> {
        self.extra_keywords().iter().find(|(word, _)| *word == text).map(|(_, number)| *number)
    }

    fn invalid_choice(&self, value: &str, words: &[(Keyword, i32)]) -> ValueError {
        let added = self.extra_keywords().iter().map(|(word, _)| *word);
        let allowed: Vec<_> = words.iter().map(|(keyword, _)| keyword.word()).chain(added).collect();
        ValueError::NotChoice { value: value.to_owned(), allowed: allowed.join(", ") }
    }

    pub(crate) fn value_from_number(&self, number: i32) -> Result<Value, ValueError> {
        if let Some((word, _)) = self.extra_keywords().iter().find(|(_, known)| *known == number) {
            return Ok(Value::Text((*word).to_owned()));
        }
        let value = match *self {
            Self::Flag => match number {
                0 => Value::Flag(false),
                1 => Value::Flag(true),
                _ => return Err(ValueError::Range { value: number.to_string(), min: 0, max: 1 }),
            },
            Self::Choice(words) => {
                let found = words.iter().find(|(_, known)| *known == number);
                let (keyword, _) = found.ok_or_else(|| self.invalid_choice(&number.to_string(), words))?;
                Value::Keyword(*keyword)
            }
            _ => Value::Int(number),
        };
        self.check(&value).map(|()| value)
    }

    pub(crate) fn read_one(&self, text: &str, quoted: bool) -> Result<Value, ValueError> {
        let value = match *self {
            Self::Int { words, .. } => {
                if let Some((_, number)) = words.iter().find(|(keyword, _)| !quoted && keyword.word() == text)
                {
                    return Ok(Value::Int(*number));
                }
                Value::Int(self.read_number(text)?)
            }
            Self::Text { .. } => Value::Text(text.trim_end_matches(' ').to_owned()),
            Self::Name if text.trim().is_empty() => Value::Name(ObjectName::BLANK),
            Self::Name => Value::Name(ObjectName::new(text.trim_end())?),
            Self::Choice(_) if self.extra_keyword_number(text).is_some() => Value::Text(text.to_owned()),
            Self::Choice(words) => {
                let found = words.iter().find(|(keyword, _)| keyword.word() == text);
                Value::Keyword(found.ok_or_else(|| self.invalid_choice(text, words))?.0)
            }
            Self::Flag | Self::List { .. } => return Err(ValueError::WrongType),
        };
        self.check(&value)?;
        Ok(value)
    }

    fn read_number(&self, text: &str) -> Result<i32, ValueError> {
        let digits = text.strip_prefix('-').unwrap_or(text);
        if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit()) {
            return Err(ValueError::NotNumber { value: text.to_owned() });
        }
        // Digits that overflow an `i32` are reported as out of range.
        text.parse().map_err(|_| self.out_of_range(text.to_owned()))
    }

    fn out_of_range(&self, value: String) -> ValueError {
        let (min, max) =
            if let Self::Int { min, max, .. } = *self { (min, max) } else { (i32::MIN, i32::MAX) };
        ValueError::Range { value, min, max }
    }

    fn check(&self, value: &Value) -> Result<(), ValueError> {
        match (*self, value) {
            (Self::Int { min, max, words }, Value::Int(number)) => {
                let known = (min..=max).contains(number) || words.iter().any(|(_, known)| known == number);
                if known { Ok(()) } else { Err(self.out_of_range(number.to_string())) }
            }
            (Self::Text { max }, Value::Text(text)) => {
                let length = text.chars().count();
                if length > max {
                    return Err(ValueError::Length { value: text.clone(), length, max });
                }
                if text.contains(['\n', '\r', '\0']) {
                    return Err(ValueError::Control { value: text.clone() });
                }
                Ok(())
            }
            (Self::Name, Value::Name(name)) if name.is_valid() => Ok(()),
            (Self::Choice(words), Value::Keyword(keyword)) => {
                let known = words.iter().any(|(known, _)| known == keyword);
                if known { Ok(()) } else { Err(self.invalid_choice(keyword.word(), words)) }
            }
            (Self::Choice(_), Value::Text(text)) if self.extra_keyword_number(text).is_some() => Ok(()),
            (Self::Flag, Value::Flag(_)) => Ok(()),
            (Self::List { of: item_type, max }, Value::List(values)) => {
                if values.len() > max {
                    return Err(ValueError::TooMany { value: String::new(), found: values.len(), max });
                }
                values.iter().try_for_each(|value| item_type.check(value))
            }
            _ => Err(ValueError::WrongType),
        }
    }

    pub(crate) fn number(&self, value: &Value) -> Option<i32> {
        match (*self, value) {
            (_, Value::Int(number)) => Some(*number),
            (_, Value::Flag(on)) => Some(i32::from(*on)),
            (Self::Choice(_), Value::Text(text)) => self.extra_keyword_number(text),
            (Self::Choice(words), Value::Keyword(keyword)) => {
                words.iter().find(|(known, _)| known == keyword).map(|(_, number)| *number)
            }
            _ => None,
        }
    }

    /// Returns the keyword for a special integer value, if it has one.
    pub(crate) fn keyword_for(&self, number: i32) -> Option<Keyword> {
        let Self::Int { words, .. } = *self else { return None };
        words.iter().find(|(_, known)| *known == number).map(|(keyword, _)| *keyword)
    }
}

/// Checks that `text` fits unchanged in a field of `max` bytes. The field is stored as ISO 8859-1 and may be
/// written as UTF-8.
fn check_fixed_field(text: &str, max: usize) -> Result<(), ValueError> {
    if let Some(found) = text.chars().find(|character| u8::try_from(*character).is_err()) {
        let allowed = "the characters of ISO 8859-1".to_owned();
        return Err(ValueError::NotChoice { value: found.to_string(), allowed });
    }
    if text.len() > max {
        return Err(ValueError::Length { value: text.to_owned(), length: text.len(), max });
    }
    Ok(())
}

fn too_many_values_error(words: &[Word], max: usize) -> ValueError {
    let all: Vec<_> = words.iter().map(Word::value).collect();
    ValueError::TooMany { value: all.join(","), found: words.len(), max }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_is_consistent() {
        for kind in ObjectKind::ALL {
            let mut attributes = Vec::new();
            let mut selectors = Vec::new();
            for row in rows(*kind) {
                let name = format!("{kind} {}", row.attribute);
                assert!(!attributes.contains(&row.attribute), "{name} is listed twice");
                attributes.push(row.attribute);
                if let Some(selector) = row.selector() {
                    assert!(!selectors.contains(&selector), "{name}: selector {selector} is used twice");
                    selectors.push(selector);
                    assert_eq!(row_by_selector(*kind, selector).map(Row::attribute), Some(row.attribute));
                }
                let is_optional =
                    is_extra_attribute(row.word) || (*kind, row.word) == (ObjectKind::Listener, "TPNAME");
                assert_eq!(row.default_value().is_some(), row.allows(Verb::Alter) && !is_optional, "{name}");
                if let Some(value) = row.default_value() {
                    assert_eq!(row.check(&value), Ok(()), "{name}");
                    if let Some(number) = row.number(&value) {
                        assert_eq!(row.value_from_number(number), Ok(value), "{name}");
                    } else if let Some(characters) = row.characters(&value) {
                        assert_eq!(row.value_from_characters(&characters), Ok(value), "{name}");
                    }
                }
            }
        }
    }

    #[test]
    fn every_attribute_has_a_row() {
        let rows: Vec<_> = ObjectKind::ALL.iter().flat_map(|kind| rows(*kind)).collect();
        for attribute in Attribute::WORDS {
            assert!(rows.iter().any(|row| row.attribute == *attribute), "{attribute} has no row");
        }
        for attribute in rows.iter().filter(|row| row.values == ValueType::Flag).map(|row| row.attribute) {
            let negated = format!("NO{attribute}");
            assert_eq!(Attribute::lookup(&negated), Some((attribute, false)));
        }
    }
}
