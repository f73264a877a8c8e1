//! Keeps modules free of import cycles: a module may use only those of lower layers.

use crate::tidy::{File, Source};

/// A folder whose modules are arranged in layers.
struct Layered {
    folder: &'static str,
    /// The path by which the modules refer to their parent.
    parent: &'static str,
    /// The layers, from highest to lowest.
    layers: &'static [&'static [&'static str]],
    /// The modules that connect the layers. They may use anything, and no layer may use them.
    wiring: &'static [&'static str],
}

const FOLDERS: [Layered; 3] = [
    Layered {
        folder: "gateway/src/",
        parent: "crate::",
        layers: GATEWAY,
        wiring: &["lib", "main", "released"],
    },
    Layered { folder: "gateway/src/core/", parent: "crate::core::", layers: CORE, wiring: CORE_WIRING },
    Layered { folder: "gateway/crates/mqe/src/area/", parent: "crate::area::", layers: AREA, wiring: &[] },
];

/// Only `operations` may use `Area` itself, which holds all of the parts.
const AREA: &[&[&str]] = &[
    &["operations"],
    &["Area"],
    &["sessions"],
    &["moves"],
    &["groups"],
    &["messages"],
    &["registry"],
    &["common"],
];

const CORE: &[&[&str]] = &[
    &["outboxes", "reports", "releases"],
    &["admission", "channels", "clients", "command_server", "copies", "devices", "summaries"],
    &["placement"],
    &["presence", "storage"],
    &["unit"],
    &["incidents"],
    &["messages", "turn", "jobs"],
    &["segments"],
    &["undelivered", "exit_state", "bodies"],
    &["lanes", "watch"],
];

/// Only these may use `Core` itself, or its commands.
const CORE_WIRING: &[&str] = &[
    "application",
    "command",
    "dispatch",
    "effects",
    "event_loop",
    "handle",
    "jms",
    "merge",
    "operator",
    "queries",
    "recovery",
    "reload",
    "wiring",
];

const GATEWAY: &[&[&str]] = &[
    &["cli", "config", "testing"],
    &["service"],
    &["outbox", "sharding", "standby"],
    &["mq", "source", "dead_letters"],
    &["device", "channels", "remote"],
    &["core", "admin", "ha"],
    &["net", "audit", "users", "telemetry", "supervisor"],
    &["report"],
    &["settings", "schema", "clock", "system", "command_line", "message_dump", "refusal"],
    &["erased", "program", "rights"],
];

/// Finds imports in non-test code from the same or a higher layer.
pub(super) fn module_layers(files: &[File]) -> Vec<String> {
    FOLDERS.iter().flat_map(|layered| check(layered, files)).collect()
}

fn check(Layered { folder, parent, layers, wiring }: &Layered, files: &[File]) -> Vec<String> {
    let layer = |module: &str| layers.iter().position(|layer| layer.contains(&module));
    let mut problems = Vec::new();
    for file in files {
        let Some(path) = file.path.strip_prefix(folder).and_then(|path| path.strip_suffix(".rs")) else {
            continue;
        };
        let segments: Vec<&str> = path.split('/').collect();
        if wiring.contains(&segments[0]) || segments.contains(&"tests") {
            continue;
        }
        let Some(own) = layer(segments[0]) else {
            problems.push(format!(
                "{}: the module {} has no layer yet: add it in tests/src/tidy/modules.rs",
                file.path, segments[0]
            ));
            continue;
        };
        let to_root = "super::".repeat(segments.len());
        for used in Source::paths(&Source::split(file).product) {
            let Some(rest) = used.path.strip_prefix(parent).or(used.path.strip_prefix(&to_root)) else {
                continue;
            };
            let module = rest.split("::").next().unwrap_or_default();
            // Any module may re-export the former names of its own items.
            if module != segments[0] && module != "released" && layer(module).is_none_or(|other| other <= own)
            {
                problems
                    .push(format!("{}:{}: {} must not use {}", file.path, used.line, segments[0], used.path));
            }
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lower_layers_may_be_used() {
        let problems = |path, text| module_layers(&[File::new(path, text)]).len();
        assert_eq!(problems("gateway/src/core/event_loop.rs", "use crate::{clock, core::Lane};"), 0);
        assert_eq!(problems("gateway/src/core/event_loop.rs", "use crate::{admin::Problem, source};"), 2);
        assert_eq!(problems("gateway/src/core/event_loop.rs", "use super::super::service::Identity;"), 1);
        assert_eq!(problems("gateway/src/core/tests.rs", "use crate::source;"), 0);
        assert_eq!(problems("gateway/src/new.rs", ""), 1);
        assert_eq!(
            problems(
                "gateway/src/core/unit.rs",
                "use crate::core::{Core, event_loop::Core, placement, turn};"
            ),
            3
        );
        let queue = "gateway/crates/mqe/src/area/messages/queue.rs";
        assert_eq!(problems(queue, "use crate::{Now, area::registry::Recipient};"), 0);
        assert_eq!(problems(queue, "use crate::area::{Area, Protocol, sessions::Link};"), 3);
    }
}
