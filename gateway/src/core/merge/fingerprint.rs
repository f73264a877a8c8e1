//! Recognises a message in both histories of a store.
//!
//! An id alone is not enough, because both histories assign the same ids and MsgIds after the fork. A transfer
//! from a transmission queue to a device also changes the id, so these messages are identified by what the
//! application put. Fingerprints are stored: a change to their input would merge old copies again.

use std::collections::HashMap;

use bytes::Bytes;
use mq_wire::{Coding, FormatName, Mqmd, Reader};
use mqe::outbox::is_outbox;
use mqe::{DeviceMessage, DeviceName};
use mqe_exits::{Direction, ExitMessage, Origin};
use qmgr::TransactionalPut;
use sha2::{Digest, Sha256};
use store::{Id, Record};

use crate::core::undelivered::letter::split_xqh;

/// The first half of a SHA-256 hash of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Fingerprint(pub(super) [u8; 16]);

/// A multiset of fingerprints. An application that sets its own MsgId can put identical messages.
#[derive(Debug, Default)]
pub(super) struct Fingerprints(HashMap<Fingerprint, u32>);

impl Fingerprint {
    /// Computes the fingerprint of a record. `device` is its owner, if that is a device.
    pub(super) fn of(id: Id, device: Option<DeviceName>, record: &Record) -> Self {
        match original_put(device, record)
            .filter(|put| !put.md.msg_id.is_none() && !put.md.put_time.is_blank())
        {
            Some(TransactionalPut { queue, q_mgr, md, body }) => Self::hash(&[
                queue.trimmed(),
                q_mgr.trimmed(),
                &md.msg_id.0,
                &md.correl_id.0,
                md.put_date.trimmed(),
                md.put_time.trimmed(),
                &md.msg_seq_number.to_be_bytes(),
                &md.offset.to_be_bytes(),
                &body,
            ]),
            None => {
                let device = device.as_ref().map_or(&[][..], |device| device.trimmed());
                Self::hash(&[&id.as_u64().to_be_bytes(), device, &record.envelope, &record.body])
            }
        }
    }

    fn hash(parts: &[&[u8]]) -> Self {
        let mut hash = Sha256::new();
        for part in parts {
            hash.update((part.len() as u64).to_be_bytes());
            hash.update(part);
        }
        let hash = hash.finalize();
        Self(std::array::from_fn(|at| hash[at]))
    }
}

impl Fingerprints {
    pub(super) fn decode(values: &[Bytes]) -> Self {
        let mut all = Self::default();
        values
            .iter()
            .flat_map(|value| value.as_chunks::<16>().0)
            .for_each(|bytes| all.add(Fingerprint(*bytes)));
        all
    }

    pub(super) fn add(&mut self, fingerprint: Fingerprint) {
        *self.0.entry(fingerprint).or_default() += 1;
    }

    /// Removes one occurrence, and returns whether there was one.
    pub(super) fn take(&mut self, fingerprint: Fingerprint) -> bool {
        self.0.get_mut(&fingerprint).filter(|count| **count > 0).map(|count| *count -= 1).is_some()
    }
}

/// Returns the application's put, if the record is on a transmission queue or belongs to a device.
fn original_put(device: Option<DeviceName>, record: &Record) -> Option<TransactionalPut> {
    if let Some(device) = device {
        let message = DeviceMessage::from_envelope(&record.envelope, record.body.clone()).ok()?;
        let (queue, q_mgr) = message.address(&device);
        let (md, body) = message.to_mq_with_descriptor(message.descriptor.clone());
        return Some(TransactionalPut { queue, q_mgr, md, body });
    }
    let md = Mqmd::decode(&mut Reader::new(&record.envelope, Coding::NATIVE)).ok();
    let md = md.filter(|md| !is_outbox(record.owner) && md.format == FormatName::XMIT_Q_HEADER)?;
    let (xqh, body) =
        split_xqh(ExitMessage::new(Origin::new("", Direction::FromMq), md, record.body.clone()))?;
    Some(TransactionalPut { queue: xqh.remote_q_name, q_mgr: xqh.remote_q_mgr_name, md: xqh.msg_desc, body })
}
