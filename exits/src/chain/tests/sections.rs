//! Tests of selectors, overlapping calls, taps, and the outcomes that only `process` reports.

use std::collections::BTreeMap;

use super::*;
use crate::testing::TestMessage;

/// Starts scripted exits named a, b and so on, each with the given keys.
pub(super) async fn start_sections(probe: &Arc<Probe>, keys: &[&str], mode: ExecutionMode) -> Chain {
    let section =
        |(name, keys)| toml::from_str(&format!("kind = 'scripted'\nname = '{name}'\n{keys}")).unwrap();
    let shop = crate::DeviceInfo { class: Some("shops".into()), ..Default::default() };
    let (registry, devices) = (registry(probe), Arc::new(BTreeMap::from([("SHOP1".to_owned(), shop)])));
    let mut builder = Chain::builder(&registry, Vec::new()).instances(NonZeroUsize::new(2));
    builder.settings.mode = mode;
    builder.for_gateway(('a'..).zip(keys).map(section).collect(), devices).start().await.unwrap()
}

pub(super) async fn tasks(keys: &[&str]) -> Chain {
    start_sections(&Arc::default(), keys, ExecutionMode::Tasks).await
}

pub(super) async fn process(chain: &Chain, batch: impl IntoIterator<Item = ExitMessage>) -> Vec<String> {
    let describe = |outcome| match outcome {
        ChainOutcome::Passed { message, emitted } => {
            Vec::from_iter(message.iter().chain(&emitted).map(payload)).join("+")
        }
        ChainOutcome::Refused { why, .. } => why,
        ChainOutcome::Held { retry_after, .. } => format!("held {retry_after:?}"),
    };
    chain.process(Vec::from_iter(batch)).await.into_iter().map(describe).collect()
}

