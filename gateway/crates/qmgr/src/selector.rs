//! Message selectors: the SQL subset of the JMS specification, section "Message selection".
//!
//! | Module | Purpose |
//! |---|---|
//! | `token` | splits the text |
//! | `parse` | builds and type-checks the expression |
//! | `evaluate` | three-valued logic and arithmetic |
//! | `like` | LIKE patterns |
//! | `fields` | what identifiers mean for an MQ message |
//!
//! `queue::selection` remembers the results for each handle, and `mqi::scan` has messages read and evaluated
//! outside the core.

mod evaluate;
mod fields;
mod like;
mod parse;
#[cfg(test)]
mod tests;
mod token;

use mq_wire::{CorrelId, MsgId};

use self::evaluate::Value;
use self::fields::Field;
pub(crate) use self::fields::Fields;
use self::parse::{Comparison, Expr};

/// The maximum length of a selector, in bytes.
const BYTES_MAX: usize = 64 * 1024;
/// The maximum nesting depth of parentheses and operators, which bounds the recursion.
const DEPTH_MAX: usize = 100;

/// A parsed message selector.
#[derive(Debug)]
pub struct MessageSelector {
    condition: Expr,
}

/// The reason why a selector is invalid. Applications get reason code 2459.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SelectorError {
    /// The text is too long.
    #[error("the selector is longer than {BYTES_MAX} bytes")]
    TooLong,
    /// The expression is nested too deeply.
    #[error("the selector is nested more than {DEPTH_MAX} levels deep")]
    TooDeep,
    /// The text breaks the grammar or its type rules.
    #[error("expected {expected} at byte {offset} of the selector")]
    Syntax {
        /// The zero-based byte offset of the error.
        offset: usize,
        /// A description of what was expected at `offset`.
        expected: &'static str,
    },
}

impl MessageSelector {
    /// Parses a selector. A blank one selects every message.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        if text.len() > BYTES_MAX {
            return Err(SelectorError::TooLong);
        }
        Ok(Self { condition: parse::condition(text)? })
    }

    /// Returns whether the condition is true for a message. False and unknown both reject it.
    pub(crate) fn matches(&self, fields: &Fields) -> bool {
        self.condition.evaluate_condition(&|field| fields.get(field)) == Some(true)
    }

    /// Returns whether every message matches, so that none has to be read.
    pub(crate) fn is_always_true(&self) -> bool {
        matches!(self.condition, Expr::Literal(Value::Bool(true)))
    }

    /// Returns the MsgId that every matching message has, if the selector requires one.
    pub(crate) fn required_msg_id(&self) -> Option<MsgId> {
        required_value(&self.condition, &Field::MessageId).map(|text| MsgId(fields::id_bytes(text)))
    }

    /// Returns the CorrelId that every matching message has, if the selector requires one.
    pub(crate) fn required_correl_id(&self) -> Option<CorrelId> {
        required_value(&self.condition, &Field::CorrelationId).map(|text| CorrelId(fields::id_bytes(text)))
    }
}

/// Finds `field = 'text'` among the terms that must all be true.
fn required_value<'a>(condition: &'a Expr, target: &Field) -> Option<&'a str> {
    match condition {
        Expr::And(terms) => terms.iter().find_map(|term| required_value(term, target)),
        Expr::Compare(Comparison::Equal, sides) => match &**sides {
            [Expr::Field(field), Expr::Literal(Value::Text(text))]
            | [Expr::Literal(Value::Text(text)), Expr::Field(field)] => (field == target).then_some(text),
            _ => None,
        },
        _ => None,
    }
}
