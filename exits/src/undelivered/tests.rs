//! Tests of the shipped rules' actions and delays, and of the guard around custom rules.

use std::time::Duration;

use mq_wire::{Mqmd, QMgrName, QName, Reason};

use super::*;
use crate::{Direction, Origin, Registry};

const LIMIT: Duration = Duration::from_millis(50);

fn undelivered(reason: Reason, temporary: bool, attempt: u32) -> UndeliveredMessage {
    UndeliveredMessage {
        reason,
        why: "for a test".to_owned(),
        temporary,
        source: "GATE1".to_owned(),
        queue: QName::new("ORDERS%DEV1").unwrap(),
        q_mgr: QMgrName::new("GATE1").unwrap(),
        attempt,
        waited: Duration::ZERO,
        message: ExitMessage::new(Origin::new("GATE1", Direction::FromMq), Mqmd::default(), "no header"),
    }
}

async fn decide(kind: &str, data: &str, reason: Reason, temporary: bool, attempt: u32) -> UndeliveredAction {
    let rule = Registry::with_shipped().rule(kind, data, LIMIT).unwrap();
    rule.decide(undelivered(reason, temporary, attempt)).await
}

fn seconds(seconds: u64) -> UndeliveredAction {
    UndeliveredAction::Retry(Duration::from_secs(seconds))
}

#[tokio::test]
async fn fleet_rule_parks_unknown_device_and_retries_temporary_failure() {
    let unknown = Reason::UNKNOWN_REMOTE_Q_MGR;
    assert_eq!(decide("fleet", "", unknown, false, 1).await, UndeliveredAction::Park);
    for reason in [Reason::XQH_ERROR, Reason::Q_FULL, Reason::MSG_TOO_BIG_FOR_Q] {
        assert_eq!(decide("fleet", "", reason, false, 1).await, UndeliveredAction::ReportOptions);
    }
    for (attempt, wait) in [(1, 1), (2, 2), (3, 4), (9, 256), (10, 300), (1_000_000, 300)] {
        assert_eq!(decide("fleet", "", Reason::Q_SPACE_NOT_AVAILABLE, true, attempt).await, seconds(wait));
    }
}

#[tokio::test]
async fn compat_rule_backs_off_then_stops() {
    for (attempt, wait) in [(1, 1), (2, 2), (3, 4), (9, 256)] {
        assert_eq!(decide("compat", "", Reason::Q_FULL, false, attempt).await, seconds(wait));
    }
    assert_eq!(decide("compat", "", Reason::Q_FULL, false, 10).await, UndeliveredAction::StopSource);
    let data = "first=2 max=5 tries=4";
    for (attempt, wait) in [(1, 2), (2, 4), (3, 5)] {
        assert_eq!(decide("compat", data, Reason::Q_FULL, true, attempt).await, seconds(wait));
    }
    assert_eq!(decide("compat", data, Reason::Q_FULL, true, 4).await, UndeliveredAction::StopSource);
}

#[test]
fn errors_name_invalid_kind_or_option() {
    let registry = Registry::with_shipped();
    let faulty = |kind: &str, data: &str| registry.rule(kind, data, LIMIT).unwrap_err().to_string();
    assert_eq!(faulty("flee", ""), "unknown undelivered rule \"flee\"; known kinds are compat, dlq, fleet");
    assert_eq!(
        faulty("compat", "tries=0"),
        "option tries of the exit's data: must be a number from 1 to 1000000"
    );
    assert!(faulty("compat", "often=1").contains("is unknown"));
    assert!(faulty("fleet", "often=1").contains("is unknown"));
}

/// A custom rule that misbehaves in the given way.
#[derive(Debug, Clone, Copy)]
enum FaultyRule {
    Fails,
    Panics,
    Awaits,
    Blocks,
}

