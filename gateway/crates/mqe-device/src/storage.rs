//! The state that a device keeps across crashes, and the [`DeviceStore`] trait that persists it.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::sync::LazyLock;

use bytes::Bytes;
use mqe::Uid;
use mqe::device_end::{DeviceRecord, DeviceState};

use super::download_store::DownloadStore;
use super::refused::RefusedPuts;

/// The start of the envelope of a record whose payload is in a file. The rest of the envelope identifies the file, and
/// the record's payload holds the real envelope. No valid envelope starts like this, so a release that does not know
/// references never mistakes one for a message.
pub(super) const FILE_REFERENCE: &[u8] = b"\xFF\xFFfile:";

/// [`Entry`] can gain no variant, so the delivery count of this uid stores [`StoreContent::is_safe`]. Older releases ignore it.
static SAFETY_UID: LazyLock<Uid> = LazyLock::new(|| reserved_uid(b"is-safe:", 0));

/// A change to a device's stored state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Entry {
    /// A change of the protocol's state. A [`DeviceRecord::Noted`] with an envelope carries a message.
    Record(DeviceRecord),
    /// The number of times the message had been sent to this device when it was recorded.
    Deliveries(Uid, u8),
    /// The application has processed these messages, so they can be deleted.
    Used(Vec<Uid>),
}

/// A stored message that the application has not marked as used. For a message that was downloaded into a directory,
/// `envelope` and `payload` hold an opaque reference to its file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredMessage {
    /// The message's unique id.
    pub uid: Uid,
    /// The number of times the message was sent.
    pub deliveries: u8,
    /// The encoded message without its payload.
    pub envelope: Bytes,
    /// The payload.
    pub payload: Bytes,
}

/// The state that results from applying entries in order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StoreContent {
    /// The protocol's state.
    pub state: DeviceState,
    /// The messages that the application has not marked as used, keyed by order of arrival.
    unused: BTreeMap<u64, StoredMessage>,
    positions: HashMap<Uid, u64>,
    next_position: u64,
    pub(super) refused: RefusedPuts,
    /// Whether no message can have made the latest run fail.
    pub(super) is_safe: bool,
}

impl StoreContent {
    /// Applies an entry.
    pub fn apply(&mut self, entry: &Entry) {
        if self.refused.apply(entry, &self.state) {
            return;
        }
        match entry {
            Entry::Record(record) => {
                self.state.apply(record);
                // A record without an envelope refers to a message that is used but not yet confirmed.
                if let DeviceRecord::Noted { uid, envelope, payload } = record
                    && !envelope.is_empty()
                    && !self.positions.contains_key(uid)
                {
                    let (envelope, payload) = (envelope.clone(), payload.clone());
                    self.unused.insert(
                        self.next_position,
                        StoredMessage { uid: *uid, deliveries: 1, envelope, payload },
                    );
                    self.positions.insert(*uid, self.next_position);
                    self.next_position += 1;
                }
            }
            Entry::Deliveries(uid, flag) if *uid == *SAFETY_UID => self.is_safe = *flag != 0,
            Entry::Deliveries(uid, deliveries) => {
                if let Some(stored) =
                    self.positions.get(uid).and_then(|position| self.unused.get_mut(position))
                {
                    stored.deliveries = *deliveries;
                }
            }
            Entry::Used(uids) => {
                for uid in uids {
                    if let Some(position) = self.positions.remove(uid) {
                        self.unused.remove(&position);
                    }
                }
                if self.unused.is_empty() {
                    // Free the memory that emptied maps keep.
                    (self.unused, self.positions) = Default::default();
                }
            }
        }
    }

    /// Returns the messages that are not marked as used, in order of arrival.
    pub fn unused(&self) -> impl ExactSizeIterator<Item = &StoredMessage> {
        self.unused.values()
    }

    pub(super) fn is_unused(&self, uid: Uid) -> bool {
        self.positions.contains_key(&uid)
    }

    pub(super) fn safety_entry(is_safe: bool) -> Entry {
        Entry::Deliveries(*SAFETY_UID, is_safe.into())
    }

    /// Returns entries that rebuild the same content, apart from internal positions.
    pub fn snapshot(&self) -> Vec<Entry> {
        let is_unused_message = |record: &DeviceRecord| match record {
            DeviceRecord::Noted { uid, .. } => self.positions.contains_key(uid),
            _ => false,
        };
        let mut entries = Vec::from_iter(self.refused.snapshot());
        entries.extend(self.is_safe.then(|| Self::safety_entry(true)));
        let mut settled = Vec::new();
        for stored in self.unused.values() {
            let StoredMessage { uid, deliveries, envelope, payload } = stored.clone();
            entries.push(Entry::Record(DeviceRecord::Noted { uid, envelope, payload }));
            entries.push(Entry::Deliveries(uid, deliveries));
            if !self.state.noted.contains(&uid) {
                settled.push(uid);
            }
        }
        let records = self.state.snapshot().into_iter().filter(|record| !is_unused_message(record));
        entries.extend(records.map(Entry::Record));
        if !settled.is_empty() {
            entries.push(Entry::Record(DeviceRecord::Forgotten(settled)));
        }
        entries
    }
}

/// Returns a uid that no message has, because a gateway's store identity is random.
pub(super) fn reserved_uid(kind: &[u8; 8], number: u64) -> Uid {
    let text = format!("{}{number:016x}-1-1", hex::encode(kind));
    Uid::from_text(&text).unwrap_or_else(|| unreachable!("{text} is a uid"))
}

/// A device's durable store. It has one owner at a time.
pub trait DeviceStore: Debug + Send + 'static {
    /// Returns the content, including everything written so far.
    fn content(&self) -> &StoreContent;

    /// Writes entries atomically. They are durable when the future completes. If the future is dropped, they
    /// may or may not be durable, and the store must be reopened.
    fn write(&mut self, entries: Vec<Entry>) -> impl Future<Output = Result<(), StateError>> + Send;

    /// Returns the entries of the latest `write` if it failed for a temporary reason, such as a full disk, and left the
    /// store unchanged. The device then repeats the write instead of stopping. By default, every failure is final.
    fn take_unwritten(&mut self) -> Option<Vec<Entry>> {
        None
    }

    /// Returns the place for this device's downloads. By default they are kept in memory until the device is closed,
    /// and a complete payload is passed to `write` like any other.
    fn download_store(&self) -> DownloadStore {
        DownloadStore::default()
    }
}

/// A failure of a device's store.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StateError {
    /// The store is open in another process, or elsewhere in this one.
    #[error("the device's state {directory} is in use; stop the other program, or use another --state")]
    InUse {
        /// The directory.
        directory: String,
    },
    /// The store belongs to another device.
    #[error(
        "the state {directory} belongs to the device {found}, not to {wanted}: give each device its own --state"
    )]
    OtherDevice {
        /// The directory.
        directory: String,
        /// The device that owns the store.
        found: String,
        /// The device that tried to open it.
        wanted: String,
    },
    /// A file could not be read or written.
    #[error("cannot {action} {path}: {error}")]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file.
        path: String,
        /// The operating system's error.
        error: String,
    },
    /// Data that was durable fails verification.
    #[error(
        "the device's state {path} is damaged at byte {offset}: remove it, and have an operator reset the device at the gateway"
    )]
    Damaged {
        /// The file.
        path: String,
        /// The byte offset of the damage.
        offset: usize,
    },
    /// An earlier write failed, so the durable state is unknown.
    #[error("the device's storage failed earlier; reopen it")]
    Failed,
}
