//! Project conventions that can be checked automatically. Each check takes the workspace's files and returns
//! a list of violations. `tests/tidy.rs` runs them on the workspace, and the unit tests here run each on a
//! planted violation.
//!
//! The project's documents describe the rules. Anything that clippy or rustc can check (`unsafe`, `unwrap`,
//! missing documentation) is left to them.

mod layers;
mod links;
mod manifests;
mod modules;
mod rust;
mod text;
mod tree;

pub use layers::layers;
pub use manifests::{Package, manifests, members, packages};
pub use rust::{Path, Source};
pub use text::{machine_paths, openings_and_lengths, placeholders};
pub use tree::{File, read_tree};

/// Runs all checks, and returns each violation as `file:line: message`.
pub fn problems(files: &[File]) -> Vec<String> {
    let members = members(files);
    let mut problems = manifests(&members);
    let checks = [
        modules::module_layers,
        links::dangling_references,
        openings_and_lengths,
        placeholders,
        machine_paths,
    ];
    // Each check reads every file, so they run in parallel.
    std::thread::scope(|scope| {
        let running = checks.map(|check| scope.spawn(move || check(files)));
        problems.extend(layers(&packages(&members), &members));
        problems.extend(running.into_iter().flat_map(|check| check.join().unwrap()));
    });
    problems
}
