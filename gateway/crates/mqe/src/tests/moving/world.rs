//! A test harness with four gateways, links between them that advance step by step, and one device that
//! follows redirects.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use mq_wire::QMgrName;
use store::Position;

use crate::area::{Counter, MoveError, Role};
use crate::peer::{self, Answer};
use crate::tests::pair::{Pair, message, name};
use crate::{ConnId, StoreIdentity};

pub(super) const A: usize = 0;
pub(super) const B: usize = 1;
pub(super) const C: usize = 2;
pub(super) const D: usize = 3;
const GATES: usize = 4;

/// The data in transit on a link, and the position that must be durable before it is delivered.
enum Flight {
    Requests(Bytes, Position),
    Answers(Vec<u8>, Position),
}

#[derive(Default)]
struct Link {
    number: u64,
    flight: Option<Flight>,
    /// A request that was sent on a link that has since closed, with that link's number. It may still arrive.
    late: Option<(u64, Bytes)>,
}

pub(super) struct World {
    pub(super) gates: [Pair; GATES],
    links: BTreeMap<(usize, usize), Link>,
    /// The index of the gateway whose `Pair` currently holds the device.
    pub(super) at: usize,
    pub(super) in_outbox: bool,
}

pub(super) fn gate(index: usize) -> QMgrName {
    QMgrName::new(&format!("GATE{index}")).unwrap()
}

impl World {
    /// Creates a world in which the device has connected to A once, and is offline.
    pub(super) fn new() -> Self {
        let mut gates = [A, B, C, D].map(|own| {
            Pair::with(|settings| {
                (settings.gateway, settings.identity) = (gate(own), StoreIdentity([own as u8 + 1; 16]));
                settings.peers = (0..GATES)
                    .filter(|other| *other != own)
                    .map(|other| (gate(other), other.to_string()))
                    .collect();
            })
            .offloading()
        });
        let time = gates[D].time;
        gates.iter_mut().for_each(|gate| gate.time = time);
        let ways = (0..GATES).flat_map(|from| (0..GATES).map(move |to| (from, to)));
        let links = ways.filter(|(from, to)| from != to).map(|way| (way, Link::default())).collect();
        let mut world = Self { gates, links, at: A, in_outbox: false };
        world.visit(A);
        world
    }

    /// Queues a message at A that expires in an hour.
    pub(super) fn give_expiring(&mut self, number: u32) {
        let mut message = message(number, 0);
        message.expiry_ms = Some(self.gates[A].wall_ms + 3_600_000);
        self.gates[A].offer(name(0), &message).unwrap();
        self.gates[A].sync_all();
    }

    pub(super) fn order(&mut self, from: usize, to: usize) -> Result<(), MoveError> {
        self.gates[from].turn(|area, now, batch, _| area.move_device(now, &name(0), gate(to), batch))
    }

    pub(super) fn abandon(&mut self, at: usize) -> Result<(), MoveError> {
        self.gates[at].turn(|area, now, batch, _| area.abandon_move(now, &name(0), batch))
    }

    pub(super) fn role(&self, at: usize) -> Role {
        self.gates[at].area.device(&name(0)).and_then(|view| view.moving).map_or(Role::Home, |view| view.role)
    }

    /// Returns the sum of the device's counter over all gateways.
    pub(super) fn count(&self, counter: Counter) -> u64 {
        self.gates
            .iter()
            .filter_map(|gate| gate.area.device(&name(0)))
            .map(|view| view.counters.get(counter))
            .sum()
    }

    pub(super) fn have(&self) -> Vec<u32> {
        self.gates[self.at].have(0)
    }

    pub(super) fn pass(&mut self, seconds: u64) {
        for gate in &mut self.gates {
            gate.pass(Duration::from_secs(seconds));
            gate.gateway_timeout();
        }
    }

    /// Advances a link by one step: creates a request, delivers it, or delivers its response. Returns `false`
    /// if no step is possible.
    pub(super) fn step(&mut self, from: usize, to: usize) -> bool {
        let link = self.links.get_mut(&(from, to)).unwrap();
        let [sender, receiver] = self.gates.get_disjoint_mut([from, to]).unwrap();
        link.flight = match &link.flight {
            None => {
                let round = sender.turn(|area, now, batch, out| {
                    area.next_requests(now, gate(to), |_| self.in_outbox, batch, out)
                });
                let Some((device, request)) = round.into_iter().next() else { return false };
                let Ok(request) = request.try_map(|(id, _)| Ok::<_, Infallible>(sender.disk.body(id)));
                Some(Flight::Requests(
                    peer::encode_requests(&[(device, request)]).into(),
                    sender.disk.newest(),
                ))
            }
            Some(Flight::Requests(bytes, needs)) if *needs <= sender.disk.durable() => {
                assert!(peer::decode_requests(&bytes.slice(..bytes.len() - 1)).is_err());
                let answers = take(receiver, from, link.number, bytes).unwrap();
                Some(Flight::Answers(peer::encode_answers(&answers), receiver.disk.newest()))
            }
            Some(Flight::Answers(bytes, needs)) if *needs <= receiver.disk.durable() => {
                let answer = peer::decode_answers(bytes).unwrap().remove(0);
                sender.turn(|area, now, batch, _| area.peer_answered(now, gate(to), &name(0), answer, batch));
                None
            }
            Some(_) => return false,
        };
        true
    }

