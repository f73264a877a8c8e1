//! A device's access state: its credential, and whether it is enabled, paused or being removed. Operators set
//! it, and it is stored in the device's record. `login` uses it to authenticate the device.

use std::fmt;

use sha2::{Digest, Sha256};
use store::{Batch, Commit};

use super::device::Device;
use super::passwords::Password;
use super::{Area, AreaEffect, DisconnectReason, OnboardError, keys};
use crate::frame::{ErrorCode, Frame};
use crate::wire::Cursor;
use crate::{DecodeError, DecodeErrorKind, DeviceName, Now, RequestId};

/// The minimum length of a token or enrolment key.
pub const TOKEN_BYTES_MIN: usize = 16;

/// The stored form of a token: the first 128 bits of its SHA-256 hash.
///
/// Tokens are long and random, so a slow hash would add no security, only cost to each of ten thousand
/// logins. The timing of a digest comparison reveals nothing about the token.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct TokenDigest(pub(super) [u8; 16]);

impl TokenDigest {
    /// Computes the digest of a token.
    pub fn of(token: &[u8]) -> Self {
        let hash = Sha256::digest(token);
        Self(std::array::from_fn(|at| hash[at]))
    }

    /// Parses a hexadecimal SHA-256 hash, or its first half.
    pub fn from_hex(text: &str) -> Option<Self> {
        let is_hex = matches!(text.len(), 32 | 64) && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let bits = u128::from_str_radix(text.get(..32).filter(|_| is_hex)?, 16).ok()?;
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
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.extend([self.access as u8, u8::from(self.paused)]);
        match self.credential {
            Credential::None => out.push(0),
            Credential::Token(digest) => out.extend([1].into_iter().chain(digest.0)),
            Credential::Revoked => out.push(2),
        }
    }

