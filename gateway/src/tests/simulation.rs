//! The seeded simulation (ring 2): a queue manager, a gateway on its transmission queue, fifty devices at ten sites, and
//! applications, all in one thread on a simulated network and with simulated time. Links are cut, hosts crash, disks fail;
//! then there is peace, and the ledger must be exact. What is on the disks is looked at all the time.
//!
//! ```text
//!  putter ──┐                        ┌── site 0: DEV00000 ... DEV00004
//!           ├── hq ═══ gateway ══════┼── ...
//!  getter ──┘                        └── site 9: DEV00045 ... DEV00049
//! ```
//!
//! The services are those of the program: sockets, clock, chance, threads of exits and the blocking pool are replaced
//! (`net`, `clock`, `system`, `ChainBuilder::as_tasks`), and the journal is a store in memory on a disk that outlives its
//! host. One seed has one course: that is tested, byte by byte.
//!
//! `MQE_SEED=n` runs one seed, and `RUST_LOG` has its log (with `--nocapture`); `MQE_TESTS=full` runs a thousand.

mod application;
mod context;
mod device;
mod host;
mod ledger;
mod net;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use store::Recovered;
use tracing::subscriber::DefaultGuard;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use turmoil::Sim;

pub(crate) use context::random;
pub(crate) use net::{Listener, Stream, connect};

use crate::core::Announcer;
use crate::core::tests::faulty::Disk;
use crate::settings::Config;
use application::Application;
use context::{Guard, Sent, Target, roll};
use device::{Device, DeviceDisk};
use ledger::{Ledger, Message};
use net::Kernel;

const SITES: usize = 10;
const DEVICES_OF_SITE: usize = 5;
/// Messages for devices, and puts of each device.
const MESSAGES: u32 = 300;
const PUTS: u64 = 5;

const TICK: Duration = Duration::from_millis(5);
const LATENCY_MAX: Duration = Duration::from_millis(20);
/// How long there are faults, and how often, in ticks; and for how long one lasts at most.
const FAULTS_TICKS: u64 = 6_000;
const FAULT_EVERY: u64 = 100;
const FAULT_TICKS_MAX: u64 = 1_600;
/// How many sends an aimed one waits for at most.
const SENDS_MAX: u64 = 40;
const COMMITS_MAX: u64 = 6;
/// How often the disks are looked at.
const LOOK_EVERY: u64 = 40;
/// How long nothing may happen before it counts as the end, and how long that may take.
const QUIET_TICKS: u64 = 2_000;
const PEACE_TICKS_MAX: u64 = 120_000;

/// The wall clock of the simulation; none outside of one.
pub(crate) fn since_1970() -> Option<Duration> {
    turmoil::since_epoch()
}

/// What a simulation came to.
struct Course {
    faults: Vec<String>,
    trace: Vec<Sent>,
    /// In the simulation's time.
    took: Duration,
    crashes: u32,
    cuts: u32,
    failures: u32,
}

/// What is done again when it is over.
#[derive(Debug, Clone, Copy)]
enum Mend {
    Link(usize, usize),
    Host(usize),
}

struct World<'a> {
    sim: Sim<'a>,
    /// Of all hosts.
    kernels: Vec<Rc<Kernel>>,
    disks: [Arc<Disk>; 2],
    devices: Vec<Rc<RefCell<DeviceDisk>>>,
    ledger: Rc<RefCell<Ledger>>,
    putter: Rc<Application>,
    mends: Vec<(u64, Mend)>,
    down: BTreeSet<usize>,
    tick: u64,
    /// The link that a fault waits at.
    aimed: (usize, usize),
    course: Course,
}

/// Their places in the list of hosts.
const HQ: usize = 0;
const GATEWAY: usize = 1;

