//! The hub's source `members`, which drains each member's queue. An entry that must wait holds up only its lane.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use mq_wire::Reason;
use mqe::DeviceName;
use mqe::slots::Slot;
use tokio::task::JoinSet;

use super::client::CallError;
use super::server::PULL_WAIT_MAX;
use super::wire::PulledEntry;
use super::{Client, RETRY_DELAY, Shard};
use crate::clock;
use crate::core::sharding::{
    MemberName, Upstream, UpstreamBatch, UpstreamEntry, UpstreamOutcome, Whereabouts,
};
use crate::core::{CoreHandle, write_body_file};
use crate::erased::boxed;
use crate::schema::blocking::destination;
use crate::schema::{Blocked, BlockingMessage};
use crate::source::{DesiredState, SourceControl, State, stop_or_pause_requested};

/// Drains the queues of all members, unless an operator has stopped that.
pub(super) async fn run(shard: Arc<Shard>, control: Arc<SourceControl>) {
    let mut desired = control.watch();
    loop {
        let current = *desired.borrow_and_update();
        if current == DesiredState::Run {
            control.set(State::Running, None, None);
            tokio::select! {
                biased;
                () = stop_or_pause_requested(&mut desired) => {}
                () = drain_all(&shard, &control) => {}
            }
        } else {
            control.set_by_operator(if current == DesiredState::Pause {
                State::Paused
            } else {
                State::Stopped
            });
            _ = desired.changed().await;
        }
    }
}

async fn drain_all(shard: &Arc<Shard>, control: &Arc<SourceControl>) {
    let mut tasks = JoinSet::new();
    let mut running = BTreeSet::new();
    loop {
        let topology = shard.topology();
        for member in topology.members.iter().filter(|member| running.insert(member.name)) {
            tasks.spawn(boxed(Drain::new(shard, member.name, control).run()));
        }
        tokio::select! {
            biased;
            // Such a task ends only with a panic, which must stop the service.
            Some(Err(error)) = tasks.join_next() => if error.is_panic() { std::panic::resume_unwind(error.into_panic()) },
            () = shard.changed_since(topology.version) => {}
        }
    }
}

/// The task for one member's queue.
struct Drain {
    shard: Arc<Shard>,
    member: MemberName,
    control: Arc<SourceControl>,
    client: Client,
    /// The links over which other members are asked whether they have a device.
    lookups: BTreeMap<MemberName, Client>,
    /// The entries whose lanes the next pull must delay.
    deferred: Vec<u64>,
    /// The lanes that `control` reports as blocked.
    blocked: BTreeSet<u64>,
    /// The step during or after which the last pull was made.
    epoch: u64,
    /// Whether the last pull ended the delays, to find a message that an operator has set aside.
    is_for_request: bool,
}

/// The next task would not know of these reports, so they would outlast their entries.
impl Drop for Drain {
    fn drop(&mut self) {
        self.control.blocking.remove(std::mem::take(&mut self.blocked));
    }
}

impl Drain {
    fn new(shard: &Arc<Shard>, member: MemberName, control: &Arc<SourceControl>) -> Self {
        Self {
            shard: Arc::clone(shard),
            member,
            control: Arc::clone(control),
            client: Client::new(shard, member),
            lookups: BTreeMap::new(),
            deferred: Vec::new(),
            blocked: BTreeSet::new(),
            epoch: 0,
            is_for_request: false,
        }
    }

