//! Tests of channel exits: their responses, the order of calls, and misbehaving exits at each exit point.

use std::net::Ipv4Addr;
use std::sync::{Mutex, RwLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use mq_wire::{Mqxqh, Reason, UserId};

use super::ExitPoint::{AutoDefinition, Message, Receive, Retry, Security, Send};
use super::*;
use crate::testing::TestMessage;
use crate::{ExitContext, ExitMessage, ExitResponse, ReceiveExit, Registry};

const POINTS: [ExitPoint; 6] = [Security, Message, Send, Receive, Retry, AutoDefinition];
const LONG: Duration = Duration::from_secs(60);
const SEGMENT_BYTES: u32 = 32_748;

#[derive(Default)]
struct Probe {
    calls: Mutex<Vec<String>>,
    /// Holding the write lock keeps the "block" exits blocked.
    gate: RwLock<()>,
}

/// An exit that implements every exit trait, and performs the action named in its data string.
struct ScriptedExit {
    action: String,
    probe: Arc<Probe>,
}

impl ScriptedExit {
    fn record(&self, call: &str) {
        self.probe.calls.lock().unwrap().push(format!("{} {call}", self.action));
    }

    async fn act(&self, call: &str) -> Result<&str, ExitError> {
        self.record(call);
        match self.action.as_str() {
            "panic" => panic!("as told"),
            "await" => std::future::pending().await,
            "block" => drop(self.probe.gate.read()),
            "fail" => return Err(ExitError::failed("as told")),
            _ => {}
        }
        Ok(&self.action)
    }
}

#[async_trait]
impl ChannelExit for ScriptedExit {
    async fn init(&mut self, _: &ChannelContext) -> Result<(), ExitError> {
        self.record("init");
        Ok(())
    }

    async fn term(&mut self) {
        self.record("term");
    }
}

#[async_trait]
impl SecurityExit for ScriptedExit {
    async fn begin(&mut self, _: &ChannelContext) -> Result<SecurityResponse, ExitError> {
        Ok(if self.action == "ask" {
            SecurityResponse::SendAndRequest("who?".into())
        } else {
            SecurityResponse::Ok
        })
    }

    async fn message(&mut self, _: &ChannelContext, message: &[u8]) -> Result<SecurityResponse, ExitError> {
        Ok(match self.act("message").await? {
            "close" => SecurityResponse::CloseChannel("as told".into()),
            "nonsense" => SecurityResponse::Send("and again".into()),
            "ask" => SecurityResponse::OkAs(UserId::truncated(str::from_utf8(message).unwrap())),
            _ => SecurityResponse::Ok,
        })
    }
}

#[async_trait]
impl SegmentExit for ScriptedExit {
    async fn send(
        &mut self,
        _: &ChannelContext,
        segment: &mut BytesMut,
    ) -> Result<SegmentResponse, ExitError> {
        match self.act("segment").await? {
            "close" => return Ok(SegmentResponse::CloseChannel("as told".into())),
            "once" => return Ok(SegmentResponse::SuppressExit),
            "nonsense" => segment.truncate(3),
            "grow" => segment.resize(100_000, 0),
            mark => segment.extend_from_slice(mark.as_bytes()),
        }
        Ok(SegmentResponse::Ok)
    }

    async fn receive(
        &mut self,
        channel: &ChannelContext,
        segment: &mut BytesMut,
    ) -> Result<SegmentResponse, ExitError> {
        self.send(channel, segment).await
    }
}

#[async_trait]
impl ReceiveExit for ScriptedExit {
    async fn receive(
        &self,
        cx: &mut ExitContext,
        message: &mut ExitMessage,
    ) -> Result<ExitResponse, ExitError> {
        match self.act("message").await? {
            "close" => return Ok(ExitResponse::CloseChannel),
            "once" => return Ok(ExitResponse::SuppressExit),
            "refuse" => return Ok(ExitResponse::suppress("as told")),
            "nonsense" => message.bytes_mut().clear(),
            _ => {
                cx.user_area().bytes[0] += 1;
                message.bytes_mut().extend([cx.exit_number() as u8, cx.user_area().bytes[0]]);
            }
        }
        Ok(ExitResponse::Ok)
    }
}

#[async_trait]
impl RetryExit for ScriptedExit {
    async fn retry(&mut self, _: &ChannelContext, _: &FailedPut) -> Result<RetryResponse, ExitError> {
        Ok(match self.act("retry").await? {
            "close" => RetryResponse::CloseChannel("as told".into()),
            "once" => RetryResponse::SuppressExit,
            "refuse" => RetryResponse::GiveUp,
            "nonsense" => RetryResponse::After(Duration::MAX),
            _ => RetryResponse::After(Duration::ZERO),
        })
    }
}

#[async_trait]
impl AutoDefinitionExit for ScriptedExit {
    async fn define(
        &mut self,
        _: &ChannelContext,
        _: &mut ChannelDefinition,
    ) -> Result<AutoDefinitionResponse, ExitError> {
        Ok(AutoDefinitionResponse::Refuse(self.act("define").await?.to_owned()))
    }
}

/// Creates a host in which [`ScriptedExit`] is registered under the MQSC keyword of each exit point.
fn host(limit: Duration) -> (ExitHost, Arc<Probe>) {
    let probe = Arc::<Probe>::default();
    let shared = Arc::clone(&probe);
    let make = move |data: &str| Ok(ScriptedExit { action: data.to_owned(), probe: Arc::clone(&shared) });
    let mut registry = Registry::with_shipped();
    registry
        .register_channel_exit("SCYEXIT", ChannelExitConstructor::security(make.clone()))
        .register_channel_exit("SENDEXIT", ChannelExitConstructor::segment(make.clone()))
        .register_channel_exit("RCVEXIT", ChannelExitConstructor::segment(make.clone()))
        .register_channel_exit("MREXIT", ChannelExitConstructor::retry(make.clone()))
        .register_channel_exit("CHADEXIT", ChannelExitConstructor::auto_definition(make.clone()))
        .register("MSGEXIT", move |config| Ok(Arc::new(make(&config.data)?)));
    (ExitHost::new(Arc::new(registry), Arc::new([]), limit), probe)
}

fn channel() -> ChannelContext {
    let address = Ipv4Addr::new(192, 0, 2, 7).into();
    ChannelContext { name: "IN".parse().unwrap(), partner: "SHOP7".parse().unwrap(), address, calls: false }
}

async fn start_scripted(
    host: &ExitHost,
    point: ExitPoint,
    actions: &[&str],
) -> Result<ChannelExits, ChannelExitError> {
    let named =
        actions.iter().map(|action| NamedExit { point, name: point.to_string(), data: (*action).to_owned() });
    host.start(channel(), named.collect()).await
}

async fn start_shipped(point: ExitPoint, name: &str, data: &str) -> Result<ChannelExits, ChannelExitError> {
    host(LONG).0.start(channel(), vec![NamedExit { point, name: name.into(), data: data.into() }]).await
}

fn segment(rest: &[u8]) -> BytesMut {
    [b"TSH ", &(8 + rest.len() as u32).to_be_bytes(), rest].concat()[..].into()
}

fn message() -> ExitMessage {
    TestMessage::to("Q", "QM").payload("").build()
}

fn failed_put(reason: Reason, count: u32) -> FailedPut {
    FailedPut { reason, count, retries_max: 2, interval: LONG, header: Mqxqh::default(), data: Bytes::new() }
}

async fn call(exits: &ChannelExits, point: ExitPoint) -> Result<(), ChannelExitError> {
    match point {
        Security => exits.security_end().await.map(drop),
        Message => exits.messages(vec![message()]).await.map(drop),
        Send | Receive => exits.segments(point, vec![segment(b"")], SEGMENT_BYTES).await.map(drop),
        Retry => exits.retry(failed_put(Reason::Q_FULL, 1)).await.map(drop),
        AutoDefinition => exits.define(ChannelDefinition::default()).await.map(drop),
    }
}

#[tokio::test]
async fn close_or_failure_ends_the_channel() {
    let (host, _) = host(LONG);
    for point in POINTS {
        for action in ["close", "panic", "nonsense"] {
            let outcome =
                call(&start_scripted(&host, point, &[action]).await.unwrap(), point).await.unwrap_err();
            let is_deliberate = action == "close" || (action, point) == ("nonsense", AutoDefinition);
            assert_eq!(matches!(outcome, ChannelExitError::Closed { .. }), is_deliberate, "{outcome}");
            assert!(outcome.to_string().contains(&format!("{point}('{point}')")), "{outcome}");
        }
    }
    let grown = call(&start_scripted(&host, Send, &["grow"]).await.unwrap(), Send).await.unwrap_err();
    assert!(grown.to_string().contains("100000 bytes"), "{grown}");
}

#[tokio::test]
#[expect(clippy::await_holding_lock, reason = "holding the lock is what blocks the exits")]
async fn hung_exit_uses_at_most_two_threads() {
    let (host, probe) = host(Duration::from_millis(500));
    let host = Arc::new(host);
    let _gate_guard = probe.gate.write().unwrap();
    let hang = |point| {
        let host = Arc::clone(&host);
        async move {
            for action in ["await", "block", "block"] {
                let exits = start_scripted(&host, point, &[action]).await.unwrap();
                let outcome = call(&exits, point).await;
                assert!(
                    matches!(outcome, Err(ChannelExitError::Failed { error: ExitError::Late { .. }, .. })),
                    "{outcome:?}"
                );
                exits.term().await;
            }
            let refused = start_scripted(&host, point, &["block"]).await.unwrap_err();
            assert!(refused.to_string().contains("have not returned"), "{refused}");
        }
    };
    POINTS.into_iter().map(hang).collect::<tokio::task::JoinSet<()>>().join_all().await;
}

#[tokio::test]
async fn segment_exits_run_in_list_order() {
    for point in [Send, Receive] {
        let (host, probe) = host(LONG);
        let exits = start_scripted(&host, point, &["a", "once", "b"]).await.unwrap();
        let out = exits.segments(point, vec![segment(b"1"), segment(b"2")], SEGMENT_BYTES).await.unwrap();
        assert_eq!(out, [segment(b"1ab"), segment(b"2ab")].concat());
        exits.term().await;
        assert_eq!(
            probe.calls.lock().unwrap().join(", "),
            "a init, once init, b init, a segment, once segment, b segment, a segment, b segment, a term, once term, b term"
        );
    }
}

#[tokio::test]
async fn each_exit_has_own_user_area() {
    let (host, _) = host(LONG);
    for _instance in 0..2 {
        let exits = start_scripted(&host, Message, &["count", "once", "count"]).await.unwrap();
        let passed = exits.messages(vec![message(), message()]).await.unwrap();
        assert_eq!(passed[1].as_ref().unwrap().payload().unwrap(), [1, 2, 3, 2]);
    }
}

#[tokio::test]
async fn suppressed_message_skips_later_exits() {
    for action in ["refuse", "fail"] {
        let exits = start_scripted(&host(LONG).0, Message, &[action, "panic"]).await.unwrap();
        let suppressed = exits.messages(vec![message()]).await.unwrap().remove(0).unwrap_err();
        assert_eq!(
            suppressed,
            SuppressedMessage { reason: Reason(268), why: "MSGEXIT('MSGEXIT'): as told".into() }
        );
    }
}

#[tokio::test]
async fn retry_delay_comes_from_exit_or_channel() {
    let (full, unknown) = (Reason::Q_FULL, Reason::UNKNOWN_OBJECT_NAME);
    for (action, reason, count, wait) in [
        (&[][..], full, 2, Some(LONG)),
        (&[], full, 3, None),
        (&[], Reason::PUT_INHIBITED, 1, Some(LONG)),
        (&[], Reason::STORAGE_MEDIUM_FULL, 1, Some(LONG)),
        (&[], unknown, 1, None),
        (&["again"], unknown, 9, Some(Duration::ZERO)),
        (&["refuse"], full, 1, None),
        (&["once"], full, 2, Some(LONG)),
        (&["once"], full, 3, None),
    ] {
        let exits = start_scripted(&host(LONG).0, Retry, action).await.unwrap();
        assert_eq!(
            exits.retry(failed_put(reason, count)).await.unwrap(),
            wait,
            "{action:?} {reason} {count}"
        );
    }
}

#[tokio::test]
async fn security_challenge_requires_response() {
    let (host, _) = host(LONG);
    for received in [&[][..], &[""], &["unasked"], &["", "ann"]] {
        let exits = start_scripted(&host, Security, &["ask"]).await.unwrap();
        for (number, message) in received.iter().enumerate() {
            let response = exits.security_message((*message).into()).await.unwrap();
            assert_eq!(response, (number == 0).then(|| "who?".into()));
        }
        assert_eq!(
            exits.security_end().await.ok(),
            (received.len() == 2).then(|| Some(UserId::truncated("ann"))),
            "{received:?}"
        );
    }
}

#[tokio::test]
async fn allow_partners_requires_match_on_every_list() {
    for (data, allowed) in [
        ("qmgr=HQ|SHOP*", true),
        ("qmgr=HQ", false),
        ("from=192.0.2.*", true),
        ("qmgr=* from=192.0.2.70", false),
    ] {
        let exits = start_shipped(Security, "allow-partners", data).await.unwrap();
        assert_eq!(exits.security_end().await.is_ok(), allowed, "{data}");
    }
    assert!(start_shipped(Security, "allow-partners", "").await.is_err());
    let misplaced = start_shipped(Security, "deflate", "").await.unwrap_err().to_string();
    assert!(misplaced.contains("known kinds are SCYEXIT, allow-partners"), "{misplaced}");
}

#[tokio::test]
async fn deflate_round_trips_within_reserved_space() {
    let mut state = 1_u64;
    let mut noise = std::iter::repeat_with(|| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    });
    for level in ["", "level=9"] {
        let (sender, receiver) = (
            start_shipped(Send, "deflate", level).await.unwrap(),
            start_shipped(Receive, "deflate", "").await.unwrap(),
        );
        let longest = (SEGMENT_BYTES - sender.space()) as usize - 8;
        for length in [0, 40, 41, 1_000, longest, 41, longest, 20_000, longest] {
            for plain in
                [segment(&vec![b'x'; length]), segment(&noise.by_ref().take(length).collect::<Vec<u8>>())]
            {
                let compressed = sender.segments(Send, vec![plain.clone()], SEGMENT_BYTES).await.unwrap();
                assert!(
                    receiver.segments(Receive, vec![compressed.into()], SEGMENT_BYTES).await.unwrap()
                        == plain,
                    "{level} {length}"
                );
            }
        }
        let bomb = sender.segments(Send, vec![segment(&[0; 500_000])], SEGMENT_BYTES).await.unwrap();
        assert!(receiver.segments(Receive, vec![bomb.into()], SEGMENT_BYTES).await.is_err());
    }
}
