//! An in-memory store for simulated devices. Only synced writes survive a simulated crash.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use super::download_store::DownloadStore;
use super::storage::{DeviceStore, Entry, StateError, StoreContent};

/// The in-memory disk of a simulated device. A device that is reopened on it finds whatever was synced.
#[derive(Debug, Clone, Default)]
pub struct MemoryDisk {
    synced: Arc<Mutex<StoreContent>>,
    downloads: DownloadStore,
    sync_time: Duration,
}

impl MemoryDisk {
    /// Creates a disk whose syncs take `sync_time`. A crash during a sync loses that write.
    pub fn new(sync_time: Duration) -> Self {
        Self { sync_time, ..Self::default() }
    }

    /// Opens the store on this disk.
    pub fn open(&self) -> MemoryStore {
        MemoryStore { content: self.content(), disk: self.clone() }
    }

    /// Returns the content that a device would find if it were opened now.
    pub fn content(&self) -> StoreContent {
        self.synced.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// The store of a simulated device, from opening until it closes or crashes.
#[derive(Debug)]
pub struct MemoryStore {
    content: StoreContent,
    disk: MemoryDisk,
}

impl DeviceStore for MemoryStore {
    fn content(&self) -> &StoreContent {
        &self.content
    }

    async fn write(&mut self, entries: Vec<Entry>) -> Result<(), StateError> {
        if self.disk.sync_time.is_zero() {
            // Yield, so that a crash can still happen before the sync.
            tokio::task::yield_now().await;
        } else {
            tokio::time::sleep(self.disk.sync_time).await;
        }
        let mut synced = self.disk.synced.lock().unwrap_or_else(PoisonError::into_inner);
        for entry in &entries {
            synced.apply(entry);
            self.content.apply(entry);
        }
        Ok(())
    }

    fn download_store(&self) -> DownloadStore {
        self.disk.downloads.clone()
    }
}
