//! The WHERE clause of DISPLAY, which selects objects by the value of one attribute.

use std::cmp::Ordering;

use crate::kind::{Kinds, ObjectKind};
use crate::table::{Row, ValueType, row};
use crate::value::Value;
use crate::words::{Attribute, Keyword};

/// A WHERE condition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filter {
    /// The property to compare.
    pub subject: Subject,
    /// The comparison operator.
    pub operator: Operator,
    /// The value to compare with.
    pub operand: Operand,
}

/// The property of an object that a filter tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    /// The type of a queue or channel (TYPE, CHLTYPE).
    Type,
    /// An attribute.
    Attribute(Attribute),
}

macro_rules! operators {
    ($($(#[$meta:meta])* $operator:ident = $word:literal, $number:literal;)+) => {
        /// A comparison operator in a WHERE clause.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Operator {
            $($(#[$meta])* $operator),+
        }

        impl Operator {
            /// Parses an upper-case operator keyword.
            pub fn from_word(word: &str) -> Option<Self> {
                match word { $($word => Some(Self::$operator),)+ _ => None }
            }

            /// Returns the operator with this PCF number.
            pub fn from_number(number: i32) -> Option<Self> {
                match number { $($number => Some(Self::$operator),)+ _ => None }
            }

            /// All operator keywords, for error messages.
            pub(crate) const WORDS: &'static [&'static str] = &[$($word),+];
        }
    };
}

operators! {
    /// Less than.
    Less = "LT", 1;
    /// Greater than.
    Greater = "GT", 4;
    /// Equal to.
    Equal = "EQ", 2;
    /// Not equal to.
    NotEqual = "NE", 5;
    /// Less than or equal to.
    NotGreater = "LE", 3;
    /// Greater than or equal to.
    NotLess = "GE", 6;
    /// Matches a generic name.
    Like = "LK", 18;
    /// Does not match a generic name.
    NotLike = "NL", 21;
    /// The list contains the item.
    Contains = "CT", 10;
    /// The list does not contain the item.
    Excludes = "EX", 13;
    /// The list contains an item that matches a generic name.
    ContainsGeneric = "CTG", 26;
    /// The list contains no item that matches a generic name.
    ExcludesGeneric = "EXG", 29;
}

impl Operator {
    /// Returns `true` if the operand is a generic name.
    pub(crate) fn is_generic(self) -> bool {
        matches!(self, Self::Like | Self::NotLike | Self::ContainsGeneric | Self::ExcludesGeneric)
    }
}

/// The value that a filter compares with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operand {
    /// A number.
    Number(i32),
    /// A string or keyword. For a generic operator, a trailing `*` matches any suffix.
    Text(String),
}

impl Filter {
    /// Builds a filter for `kinds` from the three words of a WHERE clause. The error is the offending word.
    pub fn new(kinds: Kinds, word: &str, operator: &str, operand: &str) -> Result<Self, String> {
        let is_type = |kind: ObjectKind| kind.type_words().is_some_and(|(known, _)| known == word);
        let attribute =
            Attribute::lookup(word).filter(|(_, positive)| *positive).map(|(attribute, _)| attribute);
        let row = attribute.and_then(|attribute| kinds.iter().find_map(|kind| row(kind, attribute)));
        let (subject, parsed_operand) = match row {
            _ if kinds.iter().any(is_type) => {
                let known = kinds.of_type(operand).map(|_| Operand::Text(operand.to_owned()));
                (Subject::Type, known)
            }
            Some(row) => (Subject::Attribute(row.attribute()), operand_for(row, operand)),
            None => return Err(word.to_owned()),
        };
        let operator = Operator::from_word(operator).ok_or_else(|| operator.to_owned())?;
        let operand = parsed_operand.ok_or_else(|| operand.to_owned())?;
        Ok(Self { subject, operator, operand })
    }

    /// Returns the attribute that the filter tests. It is always displayed.
    pub fn attribute(&self) -> Option<Attribute> {
        if let Subject::Attribute(attribute) = self.subject { Some(attribute) } else { None }
    }

    /// Returns `true` if an object with this value passes the filter. An object without the attribute never
    /// passes.
    pub fn matches(&self, kind: ObjectKind, value: Option<&Value>) -> bool {
        match self.subject {
            Subject::Type => kind.type_words().is_some_and(|(_, word)| self.matches_text(word)),
            Subject::Attribute(attribute) => {
                row(kind, attribute).and(value).is_some_and(|value| self.matches_value(value))
            }
        }
    }

    fn matches_value(&self, value: &Value) -> bool {
        match value {
            Value::Int(number) => match &self.operand {
                Operand::Number(wanted) => self.accepts_ordering(number.cmp(wanted)),
                Operand::Text(_) => false,
            },
            Value::Text(text) => self.matches_text(text),
            Value::Name(name) => self.matches_text(&name.to_string()),
            Value::Keyword(keyword) => self.matches_text(keyword.word()),
            Value::Flag(on) => self.matches_text(if *on { Keyword::YES.word() } else { Keyword::NO.word() }),
            Value::List(items) => {
                let any_item = |operator| {
                    let filter = Self { operator, ..self.clone() };
                    items.iter().any(|item| filter.matches_value(item))
                };
                match self.operator {
                    Operator::Contains | Operator::Equal => any_item(Operator::Equal),
                    Operator::Excludes | Operator::NotEqual => !any_item(Operator::Equal),
                    Operator::ContainsGeneric | Operator::Like => any_item(Operator::Like),
                    Operator::ExcludesGeneric | Operator::NotLike => !any_item(Operator::Like),
                    _ => false,
                }
            }
        }
    }

    fn matches_text(&self, text: &str) -> bool {
        let Operand::Text(wanted) = &self.operand else { return false };
        let like = || match wanted.strip_suffix('*') {
            Some(prefix) => text.starts_with(prefix),
            None => text == wanted,
        };
        match self.operator {
            Operator::Like | Operator::ContainsGeneric => like(),
            Operator::NotLike | Operator::ExcludesGeneric => !like(),
            _ => self.accepts_ordering(text.cmp(wanted)),
        }
    }

    fn accepts_ordering(&self, order: Ordering) -> bool {
        match self.operator {
            Operator::Less => order.is_lt(),
            Operator::Greater => order.is_gt(),
            Operator::Equal | Operator::Contains => order.is_eq(),
            Operator::NotEqual | Operator::Excludes => order.is_ne(),
            Operator::NotGreater => order.is_le(),
            Operator::NotLess => order.is_ge(),
            _ => false,
        }
    }
}

/// Converts `text` to an operand for the row's attribute. Returns `None` if it is not a possible value.
fn operand_for(row: &Row, text: &str) -> Option<Operand> {
    let values = if let ValueType::List { of, .. } = row.values() { *of } else { row.values() };
    let is_word = |words: &[(Keyword, i32)]| words.iter().any(|(keyword, _)| keyword.word() == text);
    Some(match values {
        ValueType::Int { words, .. } => match words.iter().find(|(keyword, _)| keyword.word() == text) {
            Some((_, number)) => Operand::Number(*number),
            None => Operand::Number(text.parse().ok()?),
        },
        ValueType::Choice(words) if !is_word(words) && values.read_one(text, true).is_err() => return None,
        _ => Operand::Text(text.trim_end().to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use mq_wire::{Chars, ObjectName};

    use super::*;

    fn check(words: [&str; 3], value: Value, expected: bool) {
        let [word, operator, operand] = words;
        let filter = Filter::new(Kinds::QUEUES, word, operator, operand).unwrap();
        assert_eq!(filter.matches(ObjectKind::LocalQueue, Some(&value)), expected, "{words:?} {value:?}");
    }

    #[test]
    fn compares_values_by_type() {
        for (operator, expected) in [
            ("LT", [true, false, false]),
            ("EQ", [false, true, false]),
            ("GT", [false, false, true]),
            ("LE", [true, true, false]),
            ("GE", [false, true, true]),
            ("NE", [true, false, true]),
        ] {
            for (number, expected) in [9, 10, 11].into_iter().zip(expected) {
                check(["CURDEPTH", operator, "10"], Value::Int(number), expected);
            }
        }
        check(["DESCR", "LK", "old*"], Value::Text("old one".to_owned()), true);
        check(["DESCR", "NL", "old*"], Value::Text("old one".to_owned()), false);
        check(["DESCR", "GT", "b"], Value::Text("c".to_owned()), true);
        check(["USAGE", "EQ", "XMITQ"], Value::Keyword(Keyword::XMITQ), true);
        check(["INITQ", "NE", " "], Value::Name(ObjectName(Chars::truncated("I"))), true);
        check(["INITQ", "NE", " "], Value::Name(ObjectName::BLANK), false);
        check(["TRIGGER", "EQ", "YES"], Value::Flag(true), true);
    }

    #[test]
    fn filters_lists_and_object_types() {
        let names =
            Value::List(["A", "BC"].map(|name| Value::Name(ObjectName(Chars::truncated(name)))).into());
        for (operator, operand, expected) in
            [("CT", "A", true), ("EX", "A", false), ("CTG", "B*", true), ("EXG", "C*", true)]
        {
            let filter = Filter::new(Kinds::of(&[ObjectKind::Namelist]), "NAMES", operator, operand).unwrap();
            assert_eq!(filter.matches(ObjectKind::Namelist, Some(&names)), expected, "{operator} {operand}");
        }
        let filter = Filter::new(Kinds::CHANNELS, "CHLTYPE", "EQ", "SDR").unwrap();
        assert!(filter.matches(ObjectKind::Sender, None) && !filter.matches(ObjectKind::Server, None));
    }

    #[test]
    fn error_names_offending_word() {
        for (words, offending) in [
            (["CURDEPTH", "ABOVE", "5"], "ABOVE"),
            (["CURDEPTH", "GT", "many"], "many"),
            (["NOTHING", "GT", "1"], "NOTHING"),
            (["APPLICID", "EQ", "1"], "APPLICID"),
            (["USAGE", "EQ", "XMIT"], "XMIT"),
        ] {
            let found = Filter::new(Kinds::QUEUES, words[0], words[1], words[2]).unwrap_err();
            assert_eq!(found, offending);
        }
    }
}
