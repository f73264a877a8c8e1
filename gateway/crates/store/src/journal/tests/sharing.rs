//! Tests of shared bodies: the bytes that they save, and their compaction.

use super::*;
use crate::SharedBody;

/// Adds `count` messages with the body of `original`, and deletes the original.
fn transfer(rig: &mut Rig, original: &MessagePlacement, count: usize) -> Vec<MessagePlacement> {
    let (record, shared) =
        rig.journal().body(original.id, original.place).read_shareable().unwrap().into_parts();
    let copy = NewMessage { body: record.body, ..message(0) };
    rig.write(|batch| {
        batch.share_body(shared);
        let copies = Vec::from_iter((0..count).map(|_| batch.message(copy.clone())));
        batch.commit(Commit {
            kills: vec![Deletion { id: original.id, place: original.place }],
            ..Commit::default()
        });
        copies
    })
}

fn message_bytes_written(rig: &mut Rig) -> u64 {
    rig.journal().stat().bytes_by_kind[0]
}

/// Runs compaction until it has nothing to do, with all segments stable.
fn compact(rig: &mut Rig) {
    for _ in 0..20 {
        rig.checkpoint();
        let mut batch = rig.journal().begin();
        rig.journal().compact(&mut batch, &mut |_| false);
        rig.journal().submit(batch);
    }
}

fn assert_bodies(rig: &mut Rig, count: usize, body_bytes: usize) {
    let messages = rig.reopen().unwrap().messages;
    assert_eq!(messages.len(), count);
    for stored in messages {
        assert_eq!(
            rig.journal().body(stored.id, stored.place).read().unwrap().body,
            message(body_bytes).body
        );
    }
}

#[test]
fn body_is_written_once_in_each_segment() {
    let mut rig = Rig::new();
    let original = rig.put(20_000);
    let copies = transfer(&mut rig, &original, 50);
    assert!(message_bytes_written(&mut rig) < 20_000 + 51 * 100);
    assert_bodies(&mut rig, 50, 20_000);
    // The start has begun another segment, in which the first copy holds the body again.
    let original = rig.reopen().unwrap().messages[0];
    let before = message_bytes_written(&mut rig);
    transfer(&mut rig, &MessagePlacement { place: original.place, ..copies[0] }, 50);
    assert!((20_000..20_000 + 51 * 100).contains(&(message_bytes_written(&mut rig) - before)));
    assert_bodies(&mut rig, 99, 20_000);
}

#[test]
fn only_matching_body_is_shared() {
    let mut rig = Rig::new();
    let bodies = [b"a".repeat(200), [b"b".to_vec(), b"a".repeat(199)].concat(), b"a".repeat(20), Vec::new()];
    let stored = rig.write(|batch| {
        batch.share_body(SharedBody::new(bodies[0].clone().into()));
        bodies.clone().map(|body| batch.message(NewMessage { body: body.into(), ..message(0) }))
    });
    assert_eq!(message_bytes_written(&mut rig), 4 * 80 + 420);
    for (stored, body) in stored.iter().zip(bodies) {
        assert_eq!(rig.journal().body(stored.id, stored.place).read().unwrap().body, body);
    }
}

/// Counting it twice would end each step of a class message near the size limit after two copies.
#[test]
fn body_held_by_batch_counts_once() {
    let (mut batch, copy) = (Batch::detached(1), message(1_000));
    batch.share_body(SharedBody::new(copy.body.clone()));
    (0..3).for_each(|_| _ = batch.message(copy.clone()));
    assert_eq!(batch.bytes() as u64, batch.records.iter().map(|planned| planned.length).sum::<u64>());
}

#[test]
fn equal_bodies_in_separate_memory_count_towards_batch() {
    let mut batch = Batch::detached(1);
    batch.share_body(SharedBody::new(message(1_000).body));
    (0..10).for_each(|_| _ = batch.message(message(1_000)));
    assert!(batch.records.iter().map(|planned| planned.length).sum::<u64>() < 2_000);
    assert!(batch.bytes() > 10_000);
}

#[test]
fn unsubmitted_body_is_shared_unless_its_batch_is_dropped() {
    for is_dropped in [false, true] {
        let mut rig = Rig::new();
        let mut batch = rig.journal().begin();
        let original = batch.message(message(500));
        let (_, shared) = batch.body(original.id).unwrap().try_read_shareable().unwrap().into_parts();
        if is_dropped {
            batch = rig.journal().begin();
            batch.keyed(None, crate::KeyedChange { key: vec![1; 2_000], value: None });
        }
        batch.share_body(shared);
        batch.message(message(500));
        rig.journal().submit(batch);
        rig.journal().process_jobs_inline();
        assert!(message_bytes_written(&mut rig) < 700);
        assert_bodies(&mut rig, if is_dropped { 1 } else { 2 }, 500);
    }
}

