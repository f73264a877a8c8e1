//! Tests of merging a lost history. Each copies a running store, lets the two diverge, and merges.

use std::fs;
use std::path::{Path, PathBuf};

use mq_wire::{MsgId, Persistence};
use mqe::DeviceMessage;
use mqe::outbox::{EntryKind, OutboxEntry};
use store::{Commit, Location, RecoveredMessage};
use tempfile::TempDir;

use super::*;
use crate::core::admission::transfer::transfer;
use crate::core::merge::copy::{Owner, StoreCopy};
use crate::core::unit::Unit;
use crate::core::{RemoteBatch, reply_token};
use crate::service::Offline;
use crate::settings::Config;

const QUEUE: &str = "DEV.QUEUE.1";
const SOURCE: &str = "[[source]]\nname = \"hq\"\nconnect = \"CHANNEL/TCP/127.0.0.1(1)\"\n";
/// The fork point that selects every message.
const START: Location = Location { segment: 0, offset: 0, record: 0 };

/// An open store, with one connected application.
struct Node {
    offline: Offline,
    directory: TempDir,
}

fn config(directory: &Path, settings: &str) -> Config {
    let (mut config, problems) = Config::parse(Path::new("test.toml"), settings);
    assert!(problems.is_empty(), "{problems:?}");
    config.store.directory = directory.to_owned();
    config
}

fn device(text: &str) -> DeviceName {
    DeviceName::new(text).unwrap()
}

fn persistent() -> Mqmd {
    Mqmd { persistence: Persistence::PERSISTENT, ..Mqmd::default() }
}

/// Returns a put whose text can be found after any headers.
fn put_request(address: &str, md: Mqmd, text: &str) -> qmgr::Put1Request {
    let od = Mqod {
        object_name: ObjectName(Chars::truncated(address)),
        object_q_mgr_name: if address.contains('%') { name("GATE1") } else { QMgrName::BLANK },
        ..Mqod::default()
    };
    let pmo = Mqpmo { options: PutOptions::NO_SYNCPOINT, ..Mqpmo::default() };
    let body = Bytes::from(format!("|{text}"));
    qmgr::Put1Request { od, md, pmo, body, passed: None, properties: qmgr::Properties::default() }
}

/// Locks the messages on the transmission queue, and resolves their destinations.
fn lock_deliveries(core: &mut Core, turn: &Turn) -> VecDeque<Transfer> {
    let queue = QName::new("GATE1").unwrap();
    let locked =
        core.stores.queue_manager.lock_next(turn.qmgr_now(), &queue, LOCK_OWNER, 1_000, 1 << 30).unwrap();
    let body = |locked: &qmgr::LockedMessage| LockedBody {
        body: core.storage.store().body(locked.id, locked.place),
        length: locked.body_length as usize,
        expiry_ms: locked.expiry_ms,
    };
    Harness::deliveries(&locked.iter().map(body).collect::<Vec<_>>()).into()
}

impl Node {
    fn new() -> Self {
        Self::open(TempDir::new().unwrap(), SOURCE)
    }

    fn open(directory: TempDir, settings: &str) -> Self {
        let node = Self { offline: Offline::open(config(directory.path(), settings)).unwrap(), directory };
        node.call(connect());
        node
    }

    fn close(self) -> TempDir {
        self.offline.close().unwrap();
        self.directory
    }

