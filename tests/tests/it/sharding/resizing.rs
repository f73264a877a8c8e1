//! Members are added and drained under load from IBM's JMS client, with a kill in every phase of a step.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use integration_tests::ha::Role;
use integration_tests::jms::Api;
use integration_tests::peers::FrameFilter;
use integration_tests::postgres::Cluster;
use integration_tests::process::Process;
use integration_tests::recorders::{Protocol, Received, Recorders};
use integration_tests::shards::{self, Layout, Shards};
use integration_tests::{remote, tools, wait};
use serde_json::Value;

use super::add_devices;
use crate::GATEWAY;

const TIMEOUT: Duration = Duration::from_secs(900);
const CONFIG: &str =
    "[devices]\nonboarding = 'listed'\ncancel_users = ['*']\n[sharding]\nproxies = ['127.0.0.1']\n";
/// The first byte of the frames that move a device.
const MOVE_FRAME: u8 = 1;

/// Each stops a step at one point, because the frames that would continue it do not arrive.
const BARRIERS: [FrameFilter; 4] = [
    |frame| has_phase(frame, "closing"),
    |frame| has_phase(frame, "moving") || has_phase(frame, "opening"),
    // The request that carries the devices' messages, which have this text.
    |frame| frame[0] == MOVE_FRAME && contains(frame, "group ") || has_phase(frame, "opening"),
    |frame| has_phase(frame, "opening"),
];

fn has_phase(frame: &[u8], phase: &str) -> bool {
    contains(frame, &format!("\"phase\":\"{phase}\""))
}

fn contains(frame: &[u8], text: &str) -> bool {
    frame.windows(text.len()).any(|window| window == text.as_bytes())
}

/// The JMS application, and what it has sent.
struct Application {
    process: Process,
    /// The text of each message, and its device unless it is for all.
    sent: Vec<(String, Option<String>)>,
    /// The text that each summary is about, by MsgId.
    summaries: BTreeMap<String, String>,
    /// The text of the message that each cancellation is about, by the request's MsgId.
    cancellations: BTreeMap<String, String>,
}

impl Application {
    fn call(&mut self, command: &str) -> String {
        self.process.write_line(command);
        self.process.line(TIMEOUT).unwrap()
    }

    /// Sends a message whose text is a word and its position among all messages.
    fn send(&mut self, kind: &str, word: &str, device: Option<&String>) -> (String, String) {
        let text = format!("{word} {}", self.sent.len());
        let id = self.call(&format!("send {kind} NEWS%{} {text}", device.map_or("/all", String::as_str)));
        self.sent.push((text.clone(), device.cloned()));
        self.summaries.extend((kind != "plain").then(|| (id.clone(), text.clone())));
        (id, text)
    }

    fn send_round(&mut self, devices: &[String]) {
        let step = tools::count(23, 5);
        for device in devices.iter().skip(self.cancellations.len() % step).step_by(step) {
            self.send("plain", "direct", Some(device));
        }
        self.send("summary", "group", None);
        self.send("replacing", "list", None);
        let (id, text) = self.send("summary", "offer", None);
        self.call("commit");
        let request = self.call(&format!("cancel {id}"));
        self.cancellations.insert(request, text);
        self.call("commit");
    }

    /// Returns all answers, by CorrelId.
    fn read_answers(&mut self) -> BTreeMap<String, Value> {
        let count = self.summaries.len() + self.cancellations.len();
        let read = |_| {
            let line = self.call("answer");
            let (id, text) = line.split_once(' ').unwrap();
            (id.to_owned(), serde_json::from_str(text).unwrap())
        };
        let answers = (0..count).map(read).collect();
        self.call("commit");
        answers
    }

    /// Checks that each device has its messages once and in order. It may lack an offer, and any list but the last.
    fn assert_delivered(&self, received: &Received) {
        let last_list = self.sent.iter().rposition(|(text, _)| text.starts_with("list")).unwrap();
        for (device, texts) in received {
            let has = BTreeSet::from_iter(texts);
            let is_expected = |(position, (text, to)): &(usize, &(String, Option<String>))| {
                let is_optional =
                    text.starts_with("offer") || text.starts_with("list") && *position != last_list;
                to.as_ref().is_none_or(|to| to == device) && (!is_optional || has.contains(text))
            };
            let expected =
                self.sent.iter().enumerate().filter(is_expected).map(|(_, (text, _))| text.clone());
            assert_eq!(*texts, Vec::from_iter(expected), "{device}");
        }
    }

    fn assert_answers_agree(&self, answers: &BTreeMap<String, Value>, received: &Received) {
        let select = |text: &String, has: bool| {
            let selected = received.iter().filter(|(_, texts)| texts.contains(text) == has);
            BTreeSet::from_iter(selected.map(|(device, _)| device.as_str()))
        };
        let assert_names = |answer: &Value, field: &str, expected: BTreeSet<&str>| {
            let names = answer[field].as_array().unwrap().iter().map(|copy| copy["name"].as_str().unwrap());
            let names = BTreeSet::from_iter(names);
            let omitted = answer["devices_omitted"].as_u64().unwrap() as usize;
            assert!(
                names.is_subset(&expected) && names.len() + omitted == expected.len(),
                "{expected:?}: {answer}"
            );
            assert_eq!(answer["copies"], received.len(), "{answer}");
        };
        for (id, text) in &self.summaries {
            let missing = select(text, false);
            let withdrawn = if text.starts_with("list") { "replaced" } else { "cancelled" };
            let counts = [("delivered", received.len() - missing.len()), (withdrawn, missing.len())];
            for (state, count) in counts {
                assert_eq!(answers[id]["counts"][state], count, "{text}: {}", answers[id]["counts"]);
            }
            assert_names(&answers[id], "missing", missing);
        }
        for (id, text) in &self.cancellations {
            assert_names(&answers[id], "too_late", select(text, true));
        }
    }
}

