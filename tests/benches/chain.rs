//! Measures the chain's overhead: messages per second through `destination-rewrite` in batches of 50,
//! compared with calling its rule directly on a copy of the same bytes.
//!
//! `cargo bench -p benchmarks --bench chain`
//!
//! The benchmark prints these results, but does not assert them:
//! - the cost per message of threads, guards, limits, retained originals and statistics;
//! - the cost of five shipped exits compared with an empty chain, as the median of nine alternating samples;
//! - the throughput of an exit that sleeps 5 ms per message, compared with the ideal K / 5 ms for K
//!   instances. Only the message order is asserted.

use std::hint::black_box;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mq_wire::{Mqxqh, QMgrName, QName};
use mqe_exits::{
    Chain, Direction, ExitConfig, ExitContext, ExitError, ExitMessage, ExitResponse, Origin, Outcome,
    ReceiveExit, Registry, RewriteOptions, Verdict, async_trait, rewrite,
};

const BATCH: usize = 50;
const PAYLOAD_BYTES: usize = 1024;
const ROUND: Duration = Duration::from_secs(1);
const SAMPLES: usize = 9;
const SAMPLE_TIME: Duration = Duration::from_millis(300);
const SLEEP_TIME: Duration = Duration::from_millis(5);

/// Five fast exits that are typical for a fleet.
const FIVE_EXITS: [(&str, &str); 5] = [
    ("destination-rewrite", ""),
    ("access-list", "allow_devices=DEV* deny_queues=ADMIN*|SYSTEM*"),
    ("size-limit", "max=4096"),
    ("header-stamp", "identity=\"VIA GATE1\""),
    ("rate-limit", "per_second=1000000"),
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let names = [QMgrName::new("GATE1")?];
    let batch = vec![message()?; BATCH];
    let direct = rate(|| call_directly(&batch, &names));
    println!("rule called directly           {direct:>12.0} messages/s");

    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    for (label, instances) in [("chain, 1 instance", NonZeroUsize::new(1)), ("chain, one a core", None)] {
        let configs = vec![ExitConfig::new("destination-rewrite")];
        let registry = Registry::with_shipped();
        let chain = runtime.block_on(Chain::start(&registry, configs, names, instances))?;
        let chain_rate = rate(|| runtime.block_on(run(&chain, &batch)));
        let added_us = (1.0 / chain_rate - 1.0 / direct) * 1e6;
        println!(
            "{label:<30} {chain_rate:>12.0} messages/s   {:.3} of direct, {added_us:.2} us more a message",
            chain_rate / direct
        );
        runtime.block_on(chain.term());
    }
    runtime.block_on(bench_five_exits(&batch, names))?;
    runtime.block_on(bench_sleeping_exit(&batch, names))
}

/// Compares an empty chain with five exits. The samples alternate, so that background load affects both
/// equally.
async fn bench_five_exits(
    batch: &[ExitMessage],
    names: [QMgrName; 1],
) -> Result<(), Box<dyn std::error::Error>> {
    let registry = Registry::with_shipped();
    let configs =
        FIVE_EXITS.map(|(kind, data)| ExitConfig { data: data.to_owned(), ..ExitConfig::new(kind) });
    let empty = Chain::start(&registry, Vec::new(), names, None).await?;
    let five = Chain::start(&registry, configs.to_vec(), names, None).await?;
    let (mut empty_samples, mut five_samples) = (Vec::new(), Vec::new());
    for _ in 0..SAMPLES {
        empty_samples.push(sample(&empty, batch).await);
        five_samples.push(sample(&five, batch).await);
    }
    let (none_us, five_us) = (median(empty_samples), median(five_samples));
    println!(
        "five exits, median of {SAMPLES}        {five_us:>9.2} us a message, none {none_us:.2} us: {:.2} us more",
        five_us - none_us
    );
    five.term().await;
    Ok(())
}

/// Runs batches for one sample period, and returns the microseconds per message.
async fn sample(chain: &Chain, batch: &[ExitMessage]) -> f64 {
    let (start, mut messages) = (Instant::now(), 0_u32);
    while start.elapsed() < SAMPLE_TIME {
        run(chain, batch).await;
        messages += BATCH as u32;
    }
    start.elapsed().as_secs_f64() * 1e6 / f64::from(messages)
}

