//! Checks the layering of architecture.md: which packages may depend on each other, which may do I/O, and
//! which code may read a clock.

use crate::tidy::{File, Package, Path, Source};

/// The workspace packages that each package's non-test code may use.
const MAY_USE: &[(&str, &[&str])] = &[
    ("mq-wire", &[]),
    ("store-types", &[]),
    ("store", &["store-types"]),
    ("mq-channel", &["mq-wire"]),
    ("mqsc", &["mq-wire"]),
    ("user-input", &[]),
    (SUITE, &[]),
    ("test-features", &[]),
    ("mqe-version", &[]),
    ("mqe-exits", &["mq-wire", "user-input"]),
    ("mqe-tls", &["user-input"]),
    ("mq-client", &["mq-channel", "mq-wire", "mqe-tls", "user-input"]),
    // `pg-mirror` uses only the store's mirror interface.
    ("pg-mirror", &["mqe-tls", "store"]),
    ("mqe", &["mq-wire", "store", "store-types"]),
    ("qmgr", &["mq-wire", "mqsc", "store"]),
    ("benchmarks", &["device-sim", "integration-tests", "mq-client", "mq-wire", "mqe-exits", "mqe-gateway"]),
    ("mqe-device", &["mq-wire", "mqe", "mqe-tls"]),
    ("device-sim", &["mq-client", "mq-wire", "mqe", "mqe-device", "mqe-tls", "mqe-version", "user-input"]),
    ("mqe-fuzz", &["mq-channel", "mq-wire", "mqe", "mqsc", "store"]),
    // The demo runs a fleet of simulated devices.
    (
        "mqe-gateway",
        &[
            "device-sim",
            "mq-channel",
            "mq-client",
            "mq-wire",
            "mqe",
            "mqe-exits",
            "mqe-tls",
            "mqe-version",
            "mqsc",
            "pg-mirror",
            "qmgr",
            "store",
            "user-input",
        ],
    ),
];

/// The directory of the example exits, and the packages that they may use.
const EXAMPLES: (&str, &[&str]) = ("exits/examples/", &["mq-wire", "mqe-exits", "mqe-gateway"]);

/// The package that may use all others.
const TESTS: &str = "integration-tests";

/// The package whose attributes any test may use.
const SUITE: &str = "suite";

/// The packages that must not use I/O, clocks or randomness.
const PURE: &[&str] = &["mq-channel", "mq-wire", "mqe", "mqsc", "qmgr"];

/// The path prefixes that pure packages must not use.
const IMPURE: &[&str] = &[
    "axum",
    "getrandom",
    "mio",
    "rand",
    "rustix",
    "sled",
    "socket2",
    "std::env",
    "std::fs",
    "std::net",
    "std::os",
    "std::process",
    "std::thread",
    "tokio",
    "tokio_util",
];

/// The exceptions to `IMPURE`: plain value types that do no I/O.
const PURE_TYPES: &[&str] =
    &["std::net::IpAddr", "std::net::Ipv4Addr", "std::net::Ipv6Addr", "std::net::SocketAddr"];

/// Types whose `now` reads a clock.
const CLOCKS: &[&str] = &["Instant", "SystemTime", "Timestamp", "Zoned"];

/// The only file of the gateway that may read a clock.
const CLOCK_FILE: &str = "gateway/src/clock.rs";

/// The only package that may use sled.
const SLED_PACKAGE: &str = "store";

/// Returns the layering violations in the manifests and in the paths that the sources use.
pub fn layer_violations(packages: &[Package], files: &[File]) -> Vec<String> {
    let mut problems = Vec::new();
    for package in packages {
        problems.extend(check_manifest(package, packages));
    }
    for file in files.iter().filter(|file| file.is_rust()) {
        // Packages nest, so the file belongs to the innermost one.
        let owner = packages.iter().filter(|package| file.path.starts_with(&package.folder));
        if let Some(owner) = owner.max_by_key(|package| package.folder.len()) {
            problems.extend(check_source(owner, packages, file));
        }
    }
    problems
}

fn allowed_dependencies(package: &Package) -> Option<&'static [&'static str]> {
    if package.folder.starts_with(EXAMPLES.0) {
        return Some(EXAMPLES.1);
    }
    MAY_USE.iter().find(|(name, _)| *name == package.name).map(|(_, allowed)| *allowed)
}

