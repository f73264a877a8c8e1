//! Tests of the chain with well-behaved and misbehaving exits. A message's payload selects what the exit
//! does.

mod emitting;
mod inline;
mod retries;
mod returning;
mod sections;
mod state;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use mq_wire::{Mqxqh, QMgrName, QName, Reason};

use super::*;
use crate::{
    Direction, ExitContext, ExitResponse, InitContext, OnFailure, Origin, ReceiveExit, STOPPED_BY_MSG_EXIT,
};

/// A timeout that is long enough for the slowest machine. A passing test never reaches it.
const DEADLINE: Duration = Duration::from_secs(60);

/// Records the exits' activity, and lets a test release exits that would otherwise spin forever.
#[derive(Default)]
struct Probe {
    release: AtomicBool,
    created: AtomicUsize,
    inits: AtomicUsize,
    terms: AtomicUsize,
    calls: Mutex<Vec<Call>>,
}

#[derive(Debug, Clone, PartialEq)]
struct Call {
    exit: String,
    number: u64,
    instance: usize,
    payload: String,
    earlier_calls: usize,
}

impl Probe {
    fn calls_for(&self, exit: &str) -> Vec<Call> {
        self.calls.lock().unwrap().iter().filter(|call| call.exit == exit).cloned().collect()
    }
}

/// An exit that performs the action named in the payload, and appends `!` to each message.
struct ScriptedExit(Arc<Probe>);

#[async_trait]
impl ReceiveExit for ScriptedExit {
    async fn init(&self, cx: &InitContext) -> Result<(), ExitError> {
        match cx.exit_data() {
            "init panics" => panic!("no start"),
            "init fails" => return Err(ExitError::failed("no table")),
            "init awaits" => std::future::pending().await,
            "init spins" => {
                while !self.0.release.load(SeqCst) {
                    std::hint::spin_loop();
                }
            }
            _ => {}
        }
        self.0.inits.fetch_add(1, SeqCst);
        Ok(())
    }

    async fn receive(
        &self,
        cx: &mut ExitContext,
        message: &mut ExitMessage,
    ) -> Result<ExitResponse, ExitError> {
        let payload = String::from_utf8_lossy(message.payload()?).into_owned();
        let before = cx.user_area().state(|| 0_usize);
        *before += 1;
        let call = Call {
            earlier_calls: *before - 1,
            exit: cx.exit_name().to_owned(),
            number: cx.message_number(),
            instance: cx.instance(),
            payload: payload.clone(),
        };
        self.0.calls.lock().unwrap().push(call);
        message.payload_mut()?.append(b"!");
        // A payload such as "first: panic" applies only to the exit named "first".
        let (exit, action) = payload.split_once(": ").unwrap_or((cx.exit_name(), &payload));
        if exit != cx.exit_name() {
            return Ok(ExitResponse::Ok);
        }
        match action.trim_end_matches('!') {
            "panic" => panic!("number {}", 7),
            "panic later" => {
                tokio::task::yield_now().await;
                panic!("later");
            }
            "fail" => return Err(ExitError::Failed { reason: Reason::Q_FULL, why: "no room".into() }),
            "misread" => {
                mq_wire::Mqdlh::decode(&mut mq_wire::Reader::new(&[], message.coding()))?;
            }
            "grow" => message.payload_mut()?.append(&[0; 1000]),
            "behead" => message.bytes_mut().clear(),
            "await" => std::future::pending().await,
            "spin" => {
                while !self.0.release.load(SeqCst) {
                    std::hint::spin_loop();
                }
            }
            "refuse" => return Ok(ExitResponse::suppress("not wanted")),
            "close" => return Ok(ExitResponse::CloseChannel),
            "leave" => return Ok(ExitResponse::SuppressExit),
            "retry" => return Ok(ExitResponse::retry("not now")),
            "count" => return Ok(ExitResponse::retry(format!("attempt {}", cx.attempt()))),
            "third time" if cx.attempt() < 3 => return Ok(ExitResponse::retry("not yet")),
            "multiply" => (0..200).for_each(|_| cx.emit(self::message("multiply"))),
            "discard" => return Ok(ExitResponse::discard("not needed")),
            text if let Some(parts) = text.strip_prefix("emit ") => {
                parts.split(',').for_each(|part| cx.emit(self::message(part)));
            }
            text => {
                if let Some(ms) = text.strip_prefix("take ") {
                    // Simulate an exit that takes a fixed time.
                    let duration = Duration::from_millis(ms.parse().unwrap());
                    let _ = tokio::time::timeout(duration, std::future::pending::<()>()).await;
                }
            }
        }
        Ok(ExitResponse::Ok)
    }

