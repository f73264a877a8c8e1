//! Fetches offered payloads in ranges (`device-protocol.md`, "Downloads").
//!
//! The caller stores and verifies the bytes. A download belongs to one connection and has no durable record, so it
//! neither delays HELLO nor appears in RESUME. It becomes an undecided message with [`Device::end_download`].

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::{CloseReason, Device, Phase};
use crate::Uid;
use crate::frame::MessageHead;
use crate::frame::download::{DownloadFrame, FETCHES_MAX, PayloadSummary};

/// The bounds of the fetch window: the bytes that are requested but not received.
const WINDOW_BYTES_MIN: u32 = 16 * 1024;
const WINDOW_BYTES_MAX: u32 = 512 * 1024;
/// The transfer time that the window covers.
const WINDOW_TIME: Duration = Duration::from_secs(1);
const FETCHES_PER_WINDOW: u32 = 4;
/// The maximum number of concurrent downloads, which is one for each priority.
const DOWNLOADS_MAX: usize = 10;
/// The wait of a GET during a download. Zero would poll continuously, and a long wait could delay the messages of a
/// lower priority once the download is settled.
const OVERTAKING_WAIT_MS: u32 = 1_000;

/// An event of a download. Handle the pending [`Action`](super::Action)s first.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum DownloadEvent {
    /// A new message is offered. Call [`Device::download_from`] or [`Device::end_download`].
    Offered { head: MessageHead, envelope: Bytes, payload: PayloadSummary },
    /// The next bytes of a payload. After the last, call one of the same two methods.
    Data { uid: Uid, data: Bytes },
    /// The message no longer exists, and needs no decision.
    Gone { uid: Uid },
}

/// The downloads of one connection.
#[derive(Debug, Default)]
pub(super) struct Downloads {
    /// `download_bytes` of HELLO. `None` disables all support for large messages.
    pub(super) threshold: Option<u32>,
    /// Whether the gateway may have left messages out of the last GET's END because of an unsettled offer.
    pub(super) may_hide_messages: bool,
    overtaking: bool,
    /// The incomplete downloads, in order of arrival and therefore of ascending priority.
    active: Vec<Download>,
    /// The offers whose CONFIRM or refusal may not have been sent yet.
    unsettled: Vec<Uid>,
    events: VecDeque<DownloadEvent>,
    window: Window,
}

#[derive(Debug)]
struct Download {
    uid: Uid,
    length: u32,
    /// The offset of the next byte to arrive, or `None` until the caller has chosen where to start.
    received: Option<u32>,
    /// The end offset of each unanswered FETCH.
    fetches: VecDeque<u32>,
}

/// Sizes the fetch window from the measured throughput.
#[derive(Debug, Default)]
struct Window {
    estimate: u32,
    /// The start of the current measurement, and the bytes received since.
    sample: Option<(Instant, u32)>,
}

impl Device {
    /// Enables downloads of messages that are longer than `download_bytes`, and long puts. The caller must then use
    /// [`Device::poll_download`] and [`Device::continue_put`]. With `overtaking`, GET is also sent during a download.
    #[doc(hidden)]
    #[must_use]
    pub fn with_large_messages(mut self, download_bytes: u32, overtaking: bool) -> Self {
        self.downloads.threshold = Some(download_bytes);
        self.downloads.overtaking = overtaking;
        self
    }

    /// Returns the next event of a download. A disconnect ends all downloads without an event.
    #[doc(hidden)]
    pub fn poll_download(&mut self) -> Option<DownloadEvent> {
        self.downloads.events.pop_front()
    }

    /// Starts to fetch an offered payload at `offset`, or fetches a complete one again.
    #[doc(hidden)]
    pub fn download_from(&mut self, now: Instant, uid: Uid, offset: u32) {
        if let Some(download) = self.downloads.active.iter_mut().find(|download| download.uid == uid) {
            download.received = Some(offset);
            self.downloads.window.sample = Some((now, 0));
        }
        self.pump(now);
    }

    /// Ends a download. The caller must then store, reject or release the message.
    #[doc(hidden)]
    pub fn end_download(&mut self, now: Instant, uid: Uid) {
        if self.downloads.remove(uid) {
            self.undecided.insert(uid, true);
        }
        self.pump(now);
    }

    /// Handles a frame that is not a [`Frame`](crate::frame::Frame). Ignores unknown types, which a newer gateway may
    /// send.
    pub(super) fn handle_download_frame(&mut self, now: Instant, bytes: &Bytes) {
        if self.downloads.threshold.is_none() {
            return;
        }
        let is_expected = match DownloadFrame::decode(bytes) {
            Err(error) => return self.close(CloseReason::Protocol(error.to_string()), None),
            Ok(None) => true,
            Ok(Some(_)) if self.phase != Phase::Ready => false,
            Ok(Some(DownloadFrame::Offer { head, envelope, payload })) => {
                self.handle_offer(head, envelope, payload)
            }
            Ok(Some(DownloadFrame::Chunk { uid, offset, data })) => {
                self.downloads.handle_chunk(now, uid, offset, data)
            }
            Ok(Some(DownloadFrame::Gone { uid, .. })) => {
                if self.downloads.remove(uid) {
                    self.downloads.events.push_back(DownloadEvent::Gone { uid });
                }
                true
            }
            Ok(Some(DownloadFrame::Fetch { .. })) => false,
        };
        if !is_expected {
            self.close(CloseReason::Protocol("unexpected frame of a download".to_owned()), None);
        }
    }

