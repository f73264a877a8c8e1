//! Keeps the modules of `gateway/src` free of import cycles: a module may use only those of lower layers.

use crate::tidy::{File, Source};

/// The module layers, from highest to lowest.
const LAYERS: &[&[&str]] = &[
    &["cli", "config", "testing"],
    &["service"],
    &["outbox", "standby"],
    &["mq", "source", "dead_letters"],
    &["device", "channels", "remote"],
    &["core", "admin", "ha"],
    &["net", "audit", "users", "telemetry", "supervisor"],
    &["report"],
    &["settings", "schema", "clock", "system", "command_line", "message_dump", "refusal"],
    &["program"],
];

fn layer(module: &str) -> Option<usize> {
    LAYERS.iter().position(|layer| layer.contains(&module))
}

/// Finds imports in non-test code from the same or a higher layer.
pub(super) fn module_layers(files: &[File]) -> Vec<String> {
    let mut problems = Vec::new();
    for file in files {
        let Some(path) = file.path.strip_prefix("gateway/src/").and_then(|path| path.strip_suffix(".rs"))
        else {
            continue;
        };
        let segments: Vec<&str> = path.split('/').collect();
        if matches!(segments[0], "lib" | "main" | "released") || segments.contains(&"tests") {
            continue;
        }
        let Some(own) = layer(segments[0]) else {
            problems.push(format!(
                "{}: the module {} has no layer yet: add it to LAYERS",
                file.path, segments[0]
            ));
            continue;
        };
        let to_root = "super::".repeat(segments.len());
        for used in Source::paths(&Source::split(file).product) {
            let Some(rest) = used.path.strip_prefix("crate::").or(used.path.strip_prefix(&to_root)) else {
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
    }
}
