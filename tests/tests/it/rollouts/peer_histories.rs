//! Random histories at two peers, judged by what the shops have received. An application puts each list at one or both, and an
//! operator stops it at one after the other while shops move between them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use integration_tests::seed::Seed;
use integration_tests::tools;
use mq_wire::{GetOptions, OpenOptions};
use rand::RngExt;
use rand::rngs::StdRng;

use super::replaced::{ONE_WAVE, end};
use super::rollback::behind;
use super::versions::put_with_options_at_peer;
use super::*;

/// The shops that never move, one at each gateway. They are the pilots.
const RESIDENTS: [&str; 2] = ["HOME1", "HOME2"];
const MOVING_SHOPS: [&str; 4] = ["SHOP1", "SHOP2", "SHOP3", "SHOP4"];
const STEPS: usize = 40;

struct List {
    /// Its MsgId at each gateway at which it was put.
    ids: BTreeMap<usize, String>,
    /// Whether every shop fails to apply it.
    is_bad: bool,
    /// The command that stops it, and the number of gateways at which that has run.
    stop: Option<(&'static str, usize)>,
}

struct Shop {
    gateway: usize,
    /// The numbers of the lists that it has received.
    received: Vec<usize>,
    /// The number of lists that had been put when it last moved.
    lists_before_move: usize,
}

struct History {
    peers: Peers,
    random: StdRng,
    lists: Vec<List>,
    shops: BTreeMap<&'static str, Shop>,
    /// The lists that have yet to be stopped at a gateway, with that gateway.
    pending_stops: VecDeque<(usize, usize)>,
}

impl List {
    fn is_rolled_back(&self) -> bool {
        matches!(self.stop, Some(("rollback", 1..)))
    }
}

impl History {
    fn start(random: StdRng) -> Self {
        let peers = Peers::start(GATEWAY);
        let mut shops = BTreeMap::new();
        for (index, name) in RESIDENTS.into_iter().chain(MOVING_SHOPS).enumerate() {
            let gateway = index % 2;
            succeeds(&peers.gateways[gateway], &format!("devices add {name}"), "");
            shops.insert(name, Shop { gateway, received: Vec::new(), lists_before_move: 0 });
        }
        for (gateway, resident) in peers.gateways.iter().zip(RESIDENTS) {
            succeeds(gateway, &format!("groups add pilot {resident}"), "");
        }
        Self { peers, random, lists: Vec::new(), shops, pending_stops: VecDeque::new() }
    }

    fn step(&mut self) {
        let gateway = self.random.random_range(0..2);
        let shop = MOVING_SHOPS[self.random.random_range(0..MOVING_SHOPS.len())];
        match self.random.random_range(0..20) {
            0..=2 => self.put_list(gateway),
            3..=7 => self.connect(shop),
            8..=10 => self.connect(RESIDENTS[gateway]),
            11..=15 => self.move_shop(shop),
            16 | 17 => self.stop_latest_list(gateway),
            18 => self.resume_latest_list(gateway),
            _ => {
                eprintln!("restart gateway {gateway}");
                self.peers.gateways[gateway].kill();
                self.peers.gateways[gateway].restart();
            }
        }
    }

    fn put_list(&mut self, first_gateway: usize) {
        let number = self.lists.len();
        let waves = ["", ONE_WAVE, "--property mqe_waves=pilot,100%"][self.random.random_range(0..3)];
        let is_bad = self.random.random_bool(0.3);
        let key = if waves.is_empty() || self.random.random_bool(0.6) { RETAIN } else { KEY };
        let gateways =
            &[first_gateway, 1 - first_gateway][..if self.random.random_bool(0.7) { 2 } else { 1 }];
        eprintln!("put list {number} at gateways {gateways:?}, bad: {is_bad} {key} {waves}");
        let mut ids = BTreeMap::new();
        for &index in gateways {
            let shops = self.shops.values().filter(|shop| shop.gateway == index).count();
            let copies = if waves.contains("pilot") { 1 } else { shops as u64 };
            let options = format!("{key} {RESULT} {SUMMARY} {waves}");
            let gateway = &self.peers.gateways[index];
            ids.insert(
                index,
                put_with_options_at_peer(gateway, "PRICES", &number.to_string(), &options, copies),
            );
        }
        self.lists.push(List { ids, is_bad, stop: None });
    }

