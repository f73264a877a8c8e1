//! A gateway that runs for a long time on a small disk. Many times the disk's size passes through it, while some
//! devices never connect. Intake must never stop, and neither disk use nor memory may keep growing.

use bytes::Bytes;
use integration_tests::disk::Disk;
use integration_tests::linked::app;
use integration_tests::mq::Mq;
use integration_tests::seed::Seed;
use integration_tests::service::Service;
use integration_tests::swarm::{self, MinimalDevice, Payload, device_name};
use integration_tests::{tools, wait};
use mq_wire::{DataDescription, Properties, PropertyValue, prepend_properties};
use rand::RngExt;
use rand::rngs::StdRng;

use crate::GATEWAY;
use crate::checks::{TIMEOUT, assert_clean, run_cli};

const MIB: u64 = 1 << 20;
/// Each device that is not always offline connects once in this many rounds.
const VISIT_ROUNDS: usize = 9;

struct Scale {
    devices: usize,
    disk_mib: u64,
    segment_mib: u64,
    rounds: usize,
    round_mib: u64,
    /// The length of the longest message.
    bytes_max: usize,
    /// The limit on the messages of a device that is always offline.
    offline_messages_max: usize,
}

const FULL: Scale = Scale {
    devices: 1_500,
    disk_mib: 1_024,
    segment_mib: 64,
    rounds: 256,
    round_mib: 80,
    bytes_max: 2 << 20,
    offline_messages_max: 60,
};
const SHORT: Scale = Scale {
    devices: 40,
    disk_mib: 32,
    segment_mib: 1,
    rounds: 16,
    round_mib: 3,
    bytes_max: 800 << 10,
    offline_messages_max: 3,
};

impl Scale {
    /// The first tenth of the devices never connect. When they are full, half of them displace their oldest message,
    /// and the others cause dead letters. The history and the delivery records reach their limits early.
    fn config(&self) -> String {
        let Self { segment_mib, offline_messages_max, .. } = self;
        let names = Vec::from_iter((0..self.devices).map(|number| self.name(number)));
        let mut config = format!(
            "[store]\nsegment_bytes = {}\nhistory_bytes_max = {}\n[admin]\ntrace_events_max = 10000\n\
             [devices]\nlisted = {names:?}\ndelivery_record_bytes_max = 2097152\n",
            segment_mib * MIB,
            self.disk_mib * MIB / 64
        );
        for (class, when_full) in [("DROP", "drop-oldest"), ("KEEP", "reject")] {
            config += &format!(
                "[[class]]\nname = '{class}'\npattern = '{class}*'\nwhen_full = '{when_full}'\n\
                 messages_max = {offline_messages_max}\n"
            );
        }
        config
    }

    fn name(&self, number: usize) -> String {
        if number >= self.devices / 10 {
            return device_name(number);
        }
        format!("{}{number}", ["DROP", "KEEP"][number % 2])
    }
}

/// The application, and what it expects each device to receive.
struct Sender {
    app: Mq,
    rng: StdRng,
    /// Random bytes, of which each body is a different part.
    data: Bytes,
    /// The number of messages for each device since its last visit, without the price list.
    waiting: Vec<usize>,
    bytes: u64,
}

impl Sender {
    fn put(&mut self, address: &str, length: usize, replace_key: Option<&str>) {
        let start = self.rng.random_range(0..self.data.len() - length);
        let body = self.data.slice(start..start + length);
        let mut md = Payload::Binary(length).descriptor();
        let mut properties = Properties::default();
        if let Some(key) = replace_key {
            properties.set("mqe_replace", PropertyValue::String(key.to_owned())).unwrap();
        }
        let (description, data) = prepend_properties(&properties, DataDescription::from_md(&md), &body);
        description.apply_to(&mut md);
        self.app.put_md(address, "GATE1", md, data).expect("intake never stops");
        self.bytes += length as u64;
    }

    /// Puts a round's messages. Those to the `visitors` are large and soon delivered, and lie between small ones that
    /// wait for some rounds, or forever.
    fn put_round(&mut self, scale: &Scale, visitors: &[usize]) {
        let end = self.bytes + scale.round_mib * MIB;
        self.put("PRICES%/all", scale.bytes_max / 10, Some("list"));
        self.put("NEWS%/all", 20, None);
        self.waiting.iter_mut().for_each(|waiting| *waiting += 1);
        while self.bytes < end {
            let visitor = visitors[self.rng.random_range(0..visitors.len())];
            let anyone = self.rng.random_range(0..scale.devices);
            for (device, bytes_max) in [(visitor, scale.bytes_max), (anyone, scale.bytes_max / 16)] {
                let bytes_max = bytes_max >> [0, 0, 0, 4, 10][self.rng.random_range(0..5)];
                let length = self.rng.random_range(1..=bytes_max);
                self.put(&format!("ORDERS%{}", scale.name(device)), length, None);
                self.waiting[device] += 1;
            }
        }
    }
}