#[tokio::test(start_paused = true)]
async fn emitted_messages_share_their_outcome() {
    for second in ["", "concurrency = 3", "direction = 'from-mq'"] {
        let batch = [
            "a: emit x,discard,y",
            "discard",
            "a: emit x,refuse",
            "z",
            "a: emit refuse,x",
            "a: emit x,retry",
            "z",
        ];
        let (refused, held) = ("exit b: not wanted", "held Some(250ms)");
        let expected = ["a: emit x,discard,y!!+x!+y!", "", refused, "z!!", refused, held, held];
        assert_eq!(process(&tasks(&["", second]).await, batch.map(message)).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn retries_back_off_until_progress() {
    let chain = tasks(&["on_failure = 'retry'"]).await;
    for (seconds, action, expected) in [(0, "fail", "250ms"), (4, "retry", "2s"), (25, "await", "10s")] {
        tokio::time::advance(Duration::from_secs(seconds)).await;
        assert_eq!(process(&chain, [message(action)]).await, [format!("held Some({expected})")]);
    }
    assert_eq!(process(&chain, ["z", "retry"].map(message)).await, ["z!", "held Some(250ms)"]);
}

#[tokio::test(start_paused = true)]
async fn calls_overlap_up_to_the_limit() {
    let (chain, start) = (tasks(&["concurrency = 10"]).await, tokio::time::Instant::now());
    process(&chain, ["take 100"; 31].map(message)).await;
    assert_eq!(start.elapsed().as_millis() / 100, 4, "in simulated time");
    assert_eq!(process(&chain, ["take 9", "take 1"].map(message)).await, ["take 9!", "take 1!"]);
}

#[tokio::test(start_paused = true)]
async fn directions_do_not_delay_each_other() {
    for keys in ["", "concurrency = 3", "direction = 'from-mq'"] {
        let chain = tasks(&[keys, ""]).await;
        let put = async {
            _ = tokio::time::timeout(Duration::from_millis(10), std::future::pending::<()>()).await;
            let put = process(&chain, [TestMessage::to("Q", "QM1").from_device("DEV1").build()]);
            tokio::time::timeout(Duration::from_millis(10), put).await
        };
        assert!(tokio::join!(process(&chain, ["take 500"; 9].map(message)), put).1.is_ok(), "{keys}");
    }
}

#[tokio::test]
async fn only_the_blocking_call_fails() {
    let probe = Arc::default();
    let chain = start_sections(&probe, &["concurrency = 4"], ExecutionMode::Threads).await;
    let outcomes = process(&chain, ["take 20", "spin", "z"].map(message)).await;
    probe.release.store(true, SeqCst);
    assert_eq!(outcomes, ["take 20!", "exit a: receive timed out after 1s", "z!"]);
}

#[tokio::test(start_paused = true)]
async fn selectors_choose_messages() {
    let to = TestMessage::to;
    for (keys, expected) in [
        ("direction = 'from-device'", ["", "", "!"]),
        ("sources = ['GATE1', 'SHOP1']", ["!", "!", ""]),
        ("queues = ['ORD*', 'X']", ["!", "", ""]),
        ("classes = ['shops']", ["", "!", "!"]),
        ("classes = ['shops']\nqueues = ['SALES']", ["", "", "!"]),
    ] {
        let batch = [to("ORDERS", "VAN1"), to("PRICES", "SHOP1"), to("SALES", "QM1").from_device("SHOP1")];
        assert_eq!(process(&tasks(&[keys]).await, batch.map(TestMessage::build)).await, expected, "{keys}");
    }
}

async fn start_shipped(kind: &str, keys: &str) -> Chain {
    let section = toml::from_str(&format!("kind = '{kind}'\n{keys}")).unwrap();
    let shop = crate::DeviceInfo { class: Some("shops".into()), ..Default::default() };
    let devices = BTreeMap::from([("SHOP1".to_owned(), shop.clone()), ("/shops".to_owned(), shop)]);
    let registry = Registry::with_shipped();
    Chain::builder(&registry, Vec::new()).for_gateway(vec![section], Arc::new(devices)).start().await.unwrap()
}

#[tokio::test]
async fn only_restrictions_by_device_or_class_receive_copies() {
    for (kind, keys, expected) in [
        ("access-list", "data = 'deny_devices=A'", true),
        ("access-list", "data = 'allow_devices=A'", true),
        ("access-list", "data = 'deny_devices=A'\ndirection = 'from-device'", false),
        ("access-list", "data = 'deny_queues=A allow_users=B'", false),
        ("access-list", "data = 'deny_queues=A'\nclasses = ['shops']", true),
        ("size-limit", "data = 'max=1'", false),
        ("size-limit", "data = 'max=1'\nclasses = ['shops']", true),
        ("rate-limit", "data = 'per_second=1'", true),
        ("rate-limit", "data = 'per_second=1 per=total'", false),
        ("rate-limit", "data = 'per_second=1 per=total'\nclasses = ['shops']", true),
        ("header-stamp", "classes = ['shops']", false),
    ] {
        assert_eq!(start_shipped(kind, keys).await.receives_copies(), expected, "{kind} {keys}");
    }
}

#[tokio::test]
async fn copies_are_not_charged_or_checked_twice() {
    let to = |queue, device| TestMessage::to(queue, device).payload("passed");
    let keys = "data = 'per_second=1 per=total action=refuse'\nclasses = ['shops']";
    let chain = start_shipped("rate-limit", keys).await;
    assert_eq!(process(&chain, [to("Q", "/shops").build()]).await, ["passed"]);
    assert_eq!(process(&chain, [to("Q", "SHOP1").copy_for_member().build()]).await, ["passed"]);

    let chain = start_shipped("access-list", "data = 'allow_queues=Q allow_devices=SHOP*'").await;
    assert_eq!(process(&chain, [to("Q", "/all").build()]).await, ["passed"]);
    assert_eq!(process(&chain, [to("RENAMED", "SHOP1").copy_for_member().build()]).await, ["passed"]);
}

#[tokio::test(start_paused = true)]
async fn unread_tap_is_bounded() {
    let chain = tasks(&["", ""]).await;
    let mut tap = chain.tap(Some("b"), 2, |message| payload(message).starts_with('y'));
    process(&chain, ["x", "y", "y", "y"].map(message)).await;
    let samples = std::iter::from_fn(|| tap.try_next()).map(|it| [payload(&it.before), payload(&it.after)]);
    assert_eq!(Vec::from_iter(samples), [["y!", "y!!"]; 2]);
    drop(chain.tap(None, 2, |_| true));
    assert!(chain.stages().exits().all(|exit| !exit.monitor.taps.is_active()));
}
