//! Parses the scripts in `tests/cases/mqsc` and compares the commands and errors with `expected.json`.
//! Executing the commands is tested with the queue manager.

use std::error::Error;
use std::fs;
use std::path::PathBuf;

use mqsc::{Attributes, Command, ComponentKind, Effect, LocatedCommand, Name, Stop, Value, read_script, row};
use serde_json::Value as Json;

/// The number of commands with each parse result.
#[derive(Default, Debug)]
struct Counts {
    parsed: usize,
    rejected: usize,
    not_asserted: usize,
}

#[test]
fn scripts_parse_as_expected() {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../../tests/cases/mqsc");
    let expected = fs::read_to_string(folder.join("expected.json")).unwrap();
    let expected: Json = serde_json::from_str(&expected).unwrap();
    let mut counts = Counts::default();
    let mut failures = Vec::new();
    let mut scripts = 0;
    for (file, expected) in expected["files"].as_object().unwrap() {
        scripts += 1;
        let script = read_script(file, &fs::read(folder.join(file)).unwrap());
        let list = expected["list"].as_array().unwrap();
        if script.commands.len() != list.len() {
            failures.push(format!("{file}: {} commands, {} expected", script.commands.len(), list.len()));
        }
        for (located, expected) in script.commands.iter().zip(list) {
            if let Err(reason) = check(located, expected, &mut counts) {
                failures.push(format!("{file}:{} {:?}: {reason}", located.place.line, located.text));
            }
        }
    }
    println!("{scripts} scripts: {counts:?}");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert_eq!(scripts, 39);
    assert!(counts.parsed > 150 && counts.rejected > 25, "{counts:?}");
}

fn check(located: &LocatedCommand, expected: &Json, counts: &mut Counts) -> Result<(), Box<dyn Error>> {
    check_equal("number", &Json::from(located.number), &expected["n"])?;
    check_equal("line", &Json::from(located.place.line), &expected["line"])?;
    let unsure = expected["unsure_of"].as_str().unwrap_or_default();
    let error = expected["outcome"] == "error";
    let command = match &located.command {
        Ok(command) => command,
        Err(errors) => {
            let first = &errors[0];
            if unsure.contains("outcome") {
                counts.not_asserted += 1;
                return Ok(());
            }
            counts.rejected += 1;
            if !error || (expected["class"] != "syntax" && !unsure.contains("syntax error")) {
                return Err(format!("refused with {first}").into());
            }
            check_equal("word", &Json::from(first.mistake.word()), &or_empty(&expected["word"]))?;
            if let Some(value) = expected.get("value") {
                check_equal("value", &Json::from(first.mistake.value().unwrap_or_default()), value)?;
            }
            if !unsure.contains("message number") {
                check_equal("message", &Json::from(first.mistake.amq().to_string()), &expected["msg"])?;
            }
            return Ok(());
        }
    };
    counts.parsed += 1;
    if error && expected["class"] == "syntax" && !unsure.contains("outcome") {
        return Err(format!("parsed successfully, {} expected", expected["msg"]).into());
    }
    if !error && let (Some(message), Json::String(_)) = (command.success_message(), &expected["msg"]) {
        check_equal("message", &Json::from(message.to_string()), &expected["msg"])?;
    }
    check_content(command, expected)
}

fn check_content(command: &Command, expected: &Json) -> Result<(), Box<dyn Error>> {
    let (verb, kind, name, attributes) = match command {
        Command::Define(define) => {
            let mut attributes = Attributes::new();
            if define.like.is_none() {
                attributes = Attributes::defaults(define.kind);
            }
            attributes.merge(&define.attributes);
            ("DEFINE", define.kind, define.name.to_string(), attributes)
        }
        Command::Alter(alter) => ("ALTER", alter.kind, alter.name.to_string(), alter.attributes.clone()),
        Command::Delete(delete) => {
            check_equal("verb", &Json::from("DELETE"), &expected["verb"])?;
            return check_equal("name", &Json::from(delete.name.to_string()), &expected["name"]);
        }
        Command::Display(display) => {
            check_equal("verb", &Json::from("DISPLAY"), &expected["verb"])?;
            let name = expected["name"].as_str().unwrap_or("*");
            return check_equal("name", &Json::from(display.pattern.to_string()), &Json::from(name));
        }
        other => return check_other(other, expected),
    };
    check_equal("verb", &Json::from(verb), &expected["verb"])?;
    check_equal("type", &Json::from(kind.noun()), &expected["type"])?;
    check_equal("name", &Json::from(name), &or_empty(&expected["name"]))?;
    if let Some(values) = expected["attrs"].as_object() {
        for (word, wanted) in values {
            if word == "CHLTYPE" {
                continue;
            }
            // Skip attributes that neither the command nor the defaults supply. They are copied from another
            // object.
            if let Some((attribute, value)) =
                attributes.iter().find(|(attribute, _)| attribute.word() == word)
            {
                let number = if let Value::Int(number) = value {
                    row(kind, attribute).and_then(|row| row.keyword_for(*number))
                } else {
                    None
                };
                let found = number.map_or_else(|| as_json(value), |keyword| Json::from(keyword.word()));
                check_equal(word, &found, wanted)?;
            }
        }
    }
    let effects = command.without_effect();
    let never = effects.iter().filter(|(_, effect)| *effect == Effect::Never);
    let never: Vec<_> = never.map(|(attribute, _)| attribute.word()).collect();
    if let Some(not_enforced) = expected["not_enforced"].as_array() {
        for word in not_enforced {
            if !never.iter().any(|known| word == known) {
                return Err(format!("{word} should be reported as without effect, only {never:?} are").into());
            }
        }
    }
    check_effect(command, expected)
}

