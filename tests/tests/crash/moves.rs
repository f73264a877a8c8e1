//! Moves an offline device between two gateway processes. At each frame between them, one gateway is killed
//! or frozen, or the link is dropped.

use std::time::Duration;

use integration_tests::frames::Frames;
use integration_tests::ha::{Node, Nodes, Role};
use integration_tests::mq::Mq;
use integration_tests::peers::{Peers, SECRET_FILE, Switch, move_device};
use integration_tests::postgres::Cluster;
use integration_tests::service::Service;
use integration_tests::{tools, wait};
use mqe::frame::{Frame, PutOutcome};
use mqe::{DeviceMessage, Incarnation, SessionId, Uid};

use crate::GATEWAY;

const TIME: Duration = Duration::from_secs(60);
/// The number of frames in a move: ASK, BEGIN, one batch and END, each with its response.
const MOVE_FRAMES: usize = 8;

/// A device with two messages in doubt, of which it has stored one, a third message waiting, and a put that
/// it will repeat.
struct Case {
    name: String,
    frames: Frames,
    stored: Uid,
}

impl Case {
    fn new(gate: &Service, name: String) -> Self {
        give(gate, &name, &["stored", "in doubt", "waiting"]);
        let mut frames = Frames::connect(gate.devices(), &name, Incarnation(0), SessionId(0));
        let stored = frames.get(2)[0].0;
        assert_eq!(frames.put(1, &reading()), PutOutcome::Taken);
        Self { name, frames, stored }
    }

    /// Asserts that the device receives every message once and in order from gateway `home`, and that nothing
    /// remains on the other gateway.
    #[track_caller]
    fn check(self, gates: [&Service; 2], home: usize) {
        let Self { name, frames, stored } = self;
        let mut frames = Frames::resume(gates[home].devices(), frames.hello(&name), vec![stored]);
        let (uids, payloads): (Vec<_>, Vec<_>) = frames.get(3).into_iter().unzip();
        assert_eq!(payloads, ["in doubt", "waiting", "late"], "{name}");
        frames.send(&Frame::Confirm(uids));
        assert_eq!(frames.receive(), Frame::Confirmed { ended: 3 });
        assert_eq!(frames.put(1, &reading()), PutOutcome::Taken);
        wait::until("the end of forwarding", TIME, || {
            (gates[1 - home].device(&name)?["bytes"] == 0).then_some(())
        });
        let reports = gates.map(|gate| gate.device(&name).unwrap());
        let sum =
            |path| reports.iter().map(|report| report.pointer(path).unwrap().as_u64().unwrap()).sum::<u64>();
        assert_eq!(
            ["/bytes", "/counters/delivered", "/counters/put_taken"].map(sum),
            [0, 4, 1],
            "{reports:#?}"
        );
    }
}

fn reading() -> DeviceMessage {
    DeviceMessage::new("DEV.QUEUE.1".parse().unwrap(), "reading".into())
}

