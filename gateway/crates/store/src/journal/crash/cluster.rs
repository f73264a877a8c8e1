//! Runs the crash simulation on a mirrored store. After each crash the same node, an outdated node or an
//! empty node takes over. The database may fail over, and its former primary may keep responding. A copy of
//! the world also goes through the promotion of a lagging replica.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::RecordingWatch;
use super::coverage::Coverage;
use super::state::{State as Content, to_state};
use super::world::{CheckResult, World};
use crate::files::Files;
use crate::files::sim::SimFiles;
use crate::format::{PLAIN_VERSION, VERSION};
use crate::journal::{Journal, OpenOptions, Threads};
use crate::mirror::mem::{Database, MemMirror};
use crate::mirror::recovery::recover_on;
use crate::mirror::{ActiveReplica, LeaseOptions, LossCause, Replica, ReplicaError, State, set_aside};

pub(super) struct Cluster {
    mirror: Arc<MemMirror>,
    other_node: SimFiles,
    /// An earlier state of the database, as a replica that has fallen behind would have it.
    lagging: Database,
    outcomes: Outcomes,
}

/// The number of promotions of a lagging replica, by their outcome.
#[derive(Debug, Clone, Copy, Default)]
struct Outcomes {
    recovered: u32,
    set_aside: u32,
    in_doubt: u32,
}

pub(super) fn run(seed: u64) -> (CheckResult, Coverage) {
    super::run_in(&mut new_world(seed), seed)
}

fn new_world(seed: u64) -> World {
    let mirror = Arc::new(MemMirror::new(seed, State::Live));
    mirror.set_faults(true);
    mirror.set_store_format(if seed % 2 == 1 { PLAIN_VERSION } else { VERSION });
    let (lagging, other_node, mut world) = (mirror.backup(), SimFiles::new(seed), World::new(seed));
    world.cluster = Some(Cluster { mirror, other_node, lagging, outcomes: Outcomes::default() });
    world
}

/// Follows the mirror and takes the lease, retrying whatever a node would retry except for disk errors.
fn take_over(files: &SimFiles, mirror: &Arc<MemMirror>) -> Result<ActiveReplica, ReplicaError> {
    let mirror = Arc::<MemMirror>::clone(mirror);
    let mut replica = Replica::open_on(Arc::new(files.clone()), Path::new("/nonexistent"), mirror)?;
    loop {
        files.clear_written_ranges();
        let followed = replica.follow(&mut |_| ControlFlow::Continue(()));
        match followed.and_then(|(head, _)| replica.take_over(&head, LeaseOptions::new(Duration::MAX))) {
            Ok(Some(active)) => return Ok(active),
            Ok(None) | Err(ReplicaError::Mirror(_) | ReplicaError::Damaged { .. }) => {}
            Err(error) => return Err(error),
        }
    }
}

fn content_of(files: Arc<dyn Files>) -> Content {
    let watch = Arc::new(RecordingWatch::default());
    let options = OpenOptions { index: false, segment_bytes: 0, ..OpenOptions::new("", watch) };
    to_state(&Journal::open_on(files, options, None, Threads::inline()).unwrap().1)
}

impl World {
    /// Returns the node's files, after a takeover if there is a mirror.
    pub(super) fn files_to_serve(&mut self) -> Result<Arc<dyn Files>, ReplicaError> {
        let Some(Cluster { mirror, .. }) = &self.cluster else { return Ok(Arc::new(self.files.clone())) };
        let taken = take_over(&self.files, mirror);
        let is_alarm = taken.as_ref().is_err_and(|error| !matches!(error, ReplicaError::Store(_)));
        assert!(!is_alarm && set_aside::list(&self.files)?.is_empty(), "a false alarm: {:?}", taken.err());
        mirror.stop_stale_primary();
        Ok(taken?.files)
    }

