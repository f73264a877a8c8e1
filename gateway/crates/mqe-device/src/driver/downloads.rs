//! Stores, verifies and delivers downloads, and deletes their bytes once they are no longer needed.
//!
//! A payload is *active* while it is fetched, and *delivered* from its verification until the store no longer needs
//! it. It is *idle* if its download was interrupted, until a message with the same digest is offered.

use bytes::Bytes;
use mq_wire::Reason;
use mqe::device_end::DownloadEvent;
use mqe::frame::MessageHead;
use mqe::frame::download::{PAYLOAD_BYTES_MAX, PayloadSummary};
use mqe::{DeviceMessage, Uid};
use tokio::sync::watch;

use super::{Driver, now};
use crate::download_store::PayloadName;
use crate::status::increment;
use crate::{
    Delivery, DeviceStore, DownloadOptions, DownloadProgress, DownloadStore, Received, StateError,
    StoredMessage,
};

/// The number of times that a payload may fail verification before its message is rejected.
const MISMATCHES_MAX: u8 = 3;
/// The maximum number of idle payloads. The oldest is deleted first.
const IDLE_MAX: usize = 4;

/// The payloads in the [`DownloadStore`], by state.
pub(super) struct Downloads {
    pub(super) options: DownloadOptions,
    pub(super) store: DownloadStore,
    /// In order of arrival. The last one is being fetched.
    active: Vec<Active>,
    delivered: Vec<(Uid, PayloadName)>,
    /// Oldest first.
    idle: Vec<PayloadName>,
    /// The payloads that await deletion.
    obsolete: Vec<PayloadName>,
    last_serial: u64,
    progress: watch::Sender<Option<DownloadProgress>>,
}

struct Active {
    head: MessageHead,
    envelope: Bytes,
    message: DeviceMessage,
    name: PayloadName,
    received: u32,
    length: u32,
}

impl Downloads {
    pub(super) fn new(
        options: DownloadOptions,
        store: DownloadStore,
        progress: watch::Sender<Option<DownloadProgress>>,
    ) -> Self {
        Self {
            options,
            store,
            active: Vec::new(),
            delivered: Vec::new(),
            idle: Vec::new(),
            obsolete: Vec::new(),
            last_serial: 0,
            progress,
        }
    }

    pub(super) fn active_count(&self) -> usize {
        self.active.len()
    }

    pub(super) fn has_idle(&self) -> bool {
        !self.idle.is_empty()
    }

    /// Keeps the active payloads for the next connection. Their progress stays published.
    pub(super) fn interrupt(&mut self) {
        self.idle.extend(self.active.drain(..).map(|active| active.name));
    }

    /// Keeps the payload of a delivered message that was not stored, because it will be offered again.
    pub(super) fn keep_for_redelivery(&mut self, uid: Uid) {
        if let Some(index) = self.delivered.iter().rposition(|(other, _)| *other == uid) {
            self.idle.push(self.delivered.remove(index).1);
        }
    }

    /// Gives up the idle payloads, because the gateway has no message left.
    pub(super) fn abandon_idle(&mut self) {
        self.obsolete.append(&mut self.idle);
        self.publish_progress();
    }

    /// Returns a stored message, with its payload or file if it was downloaded.
    async fn load(&mut self, stored: StoredMessage) -> Result<Option<Delivery>, StateError> {
        let StoredMessage { uid, deliveries, mut envelope, mut payload } = stored;
        let mut file = None;
        if let Some(name) = PayloadName::from_reference(&envelope) {
            self.delivered.push((uid, name));
            envelope = std::mem::take(&mut payload);
            file = self.store.path(name).filter(|_| self.options.as_files);
            if file.is_none() {
                payload = self.store.verify(name, false).await?.ok_or_else(|| StateError::Io {
                    action: "read",
                    path: format!("the stored download {name}"),
                    error: "it no longer matches its digest".to_owned(),
                })?;
            }
        }
        // Decoding should not fail, because each message was decoded before it was stored.
        let Ok(message) = DeviceMessage::from_envelope(&envelope, payload) else { return Ok(None) };
        Ok(Some(Delivery { received: Received { uid, deliveries, again: true, message }, file }))
    }

    /// Returns the idle payload with this digest, or a new one.
    fn claim(&mut self, sha256: [u8; 32]) -> PayloadName {
        if let Some(index) = self.idle.iter().rposition(|name| name.sha256 == sha256) {
            return self.idle.remove(index);
        }
        self.last_serial = self.last_serial.wrapping_add(1);
        PayloadName { sha256, serial: self.last_serial, mismatches: 0 }
    }

    fn position(&self, uid: Uid) -> Option<usize> {
        self.active.iter().position(|active| active.head.uid == uid)
    }

    fn publish_progress(&self) {
        let progress = self.active.last().map(|active| DownloadProgress {
            uid: active.head.uid,
            received: active.received,
            length: active.length,
        });
        self.progress.send_if_modified(|published| std::mem::replace(published, progress) != progress);
    }
}

