//! Fault injection tests: each protocol exchange is interrupted at every step, by every kind of fault.
//!
//! A put takes a single exchange (exactly-once.md#device-to-mq), so its cases are: the put or its response is
//! lost, the device's record of the response is lost, and the put is refused.

use super::pair::{Decide, Pair, Puts};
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
fn first(bytes: &std::collections::VecDeque<u8>) -> usize {
    4 + u32::from_be_bytes(std::array::from_fn(|at| bytes[at])) as usize
}

/// Performs the smallest possible step: one write to either disk, or one frame in either direction. Records
/// the type of the request in transit in `request`.
fn step(pair: &mut Pair, conn: ConnId, request: &mut Option<u8>) -> bool {
    if pair.sync() {
        return true;
    }
    let link = &pair.links[&conn];
    if !link.down.is_empty() {
        pair.carry_down(conn, first(&link.down));
    } else if !pair.letters.is_empty() {
        pair.finish_letter();
    } else if !pair.device_sync(0) {
        let up = &pair.links[&conn].up;
        let Some(kind) = up.get(4).copied() else { return false };
        if request.replace(kind) == Some(kind) {
            pair.carry_up(conn, first(up));
        }
    }
    true
}

/// Runs an exchange of two messages and two puts, and injects each fault at every step from a request of type
/// `kind` until the next request of another type.
fn check(kind: u8, decide: Decide, puts: Puts) {
    let faults: [fn(&mut Pair); 4] = [
        |pair| pair.give_up(0),
        |pair| pair.gateway_sees_end(pair.devices[0].conn.unwrap()),
        |pair| pair.crash_device(0),
        Pair::crash_gateway,
    ];
    let mut broken = 0;
    'all: for steps in 0.. {
        for fault in faults {
            let mut pair = Pair::new();
            for number in [1, 2] {
                pair.give(number, 0);
                pair.put(0, number);
            }
            pair.settle();
            (pair.devices[0].decide, pair.puts) = (decide, puts);
            let (conn, mut request) = (pair.connect(0), None);
            // Limit the steps, because released messages are redelivered indefinitely.
            if steps == 60 || !(0..steps).all(|_| step(&mut pair, conn, &mut request)) {
                break 'all;
            }
            if request != Some(kind) {
                break;
            }
            broken += 1;
            fault(&mut pair);
            if decide == Decide::Release {
                pair.devices[0].decide = Decide::Store;
            }
            pair.connect(0);
            pair.settle();
            let both = |is: bool| if is { vec![1, 2] } else { vec![] };
            assert_eq!(
                (pair.have(0), pair.in_mq()),
                (both(decide != Decide::Reject), both(puts == Puts::Take)),
                "step {steps}"
            );
            let count = |counter| pair.view().counters.get(counter);
            assert_eq!(count(Counter::Delivered) + pair.dead_letters() as u64, 2, "step {steps}");
            assert_eq!(count(Counter::PutTaken) + count(Counter::PutRefused), 2, "step {steps}");
            assert!(pair.devices[0].machine.is_settled() && pair.area.bytes() == 0, "step {steps}");
        }
    }
    assert!(broken >= 4 * faults.len(), "{broken}");
}

#[test]
fn matrix_2_2_a_put_or_its_answer_or_the_note_of_that_is_lost() {
    check(PUT, Decide::Store, Puts::Take);
}

#[test]
fn matrix_2_2_a_put_that_comes_to_nothing_stays_so() {
    check(PUT, Decide::Store, Puts::Refuse);
}

#[test]
fn matrix_2_8_step_0_hello() {
    check(HELLO, Decide::Store, Puts::Take);
}

#[test]
fn matrix_2_8_step_1_resume() {
    check(RESUME, Decide::Store, Puts::Take);
}

#[test]
fn matrix_2_8_steps_2_3_and_6_get_store_and_poll() {
    check(GET, Decide::Store, Puts::Take);
}

#[test]
fn matrix_2_8_steps_4_and_5_confirm_and_forget() {
    check(CONFIRM, Decide::Store, Puts::Take);
}

#[test]
fn matrix_2_8_reject() {
    check(REJECT, Decide::Reject, Puts::Take);
}

#[test]
fn matrix_2_8_release() {
    check(RELEASE, Decide::Release, Puts::Take);
}
