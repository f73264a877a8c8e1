//! Measures the bytes that the gateway writes, and the cost of a backlog.

use std::time::{Duration, Instant};

use integration_tests::service::Service;
use integration_tests::swarm::{self, MinimalDevice};
use integration_tests::wait;

use crate::table::{Measure, Table};
use crate::{BYTES, CONCURRENCY, DEVICES, MESSAGES, gateways, register, scaled};

/// The time without writes after which a store has settled. Checkpoints and compaction start within five
/// seconds.
const QUIET_TIME: Duration = Duration::from_secs(7);
/// The number of times that each device gets `MESSAGES` messages.
const PASSES: usize = 10;
const CLASS_MEMBERS: usize = 500;

/// Returns the bytes that the gateway has passed to `write` calls: the journal with its footers, checkpoints,
/// sled and the history. `write_bytes` is unsuitable, because it counts a whole folio for each small write.
pub(crate) fn all_bytes(service: &mut Service) -> f64 {
    let io = std::fs::read_to_string(format!("/proc/{}/io", service.process().id())).unwrap();
    io.lines().find_map(|line| line.strip_prefix("wchar: ")).unwrap().parse().unwrap()
}

/// Returns the bytes written to the journal, including padding and compaction. The response to this request
/// adds to `all_bytes`.
pub(crate) fn journal_bytes(service: &Service) -> f64 {
    service.metric("mqe_store_written_bytes_total")
}

/// Waits until a count of written bytes stops growing, and returns it. The wait is limited, because sled can keep
/// rewriting its files.
pub(crate) fn settle(mut written: impl FnMut() -> f64) -> f64 {
    let (mut last, started, mut changed_at) = (written(), Instant::now(), Instant::now());
    while changed_at.elapsed() < QUIET_TIME && started.elapsed() < 4 * QUIET_TIME {
        wait::pause(Duration::from_millis(200));
        let now = written();
        // Waking a thread writes a few bytes too.
        if now - std::mem::replace(&mut last, now) >= 4096.0 {
            changed_at = Instant::now();
        }
    }
    last
}

/// Puts messages for offline devices and drains them, as the `native` rows do. The first pass is shorter than
/// a segment with small messages, so only the total includes a fair share of footers and index writes.
pub(crate) async fn put_to_confirm(table: &mut Table) {
    let numbers = Vec::from_iter(0..scaled(DEVICES));
    let (first, total) = (numbers.len() * MESSAGES, PASSES / 2 * numbers.len() * MESSAGES);
    for bytes in [100, BYTES] {
        let run = async |service: &mut Service| {
            let mut devices = register(service, &numbers).await;
            let (journal, before, mut first_pass) = (journal_bytes(service), all_bytes(service), None);
            for _ in 0..PASSES / 2 {
                swarm::put_backlog(service, &numbers, MESSAGES, bytes).await;
                devices = swarm::drain(devices, CONCURRENCY, MESSAGES).await;
                first_pass.get_or_insert((all_bytes(service) - before) / first as f64);
            }
            let [all, journal] = [settle(|| all_bytes(service)) - before, journal_bytes(service) - journal];
            vec![first_pass.unwrap(), all / total as f64, journal / total as f64]
        };
        let titles = [
            format!("Written from put to confirm of {bytes} bytes, first {first} messages"),
            format!("The same over {total} messages, until idle"),
            "Of that, the journal".to_owned(),
        ];
        let mut sides = gateways(async |program| Service::start(program)).await;
        table.once(&titles.each_ref().map(|title| Measure(title, "bytes")), &mut sides, run).await;
    }
}

/// Puts one message to a class whose members are offline, and then drains its copies.
pub(crate) async fn class(table: &mut Table) {
    let numbers = Vec::from_iter(0..scaled(CLASS_MEMBERS));
    let mut sides = gateways(async |program| {
        let mut service = Service::prepare(program).with_config("[[class]]\nname = 'all'\npattern = 'DEV*'");
        service.restart();
        service
    })
    .await;
    let run = async |service: &mut Service| {
        let devices = register(service, &numbers).await;
        let before = all_bytes(service);
        crate::fleet::put_to_all(service);
        swarm::drain(devices, CONCURRENCY, 1).await;
        vec![(settle(|| all_bytes(service)) - before) / 1e6]
    };
    let title = format!("Written for 200 KB to a class of {}", numbers.len());
    table.once(&[Measure(&title, "MB")], &mut sides, run).await;
}

/// Stores a backlog, and then restarts with it.
pub(crate) async fn backlog(table: &mut Table) {
    let numbers = Vec::from_iter(0..scaled(DEVICES));
    let total = PASSES * numbers.len() * MESSAGES;
    let resident_mib = |service: &mut Service| service.resident_kib() as f64 / 1024.0;
    let mut sides = gateways(async |program| (Service::start(program), numbers.iter())).await;
    let fill = async |(service, _): &mut (Service, _)| {
        let before = journal_bytes(service);
        for _ in 0..PASSES {
            swarm::put_backlog(service, &numbers, MESSAGES, BYTES).await;
        }
        settle(|| all_bytes(service));
        vec![(journal_bytes(service) - before) / total as f64, resident_mib(service)]
    };
    let title = format!("Journal for each of {total} waiting messages, with compaction");
    table
        .once(&[Measure(&title, "bytes"), Measure("Memory with that backlog", "MiB")], &mut sides, fill)
        .await;

    let restart = async |(service, undrained): &mut (Service, std::slice::Iter<'_, usize>)| {
        service.stop().assert_success();
        let started = Instant::now();
        service.restart();
        let device = MinimalDevice::create_many(service, &[*undrained.next().unwrap()], 100);
        swarm::drain(device, 1, PASSES * MESSAGES).await;
        vec![(started.elapsed().as_secs_f64() * 1e3).into(), resident_mib(service).into()]
    };
    let measures = [Measure("Start to first delivery", "ms"), Measure("Memory after the start", "MiB")];
    table.rotate(&measures, &mut sides, restart).await;
}
