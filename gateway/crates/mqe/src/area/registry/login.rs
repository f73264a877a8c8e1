//! Device authentication: tokens, certificates, enrolment with a key, and the limit on failed logins. It runs
//! before a session is created, so a refused HELLO fences no connection and learns nothing about any queue.
//!
//! A device enrols by sending `KEY:TOKEN`, with a token that it has generated and stored itself. No secret is
//! sent back, so a lost response cannot lock the device out. Repeating the same HELLO is then an ordinary
//! login.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::Registry;
use super::access::Credential;
use crate::DeviceName;
use crate::area::common::{DeviceNumber, TOKEN_BYTES_MIN, TokenDigest};
use crate::frame::Hello;

/// The length of the window in which failed logins and enrolments are counted.
const PERIOD: Duration = Duration::from_secs(60);
/// The maximum number of origins of failed logins tracked per period.
const ORIGINS_MAX: usize = 65_536;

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
type Origin = (Option<IpAddr>, Option<DeviceNumber>);

/// The login and enrolment counts for the current period.
#[derive(Debug)]
pub(crate) struct LoginPeriod {
    pub(super) expires_at: Instant,
    recorded_failures: BTreeMap<Origin, u32>,
    /// Failures by address only, because the response must not reveal which names have tokens.
    failures: BTreeMap<Option<IpAddr>, u32>,
    pub(super) enrolments: u32,
}

impl LoginPeriod {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            expires_at: now + PERIOD,
            recorded_failures: BTreeMap::new(),
            failures: BTreeMap::new(),
            enrolments: 0,
        }
    }

    pub(crate) fn advance(&mut self, now: Instant) {
        if now >= self.expires_at {
            *self = Self::new(now);
        }
    }
}

/// How a HELLO was authenticated.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Authentication {
    /// The credentials are valid, and no state changes.
    Valid,
    /// The device used its newest token, which invalidates the previous one.
    NewestToken,
    /// The device used the enrolment key, and this becomes its token.
    EnrolmentKey(TokenDigest),
}

/// The reason why a device's credentials are refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CredentialError {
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

/// The consequences of a failed login.
pub(crate) struct LoginFailure {
    /// Whether it is counted, and reported to the operator.
    pub(crate) is_recorded: bool,
    /// The time until the caller may try again, if it has failed too often.
    pub(crate) retry_after: Option<Duration>,
}

impl Registry {
    pub(crate) fn record_address(&mut self, number: DeviceNumber, address: IpAddr) {
        self.addresses.insert(number, address);
    }

    pub(crate) fn last_address(&self, number: DeviceNumber) -> Option<IpAddr> {
        self.addresses.get(&number).map(IpAddr::to_canonical)
    }

    /// Counts a failed login towards the limits of the current period.
    pub(crate) fn count_failure(
        &mut self,
        known: Option<DeviceNumber>,
        caller: LoginClientInfo,
        now: Instant,
    ) -> LoginFailure {
        let network = caller.address.map(client_network);
        let with_token = known.filter(|number| self.device(*number).state.credential != Credential::None);
        let limit = self.settings.logins.failures_per_minute_max;
        let period = &mut self.login_period;
        period.advance(now);
        let is_recorded =
            increment_if_below_limit(&mut period.recorded_failures, (network, with_token), limit);
        let is_within_limit = increment_if_below_limit(&mut period.failures, network, limit);
        LoginFailure {
            is_recorded,
            retry_after: (!is_within_limit).then(|| period.expires_at.duration_since(now)),
        }
    }

    /// Returns whether a caller's failed logins as this device have reached the limit, or cannot be counted.
    pub(crate) fn has_too_many_failures(
        &self,
        number: DeviceNumber,
        caller: LoginClientInfo,
        now: Instant,
    ) -> bool {
        let LoginPeriod { expires_at, recorded_failures, .. } = &self.login_period;
        let count = recorded_failures.get(&(caller.address.map(client_network), Some(number)));
        let limit = self.settings.logins.failures_per_minute_max;
        now < *expires_at && count.map_or(recorded_failures.len() >= ORIGINS_MAX, |count| *count >= limit)
    }

    pub(crate) fn authenticate(
        &self,
        hello: &Hello,
        caller: LoginClientInfo,
        now: Instant,
    ) -> Result<Authentication, CredentialError> {
        let known = self.device_number(&hello.device);
        let credential = known.map_or(Credential::None, |number| self.device(number).state.credential);
        let (key, token) = match hello.token.iter().position(|byte| *byte == b':') {
            Some(at) => (Some(&hello.token[..at]), &hello.token[at + 1..]),
            None => (None, &hello.token[..]),
        };
        let password = known.and_then(|number| self.usable_password(number, caller, now));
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
