//! Collects configuration errors with their file locations. The callers supply the messages.

use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The maximum number of problems reported per file. The rest are only counted.
const PROBLEMS_MAX: usize = 40;

/// An error in a configuration file, flag or environment variable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The location of the error, or `None` if it is not in a file.
    pub place: Option<Location>,
    /// The error and how to fix it.
    pub message: String,
}

/// A location in a file. Lines and columns start at 1, and columns count characters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Location {
    /// The path of the file.
    pub file: PathBuf,
    /// The line number.
    pub line: usize,
    /// The column number.
    pub column: usize,
}

impl Problem {
    /// Creates a problem without a file location.
    pub fn without_location(message: impl Into<String>) -> Self {
        Self { place: None, message: message.into() }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(Location { file, line, column }) = &self.place {
            write!(f, "{}:{line}:{column}: ", user_input::escape(&file.to_string_lossy()))?;
        }
        f.write_str(&user_input::escape_lines(&self.message[..self.message.floor_char_boundary(2_000)]))
    }
}

/// A non-empty list of configuration errors.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.iter().map(Problem::to_string).collect::<Vec<_>>().join("\n"))]
pub struct Problems(pub Vec<Problem>);

/// The text of a file being parsed, and the problems found so far.
#[derive(Debug)]
pub struct Source<'a> {
    pub(super) file: &'a Path,
    pub(super) text: &'a str,
    /// The problems found so far.
    pub problems: Vec<Problem>,
    /// The number of problems beyond [`PROBLEMS_MAX`].
    omitted: usize,
    /// The spans of the lines with a syntax error.
    invalid_lines: Vec<Range<usize>>,
}

impl<'a> Source<'a> {
    /// Wraps text that was read from `file`.
    pub fn new(file: &'a Path, text: &'a str) -> Self {
        Self { file, text, problems: Vec::new(), omitted: 0, invalid_lines: Vec::new() }
    }

    /// Returns the directory against which relative paths are resolved.
    pub fn folder(&self) -> &'a Path {
        self.file.parent().unwrap_or(Path::new(""))
    }

    /// Records a syntax error. Further problems on the same line are suppressed, because their messages would
    /// quote the line, which may contain a secret.
    pub(super) fn syntax_error(&mut self, span: Range<usize>, message: &str) {
        if self.problems.len() >= PROBLEMS_MAX || self.is_on_invalid_line(&span) {
            return self.problem(span, message);
        }
        let at = self.text.floor_char_boundary(span.start);
        let start = self.text[..at].rfind('\n').map_or(0, |newline| newline + 1);
        let end = self.text[at..].find('\n').map_or(self.text.len(), |newline| at + newline);
        let pair = self.text[start..end].split('#').next().and_then(|line| line.split_once('='));
        let number = pair.and_then(|(key, value)| user_input::value::integer_for(key, value));
        let number =
            number.filter(|number| pair.is_some_and(|(_, value)| value.trim() != number.to_string()));
        self.problem(
            span,
            number.map_or_else(|| message.to_owned(), |number| format!("not an integer; write {number}")),
        );
        self.invalid_lines.push(start..end + 1);
    }

    fn is_on_invalid_line(&self, span: &Range<usize>) -> bool {
        self.invalid_lines.iter().any(|line| line.contains(&span.start))
    }

    /// Returns the problems, sorted by their position in the file.
    pub(super) fn finish(mut self) -> Vec<Problem> {
        self.problems
            .sort_by_key(|problem| problem.place.as_ref().map(|location| (location.line, location.column)));
        if self.omitted > 0 {
            self.problems.push(Problem::without_location(format!(
                "{}: and {} more",
                self.file.display(),
                self.omitted
            )));
        }
        self.problems
    }

    /// Records a problem at the start of the span.
    pub fn problem(&mut self, span: Range<usize>, message: impl Into<String>) {
        if self.is_on_invalid_line(&span) {
            return;
        }
        if self.problems.len() >= PROBLEMS_MAX {
            self.omitted += 1;
            return;
        }
        let before = &self.text[..self.text.floor_char_boundary(span.start)];
        let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
        let location = Location {
            file: self.file.to_owned(),
            line: before.matches('\n').count() + 1,
            column: before[line_start..].chars().count() + 1,
        };
        self.problems.push(Problem { place: Some(location), message: message.into() });
    }
}
