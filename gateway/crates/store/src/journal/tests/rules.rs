//! Tests of groups, sync markers, restarts, damage and torn tails, checkpoints and segment removal. See
//! store.md#records-units-and-groups and the sections after it.

use super::super::shared::Job;
use super::*;
use crate::layout::JournalOffset;
use crate::{KeyedChange, Location};

#[test]
fn groups_are_aligned_and_record_synced_offset() {
    let mut rig = Rig::new();
    for _ in 0..4 {
        rig.put(5000);
    }
    let groups: Vec<_> = rig.headers(1).into_iter().filter(|h| h.kind == GroupKind::Records).collect();
    assert_eq!(groups.len(), 4);
    for pair in groups.windows(2) {
        assert_eq!(pair[1].position, pair[0].end());
        assert_eq!(pair[1].synced_to, pair[0].end());
    }
}

#[test]
fn pending_batches_share_one_write_and_sync() {
    let mut rig = Rig::new();
    for _ in 0..3 {
        rig.submit(|batch| batch.message(message(100)));
    }
    assert_eq!(rig.journal().in_flight(), 3);
    rig.files.take_log();
    rig.journal().process_jobs_inline();
    assert_eq!(rig.files.take_log(), ["write journal/00000001.seg", "sync journal/00000001.seg"]);
    assert_eq!((rig.journal().in_flight(), rig.journal().durable().batch), (0, 3));
    assert_eq!(rig.headers(1).iter().filter(|h| h.kind == GroupKind::Records).count(), 3);
}

#[test]
fn idle_sync_marker_is_written_once() {
    let mut rig = Rig::new();
    rig.put(10);
    let end = rig.headers(1).last().unwrap().end();
    rig.journal().run_idle_work_inline();
    let mark = *rig.headers(1).last().unwrap();
    assert!(is_sync_marker(&mark));
    assert_eq!(mark.synced_to, end);
    rig.journal().run_idle_work_inline();
    assert_eq!(rig.headers(1).last(), Some(&mark));
    let stored = rig.put(10);
    assert_eq!(rig.journal().body(stored.id, stored.place).read().unwrap().body.len(), 10);
}

#[test]
fn open_batch_prevents_sync_marker() {
    let mut rig = Rig::new();
    rig.put(10);
    let mut batch = rig.journal().begin();
    let stored = batch.message(message(20));
    rig.journal().run_idle_work_inline();
    assert!(!is_sync_marker(rig.headers(1).last().unwrap()));
    rig.journal().submit(batch);
    rig.journal().process_jobs_inline();
    let recovered = rig.reopen().unwrap();
    assert_eq!(recovered.messages.last().map(|m| m.id), Some(stored.id));
}

#[test]
fn empty_batch_allows_sync_marker() {
    let mut rig = Rig::new();
    rig.put(10);
    let mut batch = rig.journal().begin();
    rig.journal().run_idle_work_inline();
    assert!(is_sync_marker(rig.headers(1).last().unwrap()));
    let stored = batch.message(message(20));
    rig.journal().submit(batch);
    rig.journal().process_jobs_inline();
    assert_eq!(rig.journal().body(stored.id, stored.place).read().unwrap().body.len(), 20);
}

#[test]
fn old_segment_is_sealed_before_roll() {
    let mut rig = Rig::new();
    rig.put(30_000);
    rig.files.take_log();
    rig.put(30_000);
    let log = rig.files.take_log();
    let expected = [
        "write journal/00000001.seg",
        "sync journal/00000001.seg",
        "write journal/00000001.seg",
        "shorten journal/00000001.seg",
        "sync journal/00000001.seg",
        "create journal/00000002.seg",
        "sync directory journal",
        "write journal/00000002.seg",
        "sync journal/00000002.seg",
    ];
    assert_eq!(log, expected);
    let old = rig.headers(1);
    assert!(is_sync_marker(old.last().unwrap()));
    assert_eq!(rig.headers(2)[0].synced_to, old.last().unwrap().end());
}

#[test]
fn batch_spanning_segments_is_recovered() {
    let mut rig = Rig::new();
    let stored: Vec<MessagePlacement> =
        rig.write(|batch| (0..40).map(|_| batch.message(message(7000))).collect());
    assert!(stored.last().unwrap().place.segment > 4);
    for item in &stored {
        assert_eq!(rig.journal().body(item.id, item.place).read().unwrap().body.len(), 7000);
    }
    let recovered = rig.reopen().unwrap();
    assert_eq!(recovered.messages.len(), 40);
}

