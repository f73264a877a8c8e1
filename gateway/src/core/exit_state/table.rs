//! The keys of one exit, sorted and packed into pages.
//!
//! A page is one value in the store. A store key for each entry would take more memory than the entry, and a larger page
//! would cost more to write.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use bytes::{Buf, BufMut};

/// The size above which a page with several entries is split.
const PAGE_BYTES_MAX: usize = 1_280;
/// The size below which a page that has shrunk is joined with the next.
const PAGE_BYTES_MIN: usize = PAGE_BYTES_MAX / 4;
/// The length byte that announces a length of four bytes.
const LONG_VALUE: u8 = u8::MAX;

/// Stored as the key's length (1 byte), the key, the expiry (4), the value's length (1, or 255 and 4) and the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Entry<'a> {
    pub(super) key: &'a [u8],
    pub(super) value: &'a [u8],
    /// In seconds since 1970. The maximum means never.
    pub(super) expires_s: u32,
}

impl<'a> Entry<'a> {
    pub(super) fn is_live(&self, now_ms: u64) -> bool {
        self.expires_s == u32::MAX || now_ms < u64::from(self.expires_s) * 1_000
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.key.len() as u8);
        out.put_slice(self.key);
        out.put_u32(self.expires_s);
        if self.value.len() < LONG_VALUE.into() {
            out.put_u8(self.value.len() as u8);
        } else {
            out.put_u8(LONG_VALUE);
            out.put_u32(self.value.len() as u32);
        }
        out.put_slice(self.value);
    }

    pub(super) fn decode(bytes: &mut &'a [u8]) -> Option<Self> {
        let key_length = usize::from(bytes.try_get_u8().ok()?);
        let key = bytes.split_off(..key_length)?;
        let expires_s = bytes.try_get_u32().ok()?;
        let value_length = match bytes.try_get_u8().ok()? {
            LONG_VALUE => bytes.try_get_u32().ok()? as usize,
            length => length.into(),
        };
        Some(Self { key, value: bytes.split_off(..value_length)?, expires_s })
    }
}

fn entries(mut bytes: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    std::iter::from_fn(move || Entry::decode(&mut bytes))
}

/// One or more entries in ascending order. A page compares as its first key.
#[derive(Debug)]
struct Page(Box<[u8]>);

impl Page {
    fn first_key(&self) -> &[u8] {
        &self.0[1..=usize::from(self.0[0])]
    }
}

impl Borrow<[u8]> for Page {
    fn borrow(&self) -> &[u8] {
        self.first_key()
    }
}

impl Ord for Page {
    fn cmp(&self, other: &Self) -> Ordering {
        self.first_key().cmp(other.first_key())
    }
}

impl PartialOrd for Page {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Page {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Page {}

/// The keys from `start` on that begin with `prefix`, or that equal it.
#[derive(Debug, Clone, Default)]
pub(crate) struct KeyRange {
    pub(crate) start: Vec<u8>,
    pub(crate) prefix: Vec<u8>,
    pub(crate) is_exact: bool,
}

impl KeyRange {
    fn first(&self) -> &[u8] {
        self.start.as_slice().max(&self.prefix)
    }

    fn ends_before(&self, key: &[u8]) -> bool {
        key > self.prefix.as_slice() && (self.is_exact || !key.starts_with(&self.prefix))
    }

    fn contains(&self, key: &[u8]) -> bool {
        key >= self.first() && !self.ends_before(key)
    }
}

#[derive(Debug, Default)]
pub(super) struct Table {
    pages: BTreeSet<Page>,
    /// The number of entries, including expired ones that have not been removed yet.
    keys: u64,
    bytes: u64,
    /// The first keys of the pages that were added or removed since the last save.
    changed: BTreeSet<Vec<u8>>,
    /// The key at which the expiry sweep continues.
    sweep_from: Vec<u8>,
}

impl Table {
    /// Adds a page from the store. Returns `None` if it is malformed.
    pub(super) fn add_stored_page(&mut self, page: &[u8]) -> Option<()> {
        let mut rest = page;
        Entry::decode(&mut rest)?;
        while !rest.is_empty() {
            Entry::decode(&mut rest)?;
        }
        self.add_page(page);
        Some(())
    }

    pub(super) fn page_count(&self) -> usize {
        self.pages.len()
    }