impl<S: DeviceStore> Driver<S> {
    /// Delivers the messages that were stored, but not used, before the device was opened, and finds the downloads
    /// that were interrupted.
    pub(super) async fn recover(&mut self) -> Result<(), StateError> {
        let downloads = &mut self.downloads;
        let unused: Vec<_> = self.store.content().unused().cloned().collect();
        for stored in unused {
            if let Some(delivery) = downloads.load(stored).await? {
                let _ = self.inbox.send(Box::new(delivery));
            }
        }
        let delivered: Vec<_> = downloads.delivered.iter().map(|(_, name)| *name).collect();
        downloads.idle = downloads.store.list().await?;
        downloads.idle.retain(|name| !delivered.contains(name));
        downloads.last_serial =
            downloads.idle.iter().chain(&delivered).map(|name| name.serial).max().unwrap_or(0);
        Ok(())
    }

    pub(super) async fn handle_download(&mut self, event: DownloadEvent) -> Result<(), StateError> {
        match event {
            DownloadEvent::Offered { head, envelope, payload } => {
                self.start_download(head, envelope, payload).await?;
            }
            DownloadEvent::Data { uid, data } => {
                let Some(index) = self.downloads.position(uid) else { return Ok(()) };
                let active = &mut self.downloads.active[index];
                let name = active.name;
                let offset = active.received;
                active.received += data.len() as u32;
                increment(&self.transport.traffic.downloaded_bytes, data.len());
                self.write_download(name, offset, data).await?;
                self.finish_if_complete(index).await?;
            }
            DownloadEvent::Gone { uid } => {
                let Some(index) = self.downloads.position(uid) else { return Ok(()) };
                self.downloads.obsolete.push(self.downloads.active.remove(index).name);
            }
            _ => {}
        }
        self.downloads.publish_progress();
        Ok(())
    }

    /// Deletes the payloads that are no longer needed. All staged entries must be durable.
    pub(super) async fn delete_obsolete_payloads(&mut self) {
        let Downloads { store, delivered, idle, obsolete, .. } = &mut self.downloads;
        let content = self.store.content();
        let unneeded = delivered.extract_if(.., |(uid, _)| {
            let is_referenced = content.is_unused(*uid) && store.has_files();
            !is_referenced && !self.undecided.contains_key(uid)
        });
        obsolete.extend(unneeded.map(|(_, name)| name));
        obsolete.extend(idle.drain(..idle.len().saturating_sub(IDLE_MAX)));
        while let Some(name) = obsolete.pop() {
            Box::pin(store.remove(name)).await;
        }
    }

    async fn start_download(
        &mut self,
        head: MessageHead,
        envelope: Bytes,
        payload: PayloadSummary,
    ) -> Result<(), StateError> {
        let uid = head.uid;
        let length = payload.length;
        if self.has_taken_max() {
            self.protocol.end_download(now(), uid);
            self.protocol.release(now(), uid);
            return Ok(());
        }
        if length > PAYLOAD_BYTES_MAX {
            self.reject_download(uid, Reason::MSG_TOO_BIG_FOR_Q);
            return Ok(());
        }
        let Ok(message) = DeviceMessage::from_envelope(&envelope, Bytes::new()) else {
            self.reject_download(uid, Reason::FORMAT_ERROR);
            return Ok(());
        };
        let name = self.downloads.claim(payload.sha256);
        let kept = self.downloads.store.create(name).await?;
        // Always fetch the last byte, because the gateway may withdraw the message until it has sent that byte.
        let received = kept.min(length.saturating_sub(1).into()) as u32;
        self.downloads.active.push(Active { head, envelope, message, name, received, length });
        self.protocol.download_from(now(), uid, received);
        self.finish_if_complete(self.downloads.active.len() - 1).await
    }

    /// Verifies a download that has all its bytes, and delivers, restarts or rejects it.
    async fn finish_if_complete(&mut self, index: usize) -> Result<(), StateError> {
        self.downloads.publish_progress();
        if self.downloads.active[index].received < self.downloads.active[index].length {
            return Ok(());
        }
        self.is_at_risk = true;
        self.store_risk().await?;

        let downloads = &mut self.downloads;
        let active = &mut downloads.active[index];
        let uid = active.head.uid;
        let name = active.name;
        let Some(payload) = downloads.store.verify(name, downloads.options.as_files).await? else {
            tracing::warn!(device = %self.options.name, %uid, "a download does not match its digest");
            downloads.obsolete.push(name);
            active.name.mismatches = name.mismatches.saturating_add(1);
            if active.name.mismatches < MISMATCHES_MAX && active.length > 0 {
                active.received = 0;
                downloads.store.create(active.name).await?;
                self.protocol.download_from(now(), uid, 0);
            } else {
                downloads.active.remove(index);
                self.reject_download(uid, Reason::FORMAT_ERROR);
            }
            return Ok(());
        };
        let Active { head, envelope, mut message, .. } = downloads.active.remove(index);
        downloads.delivered.push((uid, name));
        message.payload = payload.clone();
        let file = downloads.store.path(name).filter(|_| downloads.options.as_files);
        self.protocol.end_download(now(), uid);
        self.pending.downloads += 1;
        if downloads.store.has_files() {
            self.deliver(head, message, file, name.to_reference(), envelope);
        } else {
            self.deliver(head, message, file, envelope, payload);
        }
        Ok(())
    }

    fn reject_download(&mut self, uid: Uid, reason: Reason) {
        self.protocol.end_download(now(), uid);
        self.protocol.reject(now(), uid, reason);
    }
}
