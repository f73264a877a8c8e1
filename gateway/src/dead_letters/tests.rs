//! Checks the rules tables in `tests/cases/dlq-rules` against `expected.json`.

use std::path::PathBuf;

use bytes::{Bytes, BytesMut};
use mq_wire::{
    ApplType, Chars, Coding, Feedback, FormatName, Mqdlh, Mqmd, MsgType, Persistence, QMgrName, QName,
    Reason, Writer,
};
use serde_json::{Value, json};

use super::pattern::{Field, Pattern};
use super::rule::{Action, ParsedDeadLetter, Rule, Target};
use super::table::{Control, Wait};
use super::*;

fn cases() -> (PathBuf, Value) {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../tests/cases/dlq-rules");
    let text = std::fs::read_to_string(folder.join("expected.json")).unwrap();
    (folder, serde_json::from_str(&text).unwrap())
}

#[test]
fn tables_parse_or_fail_as_expected() {
    let (folder, cases) = cases();
    for (file, expected) in cases["files"].as_object().unwrap() {
        let table = Table::parse(&std::fs::read_to_string(folder.join(file)).unwrap());
        match table {
            Ok(table) => {
                assert_eq!(expected["valid"], true, "{file}");
                assert_eq!(control_json(&table.control), expected["control"], "{file}");
                let rules: Vec<Value> = table.rules.iter().map(rule_json).collect();
                let expectation = expected["rules"].as_array().unwrap();
                assert_eq!(rules.len(), expectation.len(), "{file}");
                for (rule, expectation) in rules.iter().zip(expectation) {
                    for (key, value) in expectation.as_object().unwrap() {
                        assert_eq!(&rule[key], value, "{file}: {key} of {expectation}");
                    }
                }
                check_matching_rules(file, &table, expected);
            }
            Err(errors) => {
                assert_eq!(expected["valid"], false, "{file}: {errors:?}");
                let expectation = expected["errors"].as_array().unwrap();
                for (error, expectation) in errors.iter().zip(expectation) {
                    if expectation["line"].is_number() {
                        assert_eq!(error.position.line, expectation["line"], "{file}: {error} {expectation}");
                    }
                    assert_eq!(json!(error.keyword), expectation["word"], "{file}: {error} {expectation}");
                }
                assert_eq!(errors.len(), expectation.len(), "{file}: {errors:#?}");
            }
        }
    }
}

fn control_json(control: &Control) -> Value {
    let wait = match control.wait {
        Wait::Forever => json!("YES"),
        Wait::For(time) if time.is_zero() => json!("NO"),
        Wait::For(time) => json!(time.as_secs()),
    };
    let queue = control.queue.map_or_else(|| " ".to_owned(), |name| name.to_string());
    let q_mgr = control.q_mgr.map_or_else(|| " ".to_owned(), |name| name.to_string());
    json!({ "INPUTQ": queue, "INPUTQM": q_mgr, "RETRYINT": control.retry_after.as_secs(), "WAIT": wait })
}

fn rule_json(rule: &Rule) -> Value {
    let mut patterns = json!({});
    for (field, pattern) in &rule.patterns {
        let keyword = Field::ALL.iter().find(|(_, known, _)| known == field).unwrap().0;
        patterns[keyword] = match pattern {
            Pattern::Any => json!("*"),
            Pattern::Number(number) => json!(number),
            // A pattern for a blank field is written as one blank.
            Pattern::Text(text) if text.is_empty() => json!(" "),
            Pattern::Text(text) => json!(text.iter().collect::<String>()),
        };
    }
    let putaut = if rule.as_user { "CTX" } else { "DEF" };
    let mut value = json!({ "line": rule.line, "match": patterns, "RETRY": rule.tries, "PUTAUT": putaut });
    let action = match &rule.action {
        Action::Discard => "DISCARD",
        Action::Ignore => "IGNORE",
        Action::Retry => "RETRY",
        Action::Forward { queue, q_mgr, header } => {
            value["FWDQ"] = match queue {
                Target::Named(name) => json!(name.to_string()),
                Target::Destination => json!("&DESTQ"),
                Target::Reply => json!("&REPLYQ"),
            };
            value["FWDQM"] = match q_mgr {
                Target::Named(name) if *name == QMgrName::BLANK => json!(" "),
                Target::Named(name) => json!(name.to_string()),
                Target::Destination => json!("&DESTQM"),
                Target::Reply => json!("&REPLYQM"),
            };
            value["HEADER"] = json!(if *header { "YES" } else { "NO" });
            "FWD"
        }
    };
    value["ACTION"] = json!(action);
    value
}

