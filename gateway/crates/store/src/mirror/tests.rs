//! Tests of replicas, import and export, using real directories and the in-memory mirror. The crash
//! simulation covers the rest.

use std::fs;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use tempfile::{TempDir, tempdir};

use super::mem::MemMirror;
use super::*;
use crate::{Journal, KeyedChange, OpenOptions, Position, Recovered, Store, Watch};

const FOREVER: Duration = Duration::from_secs(100_000);

#[derive(Debug)]
struct Outcomes(mpsc::Sender<Result<Position, StoreError>>);

impl Watch for Outcomes {
    fn durable(&self, position: Position) {
        let _ = self.0.send(Ok(position));
    }

    fn failed(&self, error: StoreError) {
        let _ = self.0.send(Err(error));
    }
}

struct Node {
    journal: Journal,
    recovered: Recovered,
    outcomes: mpsc::Receiver<Result<Position, StoreError>>,
}

impl Node {
    fn open(directory: &Path, active: Option<&ActiveReplica>) -> Result<Self, StoreError> {
        let (sender, outcomes) = mpsc::channel();
        let options = OpenOptions {
            segment_bytes: 64 << 10,
            ..OpenOptions::new(directory, Arc::new(Outcomes(sender)))
        };
        let (journal, recovered) = match active {
            Some(active) => active.open(options, 0..=0)?,
            None => Journal::open(options)?,
        };
        Ok(Self { journal, recovered, outcomes })
    }

    fn active(directory: &Path, mirror: &Arc<MemMirror>) -> Self {
        Self::open(directory, Some(&take_over(directory, mirror))).unwrap()
    }

    fn set(&mut self, key: &str) -> Result<Position, StoreError> {
        let mut batch = self.journal.begin();
        batch.keyed(None, KeyedChange { key: key.into(), value: Some(vec![7; 20_000].into()) });
        self.journal.submit(batch);
        self.outcomes.recv().unwrap()
    }

    fn keys(&self) -> String {
        self.recovered.keyed.iter().map(|(key, _)| String::from_utf8_lossy(key)).collect()
    }
}

fn replica(directory: &Path, mirror: &Arc<MemMirror>) -> Result<Replica, ReplicaError> {
    Replica::open(directory, Arc::<MemMirror>::clone(mirror))
}

fn follow(replica: &mut Replica) -> Result<(Head, bool), ReplicaError> {
    replica.follow(&mut |_| ControlFlow::Continue(()))
}

fn try_take_over(directory: &Path, mirror: &Arc<MemMirror>) -> Result<ActiveReplica, ReplicaError> {
    let mut replica = replica(directory, mirror)?;
    loop {
        // The previous lease holder may still write a sync marker.
        let (head, _) = follow(&mut replica)?;
        if let Some(active) = replica.take_over(&head, LeaseOptions::new(FOREVER))? {
            return Ok(active);
        }
    }
}

pub(crate) fn take_over(directory: &Path, mirror: &Arc<MemMirror>) -> ActiveReplica {
    try_take_over(directory, mirror).unwrap()
}

/// Returns a mirror with the keys a to h in several segments, and the directory of the stopped node that
/// wrote them.
fn populated_mirror() -> (Arc<MemMirror>, TempDir) {
    let (mirror, directory) = (Arc::new(MemMirror::new(1, State::Live)), tempdir().unwrap());
    let mut node = Node::active(directory.path(), &mirror);
    for key in 'a'..='h' {
        node.set(&key.to_string()).unwrap();
    }
    (mirror, directory)
}

#[test]
fn fenced_node_cannot_commit_writes() {
    let (mirror, first) = populated_mirror();
    let (mut old, second) = (Node::active(first.path(), &mirror), tempdir().unwrap());
    let mut new = Node::active(second.path(), &mirror);
    assert!(old.set("x").unwrap_err().to_string().contains("no longer holds the lease"));
    assert!(old.journal.recover().is_err());
    new.set("i").unwrap();
    drop((old, new));
    assert_eq!(Node::active(first.path(), &mirror).keys(), "abcdefghi");
}

#[test]
fn only_one_standby_wins_takeover() {
    let (mirror, _) = populated_mirror();
    let directories = [tempdir().unwrap(), tempdir().unwrap()];
    let mut replicas = directories.each_ref().map(|directory| replica(directory.path(), &mirror).unwrap());
    let heads = replicas.each_mut().map(|replica| follow(replica).unwrap().0);
    let wins =
        replicas.each_mut().map(|it| it.take_over(&heads[0], LeaseOptions::new(FOREVER)).unwrap().is_some());
    assert_eq!(wins, [true, false]);
}

