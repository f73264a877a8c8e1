//! The patterns that select dead letters for a rule, by fields of the message descriptor and the dead-letter
//! header.

use mq_wire::{ApplType, Feedback, MsgType, Persistence, Reason};

use super::error::ErrorKind;
use super::keywords::{Clause, Value};
use super::rule::ParsedDeadLetter;

/// The largest number that a pattern may contain.
const NUMBER_MAX: i32 = 999_999_999;

/// The field that a pattern applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Field {
    ApplIdentityData,
    ApplName,
    ApplType,
    DestQName,
    DestQMgrName,
    Feedback,
    Format,
    MsgType,
    Persistence,
    Reason,
    ReplyToQ,
    ReplyToQMgr,
    UserIdentifier,
}

impl Field {
    /// Each field's keyword and its length in characters. Numeric fields have length 0.
    pub(super) const ALL: [(&'static str, Self, usize); 13] = [
        ("APPLIDAT", Self::ApplIdentityData, 32),
        ("APPLNAME", Self::ApplName, 28),
        ("APPLTYPE", Self::ApplType, 0),
        ("DESTQ", Self::DestQName, 48),
        ("DESTQM", Self::DestQMgrName, 48),
        ("FEEDBACK", Self::Feedback, 0),
        ("FORMAT", Self::Format, 8),
        ("MSGTYPE", Self::MsgType, 0),
        ("PERSIST", Self::Persistence, 0),
        ("REASON", Self::Reason, 0),
        ("REPLYQ", Self::ReplyToQ, 48),
        ("REPLYQM", Self::ReplyToQMgr, 48),
        ("USERID", Self::UserIdentifier, 12),
    ];

    /// Returns the value of a named MQ constant, if it is valid for this field.
    fn constant(self, name: &str) -> Option<i32> {
        fn find<T: Copy>(
            all: &[T],
            name: &str,
            name_and_value: fn(T) -> (Option<&'static str>, i32),
        ) -> Option<i32> {
            all.iter()
                .map(|code| name_and_value(*code))
                .find(|(known, _)| *known == Some(name))
                .map(|(_, number)| number)
        }
        let reason = || Reason::from_name(name).filter(|_| name.starts_with("MQRC")).map(|reason| reason.0);
        let feedback = || find(Feedback::ALL, name, |code| (code.name(), code.0));
        match self {
            // The reason and feedback fields can each hold either a reason code or a feedback code.
            Self::Reason | Self::Feedback => reason().or_else(feedback),
            Self::MsgType => find(MsgType::ALL, name, |code| (code.name(), code.0)),
            Self::Persistence => find(Persistence::ALL, name, |code| (code.name(), code.0)),
            Self::ApplType => find(ApplType::ALL, name, |code| (code.name(), code.0)),
            _ => None,
        }
    }
}

/// The value that a field must match.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Pattern {
    Any,
    Number(i32),
    /// Text that may contain the wildcards `?` and `*`.
    Text(Vec<char>),
}

impl Pattern {
    pub(super) fn parse(clause: &Clause, field: Field, length: usize) -> Result<Self, ErrorKind> {
        let Some(value) = &clause.value else { return Err(ErrorKind::MissingPattern) };
        if length == 0 {
            return match number_pattern(&value.text, field)? {
                Self::Number(2..) if field == Field::Persistence => Err(ErrorKind::ImpossiblePersistence),
                pattern => Ok(pattern),
            };
        }
        check_unquoted(value, "?*")?;
        let is_name =
            matches!(field, Field::DestQName | Field::DestQMgrName | Field::ReplyToQ | Field::ReplyToQMgr);
        let is_invalid = |c: &char| !"*?".contains(*c) && !u8::try_from(*c).is_ok_and(mq_wire::is_name_byte);
        if let Some(found) = value.text.trim_end().chars().find(is_invalid).filter(|_| is_name) {
            return Err(ErrorKind::ImpossibleName(found));
        }
        let characters = value.text.chars().filter(|c| *c != '*').count();
        if characters > length {
            return Err(ErrorKind::TooLong { characters, limit: length });
        }
        Ok(Self::Text(value.text.trim_end().chars().collect()))
    }

    /// Returns whether the dead letter's field matches this pattern.
    pub(super) fn matches(&self, field: Field, letter: &ParsedDeadLetter) -> bool {
        match self {
            Self::Any => true,
            Self::Number(number) => letter.number(field) == Some(*number),
            Self::Text(pattern) => letter
                .text(field)
                .is_some_and(|text| wildcard_matches(pattern, &text.trim_end().chars().collect::<Vec<_>>())),
        }
    }
}

fn number_pattern(text: &str, field: Field) -> Result<Pattern, ErrorKind> {
    if text == "*" {
        return Ok(Pattern::Any);
    }
    if let Some(number) = text.parse().ok().filter(|number| (0..=NUMBER_MAX).contains(number)) {
        return Ok(Pattern::Number(number));
    }
    let max = NUMBER_MAX.cast_unsigned();
    if text.contains([':', '-']) {
        return Err(ErrorKind::NumberRange { text: text.to_owned(), max });
    }
    if text.contains(['*', '?']) {
        return Err(ErrorKind::WildcardInNumber(text.to_owned()));
    }
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        return Err(ErrorKind::InvalidNumber { text: text.to_owned(), min: 0, max });
    }
    let number = field.constant(text).ok_or_else(|| ErrorKind::UnknownConstant(text.to_owned()))?;
    Ok(Pattern::Number(number))
}

/// Checks that an unquoted value contains only MQ name characters and the given extra characters.
pub(super) fn check_unquoted(value: &Value, extra: &str) -> Result<(), ErrorKind> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "./_%".contains(c) || extra.contains(c);
    match value.text.chars().find(|c| !value.quoted && !is_allowed(*c)) {
        Some('"' | '‘' | '“') => Err(ErrorKind::WrongQuotes),
        Some(other) => Err(ErrorKind::UnquotedCharacter(other)),
        None => Ok(()),
    }
}

/// Matches `text` against a pattern in which `?` is one character and `*` is any number of them. The
/// worst-case time is proportional to the product of the two lengths.
fn wildcard_matches(pattern: &[char], text: &[char]) -> bool {
    let pattern = wildcard::WildcardBuilder::new(pattern).without_escape().build();
    pattern.is_ok_and(|pattern| pattern.is_match(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_wildcards() {
        let check = |pattern: &str, text: &str, expected: bool| {
            let (pattern, text): (Vec<char>, Vec<char>) = (pattern.chars().collect(), text.chars().collect());
            assert_eq!(wildcard_matches(&pattern, &text), expected, "{pattern:?} {text:?}");
        };
        check("", "", true);
        check("", "A", false);
        check("*", "", true);
        check("?*", "", false);
        check("?*", "A", true);
        check("QM?", "QM", false);
        check("QM?", "QM12", false);
        check("*A*C*", "XXAYYCZZ", true);
        check("*A*C", "ACAB", false);
        check("A*B*C", "ABBBCBC", true);
        check(&"*A".repeat(20), &"A".repeat(19), false);
        check(&format!("{}B", "*A".repeat(24)), &"A".repeat(48), false);
    }
}
