//! Errors that are detected in a command before it is executed.

use std::sync::Arc;

use mq_wire::NameError;

use crate::amq::Amq;
use crate::expected::suggestion;
use crate::filter::Operator;
use crate::kind::ObjectKind;
use crate::source::SourcePosition;
use crate::value::ValueError;
use crate::verb::{Noun, Verb};

/// An error in a script, with its position.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{file}:{place}: {}: {mistake}", mistake.amq())]
pub struct SyntaxError {
    /// The file name of the script.
    pub file: Arc<str>,
    /// The position of the offending word.
    pub place: SourcePosition,
    /// The kind of error.
    pub mistake: SyntaxErrorKind,
}

/// The kind of a [`SyntaxError`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the error messages describe the fields")]
pub enum SyntaxErrorKind {
    #[error(
        "{} is not a command; commands begin with ALTER, CLEAR, DEFINE, DELETE, DISPLAY, END, MOVE, PING, REFRESH, RESET, RESOLVE, SET, START or STOP{}",
        quote_unless_secret(word),
        comment_hint(word)
    )]
    Verb { word: String },
    #[error("{verb} needs an object; {}", suggestion("", &Noun::words_for(*verb)))]
    NounMissing { verb: Verb },
    #[error("{verb} cannot be used with {word:?}; {}", suggestion(word, &Noun::words_for(*verb)))]
    Noun { verb: Verb, word: String },
    #[error("{noun} needs a name in parentheses before {word:?}")]
    NameMissing { noun: &'static str, word: String },
    #[error("{name:?} is not a valid name: {source}{}", name_hint(name))]
    Name { name: String, source: NameError },
    #[error("a generic name must have exactly one *, as its last character: {name:?}")]
    Generic { name: String },
    #[error("{type_word} must specify the type before {word:?}")]
    TypeMissing { type_word: &'static str, word: String },
    #[error("{word} is required")]
    Missing { word: String },
    #[error("{word}: {why}")]
    Conflict { word: String, why: &'static str },
    #[error("{word:?} is invalid in WHERE(attribute operator value); operators are {}", Operator::WORDS.join(" "))]
    Filter { word: String },
    #[error("{word:?} is not a parameter of {verb}; {expected}")]
    Unknown { verb: Verb, word: String, expected: String },
    #[error("{word} is not an attribute of a {kind}")]
    NotOfKind { word: String, kind: ObjectKind },
    #[error("{word} can be displayed but not set")]
    ReadOnly { word: String },
    #[error("{word} needs a value in parentheses")]
    ValueMissing { word: String },
    #[error("{word} takes no value")]
    BareWord { word: String, value: String },
    #[error("{word}: {source}")]
    Value { word: String, source: ValueError },
    #[error("{word} is given twice, or together with its opposite")]
    Duplicate { word: String },
    #[error("unexpected {word:?}")]
    Stray { word: String },
    #[error("expected a blank before {word:?}")]
    BlankMissing { word: String },
    #[error("the closing parenthesis of {word} is missing")]
    Unclosed { word: String },
    #[error("unbalanced quotation marks in {word}; inside a string, double each quotation mark")]
    Quotes { word: String },
    #[error("the script ends in the middle of this command")]
    EndOfInput,
    #[error("the script is in UTF-16; convert it to UTF-8")]
    Utf16,
    #[error("the command has more than {max} characters")]
    TooLong { max: usize },
}

/// Quotes the first word of a command, unless it could be a password or token from a file that is not a
/// script.
fn quote_unless_secret(word: &str) -> String {
    let is_keyword_like = word.len() <= 12 && !word.contains(|c: char| c.is_ascii_digit());
    if is_keyword_like { format!("{word:?}") } else { "the first word".to_owned() }
}

fn name_hint(name: &str) -> String {
    match crate::script::find_insert(name) {
        Some(insert) => {
            format!("; +{insert}+ is an insert, and only +QMNAME+ in a startup script is filled in")
        }
        None if name.starts_with(['"', '‘', '“']) => "; quote names with ', as in 'Orders'".to_owned(),
        None => String::new(),
    }
}

/// Returns a hint if `word` starts with another language's comment marker.
fn comment_hint(word: &str) -> &'static str {
    let is_foreign_comment = ["--", "#", "//", "/*"].iter().any(|sign| word.starts_with(sign));
    if is_foreign_comment { "; comments begin with *" } else { "" }
}

impl SyntaxErrorKind {
    /// Returns the AMQ message for this error.
    pub fn amq(&self) -> Amq {
        match self {
            Self::Name { .. } | Self::Generic { .. } => Amq::NAME,
            Self::Value { source, .. } => match source {
                ValueError::Range { .. } => Amq::RANGE,
                ValueError::Length { .. } => Amq::LENGTH,
                ValueError::Name(_) => Amq::NAME,
                _ => Amq::SYNTAX,
            },
            Self::Duplicate { .. } => Amq::DUPLICATE,
            Self::Filter { .. } => Amq::FILTER,
            Self::EndOfInput => Amq::END_OF_INPUT,
            _ => Amq::SYNTAX,
        }
    }

    /// Returns the offending word.
    pub fn word(&self) -> &str {
        match self {
            Self::Verb { word }
            | Self::Noun { word, .. }
            | Self::NameMissing { word, .. }
            | Self::TypeMissing { word, .. }
            | Self::Missing { word }
            | Self::Conflict { word, .. }
            | Self::Filter { word }
            | Self::Unknown { word, .. }
            | Self::NotOfKind { word, .. }
            | Self::ReadOnly { word }
            | Self::ValueMissing { word }
            | Self::BareWord { word, .. }
            | Self::Value { word, .. }
            | Self::Duplicate { word }
            | Self::Stray { word }
            | Self::BlankMissing { word }
            | Self::Unclosed { word }
            | Self::Quotes { word } => word,
            Self::Name { name, .. } | Self::Generic { name } => name,
            Self::NounMissing { verb } => verb.word(),
            Self::EndOfInput | Self::Utf16 | Self::TooLong { .. } => "",
        }
    }

    /// Returns the offending value, if the keyword itself is valid.
    pub fn value(&self) -> Option<&str> {
        match self {
            Self::BareWord { value, .. } => Some(value),
            Self::Value { source, .. } => Some(source.value()),
            _ => None,
        }
    }
}