    /// Lets a shop take all its messages, and checks each against what it has had.
    fn connect(&mut self, name: &str) {
        let shop = self.shops.get_mut(name).unwrap();
        let gateway = &self.peers.gateways[shop.gateway];
        loop {
            let next = http::call(gateway, &format!("GET /v1/devices/{name}/messages/next?wait=0"), &[], "");
            if next.status != 200 {
                return;
            }
            let number: usize = next.body.parse().unwrap();
            eprintln!("{name} gets list {number} at gateway {}", shop.gateway);
            let list = &self.lists[number];
            assert!(list.stop.is_none_or(|(_, count)| count < list.ids.len()), "the list was stopped");
            if let Some(&held) = shop.received.last() {
                let may_go_back = number < held && self.lists[held].is_rolled_back();
                assert!(number > held || may_go_back, "the shop had list {held}");
            }
            shop.received.push(number);

            let confirm = format!("DELETE /v1/devices/{name}/messages/{}", next.header("mq-uid"));
            assert_eq!(http::call(gateway, &confirm, &[], "").status, 204);
            let result = if list.is_bad { "failed" } else { "applied" };
            assert_eq!(report_result(gateway, name, next.header("mq-message-id"), result), 204);
        }
    }

    fn move_shop(&mut self, name: &str) {
        let shop = self.shops.get_mut(name).unwrap();
        let to = 1 - shop.gateway;
        eprintln!("move {name} to gateway {to}");
        self.peers.move_device(shop.gateway, &format!("{name} --to GATE{}", to + 1)).assert_success();
        shop.gateway = to;
        shop.lists_before_move = self.lists.len();
    }

    /// Stops the latest list at one gateway, unless an earlier one is still to be stopped at the other.
    fn stop_latest_list(&mut self, gateway: usize) {
        if self.pending_stops.is_empty()
            && let Some(list) = self.lists.last_mut().filter(|list| list.stop.is_none())
        {
            let command = if self.random.random_bool(0.7) { "rollback" } else { "cancel" };
            list.stop = Some((command, 0));
            let gateways =
                Vec::from_iter([gateway, 1 - gateway].into_iter().filter(|it| list.ids.contains_key(it)));
            let number = self.lists.len() - 1;
            self.pending_stops.extend(gateways.into_iter().map(|gateway| (number, gateway)));
        }
        self.run_pending_stop();
    }

    fn run_pending_stop(&mut self) {
        let Some((number, gateway)) = self.pending_stops.pop_front() else { return };
        let List { ids, stop: Some((command, count)), .. } = &mut self.lists[number] else { return };
        eprintln!("{command} list {number} at gateway {gateway}");
        end(&self.peers.gateways[gateway], command, &ids[&gateway]);
        *count += 1;
        if ids.len() == 1 {
            wait::until("the notice to the peer", TIMEOUT, || {
                let (status, body) =
                    self.peers.gateways[1 - gateway].get(&format!("/deliveries/{}", ids[&gateway]));
                (status == 404 || serde_json::from_str::<Value>(&body).ok()?["counts"]["waiting"] == 0)
                    .then_some(())
            });
        }
    }

    fn resume_latest_list(&self, index: usize) {
        let gateway = &self.peers.gateways[index];
        if let Some(id) = self.lists.last().and_then(|list| list.ids.get(&index))
            && report(gateway, id)["state"] == "paused"
        {
            eprintln!("resume the latest list at gateway {index}");
            succeeds(gateway, &format!("deliveries resume {id}"), "");
        }
    }

