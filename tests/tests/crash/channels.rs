//! Kills queue managers with SIGKILL while their channels carry messages, at each step of a batch and at
//! random. Every message must arrive once and in order, without an operator having to resolve a batch.

use std::time::{Duration, Instant};

use integration_tests::fault_proxy::{Fault, FaultProxy};
use integration_tests::linked::{Channel, ChannelKind, app, queue_manager};
use integration_tests::mq::persistent;
use integration_tests::seed::Seed;
use integration_tests::service::Service;
use integration_tests::{tools, wait};
use mq_wire::{GetOptions, OpenOptions, PutOptions};
use rand::RngExt;

use crate::GATEWAY;

const TIMEOUT: Duration = Duration::from_secs(120);
/// The number of messages put between two kills. They form one unit of work, so either all of them are stored
/// or none.
const UNIT_MESSAGES: usize = 40;

/// The segment that is in flight when the fault occurs. Three messages are sent, in batches of two.
#[derive(Debug, Clone, Copy)]
enum Step {
    /// The n-th message.
    Message(u32),
    /// The n-th confirmation.
    Confirmation(u32),
}

#[suite::long]
#[test]
fn survives_fault_with_data_in_flight() {
    check_faults_at(Step::Message(1), 0);
}

#[suite::long]
#[test]
fn survives_fault_with_confirm_request_in_flight() {
    check_faults_at(Step::Message(2), 1);
}

#[test]
fn survives_fault_after_receiver_commit() {
    check_faults_at(Step::Confirmation(1), 2);
}

#[suite::long]
#[test]
fn survives_fault_after_sender_commit() {
    check_faults_at(Step::Message(3), 3);
}

/// Runs each kind of channel up to `step`, and then drops the link, kills either end, or kills both. A
/// short run gives each kind one of these faults, which `rotation` selects.
fn check_faults_at(step: Step, rotation: usize) {
    let mut ends = ["QM.ONE", "QM.TWO"].map(|name| queue_manager(GATEWAY, name));
    ends.iter_mut().for_each(Service::restart);
    let proxies = ends.each_ref().map(|end| FaultProxy::start(end.mq()).unwrap());
    for (number, channel @ Channel { name, kind }) in Channel::ALL.into_iter().enumerate() {
        channel.define(&ends[0], proxies[0].address(), &ends[1], proxies[1].address(), "BATCHSZ(2)");
        let sender_connects = kind != ChannelKind::ServerRequester;
        let proxy = &proxies[usize::from(sender_connects)];
        let fault = match (step, sender_connects) {
            (Step::Message(n), true) | (Step::Confirmation(n), false) => Fault::HoldRequest(n),
            (Step::Message(n), false) | (Step::Confirmation(n), true) => Fault::HoldFromServer(n),
        };
        // Waits until all messages are sent and confirmed. A requester does not reconnect automatically, so
        // it is started again.
        let settle = |[one, two]: &[Service; 2]| {
            wait::until(&format!("{name} to be idle"), TIMEOUT, || {
                if kind.is_receiver_initiated() {
                    channel.start(one, two);
                }
                let is_running = |end: &Service| {
                    end.try_mqsc(&format!("DISPLAY CHSTATUS({name})")).0.contains("STATUS(RUNNING)")
                };
                let queue = one.mqsc("DISPLAY QSTATUS(QM.TWO) CURDEPTH UNCOM");
                (queue.contains("CURDEPTH(0)")
                    && queue.contains("UNCOM(NO)")
                    && is_running(one)
                    && is_running(two))
                .then_some(())
            });
        };
        channel.start(&ends[0], &ends[1]);
        settle(&ends);
        for victims in tools::sample([0..0, 0..1, 1..2, 0..2], number + rotation, 4) {
            proxy.arm(fault, None);
            put_numbers(&ends[0], "QM.TWO", 0..3);
            let held = proxy.wait_for_held(TIMEOUT);
            ends[victims.clone()].iter_mut().for_each(Service::kill);
            drop(held);
            ends[victims.clone()].iter_mut().for_each(Service::restart);
            settle(&ends);
            let mut received = Vec::new();
            get_numbers(&ends[1], &mut received, Duration::ZERO);
            assert_eq!(received, [0, 1, 2], "{name}, {victims:?} killed");
        }
        ends[0].mqsc(&format!("STOP CHANNEL({name}) STATUS(INACTIVE)"));
        channel.wait_until(&ends[0], "INACTIVE");
    }
}

