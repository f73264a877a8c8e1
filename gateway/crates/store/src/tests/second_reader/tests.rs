//! Tests the second reader on hand-built stores. The crash tests check that it agrees with the journal's own
//! reader.

mod compact;
mod writer;

use super::{Contents, JournalOffset, Message, ReadError, raw, read};
use writer::{
    BLOCK, Checkpoint, Directory, JournalWriter, back_out, commit, message, message_in_file, moved_record,
    path, prepare, remove, set,
};

fn expected(id: u64, body: &[u8]) -> (u64, Message) {
    let message = Message {
        owner: id + 100,
        order: id + 200,
        priority: 4,
        persistent: true,
        expiry_ms: id + 300,
        tags: [id + 400, id + 500],
        envelope: b"envelope".to_vec(),
        body: body.to_vec(),
    };
    (id, message)
}

/// Asserts the store's contents, excluding prepared units. Messages are written as `id=body`, and keys as
/// `key=value`.
#[track_caller]
fn check(store: &Directory, expected: &str) {
    assert_eq!(summarize(&read(store).unwrap()), expected);
}

fn summarize(contents: &Contents) -> String {
    let text = String::from_utf8_lossy;
    let messages = contents.messages.iter().map(|(id, message)| format!("{id}={}", text(&message.body)));
    let keyed = contents.keyed.iter().map(|(key, value)| format!("{}={}", text(key), text(value)));
    messages.chain(keyed).collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn check_damaged(store: &Directory, expected_path: &str, expected_offset: usize) {
    match read(store) {
        Err(ReadError::Damaged { path, offset, description }) => {
            assert_eq!((path.as_str(), offset), (expected_path, expected_offset as u64), "{description}");
        }
        other => panic!("not damaged: {other:?}"),
    }
}

/// Returns a journal writer for a new store.
fn new_store_writer() -> JournalWriter {
    JournalWriter::new(1, 1, (0, 0), 0, &[])
}

#[test]
fn checksum_matches_documented_value() {
    assert_eq!(raw::crc32(b"123456789"), 0xCBF4_3926);
}

#[test]
fn directory_without_format_is_empty_or_damaged() {
    let mut store = Directory::default();
    check(&store, "");
    store.0.insert("lock".to_owned(), Vec::new());
    store.0.insert("checkpoint".to_owned(), writer::new_checkpoint());
    check(&store, "");
    store.0.insert(path(1), Vec::new());
    check_damaged(&store, "format", 0);
}

#[test]
fn reads_empty_store() {
    let mut store = Directory::default();
    store.0.insert("format".to_owned(), b"2\n".to_vec());
    check_damaged(&store, "checkpoint", 0);
    store.0.insert("checkpoint".to_owned(), writer::new_checkpoint());
    check(&store, "");
    check(&new_store_writer().store(None), "");
}

#[test]
fn accepts_only_known_versions() {
    for (text, expected) in [
        ("1\n", Ok(())),
        ("2\n", Ok(())),
        ("3\n", Ok(())),
        ("4\n", Err(ReadError::Version(4))),
        ("0\n", Err(ReadError::Version(0))),
        ("2", Err(ReadError::NotAStore)),
        ("02\n", Err(ReadError::NotAStore)),
        ("+2\n", Err(ReadError::NotAStore)),
        ("", Err(ReadError::NotAStore)),
        ("4294967296\n", Err(ReadError::NotAStore)),
    ] {
        let mut store = new_store_writer().store(None);
        store.0.insert("format".to_owned(), text.into());
        assert_eq!(read(&store).map(|_| ()), expected, "{text:?}");
    }
}

#[test]
fn applies_records_and_units_in_order() {
    let mut journal = new_store_writer();
    journal.group(&[
        message(1, 0, b"one"),
        message(2, 0, b"two"),
        set("a", "1", 0),
        set("b", "2", 0),
        set("a", "3", 0),
        remove("b", 0),
        // Committed. It deletes an earlier message, one of its own, and one that does not exist.
        message(3, 7, b"three"),
        message(4, 7, b"four"),
        set("c", "unit", 7),
        set("d", "unit", 7),
        commit(7, &[2, 4, 99], &[set("d", "commit", 0), remove("a", 0)]),
        // Backed out.
        message(5, 8, b"five"),
        set("a", "never", 8),
        back_out(8),
        // Prepared.
        message(6, 9, b"six"),
        set("e", "1", 9),
        remove("c", 9),
        set("e", "2", 9),
        prepare(9, &[1, 2], b"note"),
        // Prepared, then backed out or committed.
        message(7, 10, b"seven"),
        prepare(10, &[1], b""),
        back_out(10),
        message(8, 11, b"eight"),
        prepare(11, &[], b""),
        commit(11, &[], &[]),
        // Open.
        message(9, 12, b"nine"),
        // A commit without a unit.
        commit(0, &[3], &[set("f", "", 0)]),
    ]);
    let store = journal.store(None);
    check(&store, "1=one 8=eight c=unit d=commit f=");
    let contents = read(&store).unwrap();
    assert_eq!(contents.messages[&1], expected(1, b"one").1);
    let [(unit, prepared)] = contents.prepared.iter().collect::<Vec<_>>()[..] else { panic!("{contents:?}") };
    assert_eq!((*unit, &prepared.deletions[..], &prepared.note[..]), (9, &[1][..], &b"note"[..]));
    assert_eq!(prepared.messages, [expected(6, b"six")].into());
    let changes = [("e", Some("1")), ("c", None), ("e", Some("2"))];
    let bytes = |(key, value): (&str, Option<&str>)| (key.into(), value.map(Into::into));
    assert_eq!(prepared.changes, changes.map(bytes));
}

#[test]
fn reads_non_persistent_message() {
    let mut journal = new_store_writer();
    let mut record = message(1, 0, b"");
    record[9] = 0;
    let sum = raw::crc32(&record[8..]);
    record[4..8].copy_from_slice(&sum.to_le_bytes());
    journal.group(&[record]);
    assert!(!read(&journal.store(None)).unwrap().messages[&1].persistent);
}

#[test]
fn unit_spans_groups_segments_and_checkpoint() {
    let mut journal = new_store_writer();
    journal.group(&[message(1, 7, b"one"), set("a", "list", 7), message(2, 8, b"two")]);
    let records = journal.next_record();
    let mut checkpoint = journal.checkpoint();
    checkpoint.segments = vec![(1, journal.next_offset().1, records, vec![])];
    checkpoint.open = vec![7, 8];
    journal.group(&[message(3, 7, b"three"), set("a", "journal", 7)]);
    // Units that are never decided are discarded.
    check(&journal.store(Some(&checkpoint)), "");
    // A unit that the checkpoint does not list as open was committed before it.
    let mut decided = checkpoint.clone();
    decided.open = vec![7];
    check(&journal.store(Some(&decided)), "2=two");
    journal.roll(4);
    journal.group(&[commit(7, &[], &[])]);
    check(&journal.store(None), "1=one 3=three a=journal");
    check(&journal.store(Some(&checkpoint)), "1=one 3=three a=journal");
}

#[test]
fn reads_sealed_segment_through_footer() {
    let mut journal = new_store_writer();
    journal.group(&[message(1, 0, b"one"), message(2, 0, b"two")]);
    journal.group(&[commit(0, &[], &[set("a", "1", 0), set("b", "1", 0)]), set("a", "2", 0)]);
    let (end, records) = (journal.next_offset().1, journal.next_record());
    assert_eq!(records, 6);
    journal.roll(3);
    journal.group(&[message(3, 0, b"three"), commit(0, &[2], &[])]);
    let store = journal.store(None);
    check(&store, "1=one 3=three a=2 b=1");

    // The checkpoint marks the commits, the deleted message and the first value of `a` as dead.
    let mut checkpoint = journal.checkpoint();
    checkpoint.segments =
        vec![(1, end + 4096, records, vec![1, 2, 3]), (3, journal.next_offset().1, 2, vec![1])];
    journal.group(&[set("b", "2", 0)]);
    let store = journal.store(Some(&checkpoint));
    check(&store, "1=one 3=three a=2 b=2");

    // Without a footer the segment is read group by group. With a footer the group headers are not checked.
    let mut without = store.clone();
    without.segment(1).truncate(end as usize + BLOCK);
    check(&without, "1=one 3=three a=2 b=2");
    without.segment(1)[BLOCK] ^= 1;
    check_damaged(&without, &path(1), BLOCK);
    let mut with = store.clone();
    with.segment(1)[BLOCK] ^= 1;
    check(&with, "1=one 3=three a=2 b=2");
    // A live record is verified, but a dead record is not.
    with.segment(1)[BLOCK + 80 + 50] ^= 1;
    check_damaged(&with, &path(1), BLOCK + 80);
    let mut dead = store.clone();
    let length = message(1, 0, b"one").len();
    dead.segment(1)[BLOCK + 80 + length + 20] ^= 1;
    check(&dead, "1=one 3=three a=2 b=2");
    // A footer that names another segment is ignored.
    let mut other = store.clone();
    let file = other.segment(1);
    let trailer = file.len() - 40;
    file[trailer + 8] = 9;
    let sum = raw::crc32(&file[trailer..trailer + 36]);
    file[trailer + 36..].copy_from_slice(&sum.to_le_bytes());
    check(&other, "1=one 3=three a=2 b=2");
    // A missing listed segment is damage. A leftover segment is ignored.
    let mut missing = store.clone();
    missing.0.remove(&path(1));
    check_damaged(&missing, &path(1), 0);
    let mut leftover = store;
    leftover.0.insert(path(2), new_store_writer().files[&1].clone());
    check(&leftover, "1=one 3=three a=2 b=2");
}

#[test]
fn rejects_inconsistent_checkpoint_lists() {
    let mut journal = new_store_writer();
    journal.group(&[set("a", "1", 0), set("a", "2", 0), commit(0, &[], &[]), message(1, 3, b"x")]);
    journal.group(&[prepare(3, &[], b"")]);
    let listed = |dead: &[u32], prepared: &[u64], records| {
        let mut checkpoint = journal.checkpoint();
        checkpoint.segments = vec![(1, journal.next_offset().1, records, dead.to_vec())];
        checkpoint.prepared = prepared.to_vec();
        journal.store(Some(&checkpoint))
    };
    check(&listed(&[0, 2], &[3], 5), "a=2");
    assert_eq!(read(&listed(&[0, 2], &[3], 5)).unwrap().prepared.len(), 1);
    check(&listed(&[0, 2, 4], &[], 5), "1=x a=2");
    // The cases: two live values of a key, a live commit, an extra prepare record, a missing one, and a wrong
    // record count.
    check_damaged(&listed(&[2], &[3], 5), &path(1), BLOCK + 80 + set("a", "1", 0).len());
    check_damaged(&listed(&[0], &[3], 5), &path(1), BLOCK + 80 + 2 * set("a", "1", 0).len());
    check_damaged(&listed(&[0, 2], &[], 5), &path(1), 2 * BLOCK + 80);
    check_damaged(&listed(&[0, 2, 4], &[3], 5), "checkpoint", 0);
    check_damaged(&listed(&[0, 2], &[3], 4), &path(1), 3 * BLOCK);
}

#[test]
fn restart_discards_unsynced_tail() {
    let mut old = new_store_writer();
    old.group(&[message(1, 0, b"one"), message(2, 5, b"two")]);
    old.write_sync_marker();
    let continues_from = old.next_offset();
    let previous_checksum = old.previous_checksum;
    // No header records the first group below as synced, so the restart copies its records, except those of
    // the open unit. The groups after it are discarded.
    old.group(&[message(3, 0, b"three"), message(4, 5, b"four"), set("a", "1", 0)]);
    old.group(&[message(5, 0, b"void")]);
    old.roll(2);
    old.group(&[message(6, 0, b"void, too")]);
    let copies = [message(3, 0, b"three"), set("a", "1", 0)];
    let mut new = JournalWriter::new(2, 4, continues_from, previous_checksum, &copies);
    new.files.extend(old.files.clone());
    check(&new.store(None), "1=one 3=three a=1");
    new.write_sync_marker();
    new.group(&[message(7, 0, b"seven"), commit(0, &[1], &[])]);
    let store = new.store(None);
    check(&store, "3=three 7=seven a=1");

    // A third startup, which continues from the end of the second startup's first group.
    let last = JournalWriter::new(
        3,
        9,
        (4, 4096),
        new.files[&4][76..80].try_into().map(u32::from_le_bytes).unwrap(),
        &[],
    );
    let mut third = store.clone();
    third.0.insert(path(9), last.files[&9].clone());
    check(&third, "1=one 3=three a=1");
    // A startup whose first group fails verification is ignored.
    third.segment(9).truncate(50);
    check(&third, "3=three 7=seven a=1");

    // The first group of a startup implies that the data from which it continues was synced.
    let mut broken = store.clone();
    broken.segment(1)[BLOCK + 90] ^= 1;
    check_damaged(&broken, &path(1), BLOCK);
    let mut cut = store.clone();
    cut.segment(1).truncate(2 * BLOCK);
    check_damaged(&cut, &path(1), 2 * BLOCK);
    // The first group of a startup must name the checksum of the group that precedes it.
    let mut mismatched = store.clone();
    mismatched.0.insert(
        path(4),
        JournalWriter::new(2, 4, continues_from, previous_checksum ^ 1, &copies).files[&4].clone(),
    );
    check_damaged(&mismatched, &path(4), 0);
    // The first group of a startup must not continue from before the checkpoint, or from itself.
    let mut early = new.store(Some(&old.checkpoint()));
    check_damaged(&early, &path(4), 0);
    early.0.insert("checkpoint".to_owned(), writer::new_checkpoint());
    early.0.insert(path(4), JournalWriter::new(2, 4, (4, 0), previous_checksum, &copies).files[&4].clone());
    check_damaged(&early, &path(4), 0);
}

#[test]
fn follows_segment_roll_before_restart() {
    let mut old = new_store_writer();
    old.group(&[message(1, 0, b"one")]);
    old.roll(3);
    old.group(&[message(2, 0, b"two")]);
    let (continues_from, previous_checksum) = (old.next_offset(), old.previous_checksum);
    let mut new = JournalWriter::new(2, 5, continues_from, previous_checksum, &[]);
    new.files.extend(old.files);
    let store = new.store(None);
    check(&store, "1=one 2=two");
    let mut broken = store.clone();
    broken.segment(3)[100] ^= 1;
    check_damaged(&broken, &path(3), 0);
    let mut missing = store;
    missing.0.remove(&path(3));
    check_damaged(&missing, &path(1), 3 * BLOCK);
}

#[test]
fn ignores_torn_tail() {
    let mut journal = new_store_writer();
    journal.group(&[message(1, 0, b"one")]);
    let intact = journal.store(None);
    journal.group(&[message(2, 0, &[b'2'; 6000])]);
    let store = journal.store(None);
    let length = store.0[&path(1)].len();
    assert_eq!(length, 4 * BLOCK);
    for cut in (2 * BLOCK..length).filter(|cut| cut % 13 == 0 || cut % BLOCK < 90) {
        let mut torn = store.clone();
        torn.segment(1).truncate(cut);
        let written = cut >= 2 * BLOCK + 80 + message(2, 0, &[0; 6000]).len();
        let expected = if written { &store } else { &intact };
        assert_eq!(read(&torn), read(expected), "truncated at {cut}");
    }
    // Part of the group is missing. A valid group follows, but does not record the damaged one as synced.
    let mut hole = store.clone();
    hole.segment(1)[3 * BLOCK..].fill(0);
    let claim = journal.synced_to;
    journal.group(&[message(3, 0, b"three")]);
    assert_eq!(claim, (1, 8192));
    let file = journal.files[&1].clone();
    hole.segment(1).extend(&file[4 * BLOCK..]);
    check(&hole, "1=one");
    // Preallocated space that was never written.
    let mut reserved = store;
    reserved.segment(1).resize(20 * BLOCK + 17, 0);
    assert_eq!(read(&reserved).unwrap().messages.len(), 2);
}

#[test]
fn corrupt_synced_data_is_reported() {
    let mut journal = new_store_writer();
    let at = journal.group(&[message(1, 0, b"one")]);
    assert_eq!(at, (1, 4096));
    journal.write_sync_marker();
    let mut store = journal.store(None);
    store.segment(1)[BLOCK + 100] ^= 1;
    check_damaged(&store, &path(1), BLOCK);

    // A synced offset recorded in a later segment also counts, even if the earlier segment is truncated.
    journal.roll(2);
    journal.group(&[message(2, 0, b"two")]);
    let store = journal.store(None);
    check(&store, "1=one 2=two");
    for cut in 0..3 * BLOCK {
        let mut truncated = store.clone();
        truncated.segment(1).truncate(cut);
        if cut < 80 {
            // The first segment's header is missing, but the second segment's header has the same start
            // number and nonce.
            check_damaged(&truncated, &path(0), 0);
        } else if cut < BLOCK + 80 + message(1, 0, b"one").len() {
            check_damaged(&truncated, &path(1), BLOCK);
        }
    }
}

/// Builds a small store that was opened twice, with sealed segments, a checkpoint, a prepared unit and a body
/// file.
fn small_store() -> Directory {
    let mut old = new_store_writer();
    old.group(&[message(1, 0, b"one"), set("a", "1", 0), message(2, 5, b"two"), set("b", "1", 5)]);
    old.group(&[message(3, 0, b"three"), commit(0, &[], &[set("c", "1", 0), set("d", "1", 0)])]);
    old.roll(2);
    old.group(&[prepare(5, &[1], b"note"), message_in_file(4, 0, b"four", 77, b" and more")]);
    let mut checkpoint = old.checkpoint();
    checkpoint.segments = vec![(1, 16384, 8, vec![5]), (2, 4096, 2, vec![])];
    checkpoint.prepared = vec![5];
    old.group(&[set("a", "2", 0), message(5, 0, b"five")]);
    old.write_sync_marker();
    let mut new =
        JournalWriter::new(2, 4, old.next_offset(), old.previous_checksum, &[message(6, 0, b"six")]);
    new.files.extend(old.files);
    new.group(&[commit(0, &[3], &[remove("d", 0)])]);
    new.roll(5);
    new.group(&[message(7, 0, b"seven")]);
    new.write_sync_marker();
    let mut store = new.store(Some(&checkpoint));
    store.0.insert("bodies/77".to_owned(), b" and more".to_vec());
    store
}

/// Selects the bytes to corrupt: all those near non-zero data, and one in 16 in long runs of zeros.
fn is_sampled(bytes: &[u8], at: usize) -> bool {
    at.is_multiple_of(16)
        || bytes[at.saturating_sub(8)..bytes.len().min(at + 8)].iter().any(|byte| *byte != 0)
}

#[suite::long]
#[test]
fn flipped_bit_is_rejected_or_harmless() {
    let store = small_store();
    check(&store, "1=one 4=four and more 5=five 6=six 7=seven a=2 c=1");
    let intact = read(&store).unwrap();
    assert_eq!(intact.prepared[&5].changes, [(b"b".to_vec(), Some(b"1".to_vec()))]);
    let (mut refused, mut silent_losses) = (0, Vec::new());
    for (path, bytes) in &store.0 {
        let mut flipped = store.clone();
        for at in (0..bytes.len()).filter(|at| is_sampled(bytes, *at)) {
            for bit in 0..8 {
                flipped.0.get_mut(path).unwrap()[at] ^= 1 << bit;
                match read(&flipped) {
                    Err(_) => refused += 1,
                    Ok(contents) if contents == intact => {}
                    Ok(contents) => silent_losses.push((path.clone(), at, bit, summarize(&contents))),
                }
                flipped.0.get_mut(path).unwrap()[at] ^= 1 << bit;
            }
        }
    }
    assert!(refused > 5000, "{refused}");
    // Every group is recorded as synced and each start number is stored more than once, so no flip may lose
    // data silently.
    assert_eq!(silent_losses, []);
}

#[test]
fn truncated_or_missing_file_is_rejected_or_harmless() {
    let store = small_store();
    let intact = read(&store).unwrap();
    for (path, bytes) in store.0.iter().filter(|(path, _)| *path != "lock") {
        // Truncating or removing the newest segment is undetectable, because nothing else records its content
        // as synced.
        let may_lose_data = *path == writer::path(5);
        let check_cut = |cut: Option<usize>| {
            let mut changed = store.clone();
            match cut {
                Some(cut) => changed.0.get_mut(path).unwrap().truncate(cut),
                None => drop(changed.0.remove(path)),
            }
            match read(&changed) {
                Err(_) => {}
                Ok(contents) if may_lose_data => {
                    assert!(contents.messages.len() >= intact.messages.len() - 1);
                }
                Ok(contents) => assert_eq!(contents, intact, "{path} truncated at {cut:?}"),
            }
        };
        check_cut(None);
        let cuts = (0..bytes.len()).filter(|at| is_sampled(bytes, *at));
        cuts.for_each(|cut| check_cut(Some(cut)));
    }
}

#[test]
fn loss_without_sync_marker_is_undetected() {
    let mut journal = new_store_writer();
    journal.group(&[message(1, 0, b"one")]);
    journal.group(&[message(2, 0, b"two")]);
    let mut store = journal.store(None);
    store.segment(1)[2 * BLOCK + 100] ^= 1;
    check(&store, "1=one");
    // The loss is also undetectable if the later groups that record it as synced are lost too.
    journal.roll(2);
    journal.group(&[message(3, 0, b"three")]);
    let mut store = journal.store(None);
    check(&store, "1=one 2=two 3=three");
    store.0.remove(&path(2));
    check(&store, "1=one 2=two");
    store.segment(1).truncate(2 * BLOCK);
    check(&store, "1=one");
}

/// A start number that no checkpoint or second segment names is known from only one header. If that header is
/// damaged, the format reads as a shorter journal, regardless of any sync markers. A writer must therefore
/// acknowledge nothing before its first checkpoint after startup.
#[test]
fn damaged_first_header_is_undetected_without_checkpoint() {
    let mut journal = new_store_writer();
    journal.group(&[message(1, 0, b"one")]);
    journal.write_sync_marker();
    let mut store = journal.store(None);
    check(&store, "1=one");
    store.segment(1)[75] ^= 1;
    check(&store, "");
    // If a checkpoint has the start number, the damage is detected.
    let checkpoint = Checkpoint { position: (0, 0), previous_checksum: 0, ..journal.checkpoint() };
    store.0.insert("checkpoint".to_owned(), checkpoint.encode());
    check_damaged(&store, &path(0), 0);
}

#[test]
fn ignores_stale_groups_in_recycled_segment() {
    // Segment 1 is recycled as segment 3. Its old groups and footer remain after the new data.
    let mut journal = new_store_writer();
    journal.group(&[message(1, 0, b"one")]);
    journal.group(&[message(2, 0, b"two")]);
    journal.roll(2);
    journal.group(&[set("a", "1", 0)]);
    let mut checkpoint = journal.checkpoint();
    checkpoint.segments = vec![(2, journal.next_offset().1, 1, vec![])];
    let mut old = journal.files.remove(&1).unwrap();
    journal.roll(3);
    let untouched = {
        let mut store = journal.store(Some(&checkpoint));
        store.0.insert(path(3), old.clone());
        store
    };
    check(&untouched, "a=1");
    journal.group(&[message(3, 0, b"three")]);
    let new = &journal.files[&3];
    old[..new.len()].copy_from_slice(new);
    let mut store = journal.store(Some(&checkpoint));
    store.0.insert(path(3), old);
    check(&store, "3=three a=1");
    // The result is the same when the segment is listed, because the old footer names another segment.
    let mut checkpoint = journal.checkpoint();
    checkpoint.segments = vec![(3, journal.next_offset().1, 1, vec![])];
    store.0.insert("checkpoint".to_owned(), checkpoint.encode());
    check(&store, "3=three");
    // Files that are not segments are ignored.
    store.0.insert("journal/spare-1".to_owned(), b"anything".to_vec());
    store.0.insert("journal/reserve".to_owned(), b"anything".to_vec());
    store.0.insert("journal/4.seg".to_owned(), b"anything".to_vec());
    check(&store, "3=three");
}

#[test]
fn reads_moved_records() {
    let mut journal = new_store_writer();
    let originals = [message(1, 0, b"one"), set("a", "1", 0), set("b", "1", 6), prepare(6, &[1], b"")];
    journal.group(&originals);
    let positions = [0, 1, 2, 3].map(|number: u32| [1, 4096, number]);
    journal.roll(2);
    let copies: Vec<_> = positions.into_iter().zip(originals).collect();
    journal.group(&[message(2, 0, b"two"), moved_record(&copies)]);
    let end = journal.next_offset().1;
    journal.group(&[commit(0, &[1], &[])]);
    // After the checkpoint, moved records have no effect.
    let store = journal.store(None);
    check(&store, "2=two a=1");
    assert_eq!(read(&store).unwrap().prepared[&6].changes.len(), 1);
    // Before the checkpoint, the copies are listed and the segment of the originals is not.
    let mut checkpoint = Checkpoint { position: (2, end), previous_checksum: 0, ..journal.checkpoint() };
    checkpoint.previous_checksum = u32::from_le_bytes(journal.files[&2][76..80].try_into().unwrap());
    checkpoint.segments = vec![(2, end, 6, vec![1])];
    checkpoint.prepared = vec![6];
    let mut store = journal.store(Some(&checkpoint));
    store.0.remove(&path(1));
    check(&store, "2=two a=1");
    assert_eq!(read(&store).unwrap().prepared[&6].changes.len(), 1);
    // The result is the same with a footer.
    let mut sealed = journal.clone();
    sealed.roll(3);
    let mut store = sealed.store(Some(&checkpoint));
    store.0.remove(&path(1));
    check(&store, "2=two a=1");
    // A record that was dead at its old location is dead in the copy too.
    checkpoint.segments = vec![(2, end, 6, vec![1, 3])];
    check(&journal.store(Some(&checkpoint)), "2=two");
}

#[test]
fn reads_and_verifies_body_files() {
    let mut journal = new_store_writer();
    let end = b"the end";
    journal.group(&[
        message_in_file(1, 0, b"begin, ", 5, end),
        message_in_file(2, 0, b"", 5, end),
        message_in_file(3, 0, b"gone", 6, end),
        commit(0, &[3], &[]),
        message_in_file(4, 9, b"open", 7, end),
        message_in_file(5, 8, b"prepared, ", 5, end),
        prepare(8, &[], b""),
    ]);
    let mut store = journal.store(None);
    check_damaged(&store, "bodies/5", 0);
    store.0.insert("bodies/5".to_owned(), end.to_vec());
    check(&store, "1=begin, the end 2=the end");
    assert_eq!(read(&store).unwrap().prepared[&8].messages, [expected(5, b"prepared, the end")].into());
    store.0.insert("bodies/5".to_owned(), b"the END".to_vec());
    check_damaged(&store, "bodies/5", 0);
    store.0.insert("bodies/5".to_owned(), b"the end.".to_vec());
    check_damaged(&store, "bodies/5", 0);
}

#[test]
fn one_valid_checkpoint_copy_suffices() {
    let mut journal = new_store_writer();
    journal.group(&[message(1, 0, b"one")]);
    let good = writer::new_checkpoint();
    let half = good.len() / 2;
    let check_file = |file: Vec<u8>, expected: Option<&str>| {
        let mut store = journal.store(None);
        store.0.insert("checkpoint".to_owned(), file);
        match expected {
            Some(expected) => check(&store, expected),
            None => check_damaged(&store, "checkpoint", 0),
        }
    };
    let changed = |positions: &[usize]| {
        let mut file = good.clone();
        for position in positions {
            file[*position] ^= 1;
        }
        file
    };
    check_file(changed(&[20]), Some("1=one"));
    check_file(changed(&[half + 20]), Some("1=one"));
    check_file(changed(&[20, half + 20]), None);
    check_file(changed(&[half - 1]), Some("1=one"));
    let other = journal.checkpoint().encode();
    check_file([&good[..half], &other[half..]].concat(), None);
    for length in 0..2 * (16 + 52) {
        check_file(good[..length].to_vec(), None);
    }
}

#[test]
fn malformed_records_do_not_panic() {
    // Corrupt and truncate each sample at every offset, both with and without a corrected checksum.
    let samples = [
        message(1, 0, b"body"),
        message_in_file(1, 0, b"", 1, b""),
        writer::referrer(1, b"prefix", b"tail", 4),
        writer::packed(1, 0, b"\x80envelope", b"tail"),
        set("key", "value", 0),
        commit(3, &[1, 2], &[set("a", "b", 0), remove("c", 0)]),
        prepare(3, &[1], b"note"),
        moved_record(&[([1, 0, 0], message(1, 0, b"")), ([1, 0, 1], set("a", "b", 0))]),
    ];
    for sample in samples {
        for at in 0..sample.len() {
            for value in [0, 1, 6, 7, 0x7F, 0xFF] {
                let mut record = sample.clone();
                record[at] = value;
                parse_and_apply(&record);
                let sum = raw::crc32(&record[8..]);
                record[4..8].copy_from_slice(&sum.to_le_bytes());
                parse_and_apply(&record);
            }
            parse_and_apply(&sample[..at]);
        }
    }
}

fn parse_and_apply(record: &[u8]) {
    let _ = super::records::parse_all(record, JournalOffset { segment: 1, offset: u32::MAX - 50 });
    if let Ok(record) = super::records::parse_one(record, JournalOffset { segment: 1, offset: 4096 }) {
        let _ = super::References::new(3).add(record.line);
        let mut state = super::State::default();
        let _ = state.apply(record);
    }
}

#[test]
fn rejects_deeply_nested_records() {
    let mut record = moved_record(&[]);
    for _ in 0..2000 {
        record = moved_record(&[([0; 3], record)]);
    }
    assert!(super::records::parse_one(&record, JournalOffset { segment: 1, offset: 0 }).is_err());
}
