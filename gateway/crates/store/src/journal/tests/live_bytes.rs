//! Tests that compaction and the statistics follow what is live, whatever the sizes of the records.

use std::collections::{BTreeMap, HashMap};

use super::*;
use crate::index::IndexConfig;
use crate::journal::{Threads, visit_records};
use crate::table::sim::SimFolder;
use crate::{DiskSpace, Id, SharedBody, Summary};

const SEGMENT_BYTES: u64 = 256 << 10;
/// The owner of the indexed messages. The other one stands for a queue.
const DEVICE: OwnerId = OwnerId(1);
const QUEUE: OwnerId = OwnerId(2);

/// A store, and the messages that it should have.
struct Fleet {
    rig: Rig,
    index: IndexConfig,
    live: BTreeMap<Id, (MessagePlacement, NewMessage)>,
    bodies: u64,
}

impl Fleet {
    fn new() -> Self {
        let index = IndexConfig { folder: Arc::new(SimFolder::default()), owners: 1..=1, bytes_max: 1 << 20 };
        let rig = Rig { segment_bytes: SEGMENT_BYTES, ..Rig::on(SimFiles::new(1)) };
        let mut fleet = Self { rig, index, live: BTreeMap::new(), bodies: 0 };
        fleet.open();
        fleet
    }

    fn open(&mut self) {
        let watch = Arc::clone(&self.rig.watch) as Arc<dyn Watch>;
        let options =
            OpenOptions { index: false, segment_bytes: SEGMENT_BYTES, ..OpenOptions::new("", watch) };
        let files = Arc::new(self.rig.files.clone());
        let (journal, _) =
            Journal::open_on(files, options, Some(self.index.clone()), Threads::inline()).unwrap();
        self.rig.journal = Some(Box::new(journal));
    }

    /// Restarts with the device's messages offloaded, so that recovery does not see them.
    fn restart(&mut self) {
        let mut summary = Summary::EMPTY;
        let offloaded = self.live.values().filter(|(_, message)| message.owner == DEVICE);
        offloaded.for_each(|(stored, message)| summary.add(&message.recovered(stored)));
        self.rig.journal().queue_index().unwrap().offloaded(DEVICE, summary);
        self.rig.journal.take().unwrap().close().unwrap();
        self.open();
        drop(self.rig.journal().queue_index().unwrap().load(DEVICE));
    }

    fn new_body(&mut self, length: usize) -> Bytes {
        self.bodies += 1;
        self.bodies.to_le_bytes().into_iter().cycle().take(length).collect()
    }

    fn add(&mut self, messages: Vec<NewMessage>, offer: impl Fn(&mut Batch, &NewMessage)) -> Vec<Id> {
        let add = |batch: &mut Batch, message: NewMessage| {
            offer(batch, &message);
            (batch.message(message.clone()), message)
        };
        let added =
            self.rig.write(|batch| Vec::from_iter(messages.into_iter().map(|message| add(batch, message))));
        let ids = added.iter().map(|(stored, _)| stored.id).collect();
        self.live.extend(added.into_iter().map(|added| (added.0.id, added)));
        ids
    }

    fn put(&mut self, owner: OwnerId, length: usize) -> Id {
        let body = self.new_body(length);
        self.add(vec![NewMessage { owner, body, ..message(0) }], |_, _| ())[0]
    }

    /// Adds a message on the queue, replaces it by copies for the device, and returns those.
    fn put_copies(&mut self, length: usize, copies: usize) -> Vec<Id> {
        let body = self.new_body(length);
        let mut messages = vec![NewMessage { owner: DEVICE, body, ..message(0) }; copies + 1];
        messages[0].owner = QUEUE;
        let mut ids = self.add(messages, |batch, message| {
            if message.owner == QUEUE {
                batch.share_body(SharedBody::new(message.body.clone()));
            }
        });
        self.delete(ids.drain(..1));
        ids
    }

    fn delete(&mut self, ids: impl IntoIterator<Item = Id>) {
        let deletion = |id| Deletion { id, place: self.live.remove(&id).unwrap().0.place };
        let kills = ids.into_iter().map(deletion).collect();
        self.rig.write(|batch| batch.commit(Commit { kills, ..Commit::default() }));
    }

