//! Tests that a retried dead letter continues after the exits that have changed it.

use super::*;
use crate::{StableId, Trail};

async fn pass(chain: &Chain, message: ExitMessage) -> ExitMessage {
    match chain.process(vec![message]).await.remove(0) {
        ChainOutcome::Passed { message: Some(passed), .. } => passed,
        other => panic!("{other:?}"),
    }
}

fn retried(payload: &str, trail: Trail) -> ExitMessage {
    let mut message = message(payload);
    message.set_retry(trail, Reason::Q_FULL);
    message
}

#[tokio::test]
async fn letter_continues_after_its_last_change() {
    let probe = Arc::default();
    let passed = pass(&chain(&probe, vec![exit("a"), exit("b")], 1).await, message("x")).await;
    assert_eq!(passed.trail().unwrap().changed_by, ["a", "b"]);

    for (names, expected) in [
        (["a", "b", "new"], "x!!!"),
        (["a", "b", "b"], "x!!!"),
        (["new", "a", "b"], "x!!"),
        (["a", "renamed", "new"], "x!!"),
    ] {
        let chain = chain(&probe, names.map(exit).into(), 1).await;
        let letter = retried(&payload(&passed), passed.trail_for_letter());
        assert_eq!(payload(&pass(&chain, letter).await), expected, "{names:?}");
    }
}

#[tokio::test]
async fn exit_sees_the_earlier_attempt() {
    struct Describe;

    #[async_trait]
    impl ReceiveExit for Describe {
        async fn receive(&self, cx: &mut ExitContext, message: &mut ExitMessage) -> crate::ExitResult {
            let earlier = cx.retry_of().map(|earlier| (earlier.stable_id, earlier.reason));
            message.payload_mut()?.replace(format!("{earlier:?}").as_bytes());
            Ok(ExitResponse::Ok)
        }
    }

    let mut registry = Registry::new();
    registry.register_with("describe", |_| Ok(Describe));
    let chain =
        Chain::builder(&registry, vec![ExitConfig::new("describe")]).as_tasks().start().await.unwrap();
    let first = message("x");
    let expected = format!("{:?}", Some((Some(StableId::of(&first)), Reason::Q_FULL)));
    assert_eq!(payload(&pass(&chain, retried("x", first.trail_for_letter())).await), expected);
    assert_eq!(payload(&pass(&chain, first).await), "None");
}
