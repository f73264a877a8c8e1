//! Runs the device library's thermostat example as a process, and kills both it and its gateway.

use std::process::Command;
use std::time::Duration;

use integration_tests::mq::{Mq, persistent};
use integration_tests::process::Process;
use integration_tests::service::Service;
use integration_tests::wait;
use mq_wire::{Mqmd, MsgId};

use crate::GATEWAY;

const TIMEOUT: Duration = Duration::from_secs(90);

#[test]
fn thermostat_example_survives_crashes() {
    let mut service = Service::prepare(GATEWAY);
    let measure = |reading: &str| {
        std::fs::write(service.folder().join("sensor"), reading).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_thermostat-under-test"));
        command.current_dir(service.folder()).args([
            &service.devices().to_string(),
            "DEV00007",
            "state",
            "sensor",
        ]);
        let mut thermostat = Process::start("thermostat", command, service.folder());
        assert_eq!(thermostat.line(TIMEOUT), Some(format!("measured {reading}")));
        thermostat
    };
    measure("18000").kill();
    let _thermostat = measure("19000");

    for (id, command, reply) in [(1, "21.5", "set to 21.5"), (2, "99", "refused")] {
        service.restart();
        let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
        let msg_id = MsgId([id; 24]);
        let md = Mqmd { msg_id, reply_to_q: "DEV.QUEUE.2".parse().unwrap(), ..persistent() };
        app.put_md("SETPOINT%DEV00007", "GATE1", md, command).unwrap();
        let replies = wait::until("the reply", TIMEOUT, || {
            Some(app.drain("DEV.QUEUE.2")).filter(|all| !all.is_empty())
        });
        assert_eq!((replies.len(), replies[0].md.correl_id), (1, msg_id.into()));
        assert!(replies[0].data.starts_with(reply.as_bytes()), "{replies:?}");
        // The readings entered the device's outbox before the reply, so they have arrived too.
        let readings: Vec<_> = app.drain("DEV.QUEUE.1").into_iter().map(|got| got.data).collect();
        assert_eq!(readings, if id == 1 { &["18000", "19000"][..] } else { &[] });
        service.kill();
    }
    assert_eq!(std::fs::read_to_string(service.folder().join("state/set-point")).unwrap(), "21.5");
}