    /// Returns the latest list that is current at a gateway, or whose rollout has completed at both, and so was for every shop.
    fn due_list(&self, index: usize) -> Option<usize> {
        let report_at =
            |list: &List, index| list.ids.get(&index).map(|id| report(&self.peers.gateways[index], id));
        let has_completed =
            |list, index| report_at(list, index).is_some_and(|it| it["rollout"]["state"] == "completed");
        self.lists.iter().rposition(|list| {
            report_at(list, index).is_some_and(|it| it["is_current"] == true)
                || list.stop.is_none() && has_completed(list, 0) && has_completed(list, 1)
        })
    }

    /// Checks that each summary of a gateway names a shop once, and names those that have stayed there without the list.
    fn check_summaries(&self, index: usize) {
        let mut reader = app(&self.peers.gateways[index]);
        let queue = reader.open("DEV.QUEUE.1", "", OpenOptions::INPUT_SHARED).unwrap();
        while let Some(reply) = reader.get(queue, GetOptions::NO_SYNCPOINT, Duration::ZERO).unwrap() {
            let summary: Value = serde_json::from_slice(&reply.data).unwrap();
            let Some(missing) = summary["missing"].as_array() else { continue };
            let is_summarized =
                |list: &List| list.ids.get(&index).is_some_and(|id| summary["message_id"] == **id);
            let Some(number) = self.lists.iter().position(is_summarized) else { continue };
            let names = BTreeSet::from_iter(missing.iter().filter_map(|copy| copy["name"].as_str()));
            assert_eq!((names.len(), &summary["devices_omitted"]), (missing.len(), &json!(0)), "{summary}");
            for (name, shop) in &self.shops {
                if shop.gateway == index
                    && shop.lists_before_move <= number
                    && !shop.received.contains(&number)
                {
                    assert!(names.contains(name), "{name} lacks list {number}: {summary}");
                }
            }
        }
    }

    /// Returns why a shop is in the wrong state, or is reported wrongly.
    fn fault_of(&self, name: &str) -> Option<String> {
        let shop = &self.shops[name];
        let gateway = &self.peers.gateways[shop.gateway];
        let held = shop.received.last().copied();
        let current = self.due_list(shop.gateway);
        let behind = behind(gateway);
        let difference = behind.as_array().unwrap().iter().find(|it| it[0] == name).map(|it| it[3].clone());
        let difference = difference.as_ref().and_then(Value::as_str);

        let is_right = held >= current && !held.is_some_and(|held| self.lists[held].is_rolled_back());
        let is_named = matches!(difference, Some("moved" | "stranded" | "uncovered" | "failed"))
            && gateway.problems().lines().any(|line| line.contains(name) || line.contains("and others"));
        let is_suspended = difference == Some("waiting") && gateway.problems().contains("is halted at");
        let is_named = is_named || is_suspended;
        let is_false_alarm = is_right
            && !is_suspended
            && matches!(difference, Some("moved" | "stranded" | "stopped" | "waiting"));
        (is_false_alarm || !is_right && !is_named).then(|| {
            format!(
                "{name} has {held:?}, the list that is due is {current:?}, and its difference {difference:?}"
            )
        })
    }

    /// Lets every shop connect until each has the right list or is named.
    fn settle(&mut self) {
        while !self.pending_stops.is_empty() {
            self.run_pending_stop();
        }
        let names = Vec::from_iter(self.shops.keys().copied());
        let deadline = SystemTime::now() + Duration::from_secs(20);
        let faults = wait::until("the shops", TIMEOUT, || {
            for name in &names {
                self.connect(name);
            }
            let faults = Vec::from_iter(names.iter().filter_map(|name| self.fault_of(name)));
            (faults.is_empty() || SystemTime::now() > deadline).then_some(faults)
        });
        assert_eq!(faults, [""; 0]);
        self.check_summaries(0);
        self.check_summaries(1);
    }
}

#[suite::long]
#[test]
fn every_shop_ends_on_the_right_list_or_is_named() {
    let seed = Seed::new("peer histories");
    for run in 0..tools::count(100, 2) {
        eprintln!("history {run}");
        let mut history = History::start(seed.worker_rng(run));
        for _ in 0..STEPS {
            history.step();
        }
        history.settle();
    }
}
