//! LIKE patterns, matched without backtracking. The parts between `%` have fixed lengths, so it is enough to
//! find the first occurrence of each.

use super::SelectorError;

/// The maximum length of a part between two `%` that contains `_`. Searching for such a part costs its length
/// for each character of the text.
const WILDCARD_PART_MAX: usize = 128;

/// The characters between two `%`; `None` is `_`.
type Part = Vec<Option<char>>;

#[derive(Debug, Clone)]
pub(super) struct Pattern {
    /// The parts separated by `%`. There is always at least one.
    parts: Vec<Part>,
}

impl Pattern {
    /// Parses a pattern that begins at `offset` in the selector. The error describes what was expected.
    pub(super) fn new(text: &str, escape: Option<char>, offset: usize) -> Result<Self, SelectorError> {
        let expected = |expected| SelectorError::Syntax { offset, expected };
        let (mut parts, mut part, mut chars) = (Vec::new(), Part::new(), text.chars());
        while let Some(c) = chars.next() {
            match c {
                _ if Some(c) == escape => {
                    part.push(Some(chars.next().ok_or(expected("a character after the escape"))?));
                }
                '%' => parts.push(std::mem::take(&mut part)),
                '_' => part.push(None),
                _ => part.push(Some(c)),
            }
        }
        if parts.iter().skip(1).any(|part| part.len() > WILDCARD_PART_MAX && part.contains(&None)) {
            return Err(expected("at most 128 characters between two % if one of them is _"));
        }
        parts.push(part);
        Ok(Self { parts })
    }

    pub(super) fn matches(&self, text: &str) -> bool {
        let Some((first, others)) = self.parts.split_first() else { return false };
        let Some(rest) = strip_part(first, text) else { return false };
        let Some((last, inner)) = others.split_last() else { return rest.is_empty() };
        let Some(rest) = inner.iter().try_fold(rest, |rest, part| search(part, rest)) else { return false };
        let mut end = rest.chars().rev();
        last.iter().rev().all(|expected| char_matches(*expected, end.next()))
    }
}

/// Returns the rest of `text` if it starts with `part`.
fn strip_part<'a>(part: &Part, text: &'a str) -> Option<&'a str> {
    let mut chars = text.chars();
    part.iter().all(|expected| char_matches(*expected, chars.next())).then_some(chars.as_str())
}

/// Returns the text after the first occurrence of the part.
fn search<'a>(part: &Part, text: &'a str) -> Option<&'a str> {
    match part.iter().copied().collect::<Option<String>>() {
        Some(literal) => text.split_once(&literal).map(|(_, rest)| rest),
        None => text.char_indices().find_map(|(at, _)| strip_part(part, &text[at..])),
    }
}

fn char_matches(expected: Option<char>, found: Option<char>) -> bool {
    found.is_some() && (expected.is_none() || expected == found)
}
