//! Applies the commands of device connections.

use mqe::area::{DisconnectReason, PutCheck, PutDigest, Repeat};
use mqe::frame::Frame;
use mqe::{Incarnation, RequestId, Sequence};
use tokio::sync::{mpsc, oneshot};

use crate::core::devices::downloads::{DownloadCommand, handle_download_command};
use crate::core::devices::handle_device_request;
use crate::core::devices::logins::DeviceLogin;
use crate::core::devices::output::DeviceOutput;
use crate::core::devices::passwords::PasswordCheck;
use crate::core::devices::rejections::{RejectedMessage, dead_letter_rejected};
use crate::core::event_loop::Core;
use crate::core::messages::DevicePut;
use crate::core::reports::PendingReportRecord;
use crate::core::turn::{Turn, reply};

/// The result for each put, and the incarnation under which they are numbered.
type CheckedPuts = (Vec<(PutCheck, Option<Repeat>)>, Incarnation);

#[derive(Debug)]
pub(crate) enum DeviceCommand {
    /// Registers a device connection, whose output is sent to `out`. The items are boxed because an mpsc
    /// channel allocates space for dozens of them, even while its connection is idle.
    Opened { conn: mqe::ConnId, out: mpsc::UnboundedSender<Box<DeviceOutput>> },
    /// A login, in any protocol.
    Hello { conn: mqe::ConnId, login: Box<DeviceLogin> },
    /// A login whose password has been checked.
    PasswordChecked(Box<PasswordCheck>),
    /// Any device request other than a put.
    Request { conn: mqe::ConnId, request: RequestId, frame: Frame },
    /// Checks incoming puts against the put history. Each new put must then run through the exits.
    PutsArrived {
        conn: mqe::ConnId,
        /// A put has no digest if its payload was too long to be received.
        puts: Vec<(RequestId, Sequence, Option<PutDigest>)>,
        responder: oneshot::Sender<CheckedPuts>,
    },
    /// New puts from a device that have run through the exits.
    Puts { conn: mqe::ConnId, puts: Vec<DevicePut> },
    /// A step of a download.
    Download(DownloadCommand),
    /// The device's socket has closed.
    Closed { conn: mqe::ConnId, reason: DisconnectReason },
    /// Carries the record of a message that a device rejected permanently.
    Rejected { rejected: Box<RejectedMessage> },
    /// Carries the record of a message that has a pending report.
    PendingReport { pending: Box<PendingReportRecord> },
}

impl Core {
    pub(super) fn handle_device_command(&mut self, command: DeviceCommand, turn: &mut Turn) {
        match command {
            DeviceCommand::Opened { conn, out } => {
                self.devices.opened(conn, out);
            }
            DeviceCommand::Request { conn, request, frame: Frame::Hello(hello) } => {
                let id = hello.device.into();
                let login =
                    DeviceLogin { request, id, hello, caller: Default::default(), join: None, order: None };
                self.devices.handle_device_login(
                    conn,
                    login,
                    &self.placement,
                    &self.storage,
                    &mut self.stores,
                    turn,
                );
            }
            DeviceCommand::Request { conn, request, frame } => {
                handle_device_request(conn, request, frame, &mut self.stores, turn);
            }
            DeviceCommand::Hello { conn, login } => self.devices.handle_device_login(
                conn,
                *login,
                &self.placement,
                &self.storage,
                &mut self.stores,
                turn,
            ),
            DeviceCommand::PasswordChecked(check) => self.devices.finish_password_check(
                *check,
                &self.placement,
                &self.storage,
                &mut self.stores,
                turn,
            ),
            DeviceCommand::PutsArrived { conn, puts, responder } => {
                let now = turn.mqe_now();
                let check = |(request, sequence, digest)| {
                    let out = &mut turn.area_effects;
                    let (check, repeat) = match digest {
                        Some(digest) => {
                            self.stores.area.put_arrived_with_digest(conn, request, sequence, digest, out)
                        }
                        None => (self.stores.area.put_arrived(conn, request, sequence, out), None),
                    };
                    if check == PutCheck::Waits {
                        self.stores.area.put_waits(now, conn, request, sequence);
                    }
                    (check, repeat)
                };
                let checks = puts.into_iter().map(check).collect();
                reply(responder, (checks, self.put_incarnation(conn)));
            }
            DeviceCommand::Closed { conn, reason } => {
                self.devices.closed(conn);
                self.stores.area.closed_because(conn, reason);
            }
            DeviceCommand::Puts { conn, puts } => {
                self.devices.apply_device_puts(conn, puts, &mut self.placement, &mut self.stores, turn);
            }
            DeviceCommand::Download(command) => {
                handle_download_command(command, &self.storage, &mut self.stores, turn);
            }
            DeviceCommand::Rejected { rejected } => {
                dead_letter_rejected(*rejected, &mut self.placement, &mut self.stores, turn);
            }
            DeviceCommand::PendingReport { pending } => self.reports.send_pending_report(
                *pending,
                &mut self.copies,
                &mut self.placement,
                &mut self.storage,
                &mut self.stores,
                turn,
            ),
        }
    }
}
