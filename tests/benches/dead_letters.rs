//! Compares `runmqdlq` with a client that only gets and puts, and 200 rules with one rule. The variants
//! alternate, and the results are medians. Asserts no timings.
//!
//! `cargo bench -p integration-tests --bench dead_letters [-- LETTERS]`

#![expect(clippy::unwrap_used, reason = "benchmarks panic on failure")]

use std::process::Command;
use std::time::{Duration, Instant};

use integration_tests::linked::app;
use integration_tests::mq::{as_dead_letter, persistent};
use integration_tests::service::Service;
use mq_wire::{GetOptions, OpenOptions, PutOptions, Reason};

const GATEWAY: &str = env!("CARGO_BIN_EXE_mqe-gateway-under-test");
const DEAD_LETTER_QUEUE: &str = "DEV.DEAD.LETTER.QUEUE";
const UNIT_MESSAGES: u32 = 50;
const ROUNDS: usize = 9;

fn main() {
    let letters = std::env::args().skip(1).find_map(|arg| arg.parse().ok()).unwrap_or(5_000);
    let service = Service::start(GATEWAY);
    service.mqsc("DEFINE QLOCAL(SHOP.IN) MAXDEPTH(999999999)");
    let variants: [&dyn Fn(); 3] =
        [&|| get_and_put(&service), &|| run_handler(&service, 1), &|| run_handler(&service, 200)];
    let mut rates = [const { Vec::new() }; 3];
    for _ in 0..ROUNDS {
        for (variant, rates) in variants.iter().zip(&mut rates) {
            fill(&service, letters);
            let started = Instant::now();
            variant();
            rates.push(f64::from(letters) / started.elapsed().as_secs_f64());
            assert_eq!(service.depth("SHOP.IN"), u64::from(letters));
            service.mqsc("CLEAR QLOCAL(SHOP.IN)");
        }
    }
    let [client, one, many] = rates.map(|mut rates| {
        rates.sort_by(f64::total_cmp);
        rates[ROUNDS / 2]
    });
    println!("get and put, 1 KiB, units of {UNIT_MESSAGES}: {client:.0}/s");
    println!("handler with one rule: {one:.0}/s, {:.2} of that (budget: at least 0.5)", one / client);
    println!(
        "with 200 rules, of which the last fits: {many:.0}/s, {:.2} times the cost (budget: at most 1.3)",
        one / many
    );
}

fn fill(service: &Service, letters: u32) {
    let mut app = app(service);
    let dead = app.open(DEAD_LETTER_QUEUE, "", OpenOptions::OUTPUT).unwrap();
    let (md, data) = as_dead_letter(Reason::Q_FULL, "SHOP.IN", persistent(), &[b'x'; 1024]);
    for number in 1..=letters {
        app.put(dead, md.clone(), PutOptions::SYNCPOINT, data.clone()).unwrap();
        if number % 1_000 == 0 {
            app.commit().unwrap();
        }
    }
    app.disconnect().unwrap();
}

fn get_and_put(service: &Service) {
    let mut app = app(service);
    let from = app.open(DEAD_LETTER_QUEUE, "", OpenOptions::INPUT_SHARED).unwrap();
    let to = app.open("SHOP.IN", "", OpenOptions::OUTPUT).unwrap();
    for number in 1.. {
        let Some(got) = app.get(from, GetOptions::SYNCPOINT, Duration::ZERO).unwrap() else { break };
        app.put(to, got.md, PutOptions::SYNCPOINT, got.data).unwrap();
        if number % UNIT_MESSAGES == 0 {
            app.commit().unwrap();
        }
    }
    app.disconnect().unwrap();
}

fn run_handler(service: &Service, rules: u32) {
    let misses: String =
        (1..rules).map(|number| format!("REASON(2053) DESTQ(SHOP.*.{number}) ACTION(DISCARD)\n")).collect();
    let file = service.folder().join("dead.rules");
    std::fs::write(&file, format!("WAIT(NO)\n{misses}ACTION(RETRY)\n")).unwrap();
    let mut command = Command::new(GATEWAY);
    command.args(["runmqdlq", "--connect", &service.server("DEV.ADMIN.SVRCONN"), "-f"]).arg(file);
    assert!(command.output().unwrap().status.success());
}
