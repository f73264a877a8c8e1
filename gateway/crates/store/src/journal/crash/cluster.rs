//! Runs the crash simulation on a mirrored store. After each crash the same node, an outdated node or an
//! empty node takes over, and the database may also fail over.

use std::sync::Arc;
use std::time::Duration;

use super::coverage::Coverage;
use super::world::{CheckResult, World};
use crate::files::Files;
use crate::files::sim::SimFiles;
use crate::journal::lock_directory;
use crate::mirror::mem::MemMirror;
use crate::mirror::{Follower, Lease, LeaseOptions, Mirror, MirroredFiles, ReplicaError, State};

pub(super) struct Cluster {
    mirror: Arc<MemMirror>,
    other_node: SimFiles,
    last_holder: u64,
}

pub(super) fn run(seed: u64) -> (CheckResult, Coverage) {
    let mirror = Arc::new(MemMirror::new(seed, State::Live));
    mirror.set_faults(true);
    let mut world = World::new(seed);
    world.cluster = Some(Cluster { mirror, other_node: SimFiles::new(seed), last_holder: 0 });
    super::run_in(world, seed)
}

impl World {
    /// Returns the node's files, after a takeover if there is a mirror.
    pub(super) fn files_to_serve(&mut self) -> Result<Arc<dyn Files>, ReplicaError> {
        let local: Arc<dyn Files> = Arc::new(self.files.clone());
        let Some(Cluster { mirror, last_holder, .. }) = &mut self.cluster else { return Ok(local) };
        self.files.clear_written_ranges();
        let lock = lock_directory(local.as_ref())?;
        let observed = mirror.head()?;
        *last_holder += 1;
        let head = std::iter::repeat_with(|| mirror.take(&observed, *last_holder)).find_map(Result::ok);
        let options = LeaseOptions::new(Duration::MAX);
        let lease = Lease::new(Arc::<MemMirror>::clone(mirror), &head.flatten().unwrap(), options);
        let (_, list) = mirror.list()?;
        Follower::new(Arc::clone(&local)).catch_up(mirror.as_ref(), &list)?;
        Ok(Arc::new(MirroredFiles::new(local, lock, Arc::new(lease), list)))
    }

    pub(super) fn simulate_failover(&mut self) {
        let Some(cluster) = &mut self.cluster else { return };
        match self.random.below(3) {
            0 => self.files = SimFiles::new(self.random.below(u32::MAX).into()),
            1 => std::mem::swap(&mut self.files, &mut cluster.other_node),
            _ => {}
        }
        if self.random.one_in(2) {
            cluster.mirror.fail_over();
        }
    }
}

#[test]
fn takeovers_lose_no_acknowledged_data() {
    let mut total = Coverage::default();
    for seed in 1..=super::env_number("STORE_CRASH_SEEDS", 60) {
        let (result, observed) = run(seed);
        result.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        total.add(observed);
    }
    assert!(
        [total.crashes, total.moved, total.recycled, total.files].iter().all(|count| *count > 0),
        "{total:?}"
    );
}
