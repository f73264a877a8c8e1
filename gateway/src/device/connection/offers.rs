//! Sends the frames of a native connection's downloads.

use mq_wire::Reason;
use mqe::frame::download::{DownloadFrame, GoneCause};
use mqe::frame::{ErrorCode, Frame};
use mqe::gateway_end::Fetch;
use mqe::{RequestId, Uid};

use super::fetches::Fetches;
use super::{CloseReason, Connection};
use crate::clock;
use crate::core::{Command, DeviceCommand, DownloadSource, Lane, RefusedAction, SessionCommand};
use crate::device::core_connection::Refusal;
use crate::device::download::{Chunk, DownloadError, Opened};
use crate::device::text::PayloadForm;

/// The length above which a message is offered, whatever the device asks for.
pub(super) const DOWNLOAD_BYTES_MAX: u32 = 4 << 20;

/// Waits for the next chunk of any download. Cancel safe.
pub(super) async fn next_chunk(fetches: &mut Option<Box<Fetches>>) -> (Fetch, Result<Chunk, DownloadError>) {
    match fetches {
        Some(fetches) => fetches.next_chunk().await,
        None => std::future::pending().await,
    }
}

impl Connection<'_> {
    /// Sends an OFFER, and returns whether it did.
    pub(super) async fn offer(
        &mut self,
        request: RequestId,
        source: DownloadSource,
    ) -> Result<bool, CloseReason> {
        let Some(device) = self.device else { return Ok(false) };
        let head = source.head;
        if self.transport.state_machine.download_bytes().is_none() {
            let detail = format!(
                "message {} does not fit into a frame, and is a dead letter; the device cannot download",
                head.uid
            );
            let refused = SessionCommand::Refused { device, action: RefusedAction::Delivery, detail };
            self.core_conn.send_session_command(refused).await?;
            self.undeliverable.push(head.uid);
            let frame = Frame::Reject { uid: head.uid, reason: Reason::MSG_TOO_BIG_FOR_Q };
            let reject = DeviceCommand::Request { conn: self.core_conn.conn, request: RequestId(0), frame };
            self.core_conn.core.send(Lane::Completion, Command::Device(reject)).await?;
            return Ok(false);
        }
        self.flush().await?;
        let link = self.core_conn.download_link(device);
        let announce = async {
            let mut opened = link.open(source, PayloadForm::Stored).await?;
            opened.download.announce(!head.resent).await.map(|()| opened)
        };
        let announced = announce.await;
        // Do not time out a device whose input was not read meanwhile.
        self.transport.state_machine.handle_bytes(clock::instant(), &[]);
        let Opened { envelope, download, .. } = match announced {
            Ok(opened) => opened,
            Err(DownloadError::Gone(_)) => return Ok(false),
            Err(DownloadError::Failed(failure)) => return Err(failure.into()),
        };
        let offer = DownloadFrame::Offer { head, envelope, payload: download.payload().summary() };
        self.transport.state_machine.send_download_frame(request, &offer);
        self.transport.pipe.limit_unsent_output();
        self.fetches.get_or_insert_default().add_offer(download);
        // The core counts a failed delivery only if the download is complete, and has not advanced.
        self.unsettled.extend((request != RequestId(0)).then_some((head.uid, head.deliveries)));
        Ok(true)
    }

    /// Queues the FETCH requests that have arrived.
    pub(super) fn queue_fetches(&mut self) -> Result<(), CloseReason> {
        while let Some(fetch) = self.transport.state_machine.poll_fetch() {
            let queued = self.fetches.get_or_insert_default().add_request(fetch);
            let gone = queued.map_err(|error| Refusal::new(ErrorCode::PROTOCOL, 0, error.to_string()))?;
            gone.into_iter().for_each(|cause| self.send_gone(fetch.request, fetch.uid, cause));
        }
        Ok(())
    }

    pub(super) fn send_chunk(
        &mut self,
        fetch: Fetch,
        next: Result<Chunk, DownloadError>,
    ) -> Result<(), CloseReason> {
        let Fetch { request, uid, .. } = fetch;
        match next {
            Ok(Chunk { offset, data, permit }) => {
                self.core_conn.permits.extend(permit);
                self.transport
                    .state_machine
                    .send_download_frame(request, &DownloadFrame::Chunk { uid, offset, data });
            }
            Err(DownloadError::Gone(cause)) => {
                self.unsettled.remove(&uid);
                for fetch in self.fetches.get_or_insert_default().end(uid, Some(cause)) {
                    self.send_gone(fetch.request, uid, cause);
                }
            }
            Err(DownloadError::Failed(failure)) => return Err(failure.into()),
        }
        Ok(())
    }

    fn send_gone(&mut self, request: RequestId, uid: Uid, cause: GoneCause) {
        self.transport.state_machine.send_download_frame(request, &DownloadFrame::Gone { uid, cause });
    }
}