fn check_manifest(package: &Package, packages: &[Package]) -> Vec<String> {
    let Package { name, folder, dependencies } = package;
    if name == TESTS {
        return Vec::new();
    }
    let Some(allowed) = allowed_dependencies(package) else {
        return vec![format!("{folder}Cargo.toml: {name} has no place in the layers yet: add it to MAY_USE")];
    };
    let mut problems = Vec::new();
    for dependency in dependencies {
        let is_member = packages.iter().any(|other| other.name == *dependency);
        let impure = PURE.contains(&name.as_str()) && IMPURE.contains(&dependency.replace('-', "_").as_str());
        if (is_member && !allowed.contains(&dependency.as_str())) || impure {
            problems.push(format!("{folder}Cargo.toml: {name} must not depend on {dependency}"));
        }
        if dependency == "sled" && name != SLED_PACKAGE {
            problems.push(format!("{folder}Cargo.toml: sled is named in {SLED_PACKAGE} alone"));
        }
    }
    problems
}

fn check_source(owner: &Package, packages: &[Package], file: &File) -> Vec<String> {
    let source = Source::split(file);
    let mut problems = Vec::new();
    let mut report = |path: &Path, message: &str| {
        problems.push(format!("{}:{}: {} {message}", file.path, path.line, path.path));
    };
    let product = Source::paths(&source.product);
    let test = Source::paths(&source.tests);
    for path in product.iter().chain(&test).filter(|path| has_prefix(&path.path, "sled")) {
        if owner.name != SLED_PACKAGE {
            report(path, "is named in the store alone");
        }
    }
    let pure = PURE.contains(&owner.name.as_str());
    for path in &product {
        let first = path.path.split("::").next().unwrap_or_default();
        let used =
            packages.iter().find(|other| other.name.replace('-', "_") == first && other.name != owner.name);
        let allowed = allowed_dependencies(owner).unwrap_or_default();
        if let Some(used) = used
            && owner.name != TESTS
            && used.name != SUITE
            && !allowed.contains(&used.name.as_str())
        {
            report(path, &format!("is of a layer that {} does not see", owner.name));
        }
        let is_value = PURE_TYPES.iter().any(|value| has_prefix(&path.path, value));
        if pure && !is_value && IMPURE.iter().any(|impure| has_prefix(&path.path, impure)) {
            report(path, "has no place in a package without I/O, clock and randomness");
        }
        let forbids_clock = pure || file.path.starts_with("gateway/src/");
        if forbids_clock && reads_clock(&path.path) && file.path != CLOCK_FILE {
            report(path, &format!("reads a clock: time is a parameter, {CLOCK_FILE} reads it"));
        }
    }
    problems
}