#[test]
fn oversized_record_gets_own_segment() {
    let mut rig = Rig::new();
    rig.put(10);
    let large = rig.put(1_000_000);
    let small = rig.put(10);
    assert_eq!((large.place.segment, small.place.segment), (2, 3));
    assert_eq!(rig.reopen().unwrap().messages.len(), 3);
    assert_eq!(rig.journal().body(large.id, large.place).read().unwrap().body.len(), 1_000_000);
}

#[test]
fn restart_continues_in_new_segment() {
    let mut rig = Rig::new();
    rig.put(10);
    let end = rig.headers(1).last().unwrap().end();
    rig.files.take_log();
    rig.reopen().unwrap();
    let log = rig.files.take_log();
    let first = log.iter().position(|l| l == "create journal/00000002.seg").unwrap();
    // Nothing is removed before the new segment's first group, its sync marker and the checkpoint are
    // durable.
    let expected = [
        "create journal/00000002.seg",
        "write journal/00000002.seg",
        "sync journal/00000002.seg",
        "sync directory journal",
        "write journal/00000002.seg",
        "sync journal/00000002.seg",
        "create checkpoint.new",
        "write checkpoint.new",
        "sync checkpoint.new",
        "rename checkpoint",
        "sync directory ",
    ];
    // All records of the first segment were copied, so it becomes a spare as the last step.
    assert_eq!(log[first..first + expected.len()], expected);
    assert_eq!(log[first + expected.len()..], ["rename journal/spare-1"]);
    let headers = rig.headers(2);
    // No header records the put as synced, so the new segment continues from before the put and contains a
    // copy of it.
    let from = JournalOffset { segment: 1, offset: end.offset - 4096 };
    assert_eq!(headers[0].kind, GroupKind::Start { from });
    assert_eq!((headers[0].start, headers[0].records), (2, 1));
    assert!(is_sync_marker(&headers[1]));
    assert_eq!(headers[1].synced_to, headers[0].end());
}

#[test]
fn startup_syncs_checkpoint_first() {
    let mut rig = Rig::new();
    rig.files.take_log();
    rig.reopen().unwrap();
    let log = rig.files.take_log();
    assert_eq!(log[..2], ["sync checkpoint", "sync directory "]);
}

#[test]
fn crash_loop_does_not_accumulate_segments() {
    let mut rig = Rig::new();
    rig.put(10);
    for _ in 0..20 {
        assert_eq!(rig.reopen().unwrap().messages.len(), 1);
        assert!(rig.segments().len() <= 2, "{:?}", rig.segments());
    }
}

/// Returns a journal with five puts in separate groups, and the stored messages. With `claimed`, a sync
/// marker follows them.
fn journal_with_five_messages(claimed: bool) -> (Rig, Vec<MessagePlacement>) {
    let mut rig = Rig::new();
    let stored = (0..5).map(|_| rig.put(3000)).collect();
    if claimed {
        rig.journal().run_idle_work_inline();
    }
    (rig, stored)
}

#[test]
fn truncated_tail_is_tolerated() {
    for removed_bytes in [1, 100, 3000] {
        let (mut rig, stored) = journal_with_five_messages(false);
        let end = stored[4].place.offset as usize + 72 + 8 + 3000;
        rig.files.truncate("journal/00000001.seg", end - removed_bytes);
        assert_eq!(rig.reopen().unwrap().messages.len(), 4);
    }
}

#[test]
fn corrupt_last_write_is_treated_as_torn() {
    let (mut rig, stored) = journal_with_five_messages(false);
    rig.files.flip_bits("journal/00000001.seg", stored[4].place.offset as usize + 500, 1);
    assert_eq!(rig.reopen().unwrap().messages.len(), 4);
}

#[test]
fn corrupt_synced_data_is_reported_with_location() {
    for (claimed, number) in [(true, 4), (true, 0), (false, 0), (false, 3)] {
        let (mut rig, stored) = journal_with_five_messages(claimed);
        let location = stored[number].place;
        rig.files.flip_bits("journal/00000001.seg", location.offset as usize + 500, 1);
        let Err(StoreError::Damaged { path, offset, what }) = rig.reopen() else { panic!("no damage") };
        assert_eq!(path, "journal/00000001.seg");
        assert_eq!(offset, u64::from(location.offset) - 80);
        assert!(what.contains("claims"), "{what}");
    }
}