    fn apply<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut Core, &mut Turn) -> T + Send + Sync + 'static,
    ) -> T {
        self.offline.merger().apply(change).unwrap()
    }

    fn call(&self, verb: Verb) {
        let call = MqCommand::Call { conn: APPLICATION, call: CallId(1), verb };
        self.apply(|core, turn| core.apply(Command::Mq(call), turn));
    }

    fn mqsc(&self, command: &str) {
        let answer = self.offline.mqsc(&command.into()).unwrap();
        assert!(!answer.failed, "{}", answer.text);
    }

    fn put(&self, address: &str, text: &str) {
        self.call(Verb::Put1(Box::new(put_request(address, persistent(), text))));
    }

    /// Moves all messages from the transmission queue to their devices.
    fn transfer(&self) {
        let result = self.apply(|core, turn| {
            let deliveries = lock_deliveries(core, turn);
            transfer(LOCK_OWNER, deliveries, &mut core.placement, &mut core.stores, turn)
        });
        assert!(result.refused.is_empty(), "{:?}", result.refused);
    }

    fn send(&self, device: &str, text: &str) {
        self.put(&format!("ORDERS%{device}"), text);
        self.transfer();
    }

    /// Writes a message in a unit of its own.
    fn write(&self, text: &str, write: fn(DeviceMessage, &mut Unit<'_>)) {
        let body = Bytes::from(format!("|{text}"));
        let message = DeviceMessage::from_mq(QName::new("IN").unwrap(), name("HQ"), &persistent(), body, 0);
        self.apply(move |core, turn| {
            let mut unit = Unit::begin(&mut core.stores, turn);
            write(message, &mut unit);
            unit.commit(&mut core.placement);
        });
    }

    fn put_in_outbox(&self, text: &str) {
        self.write(text, |message, unit| {
            let entry = OutboxEntry { kind: EntryKind::Put, device: None, q_mgr: name("HQ"), message };
            unit.add_outbox_entry("hq", None, &entry).unwrap();
        });
    }

    /// Copies the files of the running store, as a crash would leave them.
    fn snapshot(&self) -> TempDir {
        let copy = TempDir::new().unwrap();
        for file in store_files(self.directory.path()) {
            let target = copy.path().join(&file);
            fs::create_dir_all(target.parent().unwrap()).unwrap();
            fs::copy(self.directory.path().join(file), target).unwrap();
        }
        copy
    }

    /// Starts another history on this one's current state. Returns it and the fork point.
    fn fork(&self, settings: &str) -> (Self, Location) {
        let last = self.apply(|core, _| core.storage.store().stat().by_segment.pop().unwrap());
        let from = Location { segment: last.number, offset: last.bytes as u32, record: 0 };
        (Self::open(self.snapshot(), settings), from)
    }

    #[track_caller]
    fn check_merge(&self, copy: &TempDir, from: Location, added: &str, skipped: &str) {
        let report = self.offline.merge(copy.path(), from).unwrap();
        assert_eq!(report.to_string(), format!("messages added: {added}\nmessages skipped: {skipped}"));
        assert!(report.is_complete());
    }
}

/// Lists the files that a node moves aside, relative to the data directory.
fn store_files(directory: &Path) -> Vec<PathBuf> {
    let entries = ["journal", "bodies"].iter().flat_map(|name| fs::read_dir(directory.join(name))).flatten();
    let files = entries.map(|entry| entry.unwrap().path().strip_prefix(directory).unwrap().to_owned());
    let files = files.filter(|file| file.starts_with("bodies") || file.extension().is_some());
    ["format".into(), "checkpoint".into()].into_iter().chain(files).collect()
}

/// A message in a stopped store.
struct Stored {
    owner: String,
    entry: RecoveredMessage,
    record: Record,
}

/// Checks a stopped store, and returns its messages by owner and then in order.
fn stored(directory: &TempDir) -> Vec<Stored> {
    let report = store::tools::check(directory.path()).unwrap();
    assert!(!report.is_damaged(), "{:?}", report.findings);
    let copy = StoreCopy::open(directory.path(), START).unwrap();
    let read = |entry: &RecoveredMessage| {
        let owner = match copy.owner(entry).ok()? {
            Owner::Device { name, is_parked: true, .. } => format!("parked {name}"),
            Owner::Device { name, .. } => name.to_string(),
            Owner::Kept(kept) => kept.address.to_string(),
            Owner::Queue(origin) => origin.queue.to_string(),
            Owner::Outbox(source) => source,
            Owner::Segment => "a segment".to_owned(),
        };
        Some(Stored { owner, entry: *entry, record: Record { file: None, ..copy.read(entry).unwrap() } })
    };
    let mut all: Vec<Stored> = copy.lost.iter().filter_map(read).collect();
    all.sort_by(|one, other| one.owner.cmp(&other.owner));
    all
}

