//! Adapts the service's sentences to the console, which has buttons in place of commands.

use jiff::Timestamp;

use crate::schema::human;

/// The beginnings of MQSC commands and flags, and the commands that consist of one word.
const COMMAND_MARKS: [&str; 11] = [
    "ALTER ",
    "DEFINE ",
    "DELETE ",
    "DISPLAY ",
    "RESET ",
    "RESOLVE ",
    "START ",
    " --",
    "`trace`",
    "`status`",
    "`delivery`",
];

/// Converts a message of the service into a sentence, without the clauses that suggest commands.
pub(super) fn sentence(message: &str) -> String {
    let clauses = message.trim().split("; ").filter_map(|clause| match find_command(clause) {
        Some(at) => clause[..at].rfind(": ").map(|end| &clause[..end]),
        None => Some(clause),
    });
    let kept = Vec::from_iter(clauses).join("; ");
    let words = if kept.is_empty() { message.trim() } else { &kept }.split(' ');
    let mut text = Vec::from_iter(words.map(reformat_time)).join(" ");
    // Any other first word may be a name, whose case matters.
    if text.split_once(' ').is_some_and(|(word, _)| word.bytes().all(|byte| byte.is_ascii_lowercase())) {
        text[..1].make_ascii_uppercase();
    }
    if text.is_empty() || text.ends_with(['.', '?', ':']) { text } else { text + "." }
}

pub(super) fn find_command(text: &str) -> Option<usize> {
    let mut quotes = text.match_indices('`').step_by(2).map(|(at, _)| at);
    let quoted = quotes.find(|at| text[at + 1..].split_once('`').is_some_and(|(code, _)| code.contains(' ')));
    COMMAND_MARKS.iter().filter_map(|mark| text.find(mark)).chain(quoted).min()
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

fn reformat_time(word: &str) -> String {
    let (text, punctuation) = word.split_at(word.trim_end_matches([':', ';', ',', ')']).len());
    let ms = text.parse::<Timestamp>().ok().and_then(|at| at.as_millisecond().try_into().ok());
    ms.map_or_else(|| word.to_owned(), |ms| time(ms) + punctuation)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sentences_omit_commands() {
        let check = |message, expected: &str| assert_eq!(sentence(message), expected);
        check("it is paused; run `devices resume A`", "It is paused.");
        check("channel A is INACTIVE: START CHANNEL(A), or wait", "Channel A is INACTIVE.");
        check("unknown device A; use `devices add A`; it was refused", "Unknown device A; it was refused.");
        check("refused at 2026-01-02T03:04:05Z: no token", "Refused at 2026-01-02 03:04:05 UTC: no token.");
        check("shop1 has an invalid `after`", "shop1 has an invalid `after`.");
        check("run `ha upgrade`", "Run `ha upgrade`.");
        check("é `", "é `.");
        check("", "");
    }
}
