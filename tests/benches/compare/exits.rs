//! Measures the cost of custom exits that do nothing, the overlap of calls that wait, and the cost of state.

use std::time::Instant;

use integration_tests::linked::app;
use integration_tests::service::Service;
use integration_tests::swarm::{self, MinimalDevice, Payload};

use crate::table::{Measure, RATE, Sample, Side, Table};
use crate::{BYTES, CONCURRENCY, DEVICES, MESSAGES, gateways, program, register, scaled};

fn start(program: &str, exits: &str) -> Service {
    let mut service =
        Service::prepare(program).with_config(&format!("[[exit]]\nkind = 'destination-rewrite'\n{exits}"));
    service.restart();
    service
}

pub(crate) async fn run(table: &mut Table) {
    let numbers = Vec::from_iter(0..scaled(DEVICES));
    let set_up = async |program: &str, exits: &str| {
        let service = start(program, exits);
        (register(&service, &numbers).await, service)
    };
    let mut sides = gateways(async |program| set_up(program, "").await).await;
    let idle = String::from_iter((0..5).map(|name| format!("[[exit]]\nkind = 'wait'\nname = '{name}'\n")));
    for (name, exits) in
        [("5 idle exits", &*idle), ("1 unselected exit", "[[exit]]\nkind = 'wait'\nqueues = ['NONE*']")]
    {
        sides.push(Side { name, state: set_up(&program(), exits).await });
    }
    let round = async |(devices, service): &mut (Vec<MinimalDevice>, Service)| {
        // The kernel counts processor time in ticks, so a round needs several passes.
        const PASSES: usize = 3;
        let id = service.process().id();
        let before = integration_tests::process::processor_time(id);
        for _ in 0..PASSES {
            swarm::put_payloads(service, &numbers, MESSAGES, Payload::Binary(BYTES)).await;
            *devices = swarm::drain(std::mem::take(devices), CONCURRENCY, MESSAGES).await;
        }
        let used = integration_tests::process::processor_time(id) - before;
        vec![(used.as_secs_f64() * 1e6 / (PASSES * MESSAGES * numbers.len()) as f64).into()]
    };
    table.rotate(&[Measure("Processor time from put to confirm", "µs")], &mut sides, round).await;
    drop(sides);

    let service = start(&program(), "[[exit]]\nkind = 'wait'\nconcurrency = 100\noptions = { ms = 100 }");
    let round = async |service: &mut Service| {
        // The application's client blocks, and has a runtime of its own.
        let seconds = std::thread::scope(|scope| scope.spawn(|| time_in_order(service)).join().unwrap());
        vec![seconds.into()]
    };
    let measure = Measure("1,000 calls of 100 ms, 100 at a time (ideally 1 s)", "s");
    table.rotate(&[measure], &mut [Side { name: "mqe-gateway", state: service }], round).await;
}

/// Measures `deduplicate` with random keys, the worst case for its state, after a million of them.
pub(crate) async fn deduplicate(table: &mut Table) {
    const KEYS: usize = 1_000_000;
    let numbers = Vec::from_iter(0..scaled(DEVICES));
    let count = MESSAGES * numbers.len();
    let pass = async |(devices, service): &mut (Vec<MinimalDevice>, Service), bytes| {
        let id = service.process().id();
        let sample = Sample::time(
            &[&[id]],
            count,
            swarm::put_payloads(service, &numbers, MESSAGES, Payload::Keyed(bytes)),
        )
        .await;
        *devices = swarm::drain(std::mem::take(devices), CONCURRENCY, MESSAGES).await;
        sample
    };
    let mut sides = Vec::new();
    for (name, exits) in
        [("deduplicate", "[[exit]]\nkind = 'deduplicate'\ndata = 'key=property:order'"), ("without it", "")]
    {
        let service = start(&program(), exits);
        let mut state = (register(&service, &numbers).await, service);
        for _ in 0..scaled(KEYS).div_ceil(count) {
            pass(&mut state, 0).await;
        }
        sides.push(Side { name, state });
    }
    let round = async |state: &mut _| vec![pass(state, BYTES).await];
    table.rotate(&[Measure("Ingest with a million remembered keys", RATE)], &mut sides, round).await;

    let keys = sides[0].state.1.metric("mqe_exit_state_keys{exit=\"deduplicate\"}");
    for when in ["after the load", "after a restart"] {
        // The allocator returns free memory gradually.
        tokio::time::sleep(std::time::Duration::from_secs(30)).await;
        let [with, without] = [0, 1].map(|side| sides[side].state.1.resident_kib() as f64 * 1024.0);
        println!("Resident memory for each of {keys} keys, {when}: {:.1} bytes", (with - without) / keys);
        for Side { state: (_, service), .. } in &mut sides {
            service.stop();
            service.restart();
        }
    }
}

/// Returns the seconds from the first of 1,000 puts until all have passed the exits, and checks their order.
fn time_in_order(service: &mut Service) -> f64 {
    let (mut app, started) = (app(service), Instant::now());
    let texts = Vec::from_iter((0..1_000).map(|number| number.to_string()));
    for text in &texts {
        app.put_one("DEV.QUEUE.1", "GATE1", text.clone()).unwrap();
    }
    service.wait_until_transferred();
    let seconds = started.elapsed().as_secs_f64();
    assert!(app.drain("DEV.QUEUE.1").iter().map(|message| &message.data).eq(&texts));
    seconds
}
