//! The memory budget for incoming messages: which bytes count against it, and the behaviour when it is
//! exhausted.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use integration_tests::frames::FrameClient;
use integration_tests::mq::Mq;
use integration_tests::mqtt::{self, Client, DisconnectReasonCode, Packet, PubAckReason, QoS};
use integration_tests::service::Service;
use integration_tests::uploads::Route;
use integration_tests::{tools, wait};
use mq_client::ConnectOptions;
use mq_wire::QMgrName;
use mqe::frame::{ErrorCode, Frame, Hello, Put, PutOutcome};
use mqe::parts::{PART_BYTES, PartSpan};
use mqe::{DeviceMessage, Incarnation, RequestId, Sequence, SessionId};

use crate::mqtt::start;
use crate::{GATEWAY, run_tool};

const TIMEOUT: Duration = Duration::from_secs(120);
const QUEUE: &str = "DEV.QUEUE.1";
/// The declared length of a stalled upload. Only `SENT` bytes of it are sent.
const LENGTH: usize = 600_000;
const SENT: usize = 4 * PART_BYTES as usize;

fn open(address: SocketAddr, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    // Ignore errors, because the gateway may close the connection before all bytes are written.
    let _ = stream.write_all(bytes);
    stream
}

/// Reads until the gateway closes the connection, and returns the received text.
fn read_until_closed(mut stream: TcpStream) -> String {
    let mut bytes = Vec::new();
    let _ = stream.read_to_end(&mut bytes);
    String::from_utf8_lossy(&bytes).into_owned()
}

fn http_put(address: SocketAddr, device: &str, length: usize, sent: usize) -> TcpStream {
    let head = format!(
        "POST /v1/devices/{device}/queues/{QUEUE} HTTP/1.1\r\nHost: g\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n"
    );
    open(address, &[head.into_bytes(), vec![0; sent]].concat())
}

fn publish_packet(device: &str, length: usize) -> mqtt::Publish {
    mqtt::publish(&format!("devices/{device}/out/{QUEUE}"), QoS::AtLeastOnce, 1, &"x".repeat(length))
}

/// Returns a CONNECT and a PUBLISH without its last `length - sent` bytes.
fn mqtt_bytes(device: &str, length: usize, sent: usize) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    Packet::Connect(mqtt::connect(device, true), None, None).write(&mut bytes, None).unwrap();
    Packet::Publish(publish_packet(device, length)).write(&mut bytes, None).unwrap();
    bytes[..bytes.len() - (length - sent)].to_vec()
}

fn websocket(service: &Service, payload: &[u8], frame_length: usize) -> TcpStream {
    let request = "GET /mqtt HTTP/1.1\r\nHost: g\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                   Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n";
    let header = [&[0x82, 0xFF][..], &(frame_length as u64).to_be_bytes(), &[0; 4]].concat();
    open(service.http(), &[request.as_bytes(), &header, payload].concat())
}

fn native_put(length: usize) -> Put {
    let message = DeviceMessage::new(QUEUE.parse().unwrap(), vec![7; length].into());
    let (queue, envelope) = (message.queue, message.envelope());
    Put { sequence: Sequence(1), queue, queue_manager: QMgrName::BLANK, envelope, payload: message.payload }
}

fn connect_native(service: &Service, device: &str) -> FrameClient {
    FrameClient::connect(service.devices(), device, Incarnation(0), SessionId(0))
}

/// Sends only the first parts of a multi-part put.
fn send_first_parts(service: &Service, device: &str) -> TcpStream {
    let hello = Hello { part_bytes: PART_BYTES, ..Hello::new(device.parse().unwrap()) };
    let mut frames = FrameClient::resume(service.devices(), hello, Vec::new());
    for offset in (0..SENT as u32).step_by(PART_BYTES as usize) {
        let span = PartSpan { offset, total: LENGTH as u32, checksum: 0 };
        frames.send(&Frame::PutPart(span, native_put(PART_BYTES as usize)));
    }
    frames.into_stream()
}

/// Starts an MQPUT through a proxy that stops forwarding in the middle of it. Returns the proxy's connection
/// to the gateway.
fn stall_mq_put(service: &Service) -> TcpStream {
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = format!("DEV.APP.SVRCONN/TCP/127.0.0.1({})", proxy.local_addr().unwrap().port());
    let options = ConnectOptions::parse(&server).unwrap();
    thread::spawn(move || Mq::connect(&options).unwrap().put_one(QUEUE, "", vec![0; LENGTH]).is_ok());
    let (client, mut gateway) = (proxy.accept().unwrap().0, open(service.mq(), b""));
    let (mut to_client, mut from_gateway) = (client.try_clone().unwrap(), gateway.try_clone().unwrap());
    thread::spawn(move || std::io::copy(&mut from_gateway, &mut to_client));
    std::io::copy(&mut client.take(SENT as u64), &mut gateway).unwrap();
    gateway
}

