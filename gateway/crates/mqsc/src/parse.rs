//! Splits a command into keywords and their parenthesized, optionally quoted values. `resolve` interprets
//! them.

use crate::error::SyntaxErrorKind;

/// An unquoted word or a quoted string.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Word {
    /// The text as written, without the quotation marks.
    pub(crate) text: String,
    /// Whether the text was quoted.
    pub(crate) quoted: bool,
    /// The byte offset of the word in the command.
    pub(crate) offset: usize,
}

impl Word {
    /// Returns the text, converted to upper case unless it was quoted.
    pub(crate) fn value(&self) -> String {
        if self.quoted { self.text.clone() } else { self.text.to_ascii_uppercase() }
    }
}

/// A keyword with optional values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Parameter {
    pub(crate) keyword: Word,
    /// The values in parentheses, or `None` without parentheses. `()` has no value, and `( )` has one blank
    /// value.
    pub(crate) values: Option<Vec<Word>>,
    /// The unparsed text between the parentheses.
    pub(crate) raw: String,
}

/// An error with its byte offset in the command.
pub(crate) type OffsetError = (usize, SyntaxErrorKind);

/// Splits a command into parameters. The first two are the verb and the noun.
pub(crate) fn parse(command: &str) -> Result<Vec<Parameter>, OffsetError> {
    let mut scanner = Scanner { text: command, position: 0 };
    let mut parameters = Vec::new();
    loop {
        let blanks = scanner.skip_separators();
        if scanner.rest().is_empty() {
            return Ok(parameters);
        }
        let after_values = parameters.last().is_some_and(|last: &Parameter| last.values.is_some());
        let parameter = scanner.parameter()?;
        if blanks == 0 && after_values {
            let Word { text, offset, .. } = parameter.keyword;
            return Err((offset, SyntaxErrorKind::BlankMissing { word: text }));
        }
        parameters.push(parameter);
    }
}

struct Scanner<'a> {
    text: &'a str,
    position: usize,
}

fn is_separator(character: char) -> bool {
    character.is_whitespace() || character == ','
}

impl<'a> Scanner<'a> {
    fn rest(&self) -> &'a str {
        &self.text[self.position..]
    }

    fn peek(&self) -> Option<char> {
        self.rest().chars().next()
    }

    /// Skips blanks and commas, and returns the number of bytes skipped.
    fn skip_separators(&mut self) -> usize {
        self.take_while(is_separator).len()
    }

    fn take_while(&mut self, belongs: impl Fn(char) -> bool) -> &'a str {
        let rest = self.rest();
        let taken = &rest[..rest.find(|c| !belongs(c)).unwrap_or(rest.len())];
        self.position += taken.len();
        taken
    }

    fn parameter(&mut self) -> Result<Parameter, OffsetError> {
        let offset = self.position;
        let text = self.take_while(|c| !is_separator(c) && !matches!(c, '(' | ')' | '\''));
        if text.is_empty() || matches!(self.peek(), Some(')' | '\'')) {
            let stray = if text.is_empty() {
                self.peek().map_or_else(String::new, String::from)
            } else {
                text.to_owned()
            };
            return Err((offset, SyntaxErrorKind::Stray { word: stray }));
        }
        let keyword = Word { text: text.to_owned(), quoted: false, offset };
        let keyword_end = self.position;
        self.take_while(char::is_whitespace);
        if self.peek() != Some('(') {
            // No values follow. Leave the blanks as the separator before the next parameter.
            self.position = keyword_end;
            return Ok(Parameter { keyword, values: None, raw: String::new() });
        }
        self.position += 1;
        let begin = self.position;
        let values = self.values(&keyword)?;
        let raw = self.text[begin..self.position].trim_end_matches(')').trim().to_owned();
        Ok(Parameter { keyword, values: Some(values), raw })
    }

    /// Parses values up to and including the closing parenthesis.
    fn values(&mut self, keyword: &Word) -> Result<Vec<Word>, OffsetError> {
        let begin = self.position;
        let mut values: Vec<Word> = Vec::new();
        loop {
            let blanks = self.skip_separators();
            match self.peek() {
                None => return Err(unclosed_error(keyword, &values)),
                Some(')') => {
                    if values.is_empty() && blanks > 0 {
                        values.push(Word { text: " ".to_owned(), quoted: false, offset: begin });
                    }
                    self.position += 1;
                    return Ok(values);
                }
                Some('\'') => values.push(self.quoted(keyword)?),
                Some(_) => values.push(self.unquoted(keyword)?),
            }
        }
    }

    /// Parses a quoted string. A doubled quotation mark represents a literal one.
    fn quoted(&mut self, keyword: &Word) -> Result<Word, OffsetError> {
        let unbalanced = || (keyword.offset, SyntaxErrorKind::Quotes { word: keyword.text.clone() });
        let offset = self.position;
        let mut text = String::new();
        loop {
            self.position += 1;
            text.push_str(self.take_while(|c| c != '\''));
            if self.peek().is_none() {
                return Err(unbalanced());
            }
            self.position += 1;
            match self.peek() {
                Some('\'') => text.push('\''),
                Some(c) if !is_separator(c) && c != ')' => return Err(unbalanced()),
                _ => return Ok(Word { text, quoted: true, offset }),
            }
        }
    }

    /// Parses an unquoted word. It may contain balanced parentheses, as in `CONNAME(host(1414))`. IBM MQ
    /// rejects this, but many scripts use it.
    fn unquoted(&mut self, keyword: &Word) -> Result<Word, OffsetError> {
        let offset = self.position;
        let mut depth = 0_u32;
        for (at, character) in self.rest().char_indices() {
            match character {
                '(' => depth += 1,
                ')' if depth > 0 => depth -= 1,
                ')' => return Ok(self.word(offset, at)),
                '\'' => return Err((keyword.offset, SyntaxErrorKind::Quotes { word: keyword.text.clone() })),
                c if is_separator(c) && depth == 0 => return Ok(self.word(offset, at)),
                _ => {}
            }
        }
        // End of input. The caller reports the missing closing parenthesis.
        Ok(self.word(offset, self.rest().len()))
    }

    fn word(&mut self, offset: usize, length: usize) -> Word {
        self.position = offset + length;
        Word { text: self.text[offset..self.position].to_owned(), quoted: false, offset }
    }
}

