//! Passwords that devices had on another broker (devices.md#passwords).
//!
//! A password takes the place of a token, so it is rotated, revoked and moved like one. Its hash is too slow
//! for the core: the caller checks `Area::password_to_check` elsewhere, and calls `Area::accept_password`.

use std::time::Instant;

use sha2::{Digest, Sha256};
use store::Commit;

use super::Registry;
use super::login::LoginClientInfo;
use crate::area::common::{DeviceNumber, TokenDigest, keys};

const VERSION: u8 = 1;

pub(crate) struct Password {
    pub(crate) hash: Box<str>,
    /// The value that represents this password in [`Credential::Token`]. It is the half of a SHA-256 hash that
    /// tokens do not use, so knowing `hash` does not yield a valid token.
    pub(crate) digest: TokenDigest,
    /// A fast digest of the password, once it has been checked. Not stored.
    pub(crate) accepted: Option<TokenDigest>,
}

impl std::fmt::Debug for Password {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Password(..)")
    }
}

impl Password {
    pub(crate) fn new(hash: &[u8]) -> Self {
        let whole = Sha256::digest(hash);
        let digest = TokenDigest(std::array::from_fn(|at| whole[16 + at]));
        Self { hash: String::from_utf8_lossy(hash).into(), digest, accepted: None }
    }

    pub(crate) fn from_stored(value: &[u8]) -> Option<Self> {
        value.strip_prefix(&[VERSION]).map(Self::new)
    }

    pub(super) fn was_accepted(&self, password: &[u8]) -> bool {
        self.accepted == Some(self.fast_digest(password))
    }

    fn fast_digest(&self, password: &[u8]) -> TokenDigest {
        TokenDigest::of(&[self.hash.as_bytes(), password].concat())
    }
}

impl Registry {
    pub(crate) fn password(&self, number: DeviceNumber) -> Option<&Password> {
        self.passwords.get(&number)
    }

    /// Records that a token matches `hash`. This has no effect if the password has changed since.
    pub(crate) fn accept_password(&mut self, number: DeviceNumber, token: &[u8], hash: &str) {
        if let Some(password) = self.passwords.get_mut(&number)
            && &*password.hash == hash
        {
            password.accepted = Some(password.fast_digest(token));
        }
    }

    /// Returns a device's password, unless this caller has used up its guesses.
    pub(crate) fn usable_password(
        &self,
        number: DeviceNumber,
        caller: LoginClientInfo,
        now: Instant,
    ) -> Option<&Password> {
        let password = self.password(number)?;
        (!self.has_too_many_failures(number, caller, now)).then_some(password)
    }

    pub(crate) fn store_password(&mut self, number: DeviceNumber, password: Password, commit: &mut Commit) {
        commit.set(keys::password(number), [&[VERSION], password.hash.as_bytes()].concat());
        self.passwords.insert(number, password);
    }

    pub(super) fn remove_password(&mut self, number: DeviceNumber, commit: &mut Commit) {
        if self.passwords.remove(&number).is_some() {
            commit.remove(keys::password(number));
        }
    }
}
