//! Measures what versions cost with a large fleet, against the baseline. The devices are offline.

use std::time::Duration;

use integration_tests::linked::app;
use integration_tests::process::processor_time;
use integration_tests::service::Service;
use integration_tests::{mq, wait};
use mq_wire::{DataDescription, OpenOptions, Properties, PutOptions, prepend_properties};

use crate::operators::shell;
use crate::rollouts::{time_when_idle, wait_for_copies};
use crate::table::{Measure, Sample, Table};
use crate::{gateways, has_word, scaled};

const FLEET: usize = 100_000;
const KEYS: usize = 100;
const IDLE_TIME: Duration = Duration::from_secs(60);
/// The number of messages that each have a new key. The word `long` makes it ten times as large.
const NEW_KEYS: usize = 1_000_000;
const UNIT_MESSAGES: usize = 1_000;
/// The limits leave room for a copy of every key at every device.
const CONFIG: &str = "[devices]\ntotal_messages_max = 20000000\ntotal_bytes_max = 20000000000\n";

pub(crate) async fn run(table: &mut Table) {
    let mut sides = gateways(async |program| start_fleet(program)).await;
    let measure = Measure("Processor time for a retained version to 100,000 devices", "ms");
    table.rotate(&[measure], &mut sides, async |it| replace(it)).await;

    let measures =
        [Measure("Processor time in an idle minute with 100 keys", "ms"), Measure("Memory then", "MiB")];
    table.once(&measures, &mut sides, async |it| idle(it)).await;
}

pub(crate) async fn run_new_keys(table: &mut Table) {
    let count = scaled(NEW_KEYS) * if has_word("long") { 10 } else { 1 };
    let titles = [count / 2, count].map(|count| format!("Memory after {count} messages with new keys"));
    let mut sides = gateways(async |program| program.to_owned()).await;
    table
        .once(&titles.each_ref().map(|title| Measure(title, "MiB")), &mut sides, async |it| {
            // The application has a runtime of its own.
            std::thread::scope(|scope| scope.spawn(|| new_keys(it, count)).join().unwrap())
        })
        .await;
}

fn start_fleet(program: &str) -> Service {
    let mut service = Service::prepare(program).with_config(CONFIG);
    service.restart();
    shell(&service, &format!("seq 30 > list; seq -f DEV%06g {} | gw devices add --file -", scaled(FLEET)));
    service
}

fn retain(service: &Service, key: usize) {
    shell(
        service,
        &format!("gw send /all PRICES --file list --property mqe_replace={key} --property mqe_retain=true"),
    );
}

fn replace(service: &mut Service) -> Vec<Sample> {
    let process = service.process().id();
    let before = time_when_idle(process);
    retain(service, 1);
    vec![(time_when_idle(process).saturating_sub(before).as_secs_f64() * 1e3).into()]
}

fn idle(service: &mut Service) -> Vec<f64> {
    for key in 2..=KEYS {
        retain(service, key);
    }
    wait_for_copies(service, KEYS * scaled(FLEET));
    let process = service.process().id();
    let before = time_when_idle(process);
    wait::pause(IDLE_TIME);
    let used = processor_time(process).saturating_sub(before);
    let samples = vec![used.as_secs_f64() * 1e3, service.resident_kib() as f64 / 1_024.0];
    service.kill();
    samples
}

/// Each message replaces the one before it, so that no backlog grows.
fn new_keys(program: &str, count: usize) -> Vec<f64> {
    let mut service = Service::prepare(program).with_config("[devices]\nnewest_only = ['PRICES']\n");
    service.restart();
    shell(&service, "seq 30 > list; gw devices add DEV1");
    retain(&service, 0);
    let mut sender = app(&service);
    let queue = sender.open("PRICES%DEV1", "GATE1", OpenOptions::OUTPUT).unwrap();
    let mut memory = Vec::new();
    for key in 1..=count {
        let mut properties = Properties::default();
        properties.set("mqe_replace", key.to_string().as_str().into()).unwrap();
        let mut md = mq::persistent();
        let (description, data) =
            prepend_properties(&properties, DataDescription::from_md(&md), &"list".into());
        description.apply_to(&mut md);
        sender.put(queue, md, PutOptions::SYNCPOINT | PutOptions::ASYNC_RESPONSE, data).unwrap();
        if key % UNIT_MESSAGES == 0 {
            sender.commit().unwrap();
        }
        if key % (4 * UNIT_MESSAGES) == 0 {
            service.wait_until_transferred();
        }
        if key % (count / 2) == 0 {
            memory.push(service.resident_kib() as f64 / 1_024.0);
        }
    }
    memory
}