    async fn term(&self) {
        self.0.terms.fetch_add(1, SeqCst);
    }
}

/// A serial variant of [`ScriptedExit`].
struct SerialExit(ScriptedExit);

#[async_trait]
impl ReceiveExit for SerialExit {
    async fn receive(&self, cx: &mut ExitContext, m: &mut ExitMessage) -> Result<ExitResponse, ExitError> {
        self.0.receive(cx, m).await
    }
    fn serial(&self) -> bool {
        true
    }
}

fn registry(probe: &Arc<Probe>) -> Registry {
    let mut registry = Registry::with_shipped();
    let (for_scripted, for_serial) = (Arc::clone(probe), Arc::clone(probe));
    registry.register("scripted", move |config| {
        match config.data.as_str() {
            "constructor panics" => panic!("no object"),
            "constructor fails" => return Err(ExitError::option("x", "is bad")),
            _ => {}
        }
        for_scripted.created.fetch_add(1, SeqCst);
        Ok(Arc::new(ScriptedExit(Arc::clone(&for_scripted))))
    });
    registry.register("serial", move |_| Ok(Arc::new(SerialExit(ScriptedExit(Arc::clone(&for_serial))))));
    registry
}

fn exit(name: &str) -> ExitConfig {
    ExitConfig { name: name.to_owned(), time_limit: DEADLINE, ..ExitConfig::new("scripted") }
}

async fn start(probe: &Arc<Probe>, exits: Vec<ExitConfig>, instances: usize) -> Result<Chain, ExitError> {
    let names = [QMgrName::new("GATE1").unwrap()];
    let registry = registry(probe);
    let start = Chain::start(&registry, exits, names, NonZeroUsize::new(instances));
    tokio::time::timeout(DEADLINE, start).await.expect("starts in time")
}

async fn chain(probe: &Arc<Probe>, exits: Vec<ExitConfig>, instances: usize) -> Chain {
    start(probe, exits, instances).await.unwrap()
}

fn message(payload: &str) -> ExitMessage {
    let header = Mqxqh {
        remote_q_name: QName::new("ORDERS%DEV1").unwrap(),
        remote_q_mgr_name: QMgrName::new("GATE1").unwrap(),
        ..Mqxqh::default()
    };
    ExitMessage::wrap(Origin::new("GATE1.XMITQ", Direction::FromMq), &header, payload.as_bytes())
}

fn payload(message: &ExitMessage) -> String {
    String::from_utf8_lossy(message.payload().unwrap()).into_owned()
}

/// Runs a batch and returns each verdict as text: the payload if the message passed, and otherwise the
/// reason.
async fn run<T: AsRef<str>>(chain: &Chain, payloads: &[T]) -> Vec<String> {
    let batch: Vec<ExitMessage> = payloads.iter().map(|text| message(text.as_ref())).collect();
    let verdicts = tokio::time::timeout(DEADLINE, chain.run(batch)).await.expect("runs in time");
    assert_eq!(verdicts.len(), payloads.len());
    let describe = |(verdict, sent): (Verdict, &T)| match verdict {
        Verdict::Pass(message) => payload(&message),
        Verdict::Undelivered { message, reason, why } => {
            assert_eq!(payload(&message), sent.as_ref(), "the verdict holds the original message");
            format!("undelivered {}: {why}", reason.0)
        }
        Verdict::CloseChannel { why } => format!("closed: {why}"),
        Verdict::Stopped { why } => format!("stopped: {why}"),
    };
    verdicts.into_iter().zip(payloads).map(describe).collect()
}

