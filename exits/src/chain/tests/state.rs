//! Tests that a batch with state has the result of running its messages one at a time.

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::quick::{INLINE_BYTES_MAX, Quick};
use crate::state::MemoryState;
use crate::testing::TestMessage;
use crate::{ExitResult, StateKey};

/// Acts on the words of the payload. As `split`, it emits a message for each `+` part. As `count`, it increments the key
/// that the first word names, and appends the count. As `judge`, it obeys the second word.
struct StatefulExit;

#[async_trait]
impl ReceiveExit for StatefulExit {
    async fn receive(&self, cx: &mut ExitContext, message: &mut ExitMessage) -> ExitResult {
        let text = message.text()?.into_owned();
        let words = Vec::from_iter(text.split(' '));
        let action = words.get(1).copied().unwrap_or_default();
        match cx.exit_name() {
            "split" => {
                for part in text.split('+').skip(1) {
                    let mut emitted = message.clone();
                    emitted.set_text(part)?;
                    cx.emit(emitted);
                }
                message.set_text(text.split('+').next().unwrap())?;
            }
            "count" => {
                let count = cx.state().get(words[0])?.map_or(0, |value| value[0]) + 1;
                // The time is paused, so this only reorders the calls.
                let delay = Duration::from_millis(text.len() as u64 * 7 % 5);
                _ = tokio::time::timeout(delay, std::future::pending::<()>()).await;
                cx.state().set(words[0], [count], Duration::MAX)?;
                match action {
                    "fail" => return Err(ExitError::failed("as told")),
                    "reset" => cx.state().remove(words[0])?,
                    "odd" if count % 2 == 0 => return Ok(ExitResponse::retry("even")),
                    _ => {}
                }
                message.set_text(format!("{text} {count}"))?;
            }
            "id" => message.set_text(cx.stable_id().to_string())?,
            _ if action == "refuse" => return Ok(ExitResponse::suppress("as told")),
            _ if action == "discard" => return Ok(ExitResponse::discard("as told")),
            _ => {}
        }
        Ok(ExitResponse::Ok)
    }
}

async fn start(sections: &[(&str, &str)], state: &Arc<MemoryState>) -> Chain {
    let mut registry = Registry::new();
    registry.register("stateful", |config| match config.data.as_str() {
        "quick" => Ok(Arc::new(Quick(StatefulExit))),
        _ => Ok(Arc::new(StatefulExit)),
    });
    let section = |(name, keys): &(_, _)| {
        toml::from_str(&format!("kind = 'stateful'\nname = '{name}'\n{keys}")).unwrap()
    };
    let builder = Chain::builder(&registry, Vec::new()).instances(NonZeroUsize::new(3)).as_tasks();
    let builder = builder.for_gateway(sections.iter().map(section).collect(), Arc::new(NoDevices));
    builder.with_state(Arc::clone(state) as _).start().await.unwrap()
}

/// Runs and commits a batch, and describes the outcomes up to the first that is held.
async fn commit(chain: &Chain, state: &MemoryState, texts: &[String]) -> Vec<String> {
    let batch = texts.iter().map(|text| TestMessage::to("Q", "DEV1").payload(text.clone()).build()).collect();
    let processed = chain.process_with_state(batch, &PendingWrites::default()).await;
    processed.accesses.into_values().for_each(|access| state.commit(access));
    let mut described = Vec::new();
    for outcome in processed.outcomes {
        match outcome {
            ChainOutcome::Passed { message, emitted } => {
                described.push(Vec::from_iter(message.iter().chain(&emitted).map(payload)).join("+"));
            }
            ChainOutcome::Refused { .. } => described.push("refused".to_owned()),
            ChainOutcome::Held { why, .. } => return [described, vec![why]].concat(),
        }
    }
    described
}

