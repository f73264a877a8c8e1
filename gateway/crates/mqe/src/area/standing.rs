//! What an operator has decided about a device: its credential, and whether it is enabled, paused or being removed.
//! It is part of the device's record. Who is let in by it is decided in `login`.

use std::fmt;

use sha2::{Digest, Sha256};
use store::{Batch, Commit};

use super::device::Device;
use super::{Area, AreaEffect, OnboardError, keys};
use crate::frame::{ErrorCode, Frame};
use crate::wire::Cursor;
use crate::{DecodeError, DecodeErrorKind, DeviceName, Now, RequestId};

/// The shortest token and enrolment key.
pub const TOKEN_BYTES_MIN: usize = 16;

/// What is kept of a token: the first 128 bits of its SHA-256.
///
/// Tokens are long and random, so a slow hash would add nothing but a cost to each of ten thousand logins. The time that a
/// comparison of digests takes says nothing about a token.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct TokenDigest(pub(super) [u8; 16]);

impl TokenDigest {
    /// The digest of a token.
    pub fn of(token: &[u8]) -> Self {
        let hash = Sha256::digest(token);
        Self(std::array::from_fn(|at| hash[at]))
    }

    /// From a SHA-256 in hexadecimal, or its first half.
    pub fn from_hex(text: &str) -> Option<Self> {
        let is_hex = matches!(text.len(), 32 | 64) && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let bits = u128::from_str_radix(text.get(..32).filter(|_| is_hex)?, 16).ok()?;
        Some(Self(bits.to_be_bytes()))
    }

    /// What [`Self::from_hex`] reads.
    pub fn to_hex(self) -> String {
        format!("{:032x}", u128::from_be_bytes(self.0))
    }
}

impl fmt::Debug for TokenDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenDigest(..)")
    }
}

/// How a device proves who it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Credential {
    /// It has no token yet.
    #[default]
    None,
    /// By this token.
    Token(TokenDigest),
    /// Not at all, until an operator gives it a new token.
    Revoked,
}

/// Whether a device may connect, and whether messages are taken for it. The numbers are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Access {
    /// Both.
    #[default]
    Enabled = 0,
    /// It may not connect; new messages are kept for it.
    DisabledKeeping = 1,
    /// Neither.
    DisabledRefusing = 2,
    /// It may fetch what it has, and is removed then.
    Draining = 3,
    /// Its messages go to the dead-letter queue, and it is removed then.
    Returning = 4,
    /// Its messages are purged, and it is removed then.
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

    /// Its name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Enabled => "enabled",
            Self::DisabledKeeping => "disabled",
            Self::DisabledRefusing => "disabled-refusing",
            Self::Draining => "draining",
            Self::Returning | Self::Purging => "removing",
        }
    }

    /// Whether the device is let in.
    pub fn may_connect(self) -> bool {
        matches!(self, Self::Enabled | Self::Draining)
    }

    /// Whether new messages are taken for it.
    pub fn takes_messages(self) -> bool {
        matches!(self, Self::Enabled | Self::DisabledKeeping)
    }

    /// Whether it is being removed.
    pub fn is_retiring(self) -> bool {
        matches!(self, Self::Draining | Self::Returning | Self::Purging)
    }
}

/// What an operator has decided about a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Standing {
    /// How it proves who it is.
    pub credential: Credential,
    /// Whether it may connect, and messages are taken for it.
    pub access: Access,
    /// Its messages are kept and not handed out.
    pub paused: bool,
}

const WHAT: &str = "status of a device";