/// Waits until another thread makes the condition true.
async fn eventually(label: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + DEADLINE;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {label}");
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn empty_chain_passes_everything() {
    let chain = chain(&Arc::default(), vec![], 2).await;
    assert_eq!(run(&chain, &["a", "b"]).await, ["a", "b"]);
    chain.term().await;
}

#[tokio::test]
async fn exits_run_in_configured_order() {
    let probe = Arc::default();
    let chain = chain(&probe, vec![exit("one"), exit("two")], 1).await;
    assert_eq!(run(&chain, &["a"]).await, ["a!!"]);
    assert_eq!(
        (probe.calls_for("one")[0].payload.as_str(), probe.calls_for("two")[0].payload.as_str()),
        ("a", "a!")
    );
    chain.term().await;
}

#[tokio::test]
async fn order_is_kept_despite_varying_delays() {
    let probe = Arc::default();
    let chain = chain(&probe, vec![exit("one"), exit("two")], 4).await;
    let payloads: Vec<String> = (0..60_u32).map(|n| format!("take {}", n.wrapping_mul(7919) % 13)).collect();
    for _ in 0..3 {
        let expected: Vec<String> = payloads.iter().map(|text| format!("{text}!!")).collect();
        assert_eq!(run(&chain, &payloads).await, expected);
    }
    let calls = probe.calls_for("one");
    let numbers: BTreeSet<u64> = calls.iter().map(|call| call.number).collect();
    assert_eq!(numbers, (1..=180).collect());
    for call in &calls {
        let text = &payloads[(usize::try_from(call.number).unwrap() - 1) % payloads.len()];
        assert_eq!(&call.payload, text, "messages are numbered in order of arrival");
    }
    chain.term().await;
}

#[tokio::test(start_paused = true)]
async fn task_mode_uses_runtime_clock() {
    let probe = Arc::default();
    let registry = registry(&probe);
    let limited = ExitConfig { time_limit: Duration::from_millis(10), ..exit("one") };
    let builder = Chain::builder(&registry, vec![limited, exit("two")]);
    let chain = builder.instances(NonZeroUsize::new(3)).as_tasks().start().await.unwrap();
    let verdicts_text = run(&chain, &["a", "one: fail", "one: await", "b"]).await;
    let timed_out = "undelivered 268: exit one: receive timed out after 10ms";
    assert_eq!(verdicts_text, ["a!!", "undelivered 2053: exit one: no room", timed_out, "b!!"]);
    chain.term().await;
    assert_eq!(probe.terms.load(SeqCst), 6);
}

#[tokio::test]
async fn dry_run_has_no_side_effects() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("audit.jsonl");
    let shipped = |kind: &str, data: String| ExitConfig { data, ..ExitConfig::new(kind) };
    let configs = vec![
        shipped("rate-limit", "per_second=1 burst=1 action=refuse".to_owned()),
        shipped("audit", format!("file={}", file.display())),
        shipped("destination-rewrite", String::new()),
    ];
    let names = [QMgrName::new("GATE1").unwrap()];
    let chain = Chain::start(&Registry::with_shipped(), configs, names, NonZeroUsize::new(2)).await.unwrap();
    let message_from = |origin| {
        let header = Mqxqh {
            remote_q_name: QName::new("ORDERS%DEV1").unwrap(),
            remote_q_mgr_name: names[0],
            ..Mqxqh::default()
        };
        ExitMessage::wrap(origin, &header, b"")
    };
    for _ in 0..3 {
        let dry = message_from(Origin::dry_run("route", Direction::FromMq));
        let Verdict::Pass(passed) = chain.dry_run(dry).await.unwrap() else {
            panic!("the dry run should pass")
        };
        assert_eq!(passed.xqh().unwrap().remote_q_name.to_string(), "ORDERS");
    }
    assert!(chain.status().exits.iter().all(|exit| exit.calls == 0));
    assert_eq!(std::fs::read_to_string(&file).unwrap_or_default(), "");
    // The dry runs did not consume the rate limit's only token.
    let verdicts = chain.run(vec![message_from(Origin::new("hq", Direction::FromMq))]).await;
    assert!(matches!(verdicts[..], [Verdict::Pass(_)]), "{verdicts:?}");
    chain.term().await;
}

