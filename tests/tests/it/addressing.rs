//! Tests each scheme by which MQ applications can address devices. For each scheme, the definitions for a
//! fleet with two queues per device are generated, counted, loaded and used.

use std::fmt::Write;
use std::time::Instant;

use device_sim::device::{Device, DeviceOptions, Received};
use integration_tests::mq::{Mq, persistent};
use integration_tests::service::Service;
use integration_tests::{tools, wait};
use mq_wire::{Mqmd, OpenOptions, PutOptions};

use crate::GATEWAY;

const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(300);

/// The configuration for one transmission queue shared by all devices.
const FLEET: &str = "transmission_queue = \"FLEET\"\n";

/// An addressing scheme: its definitions per device, its shared definitions, and how it addresses a device's
/// queue.
struct Scheme {
    name: &'static str,
    define_device: fn(usize, &mut String),
    shared_definitions: &'static str,
    /// Returns the queue and queue manager names that an application uses.
    address: fn(usize, &str) -> (String, String),
    /// The number of definitions for 10,000 devices, excluding the gateway's default objects.
    count: usize,
    /// The gateway configuration that the scheme needs.
    config: &'static str,
}

const SCHEMES: [Scheme; 5] = [
    Scheme {
        name: "a remote queue for each queue of each device",
        define_device: |device, out| {
            for queue in ["ORDERS", "PRICES"] {
                let _ = writeln!(
                    out,
                    "DEFINE QREMOTE(D{device:05}.{queue}) RNAME({queue}) RQMNAME(DEV{device:05}) XMITQ(FLEET)"
                );
            }
        },
        shared_definitions: "DEFINE QLOCAL(FLEET) USAGE(XMITQ) MAXDEPTH(999999999)\n",
        address: |device, queue| (format!("D{device:05}.{queue}"), String::new()),
        count: 20_001,
        config: FLEET,
    },
    Scheme {
        name: "a queue manager alias for each device",
        define_device: |device, out| {
            let _ = writeln!(out, "DEFINE QREMOTE(DEV{device:05}) RQMNAME(DEV{device:05}) XMITQ(FLEET)");
        },
        shared_definitions: "DEFINE QLOCAL(FLEET) USAGE(XMITQ) MAXDEPTH(999999999)\n",
        address: |device, queue| (queue.to_owned(), format!("DEV{device:05}")),
        count: 10_001,
        config: FLEET,
    },
    Scheme {
        name: "a transmission queue for each device",
        define_device: |device, out| {
            let _ = writeln!(out, "DEFINE QLOCAL(DEV{device:05}) USAGE(XMITQ)");
        },
        shared_definitions: "",
        address: |device, queue| (queue.to_owned(), format!("DEV{device:05}")),
        count: 10_000,
        config: "further_transmission_queues = [\"DEV*\"]\n",
    },
    Scheme {
        name: "the default transmission queue",
        define_device: |_, _| {},
        shared_definitions: "DEFINE QLOCAL(FLEET) USAGE(XMITQ) MAXDEPTH(999999999)\nALTER QMGR DEFXMITQ(FLEET)\n",
        address: |device, queue| (queue.to_owned(), format!("DEV{device:05}")),
        count: 1,
        config: FLEET,
    },
    Scheme {
        name: "the device in the queue's name",
        define_device: |_, _| {},
        shared_definitions: "DEFINE QREMOTE(GATE9) RQMNAME(GATE9) XMITQ(FLEET)\nDEFINE QLOCAL(FLEET) USAGE(XMITQ) MAXDEPTH(999999999)\n",
        address: |device, queue| (format!("{queue}%DEV{device:05}"), "GATE9".to_owned()),
        count: 2,
        config: FLEET,
    },
];

/// Returns a scheme's MQSC script and its number of definitions.
fn definitions(scheme: &Scheme, devices: usize) -> (String, usize) {
    let mut script = String::from(scheme.shared_definitions);
    (0..devices).for_each(|device| (scheme.define_device)(device, &mut script));
    let count = script.lines().filter(|line| line.starts_with("DEFINE")).count();
    (script, count)
}

fn config(scheme: &Scheme) -> String {
    format!("[gateway]\naliases = [\"GATE9\"]\n{}", scheme.config)
}

#[test]
fn schemes_need_expected_definition_counts() {
    for scheme in &SCHEMES {
        assert_eq!(definitions(scheme, 10_000).1, scheme.count, "{}", scheme.name);
    }
}

