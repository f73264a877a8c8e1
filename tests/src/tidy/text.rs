//! Text checks: module comments, file lengths, placeholders, and paths that are specific to a developer's
//! host.

use crate::tidy::{File, Path, Source};

/// The maximum number of lines in a Rust file. Rows of constant tables do not count, because a long list is
/// easy to read.
const RUST_LINES_MAX: usize = 700;

/// Checks that every Rust file opens with a module comment and is not too long.
pub fn check_headers_and_lengths(files: &[File]) -> Vec<String> {
    let mut problems = Vec::new();
    for File { path, text } in files.iter().filter(|file| file.is_rust()) {
        if !text.starts_with("//! ") {
            problems.push(format!("{path}:1: opens without //! saying what the file is for"));
        }
        let lines = text.lines().filter(|line| !is_constant_table_row(line)).count();
        if lines > RUST_LINES_MAX {
            problems
                .push(format!("{path}: {lines} lines, at most {RUST_LINES_MAX} are allowed: split the file"));
        }
    }
    problems
}

/// Returns `true` for a row of `constants!`, such as `NAME = 1, "description";`.
fn is_constant_table_row(line: &str) -> bool {
    let name = line.trim_start().split(" = ").next().unwrap_or_default();
    let is_name = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_';
    line.ends_with("\";") && !name.is_empty() && name.chars().all(is_name)
}

/// Finds unimplemented code, ignored tests and tests that sleep.
pub fn placeholders(files: &[File]) -> Vec<String> {
    let mut problems = Vec::new();
    for file in files.iter().filter(|file| file.is_rust()) {
        let source = Source::split(file);
        let mut flag = |line: usize, message: &str| problems.push(format!("{}:{line}: {message}", file.path));
        for code in [&source.product, &source.tests] {
            for Path { line, path } in Source::macros(code) {
                if matches!(path.as_str(), "todo" | "unimplemented") {
                    flag(line, &format!("{path}! is not allowed: implement it"));
                }
            }
            for (index, line) in code.lines().enumerate() {
                let packed: String = line.split_whitespace().collect();
                let attribute = packed.contains("#[") || packed.contains("#![");
                if packed.contains("#[ignore") || (attribute && packed.contains(",ignore")) {
                    flag(
                        index + 1,
                        "an ignored test never runs: fix it, or give it an attribute such as #[suite::long]",
                    );
                }
            }
        }
        // A benchmark may sleep as part of its workload, and the simulation sleeps in simulated time.
        let may_sleep = ["/benches/", "/simulation/"].iter().any(|folder| file.path.contains(folder));
        for Path { line, path } in Source::paths(&source.tests).into_iter().filter(|_| !may_sleep) {
            if ["thread::sleep", "time::sleep"].iter().any(|sleep| path.ends_with(sleep)) {
                flag(line, &format!("{path} in a test: pause time, or wait for a condition with a deadline"));
            }
        }
    }
    problems
}

/// Directories that are specific to the author's host. They are concatenated so that this file passes its own
/// check.
const HOST_FOLDERS: &[&str] = &[concat!("/", "work"), concat!("/", "tmp")];

/// Finds host-specific paths in text files.
pub fn host_paths(files: &[File]) -> Vec<String> {
    let mut problems = Vec::new();
    for file in files {
        let is_in_container = |line: &str| line.contains("mountPath: ") || line.contains("tmpfs: ");
        for (index, line) in file.text.lines().enumerate().filter(|(_, line)| !is_in_container(line)) {
            for folder in HOST_FOLDERS.iter().filter(|folder| mentions_folder(line, folder)) {
                problems.push(format!("{}:{}: names {folder}", file.path, index + 1));
            }
        }
    }
    problems
}