    /// Sometimes lets the lagging replica catch up, or allows the newest format.
    pub(super) fn simulate_replication(&mut self) {
        if let Some(cluster) = &mut self.cluster
            && self.random.one_in(4)
        {
            cluster.lagging = cluster.mirror.backup();
            if self.random.one_in(25) {
                cluster.mirror.set_store_format(VERSION);
            }
        }
    }

    pub(super) fn simulate_failover(&mut self, was_serving: bool) {
        if self.cluster.is_some() && was_serving && self.random.one_in(2) {
            self.promote_lagging_replica();
        }
        let Some(cluster) = &mut self.cluster else { return };
        match self.random.below(3) {
            0 => self.files = SimFiles::new(self.random.below(u32::MAX).into()),
            1 => std::mem::swap(&mut self.files, &mut cluster.other_node),
            _ => {}
        }
        if self.random.one_in(2) {
            let former =
                if self.random.one_in(2) { cluster.mirror.backup() } else { cluster.lagging.clone() };
            cluster.mirror.fail_over();
            cluster.mirror.start_stale_primary(former, self.random.below(40));
        }
    }

    /// Brings a copy of the crashed node back to the lagging replica, which another node may have served
    /// meanwhile. Checks that the acknowledged data is in the database afterwards, or has been set aside.
    fn promote_lagging_replica(&mut self) {
        let (seed, cluster) = (self.random.below(u32::MAX).into(), self.cluster.as_mut().unwrap());
        let (node, mirror) = (self.files.fork(seed), Arc::new(MemMirror::new(seed, State::Live)));
        mirror.restore(cluster.lagging.clone());
        if self.random.one_in(2) {
            let other = take_over(&SimFiles::new(seed), &mirror).unwrap();
            while other.lease().seq() <= cluster.mirror.backup().seq() {
                other.lease().confirm().unwrap();
            }
        }
        for attempt in 0.. {
            node.set_crash_after((attempt < 3).then(|| self.random.below(20)));
            let outcome = take_over(&node, &mirror).map(drop);
            if node.has_crashed() {
                node.power_loss();
                continue;
            }
            node.set_crash_after(None);
            if let Err(error) = outcome {
                assert!(matches!(error, ReplicaError::RolledBack(_)), "{error}");
                match recover_on(&node, Arc::<MemMirror>::clone(&mirror), &mut || Ok(())) {
                    Ok(_) => cluster.outcomes.recovered += 1,
                    Err(error) => panic!("the node that served cannot recover the database: {error}"),
                }
            }
            break;
        }
        let content = match set_aside::list(&node).unwrap().as_slice() {
            [] => content_of(take_over(&SimFiles::new(seed), &mirror).unwrap().files),
            [copy] => {
                assert!(copy.fork.unwrap() <= cluster.lagging.journal_end(), "{copy:?}");
                cluster.outcomes.set_aside += 1;
                cluster.outcomes.in_doubt += u32::from(copy.cause == LossCause::InDoubt);
                content_of(Arc::new(node.copy_of(&format!("set-aside/{}", copy.name))))
            }
            copies => panic!("one loss was set aside as {copies:?}"),
        };
        assert!(self.may_recover(&content), "lost: {:?} became {content:?}", self.acknowledged);
    }
}

#[suite::long]
#[test]
fn takeovers_lose_no_acknowledged_data() {
    let (mut total, mut promotions) = (Coverage::default(), Vec::new());
    for seed in 1..=super::env_number("STORE_CRASH_SEEDS", 60) {
        let mut world = new_world(seed);
        let (result, observed) = super::run_in(&mut world, seed);
        result.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        total.add(observed);
        let Outcomes { recovered, set_aside, in_doubt } = world.cluster.unwrap().outcomes;
        promotions.push([recovered, set_aside, in_doubt]);
    }
    let promotions = [0, 1, 2].map(|kind| promotions.iter().map(|counts| counts[kind]).sum::<u32>());
    println!("recovered, set aside and in doubt: {promotions:?}");
    let counts = [total.crashes, total.moved, total.recycled, total.files, total.shared];
    assert!(counts.iter().chain(&promotions).all(|count| *count > 0), "{total:?} {promotions:?}");
}
