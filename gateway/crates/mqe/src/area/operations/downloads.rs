//! The limits on long payloads, and their downloads.

use store::Batch;

use crate::area::Area;
use crate::area::messages::{DownloadStep, DownloadView, PayloadLimits};
use crate::area::sessions::{DownloadRefusal, Downloadable};
use crate::{ConnId, DeviceName, Now, RequestId, Uid};

impl Area {
    /// Replaces [`crate::area::AreaSettings::message_bytes_max`] with limits that may exceed a frame.
    #[doc(hidden)]
    pub fn set_payload_limits(&mut self, limits: PayloadLimits) {
        self.messages.set_payload_limits(limits);
    }

    /// Returns the longest payload that any device may be sent.
    #[doc(hidden)]
    pub fn longest_payload(&self) -> u32 {
        self.messages.longest_payload()
    }

    /// Sets the length above which a native connection downloads a message.
    #[doc(hidden)]
    pub fn set_download_bytes(&mut self, conn: ConnId, bytes: u32) {
        self.sessions.set_download_bytes(conn, bytes);
    }

    /// Returns whether a message effect is a download, and otherwise counts its bytes as sent. Returns `None` if the connection
    /// has lost its session.
    #[doc(hidden)]
    pub fn on_message_effect(&mut self, conn: ConnId, request: RequestId, bytes: u32) -> Option<bool> {
        let (number, is_download) = self.sessions.classify(conn, request, bytes)?;
        if !is_download {
            self.messages.count_sent_bytes(number, bytes.into());
        }
        Some(is_download)
    }

    /// Looks up a message that the connection's device was sent, and has not settled.
    #[doc(hidden)]
    pub fn find_download(
        &mut self,
        now: Now,
        conn: ConnId,
        uid: Uid,
    ) -> Result<Downloadable, DownloadRefusal> {
        self.exchange().find_download(now, conn, uid)
    }

    /// Returns whether the connection's device cannot have a message's payload up to `offset`.
    #[doc(hidden)]
    pub fn is_beyond_sent(&mut self, conn: ConnId, uid: Uid, offset: u32) -> bool {
        self.exchange().is_beyond_sent(conn, uid, offset)
    }

    /// Records a step of a download. The caller must not send the last byte of a payload before this has permitted it, nor
    /// report a refusal before the batch is durable.
    #[doc(hidden)]
    pub fn step_download(
        &mut self,
        now: Now,
        (conn, uid): (ConnId, Uid),
        step: DownloadStep,
        batch: &mut Batch,
    ) -> Result<(), DownloadRefusal> {
        self.set_time(now);
        self.exchange().step_download(conn, uid, step, batch)
    }

    /// Counts bytes of a download as sent, of which the last was the one before the offset `end`.
    #[doc(hidden)]
    pub fn count_downloaded(&mut self, now: Now, (device, uid): (&DeviceName, Uid), bytes: u64, end: u32) {
        self.set_time(now);
        let Some(number) = self.registry.device_number(device) else { return };
        let id = self.exchange().local_id(number, uid);
        if let Some(id) = id.filter(|id| self.messages.count_download_bytes(number, *id, bytes)) {
            self.exchange().record_download_step(number, id, DownloadStep::Sending { end });
        }
        self.messages.count_sent_bytes(number, bytes);
    }

    /// Returns a device's downloads, and the bytes of all messages that it was sent since the start.
    #[doc(hidden)]
    pub fn downloads(&self, device: &DeviceName) -> (Vec<DownloadView>, u64) {
        let Some(number) = self.registry.device_number(device) else { return (Vec::new(), 0) };
        let downloads = self.messages.downloads();
        (downloads.of_device(number).collect(), downloads.sent_bytes(number))
    }
}