/// Returns `true` if `line` contains `folder` as a path root, rather than inside a longer path or as the
/// prefix of a longer name.
fn mentions_folder(line: &str, folder: &str) -> bool {
    let part_of_name = |c: char| c.is_alphanumeric() || matches!(c, '_' | '-' | '.' | '~');
    line.match_indices(folder).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        let after = line[at + folder.len()..].chars().next();
        // After a closing bracket or brace, the path continues from a variable or placeholder.
        !before.is_some_and(|c| part_of_name(c) || matches!(c, '}' | ']' | ')'))
            && !after.is_some_and(part_of_name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(rule: fn(&[File]) -> Vec<String>, path: &str, text: &str, expected: Option<&str>) {
        let problems = rule(&[File::new(path, text)]);
        assert_eq!(problems.is_empty(), expected.is_none(), "{text}: {problems:?}");
        assert!(
            problems.iter().all(|problem| problem.contains(expected.unwrap_or_default())),
            "{problems:?}"
        );
    }

    #[test]
    fn files_need_module_comment() {
        check(check_headers_and_lengths, "a.rs", "//! What.\n", None);
        check(check_headers_and_lengths, "a.rs", "// What.\n", Some("a.rs:1: opens without"));
        check(check_headers_and_lengths, "a.rs", "//!\n", Some("opens without"));
        check(check_headers_and_lengths, "a.rs", "\n//! What.\n", Some("opens without"));
        check(check_headers_and_lengths, "a.rs", "", Some("opens without"));
        check(check_headers_and_lengths, "a.md", "", None);
    }

    #[test]
    fn rejects_overlong_files() {
        let text_with_lines = |lines: usize| format!("//! What.\n{}", "\n".repeat(lines - 1));
        check(check_headers_and_lengths, "a.rs", &text_with_lines(RUST_LINES_MAX), None);
        check(check_headers_and_lengths, "a.rs", &text_with_lines(RUST_LINES_MAX + 1), Some("701 lines"));
        let rows = "    CA_Q_NAME = 2016, \"name of the queue\";\n".repeat(RUST_LINES_MAX);
        check(check_headers_and_lengths, "a.rs", &format!("//! A table.\n{rows}"), None);
    }

    #[test]
    fn rejects_todo_and_ignored_tests() {
        check(placeholders, "a/src/a.rs", "fn f() { todo!() }", Some("a.rs:1: todo!"));
        check(
            placeholders,
            "a/src/a.rs",
            "\nfn f() { core::unimplemented ! () }",
            Some("a.rs:2: unimplemented!"),
        );
        check(placeholders, "a/src/a.rs", "// todo!()\nlet a = \"todo!()\";", None);
        check(placeholders, "a/tests/a.rs", "#[test]\n#[ignore]\nfn f() {}", Some("a.rs:2: an ignored test"));
        check(placeholders, "a/tests/a.rs", "#[ ignore = \"slow\" ]", Some("ignored"));
        check(placeholders, "a/tests/a.rs", "#[cfg_attr(unix, ignore)]", Some("ignored"));
        check(placeholders, "a/tests/a.rs", "fn ignore() {}", None);
    }

    #[test]
    fn tests_do_not_sleep() {
        check(placeholders, "a/tests/a.rs", "std::thread::sleep(a)", Some("std::thread::sleep in a test"));
        check(placeholders, "a/tests/a.rs", "use std::{thread::sleep, fs};", Some("thread::sleep"));
        check(
            placeholders,
            "a/src/a.rs",
            "#[cfg(test)] mod tests { use tokio::time::sleep; }",
            Some("time::sleep"),
        );
        check(placeholders, "a/src/a/tests.rs", "tokio::time::sleep(a).await", Some("time::sleep"));
        check(placeholders, "a/src/a.rs", "tokio::time::sleep(a).await", None);
        check(placeholders, "a/benches/a.rs", "std::thread::sleep(a)", None);
    }

    #[test]
    fn rejects_host_specific_paths() {
        let check = |text: &str, flag: bool| {
            let text = text.replace('@', "/");
            check(host_paths, "a.md", &text, flag.then_some("a.md:1: names "));
        };
        check("see @tmp@x", true);
        check("`@work`", true);
        check("\"@work@main\"", true);
        check("src@work@a", false);
        check("@workspace", false);
        check("${HOME}@tmp", false);
        check("@tmpfs, @var", false);
    }
}
