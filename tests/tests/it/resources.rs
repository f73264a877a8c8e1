//! The service keeps delivering when its log is unwritable, its file descriptors run out or the system clock
//! jumps, and `status` reports the problem.

use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::frames::FrameClient;
use integration_tests::mq::{Mq, persistent};
use integration_tests::service::Service;
use integration_tests::{tools, wait};
use mq_wire::{Mqmd, OpenOptions, PutOptions};
use mqe::frame::{ErrorCode, Frame, Hello};
use pretty_assertions::assert_eq;

use crate::{DEVICE_SIM, GATEWAY, expect_refusal, run_tool};

const TIMEOUT: Duration = Duration::from_secs(30);

fn start(shell: &str, config: &str) -> (Service, Mq) {
    let mut service = Service::prepare(GATEWAY).with_config(config).with_shell_setup(shell);
    service.restart();
    let app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    (service, app)
}

fn device(service: &Service, name: &str) -> Device {
    Device::new(DEVICE_SIM, service.devices(), name, service.folder())
}

/// Puts `count` messages for a device with capacity for one, so that all but the first are logged as
/// undelivered.
fn overfill(service: &Service, app: &mut Mq, count: usize) {
    let handle = app.open("ORDERS%DEV1", "GATE1", OpenOptions::OUTPUT).unwrap();
    for _ in 0..count {
        app.put(handle, Mqmd::default(), PutOptions::NO_SYNCPOINT, "surplus").unwrap();
    }
    service.wait_until_transferred();
}

#[suite::long]
#[test]
fn unwritable_log_does_not_stop_service() {
    let closed = "exec 2> >(true); wait $!";
    // Debug lines are not rate limited, so they fill the pipe.
    let unread = "mkfifo log; exec 2<> log; export RUST_LOG=debug";
    for (shell, drops) in [(closed, true), ("exec 2> /dev/full", true), (unread, false)] {
        let (mut service, mut app) = start(shell, "[devices]\nmessages_max = 1");
        overfill(&service, &mut app, 600);
        app.put_one("ORDERS%DEV7", "GATE1", "through").unwrap();
        assert_eq!(device(&service, "DEV7").pull(1)[0]["payload"], "through", "{shell}");
        if drops {
            service.wait_until_problem("log lines were dropped");
            assert!(service.metric("mqe_log_lines_dropped_total") > 0.0);
        }
        drop(app);
        assert!(service.stop().status.success(), "{shell}");
    }
}

#[test]
fn unwritable_stdout_does_not_stop_service() {
    let service = Service::prepare(GATEWAY).with_shell_setup("exec > /dev/full");
    let _running = service.spawn();
    wait::until("readiness", TIMEOUT, || {
        service.try_get("/readyz").ok().filter(|(status, _)| *status == 200)
    });
    Mq::connect(&service.connect_options("DEV.APP.SVRCONN"))
        .unwrap()
        .put_one("ORDERS%DEV1", "GATE1", "one")
        .unwrap();
    device(&service, "DEV1").pull(1);
}

#[test]
fn clients_cannot_flood_log() {
    let (mut service, mut app) = start("", "[devices]\nmessages_max = 1");
    for address in [service.mq(), service.devices()] {
        (0..50).for_each(|_| drop(TcpStream::connect(address).unwrap()));
    }
    overfill(&service, &mut app, 1_001);
    wait::until("the probes", TIMEOUT, || {
        (service.metric("mqe_connections_empty_total") == 100.0).then_some(())
    });
    drop(app);
    let log = service.stop().stderr;
    let (summaries, lines): (Vec<&str>, Vec<&str>) = log
        .lines()
        .filter(|line| line.contains("undelivered"))
        .partition(|line| line.contains("were suppressed"));
    let count = |line: &&str| {
        line.split("count=").nth(1).unwrap().split(' ').next().unwrap().parse::<usize>().unwrap()
    };
    assert_eq!(lines.len() + summaries.iter().map(count).sum::<usize>(), 1_000, "each is logged or counted");
    assert!(lines.len() <= 20 * (summaries.len() + 1) && !summaries.is_empty(), "{log}");
    assert!(log.matches("connection closed why").count() <= 1, "only the application: {log}");
}

