//! The MQSC command language: parsing, validation against the attribute tables, and printing.
//!
//! A script passes through three loosely coupled stages. `source` joins lines into commands, `parse` splits a
//! command into words, quoted strings and parenthesized values, and `resolve` checks them against the tables.
//! The resulting [`Command`] holds only valid values. The queue manager decides what an object means and
//! whether it exists. Its response, an [`Outcome`], is printed here in runmqsc's format.
//!
//! To add an attribute, add a row in `table/`. To add an object type, add a kind, its rows and a noun. To add
//! a verb, add a line in `verb.rs` and a variant of [`Command`].
//!
//! This crate is internal to mqe-gateway. Its documented items keep working in every 0.1 release, but hidden
//! items may change.

mod address;
mod amq;
mod attributes;
mod command;
mod command_text;
mod error;
mod expected;
mod filter;
mod kind;
mod outcome;
mod parse;
pub mod pcf;
mod print;
mod refresh;
mod released;
mod resolve;
mod rule;
mod script;
mod secret;
mod session;
mod source;
mod table;
mod value;
mod verb;
mod words;

pub use address::AddressPattern;
pub use amq::{Amq, Severity};
pub use attributes::Attributes;
pub use command::{
    Alter, AttributeSelection, Command, ComponentKind, Define, Delete, Display, MatchMode, Name, Pattern,
    RecordAction, SetAuthority, SetChannelAuth, Start, Stop, StopChannel, StopMode,
};
pub use error::{SyntaxError, SyntaxErrorKind};
pub use filter::{Filter, Operand, Operator, Subject};
pub use kind::{Kinds, Namespace, ObjectKind};
pub use outcome::{DisplayedObject, Outcome, Refusal};
pub use print::{definition, displayed_items, print_object, print_outcome};
#[doc(hidden)]
pub use refresh::RefreshConfiguration;
#[doc(hidden)]
pub use released::*;
pub use rule::UnmatchableValue;
pub use script::{
    LocatedCommand, Script, decode as text, is_utf_16, read_command, read_commands, read_script,
};
pub use session::{Session, Step};
pub use source::SourcePosition;
pub use table::{Effect, Row, ValueType, row, row_by_selector, rows};
pub use value::{Value, ValueError};
pub use verb::Verb;
pub use words::{Attribute, Keyword};
