//! Checks the manifests. Versions appear only in the root manifest, and every package inherits the
//! workspace's lints.

use std::collections::BTreeSet;

use toml::{Table, Value};

use crate::tidy::File;

/// A workspace package, reduced to what the layering check needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Package {
    /// The package name.
    pub name: String,
    /// The package directory, with a trailing `/`.
    pub folder: String,
    /// The dependencies, excluding dev-dependencies.
    pub dependencies: BTreeSet<String>,
}

/// Returns the packages. Skips manifests that cannot be parsed, which [`manifest_violations`] reports.
pub fn packages(files: &[File]) -> Vec<Package> {
    let packages = files.iter().filter(|file| file.is_manifest()).filter_map(|file| {
        let table: Table = file.text.parse().ok()?;
        let name = table.get("package")?.get("name")?.as_str()?.to_owned();
        let product =
            dependency_tables(&table).into_iter().filter(|(table, _)| !table.ends_with("dev-dependencies"));
        let dependencies = product.flat_map(|(_, table)| table.keys().cloned()).collect();
        let folder = file.path.strip_suffix("Cargo.toml")?.to_owned();
        Some(Package { name, folder, dependencies })
    });
    packages.collect()
}

/// Returns the files that the checks apply to. This excludes the templates for users to copy, which the root
/// manifest lists.
pub fn members(files: &[File]) -> Vec<File> {
    let root = files.iter().find(|file| file.path == "Cargo.toml");
    let copied = root.and_then(|root| {
        let table: Table = root.text.parse().ok()?;
        let folders = table.get("workspace")?.get("metadata")?.get("copied")?.as_array()?.clone();
        Some(folders.iter().filter_map(|folder| Some(format!("{}/", folder.as_str()?))).collect::<Vec<_>>())
    });
    let copied = copied.unwrap_or_default();
    let member = |file: &&File| !copied.iter().any(|folder| file.path.starts_with(folder));
    files.iter().filter(member).cloned().collect()
}

/// Returns the violations in the manifests.
pub fn manifest_violations(files: &[File]) -> Vec<String> {
    let mut problems = Vec::new();
    for file in files.iter().filter(|file| file.is_manifest() && file.path != "Cargo.toml") {
        let path = &file.path;
        let table: Table = match file.text.parse() {
            Ok(table) => table,
            Err(error) => {
                problems.push(format!("{path}: {}", error.to_string().trim_end()));
                continue;
            }
        };
        for (name, dependencies) in dependency_tables(&table) {
            let foreign =
                dependencies.iter().filter(|(_, dependency)| !is_inherited_from_workspace(dependency));
            problems.extend(foreign.map(|(dependency, _)| {
                format!("{path}: {dependency} in [{name}] must be taken from the workspace: versions belong in the root manifest")
            }));
        }
        if !table.get("lints").is_some_and(is_inherited_from_workspace) {
            problems.push(format!("{path}: [lints] workspace = true is missing"));
        }
    }
    problems
}

/// Returns `true` if an entry has `workspace = true` and no source of its own.
fn is_inherited_from_workspace(entry: &Value) -> bool {
    let own = ["version", "path", "git", "registry"].iter().any(|key| entry.get(key).is_some());
    entry.get("workspace").and_then(Value::as_bool) == Some(true) && !own
}

/// Returns every dependency table with its name, including the target-specific ones.
fn dependency_tables(manifest: &Table) -> Vec<(String, &Table)> {
    const KINDS: &[&str] = &["dependencies", "dev-dependencies", "build-dependencies"];
    let mut tables = Vec::new();
    for kind in KINDS {
        tables.extend(manifest.get(*kind).and_then(Value::as_table).map(|table| ((*kind).to_owned(), table)));
    }
    for (target, table) in manifest.get("target").and_then(Value::as_table).into_iter().flatten() {
        for kind in KINDS {
            let found = table.get(kind).and_then(Value::as_table);
            tables.extend(found.map(|table| (format!("target.{target}.{kind}"), table)));
        }
    }
    tables
}

#[cfg(test)]
mod tests {
    use pretty_assertions::assert_eq;

    use super::*;

    #[test]
    fn finds_manifest_violations() {
        let check = |manifest: &str, expected: &[&str]| {
            let text = format!("[package]\nname = \"x\"\n{manifest}");
            let problems = manifest_violations(&[
                File::new("x/Cargo.toml", &text),
                File::new("Cargo.toml", "[workspace]"),
            ]);
            assert_eq!(problems.len(), expected.len(), "{problems:?}");
            for (problem, expected) in problems.iter().zip(expected) {
                assert!(problem.contains(expected), "{problem}");
            }
        };
        const LINTS: &str = "[lints]\nworkspace = true\n";
        check(LINTS, &[]);
        check("", &["[lints]"]);
        check("[lints.rust]\nunsafe_code = \"allow\"", &["[lints]"]);
        check(
            &format!(
                "{LINTS}[dependencies]\na.workspace = true\nb = {{ workspace = true, features = [\"c\"] }}"
            ),
            &[],
        );
        check(&format!("{LINTS}[dependencies]\na = \"1\""), &["a in [dependencies]"]);
        check(&format!("{LINTS}[dev-dependencies]\na = {{ path = \"../a\" }}"), &["a in [dev-dependencies]"]);
        check(&format!("{LINTS}[build-dependencies]\na = {{ git = \"u\" }}"), &["a in [build-dependencies]"]);
        check(
            &format!("{LINTS}[target.'cfg(unix)'.dependencies]\na = \"1\""),
            &["target.cfg(unix).dependencies"],
        );
        check("[lints", &["x/Cargo.toml"]);
    }

    #[test]
    fn packages_omit_dev_dependencies() {
        let manifest = "[package]\nname = \"x\"\n[dependencies]\na.workspace = true\n[dev-dependencies]\nb.workspace = true\n[target.'cfg(unix)'.dependencies]\nc.workspace = true";
        let found = packages(&[File::new("x/Cargo.toml", manifest), File::new("Cargo.toml", "[workspace]")]);
        let dependencies = ["a", "c"].into_iter().map(str::to_owned).collect();
        assert_eq!(found, [Package { name: "x".to_owned(), folder: "x/".to_owned(), dependencies }]);
    }

    #[test]
    fn templates_are_excluded_from_checks() {
        let root = File::new("Cargo.toml", "[workspace.metadata]\ncopied = [\"a/template\"]");
        let files = [root, File::new("a/template/Cargo.toml", ""), File::new("a/templates/x.rs", "")];
        let paths: Vec<String> = members(&files).into_iter().map(|file| file.path).collect();
        assert_eq!(paths, ["Cargo.toml", "a/templates/x.rs"]);
    }
}
