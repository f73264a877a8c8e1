//! The sync message: one for each store, source and direction on the queue manager's sync queue, replaced in
//! each unit of work. After a disconnect, its number shows whether the last unit of work was committed
//! (exactly-once.md#device-to-mq).
//!
//! The message is found by its CorrelId, and its body identifies its owner in full. The new message is put
//! before the old one is removed. A queue's depth includes uncommitted puts and excludes uncommitted gets
//! (IBM MQ reference, CurrentQDepth), so an unfinished unit of work shows as a depth above the number of
//! browsable messages.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mq_wire::{
    CorrelId, FormatName, GetOptions, MatchOptions, Mqgmo, Mqmd, Mqpmo, MsgId, OpenOptions, Persistence,
    PutOptions, QName, Selector,
};
use mqe::digest;
use store::Id;

use super::link::{Link, LinkError};

/// The direction in which a unit of work moves messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SyncDirection {
    /// Messages from the remote transmission queue.
    Source,
    /// Messages from the outbox.
    Outbox,
}

/// Identifies the store, source and direction that a sync message belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SyncKey {
    /// The store identity.
    pub(crate) store: [u8; 16],
    /// The source's name.
    pub(crate) source: String,
    pub(crate) direction: SyncDirection,
}

const VERSION: u8 = 1;

impl SyncKey {
    fn tag(&self) -> [u8; 4] {
        match self.direction {
            SyncDirection::Source => *b"MQES",
            SyncDirection::Outbox => *b"MQEO",
        }
    }

    /// Returns the CorrelId of the sync message: a direction tag, followed by digests of the store identity
    /// and source name.
    pub(crate) fn correl_id(&self) -> CorrelId {
        let mut id = [0; 24];
        id[..4].copy_from_slice(&self.tag());
        id[4..12].copy_from_slice(&digest(&self.store).to_be_bytes());
        let both = [&self.store[..], self.source.as_bytes()].concat();
        id[12..20].copy_from_slice(&digest(&both).to_be_bytes());
        id[20..].copy_from_slice(&self.store[..4]);
        CorrelId(id)
    }

    fn encode_body(&self, number: u64, entries: &[Id]) -> Bytes {
        let mut out = BytesMut::with_capacity(40 + self.source.len() + 8 * entries.len());
        out.put_slice(&self.tag());
        out.put_u8(VERSION);
        out.put_slice(&self.store);
        out.put_u64(number);
        out.put_u16(self.source.len() as u16);
        out.put_slice(self.source.as_bytes());
        out.put_u32(entries.len() as u32);
        for entry in entries {
            out.put_u64(entry.as_u64());
        }
        out.freeze()
    }

    /// Decodes the number and entries from a body. Returns `None` if it is malformed or belongs to another
    /// key.
    fn decode_body(&self, body: &[u8]) -> Option<(u64, Vec<Id>)> {
        let mut rest = body.strip_prefix(&self.tag())?.strip_prefix(&[VERSION])?.strip_prefix(&self.store)?;
        let number = rest.try_get_u64().ok()?;
        let length = usize::from(rest.try_get_u16().ok()?);
        let mut rest = rest.split_at_checked(length).filter(|(name, _)| *name == self.source.as_bytes())?.1;
        let count = rest.try_get_u32().ok()? as usize;
        if rest.len() != 8 * count {
            return None;
        }
        Some((number, (0..count).map(|_| Id::from_u64(rest.get_u64())).collect()))
    }
}

/// The result of looking up the sync message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SyncLookup {
    /// The sync message's number, and the entries that it lists.
    Message { number: u64, entries: Vec<Id> },
    /// Not found, but the queue has uncommitted changes, so an old unit of work may hold the message.
    UncommittedChanges,
    /// Not found: the message never existed, or the queue was cleared.
    None,
    /// A message has the expected CorrelId, but belongs to another key.
    Foreign,
}

/// An open sync queue, and the ids of this key's sync messages.
#[derive(Debug)]
pub(crate) struct SyncQueue {
    handle: i32,
    key: SyncKey,
    /// The id of the committed sync message.
    current: Option<MsgId>,
    /// The id of the sync message that the open unit of work has put.
    next: Option<MsgId>,
}

impl SyncQueue {
    /// Opens the queue for shared input, because other stores and the other direction use it too.
    pub(crate) async fn open(link: &mut Link, queue: QName, key: SyncKey) -> Result<Self, LinkError> {
        let options =
            OpenOptions::INPUT_SHARED | OpenOptions::OUTPUT | OpenOptions::BROWSE | OpenOptions::INQUIRE;
        let handle = link.open(queue, options).await?;
        Ok(Self { handle, key, current: None, next: None })
    }

    fn correl_id_gmo(options: GetOptions) -> Mqgmo {
        Mqgmo {
            version: 2,
            options: options | GetOptions::FAIL_IF_QUIESCING,
            match_options: MatchOptions::CORREL_ID,
            ..Mqgmo::default()
        }
    }

    /// Looks up the sync message.
    pub(crate) async fn find(&mut self, link: &mut Link) -> Result<SyncLookup, LinkError> {
        match self.browse(link).await? {
            SyncLookup::None if !self.has_no_uncommitted_changes(link).await? => {
                Ok(SyncLookup::UncommittedChanges)
            }
            // Browse again, because an old unit of work may have been committed since the first browse. No
            // unit of work can add the message after this browse, because the queue would have shown
            // uncommitted changes.
            SyncLookup::None => self.browse(link).await,
            found => Ok(found),
        }
    }