#[suite::root]
#[test]
fn disk_use_and_memory_stay_level() {
    let scale = tools::count(FULL, SHORT);
    let disk = Disk::healthy(scale.disk_mib);
    let empty_bytes = disk.free_bytes();
    let mut service =
        Service::prepare(GATEWAY).with_data(disk.path().join("data")).with_config(&scale.config());
    service.restart();
    let seed = Seed::new("disk_use_and_memory_stay_level");
    let mut sender = Sender {
        app: app(&service),
        rng: seed.rng(),
        data: Payload::Binary(2 * scale.bytes_max).generate(),
        waiting: vec![0; scale.devices],
        bytes: 0,
    };
    let runtime = swarm::runtime();
    let mut shifts = Vec::from_iter((0..VISIT_ROUNDS).map(|shift| {
        let numbers = Vec::from_iter((scale.devices / 10 + shift..scale.devices).step_by(VISIT_ROUNDS));
        (MinimalDevice::create_many(&service, &numbers, 64), numbers)
    }));
    let mut disk_mib = Vec::new();
    let mut memory_mib = Vec::new();
    for round in 0..scale.rounds {
        let (devices, numbers) = &mut shifts[round % VISIT_ROUNDS];
        sender.put_round(&scale, numbers);
        wait_until_stored(&service);
        let expected =
            Vec::from_iter(numbers.iter().map(|number| std::mem::take(&mut sender.waiting[*number]) + 1));
        *devices = runtime.block_on(visit(std::mem::take(devices), expected));
        if round % 4 == 3 {
            handle_dead_letters(&service);
        }
        disk_mib.push((empty_bytes - disk.free_bytes()) / MIB);
        memory_mib.push(service.resident_kib() / 1024);
    }
    assert!(
        sender.bytes > scale.disk_mib * MIB && service.metric("mqe_store_segments_compacted_total") > 0.0
    );
    let log = service.log();
    assert!(!log.contains("disk is full") && !log.contains("total_bytes_max"), "{log}");
    eprintln!("{} MiB have passed through", sender.bytes / MIB);
    let is_disk_level = is_level("disk use", &disk_mib, tools::count(16, 4));
    // A short run ends before the bounded caches are full.
    let is_memory_level = is_level("memory", &memory_mib, tools::count(4, 32));
    assert!(is_disk_level && is_memory_level, "a curve keeps growing");
    service.stop().assert_success();
    assert_clean(&service.data(), service.folder());
}

/// Waits until every message has been transferred and copied, or has become a dead letter.
fn wait_until_stored(service: &Service) {
    service.wait_until_transferred();
    wait::until("the copies", TIMEOUT, || {
        let copying = service.metric("mqe_group_messages_copying{group=\"all\"}");
        (copying == 0.0 && service.status()["area"]["owed"] == 0).then_some(())
    });
}

/// Lets each device receive exactly its expected number of messages, and returns the devices in the same order.
async fn visit(devices: Vec<MinimalDevice>, expected: Vec<usize>) -> Vec<MinimalDevice> {
    let visits = devices.into_iter().zip(expected).enumerate();
    let drain = |(at, (device, messages))| async move { (at, swarm::drain(vec![device], 1, messages).await) };
    let mut visited = swarm::map_concurrent(visits, 16, drain).await;
    visited.sort_by_key(|(at, _)| *at);
    visited.into_iter().flat_map(|(_, device)| device).collect()
}

/// Sends the dead letters again, and discards them when they return because their devices are still full.
fn handle_dead_letters(service: &Service) {
    let data = service.data().display().to_string();
    for command in [&["re-drive"][..], &["dead-letters", "discard", "--all", "--yes"]] {
        run_cli(&[command, &["--data", &data]].concat(), service.folder()).assert_success();
        wait_until_stored(service);
    }
}

/// Prints a curve by eighths of the run, and returns whether its last quarter is at most 5 % and `slack_mib` above the third.
fn is_level(name: &str, mib: &[u64], slack_mib: u64) -> bool {
    let mean = |samples: &[u64]| samples.iter().sum::<u64>() / samples.len() as u64;
    let means = Vec::from_iter(mib.chunks(mib.len() / 8).map(mean));
    let peaks = Vec::from_iter(mib.chunks(mib.len() / 8).filter_map(|samples| samples.iter().max()));
    eprintln!("{name} in MiB, by eighths: mean {means:?}, peak {peaks:?}");
    mean(&means[6..]) <= mean(&means[4..6]) * 105 / 100 + slack_mib
}
