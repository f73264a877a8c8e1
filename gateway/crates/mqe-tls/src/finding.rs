//! Diagnostics about certificate files that loaded successfully.

use std::fmt;
use std::path::{Path, PathBuf};

/// The severity of a [`Finding`].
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

/// A problem or unusual property of a certificate file.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Finding {
    /// The severity of the finding.
    pub severity: Severity,
    /// The file that the finding is about.
    pub file: PathBuf,
    /// A description of the problem and its remedy.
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
