//! Handles the commands of downloads, whose bytes the connections' tasks read and send.

use mqe::area::{DownloadRefusal, DownloadStep};
use mqe::frame::MessageHead;
use mqe::{ConnId, DeviceName, Uid};
use store::{BodyRef, Position};
use tokio::sync::oneshot;

use crate::core::storage::Storage;
use crate::core::turn::{Turn, reply};
use crate::core::unit::stores::Stores;

/// A reply channel for an outcome, and the position that must be durable before the device learns of it.
type Responder<T> = oneshot::Sender<(Result<T, DownloadRefusal>, Position)>;

#[derive(Debug)]
pub(crate) enum DownloadCommand {
    /// Sets the length above which a native connection downloads a message.
    Enable { conn: ConnId, bytes: u32 },
    /// Looks up a message and the packet id of its delivery. The response is `None` if it is being relocated, and must be requested again.
    Find { conn: ConnId, uid: Uid, responder: Responder<Option<(DownloadSource, u16)>> },
    /// Asks whether the device cannot have a message up to this offset.
    IsBeyondSent { conn: ConnId, uid: Uid, offset: u32, responder: oneshot::Sender<bool> },
    /// Counts bytes that were sent, and then asks for permission for a step, if there is one.
    Report { report: DownloadReport, step: Option<(DownloadStep, Responder<()>)> },
}

/// The bytes of a download that have been sent since its last report.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DownloadReport {
    pub(crate) conn: ConnId,
    pub(crate) device: DeviceName,
    pub(crate) uid: Uid,
    /// Their number, and the offset after the last of them.
    pub(crate) sent: Option<(u64, u32)>,
}

/// A stored message that a device may download.
#[derive(Debug)]
pub(crate) struct DownloadSource {
    pub(crate) head: MessageHead,
    pub(crate) body: BodyRef,
    /// The combined size of the envelope and payload.
    pub(crate) bytes: u32,
}

pub(in crate::core) fn handle_download_command(
    command: DownloadCommand,
    storage: &Storage,
    stores: &mut Stores,
    turn: &mut Turn,
) {
    let now = turn.mqe_now();
    match command {
        DownloadCommand::Enable { conn, bytes } => stores.area.set_download_bytes(conn, bytes),
        DownloadCommand::Find { conn, uid, responder } => {
            let found = stores.area.find_download(now, conn, uid).map(|found| {
                // A relocated message is readable only after its batch is submitted.
                let body = (!turn.has_relocations).then(|| storage.store.body(found.id, found.location))?;
                Some((DownloadSource { head: found.head, body, bytes: found.bytes }, found.packet))
            });
            reply(responder, (found, storage.position(turn)));
        }
        DownloadCommand::IsBeyondSent { conn, uid, offset, responder } => {
            reply(responder, stores.area.is_beyond_sent(conn, uid, offset));
        }
        DownloadCommand::Report { report: DownloadReport { conn, device, uid, sent }, step } => {
            if let Some((bytes, end)) = sent {
                stores.area.count_downloaded(now, (&device, uid), bytes, end);
            }
            if let Some((step, responder)) = step {
                let outcome = stores.area.step_download(now, (conn, uid), step, &mut turn.batch);
                reply(responder, (outcome, storage.position(turn)));
            }
        }
    }
}
