//! Measures persistent JMS sends and receives of 1 KiB in transactions of 50, compared with ActiveMQ Artemis
//! with a synced journal and with a TCP round trip. One Java program measures all of them in turn
//! (`interop/artemis/Throughput.java`). Asserts no timings.
//!
//! `cargo bench -p integration-tests --bench jms`. It needs Java and Maven, which fetches Artemis.

#![expect(clippy::unwrap_used, reason = "benchmarks panic on failure")]

use std::collections::BTreeMap;
use std::time::Duration;

use integration_tests::jms::{self, Api};
use integration_tests::process;
use integration_tests::service::free_address;

const MESSAGES: usize = 20_000;
/// The number of initial rounds that only warm up the JVMs.
const WARM_UP: usize = 2;
/// The journal buffer timeouts for Artemis. Its installer tunes this value to the disk, so both are run and
/// the better result counts.
const JOURNAL_BUFFER_NS: [&str; 2] = ["0", "300000"];
const TIMEOUT: Duration = Duration::from_secs(1_800);

fn main() {
    let service = jms::service(env!("CARGO_BIN_EXE_mqe-gateway-under-test"), "");
    let Some(artemis) = jms::maven_class_path("artemis", service.folder()) else { return };
    let Some(java) = Api::Jakarta.compile(service.folder(), &["jms", "artemis"], artemis) else { return };
    let mut args = vec![MESSAGES.to_string()];
    let _brokers = JOURNAL_BUFFER_NS.map(|timeout| {
        let (folder, port) = (process::folder(), free_address().port().to_string());
        let mut broker =
            java.start_for_benchmark(&[""; 0], "Artemis", &[port.clone(), timeout.to_owned()], folder.path());
        while broker.line(TIMEOUT).unwrap() != "ready" {}
        args.push(port);
        (broker, folder)
    });
    let options = [format!("-Dport={}", service.mq().port())];
    let output = java
        .start_for_benchmark(&options, "Throughput", &args, service.folder())
        .wait(TIMEOUT)
        .assert_success()
        .stdout;
    let mut rates: BTreeMap<(&str, &str, usize), Vec<f64>> = BTreeMap::new();
    for line in output.lines() {
        let words: Vec<_> = line.split(' ').collect();
        for (column, rate) in words[2..].iter().enumerate() {
            rates.entry((words[0], words[1], column)).or_default().push(rate.parse().unwrap());
        }
    }
    let median = |key| {
        let mut rounds = rates[&key][WARM_UP..].to_vec();
        rounds.sort_by(f64::total_cmp);
        rounds[rounds.len() / 2]
    };
    for (label, provider, column) in
        [("send", "gateway", 0), ("asynchronous send", "gateway-async", 0), ("receive", "gateway", 1)]
    {
        for threads in ["1", "10"] {
            let [gateway, floor, first, second] =
                [provider, "floor", "artemis-1", "artemis-2"].map(|name| median((name, threads, column)));
            let artemis = first.max(second);
            println!(
                "{label}, {threads} threads: {gateway:.0}/s; {:.2} of Artemis ({artemis:.0}/s); {:.2} of a ping-pong ({floor:.0}/s)",
                gateway / artemis,
                gateway / floor
            );
        }
    }
    let [one, many] = ["1", "200"].map(|listeners| median(("listeners", listeners, 0)));
    println!(
        "one message at a time with 200 waiting listeners: {many:.0}/s; {:.2} of the rate with one",
        many / one
    );
}
