//! Reads the records that the queue manager needs to build reports on retrieved or expired messages.
//!
//! The reads run outside the core, a few at a time and under the body memory budget. Each record returns as a
//! command, together with its permit. Queued reads hold only ids, because a thousand large messages may
//! expire at once.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use qmgr::{CallId, ConnId, RecordReadRequest};
use store::Id;

use super::Storage;
use crate::core::bodies::{MemoryPermit, MessageRecords};
use crate::core::jobs::Jobs;
use crate::core::unit::stores::Stores;

/// The maximum number of concurrent reads for gets. A client is waiting for each.
const GETS_MAX: usize = 16;
/// The maximum number of concurrent reads of expired messages. No client is waiting for them.
const EXPIRED_MAX: usize = 4;

/// The result of a read, with the memory permit that is held until the core has processed it.
#[derive(Debug)]
pub(crate) struct ReadRecord {
    /// The envelope and body, or `None` if the record is unreadable.
    pub(crate) record: Option<(Bytes, Bytes)>,
    pub(crate) permit: Option<MemoryPermit>,
}

#[derive(Debug, Clone, Copy)]
pub(in crate::core) enum ReadPurpose {
    Get { conn: ConnId, call: CallId },
    Expired(Id),
}

/// The queued and running reads.
#[derive(Debug)]
pub(in crate::core) struct PendingReads {
    jobs: Arc<Jobs<(ReadPurpose, ReadRecord)>>,
    gets: ReadQueue<(ConnId, CallId, Vec<Id>)>,
    expired: ReadQueue<Id>,
}

/// A queue of reads with a concurrency limit.
#[derive(Debug)]
struct ReadQueue<T> {
    running: usize,
    running_max: usize,
    waiting: VecDeque<T>,
}

impl<T> ReadQueue<T> {
    fn new(running_max: usize) -> Self {
        Self { running: 0, running_max, waiting: VecDeque::new() }
    }

    fn next(&mut self) -> Option<T> {
        let next = if self.running < self.running_max { self.waiting.pop_front()? } else { return None };
        self.running += 1;
        Some(next)
    }

    fn done(&mut self) {
        self.running = self.running.saturating_sub(1);
    }
}

impl PendingReads {
    pub(in crate::core) fn new(jobs: Arc<Jobs<(ReadPurpose, ReadRecord)>>) -> Self {
        Self { jobs, gets: ReadQueue::new(GETS_MAX), expired: ReadQueue::new(EXPIRED_MAX) }
    }

    /// Queues a read of the message that a get needs.
    pub(in crate::core) fn queue_get(&mut self, conn: ConnId, call: CallId, first: &RecordReadRequest) {
        let ids = std::iter::once(first.id).chain(first.parts.iter().map(|part| part.id));
        self.gets.waiting.push_back((conn, call, ids.collect()));
    }

    /// Queues a read of an expired message.
    pub(in crate::core) fn expired(&mut self, id: Id) {
        self.expired.waiting.push_back(id);
    }

    /// Records that a read for a get has finished.
    pub(in crate::core) fn get_read_done(&mut self) {
        self.gets.done();
    }

    /// Records that a read of an expired message has finished.
    pub(in crate::core) fn expired_read_done(&mut self) {
        self.expired.done();
    }

    /// Starts as many queued reads as the limits allow. Any batch that relocates messages must have been
    /// submitted.
    pub(in crate::core) fn begin_reads(&mut self, storage: &Storage, stores: &Stores) {
        while let Some((conn, call, ids)) = self.gets.next() {
            match records(&ids, storage, stores) {
                Some((records, bytes)) => {
                    self.spawn_read(records, bytes, ReadPurpose::Get { conn, call });
                }
                // The connection has closed, and the message is back on its queue.
                None => self.get_read_done(),
            }
        }
        while let Some(id) = self.expired.next() {
            match records(&[id], storage, stores) {
                Some((records, bytes)) => {
                    self.spawn_read(records, bytes, ReadPurpose::Expired(id));
                }
                None => self.expired_read_done(),
            }
        }
    }

    fn spawn_read(&self, records: MessageRecords, bytes: usize, purpose: ReadPurpose) {
        self.jobs.spawn("reader for a report", |jobs| async move {
            let permit = jobs.bodies.acquire(bytes).await;
            let record = records.read().await;
            let record = record.inspect_err(|error| tracing::error!(%error, "cannot read a message")).ok();
            let record = record.map(|record| (record.envelope, record.body));
            jobs.finish((purpose, ReadRecord { record, permit })).await;
        });
    }
}

/// Returns a message's records at their current locations, and their total data length.
fn records(ids: &[Id], storage: &Storage, stores: &Stores) -> Option<(MessageRecords, usize)> {
    let mut found = ids.iter().map(|id| {
        let (location, bytes) = stores.queue_manager.current_location(*id)?;
        Some((storage.store.body(*id, location), bytes))
    });
    let (first, bytes) = found.next()??;
    let rest = found.collect::<Option<Vec<_>>>()?;
    let bytes = rest.iter().fold(bytes as usize, |sum, (_, bytes)| sum + *bytes as usize);
    Some((MessageRecords { first, rest }, bytes))
}
