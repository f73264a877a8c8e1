//! Tests the second reader on compact messages.

use super::super::{ReadError, lz4, read};
use super::writer::{
    Directory, JournalWriter, back_out, commit, holder, message, message_in_file, moved_record, packed,
    referrer, set,
};
use super::{check, expected, new_store_writer};

/// Returns the three ways in which the reader can find the records: after the checkpoint, in a listed segment
/// without a footer, and through a footer. The checkpoints mark the records with the numbers in `dead`.
fn stores(records: &[Vec<u8>], dead: &[u32]) -> [Directory; 3] {
    let mut journal = new_store_writer();
    journal.version = 3;
    journal.group(records);
    let mut checkpoint = journal.checkpoint();
    checkpoint.segments = vec![(1, journal.next_offset().1, journal.next_record(), dead.to_vec())];
    let (replayed, listed) = (journal.store(None), journal.store(Some(&checkpoint)));
    journal.roll(2);
    [replayed, listed, journal.store(Some(&checkpoint))]
}

#[track_caller]
fn check_rejected(store: &Directory, expected: &str) {
    match read(store) {
        Err(ReadError::Damaged { description, .. }) if description.contains(expected) => {}
        other => panic!("expected {expected:?}, found {other:?}"),
    }
}

fn moved(copies: &[Vec<u8>]) -> Vec<u8> {
    moved_record(&copies.iter().map(|copy| ([0; 3], copy.clone())).collect::<Vec<_>>())
}

#[test]
fn reads_held_shared_and_packed_bodies() {
    let records = [
        message(1, 7, b"backed out"),
        referrer(2, b"way ", b"out", 3),
        back_out(7),
        holder(3, b"a ", b"tail"),
        referrer(4, b"s", b"ail", 3),
        commit(0, &[3], &[]),
        packed(5, 20, b"\x93envelopex\x01\x00\xC0 and literal", b"s"),
        holder(6, b"", b""),
    ];
    for store in stores(&records, &[0, 2, 3, 5]) {
        check(&store, "2=way out 4=sail 5=xxxxxxxx and literals 6=");
        assert_eq!(read(&store).unwrap().messages[&2], expected(2, b"way out").1);
    }
}

#[test]
fn rejects_invalid_references_in_dead_records() {
    let plain = || message(1, 0, b"body");
    let not_a_holder = "not the end of a holder";
    for (records, expected) in [
        (vec![plain(), referrer(2, b"", b"body", 5000)], "leaves its segment"),
        (vec![plain(), referrer(2, b"", b"body", 3)], "points forwards"),
        (vec![plain(), referrer(2, b"", b"bod", 4)], not_a_holder),
        (vec![plain(), referrer(2, b"", b"ebody", 5)], not_a_holder),
        (vec![holder(1, b"b", b"ody"), referrer(2, b"", b"body", 4)], not_a_holder),
        (vec![set("a", "body", 0), referrer(2, b"", b"body", 4)], not_a_holder),
        (vec![message_in_file(1, 0, b"body", 1, b""), referrer(2, b"", &[0; 4], 4)], not_a_holder),
        (vec![plain(), referrer(2, b"", b"body", 4), referrer(3, b"", b"body", 4)], not_a_holder),
        (vec![plain(), moved(&[referrer(2, b"", b"body", 4 + 48)])], "leaves its moved record"),
    ] {
        for store in stores(&records, &[0, 1, 2]) {
            check_rejected(&store, expected);
        }
    }
}

#[test]
fn rejects_compact_message_before_version_3() {
    for mut store in stores(&[holder(1, b"", b"body")], &[0]) {
        store.0.insert("format".to_owned(), b"2\n".to_vec());
        check_rejected(&store, "before version 3");
    }
}

#[test]
fn verifies_shared_tails_of_live_messages() {
    let mut records = vec![message(1, 0, b"body"), referrer(2, b"", b"BODY", 4)];
    for store in stores(&records, &[]) {
        check_rejected(&store, "does not match its checksum");
    }
    records.push(commit(0, &[2], &[]));
    for store in stores(&records, &[1, 2]) {
        check(&store, "1=body");
    }
}

#[test]
fn reads_references_within_and_into_moved_records() {
    let records = |copied_tail: &[u8]| {
        let copies = moved(&[holder(1, b"", b"body"), referrer(2, b"", copied_tail, 4)]);
        let distance = 4 + referrer(2, b"", b"body", 4).len();
        [holder(1, b"", b"body"), referrer(2, b"", b"body", 4), copies, referrer(3, b"", b"body", distance)]
    };
    for store in stores(&records(b"body"), &[0, 1, 2]) {
        check(&store, "1=body 2=body 3=body");
    }
    for store in stores(&records(b"BODY"), &[0, 1, 2]) {
        check_rejected(&store, "does not match its checksum");
    }
}

#[test]
fn holder_may_precede_checkpoint_but_not_restart() {
    let mut old = new_store_writer();
    old.version = 3;
    let first = message(1, 0, b"body");
    let record = referrer(2, b"", b"body", 4096 - first.len() + 4);
    old.group(&[first, commit(0, &[1], &[])]);
    let unlisted = old.checkpoint();
    let mut listed = unlisted.clone();
    listed.segments = vec![(1, old.next_offset().1, 2, vec![0, 1])];
    let copies = [record];
    let mut new = JournalWriter::new(2, 2, old.next_offset(), old.previous_checksum, &copies);
    new.version = 3;
    new.files.extend(old.files.clone());
    check_rejected(&new.store(None), "leaves its segment");
    old.group(&copies);
    check(&old.store(Some(&listed)), "2=body");
    check(&old.store(Some(&unlisted)), "2=body");
}

#[test]
fn expands_only_well_formed_blocks() {
    let long = [&b"\x1Fa\x01\x00\xFF\x01\xF0\x00"[..], &[b'a'; 15]].concat();
    assert_eq!(lz4::expand(&long, 291), Some(vec![b'a'; 291]));
    assert_eq!(lz4::expand(b"\x00", 0), Some(Vec::new()));
    for (block, length) in [
        (&long[..], 290),
        (&long, 292),
        (&long[..6], 291),
        (b"", 0),
        (b"\x13a\x00\x00\x5012345", 13),
        (b"\x13a\x02\x00\x5012345", 13),
        (b"\x14a\x01\x00\x401234", 13),
    ] {
        assert_eq!(lz4::expand(block, length), None, "{block:?}");
    }
}
