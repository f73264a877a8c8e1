//! The device listener with unreliable links and misbehaving devices, and the Python example device against
//! the real service.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::thread;
use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::frames::FrameClient;
use integration_tests::mq::Mq;
use integration_tests::process::Process;
use integration_tests::service::Service;
use integration_tests::{tools, wait};
use mq_wire::Reason;
use mqe::frame::{ErrorCode, Frame, Hello, PutOutcome};
use mqe::{DeviceMessage, Incarnation, RequestId, SessionId};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::{DEVICE_SIM, GATEWAY};

const TIMEOUT: Duration = Duration::from_secs(60);

fn start(config: &str) -> (Service, Mq) {
    let mut service = Service::prepare(GATEWAY).with_config(config);
    service.restart();
    let app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    (service, app)
}

fn connect(service: &Service, name: &str) -> FrameClient {
    FrameClient::connect(service.devices(), name, Incarnation(0), SessionId(0))
}

/// Starts a proxy to `target` that closes each direction of a connection after `bytes` bytes. Returns the
/// proxy's address.
fn truncating_proxy(target: SocketAddr, bytes: u64) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let upstream = TcpStream::connect(target).unwrap();
            for (from, mut to) in
                [(client.try_clone().unwrap(), upstream.try_clone().unwrap()), (upstream, client)]
            {
                thread::spawn(move || {
                    (io::copy(&mut from.take(bytes), &mut to), to.shutdown(Shutdown::Write))
                });
            }
        }
    });
    address
}

#[test]
fn large_bodies_resume_across_disconnects() {
    let (service, mut app) = start("");
    let device =
        Device::new(DEVICE_SIM, truncating_proxy(service.devices(), 300_000), "DEV1", service.folder());
    let text: String = (0..220_000).map(|number| number.to_string()).collect();
    app.put_one("ORDERS%DEV1", "GATE1", text.clone()).unwrap();
    assert!(device.pull(1)[0].to_string().contains(&text));
    device.push("DEV.QUEUE.1", std::slice::from_ref(&text));
    assert!(matches!(&app.drain("DEV.QUEUE.1")[..], [one] if one.data == text));
}

#[test]
fn idle_sockets_do_not_lock_out_devices() {
    let (service, mut app) = start("[limits]\ndevice_connections_max = 2\nhandshake_seconds_max = 300");
    let maximum = getrlimit(Resource::Nofile).maximum;
    let allowed = maximum.unwrap_or(u64::MAX).min(20_000);
    setrlimit(Resource::Nofile, Rlimit { current: Some(allowed), maximum }).unwrap();
    let mut before = connect(&service, "DEV1");
    let count = tools::count(10_000, 1_000).min(allowed / 2);
    let silent: Vec<_> = (0..count).map(|_| TcpStream::connect(service.devices()).unwrap()).collect();
    let mut after = connect(&service, "DEV2");
    for (queue, device) in [("ORDERS%DEV1", &mut before), ("ORDERS%DEV2", &mut after)] {
        app.put_one(queue, "GATE1", queue).unwrap();
        assert_eq!(device.get(1)[0].1, queue);
    }
    silent[0].set_read_timeout(Some(TIMEOUT)).unwrap();
    assert_eq!((&silent[0]).read(&mut [0]).unwrap(), 0, "the oldest idle socket is closed");
    // Logged-in devices do count towards the connection limit.
    let mut third = FrameClient::open(service.devices());
    third.send(&Frame::Hello(Hello::new("DEV3".parse().unwrap())));
    assert!(matches!(third.receive(), Frame::Error { code: ErrorCode::LATER, retry_after_ms: 1.., .. }));
}

#[test]
fn half_open_connection_times_out_and_redelivers() {
    let (service, mut app) = start("[devices]\nheartbeat_seconds = 1");
    app.put_one("ORDERS%DEV1", "GATE1", "one").unwrap();
    service.wait_until_transferred();
    let mut device = connect(&service, "DEV1");
    let got = device.get(1);
    assert!(matches!(device.receive(), Frame::Error { code: ErrorCode::TIMED_OUT, .. }));
    wait::until("the session is closed", TIMEOUT, || {
        (service.device("DEV1")?["connected"] == false).then_some(())
    });
    assert_eq!(device.reconnect(service.devices(), "DEV1").get(1), got);
}

