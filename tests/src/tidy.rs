//! Rules of the house that a program can hold, over the files of the workspace: data in, a list of what is wrong out.
//! `tests/tidy.rs` runs them on the workspace; here each is shown a planted violation.
//!
//! What they mean is in the project's documents; why a rule is there stands beside it. Whatever clippy or rustc can
//! say (`unsafe`, `unwrap`, missing documentation) is left to them.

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

/// Everything that is wrong, each as `file:line: what`.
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