/// Checks which rules match each of the case's sample messages, and in which order.
fn check_matching_rules(file: &str, table: &Table, expected: &Value) {
    for case in expected["tries"].as_array().into_iter().flatten() {
        let letter = letter(&case["message"]);
        let matching: Vec<usize> =
            (1..).zip(&table.rules).filter(|(_, rule)| rule.matches(&letter)).map(|(at, _)| at).collect();
        // The expected list includes the rules after an IGNORE, although the handler never reaches them.
        assert_eq!(json!(matching), case["rules"], "{file}: {case}");
    }
}

fn letter(fields: &Value) -> ParsedDeadLetter {
    let text = |key: &str, default: &str| fields[key].as_str().unwrap_or(default).to_owned();
    let number = |key: &str, default: i64| i32::try_from(fields[key].as_i64().unwrap_or(default)).unwrap();
    let header = Mqdlh {
        reason: Reason(number("REASON", 0)),
        dest_q_name: QName(Chars::truncated(&text("DESTQ", ""))),
        dest_q_mgr_name: QMgrName(Chars::truncated(&text("DESTQM", ""))),
        format: Chars::truncated(&text("FORMAT", "MQSTR")),
        ..Mqdlh::default()
    };
    let md = Mqmd {
        format: FormatName::DEAD_LETTER_HEADER,
        persistence: Persistence(number("PERSIST", 1)),
        msg_type: MsgType(number("MSGTYPE", 8)),
        feedback: Feedback(number("FEEDBACK", 0)),
        put_appl_type: ApplType(number("APPLTYPE", 0)),
        put_appl_name: Chars::truncated(&text("APPLNAME", "")),
        appl_identity_data: Chars::truncated(&text("APPLIDAT", "")),
        user_identifier: Chars::truncated(&text("USERID", "")),
        reply_to_q: QName(Chars::truncated(&text("REPLYQ", ""))),
        reply_to_q_mgr: QMgrName(Chars::truncated(&text("REPLYQM", ""))),
        ..Mqmd::default()
    };
    let mut data = BytesMut::new();
    header.encode(&mut Writer::new(&mut data, Coding::NATIVE));
    data.extend_from_slice(b"order");
    ParsedDeadLetter::parse(md, data.freeze()).unwrap()
}

#[test]
fn retry_restores_original_message() {
    let letter = letter(&json!({ "DESTQ": "Q", "DESTQM": "QM2", "REASON": 2053, "PERSIST": 0 }));
    let rules =
        Table::parse("ACTION(RETRY)\nACTION(FWD) FWDQ(OTHER)\nACTION(FWD) FWDQ(&REPLYQ)").unwrap().rules;
    let put = rules[0].put(&letter, QMgrName::BLANK).unwrap().unwrap();
    assert_eq!((put.queue.to_string(), put.q_mgr.to_string()), ("Q".into(), "QM2".into()));
    assert_eq!((put.md.format, put.data), (FormatName::STRING, Bytes::from_static(b"order")));
    let put = rules[1].put(&letter, QMgrName::BLANK).unwrap().unwrap();
    assert_eq!((put.md, put.data.len()), (letter.md.clone(), 177));
    assert!(rules[2].put(&letter, QMgrName::BLANK).is_err(), "the message has no reply-to queue");
}

#[suite::long]
#[test]
fn parses_ten_megabyte_table() {
    let rule = format!("DESTQ(A.QUEUE.*) REASON(MQRC_Q_FULL) ACTION(RETRY){:500}\n", "");
    assert_eq!(Table::parse(&rule.repeat(19_000)).unwrap().rules.len(), 19_000);
}
