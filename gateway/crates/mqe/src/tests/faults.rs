//! Fault injection tests: each protocol exchange is interrupted at every step, by every kind of fault.
//!
//! A put takes a single exchange (exactly-once.md#device-to-mq), so its cases are: the put or its response is
//! lost, the device's record of the response is lost, and the put is refused.

use super::pair::{Decision, Pair, PutMode};
use crate::ConnId;
use crate::area::Counter;

const HELLO: u8 = 1;
const RESUME: u8 = 2;
const GET: u8 = 3;
const CONFIRM: u8 = 4;
const REJECT: u8 = 5;
const RELEASE: u8 = 6;
const PUT: u8 = 7;

/// Returns the length of the first frame, including its length field.
fn first_frame_len(bytes: &std::collections::VecDeque<u8>) -> usize {
    4 + u32::from_be_bytes(std::array::from_fn(|at| bytes[at])) as usize
}

/// Performs the smallest possible step: one write to either disk, or one frame in either direction. Records
/// the type of the request in transit in `request`.
fn step(pair: &mut Pair, conn: ConnId, request: &mut Option<u8>) -> bool {
    if pair.sync() {
        return true;
    }
    let link = &pair.links[&conn];
    if !link.to_device.is_empty() {
        pair.transmit_to_device(conn, first_frame_len(&link.to_device));
    } else if !pair.pending_reports.is_empty() {
        pair.send_pending_report();
    } else if !pair.device_sync(0) {
        let up = &pair.links[&conn].to_gateway;
        let Some(kind) = up.get(4).copied() else { return false };
        if request.replace(kind) == Some(kind) {
            pair.transmit_to_gateway(conn, first_frame_len(up));
        }
    }
    true
}

/// Runs an exchange of two messages and two puts, and injects each fault at every step from a request of type
/// `kind` until the next request of another type.
fn check(kind: u8, decision: Decision, put_mode: PutMode) {
    let faults: [fn(&mut Pair); 4] = [
        |pair| pair.close_at_device(0),
        |pair| pair.close_at_gateway(pair.devices[0].conn.unwrap()),
        |pair| pair.crash_device(0),
        Pair::crash_gateway,
    ];
    let mut injected = 0;
    'all: for steps in 0.. {
        for fault in faults {
            let mut pair = Pair::new();
            for number in [1, 2] {
                pair.enqueue(number, 0);
                pair.put(0, number);
            }
            pair.run_until_idle();
            (pair.devices[0].decision, pair.put_mode) = (decision, put_mode);
            let (conn, mut request) = (pair.connect(0), None);
            // Limit the steps, because released messages are redelivered indefinitely.
            if steps == 60 || !(0..steps).all(|_| step(&mut pair, conn, &mut request)) {
                break 'all;
            }
            if request != Some(kind) {
                break;
            }
            injected += 1;
            fault(&mut pair);
            if decision == Decision::Release {
                pair.devices[0].decision = Decision::Store;
            }
            pair.connect(0);
            pair.run_until_idle();
            let both_if = |condition: bool| if condition { vec![1, 2] } else { vec![] };
            assert_eq!(
                (pair.received(0), pair.messages_in_mq()),
                (both_if(decision != Decision::Reject), both_if(put_mode == PutMode::Accept)),
                "step {steps}"
            );
            let count = |counter| pair.view().counters.get(counter);
            assert_eq!(count(Counter::Delivered) + pair.dead_letters() as u64, 2, "step {steps}");
            assert_eq!(count(Counter::PutTaken) + count(Counter::PutRefused), 2, "step {steps}");
            assert!(pair.devices[0].endpoint.is_settled() && pair.area.bytes() == 0, "step {steps}");
        }
    }
    assert!(injected >= 4 * faults.len(), "{injected}");
}

#[test]
fn accepted_put_survives_faults() {
    check(PUT, Decision::Store, PutMode::Accept);
}

#[test]
fn refused_put_stays_refused_after_faults() {
    check(PUT, Decision::Store, PutMode::Refuse);
}

#[test]
fn recovers_from_faults_during_hello() {
    check(HELLO, Decision::Store, PutMode::Accept);
}

#[test]
fn recovers_from_faults_during_resume() {
    check(RESUME, Decision::Store, PutMode::Accept);
}

#[test]
fn recovers_from_faults_during_get() {
    check(GET, Decision::Store, PutMode::Accept);
}

#[test]
fn recovers_from_faults_during_confirm() {
    check(CONFIRM, Decision::Store, PutMode::Accept);
}

#[test]
fn recovers_from_faults_during_reject() {
    check(REJECT, Decision::Reject, PutMode::Accept);
}

#[test]
fn recovers_from_faults_during_release() {
    check(RELEASE, Decision::Release, PutMode::Accept);
}
