//! The state that the hosts of one run share. It survives their crashes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use mqe::slots::Slot;

use super::history::{Event, History};
use super::model::Counters;
use super::scenario::{MISSPELT_NAME, SHARDS, Scenario, TILLS, UNKNOWN_DEVICE, device_name, shard_host};
use super::workload::Message;
use super::world::FAULT_PERIOD;
use crate::core::sharding::Topology;
use crate::core::tests::recount::Recount;
use crate::schema::{CopyReport, HealthReport, StatusReport};

#[derive(Debug)]
pub(super) struct Run {
    pub(super) scenario: Scenario,
    history: Mutex<History>,
    /// The latest status of each service, once the faults have stopped.
    pub(super) status: Mutex<BTreeMap<&'static str, Status>>,
    /// The services' counters when the run settled.
    pub(super) counters: Mutex<Counters>,
    /// The topology that the hub has published last, which the devices' proxy follows.
    pub(super) topology: Mutex<Arc<Topology>>,
    /// The results that the devices have stored, and report in this order.
    pub(super) results: Mutex<Vec<StoredResult>>,
    is_settled: AtomicBool,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct StoredResult {
    pub(super) message: usize,
    pub(super) device: usize,
    pub(super) is_applied: bool,
    pub(super) is_decided: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Status {
    pub(super) at: Duration,
    pub(super) report: StatusReport,
    pub(super) health: HealthReport,
    /// The diagnoses of `devices show` for the devices that have messages.
    pub(super) diagnoses: Vec<String>,
    /// The copies in each message's delivery record.
    pub(super) records: Vec<Vec<CopyReport>>,
    /// The numbers of the messages whose rollouts have completed.
    pub(super) completed: Vec<usize>,
    /// An [`Event::Standing`] for each till that has or needs a version.
    pub(super) standings: Vec<Event>,
    /// The keys and counts of the exit `tally`.
    pub(super) tallies: Vec<(String, u32)>,
    /// The recount of the disk, unless the core was busy.
    pub(super) recount: Option<Recount>,
}

impl Run {
    /// Returns whether the operator has yet to add the members that messages to the group need.
    pub(super) fn awaits_group(&self) -> bool {
        self.scenario.has(super::feature::Feature::GroupMessages)
            && !self.history().entries.iter().any(|entry| entry.event == Event::GroupFilled)
    }

    /// Returns the devices that the operator has yet to add to the tills, now that the faults have stopped.
    pub(super) fn missing_tills(&self) -> Vec<usize> {
        let history = self.history();
        let recent = || history.entries.iter().rev().take_while(|entry| entry.at >= FAULT_PERIOD);
        let is_missing = |&device: &usize| !recent().any(|entry| entry.event == Event::Joined { device });
        let has_tills = self.scenario.versions().next().is_some();
        TILLS.filter(|device| has_tills && !self.scenario.may_roam(*device)).filter(is_missing).collect()
    }

    pub(super) fn new(scenario: Scenario) -> Self {
        Self {
            scenario,
            history: Mutex::default(),
            status: Mutex::default(),
            counters: Mutex::default(),
            topology: Mutex::default(),
            results: Mutex::default(),
            is_settled: AtomicBool::new(false),
        }
    }

    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap()
    }

    pub(super) fn now(&self) -> Duration {
        self.history().now
    }

    pub(super) fn is_member(&self, host: &str) -> bool {
        self.topology
            .lock()
            .unwrap()
            .members
            .iter()
            .any(|member| shard_host(&member.name.to_string()) == host)
    }

    /// Returns the host that owns a device's slot.
    pub(super) fn owner_of(&self, device: usize) -> &'static str {
        let owner = self.topology.lock().unwrap().owner(Slot::of(&device_name(device).parse().unwrap()));
        owner.map_or("gateway", |owner| shard_host(&owner.to_string()))
    }

