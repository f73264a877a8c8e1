//! The objects and permissions that exist after the first start, checked over a client connection.

use integration_tests::mq::{Mq, reason};
use integration_tests::service::Service;
use mq_client::ClientError;
use mq_wire::{Mqod, ObjectType, OpenOptions, Reason, Selector};

use crate::GATEWAY;

/// The queue usages MQUS_NORMAL and MQUS_TRANSMISSION.
const NORMAL: i32 = 0;
const TRANSMISSION: i32 = 1;

/// The expected name, usage, MAXDEPTH and MAXMSGL of each queue.
const QUEUES: &[(&str, i32, i32, i32)] = &[
    ("DEV.QUEUE.1", NORMAL, 5000, 4_194_304),
    ("DEV.QUEUE.2", NORMAL, 5000, 4_194_304),
    ("DEV.QUEUE.3", NORMAL, 5000, 4_194_304),
    ("DEV.DEAD.LETTER.QUEUE", NORMAL, 999_999_999, 104_857_600),
    ("GATE1", TRANSMISSION, 999_999_999, 104_857_600),
    ("SYSTEM.DEFAULT.LOCAL.QUEUE", NORMAL, 5000, 4_194_304),
    ("SYSTEM.DEAD.LETTER.QUEUE", NORMAL, 999_999_999, 104_857_600),
];

/// Queues that must exist, and whose attributes are not checked.
const REQUIRED_QUEUES: &[&str] = &[
    "SYSTEM.ADMIN.COMMAND.QUEUE",
    "SYSTEM.ADMIN.CHANNEL.EVENT",
    "SYSTEM.ADMIN.PERFM.EVENT",
    "SYSTEM.ADMIN.QMGR.EVENT",
    "SYSTEM.CHANNEL.INITQ",
    "SYSTEM.CHANNEL.SYNCQ",
    "SYSTEM.CICS.INITIATION.QUEUE",
    "SYSTEM.DEFAULT.INITIATION.QUEUE",
];

fn dead_letter_queue_name(admin: &mut Mq) -> String {
    let object = Mqod { object_type: ObjectType::Q_MGR, ..Mqod::default() };
    let handle = admin.open_object(object, OpenOptions::INQUIRE).unwrap();
    admin.inquire_text(handle, Selector::CA_DEAD_LETTER_Q_NAME, 48).unwrap()
}

#[test]
fn default_objects_exist() {
    let service = Service::start(GATEWAY);
    let mut admin = Mq::connect(&service.connect_options("DEV.ADMIN.SVRCONN")).unwrap();
    assert_eq!(admin.queue_manager(), "QM1");
    assert_eq!(dead_letter_queue_name(&mut admin), "DEV.DEAD.LETTER.QUEUE");
    let mut mismatches = Vec::new();
    for &(name, usage, depth_max, length_max) in QUEUES {
        let selectors = [
            Selector::IA_USAGE,
            Selector::IA_MAX_Q_DEPTH,
            Selector::IA_MAX_MSG_LENGTH,
            Selector::IA_CURRENT_Q_DEPTH,
        ];
        let handle =
            admin.open(name, "", OpenOptions::INQUIRE).unwrap_or_else(|error| panic!("{name}: {error}"));
        let found = admin.inquire_integers(handle, &selectors).unwrap();
        let expected = [usage, depth_max, length_max, 0];
        if found != expected {
            mismatches
                .push(format!("{name}: USAGE, MAXDEPTH, MAXMSGL, CURDEPTH are {found:?}, not {expected:?}"));
        }
        admin.close(handle).unwrap();
    }
    for name in REQUIRED_QUEUES {
        if let Err(error) = admin.open(name, "", OpenOptions::INQUIRE) {
            mismatches.push(format!("{name}: {error}"));
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

#[test]
fn no_dev_objects_omits_client_channels() {
    let service = {
        let mut service = Service::prepare(GATEWAY).with_args(&["--no-dev-objects"]);
        service.restart();
        service
    };
    for channel in ["DEV.APP.SVRCONN", "DEV.ADMIN.SVRCONN"] {
        let refused = Mq::connect(&service.connect_options(channel));
        assert_eq!(reason(refused), Reason::UNKNOWN_CHANNEL_NAME, "{channel}");
    }
    assert_eq!(service.get("/readyz").0, 200);
}

#[test]
fn system_objects_are_denied_by_default() {
    let service = Service::start(GATEWAY);
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    let mut check = |queue: &str, expected: Option<Reason>| {
        let outcome = app.open(queue, "", OpenOptions::OUTPUT);
        assert_eq!(outcome.as_ref().err().map(ClientError::reason), expected, "{queue}: {outcome:?}");
    };
    check("DEV.QUEUE.1", None);
    check("SYSTEM.ADMIN.COMMAND.QUEUE", Some(Reason::NOT_AUTHORIZED));
    check("NO.SUCH.QUEUE", Some(Reason::UNKNOWN_OBJECT_NAME));
    for channel in ["SYSTEM.DEF.SVRCONN", "SYSTEM.ADMIN.SVRCONN"] {
        assert_eq!(
            reason(Mq::connect(&service.connect_options(channel))),
            Reason::NOT_AUTHORIZED,
            "{channel}"
        );
    }
}

#[test]
fn admin_api_requires_token() {
    let service = Service::start(GATEWAY);
    let endpoints = std::fs::read_to_string(service.data().join("endpoints.json")).unwrap();
    let endpoints: serde_json::Value = serde_json::from_str(&endpoints).unwrap();
    assert_eq!(endpoints["mq"], service.mq().to_string());
    assert_eq!(endpoints["devices"], service.devices().to_string());
    assert_eq!(endpoints["admin"], service.admin().to_string());
    assert_eq!(service.get("/readyz").0, 200);
    assert_eq!(service.get("/status").0, 200);
    std::fs::write(service.data().join("admin.token"), "guessed\n").unwrap();
    assert_eq!(service.get("/status").0, 401);
    assert_eq!(service.get("/readyz").0, 200);
}
