//! Reads the text files of the workspace.

use std::fs;
use std::io;
use std::path::Path;

/// A text file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct File {
    /// The path relative to the workspace root, with `/` as the separator.
    pub path: String,
    /// The contents.
    pub text: String,
}

impl File {
    /// Creates a file in memory.
    pub fn new(path: &str, text: &str) -> Self {
        Self { path: path.to_owned(), text: text.to_owned() }
    }

    /// Returns `true` for a Rust source file.
    pub fn is_rust(&self) -> bool {
        self.path.ends_with(".rs")
    }

    /// Returns `true` for the manifest of a package or of the workspace.
    pub fn is_manifest(&self) -> bool {
        self.path == "Cargo.toml" || self.path.ends_with("/Cargo.toml")
    }
}

/// The directories that hold no sources: build output, version control and runtime data.
const SKIPPED: &[&str] = &["target", ".git", "mqe-data"];

/// Reads all text files under `root`. Files that are not UTF-8 are skipped.
pub fn read_tree(root: &Path) -> io::Result<Vec<File>> {
    let mut files = Vec::new();
    read_folder(root, "", &mut files)?;
    files.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(files)
}

fn read_folder(folder: &Path, prefix: &str, files: &mut Vec<File>) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = format!("{prefix}{name}");
        let kind = entry.file_type()?;
        // Check files too, because `.git` is a file in a Git worktree.
        if SKIPPED.contains(&name.as_str()) {
            continue;
        }
        if kind.is_dir() {
            read_folder(&entry.path(), &format!("{path}/"), files)?;
        } else if name.ends_with(".png") {
            // List images without their contents, so that links to them resolve.
            files.push(File { path, text: String::new() });
        } else if kind.is_file()
            && let Ok(text) = String::from_utf8(fs::read(entry.path())?)
        {
            files.push(File { path, text });
        }
    }
    Ok(())
}