/// Returns each message of a stopped store as `owner: text`.
fn texts(directory: &TempDir) -> Vec<String> {
    let text = |Stored { owner, record, .. }| {
        format!("{owner}: {}", String::from_utf8_lossy(&record.body).rsplit('|').next().unwrap())
    };
    stored(directory).into_iter().map(text).collect()
}

#[test]
fn merged_copies_share_their_body() {
    let (lost, prices) = (Node::new(), "prices".repeat(5_000));
    let (current, from) = lost.fork(SOURCE);
    let devices = ["DEV1", "DEV2", "DEV3"];
    devices.iter().for_each(|device| lost.send(device, &prices));
    current.check_merge(&lost.snapshot(), from, "3 for devices", "none");
    assert!(current.apply(|core, _| core.storage.store().message_bytes_bound()).unwrap() < 32_000);
    assert!(texts(&current.close()) == devices.map(|device| format!("{device}: {prices}")));
}

#[test]
fn half_copied_message_reaches_each_member_once() {
    let devices = "[devices]\nlisted = ['DEV1', 'DEV2', 'DEV3']\n";
    let lost = Node::open(TempDir::new().unwrap(), &format!("{devices}total_messages_max = 2"));
    let (current, from) = lost.fork(devices);
    lost.send("/all", "prices");
    while lost.apply(|core, _| core.stores.area.blocked_fan_outs().count()) == 0 {}
    assert!(current.offline.merge(lost.snapshot().path(), from).unwrap().is_complete());
    while current.apply(|core, _| core.stores.area.pending_fan_outs("all")) > 0 {}
    assert_eq!(texts(&current.close()), ["DEV1: prices", "DEV2: prices", "DEV3: prices"]);
}

#[test]
fn every_kind_of_owner_is_merged_by_name() {
    let lost = Node::new();
    lost.put(QUEUE, "consumed");
    lost.send("DEV1", "shared");
    let (current, from) = lost.fork(SOURCE);
    current.mqsc("CLEAR QLOCAL(DEV.QUEUE.1)");
    current.put(QUEUE, "current");
    current.send("DEV3", "current");
    lost.mqsc("DEFINE QLOCAL(NEW)");
    for queue in [QUEUE, "NEW", "DEV.DEAD.LETTER.QUEUE"] {
        lost.put(queue, "lost");
    }
    lost.send("DEV1", "one");
    lost.send("DEV2", "two");
    lost.send("DEV1", "three");
    lost.put_in_outbox("put");
    lost.write("parked", |message, unit| {
        unit.stores
            .area
            .park(unit.turn.mqe_now(), &device("UNKNOWN"), &message, unit.id, &mut unit.turn.batch)
            .unwrap();
    });
    lost.put("ORDERS%DEV1", "waiting");
    let token = reply_token(&device("DEV1"), &QName::new("REPLY").unwrap());
    lost.apply(move |core, turn| {
        let mut commit = Commit::default();
        core.stores.tokens.add(token, device("DEV1"), QName::new("REPLY").unwrap(), &mut commit).unwrap();
        turn.batch.commit(commit);
    });
    let copy = lost.snapshot();
    fs::write(copy.path().join("mirror"), "").unwrap();
    let files = || store_files(copy.path()).into_iter().map(|file| fs::read(copy.path().join(file)).unwrap());
    let before: Vec<_> = files().collect();

    let added = "3 for devices, 1 parked, 4 on queues, 1 in outboxes";
    let predicted = Offline::predict_merge(copy.path(), from).unwrap();
    assert_eq!(predicted, format!("messages to add, at most: {added}\nmessages to skip: none"));
    current.check_merge(&copy, from, added, "none");
    assert!(files().eq(before), "the copy is unchanged");
    assert!(current.apply(move |core, _| core.stores.tokens.find(&token).is_some()));
    // The snapshot shows that the merge was durable when it returned.
    assert_eq!(
        texts(&current.snapshot()),
        [
            "DEV.DEAD.LETTER.QUEUE: lost",
            "DEV.QUEUE.1: current",
            "DEV.QUEUE.1: lost",
            "DEV1: shared",
            "DEV1: one",
            "DEV1: three",
            "DEV2: two",
            "DEV3: current",
            "GATE1: waiting",
            "NEW: lost",
            "hq: put",
            "parked UNKNOWN: parked"
        ]
    );
}

