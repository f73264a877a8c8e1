//! The hosts of one run, and the faults that are injected into them.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::task::JoinSet;
use turmoil::Sim;

use super::application::Application;
use super::context::{self, TriggerFilter, chance, pick, random_below, random_duration};
use super::device::Device;
use super::feature::Feature::*;
use super::history::Event;
use super::host::Host;
use super::net::Kernel;
use super::resources::{find_excess, find_remainder};
use super::run::{Run, Status, crowd_copies};
use super::scenario::ROAMING_DEVICE;
use crate::schema::MembersReport;

/// The start of a run, as a time since the Unix epoch.
pub(super) const EPOCH: Duration = Duration::from_secs(1_800_000_000);
/// How long faults are injected and messages are put.
pub(super) const FAULT_PERIOD: Duration = Duration::from_secs(30);
/// How long everything may take to drain afterwards.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(600);
/// How long everything must stay drained, so that a late duplicate would be detected.
const QUIET_TIME: Duration = Duration::from_secs(3);
/// How long upkeep may take to release what is no longer needed. It collects withdrawn copies after ten minutes.
const UPKEEP_TIME_MAX: Duration = Duration::from_secs(600 + 120);

const TICK: Duration = Duration::from_millis(10);
const LATENCY_MAX: Duration = Duration::from_millis(20);
/// The mean number of ticks between two faults.
const FAULT_INTERVAL_TICKS: u64 = 80;
pub(super) const FAULT_MS_MAX: u64 = 6_000;
const SITES: usize = 3;

/// A fault that lasts for a while. The numbers are indexes of hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outage {
    Link(usize, usize),
    Host(usize),
    FullDisk(usize),
}

pub(super) struct World<'a> {
    sim: Sim<'a>,
    run: Arc<Run>,
    /// The kernels of all hosts: the services, the applications and the sites.
    kernels: Vec<Rc<Kernel>>,
    /// The gateway, followed by its members, the second gateway and the remote queue manager if the run has them.
    services: Vec<Arc<Host>>,
    applications: Vec<Rc<Application>>,
    /// The outages in progress, with their end times.
    outages: Vec<(Duration, Outage)>,
    /// The link on which the next fault is armed.
    armed_link: (usize, usize),
}