#[test]
fn corruption_before_restart_point_is_reported() {
    let (mut rig, stored) = journal_with_five_messages(true);
    let before = rig.files.content("checkpoint").unwrap();
    rig.reopen().unwrap();
    // Simulate a crash before the restart wrote its checkpoint.
    let files = rig.files.fork(2);
    files.set_content("checkpoint", before);
    files.flip_bits("journal/00000001.seg", stored[4].place.offset as usize + 500, 1);
    rig.files = files;
    let Err(StoreError::Damaged { path, what, .. }) = rig.open() else { panic!("no damage") };
    assert_eq!(path, "journal/00000001.seg");
    assert!(what.contains("continues from"), "{what}");
}

#[test]
fn discarded_tail_never_reappears() {
    let (mut rig, stored) = journal_with_five_messages(false);
    let before = rig.files.content("checkpoint").unwrap();
    rig.files.flip_bits("journal/00000001.seg", stored[4].place.offset as usize + 500, 1);
    assert_eq!(rig.reopen().unwrap().messages.len(), 4);
    // Revert to the old checkpoint and repair the tail. The discarded tail must still be ignored.
    let files = rig.files.fork(2);
    files.set_content("checkpoint", before);
    files.flip_bits("journal/00000001.seg", stored[4].place.offset as usize + 500, 1);
    rig.files = files;
    assert_eq!(rig.open().unwrap().messages.len(), 4);
}

#[test]
fn torn_write_during_startup_is_ignored() {
    let mut rig = Rig::new();
    rig.put(10);
    rig.journal().run_idle_work_inline();
    rig.journal = None;
    rig.files.kill();
    // Allow the checkpoint's two syncs and the segment's creation, then crash while writing the segment's
    // first group.
    rig.files.set_crash_after(Some(3));
    assert!(matches!(rig.open(), Err(StoreError::Io { .. })));
    rig.files.power_loss();
    let recovered = rig.open().unwrap();
    assert_eq!(recovered.messages.len(), 1);
    assert_eq!(rig.reopen().unwrap(), recovered);
}

#[test]
fn body_cannot_forge_group_header() {
    let mut rig = Rig::new();
    // Put a forged header with an excessive synced offset at every block boundary inside the body.
    let mut body = vec![b'x'; 20_000];
    let begin = 2 * 4096 + 80 + 72 + 8;
    for at in (3 * 4096..begin + 16_000).step_by(4096) {
        let header = GroupHeader {
            kind: GroupKind::SyncMarker,
            start: 1,
            position: JournalOffset { segment: 1, offset: at as u32 },
            nonce: 12345,
            previous_checksum: 0,
            payload_checksum: 0,
            payload_length: 0,
            first_record: 0,
            records: 0,
            synced_to: JournalOffset { segment: 1, offset: 60_000 },
        };
        body[at - begin..at - begin + 80].copy_from_slice(&header.encode());
    }
    let body = Bytes::from(body);
    let stored = rig.write(|batch| batch.message(NewMessage { body, ..message(0) }));
    assert_eq!(stored.place.offset as usize + 72 + 8, begin);
    rig.files.flip_bits("journal/00000001.seg", begin + 100, 1);
    // The group is damaged and no valid header records it as synced, so it counts as a torn tail.
    assert_eq!(rig.reopen().unwrap().messages.len(), 0);
}

#[test]
fn missing_or_corrupt_checkpoint_is_reported() {
    let mut rig = Rig::new();
    rig.put(10);
    let good = rig.files.content("checkpoint").unwrap();
    rig.files.flip_bits("checkpoint", 20, 1);
    assert_eq!(rig.reopen().unwrap().messages.len(), 1, "one copy is enough");
    let half = good.len() / 2;
    rig.files.flip_bits("checkpoint", 20, 1);
    rig.files.flip_bits("checkpoint", half + 20, 1);
    let Err(StoreError::Damaged { path, .. }) = rig.reopen() else { panic!("no damage") };
    assert_eq!(path, "checkpoint");
    crate::files::Files::remove(&rig.files, "checkpoint").unwrap();
    let Err(StoreError::Damaged { what, .. }) = rig.open() else { panic!("no damage") };
    assert!(what.contains("missing"), "{what}");
}

