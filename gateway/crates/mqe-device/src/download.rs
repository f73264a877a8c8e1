//! The public types of downloads: their options, their progress and their result.

use std::path::PathBuf;

use super::{Received, Uid};

/// The options for downloads, in which long messages arrive. Start from the default and set fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct DownloadOptions {
    /// The length above which a message is downloaded; 256 KiB by default. Messages above 4 MiB always are.
    pub threshold_bytes: u32,
    /// Whether messages of a higher priority are received during a download. By default they wait for it.
    pub overtaking: bool,
    /// Whether a downloaded payload is delivered as [`Delivery::file`] instead of being read into memory. The
    /// application must then use [`Device::receive`](crate::Device::receive), because `next` omits the file. This
    /// has no effect if the [`DownloadStore`](crate::DownloadStore) is in memory.
    pub as_files: bool,
}

impl Default for DownloadOptions {
    fn default() -> Self {
        Self { threshold_bytes: 256 * 1024, overtaking: false, as_files: false }
    }
}

/// The progress of a download.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct DownloadProgress {
    /// The message's unique id.
    pub uid: Uid,
    /// The number of bytes that the device has, including those from earlier connections.
    pub received: u32,
    /// The length of the payload.
    pub length: u32,
}

/// A received message, and the location of its payload.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Delivery {
    /// The message. Its payload is empty if `file` is set.
    pub received: Received,
    /// The file with the verified payload, if [`DownloadOptions::as_files`] applies. It is deleted when the message
    /// is marked as used. The application may move it away, in which case it is missing if the message is delivered
    /// [`again`](Received::again).
    pub file: Option<PathBuf>,
}