    fn is_removed_member(&self, host: &str) -> bool {
        let topology = self.topology.lock().unwrap();
        let name = SHARDS[1..].iter().find(|(other, _)| *other == host);
        name.is_some_and(|(_, name)| topology.member(name.parse().unwrap()).is_none())
    }

    pub(super) fn faults_have_stopped(&self) -> bool {
        self.now() >= FAULT_PERIOD
    }

    /// Records an event for a message, after recording everything that is durable so far.
    pub(super) fn record(&self, message: usize, event: Event) {
        let mut history = self.history();
        history.read_disks();
        history.add(Some(message), event);
    }

    pub(super) fn record_global(&self, event: Event) {
        self.history().add(None, event);
    }

    /// Returns whether every message has its outcome, except the crowd's.
    pub(super) fn is_settled(&self) -> bool {
        self.is_settled.load(Ordering::Relaxed)
    }

    /// Takes the services' final counters, and adds their delivery records to the history.
    pub(super) fn settle(&self) {
        self.is_settled.store(true, Ordering::Relaxed);
        let mut counters = self.counters.lock().unwrap();
        for (&host, Status { report, health, records, completed, standings, tallies, .. }) in
            self.status.lock().unwrap().iter()
        {
            standings.iter().for_each(|standing| self.record_global(standing.clone()));
            completed.iter().for_each(|number| self.record(*number, Event::Completed));
            if self.is_removed_member(host) {
                self.record_global(Event::MemberRemoved);
            }
            for (key, count) in tallies.iter().cloned() {
                match key.split_once(' ').map(|(kind, number)| (kind, number.parse().unwrap())).unwrap() {
                    ("sum", index) => self.record_global(Event::TallySum { host, index, count }),
                    (_, number) => self.record(number, Event::Tallied { host, count }),
                }
            }
            let completions = |outcome: &str| report.area.ends.get(outcome).copied().unwrap_or_default();
            counters.reports_dropped += health.reports_dropped;
            counters.purged += completions("purged");
            counters.displaced += completions("displaced");
            counters.expired += completions("expired");
            counters.forced += completions("forced");
            counters.delivered += completions("delivered");
            counters.crowd_copies += crowd_copies(report);
            let records = self.scenario.messages.iter().zip(records);
            for (message, copies) in records.filter(|(message, _)| !message.recipients().is_empty()) {
                for CopyReport { name, state, result, .. } in copies {
                    // A copy can end while it is parked, before the operator has corrected its address.
                    let name = name
                        .clone()
                        .map(|name| if name == MISSPELT_NAME { device_name(UNKNOWN_DEVICE) } else { name });
                    // A removed device has no name, and is in no group.
                    let device = message
                        .recipients()
                        .find(|device| name.as_ref().is_none_or(|name| *name == device_name(*device)));
                    self.record(message.number, Event::Recorded { device, state: state.clone() });
                    if let Some(result) = result.clone() {
                        self.record(message.number, Event::RecordedResult { device, result });
                    }
                }
            }
        }
    }

    /// Records a violation unless the condition holds.
    pub(super) fn require(&self, message: &Message, condition: bool, text: &str) {
        if !condition {
            self.record(message.number, Event::Mismatch(text.to_owned()));
        }
    }

    /// Returns `true` if the sender of a message has finished sending it.
    pub(super) fn is_sent(&self, message: usize) -> bool {
        self.scenario.messages[message].is_emitted
            || self.scenario.messages[message].is_from_operator
            || self
                .history()
                .events_for_message(message)
                .any(|event| matches!(event, Event::Accepted | Event::Refused | Event::SentAtQos0))
    }

    pub(super) async fn sleep_until_due(&self, message: &Message) {
        tokio::time::sleep(message.due.saturating_sub(self.now())).await;
    }
}

/// Returns the number of copies that wait for the devices that never connect.
pub(super) fn crowd_copies(report: &StatusReport) -> u64 {
    report.area.classes.iter().filter(|class| class.name == "crowd").map(|class| class.messages).sum()
}
