//! Tests that records round-trip, and that truncation and corruption are detected.

use super::*;
use crate::format::message::{plain_length, write as write_message};
use crate::{Deletion, MessagePlacement, NewMessage};

const LOCATION: Location = Location { segment: 3, offset: 4176, record: 5 };

fn unit() -> UnitId {
    UnitId(Id::new(2, 9))
}

fn message() -> (MessagePlacement, NewMessage) {
    let message = NewMessage {
        unit: Some(unit()),
        owner: OwnerId(77),
        order: None,
        priority: 4,
        persistent: true,
        expiry_ms: 123,
        tags: [1, 2],
        envelope: Bytes::from_static(b"envelope"),
        body: Bytes::from_static(b"the body"),
        file: None,
    };
    (MessagePlacement { id: Id::new(2, 10), order: 10, place: LOCATION }, message)
}

fn commit() -> Commit {
    let mut commit = Commit { unit: Some(unit()), ..Commit::default() };
    commit.delete(Id::new(1, 1), LOCATION);
    commit.delete(Id::new(1, 2), LOCATION);
    commit.set("key", "value");
    commit.remove("gone");
    commit
}

fn prepare() -> Prepare {
    let deletions = vec![Deletion { id: Id::new(1, 3), place: LOCATION }];
    Prepare { unit: unit(), kills: deletions, note: Bytes::from_static(b"xid") }
}

fn all_samples() -> Vec<(Vec<u8>, u64)> {
    let write = |f: &dyn Fn(&mut Vec<u8>)| {
        let mut out = Vec::new();
        f(&mut out);
        out
    };
    let (stored, message) = message();
    let set = KeyedChange { key: b"k".to_vec(), value: Some(Bytes::from_static(b"v")) };
    vec![
        (write(&|out| write_message(out, &stored, &message, None)), plain_length(&message)),
        (write(&|out| write_keyed(out, Some(unit()), &set)), keyed_length(&set)),
        (write(&|out| write_commit(out, &commit())), commit_length(&commit())),
        (write(&|out| write_back_out(out, unit())), SHORT_HEAD),
        (write(&|out| write_prepare(out, &prepare())), prepare_length(&prepare())),
    ]
}

#[test]
fn encoded_length_matches_computed_length() {
    for (bytes, length) in all_samples() {
        assert_eq!(bytes.len() as u64, length);
        assert_eq!(first_valid_record(&bytes), Some(bytes.as_slice()));
        assert!(parse(&bytes, LOCATION).is_some());
    }
}

#[test]
fn detects_truncation_and_bit_flips() {
    for (bytes, _) in all_samples() {
        for length in 0..bytes.len() {
            assert_eq!(first_valid_record(&bytes[..length]), None);
        }
        for bit in 0..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(first_valid_record(&bad), None, "bit {bit}");
        }
    }
}

#[test]
fn invalid_fields_do_not_panic() {
    for (bytes, _) in all_samples() {
        for at in CHECKSUM_START..bytes.len() {
            for value in [0, 1, 0x7f, 0xff] {
                let mut bad = bytes.clone();
                bad[at] = value;
                finish_record(&mut bad, 0);
                let _ = parse(&bad, LOCATION);
                let mut lines = Vec::new();
                if head(&bad).is_some() {
                    write_footer_entries(&mut lines, 0, &bad);
                }
            }
        }
    }
}

#[test]
fn commit_round_trips_with_addressable_changes() {
    let commit = commit();
    let mut bytes = Vec::new();
    write_commit(&mut bytes, &commit);
    let Some(ParsedRecord::Commit { unit: found, deletions, changes }) = parse(&bytes, LOCATION) else {
        panic!()
    };
    assert_eq!((found, deletions), (Some(unit()), vec![Id::new(1, 1), Id::new(1, 2)]));
    let locations: Vec<Location> = change_locations(&commit, LOCATION).collect();
    assert_eq!(changes.iter().map(|c| c.1).collect::<Vec<_>>(), locations);
    for ((change, location), expected) in changes.iter().zip(&commit.changes) {
        assert_eq!(change, expected);
        let at = (location.offset - LOCATION.offset) as usize;
        let record = first_valid_record(&bytes[at..]).unwrap();
        assert_eq!(parse(record, *location), Some(ParsedRecord::Keyed(None, expected.clone())));
    }
}

#[test]
fn footer_lines_match_record_heads() {
    let mut lines = Vec::new();
    let mut count = 0;
    for (bytes, _) in all_samples() {
        count += write_footer_entries(&mut lines, LOCATION.offset, &bytes);
    }
    assert_eq!(count, 7);
    let mut cursor = Cursor::new(&lines);
    let heads: Vec<_> = (0..count).map(|_| RecordHeader::read_footer_entry(&mut cursor).unwrap()).collect();
    assert_eq!(cursor.remaining(), 0);
    let (stored, message) = message();
    let entry = heads[0].1.index_entry(LOCATION).unwrap();
    assert_eq!((entry.id, entry.owner, entry.tags), (stored.id, message.owner, message.tags));
    assert_eq!((entry.envelope_length, entry.body_length), (8, 8));
    assert_eq!(heads[0].1.unit, Some(unit()));
    let kinds: Vec<Kind> = heads.iter().map(|h| h.1.kind).collect();
    use Kind::{BackOut, Keyed, Message, Prepare};
    assert_eq!(kinds, [Message, Keyed, Kind::Commit, Keyed, Keyed, BackOut, Prepare]);
}