#[test]
fn messages_are_unchanged_and_cause_no_reports() {
    let lost = Node::new();
    let (current, from) = lost.fork(SOURCE);
    let reply_to_q = QName::new("DEV.QUEUE.2").unwrap();
    let md = Mqmd { priority: 7, expiry: 36_000, report: ReportOptions::COA, reply_to_q, ..persistent() };
    let properties = qmgr::Properties { length: 1, compatible: true };
    let put = qmgr::Put1Request { properties, ..put_request(QUEUE, md.clone(), &"x".repeat(2 << 20)) };
    let tail = put.body.clone();
    let file = lost.apply(move |core, _| core.storage.store().body_files().write(&tail).unwrap());
    lost.call(Verb::Put1File(Box::new(put), file));
    lost.call(Verb::Put1(Box::new(put_request("ORDERS%DEV1", md, "small"))));
    lost.transfer();
    let copy = lost.close();
    current.check_merge(&copy, from, "1 for devices, 3 on queues", "none");
    let current = current.close();
    let (originals, merged) = (stored(&copy), stored(&current));
    assert_eq!(merged.len(), 4, "two messages and their two reports");
    for (original, merged) in originals.iter().zip(&merged) {
        assert!(
            original.record.body == merged.record.body && original.entry.priority == merged.entry.priority
        );
        assert!(merged.entry.expiry_ms.abs_diff(original.entry.expiry_ms) < 100);
        if merged.owner == "DEV1" {
            assert_eq!(merged.record.envelope, original.record.envelope);
        } else {
            let md = |stored: &Stored| Mqmd {
                expiry: 0,
                ..Mqmd::decode(&mut Reader::new(&stored.record.envelope, Coding::NATIVE)).unwrap()
            };
            assert_eq!(md(merged), md(original));
        }
    }
    let extra_attributes = |directory: &TempDir, stored: &Stored| {
        let key = [&b"qs"[..], &stored.entry.id.as_u64().to_be_bytes()].concat();
        store::tools::read_key(directory.path(), &key).unwrap().expect("the message has properties")
    };
    assert_eq!(extra_attributes(&current, &merged[0]), extra_attributes(&copy, &originals[0]));
    assert_eq!(fs::read_dir(current.path().join("bodies")).unwrap().count(), 1);
}

#[test]
fn units_that_are_open_at_the_fork_are_merged() {
    let lost = Node::new();
    lost.put("ORDERS%DEV1", "prepared");
    lost.apply(|core, turn| {
        let deliveries = lock_deliveries(core, turn);
        let ids: Vec<_> = deliveries.iter().map(|transfer| store::Id::from_u64(transfer.key.id)).collect();
        let mut commit = Commit::default();
        core.stores.queue_manager.take_locked(LOCK_OWNER, &ids, &mut commit);
        turn.batch.commit(commit);
        core.remotes.prepare_remote_batch(
            RemoteBatch { source: "hq".to_owned(), deliveries, msg_ids: Vec::new() },
            &mut core.placement,
            &mut core.stores,
            turn,
        );
    });
    let put_in_unit = |text| {
        let pmo = Mqpmo { options: PutOptions::SYNCPOINT, ..Mqpmo::default() };
        lost.call(Verb::Put1(Box::new(qmgr::Put1Request { pmo, ..put_request(QUEUE, persistent(), text) })));
    };
    put_in_unit("consumed");
    lost.call(Verb::Commit);
    put_in_unit("committed later");
    let (current, from) = lost.fork(SOURCE);
    lost.call(Verb::Commit);
    put_in_unit("never committed");
    current.mqsc("CLEAR QLOCAL(DEV.QUEUE.1)");
    current.apply(|core, turn| {
        core.remotes.resolve_remote_batch("hq", 1, false, &mut core.placement, &mut core.stores, turn);
    });
    current.check_merge(&lost.snapshot(), from, "1 for devices, 1 on queues", "none");
    assert_eq!(texts(&current.close()), ["DEV.QUEUE.1: committed later", "DEV1: prepared"]);
}