#[test]
fn missing_required_segment_is_reported() {
    let (mut rig, _) = journal_with_five_messages(true);
    rig.reopen().unwrap();
    rig.journal = None;
    crate::files::Files::remove(&rig.files, "journal/00000001.seg").unwrap();
    let Err(StoreError::Damaged { path, .. }) = rig.open() else { panic!("no damage") };
    assert_eq!(path, "journal/00000001.seg");
}

#[test]
fn unlisted_segment_before_checkpoint_is_removed() {
    let mut rig = Rig::new();
    let old = rig.files.content("journal/00000001.seg").unwrap();
    rig.put(10);
    rig.reopen().unwrap();
    rig.journal = None;
    crate::files::Files::create(&rig.files, "journal/00000001.seg", 0).unwrap().write_at(&old, 0).unwrap();
    assert_eq!(rig.open().unwrap().messages.len(), 1);
    assert!(!rig.segments().contains(&"00000001.seg".to_owned()));
}

#[test]
fn segment_without_valid_footer_is_scanned() {
    for flip in [false, true] {
        let mut rig = Rig::new();
        for number in 0..30 {
            rig.put(4000);
            rig.write(|batch| {
                let mut commit = Commit::default();
                commit.set(format!("k{number}"), "v");
                batch.commit(commit);
            });
        }
        rig.checkpoint();
        let expected = rig.reopen().unwrap();
        assert_eq!((expected.messages.len(), expected.keyed.len()), (30, 30));
        if flip {
            let last = rig.files.content("journal/00000001.seg").unwrap().len() - 1;
            rig.files.flip_bits("journal/00000001.seg", last, 1);
        }
        assert_eq!(rig.reopen().unwrap(), expected);
    }
}

#[test]
fn dead_segments_are_removed_after_durable_checkpoint() {
    let mut rig = Rig::new();
    let stored: Vec<MessagePlacement> = (0..10).map(|_| rig.put(20_000)).collect();
    let handle = rig.journal().body(stored[0].id, stored[0].place);
    let segments = rig.segments().len();
    for item in &stored[..8] {
        rig.delete(item);
    }
    assert!(rig.segments().len() >= segments, "no segment is removed before a checkpoint");
    rig.files.take_log();
    rig.checkpoint();
    let log = rig.files.take_log();
    let durable = log.iter().position(|l| l == "sync directory ").unwrap();
    let removed = log.iter().position(|l| l.starts_with("rename journal/spare")).unwrap();
    assert!(durable < removed, "{log:?}");
    assert!(rig.segments().len() <= segments - 3, "{:?}", rig.segments());
    assert_eq!(handle.read().unwrap().body.len(), 20_000);
    assert_eq!(rig.reopen().unwrap().messages.len(), 2);
}

#[test]
fn deletion_survives_checkpoint_and_restart() {
    let mut rig = Rig::new();
    let old = rig.put(10);
    while rig.put(20_000).place.segment == 1 {}
    // The deletion is written to a later segment than the message, and the same commit holds a live key.
    rig.write(|batch| {
        let mut commit = Commit::default();
        commit.delete(old.id, old.place);
        commit.set("mark", "1");
        batch.commit(commit);
    });
    rig.checkpoint();
    let recovered = rig.reopen().unwrap();
    assert!(recovered.messages.iter().all(|m| m.id != old.id));
    assert_eq!(recovered.keyed, [(b"mark".to_vec(), Bytes::from_static(b"1"))]);
}

#[test]
fn checkpoint_is_due_one_minute_after_write() {
    let mut rig = Rig::new();
    let at_start = rig.journal().stat().checkpoints;
    rig.put(10);
    for (at_ms, expected) in [(1000, 0), (60_999, 0), (61_000, 1), (200_000, 1)] {
        rig.journal().maintain(at_ms);
        rig.journal().process_jobs_inline();
        rig.journal().maintain(at_ms);
        assert_eq!(rig.journal().stat().checkpoints - at_start, expected, "{at_ms}");
    }
}

#[test]
fn checkpoints_resume_after_full_disk() {
    let mut rig = Rig::new();
    let stored: Vec<MessagePlacement> = (0..6).map(|_| rig.put(30_000)).collect();
    stored.iter().for_each(|item| rig.delete(item));
    let checkpoints = rig.journal().stat().checkpoints;
    rig.fill_disk();
    rig.checkpoint();
    assert_eq!(rig.journal().stat().checkpoints, checkpoints);
    rig.files.set_free_space(None);
    rig.put(10);
    rig.checkpoint();
    assert!(rig.journal().stat().checkpoints > checkpoints);
    assert_eq!(rig.segments().len(), 1);
}