fn median(mut samples: Vec<f64>) -> f64 {
    samples.sort_by(f64::total_cmp);
    samples[samples.len() / 2]
}

struct SleepingExit;

#[async_trait]
impl ReceiveExit for SleepingExit {
    async fn receive(&self, _: &mut ExitContext, _: &mut ExitMessage) -> Result<ExitResponse, ExitError> {
        // Do not use tokio's sleep, which rounds 5 ms up to 6.
        std::thread::sleep(SLEEP_TIME);
        Ok(ExitResponse::Ok)
    }
}

async fn bench_sleeping_exit(
    batch: &[ExitMessage],
    names: [QMgrName; 1],
) -> Result<(), Box<dyn std::error::Error>> {
    let mut registry = Registry::new();
    registry.register("waits", |_| Ok(Arc::new(SleepingExit)));
    for instances in [1, 2, 4].map(NonZeroUsize::new) {
        let chain = Chain::start(&registry, vec![ExitConfig::new("waits")], names, instances).await?;
        let numbered: Vec<ExitMessage> =
            (0..BATCH as u8).map(|number| message_with(&[number])).collect::<Result<_, _>>()?;
        run(&chain, batch).await;
        let (start, mut messages) = (Instant::now(), 0_u32);
        while start.elapsed() < ROUND {
            let verdicts = chain.run(numbered.clone()).await;
            for (number, verdict) in verdicts.iter().enumerate() {
                let Verdict::Pass(message) = verdict else { return Err("a message did not pass".into()) };
                assert_eq!(message.payload()?, [number as u8], "messages keep their order");
            }
            messages += BATCH as u32;
        }
        let throughput = f64::from(messages) / start.elapsed().as_secs_f64();
        let count = instances.map_or(0, NonZeroUsize::get);
        let ideal = count as f64 / SLEEP_TIME.as_secs_f64();
        println!(
            "one that waits 5 ms, K = {count}      {throughput:>9.0} messages/s   {:.3} of K / 5 ms, in order",
            throughput / ideal
        );
        let call = chain
            .status()
            .exits
            .first()
            .map(|exit| exit.total / u32::try_from(exit.calls).unwrap_or(u32::MAX));
        println!("    a call took {:.2?}", call.unwrap_or_default());
        chain.term().await;
    }
    Ok(())
}

fn message() -> Result<ExitMessage, mq_wire::NameError> {
    message_with(&[b'x'; PAYLOAD_BYTES])
}

fn message_with(payload: &[u8]) -> Result<ExitMessage, mq_wire::NameError> {
    let header = Mqxqh {
        remote_q_name: QName::new("ORDERS%DEV00042")?,
        remote_q_mgr_name: QMgrName::new("GATE1")?,
        ..Mqxqh::default()
    };
    let origin = Origin::new("GATE1.XMITQ", Direction::FromMq);
    Ok(ExitMessage::wrap(origin, &header, payload))
}

fn call_directly(batch: &[ExitMessage], names: &[QMgrName]) {
    let options = RewriteOptions::default();
    for message in batch {
        let mut bytes = message.bytes().to_vec();
        let outcome = rewrite(&mut bytes, &options, names);
        assert!(matches!(outcome, Outcome::Rewritten { .. }), "{outcome}");
        black_box(bytes);
    }
}

async fn run(chain: &Chain, batch: &[ExitMessage]) {
    let verdicts = chain.run(batch.to_vec()).await;
    assert!(verdicts.iter().all(|verdict| matches!(verdict, Verdict::Pass(_))), "{verdicts:?}");
    black_box(verdicts);
}

/// Returns the messages per second of `batch` over one round, after a warm-up of a tenth of a round.
fn rate(mut batch: impl FnMut()) -> f64 {
    let mut measure = |time: Duration| {
        let start = Instant::now();
        let mut messages = 0_u32;
        while start.elapsed() < time {
            batch();
            messages += BATCH as u32;
        }
        f64::from(messages) / start.elapsed().as_secs_f64()
    };
    measure(ROUND / 10);
    measure(ROUND)
}
