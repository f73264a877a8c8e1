//! The downloads of a native connection: the messages that it has offered, and the ranges that the device has requested.

use std::collections::VecDeque;
use std::pin::Pin;

use mqe::Uid;
use mqe::frame::download::{FETCHES_MAX, GoneCause};
use mqe::gateway_end::Fetch;

use crate::device::download::{Chunk, Download, DownloadError};

/// A FETCH that breaks the protocol.
#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidFetch {
    #[error("more than {FETCHES_MAX} FETCH requests are unanswered")]
    TooMany,
    #[error("a FETCH names a range that is empty or ends after the payload's {0} bytes")]
    OutOfRange(u32),
}

type NextChunk = Pin<Box<dyn Future<Output = (Download, Result<Chunk, DownloadError>)> + Send>>;

/// The number of ended downloads whose late requests are recognised.
const ENDED_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Fetches {
    /// The offered messages with their lengths. The download is absent while `running` has it.
    offers: Vec<(Uid, u32, Option<Download>)>,
    /// The requests in order. The first may be partly answered.
    requests: VecDeque<Fetch>,
    /// Reads the next chunk of the first request.
    running: Option<NextChunk>,
    /// The latest downloads that have ended: with the cause, or because the device has settled the message.
    ended: VecDeque<(Uid, Option<GoneCause>)>,
}

impl Fetches {
    pub(super) fn add_offer(&mut self, download: Download) {
        let uid = download.uid();
        self.ended.retain(|(ended, _)| *ended != uid);
        if self.offers.iter().all(|(offered, ..)| *offered != uid) {
            self.offers.push((uid, download.length(), Some(download)));
        }
    }

    /// Queues a request. Returns the cause with which to answer it instead, if there is one.
    pub(super) fn add_request(&mut self, fetch: Fetch) -> Result<Option<GoneCause>, InvalidFetch> {
        let Some(&(_, length, _)) = self.offers.iter().find(|(uid, ..)| *uid == fetch.uid) else {
            let ended = self.ended.iter().find(|(uid, _)| *uid == fetch.uid);
            return Ok(ended.map_or(Some(GoneCause::Unknown), |(_, cause)| *cause));
        };
        if fetch.length == 0 || fetch.offset.checked_add(fetch.length).is_none_or(|end| end > length) {
            return Err(InvalidFetch::OutOfRange(length));
        }
        if self.requests.len() >= FETCHES_MAX {
            return Err(InvalidFetch::TooMany);
        }
        self.requests.push_back(fetch);
        Ok(None)
    }

    /// Ends a download, and returns its unanswered requests.
    pub(super) fn end(&mut self, uid: Uid, cause: Option<GoneCause>) -> Vec<Fetch> {
        let Some(at) = self.offers.iter().position(|(offered, ..)| *offered == uid) else {
            return Vec::new();
        };
        self.offers.remove(at);
        if self.requests.front().is_some_and(|first| first.uid == uid) {
            self.running = None;
        }
        self.ended.truncate(ENDED_MAX - 1);
        self.ended.push_front((uid, cause));
        let (ended, others): (Vec<_>, Vec<_>) = self.requests.drain(..).partition(|fetch| fetch.uid == uid);
        self.requests = others.into();
        ended
    }

    /// Waits for the next chunk, and returns it with its request. Stays pending if there are no requests. Cancel safe.
    pub(super) async fn next_chunk(&mut self) -> (Fetch, Result<Chunk, DownloadError>) {
        let Some(fetch) = self.requests.front_mut() else { return std::future::pending().await };
        let Some((.., slot)) = self.offers.iter_mut().find(|(uid, ..)| *uid == fetch.uid) else {
            return (*fetch, Err(DownloadError::Gone(GoneCause::Unknown)));
        };
        if let Some(mut download) = slot.take() {
            let range = fetch.offset..fetch.offset + fetch.length;
            self.running = Some(Box::pin(async move {
                let chunk = async {
                    download.request(range).await?;
                    download.next_chunk().await
                };
                let chunk = chunk.await;
                (download, chunk)
            }));
        }
        let Some(running) = &mut self.running else { return std::future::pending().await };
        let (download, chunk) = running.await;
        self.running = None;
        *slot = Some(download);
        let sent = chunk.as_ref().map_or(0, |chunk| chunk.data.len() as u32);
        fetch.offset += sent;
        fetch.length -= sent;
        let outcome = (*fetch, chunk);
        self.requests.pop_front_if(|fetch| fetch.length == 0);
        outcome
    }
}