#[test]
fn flooding_device_does_not_block_others() {
    let (service, mut app) =
        start("[limits]\ndevice_requests_per_second_max = 100\nfleet_bytes_per_second_max = 100000");
    let mut flood = connect(&service, "DEV1").into_stream();
    flood.set_nonblocking(true).unwrap();
    let requests =
        Frame::Get { messages: u32::MAX, bytes: u32::MAX, wait_ms: 0 }.to_bytes(RequestId(1)).repeat(10_000);
    assert!((0..300).any(|_| flood.write_all(&requests).is_err()), "the gateway applies no backpressure");
    let mut good = connect(&service, "DEV2");
    // The message exceeds the burst size, so it also has to wait for the rate limiter.
    let text = "x".repeat(130_000);
    app.put_one("ORDERS%DEV2", "GATE1", text.clone()).unwrap();
    assert!(good.get(1)[0].1 == text);
    drop(app);
    assert!(!{ service }.stop().stderr.contains("did not stop in time"));
}

#[test]
fn concurrent_puts_over_memory_budget_all_succeed() {
    let (service, _) = start("[limits]\nincoming_bytes_max = 1048576");
    let long = DeviceMessage::new("DEV.QUEUE.1".parse().unwrap(), vec![7; 600_000].into());
    thread::scope(|scope| {
        for mut device in ["DEV1", "DEV2", "DEV3"].map(|name| connect(&service, name)) {
            let long = &long;
            scope.spawn(move || {
                assert_eq!([1, 2].map(|sequence| device.put(sequence, long)), [PutOutcome::Taken; 2]);
            });
        }
    });
    assert_eq!(service.depth("DEV.QUEUE.1"), 6);
}

#[test]
fn duplicate_login_fences_older_device() {
    let (service, _) = start("");
    let mut older = connect(&service, "DEV1");
    let _newer = connect(&service, "DEV1");
    assert!(matches!(older.receive(), Frame::Error { code: ErrorCode::FENCED, .. }));
    let mut again = FrameClient::open(service.devices());
    again.send(&Frame::Hello(older.hello("DEV1")));
    assert!(matches!(again.receive(), Frame::Error { code: ErrorCode::INCARNATION, .. }));
    assert_eq!(service.device("DEV1").unwrap()["connected"], true);
}

#[test]
fn refuses_puts_to_system_and_transmission_queues() {
    let (service, _) = start("");
    let mut device = connect(&service, "DEV1");
    for (sequence, queue) in
        (1..).zip(["SYSTEM.ADMIN.COMMAND.QUEUE", "SYSTEM.DEFAULT.INITIATION.QUEUE", "GATE1"])
    {
        let put = DeviceMessage::new(queue.parse().unwrap(), "x".into());
        assert_eq!(device.put(sequence, &put), PutOutcome::Refused(Reason::NOT_AUTHORIZED), "{queue}");
    }
}

#[suite::tools]
#[test]
fn python_device_interoperates_over_version_1() {
    let python = tools::program("python3");
    let (service, mut app) = start("");
    app.put_one("ORDERS%DEV1", "GATE1", "one").unwrap();
    service.wait_until_transferred();
    let run = |put: &[&str]| {
        let mut command = Command::new(&python);
        command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../gateway/crates/mqe/examples/device.py"));
        command
            .args(["127.0.0.1", &service.devices().port().to_string(), "DEV1"])
            .arg(service.folder().join("db"))
            .args(put);
        Process::run("python", command, service.folder(), TIMEOUT).assert_success().stdout
    };
    assert_eq!(run(&["DEV.QUEUE.1", "reading"]).trim(), "put 1 taken\nORDERS b'one'");
    assert_eq!(run(&[]), "");
    assert!(matches!(&app.drain("DEV.QUEUE.1")[..], [one] if one.data == "reading"));
}
