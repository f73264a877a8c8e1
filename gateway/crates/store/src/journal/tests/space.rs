//! Tests of disk space: preallocation in steps, release, and behaviour on a full disk.

use std::os::unix::fs::MetadataExt;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::*;
use crate::DiskSpace;

/// The preallocation step of a segment of the default size. `SMALL_STEP` is the step of a [`Rig`].
const STEP: u64 = 4 << 20;
const SMALL_STEP: usize = 32 << 10;

#[test]
fn segment_is_preallocated_then_truncated_on_close() {
    let directory = tempfile::tempdir().unwrap();
    let (mut journal, _) = directory::open(directory.path()).unwrap();
    let path = directory.path().join("journal/00000001.seg");
    for steps in 1..=3 {
        let reserved = std::fs::metadata(&path).unwrap();
        assert_eq!(reserved.len(), steps * STEP);
        assert!(reserved.blocks() * 512 >= steps * STEP, "{} blocks", reserved.blocks());
        let mut batch = journal.begin();
        batch.message(message(4 << 20));
        let position = journal.submit(batch);
        let deadline = Instant::now() + Duration::from_secs(30);
        while journal.durable() < position {
            assert!(Instant::now() < deadline, "the batch does not become durable");
            std::thread::yield_now();
        }
    }
    Box::new(journal).close().unwrap();
    let length = std::fs::metadata(&path).unwrap().len();
    assert!(length < (12 << 20) + (1 << 16), "the space after the footer is released: {length}");
}

#[test]
fn each_crash_leaves_one_preallocation_step() {
    let directory = tempfile::tempdir().unwrap();
    let segment_bytes = 1 << 20;
    for crashes in 0..=25 {
        let watch = Arc::new(RecordingWatch::default());
        let options = OpenOptions { segment_bytes, ..OpenOptions::new(directory.path(), watch) };
        let (mut journal, recovered) = Journal::open(options).unwrap();
        assert_eq!(recovered.messages.len(), crashes);
        let mut batch = journal.begin();
        batch.message(message(10));
        journal.submit(batch);
        // Drop without closing, so that the segment is neither sealed nor truncated.
        drop(journal);
    }
    let segments: Vec<u64> = std::fs::read_dir(directory.path().join("journal"))
        .unwrap()
        .map(|entry| entry.unwrap())
        .filter(|entry| entry.file_name().to_str().unwrap().ends_with(".seg"))
        .map(|entry| entry.metadata().unwrap())
        .map(|metadata| metadata.len().max(metadata.blocks() * 512))
        .collect();
    assert!(segments.len() <= 26, "{segments:?}");
    assert!(segments.iter().all(|bytes| *bytes <= segment_bytes / 2), "{segments:?}");
}

#[test]
fn startup_needs_less_than_one_segment() {
    let mut rig = Rig::new();
    rig.put(10);
    rig.fill_disk();
    // Leave space for one step and the checkpoint.
    rig.files.set_free_space(Some(SMALL_STEP as u64 + 8192));
    let recovered = rig.reopen().unwrap();
    let entry = recovered.messages[0];
    assert_eq!(rig.journal().body(entry.id, entry.place).read().unwrap().body.len(), 10);
    // A small store can be drained, and a clean close needs space only for the checkpoint.
    rig.delete(&MessagePlacement { id: entry.id, order: entry.order, place: entry.place });
    rig.journal.take().unwrap().close().unwrap();
    rig.files.set_free_space(None);
    assert_eq!(rig.open().unwrap(), Recovered::default());
}

#[test]
fn startup_without_space_fails_cleanly() {
    let mut rig = Rig::new();
    rig.put(10);
    rig.fill_disk();
    rig.files.set_free_space(Some(SMALL_STEP as u64 - 1));
    for _ in 0..3 {
        let Err(StoreError::Io { action: "create", path, .. }) = rig.reopen() else { panic!("no error") };
        assert_eq!(path, "journal/00000002.seg");
        assert_eq!(rig.segments(), ["00000001.seg"]);
    }
    rig.files.set_free_space(None);
    assert_eq!(rig.reopen().unwrap().messages.len(), 1);
}

