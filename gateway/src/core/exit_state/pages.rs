//! The keys of one exit in memory, sorted and packed into pages. An allocation for each would take more than its entry.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use super::entry::{Entry, Size, entries};
use super::page::{Page, shared_length};

/// The size above which a page with several entries is split. A lookup scans one page.
const PAGE_BYTES_MAX: usize = 2_048;
/// The size below which a page that has shrunk is joined with the next.
const PAGE_BYTES_MIN: usize = PAGE_BYTES_MAX / 4;

/// The lowest key that a page may have. It compares as that key.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Boundary {
    /// The key's first bytes, which decide most comparisons without a cache miss.
    head: u64,
    key: Box<[u8]>,
}

impl Boundary {
    fn new(key: &[u8]) -> Self {
        let head = std::array::from_fn(|index| key.get(index).copied().unwrap_or(0));
        Self { head: u64::from_be_bytes(head), key: key.into() }
    }

    /// Returns the shortest boundary that separates two keys.
    fn between(lower: &[u8], upper: &[u8]) -> Self {
        Self::new(&upper[..=shared_length(lower, upper)])
    }
}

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
pub(super) struct Pages {
    /// Each has one or more entries.
    pages: BTreeMap<Boundary, Page>,
    /// The number of entries, including expired ones that have not been removed yet.
    keys: u64,
    /// The encoded length of the entries.
    size: Size,
}

impl Pages {
    /// Packs entries whose keys are ascending and distinct.
    pub(super) fn from_sorted<'a>(sorted: impl Iterator<Item = Entry<'a>>) -> Self {
        let mut pages = Self::default();
        let mut boundary = Boundary::default();
        let mut encoded = Vec::new();
        let mut previous: &[u8] = &[];
        for entry in sorted {
            if !encoded.is_empty() && encoded.len() + entry.encoded_length() > PAGE_BYTES_MAX {
                pages.add(std::mem::replace(&mut boundary, Boundary::between(previous, entry.key)), &encoded);
                encoded.clear();
            }
            entry.encode(&mut encoded);
            previous = entry.key;
        }
        pages.add(boundary, &encoded);
        pages
    }

    pub(super) fn count(&self) -> usize {
        self.pages.len()
    }

    pub(super) fn keys(&self) -> u64 {
        self.keys
    }

    pub(super) fn bytes(&self) -> u64 {
        self.size.stored
    }

    pub(super) fn counted_bytes(&self) -> u64 {
        self.size.counted
    }

    pub(super) fn get(&self, key: &[u8], now_ms: u64) -> Option<&[u8]> {
        let (_, page) = self.pages.range(..=Boundary::new(key)).next_back()?;
        page.get(key).filter(|entry| entry.is_live(now_ms)).map(|entry| entry.value)
    }

    /// Converts the first `count` live entries in a range.
    pub(super) fn list<T>(
        &self,
        range: &KeyRange,
        count: usize,
        now_ms: u64,
        mut convert: impl FnMut(Entry<'_>) -> T,
    ) -> Vec<T> {
        let mut listed = Vec::new();
        for (_, page) in self.pages_of(range) {
            page.for_each(|entry| {
                if listed.len() < count && range.contains(entry.key) && entry.is_live(now_ms) {
                    listed.push(convert(entry));
                }
            });
            if listed.len() == count {
                break;
            }
        }
        listed
    }

    /// Adds or replaces an entry.
    pub(super) fn insert(&mut self, new: Entry<'_>) {
        let (boundary, page) = match self.pages.range_mut(..=Boundary::new(new.key)).next_back() {
            Some(found) => found,
            None => {
                let first = self.pages.pop_first().map(|(_, page)| page).unwrap_or_default();
                (&Boundary::default(), self.pages.entry(Boundary::default()).or_insert(first))
            }
        };
        let replaced = page.insert(new);
        self.keys += u64::from(replaced.is_none());
        self.size.add(new.size());
        self.size.subtract(replaced.unwrap_or_default());
        if page.size() > PAGE_BYTES_MAX {
            let boundary = boundary.clone();
            self.repack(boundary, &[]);
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        self.retain(&KeyRange { prefix: key.to_vec(), is_exact: true, ..KeyRange::default() }, 1, |_| false);
    }

    /// Passes each entry in the first `count` pages of a range to `is_kept`, and removes those that it rejects. Returns the
    /// start of the rest of the range, if there is any.
    pub(super) fn retain(
        &mut self,
        range: &KeyRange,
        count: usize,
        mut is_kept: impl FnMut(Entry<'_>) -> bool,
    ) -> Option<Vec<u8>> {
        let mut visited = self.pages_of(range);
        let mut removals = Vec::new();
        for (boundary, page) in visited.by_ref().take(count) {
            let mut removed = Vec::new();
            page.for_each(|entry| removed.push(range.contains(entry.key) && !is_kept(entry)));
            if removed.contains(&true) {
                removals.push((boundary.clone(), removed));
            }
        }
        let rest = visited.next().map(|(boundary, _)| boundary.key.to_vec());
        drop(visited);
        // In this order, a page is only joined with one that is finished or beyond this step.
        for (boundary, removed) in removals.into_iter().rev() {
            self.repack(boundary, &removed);
        }
        rest
    }

    /// Removes the flagged entries of a page, and joins or splits it as its size requires.
    fn repack(&mut self, boundary: Boundary, removed: &[bool]) {
        let mut encoded = Vec::with_capacity(2 * PAGE_BYTES_MAX);
        self.take(&boundary, removed, &mut encoded);
        if encoded.len() < PAGE_BYTES_MIN
            && let Some((next, _)) = self.pages.range((Excluded(&boundary), Unbounded)).next()
        {
            self.take(&next.clone(), &[], &mut encoded);
        }
        self.add(boundary, &encoded);
    }

    /// Removes a page, and encodes those of its entries that are not flagged.
    fn take(&mut self, boundary: &Boundary, removed: &[bool], encoded: &mut Vec<u8>) {
        let mut removed = removed.iter();
        self.pages.remove(boundary).unwrap_or_default().for_each(|entry| {
            self.keys -= 1;
            self.size.subtract(entry.size());
            if removed.next() != Some(&true) {
                entry.encode(encoded);
            }
        });
    }

    /// Adds encoded entries as one page, or as several if they are too large.
    fn add(&mut self, boundary: Boundary, encoded: &[u8]) {
        let page = Page::pack(encoded);
        let mut length = 0;
        let splits = entries(encoded).zip(entries(encoded).skip(1)).map(|(lower, upper)| {
            length += lower.encoded_length();
            (length, lower.key, upper.key)
        });
        if page.size() > PAGE_BYTES_MAX
            && let Some((middle, lower, upper)) = splits.min_by_key(|(at, ..)| at.abs_diff(encoded.len() / 2))
        {
            self.add(boundary, &encoded[..middle]);
            self.add(Boundary::between(lower, upper), &encoded[middle..]);
        } else if !encoded.is_empty() {
            for entry in entries(encoded) {
                self.keys += 1;
                self.size.add(entry.size());
            }
            self.pages.insert(boundary, page);
        }
    }

    /// Returns the pages that can have keys of a range.
    fn pages_of<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = (&'a Boundary, &'a Page)> {
        let start = Boundary::new(range.first());
        let first = self.pages.range(..=&start).next_back().map_or(&start, |(boundary, _)| boundary);
        self.pages.range(first..).take_while(|(boundary, _)| !range.ends_before(&boundary.key))
    }
}
