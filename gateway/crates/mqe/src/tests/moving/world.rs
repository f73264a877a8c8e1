//! A test harness with four gateways, links between them that advance step by step, and one device that
//! follows redirects.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use mq_wire::QMgrName;
use store::Position;

use crate::area::{Counter, MoveError, Role};
use crate::peer::{self, Response};
use crate::tests::pair::{Pair, device_name, message};
use crate::{ConnId, StoreIdentity};

pub(super) const A: usize = 0;
pub(super) const B: usize = 1;
pub(super) const C: usize = 2;
pub(super) const D: usize = 3;
const GATEWAYS: usize = 4;

/// The data in transit on a link, and the position that must be durable before it is delivered.
enum InTransit {
    Requests(Bytes, Position),
    Responses(Vec<u8>, Position),
}

#[derive(Default)]
struct Link {
    number: u64,
    in_transit: Option<InTransit>,
    /// A request that was sent on a link that has since closed, with that link's number. It may still arrive.
    stale_request: Option<(u64, Bytes)>,
}

pub(super) struct World {
    pub(super) gateways: [Pair; GATEWAYS],
    links: BTreeMap<(usize, usize), Link>,
    /// The index of the gateway whose `Pair` currently holds the device.
    pub(super) device_gateway: usize,
    pub(super) in_outbox: bool,
}

pub(super) fn gateway_name(index: usize) -> QMgrName {
    QMgrName::new(&format!("GATE{index}")).unwrap()
}

impl World {
    /// Creates a world in which the device has connected to A once, and is offline.
    pub(super) fn new() -> Self {
        let mut gateways = [A, B, C, D].map(|own| {
            Pair::with(|settings| {
                (settings.gateway, settings.identity) =
                    (gateway_name(own), StoreIdentity([own as u8 + 1; 16]));
                settings.peers = (0..GATEWAYS)
                    .filter(|other| *other != own)
                    .map(|other| (gateway_name(other), other.to_string()))
                    .collect();
            })
            .with_offloading()
        });
        let time = gateways[D].time;
        gateways.iter_mut().for_each(|gateway| gateway.time = time);
        let routes = (0..GATEWAYS).flat_map(|from| (0..GATEWAYS).map(move |to| (from, to)));
        let links = routes.filter(|(from, to)| from != to).map(|route| (route, Link::default())).collect();
        let mut world = Self { gateways, links, device_gateway: A, in_outbox: false };
        world.run_session(A);
        world
    }

    /// Queues a message at A that expires in an hour.
    pub(super) fn enqueue_expiring(&mut self, number: u32) {
        let mut message = message(number, 0);
        message.expiry_ms = Some(self.gateways[A].wall_ms + 3_600_000);
        self.gateways[A].offer(device_name(0), &message).unwrap();
        self.gateways[A].sync_all();
    }

    pub(super) fn start_move(&mut self, from: usize, to: usize) -> Result<(), MoveError> {
        self.gateways[from]
            .turn(|area, now, batch, _| area.move_device(now, &device_name(0), gateway_name(to), batch))
    }

    pub(super) fn abandon(&mut self, at: usize) -> Result<(), MoveError> {
        self.gateways[at].turn(|area, now, batch, _| area.abandon_move(now, &device_name(0), batch))
    }

    pub(super) fn role(&self, at: usize) -> Role {
        self.gateways[at]
            .area
            .device(&device_name(0))
            .and_then(|view| view.moving)
            .map_or(Role::Home, |view| view.role)
    }

    /// Returns the sum of the device's counter over all gateways.
    pub(super) fn count(&self, counter: Counter) -> u64 {
        self.gateways
            .iter()
            .filter_map(|gateway| gateway.area.device(&device_name(0)))
            .map(|view| view.counters.get(counter))
            .sum()
    }

    pub(super) fn received(&self) -> Vec<u32> {
        self.gateways[self.device_gateway].received(0)
    }

    pub(super) fn advance(&mut self, seconds: u64) {
        for gateway in &mut self.gateways {
            gateway.advance(Duration::from_secs(seconds));
            gateway.gateway_timeout();
        }
    }