    fn run_upkeep(&mut self) {
        for _ in 0..60 {
            self.rig.checkpoint();
            self.rig.check_disk_space();
            for _ in 0..10 {
                let mut batch = self.rig.journal().begin();
                self.rig.journal().compact(&mut batch, &mut |moved| {
                    self.live.get_mut(&moved.id).map(|(stored, _)| stored.place = moved.to).is_some()
                });
                self.rig.journal().submit(batch);
                self.rig.journal().process_jobs_inline();
            }
        }
        assert!(self.rig.watch.failed.lock().unwrap().is_empty(), "{:?}", self.rig.watch.failed);
    }

    /// Returns the bytes of the live records, and of the device's envelopes and bodies, according to the files.
    fn recount(&mut self) -> (u64, u64) {
        let mut own = [0, 0];
        let mut bodies = [HashMap::new(), HashMap::new()];
        for segment in self.rig.journal().stat().by_segment {
            let file = self.rig.journal().segments.get(segment.number).unwrap();
            let count = |location, head: &crate::format::record::RecordHeader| {
                let Some(entry) = head.index_entry(location) else { return Ok(()) };
                if self.live.get(&entry.id).is_some_and(|(stored, _)| stored.place == location) {
                    let tail = head.tail(location.offset).unwrap();
                    own[0] += head.length - if head.shares_tail() { 0 } else { tail.length };
                    bodies[0].insert((location.segment, tail.end), tail.length);
                    if entry.owner == DEVICE {
                        own[1] += entry.envelope_length + entry.body_length - tail.length;
                        bodies[1].insert((location.segment, tail.end), tail.length);
                    }
                }
                Ok(())
            };
            visit_records(&file, None, count).unwrap();
        }
        let sum = |at: usize| u64::from(own[at] + bodies[at].values().sum::<u32>());
        (sum(0), sum(1))
    }

    fn figures(&mut self) -> (u64, u64) {
        (self.rig.journal().stat().live_bytes, self.rig.journal().message_bytes_bound().unwrap())
    }

    /// Runs upkeep, and checks the figures, the bound on disk use and the messages.
    #[track_caller]
    fn assert_settles(&mut self) {
        self.run_upkeep();
        let recounted = self.recount();
        assert_eq!(self.figures(), recounted);
        let needed = recounted.0 + 84 * self.live.len() as u64;
        let disk = self.rig.journal().stat().disk_bytes;
        let reserve = 3 * SEGMENT_BYTES;
        assert!(disk <= needed * 3 / 2 + SEGMENT_BYTES * 5 / 2 + reserve, "{disk} on disk for {needed}");
        for (stored, message) in self.live.values() {
            assert!(self.rig.journal().body(stored.id, stored.place).read().unwrap().body == message.body);
        }
    }
}

#[test]
fn small_copies_do_not_hide_large_dead_messages() {
    for restarts in [false, true] {
        let mut fleet = Fleet::new();
        let mut delivered = Vec::new();
        for _ in 0..20 {
            fleet.put_copies(100, 50);
            delivered.extend((0..3).map(|_| fleet.put(DEVICE, 70_000)));
        }
        fleet.delete(delivered);
        if restarts {
            fleet.restart();
            assert!(fleet.rig.journal().index_stat().unwrap().was_reused);
        }
        fleet.assert_settles();
    }
}

#[test]
fn any_mix_of_sizes_settles_within_bound() {
    for seed in 0..8_u64 {
        let mut fleet = Fleet::new();
        let mut state = seed;
        let mut below = |limit: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) as usize % limit
        };
        for round in 0..4 {
            for _ in 0..40 {
                let bits = 1 + below(18);
                let length = 1 + below(1 << bits);
                match below(3) {
                    0 => drop(fleet.put_copies(length, 1 + below(60))),
                    owner => _ = fleet.put(OwnerId(owner as u64), length * (1 + below(2))),
                }
            }
            // Large messages are delivered sooner.
            let is_delivered =
                |(_, (_, message)): &(&Id, &(_, NewMessage))| below(20_000) < 3_000 + message.body.len();
            let delivered = Vec::from_iter(fleet.live.iter().filter(is_delivered).map(|(id, _)| *id));
            fleet.delete(delivered);
            if round == seed % 4 {
                fleet.restart();
            }
            fleet.assert_settles();
        }
        fleet.delete(Vec::from_iter(fleet.live.keys().copied()));
        assert_eq!(fleet.figures(), (0, 0));
    }
}

