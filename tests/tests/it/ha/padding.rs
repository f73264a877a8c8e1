//! Checks that the database stores no padding, and that reads restore it.

use pg_mirror::Database;
use store::mirror::{Change, Mirror, State, Step, Withdrawal};

use super::*;

/// Writes and reads files in a new schema of the cluster.
pub(super) fn check_round_trips(cluster: &Cluster) {
    let database = database(cluster, "padding");
    database.create(State::Live).unwrap();
    assert_eq!(database.store_format(), 2);
    let head = database.take(&database.head().unwrap(), 1).unwrap().unwrap();
    assert_eq!(database.store_format(), 3);
    let mut seqs = head.seq + 1..;
    let mut step = |changes| Step { epoch: head.epoch, holder: 1, seq: seqs.next().unwrap(), changes };
    let append = |offset: usize, bytes: &[u8]| Change::Append {
        offset: offset as u64,
        bytes: bytes.to_vec().into(),
        checksum: 0,
    };

    // Each case has the lengths of alternating runs of data and zeros.
    let cases: [&[usize]; 6] = [
        &[80, 4016],
        &[300, 3796, 5000, 3192, 80, 4016],
        &[0, 10_000],
        &[0, 9000, 1],
        &[1, 8191, 4096],
        &[5],
    ];
    for (file, runs) in (1..).zip(cases) {
        let runs = runs.iter().zip([7, 0].into_iter().cycle());
        let half = Vec::from_iter(runs.flat_map(|(length, byte)| vec![byte; *length]));
        let first = step(vec![(file, Change::Create { path: file.to_string() }), (file, append(0, &half))]);
        database.append(&first, &mut || {}).unwrap();
        assert!(matches!(database.withdraw(&first).unwrap(), Withdrawal::TooLate(_)));
        let withdrawn = database.withdraw(&step(vec![(file, append(half.len(), &half))]));
        assert!(matches!(withdrawn.unwrap(), Withdrawal::Withdrawn(_)));
        database.append(&step(vec![(file, append(half.len(), &half))]), &mut || {}).unwrap();
        check_reads(&database, file, &half.repeat(2));
    }
    let stored = "SELECT sum(length(bytes)) FROM padding.extent WHERE file <= 3 GROUP BY file ORDER BY file";
    assert_eq!(cluster.sql(0, stored), "160\n10760\n0");
    let long = vec![(9, Change::Create { path: "long".into() }), (9, append(0, &[7; 20_000]))];
    database.append(&step(long), &mut || {}).unwrap();
    check_reads(&database, 9, &[7; 20_000]);
    let toast = "SELECT pg_relation_size(reltoastrelid) FROM pg_class WHERE oid = 'padding.extent'::regclass";
    assert_eq!(cluster.sql(0, toast), "0");

    // The gaps that garbage collection leaves must not read as zeros.
    database.append(&step(vec![(2, Change::Remove)]), &mut || {}).unwrap();
    assert!(database.collect_garbage().unwrap());
    assert_eq!(cluster.sql(0, stored), "160\n0");
    assert!(database.read(2, 0, 100).unwrap().is_empty());
}

fn check_reads(database: &Database, file: u64, content: &[u8]) {
    let length = content.len();
    for start in [0, 79, 80, 4095, 4096, 8500, length / 2, length - 1, length, length + 1] {
        for count in [1, 4097, 100_000] {
            let expected = &content[start.min(length)..(start + count).min(length)];
            let read = database.read(file, start as u64, count as u64).unwrap();
            assert!(read == expected, "{count} bytes at {start} of file {file}");
        }
    }
}
