//! Splits an entry into keywords and their values.

use super::error::{ErrorKind, TableError};
use super::lines::{Entry, Position};

/// A keyword with its value.
#[derive(Debug)]
pub(super) struct Clause {
    pub(super) position: Position,
    /// The keyword in upper case.
    pub(super) keyword: String,
    pub(super) value: Option<Value>,
}

/// The parenthesized value of a keyword.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Value {
    /// The text, converted to upper case unless it was quoted.
    pub(super) text: String,
    pub(super) quoted: bool,
}

impl Clause {
    pub(super) fn error(&self, kind: ErrorKind) -> TableError {
        TableError { position: self.position, keyword: Some(self.keyword.clone()), kind }
    }
}

/// Parses the keywords of an entry. Stops at the first syntax error.
pub(super) fn parse_clauses(entry: &Entry) -> Result<Vec<Clause>, TableError> {
    let text = &entry.text;
    let mut clauses = Vec::new();
    let mut at = 0;
    loop {
        at += count_while(&text[at..], |c| c.is_whitespace() || c == ',');
        if at == text.len() {
            return Ok(clauses);
        }
        let length = count_while(&text[at..], |c| c.is_alphanumeric() || c == '_');
        let position = entry.position(at);
        if length == 0 {
            return Err(TableError { position, keyword: None, kind: ErrorKind::ExpectedKeyword(text[at]) });
        }
        let keyword: String = text[at..at + length].iter().collect();
        let mut clause = Clause { position, keyword: keyword.to_uppercase(), value: None };
        at += length;
        let open = at + count_while(&text[at..], char::is_whitespace);
        if text.get(open) == Some(&'(') {
            let (value, length) = value(&text[open + 1..]).map_err(|message| clause.error(message))?;
            clause.value = value;
            at = open + 1 + length;
        }
        clauses.push(clause);
    }
}

fn count_while(text: &[char], predicate: impl Fn(char) -> bool) -> usize {
    text.iter().take_while(|c| predicate(**c)).count()
}

/// Parses the value after an opening parenthesis. Also returns the number of characters consumed, including
/// the closing parenthesis.
fn value(text: &[char]) -> Result<(Option<Value>, usize), ErrorKind> {
    let mut at = count_while(text, char::is_whitespace);
    let quoted = text.get(at) == Some(&'\'');
    let mut value = String::new();
    if quoted {
        at += 1;
        loop {
            match text.get(at..).unwrap_or_default() {
                ['\'', '\'', ..] => {
                    value.push('\'');
                    at += 2;
                }
                ['\'', ..] => break,
                [other, ..] => {
                    value.push(*other);
                    at += 1;
                }
                [] => return Err(ErrorKind::UnclosedQuote),
            }
        }
        at += 1;
    } else {
        let length = count_while(&text[at..], |c| !c.is_whitespace() && !matches!(c, '(' | ')' | '\''));
        value = text[at..at + length].iter().collect::<String>().to_uppercase();
        at += length;
    }
    at += count_while(&text[at.min(text.len())..], char::is_whitespace);
    match text.get(at) {
        Some(')') => Ok((Some(Value { text: value, quoted }).filter(|value| !value.text.is_empty()), at + 1)),
        Some('(') | None => Err(ErrorKind::UnclosedParenthesis),
        // In `DESTQ(A ACTION(IGNORE)`, another keyword follows, so report the missing parenthesis.
        Some(_) if text[at..].iter().find(|c| matches!(c, '(' | ')')) != Some(&')') => {
            Err(ErrorKind::UnclosedParenthesis)
        }
        Some(_) => Err(ErrorKind::UnquotedSpace),
    }
}