#[test]
fn standby_refetches_damaged_or_missing_files() {
    let ((mirror, _), directory) = (populated_mirror(), tempdir().unwrap());
    let mut standby = replica(directory.path(), &mirror).unwrap();
    let (head, _) = follow(&mut standby).unwrap();
    let [first, second] = [2, 3].map(|number| directory.path().join(format!("journal/0000000{number}.seg")));
    let file = fs::OpenOptions::new().write(true).open(first).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, b"damage", 500).unwrap();
    file.set_modified(std::time::UNIX_EPOCH).unwrap();
    fs::remove_file(second).unwrap();
    let active = standby.take_over(&head, LeaseOptions::new(FOREVER)).unwrap().unwrap();
    assert_eq!(Node::open(directory.path(), Some(&active)).unwrap().keys(), "abcdefgh");
}

#[test]
fn file_removed_during_sync_requires_retry() {
    let ((mirror, first), second) = (populated_mirror(), tempdir().unwrap());
    let mut standby = replica(second.path(), &mirror).unwrap();
    let mut trim = Some(|| {
        let mut node = Node::active(first.path(), &mirror);
        for key in 'a'..='h' {
            node.set(&key.to_string()).unwrap();
        }
        Box::new(node.journal).close().unwrap();
        // Removals reach the mirror with the next step.
        Node::active(first.path(), &mirror).set("i").unwrap();
    });
    let mut lags = Vec::new();
    let mut observer = |lag| {
        lags.push(lag);
        trim.take().into_iter().for_each(|trim| trim());
        ControlFlow::Continue(())
    };
    assert!(!standby.follow(&mut observer).unwrap().1);
    assert!(lags[0] > 0 && !second.path().join("checkpoint").exists());
    assert!(follow(&mut standby).unwrap().1);
    drop(standby);
    assert!(!crate::tools::check(second.path()).unwrap().is_damaged());
}

#[test]
fn rolled_back_database_requires_import_as_restore() {
    let (mirror, directory) = populated_mirror();
    let backup = mirror.backup();
    Node::active(directory.path(), &mirror).set("i").unwrap();
    mirror.restore(backup);
    for directory in [directory.path(), tempdir().unwrap().path()] {
        assert!(matches!(try_take_over(directory, &mirror), Err(ReplicaError::RolledBack(_))));
    }
    let empty = Arc::new(MemMirror::new(2, State::Importing));
    assert!(matches!(try_take_over(directory.path(), &empty), Err(ReplicaError::OtherStore { .. })));
    let copied = import(directory.path(), Arc::<MemMirror>::clone(&empty), &mut || Ok(())).unwrap();
    let node = Node::active(tempdir().unwrap().path(), &empty);
    assert!(copied.unwrap().is_restore && node.recovered.restored);
    assert_eq!(node.keys(), "abcdefghi");
}

#[test]
fn outdated_node_cannot_replace_newer_database() {
    let ((mirror, first), second) = (populated_mirror(), tempdir().unwrap());
    follow(&mut replica(second.path(), &mirror).unwrap()).unwrap();
    let mut active = Node::active(first.path(), &mirror);
    active.set("i").unwrap();
    let backup = mirror.backup();
    active.set("j").and_then(|_| active.set("k")).unwrap();
    drop(active);
    // The standby sees the last step, but is stopped before it has fetched the files.
    replica(second.path(), &mirror).unwrap().follow(&mut |_| ControlFlow::Break(())).unwrap();
    mirror.restore(backup);
    assert!(matches!(try_take_over(second.path(), &mirror), Err(ReplicaError::RolledBack(_))));
    assert_eq!(plan_recovery(second.path(), mirror.as_ref()).unwrap(), Recovery::NothingNewer);
    let recover =
        |directory: &TempDir| recover(directory.path(), Arc::<MemMirror>::clone(&mirror), &mut || Ok(()));
    assert!(recover(&second).is_err());
    assert!(recover(&first).unwrap().is_restore);
    assert_eq!(Node::active(second.path(), &mirror).keys(), "abcdefghijk");
    assert_eq!(set_aside_in(second.path()).unwrap(), []);
}