/// Returns the outcomes of one message after the other, and updates the counts.
fn expected(texts: &[String], counts: &mut BTreeMap<String, u8>) -> Vec<String> {
    let mut outcomes = Vec::new();
    for text in texts {
        let mut changed = counts.clone();
        let mut passed = Vec::new();
        for part in text.split('+') {
            let (key, action) = part.split_once(' ').unwrap();
            let count = changed.get(key).unwrap_or(&0) + 1;
            match action {
                "fail" => passed.push(part.to_owned()),
                "odd" if count.is_multiple_of(2) => {
                    return [outcomes, vec!["exit count: even".to_owned()]].concat();
                }
                _ => {
                    changed.insert(key.to_owned(), if action == "reset" { 0 } else { count });
                    passed.extend((action != "discard").then(|| format!("{part} {count}")));
                }
            }
        }
        if text.contains("refuse") {
            outcomes.push("refused".to_owned());
        } else {
            *counts = changed;
            outcomes.push(passed.join("+"));
        }
    }
    outcomes
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]
    #[test]
    fn batch_equals_one_message_at_a_time(
        // Only the last part is refused, because the parts after it would not reach the counting exit in every chain.
        batches in prop::collection::vec(prop::collection::vec(
            "([ab] (pass|discard|fail|reset)\\+){0,3}[abc] (pass|pass|refuse|discard|odd)", 1..12), 1..4),
        concurrency in prop::sample::select(vec![0, 1, 5]),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let state = Arc::default();
            let keys = format!("on_failure = 'pass'\nconcurrency = {concurrency}");
            let chain = start(&[("split", ""), ("count", &keys), ("judge", "")], &state).await;
            let mut counts = BTreeMap::new();
            for batch in &batches {
                assert_eq!(commit(&chain, &state, batch).await, expected(batch, &mut counts));
                for key in ["a", "b", "c"] {
                    let stored = state.get(&StateKey::new("count".into(), Bytes::from(key)));
                    assert_eq!(stored.map_or(0, |value| value[0]), counts.get(key).copied().unwrap_or(0));
                }
            }
        });
    }
}

#[tokio::test(start_paused = true)]
async fn messages_that_an_exit_sees_in_order_run_once() {
    let state = Arc::default();
    let chain = start(&[("count", "concurrency = 1")], &state).await;
    assert_eq!(commit(&chain, &state, &vec!["a".to_owned(); 3]).await, ["a 1", "a 2", "a 3"]);
    assert_eq!(chain.status().exits[0].calls, 3);
}

#[tokio::test(start_paused = true)]
async fn full_state_holds_only_messages_that_enlarge_it() {
    let state = Arc::default();
    let chain = start(&[("count", "state_bytes_max = 16")], &state).await;
    let outcomes = commit(&chain, &state, &["a", "b", "a", "c", "a"].map(String::from)).await;
    assert_eq!(outcomes[..3], ["a 1", "b 1", "a 2"]);
    assert!(outcomes[3].starts_with("exit count: its state is full"), "{outcomes:?}");
    assert_eq!(commit(&chain, &state, &["b reset", "c"].map(String::from)).await, ["b reset 2", "c 1"]);
}

#[tokio::test(start_paused = true)]
async fn inline_call_does_not_overtake_a_large_message() {
    let state = Arc::default();
    // The first exit has a stage of its own.
    let chain = start(&[("split", "concurrency = 2"), ("count", "data = 'quick'")], &state).await;
    let large = format!("a {}", "x".repeat(INLINE_BYTES_MAX));
    let outcomes = commit(&chain, &state, &[format!("{large}+a"), "a".to_owned()]).await;
    assert_eq!(outcomes, [format!("{large} 1+a 2"), "a 3".to_owned()]);
}

#[tokio::test(start_paused = true)]
async fn emitted_messages_have_their_own_stable_ids() {
    let state = Arc::default();
    let batch = ["a+b+b", "c+b"].map(String::from);
    let mut runs = Vec::new();
    for _ in 0..2 {
        let chain = start(&[("split", ""), ("id", "")], &state).await;
        runs.push(commit(&chain, &state, &batch).await.join("+"));
    }
    assert_eq!(runs[0], runs[1]);
    assert_eq!(BTreeSet::from_iter(runs[0].split('+')).len(), 5);
}

#[tokio::test]
async fn misuse_is_a_failure_of_the_call() {
    let mut harness = crate::testing::Harness::new(Misuse);
    for (action, is_copy, expected) in [
        ("empty", false, "1 to 255 bytes, not 0"),
        ("long key", false, "1 to 255 bytes, not 256"),
        ("long value", false, "65536 bytes, not 65537"),
        ("endless", false, "more than 16777216 bytes"),
        ("write", true, "may read the state, but not change it"),
    ] {
        let message = TestMessage::to("Q", "DEV1").payload(action);
        let mut message = if is_copy { message.copy_for_member() } else { message }.build();
        let error = harness.run(&mut message).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert_eq!(harness.state("first"), None);
    }
    let mut context = ExitContext::new(InitContext::new("", &[]), Origin::new("A", Direction::FromMq));
    assert!(context.state().get("a").unwrap_err().to_string().contains("[[exit]] section"));
}

struct Misuse;

#[async_trait]
impl ReceiveExit for Misuse {
    async fn receive(&self, cx: &mut ExitContext, message: &mut ExitMessage) -> ExitResult {
        cx.state().set("first", "", Duration::MAX)?;
        match &*message.text()? {
            "empty" => cx.state().remove("")?,
            "long key" => cx.state().remove([0; 256])?,
            "long value" => cx.state().set("a", vec![0; 65_537], Duration::MAX)?,
            _ => loop {
                cx.state().set("a", vec![0; 65_536], Duration::MAX)?;
            },
        }
        Ok(ExitResponse::Ok)
    }
}
