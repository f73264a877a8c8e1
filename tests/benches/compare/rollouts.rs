//! Measures current messages and waves against plain group messages. The devices are offline.

use std::time::{Duration, Instant};

use integration_tests::process::processor_time;
use integration_tests::service::Service;
use integration_tests::wait;
use serde_json::Value;

use crate::operators::shell;
use crate::table::{Measure, Sample, Side, Table};
use crate::{program, scaled};

const NEW_DEVICES: usize = 10_000;
const LISTS: usize = 10;
const FLEET: usize = 100_000;
const TIMEOUT: Duration = Duration::from_secs(600);
/// Frequent queries would count as the gateway's processor time.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) async fn run(table: &mut Table) {
    let mut sides =
        [("current messages", true), ("sent afterwards", false)].map(|(name, state)| Side { name, state });
    table
        .rotate(&[Measure("Enrolled with ten messages each", "ms")], &mut sides, async |it| enrol(*it))
        .await;
    let mut sides = [("five waves", true), ("one release", false)].map(|(name, state)| Side { name, state });
    let measure = Measure("Processor time for 100,000 copies", "ms");
    table.rotate(&[measure], &mut sides, async |it| roll_out(*it)).await;
}

fn enrol(is_retained: bool) -> Vec<Sample> {
    let service = Service::start(&program());
    let send = || {
        let options = format!("--property mqe_replace=$key --property mqe_retain={is_retained}");
        shell(
            &service,
            &format!("for key in $(seq {LISTS}); do gw send /all PRICES --file list {options}; done"),
        );
    };
    shell(
        &service,
        &format!("seq 300 > list; seq -f DEV%06g {} > new; gw devices add FIRST", scaled(NEW_DEVICES)),
    );
    if is_retained {
        send();
        wait_for_copies(&service, LISTS);
    }
    let started = Instant::now();
    shell(&service, "gw devices enrol --file new");
    if !is_retained {
        send();
    }
    wait_for_copies(&service, (1 + scaled(NEW_DEVICES)) * LISTS);
    vec![(started.elapsed().as_secs_f64() * 1e3).into()]
}

/// Offline devices never succeed, so each wave pauses when its time is up, and an operator resumes it. The waits and the
/// commands count against the rollout.
fn roll_out(has_waves: bool) -> Vec<Sample> {
    let mut service = Service::start(&program());
    let devices = scaled(FLEET);
    shell(&service, &format!("seq 300 > list; seq -f DEV%06g {devices} | gw devices add --file -"));
    let process = service.process().id();
    let before = time_when_idle(process);
    if has_waves {
        let options = "--property mqe_waves=1%,10%,25%,50%,100% --property mqe_wave_timeout=1";
        shell(&service, &format!("gw send /all PRICES --file list {options}"));
        for _ in 0..5 {
            let paused = poll(&service, |list| list["state"] == "paused");
            shell(&service, &format!("gw deliveries resume {}", paused["message_id"].as_str().unwrap()));
        }
    } else {
        shell(&service, "gw send /all PRICES --file list");
    }
    poll(&service, |list| list["state"] == "pending" && list["copies"] == devices);
    vec![(time_when_idle(process).saturating_sub(before).as_secs_f64() * 1e3).into()]
}

/// Waits until the newest delivery matches, and returns it.
fn poll(service: &Service, matches: impl Fn(&Value) -> bool) -> Value {
    wait::until("the delivery", TIMEOUT, || {
        wait::pause(4 * POLL_INTERVAL);
        let mut page: Value = serde_json::from_str(&service.get("/deliveries?limit=1").1).unwrap();
        Some(page["items"][0].take()).filter(&matches)
    })
}

pub(crate) fn wait_for_copies(service: &Service, count: usize) {
    wait::until("the copies", TIMEOUT, || {
        wait::pause(POLL_INTERVAL);
        (service.status()["area"]["messages"] == count).then_some(())
    });
    // A change is acknowledged when it is durable, and so is everything before it.
    service.mqsc("DEFINE QLOCAL(BARRIER) REPLACE");
}

/// Returns a process's processor time, once its background work has ended.
pub(crate) fn time_when_idle(process: u32) -> Duration {
    wait::until("an idle gateway", TIMEOUT, || {
        let before = processor_time(process);
        wait::pause(Duration::from_secs(1));
        Some(processor_time(process)).filter(|after| *after <= before + Duration::from_millis(20))
    })
}