#[tokio::test]
async fn instances_have_separate_state() {
    let probe = Arc::default();
    let chain = chain(&probe, vec![exit("one"), exit("two")], 3).await;
    let payloads = vec!["take 2"; 60];
    run(&chain, &payloads).await;
    run(&chain, &payloads).await;
    for name in ["one", "two"] {
        let mut calls_per_instance = [0; 3];
        for call in probe.calls_for(name) {
            assert_eq!(
                call.earlier_calls, calls_per_instance[call.instance],
                "each instance counts its own calls"
            );
            calls_per_instance[call.instance] += 1;
        }
        assert_eq!(calls_per_instance.iter().sum::<usize>(), 120);
        assert!(
            calls_per_instance.iter().all(|calls| *calls > 0),
            "every instance is used: {calls_per_instance:?}"
        );
    }
    assert_eq!((probe.created.load(SeqCst), probe.inits.load(SeqCst)), (6, 6));
    chain.term().await;
    assert_eq!(probe.terms.load(SeqCst), 6);
}

#[tokio::test]
async fn serial_exit_sees_messages_in_order() {
    let probe = Arc::default();
    let serial = ExitConfig { kind: "serial".into(), ..exit("serial") };
    let chain = chain(&probe, vec![exit("one"), serial], 4).await;
    assert_eq!(chain.status().instances, 1);
    run(&chain, &vec!["take 1"; 20]).await;
    run(&chain, &vec!["quick"; 20]).await;
    let numbers: Vec<u64> = probe.calls_for("serial").iter().map(|call| call.number).collect();
    assert_eq!(numbers, (1..=40).collect::<Vec<_>>());
}

#[tokio::test]
async fn failures_keep_the_original_message() {
    let probe = Arc::default();
    let limited = ExitConfig { message_bytes_max: 1000, ..exit("one") };
    let chain = chain(&probe, vec![limited, exit("two")], 1).await;
    let verdicts_text = run(
        &chain,
        &[
            "a",
            "one: panic",
            "two: panic later",
            "one: fail",
            "one: misread",
            "one: grow",
            "one: behead",
            "b",
        ],
    )
    .await;
    assert_eq!(
        verdicts_text,
        [
            "a!!",
            "undelivered 268: exit one: panicked in receive: number 7",
            "undelivered 268: exit two: panicked in receive: later",
            "undelivered 2053: exit one: no room",
            "undelivered 2260: exit one: the message cannot be read: MQDLH.StrucId at offset 0: needs 4 bytes, \
             but only 0 are left",
            "undelivered 2218: exit one: returned a message of 1438 bytes, message_bytes_max is 1000",
            "undelivered 268: exit one: returned a message without its transmission queue header",
            "b!!",
        ]
    );
    let status = chain.status();
    let one = &status.exits[0];
    assert_eq!((one.calls, one.panics, one.errors, one.timeouts), (8, 1, 4, 0));
    assert_eq!((status.exits[1].panics, status.abandoned), (1, 0));
    assert!((status.exits.iter().map(|exit| exit.share).sum::<f64>() - 1.0).abs() < 1e-9);
    assert!(status.slowest.is_some() && one.max <= one.total);
    chain.term().await;
}

#[tokio::test]
async fn on_failure_pass_skips_failed_exit() {
    let probe = Arc::default();
    let passing = ExitConfig { on_failure: OnFailure::Pass, message_bytes_max: 1000, ..exit("two") };
    let chain = chain(&probe, vec![exit("one"), passing, exit("three")], 1).await;
    let verdicts_text = run(&chain, &["a", "two: panic", "two: fail", "two: grow", "two: behead"]).await;
    assert_eq!(verdicts_text, ["a!!!", "two: panic!!", "two: fail!!", "two: grow!!", "two: behead!!"]);
    assert_eq!((chain.status().exits[1].panics, chain.status().exits[1].errors), (1, 3));
}

#[tokio::test]
async fn on_failure_stop_holds_remaining_messages() {
    let probe = Arc::default();
    let stopping = ExitConfig { on_failure: OnFailure::Stop, ..exit("one") };
    let chain = chain(&probe, vec![stopping], 2).await;
    let stopped = "stopped: exit one: no room";
    assert_eq!(run(&chain, &["a", "fail", "b", "c"]).await, ["a!", stopped, stopped, stopped]);
    assert_eq!(run(&chain, &["b"]).await, ["b!"], "a restarted source continues");
}

