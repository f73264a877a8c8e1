//! Serves the device connections: logins, requests, puts and rejections.

pub(super) mod blocked;
pub(super) mod downloads;
pub(super) mod hosted;
pub(super) mod logins;
pub(super) mod moving;
pub(super) mod output;
pub(super) mod passwords;
pub(super) mod puts;
pub(super) mod recent_logins;
pub(super) mod refusals;
pub(super) mod rejections;

use std::collections::HashMap;
use std::sync::Arc;

use mqe::frame::Frame;
use mqe::{ConnId, RequestId};
use tokio::sync::mpsc;

use self::blocked::BlockedPuts;
use self::moving::PeerLinks;
use self::output::DeviceOutput;
use self::passwords::{PasswordCheck, PasswordChecks};
use self::recent_logins::RecentLogins;
use self::refusals::RefusalLog;
use self::rejections::RejectedMessage;
use crate::core::jobs::Jobs;
use crate::core::turn::Turn;
use crate::core::unit::stores::Stores;

/// The device connections, and what the core remembers of their logins and puts.
#[derive(Debug)]
pub(crate) struct Devices {
    connections: HashMap<ConnId, mpsc::UnboundedSender<Box<DeviceOutput>>>,
    password_checks: PasswordChecks,
    password_jobs: Arc<Jobs<Box<PasswordCheck>>>,
    rejections: Arc<Jobs<RejectedMessage>>,
    recent_logins: RecentLogins,
    links: PeerLinks,
    pub(super) blocked_puts: BlockedPuts,
    pub(super) refusals: RefusalLog,
}

impl Devices {
    pub(super) fn new(
        blocked_puts: BlockedPuts,
        password_jobs: Arc<Jobs<Box<PasswordCheck>>>,
        rejections: Arc<Jobs<RejectedMessage>>,
    ) -> Self {
        Self {
            connections: HashMap::new(),
            password_checks: PasswordChecks::default(),
            password_jobs,
            rejections,
            recent_logins: RecentLogins::default(),
            links: PeerLinks::default(),
            blocked_puts,
            refusals: RefusalLog::default(),
        }
    }

    pub(super) fn opened(&mut self, conn: ConnId, out: mpsc::UnboundedSender<Box<DeviceOutput>>) {
        self.connections.insert(conn, out);
    }

    pub(super) fn closed(&mut self, conn: ConnId) {
        self.connections.remove(&conn);
    }

    pub(super) fn connections(&self) -> impl Iterator<Item = ConnId> {
        self.connections.keys().copied()
    }
}

/// Handles any device request other than a login or a put.
pub(super) fn handle_device_request(
    conn: ConnId,
    request: RequestId,
    frame: Frame,
    stores: &mut Stores,
    turn: &mut Turn,
) {
    let now = turn.mqe_now();
    let batch = &mut turn.batch;
    let out = &mut turn.area_effects;
    match frame {
        Frame::Resume { stored, refused } => {
            stores.area.set_time(now);
            stores.area.resume(conn, request, &stored, &refused, batch, out);
        }
        Frame::Get { messages, bytes, wait_ms } => {
            stores.area.get(now, conn, request, messages, bytes, wait_ms, batch, out);
        }
        Frame::Confirm(uids) => stores.area.confirm(now, conn, request, &uids, batch, out),
        Frame::Reject { uid, reason } => stores.area.reject(conn, request, uid, reason, batch, out),
        Frame::Release(uid) => stores.area.release(now, conn, request, uid, batch, out),
        Frame::Defer { uid, delay_ms } => {
            stores.area.defer(now, conn, request, (uid, delay_ms), batch, out);
        }
        // The connection's state machine handles PING, passes puts to the exits, and refuses frames that
        // only a gateway may send.
        _ => {}
    }
}

/// Returns the retry delay after BUSY. It varies from one to two seconds, so that devices do not all retry at
/// once.
fn busy_retry_ms(conn: ConnId) -> u32 {
    1_000 + (conn.0 % 1_000) as u32
}