#[test]
fn write_without_space_fails_without_loss() {
    for bytes in [10, 50_000] {
        let mut rig = Rig::new();
        rig.put(bytes);
        rig.fill_disk();
        let mut puts = 1;
        while rig.watch.failed.lock().unwrap().is_empty() {
            rig.put(30_000);
            puts += 1;
            assert!(puts < 10, "no failure");
        }
        let failed = rig.watch.failed.lock().unwrap().clone();
        let [StoreError::Io { action, path, error }] = &failed[..] else { panic!("{failed:?}") };
        assert!(["reserve space in", "create"].contains(action), "{action}");
        assert!(path.starts_with("journal/0000000"), "{path}");
        assert!(error.contains("no storage space"), "{error}");
        let durable = rig.journal().durable().batch;
        assert_eq!(durable, puts - 1);
        rig.files.set_free_space(None);
        assert_eq!(rig.reopen().unwrap().messages.len() as u64, durable);
    }
}

/// New messages are refused, draining continues from the reserve, and new messages are accepted again
/// automatically (store.md#a-full-or-failing-disk).
#[test]
fn full_disk_pauses_puts_but_allows_draining() {
    let mut rig = Rig::new();
    let stored: Vec<MessagePlacement> = (0..20).map(|_| rig.put(20_000)).collect();
    rig.files.set_free_space(Some(0));
    assert_eq!(rig.journal().room(), DiskSpace::Enough, "no space has been requested yet");
    let mut drained = 0;
    for item in &stored {
        // Each deletion takes a whole block, so the reserve is soon needed.
        rig.delete(item);
        drained += 1;
        rig.checkpoint();
        if rig.journal().room() == DiskSpace::Short {
            break;
        }
    }
    assert_eq!(rig.journal().room(), DiskSpace::Short);
    for item in &stored[drained..] {
        rig.delete(item);
        rig.checkpoint();
    }
    assert!(rig.watch.failed.lock().unwrap().is_empty(), "{:?}", rig.watch.failed.lock().unwrap());
    assert_eq!(rig.journal().stat().messages, 0);
    assert!(rig.watch.wake_requests.load(Ordering::Relaxed) > 0, "the store requests a turn from the core");
    // Draining has freed more than enough space to refill the reserve.
    rig.check_disk_space();
    assert_eq!(rig.journal().room(), DiskSpace::Enough);
    rig.put(20_000);
    assert_eq!(rig.reopen().unwrap().messages.len(), 1);
}

#[test]
fn startup_on_full_disk_uses_reserve() {
    let mut rig = Rig::new();
    let stored = rig.put(10);
    rig.files.set_free_space(Some(0));
    rig.reopen().unwrap();
    assert_eq!(rig.journal().room(), DiskSpace::Short);
    rig.delete(&stored);
    assert!(rig.watch.failed.lock().unwrap().is_empty());
    rig.check_disk_space();
    assert_eq!(rig.journal().room(), DiskSpace::Short, "still");
    rig.files.set_free_space(None);
    rig.check_disk_space();
    assert_eq!(rig.journal().room(), DiskSpace::Enough);
    assert_eq!(rig.reopen().unwrap(), Recovered::default());
}

/// Space is preallocated before the group that needs it is written. A sync marker never needs a further
/// preallocation.
#[test]
fn segment_grows_only_when_needed() {
    let mut rig = Rig::new();
    assert_eq!(rig.files.content("journal/00000001.seg").unwrap().len(), SMALL_STEP);
    rig.put(10);
    rig.files.take_log();
    rig.put(10_000);
    let log = rig.files.take_log();
    let name = "journal/00000001.seg";
    assert_eq!(log, [format!("reserve {name}"), format!("write {name}"), format!("sync {name}")]);
    rig.journal().run_idle_work_inline();
    rig.put(10);
    assert!(!rig.files.take_log().contains(&format!("reserve {name}")));
    assert_eq!(rig.files.content(name).unwrap().len(), 2 * SMALL_STEP);
}

#[test]
fn accepts_segment_of_any_length() {
    let mut rig = Rig::new();
    rig.put(10);
    rig.journal().run_idle_work_inline();
    let end = rig.headers(1).last().unwrap().end().offset as usize;
    rig.journal = None;
    for length in [end, end + 1, end + 511, end + 4095, end + 4096, end + 5000, SMALL_STEP + 1, 300_000] {
        let files = rig.files.fork(1);
        let mut content = files.content("journal/00000001.seg").unwrap();
        content.resize(length, 0);
        files.set_content("journal/00000001.seg", content);
        files.kill();
        let mut other = Rig::on(files);
        assert_eq!(other.open().unwrap().messages.len(), 1, "{length}");
        assert_eq!(other.reopen().unwrap().messages.len(), 1, "{length}");
    }
}
