//! Tests that a table and its log equal a map, and that the log stays short.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

#[derive(Debug, Clone)]
enum Action {
    Write { key: u8, length: usize, lifetime_s: u32 },
    Upkeep,
    Clear { prefix: u8, is_exact: bool },
    Restart,
}

fn action() -> impl Strategy<Value = Action> {
    let length = prop_oneof![8 => 0..120_usize, 1 => 250..260_usize, 1 => 1_000..5_000_usize];
    prop_oneof![
        60 => (any::<u8>(), length, prop_oneof![1 => Just(0), 9 => 1..300_u32])
            .prop_map(|(key, length, lifetime_s)| Action::Write { key, length, lifetime_s }),
        20 => Just(Action::Upkeep),
        2 => (0..30_u8, any::<bool>()).prop_map(|(prefix, is_exact)| Action::Clear { prefix, is_exact }),
        1 => Just(Action::Restart),
    ]
}

/// The records in the store.
#[derive(Default)]
struct Stored(BTreeMap<u64, Bytes>);

impl Stored {
    /// Returns the number of bytes written.
    fn save(&mut self, table: &mut Table) -> usize {
        let mut written = 0;
        table.take_changes(|number, record| match record {
            Some(record) => {
                written += record.len();
                assert_eq!(self.0.insert(number, record), None);
            }
            None => assert!(self.0.remove(&number).is_some()),
        });
        written
    }

    fn recover(&self, now_ms: u64) -> Table {
        let records = Vec::from_iter(self.0.iter().map(|(number, record)| (*number, &record[..])));
        if records.is_empty() { Table::default() } else { Table::recover(&records, now_ms).unwrap() }
    }
}

fn live_entries(table: &Table, now_ms: u64) -> Vec<(Vec<u8>, (usize, u32))> {
    let convert = |entry: Entry<'_>| (entry.key.to_vec(), (entry.value.len(), entry.expires_s));
    table.pages.list(&KeyRange::default(), usize::MAX, now_ms, convert)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]
    #[test]
    fn table_and_its_log_equal_a_map(
        actions in prop::collection::vec(action(), 1..600),
        stem in prop_oneof![Just(""), Just("a shared stem/")],
    ) {
        let mut table = Table::default();
        let mut model = BTreeMap::<Vec<u8>, (usize, u32)>::new();
        let mut stored = Stored::default();
        for (now_s, action) in (1_u32..).zip(actions) {
            let now_ms = u64::from(now_s) * 1_000;
            model.retain(|_, (_, expires_s)| *expires_s > now_s);
            match action {
                Action::Write { key, length, lifetime_s } => {
                    let key = format!("{stem}{key}").into_bytes();
                    table.write(Entry { key: &key, value: &vec![0; length], expires_s: now_s + lifetime_s }, now_ms);
                    prop_assert_eq!(table.pages.get(&key, now_ms).map(<[u8]>::len), (lifetime_s > 0).then_some(length));
                    model.insert(key, (length, now_s + lifetime_s));
                    model.retain(|_, (_, expires_s)| *expires_s > now_s);
                }
                Action::Upkeep => {
                    table.sweep(2, now_ms);
                    table.shorten_log(2);
                }
                Action::Clear { prefix, is_exact } => {
                    let prefix = format!("{stem}{prefix}").into_bytes();
                    let is_cleared = |key: &[u8]| if is_exact { key == prefix } else { key.starts_with(&prefix) };
                    let mut expected = model.extract_if(.., |key, _| is_cleared(key)).count() as u64;
                    let mut next = Some(Vec::new());
                    while let Some(start) = next {
                        let (count, rest) = table.clear(&KeyRange { start, prefix: prefix.clone(), is_exact }, 1, now_ms, |_| {});
                        expected -= count;
                        next = rest;
                    }
                    prop_assert_eq!(expected, 0);
                }
                Action::Restart => table = stored.recover(now_ms),
            }
            stored.save(&mut table);
            let expected = Vec::from_iter(model.clone());
            prop_assert_eq!(&live_entries(&table, now_ms), &expected);
            prop_assert!(model.keys().all(|key| table.pages.get(key, now_ms).is_some()));
            prop_assert_eq!(&live_entries(&stored.recover(now_ms), now_ms), &expected);
        }
        (0..2).for_each(|_| table.sweep(usize::MAX, u64::MAX));
        stored.save(&mut table);
        prop_assert_eq!((table.pages.keys(), table.pages.bytes(), table.pages.count()), (0, 0, 0));
        prop_assert!(table.is_empty() && stored.0.is_empty());
    }
}

/// Each commit has one write, and the commits outnumber what the upkeep alone could remove.
#[test]
fn log_stays_proportional_to_the_keys() {
    const KEYS: u32 = 2_000;
    const COMMITS_PER_STEP: u32 = 3_000;
    let mut table = Table::default();
    let mut stored = Stored::default();
    let mut written = 0;
    for commit in 0..20 * COMMITS_PER_STEP {
        let key = (commit % KEYS).to_string();
        table.write(Entry { key: key.as_bytes(), value: &[0; 40], expires_s: u32::MAX }, 0);
        written += stored.save(&mut table);
        if commit % COMMITS_PER_STEP == 0 {
            table.sweep(0, 0);
            table.shorten_log(usize::MAX);
            written += stored.save(&mut table);
        }
        assert!(stored.0.len() < 2 * COMMITS_PER_STEP as usize, "{} records", stored.0.len());
    }
    assert!(written < 20 * COMMITS_PER_STEP as usize * 100, "{written} bytes");
    assert_eq!(stored.recover(0).pages.keys(), u64::from(KEYS));
}

#[test]
fn truncated_record_is_refused() {
    let mut record = Vec::new();
    Entry { key: b"key", value: &[1; 300], expires_s: 9 }.encode(&mut record);
    assert!(Table::recover(&[(0, &record)], 0).is_some());
    for length in 1..record.len() {
        assert!(Table::recover(&[(0, &record[..length])], 0).is_none(), "{length}");
    }
}
