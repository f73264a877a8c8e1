//! The random workload of the crash simulation, and the model of what must survive each crash.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;

use super::super::{Journal, OpenOptions, Threads};
use super::RecordingWatch;
use super::cluster::Cluster;
use super::coverage::Coverage;
use super::index::{IndexClient, OWNERS};
use super::messages::make_envelope;
use super::state::{State, Unit, to_state};
use crate::files::Files;
use crate::files::sim::{Random, SimFiles};
use crate::tests::second_reader;
use crate::tests::second_reader::Source;
use crate::{
    Batch, Commit, Deletion, DiskSpace, Id, KeyedChange, Location, Position, Prepare, Recovered, Store,
    StoreError, UnitId, Watch,
};

pub(super) struct World {
    pub(super) random: Random,
    pub(super) files: SimFiles,
    watch: Arc<RecordingWatch>,
    pub(super) journal: Option<Box<Journal>>,
    batch: Option<Batch>,
    clock_ms: u64,
    value_counter: u32,
    pub(super) locations: BTreeMap<Id, Location>,
    pub(super) bodies: BTreeMap<Id, Bytes>,
    pub(super) issued_ids: BTreeSet<Id>,
    open: BTreeMap<UnitId, Unit>,
    state: State,
    /// The last state that was acknowledged or recovered. `unacknowledged` holds the newer states that may
    /// also survive, each with the number of the batch that produces it.
    pub(super) acknowledged: State,
    unacknowledged: Vec<(u64, State)>,
    /// Counts of the situations that the simulation has reached.
    pub(super) coverage: Coverage,
    pub(super) index_client: IndexClient,
    /// The factor by which faults are made rarer, so that the index does more work between them.
    pub(super) fault_rate_divisor: u32,
    pub(super) cluster: Option<Cluster>,
}

pub(super) type CheckResult = Result<(), Box<dyn Error>>;

