//! Waits for free space when the disk is full.
//!
//! A device that stopped instead would receive the same message after each restart, until the gateway's delivery limit
//! made it a dead letter.

use std::time::Duration;

use bytes::Bytes;

use super::Driver;
use crate::download_store::{PayloadName, WriteOutcome};
use crate::{DeviceStore, Entry, StateError};

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

impl<S: DeviceStore> Driver<S> {
    /// Writes entries to the store, and repeats the write for as long as the store asks for that.
    pub(super) async fn write_with_retries(&mut self, mut entries: Vec<Entry>) -> Result<(), StateError> {
        while let Err(error) = self.store.write(entries).await {
            let Some(unwritten) = self.store.take_unwritten() else { return Err(error) };
            entries = unwritten;
            Box::pin(self.wait_to_retry(error)).await?;
        }
        Ok(())
    }

    /// Writes a part of a download, and repeats the write while the disk is full.
    pub(super) async fn write_download(
        &mut self,
        name: PayloadName,
        offset: u32,
        data: Bytes,
    ) -> Result<(), StateError> {
        loop {
            match self.downloads.store.write(name, offset, data.clone()).await? {
                WriteOutcome::Written => return Ok(()),
                WriteOutcome::DiskFull(error) => self.wait_to_retry(error).await?,
            }
        }
    }

    /// Publishes `error` as trouble until the next status update, and pauses. Returns it if the device was closed.
    async fn wait_to_retry(&mut self, error: StateError) -> Result<(), StateError> {
        let trouble = Some(format!("{error}; retrying"));
        if self.status_sender.borrow().trouble != trouble {
            tracing::warn!(device = %self.options.name, %error, "cannot write to the store; retrying");
            self.status_sender.send_modify(|status| {
                status.ready = false;
                status.settled = false;
                status.trouble = trouble;
            });
        }

        tokio::time::sleep(RETRY_INTERVAL).await;
        if self.commands.is_closed() { Err(error) } else { Ok(()) }
    }
}
