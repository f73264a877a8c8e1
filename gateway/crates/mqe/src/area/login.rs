//! Device authentication: tokens, certificates, enrolment with a key, and the limit on failed logins. It runs
//! before a session is created, so a refused HELLO fences no connection and learns nothing about any queue.
//!
//! A device enrols by sending `KEY:TOKEN`, with a token that it has generated and stored itself. No secret is
//! sent back, so a lost response cannot lock the device out. Repeating the same HELLO is then an ordinary
//! login.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use store::{Batch, Commit};

use super::DeferredRefusals;
use super::access::{AccessState, Credential, TOKEN_BYTES_MIN, TokenDigest};
use super::classes::matches;
use super::counters::Counter;
use super::device::Device;
use super::sessions::{jitter_ms, refuse_temporarily};
use super::{Area, AreaEffect, NoticeKind, keys};
use crate::frame::{ErrorCode, Frame, Hello};
use crate::{ConnId, DeviceName, Now, RequestId};

/// The length of the window in which failed logins and enrolments are counted.
const PERIOD: Duration = Duration::from_secs(60);
/// The maximum number of origins of failed logins tracked per period.
const ORIGINS_MAX: usize = 65_536;

/// The settings for device authentication.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoginSettings {
    /// Whether a device without a token is refused. A device that has a token must always present it.
    pub require_token: bool,
    /// Patterns for the names that may enrol with an enrolment key.
    pub registering: Vec<String>,
    /// The number of failures per address and minute after which further invalid logins are asked to retry
    /// once the minute has passed. A valid token or certificate is always accepted.
    pub failures_per_minute_max: u32,
    /// The maximum number of automatic enrolments per minute.
    pub enrolments_per_minute_max: u32,
}

impl Default for LoginSettings {
    fn default() -> Self {
        Self {
            require_token: false,
            registering: Vec::new(),
            failures_per_minute_max: 10,
            enrolments_per_minute_max: u32::MAX,
        }
    }
}

/// The transport's information about the connecting client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LoginClientInfo {
    /// The client's IP address.
    pub address: Option<IpAddr>,
    /// The name in a certificate that the transport has verified. It replaces the token, for that name only.
    pub certified: Option<DeviceName>,
}

/// The source of a failed login: an address, plus the device number if the device has a token. The recording
/// limit applies per origin, so that one misconfigured device does not hide the failures of others that share
/// its NAT address.
type Origin = (Option<IpAddr>, Option<u32>);

/// The login and enrolment counts for the current period.
#[derive(Debug)]
pub(super) struct LoginPeriod {
    expires_at: Instant,
    recorded_failures: BTreeMap<Origin, u32>,
    /// Failures by address only, because the response must not reveal which names have tokens.
    failures: BTreeMap<Option<IpAddr>, u32>,
    pub(super) enrolments: u32,
}

impl LoginPeriod {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            expires_at: now + PERIOD,
            recorded_failures: BTreeMap::new(),
            failures: BTreeMap::new(),
            enrolments: 0,
        }
    }

    pub(super) fn advance(&mut self, now: Instant) {
        if now >= self.expires_at {
            *self = Self::new(now);
        }
    }
}

/// How a HELLO was authenticated.
#[derive(Debug, Clone, Copy)]
enum Authentication {
    /// The credentials are valid, and no state changes.
    Valid,
    /// The device used its newest token, which invalidates the previous one.
    NewestToken,
    /// The device used the enrolment key, and this becomes its token.
    EnrolmentKey(TokenDigest),
}

/// The reason why a device's credentials are refused.
#[derive(Debug, thiserror::Error)]
enum CredentialError {
    #[error("its credentials are revoked")]
    Revoked,
    #[error("the certificate belongs to another device")]
    ForeignCertificate,
    #[error("it sent no token")]
    NoToken,
    #[error("the token is wrong")]
    InvalidToken,
    #[error("the password is wrong")]
    InvalidPassword,
    #[error("the enrolment key is not valid for this name")]
    InvalidEnrolmentKey,
    #[error("the token after the enrolment key is shorter than 16 bytes or contains a colon")]
    MalformedToken,
    #[error("the name is not listed and matches no enrolment pattern")]
    NotListed,
    #[error("the enrolment limit is reached, or the name is the gateway's")]
    NoEnrolmentSlot,
    #[error("tokens are required, and it was not enrolled with one")]
    TokenRequired,
    #[error("the device is not known")]
    UnknownDevice,
}