impl World {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            random: Random::new(seed),
            files: SimFiles::new(seed ^ 0x5eed),
            watch: Arc::default(),
            journal: None,
            batch: None,
            clock_ms: 0,
            value_counter: 0,
            locations: BTreeMap::new(),
            bodies: BTreeMap::new(),
            issued_ids: BTreeSet::new(),
            open: BTreeMap::new(),
            state: State::default(),
            acknowledged: State::default(),
            unacknowledged: Vec::new(),
            coverage: Coverage::default(),
            index_client: IndexClient::default(),
            fault_rate_divisor: 1,
            cluster: None,
        }
    }

    pub(super) fn journal(&mut self) -> &mut Journal {
        self.journal.as_mut().unwrap()
    }

    /// Opens the store, retrying after injected crashes, and compares the recovered state with the model.
    fn start_store(&mut self) -> CheckResult {
        for attempt in 0.. {
            let is_fault_free = attempt >= 5;
            if is_fault_free {
                self.files.set_failing_syncs(0);
            }
            self.files.set_free_space(None);
            self.files
                .set_crash_after((!is_fault_free && self.random.one_in(2)).then(|| self.random.below(24)));
            if self.random.one_in(3) {
                self.files.evict();
            }
            let files = match self.files_to_serve() {
                Ok(files) => files,
                Err(_) if !is_fault_free => {
                    self.crash();
                    continue;
                }
                Err(error) => return Err(format!("the takeover failed: {error}").into()),
            };
            // Run the second reader first, because opening the store writes to it.
            let second_result = self.random.one_in(3).then(|| second_reader::read(&self.files));
            self.watch = Arc::default();
            let watch = Arc::clone(&self.watch) as Arc<dyn Watch>;
            let options =
                OpenOptions { index: false, segment_bytes: 0, cache_bytes: 0, ..OpenOptions::new("", watch) };
            let opened =
                Journal::open_on(files, options, self.index_client.index_config(), Threads::inline());
            self.files.set_crash_after(None);
            match opened {
                Ok((journal, mut recovered)) => {
                    self.journal = Some(Box::new(journal));
                    self.expand_summaries(&mut recovered)?;
                    match second_result {
                        Some(Ok(held)) => self.check_second_reader(&recovered, &held)?,
                        Some(Err(read_error)) => {
                            return Err(format!(
                                "the second reader rejects a store that startup accepted: {read_error:?}"
                            )
                            .into());
                        }
                        None => {}
                    }
                    self.compare(&recovered)?;
                    if !self.files.has_crashed() {
                        return Ok(());
                    }
                    self.crash();
                }
                Err(StoreError::Io { .. }) if !is_fault_free => self.crash(),
                Err(error) => return Err(format!("startup failed: {error}").into()),
            }
        }
        Ok(())
    }

    pub(super) fn crash(&mut self) {
        self.coverage.crashes += 1;
        self.batch = None;
        self.index_client.reset();
        let was_serving = self.journal.take().is_some();
        self.tamper_with_index();
        if self.random.one_in(2) {
            self.files.kill();
        } else {
            self.files.power_loss();
        }
        self.simulate_failover(was_serving);
    }

    /// Returns whether a store may have this content after a crash.
    pub(super) fn may_recover(&self, state: &State) -> bool {
        *state == self.acknowledged || self.unacknowledged.iter().any(|(_, later)| later == state)
    }

    fn compare(&mut self, recovered: &Recovered) -> CheckResult {
        let got = to_state(recovered);
        if !self.may_recover(&got) {
            let (acknowledged, last) = (&self.acknowledged, self.unacknowledged.last());
            return Err(format!("recovered {got:?}\nacknowledged {acknowledged:?}\nat most {last:?}").into());
        }
        self.unacknowledged.clear();
        self.open.clear();
        let prepared = recovered.prepared.iter().flat_map(|p| &p.messages);
        let entries = recovered.messages.iter().chain(prepared);
        self.locations = entries.map(|m| (m.id, m.place)).collect();
        self.state = got.clone();
        self.acknowledged = got;
        self.read_all()
    }

    fn read_all(&mut self) -> CheckResult {
        let uncommitted = self.state.prepared.values().chain(self.open.values()).flat_map(|u| &u.messages);
        let ids: Vec<Id> = self.state.messages.iter().chain(uncommitted).copied().collect();
        let entries: Result<Vec<_>, _> =
            OWNERS.iter().map(|owner| self.journal().entries(*owner).read()).collect();
        let entries = entries.map_err(|error| format!("the entries cannot be read: {error}"))?.concat();
        if entries.iter().map(|entry| entry.id).collect::<BTreeSet<_>>() != self.state.messages {
            return Err(format!("entries {entries:?} instead of {:?}", self.state.messages).into());
        }
        for entry in entries {
            let read = self.journal().body(entry.id, entry.place).read();
            if !read.is_ok_and(|record| record.body.len() == entry.body_length as usize) {
                return Err(format!("the entry {entry:?} is wrong").into());
            }
        }
        for id in ids {
            let location = self.locations[&id];
            let read = self.journal().body(id, location).read();
            let record = read.map_err(|error| format!("cannot read {id} at {location}: {error}"))?;
            if record.body != self.bodies[&id] || record.envelope != make_envelope(id) {
                return Err(format!("message {id} at {location} has the wrong content").into());
            }
        }
        Ok(())
    }

    fn with_batch(&mut self, work: impl FnOnce(&mut Self, &mut Batch)) {
        let mut batch = match self.batch.take() {
            Some(batch) => batch,
            None => self.journal().begin(),
        };
        work(self, &mut batch);
        let position = batch.position().batch;
        if self.unacknowledged.last().map_or(&self.acknowledged, |l| &l.1) != &self.state {
            self.unacknowledged.push((position, self.state.clone()));
        }
        self.batch = Some(batch);
    }

    fn deletion(&self, id: Id) -> Deletion {
        Deletion { id, place: self.locations[&id] }
    }

    pub(super) fn live_ids(&self) -> impl Iterator<Item = Id> {
        self.state.messages.iter().copied()
    }

    /// Returns the ids of the messages that undecided units have written or will delete.
    pub(super) fn undecided_ids(&self) -> impl Iterator<Item = Id> {
        let units = self.open.values().chain(self.state.prepared.values());
        units.flat_map(|unit| unit.messages.iter().chain(&unit.deletions)).copied()
    }

    /// Picks a random message that is not offloaded and that no unit will delete.
    fn pick_free_message(&mut self) -> Option<Id> {
        let held: BTreeSet<Id> = self
            .open
            .values()
            .chain(self.state.prepared.values())
            .flat_map(|u| &u.deletions)
            .copied()
            .collect();
        let free: Vec<Id> = self
            .state
            .messages
            .difference(&held)
            .copied()
            .filter(|id| !self.index_client.is_offloaded(*id))
            .collect();
        let index = self.random.below(free.len() as u32) as usize;
        free.get(index).copied()
    }

    fn random_change(&mut self) -> (Vec<u8>, Option<Vec<u8>>) {
        self.value_counter += 1;
        let value = (!self.random.one_in(4)).then(|| self.value_counter.to_string().into_bytes());
        (vec![b'a' + self.random.below(4) as u8], value)
    }

    fn set(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        match value {
            Some(value) => self.state.keyed.insert(key, value),
            None => self.state.keyed.remove(&key),
        };
    }

    fn pick_open_unit(&mut self, batch: &mut Batch) -> UnitId {
        if self.open.is_empty() || (self.open.len() < 3 && self.random.one_in(2)) {
            let unit = batch.new_unit();
            self.open.insert(unit, Unit::default());
            return unit;
        }
        let index = self.random.below(self.open.len() as u32) as usize;
        *self.open.keys().nth(index).unwrap()
    }

    /// Removes a random open or prepared unit from the model, for the caller to commit or back out.
    fn take_undecided_unit(&mut self) -> Option<(UnitId, Unit)> {
        let units: Vec<UnitId> = self.open.keys().chain(self.state.prepared.keys()).copied().collect();
        let unit = *units.get(self.random.below(units.len() as u32) as usize)?;
        let content = self.open.remove(&unit).or_else(|| self.state.prepared.remove(&unit));
        content.map(|content| (unit, content))
    }

    fn random_operation(&mut self) {
        match self.random.below(22) {
            0..4 => self.with_batch(|world, batch| {
                let id = world.put(batch, None);
                world.issued_ids.insert(id);
                world.state.messages.insert(id);
            }),
            4..7 => self.with_batch(|world, batch| {
                let unit = world.pick_open_unit(batch);
                let id = world.put(batch, Some(unit));
                world.open.get_mut(&unit).unwrap().messages.push(id);
            }),
            7 => self.with_batch(|world, batch| {
                let unit = world.pick_open_unit(batch);
                let (key, value) = world.random_change();
                world.open.get_mut(&unit).unwrap().changes.push((key.clone(), value.clone()));
                batch.keyed(Some(unit), KeyedChange { key, value: value.map(Bytes::from) });
            }),
            8 => {
                if let Some(id) = self.pick_free_message() {
                    self.with_batch(|world, batch| {
                        let unit = world.pick_open_unit(batch);
                        world.open.get_mut(&unit).unwrap().deletions.push(id);
                    });
                }
            }
            9..12 => {
                if let Some((unit, content)) = self.take_undecided_unit() {
                    let change = self.random.one_in(2).then(|| self.random_change());
                    self.with_batch(|world, batch| world.commit(batch, unit, content, change));
                }
            }
            12 => {
                if let Some((unit, content)) = self.take_undecided_unit() {
                    let written = content.messages.iter().map(|id| self.deletion(*id)).collect();
                    self.with_batch(|_, batch| batch.back_out(unit, written));
                }
            }
            13 => {
                if let Some((unit, content)) = self.open.pop_first() {
                    let deletions = content.deletions.iter().map(|id| self.deletion(*id)).collect();
                    self.with_batch(|world, batch| {
                        batch.prepare(Prepare { unit, kills: deletions, note: Bytes::from_static(b"xid") });
                        world.state.prepared.insert(unit, content);
                    });
                }
            }
            14..17 => {
                if let Some(id) = self.pick_free_message() {
                    self.with_batch(|world, batch| {
                        let mut commit = Commit::default();
                        commit.kills.push(world.deletion(id));
                        batch.commit(commit);
                        world.state.messages.remove(&id);
                    });
                }
            }
            17 => self.with_batch(|world, batch| {
                let (key, value) = world.random_change();
                world.set(key.clone(), value.clone());
                batch.keyed(None, KeyedChange { key, value: value.map(Bytes::from) });
            }),
            // Copies of a recent message, in different units, so that the fates of a holder and its references differ.
            18 | 19 => {
                let newest = self.state.messages.last().copied();
                if let Some(id) = newest.filter(|id| !self.index_client.is_offloaded(*id)) {
                    self.with_batch(|world, batch| {
                        let unit = world.pick_open_unit(batch);
                        let copy = world.put_copy(batch, Some(unit), id);
                        world.open.get_mut(&unit).unwrap().messages.push(copy);
                    });
                    for _ in 0..self.random.below(3) {
                        self.with_batch(|world, batch| {
                            let copy = world.put_offered(batch, None, &world.bodies[&id].clone());
                            world.issued_ids.insert(copy);
                            world.state.messages.insert(copy);
                        });
                    }
                }
            }
            // A transfer: atomically add a message with the old one's body, delete the old one, and update a
            // key.
            _ => {
                if let Some(id) = self.pick_free_message() {
                    let change = self.random_change();
                    self.with_batch(|world, batch| {
                        let unit = batch.new_unit();
                        let new = world.put_copy(batch, Some(unit), id);
                        let content = Unit { messages: vec![new], changes: vec![], deletions: vec![id] };
                        world.commit(batch, unit, content, Some(change));
                    });
                }
            }
        }
    }

    fn commit(
        &mut self,
        batch: &mut Batch,
        unit: UnitId,
        content: Unit,
        change: Option<(Vec<u8>, Option<Vec<u8>>)>,
    ) {
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        for id in &content.deletions {
            commit.kills.push(self.deletion(*id));
            self.state.messages.remove(id);
        }
        self.state.messages.extend(content.messages);
        for (key, value) in content.changes {
            self.set(key, value);
        }
        if let Some((key, value)) = change {
            commit.changes.push(KeyedChange { key: key.clone(), value: value.clone().map(Bytes::from) });
            self.set(key, value);
        }
        batch.commit(commit);
    }

    pub(super) fn submit(&mut self) {
        if let Some(batch) = self.batch.take() {
            self.journal().submit(batch);
        }
    }

    pub(super) fn maintain(&mut self) {
        self.clock_ms += if self.random.one_in(3) { 60_000 } else { 1_000 };
        let clock = self.clock_ms;
        self.journal().maintain(clock);
    }

    /// Takes a checkpoint, and usually lets the index flush afterwards.
    fn checkpoint(&mut self) {
        drop(self.journal().snapshot());
        self.maintain();
        self.journal().process_jobs_inline();
        if !self.random.one_in(4) {
            self.maintain();
        }
    }

    /// Runs a compaction step. The caller accepts only some of the new locations.
    fn compact(&mut self) {
        self.with_batch(|world, batch| {
            let World { journal, locations, random, coverage, index_client, .. } = world;
            let Some(journal) = journal else { return };
            journal.compact(batch, &mut |moved| {
                coverage.moved += 1;
                // An offloaded message is found through the index, unless its queue is being loaded.
                let is_accepted = match index_client.is_offloaded(moved.id) {
                    true => !index_client.loading.contains_key(&moved.owner),
                    false => random.one_in(2),
                };
                if let Some(location) = locations.get_mut(&moved.id).filter(|_| is_accepted) {
                    *location = moved.to;
                }
                is_accepted
            });
        });
    }

    /// Recovers from a failure in the same process, without a restart.
    fn recover(&mut self) -> CheckResult {
        self.batch = None;
        self.index_client.reset();
        if self.cluster.is_some() {
            self.crash();
            return self.start_store();
        }
        self.coverage.recoveries += 1;
        if self.random.one_in(2) {
            self.files.evict();
        }
        self.watch.failed.lock().unwrap().clear();
        *self.watch.durable.lock().unwrap() = Position::default();
        self.files.set_free_space(None);
        self.files.set_crash_after(self.random.one_in(3).then(|| self.random.below(24)));
        let recovered = self.journal().recover();
        self.files.set_crash_after(None);
        match recovered {
            Ok(mut recovered) => {
                self.expand_summaries(&mut recovered)?;
                self.compare(&recovered)?;
                if self.files.has_crashed() {
                    self.crash();
                    self.start_store()?;
                }
                Ok(())
            }
            // A failed recovery terminates the process.
            Err(StoreError::Io { .. }) => {
                self.crash();
                self.start_store()
            }
            Err(error) => Err(format!("the recovery failed: {error}").into()),
        }
    }

    /// Applies the watch's notifications to the model, and recovers or restarts after a failure.
    fn process_notifications(&mut self) -> CheckResult {
        let durable = self.watch.durable.lock().unwrap().batch;
        while self.unacknowledged.first().is_some_and(|l| l.0 <= durable) {
            self.acknowledged = self.unacknowledged.remove(0).1;
        }
        let failures = self.watch.failed.lock().unwrap().len();
        match failures {
            0 if !self.files.has_crashed() => Ok(()),
            1 if !self.files.has_crashed() && self.journal.is_some() && self.random.one_in(2) => {
                self.recover()
            }
            0 | 1 => {
                self.crash();
                self.start_store()
            }
            _ => Err(format!("a failure was reported {failures} times").into()),
        }
    }

    pub(super) fn run(&mut self, steps: u32) -> CheckResult {
        self.files.set_failing_syncs(self.random.below(3));
        self.start_store()?;
        for _ in 0..steps {
            self.simulate_replication();
            if self.random.one_in(12 * self.fault_rate_divisor) {
                self.files.set_crash_after(Some(self.random.below(8)));
            }
            if self.random.one_in(25 * self.fault_rate_divisor) {
                self.files.set_failing_syncs(1 + self.random.below(2));
            }
            if self.random.one_in(60 * self.fault_rate_divisor) {
                self.files.set_free_space(Some(u64::from(self.random.below(4)) * 20_000));
            }
            match self.random.below(if self.index_client.index_config().is_some() { 24 } else { 18 }) {
                18..22 => self.use_index()?,
                22.. => self.checkpoint(),
                16 | 17 => {
                    self.maintain();
                    self.compact();
                }
                0..9 => self.random_operation(),
                9 | 10 => self.submit(),
                11 | 12 => self.journal().process_jobs_inline(),
                13 => {
                    self.submit();
                    self.journal().process_jobs_inline();
                }
                14 => match self.random.below(5) {
                    0 => self.journal().run_idle_work_inline(),
                    1 => self.journal().check_disk_space_inline(),
                    2 | 3 => self.compact(),
                    _ => self.maintain(),
                },
                _ if self.fault_rate_divisor > 1 && !self.random.one_in(2) => self.use_index()?,
                _ => {
                    if self.random.one_in(3) {
                        self.submit();
                        if let Some(journal) = self.journal.take() {
                            let _ = journal.close();
                        }
                        self.process_notifications_after_close();
                    }
                    if self.journal.is_none() || self.random.one_in(3) {
                        self.crash();
                        self.start_store()?;
                    }
                }
            }
            if let Some(journal) = &self.journal {
                self.coverage.short += u32::from(journal.room() == DiskSpace::Short);
                self.coverage.recycled = self.coverage.recycled.max(journal.stat().recycled as u32);
            }
            self.process_notifications()?;
        }
        self.finish()
    }

    fn process_notifications_after_close(&mut self) {
        self.watch.failed.lock().unwrap().clear();
        // Any error is from an injected crash or sync failure. Acknowledged data must still survive.
        let _ = self.process_notifications();
    }

    /// Makes everything durable, deletes it all, and checks that the disk space is reclaimed.
    fn finish(&mut self) -> CheckResult {
        self.clear_faults();
        // An earlier fault may have ended the lease, which only a write reveals.
        self.with_batch(|_, batch| batch.keyed(None, KeyedChange { key: b"unused".to_vec(), value: None }));
        self.submit();
        self.journal().process_jobs_inline();
        self.process_notifications()?;
        self.clear_faults();
        self.load_all()?;
        self.read_all()?;
        while let Some((unit, content)) = self.take_undecided_unit() {
            self.with_batch(|world, batch| world.commit(batch, unit, content, None));
        }
        while let Some(id) = self.state.messages.pop_first() {
            let deletion = self.deletion(id);
            self.with_batch(|_, batch| batch.commit(Commit { kills: vec![deletion], ..Commit::default() }));
        }
        for key in std::mem::take(&mut self.state.keyed).into_keys() {
            self.with_batch(|_, batch| batch.keyed(None, KeyedChange { key, value: None }));
        }
        self.submit();
        for _ in 0..3 {
            self.maintain();
            self.journal().process_jobs_inline();
        }
        self.process_notifications()?;
        let stat = self.journal().stat();
        if stat.by_segment.iter().any(|segment| segment.live > 0) {
            return Err(format!("records are live in an empty store: {:?}", stat.by_segment).into());
        }
        self.crash();
        self.clear_faults();
        self.start_store()?;
        let segments = self.journal().stat().segments;
        if self.acknowledged != State::default() || segments > 1 {
            return Err(format!(
                "disk space was not reclaimed: {segments} segments, {:?}",
                self.acknowledged
            )
            .into());
        }
        Ok(())
    }

    fn clear_faults(&self) {
        self.files.set_crash_after(None);
        self.files.set_failing_syncs(0);
        self.files.set_free_space(None);
    }
}