#[tokio::test]
async fn async_timeout_keeps_the_instance() {
    let probe = Arc::default();
    let quick = ExitConfig { time_limit: Duration::from_millis(20), ..exit("one") };
    let chain = chain(&probe, vec![quick], 1).await;
    assert_eq!(
        run(&chain, &["a", "await", "b"]).await,
        ["a!", "undelivered 268: exit one: receive timed out after 20ms", "b!"]
    );
    let status = chain.status();
    assert_eq!((status.exits[0].timeouts, status.abandoned, status.instances), (1, 0, 1));
    assert_eq!(probe.calls_for("one")[2].earlier_calls, 2, "the instance is reused");
    chain.term().await;
}

#[tokio::test]
async fn hung_instance_is_abandoned_and_replaced() {
    let probe = Arc::default();
    let quick = ExitConfig { time_limit: Duration::from_millis(20), ..exit("one") };
    let chain = chain(&probe, vec![quick, exit("two")], 1).await;
    assert_eq!(
        run(&chain, &["a", "one: spin", "b"]).await,
        ["a!!", "undelivered 268: exit one: receive timed out after 20ms", "b!!"]
    );
    let status = chain.status();
    assert_eq!((status.exits[0].timeouts, status.exits[1].timeouts, status.instances), (1, 0, 1));
    assert_eq!((status.abandoned, status.abandoned_now, status.stopped), (1, 1, None));
    let calls = probe.calls_for("one");
    assert_eq!((calls[2].instance, calls[2].earlier_calls), (1, 0), "a new instance with its own user area");
    assert_eq!(run(&chain, &["c"]).await, ["c!!"]);

    probe.release.store(true, SeqCst);
    eventually("the thread returns", || chain.status().abandoned_now == 0).await;
    assert_eq!(probe.terms.load(SeqCst), 2, "the abandoned instance's exits are shut down");
    assert_eq!(run(&chain, &["d"]).await, ["d!!"], "the abandoned instance's result is ignored");
    chain.term().await;
    assert_eq!(probe.terms.load(SeqCst), 4);
}

#[tokio::test]
async fn on_failure_pass_skips_hung_exit() {
    let probe = Arc::default();
    let passing =
        ExitConfig { time_limit: Duration::from_millis(20), on_failure: OnFailure::Pass, ..exit("two") };
    let chain = chain(&probe, vec![exit("one"), passing, exit("three")], 2).await;
    assert_eq!(run(&chain, &["a", "two: spin", "b"]).await, ["a!!!", "two: spin!!", "b!!!"]);
    assert_eq!(probe.calls_for("one").len(), 3, "earlier exits are not called again");
    probe.release.store(true, SeqCst);
    chain.term().await;
}

#[tokio::test]
async fn too_many_hung_instances_stop_chain() {
    let probe = Arc::default();
    let quick = ExitConfig { time_limit: Duration::from_millis(20), ..exit("one") };
    let chain = chain(&probe, vec![quick], 1).await;
    let max = chain.status().abandoned_max;
    let timed_out = "undelivered 268: exit one: receive timed out after 20ms";
    for _ in 0..max {
        assert_eq!(run(&chain, &["spin"]).await, [timed_out]);
    }
    let stopped = format!("stopped: exits do not return: {} threads were abandoned", max + 1);
    assert_eq!(run(&chain, &["spin", "a"]).await, [timed_out, &stopped]);
    assert_eq!(run(&chain, &["b", "c"]).await, [stopped.clone(), stopped.clone()]);
    assert!(chain.status().stopped.is_some_and(|reason| stopped.ends_with(&reason)));
    probe.release.store(true, SeqCst);
    chain.term().await;
}

#[tokio::test]
async fn hung_exit_does_not_block_other_batches() {
    let probe = Arc::default();
    let chain = chain(&probe, vec![exit("one")], 2).await;
    let (stuck, other) = tokio::join!(run(&chain, &["spin"]), async {
        let other = run(&chain, &["a", "b"]).await;
        probe.release.store(true, SeqCst);
        other
    });
    assert_eq!((stuck, other), (vec!["spin!".to_owned()], vec!["a!".to_owned(), "b!".to_owned()]));
}

