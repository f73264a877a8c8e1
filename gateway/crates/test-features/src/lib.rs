//! An empty default member of the workspace, which enables the features that the tests add to shared dependencies.
//!
//! Cargo compiles a crate and all of its dependents again for each set of features. With this crate,
//! `cargo test --workspace` reuses the build of `cargo run`. Nothing depends on it, so a build with `-p mqe-gateway`,
//! such as that of a package, has none of these features.