impl World<'_> {
    fn new(seed: u64, folder: &Path) -> Self {
        let mut sim = turmoil::Builder::new()
            .rng_seed(seed)
            .epoch(SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000))
            .tick_duration(TICK)
            .min_message_latency(Duration::from_millis(1))
            .max_message_latency(LATENCY_MAX)
            .tcp_capacity(4096)
            .build();
        let ledger: Rc<RefCell<Ledger>> = Rc::default();
        let disks = [(); 2].map(|()| Arc::new(Disk::new(Announcer::new().0)));
        let configs = [
            "[queue_manager]\nname = \"HQ\"\n[gateway]\nname = \"GATEHQ\"\nlocal = false".to_owned(),
            format!(
                "[gateway]\nlocal = false\n[devices]\nheartbeat_seconds = 5\n\
                 [[source]]\nname = \"hq\"\nconnect = \"DEV.ADMIN.SVRCONN/TCP/hq(1414)\"\nwait_seconds = 2\n\
                 batch_messages_max = {}\npipelined_gets = {}",
                1 + roll(50),
                seed % 2 == 1
            ),
        ];
        let mut kernels = Vec::new();
        for ((name, text), disk) in ["hq", "gateway"].iter().zip(configs).zip(&disks) {
            let (config, disk) = (config(&text, &folder.join(name)), Arc::clone(disk));
            host(&mut sim, &mut kernels, name, move || host::serve(Arc::clone(&config), Arc::clone(&disk)));
        }
        let application = |messages| {
            let ledger = Rc::clone(&ledger);
            Rc::new(Application { ledger, devices: SITES * DEVICES_OF_SITE, messages, next: Cell::new(1) })
        };
        let (putter, getter) = (application(MESSAGES), application(0));
        let putting = Rc::clone(&putter);
        host(&mut sim, &mut kernels, "putter", move || Rc::clone(&putting).put());
        host(&mut sim, &mut kernels, "getter", move || Rc::clone(&getter).get());
        let mut devices = Vec::new();
        for site in 0..SITES {
            let mut there = Vec::new();
            for index in 0..DEVICES_OF_SITE {
                let disk: Rc<RefCell<DeviceDisk>> = Rc::default();
                devices.push(Rc::clone(&disk));
                there.push((site * DEVICES_OF_SITE + index, disk));
            }
            let ledger = Rc::clone(&ledger);
            host(&mut sim, &mut kernels, &format!("site{site}"), move || {
                let lives: Vec<Device> = there
                    .iter()
                    .map(|(number, disk)| Device {
                        number: *number,
                        disk: Rc::clone(disk),
                        ledger: Rc::clone(&ledger),
                        puts: PUTS,
                        released: RefCell::default(),
                    })
                    .collect();
                async move {
                    let lives: Vec<_> =
                        lives.into_iter().map(|device| tokio::task::spawn_local(device.live())).collect();
                    for life in lives {
                        life.await?;
                    }
                    Ok(())
                }
            });
        }
        let course = Course {
            faults: Vec::new(),
            trace: Vec::new(),
            took: Duration::ZERO,
            crashes: 0,
            cuts: 0,
            failures: 0,
        };
        Self {
            sim,
            kernels,
            disks,
            devices,
            ledger,
            putter,
            mends: Vec::new(),
            down: BTreeSet::new(),
            tick: 0,
            aimed: (HQ, GATEWAY),
            course,
        }
    }

    /// A service that ended by itself, since its disk failed, is started again.
    fn restart(&mut self) {
        for host in [HQ, GATEWAY] {
            if !self.down.contains(&host) && !self.sim.is_host_running(self.kernels[host].host()) {
                self.crash(host, 1 + roll(FAULT_TICKS_MAX));
            }
        }
    }

    fn crash(&mut self, host: usize, ticks: u64) {
        if self.down.insert(host) {
            self.kernels[host].kill();
            self.step();
            self.sim.crash(self.kernels[host].host());
            if let Some(disk) = self.disks.get(host) {
                disk.crash(roll(3) as usize);
            }
            self.course.crashes += 1;
            self.mends.push((self.tick + ticks, Mend::Host(host)));
        }
    }

    /// One tick. False when it is over, since something is wrong.
    fn step(&mut self) -> bool {
        let stepped = self.sim.step();
        self.tick += 1;
        if let Err(error) = stepped {
            self.course.faults.push(format!("a host ended: {error}"));
        }
        if self.tick.is_multiple_of(LOOK_EVERY) {
            self.look_at_disks();
        }
        self.course.faults.is_empty() && self.ledger.borrow().faults().is_empty()
    }

    fn look_at_disks(&mut self) {
        let [hq, gateway] = &self.disks;
        let texts = |disk: &Disk, ids: &mut dyn Iterator<Item = store::Id>| -> BTreeSet<Message> {
            ids.filter_map(|id| Message::of(&disk.body_of(id)?)).collect()
        };
        let real = |disk: &Disk, recovered: &Recovered| {
            texts(disk, &mut recovered.messages.iter().map(|message| message.id))
        };
        let (at_hq, at_gateway) = (hq.recovered(), gateway.recovered());
        let prepared = at_gateway.prepared.iter().flat_map(|unit| &unit.messages);
        let prepared = texts(gateway, &mut prepared.map(|message| message.id));
        self.ledger.borrow_mut().check_disks(&real(hq, &at_hq), &real(gateway, &at_gateway), &prepared);
    }

    /// Everybody but the queue manager is a client of one of the two services.
    fn some_link(&self) -> (usize, usize) {
        match roll(6) {
            0..=1 => (HQ, GATEWAY),
            2..=3 => (HQ, 2 + roll(2) as usize),
            _ => (GATEWAY, 4 + roll(SITES as u64) as usize),
        }
    }

    fn address(&self, host: usize) -> IpAddr {
        self.sim.lookup(self.kernels[host].host())
    }

    /// Aims one at what will be on its way between two hosts.
    fn aim(&mut self) {
        let link = self.some_link();
        let (at, sends) = match roll(2) {
            0 if link.0 == HQ => (Target::Commits, COMMITS_MAX),
            _ => (Target::All, SENDS_MAX),
        };
        context::aim(self.address(link.0), self.address(link.1), at, 1 + roll(sends));
        self.aimed = link;
    }

    fn fault(&mut self, (server, client): (usize, usize)) {
        let longest = 1 + roll(FAULT_TICKS_MAX);
        let until = self.tick + 1 + roll(longest);
        match roll(10) {
            0..=2 => {
                self.sim.partition(self.kernels[server].host(), self.kernels[client].host());
                context::cut(self.address(server), self.address(client));
                self.course.cuts += 1;
                self.mends.push((until, Mend::Link(server, client)));
            }
            3..=5 => {
                let host = if roll(2) == 0 { server } else { client };
                self.crash(host, until - self.tick);
            }
            6..=8 => {
                // All servers have one.
                let host = if client == GATEWAY && roll(2) == 0 { client } else { server };
                self.disks[host].fail_next();
                self.course.failures += 1;
            }
            // The latency changes.
            _ => {
                self.sim.set_max_message_latency(Duration::from_millis(1 + roll(100)));
            }
        }
    }

    fn mend(&mut self, all: bool) {
        let tick = self.tick;
        let (due, later) =
            std::mem::take(&mut self.mends).into_iter().partition(|(at, _)| all || *at <= tick);
        self.mends = later;
        for (_, mend) in due {
            match mend {
                Mend::Link(server, client) => {
                    // Another cut of the same link may last longer.
                    let is_cut = |(_, other): &(u64, Mend)| matches!(other, Mend::Link(s, c) if (*s, *c) == (server, client));
                    if !self.mends.iter().any(is_cut) {
                        self.sim.repair(self.kernels[server].host(), self.kernels[client].host());
                    }
                }
                Mend::Host(host) => {
                    self.down.remove(&host);
                    self.sim.bounce(self.kernels[host].host());
                }
            }
        }
    }

    fn is_done(&self) -> bool {
        let settled = self.devices.iter().all(|device| device.borrow().is_settled());
        self.putter.is_done() && settled && self.ledger.borrow().is_complete()
    }

    fn run(mut self, guard: &Guard) -> Course {
        let mut goes_on = true;
        while goes_on && self.tick < FAULTS_TICKS {
            if context::hits() {
                self.fault(self.aimed);
            } else if roll(FAULT_EVERY) == 0 {
                match roll(2) {
                    0 => self.aim(),
                    _ => self.fault(self.some_link()),
                }
            }
            self.restart();
            self.mend(false);
            goes_on = self.step();
        }
        self.mend(true);
        self.sim.set_max_message_latency(LATENCY_MAX);
        let end = self.tick + PEACE_TICKS_MAX;
        // Since when all is where it should be, and nothing comes any more.
        let mut quiet: Option<(u64, _)> = None;
        while goes_on && quiet.is_none_or(|(since, _)| self.tick < since + QUIET_TICKS) {
            self.restart();
            self.mend(false);
            goes_on = self.step();
            if self.tick.is_multiple_of(LOOK_EVERY) {
                let progress = self.ledger.borrow().progress();
                quiet = match quiet {
                    Some((_, before)) if progress == before => quiet,
                    _ => self.is_done().then_some((self.tick, progress)),
                };
            }
            if self.tick >= end {
                self.course.faults.push("it does not come to an end".to_owned());
                break;
            }
        }
        let ledger = self.ledger.borrow();
        // What was cut short has not all arrived, which is no fault of its own.
        let wrong = if goes_on { ledger.check() } else { ledger.faults().to_vec() };
        self.course.faults.extend(wrong);
        drop(ledger);
        self.course.took = self.sim.elapsed();
        drop(self.sim);
        self.course.trace = guard.trace();
        self.course
    }
}

