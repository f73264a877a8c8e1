//! Named operators of the admin API. `operators.toml` holds each one's role and the SHA-256 digest of a
//! random token.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use anyhow::Context;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use store::tools::OPERATORS_FILE;

use super::token::{new_token, same_token};
use crate::schema::{Grant, Role, Scope, human};
use crate::users::rewrite;

const FILE_HEADER: &str = "# Operators of the admin API, managed by `mqe-gateway operators`. Changes apply to the next request.\n\n";

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Operator {
    pub(crate) role: Role,
    #[serde(default, skip_serializing_if = "Scope::is_unlimited")]
    pub(crate) groups: Scope,
    token_sha256: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) expires: Option<Time>,
    /// The token before the last rotation, while it remains valid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    previous: Option<PreviousToken>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct PreviousToken {
    token_sha256: String,
    expires: Time,
}

/// A time in Unix milliseconds, which the file has as text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Time(pub(crate) u64);

/// The reason why a token is not an operator's.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum TokenRefusal {
    Unknown,
    Expired(Time),
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.0}", human::time(self.0).unwrap_or(Timestamp::MAX))
    }
}

impl Serialize for Time {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let time: Timestamp = String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)?;
        Ok(Self(time.as_millisecond().try_into().unwrap_or(0)))
    }
}

impl Operator {
    /// Returns a label of the current token, which does not help to guess it.
    pub(super) fn token_label(&self) -> &str {
        &self.token_sha256[..16]
    }
}

/// The contents of the operators file, keyed by operator name.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Operators(BTreeMap<String, Operator>);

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
                "{}, line {line}: expected [NAME] with role (admin, support or read-only) and token_sha256, and optionally groups and expires; {advice}",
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
    pub(crate) fn add(&mut self, name: &str, grant: Grant, expires: Option<Time>) -> anyhow::Result<String> {
        anyhow::ensure!(
            !self.0.contains_key(name),
            "operator {name} already exists; use `operators rotate` to replace its token"
        );
        let token = new_token()?;
        let Grant { role, scope: groups } = grant;
        let operator =
            Operator { role, groups, token_sha256: digest(token.as_bytes()), expires, previous: None };
        self.0.insert(name.to_owned(), operator);
        Ok(token)
    }

    /// Replaces an operator's token, and returns the new one. The old one stays valid until `overlap`, unless it expires.
    pub(crate) fn rotate(
        &mut self,
        name: &str,
        expires: Option<Time>,
        overlap: Option<Time>,
    ) -> anyhow::Result<String> {
        let operator = self.0.get_mut(name).with_context(|| format!("operator {name} not found"))?;
        let token = new_token()?;
        let token_sha256 = std::mem::replace(&mut operator.token_sha256, digest(token.as_bytes()));
        let old_end = overlap.map(|end| end.min(operator.expires.unwrap_or(end)));
        operator.previous = old_end.map(|expires| PreviousToken { token_sha256, expires });
        operator.expires = expires;
        Ok(token)
    }

    /// Removes an operator, and returns whether it existed.
    pub(crate) fn remove(&mut self, name: &str) -> bool {
        self.0.remove(name).is_some()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &Operator)> {
        self.0.iter().map(|(name, operator)| (name.as_str(), operator))
    }

    /// Returns the operator that a token belongs to, and whether it is the current token.
    pub(super) fn find(&self, token: &[u8], now: Time) -> Result<(&str, &Operator, bool), TokenRefusal> {
        let digest = digest(token);
        for (name, operator) in self.iter() {
            let previous = operator.previous.iter().map(|it| (&it.token_sha256, Some(it.expires), false));
            let mut tokens = previous.chain([(&operator.token_sha256, operator.expires, true)]);
            match tokens.find(|(known, ..)| same_token(digest.as_bytes(), known.as_bytes())) {
                Some((_, Some(expires), _)) if expires <= now => return Err(TokenRefusal::Expired(expires)),
                Some((.., is_current)) => return Ok((name, operator, is_current)),
                None => {}
            }
        }
        Err(TokenRefusal::Unknown)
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
        let token =
            Operators::update_file(folder.path(), |all| all.add("a.b@c", Grant::default(), None)).unwrap();
        let operators = Operators::read(folder.path()).unwrap();
        assert_eq!(operators.find(token.as_bytes(), Time(0)).unwrap().0, "a.b@c");
        let digest = digest(token.as_bytes());
        assert_eq!(operators.find(digest.as_bytes(), Time(0)).err(), Some(TokenRefusal::Unknown));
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

    #[test]
    fn overlap_never_extends_a_token() {
        let mut operators = Operators::default();
        let first = operators.add("ann", Grant::default(), Some(Time(5_000))).unwrap();
        let second = operators.rotate("ann", None, Some(Time(9_000))).unwrap();
        let operators: Operators = toml::from_str(&toml::to_string(&operators).unwrap()).unwrap();
        let refusal = |token: &str, now| operators.find(token.as_bytes(), Time(now)).err();
        assert_eq!([refusal(&first, 4_999), refusal(&second, u64::MAX)], [None, None]);
        assert_eq!(refusal(&first, 5_000), Some(TokenRefusal::Expired(Time(5_000))));
    }
}
