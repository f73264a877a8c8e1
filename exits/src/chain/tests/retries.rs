//! Tests of attempt numbers and the limit on retries.

use mq_wire::MsgId;

use super::sections::{process, start_sections, tasks};
use super::*;
use crate::testing::{Harness, TestMessage};

const GAVE_UP: &str = "exit a: gave up after 2 retries (retries_max): attempt 3";

/// Runs a batch and returns the outcome of each message, without the delay of a held one.
async fn attempt(chain: &Chain, batch: &[ExitMessage]) -> Vec<String> {
    let outcomes = process(chain, batch.to_vec()).await.into_iter();
    outcomes.map(|outcome| if outcome.starts_with("held") { "held".to_owned() } else { outcome }).collect()
}

/// Repeats a message until it has an outcome, and returns the number of attempts with that outcome.
async fn repeat(chain: &Chain, message: &ExitMessage) -> (u32, String) {
    for count in 1..100 {
        let outcome = attempt(chain, std::slice::from_ref(message)).await.remove(0);
        if outcome != "held" {
            return (count, outcome);
        }
    }
    panic!("the message is still held");
}

#[tokio::test(start_paused = true)]
async fn every_cause_of_a_retry_meets_the_limit() {
    for (action, why) in [
        ("count", "attempt 3"),
        ("fail", "no room"),
        ("await", "receive timed out after 1s"),
        ("a: emit x,b: count", "attempt 3"),
    ] {
        let keys = "retries_max = 2\non_failure = 'retry'";
        let (count, outcome) = repeat(&tasks(&[keys, keys]).await, &message(action)).await;
        assert_eq!(count, 3, "{action}");
        assert!(outcome.ends_with(&format!(": gave up after 2 retries (retries_max): {why}")), "{outcome}");
    }
}

#[tokio::test]
async fn abandoned_call_meets_the_limit() {
    let probe = Arc::default();
    let keys = "retries_max = 1\non_failure = 'retry'\ntime_limit_ms = 20";
    let chain = start_sections(&probe, &[keys], ExecutionMode::Threads).await;
    assert_eq!(attempt(&chain, &[message("spin")]).await, ["held"]);
    // A new stage has no abandoned thread that counts against it.
    chain.reload(start_sections(&probe, &[keys], ExecutionMode::Threads).await).await;
    let outcomes = attempt(&chain, &[message("spin")]).await;
    probe.release.store(true, SeqCst);
    assert!(outcomes[0].contains("gave up after 1 retry"), "{outcomes:?}");
}

#[tokio::test(start_paused = true)]
async fn each_message_has_its_own_count() {
    let chain = tasks(&["retries_max = 2"]).await;
    let put = |device, queue| TestMessage::to(queue, "QM1").from_device(device).payload("count").build();
    let equal = [put("DEV1", "A"), put("DEV1", "A")];
    for _ in 0..2 {
        assert_eq!(attempt(&chain, &equal).await, ["held"; 2]);
        // Neither other messages nor a long pause disturb the count.
        assert_eq!(repeat(&chain, &put("DEV1", "B")).await, (3, GAVE_UP.to_owned()));
        assert_eq!(repeat(&chain, &put("DEV2", "A")).await, (3, GAVE_UP.to_owned()));
        tokio::time::advance(Duration::from_secs(86_400)).await;
    }
    assert_eq!(attempt(&chain, &equal).await, [GAVE_UP, "held"]);
    assert_eq!(repeat(&chain, &equal[1]).await, (2, GAVE_UP.to_owned()));
    assert_eq!(repeat(&chain, &equal[1]).await, (3, GAVE_UP.to_owned()));
}

#[tokio::test(start_paused = true)]
async fn each_exit_has_its_own_count() {
    let chain = tasks(&["retries_max = 2"; 2]).await;
    assert_eq!(repeat(&chain, &message("third time")).await, (5, "third time!!".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn repeated_batch_of_a_source_keeps_its_counts() {
    let chain = tasks(&["retries_max = 2"]).await;
    let queued = |id, expiry| {
        let mut message = message("count");
        message.descriptor_mut().msg_id = MsgId([id; 24]);
        message.descriptor_mut().expiry = expiry;
        message
    };
    assert_eq!(repeat(&chain, &queued(1, 100)).await, (3, GAVE_UP.to_owned()));
    assert_eq!(attempt(&chain, &[queued(1, 90), queued(2, 90)]).await, [GAVE_UP, "held"]);
}

#[tokio::test(start_paused = true)]
async fn reload_applies_to_a_waiting_message() {
    for (action, keys, expected) in
        [("count", "retries_max = 1", GAVE_UP), ("fail", "", "exit a: no room"), ("count", "", "held")]
    {
        let chain = tasks(&["on_failure = 'retry'"]).await;
        for _ in 0..2 {
            assert_eq!(attempt(&chain, &[message(action)]).await, ["held"]);
        }
        chain.reload(tasks(&[keys]).await).await;
        assert_eq!(attempt(&chain, &[message(action)]).await, [expected]);
    }
}

#[tokio::test]
async fn harness_counts_attempts() {
    let mut harness = Harness::new(ScriptedExit(Arc::default())).retries_max(1);
    let refusal = ExitResponse::suppress("gave up after 1 retry (retries_max): attempt 2");
    for expected in [ExitResponse::retry("attempt 1"), refusal, ExitResponse::retry("attempt 1")] {
        assert_eq!(harness.run(&mut message("count")).await.unwrap(), expected);
    }
}