#[test]
fn every_scheme_reaches_every_device_queue() {
    let devices = tools::count(10_000, 150) as usize;
    for scheme in &SCHEMES {
        let (script, _) = definitions(scheme, devices);
        let service = Service::prepare(GATEWAY).with_config(&config(scheme));
        let file = service.folder().join("fleet.mqsc");
        std::fs::write(&file, &script).unwrap();
        let mut service = service.with_args(&["--mqsc", &file.display().to_string()]);
        let started = Instant::now();
        service.restart();
        let loaded = started.elapsed();
        let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
        for device in 0..devices {
            for queue in ["ORDERS", "PRICES"] {
                let (queue, q_mgr) = (scheme.address)(device, queue);
                let handle = app.open(&queue, &q_mgr, OpenOptions::OUTPUT).unwrap();
                app.put(handle, persistent(), PutOptions::SYNCPOINT, "x").unwrap();
                app.close(handle).unwrap();
            }
            if device % 100 == 99 {
                app.commit().unwrap();
            }
        }
        app.commit().unwrap();
        let accepted = 2 * devices as u64;
        wait::until(scheme.name, TIMEOUT, || {
            (service.status()["area"]["messages"].as_u64() == Some(accepted)).then_some(())
        });
        for device in [0, devices / 2, devices - 1] {
            let report = service.device(&format!("DEV{device:05}")).unwrap();
            assert_eq!(report["waiting"], 2, "{}: {report:#}", scheme.name);
        }
        assert_eq!(service.depth("DEV.DEAD.LETTER.QUEUE"), 0, "{}", scheme.name);
        let lines = script.lines().count();
        eprintln!("addressing: {}: {lines} commands, ready after {loaded:?}", scheme.name);
    }
}

/// With a single definition, each device receives exactly its own messages, ordered by priority and then by
/// put order.
#[test]
fn delivers_by_priority_then_arrival() {
    let devices = tools::count(10_000, 100) as usize;
    let scheme = &SCHEMES[4];
    let (script, count) = definitions(scheme, devices);
    assert_eq!(count, scheme.count);
    let service = Service::prepare(GATEWAY).with_config(&config(scheme));
    let file = service.folder().join("fleet.mqsc");
    std::fs::write(&file, &script).unwrap();
    let mut service = service.with_args(&["--mqsc", &file.display().to_string()]);
    service.restart();
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    // The last number is the expected delivery position, across both of a device's queues.
    let put = [
        ("ORDERS", 4, 3),
        ("PRICES", 9, 1),
        ("ORDERS", 0, 6),
        ("PRICES", 4, 4),
        ("ORDERS", 9, 2),
        ("PRICES", 4, 5),
    ];
    for device in 0..devices {
        for (queue, priority, number) in put {
            let (address, q_mgr) = (scheme.address)(device, queue);
            let md = Mqmd { priority, ..persistent() };
            let handle = app.open(&address, &q_mgr, OpenOptions::OUTPUT).unwrap();
            app.put(handle, md, PutOptions::SYNCPOINT, format!("{device} {queue} {number}")).unwrap();
            app.close(handle).unwrap();
        }
        if device % 100 == 99 || device + 1 == devices {
            app.commit().unwrap();
        }
    }
    let accepted = put.len() * devices;
    wait::until("all messages in the area", TIMEOUT, || {
        (service.status()["area"]["messages"].as_u64() == Some(accepted as u64)).then_some(())
    });
    let mut expected = put;
    expected.sort_by_key(|(.., number)| *number);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        for number in 0..devices {
            let name = format!("DEV{number:05}").parse().unwrap();
            let options = DeviceOptions::new(service.devices().to_string(), name);
            let mut device = Device::open(options).await.unwrap();
            let mut received = Vec::new();
            while received.len() < put.len() {
                let Received { uid, message, .. } = device.next(TIMEOUT).await.unwrap().expect("a message");
                received.push((
                    message.queue.to_string(),
                    String::from_utf8_lossy(&message.payload).into_owned(),
                ));
                device.used(&[uid]).await.unwrap();
            }
            let texts =
                expected.map(|(queue, _, order)| (queue.to_owned(), format!("{number} {queue} {order}")));
            assert_eq!(received, texts);
            assert!(device.close(TIMEOUT).await.unwrap());
        }
    });
    assert_eq!(service.status()["area"]["messages"], 0);
    assert_eq!(service.depth("DEV.DEAD.LETTER.QUEUE"), 0);
}
