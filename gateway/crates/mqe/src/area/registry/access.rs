//! A device's access state: its credential, and whether it is enabled, paused or being removed. Operators set
//! it, and it is stored in the device's record. `login` uses it to authenticate the device.

use store::{Commit, Position};

use super::Registry;
use super::passwords::Password;
use super::recipient::{Device, Recipient};
use crate::area::common::{DeviceNumber, TokenDigest, keys};
use crate::wire::Cursor;
use crate::{DecodeError, DecodeErrorKind};

/// The credential with which a device authenticates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Credential {
    /// The device has no token yet.
    #[default]
    None,
    /// The device authenticates with this token.
    Token(TokenDigest),
    /// The device cannot authenticate until an operator sets a new token.
    Revoked,
}

/// Whether a device may connect, and whether new messages are accepted for it. The numeric values are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Access {
    /// The device may connect, and new messages are accepted.
    #[default]
    Enabled = 0,
    /// The device may not connect, but new messages are still accepted.
    DisabledKeeping = 1,
    /// The device may not connect, and new messages are refused.
    DisabledRefusing = 2,
    /// The device may fetch its remaining messages, and is then removed.
    Draining = 3,
    /// The device's messages are moved to the dead-letter queue, and it is then removed.
    Returning = 4,
    /// The device's messages are purged, and it is then removed.
    Purging = 5,
}

impl Access {
    const ALL: [Self; 6] = [
        Self::Enabled,
        Self::DisabledKeeping,
        Self::DisabledRefusing,
        Self::Draining,
        Self::Returning,
        Self::Purging,
    ];

    /// Returns the name used in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Enabled => "enabled",
            Self::DisabledKeeping => "disabled",
            Self::DisabledRefusing => "disabled-refusing",
            Self::Draining => "draining",
            Self::Returning | Self::Purging => "removing",
        }
    }

    /// Returns whether the device may connect.
    pub fn may_connect(self) -> bool {
        matches!(self, Self::Enabled | Self::Draining)
    }

    /// Returns whether new messages are accepted for the device.
    pub fn takes_messages(self) -> bool {
        matches!(self, Self::Enabled | Self::DisabledKeeping)
    }

    /// Returns whether the device is being removed.
    pub fn is_retiring(self) -> bool {
        matches!(self, Self::Draining | Self::Returning | Self::Purging)
    }
}

/// The access state of a device, as set by an operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AccessState {
    /// The credential with which the device authenticates.
    pub credential: Credential,
    /// Whether the device may connect, and whether new messages are accepted for it.
    pub access: Access,
    /// Whether delivery is paused. The device's messages stay queued.
    pub paused: bool,
}

const WHAT: &str = "status of a device";

impl AccessState {
    /// Encodes the access, the paused flag, the kind of credential, and the token digest if there is one.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.extend([self.access as u8, u8::from(self.paused)]);
        match self.credential {
            Credential::None => out.push(0),
            Credential::Token(digest) => out.extend([1].into_iter().chain(digest.0)),
            Credential::Revoked => out.push(2),
        }
    }

    pub(crate) fn read(cursor: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let [access, paused, kind] = cursor.array(WHAT)?;
        let Some(access) = Access::ALL.get(usize::from(access)).copied() else {
            return Err(cursor.error(WHAT, DecodeErrorKind::Code { found: access }));
        };
        let credential = match kind {
            0 => Credential::None,
            1 => Credential::Token(TokenDigest(cursor.array(WHAT)?)),
            2 => Credential::Revoked,
            found => return Err(cursor.error(WHAT, DecodeErrorKind::Code { found })),
        };
        Ok(Self { credential, access, paused: paused != 0 })
    }
}

/// Returns whether the output of `Area::export_access_state` has a password.
pub(crate) fn export_has_password(bytes: &[u8]) -> bool {
    let mut cursor = Cursor::new(bytes);
    AccessState::read(&mut cursor).is_ok() && cursor.remaining() > size_of::<TokenDigest>()
}

impl Registry {
    pub(crate) fn previous_token(&self, number: DeviceNumber) -> Option<TokenDigest> {
        self.previous_tokens.get(&number).copied()
    }

    /// Returns a position at or after the last change to any device's access state, given that of the last change of any
    /// kind.
    pub(crate) fn last_access_change(&mut self, last_change: Position) -> Position {
        *self.last_access_change.get_or_insert(last_change)
    }

    /// Sets a device's access state, and the previous token that stays valid.
    pub(crate) fn set_access_state(
        &mut self,
        number: DeviceNumber,
        state: AccessState,
        former: Option<TokenDigest>,
        commit: &mut Commit,
    ) {
        self.last_access_change = None;
        self.update(number, commit, |device| device.state = state);
        let is_valid = |digest| state.credential == Credential::Token(digest) || former == Some(digest);
        if self.passwords.get(&number).is_some_and(|password| !is_valid(password.digest)) {
            self.remove_password(number, commit);
        }
        self.set_previous_token(number, former, commit);
    }

    /// Changes a device's access state, but not its credentials.
    pub(crate) fn change_access(
        &mut self,
        number: DeviceNumber,
        commit: &mut Commit,
        change: impl FnOnce(&mut Device),
    ) {
        self.last_access_change = None;
        self.update(number, commit, change);
    }

    pub(crate) fn export_access_state(&self, number: DeviceNumber) -> Vec<u8> {
        let mut out = Vec::new();
        self.get(number).map(Recipient::access_state).unwrap_or_default().write(&mut out);
        let former = self.previous_tokens.get(&number);
        let password = self.passwords.get(&number);
        // The hash must follow a digest. Without a previous token, the current one is repeated.
        out.extend(former.or(password.map(|password| &password.digest)).iter().flat_map(|digest| digest.0));
        out.extend(password.iter().flat_map(|password| password.hash.bytes()));
        out
    }

    pub(crate) fn import_access_state(
        &mut self,
        number: DeviceNumber,
        bytes: &[u8],
        commit: &mut Commit,
    ) -> Result<(), DecodeError> {
        let mut cursor = Cursor::new(bytes);
        let mut state = AccessState::read(&mut cursor)?;
        let former = (cursor.remaining() > 0).then(|| cursor.array(WHAT).map(TokenDigest)).transpose()?;
        let former = former.filter(|former| state.credential != Credential::Token(*former));
        if cursor.remaining() > 0 {
            self.store_password(number, Password::new(&bytes[bytes.len() - cursor.remaining()..]), commit);
        }
        if state.credential == Credential::None {
            // Keep a local token or revocation, so that a move does not open the name to unauthenticated
            // logins.
            state.credential = self.device(number).state.credential;
        }
        self.set_access_state(number, state, former, commit);
        Ok(())
    }

    pub(super) fn set_previous_token(
        &mut self,
        number: DeviceNumber,
        former: Option<TokenDigest>,
        commit: &mut Commit,
    ) {
        if let Some(former) = former {
            self.previous_tokens.insert(number, former);
            commit.set(keys::previous_token(number), former.0.to_vec());
        } else if self.previous_tokens.remove(&number).is_some() {
            commit.remove(keys::previous_token(number));
        }
    }
}
