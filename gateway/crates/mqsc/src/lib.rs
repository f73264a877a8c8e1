//! The MQSC command language: parse, resolve against attribute tables, print.
//!
//! A script goes through three stages that know as little as they can: `source` joins lines to commands, `parse`
//! knows words, quotation marks and parentheses, `resolve` knows the tables. What comes out, [`Command`], holds only
//! values that fit; what an object *is*, and whether it exists, is for the queue manager to say. Its answer, an
//! [`Outcome`], is printed here as runmqsc prints it.
//!
//! A new attribute is a row in `table/`, a new object a kind with its rows and a noun, a new verb a line in `verb.rs`
//! and a variant of [`Command`].

mod address;
mod amq;
mod attributes;
mod command;
mod error;
mod expected;
mod filter;
mod kind;
mod outcome;
mod parse;
pub mod pcf;
mod print;
mod resolve;
mod rule;
mod script;
mod secret;
mod session;
mod source;
mod spoken;
mod table;
mod value;
mod verb;
mod words;

pub use address::AddressPattern;
pub use amq::{Amq, Severity};
pub use attributes::Attributes;
pub use command::{
    Alter, Command, Define, Delete, Display, Matching, Name, Pattern, RecordAction, Runs, SetAuthority,
    SetChannelAuth, Show, Start, Stop, StopChannel, StopMode,
};
pub use error::{Mistake, SyntaxError};
pub use filter::{Filter, Operand, Operator, Subject};
pub use kind::{Kinds, ObjectKind, Space};
pub use outcome::{DisplayedObject, Outcome, Refusal};
pub use print::{definition, displayed_items, print_object, print_outcome};
pub use rule::Unmatchable;
pub use script::{Located, Script, decode as text, is_utf_16, read_command, read_commands, read_script};
pub use session::{Session, Step};
pub use source::Place;
pub use table::{Effect, Row, ValueType, row, row_by_selector, rows};
pub use value::{Value, ValueError};
pub use verb::Verb;
pub use words::{Attribute, Keyword};