    async fn run(mut self) {
        while let Ok(core) = self.shard.core.live_connection().await {
            let topology = self.shard.topology();
            if topology.member(self.member).is_none() {
                self.control.blocking.remove(std::mem::take(&mut self.blocked));
                self.shard.changed_since(topology.version).await;
                continue;
            }
            self.control.record_progress(PULL_WAIT_MAX);
            // The contact with the member reports a lasting error.
            if let Err(error) = self.apply_next(&core).await {
                tracing::debug!(member = %self.member, %error, "cannot drain a member's queue");
                self.epoch = 0;
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Pulls a batch and applies it.
    async fn apply_next(&mut self, core: &CoreHandle) -> Result<(), CallError> {
        let deferred = std::mem::take(&mut self.deferred);
        // A delayed entry may be that of a device that has to move now.
        let epoch = self.shard.topology().epoch;
        // An operator's request may be for another member, so it must not make this loop spin.
        self.is_for_request =
            !self.is_for_request && self.control.blocking.has_request() && !self.blocked.is_empty();
        let ends_delays = std::mem::replace(&mut self.epoch, epoch) != epoch || self.is_for_request;
        let pulled = self.client.pull::<Upstream>(core, false, |pull| {
            pull.deferred = deferred;
            pull.ends_delays = ends_delays;
            pull.waits = true;
        });
        let (pull, pulled) = pulled.await?;
        if pulled.is_empty() {
            return Ok(());
        }
        let mut entries = self.with_devices(core, pulled).await?;
        let request = self.control.blocking.take_request(|id| entries.iter().any(|it| self.id_of(it) == id));
        for entry in &mut entries {
            let message =
                request.as_ref().map(|request| &request.message).filter(|it| it.id == self.id_of(entry));
            entry.set_aside = message.map(|message| (Reason(message.reason), message.explanation()));
        }
        let lanes = BTreeSet::from_iter(entries.iter().map(|entry| self.sequence_of(entry)));
        let batch = UpstreamBatch {
            member: self.member,
            store: pull.senders_store(),
            entries,
            deleted: pull.applied,
        };
        let apply = core.update_durably(move |core, turn| {
            core.placement.apply_upstream(batch, &mut core.presence, &mut core.stores, turn)
        });
        let UpstreamOutcome { applied, deferred } = apply.await?;
        self.control.edit(|report| report.moved += applied);
        if let Some(request) = request {
            match deferred.iter().find(|(entry, _)| entry.set_aside.is_some()) {
                Some((_, reason)) => request
                    .refuse(&format!("neither the dead-letter queue nor the park area accepts it: {reason}")),
                None => request.succeed(
                    "is now a dead letter at the hub, or is parked there if the dead-letter queue refused it",
                ),
            }
        }
        self.control.blocking.remove(lanes.into_iter().filter(|lane| self.blocked.remove(lane)));
        deferred.into_iter().for_each(|(entry, reason)| self.defer(&entry, reason));
        Ok(())
    }

    /// Finds out which of the puts are for devices, and writes long payloads to files.
    async fn with_devices(
        &mut self,
        core: &CoreHandle,
        pulled: Vec<PulledEntry<Upstream>>,
    ) -> Result<Vec<UpstreamEntry>, CallError> {
        let mut entries = Vec::with_capacity(pulled.len());
        for PulledEntry { id, lane, is_awaited, mut entry, note } in pulled {
            let file = write_body_file(core, &entry.message.payload).await;
            entry.message.file =
                file.map_err(|error| CallError::Refused(format!("large message: {error}")))?;
            entries.push(UpstreamEntry {
                id,
                lane,
                is_awaited,
                entry,
                note,
                is_to_device: Some(false),
                set_aside: None,
            });
        }
        let is_named_put = |entry: &UpstreamEntry| entry.is_put() && !entry.entry.q_mgr.is_blank();
        let named =
            BTreeSet::from_iter(entries.iter().filter(|it| is_named_put(it)).map(UpstreamEntry::destination));
        if named.is_empty() {
            return Ok(entries);
        }
        let possible = move |core: &crate::core::Core| {
            BTreeMap::from_iter(
                named
                    .iter()
                    .filter_map(|to| Some((*to, core.placement.possible_device(to.0, to.1, &core.stores)?))),
            )
        };
        let possible = core.query(possible).await?;
        let found = self.look_up(possible.values().copied().collect()).await;
        for entry in entries.iter_mut().filter(|it| is_named_put(it)) {
            entry.is_to_device = possible.get(&entry.destination()).map_or(Some(false), |name| found[name]);
        }
        Ok(entries)
    }

    /// Returns whether each device exists, or `None` if that cannot be known now.
    async fn look_up(&mut self, names: BTreeSet<DeviceName>) -> BTreeMap<DeviceName, Option<bool>> {
        let topology = self.shard.topology();
        let mut answers = BTreeMap::from_iter(names.iter().map(|name| (*name, Vec::new())));
        for member in topology.in_order_of_moves() {
            let held = Vec::from_iter(
                names.iter().copied().filter(|name| topology.holders(Slot::of(name)).contains(&member)),
            );
            if held.is_empty() {
                continue;
            }
            let client = self.lookups.entry(member).or_insert_with(|| Client::new(&self.shard, member));
            let found = client.lookup(&held).await.unwrap_or_default();
            for (index, name) in held.into_iter().enumerate() {
                answers.entry(name).or_default().push(found.get(index).copied());
            }
        }
        let has_moved_on = self.shard.topology().version != topology.version;
        let decide = |answers: Vec<Option<Whereabouts>>| {
            if answers.contains(&Some(Whereabouts::Known)) {
                return Some(true);
            }
            let is_certain =
                answers.contains(&Some(Whereabouts::Unknown)) || !answers.contains(&None) && !has_moved_on;
            is_certain.then_some(false)
        };
        answers.into_iter().map(|(name, answers)| (name, decide(answers))).collect()
    }

    fn defer(&mut self, entry: &UpstreamEntry, reason: Reason) {
        let (queue, q_mgr) = entry.destination();
        let why = match entry.is_to_device {
            None => format!("the member that would have a device {q_mgr} does not respond"),
            Some(_) => format!("{reason}: {}", reason.meaning().unwrap_or("see the reason code")),
        };
        let message = BlockingMessage {
            id: self.id_of(entry),
            blocks: Blocked::Outbox,
            source: Some(format!("member {}", self.member)),
            device: entry.entry.device.filter(|device| !device.is_class()).map(|device| device.to_string()),
            destination: destination(queue, q_mgr),
            reason: reason.0,
            why,
            last_attempt_ms: clock::now().wall_ms,
        };
        self.deferred.push(entry.id);
        self.blocked.insert(self.sequence_of(entry));
        self.control.blocking.insert(self.sequence_of(entry), message);
    }

    fn id_of(&self, entry: &UpstreamEntry) -> String {
        format!("{}:{}", self.member, store::Id::from_u64(entry.id))
    }

    /// Identifies an entry's lane among those of all members.
    fn sequence_of(&self, entry: &UpstreamEntry) -> u64 {
        BuildHasherDefault::<DefaultHasher>::default().hash_one((self.member.0.trimmed(), entry.lane))
    }
}
