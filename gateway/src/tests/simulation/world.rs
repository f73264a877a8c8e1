//! The hosts of one run, and the faults that are injected into them.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use store::DiskSpace;
use tokio::task::JoinSet;
use turmoil::Sim;

use super::application::Application;
use super::context::{self, TriggerFilter, chance, random_below, random_duration};
use super::device::Device;
use super::feature::Feature::*;
use super::history::Event;
use super::host::Host;
use super::net::Kernel;
use super::run::{Run, Status};

/// How long faults are injected and messages are put.
pub(super) const FAULT_PERIOD: Duration = Duration::from_secs(30);
/// How long everything may take to drain afterwards.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(600);
/// How long everything must stay drained, so that a late duplicate would be detected.
const QUIET_TIME: Duration = Duration::from_secs(3);

const TICK: Duration = Duration::from_millis(10);
const LATENCY_MAX: Duration = Duration::from_millis(20);
/// The mean number of ticks between two faults.
const FAULT_INTERVAL_TICKS: u64 = 80;
const FAULT_MS_MAX: u64 = 6_000;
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
    /// The gateway, and the remote queue manager if there is one.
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
            .epoch(SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000))
            .tick_duration(TICK)
            .min_message_latency(Duration::from_millis(1))
            .max_message_latency(LATENCY_MAX)
            .tcp_capacity(4096)
            .build();
        let names = &["gateway", "hq"][..1 + usize::from(run.scenario.has(RemoteSource))];
        let services: Vec<_> = names.iter().map(|name| Arc::new(Host::new(name, run, folder))).collect();
        let sender = Application::new(run, run.scenario.source_host());
        let readers: Vec<_> = names.iter().map(|name| Application::new(run, name)).collect();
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

    /// Injects faults, and then waits until everything has drained. Stops early at a violation.
    pub(super) fn run(mut self) {
        while !self.run.faults_have_stopped() {
            if context::take_due_trigger() {
                let (server, client) = self.armed_link;
                self.inject_fault(server, client);
            } else if random_below(FAULT_INTERVAL_TICKS) == 0 {
                let (server, client) = self.random_link();
                if chance(50) { self.arm_fault(server, client) } else { self.inject_fault(server, client) }
            }
            if !self.advance() {
                return;
            }
        }
        self.outages.iter_mut().for_each(|(end, _)| *end = Duration::ZERO);
        self.sim.set_max_message_latency(LATENCY_MAX);
        // The time at which the system was first seen drained, and the length of the history at that time.
        let mut quiet = (self.sim.elapsed(), 0);
        while (0..100).all(|_| self.advance()) {
            let (now, length) = (self.sim.elapsed(), self.run.history().entries.len());
            let undrained = self.find_undrained();
            if undrained.is_some() || length != quiet.1 {
                quiet = (now, length);
            }
            if now >= quiet.0 + QUIET_TIME {
                return self.run.record_deliveries();
            }
            if now > FAULT_PERIOD + DRAIN_TIME_MAX {
                return self.report_stuck(&undrained.unwrap_or_else(|| "events keep occurring".to_owned()));
            }
        }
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
                Outage::FullDisk(host) => self.services[host].disk.set_disk_space(DiskSpace::Enough),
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
        let mut history = self.run.history();
        history.now = self.sim.elapsed();
        history.read_disks();
    }

    /// Returns a random server and one of its clients.
    fn random_link(&self) -> (usize, usize) {
        let (applications, source) = (self.services.len(), self.services.len() - 1);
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
            }
            3..=5 if run.scenario.has(Crashes) => self.crash(if chance(50) { server } else { client }),
            6..=7 if run.scenario.has(FailingDisk) => {
                run.record_global(Event::Restart {
                    host: format!("the disk of {}", self.services[service].name),
                });
                self.services[service].disk.fail_next();
            }
            8 if run.scenario.has(FullDisk) && self.begin_outage(Outage::FullDisk(service)) => {
                self.services[service].disk.set_disk_space(DiskSpace::Short);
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
                service.disk.crash(random_below(3) as usize);
            }
        }
    }

    /// Describes something that has not drained yet, if anything.
    fn find_undrained(&self) -> Option<String> {
        if let Some(unsent) = (0..self.run.scenario.messages.len()).find(|number| !self.run.is_sent(*number))
        {
            return Some(format!("the put of message {unsent} has no outcome"));
        }
        if self.applications.iter().any(|application| application.is_in_doubt()) {
            return Some("an application's commit has no outcome".to_owned());
        }
        let (all, now) = (self.run.status.lock().unwrap(), self.sim.elapsed());
        self.services.iter().find_map(|service| {
            let status = all.get(service.name).filter(|status| status.at + Duration::from_secs(2) >= now);
            let backlog = status.map_or_else(|| Some("there is no status".to_owned()), backlog);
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

fn backlog(Status { report, health, .. }: &Status) -> Option<String> {
    let area = &report.area;
    let is_permanent =
        |name: &str| name.ends_with(".UNITS") || name.ends_with(".EVENT") || name == "MQE.SYNCQ";
    let queue = report.queues.iter().find(|queue| queue.depth > 0 && !is_permanent(&queue.name));
    let source = report.sources.iter().find(|source| source.waiting > 0 || source.state != "RUNNING");
    match () {
        () if area.messages + area.parked + area.owed > 0 => Some(format!(
            "{} messages for devices, {} parked, {} pending reports",
            area.messages, area.parked, area.owed
        )),
        () if health.deliveries.pending + health.deliveries.requests > 0 => {
            Some(format!("{:?}", health.deliveries))
        }
        () if health.presence.devices_waiting > 0 => Some(format!("{:?}", health.presence)),
        () => queue.map(|queue| format!("{queue:?}")).or_else(|| source.map(|source| format!("{source:?}"))),
    }
}