    pub(super) fn keys(&self) -> u64 {
        self.keys
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn get(&self, key: &[u8], now_ms: u64) -> Option<&[u8]> {
        let entry = entries(&self.page_of(key)?.0).find(|entry| entry.key == key)?;
        entry.is_live(now_ms).then_some(entry.value)
    }

    /// Returns the live entries in a range.
    pub(super) fn range<'a>(&'a self, range: &'a KeyRange, now_ms: u64) -> impl Iterator<Item = Entry<'a>> {
        let all = self.pages_from(range.first()).flat_map(|page| entries(&page.0));
        all.take_while(|entry| !range.ends_before(entry.key))
            .filter(move |entry| range.contains(entry.key) && entry.is_live(now_ms))
    }

    /// Adds or replaces an entry. One that has expired only removes its key.
    pub(super) fn write(&mut self, new: Entry<'_>, now_ms: u64) {
        let first_key = self.page_of(new.key).or(self.pages.first()).map(|page| page.first_key().to_vec());
        let old = first_key.map(|first_key| self.take_page(first_key)).unwrap_or_default();
        let before = entries(&old).take_while(|entry| entry.key < new.key);
        let after = entries(&old).skip_while(|entry| entry.key <= new.key);
        self.replace(old.len(), before.chain([new]).chain(after).filter(|entry| entry.is_live(now_ms)));
    }

    /// Removes the expired entries from the next pages.
    pub(super) fn sweep(&mut self, pages: usize, now_ms: u64) {
        let range = KeyRange { start: std::mem::take(&mut self.sweep_from), ..KeyRange::default() };
        self.sweep_from =
            self.remove_where(&range, pages, |entry| !entry.is_live(now_ms)).unwrap_or_default();
    }

    /// Removes the entries of a range from its first pages. Returns how many were live, and the start of the rest.
    pub(super) fn clear(&mut self, range: &KeyRange, pages: usize, now_ms: u64) -> (u64, Option<Vec<u8>>) {
        let end = self.pages_from(range.first()).nth(pages).map(Page::first_key);
        let live =
            self.range(range, now_ms).take_while(|entry| end.is_none_or(|end| entry.key < end)).count();
        (live as u64, self.remove_where(range, pages, |entry| range.contains(entry.key)))
    }

    /// Calls `save` with the first key of each changed page, and with its bytes unless it was removed.
    pub(super) fn take_changes(&mut self, mut save: impl FnMut(&[u8], Option<&[u8]>)) {
        for first_key in std::mem::take(&mut self.changed) {
            save(&first_key, self.pages.get(first_key.as_slice()).map(|page| &*page.0));
        }
    }

    /// Removes entries from the first pages of a range. Returns the start of the rest of the range, if there is any.
    fn remove_where(
        &mut self,
        range: &KeyRange,
        pages: usize,
        is_removed: impl Fn(&Entry<'_>) -> bool,
    ) -> Option<Vec<u8>> {
        let mut visited =
            self.pages_from(range.first()).take_while(|page| !range.ends_before(page.first_key()));
        let affected = visited.by_ref().take(pages).filter(|page| entries(&page.0).any(|it| is_removed(&it)));
        let affected = Vec::from_iter(affected.map(|page| page.first_key().to_vec()));
        let rest = visited.next().map(|page| page.first_key().to_vec());
        drop(visited);
        // In this order, a page is only joined with one that is finished or beyond this step.
        for first_key in affected.into_iter().rev() {
            let old = self.take_page(first_key);
            self.replace(old.len(), entries(&old).filter(|entry| !is_removed(entry)));
        }
        rest
    }

    /// Stores the entries that replace a page of `old_bytes`.
    fn replace<'a>(&mut self, old_bytes: usize, new: impl Iterator<Item = Entry<'a>>) {
        let mut bytes = Vec::with_capacity(2 * PAGE_BYTES_MAX);
        new.for_each(|entry| entry.encode(&mut bytes));
        let Some(first) = entries(&bytes).next() else { return };
        if bytes.len() < PAGE_BYTES_MIN.min(old_bytes)
            && let Some(next) = self.pages_in((Excluded(first.key), Unbounded)).next()
        {
            let next = self.take_page(next.first_key().to_vec());
            bytes.extend_from_slice(&next);
        }
        self.split_and_add(&bytes);
    }

    fn split_and_add(&mut self, bytes: &[u8]) {
        if bytes.len() > PAGE_BYTES_MAX {
            let mut rest = bytes;
            let starts = std::iter::from_fn(|| Entry::decode(&mut rest).map(|_| bytes.len() - rest.len()));
            let starts = starts.filter(|start| *start < bytes.len());
            if let Some(middle) = starts.min_by_key(|start| start.abs_diff(bytes.len() / 2)) {
                self.split_and_add(&bytes[..middle]);
                return self.split_and_add(&bytes[middle..]);
            }
        }
        self.changed.extend(entries(bytes).next().map(|first| first.key.to_vec()));
        self.add_page(bytes);
    }

    fn add_page(&mut self, bytes: &[u8]) {
        self.keys += entries(bytes).count() as u64;
        self.bytes += bytes.len() as u64;
        self.pages.insert(Page(bytes.into()));
    }

    fn take_page(&mut self, first_key: Vec<u8>) -> Box<[u8]> {
        let bytes = self.pages.take(first_key.as_slice()).map(|page| page.0).unwrap_or_default();
        self.keys -= entries(&bytes).count() as u64;
        self.bytes -= bytes.len() as u64;
        self.changed.insert(first_key);
        bytes
    }

    /// Returns the only page that can have a key.
    fn page_of(&self, key: &[u8]) -> Option<&Page> {
        self.pages_in((Unbounded, Included(key))).next_back()
    }

    fn pages_from<'a>(&'a self, key: &[u8]) -> impl Iterator<Item = &'a Page> + use<'a> {
        self.pages_in((self.page_of(key).map_or(Unbounded, |page| Included(page.first_key())), Unbounded))
    }