    /// Advances a link by one step: creates a request, delivers it, or delivers its response. Returns `false`
    /// if no step is possible.
    pub(super) fn step(&mut self, from: usize, to: usize) -> bool {
        let link = self.links.get_mut(&(from, to)).unwrap();
        let [sender, receiver] = self.gateways.get_disjoint_mut([from, to]).unwrap();
        link.in_transit = match &link.in_transit {
            None => {
                let requests = sender.turn(|area, now, batch, out| {
                    area.next_requests(now, gateway_name(to), |_| self.in_outbox, batch, out)
                });
                let Some((device, request)) = requests.into_iter().next() else { return false };
                let Ok(request) = request.try_map(|(id, _)| Ok::<_, Infallible>(sender.disk.body(id)));
                Some(InTransit::Requests(
                    peer::encode_requests(&[(device, request)]).into(),
                    sender.disk.newest_position(),
                ))
            }
            Some(InTransit::Requests(bytes, needs)) if *needs <= sender.disk.durable() => {
                assert!(peer::decode_requests(&bytes.slice(..bytes.len() - 1)).is_err());
                let responses = deliver_requests(receiver, from, link.number, bytes).unwrap();
                Some(InTransit::Responses(
                    peer::encode_responses(&responses),
                    receiver.disk.newest_position(),
                ))
            }
            Some(InTransit::Responses(bytes, needs)) if *needs <= receiver.disk.durable() => {
                let response = peer::decode_responses(bytes).unwrap().remove(0);
                sender.turn(|area, now, batch, _| {
                    area.peer_answered(now, gateway_name(to), &device_name(0), response, batch);
                });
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
            self.gateways.iter_mut().for_each(Pair::sync_all);
        }
    }

    pub(super) fn disconnect(&mut self, from: usize, to: usize) {
        let link = self.links.get_mut(&(from, to)).unwrap();
        if let Some(InTransit::Requests(bytes, needs)) = link.in_transit.take()
            && needs <= self.gateways[from].disk.durable()
        {
            link.stale_request = Some((link.number, bytes));
        }
        link.number += 1;
        self.gateways[from]
            .turn(|area, now, _, _| area.on_peer_disconnected(now, gateway_name(to), Some("cut")));
    }

    /// Delivers the request that was left on a closed link. Returns whether it was accepted.
    pub(super) fn deliver_stale_request(&mut self, from: usize, to: usize) -> bool {
        let stale = self.links.get_mut(&(from, to)).unwrap().stale_request.take();
        stale.is_some_and(|(number, bytes)| {
            deliver_requests(&mut self.gateways[to], from, number, &bytes).is_some()
        })
    }

    pub(super) fn crash(&mut self, at: usize) {
        for other in (0..GATEWAYS).filter(|other| *other != at) {
            self.disconnect(at, other);
            self.disconnect(other, at);
            self.links.get_mut(&(other, at)).unwrap().stale_request = None;
        }
        self.gateways[at].crash_gateway();
    }

    /// Restarts gateway `at` without the `[[peer]]` section for `peer`.
    pub(super) fn remove_peer(&mut self, at: usize, peer: usize) {
        self.gateways[at].sync_all();
        self.gateways[at].settings.peers.remove(&gateway_name(peer));
        self.crash(at);
    }

    /// Runs for `seconds`, advancing every link except that from `from` to `to` by one step per second.
    pub(super) fn run_with_link_down(&mut self, from: usize, to: usize, seconds: usize) {
        let routes: Vec<_> = self.links.keys().copied().filter(|route| *route != (from, to)).collect();
        for _ in 0..seconds {
            for (from, to) in &routes {
                self.step(*from, *to);
            }
            self.gateways.iter_mut().for_each(Pair::sync_all);
            self.advance(1);
        }
    }

    /// Runs the gateways until they have no more work for each other.
    pub(super) fn finish(&mut self) {
        for _ in 0..1_000 {
            let routes: Vec<_> = self.links.keys().copied().collect();
            for gateway in &mut self.gateways {
                while gateway.offload_step() {}
                gateway.sync_all();
            }
            if routes.iter().filter(|(from, to)| self.step(*from, *to)).count() == 0 {
                if routes
                    .iter()
                    .all(|(from, to)| self.gateways[*from].area.peer_due(gateway_name(*to)).is_none())
                {
                    return;
                }
                self.advance(1);
            }
        }
        panic!(
            "stuck: {:?}",
            self.gateways
                .each_ref()
                .map(|gateway| gateway.area.device(&device_name(0)).map(|view| view.moving))
        );
    }

    pub(super) fn connect(&mut self, to: usize) -> ConnId {
        self.gateways[self.device_gateway].close_at_device(0);
        if let Ok([from, to]) = self.gateways.get_disjoint_mut([self.device_gateway, to]) {
            std::mem::swap(&mut from.devices, &mut to.devices);
        }
        self.device_gateway = to;
        self.gateways[to].connect(0)
    }

    /// Returns the gateway that the device was last redirected to, or A if there is none.
    pub(super) fn address(&self) -> usize {
        self.gateways[self.device_gateway].devices[0]
            .endpoint
            .state()
            .address
            .as_ref()
            .map_or(A, |address| address.parse().unwrap())
    }

    /// Connects the device, runs until it is idle, and disconnects it. Returns whether its login was
    /// accepted.
    pub(super) fn run_session(&mut self, to: usize) -> bool {
        self.connect(to);
        self.gateways[to].run_until_idle();
        let was_ready = self.gateways[to].devices[0].endpoint.is_ready();
        self.gateways[to].close_at_device(0);
        self.gateways[to].run_until_idle();
        was_ready
    }

    /// Finishes all moves, lets the device follow redirects and fetch its messages, and checks the
    /// invariants. Returns the messages that the device has.
    #[track_caller]
    pub(super) fn settle_and_check(&mut self) -> Vec<u32> {
        self.finish();
        assert!(
            (0..GATEWAYS).any(|_| self.run_session(self.address())),
            "{:?}",
            self.gateways[self.device_gateway].devices[0].close_reasons.last()
        );
        assert!(self.gateways[self.device_gateway].devices[0].endpoint.is_settled());
        assert!(self.gateways.iter().all(|gateway| gateway.area.bytes() == 0));
        assert_eq!(self.count(Counter::Delivered), self.received().len() as u64);
        assert_eq!(self.count(Counter::Strange), 0);
        self.received()
    }
}

fn deliver_requests(receiver: &mut Pair, from: usize, link: u64, bytes: &Bytes) -> Option<Vec<Response>> {
    let requests = peer::decode_requests(bytes).unwrap();
    receiver.turn(|area, now, batch, out| {
        area.peer_requests(now, (gateway_name(from), ConnId(link)), requests, batch, out)
    })
}
