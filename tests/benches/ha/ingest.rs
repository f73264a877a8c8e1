//! Measures batched persistent ingest through a mirrored gateway, compared with the local store, bare
//! database clients and RabbitMQ. All except RabbitMQ run in alternating rounds.
//!
//! There are two bare clients because the gateway writes more than the payloads. Each message is journaled on
//! the transmission queue and again for its device, with its descriptor.

use std::sync::Arc;

use integration_tests::postgres::{self, Cluster};
use integration_tests::rounds::{RoundTimings, format_target_result};
use integration_tests::service::Service;
use integration_tests::swarm::{self, PIPELINE, SENDERS};
use tokio_postgres::{Client, NoTls, Statement};

use crate::{BYTES, GATEWAY, SCHEMA, query_number, rabbitmq};

const ROUNDS: usize = 5;
const DEVICES: usize = 1_024;

/// Bare PostgreSQL connections that append rows with a prepared statement, one commit per row.
struct BareClients(Vec<Arc<(Client, Statement)>>);

impl BareClients {
    async fn connect(cluster: &Cluster) -> Self {
        let table = "CREATE TABLE floor (id bigserial PRIMARY KEY, bytes bytea NOT NULL);
                     ALTER TABLE floor ALTER bytes SET STORAGE EXTERNAL;";
        cluster.sql(0, &format!("SET ROLE {}; {table}", postgres::USER));
        let mut config: tokio_postgres::Config =
            postgres::connection(&[cluster.port(0)], false).parse().unwrap();
        config.password(postgres::PASSWORD);
        let mut clients = Vec::new();
        for _ in 0..SENDERS {
            let (client, connection) = config.connect(NoTls).await.unwrap();
            tokio::spawn(connection);
            let insert = client.prepare("INSERT INTO floor (bytes) VALUES ($1)").await.unwrap();
            clients.push(Arc::new((client, insert)));
        }
        Self(clients)
    }

    /// Appends `rows` rows of `bytes` bytes on each of `connections` connections.
    async fn append(&self, connections: usize, rows: usize, bytes: usize) {
        swarm::map_concurrent(self.0[..connections].to_vec(), connections, move |connection| async move {
            let ((client, insert), row) = (&*connection, vec![b'x'; bytes]);
            for _ in 0..rows {
                client.execute(insert, &[&row]).await.unwrap();
            }
        })
        .await;
    }
}

pub(crate) async fn run(divisor: usize) {
    let Some((cluster, mut nodes)) = crate::start(2, 1) else { return };
    let (numbers, per_device) = (Vec::from_iter(0..DEVICES), 40 / divisor);
    let total = DEVICES * per_device;
    println!(
        "{total} messages of {BYTES} bytes for {DEVICES} offline devices ({SENDERS} senders, {PIPELINE} a commit); a primary and \
         two replicas, of which one must confirm; medians of {ROUNDS} rounds"
    );
    let (mut local, bare) = (Service::start(GATEWAY), BareClients::connect(&cluster).await);
    let (local_id, mirrored_id) = (local.process().id(), nodes[0].process().id());
    let mirrored = &nodes[0];
    let counts = || {
        let steps = query_number(&cluster, &format!("SELECT seq FROM {SCHEMA}.head"));
        [steps, mirrored.metric("mqe_store_written_bytes_total")].map(|count| count as usize)
    };
    // Let the replicas catch up, so that one variant's replay does not slow down the next.
    let settle = || (1..=2).for_each(|replica| cluster.wait_until_replayed(replica));
    let [mut mirrored_rounds, mut embedded, mut payloads, mut journal] = <[RoundTimings; 4]>::default();
    let (mut steps, mut bytes) = (0, 0);
    for _ in 0..ROUNDS {
        let before = counts();
        mirrored_rounds.time(mirrored_id, swarm::put_backlog(mirrored, &numbers, per_device, BYTES)).await;
        let after = counts();
        (steps, bytes) = (after[0] - before[0], after[1] - before[1]);
        settle();
        journal.time(std::process::id(), bare.append(1, steps, bytes / steps)).await;
        settle();
        let rows = total / PIPELINE / SENDERS;
        payloads.time(std::process::id(), bare.append(SENDERS, rows, PIPELINE * BYTES)).await;
        settle();
        embedded.time(local_id, swarm::put_backlog(&local, &numbers, per_device, BYTES)).await;
    }
    let rate = |rounds: &RoundTimings| 1e6 / rounds.micros_per_op(total)[0];
    println!("{}", mirrored_rounds.row("mirrored gateway", total));
    println!("    it wrote {} bytes a message, in steps of {} KiB", bytes / total, bytes / steps / 1024);
    println!(
        "{}; mirrored is {:.2} of it",
        embedded.row("local store", total),
        rate(&mirrored_rounds) / rate(&embedded)
    );
    for (floor, label) in [
        (&journal, "the gateway's bytes in its steps, on one connection"),
        (&payloads, "only the payloads, a connection for each sender"),
    ] {
        let ratio = rate(&mirrored_rounds) / rate(floor);
        let verdict = format_target_result(ratio >= 0.7, "0.7");
        println!(
            "  bare client, {label}: {:.0} messages/s; mirrored is {ratio:.2} of it; {verdict}",
            rate(floor)
        );
    }
    drop((nodes, local, bare, cluster));
    if let Some((rabbitmq_rate, share)) = rabbitmq::confirmed_rate((20 / divisor).max(6)) {
        println!(
            "  RabbitMQ quorum queue on three nodes: {rabbitmq_rate:.0} messages/s, with PerfTest using {share:.2} of a core; \
             mirrored is {:.2} of it",
            rate(&mirrored_rounds) / rabbitmq_rate
        );
    }
}