impl World<'_> {
    pub(super) fn new(seed: u64, run: &Arc<Run>, folder: &Path) -> Self {
        let sim = turmoil::Builder::new()
            .rng_seed(seed)
            .epoch(SystemTime::UNIX_EPOCH + EPOCH)
            .tick_duration(TICK)
            .min_message_latency(Duration::from_millis(1))
            .max_message_latency(LATENCY_MAX)
            .tcp_capacity(4096)
            .build();
        let mut names = run.scenario.gateway_hosts();
        names.extend(run.scenario.has(Moves).then_some("east"));
        names.extend(run.scenario.has(RemoteSource).then_some("hq"));
        let peer = |name| match name {
            "gateway" if run.scenario.has(Moves) => Some(sim.lookup("east")),
            "east" => Some(sim.lookup("gateway")),
            _ => run.scenario.has(Sharding).then(|| sim.lookup("gateway")),
        };
        let services: Vec<_> =
            names.iter().map(|name| Arc::new(Host::new(name, run, folder, peer(name)))).collect();
        let sender = Application::new(run, run.scenario.source_host());
        let readers: Vec<_> = names
            .iter()
            .filter(|name| !name.starts_with("member"))
            .map(|name| Application::new(run, name))
            .collect();
        let mut world = Self {
            sim,
            run: Arc::clone(run),
            kernels: Vec::new(),
            services: services.clone(),
            applications: readers.iter().chain([&sender]).cloned().collect(),
            outages: Vec::new(),
            armed_link: (0, 0),
        };
        for service in services {
            world.add_host(service.name, move || Arc::clone(&service).serve());
        }
        world.add_client_host("applications", move |tasks| {
            tasks.spawn_local(Rc::clone(&sender).send());
            readers.iter().for_each(|reader| _ = tasks.spawn_local(Rc::clone(reader).read()));
        });
        for site in 0..SITES {
            let indexes = (site..run.scenario.devices.len()).step_by(SITES);
            let devices: Vec<_> = indexes.map(|index| Device::new(run, index)).collect();
            world.add_client_host(&format!("site{site}"), move |tasks| {
                devices.iter().for_each(|device| _ = tasks.spawn_local(Rc::clone(device).run_forever()));
            });
        }
        world
    }

    /// Runs each phase in turn, and stops at the first violation.
    pub(super) fn run(mut self) {
        if !(self.inject_faults() && self.drain() && self.wait_for_upkeep(find_excess)) {
            return;
        }
        // The operator now purges the crowd's backlog.
        self.run.settle();
        self.wait_for_upkeep(|host, status| find_remainder(status).or_else(|| find_excess(host, status)));
    }

    fn inject_faults(&mut self) -> bool {
        while !self.run.faults_have_stopped() {
            if context::take_due_trigger() {
                let (server, client) = self.armed_link;
                self.inject_fault(server, client);
            } else if self.run.scenario.has(Crashes) && self.is_just_before_due_time() && chance(8) {
                self.crash(0);
            } else if random_below(FAULT_INTERVAL_TICKS) == 0 {
                let (server, client) = self.random_link();
                if chance(50) { self.arm_fault(server, client) } else { self.inject_fault(server, client) }
            }
            if !self.advance() {
                return false;
            }
        }
        self.outages.iter_mut().for_each(|(end, _)| *end = Duration::ZERO);
        self.sim.set_max_message_latency(LATENCY_MAX);
        true
    }

    fn is_just_before_due_time(&self) -> bool {
        let next_tick = self.sim.elapsed() + TICK;
        let mut times = self.run.scenario.messages.iter().filter_map(|message| message.not_before);
        times.any(|at| (next_tick..next_tick + TICK).contains(&at))
    }

    /// Waits until everything but the crowd's backlog has drained.
    fn drain(&mut self) -> bool {
        let mut last_undrained = self.sim.elapsed();
        while self.advance_one_second() {
            let now = self.sim.elapsed();
            let undrained = self.find_undrained();
            if undrained.is_some() {
                last_undrained = now;
            }
            if now >= last_undrained.max(self.run.history().last_activity) + QUIET_TIME {
                return true;
            }
            if now > FAULT_PERIOD + DRAIN_TIME_MAX {
                self.report_stuck(&undrained.unwrap_or_else(|| "events keep occurring".to_owned()));
                break;
            }
        }
        false
    }

    /// Waits until `find_fault` has nothing to say about any service.
    fn wait_for_upkeep(&mut self, find_fault: impl Fn(&Host, &Status) -> Option<String>) -> bool {
        let deadline = self.sim.elapsed() + UPKEEP_TIME_MAX;
        loop {
            let all = self.run.status.lock().unwrap();
            let describe =
                |host: &Arc<Host>| Some(format!("{}: {}", host.name, find_fault(host, &all[host.name])?));
            let Some(fault) = self.services.iter().find_map(describe) else { return true };
            drop(all);
            if self.sim.elapsed() > deadline {
                self.run.record_global(Event::Violation(format!("after upkeep, {fault}")));
            }
            if !self.advance_one_second() {
                return false;
            }
        }
    }

    fn advance_one_second(&mut self) -> bool {
        (0..100).all(|_| self.advance())
    }

    fn add_host<F: Future<Output = turmoil::Result> + 'static>(
        &mut self,
        name: &str,
        software: impl Fn() -> F + 'static,
    ) {
        let kernel = Rc::new(Kernel::for_host(name));
        self.kernels.push(Rc::clone(&kernel));
        self.sim.host(name, move || Rc::clone(&kernel).run(software()));
    }

    fn add_client_host(&mut self, name: &str, spawn: impl Fn(&mut JoinSet<()>) + Clone + 'static) {
        self.add_host(name, move || {
            let spawn = spawn.clone();
            async move {
                let mut tasks = JoinSet::new();
                spawn(&mut tasks);
                while let Some(outcome) = tasks.join_next().await {
                    outcome?;
                }
                Ok(())
            }
        });
    }

    /// Ends the outages that have expired, and runs one tick. Returns `false` after a violation.
    fn advance(&mut self) -> bool {
        for service in 0..self.services.len() {
            // A service exits if its disk fails during a start.
            if !self.sim.is_host_running(self.kernels[service].host()) {
                self.crash(service);
            }
        }
        let now = self.sim.elapsed();
        for (_, outage) in self.outages.extract_if(.., |(end, _)| *end <= now).collect::<Vec<_>>() {
            match outage {
                Outage::Link(server, client) => {
                    self.sim.repair(self.kernels[server].host(), self.kernels[client].host());
                }
                Outage::Host(host) => self.sim.bounce(self.kernels[host].host()),
                Outage::FullDisk(host) => {
                    self.services[host].disk.set_full(false);
                    self.run.record_global(Event::DiskFreed { host: self.services[host].name });
                }
            }
        }
        self.tick();
        !self.run.history().has_violation
    }

    fn tick(&mut self) {
        if let Err(error) = self.sim.step() {
            self.run.record_global(Event::Violation(format!("a host failed: {error}")));
        }
        if context::take_panic() {
            self.run.record_global(Event::Violation("a connection's task panicked".to_owned()));
        }
        for service in &self.services {
            if service.disk.advance(self.sim.elapsed()) {
                self.run.record_global(Event::Restart { host: format!("the disk of {}", service.name) });
            }
        }
        let mut history = self.run.history();
        history.now = self.sim.elapsed();
        history.read_disks();
    }

    /// Returns a random server and one of its clients.
    fn random_link(&self) -> (usize, usize) {
        let applications = self.services.len();
        let source = if self.run.scenario.has(RemoteSource) { applications - 1 } else { 0 };
        if self.run.scenario.has(Moves) && chance(30) {
            return (1, pick(&[0, 0, applications + 1 + ROAMING_DEVICE % SITES]));
        }
        if self.run.scenario.has(Sharding) && chance(50) {
            let member = pick(&[1, 2]);
            return (
                member,
                pick(&[0, 0, 0, 3 - member, applications + 1 + random_below(SITES as u64) as usize]),
            );
        }
        match random_below(6) {
            0..=1 if source != 0 => (source, 0),
            0..=2 => (source, applications),
            _ => (0, applications + 1 + random_below(SITES as u64) as usize),
        }
    }

    fn address(&self, host: usize) -> IpAddr {
        self.sim.lookup(self.kernels[host].host())
    }

    /// Delays the next fault until bytes are in transit on a link.
    fn arm_fault(&mut self, server: usize, client: usize) {
        let is_mq_link = client <= self.services.len();
        let (target, sends_max) =
            if is_mq_link && chance(50) { (TriggerFilter::Commits, 4) } else { (TriggerFilter::All, 12) };
        context::arm_trigger(self.address(server), self.address(client), target, 1 + random_below(sends_max));
        self.armed_link = (server, client);
    }

    fn inject_fault(&mut self, server: usize, client: usize) {
        let run = Arc::clone(&self.run);
        let service = if client < self.services.len() && chance(50) { client } else { server };
        match random_below(11) {
            0..=2 if run.scenario.has(BrokenLinks) && self.begin_outage(Outage::Link(server, client)) => {
                self.sim.partition(self.kernels[server].host(), self.kernels[client].host());
                context::record_link_break(self.address(server), self.address(client));
                if self.kernels[server].host() == "east" && client == 0 {
                    run.record_global(Event::PeerLinkBroken);
                }
            }
            3..=5 if run.scenario.has(Crashes) => self.crash(if chance(50) { server } else { client }),
            6..=7 if run.scenario.has(FailingDisk) => self.services[service].disk.fail_next(),
            8 if run.scenario.has(FullDisk) && self.begin_outage(Outage::FullDisk(service)) => {
                self.services[service].disk.set_full(true);
                run.record_global(Event::DiskFull { host: self.services[service].name });
            }
            9 => self.sim.set_max_message_latency(Duration::from_millis(1 + random_below(100))),
            _ => {}
        }
    }

    /// Schedules the end of an outage. Returns `false` if it is already in progress.
    fn begin_outage(&mut self, outage: Outage) -> bool {
        if self.outages.iter().any(|(_, other)| *other == outage) {
            return false;
        }
        let (length, name) =
            (random_duration(1 + random_below(FAULT_MS_MAX)), |host: usize| self.kernels[host].host());
        self.run.record_global(Event::Note(match outage {
            Outage::Link(server, client) => {
                format!("the link {}-{} breaks for {length:.2?}", name(server), name(client))
            }
            Outage::Host(host) => format!("{} crashes for {length:.2?}", name(host)),
            Outage::FullDisk(host) => format!("the disk of {} is full for {length:.2?}", name(host)),
        }));
        self.outages.push((self.sim.elapsed() + length, outage));
        true
    }

    fn crash(&mut self, host: usize) {
        if self.begin_outage(Outage::Host(host)) {
            self.kernels[host].kill();
            self.tick();
            self.sim.crash(self.kernels[host].host());
            if let Some(service) = self.services.get(host) {
                self.run.record_global(Event::Restart { host: service.name.to_owned() });
                service.disk.crash();
            }
        }
    }

    /// Describes something that has not drained yet, if anything.
    fn find_undrained(&self) -> Option<String> {
        if let Some(unsent) = (0..self.run.scenario.messages.len()).find(|number| !self.run.is_sent(*number))
        {
            return Some(format!("the put of message {unsent} has no outcome"));
        }
        if let Some(result) = self.run.results.lock().unwrap().iter().find(|result| !result.is_decided) {
            return Some(format!("{result:?} has no outcome"));
        }
        if let Some(device) = self.run.missing_tills().first() {
            return Some(format!("device {device} cannot join the tills"));
        }
        if self.applications.iter().any(|application| application.is_in_doubt()) {
            return Some("an application's commit has no outcome".to_owned());
        }
        let (all, now) = (self.run.status.lock().unwrap(), self.sim.elapsed());
        self.services.iter().find_map(|service| {
            let status = all.get(service.name).filter(|status| status.at + Duration::from_secs(2) >= now);
            let is_idle_member = service.is_shard() && !self.run.is_member(service.name);
            let backlog = status
                .map_or_else(|| Some("there is no status".to_owned()), |it| backlog(it, is_idle_member));
            backlog.map(|backlog| format!("{}: {backlog}", service.name))
        })
    }

    fn report_stuck(&self, undrained: &str) {
        let all = self.run.status.lock().unwrap();
        let diagnostics: BTreeSet<_> =
            all.values().flat_map(|status| status.report.problems.iter().chain(&status.diagnoses)).collect();
        let text = format!(
            "stuck {DRAIN_TIME_MAX:?} after the last fault: {undrained}; the operator sees {diagnostics:#?}"
        );
        // Attach the oldest message that is still on a disk, because its history probably explains the stall.
        let history = self.run.history();
        let oldest = (0..self.run.scenario.messages.len()).find(|number| {
            let count = |is: fn(&&Event) -> bool| history.events_for_message(*number).filter(is).count();
            count(|event| matches!(event, Event::Written { .. }))
                > count(|event| matches!(event, Event::Deleted { .. }))
        });
        drop(history);
        self.run.history().add(oldest, Event::Violation(text));
    }
}

