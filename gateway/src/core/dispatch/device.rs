//! Applies the commands of device connections.

use mqe::area::{DisconnectReason, PutCheck, PutDigest, Repeat};
use mqe::frame::Frame;
use mqe::{Incarnation, RequestId, Sequence};
use tokio::sync::{mpsc, oneshot};

use crate::core::DownloadCommand;
use crate::core::command::{DeviceLogin, DeviceOutput, DevicePut, RejectedMessage};
use crate::core::delivery::reports::PendingReportRecord;
use crate::core::event_loop::{Core, Turn, reply};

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
    PasswordChecked(Box<crate::core::devices::passwords::PasswordCheck>),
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
                self.devices.insert(conn, out);
            }
            DeviceCommand::Request { conn, request, frame } => {
                self.handle_device_request(conn, request, frame, turn);
            }
            DeviceCommand::Hello { conn, login } => self.handle_device_login(conn, *login, turn),
            DeviceCommand::PasswordChecked(check) => self.finish_password_check(*check, turn),
            DeviceCommand::PutsArrived { conn, puts, responder } => {
                let now = turn.mqe_now();
                let check = |(request, sequence, digest)| {
                    let out = &mut turn.area_effects;
                    let (check, repeat) = match digest {
                        Some(digest) => {
                            self.area.put_arrived_with_digest(conn, request, sequence, digest, out)
                        }
                        None => (self.area.put_arrived(conn, request, sequence, out), None),
                    };
                    if check == PutCheck::Waits {
                        self.area.put_waits(now, conn, request, sequence);
                    }
                    (check, repeat)
                };
                let checks = puts.into_iter().map(check).collect();
                reply(responder, (checks, self.put_incarnation(conn)));
            }
            DeviceCommand::Closed { conn, reason } => {
                self.devices.remove(&conn);
                self.area.closed_because(conn, reason);
            }
            DeviceCommand::Puts { conn, puts } => self.apply_device_puts(conn, puts, turn),
            DeviceCommand::Download(command) => self.handle_download_command(command, turn),
            DeviceCommand::Rejected { rejected } => self.dead_letter_rejected(*rejected, turn),
            DeviceCommand::PendingReport { pending } => self.send_pending_report(*pending, turn),
        }
    }
}
