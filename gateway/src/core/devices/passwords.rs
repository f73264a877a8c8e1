//! Imports device passwords, and checks them outside the core.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use mqe::area::{AreaEffect, Credential, LoginClientInfo, OnboardError, TokenDigest};
use mqe::frame::{ErrorCode, Frame};
use mqe::{ConnId, DeviceId, DeviceName, RequestId};
use tokio::sync::Semaphore;

use super::registry::parse_id;
use crate::core::command::{Command, DeviceLogin};
use crate::core::event_loop::{Core, Turn};
use crate::core::{DeviceCommand, Lane, OperationError, OperationResult};
use crate::net;
use crate::schema::DevicePassword;
use crate::users::DeviceHash;

/// The maximum number of hashes that are computed at a time. Each can use 64 MiB.
const THREADS_MAX: usize = 4;
/// The maximum number of logins as one device from one address that wait for a check.
const PENDING_PER_CLIENT_MAX: u8 = 4;
/// The maximum time that a login waits for a thread. Common firmware gives up after four seconds.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// The maximum number of accepted passwords that are remembered for other devices with the same hash.
const SHARED_MAX: usize = 1024;

/// The state of the password checks. `device_connections_max` bounds the number that wait.
#[derive(Debug)]
pub(in crate::core) struct PasswordChecks {
    threads: Arc<Semaphore>,
    pending: HashMap<(DeviceName, Option<IpAddr>), u8>,
    /// A digest of the accepted password for recent hashes, so that a fleet with one login costs few checks.
    shared: HashMap<String, TokenDigest>,
}

impl Default for PasswordChecks {
    fn default() -> Self {
        let threads = std::thread::available_parallelism().map_or(1, |cores| cores.get() / 2);
        let threads = Arc::new(Semaphore::new(threads.clamp(1, THREADS_MAX)));
        Self { threads, pending: HashMap::new(), shared: HashMap::new() }
    }
}

/// A login whose password is being checked.
#[derive(Debug)]
pub(crate) struct PasswordCheck {
    conn: ConnId,
    login: DeviceLogin,
    hash: String,
    /// The result, or `None` if no thread became free in time.
    matches: Option<bool>,
}

impl PasswordCheck {
    fn client(&self) -> (DeviceName, Option<IpAddr>) {
        (self.login.hello.device, self.login.caller.address)
    }

    fn digest(&self) -> TokenDigest {
        TokenDigest::of(&[self.hash.as_bytes(), &self.login.hello.token].concat())
    }
}

impl Core {
    /// Handles a login, after checking its password if it needs that.
    pub(in crate::core) fn handle_device_login(&mut self, conn: ConnId, login: DeviceLogin, turn: &mut Turn) {
        self.area.set_time(turn.mqe_now());
        let Some(hash) = self.area.password_to_check(&login.hello, login.caller).map(str::to_owned) else {
            return self.complete_login(conn, login, turn);
        };
        let mut check = Box::new(PasswordCheck { conn, login, hash, matches: None });
        let checks = &mut self.password_checks;
        let pending = checks.pending.entry(check.client()).or_default();
        *pending += 1;
        let is_over_limit = *pending > PENDING_PER_CLIENT_MAX;
        if is_over_limit || checks.shared.contains_key(&check.hash) {
            return self.finish_password_check(*check, turn);
        }
        let (threads, sender) = (Arc::clone(&checks.threads), self.sender());
        self.context.tasks.spawn_job("password check", async move {
            if let Ok(_permit) = tokio::time::timeout(WAIT_MAX, threads.acquire()).await {
                let (hash, password) = (check.hash.parse::<DeviceHash>(), check.login.hello.token.clone());
                check.matches =
                    net::at_low_priority(move || hash.is_ok_and(|hash| hash.verify(&password))).await;
            }
            // If the core has stopped, the connection is closed anyway.
            let _ = sender.send(Lane::Control, Command::Device(DeviceCommand::PasswordChecked(check))).await;
        });
    }

