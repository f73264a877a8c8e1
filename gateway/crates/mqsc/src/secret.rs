//! Masks passwords and other secrets wherever the text of a command is output.

use std::ops::Range;

use crate::words::Attribute;

/// The keywords of the secret table rows. SSLCRYP is included because it contains the password of a
/// cryptographic token.
const SECRET_KEYWORDS: [&str; 6] = ["INITKEY", "KEYRPWD", "PASSWORD", "LDAPPWD", "SSLKEYP", "SSLCRYP"];

/// The keywords for channel exit data, which may hold a shared secret. DISPLAY and dumps show it to users who
/// may see the channel, because the channel cannot be reviewed or recreated without it. All other output
/// masks it.
const EXIT_DATA: [&str; 5] = ["SCYDATA", "MSGDATA", "SENDDATA", "RCVDATA", "MRDATA"];

/// Returns `true` if the attribute's value must be kept out of echoes, errors, events, logs and the audit
/// trail.
pub(crate) fn is_sensitive(attribute: Attribute) -> bool {
    SECRET_KEYWORDS.iter().chain(&EXIT_DATA).any(|word| *word == attribute.word())
}

/// The placeholder for a masked value.
pub(crate) const HIDDEN: &str = "********";

/// Returns the byte ranges of the sensitive values in a command. An unterminated value extends to the end of
/// the text.
pub(crate) fn secret_ranges(command: &str) -> Vec<Range<usize>> {
    let upper = command.to_ascii_uppercase();
    let mut found = Vec::new();
    for word in SECRET_KEYWORDS.into_iter().chain(EXIT_DATA) {
        let mut from = 0;
        while let Some(at) = upper[from..].find(word).map(|at| from + at) {
            from = at + word.len();
            let rest = command[from..].trim_start();
            let begin = command.len() - rest.len();
            let range = match rest.chars().next() {
                Some('(') => begin + 1..begin + 1 + value_length(&rest[1..]),
                // The value was written without parentheses.
                Some('\'' | '=') => begin..begin + value_length(rest),
                // A filter: WHERE(PASSWORD EQ 'x').
                Some(_) if upper[..at].trim_end().trim_end_matches('(').trim_end().ends_with("WHERE") => {
                    begin..begin + value_length(rest)
                }
                _ => continue,
            };
            from = range.end;
            found.push(range);
        }
    }
    found
}

/// Returns the command with its sensitive values masked. Each character becomes one `*`, so column numbers
/// stay valid.
pub(crate) fn mask(command: &str) -> String {
    let mut is_secret = vec![false; command.len()];
    secret_ranges(command).into_iter().for_each(|range| is_secret[range].fill(true));
    command.char_indices().map(|(at, character)| if is_secret[at] { '*' } else { character }).collect()
}

/// Returns the length of a value, up to its closing parenthesis or the end of the text.
fn value_length(text: &str) -> usize {
    let mut in_quotes = false;
    for (at, character) in text.char_indices() {
        match character {
            '\'' => in_quotes = !in_quotes,
            ')' if !in_quotes => return at,
            _ => {}
        }
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ObjectKind, rows};

    #[test]
    fn masks_only_sensitive_values() {
        for (command, expected) in [
            ("PASSWORD('a)''b') USERID(u)", "PASSWORD(*******) USERID(u)"),
            ("password  (ab) x", "password  (**) x"),
            ("LDAPPWD(open", "LDAPPWD(****"),
            ("PASSWORD 'ab' x", "PASSWORD ******"),
            ("SCYDATA('ab') SSLCRYP(c)", "SCYDATA(****) SSLCRYP(*)"),
            ("WHERE (PASSWORD EQ 'a') ALL", "WHERE (PASSWORD ******) ALL"),
            ("PASSWORD x", "PASSWORD x"),
            ("DESCR('no word')", "DESCR('no word')"),
        ] {
            assert_eq!(mask(command), expected);
        }
    }

    #[test]
    fn every_secret_attribute_is_masked() {
        for kind in ObjectKind::ALL {
            for row in rows(*kind).filter(|row| row.is_secret()) {
                assert!(SECRET_KEYWORDS.contains(&row.attribute().word()), "{}", row.attribute());
            }
        }
    }
}
