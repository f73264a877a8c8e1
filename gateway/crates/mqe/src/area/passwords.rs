//! Passwords that devices had on another broker (devices.md#passwords).
//!
//! A password takes the place of a token, so it is rotated, revoked and moved like one. Its hash is too slow
//! for the core: the caller checks [`Area::password_to_check`] elsewhere, and calls [`Area::accept_password`].

use std::collections::BTreeMap;

use sha2::{Digest, Sha256};
use store::{Batch, Commit};

use super::{AccessState, Area, AreaEffect, Credential, LoginClientInfo, OnboardError, TokenDigest, keys};
use crate::DeviceName;
use crate::frame::{ErrorCode, Hello};

const VERSION: u8 = 1;

/// The passwords, by device number.
pub(super) type Passwords = BTreeMap<u32, Password>;

pub(super) struct Password {
    pub(super) hash: Box<str>,
    /// The value that represents this password in [`Credential::Token`]. It is the half of a SHA-256 hash that
    /// tokens do not use, so knowing `hash` does not yield a valid token.
    pub(super) digest: TokenDigest,
    /// A fast digest of the password, once it has been checked. Not stored.
    accepted: Option<TokenDigest>,
}

impl std::fmt::Debug for Password {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Password(..)")
    }
}

impl Password {
    pub(super) fn new(hash: &[u8]) -> Self {
        let whole = Sha256::digest(hash);
        let digest = TokenDigest(std::array::from_fn(|at| whole[16 + at]));
        Self { hash: String::from_utf8_lossy(hash).into(), digest, accepted: None }
    }

    pub(super) fn from_stored(value: &[u8]) -> Option<Self> {
        value.strip_prefix(&[VERSION]).map(Self::new)
    }

    pub(super) fn was_accepted(&self, password: &[u8]) -> bool {
        self.accepted == Some(self.fast_digest(password))
    }

    fn fast_digest(&self, password: &[u8]) -> TokenDigest {
        TokenDigest::of(&[self.hash.as_bytes(), password].concat())
    }
}

impl Area {
    /// Makes a password the device's only credential, and closes the connections that used another.
    #[doc(hidden)]
    pub fn set_password(
        &mut self,
        device: &DeviceName,
        hash: &str,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Result<(), OnboardError> {
        let ((number, state), password) = (self.access_state(device)?, Password::new(hash.as_bytes()));
        let (credential, mut commit) = (Credential::Token(password.digest), Commit::default());
        if state.credential != credential {
            self.store_password(number, password, &mut commit);
            self.update_access_state(number, AccessState { credential, ..state }, None, &mut commit);
            self.commit(commit, batch);
            self.disconnect(number, ErrorCode::NOT_AUTHENTICATED, "the device has a new password", out);
        }
        Ok(())
    }

    /// Returns whether the device's newest credential is a password.
    #[doc(hidden)]
    pub fn has_password(&self, device: &DeviceName) -> bool {
        self.access_state(device).is_ok_and(|(number, AccessState { credential, .. })| {
            self.passwords.get(&number).is_some_and(|known| credential == Credential::Token(known.digest))
        })
    }

    /// Returns the hash that the token of a HELLO must be checked against before [`Area::login`], if any.
    #[doc(hidden)]
    pub fn password_to_check(&self, hello: &Hello, caller: LoginClientInfo) -> Option<&str> {
        let password = self.usable_password(self.number(&hello.device).ok()?, caller)?;
        let is_undecided =
            password.accepted.is_none() && caller.certified.is_none() && !hello.token.is_empty();
        (is_undecided && !self.accepts_credentials(hello, caller)).then_some(&password.hash)
    }

    /// Records that the token of a HELLO matches `hash`. This has no effect if the password has changed since.
    #[doc(hidden)]
    pub fn accept_password(&mut self, hello: &Hello, hash: &str) {
        let password = self.number(&hello.device).ok().and_then(|number| self.passwords.get_mut(&number));
        if let Some(password) = password.filter(|password| &*password.hash == hash) {
            password.accepted = Some(password.fast_digest(&hello.token));
        }
    }

    /// Returns whether the device has a password that is not accepted from this caller at the moment.
    #[doc(hidden)]
    pub fn is_out_of_guesses(&self, device: &DeviceName, caller: LoginClientInfo) -> bool {
        self.number(device).is_ok_and(|number| {
            self.passwords.contains_key(&number) && self.has_too_many_failures(number, caller)
        })
    }

    /// Returns a device's password, unless this caller has used up its guesses.
    pub(super) fn usable_password(&self, number: u32, caller: LoginClientInfo) -> Option<&Password> {
        self.passwords.get(&number).filter(|_| !self.has_too_many_failures(number, caller))
    }

    pub(super) fn store_password(&mut self, number: u32, password: Password, commit: &mut Commit) {
        commit.set(keys::password(number), [&[VERSION], password.hash.as_bytes()].concat());
        self.passwords.insert(number, password);
    }

    pub(super) fn remove_password(&mut self, number: u32, commit: &mut Commit) {
        if self.passwords.remove(&number).is_some() {
            commit.remove(keys::password(number));
        }
    }
}
