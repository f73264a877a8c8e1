//! The errors in a rules table.

use std::fmt;

use mq_wire::NameError;

use super::lines::Position;

/// An error in a rules table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TableError {
    pub(crate) position: Position,
    /// The keyword that caused the error, if any.
    pub(crate) keyword: Option<String>,
    pub(super) kind: ErrorKind,
}

impl fmt::Display for TableError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: ", self.position.line, self.position.column)?;
        if let Some(word) = self.keyword.as_ref().filter(|word| user_input::is_keyword_like(word)) {
            write!(f, "{word}: ")?;
        }
        write!(f, "{}", self.kind)
    }
}

/// The errors in the patterns of a re-drive. Positions are omitted, because they refer to a generated table.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.iter().map(|error| error.kind.to_string()).collect::<Vec<_>>().join("; "))]
pub(crate) struct InvalidPatterns(pub(super) Vec<TableError>);

/// The cause of a [`TableError`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum ErrorKind {
    #[error("expected a keyword, found {0:?}")]
    ExpectedKeyword(char),
    #[error("unclosed parenthesis")]
    UnclosedParenthesis,
    #[error("unclosed quote")]
    UnclosedQuote,
    #[error("a value that contains spaces or quotes must be quoted")]
    UnquotedSpace,
    #[error("a value that contains {0:?} must be quoted")]
    UnquotedCharacter(char),
    #[error("a value must be quoted with plain single quotation marks")]
    WrongQuotes,

    #[error("the table has no rules; add at least one, such as ACTION(RETRY)")]
    NoRules,
    #[error("an entry cannot mix control data and a rule; start the rule on a new line")]
    MixedEntry,
    #[error("control data is allowed only in the first entry; continue that entry with a trailing + or -")]
    LateControlData,
    #[error("{}", super::table::unknown_keyword_message(.0))]
    UnknownKeyword(String),
    #[error("specified twice")]
    DuplicateKeyword,
    #[error("missing ACTION")]
    MissingAction,
    #[error("ACTION(FWD) requires FWDQ")]
    MissingForwardQueue,
    #[error("valid only with ACTION(FWD)")]
    RequiresForward,

    #[error("missing value")]
    MissingValue,
    #[error("must not be blank")]
    BlankName,
    #[error("{0}: wildcards are not allowed here")]
    WildcardInName(String),
    #[error("{text}: {error}")]
    InvalidName { text: String, error: NameError },
    #[error("{0} is not a number of seconds")]
    InvalidSeconds(String),
    #[error("{0}: expected YES, NO or a number of seconds")]
    InvalidWait(String),
    #[error("{0}: expected DISCARD, IGNORE, RETRY or FWD")]
    InvalidAction(String),
    #[error("{text}: expected {first} or {second}")]
    InvalidChoice { text: String, first: &'static str, second: &'static str },
    #[error("{text}: expected a number from {min} to {max}")]
    InvalidNumber { text: String, min: u32, max: u32 },

    #[error("a value is required")]
    MissingPattern,
    #[error("this can never match: a message is MQPER_PERSISTENT or MQPER_NOT_PERSISTENT")]
    ImpossiblePersistence,
    #[error("this can never match: names do not contain {0:?}; give one name or pattern per rule")]
    ImpossibleName(char),
    #[error("the value has {characters} characters, but the limit is {limit}")]
    TooLong { characters: usize, limit: usize },
    #[error("{text}: expected one number from 0 to {max}; ranges are not supported")]
    NumberRange { text: String, max: u32 },
    #[error("{0}: * can replace only the whole number")]
    WildcardInNumber(String),
    #[error("{0} is not a valid constant for this keyword")]
    UnknownConstant(String),
}
