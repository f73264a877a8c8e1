//! Reproducible random numbers. The seed is printed at the start, and again if the test fails.

use rand::SeedableRng;
use rand::rngs::StdRng;

/// The seed of a test. It is printed if it is dropped during a panic.
#[derive(Debug)]
pub struct Seed {
    test: &'static str,
    /// The seed value.
    pub number: u64,
}

impl Seed {
    /// Takes the seed from `MQE_SEED`. The default is fixed, so that every run makes the same choices.
    pub fn new(test: &'static str) -> Self {
        let number = std::env::var("MQE_SEED").map_or(1, |text| text.parse().expect("MQE_SEED is a number"));
        eprintln!("{test}: seed {number}");
        Self { test, number }
    }

    /// Returns a generator for this seed.
    pub fn rng(&self) -> StdRng {
        self.worker_rng(0)
    }

    /// Returns a separate generator for each `worker`.
    pub fn worker_rng(&self, worker: u64) -> StdRng {
        StdRng::seed_from_u64(self.number.wrapping_add(worker))
    }
}

impl Drop for Seed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}: failed with seed {}; MQE_SEED={} repeats it", self.test, self.number, self.number);
        }
    }
}
