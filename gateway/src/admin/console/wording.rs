//! Formats sentences, times and numbers for the console's pages.

use crate::schema::human;

/// Capitalizes a message of the service, and ends it with a full stop.
pub(super) fn sentence(message: &str) -> String {
    let text = capitalized(message.trim());
    if text.is_empty() || text.ends_with(['.', '?', ':']) { text } else { text + "." }
}

pub(super) fn capitalized(text: &str) -> String {
    let mut text = text.to_owned();
    // Any other first word may be a name, whose case matters.
    if text.split_once(' ').is_some_and(|(word, _)| word.bytes().all(|byte| byte.is_ascii_lowercase())) {
        text[..1].make_ascii_uppercase();
    }
    text
}

pub(super) fn time(ms: u64) -> String {
    human::date_time(ms) + " UTC"
}

/// Formats a count with thousands separators.
pub(super) fn number(count: u64) -> String {
    match count {
        ..1_000 => count.to_string(),
        _ => format!("{},{:03}", number(count / 1_000), count % 1_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sentences_keep_their_words() {
        let check = |message, expected: &str| assert_eq!(sentence(message), expected);
        check("it is paused; run `devices resume A`", "It is paused; run `devices resume A`.");
        check("refused at 2026-01-02T03:04:05Z: no token", "Refused at 2026-01-02T03:04:05Z: no token.");
        check("shop1 has an invalid `after`", "shop1 has an invalid `after`.");
        check("é `", "é `.");
        check("", "");
    }
}