#[test]
fn descriptor_limit_only_refuses_excess_connections() {
    let config = "[store]\nsegment_bytes = 1048576\n[limits]\nhandshake_seconds_max = 300";
    let (service, mut app) = start("ulimit -n 256", config);
    let mut devices = Vec::new();
    let refusal = loop {
        let mut device = FrameClient::open(service.devices());
        device.send(&Frame::Hello(Hello::new(format!("DEV{}", devices.len()).parse().unwrap())));
        match device.receive() {
            Frame::Welcome(_) => devices.push(device),
            other => break other,
        }
    };
    assert!(matches!(refusal, Frame::Error { code: ErrorCode::LATER, .. }), "{refusal:?}");
    assert!((128..192).contains(&devices.len()), "{}", devices.len());
    Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).expect("devices do not lock applications out");
    let silent: Vec<_> =
        (0..150).flat_map(|_| [service.mq(), service.devices()]).map(TcpStream::connect).collect();

    for _ in 0..9 {
        app.put_one("DEV.QUEUE.1", "", vec![b'x'; 500_000]).unwrap();
    }
    assert_eq!(app.drain("DEV.QUEUE.1").len(), 9);
    service.wait_until_problem("the limit of 256 open files");
    assert_eq!(service.status()["store"]["recoveries"], 0);

    drop((devices, silent));
    app.put_one("ORDERS%DEV999", "GATE1", "afterwards").unwrap();
    device(&service, "DEV999").pull(1);
}

#[suite::tools]
#[test]
fn clock_jump_expires_nothing_until_accepted() {
    let faketime = tools::program("faketime");
    let library =
        Command::new(faketime).args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"]).output().unwrap().stdout;
    let shell = format!(
        "[ -e offset ] || echo +0 > offset\nexport LD_PRELOAD='{}' FAKETIME_TIMESTAMP_FILE=$PWD/offset FAKETIME_NO_CACHE=1 \
         FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME_FORCE_MONOTONIC_FIX=0",
        String::from_utf8(library).unwrap().trim()
    );
    let (mut service, mut app) = start(&shell, "[devices]\nage_seconds_max = 86400");
    let folder = service.folder().to_owned();
    let set_clock = |offset: &str| {
        std::fs::write(folder.join("next"), format!("{offset}\n")).unwrap();
        std::fs::rename(folder.join("next"), folder.join("offset")).unwrap();
    };
    for name in ["DEV1", "DEV2", "PUMP7"] {
        app.put_one(&format!("ORDERS%{name}"), "GATE1", name).unwrap();
    }
    let for_days = |days: i32| Mqmd { expiry: days * 864_000, ..persistent() };
    app.put_md("DEV.QUEUE.1", "", for_days(1), "a day").unwrap();
    app.put_md("DEV.QUEUE.2", "", for_days(40), "forty days").unwrap();
    service.wait_until_transferred();
    assert!(expect_refusal(&service, &["accept-clock"]).contains("has not jumped"));

    set_clock("+30d");
    service.wait_until_problem("the system clock jumped by +259");
    device(&service, "DEV1").pull(1);
    assert_eq!(app.drain("DEV.QUEUE.1").len(), 1);
    assert_eq!(service.status()["area"]["parked"], 1);
    set_clock("+0");
    assert_eq!(service.problems(), "");

    set_clock("+30d");
    assert!(run_tool(&service, &["accept-clock"]).contains("accepted the system clock jump"));
    wait::until("expiry", TIMEOUT, || (service.device("DEV2")?["waiting"] == 0).then_some(()));

    // A restart cannot distinguish a clock jump from an outage, so it only logs the gap.
    drop(app);
    service.stop();
    set_clock("+60d");
    service.restart();
    service.wait_until_logged("expired_messages=1");
}
