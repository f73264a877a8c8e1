//! Seed handling for the fuzz targets. Seeds are derived from the project's samples and fixtures, so no
//! corpus is committed.

use std::fs;
use std::path::{Path, PathBuf};

/// Writes the seeds to the directory named by `MQE_FUZZ_CORPUS`, if it is set. Call it before libFuzzer reads
/// the corpus.
pub fn write_seeds(seeds: impl IntoIterator<Item = Vec<u8>>) {
    let Some(corpus) = std::env::var_os("MQE_FUZZ_CORPUS") else { return };
    for (number, seed) in seeds.into_iter().enumerate() {
        fs::write(Path::new(&corpus).join(format!("seed-{number}")), seed).unwrap();
    }
}

/// Resolves a path relative to the root of the repository.
pub fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}

/// Reads the files of a repository directory that have this extension, in name order.
pub fn files(directory: &str, extension: &str) -> Vec<Vec<u8>> {
    let entries = fs::read_dir(in_repository(directory)).unwrap();
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|found| found == extension));
    paths.sort();
    paths.iter().map(|path| fs::read(path).unwrap()).collect()
}