    pub(super) fn read(cursor: &mut Cursor<'_>) -> Result<Self, DecodeError> {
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

/// Returns whether the output of [`Area::export_access_state`] has a password.
pub(super) fn export_has_password(bytes: &[u8]) -> bool {
    let mut cursor = Cursor::new(bytes);
    AccessState::read(&mut cursor).is_ok() && cursor.remaining() > size_of::<TokenDigest>()
}

impl Area {
    /// Sets a device's token.
    ///
    /// With `overlap`, the token that the device last used stays valid until it first uses the new one,
    /// because it may be offline for weeks. Without it, connections that use another token are closed.
    pub fn set_token(
        &mut self,
        device: &DeviceName,
        token: TokenDigest,
        overlap: bool,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Result<(), OnboardError> {
        let (number, state) = self.access_state(device)?;
        let (credential, former) = (Credential::Token(token), self.previous_tokens.get(&number).copied());
        let kept = match state.credential {
            Credential::Token(old) if overlap => former.or(Some(old)).filter(|old| *old != token),
            _ => None,
        };
        self.store_access_state(number, AccessState { credential, ..state }, kept, batch);
        if kept.is_none() && (state.credential != credential || former.is_some()) {
            self.disconnect(number, ErrorCode::NOT_AUTHENTICATED, "the device has a new token", out);
        }
        Ok(())
    }

    /// Revokes all of a device's credentials and closes its connections. Its messages are kept.
    pub fn revoke(
        &mut self,
        device: &DeviceName,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Result<(), OnboardError> {
        let (number, state) = self.access_state(device)?;
        self.store_access_state(
            number,
            AccessState { credential: Credential::Revoked, ..state },
            None,
            batch,
        );
        self.disconnect(number, ErrorCode::NOT_AUTHENTICATED, "the credentials were revoked", out);
        Ok(())
    }

    /// Enables or disables a device. Either cancels a removal in progress.
    pub fn set_access(
        &mut self,
        device: &DeviceName,
        access: Access,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Result<(), OnboardError> {
        let (number, state) = self.access_state(device)?;
        let former = self.previous_tokens.get(&number).copied();
        self.store_access_state(number, AccessState { access, ..state }, former, batch);
        if !access.may_connect() {
            self.disconnect(number, ErrorCode::DISABLED, "an operator has disabled the device", out);
        }
        Ok(())
    }

    /// Pauses or resumes delivery to a device. A paused device may still connect, confirm and put.
    pub fn set_paused(
        &mut self,
        now: Now,
        device: &DeviceName,
        paused: bool,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Result<(), OnboardError> {
        let (number, state) = self.access_state(device)?;
        let former = self.previous_tokens.get(&number).copied();
        self.store_access_state(number, AccessState { paused, ..state }, former, batch);
        if !self.serve_waiting_get(number, now, batch, out) {
            self.wake(number, out);
        }
        Ok(())
    }

    /// Encodes a device's access state, previous token and password for a move.
    pub fn export_access_state(&self, number: u32) -> Vec<u8> {
        let mut out = Vec::new();
        self.devices.get(number).map(Device::access_state).unwrap_or_default().write(&mut out);
        let (former, password) = (self.previous_tokens.get(&number), self.passwords.get(&number));
        // The hash must follow a digest. Without a previous token, the current one is repeated.
        out.extend(former.or(password.map(|password| &password.digest)).iter().flat_map(|digest| digest.0));
        out.extend(password.iter().flat_map(|password| password.hash.bytes()));
        out
    }

    /// Imports the output of [`Area::export_access_state`] as part of `commit`.
    pub fn import_access_state(
        &mut self,
        number: u32,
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
        if state.credential == Credential::None
            && let Some(device) = self.devices.get(number)
        {
            // Keep a local token or revocation, so that a move does not open the name to unauthenticated
            // logins.
            state.credential = device.access_state().credential;
        }
        self.update_access_state(number, state, former, commit);
        Ok(())
    }

    /// Returns the number and access state of a device that this gateway serves.
    pub fn access_state(&self, device: &DeviceName) -> Result<(u32, AccessState), OnboardError> {
        let number = self.served_device_number(device)?;
        let found = self.devices.get(number).ok_or(OnboardError::Unknown { device: *device })?;
        Ok((number, found.access_state()))
    }

    pub(super) fn store_access_state(
        &mut self,
        number: u32,
        state: AccessState,
        former: Option<TokenDigest>,
        batch: &mut Batch,
    ) {
        let mut commit = Commit::default();
        self.update_access_state(number, state, former, &mut commit);
        if let Some(device) = self.devices.get_mut(number) {
            device.commit(commit, batch, &mut self.last_change);
        }
    }

    pub(super) fn update_access_state(
        &mut self,
        number: u32,
        state: AccessState,
        former: Option<TokenDigest>,
        commit: &mut Commit,
    ) {
        let Some(device) = self.devices.get_mut(number) else { return };
        self.last_access_change = None;
        device.set_access_state(state);
        device.save_record(commit);
        self.pending_removals.set(number, state.access.is_retiring());
        let is_valid = |digest| state.credential == Credential::Token(digest) || former == Some(digest);
        if self.passwords.get(&number).is_some_and(|password| !is_valid(password.digest)) {
            self.remove_password(number, commit);
        }
        if let Some(former) = former {
            self.previous_tokens.insert(number, former);
            commit.set(keys::previous_token(number), former.0.to_vec());
        } else if self.previous_tokens.remove(&number).is_some() {
            commit.remove(keys::previous_token(number));
        }
    }

    /// Closes the device's connections, including authenticated ones that are still waiting for WELCOME.
    pub(super) fn disconnect(&mut self, number: u32, code: ErrorCode, text: &str, out: &mut Vec<AreaEffect>) {
        let reason = match code {
            ErrorCode::NOT_AUTHENTICATED => DisconnectReason::Revoked,
            ErrorCode::DISABLED => DisconnectReason::Disabled,
            _ => DisconnectReason::Moved,
        };
        // This also concerns an HTTP device between two requests, which has no connection.
        self.presence_changes.push(number, Some(reason));
        let mut conns = self.offloaded.waiting_conns(number);
        conns.extend(self.devices.get(number).into_iter().flat_map(Device::links).map(|link| link.conn));
        for conn in conns {
            let frame = Frame::error(code, 0, text);
            out.push(AreaEffect::Frame { conn, needs: Some(self.last_change), request: RequestId(0), frame });
            out.push(AreaEffect::Close { conn, why: code });
            self.closed(conn);
        }
    }
}