#[test]
fn held_messages_are_recognised_by_content() {
    let lost = Node::new();
    lost.put(QUEUE, "shared");
    lost.put_in_outbox("shared");
    lost.send("DEV1", "shared");
    lost.put("ORDERS%DEV1", "transferred in both");
    let (current, _) = lost.fork(SOURCE);
    current.transfer();
    let before_transfer = lost.snapshot();
    // After a restart, the lost history assigns the same ids and MsgIds as the current one.
    let lost = Node::open(lost.close(), SOURCE);
    lost.transfer();
    for (node, text) in [(&current, "current"), (&lost, "lost")] {
        node.put(QUEUE, text);
        node.send("DEV1", text);
    }
    // The restart offloads the device's queue.
    let current = Node::open(current.close(), SOURCE);
    current.check_merge(&before_transfer, START, "none", "4 still in the store");
    current.check_merge(&lost.close(), START, "1 for devices, 1 on queues", "4 merged before");
    assert_eq!(texts(&current.close()).len(), 8);
}

#[test]
fn identical_messages_are_counted() {
    let lost = Node::new();
    let md = Mqmd { msg_id: MsgId([1; 24]), put_time: Chars::truncated("12000000"), ..persistent() };
    let pmo = Mqpmo { options: PutOptions::NO_SYNCPOINT | PutOptions::SET_ALL_CONTEXT, ..Mqpmo::default() };
    let put = qmgr::Put1Request { pmo, ..put_request("ORDERS%DEV1", md, "same") };
    let put = || lost.call(Verb::Put1(Box::new(put.clone())));
    put();
    let (current, from) = lost.fork(SOURCE);
    put();
    put();
    current.check_merge(&lost.snapshot(), from, "2 on queues", "none");
    put();
    current.check_merge(&lost.snapshot(), from, "1 on queues", "2 merged before");
    assert_eq!(texts(&current.close()), ["GATE1: same"; 4]);
}

#[test]
fn repeated_merge_adds_nothing_twice() {
    let lost = Node::new();
    lost.put("ORDERS%DEV1", "shared");
    let (current, from) = lost.fork(SOURCE);
    let put = |numbers: std::ops::Range<u32>| {
        lost.apply(|core, turn| {
            for number in numbers {
                let verb =
                    Verb::Put1(Box::new(put_request("ORDERS%DEV1", persistent(), &number.to_string())));
                core.apply(Command::Mq(MqCommand::Call { conn: APPLICATION, call: CallId(1), verb }), turn);
            }
        });
    };
    put(0..300);
    // Merging a shorter copy leaves the same state as an interrupted merge of the longer one.
    let shorter = lost.snapshot();
    put(300..600);
    lost.transfer();
    let longer = lost.close();
    current.check_merge(&shorter, from, "300 on queues", "none");
    let current = Node::open(current.snapshot(), SOURCE);
    current.check_merge(&longer, from, "300 for devices", "1 still in the store, 300 merged before");
    current.mqsc("CLEAR QLOCAL(GATE1)");
    current.apply(|core, turn| core.stores.area.clear(&device("DEV1"), &mut turn.batch).unwrap());
    let current = Node::open(current.close(), SOURCE);
    current.check_merge(&longer, from, "none", "601 merged before");
    current.check_merge(&shorter, from, "none", "300 merged before");
    assert_eq!(texts(&current.close()), [""; 0]);
}