/// Builds the error for a missing closing parenthesis. It points at a value that looks like the next
/// parameter, or else at the keyword.
fn unclosed_error(keyword: &Word, values: &[Word]) -> OffsetError {
    let inner = values.iter().skip(1).find(|value| !value.quoted && value.text.contains('('));
    let word = inner.unwrap_or(keyword);
    let text = word.text.split('(').next().unwrap_or_default().to_owned();
    (word.offset, SyntaxErrorKind::Unclosed { word: text })
}

#[cfg(test)]
mod tests {
    use pretty_assertions::assert_eq;

    use super::*;

    /// Renders the parse result with values in square brackets, keeping their quotation marks.
    fn render(command: &str) -> String {
        match parse(command) {
            Err((at, error)) => format!("{at}: {}", error.word()),
            Ok(parameters) => {
                let parameters = parameters.iter().map(|parameter| {
                    let values = parameter.values.as_ref().map(|values| {
                        let values = values.iter();
                        let values: Vec<_> = values
                            .map(|v| if v.quoted { format!("'{}'", v.text) } else { v.value() })
                            .collect();
                        format!("[{}]", values.join("|"))
                    });
                    format!("{}{}", parameter.keyword.value(), values.unwrap_or_default())
                });
                parameters.collect::<Vec<_>>().join(" ")
            }
        }
    }

    #[test]
    fn parses_words_quotes_and_parentheses() {
        let check = |command: &str, expected: &str| assert_eq!(render(command), expected, "{command}");
        check("", "");
        check("def ql(a)", "DEF QL[A]");
        check(" , def , ql (a) , replace , , ", "DEF QL[A] REPLACE");
        check("X('a''b')", "X['a'b']");
        check("X('''')", "X[''']");
        check("X('')", "X['']");
        check("X()", "X[]");
        check("X( )", "X[ ]");
        check("X( 7)", "X[7]");
        check("X(a,b c 'd')", "X[A|B|C|'d']");
        check("X(h(1414)) Y", "X[H(1414)] Y");
        check("X(a(1), b(2))", "X[A(1)|B(2)]");
        check("X ('a')", "X['a']");
        check("a\tb\u{a0}c", "A B C");
    }

    #[test]
    fn error_points_at_offending_word() {
        let check = |command: &str, expected: &str| assert_eq!(render(command), expected, "{command}");
        check("X('a')Y(1)", "6: Y");
        check("X('a'b)", "0: X");
        check("X('a", "0: X");
        check("X(a'b)", "0: X");
        check("X(", "0: X");
        check("X(a", "0: X");
        check("D QL(W DEF(Y)", "7: DEF");
        check("X(h(1414)", "0: X");
        check("X(h(1414", "0: X");
        check("A b) c(d)", "2: b");
        check("A )", "2: )");
        check("A 'b'", "2: '");
        check("(a)", "0: (");
    }
}
