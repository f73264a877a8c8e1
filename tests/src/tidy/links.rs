//! Finds broken links and references to missing files, so that the repository is self-contained.

use crate::tidy::{File, Source};

/// Checks the relative links of Markdown files, and every mention of a Markdown file in any text.
pub(super) fn dangling_references(files: &[File]) -> Vec<String> {
    let mut problems = Vec::new();
    for file in files {
        // In Rust, `letter.md` in code is a field. In any language, `raw.md(` is a call.
        let source = file.is_rust().then(|| Source::split(file));
        let code: Vec<(&str, &str)> =
            source.iter().flat_map(|source| source.product.lines().zip(source.tests.lines())).collect();
        for (index, line) in file.text.lines().enumerate() {
            let is_code = |name: &str| {
                line.contains(&format!("{name}("))
                    || code
                        .get(index)
                        .is_some_and(|(product, tests)| product.contains(name) || tests.contains(name))
            };
            let is_sample = file.path.starts_with("tests/src/tidy");
            let cited = markdown_mentions(line)
                .filter(|name| !is_sample && !is_code(name) && !file_exists(files, name));
            let linked =
                links(line).filter(|link| file.path.ends_with(".md") && !is_valid_link(files, file, link));
            problems.extend(
                cited
                    .chain(linked)
                    .map(|name| format!("{}:{}: {name} is not in the repository", file.path, index + 1)),
            );
        }
    }
    problems
}

fn markdown_mentions(line: &str) -> impl Iterator<Item = &str> {
    let words = line.split(|c: char| !c.is_ascii_alphanumeric() && !"-_.{".contains(c));
    // `{letter.md` is a field in a format string.
    words
        .map(|word| word.trim_end_matches('.'))
        .filter(|word| word.len() > 3 && word.ends_with(".md") && !word.contains('{'))
}

fn file_exists(files: &[File], name: &str) -> bool {
    files.iter().any(|file| file.path.rsplit('/').next() == Some(name))
}

fn links(line: &str) -> impl Iterator<Item = &str> {
    line.split("](")
        .skip(1)
        .filter_map(|rest| Some(rest.split_once(')')?.0))
        .filter(|link| !link.contains("://"))
}

fn is_valid_link(files: &[File], from: &File, link: &str) -> bool {
    let (relative, anchor) = link.split_once('#').unwrap_or((link, ""));
    let mut parts: Vec<&str> = from.path.split('/').collect();
    if !relative.is_empty() {
        parts.pop();
    }
    for part in relative.split('/').filter(|part| !part.is_empty()) {
        if part == ".." {
            parts.pop();
        } else {
            parts.push(part);
        }
    }
    let target = parts.join("/");
    let has_anchor = |file: &File| {
        let mut headings = file.text.lines().filter(|line| line.starts_with('#'));
        anchor.is_empty() || headings.any(|heading| slug(heading) == anchor)
    };
    files
        .iter()
        .any(|file| file.path == target && has_anchor(file) || file.path.starts_with(&format!("{target}/")))
}

/// Returns the anchor that common Markdown renderers generate for a heading.
fn slug(heading: &str) -> String {
    let text = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    text.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_anchors_and_citations_must_exist() {
        let problems = |path, text| {
            dangling_references(&[File::new("docs/a.md", "# The `store`, in short"), File::new(path, text)])
                .len()
        };
        assert_eq!(
            problems(
                "docs/guide/b.md",
                "[a](../a.md#the-store-in-short) [docs](..) [web](https://example.com)"
            ),
            0
        );
        assert_eq!(problems("docs/guide/b.md", "[a](a.md) [a](../a.md#other)"), 2);
        assert_eq!(problems("src/b.rs", "// See a.md.\nfn f() { letter.md; }"), 0);
        assert_eq!(problems("src/b.rs", "// See GONE.md 4."), 1);
    }
}