/// Adds a host.
fn host<F: Future<Output = turmoil::Result> + 'static>(
    sim: &mut Sim<'_>,
    kernels: &mut Vec<Rc<Kernel>>,
    name: &str,
    software: impl Fn() -> F + 'static,
) {
    let kernel = Rc::new(Kernel::of(name));
    kernels.push(Rc::clone(&kernel));
    sim.host(name, move || Rc::clone(&kernel).run(software()));
}

fn config(text: &str, folder: &Path) -> Arc<Config> {
    std::fs::create_dir_all(folder).unwrap();
    let (mut config, problems) = Config::parse(Path::new("simulation.toml"), text);
    assert!(problems.is_empty(), "{problems:?}");
    config.store.directory = folder.to_path_buf();
    let script = folder.join("gateway.mqsc");
    std::fs::write(
        &script,
        "DEFINE QLOCAL(GATE1) USAGE(XMITQ) MAXDEPTH(999999)\nDEFINE QLOCAL(MQE.SYNCQ) DEFPSIST(YES)\n",
    )
    .unwrap();
    config.queue_manager.mqsc = vec![script];
    Arc::new(config)
}

/// One course of events.
fn run(seed: u64) -> Course {
    let folder = tempfile::tempdir().unwrap();
    let guard = Guard::begin(seed);
    World::new(seed, folder.path()).run(&guard)
}

