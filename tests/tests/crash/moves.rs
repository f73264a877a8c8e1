//! Moves an offline device between two gateway processes. At each frame between them, one gateway is killed
//! or frozen, or the link is dropped.

use std::time::Duration;

use integration_tests::frames::FrameClient;
use integration_tests::ha::{Node, Nodes, Role};
use integration_tests::mq::Mq;
use integration_tests::peers::{LinkProxy, Peers, SECRET_FILE, move_device};
use integration_tests::postgres::Cluster;
use integration_tests::service::Service;
use integration_tests::{tools, wait};
use mqe::frame::{Frame, PutOutcome};
use mqe::{DeviceMessage, Incarnation, SessionId, Uid};

use crate::GATEWAY;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The number of frames in a move: ASK, BEGIN, one batch and END, each with its response.
const MOVE_FRAMES: usize = 8;

/// A device with two messages in doubt, of which it has stored one, a third message waiting, and a put that
/// it will repeat.
struct MovingDevice {
    name: String,
    frames: FrameClient,
    stored: Uid,
}

impl MovingDevice {
    fn new(gateway: &Service, name: String) -> Self {
        put_for_device(gateway, &name, &["stored", "in doubt", "waiting"]);
        let mut frames = FrameClient::connect(gateway.devices(), &name, Incarnation(0), SessionId(0));
        let stored = frames.get(2)[0].0;
        assert_eq!(frames.put(1, &sensor_reading()), PutOutcome::Taken);
        Self { name, frames, stored }
    }

    /// Asserts that the device receives every message once and in order from gateway `home`, and that nothing
    /// remains on the other gateway.
    #[track_caller]
    fn check(self, gateways: [&Service; 2], home: usize) {
        let Self { name, frames, stored } = self;
        let mut frames = FrameClient::resume(gateways[home].devices(), frames.hello(&name), vec![stored]);
        let (uids, payloads): (Vec<_>, Vec<_>) = frames.get(3).into_iter().unzip();
        assert_eq!(payloads, ["in doubt", "waiting", "late"], "{name}");
        frames.send(&Frame::Confirm(uids));
        assert_eq!(frames.receive(), Frame::Confirmed { ended: 3 });
        assert_eq!(frames.put(1, &sensor_reading()), PutOutcome::Taken);
        wait::until("the end of forwarding", TIMEOUT, || {
            (gateways[1 - home].device(&name)?["bytes"] == 0).then_some(())
        });
        let reports = gateways.map(|gateway| gateway.device(&name).unwrap());
        let sum =
            |path| reports.iter().map(|report| report.pointer(path).unwrap().as_u64().unwrap()).sum::<u64>();
        assert_eq!(
            ["/bytes", "/counters/delivered", "/counters/put_taken"].map(sum),
            [0, 4, 1],
            "{reports:#?}"
        );
    }
}

fn sensor_reading() -> DeviceMessage {
    DeviceMessage::new("DEV.QUEUE.1".parse().unwrap(), "reading".into())
}

