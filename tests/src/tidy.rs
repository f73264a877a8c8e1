//! Project conventions that can be checked automatically. Each check takes the workspace's files and returns
//! a list of violations. `tests/tidy.rs` runs them on the workspace, and the unit tests here run each on a
//! planted violation.
//!
//! The project's documents describe the rules. Anything that clippy or rustc can check (`unsafe`, `unwrap`,
//! missing documentation) is left to them.

#[cfg(test)]
mod features;
mod layers;
mod links;
mod manifests;
mod modules;
mod rust;
mod text;
mod tree;

pub use layers::layer_violations;
pub use manifests::{Package, manifest_violations, members, packages};
pub use rust::{Path, Source};
pub use text::{check_headers_and_lengths, host_paths, placeholders};
pub use tree::{File, read_tree};

/// Runs all checks, and returns each violation as `file:line: message`.
pub fn problems(files: &[File]) -> Vec<String> {
    let members = members(files);
    let mut problems = manifest_violations(&members);
    let checks = [
        modules::module_layers,
        links::dangling_references,
        check_headers_and_lengths,
        placeholders,
        host_paths,
    ];
    // Each check reads every file, so they run in parallel.
    std::thread::scope(|scope| {
        let running = checks.map(|check| scope.spawn(move || check(files)));
        problems.extend(layer_violations(&packages(&members), &members));
        problems.extend(running.into_iter().flat_map(|check| check.join().unwrap()));
    });
    problems
}
