//! The values that a store generates at its first start: its identity, the queue manager's id and the hash
//! key.

use std::path::Path;

use jiff::Timestamp;
use mq_wire::{Chars, QMgrName};
use store::{Batch, Commit, Recovered};

use crate::clock::ClockReading;

/// The gateway's own keys in the key-value state begin with `g`.
const IDENTITY: &[u8] = b"gidentity";
const QMGR_ID: &[u8] = b"gqmid";
const HASH_KEY: &[u8] = b"ghash";
/// The format of the creation time that follows the name in a queue manager's id.
const CREATED_SUFFIX: &str = "_YYYY-MM-DD_hh.mm.ss";

/// The identifiers that a store generates at its first start.
#[derive(Debug, Clone)]
pub(crate) struct Identity {
    /// Identifies the store in uids (exactly-once.md#general-rules).
    pub(crate) store: [u8; 16],
    /// The queue manager's QMID: its name and creation time.
    pub(crate) qmgr_id: Chars<48>,
    /// The key for hashing MsgId and CorrelId.
    pub(crate) hash_key: [u64; 2],
}

impl Identity {
    /// Returns the recovered identity, or generates a new one and adds it to the batch.
    pub(crate) fn recover(
        recovered: &Recovered,
        name: QMgrName,
        now: ClockReading,
        batch: &mut Batch,
    ) -> anyhow::Result<Self> {
        let found = |key: &[u8]| {
            let index =
                recovered.keyed.binary_search_by(|(candidate, _)| candidate.as_slice().cmp(key)).ok()?;
            recovered.keyed.get(index).map(|(_, value)| value.clone())
        };
        if let (Some(store), Some(qmgr_id), Some(hash_key)) =
            (found(IDENTITY), found(QMGR_ID), found(HASH_KEY))
        {
            let word = |range: std::ops::Range<usize>| -> anyhow::Result<u64> {
                let bytes = hash_key.get(range).and_then(|bytes| bytes.try_into().ok());
                Ok(u64::from_be_bytes(
                    bytes.ok_or_else(|| anyhow::anyhow!("the store's hash key is damaged"))?,
                ))
            };
            let mut identity = Self {
                store: store[..]
                    .try_into()
                    .map_err(|_| anyhow::anyhow!("the store's identity is damaged"))?,
                qmgr_id: Chars::truncated(&String::from_utf8_lossy(&qmgr_id)),
                hash_key: [word(0..8)?, word(8..16)?],
            };
            if recovered.restored {
                // Ids issued after the backup are unknown here and will be reused, so a new identity keeps
                // the new uids distinct (exactly-once.md#general-rules). The device store keeps the old
                // identity for older messages, and the queue manager's id does not change.
                identity.store = random()?;
                tracing::warn!("starting from a restored backup; the store has a new identity");
                let mut commit = Commit::default();
                commit.set(IDENTITY, identity.store.to_vec());
                batch.commit(commit);
            }
            return Ok(identity);
        }

        let [one, two] = [random::<8>()?, random::<8>()?].map(u64::from_be_bytes);
        let created = Timestamp::from_millisecond(i64::try_from(now.wall_ms)?)?;
        let identity = Self {
            store: random()?,
            qmgr_id: Chars::truncated(&format!("{name}_{}", created.strftime("%Y-%m-%d_%H.%M.%S"))),
            hash_key: [one, two],
        };
        let mut commit = Commit::default();
        commit.set(IDENTITY, identity.store.to_vec());
        commit.set(QMGR_ID, identity.qmgr_id.text().into_bytes());
        commit.set(HASH_KEY, identity.origin());
        batch.commit(commit);
        Ok(identity)
    }

    /// Returns random bytes that a store shares only with its backups and restored copies.
    pub(crate) fn origin(&self) -> Vec<u8> {
        self.hash_key.iter().flat_map(|word| word.to_be_bytes()).collect()
    }

    /// Returns the [origin](Self::origin) of a stopped store. Reads the whole store.
    pub(crate) fn read_origin(data: &Path) -> Option<Vec<u8>> {
        store::tools::read_key(data, HASH_KEY).ok()?
    }

    /// Returns the queue manager name from the id in a stopped store, or `None` if a long name made the id
    /// overflow. Reads the whole store.
    pub(crate) fn read_queue_manager_name(data: &Path) -> Option<String> {
        let id = store::tools::read_key(data, QMGR_ID).ok()??;
        let id = String::from_utf8(id).ok()?;
        let (name, created) = id.split_at_checked(id.len().checked_sub(CREATED_SUFFIX.len())?)?;
        created.starts_with('_').then(|| name.to_owned())
    }
}

fn random<const N: usize>() -> anyhow::Result<[u8; N]> {
    let mut bytes = [0; N];
    crate::system::random(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use mq_wire::QName;
    use mqe::StoreIdentity;
    use mqe::area::{Area, AreaSettings, MessageState, Onboarding};
    use mqe::{DeviceMessage, DeviceName};
    use store::Store;
    use store::mem::MemStore;

    use super::*;

    /// Simulates a start: recovers the identity and the device store, and adds one message.
    fn start(store: &mut MemStore, recovered: &Recovered) -> (Identity, Area) {
        let (now, name) = (crate::clock::now(), QMgrName::new("GATE1").unwrap());
        let mut batch = store.begin();
        let identity = Identity::recover(recovered, name, now, &mut batch).unwrap();
        let settings = AreaSettings {
            onboarding: Onboarding { patterns: vec!["DEV*".to_owned()], devices_max: 10 },
            ..AreaSettings::new(name, StoreIdentity(identity.store))
        };
        let now = mqe::Now { wall_ms: now.wall_ms, instant: now.instant };
        let mut area = Area::new(settings, recovered, now, &mut batch).unwrap();
        let unit = batch.new_unit();
        let device = DeviceName::new("DEV1").unwrap();
        let message = DeviceMessage::new(QName::new("ORDERS").unwrap(), "one".into());
        area.accept(now, &device, &message, unit, &mut batch).unwrap();
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        area.seal_unit(now, unit, &mut commit);
        batch.commit(commit);
        area.on_commit(now, unit, &mut batch, &mut Vec::new());
        store.submit(batch);
        (identity, area)
    }

    fn identities(area: &Area) -> Vec<[u8; 16]> {
        let device = DeviceName::new("DEV1").unwrap();
        let named = area.messages(&device).unwrap();
        named
            .inspect(|view| assert_eq!(view.state, MessageState::Waiting))
            .map(|view| view.uid.store.0)
            .collect()
    }

    #[test]
    fn restore_renews_identity_for_new_messages() {
        let (mut store, recovered) = MemStore::new(None);
        let (first, _) = start(&mut store, &recovered);
        let (mut store, recovered) = store.restart();
        let (again, area) = start(&mut store, &recovered);
        assert_eq!(again.store, first.store);
        assert_eq!(identities(&area), [first.store; 2]);
        let (mut store, mut recovered) = store.restart();
        recovered.restored = true;
        let (restored, area) = start(&mut store, &recovered);
        assert_ne!(restored.store, first.store);
        assert_eq!((restored.qmgr_id, restored.hash_key), (first.qmgr_id, first.hash_key));
        assert_eq!(identities(&area), [first.store, first.store, restored.store]);
        // The next start is not a restore, so it keeps the new identity.
        let (mut store, recovered) = store.restart();
        let (after, area) = start(&mut store, &recovered);
        assert_eq!(after.store, restored.store);
        assert_eq!(identities(&area), [first.store, first.store, restored.store, restored.store]);
    }
}