#[test]
fn expired_purged_and_non_persistent_messages_are_skipped() {
    let lost = Node::new();
    let (current, from) = lost.fork(SOURCE);
    let non_persistent = Mqmd { persistence: Persistence::NOT_PERSISTENT, ..Mqmd::default() };
    lost.call(Verb::Put1(Box::new(put_request(QUEUE, non_persistent, "volatile"))));
    lost.send("DEV1", "purged");
    lost.apply(|core, turn| {
        // The device store is not notified of this commit, so it does not delete the expired message.
        let past = mqe::Now { wall_ms: 1, ..turn.mqe_now() };
        let (unit, queue) = (turn.batch.new_unit(), QName::new("IN").unwrap());
        let message = DeviceMessage { expiry_ms: Some(2), ..DeviceMessage::new(queue, Bytes::new()) };
        core.stores.area.accept(past, &device("DEV2"), &message, unit, &mut turn.batch).unwrap();
        turn.batch.commit(Commit { unit: Some(unit), ..Commit::default() });
        // This is the record of a purge that has not deleted anything yet.
        let number = core.stores.area.device_number(&device("DEV1")).unwrap();
        let mut commit = Commit::default();
        commit.set([&b"dX"[..], &number.to_be_bytes()].concat(), u64::MAX.to_be_bytes().to_vec());
        turn.batch.commit(commit);
    });
    current.check_merge(&lost.snapshot(), from, "none", "1 expired, 1 non-persistent, 1 delivered or purged");
}

#[test]
fn limits_neither_refuse_nor_displace() {
    let check = |when_full: &str, added: &str, expected: &[&str]| {
        let lost = Node::new();
        lost.send("DEV1", "shared");
        let (current, from) =
            lost.fork(&format!("[devices]\nmessages_max = 1\nwhen_full = \"{when_full}\"\n"));
        current.mqsc("ALTER QLOCAL(DEV.QUEUE.1) MAXDEPTH(0) PUT(DISABLED)");
        lost.put(QUEUE, "lost");
        lost.send("DEV1", "lost");
        current.check_merge(&lost.close(), from, added, "none");
        assert_eq!(texts(&current.close()), expected);
    };
    check("reject", "1 for devices, 1 on queues", &["DEV.QUEUE.1: lost", "DEV1: shared", "DEV1: lost"]);
    let dead_letter = "DEV.DEAD.LETTER.QUEUE: lost";
    check("drop-oldest", "1 on queues, 1 dead-lettered", &[dead_letter, "DEV.QUEUE.1: lost", "DEV1: shared"]);
}

#[test]
fn removed_device_is_not_revived() {
    let lost = Node::new();
    lost.apply(|core, turn| core.stores.area.add_device(device("PUMP"), &mut turn.batch).unwrap());
    let (current, from) = lost.fork(SOURCE);
    current.apply(|core, turn| {
        core.stores.area.remove_device(&device("PUMP"), &mut turn.batch, &mut Vec::new()).unwrap();
    });
    lost.send("PUMP", "lost");
    current.check_merge(&lost.close(), from, "1 parked", "none");
    assert_eq!(texts(&current.close()), ["parked PUMP: lost"]);
}

#[test]
fn refused_message_is_added_by_a_later_merge() {
    let lost = Node::new();
    let (current, from) = lost.fork("");
    lost.put_in_outbox("no source");
    lost.put(QUEUE, "lost");
    let copy = lost.close();
    current.mqsc("ALTER QMGR DEADQ(' ')");
    let report = current.offline.merge(copy.path(), from).unwrap();
    assert!(!report.is_complete());
    assert!(
        report.to_string().contains("messages refused: 1, because the destination refused with 2087"),
        "{report}"
    );
    current.mqsc("ALTER QMGR DEADQ(DEV.QUEUE.2)");
    current.check_merge(&copy, from, "1 dead-lettered", "1 merged before");
    assert_eq!(texts(&current.close()), ["DEV.QUEUE.1: lost", "DEV.QUEUE.2: no source"]);
}

#[test]
fn other_directory_is_not_an_empty_copy() {
    let error = Offline::predict_merge(TempDir::new().unwrap().path(), START).unwrap_err();
    assert!(error.to_string().ends_with("is not a store directory"), "{error}");
}
