//! Attribute values and their errors. A value is validated by its attribute's table row.

use mq_wire::{NameError, ObjectName};

use crate::words::Keyword;

/// The value of an attribute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    /// An integer. A keyword for a special value, such as NOLIMIT, is stored as its number.
    Int(i32),
    /// Text without trailing blanks.
    Text(String),
    /// One of the attribute's keywords.
    Keyword(Keyword),
    /// A flag, such as SHARE (`true`) or NOSHARE (`false`).
    Flag(bool),
    /// The name of an object, or blank.
    Name(ObjectName),
    /// A list of values.
    List(Vec<Value>),
}

/// An invalid attribute value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ValueError {
    /// The value is not a number.
    #[error("{value:?} is not a number")]
    NotNumber {
        /// The offending value.
        value: String,
    },
    /// The number is out of range.
    #[error("{value} is not in the range {min} to {max}")]
    Range {
        /// The offending value.
        value: String,
        /// The minimum allowed value.
        min: i32,
        /// The maximum allowed value.
        max: i32,
    },
    /// The value is not one of the attribute's keywords.
    #[error("{value:?} is not one of {allowed}")]
    NotChoice {
        /// The offending value.
        value: String,
        /// The allowed keywords, separated by commas.
        allowed: String,
    },
    /// The text is too long.
    #[error("{length} characters, but the limit is {max}")]
    Length {
        /// The offending value.
        value: String,
        /// The length of the value in characters.
        length: usize,
        /// The maximum length.
        max: usize,
    },
    /// The text contains a line break or a zero byte, which cannot be written in a script.
    #[error("the text contains a line break or a zero byte")]
    Control {
        /// The offending value.
        value: String,
    },
    /// The value is not a valid name.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The parentheses are empty.
    #[error("the parentheses are empty")]
    Empty,
    /// There are more values than the attribute accepts.
    #[error("{found} values, but at most {max} are allowed")]
    TooMany {
        /// The values, separated by commas.
        value: String,
        /// The number of values given.
        found: usize,
        /// The maximum number of values.
        max: usize,
    },
    /// The value has the wrong type.
    #[error("the value has the wrong type")]
    WrongType,
}

impl ValueError {
    /// Returns the offending value as text.
    pub fn value(&self) -> &str {
        match self {
            Self::NotNumber { value }
            | Self::Range { value, .. }
            | Self::NotChoice { value, .. }
            | Self::Length { value, .. }
            | Self::Control { value }
            | Self::TooMany { value, .. } => value,
            Self::Name(NameError::TooLong { name, .. } | NameError::Character { name, .. }) => name,
            Self::Name(NameError::Blank) | Self::Empty | Self::WrongType => "",
        }
    }
}