#[tokio::test]
async fn exit_can_suppress_message_or_itself() {
    let probe = Arc::default();
    let chain = chain(&probe, vec![exit("one"), exit("two")], 1).await;
    assert_eq!(
        run(&chain, &["two: refuse", "one: leave", "a"]).await,
        ["undelivered 268: exit two: not wanted", "one: leave!!", "a!"],
        "a suppressed exit is not called again"
    );
    assert_eq!((probe.calls_for("one").len(), probe.calls_for("two").len()), (2, 3));
    let status = chain.status();
    assert!(status.exits[0].suppressed && !status.exits[1].suppressed);
    assert_eq!((status.exits[1].refused, status.exits[1].errors), (1, 0));
    chain.term().await;
    assert_eq!(probe.terms.load(SeqCst), 2, "the suppressed exit is shut down too");
}

#[tokio::test]
async fn close_channel_holds_remaining_messages() {
    let probe = Arc::default();
    let chain = chain(&probe, vec![exit("one")], 3).await;
    let closed = "closed: exit one closed the channel";
    let verdicts_text = run(&chain, &["a", "take 30", "close", "b", "c", "d", "panic", "e", "f"]).await;
    assert_eq!(verdicts_text[..3], ["a!", "take 30!", closed]);
    assert!(verdicts_text[3..].iter().all(|text| text == closed), "{verdicts_text:?}");
    assert_eq!(run(&chain, &["b"]).await, ["b!"]);
}

async fn start_error(kind: &str, data: &str) -> String {
    let probe: Arc<Probe> = Arc::default();
    let bad = ExitConfig {
        kind: kind.into(),
        start_limit: Duration::from_millis(50),
        ..exit("two").with_data(data)
    };
    let error = start(&probe, vec![exit("one"), bad], 2).await.unwrap_err().to_string();
    // The exits that the first instance did start must be shut down.
    eventually("the exits are shut down", || probe.terms.load(SeqCst) >= probe.inits.load(SeqCst)).await;
    error
}

#[tokio::test]
async fn startup_errors_name_the_exit() {
    let failed = |reason: &str| format!("exit two could not be started: {reason}");
    assert_eq!(start_error("scripted", "init panics").await, failed("panicked in init: no start"));
    assert_eq!(start_error("scripted", "init fails").await, failed("no table"));
    assert_eq!(start_error("scripted", "init awaits").await, failed("init timed out after 50ms"));
    assert_eq!(
        start_error("scripted", "constructor panics").await,
        failed("panicked in its constructor: no object")
    );
    assert_eq!(
        start_error("scripted", "constructor fails").await,
        failed("option x of the exit's data: is bad")
    );
    assert_eq!(
        start_error("rewrite", "").await,
        failed(
            "unknown exit kind \"rewrite\"; known kinds are access-list, audit, decompress, deduplicate, destination-from, destination-rewrite, header-stamp, rate-limit, scripted, serial, size-limit"
        )
    );
}

#[tokio::test]
async fn hung_init_times_out() {
    let probe: Arc<Probe> = Arc::default();
    let spinning =
        ExitConfig { start_limit: Duration::from_millis(20), ..exit("one").with_data("init spins") };
    let error = start(&probe, vec![spinning], 2).await.unwrap_err();
    assert!(matches!(error, ExitError::Late { .. }), "{error}");
    probe.release.store(true, SeqCst);
    eventually("the exits are shut down", || probe.terms.load(SeqCst) == 1).await;
}

