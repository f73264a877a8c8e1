//! Tests that exits give the same verdicts and counters in the caller's task as on an instance's thread.

use mq_wire::{Ccsid, Encoding};

use std::thread;

use super::*;
use crate::ExitStatus;
use crate::testing::TestMessage;

/// Wraps an exit to choose where it runs, and counts the calls on the test's own thread.
struct Observed {
    exit: Arc<dyn ReceiveExit>,
    inline_bytes_max: Option<usize>,
    caller: thread::ThreadId,
    inline_calls: Arc<AtomicUsize>,
}

#[async_trait]
impl ReceiveExit for Observed {
    async fn receive(&self, cx: &mut ExitContext, m: &mut ExitMessage) -> Result<ExitResponse, ExitError> {
        self.inline_calls.fetch_add((thread::current().id() == self.caller).into(), SeqCst);
        self.exit.receive(cx, m).await
    }
    fn serial(&self) -> bool {
        self.exit.serial()
    }
    fn inline_bytes_max(&self) -> Option<usize> {
        self.inline_bytes_max
    }
}

/// Starts a chain whose exits have the inline limit that `limit` returns. Also returns its count of inline
/// calls.
async fn observed_chain(
    configs: &[ExitConfig],
    limit: fn(&dyn ReceiveExit) -> Option<usize>,
) -> (Chain, Arc<AtomicUsize>) {
    let (plain, mut observed) = (registry(&Arc::default()), Registry::new());
    let (caller, count) = (thread::current().id(), Arc::<AtomicUsize>::default());
    for config in configs {
        let (plain, count) = (plain.clone(), Arc::clone(&count));
        observed.register(&config.kind, move |config| {
            let (exit, inline_calls) = (plain.construct(config.clone().into())?, Arc::clone(&count));
            Ok(Arc::new(Observed { inline_bytes_max: limit(&*exit), exit, caller, inline_calls }))
        });
    }
    let names = [QMgrName::new("GATE1").unwrap()];
    (Chain::start(&observed, configs.to_vec(), names, NonZeroUsize::new(1)).await.unwrap(), count)
}

/// Runs a batch both ways, and compares the verdicts and counters.
async fn check(configs: &[ExitConfig], batch: &[ExitMessage]) {
    let (inline, inline_calls) = observed_chain(configs, |_| Some(usize::MAX)).await;
    let (threaded, threaded_calls) = observed_chain(configs, |_| None).await;
    let counters = |chain: &Chain| {
        let untimed = |exit| ExitStatus { total: Duration::ZERO, max: Duration::ZERO, share: 0.0, ..exit };
        chain.status().exits.into_iter().map(untimed).collect::<Vec<_>>()
    };
    let describe = |verdicts: Vec<Verdict>| format!("{verdicts:?}");
    assert_eq!(describe(inline.run(batch.to_vec()).await), describe(threaded.run(batch.to_vec()).await));
    assert_eq!(counters(&inline), counters(&threaded));
    let calls: u64 = counters(&inline).iter().map(|exit| exit.calls).sum();
    assert_eq!((inline_calls.load(SeqCst) as u64, threaded_calls.load(SeqCst)), (calls, 0));
}

fn shipped(kind: &str, data: &str) -> ExitConfig {
    ExitConfig::new(kind).with_data(data)
}

#[tokio::test]
async fn shipped_exits_agree_both_ways() {
    let configs = [
        shipped("destination-rewrite", ""),
        shipped("destination-from", "device=json:/to on_missing=pass"),
        shipped("access-list", "deny_queues=ADMIN"),
        shipped("size-limit", "max=20"),
        shipped("header-stamp", ""),
    ];
    let mut batch = vec![ExitMessage::new(Origin::new("Q", Direction::FromMq), Default::default(), "XQH")];
    for queue in ["ORDERS%DEV1", "ORDERS%/pumps", "ORDERS", "ORDERS%", "%DEV1", "ADMIN%DEV1"] {
        for payload in ["", r#"{"to":"DEV2"}"#, r#"{"to":"no name"}"#, "more than twenty bytes"] {
            let message = TestMessage::to(queue, "GATE1").payload(payload);
            let ebcdic = message.clone().coded(Encoding::BIG, Ccsid(500));
            batch.extend([ebcdic, message.clone().from_device("DEV9"), message].map(TestMessage::build));
        }
    }
    check(&configs, &batch).await;
}

#[tokio::test]
async fn failures_agree_both_ways() {
    for on_failure in [OnFailure::DeadLetter, OnFailure::Pass, OnFailure::Stop] {
        let configs = [ExitConfig { on_failure, message_bytes_max: 1000, ..exit("one") }, exit("two")];
        for action in ["panic", "panic later", "fail", "grow", "behead", "refuse", "leave", "close"] {
            check(&configs, &["a", &format!("one: {action}"), "b"].map(message)).await;
        }
    }
}

#[tokio::test]
async fn only_quick_exits_run_inline() {
    let (rewrite, from) =
        (shipped("destination-rewrite", ""), shipped("destination-from", "device=json:/to"));
    for (second, bytes, inline_calls) in [
        (rewrite.clone(), 100_000, 4),
        (shipped("access-list", ""), 100_000, 4),
        (shipped("header-stamp", ""), 100_000, 4),
        (shipped("size-limit", "max=1"), 100_000, 4),
        (shipped("rate-limit", "per_second=9 action=refuse"), 100_000, 4),
        (shipped("deduplicate", "key=property:order"), 1_000, 4),
        (from.clone(), 1_000, 4),
        (from, 100_000, 3),
        (shipped("rate-limit", "per_second=9"), 1, 2),
        (shipped("decompress", ""), 1, 2),
        (shipped("audit", ""), 1, 2),
        (exit("custom"), 1, 2),
    ] {
        let (chain, calls) =
            observed_chain(&[rewrite.clone(), second.clone()], ReceiveExit::inline_bytes_max).await;
        chain.run(vec![message("a"), message(&"x".repeat(bytes))]).await;
        assert_eq!(calls.load(SeqCst), inline_calls, "{} with {bytes} bytes", second.kind);
    }
    let (serial, calls) = observed_chain(&[ExitConfig::new("serial")], |_| Some(usize::MAX)).await;
    assert_eq!((run(&serial, &["a"]).await, calls.load(SeqCst)), (vec!["a!".to_owned()], 0));
}

#[tokio::test]
async fn reload_replaces_inline_exits() {
    let (chain, old) = observed_chain(&[exit("old")], |_| Some(usize::MAX)).await;
    let (other, new) = observed_chain(&[exit("new")], |_| Some(usize::MAX)).await;
    run(&chain, &["a"]).await;
    chain.reload(other).await;
    run(&chain, &["b", "c"]).await;
    assert_eq!((old.load(SeqCst), new.load(SeqCst), chain.status().exits[0].calls), (1, 2, 2));
    chain.stages().term().await;
    assert_eq!(run(&chain, &["d"]).await, ["stopped: the exit chain has been shut down"]);
}