/// Starts an incomplete upload over each protocol.
fn stall_every_protocol(service: &Service) -> [TcpStream; 6] {
    let mut whole_frame = connect_native(service, "DEV_NATIVE").into_stream();
    whole_frame.write_all(&Frame::Put(native_put(LENGTH)).to_bytes(RequestId(9))[..SENT]).unwrap();
    [
        http_put(service.http(), "DEV_HTTP", LENGTH, SENT),
        open(service.mqtt(), &mqtt_bytes("DEV_MQTT", LENGTH, SENT)),
        websocket(service, &mqtt_bytes("DEV_WEB", LENGTH, SENT), LENGTH),
        whole_frame,
        send_first_parts(service, "DEV_PARTS"),
        stall_mq_put(service),
    ]
}

#[track_caller]
fn wait_for_incoming_bytes(service: &Service, bytes: usize) {
    // Allow 1% for protocol headers.
    let is_near = || (service.metric("mqe_incoming_bytes") as usize).abs_diff(bytes) <= bytes / 100;
    wait::until(&format!("{bytes} incoming bytes"), TIMEOUT, || is_near().then_some(()));
}

#[test]
fn every_listener_counts_partial_uploads() {
    let service = start("[limits]\nupload_stall_seconds_max = 3600");
    let streams = stall_every_protocol(&service);
    wait_for_incoming_bytes(&service, streams.len() * SENT);
    let status = run_tool(&service, &["status", "--verbose"]);
    assert!(
        ["1.4", "1.5"].iter().any(|used| status.contains(&format!("{used} MiB of 256.0 MiB"))),
        "{status}"
    );
    streams.iter().for_each(|stream| stream.shutdown(Shutdown::Write).unwrap());
    // The parts of the multi-part put are kept, so that the device can resume it.
    wait_for_incoming_bytes(&service, SENT);
}

#[test]
fn every_listener_aborts_stalled_upload() {
    let service = start("[limits]\nupload_stall_seconds_max = 2");
    let silent = http_put(service.http(), "DEV_SILENT", LENGTH, 0);
    let [http, mqtt, web, native, parts, _] = stall_every_protocol(&service).map(read_until_closed);
    assert!(
        http.starts_with("HTTP/1.1 408") && read_until_closed(silent).starts_with("HTTP/1.1 408"),
        "{http}"
    );
    for reply in [http, mqtt, web, native, parts] {
        assert!(reply.contains("made no progress"), "{reply}");
    }
    assert_eq!((service.metric("mqe_incoming_stalled_total"), service.depth(QUEUE)), (7.0, 0));
}

#[test]
fn stalled_and_interrupted_uploads_are_evicted() {
    // Both uploads fit in the budget, including their spare buffer capacity. Each holds more than the
    // reserve, which is an eighth of the budget.
    let service = start("[limits]\nincoming_bytes_max = 2000000\nupload_stall_seconds_max = 3600");
    let parts = send_first_parts(&service, "DEV_PARTS");
    // Dropping the stream could reset the connection, and lose the end of the last part.
    parts.shutdown(Shutdown::Write).unwrap();
    read_until_closed(parts);
    wait_for_incoming_bytes(&service, SENT);
    let stalled = http_put(service.http(), "DEV_STALLED", LENGTH, SENT);
    wait_for_incoming_bytes(&service, 2 * SENT);
    // This put is larger than the whole budget, so both uploads must be evicted.
    let put = || read_until_closed(http_put(service.http(), "DEV1", 2 << 20, 2 << 20));
    wait::until("the put", TIMEOUT, || put().starts_with("HTTP/1.1 201").then_some(()));
    assert!(read_until_closed(stalled).starts_with("HTTP/1.1 408"));
    wait_for_incoming_bytes(&service, 0);
}

#[test]
fn put_over_budget_gets_retryable_error() {
    let service = start("[limits]\nincoming_bytes_max = 1048576");
    // A fully received PUBLISH stays in memory while its queue is full.
    service.mqsc("ALTER QLOCAL(DEV.QUEUE.1) MAXDEPTH(0)");
    let mut holder = Client::connect(&service, mqtt::connect("DEV_HOLDER", true), false);
    holder.send(Packet::Publish(publish_packet("DEV_HOLDER", LENGTH)));
    wait_for_incoming_bytes(&service, LENGTH);
    let mut device = connect_native(&service, "DEV3");
    let mut client = Client::connect(&service, mqtt::connect("DEV2", true), false);
    let address = service.http();
    thread::scope(|scope| {
        scope.spawn(move || {
            let response = read_until_closed(http_put(address, "DEV1", LENGTH, LENGTH));
            assert!(
                response.starts_with("HTTP/1.1 503") && response.contains("retry-after: 2"),
                "{response}"
            );
        });
        scope.spawn(move || {
            client.send(Packet::Publish(publish_packet("DEV2", LENGTH)));
            assert_eq!(client.expect_disconnect(), DisconnectReasonCode::ServerBusy);
        });
        device.send(&Frame::Put(native_put(LENGTH)));
        assert!(matches!(device.receive(), Frame::Error { code: ErrorCode::LATER, retry_after_ms: 1.., .. }));
    });
    let short = DeviceMessage::new("DEV.QUEUE.2".parse().unwrap(), vec![0; 100_000].into());
    assert_eq!(connect_native(&service, "DEV4").put(1, &short), PutOutcome::Taken);
    service.wait_until_problem("3 incoming messages were refused");
}

