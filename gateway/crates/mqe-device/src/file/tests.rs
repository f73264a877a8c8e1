//! Tests of [`FileStore`]: durable writes are recovered, wherever the file is truncated.

use mq_wire::{QMgrName, QName};
use mqe::device_end::OutboxPut;
use mqe::frame::Refusal;
use mqe::{DeviceMessage, Incarnation, Sequence, SessionId, Uid};
use proptest::prelude::*;

use super::*;

fn device() -> DeviceName {
    "DEV00001".parse().unwrap()
}

fn uid(number: u64) -> Uid {
    Uid { store: mqe::StoreIdentity([7; 16]), id: store_types::Id::from_u64(number) }
}

fn queue() -> QName {
    "Q".parse().unwrap()
}

fn received_message_entries(number: u64, payload: &[u8]) -> Vec<Entry> {
    let message = DeviceMessage::new(queue(), payload.to_vec().into());
    let (envelope, payload) = (message.envelope(), message.payload);
    let record = DeviceRecord::Noted { uid: uid(number), envelope, payload };
    vec![Entry::Record(record), Entry::Deliveries(uid(number), 3)]
}

fn put(sequence: u64, payload: &[u8]) -> Entry {
    let put = OutboxPut {
        queue: queue(),
        queue_manager: QMgrName::BLANK,
        envelope: DeviceMessage::new(queue(), payload.to_vec().into()).envelope(),
        payload: payload.to_vec().into(),
    };
    Entry::Record(DeviceRecord::Put { sequence: Sequence(sequence), put })
}

#[tokio::test]
async fn long_refused_put_keeps_its_file_until_it_is_removed() {
    let directory = tempfile::tempdir().unwrap();
    let open = || FileStore::open(directory.path(), device()).unwrap();
    let files = || fs::read_dir(directory.path().join("outbox")).unwrap().count();
    let payload = vec![7; mqe::device_end::LONG_PUT_BYTES + 1];
    let mut store = open();
    let mut uids = Vec::new();
    for sequence in [1, 2].map(Sequence) {
        store.write(vec![put(sequence.0, &payload)]).await.unwrap();
        let kept = crate::refused::RefusedPuts::entry(sequence, mq_wire::Reason::FORMAT_ERROR);
        let Entry::Record(DeviceRecord::Refused { uid, .. }) = kept else { panic!("{kept:?}") };
        uids.push(uid);
        store.write(vec![kept, Entry::Record(DeviceRecord::PutDecided { sequence })]).await.unwrap();
    }
    for _ in 0..2 {
        drop(store);
        store = open();
        let refused = store.content().refused.list();
        assert!(refused.len() == 2 && refused.iter().all(|kept| kept.put.message.payload == payload));
        store.compact().await.unwrap();
    }
    store.write(vec![Entry::Used(vec![uids[0]])]).await.unwrap();
    assert_eq!(files(), 1);

    // An older release removes the file.
    drop(store);
    fs::remove_file(directory.path().join("outbox/2")).unwrap();
    assert_eq!(open().content().refused.list(), []);
}

/// Returns a typical sequence of a device's writes.
fn sample_writes() -> Vec<Vec<Entry>> {
    let resuming = DeviceRecord::Resuming { incarnation: Incarnation(1), session: SessionId(9) };
    vec![
        vec![Entry::Record(resuming)],
        [received_message_entries(1, b"one"), received_message_entries(2, b"two")].concat(),
        vec![put(1, b"up"), put(2, b"and up"), Entry::Used(vec![uid(1)])],
        vec![Entry::Record(DeviceRecord::Forgotten(vec![uid(1), uid(2)]))],
        received_message_entries(3, b"three"),
        vec![Entry::Record(DeviceRecord::Refused { uid: uid(4), refusal: Refusal::Released })],
        vec![Entry::Record(DeviceRecord::PutDecided { sequence: Sequence(1) }), Entry::Used(vec![uid(2)])],
    ]
}

fn content(writes: &[Vec<Entry>]) -> StoreContent {
    let mut content = StoreContent::default();
    writes.iter().flatten().for_each(|entry| content.apply(entry));
    content
}

async fn write_all(directory: &Path, writes: &[Vec<Entry>]) -> FileStore {
    let mut store = FileStore::open(directory, device()).unwrap();
    for entries in writes {
        store.write(entries.clone()).await.unwrap();
    }
    store
}

/// Returns the observable part of a `StoreContent`, without its internal positions.
fn observable(content: &StoreContent) -> (mqe::device_end::DeviceState, Vec<crate::StoredMessage>) {
    (content.state.clone(), content.unused().cloned().collect())
}

#[tokio::test]
async fn writes_survive_reopen() {
    let directory = tempfile::tempdir().unwrap();
    let store = write_all(directory.path(), &sample_writes()).await;
    assert_eq!(*store.content(), content(&sample_writes()));
    drop(store);
    let store = FileStore::open(directory.path(), device()).unwrap();
    assert_eq!(*store.content(), content(&sample_writes()));
    let unused: Vec<_> = store.content().unused().map(|stored| (stored.uid, stored.deliveries)).collect();
    assert_eq!(unused, [(uid(3), 3)]);
}

