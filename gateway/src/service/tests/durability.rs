//! Tests that no response is sent before the state that it reports is durable. Killing a real process is
//! usually too late to detect a violation, so these tests suspend disk syncs instead.

mod partners;

use store::RecoveredMessage;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use super::*;
use crate::audit::Actor;
use crate::core::Application;
use crate::core::ObjectCommand;
use crate::schema::{MessageQuery, Operation};

/// An MQTT 3.1.1 CONNECT packet for DEV1, with a persistent session.
const CONNECT: &[u8] = b"\x10\x10\0\x04MQTT\x04\0\0\0\0\x04DEV1";

/// Runs `work` with disk syncs suspended, and asserts that it finishes only after they resume.
async fn assert_waits_for_sync<T>(fixture: &TestService, label: &str, work: impl Future<Output = T>) -> T {
    poll_until(async || !fixture.disk.has_pending()).await;
    fixture.disk.set_sync_paused(true);
    let mut work = std::pin::pin!(work);
    tokio::select! {
        biased;
        _ = &mut work => panic!("{label} did not wait for the disk"),
        () = wait_until_blocked(fixture) => fixture.disk.set_sync_paused(false),
    }
    tokio::time::timeout(TIMEOUT, work).await.expect(label)
}

/// Runs `work`, syncing a batch only when nothing else can proceed. Returns the disk's contents when the work
/// finishes. Work that writes several batches needs this, because the core submits no batch while an earlier
/// one is pending.
async fn disk_state_after(fixture: &TestService, work: impl Future<Output = ()>) -> Recovered {
    fixture.disk.set_sync_paused(true);
    let steps = async {
        loop {
            wait_until_blocked(fixture).await;
            fixture.disk.set_sync_paused(false);
            fixture.disk.sync();
            fixture.disk.set_sync_paused(true);
        }
    };
    tokio::select! {
        biased;
        () = work => fixture.disk.set_sync_paused(false),
        () = steps => {}
    }
    fixture.disk.recovered()
}

/// Waits until a batch is pending, then runs all tasks that do not depend on it. Returning too early can only
/// hide a bug, not cause a false failure.
async fn wait_until_blocked(fixture: &TestService) {
    poll_until(async || fixture.disk.has_pending()).await;
    // All tasks share this thread, so each iteration lets every ready task take a step.
    for _ in 0..300 {
        fixture.service.core.query(|_| ()).await.unwrap();
        tokio::task::spawn_blocking(|| ()).await.unwrap();
    }
}