#[test]
fn store_over_quota_reports_low_space() {
    let (mirror, directory) = populated_mirror();
    let mut replica = replica(directory.path(), &mirror).unwrap();
    let (head, _) = follow(&mut replica).unwrap();
    let options = LeaseOptions { bytes_max: Some(400_000), time: FOREVER };
    let active = replica.take_over(&head, options).unwrap();
    let mut node = Node::open(directory.path(), active.as_ref()).unwrap();
    let accepted = (0..20).take_while(|key| {
        node.set(&key.to_string()).unwrap();
        node.journal.room() == crate::DiskSpace::Enough
    });
    assert!((3..12).contains(&accepted.count()));
}

/// Returns the number of stores that could be served, counting the standalone directory and the mirror.
fn count_servable(directory: &Path, mirror: &MemMirror) -> usize {
    let is_standalone = directory.join("format").exists() && Node::open(directory, None).is_ok();
    usize::from(is_standalone) + usize::from(mirror.head().unwrap().state == State::Live)
}

#[test]
fn interrupted_export_is_safe_to_repeat() {
    for calls in 0.. {
        let ((mirror, _), directory) = (populated_mirror(), tempdir().unwrap());
        mirror.set_call_limit(Some(calls));
        let is_done = export(directory.path(), mirror.as_ref(), &mut || Ok(())).is_ok();
        mirror.set_call_limit(None);
        assert!(count_servable(directory.path(), &mirror) <= 1, "after {calls} calls");
        if !is_done {
            export(directory.path(), mirror.as_ref(), &mut || Ok(())).unwrap();
        }
        let node = Node::open(directory.path(), None).unwrap();
        assert_eq!((node.keys().as_str(), node.recovered.restored), ("abcdefgh", false));
        let again = export(tempdir().unwrap().path(), mirror.as_ref(), &mut || Ok(()));
        assert!(matches!(again, Err(ReplicaError::Retired)));
        if is_done {
            return assert!(calls > 5);
        }
    }
}

/// A mirror wrapper that aborts an import when the mirror's call limit is reached, as a process kill would.
#[derive(Debug)]
struct InterruptingMirror(Arc<MemMirror>);

impl Mirror for InterruptingMirror {
    fn append(&self, step: &Step, meanwhile: &mut dyn FnMut()) -> Result<Receipt, MirrorError> {
        // Report errors as fencing, so that the lease fails immediately instead of retrying the step.
        self.0.append(step, meanwhile).or(Ok(Receipt::Fenced))
    }

    fn head(&self) -> Result<Head, MirrorError> {
        self.0.head()
    }

    fn list(&self) -> Result<(Head, Vec<FileEntry>), MirrorError> {
        self.0.list()
    }

    fn read(&self, file: u64, offset: u64, length: u64) -> Result<Vec<u8>, MirrorError> {
        self.0.read(file, offset, length)
    }

    fn take(&self, seen: &Head, holder: u64) -> Result<Option<Head>, MirrorError> {
        self.0.take(seen, holder)
    }

    fn history(&self, since: u64, proof: Proof) -> Result<History, MirrorError> {
        self.0.history(since, proof)
    }

    fn release(&self, holder: u64) -> Result<(), MirrorError> {
        self.0.release(holder)
    }

    fn set_state(&self, seen: &Head, state: State) -> Result<bool, MirrorError> {
        self.0.set_state(seen, state)
    }
}

#[test]
fn interrupted_import_is_safe_to_repeat() {
    for calls in 0.. {
        let (mirror, directory) = (Arc::new(MemMirror::new(1, State::Importing)), tempdir().unwrap());
        Node::open(directory.path(), None).unwrap().set("a").unwrap();
        assert!(matches!(replica(directory.path(), &mirror), Err(ReplicaError::NotImported { .. })));
        let run =
            || import(directory.path(), Arc::new(InterruptingMirror(Arc::clone(&mirror))), &mut || Ok(()));
        mirror.set_call_limit(Some(calls));
        let is_done = run().is_ok();
        mirror.set_call_limit(None);
        assert!(count_servable(directory.path(), &mirror) <= 1, "after {calls} calls");
        run().unwrap();
        assert!(matches!(Node::open(directory.path(), None), Err(StoreError::Mirrored { .. })));
        let node = Node::active(tempdir().unwrap().path(), &mirror);
        assert_eq!((node.keys().as_str(), node.recovered.restored), ("a", false));
        if is_done {
            return assert!(calls > 5);
        }
    }
}

#[test]
fn only_store_paths_are_mirrored() {
    assert!(["journal/00000001.seg", "bodies/17", "format"].into_iter().all(is_mirrored));
    assert!(
        !["../format", "bodies/../../x", "journal/reserve", "/format", "lock"].into_iter().any(is_mirrored)
    );
}