#[test]
fn nothing_is_acknowledged_after_failed_write() {
    let mut rig = Rig::new();
    rig.put(10);
    rig.files.set_crash_after(Some(0));
    rig.put(10);
    rig.files.kill();
    rig.put(10);
    rig.journal().run_idle_work_inline();
    rig.journal().maintain(1_000_000);
    assert_eq!(rig.watch.failed.lock().unwrap().len(), 1);
    assert_eq!((rig.journal().durable().batch, rig.journal().in_flight()), (1, 2));
    let closed = rig.journal.take().unwrap().close();
    assert!(matches!(closed, Err(StoreError::Io { action: "write", .. })), "{closed:?}");
}

#[test]
fn clean_close_leaves_nothing_to_replay() {
    let mut rig = Rig::new();
    rig.put(10);
    rig.journal.take().unwrap().close().unwrap();
    assert!(is_sync_marker(rig.headers(1).last().unwrap()));
    let length = rig.files.content("journal/00000001.seg").unwrap().len();
    assert!(length < 5 * 4096, "the space after the footer is released: {length}");
    assert_eq!(rig.open().unwrap().messages.len(), 1);
    assert_eq!(rig.headers(2)[0].records, 0, "nothing had to be copied");
}

/// Covers a race: the core reads the next group's offset for a checkpoint, and the committer goes idle before
/// it receives the checkpoint. The committer must not write a sync marker at that offset.
#[test]
fn sync_marker_does_not_invalidate_checkpoint() {
    for idle_first in [true, false] {
        let mut rig = Rig::new();
        rig.put(10);
        if idle_first {
            rig.journal().run_idle_work_inline();
        }
        let taken = rig.journal().take_checkpoint();
        let position = taken.checkpoint.position;
        rig.journal().run_idle_work_inline();
        assert_eq!(
            rig.journal().shared.head.next_offset(),
            position,
            "the checkpoint's position is still valid"
        );
        rig.journal().shared.push(Job::Checkpoint(taken));
        rig.put(20);
        rig.journal().finish_checkpoint();
        assert_eq!(rig.journal().stat().checkpoints, 2);
        rig.put(10);
        rig.journal().run_idle_work_inline();
        assert!(is_sync_marker(rig.headers(1).last().unwrap()), "marks are written again");
        assert_eq!(rig.reopen().unwrap().messages.len(), 3);
    }
}

/// Covers the race between a sync marker and the final checkpoint, while an earlier checkpoint is still in
/// progress.
#[test]
fn sync_marker_does_not_invalidate_final_checkpoint() {
    let mut rig = Rig::new();
    rig.put(10);
    let first = rig.journal().take_checkpoint();
    let last = rig.journal().take_checkpoint();
    rig.journal().shared.push(Job::Checkpoint(first));
    rig.journal().process_jobs_inline();
    rig.journal().run_idle_work_inline();
    rig.journal().shared.push(Job::Close(last));
    rig.journal().process_jobs_inline();
    rig.journal().finish_checkpoint();
    assert_eq!(rig.journal().stat().checkpoints, 2);
    assert_eq!(rig.reopen().unwrap().messages.len(), 1);
}

/// A slow reader must not keep a batch in memory after the batch is on disk.
#[test]
fn body_handle_outlives_batch_and_segment() {
    let mut rig = Rig::new();
    // Two of these unwritten batches belong to segments that do not exist yet.
    let stored: Vec<MessagePlacement> =
        (0..3).map(|_| rig.submit(|batch| batch.message(message(40_000)))).collect();
    assert_eq!(stored.last().unwrap().place.segment, 3);
    let handles: Vec<_> = stored.iter().map(|s| rig.journal().body(s.id, s.place)).collect();
    for handle in &handles {
        assert!(handle.is_cached());
        assert_eq!(handle.read().unwrap().body.len(), 40_000, "before it is written");
    }
    let batches: Vec<_> = rig.journal().recent_batches.iter().map(Arc::downgrade).collect();
    rig.journal().process_jobs_inline();
    rig.journal().maintain(0);
    assert!(batches.iter().all(|batch| batch.upgrade().is_none()), "the handles hold no batch");
    stored.iter().for_each(|stored| rig.delete(stored));
    rig.put(40_000);
    rig.checkpoint();
    assert!(!rig.segments().contains(&"00000002.seg".to_owned()));
    for handle in &handles {
        assert!(!handle.is_cached());
        assert_eq!(handle.read().unwrap().body.len(), 40_000, "after its segment is removed");
    }
}