#[suite::long]
#[test]
fn channel_chain_delivers_exactly_once_across_kills() {
    let seed = Seed::new("crash_channels");
    let mut rng = seed.rng();
    let kills = tools::count(300, 6);
    let mut chain = ["QM.ONE", "QM.TWO", "QM.THREE"].map(|name| queue_manager(GATEWAY, name));
    chain.iter_mut().for_each(Service::restart);
    for (name, from, to) in [("ONE.TWO", 0, 1), ("TWO.THREE", 1, 2)] {
        let (from, to) = (&chain[from], &chain[to]);
        let channel = Channel { name, kind: ChannelKind::SenderReceiver };
        channel.define(from, from.mq(), to, to.mq(), "BATCHSZ(7)");
        channel.start(from, to);
    }
    chain[0].mqsc("DEFINE QREMOTE(QM.THREE) RQMNAME(QM.THREE) XMITQ(QM.TWO)");
    let started = Instant::now();
    let (mut put, mut received) = (0, Vec::new());
    for _ in 0..kills {
        // Do not kill during the put, because only the channels are under test.
        put_numbers(&chain[0], "QM.THREE", put..put + UNIT_MESSAGES);
        put += UNIT_MESSAGES;
        wait::pause(Duration::from_micros(rng.random_range(0..60_000)));
        let victim = &mut chain[rng.random_range(0..3)];
        victim.kill();
        victim.restart();
        get_numbers(&chain[2], &mut received, Duration::ZERO);
    }
    wait::until("the last message", TIMEOUT, || {
        get_numbers(&chain[2], &mut received, Duration::from_millis(200));
        (received.len() >= put).then_some(())
    });
    eprintln!("crash_channels: {kills} kills, {put} messages in {:?}", started.elapsed());
    let expected: Vec<usize> = (0..put).collect();
    assert!(
        received == expected,
        "lost, duplicated or out of order: {:?}",
        first_difference(&received, &expected)
    );
    for service in &chain {
        assert!(!service.log().contains("AMQ9526"), "{}", service.log());
    }
}

/// Puts one message for each number, in one unit of work.
pub(crate) fn put_numbers(first: &Service, q_mgr: &str, numbers: std::ops::Range<usize>) {
    let mut app = app(first);
    let handle = app.open("DEV.QUEUE.1", q_mgr, OpenOptions::OUTPUT).unwrap();
    for number in numbers {
        app.put(handle, persistent(), PutOptions::SYNCPOINT, number.to_string()).unwrap();
    }
    app.commit().unwrap();
}

/// Gets all available messages, and appends their numbers to `received`.
pub(crate) fn get_numbers(last: &Service, received: &mut Vec<usize>, wait: Duration) {
    let mut app = app(last);
    let handle = app.open("DEV.QUEUE.1", "", OpenOptions::INPUT_SHARED).unwrap();
    while let Some(message) = app.get(handle, GetOptions::NO_SYNCPOINT, wait).unwrap() {
        received.push(String::from_utf8(message.data.to_vec()).unwrap().parse().unwrap());
    }
}

fn first_difference(received: &[usize], expected: &[usize]) -> Option<(usize, Option<usize>)> {
    let differs = |(at, number): (usize, &usize)| {
        (received.get(at) != Some(number)).then(|| (at, received.get(at).copied()))
    };
    expected.iter().enumerate().find_map(differs)
}
