//! The stored form of a device's token, or of an enrolment key.

use std::fmt;

use sha2::{Digest, Sha256};

/// The minimum length of a token or enrolment key.
pub const TOKEN_BYTES_MIN: usize = 16;

/// The stored form of a token: the first 128 bits of its SHA-256 hash.
///
/// Tokens are long and random, so a slow hash would add no security, only cost to each of ten thousand
/// logins. The timing of a digest comparison reveals nothing about the token.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct TokenDigest(pub(crate) [u8; 16]);

impl TokenDigest {
    /// Computes the digest of a token.
    pub fn of(token: &[u8]) -> Self {
        let hash = Sha256::digest(token);
        Self(std::array::from_fn(|at| hash[at]))
    }

    /// Parses a hexadecimal SHA-256 hash, or its first half.
    pub fn from_hex(text: &str) -> Option<Self> {
        let is_hex = matches!(text.len(), 32 | 64) && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !is_hex {
            return None;
        }
        let bits = u128::from_str_radix(&text[..32], 16).ok()?;
        Some(Self(bits.to_be_bytes()))
    }

    /// Formats the digest as hexadecimal, as accepted by [`Self::from_hex`].
    pub fn to_hex(self) -> String {
        format!("{:032x}", u128::from_be_bytes(self.0))
    }
}

impl fmt::Debug for TokenDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenDigest(..)")
    }
}
