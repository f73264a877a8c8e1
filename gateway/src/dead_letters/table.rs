//! Parses a rules table into control data and rules, and collects all of its errors.

use std::collections::BTreeSet;
use std::time::Duration;

use mq_wire::{QMgrName, QName};

use super::lines::{Place, entries};
use super::pattern::{Field, Pattern, text_allowed};
use super::rule::{Action, Rule, Target};
use super::keywords::{Mistake, Value, Word, words};
use crate::settings::suggestion;

const NUMBER_MAX: u32 = 999_999_999;
const CONTROL: [&str; 4] = ["INPUTQ", "INPUTQM", "RETRYINT", "WAIT"];
const ACTIONS: [&str; 6] = ["ACTION", "FWDQ", "FWDQM", "HEADER", "PUTAUT", "RETRY"];
/// Common wrong keywords, each with the correction to suggest.
const MEANT: [(&str, &str); 6] = [
    ("DROP", "ACTION(DISCARD)"),
    ("DELETE", "ACTION(DISCARD)"),
    ("DISCARD", "ACTION(DISCARD)"),
    ("SEND", "ACTION(FWD) FWDQ(...)"),
    ("FORWARD", "ACTION(FWD) FWDQ(...)"),
    ("FWD", "ACTION(FWD) FWDQ(...)"),
];

/// The WAIT setting, which determines when the handler exits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wait {
    /// The handler waits for new messages indefinitely.
    Forever,
    /// The handler exits once it has been idle for this long and has no retries pending.
    For(Duration),
}

/// The control data, from the table's first entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Control {
    pub(crate) queue: Option<QName>,
    pub(crate) q_mgr: Option<QMgrName>,
    /// The interval between passes that retry failed messages (RETRYINT).
    pub(crate) retry_after: Duration,
    pub(crate) wait: Wait,
}

impl Default for Control {
    fn default() -> Self {
        Self { queue: None, q_mgr: None, retry_after: Duration::from_secs(60), wait: Wait::Forever }
    }
}

/// A parsed rules table.
#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) control: Control,
    pub(super) rules: Vec<Rule>,
}

impl Table {
    /// Builds the table for a re-drive, which makes one attempt for each dead letter that matches `patterns`.
    pub(crate) fn for_re_drive(patterns: &str) -> Result<Self, String> {
        let rules = format!("WAIT(NO)\n{} ACTION(RETRY)\n", patterns.replace(['\n', '\r'], " "));
        Self::read(&rules).map_err(|mistakes| {
            mistakes.iter().map(|mistake| mistake.why.as_str()).collect::<Vec<_>>().join("; ")
        })
    }

    /// Parses a table, and returns all of its errors. A single error invalidates the whole table.
    pub(crate) fn read(text: &str) -> Result<Self, Vec<Mistake>> {
        let (mut control, mut rules, mut mistakes) = (Control::default(), Vec::new(), Vec::new());
        for (entry, number) in entries(text).iter().zip(0..) {
            let begin = entry.place(entry.text.iter().take_while(|c| c.is_whitespace()).count());
            let read = match words(entry) {
                Err(mistake) => Err(vec![mistake]),
                Ok(words) if number == 0 && words.iter().any(is_control) => {
                    read_control(begin, &words).map(|found| control = found)
                }
                Ok(words) => read_rule(begin, &words).map(|rule| rules.push(rule)),
            };
            mistakes.extend(read.err().into_iter().flatten());
        }
        if rules.is_empty() && mistakes.is_empty() {
            let place = Place { line: text.lines().count().max(1) as u32, column: 1 };
            let why = "the table has no rules; add at least one, such as ACTION(RETRY)".to_owned();
            mistakes.push(Mistake { place, word: None, why });
        }
        if mistakes.is_empty() { Ok(Self { control, rules }) } else { Err(mistakes) }
    }
}

fn is_control(word: &Word) -> bool {
    CONTROL.contains(&word.keyword.as_str())
}

/// Returns an error for each occurrence of a keyword after its first.
fn given_twice(words: &[Word]) -> impl Iterator<Item = Mistake> {
    let mut seen = BTreeSet::new();
    words.iter().filter(move |word| !seen.insert(&word.keyword)).map(|word| word.mistake("specified twice"))
}

fn read_control(begin: Place, words: &[Word]) -> Result<Control, Vec<Mistake>> {
    if !words.iter().all(is_control) {
        let why = "an entry cannot mix control data and a rule; start the rule on a new line".to_owned();
        return Err(vec![Mistake { place: begin, word: None, why }]);
    }
    let mut control = Control::default();
    let mut mistakes: Vec<Mistake> = given_twice(words).collect();
    for word in words {
        if let Err(why) = set_control(&mut control, word) {
            mistakes.push(word.mistake(why));
        }
    }
    if mistakes.is_empty() { Ok(control) } else { Err(mistakes) }
}

fn set_control(control: &mut Control, word: &Word) -> Result<(), String> {
    let value = word.value.as_ref().ok_or("missing value")?;
    let seconds = |text: &str| {
        let seconds: Option<u32> = text.parse().ok().filter(|seconds| *seconds <= NUMBER_MAX);
        seconds.map(|seconds| Duration::from_secs(seconds.into()))
    };
    match word.keyword.as_str() {
        "INPUTQ" => control.queue = name(value, QName::new)?,
        "INPUTQM" => control.q_mgr = name(value, QMgrName::new)?,
        "RETRYINT" => {
            control.retry_after =
                seconds(&value.text).ok_or_else(|| format!("{} is not a number of seconds", value.text))?;
        }
        _ => {
            control.wait = match value.text.as_str() {
                "YES" => Wait::Forever,
                "NO" => Wait::For(Duration::ZERO),
                text => Wait::For(
                    seconds(text)
                        .ok_or_else(|| format!("{text}: expected YES, NO or a number of seconds"))?,
                ),
            };
        }
    }
    Ok(())
}