#[tokio::test]
async fn truncated_file_keeps_complete_writes() {
    let directory = tempfile::tempdir().unwrap();
    let history = sample_writes();
    // The offset at which each write ends.
    let mut ends = vec![HEADER_BYTES];
    let mut store = FileStore::open(directory.path(), device()).unwrap();
    for entries in &history {
        store.write(entries.clone()).await.unwrap();
        ends.push(store.length());
    }
    drop(store);
    let path = log_path(directory.path());
    let complete = fs::read(&path).unwrap();
    for length in HEADER_BYTES..=complete.len() {
        fs::write(&path, &complete[..length]).unwrap();
        let writes = ends.iter().filter(|end| **end <= length).count() - 1;
        let mut store = FileStore::open(directory.path(), device()).unwrap();
        assert_eq!(*store.content(), content(&history[..writes]), "truncated at {length}");
        assert_eq!(store.length(), ends[writes], "truncated at {length}");
        // The store accepts further writes after recovery.
        store.write(received_message_entries(99, b"later")).await.unwrap();
        let expected = observable(store.content());
        drop(store);
        let store = FileStore::open(directory.path(), device()).unwrap();
        assert_eq!(observable(store.content()), expected, "truncated at {length}");
    }
}

#[tokio::test]
async fn corruption_before_the_end_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    drop(write_all(directory.path(), &sample_writes()).await);
    let path = log_path(directory.path());
    let mut bytes = fs::read(&path).unwrap();
    bytes[HEADER_BYTES + GROUP_HEADER_BYTES + 1] ^= 1;
    fs::write(&path, &bytes).unwrap();
    let error = FileStore::open(directory.path(), device()).unwrap_err();
    assert!(matches!(error, StateError::Damaged { offset: HEADER_BYTES, .. }), "{error}");
    // An invalid header is also reported as damage.
    fs::write(&path, b"something else").unwrap();
    let error = FileStore::open(directory.path(), device()).unwrap_err();
    assert!(matches!(error, StateError::Damaged { offset: 0, .. }), "{error}");
}

#[tokio::test]
async fn rejects_second_owner_and_other_device() {
    let directory = tempfile::tempdir().unwrap();
    let store = FileStore::open(directory.path(), device()).unwrap();
    let error = FileStore::open(directory.path(), device()).unwrap_err();
    assert!(matches!(error, StateError::InUse { .. }), "{error}");
    drop(store);
    let error = FileStore::open(directory.path(), "DEV00002".parse().unwrap()).unwrap_err();
    assert!(error.to_string().contains("DEV00001"), "{error}");
}

#[tokio::test]
async fn large_file_is_compacted() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = write_all(directory.path(), &sample_writes()).await;
    let payload = vec![b'x'; 100_000];
    for number in 100..150 {
        store.write(received_message_entries(number, &payload)).await.unwrap();
        let uids = vec![uid(number)];
        store
            .write(vec![Entry::Record(DeviceRecord::Forgotten(uids.clone())), Entry::Used(uids)])
            .await
            .unwrap();
        assert!(store.length() <= COMPACT_BYTES_MIN + payload.len() + 1024, "{}", store.length());
    }
    let expected = observable(store.content());
    drop(store);
    let mut store = FileStore::open(directory.path(), device()).unwrap();
    assert_eq!(observable(store.content()), expected);
    store.write(received_message_entries(200, b"more")).await.unwrap();
    let expected = observable(store.content());
    drop(store);
    // A crash during compaction leaves a partial new file, which must be ignored.
    fs::write(new_path(directory.path()), b"MQEDE").unwrap();
    let store = FileStore::open(directory.path(), device()).unwrap();
    assert_eq!(observable(store.content()), expected);
}

fn entry() -> impl Strategy<Value = Vec<Entry>> {
    prop_oneof![
        (1_u64..20).prop_map(|number| received_message_entries(number, b"payload")),
        (1_u64..20).prop_map(|number| vec![Entry::Record(DeviceRecord::Forgotten(vec![uid(number)]))]),
        (1_u64..20).prop_map(|number| vec![Entry::Used(vec![uid(number)])]),
        (1_u64..20).prop_map(|sequence| vec![put(sequence, b"up")]),
        (1_u64..20)
            .prop_map(|number| vec![Entry::Record(DeviceRecord::PutDecided { sequence: Sequence(number) })]),
    ]
}

proptest! {
    #[test]
    fn snapshot_rebuilds_same_content(writes in proptest::collection::vec(entry(), 0..40)) {
        let content = content(&writes);
        prop_assert_eq!(observable(&self::content(&[content.snapshot()])), observable(&content));
    }

    #[test]
    fn groups_round_trip(writes in proptest::collection::vec(entry(), 1..10)) {
        let entries = writes.concat();
        let mut bytes = BytesMut::new();
        encode_group(&entries, &mut bytes);
        prop_assert_eq!(decode_group(&bytes), Some((entries, bytes.len())));
    }
}
