//! The actions that the area asks its caller to perform.

use mq_wire::Reason;
use store::{Id, Location, Position};

use crate::frame::{ErrorCode, Frame, MessageHead};
use crate::{ConnId, DeviceName, RequestId, Uid};

/// An action that the caller must perform. The effects for one connection must be performed in order.
#[derive(Debug, Clone, PartialEq)]
pub enum AreaEffect {
    /// Send a frame on a connection.
    Frame {
        /// The connection to send on.
        conn: ConnId,
        /// The journal position that must be durable before the frame is sent.
        needs: Option<Position>,
        /// The request that the frame responds to.
        request: RequestId,
        /// The frame to send.
        frame: Frame,
    },
    /// Send a MESSAGE frame, whose envelope and payload are read outside the core. Later frames wait until it
    /// is sent.
    Message {
        /// The connection to send on.
        conn: ConnId,
        /// The journal position that must be durable before the frame is sent.
        needs: Position,
        /// The GET that the frame responds to, or 0 for a resend.
        request: RequestId,
        /// The frame's fields that precede the envelope.
        head: MessageHead,
        /// The id of the record that holds the envelope and payload.
        id: Id,
        /// The location of the record in the journal.
        place: Location,
        /// The combined size of the envelope and payload.
        bytes: u32,
    },
    /// Close the connection after sending the preceding frames.
    Close {
        /// The connection to close.
        conn: ConnId,
        /// The reason, for the log.
        why: ErrorCode,
    },
    /// A completed message still needs a report, a dead letter or another follow-up action. Read the message,
    /// perform the action, and call [`Area::report_sent`](crate::area::Area::report_sent) in the same unit. Call
    /// [`Area::report_failed`](crate::area::Area::report_failed) if
    /// the action cannot be performed yet.
    Owes {
        /// The id of the message.
        id: Id,
        /// The location of the message in the journal.
        place: Location,
        /// The device that the message was for.
        device: DeviceName,
        /// The action to perform.
        owed: PendingReport,
    },
    /// A device has permanently rejected a message. Read it, put it to the dead-letter queue with `reason`,
    /// and call [`Area::finish_reject`](crate::area::Area::finish_reject) in the unit of that put.
    ///
    /// A failure need not be reported. The effect is emitted again after [`crate::area::AreaSettings::resend_after`], and
    /// whenever the device repeats its rejection.
    DeadLetter {
        /// The device that rejected the message.
        device: DeviceName,
        /// The uid of the message.
        uid: Uid,
        /// The location of the message in the journal.
        place: Location,
        /// The reason code for the dead-letter header.
        reason: Reason,
    },
}

/// The follow-up action that is pending for a completed message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PendingReport {
    /// The message was delivered. Send a COD report if it requests one.
    Delivered,
    /// The message expired. Send an expiry report if it requests one.
    Expired,
    /// Put the message to the dead-letter queue with this reason code.
    DeadLetter(Reason),
    /// Put the message again to its original destination.
    Again,
    /// The message was displaced by a newer one. Send an exception report if it requests one.
    Displaced,
    /// The message is addressed to a class. Pass it to [`Area::fan_out`](crate::area::Area::fan_out), which also
    /// completes or renews the
    /// pending action.
    Copies,
}

/// The retry delay for a login that was refused temporarily.
const RETRY_LATER_MS: u32 = 10_000;

/// Returns up to a second of jitter, so that devices do not all retry at once.
pub(crate) fn jitter_ms(conn: ConnId) -> u32 {
    (conn.0 % 1_000) as u32
}

pub(crate) fn refuse(
    conn: ConnId,
    request: RequestId,
    code: ErrorCode,
    text: impl Into<String>,
    out: &mut Vec<AreaEffect>,
) {
    refuse_after_durable(None, conn, request, code, text, out);
}

/// Refuses a valid login temporarily, with a retry delay, and closes the connection.
pub(crate) fn refuse_temporarily(
    conn: ConnId,
    request: RequestId,
    text: impl Into<String>,
    out: &mut Vec<AreaEffect>,
) {
    let frame = Frame::error(ErrorCode::LATER, RETRY_LATER_MS + jitter_ms(conn), text);
    out.push(AreaEffect::Frame { conn, needs: None, request, frame });
    out.push(AreaEffect::Close { conn, why: ErrorCode::LATER });
}

/// Sends an error once `needs` is durable, and closes the connection.
pub(crate) fn refuse_after_durable(
    needs: Option<Position>,
    conn: ConnId,
    request: RequestId,
    code: ErrorCode,
    text: impl Into<String>,
    out: &mut Vec<AreaEffect>,
) {
    out.push(AreaEffect::Frame { conn, needs, request, frame: Frame::error(code, 0, text) });
    out.push(AreaEffect::Close { conn, why: code });
}