/// Parses an object name. Returns `None` if it is blank.
fn name<T, E: std::fmt::Display>(value: &Value, new: fn(&str) -> Result<T, E>) -> Result<Option<T>, String> {
    let text = value.text.trim_end();
    if text.is_empty() {
        return Ok(None);
    }
    if text.contains(['*', '?']) {
        return Err(format!("{text}: wildcards are not allowed here"));
    }
    text_allowed(value, "")?;
    new(text).map(Some).map_err(|error| format!("{text}: {error}"))
}

fn read_rule(begin: Place, words: &[Word]) -> Result<Rule, Vec<Mistake>> {
    let mut mistakes: Vec<Mistake> = given_twice(words).collect();
    let mut patterns = Vec::new();
    for word in words {
        if let Some((_, field, length)) = Field::ALL.iter().find(|(keyword, ..)| *keyword == word.keyword) {
            match Pattern::of(word, *field, *length) {
                Ok(pattern) => patterns.push((*field, pattern)),
                Err(why) => mistakes.push(word.mistake(why)),
            }
        } else if is_control(word) {
            let why = "control data is allowed only in the first entry; continue that entry with a trailing + \
                 or -";
            mistakes.push(word.mistake(why));
        } else if !ACTIONS.contains(&word.keyword.as_str()) {
            mistakes.push(word.mistake(unknown(&word.keyword)));
        }
    }
    let keyword = |name: &str| words.iter().find(|word| word.keyword == name);
    let mut read = |name: &str, of: &mut dyn FnMut(&str, &Value) -> Result<(), String>| {
        let Some(word) = keyword(name) else { return };
        let done =
            word.value.as_ref().map_or(Err("missing value".to_owned()), |value| of(&value.text, value));
        mistakes.extend(done.err().map(|why| word.mistake(why)));
    };
    let (mut queue, mut q_mgr, mut header) = (None, Target::Named(QMgrName::BLANK), true);
    let (mut tries, mut as_user, mut action) = (1, false, None);
    read("FWDQ", &mut |text, value| {
        queue = Some(match text {
            "&DESTQ" => Target::Destination,
            "&REPLYQ" => Target::Reply,
            _ => Target::Named(name(value, QName::new)?.ok_or("must not be blank")?),
        });
        Ok(())
    });
    read("FWDQM", &mut |text, value| {
        q_mgr = match text {
            "&DESTQM" => Target::Destination,
            "&REPLYQM" => Target::Reply,
            _ => Target::Named(name(value, QMgrName::new)?.unwrap_or(QMgrName::BLANK)),
        };
        Ok(())
    });
    read("HEADER", &mut |text, _| choice(text, ["YES", "NO"]).map(|first| header = first));
    read("PUTAUT", &mut |text, _| choice(text, ["DEF", "CTX"]).map(|first| as_user = !first));
    read("RETRY", &mut |text, _| {
        let count = text.parse().ok().filter(|count| (1..=NUMBER_MAX).contains(count));
        tries = count.ok_or_else(|| format!("{text}: expected a number from 1 to {NUMBER_MAX}"))?;
        Ok(())
    });
    read("ACTION", &mut |text, _| {
        action = Some(match text {
            "DISCARD" => Action::Discard,
            "IGNORE" => Action::Ignore,
            "RETRY" => Action::Retry,
            "FWD" => Action::Forward { queue: Target::Destination, q_mgr, header },
            _ => return Err(format!("{text}: expected DISCARD, IGNORE, RETRY or FWD")),
        });
        Ok(())
    });
    let forwards = matches!(action, Some(Action::Forward { .. }));
    for name in ["FWDQ", "FWDQM", "HEADER"] {
        if let Some(word) = keyword(name).filter(|_| action.is_some() && !forwards) {
            mistakes.push(word.mistake("valid only with ACTION(FWD)"));
        }
    }
    let lacks = |why: &str| vec![Mistake { place: begin, word: None, why: why.to_owned() }];
    if !mistakes.is_empty() {
        return Err(mistakes);
    }
    let action = match (action, queue) {
        (None, _) => return Err(lacks("missing ACTION")),
        (Some(Action::Forward { .. }), None) => return Err(lacks("ACTION(FWD) requires FWDQ")),
        (Some(Action::Forward { .. }), Some(queue)) => Action::Forward { queue, q_mgr, header },
        (Some(other), _) => other,
    };
    Ok(Rule { line: begin.line, patterns, action, tries, as_user })
}

/// Parses a choice between two values, and returns `true` for the first.
fn choice(text: &str, [first, second]: [&str; 2]) -> Result<bool, String> {
    let is_known = text == first || text == second;
    is_known.then_some(text == first).ok_or_else(|| format!("{text}: expected {first} or {second}"))
}

fn unknown(keyword: &str) -> String {
    if let Some((_, meant)) = MEANT.iter().find(|(word, _)| *word == keyword) {
        return format!("unknown keyword, did you mean {meant}?");
    }
    let known = Field::ALL.iter().map(|(word, ..)| *word).chain(ACTIONS).chain(CONTROL);
    format!("unknown keyword{}", suggestion(keyword, known))
}
