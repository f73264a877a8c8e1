//! Splits the command line in an object attribute (APPLICID, ENVRDATA, STARTARG) into program arguments,
//! following shell quoting rules, and quotes the arguments of commands that are printed.
//!
//! No shell is run. Syntax that only a shell could execute is rejected instead of being passed on literally.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

/// The reason why a command line cannot be split without a shell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SplitError {
    /// A shell metacharacter that is not quoted or escaped.
    #[error("{0:?} is a shell metacharacter; quote it to use it literally")]
    Metacharacter(char),
    /// An unclosed quote.
    #[error("unclosed quote {0:?}")]
    UnclosedQuote(char),
    /// A backslash at the end of the line.
    #[error("trailing backslash")]
    TrailingBackslash,
}

/// Splits a command line into arguments at spaces and tabs, honouring shell quotes and backslashes
/// (POSIX.1-2017, Shell Command Language, 2.2).
pub(crate) fn split_command_line(line: &[u8]) -> Result<Vec<OsString>, SplitError> {
    let mut words = Vec::new();
    let mut word: Option<Vec<u8>> = None;
    let mut rest = line.iter().copied();
    while let Some(byte) = rest.next() {
        match byte {
            b' ' | b'\t' => words.extend(word.take().map(OsString::from_vec)),
            b'\'' => single_quoted(&mut rest, word.get_or_insert_default())?,
            b'"' => double_quoted(&mut rest, word.get_or_insert_default())?,
            b'\\' => word.get_or_insert_default().push(rest.next().ok_or(SplitError::TrailingBackslash)?),
            b'|' | b'&' | b';' | b'<' | b'>' | b'(' | b')' | b'$' | b'`' | b'*' | b'?' | b'[' | b'\n' => {
                return Err(SplitError::Metacharacter(byte.into()));
            }
            // At the start of a word, a shell treats `~` as a home directory and `#` as a comment.
            b'~' | b'#' if word.is_none() => return Err(SplitError::Metacharacter(byte.into())),
            _ => word.get_or_insert_default().push(byte),
        }
    }
    words.extend(word.map(OsString::from_vec));
    Ok(words)
}

/// Quotes `word`, if necessary, so that a shell reads it as one literal argument.
pub(crate) fn quote(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./:".contains(&byte);
    if !word.is_empty() && word.bytes().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

fn single_quoted(rest: &mut impl Iterator<Item = u8>, word: &mut Vec<u8>) -> Result<(), SplitError> {
    for byte in rest {
        if byte == b'\'' {
            return Ok(());
        }
        word.push(byte);
    }
    Err(SplitError::UnclosedQuote('\''))
}

fn double_quoted(rest: &mut impl Iterator<Item = u8>, word: &mut Vec<u8>) -> Result<(), SplitError> {
    while let Some(byte) = rest.next() {
        match byte {
            b'"' => return Ok(()),
            b'$' | b'`' => return Err(SplitError::Metacharacter(byte.into())),
            b'\\' => match rest.next().ok_or(SplitError::UnclosedQuote('"'))? {
                escaped @ (b'$' | b'`' | b'"' | b'\\') => word.push(escaped),
                b'\n' => {}
                other => word.extend([b'\\', other]),
            },
            _ => word.push(byte),
        }
    }
    Err(SplitError::UnclosedQuote('"'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_with_shell_quoting_rules() {
        let check = |line: &str, expected: &[&str]| {
            let expected: Vec<OsString> = expected.iter().map(OsString::from).collect();
            assert_eq!(split_command_line(line.as_bytes()), Ok(expected), "{line}");
        };
        check("", &[]);
        check("  \t ", &[]);
        check("/opt/app/serve", &["/opt/app/serve"]);
        check("  serve  -v\tQ ", &["serve", "-v", "Q"]);
        check("'/opt/my app/serve' \"a b\" c\\ d", &["/opt/my app/serve", "a b", "c d"]);
        check("a'b c'\"d e\"f", &["ab cd ef"]);
        check("'' \"\"", &["", ""]);
        check("'$HOME `id` \\ \" * > |'", &["$HOME `id` \\ \" * > |"]);
        check(r#""\$HOME \`id\` \\ \" \n it's""#, &[r#"$HOME `id` \ " \n it's"#]);
        check(r"\$HOME \* \> \\ \' \~", &["$HOME", "*", ">", r"\", "'", "~"]);
        check("a~b a#b key=value {x} date +%s -", &["a~b", "a#b", "key=value", "{x}", "date", "+%s", "-"]);
    }

    #[test]
    fn quoted_word_stays_literal() {
        for word in ["", "a-1", "it's $HOME; `id`", "a/#", "~"] {
            assert_eq!(split_command_line(quote(word).as_bytes()), Ok(vec![word.into()]));
        }
    }

    #[test]
    fn rejects_shell_only_syntax() {
        let check = |line: &str, expected: SplitError| {
            assert_eq!(split_command_line(line.as_bytes()), Err(expected), "{line}");
        };
        for (line, metacharacter) in [
            ("serve &", '&'),
            ("serve < rules", '<'),
            ("serve >> log 2>&1", '>'),
            ("date | wc", '|'),
            ("a ; b", ';'),
            ("a\nb", '\n'),
            ("$HOME/serve", '$'),
            ("\"$HOME/serve\"", '$'),
            ("`which serve`", '`'),
            ("(serve)", '('),
            ("cat *.txt", '*'),
            ("~/serve", '~'),
            ("serve # it", '#'),
        ] {
            check(line, SplitError::Metacharacter(metacharacter));
        }
        check("serve 'a", SplitError::UnclosedQuote('\''));
        check("serve \"a\\\"", SplitError::UnclosedQuote('"'));
        check("serve \"a\\", SplitError::UnclosedQuote('"'));
        check("serve \\", SplitError::TrailingBackslash);
    }

    /// Single-quoted text is one argument, preserved byte for byte.
    #[test]
    fn single_quotes_preserve_any_bytes() {
        let all: Vec<u8> = (1..=255).filter(|byte| *byte != b'\'').collect();
        let line = [b"'", all.as_slice(), b"'"].concat();
        assert_eq!(split_command_line(&line), Ok(vec![OsString::from_vec(all)]));
    }
}
