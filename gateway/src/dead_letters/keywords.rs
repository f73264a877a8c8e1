//! Splits an entry into keywords and their values.

use super::lines::{Entry, Place};

/// An error in a rules table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Mistake {
    pub(crate) place: Place,
    /// The keyword that caused the error, if any.
    pub(crate) word: Option<String>,
    pub(crate) why: String,
}

impl std::fmt::Display for Mistake {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}: ", self.place.line, self.place.column)?;
        if let Some(word) = self.word.as_ref().filter(|word| user_input::is_keyword_like(word)) {
            write!(f, "{word}: ")?;
        }
        f.write_str(&self.why)
    }
}

/// A keyword with its value.
#[derive(Debug)]
pub(super) struct Word {
    pub(super) place: Place,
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

impl Word {
    pub(super) fn mistake(&self, why: impl Into<String>) -> Mistake {
        Mistake { place: self.place, word: Some(self.keyword.clone()), why: why.into() }
    }
}

/// Parses the keywords of an entry. Stops at the first syntax error.
pub(super) fn words(entry: &Entry) -> Result<Vec<Word>, Mistake> {
    let text = &entry.text;
    let mut words = Vec::new();
    let mut at = 0;
    loop {
        at += count(&text[at..], |c| c.is_whitespace() || c == ',');
        if at == text.len() {
            return Ok(words);
        }
        let length = count(&text[at..], |c| c.is_alphanumeric() || c == '_');
        let place = entry.place(at);
        if length == 0 {
            let why = format!("expected a keyword, found {:?}", text[at]);
            return Err(Mistake { place, word: None, why });
        }
        let keyword: String = text[at..at + length].iter().collect();
        let mut word = Word { place, keyword: keyword.to_uppercase(), value: None };
        at += length;
        let open = at + count(&text[at..], char::is_whitespace);
        if text.get(open) == Some(&'(') {
            let (value, length) = value(&text[open + 1..]).map_err(|why| word.mistake(why))?;
            word.value = value;
            at = open + 1 + length;
        }
        words.push(word);
    }
}

fn count(text: &[char], is_one: impl Fn(char) -> bool) -> usize {
    text.iter().take_while(|c| is_one(**c)).count()
}

/// Parses the value after an opening parenthesis. Also returns the number of characters consumed, including
/// the closing parenthesis.
fn value(text: &[char]) -> Result<(Option<Value>, usize), &'static str> {
    const OPEN: &str = "unclosed parenthesis";
    let mut at = count(text, char::is_whitespace);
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
                [] => return Err("unclosed quote"),
            }
        }
        at += 1;
    } else {
        let length = count(&text[at..], |c| !c.is_whitespace() && !matches!(c, '(' | ')' | '\''));
        value = text[at..at + length].iter().collect::<String>().to_uppercase();
        at += length;
    }
    at += count(&text[at.min(text.len())..], char::is_whitespace);
    match text.get(at) {
        Some(')') => Ok((Some(Value { text: value, quoted }).filter(|value| !value.text.is_empty()), at + 1)),
        Some('(') | None => Err(OPEN),
        // In `DESTQ(A ACTION(IGNORE)`, another keyword follows, so report the missing parenthesis.
        Some(_) if text[at..].iter().find(|c| matches!(c, '(' | ')')) != Some(&')') => Err(OPEN),
        Some(_) => Err("a value that contains spaces or quotes must be quoted"),
    }
}