impl World {
    /// Runs a short workload without faults, and closes the store cleanly.
    pub(super) fn run_briefly(&mut self) {
        let options = OpenOptions {
            index: false,
            segment_bytes: 0,
            ..OpenOptions::new("", Arc::new(RecordingWatch::default()))
        };
        let opened = Journal::open_on(
            Arc::new(self.files.clone()),
            options,
            self.index_client.index_config(),
            Threads::inline(),
        );
        self.journal = opened.ok().map(|(journal, _)| Box::new(journal));
        (0..self.random.below(12)).for_each(|_| self.random_operation());
        self.submit();
        self.journal.take().into_iter().for_each(|journal| drop(journal.close()));
    }

    /// Runs a random workload without faults, and stops when every group is recorded as synced.
    pub(super) fn run_until_sync_marker(&mut self) -> CheckResult {
        self.start_store()?;
        for _ in 0..60 {
            self.random_operation();
            if self.random.one_in(3) {
                self.submit();
                self.journal().process_jobs_inline();
            }
            if self.random.one_in(15) {
                self.maintain();
                self.compact();
            }
            if self.random.one_in(25) {
                self.submit();
                self.journal().process_jobs_inline();
                self.process_notifications()?;
                self.crash();
                self.start_store()?;
            }
        }
        self.submit();
        self.journal().process_jobs_inline();
        self.journal().run_idle_work_inline();
        self.process_notifications()
    }
}

impl Source for SimFiles {
    fn list(&self, directory: &str) -> Vec<String> {
        Files::list(self, directory).unwrap_or_default()
    }

    fn read(&self, path: &str) -> Option<Vec<u8>> {
        self.content(path)
    }
}