#[test]
fn shared_body_counts_until_its_last_copy_is_deleted() {
    let mut fleet = Fleet::new();
    let envelope = message(0).envelope.len() as u64;
    let mut copies = fleet.put_copies(50_000, 10);
    let delivered = fleet.put(DEVICE, 100_000);
    fleet.put(QUEUE, 30_000);
    fleet.delete([delivered]);
    while let Some(copy) = copies.pop() {
        assert_eq!(fleet.figures().1, 50_000 + envelope * (copies.len() as u64 + 1));
        if copies.len() == 5 {
            fleet.restart();
        }
        fleet.delete([copy]);
    }
    assert_eq!(fleet.figures(), fleet.recount());
    assert_eq!(fleet.figures().1, 0);
}

#[test]
fn body_file_counts_once_and_is_freed_promptly() {
    let mut fleet = Fleet::new();
    let body = fleet.new_body(SEGMENT_BYTES as usize);
    let file = fleet.rig.journal().body_files().write(&body).ok();
    let copy = NewMessage { envelope: Bytes::new(), body, file, ..message(0) };
    let ids = fleet.add(vec![NewMessage { owner: QUEUE, ..copy.clone() }, copy.clone(), copy], |_, _| ());
    fleet.restart();
    for (id, counted) in [(ids[1], SEGMENT_BYTES), (ids[2], 0), (ids[0], 0)] {
        fleet.delete([id]);
        assert_eq!(fleet.figures().1, counted);
    }
    for clock_ms in [1, 2, 3] {
        fleet.rig.journal().maintain(clock_ms);
        fleet.rig.journal().process_jobs_inline();
        fleet.rig.journal().run_idle_work_inline();
    }
    assert!(crate::files::Files::list(&fleet.rig.files, "bodies").unwrap().is_empty());
}

#[test]
fn compaction_keeps_interleaved_copies_shared() {
    let mut fleet = Fleet::new();
    let bodies = [fleet.new_body(25_000), fleet.new_body(25_000), fleet.new_body(25_000)];
    let copies = bodies.iter().cycle().take(54).map(|body| NewMessage { body: body.clone(), ..message(0) });
    fleet.add(copies.collect(), |batch, _| batch.deduplicate_next());
    for _ in 0..4 {
        let delivered = fleet.put(DEVICE, 150_000);
        fleet.put(DEVICE, 1);
        fleet.delete([delivered]);
    }
    let before = fleet.figures().1;
    fleet.assert_settles();
    assert!(fleet.live.values().all(|(stored, _)| stored.place.segment > 1), "the copies were moved");
    assert_eq!(fleet.figures().1, before);
}

/// Fills the disk without any compaction, as a burst can, and restarts. Each segment keeps `waiting` of its eight
/// messages, and small copies.
fn check_full_disk_recovers(waiting: usize, reserve_is_used_up: bool) {
    let mut fleet = Fleet::new();
    let mut delivered = Vec::new();
    for _ in 0..20 {
        for number in 0..8 {
            fleet.put_copies(100, 10);
            let id = fleet.put(DEVICE, 20_000);
            delivered.extend((number >= waiting).then_some(id));
        }
    }
    fleet.delete(delivered);
    if reserve_is_used_up {
        fleet.rig.journal().exhaust_reserve_inline();
    }
    fleet.rig.files.set_free_space(Some(if reserve_is_used_up { SEGMENT_BYTES * 5 / 8 } else { 0 }));
    fleet.restart();
    assert_eq!(fleet.rig.journal().room(), DiskSpace::Short);
    fleet.assert_settles();
    assert_eq!(fleet.rig.journal().room(), DiskSpace::Enough);
    fleet.restart();
    fleet.assert_settles();
}

#[test]
fn full_disk_recovers_by_compaction() {
    check_full_disk_recovers(0, false);
    check_full_disk_recovers(4, false);
}

#[test]
fn full_disk_recovers_when_no_segment_fits_in_reserve() {
    check_full_disk_recovers(4, true);
}

#[test]
fn large_store_is_measured_on_request() {
    let mut fleet = Fleet::new();
    fleet.put_copies(10_000, 200);
    fleet.restart();
    let (_, counted) = fleet.recount();
    assert!(fleet.rig.journal().message_bytes_bound().unwrap() > counted);
    fleet.rig.journal().measure_live_bytes();
    assert_eq!(fleet.rig.journal().message_bytes_bound(), Some(counted));
}
