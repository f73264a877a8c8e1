//! Sorted entries in one allocation. Each has the length of the prefix that it shares with the previous key, and only the rest
//! of its own. This saves memory, and lets a search skip most entries without comparing them.

use std::cmp::Ordering;
use std::ops::Range;

use super::entry::{Entry, Size, entries};

#[derive(Debug, Default)]
pub(super) struct Page(Box<[u8]>);

/// An entry as a page has it.
#[derive(Debug, Clone, Copy)]
struct Packed<'a> {
    shared: usize,
    /// Its key lacks the shared prefix.
    rest: Entry<'a>,
}

impl<'a> Packed<'a> {
    fn new(entry: Entry<'a>, shared: usize) -> Self {
        Self { shared: 0, rest: entry }.sharing(shared)
    }

    /// Returns the entry with a shared prefix that is at least as long.
    fn sharing(self, shared: usize) -> Self {
        Self { shared, rest: Entry { key: &self.rest.key[shared - self.shared..], ..self.rest } }
    }

    fn encoded_length(&self) -> usize {
        1 + self.rest.encoded_length()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.shared as u8);
        self.rest.encode(out);
    }
}

/// The result of a search: the first entry whose key is not lower.
struct Position<'a> {
    offset: usize,
    /// The length of the prefix that the key shares with the previous entry.
    shared_with_previous: usize,
    /// The entry, and the length of the prefix that the key shares with it.
    next: Option<(Packed<'a>, usize)>,
    is_match: bool,
}

impl Page {
    /// Packs encoded entries whose keys are ascending and distinct.
    pub(super) fn pack(sorted: &[u8]) -> Self {
        let mut bytes = Vec::with_capacity(sorted.len());
        let mut previous: &[u8] = &[];
        for entry in entries(sorted) {
            Packed::new(entry, shared_length(previous, entry.key)).encode(&mut bytes);
            previous = entry.key;
        }
        Self(bytes.as_slice().into())
    }

    pub(super) fn size(&self) -> usize {
        self.0.len()
    }

    pub(super) fn for_each(&self, mut visit: impl FnMut(Entry<'_>)) {
        let mut key = Vec::new();
        for Packed { shared, rest } in self.packed() {
            key.truncate(shared);
            key.extend_from_slice(rest.key);
            visit(Entry { key: &key, ..rest });
        }
    }

    /// Returns the entry with a key, but without that key.
    pub(super) fn get(&self, key: &[u8]) -> Option<Entry<'_>> {
        let position = self.search(key);
        position.next.filter(|_| position.is_match).map(|(packed, _)| Entry { key: &[], ..packed.rest })
    }

    /// Adds or replaces an entry. Returns the size of the one that it replaces.
    pub(super) fn insert(&mut self, new: Entry<'_>) -> Option<Size> {
        let Position { offset, shared_with_previous, next, is_match } = self.search(new.key);
        let mut bytes = Vec::with_capacity(4 * new.encoded_length());
        Packed::new(new, shared_with_previous).encode(&mut bytes);
        if let Some((next, shared)) = next.filter(|_| !is_match) {
            next.sharing(shared).encode(&mut bytes);
        }
        let next = next.map(|(next, _)| next);
        let replaced = next.filter(|_| is_match).map(|old| Entry { key: new.key, ..old.rest }.size());
        self.splice(offset..offset + next.map_or(0, |next| next.encoded_length()), &bytes);
        replaced
    }

    fn splice(&mut self, old: Range<usize>, new: &[u8]) {
        let mut bytes = Vec::from(std::mem::take(&mut self.0));
        bytes.reserve_exact(new.len().saturating_sub(old.len()));
        bytes.splice(old, new.iter().copied());
        self.0 = bytes.into();
    }

    fn search(&self, key: &[u8]) -> Position<'_> {
        let mut position = Position { offset: 0, shared_with_previous: 0, next: None, is_match: false };
        for packed in self.packed() {
            let matched = position.shared_with_previous;
            // An entry that shares more with the previous one is lower than the key at the same byte as that one.
            if packed.shared <= matched {
                let key_rest = &key[packed.shared..];
                let common = shared_length(packed.rest.key, key_rest);
                let order = packed.rest.key.get(common).cmp(&key_rest.get(common));
                if order != Ordering::Less {
                    let next = Some((packed, packed.shared + common));
                    return Position { next, is_match: order.is_eq(), ..position };
                }
                position.shared_with_previous = packed.shared + common;
            }
            position.offset += packed.encoded_length();
        }
        position
    }

    fn packed(&self) -> impl Iterator<Item = Packed<'_>> {
        let mut bytes = &*self.0;
        std::iter::from_fn(move || {
            let shared = usize::from(*bytes.split_off_first()?);
            Some(Packed { shared, rest: Entry::decode(&mut bytes)? })
        })
    }
}

/// Returns the length of the common prefix.
pub(super) fn shared_length(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(left, right)| left == right).count()
}
