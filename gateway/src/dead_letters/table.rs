//! Parses a rules table into control data and rules, and collects all of its errors.

use std::collections::BTreeSet;
use std::time::Duration;

use mq_wire::{NameError, QMgrName, QName};

use super::error::{ErrorKind, InvalidPatterns, TableError};
use super::keywords::{Clause, Value, parse_clauses};
use super::lines::{Position, entries};
use super::pattern::{Field, Pattern, check_unquoted};
use super::rule::{Action, Rule, Target};
use crate::settings::suggestion;

const NUMBER_MAX: u32 = 999_999_999;
const CONTROL: [&str; 4] = ["INPUTQ", "INPUTQM", "RETRYINT", "WAIT"];
const ACTIONS: [&str; 6] = ["ACTION", "FWDQ", "FWDQM", "HEADER", "PUTAUT", "RETRY"];
/// Common wrong keywords, each with the correction to suggest.
const SUGGESTIONS: [(&str, &str); 6] = [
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
    pub(crate) fn for_re_drive(patterns: &str) -> Result<Self, InvalidPatterns> {
        let rules = format!("WAIT(NO)\n{} ACTION(RETRY)\n", patterns.replace(['\n', '\r'], " "));
        Self::parse(&rules).map_err(InvalidPatterns)
    }

    /// Parses a table, and returns all of its errors. A single error invalidates the whole table.
    pub(crate) fn parse(text: &str) -> Result<Self, Vec<TableError>> {
        let (mut control, mut rules, mut errors) = (Control::default(), Vec::new(), Vec::new());
        for (entry, number) in entries(text).iter().zip(0..) {
            let start = entry.position(entry.text.iter().take_while(|c| c.is_whitespace()).count());
            let read = match parse_clauses(entry) {
                Err(error) => Err(vec![error]),
                Ok(clauses) if number == 0 && clauses.iter().any(is_control) => {
                    parse_control(start, &clauses).map(|found| control = found)
                }
                Ok(clauses) => parse_rule(start, &clauses).map(|rule| rules.push(rule)),
            };
            errors.extend(read.err().into_iter().flatten());
        }
        if rules.is_empty() && errors.is_empty() {
            let position = Position { line: text.lines().count().max(1) as u32, column: 1 };
            errors.push(TableError { position, keyword: None, kind: ErrorKind::NoRules });
        }
        if errors.is_empty() { Ok(Self { control, rules }) } else { Err(errors) }
    }
}

fn is_control(clause: &Clause) -> bool {
    CONTROL.contains(&clause.keyword.as_str())
}

/// Returns an error for each occurrence of a keyword after its first.
fn duplicate_keywords(clauses: &[Clause]) -> impl Iterator<Item = TableError> {
    let mut seen = BTreeSet::new();
    clauses
        .iter()
        .filter(move |clause| !seen.insert(&clause.keyword))
        .map(|clause| clause.error(ErrorKind::DuplicateKeyword))
}

fn parse_control(start: Position, clauses: &[Clause]) -> Result<Control, Vec<TableError>> {
    if !clauses.iter().all(is_control) {
        return Err(vec![TableError { position: start, keyword: None, kind: ErrorKind::MixedEntry }]);
    }
    let mut control = Control::default();
    let mut errors: Vec<TableError> = duplicate_keywords(clauses).collect();
    for clause in clauses {
        if let Err(message) = set_control(&mut control, clause) {
            errors.push(clause.error(message));
        }
    }
    if errors.is_empty() { Ok(control) } else { Err(errors) }
}

fn set_control(control: &mut Control, clause: &Clause) -> Result<(), ErrorKind> {
    let value = clause.value.as_ref().ok_or(ErrorKind::MissingValue)?;
    let seconds = |text: &str| {
        let seconds: Option<u32> = text.parse().ok().filter(|seconds| *seconds <= NUMBER_MAX);
        seconds.map(|seconds| Duration::from_secs(seconds.into()))
    };
    match clause.keyword.as_str() {
        "INPUTQ" => control.queue = parse_name(value, QName::new)?,
        "INPUTQM" => control.q_mgr = parse_name(value, QMgrName::new)?,
        "RETRYINT" => {
            control.retry_after =
                seconds(&value.text).ok_or_else(|| ErrorKind::InvalidSeconds(value.text.clone()))?;
        }
        _ => {
            control.wait = match value.text.as_str() {
                "YES" => Wait::Forever,
                "NO" => Wait::For(Duration::ZERO),
                text => Wait::For(seconds(text).ok_or_else(|| ErrorKind::InvalidWait(text.to_owned()))?),
            };
        }
    }
    Ok(())
}

/// Parses an object name. Returns `None` if it is blank.
fn parse_name<T>(value: &Value, new: fn(&str) -> Result<T, NameError>) -> Result<Option<T>, ErrorKind> {
    let text = value.text.trim_end();
    if text.is_empty() {
        return Ok(None);
    }
    if text.contains(['*', '?']) {
        return Err(ErrorKind::WildcardInName(text.to_owned()));
    }
    check_unquoted(value, "")?;
    new(text).map(Some).map_err(|error| ErrorKind::InvalidName { text: text.to_owned(), error })
}

