//! Checks device passwords outside the core.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use mqe::area::{AreaEffect, TokenDigest};
use mqe::frame::{ErrorCode, Frame};
use mqe::{ConnId, DeviceName, RequestId};
use tokio::sync::Semaphore;

use super::logins::DeviceLogin;
use super::{Devices, busy_retry_ms};
use crate::core::placement::Placement;
use crate::core::storage::Storage;
use crate::core::turn::Turn;
use crate::core::unit::stores::Stores;
use crate::net;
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

impl Devices {
    /// Handles a login, after checking its password if it needs that.
    pub(in crate::core) fn handle_device_login(
        &mut self,
        conn: ConnId,
        login: DeviceLogin,
        placement: &Placement,
        storage: &Storage,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        stores.area.set_time(turn.mqe_now());
        let Some(hash) = stores.area.password_to_check(&login.hello, login.caller).map(str::to_owned) else {
            return self.complete_login(conn, login, placement, storage, stores, turn);
        };

        let mut check = Box::new(PasswordCheck { conn, login, hash, matches: None });
        let checks = &mut self.password_checks;
        let pending = checks.pending.entry(check.client()).or_default();
        *pending += 1;
        let is_over_limit = *pending > PENDING_PER_CLIENT_MAX;
        if is_over_limit || checks.shared.contains_key(&check.hash) {
            return self.finish_password_check(*check, placement, storage, stores, turn);
        }

        let threads = Arc::clone(&checks.threads);
        self.password_jobs.spawn("password check", |jobs| async move {
            if let Ok(_permit) = tokio::time::timeout(WAIT_MAX, threads.acquire()).await {
                let (hash, password) = (check.hash.parse::<DeviceHash>(), check.login.hello.token.clone());
                check.matches =
                    net::at_low_priority(move || hash.is_ok_and(|hash| hash.verify(&password))).await;
            }
            jobs.finish(check).await;
        });
    }

    pub(in crate::core) fn finish_password_check(
        &mut self,
        check: PasswordCheck,
        placement: &Placement,
        storage: &Storage,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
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
            stores.area.accept_password(&check.login.hello, &check.hash);
        }

        let PasswordCheck { conn, login, .. } = check;
        if matches.is_none() {
            self.refuse_as_busy(conn, login.request, login.hello.device, turn);
        } else if self.connections.contains_key(&conn) {
            self.complete_login(conn, login, placement, storage, stores, turn);
        }
    }

    fn refuse_as_busy(&mut self, conn: ConnId, request: RequestId, device: DeviceName, turn: &mut Turn) {
        const TEXT: &str = "too many passwords are being checked";
        self.refusals.record_login(device, TEXT);
        let frame = Frame::error(ErrorCode::LATER, busy_retry_ms(conn), TEXT);
        turn.area_effects.push(AreaEffect::Frame { conn, needs: None, request, frame });
        turn.area_effects.push(AreaEffect::Close { conn, why: ErrorCode::LATER });
    }
}