fn put_for_device(gateway: &Service, device: &str, texts: &[&'static str]) {
    let mut app = Mq::connect(&gateway.connect_options("DEV.APP.SVRCONN")).unwrap();
    for text in texts {
        app.put_one(&format!("ORDERS%{device}"), "GATE1", *text).unwrap();
    }
    gateway.wait_until_transferred();
}

/// Returns every combination of frame and fault. The short run uses one fault per frame.
fn cases(frames: usize) -> impl Iterator<Item = (usize, usize)> {
    let all = (0..frames).flat_map(|frame| [0, 1, 2].map(|victim| (frame, victim)));
    all.filter(|(frame, victim)| tools::is_full_run() || frame % 3 == *victim)
}

/// Kills and restarts the old gateway (0), the new gateway (1), or neither (2).
fn kill_gateway(peers: &mut Peers, victim: usize) {
    if let Some(gateway) = peers.gateways.get_mut(victim) {
        gateway.kill();
        gateway.restart();
    }
}

#[test]
fn move_survives_fault_at_any_frame() {
    let mut peers = Peers::start(GATEWAY);
    for (frame, victim) in cases(MOVE_FRAMES + 2) {
        let case = MovingDevice::new(&peers.gateways[0], format!("DEV{frame}.{victim}"));
        let (name, hold) = (&case.name, peers.proxy.hold_after(frame));
        if frame < MOVE_FRAMES {
            peers.move_device(0, &format!("{name} --to GATE2 --wait 0")).assert_success();
        } else {
            peers.move_device(0, &format!("{name} --to GATE2")).assert_success();
            put_for_device(&peers.gateways[0], name, &["late"]);
        }
        let held = hold.recv_timeout(TIMEOUT).unwrap();
        if frame < MOVE_FRAMES {
            put_for_device(&peers.gateways[0], name, &["late"]);
        }
        kill_gateway(&mut peers, victim);
        drop(held);
        wait::until("the end of the move", TIMEOUT, || {
            (peers.gateways[0].device(name)?["moving"]["state"] == "moved").then_some(())
        });
        case.check(peers.gateways.each_ref(), 1);
    }
}

#[suite::long]
#[test]
fn abandoned_move_survives_fault_at_any_frame() {
    let mut peers = Peers::start(GATEWAY);
    // ASK and ABANDON with their responses, then the move back.
    for (frame, victim) in cases(4 + MOVE_FRAMES) {
        let case = MovingDevice::new(&peers.gateways[0], format!("DEV{frame}.{victim}"));
        // The other gateway has received the batch, and its response is lost.
        let (name, hold) = (&case.name, peers.proxy.hold_after(5));
        peers.move_device(0, &format!("{name} --to GATE2 --wait 0")).assert_success();
        let held = hold.recv_timeout(TIMEOUT).unwrap();
        put_for_device(&peers.gateways[0], name, &["late"]);
        peers.move_device(0, &format!("{name} --abandon --wait 0")).assert_success();
        let hold = peers.proxy.hold_after(frame);
        drop(held);
        let held = hold.recv_timeout(TIMEOUT).unwrap();
        kill_gateway(&mut peers, victim);
        drop(held);
        wait::until("the end of the move back", TIMEOUT, || {
            (peers.gateways[1].device(name)?["moving"]["state"] == "moved").then_some(())
        });
        case.check(peers.gateways.each_ref(), 0);
    }
}

/// Starts GATE1 and GATE2 with two nodes each.
fn start_peers_with_standbys(cluster: &Cluster, proxy: &LinkProxy) -> [Nodes; 2] {
    let services = [(); 2].map(|()| [(); 2].map(|()| Service::prepare(GATEWAY)));
    let addresses = services.each_ref().map(|nodes| nodes.each_ref().map(Service::devices));
    let mut sides = [("GATE1", "GATE2", addresses[1]), ("GATE2", "GATE1", addresses[0])].into_iter();
    services.map(|nodes| {
        let (own, other, [a, b]) = sides.next().unwrap();
        let config = format!(
            "[gateway]\nname = '{own}'\n[[peer]]\nname = '{other}'\naddress = '{},{}'\n\
             address_for_devices = '{a},{b}'\nsecret_file = '{SECRET_FILE}'",
            proxy.forward_to(a),
            proxy.forward_to(b)
        );
        Nodes::start_all(nodes.into_iter().zip(["a", "b"]).map(|(service, name)| {
            std::fs::write(service.folder().join(SECRET_FILE), "s".repeat(32)).unwrap();
            Node::new(service.with_names("QM1", own), cluster, name, &config)
        }))
    })
}

#[suite::postgres]
#[test]
fn move_survives_frozen_active_node() {
    let cluster = Cluster::start(0);
    let proxy = LinkProxy::default();
    let mut gateways = start_peers_with_standbys(&cluster, &proxy);
    let all = (0..MOVE_FRAMES).flat_map(|frame| [(frame, 0), (frame, 1)]);
    // The short run freezes the sender before it receives the response to the batch, and the receiver before
    // it receives END.
    for (frame, side) in all.filter(|case| tools::is_full_run() || [(5, 0), (6, 1)].contains(case)) {
        let mut active = gateways.each_mut().map(Nodes::active);
        let old = &gateways[0][active[0]];
        let case = MovingDevice::new(old, format!("DEV{frame}.{side}"));
        let (name, hold) = (&case.name, proxy.hold_after(frame));
        move_device(old, &format!("{name} --to GATE2 --wait 0")).assert_success();
        let held = hold.recv_timeout(TIMEOUT).unwrap();
        put_for_device(old, name, &["late"]);

        let frozen = active[side];
        gateways[side][frozen].freeze();
        // The frozen node finds this frame, or the response to it, when it resumes.
        held.send(()).unwrap();
        active[side] = gateways[side].active();
        gateways[side][frozen].resume();
        gateways[side][frozen].wait_until(Role::Standby);
        let serving = [0, 1].map(|side| &*gateways[side][active[side]]);
        wait::until("the end of the move", TIMEOUT, || {
            (serving[0].device(name)?["moving"]["state"] == "moved").then_some(())
        });
        case.check(serving, 1);
    }
}