fn put_deduplicated(rig: &mut Rig, message: NewMessage) -> MessagePlacement {
    rig.write(|batch| {
        batch.deduplicate_next();
        batch.message(message)
    })
}

#[test]
fn recurring_bodies_are_found_by_content() {
    let mut rig = Rig::new();
    let bodies = Vec::from_iter((0..6).map(|number| format!("{:^2000}", number % 2)));
    for body in &bodies {
        put_deduplicated(&mut rig, NewMessage { body: body.clone().into(), ..message(0) });
    }
    assert!(message_bytes_written(&mut rig) < 2 * 2_000 + 6 * 100);
    let messages = rig.reopen().unwrap().messages;
    let read = messages.iter().map(|stored| rig.journal().body(stored.id, stored.place).read().unwrap().body);
    assert_eq!(Vec::from_iter(read), bodies);
}

#[test]
fn body_can_be_opened_before_its_record_is_written() {
    let mut rig = Rig::new();
    rig.put(10);
    let file = rig.journal().body_files().write(&message(500).body).ok();
    let stored = rig.submit(|batch| batch.message(NewMessage { file, ..message(500) }));

    let opened = rig.journal().body(stored.id, stored.place).open().unwrap();
    assert_eq!(opened.envelope, message(0).envelope);
    assert_eq!(opened.body.read_unverified(0..500).unwrap(), message(500).body);
}

#[test]
fn body_file_is_reused_until_its_last_message_is_deleted() {
    let mut rig = Rig::new();
    let put = |rig: &mut Rig| {
        let file = rig.journal().body_files().write(&message(500).body).ok();
        put_deduplicated(rig, NewMessage { file, ..message(500) })
    };
    let stored = [put(&mut rig), put(&mut rig)];
    assert_eq!(rig.journal().stat().body_files, 1);
    // A slow reader keeps the file on disk after the checkpoint that has scheduled its removal.
    let reader = rig.journal().body(stored[0].id, stored[0].place);
    stored.iter().for_each(|stored| rig.delete(stored));
    rig.checkpoint();
    let last = put(&mut rig);
    assert_ne!(rig.journal().body(last.id, last.place).read().unwrap().file, reader.read().unwrap().file);
    drop(reader);
    rig.checkpoint();
    assert_bodies(&mut rig, 1, 500);
}

/// The first store stands for the same store before a recovery, whose segment numbers can recur.
#[test]
fn body_of_another_opening_is_written_again() {
    let (mut first, mut second) = (Rig::new(), Rig::new());
    let original = first.put(500);
    let (_, shared) =
        first.journal().body(original.id, original.place).read_shareable().unwrap().into_parts();
    second.write(|batch| batch.keyed(None, crate::KeyedChange { key: vec![1; 2_000], value: None }));
    second.write(|batch| {
        batch.share_body(shared);
        batch.message(message(500))
    });
    assert_bodies(&mut second, 1, 500);
}

/// By the average size of a record, these segments are less than half live.
#[test]
fn waiting_messages_are_not_moved() {
    let mut rig = Rig::new();
    for _ in 0..6 {
        let original = rig.put(40_000);
        transfer(&mut rig, &original, 1);
    }
    compact(&mut rig);
    let stat = rig.journal().stat();
    assert_eq!((stat.moved_bytes, stat.compacted), (0, 0));
    assert_eq!(stat.live_bytes, 6 * (40_000 + 96));
    assert_bodies(&mut rig, 6, 40_000);
}

#[test]
fn compaction_moves_shared_body_once() {
    let mut rig = Rig::new();
    // The body must be larger than the chunks in which compaction reads, which needs larger segments.
    rig.segment_bytes = 1 << 20;
    rig.reopen().unwrap();
    let original = rig.put(200_000);
    let copies = transfer(&mut rig, &original, 500);
    rig.write(|batch| {
        let fillers = (0..2_000).map(|_| batch.message(message(500)));
        let kills = fillers.map(|stored| Deletion { id: stored.id, place: stored.place }).collect();
        batch.commit(Commit { kills, ..Commit::default() });
    });
    rig.delete(&copies[0]);
    compact(&mut rig);
    let moved = rig.journal().stat().moved_bytes;
    assert!((200_000..200_000 + 500 * 120).contains(&moved), "{moved}");
    assert_bodies(&mut rig, 499, 200_000);
}
