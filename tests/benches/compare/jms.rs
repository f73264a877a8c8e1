//! Measures persistent JMS sends and receives in transactions of 50. One Java program,
//! `interop/jms/Throughput.java`, is the client of all servers.

use std::time::Duration;

use integration_tests::jms::{self, Api};
use integration_tests::process;
use integration_tests::service::free_address;

use crate::table::{Measure, RATE, Sample, Side, Table};
use crate::{gateways, has_word, scaled};

const MESSAGES: usize = 4_000;
/// The number of unmeasured rounds that the JVM needs to compile the client.
const WARM_UP: usize = 3;
/// The journal buffer timeouts for Artemis in nanoseconds. Its installer tunes this value to the disk.
const ARTEMIS: [(&str, &str); 2] = [("Artemis, unbuffered", "0"), ("Artemis, buffered", "300000")];
const TIMEOUT: Duration = Duration::from_secs(300);

/// A server, and the client's command for each measure.
struct Server {
    address: String,
    process_id: Option<u32>,
    commands: &'static [&'static str],
}

pub(crate) async fn run(table: &mut Table) {
    let (folder, mut services, mut brokers) = (process::folder(), Vec::new(), Vec::new());
    let artemis = has_word("artemis").then(|| jms::maven_class_path("artemis", folder.path()));
    let sources: &[_] = if artemis.is_some() { &["jms", "artemis"] } else { &["jms"] };
    let java = Api::Jakarta.compile(folder.path(), sources, artemis.clone().unwrap_or_default());
    let mut sides = gateways(async |program| {
        let mut service = jms::service(program, "");
        let (address, process_id) = (service.mq().port().to_string(), Some(service.process().id()));
        services.push(service);
        // The last receive only empties the queue.
        Server { address, process_id, commands: &["send", "receive", "send-async", "receive"] }
    })
    .await;
    let state = Server { address: "-".into(), process_id: None, commands: &["ping-pong"; 2] };
    sides.push(Side { name: "TCP ping-pong", state });
    for (name, timeout) in ARTEMIS.into_iter().filter(|_| artemis.is_some()) {
        let (folder, port) = (process::folder(), free_address().port().to_string());
        let address = format!("tcp://127.0.0.1:{port}");
        let mut broker =
            java.start_for_benchmark(&[""; 0], "Artemis", &[port, timeout.into()], folder.path());
        while broker.line(TIMEOUT).unwrap() != "ready" {}
        let state = Server { address, process_id: Some(broker.id()), commands: &["send", "receive"] };
        sides.push(Side { name, state });
        brokers.push((broker, folder));
    }

    let mut client = java.start_for_benchmark(&["-Dport=0"], "Throughput", &[], folder.path());
    let client_id = client.id();
    let mut round = async |server: &mut Server| {
        let (mut samples, messages) = (Vec::new(), scaled(MESSAGES));
        for command in server.commands {
            let work = async {
                client.write_line(&format!("{command} {} {messages}", server.address));
                while client.line(TIMEOUT).unwrap() != "done" {}
            };
            let groups =
                Vec::from_iter(server.process_id.iter().chain([&client_id]).map(std::slice::from_ref));
            samples.push(Sample::time(&groups, messages, work).await);
        }
        samples
    };
    for side in (0..sides.len()).cycle().take((WARM_UP - 1) * sides.len()) {
        round(&mut sides[side].state).await;
    }
    let titles = ["JMS send", "JMS receive", "JMS send with asynchronous puts"];
    table.rotate(&titles.map(|title| Measure(title, RATE)), &mut sides, round).await;
}