fn give(gate: &Service, device: &str, texts: &[&'static str]) {
    let mut app = Mq::connect(&gate.connect_options("DEV.APP.SVRCONN")).unwrap();
    for text in texts {
        app.put_one(&format!("ORDERS%{device}"), "GATE1", *text).unwrap();
    }
    gate.wait_until_handed_over();
}

/// Returns every combination of frame and fault. The short run uses one fault per frame.
fn cases(frames: usize) -> impl Iterator<Item = (usize, usize)> {
    let all = (0..frames).flat_map(|frame| [0, 1, 2].map(|blow| (frame, blow)));
    all.filter(|(frame, blow)| tools::full() || frame % 3 == *blow)
}

/// Kills and restarts the old gateway (0), the new gateway (1), or neither (2).
fn strike(peers: &mut Peers, blow: usize) {
    if let Some(gate) = peers.gates.get_mut(blow) {
        gate.kill();
        gate.restart();
    }
}

#[test]
fn row_a_kill_or_a_cut_at_any_frame_of_a_move_or_of_forwarding_leaves_exactly_one_copy() {
    let mut peers = Peers::start(GATEWAY);
    for (frame, blow) in cases(MOVE_FRAMES + 2) {
        let case = Case::new(&peers.gates[0], format!("DEV{frame}.{blow}"));
        let (name, trap) = (&case.name, peers.switch.hold_after(frame));
        if frame < MOVE_FRAMES {
            peers.move_device(0, &format!("{name} --to GATE2 --wait 0")).succeeded();
        } else {
            peers.move_device(0, &format!("{name} --to GATE2")).succeeded();
            give(&peers.gates[0], name, &["late"]);
        }
        let held = trap.recv_timeout(TIME).unwrap();
        if frame < MOVE_FRAMES {
            give(&peers.gates[0], name, &["late"]);
        }
        strike(&mut peers, blow);
        drop(held);
        wait::until("the end of the move", TIME, || {
            (peers.gates[0].device(name)?["moving"]["state"] == "moved").then_some(())
        });
        case.check(peers.gates.each_ref(), 1);
    }
}

#[test]
fn row_a_kill_or_a_cut_at_any_frame_of_an_abandoned_move_leaves_exactly_one_copy() {
    let mut peers = Peers::start(GATEWAY);
    // ASK and ABANDON with their responses, then the move back.
    for (frame, blow) in cases(4 + MOVE_FRAMES) {
        let case = Case::new(&peers.gates[0], format!("DEV{frame}.{blow}"));
        // The other gateway has received the batch, and its response is lost.
        let (name, trap) = (&case.name, peers.switch.hold_after(5));
        peers.move_device(0, &format!("{name} --to GATE2 --wait 0")).succeeded();
        let held = trap.recv_timeout(TIME).unwrap();
        give(&peers.gates[0], name, &["late"]);
        peers.move_device(0, &format!("{name} --abandon --wait 0")).succeeded();
        let trap = peers.switch.hold_after(frame);
        drop(held);
        let held = trap.recv_timeout(TIME).unwrap();
        strike(&mut peers, blow);
        drop(held);
        wait::until("the end of the move back", TIME, || {
            (peers.gates[1].device(name)?["moving"]["state"] == "moved").then_some(())
        });
        case.check(peers.gates.each_ref(), 0);
    }
}

/// Starts GATE1 and GATE2 with two nodes each.
fn with_standbys(cluster: &Cluster, switch: &Switch) -> [Nodes; 2] {
    let services = [(); 2].map(|()| [(); 2].map(|()| Service::prepare(GATEWAY)));
    let addresses = services.each_ref().map(|nodes| nodes.each_ref().map(Service::devices));
    let mut sides = [("GATE1", "GATE2", addresses[1]), ("GATE2", "GATE1", addresses[0])].into_iter();
    services.map(|nodes| {
        let (own, other, [a, b]) = sides.next().unwrap();
        let config = format!(
            "[gateway]\nname = '{own}'\n[[peer]]\nname = '{other}'\naddress = '{},{}'\n\
             address_for_devices = '{a},{b}'\nsecret_file = '{SECRET_FILE}'",
            switch.to(a),
            switch.to(b)
        );
        Nodes::start_all(nodes.into_iter().zip(["a", "b"]).map(|(service, name)| {
            std::fs::write(service.folder().join(SECRET_FILE), "s".repeat(32)).unwrap();
            Node::new(service.named("QM1", own), cluster, name, &config)
        }))
    })
}

#[test]
fn row_an_active_node_that_is_frozen_at_any_frame_of_a_move_leaves_exactly_one_copy() {
    let Some(cluster) = Cluster::start(0) else { return };
    let switch = Switch::default();
    let mut gates = with_standbys(&cluster, &switch);
    let all = (0..MOVE_FRAMES).flat_map(|frame| [(frame, 0), (frame, 1)]);
    // The short run freezes the sender before it receives the response to the batch, and the receiver before
    // it receives END.
    for (frame, side) in all.filter(|case| tools::full() || [(5, 0), (6, 1)].contains(case)) {
        let mut active = gates.each_mut().map(Nodes::active);
        let old = &gates[0][active[0]];
        let case = Case::new(old, format!("DEV{frame}.{side}"));
        let (name, trap) = (&case.name, switch.hold_after(frame));
        move_device(old, &format!("{name} --to GATE2 --wait 0")).succeeded();
        let held = trap.recv_timeout(TIME).unwrap();
        give(old, name, &["late"]);

        let frozen = active[side];
        gates[side][frozen].freeze();
        // The frozen node finds this frame, or the response to it, when it resumes.
        held.send(()).unwrap();
        active[side] = gates[side].active();
        gates[side][frozen].resume();
        gates[side][frozen].wait_until(Role::Standby);
        let serving = [0, 1].map(|side| &*gates[side][active[side]]);
        wait::until("the end of the move", TIME, || {
            (serving[0].device(name)?["moving"]["state"] == "moved").then_some(())
        });
        case.check(serving, 1);
    }
}