    /// Browses for the sync message. The browse finds nothing while an open unit of work has retrieved the
    /// message. A destructive get is avoided, because its unit of work, if left open by a disconnect, would
    /// make the queue look cleared.
    async fn browse(&mut self, link: &mut Link) -> Result<SyncLookup, LinkError> {
        let md = Mqmd { correl_id: self.key.correl_id(), ..Mqmd::default() };
        let gmo = Self::correl_id_gmo(GetOptions::BROWSE_FIRST);
        let message = link.connection.get_whole(self.handle, md, gmo).await?;
        let Some(message) = message else { return Ok(SyncLookup::None) };
        Ok(match self.key.decode_body(&message.data) {
            Some((number, entries)) => {
                self.current = Some(message.md.msg_id);
                SyncLookup::Message { number, entries }
            }
            None => SyncLookup::Foreign,
        })
    }

    /// Puts a new sync message and removes the old one, in the open unit of work. Returns `false` if the old
    /// one was missing, in which case the unit of work must be backed out.
    pub(crate) async fn replace(
        &mut self,
        link: &mut Link,
        number: u64,
        entries: &[Id],
    ) -> Result<bool, LinkError> {
        let md = Mqmd {
            format: FormatName::NONE,
            persistence: Persistence::PERSISTENT,
            expiry: -1,
            correl_id: self.key.correl_id(),
            ..Mqmd::default()
        };
        let options = PutOptions::SYNCPOINT | PutOptions::NEW_MSG_ID | PutOptions::FAIL_IF_QUIESCING;
        let pmo = Mqpmo { options, ..Mqpmo::default() };
        let put = link.connection.put(self.handle, md, pmo, self.key.encode_body(number, entries)).await?;
        self.next = Some(put.md.msg_id);
        let Some(current) = self.current else { return Ok(true) };
        // A shared queue on z/OS has one index. With INDXTYPE(CORRELID) it finds a MsgId only together with
        // the CorrelId.
        let md = Mqmd { msg_id: current, correl_id: self.key.correl_id(), ..Mqmd::default() };
        let mut gmo = Self::correl_id_gmo(GetOptions::SYNCPOINT | GetOptions::ACCEPT_TRUNCATED_MSG);
        gmo.match_options |= MatchOptions::MSG_ID;
        Ok(link.connection.get(self.handle, md, gmo, 0).await?.is_some())
    }

    /// Records that the unit of work with the last [`Self::replace`] was committed.
    pub(crate) fn record_commit(&mut self) {
        if let Some(next) = self.next.take() {
            self.current = Some(next);
        }
    }

    /// Records that the open unit of work was backed out.
    pub(crate) fn record_backout(&mut self) {
        self.next = None;
    }

    /// Returns `true` if the queue has no uncommitted changes: its depth before and after browsing equals the
    /// number of messages browsed.
    async fn has_no_uncommitted_changes(&self, link: &mut Link) -> Result<bool, LinkError> {
        let before = self.depth(link).await?;
        let mut found = 0;
        let mut position = GetOptions::BROWSE_FIRST;
        while self.browse_any(link, position).await? {
            found += 1;
            position = GetOptions::BROWSE_NEXT;
        }
        Ok(before == found && self.depth(link).await? == found)
    }

    /// Moves the browse cursor to the first or next message of any key, and returns whether there is one.
    pub(crate) async fn browse_any(&self, link: &mut Link, position: GetOptions) -> Result<bool, LinkError> {
        let mut gmo = Self::correl_id_gmo(position | GetOptions::ACCEPT_TRUNCATED_MSG);
        gmo.match_options = MatchOptions::empty();
        Ok(link.connection.get(self.handle, Mqmd::default(), gmo, 0).await?.is_some())
    }

    pub(crate) fn handle(&self) -> i32 {
        self.handle
    }

    /// Returns the queue's depth, including the sync messages of other keys.
    pub(crate) async fn depth(&self, link: &mut Link) -> Result<i32, LinkError> {
        let selectors = vec![Selector::IA_CURRENT_Q_DEPTH];
        let inquired = link.connection.inquire(self.handle, selectors, 0).await?;
        Ok(inquired.ints.first().copied().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(source: &str, direction: SyncDirection) -> SyncKey {
        SyncKey { store: [7; 16], source: source.to_owned(), direction }
    }

    #[test]
    fn keys_differ_by_store_source_and_direction() {
        let hq = key("hq", SyncDirection::Source);
        let others = [
            key("hq", SyncDirection::Outbox),
            key("branch", SyncDirection::Source),
            SyncKey { store: [8; 16], ..hq.clone() },
        ];
        for other in others {
            assert_ne!(hq.correl_id(), other.correl_id());
            assert_eq!(other.decode_body(&hq.encode_body(7, &[])), None);
        }
    }

    #[test]
    fn body_round_trips_and_rejects_wrong_length() {
        let key = key("hq", SyncDirection::Outbox);
        let entries = [Id::new(1, 2), Id::new(3, 4)];
        let body = key.encode_body(42, &entries);
        assert_eq!(key.decode_body(&body), Some((42, entries.to_vec())));
        for length in 0..body.len() {
            assert_eq!(key.decode_body(&body[..length]), None, "{length}");
        }
        assert_eq!(key.decode_body(&[&body[..], b"x"].concat()), None);
    }
}