    fn pages_in(&self, bounds: (Bound<&[u8]>, Bound<&[u8]>)) -> std::collections::btree_set::Range<'_, Page> {
        self.pages.range::<[u8], _>(bounds)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[derive(Debug, Clone)]
    enum Action {
        Write { key: u8, length: usize, lifetime_s: u32 },
        Sweep,
        Clear { prefix: u8, is_exact: bool },
    }

    fn action() -> impl Strategy<Value = Action> {
        let length = prop_oneof![8 => 0..120_usize, 1 => 250..260_usize, 1 => 1_000..3_000_usize];
        prop_oneof![
            30 => (any::<u8>(), length, 0..300_u32).prop_map(|(key, length, lifetime_s)| Action::Write { key, length, lifetime_s }),
            3 => Just(Action::Sweep),
            1 => (0..30_u8, any::<bool>()).prop_map(|(prefix, is_exact)| Action::Clear { prefix, is_exact }),
        ]
    }

    fn live_entries(table: &Table, now_ms: u64) -> Vec<(Vec<u8>, usize)> {
        table
            .range(&KeyRange::default(), now_ms)
            .map(|entry| (entry.key.to_vec(), entry.value.len()))
            .collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn table_and_its_stored_pages_equal_a_map(actions in prop::collection::vec(action(), 1..300)) {
            let mut table = Table::default();
            let mut model = BTreeMap::<Vec<u8>, (usize, u32)>::new();
            let mut stored = BTreeMap::new();
            for (now_s, action) in (1_u32..).zip(actions) {
                let now_ms = u64::from(now_s) * 1_000;
                model.retain(|_, (_, expires_s)| *expires_s > now_s);
                match action {
                    Action::Write { key, length, lifetime_s } => {
                        let key = key.to_string().into_bytes();
                        table.write(Entry { key: &key, value: &vec![0; length], expires_s: now_s + lifetime_s }, now_ms);
                        prop_assert_eq!(table.get(&key, now_ms).map(<[u8]>::len), (lifetime_s > 0).then_some(length));
                        model.insert(key, (length, now_s + lifetime_s));
                        model.retain(|_, (_, expires_s)| *expires_s > now_s);
                    }
                    Action::Sweep => table.sweep(2, now_ms),
                    Action::Clear { prefix, is_exact } => {
                        let prefix = prefix.to_string().into_bytes();
                        let is_cleared = |key: &Vec<u8>| if is_exact { *key == prefix } else { key.starts_with(&prefix) };
                        let mut expected = model.extract_if(.., |key, _| is_cleared(key)).count() as u64;
                        let mut next = Some(Vec::new());
                        while let Some(start) = next {
                            let (count, rest) = table.clear(&KeyRange { start, prefix: prefix.clone(), is_exact }, 1, now_ms);
                            expected -= count;
                            next = rest;
                        }
                        prop_assert_eq!(expected, 0);
                    }
                }
                table.take_changes(|key, page| _ = stored.insert(key.to_vec(), page.map(<[u8]>::to_vec)));
                let mut recovered = Table::default();
                stored.values().flatten().for_each(|page| recovered.add_stored_page(page).unwrap());
                let expected = Vec::from_iter(model.iter().map(|(key, (length, _))| (key.clone(), *length)));
                prop_assert_eq!(&live_entries(&table, now_ms), &expected);
                prop_assert_eq!(&live_entries(&recovered, now_ms), &expected);
                prop_assert_eq!((recovered.keys, recovered.bytes), (table.keys, table.bytes));
            }
            (0..2).for_each(|_| table.sweep(usize::MAX, u64::MAX));
            prop_assert_eq!((table.keys, table.bytes, table.page_count()), (0, 0, 0));
        }
    }
}