/// Stops each step of the current resize at each barrier, sends a round, and kills gateways. A short run does this for one step, and
/// kills only the one that `role` selects among the new owner, the hub and the old owner. Returns the number of kills.
fn disturb(shards: &mut Shards, role: usize, mut send_round: impl FnMut()) -> usize {
    let mut kills = 0;
    for barrier in BARRIERS.iter().cycle().take(tools::count(usize::MAX, BARRIERS.len())) {
        shards.links.refuse(*barrier);
        let is_stopped = || shards.links.has_refused() || shards.is_settled();
        wait::until("the next barrier", TIMEOUT, || is_stopped().then_some(()));
        let step = shards.report()["step"].take();
        if step.is_null() {
            break;
        }
        send_round();
        let index =
            |name: &Value| (0..shards.gateways.len()).find(|index| *name == shards::name(*index)).unwrap();
        let victims = [index(&step["to"]), 0, index(&step["from"])];
        for victim in BTreeSet::from_iter(tools::sample(victims, role, victims.len())) {
            shards[victim].kill();
            shards.restart(victim);
            kills += 1;
        }
    }
    shards.links.refuse(|_| false);
    wait::until("the end of the resize", TIMEOUT, || shards.is_settled().then_some(()));
    kills
}

#[suite::tools]
#[test]
fn fleet_grows_and_shrinks_through_kills() {
    let java = crate::jms::client(Api::Javax);
    let mut database = Cluster::start(0);
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let source = format!("[[source]]\nname = 'hq'\nconnect = '{}'", hq.server("DEV.ADMIN.SVRCONN"));
    let layout = Layout {
        members: 3,
        config: CONFIG,
        hub_config: &source,
        database: Some(&database),
        has_link_proxy: true,
        ..Layout::default()
    };
    let mut shards = Shards::start(GATEWAY, layout);
    shards.add(1);
    let devices = add_devices(&shards, tools::count(3_000, 36));
    let proxy = shards.haproxy();
    let recorders = Recorders::default();
    // A quarter of the devices connect only at the end, so they move with their messages.
    let connect = |is_late: bool| {
        let protocols = [(Protocol::Native, "devices"), (Protocol::Mqtt, "mqtt"), (Protocol::Http, "http")];
        for (number, device) in devices.iter().enumerate().filter(|(number, _)| (number % 4 == 0) == is_late)
        {
            let (protocol, listener) = protocols[number % 3];
            recorders.start(device, protocol, proxy.address(listener));
        }
    };
    connect(false);
    let options = [format!("-Dport={}", hq.mq().port()), format!("-Dwait={}", TIMEOUT.as_millis())];
    let mut application = Application {
        process: java.start_with(&options, "Rollout", &[], hq.folder()),
        sent: Vec::new(),
        summaries: BTreeMap::new(),
        cancellations: BTreeMap::new(),
    };
    application.send_round(&devices);

    let add = |index| format!("add M{index} --address {}", shards.address(index));
    let mut kills = 0;
    for (role, change) in [add(2), add(3), "drain M1".to_owned()].into_iter().enumerate() {
        shards.links.refuse(BARRIERS[0]);
        shards.members(&format!("{change} --no-wait")).assert_success();
        if role == 1 {
            database.stop_server(0);
            application.send_round(&devices);
            shards.gateways.iter_mut().for_each(|gateway| gateway.wait_until(Role::Standby));
            database.start_server(0);
            shards.gateways.iter_mut().for_each(|gateway| gateway.wait_until(Role::Active));
        }
        kills += disturb(&mut shards, role, || application.send_round(&devices));
    }
    connect(true);

    let answers = application.read_answers();
    let members = wait::until("three empty members", TIMEOUT, || {
        let report = shards.report();
        let members = report["members"].as_array().unwrap();
        let is_empty = |member: &Value| member["responds"] == true && member["messages"] == 0;
        (members.len() == 3 && members.iter().all(is_empty) && report["answers_pending"] == 0)
            .then(|| members.clone())
    });
    let received = recorders.received();
    application.assert_delivered(&received);
    application.assert_answers_agree(&answers, &received);
    assert_eq!([hq.depth("DEV.QUEUE.1"), hq.depth("DEV.DEAD.LETTER.QUEUE"), hq.depth("GATE1")], [0; 3]);
    let total = members.iter().map(|member| member["devices"].as_u64().unwrap()).sum::<u64>();
    assert_eq!(total, devices.len() as u64);
    let copies: usize = received.values().map(Vec::len).sum();
    println!(
        "{kills} kills, {} messages, {copies} deliveries, {} answers",
        application.sent.len(),
        answers.len()
    );
}