    /// Returns the wait for a GET that is about to be sent, or `None` if an offer must be settled first.
    pub(super) fn prepare_get(&mut self) -> Option<u32> {
        let downloads = &mut self.downloads;
        // A GET that passed the CONFIRM or refusal of an offer would find nothing, although messages may be waiting.
        downloads.unsettled.retain(|uid| {
            downloads.active.iter().any(|download| download.uid == *uid)
                || self.undecided.contains_key(uid)
                || self.pending_confirms.contains(uid)
                || (self.state.refusals.contains_key(uid) && !self.refusals_sent.contains(uid))
        });
        downloads.may_hide_messages = !downloads.unsettled.is_empty();
        if downloads.unsettled.is_empty() {
            return Some(self.settings.wait_ms);
        }
        (downloads.overtaking && !downloads.active.is_empty()).then_some(OVERTAKING_WAIT_MS)
    }

    pub(super) fn send_fetches(&mut self, now: Instant) {
        while let Some(fetch) = self.downloads.next_fetch() {
            let request = self.new_request();
            self.last_sent = now;
            self.output.push_back(fetch.to_bytes(request));
        }
    }

    /// Returns `false` if the offer breaks the protocol.
    fn handle_offer(&mut self, head: MessageHead, envelope: Bytes, payload: PayloadSummary) -> bool {
        let uid = head.uid;
        self.downloads.may_hide_messages = true;
        if !self.downloads.unsettled.contains(&uid) {
            self.downloads.unsettled.push(uid);
        }
        if self.admit(uid) {
            let download = Download { uid, length: payload.length, received: None, fetches: VecDeque::new() };
            self.downloads.active.push(download);
            self.downloads.events.push_back(DownloadEvent::Offered { head, envelope, payload });
        }
        self.downloads.active.len() <= DOWNLOADS_MAX
    }
}

impl Downloads {
    /// Forgets everything that belongs to the connection.
    pub(super) fn clear(&mut self) {
        *self = Self { threshold: self.threshold, overtaking: self.overtaking, ..Self::default() };
    }

    pub(super) fn contains(&self, uid: Uid) -> bool {
        self.active.iter().any(|download| download.uid == uid)
    }

    fn remove(&mut self, uid: Uid) -> bool {
        self.active.extract_if(.., |download| download.uid == uid).count() > 0
    }

    /// Returns `false` if the chunk is not the next part of a requested range.
    fn handle_chunk(&mut self, now: Instant, uid: Uid, offset: u32, data: Bytes) -> bool {
        // Chunks that were on their way when a download ended still arrive.
        let Some(download) = self.active.iter_mut().find(|download| download.uid == uid) else { return true };
        let length = data.len() as u32;
        if download.received != Some(offset) || length > download.outstanding() {
            return false;
        }
        download.received = Some(offset + length);
        download.fetches.retain(|end| *end > offset + length);
        self.window.record(now, length);
        if length > 0 {
            self.events.push_back(DownloadEvent::Data { uid, data });
        }
        true
    }

    /// Returns the next FETCH of the download with the highest priority, if the window has space for it.
    fn next_fetch(&mut self) -> Option<DownloadFrame> {
        let outstanding: u32 = self.active.iter().map(Download::outstanding).sum();
        let fetches: usize = self.active.iter().map(|download| download.fetches.len()).sum();
        let download = self.active.last_mut()?;
        let offset = download.received? + download.outstanding();
        let window = self.window.estimate.clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
        let length = download.length.saturating_sub(offset).min(window / FETCHES_PER_WINDOW);
        // Half of the limit is left for the ranges of an ended download, which the gateway may still count.
        if length == 0 || outstanding + length > window || fetches >= FETCHES_MAX / 2 {
            return None;
        }
        download.fetches.push_back(offset + length);
        Some(DownloadFrame::Fetch { uid: download.uid, offset, length })
    }
}

impl Download {
    /// Returns the number of bytes that are requested but not received.
    fn outstanding(&self) -> u32 {
        match (self.fetches.back(), self.received) {
            (Some(end), Some(received)) => end.saturating_sub(received),
            _ => 0,
        }
    }
}

impl Window {
    fn record(&mut self, now: Instant, length: u32) {
        let (start, bytes) = self.sample.get_or_insert((now, 0));
        *bytes = bytes.saturating_add(length);
        let elapsed = now.saturating_duration_since(*start);
        if elapsed < WINDOW_TIME {
            // An incomplete sample is a lower bound, which doubles the window in each round trip on a fast link.
            self.estimate = self.estimate.max(*bytes);
        } else {
            self.estimate = (f64::from(*bytes) / elapsed.div_duration_f64(WINDOW_TIME)) as u32;
            self.sample = Some((now, 0));
        }
    }
}
