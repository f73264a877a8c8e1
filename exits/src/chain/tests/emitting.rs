//! Tests that emitted messages cannot use unlimited memory.

use bytes::Bytes;

use super::sections::{process, start_sections};
use super::*;
use crate::testing::{Harness, TestMessage};

/// A payload whose holders can be counted.
struct SharedPayload(Arc<[u8]>);

impl AsRef<[u8]> for SharedPayload {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

#[test]
fn context_frees_messages_beyond_its_limits() {
    const MIB: usize = 1 << 20;
    for (count, payload_bytes, property_bytes) in [(20_001, 1, 0), (101, MIB, 0), (101, 1, MIB)] {
        let origin = Origin::new("DEV1", Direction::FromDevice);
        let mut context = ExitContext::new(InitContext::new("", &[]), origin.clone());
        let payload = Arc::<[u8]>::from(vec![0; payload_bytes]);
        let properties = vec![("a".to_owned(), "x".repeat(property_bytes).into())];
        let bytes = Bytes::from_owner(SharedPayload(Arc::clone(&payload)));
        let message =
            ExitMessage::wrap_shared(origin, &Default::default(), bytes).with_separate_properties(properties);
        std::iter::repeat_n(message, count).for_each(|message| context.emit(message));
        assert_eq!(Arc::strong_count(&payload), 1, "{count} of {payload_bytes} and {property_bytes} bytes");
    }
}

#[tokio::test]
async fn small_part_does_not_keep_the_original_buffer() {
    struct Truncate;

    #[async_trait]
    impl ReceiveExit for Truncate {
        async fn receive(&self, cx: &mut ExitContext, message: &mut ExitMessage) -> crate::ExitResult {
            let mut part = message.clone();
            part.payload_mut()?.truncate(1);
            cx.emit(part);
            Ok(ExitResponse::Ok)
        }
    }

    let mut harness = Harness::new(Truncate);
    harness.run(&mut TestMessage::to("Q", "QM1").payload(vec![0; 1 << 20]).build()).await.unwrap();
    assert!(harness.emitted()[0].bytes_mut().capacity() < 1_000);
}

#[tokio::test(start_paused = true)]
async fn exits_that_multiply_messages_are_stopped_early() {
    let probe = Arc::default();
    let chain = start_sections(&probe, &[""; 3], ExecutionMode::Tasks).await;
    // The third exit would otherwise be called for 40,000 messages, and emit eight million.
    assert_eq!(process(&chain, [message("multiply")]).await, ["the exits emitted more than 20000 messages"]);
    assert!(probe.calls_for("c").len() < 1_000);
}
