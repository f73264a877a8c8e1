//! Named operators of the admin API. `operators.toml` holds each one's role and the SHA-256 digest of a
//! random token.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use store::tools::OPERATORS_FILE;

use super::token::{new_token, same_token};
use crate::users::rewrite;

const FILE_HEADER: &str = "# Operators of the admin API, managed by `mqe-gateway operators`. Changes apply to the next request.\n\n";

/// An operator's permission level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Role {
    /// Reports, lists and MQSC DISPLAY; no message content and no changes
    ReadOnly,
    /// Everything
    Admin,
}

impl<'de> Deserialize<'de> for Role {
    /// Accepts any letter case, and accepts `_` or no separator in place of `-`.
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match String::deserialize(deserializer)?.to_ascii_lowercase().trim() {
            "admin" => Ok(Self::Admin),
            "read-only" | "read_only" | "readonly" => Ok(Self::ReadOnly),
            _ => Err(serde::de::Error::custom("unknown role")),
        }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Record {
    role: Role,
    token_sha256: String,
}

/// The contents of the operators file, keyed by operator name.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Operators(BTreeMap<String, Record>);

impl Operators {
    /// Reads the operators of a data directory. There are none if the file is missing.
    pub(crate) fn read(directory: &Path) -> anyhow::Result<Self> {
        let file = directory.join(OPERATORS_FILE);
        let text = match user_input::read(&file, user_input::Kind::ACCOUNTS) {
            Err(error) if error.is_not_found() => return Ok(Self::default()),
            text => text.with_context(|| format!("cannot read {}", file.display()))?,
        };
        let advice = "repair the file, or remove it and add the operators again";
        // Do not show the parser's message, because it may quote a line that contains a pasted token.
        let mut operators: Self = toml::from_str(&text).map_err(|error| {
            let before = error.span().map_or(0, |span| span.start);
            let line = 1 + text.bytes().take(before).filter(|byte| *byte == b'\n').count();
            anyhow::anyhow!(
                "{}, line {line}: expected [NAME] with role (admin or read-only) and token_sha256; {advice}",
                file.display()
            )
        })?;
        operators.0.values_mut().for_each(|record| record.token_sha256.make_ascii_lowercase());
        let is_digest = |text: &str| text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        if let Some((name, _)) = operators.0.iter().find(|(_, record)| !is_digest(&record.token_sha256)) {
            anyhow::bail!(
                "{}: token_sha256 of {name:?} is not 64 hexadecimal digits; {advice}",
                file.display()
            );
        }
        Ok(operators)
    }

    /// Applies a change to the file atomically.
    pub(crate) fn update_file<T>(
        directory: &Path,
        change: impl FnOnce(&mut Self) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        rewrite(directory, OPERATORS_FILE, || {
            let mut operators = Self::read(directory)?;
            let result = change(&mut operators)?;
            Ok((format!("{FILE_HEADER}{}", toml::to_string(&operators)?), result))
        })
    }

    /// Adds an operator and returns the new token.
    pub(crate) fn add(&mut self, name: &str, role: Role) -> anyhow::Result<String> {
        anyhow::ensure!(
            !self.0.contains_key(name),
            "operator {name} already exists; remove it to replace its token"
        );
        let token = new_token()?;
        self.0.insert(name.to_owned(), Record { role, token_sha256: digest(token.as_bytes()) });
        Ok(token)
    }

    /// Removes an operator, and returns whether it existed.
    pub(crate) fn remove(&mut self, name: &str) -> bool {
        self.0.remove(name).is_some()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, Role)> {
        self.0.iter().map(|(name, record)| (name.as_str(), record.role))
    }

    /// Returns the name and role of the operator that this token belongs to.
    pub(super) fn find(&self, token: &[u8]) -> Option<(&str, Role)> {
        let digest = digest(token);
        let mut records = self.0.iter();
        let found = records.find(|(_, record)| same_token(digest.as_bytes(), record.token_sha256.as_bytes()));
        found.map(|(name, record)| (name.as_str(), record.role))
    }
}

/// Hashes a token. A token has 256 random bits, so it needs neither a salt nor a slow hash.
fn digest(token: &[u8]) -> String {
    hex::encode(Sha256::digest(token))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn file_and_errors_never_reveal_tokens() {
        let folder = tempfile::tempdir().unwrap();
        let token = Operators::update_file(folder.path(), |all| all.add("a.b@c", Role::ReadOnly)).unwrap();
        let operators = Operators::read(folder.path()).unwrap();
        assert_eq!(operators.find(token.as_bytes()), Some(("a.b@c", Role::ReadOnly)));
        let digest = digest(token.as_bytes());
        assert_eq!(operators.find(digest.as_bytes()), None);
        let file = folder.path().join(OPERATORS_FILE);
        let text = fs::read_to_string(&file).unwrap();
        assert!(!text.contains(&token));
        for (from, to, expected) in [
            ("read-only", "hush", "line 4"),
            ("token_sha256", "hush", "line 5"),
            (&digest, "hush", "hexadecimal"),
        ] {
            fs::write(&file, text.replace(from, to)).unwrap();
            let error = Operators::read(folder.path()).err().unwrap().to_string();
            assert!(error.contains(expected) && !error.contains("hush"), "{error}");
        }
    }
}