#[tokio::test]
async fn reload_switches_exits_between_batches() {
    let (old, new) = (Arc::new(Probe::default()), Arc::new(Probe::default()));
    let chain = Arc::new(chain(&old, vec![exit("old")], 2).await);
    // Reload while a batch is running.
    let running = tokio::spawn({
        let chain = Arc::clone(&chain);
        async move { run(&chain, &["take 50", "a", "b"]).await }
    });
    eventually("the batch is running", || !old.calls_for("old").is_empty()).await;
    chain.reload(start(&new, vec![exit("new")], 1).await.unwrap()).await;
    assert_eq!(running.await.unwrap().len(), 3);
    assert_eq!((old.calls_for("old").len(), old.terms.load(SeqCst)), (3, 2));
    assert_eq!(run(&chain, &["c"]).await.len(), 1);
    assert_eq!((old.calls_for("old").len(), new.calls_for("new").len(), new.terms.load(SeqCst)), (3, 1, 0));
    assert_eq!(chain.status().exits[0].calls, 1);
    // If the new chain fails to start, the current one keeps working.
    assert!(start(&new, vec![exit("new").with_data("init fails")], 1).await.is_err());
    assert_eq!(run(&chain, &["d"]).await.len(), 1);
}

/// A reload keeps an unchanged exit's shared state, because frequent reloads would otherwise defeat the rate
/// limit.
#[tokio::test(start_paused = true)]
async fn shared_state_survives_unchanged_reload() {
    let registry = Registry::with_shipped();
    let start = async |data: &str| {
        let exits = vec![ExitConfig::new("rate-limit").with_data(data)];
        Chain::builder(&registry, exits).as_tasks().start().await.unwrap()
    };
    let passes = async |chain: &Chain| matches!(chain.run(vec![message("a")]).await[..], [Verdict::Pass(_)]);
    let (one, two) = ("per_second=1 burst=1 action=refuse", "per_second=1 burst=2 action=refuse");
    let chain = start(one).await;
    assert!(passes(&chain).await && !passes(&chain).await);
    chain.reload(start(one).await).await;
    assert!(!passes(&chain).await, "an unchanged limit keeps its state");
    chain.reload(start(two).await).await;
    assert!(passes(&chain).await && passes(&chain).await && !passes(&chain).await);
    chain.reload(start(one).await).await;
    assert!(passes(&chain).await, "the old state was dropped with its last instance");
}

#[tokio::test]
async fn dropping_chain_terminates_exits() {
    let probe = Arc::default();
    let chain = chain(&probe, vec![exit("one")], 2).await;
    run(&chain, &["a"]).await;
    drop(chain);
    eventually("the exits are shut down", || probe.terms.load(SeqCst) == 2).await;
}

#[tokio::test]
async fn cancelled_batch_skips_remaining_messages() {
    let probe: Arc<Probe> = Arc::default();
    let chain = chain(&probe, vec![exit("one")], 1).await;
    let batch = vec![message("take 1"); 10_000];
    let first_call = eventually("the exit is called", || !probe.calls_for("one").is_empty());
    tokio::select! {
        _ = chain.run(batch) => panic!("10,000 messages were quicker than one"),
        () = first_call => {}
    }
    assert_eq!(run(&chain, &["a"]).await, ["a!"]);
    assert!(probe.calls_for("one").len() < 10_000);
}

#[tokio::test]
async fn shipped_exits_work_in_chain() {
    let exits = vec![ExitConfig::new("destination-rewrite"), ExitConfig::new("header-stamp")];
    let chain = chain(&Arc::default(), exits, 2).await;
    let mut malformed = message("bad");
    malformed.xqh_mut().unwrap().remote_q_name = QName::new("ORDERS%").unwrap();
    let verdicts = chain.run(vec![message("good"), malformed]).await;
    let [Verdict::Pass(good), Verdict::Undelivered { message: bad, reason, .. }] = verdicts.as_slice() else {
        panic!("{verdicts:?}");
    };
    let header = good.xqh().unwrap();
    assert_eq!(
        (header.remote_q_name.trimmed(), header.remote_q_mgr_name.trimmed()),
        (&b"ORDERS"[..], &b"DEV1"[..])
    );
    assert_eq!(
        (header.msg_desc.appl_identity_data.text().as_str(), payload(good).as_str()),
        ("GATE1", "good")
    );
    assert_eq!(*reason, Reason::UNKNOWN_OBJECT_Q_MGR);
    assert_ne!(*reason, STOPPED_BY_MSG_EXIT);
    assert_eq!(bad.xqh().unwrap().remote_q_name.trimmed(), b"ORDERS%");
    chain.term().await;
}
