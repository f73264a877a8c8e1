//! Safe printing of untrusted text and of long error lists.

use std::borrow::Cow;
use std::fmt::{self, Write};

/// The maximum number of errors shown. Further ones are only counted.
const SHOWN_MAX: usize = 40;
/// The maximum number of characters shown for each error.
const CHARACTERS_MAX: usize = 1_000;

/// Escapes the characters that could control a terminal, start a new line or reorder text. It uses JSON
/// escapes, so a line of JSON keeps its meaning.
pub fn escape(text: &str) -> Cow<'_, str> {
    escape_except(text, &[])
}

/// Like [`escape`], but keeps line feeds and tabs.
pub fn escape_lines(text: &str) -> Cow<'_, str> {
    escape_except(text, &['\n', '\t'])
}

fn escape_except<'a>(text: &'a str, kept: &[char]) -> Cow<'a, str> {
    let is_unsafe = |c: char| {
        (c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'))
            && !kept.contains(&c)
    };
    if !text.contains(is_unsafe) {
        return text.into();
    }
    let mut escaped = String::with_capacity(text.len() + 8);
    for character in text.chars() {
        match character {
            _ if !is_unsafe(character) => escaped.push(character),
            '\n' | '\r' | '\t' => escaped.extend(character.escape_default()),
            _ => _ = write!(escaped, "\\u{:04x}", u32::from(character)),
        }
    }
    escaped.into()
}

/// Returns `true` if an unknown word could be a mistyped keyword. Errors must not quote other words, which
/// could be a password or token from a file that was passed by accident.
pub fn is_keyword_like(word: &str) -> bool {
    word.len() <= 12 && word.bytes().all(|byte| byte.is_ascii_alphabetic())
}

/// A list of errors that keeps the first few dozen and counts the rest. It displays one error per line,
/// followed by the number omitted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CappedErrors {
    shown: Vec<String>,
    count: usize,
}

impl CappedErrors {
    /// Adds an error.
    pub fn push(&mut self, error: impl fmt::Display) {
        self.count += 1;
        if self.shown.len() < SHOWN_MAX {
            let mut line = error.to_string();
            if let Some((end, _)) = line.char_indices().nth(CHARACTERS_MAX) {
                line.replace_range(end.., "...");
            }
            self.shown.push(escape(&line).into_owned());
        }
    }

    /// Returns the number of errors, including those that are not shown.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Returns the lines to print.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        let rest = self.count - self.shown.len();
        self.shown.iter().cloned().chain((rest > 0).then(|| format!("and {rest} more")))
    }
}

impl<T: fmt::Display> FromIterator<T> for CappedErrors {
    fn from_iter<I: IntoIterator<Item = T>>(errors: I) -> Self {
        let mut capped = Self::default();
        errors.into_iter().for_each(|error| capped.push(error));
        capped
    }
}

impl fmt::Display for CappedErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.lines().collect::<Vec<_>>().join("\n"))
    }
}

impl std::error::Error for CappedErrors {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(escape("é\x1b[1m\n\u{9b}\u{202e}"), r"é\u001b[1m\n\u009b\u202e");
        assert_eq!(escape_lines("a\tb\r\n"), "a\tb\\r\n");
    }

    #[test]
    fn errors_are_capped_in_number_and_length() {
        let errors: CappedErrors = std::iter::repeat_n("x".repeat(5_000), 100).collect();
        let lines: Vec<_> = errors.lines().collect();
        assert_eq!((lines.len(), lines[0].len(), &*lines[40]), (41, 1_003, "and 60 more"));
    }
}