impl Standing {
    /// Access, paused, kind of credential, and the digest of a token.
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

impl Area {
    /// Gives a device its token. With `overlap` the one that it has used last stays valid until it first uses the new one,
    /// since it may be offline for weeks; without, a connection under another token ends.
    pub fn set_token(
        &mut self,
        device: &DeviceName,
        token: TokenDigest,
        overlap: bool,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Result<(), OnboardError> {
        let (number, standing) = self.standing(device)?;
        let (credential, former) = (Credential::Token(token), self.former_tokens.get(&number).copied());
        let kept = match standing.credential {
            Credential::Token(old) if overlap => former.or(Some(old)).filter(|old| *old != token),
            _ => None,
        };
        self.store_standing(number, Standing { credential, ..standing }, kept, batch);
        if kept.is_none() && (standing.credential != credential || former.is_some()) {
            self.disconnect(number, ErrorCode::NOT_AUTHENTICATED, "the device has a new token", out);
        }
        Ok(())
    }

    /// No credential of the device is valid any more, and its connection ends. Its messages stay.
    pub fn revoke(
        &mut self,
        device: &DeviceName,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Result<(), OnboardError> {
        let (number, standing) = self.standing(device)?;
        self.store_standing(number, Standing { credential: Credential::Revoked, ..standing }, None, batch);
        self.disconnect(number, ErrorCode::NOT_AUTHENTICATED, "the credentials were revoked", out);
        Ok(())
    }

    /// Enables or disables a device. Either calls off a removal that has not come to its end.
    pub fn set_access(
        &mut self,
        device: &DeviceName,
        access: Access,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Result<(), OnboardError> {
        let (number, standing) = self.standing(device)?;
        let former = self.former_tokens.get(&number).copied();
        self.store_standing(number, Standing { access, ..standing }, former, batch);
        if !access.may_connect() {
            self.disconnect(number, ErrorCode::DISABLED, "an operator has disabled the device", out);
        }
        Ok(())
    }

    /// Holds a device's messages back, or lets them go again. It may connect, confirm and put meanwhile.
    pub fn set_paused(
        &mut self,
        now: Now,
        device: &DeviceName,
        paused: bool,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Result<(), OnboardError> {
        let (number, standing) = self.standing(device)?;
        let former = self.former_tokens.get(&number).copied();
        self.store_standing(number, Standing { paused, ..standing }, former, batch);
        if !self.serve_waiting(number, now, batch, out) {
            self.wake(number, out);
        }
        Ok(())
    }

    /// All that was decided about a device, for the gateway to which it moves.
    pub fn export_standing(&self, number: u32) -> Vec<u8> {
        let mut out = Vec::new();
        self.devices.get(number).map(Device::standing).unwrap_or_default().write(&mut out);
        out.extend(self.former_tokens.get(&number).iter().flat_map(|former| former.0));
        out
    }

    /// Takes over what [`Area::export_standing`] gave, in the unit of this commit.
    pub fn import_standing(
        &mut self,
        number: u32,
        bytes: &[u8],
        commit: &mut Commit,
    ) -> Result<(), DecodeError> {
        let mut cursor = Cursor::new(bytes);
        let mut standing = Standing::read(&mut cursor)?;
        let former = (cursor.left() > 0).then(|| cursor.array(WHAT).map(TokenDigest)).transpose()?;
        cursor.finish(WHAT)?;
        if standing.credential == Credential::None
            && let Some(device) = self.devices.get(number)
        {
            // A name that was given a token here, or revoked, is not open to all again because of a move.
            standing.credential = device.standing().credential;
        }
        self.change_standing(number, standing, former, commit);
        Ok(())
    }

    /// Number and standing of a device about which an operator may decide.
    pub fn standing(&self, device: &DeviceName) -> Result<(u32, Standing), OnboardError> {
        let number = self.own_number(device)?;
        let found = self.devices.get(number).ok_or(OnboardError::Unknown { device: *device })?;
        Ok((number, found.standing()))
    }

    pub(super) fn store_standing(
        &mut self,
        number: u32,
        standing: Standing,
        former: Option<TokenDigest>,
        batch: &mut Batch,
    ) {
        let mut commit = Commit::default();
        self.change_standing(number, standing, former, &mut commit);
        if let Some(device) = self.devices.get_mut(number) {
            device.commit(commit, batch, &mut self.newest);
        }
    }

    fn change_standing(
        &mut self,
        number: u32,
        standing: Standing,
        former: Option<TokenDigest>,
        commit: &mut Commit,
    ) {
        let Some(device) = self.devices.get_mut(number) else { return };
        self.standings_changed = None;
        device.set_standing(standing);
        device.set_record(commit);
        self.retiring.set(number, standing.access.is_retiring());
        if let Some(former) = former {
            self.former_tokens.insert(number, former);
            commit.set(keys::former_token(number), former.0.to_vec());
        } else if self.former_tokens.remove(&number).is_some() {
            commit.remove(keys::former_token(number));
        }
    }

    /// Ends the device's connections, and those that were let in and still wait for their WELCOME.
    pub(super) fn disconnect(&mut self, number: u32, why: ErrorCode, text: &str, out: &mut Vec<AreaEffect>) {
        let mut conns = self.cold.greeting(number);
        conns.extend(self.devices.get(number).into_iter().flat_map(Device::links).map(|link| link.conn));
        for conn in conns {
            let frame = Frame::error(why, 0, text);
            out.push(AreaEffect::Frame { conn, needs: Some(self.newest), request: RequestId(0), frame });
            out.push(AreaEffect::Close { conn, why });
            self.closed(conn);
        }
    }
}
