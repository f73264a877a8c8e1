//! Runs the scripts in `tests/cases/mqsc` through `runmqsc` and compares the results with `expected.json`:
//! each command's message, the summary lines, the exit status and the final attributes of the objects.
//! Scripts with a `second_run` entry are run twice.

use std::path::{Path, PathBuf};
use std::process::Command;

use integration_tests::service::Service;
use serde_json::Value;

use crate::GATEWAY;

struct RunmqscOutput {
    out: String,
    status: i32,
}

fn runmqsc(service: &Service, file: &Path) -> RunmqscOutput {
    let output = Command::new(GATEWAY)
        .args(["runmqsc", "-f"])
        .arg(file)
        .arg("--data")
        .arg(service.data())
        .current_dir(service.folder())
        .output()
        .unwrap();
    let out = String::from_utf8(output.stdout).unwrap();
    assert!(output.stderr.is_empty(), "{}", String::from_utf8_lossy(&output.stderr));
    RunmqscOutput { out, status: output.status.code().unwrap() }
}

impl RunmqscOutput {
    /// Returns the output for the command with this number. Commands on the same input line share their
    /// output.
    fn response(&self, number: u64) -> String {
        let numbered =
            |line: &str| line.get(..6)?.trim().parse::<u64>().ok().filter(|_| line[6..].starts_with(" : "));
        let (mut current, mut response) = (0, String::new());
        for line in self.out.lines() {
            if let Some(found) = numbered(line) {
                if found > number {
                    break;
                }
                if found > current {
                    response.clear();
                }
                current = found;
            }
            response.push_str(line);
            response.push('\n');
        }
        response
    }

    /// Parses the three summary lines into counts: commands read, syntax errors, and commands not processed.
    fn summary(&self) -> [u64; 3] {
        let lines: Vec<&str> = self.out.lines().rev().take(3).collect();
        let number = |line: &str| match line.split(' ').next() {
            Some("No" | "All") => 0,
            Some("One") => 1,
            Some(number) => number.parse().unwrap(),
            None => panic!("{line}"),
        };
        [number(lines[2]), number(lines[1]), number(lines[0])]
    }
}

#[test]
fn scripts_give_expected_responses() {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("cases/mqsc");
    let expected: Value =
        serde_json::from_str(&std::fs::read_to_string(folder.join("expected.json")).unwrap()).unwrap();
    let mut failures = Vec::new();
    let mut commands = 0;
    for (file, expected) in expected["files"].as_object().unwrap() {
        let service = Service::start(GATEWAY);
        let first = runmqsc(&service, &folder.join(file));
        commands += check(&service, &first, expected, file, &mut failures);
        if let Some(second_expected) = expected.get("second_run") {
            let second = runmqsc(&service, &folder.join(file));
            check_second_run(&second, second_expected, file, &mut failures);
        }
        // The only password in the scripts is split over two lines, so search for both pieces.
        let everything =
            format!("{}{}{}", first.out, service.log(), crate::run_tool(&service, &["dmpmqcfg"]));
        for piece in ["tulip", " : 77')"] {
            if everything.contains(piece) {
                failures.push(format!("{file}: a password is shown: {piece}"));
            }
        }
    }
    assert!(failures.is_empty(), "{} failures:\n{}", failures.len(), failures.join("\n"));
    assert!(commands > 330, "{commands}");
}

fn check(
    service: &Service,
    session: &RunmqscOutput,
    expected: &Value,
    file: &str,
    failures: &mut Vec<String>,
) -> usize {
    let list = expected["list"].as_array().unwrap();
    for command in list {
        let is_deleted_later = list.iter().any(|other| {
            let is_later = other["n"].as_u64() > command["n"].as_u64();
            is_later && other["verb"] == "DELETE" && other["name"] == command["name"]
        });
        if let Err(error) = check_command(service, session, command, is_deleted_later) {
            failures
                .push(format!("{file}:{} {} {}: {error}", command["line"], command["verb"], command["name"]));
        }
    }
    if expected["counts_sure"] != false {
        let counts = ["read", "syntax_errors", "not_processed"].map(|key| expected[key].as_u64().unwrap());
        if session.summary() != counts {
            failures.push(format!(
                "{file}: summary {:?}, {counts:?} expected\n{}",
                session.summary(),
                session.out
            ));
        }
        if Some(i64::from(session.status)) != expected["rc"].as_i64() {
            failures.push(format!("{file}: exit status {}, {} expected", session.status, expected["rc"]));
        }
    }
    list.len()
}