fn backlog(Status { report, health, .. }: &Status, is_idle_member: bool) -> Option<String> {
    let area = &report.area;
    let is_permanent =
        |name: &str| name.ends_with(".UNITS") || name.ends_with(".EVENT") || name == "MQE.SYNCQ";
    let queue = report.queues.iter().find(|queue| queue.depth > 0 && !is_permanent(&queue.name));
    let mut sources = report.sources.iter().filter(|source| !(is_idle_member && source.name == "hub"));
    let source = sources.find(|source| source.waiting > 0 || source.state != "RUNNING");
    let is_busy = |members: &&MembersReport| {
        let queued: u64 = members
            .members
            .iter()
            .map(|it| it.queued_at_hub + it.queued_at_member + u64::from(!it.responds))
            .sum();
        let is_draining = members.members[1..].iter().any(|member| member.is_draining);
        queued + members.slots_to_move + members.answers_pending > 0 || members.step.is_some() || is_draining
    };
    match () {
        () if area.messages + area.parked + area.owed > crowd_copies(report) => Some(format!(
            "{} messages for devices, {} parked, {} pending reports",
            area.messages, area.parked, area.owed
        )),
        () if health.deliveries.requests + health.deliveries.scheduled + health.deliveries.rollouts > 0
            || health.deliveries.pending > 0 && area.messages == 0 =>
        {
            Some(format!("{:?}", health.deliveries))
        }
        () if area.states.get("moving").is_some_and(|count| *count > 0) => {
            Some("a device is moving".to_owned())
        }
        () if let Some(members) = report.members.as_ref().filter(is_busy) => Some(format!("{members:?}")),
        () if health.presence.devices_waiting > 0 => Some(format!("{:?}", health.presence)),
        () => queue.map(|queue| format!("{queue:?}")).or_else(|| source.map(|source| format!("{source:?}"))),
    }
}
