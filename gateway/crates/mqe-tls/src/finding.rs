//! Something to report about certificate files that could be loaded.

use std::fmt;
use std::path::{Path, PathBuf};

/// How much a [`Finding`] matters.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Severity {
    /// Handshakes fail, or a part of the file cannot be read. A reload refuses files with a new fault.
    Fault,
    /// The files work, but need the operator's attention.
    Warning,
    /// The files work, but perhaps not as intended.
    Note,
}

/// A defect or peculiarity of a file.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Finding {
    /// How much it matters.
    pub severity: Severity,
    /// The file.
    pub file: PathBuf,
    /// What was found, and the remedy.
    pub text: String,
}

impl Finding {
    pub(crate) fn new(severity: Severity, file: &Path, text: impl Into<String>) -> Self {
        Self { severity, file: file.to_owned(), text: text.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.file.display(), self.text)
    }
}