impl Area {
    /// Authenticates a HELLO, and returns whether it may proceed to [`Area::hello`]. If not, the error
    /// response and the close have been added to `out`.
    pub fn login(
        &mut self,
        now: Now,
        (conn, request): (ConnId, RequestId),
        hello: &Hello,
        caller: LoginClientInfo,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> bool {
        self.login_period.advance(now.instant);
        let known = self.number(&hello.device).ok();
        let state = known.and_then(|number| self.devices.get(number)).map(Device::access_state);
        let state = state.unwrap_or_default();
        let origin =
            (caller.address.map(client_network), known.filter(|_| state.credential != Credential::None));
        let needs = Some(self.last_change);
        let mut refuse = |reason, retry_after_ms, text: &str| {
            out.push(AreaEffect::Frame {
                conn,
                needs,
                request,
                frame: Frame::error(reason, retry_after_ms, text),
            });
            out.push(AreaEffect::Close { conn, why: reason });
            false
        };
        let authentication = match self.authenticate(hello, caller, known, state.credential) {
            Ok(authentication) => authentication,
            Err(reason) => {
                let limit = self.settings.logins.failures_per_minute_max;
                if increment_if_below_limit(&mut self.login_period.recorded_failures, origin, limit) {
                    self.count_refusal(known, Counter::LoginRefused, batch);
                    self.notices.push(
                        hello.device,
                        NoticeKind::LoginRefused,
                        format!("{reason}{}", client_address_suffix(caller)),
                    );
                }
                if !increment_if_below_limit(&mut self.login_period.failures, origin.0, limit) {
                    let left_ms = self.login_period.expires_at.duration_since(now.instant).as_millis() as u32;
                    return refuse(ErrorCode::LATER, left_ms + jitter_ms(conn), "too many failed logins");
                }
                // Only the operator sees the actual reason, because it would reveal which names exist.
                return refuse(ErrorCode::NOT_AUTHENTICATED, 0, "the credentials are not valid");
            }
        };
        if !state.access.may_connect() {
            return refuse(ErrorCode::DISABLED, 0, "an operator has disabled the device");
        }
        match (authentication, known) {
            (Authentication::NewestToken, Some(number)) if self.previous_tokens.contains_key(&number) => {
                self.store_access_state(number, state, None, batch);
            }
            // A certificate admits a new device as the enrolment key does.
            (Authentication::Valid, None)
                if caller.certified.is_some()
                    && self.may_register(&hello.device)
                    && self.has_enrolment_slot(&hello.device) =>
            {
                let Ok(_) = self.enrol(&hello.device, batch) else {
                    refuse_temporarily(
                        conn,
                        request,
                        "the gateway is not accepting new devices at the moment",
                        out,
                    );
                    return false;
                };
            }
            (Authentication::EnrolmentKey(token), _) => {
                let Some(number) = known.or_else(|| self.enrol(&hello.device, batch).ok()) else {
                    refuse_temporarily(
                        conn,
                        request,
                        "the gateway is not accepting new devices at the moment",
                        out,
                    );
                    return false;
                };
                let state = AccessState { credential: Credential::Token(token), ..state };
                self.store_access_state(number, state, None, batch);
                let text =
                    format!("it has set its token with the enrolment key{}", client_address_suffix(caller));
                self.notices.push(hello.device, NoticeKind::Enrolled, text);
            }
            _ => {}
        }
        true
    }

    /// Returns whether [`Area::login`] would accept these credentials. Nothing is counted or changed.
    #[doc(hidden)]
    pub fn accepts_credentials(&self, hello: &Hello, caller: LoginClientInfo) -> bool {
        let known = self.number(&hello.device).ok();
        let state = known.and_then(|number| self.devices.get(number)).map(Device::access_state);
        self.authenticate(hello, caller, known, state.unwrap_or_default().credential).is_ok()
    }

    /// Returns whether every device needs a token, a certificate or the enrolment key.
    #[doc(hidden)]
    pub fn requires_token(&self) -> bool {
        self.settings.logins.require_token
    }

    /// Records the address from which a device has logged in.
    #[doc(hidden)]
    pub fn record_address(&mut self, device: &DeviceName, caller: LoginClientInfo) {
        self.addresses.extend(self.number(device).ok().zip(caller.address));
    }

    /// Returns the address of a device's last login since the gateway started.
    #[doc(hidden)]
    pub fn last_address(&self, device: &DeviceName) -> Option<IpAddr> {
        self.addresses.get(&self.number(device).ok()?).map(IpAddr::to_canonical)
    }

    /// Returns whether a caller's failed logins as this device have reached the limit, or cannot be counted.
    pub(super) fn has_too_many_failures(&self, number: u32, caller: LoginClientInfo) -> bool {
        let LoginPeriod { expires_at, recorded_failures, .. } = &self.login_period;
        let count = recorded_failures.get(&(caller.address.map(client_network), Some(number)));
        let limit = self.settings.logins.failures_per_minute_max;
        self.now < *expires_at
            && count.map_or(recorded_failures.len() >= ORIGINS_MAX, |count| *count >= limit)
    }

    fn may_register(&self, name: &DeviceName) -> bool {
        self.settings.logins.registering.iter().any(|pattern| matches(pattern.as_bytes(), name.trimmed()))
    }

    fn authenticate(
        &self,
        hello: &Hello,
        caller: LoginClientInfo,
        known: Option<u32>,
        credential: Credential,
    ) -> Result<Authentication, CredentialError> {
        let (key, token) = match hello.token.iter().position(|byte| *byte == b':') {
            Some(at) => (Some(&hello.token[..at]), &hello.token[at + 1..]),
            None => (None, &hello.token[..]),
        };
        let password = known.and_then(|number| self.usable_password(number, caller));
        match (credential, caller.certified, key) {
            (Credential::Revoked, ..) => Err(CredentialError::Revoked),
            (_, Some(name), _) if name == hello.device => Ok(Authentication::Valid),
            (_, Some(_), _) => Err(CredentialError::ForeignCertificate),
            (Credential::Token(_), ..) if password.is_some_and(|known| known.was_accepted(&hello.token)) => {
                Ok(Authentication::Valid)
            }
            (Credential::Token(_), ..) if token.is_empty() => Err(CredentialError::NoToken),
            (Credential::Token(newest), ..) => match TokenDigest::of(token) {
                presented if presented == newest => Ok(Authentication::NewestToken),
                presented
                    if known.and_then(|number| self.previous_tokens.get(&number)) == Some(&presented) =>
                {
                    Ok(Authentication::Valid)
                }
                _ if password.is_some() => Err(CredentialError::InvalidPassword),
                _ => Err(CredentialError::InvalidToken),
            },
            (Credential::None, _, Some(key)) => {
                if self.settings.classes.policy(&hello.device).enrolment_key != Some(TokenDigest::of(key)) {
                    return Err(CredentialError::InvalidEnrolmentKey);
                }
                if token.len() < TOKEN_BYTES_MIN || token.contains(&b':') {
                    return Err(CredentialError::MalformedToken);
                }
                if known.is_none() && !self.may_register(&hello.device) {
                    return Err(CredentialError::NotListed);
                }
                if known.is_none() && !self.has_enrolment_slot(&hello.device) {
                    return Err(CredentialError::NoEnrolmentSlot);
                }
                Ok(Authentication::EnrolmentKey(TokenDigest::of(token)))
            }
            _ if !self.settings.logins.require_token => Ok(Authentication::Valid),
            _ if known.is_some() => Err(CredentialError::TokenRequired),
            _ => Err(CredentialError::UnknownDevice),
        }
    }

    /// Stops counting refusals until [`Area::take_refusals`], for a caller whose unit of work may be backed
    /// out and repeated.
    pub fn defer_refusals(&mut self) {
        self.deferred_refusals = Some(DeferredRefusals::default());
    }

    /// Returns the refusals since [`Area::defer_refusals`], and resumes counting them immediately.
    pub fn take_refusals(&mut self) -> DeferredRefusals {
        self.deferred_refusals.take().unwrap_or_default()
    }

    /// Counts refusals that were deferred.
    pub fn count_refusals(&mut self, refusals: DeferredRefusals, batch: &mut Batch) {
        for (number, counter) in refusals.0 {
            self.count_refusal(number, counter, batch);
        }
    }

    /// Increments a refusal counter of a device, or that of the unknown devices if there is no such device.
    pub(super) fn count_refusal(&mut self, number: Option<u32>, counter: Counter, batch: &mut Batch) {
        if let Some(deferred) = &mut self.deferred_refusals {
            deferred.0.push((number, counter));
            return;
        }
        let mut commit = Commit::default();
        if let Some(device) = number.and_then(|number| self.devices.get_mut(number)) {
            device.count(counter, 1);
            device.commit_counters(&mut commit);
        } else {
            self.orphan_counters.counts.add(counter, 1);
            commit.set(keys::ORPHAN_COUNTERS, self.orphan_counters.counts.to_bytes());
        }
        // The space reserved on a full disk is only for draining the store. The next counter update stores
        // this count too.
        if !self.is_low_on_disk() {
            batch.commit(commit);
        }
    }
}

/// Counts a failure, unless its key has reached the limit or the table is full. Returns whether it did.
fn increment_if_below_limit<K: Ord>(counts: &mut BTreeMap<K, u32>, key: K, limit: u32) -> bool {
    if counts.len() >= ORIGINS_MAX && !counts.contains_key(&key) {
        return false;
    }
    let count = counts.entry(key).or_default();
    let is_within = *count < limit;
    *count += u32::from(is_within);
    is_within
}

/// Maps an IPv6 address to its /64 network, because one client typically controls all of it.
fn client_network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() & (u128::MAX << 64)).into()),
        address => address,
    }
}

fn client_address_suffix(caller: LoginClientInfo) -> String {
    caller.address.map_or_else(String::new, |address| format!(" (from {address})"))
}