/// Waits for a condition without sleeping, so that it is noticed within one iteration of [`wait_until_blocked`].
async fn poll_until(condition: impl AsyncFn() -> bool) {
    let polling = async {
        while !condition().await {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, polling).await.expect("the condition is met");
}

/// Returns a free address, and a socket that reserves it. The socket does not listen, so a service can still
/// bind the address.
fn reserve_address() -> (SocketAddr, TcpSocket) {
    let reserved = TcpSocket::new_v4().unwrap();
    reserved.set_reuseaddr(true).unwrap();
    reserved.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    (reserved.local_addr().unwrap(), reserved)
}

/// Starts a service with an additional listener, and returns that listener's address.
async fn start_listening(set: impl FnOnce(&mut Config, SocketAddr)) -> (TestService, SocketAddr) {
    let (address, _reserved) = reserve_address();
    (TestService::start_with(|config, _| set(config, address)).await, address)
}

async fn mqsc(fixture: &TestService, command: &str) -> String {
    let answer =
        fixture.service.backend.mqsc(&command.into(), Actor::with_name("token", "test")).await.unwrap();
    assert!(!answer.failed, "{command}: {}", answer.text);
    answer.text
}

async fn open_device(fixture: &TestService) -> Device {
    let address = fixture.service.backend.listeners.devices.clone();
    let mut device = Device::open(DeviceOptions::new(address, "DEV1".parse().unwrap())).await.unwrap();
    assert!(device.settle(TIMEOUT).await.unwrap());
    device
}

/// Stores a put on the device, which sends it in the background.
async fn start_put(device: &Device) {
    let queue = QName::new("DEV.QUEUE.1").unwrap();
    let put =
        NewPut { queue, queue_manager: QMgrName::BLANK, message: sim::text_message(queue, "put".to_owned()) };
    device.answer(&[], vec![put]).await.unwrap();
}

/// Puts a message for DEV1, and waits until it is durable in the device's queue.
async fn put_for_device(fixture: &TestService) {
    let before = fixture.status().await.area.messages;
    put(fixture, "ORDERS%DEV1", "GATE1", &mut 0).await;
    poll_until(async || fixture.status().await.area.messages > before).await;
    // Batches are synced in order, so once this put is acknowledged, the transfer is durable too.
    put(fixture, "DEV.QUEUE.3", "", &mut 0).await;
}

/// Puts a message as soon as [`assert_waits_for_sync`] has suspended disk syncs.
async fn put_when_syncs_suspended(fixture: &TestService, queue: &str, q_mgr: &str) {
    poll_until(async || fixture.disk.is_sync_paused()).await;
    put(fixture, queue, q_mgr, &mut 0).await;
}

/// Sends an MQTT packet, and returns the first byte and the body of the next packet, which must be short.
async fn exchange(client: &mut TcpStream, packet: &[u8]) -> (u8, Vec<u8>) {
    client.write_all(packet).await.unwrap();
    let [first, length] = client.read_u16().await.unwrap().to_be_bytes();
    let mut body = vec![0; length.into()];
    client.read_exact(&mut body).await.unwrap();
    (first, body)
}

#[tokio::test]
async fn mqtt_responses_wait_for_the_disk() {
    let (fixture, address) = start_listening(|config, address| config.mqtt.listen = Some(address)).await;
    let client = &mut TcpStream::connect(address).await.unwrap();
    let mut check = async |label, packet: &[u8], expected| {
        let (first, body) = assert_waits_for_sync(&fixture, label, exchange(client, packet)).await;
        assert_eq!(first & 0xF0, expected, "{label}");
        body
    };
    let publish = |qos: u8| {
        let topic = b"devices/DEV1/out/DEV.QUEUE.1";
        [&[0x30 | qos << 1, topic.len() as u8 + 5, 0, topic.len() as u8][..], topic, &[0, qos, b'x']].concat()
    };
    check("CONNACK", CONNECT, 0x20).await;
    check("PUBACK", &publish(1), 0x40).await;
    check("PUBREC", &publish(2), 0x50).await;
    check("PUBCOMP", b"\x62\x02\0\x02", 0x70).await;

    put_for_device(&fixture).await;
    check("SUBACK", b"\x82\x16\0\x09\0\x11devices/DEV1/in/#\x02", 0x90).await;
    let (_, body) = exchange(client, b"").await;
    let id = &body[2 + usize::from(body[1])..][..2];
    let (first, _) =
        assert_waits_for_sync(&fixture, "PUBREL", exchange(client, &[b"\x50\x02", id].concat())).await;
    assert_eq!(first, 0x62);

    let stored =
        |messages: &[RecoveredMessage]| messages.iter().filter(|message| message.owner.0 >> 63 == 1).count();
    let before = stored(&fixture.disk.messages());
    let published = disk_state_after(&fixture, async { assert_eq!(exchange(client, b"").await.0, 0x34) });
    let (on_disk, ()) =
        tokio::join!(biased; published, put_when_syncs_suspended(&fixture, "ORDERS%DEV1", "GATE1"));
    assert_eq!(stored(&on_disk.messages), before + 1, "PUBLISH did not wait for the disk");
    fixture.shut_down().await;
}

/// Uses a large message, because a small one is written together with the response that follows it, whose own
/// wait would hide a bug.
#[tokio::test]
async fn large_publish_waits_for_delivery_record() {
    let (fixture, address) = start_listening(|config, address| config.mqtt.listen = Some(address)).await;
    let (admin, client) = (&fixture.service.backend, &mut TcpStream::connect(address).await.unwrap());
    exchange(client, CONNECT).await;
    exchange(client, b"\x82\x16\0\x09\0\x11devices/DEV1/in/#\x02").await;
    admin.operate(Operation::PauseDevice { device: "DEV1".to_owned() }).await.unwrap();
    let (od, md, pmo) = put_args("ORDERS%DEV1", "GATE1", PutOptions::NO_SYNCPOINT);
    let mut connection = Connection::connect(&fixture.mq()).await.unwrap();
    connection.put1(od, md, pmo, Bytes::from(vec![0; 500_000])).await.unwrap();
    poll_until(async || fixture.status().await.area.messages > 0).await;

    let resume = async {
        poll_until(async || fixture.disk.is_sync_paused()).await;
        admin.operate(Operation::ResumeDevice { device: "DEV1".to_owned() }).await.unwrap();
    };
    let (first, ()) =
        tokio::join!(biased; assert_waits_for_sync(&fixture, "PUBLISH", client.read_u8()), resume);
    assert_eq!(first.unwrap(), 0x34);
    client.shutdown().await.unwrap();
    client.read_to_end(&mut Vec::new()).await.unwrap();
    drop(connection);
    fixture.shut_down().await;
}

#[tokio::test]
async fn http_responses_wait_for_the_disk() {
    let (fixture, address) = start_listening(|config, address| config.http.listen = Some(address)).await;
    let request = async |method: &str, path: &str| {
        let mut client = TcpStream::connect(address).await.unwrap();
        let head = format!(
            "{method} /v1/devices/DEV1/{path} HTTP/1.1\r\nHost: gateway\r\nContent-Length: 0\r\n\r\n"
        );
        client.write_all(head.as_bytes()).await.unwrap();
        let mut response = Vec::new();
        while !response.ends_with(b"\r\n\r\n") {
            response.push(client.read_u8().await.unwrap());
        }
        String::from_utf8(response).unwrap()
    };
    let check = async |method: &str, path: &str, status: &str| {
        let response = assert_waits_for_sync(&fixture, path, request(method, path)).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
        response
    };
    // The first request logs in, which creates the device.
    check("DELETE", "messages/invalid", "400").await;
    check("POST", "incarnations", "201").await;
    check("POST", "queues/DEV.QUEUE.1", "201").await;
    check("POST", "queues/UNKNOWN", "422").await;
    for (method, action) in [("DELETE", ""), ("POST", "/reject"), ("POST", "/release")] {
        put_for_device(&fixture).await;
        let response = check("GET", "messages/next", "200").await;
        let uid = response.lines().find_map(|line| line.strip_prefix("mq-uid: ")).unwrap();
        check(method, &format!("messages/{uid}{action}"), "204").await;
    }
    fixture.shut_down().await;
}

#[tokio::test]
async fn operations_wait_for_the_disk() {
    let fixture = TestService::start().await;
    let admin = &fixture.service.backend;
    let operate = async |operation: Operation| {
        assert_waits_for_sync(&fixture, &format!("{operation:?}"), admin.operate(operation)).await.unwrap();
    };
    let device = || "DEV1".to_owned();
    operate(Operation::AddDevice { device: device() }).await;

    put_for_device(&fixture).await;
    let id = api::messages::device_messages(&admin.core, &device(), MessageQuery::default())
        .await
        .unwrap()
        .items
        .remove(0)
        .id;
    operate(Operation::RemoveMessage { device: device(), id, force: false }).await;

    std::fs::write(fixture.folder.path().join(reload::FILE), "[devices]\nlisted = ['DEV2']\n").unwrap();
    operate(Operation::Reload { remove: None, dry_run: false }).await;

    assert_waits_for_sync(&fixture, "DEFINE", mqsc(&fixture, "DEFINE QLOCAL(NEW)")).await;
    let before = fixture.disk.messages();
    let moved = disk_state_after(&fixture, async {
        _ = mqsc(&fixture, "MOVE QLOCAL(DEV.QUEUE.3) TOQLOCAL(NEW)").await;
    });
    assert_ne!(moved.await.messages, before, "MOVE did not wait for the disk");
    fixture.shut_down().await;
}

#[tokio::test]
async fn cancellation_and_rollback_wait_for_the_disk() {
    let fixture = TestService::start().await;
    let admin = &fixture.service.backend;
    admin.operate(Operation::AddDevice { device: "DEV1".to_owned() }).await.unwrap();
    let (od, mut md, pmo) = put_args("PRICES%/all", "GATE1", PutOptions::NO_SYNCPOINT);
    let mut properties = mq_wire::Properties::default();
    properties.set("mqe_replace", "list".into()).unwrap();
    properties.set("mqe_retain", "true".into()).unwrap();
    let (description, data) =
        mq_wire::prepend_properties(&properties, mq_wire::DataDescription::from_md(&md), &Bytes::new());
    description.apply_to(&mut md);
    md.msg_id = mq_wire::MsgId([7; 24]);
    let message_id = || mq_wire::MsgId([7; 24]).to_string();
    let mut connection = Connection::connect(&fixture.mq()).await.unwrap();
    connection.put1(od, md, pmo, data).await.unwrap();
    poll_until(async || fixture.status().await.area.messages > 0).await;

    for (label, operation) in [
        ("a cancellation", Operation::CancelMessage { message_id: message_id() }),
        ("a rollback", Operation::RollBackMessage { message_id: message_id() }),
    ] {
        assert_waits_for_sync(&fixture, label, admin.operate(operation)).await.unwrap();
    }
    drop(connection);
    fixture.shut_down().await;
}

#[tokio::test]
async fn display_shows_only_durable_changes() {
    let fixture = TestService::start().await;
    let output = assert_waits_for_sync(&fixture, "DISPLAY", async {
        let command = Box::new(mqsc::read_command("DEFINE QLOCAL(NEW)").unwrap());
        fixture
            .service
            .core
            .call(Lane::Control, |responder| Command::Object(ObjectCommand::Mqsc { command, responder }))
            .await
            .unwrap();
        mqsc(&fixture, "DISPLAY QLOCAL(NEW)").await
    });
    assert!(output.await.contains("QUEUE(NEW)"));
    fixture.shut_down().await;
}

#[tokio::test]
async fn puts_and_gets_wait_for_the_disk() {
    let fixture = TestService::start().await;
    let mut device = open_device(&fixture).await;
    let flushed = assert_waits_for_sync(&fixture, "a native put", async {
        start_put(&device).await;
        device.flush(TIMEOUT).await.unwrap()
    });
    assert_eq!(flushed.await.open, 0);

    let mut connection = Connection::connect(&fixture.mq()).await.unwrap();
    let (od, md, pmo) = put_args("DEV.QUEUE.1", "", PutOptions::NO_SYNCPOINT);
    assert_waits_for_sync(&fixture, "MQPUT1", connection.put1(od, md, pmo, Bytes::new())).await.unwrap();
    let (od, md, pmo) = put_args("DEV.QUEUE.1", "", PutOptions::NO_SYNCPOINT | PutOptions::ASYNC_RESPONSE);
    let checked = assert_waits_for_sync(&fixture, "MQSTAT", async {
        connection.put1(od, md, pmo, Bytes::new()).await?;
        connection.stat().await
    });
    checked.await.unwrap();

    let mut application =
        Application::connect(&fixture.service.core, &BodyBudget::new(1 << 20), "test").await.unwrap();
    let handle = application.open(QName::new("DEV.QUEUE.1").unwrap(), Mqoo::INPUT_SHARED).await.unwrap();
    assert_waits_for_sync(&fixture, "the service's own MQGET", application.get(handle, 100)).await.unwrap();
    drop((application, connection, device));
    fixture.shut_down().await;
}

#[tokio::test]
async fn startup_scripts_and_replay_wait_for_disk() {
    let fixture = TestService::start().await;
    let (core, folder) = (&fixture.service.core, fixture.folder.path());
    let mut config = Config::default();
    config.queue_manager.mqsc = vec![folder.join("start.mqsc")];
    std::fs::write(&config.queue_manager.mqsc[0], "DEFINE QLOCAL(NEW)").unwrap();
    assert_waits_for_sync(&fixture, "a script", objects::scripts::apply(core, &config)).await.unwrap();

    put_for_device(&fixture).await;
    crate::audit::replay::replace(folder, &[Operation::RevokeDevice { device: "DEV1".to_owned() }]).unwrap();
    assert_waits_for_sync(&fixture, "a replay", startup::finish_startup(&fixture.service.backend, folder))
        .await
        .unwrap();
    fixture.shut_down().await;
}

#[tokio::test]
async fn disabled_device_refusal_waits_for_sync() {
    let (fixture, address) = start_listening(|config, address| config.mqtt.listen = Some(address)).await;
    put_for_device(&fixture).await;
    let (_, body) = assert_waits_for_sync(&fixture, "a refusal", async {
        let operation = Operation::DisableDevice { device: "DEV1".to_owned(), intake: Default::default() };
        api::operations::apply(&fixture.service.backend, operation).await.unwrap();
        exchange(&mut TcpStream::connect(address).await.unwrap(), CONNECT).await
    })
    .await;
    assert_ne!(body[1], 0);
    fixture.shut_down().await;
}