    /// Advances a link by `count` steps, and syncs all gateways after each.
    #[track_caller]
    pub(super) fn steps(&mut self, from: usize, to: usize, count: usize) {
        for _ in 0..count {
            assert!(self.step(from, to));
            self.gates.iter_mut().for_each(Pair::sync_all);
        }
    }

    pub(super) fn cut(&mut self, from: usize, to: usize) {
        let link = self.links.get_mut(&(from, to)).unwrap();
        if let Some(Flight::Requests(bytes, needs)) = link.flight.take()
            && needs <= self.gates[from].disk.durable()
        {
            link.late = Some((link.number, bytes));
        }
        link.number += 1;
        self.gates[from].turn(|area, now, _, _| area.link_ended(now, gate(to), Some("cut")));
    }

    /// Delivers the request that was left on a closed link. Returns whether it was accepted.
    pub(super) fn late(&mut self, from: usize, to: usize) -> bool {
        let late = self.links.get_mut(&(from, to)).unwrap().late.take();
        late.is_some_and(|(number, bytes)| take(&mut self.gates[to], from, number, &bytes).is_some())
    }

    pub(super) fn crash(&mut self, at: usize) {
        for other in (0..GATES).filter(|other| *other != at) {
            self.cut(at, other);
            self.cut(other, at);
            self.links.get_mut(&(other, at)).unwrap().late = None;
        }
        self.gates[at].crash_gateway();
    }

    /// Restarts gateway `at` without the `[[peer]]` section for `peer`.
    pub(super) fn forget_peer(&mut self, at: usize, peer: usize) {
        self.gates[at].sync_all();
        self.gates[at].settings.peers.remove(&gate(peer));
        self.crash(at);
    }

    /// Runs for `seconds`, advancing every link except `stalled` by one step per second.
    pub(super) fn run_without(&mut self, stalled: (usize, usize), seconds: usize) {
        let ways: Vec<_> = self.links.keys().copied().filter(|way| *way != stalled).collect();
        for _ in 0..seconds {
            for (from, to) in &ways {
                self.step(*from, *to);
            }
            self.gates.iter_mut().for_each(Pair::sync_all);
            self.pass(1);
        }
    }

    /// Runs the gateways until they have no more work for each other.
    pub(super) fn finish(&mut self) {
        for _ in 0..1_000 {
            let ways: Vec<_> = self.links.keys().copied().collect();
            for gate in &mut self.gates {
                while gate.cold_step() {}
                gate.sync_all();
            }
            if ways.iter().filter(|(from, to)| self.step(*from, *to)).count() == 0 {
                if ways.iter().all(|(from, to)| self.gates[*from].area.peer_due(gate(*to)).is_none()) {
                    return;
                }
                self.pass(1);
            }
        }
        panic!(
            "stuck: {:?}",
            self.gates.each_ref().map(|gate| gate.area.device(&name(0)).map(|view| view.moving))
        );
    }

    pub(super) fn connect(&mut self, to: usize) -> ConnId {
        self.gates[self.at].give_up(0);
        if let Ok([from, to]) = self.gates.get_disjoint_mut([self.at, to]) {
            std::mem::swap(&mut from.devices, &mut to.devices);
        }
        self.at = to;
        self.gates[to].connect(0)
    }

    /// Returns the gateway that the device was last redirected to, or A if there is none.
    pub(super) fn address(&self) -> usize {
        self.gates[self.at].devices[0]
            .machine
            .state()
            .address
            .as_ref()
            .map_or(A, |address| address.parse().unwrap())
    }

    /// Connects the device, runs until it is idle, and disconnects it. Returns whether its login was
    /// accepted.
    pub(super) fn visit(&mut self, to: usize) -> bool {
        self.connect(to);
        self.gates[to].settle();
        let was_ready = self.gates[to].devices[0].machine.is_ready();
        self.gates[to].give_up(0);
        self.gates[to].settle();
        was_ready
    }

    /// Finishes all moves, lets the device follow redirects and fetch its messages, and checks the
    /// invariants. Returns the messages that the device has.
    #[track_caller]
    pub(super) fn peace(&mut self) -> Vec<u32> {
        self.finish();
        assert!(
            (0..GATES).any(|_| self.visit(self.address())),
            "{:?}",
            self.gates[self.at].devices[0].ended.last()
        );
        assert!(self.gates[self.at].devices[0].machine.is_settled());
        assert!(self.gates.iter().all(|gate| gate.area.bytes() == 0));
        assert_eq!(self.count(Counter::Delivered), self.have().len() as u64);
        assert_eq!(self.count(Counter::Strange), 0);
        self.have()
    }
}

fn take(receiver: &mut Pair, from: usize, link: u64, bytes: &Bytes) -> Option<Vec<Answer>> {
    let requests = peer::decode_requests(bytes).unwrap();
    receiver.turn(|area, now, batch, out| {
        area.peer_requests(now, (gate(from), ConnId(link)), requests, batch, out)
    })
}
