//! The credentials and access state of devices, and their logins.

use std::net::IpAddr;

use store::{Batch, Commit};

use crate::area::Area;
use crate::area::common::{
    AreaEffect, DeviceNumber, NoticeKind, OnboardError, TokenDigest, jitter_ms, refuse_temporarily,
};
use crate::area::messages::{Counter, DeferredRefusals, Transaction};
use crate::area::registry::{
    Access, AccessState, Authentication, Credential, EnrolError, LoginClientInfo, Password,
};
use crate::frame::{ErrorCode, Frame, Hello};
use crate::wire::Cursor;
use crate::{ConnId, DecodeError, DeviceId, DeviceName, Now, RequestId};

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
        if self.refuse_if_elsewhere((conn, request), hello, out) {
            return false;
        }
        let known = self.registry.device_number(&hello.device);
        let state = known.map(|number| self.registry.device(number).state).unwrap_or_default();
        let needs = Some(self.messages.last_change());
        let mut refuse = |why, retry_after_ms, text: &str| {
            out.push(AreaEffect::Frame {
                conn,
                needs,
                request,
                frame: Frame::error(why, retry_after_ms, text),
            });
            out.push(AreaEffect::Close { conn, why });
            false
        };
        let from = || caller.address.map_or_else(String::new, |address| format!(" (from {address})"));
        let authentication = match self.registry.authenticate(hello, caller, now.instant) {
            Ok(authentication) => authentication,
            Err(reason) => {
                let failure = self.registry.count_failure(known, caller, now.instant);
                if failure.is_recorded {
                    self.count_refusal(known, Counter::LoginRefused, batch);
                    self.notices.push(hello.device, NoticeKind::LoginRefused, format!("{reason}{}", from()));
                }
                return match failure.retry_after {
                    Some(left) => refuse(
                        ErrorCode::LATER,
                        left.as_millis() as u32 + jitter_ms(conn),
                        "too many failed logins",
                    ),
                    // Only the operator sees the actual reason, because it would reveal which names exist.
                    None => refuse(ErrorCode::NOT_AUTHENTICATED, 0, "the credentials are not valid"),
                };
            }
        };
        if !state.access.may_connect() {
            return refuse(ErrorCode::DISABLED, 0, "an operator has disabled the device");
        }
        // A certificate admits a new device as the enrolment key does.
        let is_certified = || {
            caller.certified.is_some()
                && self.registry.may_register(&hello.device)
                && self.registry.has_enrolment_slot(&hello.device)
        };
        let number = match known {
            Some(number) => number,
            None if !matches!(authentication, Authentication::EnrolmentKey(_)) && !is_certified() => {
                return true;
            }
            None => {
                let proposed =
                    self.registry.propose_enrolment(hello.device, now.instant, self.messages.disk_space());
                let Ok(device) = proposed.inspect_err(|error| self.count_enrolment_error(*error, batch))
                else {
                    refuse_temporarily(
                        conn,
                        request,
                        "the gateway is not accepting new devices at the moment",
                        out,
                    );
                    return false;
                };
                let number = device.number;
                self.registry.count_enrolment(now.instant);
                self.create(device, batch);
                number
            }
        };
        match authentication {
            Authentication::NewestToken if self.registry.previous_token(number).is_some() => {
                self.store_access_state(number, state, None, batch);
            }
            Authentication::EnrolmentKey(token) => {
                self.store_access_state(
                    number,
                    AccessState { credential: Credential::Token(token), ..state },
                    None,
                    batch,
                );
                let text = format!("it has set its token with the enrolment key{}", from());
                self.notices.push(hello.device, NoticeKind::Enrolled, text);
            }
            _ => {}
        }
        true
    }

    /// Returns whether [`Area::login`] would accept these credentials. Nothing is counted or changed.
    #[doc(hidden)]
    pub fn accepts_credentials(&self, hello: &Hello, caller: LoginClientInfo) -> bool {
        self.registry.authenticate(hello, caller, self.messages.now().instant).is_ok()
    }

    /// Returns whether every device needs a token, a certificate or the enrolment key.
    #[doc(hidden)]
    pub fn requires_token(&self) -> bool {
        self.settings.logins.require_token
    }

    /// Records the address from which a device has logged in.
    #[doc(hidden)]
    pub fn record_address(&mut self, device: &DeviceName, caller: LoginClientInfo) {
        if let (Some(number), Some(address)) = (self.registry.device_number(device), caller.address) {
            self.registry.record_address(number, address);
        }
    }

    /// Returns the address of a device's last login since the gateway started.
    #[doc(hidden)]
    pub fn last_address(&self, device: &DeviceName) -> Option<IpAddr> {
        self.registry.last_address(self.registry.device_number(device)?)
    }

    /// Returns the id that a device is bound to, or `None` if the first one to log in gets it.
    pub fn id_of(&self, device: &DeviceName) -> Option<DeviceId> {
        self.registry.bound_id(self.registry.find(device)?)
    }

    /// Binds a device to an id, unless it is bound already. Returns whether it now has this id.
    pub fn bind_id(&mut self, id: DeviceId, batch: &mut Batch) -> Result<bool, OnboardError> {
        let number = self.known_device(&id.name())?.number;
        let mut tx = Transaction::default();
        let is_bound = self.registry.bind_id(number, id, &mut tx);
        self.messages.commit(tx, batch);
        Ok(is_bound)
    }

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
        let (number, state) = self.served_state(device)?;
        let credential = Credential::Token(token);
        let former = self.registry.previous_token(number);
        let kept = match state.credential {
            Credential::Token(old) if overlap => former.or(Some(old)).filter(|old| *old != token),
            _ => None,
        };
        self.store_access_state(number, AccessState { credential, ..state }, kept, batch);
        if kept.is_none() && (state.credential != credential || former.is_some()) {
            self.exchange().disconnect(
                number,
                ErrorCode::NOT_AUTHENTICATED,
                "the device has a new token",
                out,
            );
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
        let (number, state) = self.served_state(device)?;
        self.store_access_state(
            number,
            AccessState { credential: Credential::Revoked, ..state },
            None,
            batch,
        );
        self.exchange().disconnect(number, ErrorCode::NOT_AUTHENTICATED, "the credentials were revoked", out);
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
        let (number, state) = self.served_state(device)?;
        self.store_access_state(
            number,
            AccessState { access, ..state },
            self.registry.previous_token(number),
            batch,
        );
        if !access.may_connect() {
            self.exchange().disconnect(
                number,
                ErrorCode::DISABLED,
                "an operator has disabled the device",
                out,
            );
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
        let (number, state) = self.served_state(device)?;
        self.store_access_state(
            number,
            AccessState { paused, ..state },
            self.registry.previous_token(number),
            batch,
        );
        self.exchange().offer(number, now, batch, out);
        Ok(())
    }

    /// Returns the number and access state of a device that this gateway serves.
    pub fn access_state(&self, device: &DeviceName) -> Result<(u32, AccessState), OnboardError> {
        self.served_state(device).map(|(number, state)| (number.0, state))
    }

    /// Encodes a device's access state, previous token and password for a move.
    pub fn export_access_state(&self, number: u32) -> Vec<u8> {
        self.registry.export_access_state(DeviceNumber(number))
    }

    /// Imports the output of [`Area::export_access_state`] as part of `commit`.
    pub fn import_access_state(
        &mut self,
        number: u32,
        bytes: &[u8],
        commit: &mut Commit,
    ) -> Result<(), DecodeError> {
        match self.registry.get(DeviceNumber(number)).filter(|found| found.is_device()) {
            Some(device) => self.registry.import_access_state(device.number, bytes, commit),
            None => AccessState::read(&mut Cursor::new(bytes)).map(drop),
        }
    }

    /// Makes a password the device's only credential, and closes the connections that used another.
    #[doc(hidden)]
    pub fn set_password(
        &mut self,
        device: &DeviceName,
        hash: &str,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Result<(), OnboardError> {
        let (number, state) = self.served_state(device)?;
        let password = Password::new(hash.as_bytes());
        let credential = Credential::Token(password.digest);
        if state.credential != credential {
            let mut tx = Transaction::default();
            self.registry.store_password(number, password, &mut tx);
            self.registry.set_access_state(number, AccessState { credential, ..state }, None, &mut tx);
            self.messages.commit(tx, batch);
            self.exchange().disconnect(
                number,
                ErrorCode::NOT_AUTHENTICATED,
                "the device has a new password",
                out,
            );
        }
        Ok(())
    }

    /// Returns whether the device's newest credential is a password.
    #[doc(hidden)]
    pub fn has_password(&self, device: &DeviceName) -> bool {
        self.served_state(device).is_ok_and(|(number, state)| {
            self.registry
                .password(number)
                .is_some_and(|known| state.credential == Credential::Token(known.digest))
        })
    }

    /// Returns the hash that the token of a HELLO must be checked against before [`Area::login`], if any.
    #[doc(hidden)]
    pub fn password_to_check(&self, hello: &Hello, caller: LoginClientInfo) -> Option<&str> {
        let number = self.registry.device_number(&hello.device)?;
        let password = self.registry.usable_password(number, caller, self.messages.now().instant)?;
        let is_undecided =
            password.accepted.is_none() && caller.certified.is_none() && !hello.token.is_empty();
        (is_undecided && !self.accepts_credentials(hello, caller)).then_some(&password.hash)
    }

    /// Records that the token of a HELLO matches `hash`. This has no effect if the password has changed since.
    #[doc(hidden)]
    pub fn accept_password(&mut self, hello: &Hello, hash: &str) {
        if let Some(number) = self.registry.device_number(&hello.device) {
            self.registry.accept_password(number, &hello.token, hash);
        }
    }

    /// Returns whether the device has a password that is not accepted from this caller at the moment.
    #[doc(hidden)]
    pub fn is_out_of_guesses(&self, device: &DeviceName, caller: LoginClientInfo) -> bool {
        let now = self.messages.now().instant;
        let number = self.registry.device_number(device);
        number.is_some_and(|number| {
            self.registry.password(number).is_some()
                && self.registry.has_too_many_failures(number, caller, now)
        })
    }

    /// Stops counting refusals until [`Area::take_refusals`], for a caller whose unit of work may be backed
    /// out and repeated.
    pub fn defer_refusals(&mut self) {
        self.messages.defer_refusals(true);
    }

    /// Returns the refusals since [`Area::defer_refusals`], and resumes counting them immediately.
    pub fn take_refusals(&mut self) -> DeferredRefusals {
        self.messages.defer_refusals(false)
    }

    /// Counts refusals that were deferred.
    pub fn count_refusals(&mut self, refusals: DeferredRefusals, batch: &mut Batch) {
        for (number, counter) in refusals.0 {
            self.count_refusal(number.filter(|number| self.registry.get(*number).is_some()), counter, batch);
        }
    }

    pub(super) fn count_enrolment_error(&mut self, error: EnrolError, batch: &mut Batch) {
        if error == EnrolError::RateLimited {
            self.count_refusal(None, Counter::EnrolmentDelayed, batch);
        }
    }

    pub(super) fn store_access_state(
        &mut self,
        number: DeviceNumber,
        state: AccessState,
        former: Option<TokenDigest>,
        batch: &mut Batch,
    ) {
        let mut tx = Transaction::for_device(number);
        self.registry.set_access_state(number, state, former, &mut tx);
        self.messages.commit(tx, batch);
    }

    /// Counts a refusal. No response waits for this write.
    fn count_refusal(&mut self, number: Option<DeviceNumber>, counter: Counter, batch: &mut Batch) {
        let mut commit = Commit::default();
        self.messages.count_refusal(number, counter, &mut commit);
        batch.commit(commit);
    }

    fn served_state(&self, device: &DeviceName) -> Result<(DeviceNumber, AccessState), OnboardError> {
        self.served(device).map(|device| (device.number, device.access_state()))
    }
}
