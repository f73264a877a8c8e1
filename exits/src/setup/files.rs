//! Option types for paths and secrets, which are resolved against the configuration's directory.

use std::fmt;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Deserializer, de};
use user_input::{Kind, ReadError};

use crate::ExitError;
use crate::masking::{MASK, add_secret};

tokio::task_local! {
    /// The configuration's directory while options are being read, because `Deserialize` takes no context.
    pub(super) static DIRECTORY: PathBuf;
}

/// An option that is a path. A relative path starts at the configuration file's directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigPath(PathBuf);

impl<'de> Deserialize<'de> for ConfigPath {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let path =
            user_input::value::path(&PathBuf::deserialize(deserializer)?).map_err(de::Error::custom)?;
        Ok(Self(DIRECTORY.try_with(|directory| directory.join(&path)).unwrap_or(path)))
    }
}

impl Deref for ConfigPath {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.0
    }
}

impl AsRef<Path> for ConfigPath {
    fn as_ref(&self) -> &Path {
        self
    }
}

/// An option that names a file with a password or key, as a [`ConfigPath`] does. A reload reads the file again.
///
/// The secret is masked in `Debug` output, in the exit's errors and explanations, and by `route` and `exits tap`.
#[derive(Clone)]
pub struct Secret(Arc<[u8]>);

impl Secret {
    /// Returns the secret. A text file is converted to UTF-8, without its final line ending. Any other is unchanged.
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the secret, if its file is a text file.
    pub fn text(&self) -> Result<&str, ExitError> {
        str::from_utf8(&self.0)
            .map_err(|_| ExitError::failed("the secret is not text; save its file as UTF-8"))
    }
}

impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Errors omit the value, which may be the secret itself, entered by mistake.
        let path = ConfigPath::deserialize(deserializer);
        let path =
            path.map_err(|_| de::Error::custom("expected the path of a file that holds the secret"))?;
        let mut bytes = read_secret(&path)
            .map_err(|error| de::Error::custom(format!("cannot read the secret's file: {error}")))?;
        if let Ok(text) = str::from_utf8(&bytes).map(|text| text.trim_end_matches(['\r', '\n'])) {
            if text.trim().is_empty() {
                return Err(de::Error::custom("the secret's file is empty"));
            }
            // An invisible blank is more often a mistake than a part of the secret.
            if text.trim() != text {
                return Err(de::Error::custom(
                    "the secret starts or ends with white space; remove it from the file",
                ));
            }
            add_secret(text);
            bytes.truncate(text.len());
        }
        Ok(Self(bytes.into()))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(MASK)
    }
}

/// Reads a secret's file, converting text to UTF-8.
#[doc(hidden)]
pub fn read_secret(path: &Path) -> Result<Vec<u8>, ReadError> {
    let bytes = user_input::read_bytes(path, Kind::SECRET)?;
    match user_input::decode(&bytes, Kind::SECRET) {
        Ok(text) => Ok(text.into_bytes()),
        Err(error @ ReadError::Format(_))
            if matches!(bytes[..], [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..] | [0, 0, 0xFE, 0xFF, ..]) =>
        {
            Err(error)
        }
        // Keep undecodable contents unchanged, because a secret may be random bytes.
        Err(_) => Ok(bytes),
    }
}