fn has_prefix(path: &str, prefix: &str) -> bool {
    path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

fn reads_clock(path: &str) -> bool {
    let Some(type_name) = path.strip_suffix("::now") else { return false };
    let type_name = type_name.rsplit("::").next().unwrap_or_default();
    CLOCKS.iter().any(|clock| type_name.ends_with(clock))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn package(name: &str, folder: &str, dependencies: &[&str]) -> Package {
        let dependencies = dependencies.iter().map(|name| (*name).to_owned()).collect();
        Package { name: name.to_owned(), folder: folder.to_owned(), dependencies }
    }

    /// Checks `code` as the file `path`. `expected` is part of the single expected violation, or `None` if
    /// there must be none.
    fn check(path: &str, code: &str, expected: Option<&str>) {
        let packages = [
            package("qmgr", "gateway/crates/qmgr/", &[]),
            package("mq-client", "gateway/crates/mq-client/", &[]),
            package("store", "gateway/crates/store/", &[]),
            package("mqe-exits", "exits/", &[]),
            package("mqe-gateway", "gateway/", &[]),
            package(TESTS, "tests/", &[]),
        ];
        let problems = layer_violations(&packages, &[File::new(path, code)]);
        match expected {
            None => assert!(problems.is_empty(), "{code}: {problems:?}"),
            Some(expected) => {
                assert_eq!(problems.len(), 1, "{code}: {problems:?}");
                assert!(problems[0].contains(expected), "{problems:?}");
            }
        }
    }

    #[test]
    fn sources_respect_layers() {
        const QMGR: &str = "gateway/crates/qmgr/src/a.rs";
        check(QMGR, "use store::Batch;", None);
        check(QMGR, "use mq_client::Client;", Some("a.rs:1: mq_client::Client is of a layer"));
        check(
            "exits/src/a.rs",
            "fn f() {\n qmgr::Queue::new() }",
            Some("a.rs:2: qmgr::Queue::new is of a layer"),
        );
        check("gateway/crates/store/src/a.rs", "use qmgr as q;", Some("is of a layer"));
        check(QMGR, "#[cfg(test)] mod tests { use mq_client::Client; }", None);
        check("tests/src/a.rs", "use qmgr::Queue;", None);
        check("gateway/src/a.rs", "use qmgr::Queue;", None);
    }

    #[test]
    fn pure_packages_reject_io_and_clocks() {
        const QMGR: &str = "gateway/crates/qmgr/src/a.rs";
        check(QMGR, "use std::net::{IpAddr, Ipv4Addr};", None);
        check(QMGR, "use tokio::net::TcpStream;", Some("tokio::net::TcpStream has no place"));
        check(QMGR, "use std::{collections::BTreeMap, fs};", Some("std::fs has no place"));
        check(QMGR, "fn f() { std::net::TcpStream::connect(a) }", Some("std::net"));
        check(QMGR, "let now = Instant::now();", Some("reads a clock"));
        check(QMGR, "let now = std::time::SystemTime::now();", Some("reads a clock"));
        check(QMGR, "use std::time::Instant; // tokio::net, std::fs\nlet s = \"std::fs::read\";", None);
        check(QMGR, "#[cfg(test)]\nmod tests { fn f() { std::fs::read(a); Instant::now(); } }", None);
        check("exits/src/a.rs", "use tokio::time::timeout;", None);
    }

    #[test]
    fn only_clock_module_reads_clock() {
        check("gateway/src/core.rs", "tokio::time::Instant::now()", Some("gateway/src/clock.rs reads it"));
        check("gateway/src/core.rs", "TokioInstant::now()", Some("reads a clock"));
        check(CLOCK_FILE, "Instant::now()", None);
        check("gateway/src/core.rs", "clock::now()", None);
    }

    #[test]
    fn only_store_may_use_sled() {
        check("gateway/src/a.rs", "use sled::Db;", Some("store alone"));
        check("tests/tests/a.rs", "sled::open(a)", Some("store alone"));
        check("gateway/crates/store/src/a.rs", "use sled::Db;", None);
        check("gateway/src/a.rs", "// sled::Db is behind the store", None);
    }

    #[test]
    fn manifests_respect_layers() {
        let check = |name: &str, folder: &str, dependencies: &[&str], expected: Option<&str>| {
            let packages = [
                package(name, folder, dependencies),
                package("mq-client", "x/", &[]),
                package("qmgr", "y/", &[]),
            ];
            let problems = check_manifest(&packages[0], &packages);
            assert_eq!(problems.is_empty(), expected.is_none(), "{problems:?}");
            assert!(
                problems.iter().all(|problem| problem.contains(expected.unwrap_or_default())),
                "{problems:?}"
            );
        };
        check("mqsc", "m/", &["mq-wire", "thiserror"], None);
        check("mqsc", "m/", &["qmgr"], Some("mqsc must not depend on qmgr"));
        check("mqsc", "m/", &["tokio"], Some("mqsc must not depend on tokio"));
        check("mq-wire", "m/", &["tokio-util"], Some("tokio-util"));
        check("mqe-exits", "exits/", &["tokio", "sled"], Some("sled is named"));
        check("mqe-exits", "exits/", &["mq-client"], Some("mq-client"));
        check("new", "new/", &[], Some("no place in the layers"));
        check("stamp", "exits/examples/stamp/", &["mqe-exits"], None);
        check("stamp", "exits/examples/stamp/", &["qmgr"], Some("qmgr"));
        check(TESTS, "tests/", &["qmgr", "mq-client"], None);
    }
}
