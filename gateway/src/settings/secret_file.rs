//! Reads a password or shared secret from a file. The file is read for each new connection, so the secret can
//! change without a restart.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::Context;

/// A function that extracts the secret from the file's contents. Its errors must not reveal the secret.
type SecretParser = fn(&[u8]) -> anyhow::Result<&[u8]>;

#[derive(Clone)]
pub(crate) struct SecretFile {
    path: PathBuf,
    parse: SecretParser,
    last_valid: Arc<Mutex<Vec<u8>>>,
}

impl SecretFile {
    /// Reads the file for the first time, and fails if it is missing or invalid.
    pub(crate) fn open(path: &Path, parse: SecretParser) -> anyhow::Result<Self> {
        Ok(Self { path: path.to_owned(), parse, last_valid: Arc::new(Mutex::new(read(path, parse)?)) })
    }

    /// Opens a file whose first line is a password.
    pub(crate) fn password(path: &Path) -> anyhow::Result<Self> {
        Self::open(path, first_line)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Rereads the file and returns the secret. If the file is missing or invalid, such as while it is being
    /// replaced, returns the last valid secret.
    pub(crate) fn current(&self) -> Vec<u8> {
        let result = read(&self.path, self.parse);
        let mut last = self.last_valid.lock().unwrap_or_else(PoisonError::into_inner);
        match result {
            Ok(secret) => *last = secret,
            // Log at debug level, because anyone can trigger this line by connecting as a peer. `reload` and
            // `check` report the problem.
            Err(error) => tracing::debug!("keeping the previous secret: {error:#}"),
        }
        last.clone()
    }
}

impl fmt::Debug for SecretFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SecretFile").field(&self.path).finish()
    }
}

fn first_line(bytes: &[u8]) -> anyhow::Result<&[u8]> {
    Ok(std::str::from_utf8(bytes)
        .context("it is not UTF-8 text; save it as UTF-8")?
        .lines()
        .next()
        .unwrap_or_default()
        .as_bytes())
}

fn read(path: &Path, parse: SecretParser) -> anyhow::Result<Vec<u8>> {
    let bytes = mqe_exits::read_secret(path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(parse(&bytes).with_context(|| path.display().to_string())?.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_file_keeps_last_valid_secret() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("secret");
        std::fs::write(&path, "first").unwrap();
        let file = SecretFile::open(&path, |bytes| Ok(bytes)).unwrap();
        std::fs::write(&path, b"\xff\xfes\0e\0c\0o\0n\0d\0").unwrap();
        assert_eq!(file.current(), b"second");
        std::fs::remove_file(&path).unwrap();
        assert_eq!(file.current(), b"second");
    }
}
