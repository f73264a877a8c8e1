//! Stores a short list of pairs of numbers under one key.

use store::{Batch, Commit, Recovered};

pub(super) fn recover(recovered: &Recovered, key: &[u8]) -> Vec<[u64; 2]> {
    let value = recovered.keyed.iter().find(|(found, _)| found == key).map_or(&[][..], |(_, value)| value);
    let numbers: Vec<u64> = value.as_chunks().0.iter().copied().map(u64::from_be_bytes).collect();
    numbers.as_chunks().0.to_vec()
}

pub(super) fn save(pairs: &[[u64; 2]], key: &[u8], batch: &mut Batch) {
    let mut commit = Commit::default();
    commit.set(key, pairs.as_flattened().iter().flat_map(|number| number.to_be_bytes()).collect::<Vec<_>>());
    batch.commit(commit);
}