#[async_trait]
impl UndeliveredRule for FaultyRule {
    async fn decide(&self, _: &UndeliveredMessage) -> Result<UndeliveredAction, ExitError> {
        match self {
            Self::Fails => Err(ExitError::failed("for a test")),
            Self::Panics => panic!("for a test"),
            Self::Awaits => std::future::pending().await,
            Self::Blocks => {
                thread::park_timeout(Duration::from_secs(600));
                Ok(UndeliveredAction::Discard)
            }
        }
    }
}

#[tokio::test]
async fn failed_rule_falls_back_to_report_options() {
    for faulty in [FaultyRule::Fails, FaultyRule::Panics, FaultyRule::Awaits] {
        let mut registry = Registry::new();
        registry.register_rule("mine", move |_| Ok(Arc::new(faulty)));
        let rule = registry.rule("mine", "", LIMIT).unwrap();
        for failures in 1..=4 {
            let action = rule.decide(undelivered(Reason::Q_FULL, false, 1)).await;
            assert_eq!((action, rule.failures()), (UndeliveredAction::ReportOptions, failures), "{faulty:?}");
        }
        assert_eq!(rule.abandoned(), 0, "{faulty:?}");
    }
}

#[test]
fn hung_rule_is_skipped() {
    let mut registry = Registry::new();
    registry.register_rule("mine", |_| Ok(Arc::new(FaultyRule::Blocks)));
    let rule = registry.rule("mine", "", LIMIT).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        for _ in 0..ABANDONED_MAX + 3 {
            let action = rule.decide(undelivered(Reason::Q_FULL, false, 1)).await;
            assert_eq!(action, UndeliveredAction::ReportOptions);
        }
    });
    assert_eq!(rule.abandoned(), ABANDONED_MAX);
    // Runtime shutdown does not wait for the hung calls.
    drop(runtime);
}

/// A rule that responds once the barrier's number of callers have arrived.
struct BarrierRule(Arc<tokio::sync::Barrier>);

#[async_trait]
impl UndeliveredRule for BarrierRule {
    async fn decide(&self, _: &UndeliveredMessage) -> Result<UndeliveredAction, ExitError> {
        self.0.wait().await;
        Ok(UndeliveredAction::Discard)
    }
}

#[tokio::test]
async fn cancelled_call_is_abandoned_until_it_returns() {
    let mut registry = Registry::new();
    let barrier = Arc::new(tokio::sync::Barrier::new(2));
    let rule_barrier = Arc::clone(&barrier);
    registry.register_rule("mine", move |_| Ok(Arc::new(BarrierRule(Arc::clone(&rule_barrier)))));
    let rule = registry.rule("mine", "", Duration::from_secs(10)).unwrap();
    // Drop the call after it has started, as happens when its source is stopped.
    let call = rule.decide(undelivered(Reason::Q_FULL, false, 1));
    assert!(is_pending(call).await);
    assert_eq!(rule.abandoned(), 1);
    barrier.wait().await;
    while rule.abandoned() > 0 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn many_sources_can_call_concurrently() {
    const SOURCES: usize = ABANDONED_MAX + 3;
    let mut registry = Registry::new();
    let barrier = Arc::new(tokio::sync::Barrier::new(SOURCES));
    registry.register_rule("mine", move |_| Ok(Arc::new(BarrierRule(Arc::clone(&barrier)))));
    let rule = Arc::new(registry.rule("mine", "", Duration::from_secs(10)).unwrap());
    let spawn_call = |_| {
        let rule = Arc::clone(&rule);
        tokio::spawn(async move { rule.decide(undelivered(Reason::Q_FULL, false, 1)).await })
    };
    for call in (0..SOURCES).map(spawn_call).collect::<Vec<_>>() {
        assert_eq!(call.await.unwrap(), UndeliveredAction::Discard);
    }
    assert_eq!(rule.failures(), 0);
}

/// Polls the future once and drops it. Returns whether it was pending.
async fn is_pending(future: impl Future) -> bool {
    let mut future = std::pin::pin!(future);
    std::future::poll_fn(|cx| std::task::Poll::Ready(future.as_mut().poll(cx).is_pending())).await
}
