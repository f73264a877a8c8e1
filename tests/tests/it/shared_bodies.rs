//! The copies of a group message keep one body wherever they go, and it counts once towards the limit.

use std::time::Duration;

use integration_tests::frames::FrameClient;
use integration_tests::linked::app;
use integration_tests::service::Service;
use integration_tests::wait;
use mq_wire::Reason;
use mqe::frame::Frame;
use mqe::{Incarnation, SessionId};

use crate::groups::{fails, start, succeeds, wait_for_copies};
use crate::run_tool;
use crate::written_bytes::pull;

const SHOPS: u64 = 12;
const DEAD_LETTERS: &str = "DEV.DEAD.LETTER.QUEUE";
const ADD_SHOPS: &str = "devices add $(seq -f SHOP%g 12)";
/// The lengths of a body in a segment, and of one in a file.
const LENGTHS: [usize; 2] = [300_000, 1_200_000];

fn body(length: usize) -> String {
    (0..length / 10).map(|number| format!("{number:10}")).collect()
}

/// Sends a body with a property, so that headers precede it on MQ queues.
fn send_to_all(gateway: &Service, length: usize) {
    std::fs::write(gateway.folder().join("body"), body(length)).unwrap();
    succeeds(gateway, "amqsput UPDATE%/all GATE1 --persistent --file body --property version=2", "");
}

/// Waits until the devices and the dead-letter queue have these numbers of messages. Checks that the store has the
/// body at most twice, and restarts, so that the next step begins in a segment without it.
#[track_caller]
fn assert_shared(gateway: &mut Service, length: usize, waiting: u64, dead_letters: u64) {
    wait::until("the messages", Duration::from_secs(60), || {
        gateway.wait_until_transferred();
        let area = &gateway.status()["area"];
        (area["messages"] == waiting && area["owed"] == 0 && gateway.depth(DEAD_LETTERS) == dead_letters)
            .then_some(())
    });
    let store = &gateway.status()["store"];
    let stored = store["live_bytes"].as_u64().unwrap() + store["body_bytes"].as_u64().unwrap();
    assert!(stored < 3 * length as u64, "{stored} bytes for a body of {length}");
    gateway.stop().assert_success();
    gateway.restart();
}

#[suite::long]
#[test]
fn retried_dead_letters_share_their_body() {
    for length in LENGTHS {
        let mut gateway = start(&[]);
        succeeds(&gateway, &format!("{ADD_SHOPS} && gw devices disable 'SHOP*' --intake refuse"), "");
        send_to_all(&gateway, length);
        assert_shared(&mut gateway, length, 0, SHOPS);
        assert!(run_tool(&gateway, &["re-drive"]).contains("12 put"));
        assert_shared(&mut gateway, length, 0, SHOPS);
        succeeds(&gateway, "devices enable 'SHOP*' && gw dead-letters retry --all", "");
        assert_shared(&mut gateway, length, SHOPS, 0);
        for shop in 1..=SHOPS {
            let mut device =
                FrameClient::connect(gateway.devices(), &format!("SHOP{shop}"), Incarnation(0), SessionId(0));
            let uid = device.get(1)[0].0;
            device.send(&Frame::Reject { uid, reason: Reason::FORMAT_ERROR });
            assert!(matches!(device.receive(), Frame::Rejected(..)));
        }
        assert_shared(&mut gateway, length, 0, SHOPS);
        assert!(run_tool(&gateway, &["re-drive"]).contains("12 put"));
        assert_shared(&mut gateway, length, SHOPS, 0);
    }
}

#[test]
fn returned_and_parked_copies_share_their_body() {
    for length in LENGTHS {
        let mut gateway = start(&[]);
        succeeds(&gateway, ADD_SHOPS, "");
        send_to_all(&gateway, length);
        assert_shared(&mut gateway, length, SHOPS, 0);
        succeeds(&gateway, "devices remove 'SHOP*' --mode return --yes", "");
        assert_shared(&mut gateway, length, 0, SHOPS);
        assert!(run_tool(&gateway, &["re-drive"]).contains("12 put"));
        wait::until("the parked copies", Duration::from_secs(60), || {
            (gateway.status()["area"]["parked"] == SHOPS).then_some(())
        });
        succeeds(&gateway, ADD_SHOPS, "");
        assert_shared(&mut gateway, length, SHOPS, 0);
        assert!(pull(&gateway, "SHOP7", 1) == [body(length)]);
    }
}

/// The limit has space for the shared body and one more message.
#[suite::long]
#[test]
fn delivered_messages_do_not_count_towards_limit() {
    for length in LENGTHS {
        let mut gateway = start(&[&format!("[devices]\ntotal_bytes_max = {}\n", length * 5 / 2)]);
        succeeds(&gateway, ADD_SHOPS, "");
        send_to_all(&gateway, length);
        wait_for_copies(&gateway, SHOPS);
        // Messages on queues do not count either.
        (0..3).for_each(|_| _ = app(&gateway).put_one("DEV.QUEUE.1", "", body(length)).unwrap());
        pull(&gateway, "SHOP1", 1);
        for round in 0..4 {
            succeeds(&gateway, "send SHOP1 ORDERS --file body", "");
            fails(&gateway, "send SHOP2 ORDERS --file body", "total_bytes_max");
            pull(&gateway, "SHOP1", 1);
            if round == 1 {
                gateway.stop().assert_success();
                gateway.restart();
            }
        }
    }
}
