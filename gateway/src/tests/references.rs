//! Keeps the generated references current. `MQE_UPDATE=1 cargo test -p mqe-gateway --lib references` rewrites
//! them.

mod metrics;

use std::fmt::Write;
use std::path::Path;

use crate::admin::openapi;
use crate::service::api::routes;

const NOTICE: &str = "<!-- Generated: MQE_UPDATE=1 cargo test -p mqe-gateway --lib references -->";

fn check(file: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
    if std::env::var_os("MQE_UPDATE").is_some() {
        std::fs::write(&path, text).unwrap();
    }
    let is_current = std::fs::read_to_string(path).is_ok_and(|written| written == text);
    assert!(is_current, "gateway/{file} is out of date: run this test with MQE_UPDATE=1");
}

fn escape_cell(text: &str) -> String {
    text.trim().replace('|', "\\|").replace('<', "&lt;").replace('*', "\\*")
}

#[test]
fn openapi_file_is_current() {
    check("openapi.json", &format!("{:#}\n", openapi(routes::routes)));
}

#[test]
fn admin_api_reference_is_current() {
    let mut page = format!(
        "{NOTICE}\n# Admin API reference\n\n[`openapi.json`](../../openapi.json) has the parameters and schemas. \
         [The guide](../guide/automation.md) shows how to call the API.\n\n\
         *Role* is the lowest [role](../guide/operators.md#roles) that may use a route; some operations and commands need a higher \
         one. A route without one needs no token.\nTo a role that is limited to groups, a route is `refused`, open for its \
         `own-device`, or `filtered` to its devices.\n\n\
         | Route | Role | Limited role | Purpose |\n|---|---|---|---|\n"
    );
    for (path, methods) in openapi(routes::routes)["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let [role, limited] =
                ["x-role", "x-limited-role"].map(|key| operation[key].as_str().unwrap_or_default());
            let summary = escape_cell(operation["summary"].as_str().unwrap());
            writeln!(page, "| `{} {path}` | {role} | {limited} | {summary} |", method.to_uppercase())
                .unwrap();
        }
    }
    check("docs/reference/admin-api.md", &page);
}

#[test]
fn cli_reference_is_current() {
    fn documented_subcommands(command: &clap::Command) -> impl Iterator<Item = &clap::Command> {
        command.get_subcommands().filter(|command| !command.is_hide_set() && command.get_name() != "help")
    }
    fn describe(command: &clap::Command, page: &mut String) {
        // Hide the values of environment variables, because they depend on the user who runs the test.
        let mut redacted = command.clone().mut_args(|arg| arg.hide_env_values(true));
        let name = command.get_bin_name().unwrap_or(command.get_name());
        writeln!(page, "\n## {name}\n\n```text\n{}\n```", redacted.render_help().to_string().trim_end())
            .unwrap();
        documented_subcommands(command).for_each(|command| describe(command, page));
    }
    let mut page = format!("{NOTICE}\n# Command-line reference\n\nThe output of `-h` for each command.\n");
    let mut program = crate::cli::definition();
    program.build();
    page.push('\n');
    for name in documented_subcommands(&program).map(clap::Command::get_name) {
        writeln!(page, "[`{name}`](#mqe-gateway-{name})").unwrap();
    }
    describe(&program, &mut page);
    check("docs/reference/cli.md", &page);
}

#[test]
fn configuration_reference_is_current() {
    let mut page = format!("{NOTICE}\n# Configuration reference\n\n");
    let mut comment = String::new();
    for line in include_str!("../../mqe-gateway.toml").lines() {
        // Optional sections are commented out without a space after the `#`.
        match (line.strip_prefix("# "), line.trim_start_matches('#')) {
            (Some(text), _) => write!(comment, "{text} ").unwrap(),
            (None, "") => writeln!(page, "{}", std::mem::take(&mut comment).trim_end()).unwrap(),
            (None, section) if section.starts_with('[') => {
                let about = escape_cell(&std::mem::take(&mut comment));
                let value = if line.starts_with('#') { "Default or example" } else { "Default" };
                writeln!(page, "\n## `{section}`\n\n{about}\n\n| Key | {value} | Meaning |\n|---|---|---|")
                    .unwrap();
            }
            (None, setting) => {
                let (key, value) = setting.split_once(" = ").unwrap();
                writeln!(page, "| `{key}` | `{value}` | {} |", escape_cell(&std::mem::take(&mut comment)))
                    .unwrap();
            }
        }
    }
    check("docs/reference/configuration.md", &page.replace("\n\n\n", "\n\n"));
}

#[test]
fn metrics_reference_is_current() {
    check("docs/reference/metrics.md", &format!("{NOTICE}\n{}", metrics::page()));
}