fn check_command(
    service: &Service,
    session: &RunmqscOutput,
    expected: &Value,
    is_deleted_later: bool,
) -> anyhow::Result<()> {
    let unsure = expected["unsure_of"].as_str().unwrap_or_default();
    if unsure.contains("outcome") || unsure.contains("kept") {
        return Ok(());
    }
    let response = session.response(expected["n"].as_u64().unwrap());
    let ok = expected["outcome"] != "error";
    if ok && response.lines().any(is_error) && !shares_input_line(session, expected) {
        anyhow::bail!("failed:\n{response}");
    }
    if let Some(message) = expected["msg"].as_str().filter(|_| !unsure.contains("message number"))
        && !response.contains(message)
    {
        anyhow::bail!("{message} is missing:\n{response}");
    }
    if expected["outcome"] == "accepted-not-enforced" && !response.contains("not enforced") {
        anyhow::bail!("should report that it is not enforced:\n{response}");
    }
    for piece in expected["shows"].as_array().into_iter().flatten() {
        if !response.contains(piece.as_str().unwrap()) {
            anyhow::bail!("{piece} is not shown:\n{response}");
        }
    }
    if ok
        && !is_deleted_later
        && let Some(attributes) = expected["attrs"].as_object()
    {
        check_attributes(service, expected, attributes)?;
    }
    Ok(())
}

/// Returns whether the command shares an input line with another. Such commands are echoed only once.
fn shares_input_line(session: &RunmqscOutput, expected: &Value) -> bool {
    let number = expected["n"].as_u64().unwrap();
    !session.out.lines().any(|line| line.starts_with(&format!("{number:6} : ")))
        || !session.out.lines().any(|line| line.starts_with(&format!("{:6} : ", number + 1)))
}

fn is_error(line: &str) -> bool {
    line.starts_with("AMQ") && line.get(7..8) == Some("E")
}

/// Checks that the object has the expected attributes after the whole script has run.
fn check_attributes(
    service: &Service,
    expected: &Value,
    attributes: &serde_json::Map<String, Value>,
) -> anyhow::Result<()> {
    let (noun, name) = (expected["type"].as_str().unwrap(), expected["name"].as_str().unwrap_or_default());
    if noun == "CHLAUTH" {
        return Ok(());
    }
    let object = if name.is_empty() { noun.to_owned() } else { format!("{noun}('{name}')") };
    let (displayed, _) = service.try_mqsc(&format!("DISPLAY {object} ALL"));
    for (keyword, value) in attributes {
        let item = match value {
            Value::Bool(true) => keyword.clone(),
            Value::Bool(false) => format!("NO{keyword}"),
            Value::String(text) if text.is_empty() => format!("{keyword}( )"),
            Value::String(text) => format!("{keyword}({text})"),
            Value::Array(items) => {
                let items: Vec<_> = items
                    .iter()
                    .map(|item| item.as_str().map_or_else(|| item.to_string(), str::to_owned))
                    .collect();
                format!("{keyword}({})", items.join(","))
            }
            other => format!("{keyword}({other})"),
        };
        if !displayed.contains(&item) {
            anyhow::bail!("{item} is expected:\n{displayed}");
        }
    }
    Ok(())
}

fn check_second_run(session: &RunmqscOutput, expected: &Value, file: &str, failures: &mut Vec<String>) {
    for command in expected.as_array().unwrap() {
        let response = session.response(command["n"].as_u64().unwrap());
        let message = command["msg"].as_str().filter(|_| command["sure"] != false);
        if message.is_some_and(|message| !response.contains(message)) {
            failures.push(format!(
                "{file}, second run, command {}: {} is missing:\n{response}",
                command["n"], command["msg"]
            ));
        }
    }
}
