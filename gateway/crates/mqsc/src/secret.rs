//! Values that nobody is shown: passwords in commands, wherever the text of a command goes.

use std::ops::Range;

use crate::words::Attribute;

/// The words before such values, which are those of the rows that are secret.
/// SSLCRYP contains the password of a cryptographic token.
const WORDS: [&str; 6] = ["INITKEY", "KEYRPWD", "PASSWORD", "LDAPPWD", "SSLKEYP", "SSLCRYP"];

/// The data of channel exits, which may be a shared secret. DISPLAY and dumps show it to those who may see the channel,
/// because a channel cannot be reviewed or defined again without it. Every other output hides it.
const EXIT_DATA: [&str; 5] = ["SCYDATA", "MSGDATA", "SENDDATA", "RCVDATA", "MRDATA"];

/// Whether the value of an attribute is kept out of echoes, errors, events, logs and the audit trail.
pub(crate) fn is_sensitive(attribute: Attribute) -> bool {
    WORDS.iter().chain(&EXIT_DATA).any(|word| *word == attribute.word())
}

/// What stands for a value.
pub(crate) const HIDDEN: &str = "********";

/// Where the values stand in a command, in bytes; one without its end goes to the end.
pub(crate) fn ranges(command: &str) -> Vec<Range<usize>> {
    let upper = command.to_ascii_uppercase();
    let mut found = Vec::new();
    for word in WORDS.into_iter().chain(EXIT_DATA) {
        let mut from = 0;
        while let Some(at) = upper[from..].find(word).map(|at| from + at) {
            from = at + word.len();
            let rest = command[from..].trim_start();
            let begin = command.len() - rest.len();
            let range = match rest.chars().next() {
                Some('(') => begin + 1..begin + 1 + value_length(&rest[1..]),
                // The parentheses were forgotten.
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

/// The command without them. It is as long as it was: what stands behind keeps its place.
pub(crate) fn hidden(command: &str) -> String {
    let mut is_secret = vec![false; command.len()];
    ranges(command).into_iter().for_each(|range| is_secret[range].fill(true));
    command.char_indices().map(|(at, character)| if is_secret[at] { '*' } else { character }).collect()
}

/// Where a value ends: at its parenthesis, or with the text.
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
    fn values_are_hidden_and_nothing_else() {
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
            assert_eq!(hidden(command), expected);
        }
    }

    #[test]
    fn every_secret_attribute_has_its_word() {
        for kind in ObjectKind::ALL {
            for row in rows(*kind).filter(|row| row.is_secret()) {
                assert!(WORDS.contains(&row.attribute().word()), "{}", row.attribute());
            }
        }
    }
}