/// Tells the course of one seed, by the simulation's clock; `RUST_LOG` says how much of it.
fn log() -> DefaultGuard {
    struct Elapsed;
    impl FormatTime for Elapsed {
        fn format_time(&self, writer: &mut Writer<'_>) -> std::fmt::Result {
            write!(writer, "{:?}", turmoil::sim_elapsed().unwrap_or_default())
        }
    }
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::from_default_env())
        .with_timer(Elapsed)
        .with_test_writer();
    tracing::subscriber::set_default(subscriber.finish())
}

#[test]
fn every_seed_ends_with_an_exact_ledger() {
    let full = std::env::var("MQE_TESTS").is_ok_and(|tests| tests == "full");
    let one: Option<u64> = std::env::var("MQE_SEED").ok().and_then(|seed| seed.parse().ok());
    let _log = one.map(|_| log());
    let seeds = one.map_or(1..=if full { 1_000 } else { 30 }, |seed| seed..=seed);
    let (mut crashes, mut cuts, mut failures) = (0, 0, 0);
    for seed in seeds.clone() {
        let course = run(seed);
        assert!(course.faults.is_empty(), "MQE_SEED={seed}, {:?}: {:#?}", course.took, course.faults);
        crashes += course.crashes;
        cuts += course.cuts;
        failures += course.failures;
    }
    println!("seeds {seeds:?}: {crashes} crashes, {cuts} cuts, {failures} failures of disks, exact");
    assert!(one.is_some() || (crashes > 30 && cuts > 30 && failures > 10), "faults are injected");
}

#[test]
fn one_seed_twice_has_one_course() {
    let [first, second] = [run(7), run(7)].map(|course| course.trace);
    assert!(first.len() > 1_000);
    for (number, (one, other)) in first.iter().zip(&second).enumerate() {
        assert_eq!(one, other, "what was sent as number {number}");
    }
    assert_eq!(first.len(), second.len());
}
