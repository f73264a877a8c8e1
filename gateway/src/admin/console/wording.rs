//! Adapts the service's sentences to the console, which has buttons in place of commands.

use jiff::Timestamp;

use crate::schema::human;

/// The beginning of a flag, and the commands that consist of one word.
const COMMAND_MARKS: [&str; 4] = [" --", "`trace`", "`status`", "`delivery`"];
const MQSC_VERBS: [&str; 7] = ["ALTER ", "DEFINE ", "DELETE ", "DISPLAY ", "RESET ", "RESOLVE ", "START "];
/// What can precede an MQSC command. Anywhere else its verb is a name, such as that of a device.
const MQSC_LEAD_INS: [&str; 8] = [": ", "; ", " or ", "with ", "run ", "use ", "see ", "then "];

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
    let verbs = MQSC_VERBS.iter().flat_map(|verb| text.match_indices(verb)).map(|(at, _)| at);
    let mqsc = verbs.filter(|at| *at == 0 || MQSC_LEAD_INS.iter().any(|words| text[..*at].ends_with(words)));
    COMMAND_MARKS.iter().filter_map(|mark| text.find(mark)).chain(quoted).chain(mqsc).min()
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
        check("it failed: device DISPLAY is full", "It failed: device DISPLAY is full.");
        check("é `", "é `.");
        check("", "");
    }
}