    pub(in crate::core) fn finish_password_check(&mut self, check: PasswordCheck, turn: &mut Turn) {
        let PasswordChecks { pending, shared, .. } = &mut self.password_checks;
        if let Some(count @ 2..) = pending.remove(&check.client()) {
            pending.insert(check.client(), count - 1);
        }
        let matches = check.matches.or_else(|| Some(*shared.get(&check.hash)? == check.digest()));
        if matches == Some(true) {
            if shared.len() >= SHARED_MAX {
                shared.clear();
            }
            shared.insert(check.hash.clone(), check.digest());
            self.area.accept_password(&check.login.hello, &check.hash);
        }
        let PasswordCheck { conn, login, .. } = check;
        if matches.is_none() {
            self.refuse_as_busy(conn, login.request, login.hello.device, turn);
        } else if self.devices.contains_key(&conn) {
            self.complete_login(conn, login, turn);
        }
    }

    pub(crate) fn is_out_of_guesses(&self, device: &DeviceName, caller: LoginClientInfo) -> bool {
        self.area.is_out_of_guesses(device, caller)
    }

    fn refuse_as_busy(&mut self, conn: ConnId, request: RequestId, device: DeviceName, turn: &mut Turn) {
        const TEXT: &str = "too many passwords are being checked";
        self.inspector.refusals.record_login(device, TEXT);
        let frame = Frame::error(ErrorCode::LATER, super::busy_retry_ms(conn), TEXT);
        turn.area_effects.push(AreaEffect::Frame { conn, needs: None, request, frame });
        turn.area_effects.push(AreaEffect::Close { conn, why: ErrorCode::LATER });
    }

    /// Sets the passwords of all of the devices or none, and adds those that are unknown.
    pub(crate) fn import_passwords(
        &mut self,
        devices: &[DevicePassword],
        turn: &mut Turn,
    ) -> OperationResult {
        let mut lines = Vec::new();
        for (id, DevicePassword { password_hash, .. }) in self.check_import(devices)?.into_iter().zip(devices)
        {
            if self.area.device(&id.name()).is_none() {
                self.area.add_device(id.name(), &mut turn.batch)?;
            }
            lines.push(format!("device {id} has its password{}", self.bind_device_id(id, turn)?));
            self.area.set_password(&id.name(), password_hash, &mut turn.batch, &mut turn.area_effects)?;
        }
        Ok(lines)
    }

    pub(crate) fn predict_import(&self, devices: &[DevicePassword]) -> OperationResult {
        Ok(self
            .check_import(devices)?
            .iter()
            .map(|id| format!("device {id} would get its password"))
            .collect())
    }

    /// Refuses to replace a token or a revocation, so that an old file cannot reinstate a retired password.
    fn check_import(&self, devices: &[DevicePassword]) -> Result<Vec<DeviceId>, OperationError> {
        if !self.is_store_upgraded() {
            return Err(OperationError::PasswordsNeedUpgrade);
        }
        let mut seen = BTreeSet::new();
        let check = |DevicePassword { device: text, password_hash }: &DevicePassword| {
            let device = self.resolve_device(text)?;
            self.check_device_name(&device)?;
            password_hash
                .parse::<DeviceHash>()
                .map_err(|error| OperationError::InvalidHash(device, error))?;
            match self.area.access_state(&device).map(|(_, state)| state.credential) {
                _ if !seen.insert(device) => Err(OperationError::ListedTwice(text.clone())),
                Ok(Credential::Token(_) | Credential::Revoked) if !self.area.has_password(&device) => {
                    Err(OperationError::NotAPassword(device))
                }
                Ok(_) | Err(OnboardError::Unknown { .. }) => parse_id(text),
                Err(error) => Err(error.into()),
            }
        };
        devices.iter().map(check).collect()
    }
}