#[test]
fn slow_upload_waits_on_disk_and_blocks_no_route() {
    const LONG: usize = 2_000_000;
    let service = start("[limits]\nincoming_bytes_max = 2000000\nupload_stall_seconds_max = 3600");
    let mut slow = http_put(service.http(), "DEV_SLOW", LONG, LONG / 2);
    wait::until("the file", TIMEOUT, || {
        (service.metric("mqe_incoming_disk_bytes") > 900_000.0).then_some(())
    });

    let data = Bytes::from_iter((0..LONG).map(|at| (at % 251) as u8));
    std::fs::write(service.folder().join("upload"), &data).unwrap();
    thread::scope(|scope| {
        for (number, route) in Route::ALL.into_iter().enumerate() {
            scope.spawn(route.prepare(&service, number, data.clone()));
        }
    });
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    let queue = app.open(QUEUE, "", mq_wire::OpenOptions::INPUT_SHARED).unwrap();
    assert!((0..3).all(|_| app.get_any_length(queue).is_some_and(|got| got.data == data)));

    slow.write_all(&data[LONG / 2..]).unwrap();
    assert!(read_until_closed(slow).starts_with("HTTP/1.1 201"));
    assert_eq!(service.metric("mqe_incoming_disk_bytes") as u64, 0);
}

/// With `MQE_TESTS=full`, the clients send 2.5 GB to a service that may allocate 1 GiB.
#[test]
fn memory_stays_within_budget_under_load() {
    let (clients, length, stalled, budget) =
        tools::count((50, 50_000_000, 100, 256 << 20), (6, 5_000_000, 2, 16 << 20));
    let config = format!("[limits]\nincoming_bytes_max = {budget}");
    let mut service =
        Service::prepare(GATEWAY).with_protocols().with_config(&config).with_shell_setup("ulimit -d 1048576");
    service.restart();
    let allow_long_messages = |service: &Service| {
        for object in ["QMGR", "CHANNEL(DEV.APP.SVRCONN) CHLTYPE(SVRCONN)", "QLOCAL(DEV.QUEUE.2)"] {
            service.mqsc(&format!("ALTER {object} MAXMSGL(104857600)"));
        }
    };
    allow_long_messages(&service);
    let (data, http, mqtt) = (Bytes::from(vec![0x5A; length]), service.http(), service.mqtt());
    let options = service.connect_options("DEV.APP.SVRCONN");
    thread::scope(|scope| {
        let uploads = (0..stalled).flat_map(|number| {
            [
                scope.spawn(move || http_put(http, &format!("DEV_H{number}"), 4_000_000, 1_000_000)),
                scope.spawn(move || open(mqtt, &mqtt_bytes(&format!("DEV_M{number}"), 4_000_000, 1_000_000))),
            ]
        });
        let _streams: Vec<_> =
            Vec::from_iter(uploads).into_iter().map(|upload| upload.join().unwrap()).collect();
        let put =
            || Mq::connect(&options).unwrap().put_one("DEV.QUEUE.2", "", data.clone()).map(drop).unwrap();
        let puts: Vec<_> = (0..clients).map(|_| scope.spawn(put)).collect();
        let mut device = Client::connect(&service, mqtt::connect("DEV1", true), false);
        wait::until("the MQ clients", 5 * TIMEOUT, || {
            assert_eq!(device.put(publish_packet("DEV1", 200_000)).0, PubAckReason::Success);
            assert!(service.metric("mqe_incoming_bytes") <= f64::from(budget));
            puts.iter().all(thread::ScopedJoinHandle::is_finished).then_some(())
        });
    });
    let status = std::fs::read_to_string(format!("/proc/{}/status", service.process().id())).unwrap();
    status
        .lines()
        .filter(|line| line.starts_with("VmHWM") || line.starts_with("VmData"))
        .for_each(|line| println!("{line}"));
    service.kill();
    service.restart();
    assert_eq!(service.depth("DEV.QUEUE.2"), clients);
    let mut app = Mq::connect(&options).unwrap();
    let queue = app.open("DEV.QUEUE.2", "", mq_wire::OpenOptions::INPUT_SHARED).unwrap();
    assert!((0..clients).all(|_| app.get_any_length(queue).is_some_and(|got| got.data == data)));
}
