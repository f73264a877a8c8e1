//! A JMS application rolls out a bad price list and its correction to simulated shops, while the gateway is killed.

use integration_tests::jms::Api;
use integration_tests::service::Service;
use integration_tests::simulator::{Simulator, TIMEOUT};
use integration_tests::{remote, tools, wait};
use serde_json::{Value, json};

use crate::groups::succeeds;
use crate::rollouts::{LISTED, wait_for_report, wait_for_value};
use crate::{DEVICE_SIM, GATEWAY};

/// Enrols mixed devices, and runs them until each has this many messages.
fn open_shops(gateway: &Service, prefix: &str, count: u64, messages: u32) -> Simulator {
    let names = Vec::from_iter((1..=count).map(|number| format!("{prefix}{number:05}")));
    std::fs::write(gateway.folder().join("shops"), names.join("\n")).unwrap();
    succeeds(gateway, "devices add --file shops", "");
    let scenario = format!(
        "duration = '15m'\n[devices_only]\nsequence_property = 'version'\nmessages_per_device = {messages}\n\
         [[devices]]\nprefix = '{prefix}'\ncount = {count}\nprotocol = 'mixed'"
    );
    let mut simulator =
        Simulator::run(DEVICE_SIM, gateway, &scenario, "--take-leftovers --faults crash=0.1 --seed 1");
    simulator.wait_until_started();
    simulator
}

pub(super) fn crash(gateway: &mut Service) {
    gateway.kill();
    gateway.restart();
}

#[suite::java]
#[test]
fn bad_list_stops_at_the_pilots_through_kills() {
    let java = super::client(Api::Javax);
    let [pilots, others, late] = tools::count([30, 1_470, 25], [3, 12, 3]);
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let config = format!("{LISTED}[[group]]\nname = 'pilot'\npattern = 'PILOT*'");
    let mut gateway = remote::gateway(GATEWAY, &hq, "", &config).with_protocols();
    gateway.restart();
    let pilot_shops = open_shops(&gateway, "PILOT", pilots, 2);
    let other_shops = open_shops(&gateway, "SHOP", others, 1);
    let options = [format!("-Dport={}", hq.mq().port()), format!("-Dwait={}", TIMEOUT.as_millis())];
    let mut application = java.start_with(&options, "Rollout", &[], hq.folder());
    let mut call = |commands: &[&str]| {
        let run = |command: &&str| {
            application.write_line(command);
            application.line(TIMEOUT).unwrap()
        };
        Vec::from_iter(commands.iter().map(run)).remove(0)
    };
    let parse = |line: String| -> Value { serde_json::from_str(line.split_once(' ').unwrap().1).unwrap() };

    call(&["set mqe_retain true", "set mqe_result true", "set mqe_waves pilot,10%,50%,100%"]);
    // An earlier pause would withdraw the copies that the other pilots wait for.
    call(&["set version 1", "set sim_failure_rate 1", "set mqe_wave_failures 99"]);
    let bad = call(&["send replacing PRICES%/all bad", "commit"]);
    crash(&mut gateway);
    assert_eq!(parse(call(&["answer", "commit"]))["rollout"]["state"], "paused");
    wait_for_report(&gateway, &bad, "/results/failed", pilots);
    let late_shops = open_shops(&gateway, "LATE", late, 1);
    crash(&mut gateway);
    gateway.wait_until_problem("in wave 1 failed");

    call(&["set version 2", "set sim_failure_rate 0", "set mqe_wave_failures 10"]);
    let good = call(&["send replacing PRICES%/all good", "commit"]);
    for wave in 2..=4 {
        wait_for_value(&gateway, &good, "/rollout/released", |released| released.as_u64() >= Some(wave));
        crash(&mut gateway);
    }
    let [bad_summary, good_summary] = [(); 2].map(|()| parse(call(&["answer", "commit"])));
    let last_shops = open_shops(&gateway, "LAST", late, 1);

    let [pilot_results, results @ ..] = [pilot_shops, other_shops, late_shops, last_shops].map(|shops| {
        let report = shops.report(0);
        assert!(!report["warnings"].to_string().contains("refused"), "{}", report["warnings"]);
        report["results"].clone()
    });
    assert_eq!(pilot_results, json!({ "applied": pilots, "failed": pilots }));
    assert_eq!(results, [others, late, late].map(|count| json!({ "applied": count })));
    assert_eq!(bad_summary["rollout"]["state"], "replaced");
    assert_eq!(bad_summary["copies"], pilots + others + late);
    assert_eq!(bad_summary["results"]["failures"], json!([{ "text": "simulated failure", "count": pilots }]));
    assert_eq!(good_summary["rollout"]["state"], "completed");
    assert_eq!([&good_summary["copies"], &good_summary["results"]["applied"]], [pilots + others + late; 2]);
    wait_for_report(&gateway, &good, "/results/applied", pilots + others + 2 * late);
    wait::until("no waiting message", TIMEOUT, || (gateway.status()["area"]["messages"] == 0).then_some(()));
}