/// Checks that a command without effect is reported as such.
fn check_effect(command: &Command, expected: &Json) -> Result<(), Box<dyn Error>> {
    let reports_no_effect = command.effect() != Effect::Now || !command.without_effect().is_empty();
    if expected["outcome"] == "accepted-not-enforced" && !reports_no_effect {
        return Err("should be reported as having no effect".into());
    }
    Ok(())
}

/// Checks a command that has no object kind or attributes.
fn check_other(command: &Command, expected: &Json) -> Result<(), Box<dyn Error>> {
    let noun_for = |subject: &ComponentKind| match subject {
        ComponentKind::Channel => "CHANNEL",
        ComponentKind::ChannelInitiator => "CHINIT",
        ComponentKind::Listener => "LISTENER",
        ComponentKind::Service => "SERVICE",
        ComponentKind::CommandServer => "CMDSERV",
    };
    let (verb, noun, name) = match command {
        Command::Clear { queue } => ("CLEAR", "QLOCAL", *queue),
        Command::Move { from, .. } => ("MOVE", "QLOCAL", *from),
        Command::Start(start) => ("START", noun_for(&start.what), start.name),
        Command::Stop(Stop::Channel(stop)) => ("STOP", "CHANNEL", stop.name),
        Command::Stop(Stop::Other { what: subject, name, .. }) => ("STOP", noun_for(subject), *name),
        Command::Stop(Stop::Connection { .. }) => ("STOP", "CONN", Name::BLANK),
        Command::PingQueueManager => ("PING", "QMGR", Name::BLANK),
        Command::PingChannel { channel, .. } => ("PING", "CHANNEL", *channel),
        Command::ResetChannel { channel, .. } => ("RESET", "CHANNEL", *channel),
        Command::ResolveChannel { channel, .. } => ("RESOLVE", "CHANNEL", *channel),
        Command::ResetStatistics => ("RESET", "QMGR", Name::BLANK),
        Command::RefreshSecurity => ("REFRESH", "SECURITY", Name::BLANK),
        Command::SetChannelAuth(set) => ("SET", "CHLAUTH", set.profile),
        Command::SetAuthority(set) => ("SET", "AUTHREC", set.profile),
        Command::NoEffect { verb, noun } => (verb.word(), *noun, Name::BLANK),
        _ => return check_equal("verb", &Json::from("END"), &expected["verb"]),
    };
    check_equal("verb", &Json::from(verb), &expected["verb"])?;
    check_equal("type", &Json::from(noun), &expected["type"])?;
    if !name.object().0.trimmed().is_empty() {
        check_equal("name", &Json::from(name.to_string()), &expected["name"])?;
    }
    check_effect(command, expected)
}

/// Converts a value to the form used in `expected.json`.
fn as_json(value: &Value) -> Json {
    match value {
        Value::Int(number) => Json::from(*number),
        Value::Text(text) => Json::from(text.as_str()),
        Value::Name(name) => Json::from(name.to_string()),
        Value::Keyword(keyword) => Json::from(keyword.word()),
        Value::Flag(on) => Json::from(*on),
        Value::List(items) => items.iter().map(as_json).collect(),
    }
}

fn or_empty(expected: &Json) -> Json {
    if expected.is_null() { Json::from("") } else { expected.clone() }
}

fn check_equal(subject: &str, found: &Json, expected: &Json) -> Result<(), Box<dyn Error>> {
    if found == expected { Ok(()) } else { Err(format!("{subject} {found}, {expected} expected").into()) }
}