#[test]
fn short_record_is_read_from_page_cache() {
    let mut rig = Rig::new();
    let stored = [10, 5_000, 70_000].map(|bytes| rig.write(|batch| batch.message(message(bytes))));
    rig.reopen().unwrap();
    for (MessagePlacement { id, place: location, .. }, is_short) in
        stored.into_iter().zip([true, true, false])
    {
        let handle = rig.journal().body(id, location);
        assert_eq!(handle.try_read(), is_short.then(|| handle.read().unwrap()));
        assert_eq!(rig.journal().body(crate::Id::from_u64(id.as_u64() + 9), location).try_read(), None);
    }
}

#[test]
fn crash_discards_open_units() {
    let mut rig = Rig::new();
    let unit = rig.write(|batch| {
        let unit = batch.new_unit();
        batch.message(NewMessage { unit: Some(unit), ..message(100) });
        let change = KeyedChange { key: b"k".to_vec(), value: Some(Bytes::from_static(b"v")) };
        batch.keyed(Some(unit), change);
        unit
    });
    rig.journal().run_idle_work_inline();
    assert_eq!(rig.reopen().unwrap(), Recovered::default());
    assert_eq!(rig.journal().ledger.units(), (vec![], vec![]));
    // A late commit has no effect, because the unit predates the restart.
    rig.write(|batch| batch.commit(Commit { unit: Some(unit), ..Commit::default() }));
    assert_eq!(rig.reopen().unwrap(), Recovered::default());
    assert_eq!(rig.segments().len(), 1);
}

#[test]
fn open_unit_survives_checkpoint() {
    let mut rig = Rig::new();
    let unit = rig.write(|batch| {
        let unit = batch.new_unit();
        batch.message(NewMessage { unit: Some(unit), ..message(100) });
        unit
    });
    rig.checkpoint();
    rig.write(|batch| batch.commit(Commit { unit: Some(unit), ..Commit::default() }));
    rig.journal().run_idle_work_inline();
    assert_eq!(rig.reopen().unwrap().messages.len(), 1);
}

#[test]
fn damaged_body_is_reported_on_read() {
    let (mut rig, stored) = journal_with_five_messages(true);
    rig.checkpoint();
    rig.reopen().unwrap();
    let Location { segment, offset, .. } = stored[2].place;
    rig.files.flip_bits(&format!("journal/{segment:08}.seg"), offset as usize + 1000, 4);
    let read = rig.journal().body(stored[2].id, stored[2].place).read();
    assert!(matches!(read, Err(StoreError::Damaged { .. })), "{read:?}");
}

#[test]
fn acknowledged_data_survives_every_crash_point() {
    let run = |crash_after: u32| -> bool {
        let mut rig = Rig::new();
        let first = rig.put(20_000);
        rig.files.set_crash_after(Some(crash_after));
        let mut acknowledged = 1;
        for _ in 0..4 {
            rig.put(20_000);
        }
        rig.checkpoint();
        acknowledged = acknowledged.max(rig.watch.durable.lock().unwrap().batch as usize);
        let is_completed = !rig.files.has_crashed();
        rig.journal = None;
        rig.files.power_loss();
        for second_crash_after in 0..30 {
            let files = rig.files.fork(u64::from(second_crash_after));
            let mut next = Rig::on(files);
            next.files.set_crash_after(Some(second_crash_after));
            let _ = next.open();
            next.journal = None;
            next.files.power_loss();
            let recovered = next.open().unwrap();
            assert!(
                recovered.messages.len() >= acknowledged,
                "crashes after {crash_after} and {second_crash_after} operations"
            );
            let entry = recovered.messages[0];
            assert_eq!(entry.id, first.id);
            assert_eq!(next.journal().body(entry.id, entry.place).read().unwrap().body.len(), 20_000);
        }
        is_completed
    };
    assert!((0..60).any(run), "no run completed without a crash");
}