fn parse_rule(start: Position, clauses: &[Clause]) -> Result<Rule, Vec<TableError>> {
    let mut errors: Vec<TableError> = duplicate_keywords(clauses).collect();
    let mut patterns = Vec::new();
    for clause in clauses {
        if let Some((_, field, length)) = Field::ALL.iter().find(|(keyword, ..)| *keyword == clause.keyword) {
            match Pattern::parse(clause, *field, *length) {
                Ok(pattern) => patterns.push((*field, pattern)),
                Err(message) => errors.push(clause.error(message)),
            }
        } else if is_control(clause) {
            errors.push(clause.error(ErrorKind::LateControlData));
        } else if !ACTIONS.contains(&clause.keyword.as_str()) {
            errors.push(clause.error(ErrorKind::UnknownKeyword(clause.keyword.clone())));
        }
    }
    let keyword = |name: &str| clauses.iter().find(|clause| clause.keyword == name);
    let mut read = |name: &str, parse: &mut dyn FnMut(&str, &Value) -> Result<(), ErrorKind>| {
        let Some(clause) = keyword(name) else { return };
        let result =
            clause.value.as_ref().map_or(Err(ErrorKind::MissingValue), |value| parse(&value.text, value));
        errors.extend(result.err().map(|message| clause.error(message)));
    };
    let (mut queue, mut q_mgr, mut header) = (None, Target::Named(QMgrName::BLANK), true);
    let (mut tries, mut as_user, mut action) = (1, false, None);
    read("FWDQ", &mut |text, value| {
        queue = Some(match text {
            "&DESTQ" => Target::Destination,
            "&REPLYQ" => Target::Reply,
            _ => Target::Named(parse_name(value, QName::new)?.ok_or(ErrorKind::BlankName)?),
        });
        Ok(())
    });
    read("FWDQM", &mut |text, value| {
        q_mgr = match text {
            "&DESTQM" => Target::Destination,
            "&REPLYQM" => Target::Reply,
            _ => Target::Named(parse_name(value, QMgrName::new)?.unwrap_or(QMgrName::BLANK)),
        };
        Ok(())
    });
    read("HEADER", &mut |text, _| parse_choice(text, ["YES", "NO"]).map(|first| header = first));
    read("PUTAUT", &mut |text, _| parse_choice(text, ["DEF", "CTX"]).map(|first| as_user = !first));
    read("RETRY", &mut |text, _| {
        let count = text.parse().ok().filter(|count| (1..=NUMBER_MAX).contains(count));
        let invalid = || ErrorKind::InvalidNumber { text: text.to_owned(), min: 1, max: NUMBER_MAX };
        tries = count.ok_or_else(invalid)?;
        Ok(())
    });
    read("ACTION", &mut |text, _| {
        action = Some(match text {
            "DISCARD" => Action::Discard,
            "IGNORE" => Action::Ignore,
            "RETRY" => Action::Retry,
            "FWD" => Action::Forward { queue: Target::Destination, q_mgr, header },
            _ => return Err(ErrorKind::InvalidAction(text.to_owned())),
        });
        Ok(())
    });
    let forwards = matches!(action, Some(Action::Forward { .. }));
    for name in ["FWDQ", "FWDQM", "HEADER"] {
        if let Some(clause) = keyword(name).filter(|_| action.is_some() && !forwards) {
            errors.push(clause.error(ErrorKind::RequiresForward));
        }
    }
    let missing = |kind| vec![TableError { position: start, keyword: None, kind }];
    if !errors.is_empty() {
        return Err(errors);
    }
    let action = match (action, queue) {
        (None, _) => return Err(missing(ErrorKind::MissingAction)),
        (Some(Action::Forward { .. }), None) => return Err(missing(ErrorKind::MissingForwardQueue)),
        (Some(Action::Forward { .. }), Some(queue)) => Action::Forward { queue, q_mgr, header },
        (Some(other), _) => other,
    };
    Ok(Rule { line: start.line, patterns, action, tries, as_user })
}

/// Parses a choice between two values, and returns `true` for the first.
fn parse_choice(text: &str, [first, second]: [&'static str; 2]) -> Result<bool, ErrorKind> {
    let is_known = text == first || text == second;
    let invalid = || ErrorKind::InvalidChoice { text: text.to_owned(), first, second };
    is_known.then_some(text == first).ok_or_else(invalid)
}

pub(super) fn unknown_keyword_message(keyword: &str) -> String {
    if let Some((_, correction)) = SUGGESTIONS.iter().find(|(clause, _)| *clause == keyword) {
        return format!("unknown keyword, did you mean {correction}?");
    }
    let known = Field::ALL.iter().map(|(clause, ..)| *clause).chain(ACTIONS).chain(CONTROL);
    format!("unknown keyword{}", suggestion(keyword, known))
}
