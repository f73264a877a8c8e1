//! A device's durable state: its incarnation and session, the messages that it stored or refused without an
//! acknowledgement, and its outbox.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mq_wire::{QMgrName, QName};

use super::record::DeviceRecord;
use crate::frame::Refusal;
use crate::{Incarnation, Sequence, SessionId, StoreIdentity, Uid};

/// A put that has no outcome yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutboxPut {
    /// The destination queue.
    pub queue: QName,
    /// The destination queue manager. If blank, the gateway's own queue manager resolves the queue.
    pub queue_manager: QMgrName,
    /// The encoded message without its payload.
    pub envelope: Bytes,
    /// The payload.
    pub payload: Bytes,
}

/// A device's durable protocol state, which results from applying its records in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceState {
    /// The incarnation of the device's store. It is 0 before the first WELCOME, and after the store was lost.
    pub incarnation: Incarnation,
    /// The session in which the device last sent RESUME.
    pub session: SessionId,
    /// Stored messages whose confirm has not been acknowledged.
    pub noted: BTreeSet<Uid>,
    /// Refusals that have not been acknowledged.
    pub refusals: BTreeMap<Uid, Refusal>,
    /// Puts without an outcome.
    pub outbox: BTreeMap<Sequence, OutboxPut>,
    /// The next put's number. Numbers are never reused within an incarnation.
    pub next_sequence: Sequence,
    /// The identity of the gateway store that assigned the incarnation.
    pub giver: Option<StoreIdentity>,
    /// The `host:port` to which a REDIRECT has sent the device.
    pub address: Option<String>,
}

impl Default for DeviceState {
    fn default() -> Self {
        Self {
            incarnation: Incarnation(0),
            session: SessionId(0),
            noted: BTreeSet::new(),
            refusals: BTreeMap::new(),
            outbox: BTreeMap::new(),
            next_sequence: Sequence(1),
            giver: None,
            address: None,
        }
    }
}

impl DeviceState {
    /// Applies a record.
    pub fn apply(&mut self, record: &DeviceRecord) {
        match record {
            DeviceRecord::Resuming { incarnation, session } => {
                (self.incarnation, self.session) = (*incarnation, *session);
            }
            DeviceRecord::Noted { uid, .. } => {
                self.noted.insert(*uid);
            }
            DeviceRecord::Forgotten(uids) => {
                uids.iter().for_each(|uid| {
                    self.noted.remove(uid);
                });
            }
            DeviceRecord::Refused { uid, refusal } => {
                self.refusals.insert(*uid, *refusal);
            }
            DeviceRecord::RefusalAnswered { uid } => {
                self.refusals.remove(uid);
            }
            DeviceRecord::Put { sequence, put } => {
                self.outbox.insert(*sequence, put.clone());
                self.next_sequence = self.next_sequence.max(Sequence(sequence.0.saturating_add(1)));
            }
            DeviceRecord::PutDecided { sequence } => {
                self.outbox.remove(sequence);
                if self.outbox.is_empty() {
                    // An emptied map keeps a node of 2 KiB.
                    self.outbox = BTreeMap::new();
                }
            }
            DeviceRecord::NextSequence(sequence) => self.next_sequence = self.next_sequence.max(*sequence),
            DeviceRecord::Giver(issuer) => self.giver = Some(*issuer),
            DeviceRecord::Address(address) => self.address.clone_from(address),
        }
    }

    /// Returns records that rebuild this state, for compacting a file. They omit the contents of stored
    /// messages, so the caller must also keep each [`DeviceRecord::Noted`] that the application has not
    /// consumed.
    pub fn snapshot(&self) -> Vec<DeviceRecord> {
        let (incarnation, session) = (self.incarnation, self.session);
        let mut records = vec![
            DeviceRecord::Resuming { incarnation, session },
            DeviceRecord::NextSequence(self.next_sequence),
        ];
        records.extend(self.giver.map(DeviceRecord::Giver));
        records.extend(self.address.is_some().then(|| DeviceRecord::Address(self.address.clone())));
        let noted = self.noted.iter();
        records.extend(noted.map(|uid| DeviceRecord::Noted {
            uid: *uid,
            envelope: Bytes::new(),
            payload: Bytes::new(),
        }));
        let refused = self.refusals.iter();
        records.extend(refused.map(|(uid, refusal)| DeviceRecord::Refused { uid: *uid, refusal: *refusal }));
        let puts = self.outbox.iter();
        records
            .extend(puts.map(|(sequence, put)| DeviceRecord::Put { sequence: *sequence, put: put.clone() }));
        records
    }
}
