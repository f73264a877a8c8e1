//! No response leaves before what it states is durable. A kill of the real process usually comes too late to show that, so these
//! tests hold the disk.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use super::*;
use crate::audit::Who;
use crate::report::{MessageQuery, Operation};

/// A 3.1.1 CONNECT of DEV1 with a persistent session.
const CONNECT: &[u8] = b"\x10\x10\0\x04MQTT\x04\0\0\0\0\x04DEV1";

/// Runs `work` while the disk syncs nothing, and requires that it finishes only after the disk has resumed.
pub(super) async fn after_sync<T>(running: &Running, what: &str, work: impl Future<Output = T>) -> T {
    while running.disk.has_pending() {
        tokio::task::yield_now().await;
    }
    running.disk.hold(true);
    let mut work = std::pin::pin!(tokio::time::timeout(LONG, work));
    let held = async {
        while !running.disk.has_pending() {
            tokio::task::yield_now().await;
        }
        // All tasks share this thread, so each round lets every ready one take a step.
        for _ in 0..200 {
            running.service.core.query(|_| ()).await.unwrap();
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        biased;
        outcome = &mut work => panic!("{what} {}", if outcome.is_ok() { "did not wait for the disk" } else { "wrote nothing" }),
        () = held => running.disk.hold(false),
    }
    work.await.expect(what)
}

/// Starts a service with one more listener, and returns its address.
async fn start_listening(set: impl FnOnce(&mut Config, SocketAddr)) -> (Running, SocketAddr) {
    // Bound and not listening, it keeps other sockets from getting the port.
    let reserved = TcpSocket::new_v4().unwrap();
    reserved.set_reuseaddr(true).unwrap();
    reserved.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = reserved.local_addr().unwrap();
    (Running::start_with(|config, _| set(config, address)).await, address)
}

/// Puts a message for DEV1, and waits until the device has it on disk.
async fn put_for_device(running: &Running) {
    let before = running.status().await.area.messages;
    put(running, "ORDERS%DEV1", "GATE1", &mut 0).await;
    while running.status().await.area.messages == before {
        tokio::task::yield_now().await;
    }
    // Batches are synced in order.
    put(running, "DEV.QUEUE.3", "", &mut 0).await;
}

/// Sends a packet, and returns the first byte and the body of the next one, which must be short.
async fn exchange(client: &mut TcpStream, packet: &[u8]) -> (u8, Vec<u8>) {
    client.write_all(packet).await.unwrap();
    let [first, length] = client.read_u16().await.unwrap().to_be_bytes();
    let mut body = vec![0; length.into()];
    client.read_exact(&mut body).await.unwrap();
    (first, body)
}

#[tokio::test]
async fn mqtt_responses_wait_for_the_disk() {
    let (running, address) = start_listening(|config, address| config.mqtt.listen = Some(address)).await;
    let client = &mut TcpStream::connect(address).await.unwrap();
    let mut check = async |what, packet: &[u8], expected| {
        let (first, body) = after_sync(&running, what, exchange(client, packet)).await;
        assert_eq!(first & 0xF0, expected, "{what}");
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

    put_for_device(&running).await;
    check("SUBACK", b"\x82\x16\0\x09\0\x11devices/DEV1/in/#\x02", 0x90).await;
    let (_, body) = exchange(client, b"").await;
    let id = &body[2 + usize::from(body[1])..][..2];
    let (first, _) = after_sync(&running, "PUBREL", exchange(client, &[b"\x50\x02", id].concat())).await;
    assert_eq!(first, 0x62);
    running.end().await;
}

#[tokio::test]
async fn http_responses_wait_for_the_disk() {
    let (running, address) = start_listening(|config, address| config.http.listen = Some(address)).await;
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
        let response = after_sync(&running, path, request(method, path)).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
        response
    };
    check("GET", "messages/next", "204").await;
    check("POST", "incarnations", "201").await;
    check("POST", "queues/DEV.QUEUE.1", "201").await;
    check("POST", "queues/UNKNOWN", "422").await;
    for (method, action) in [("DELETE", ""), ("POST", "/reject"), ("POST", "/release")] {
        put_for_device(&running).await;
        let response = check("GET", "messages/next", "200").await;
        let uid = response.lines().find_map(|line| line.strip_prefix("mq-uid: ")).unwrap();
        check(method, &format!("messages/{uid}{action}"), "204").await;
    }
    running.end().await;
}

#[tokio::test]
async fn operations_wait_for_the_disk() {
    let running = Running::start().await;
    let admin = &running.service.backend;
    let operate = async |operation: Operation| {
        after_sync(&running, &format!("{operation:?}"), admin.try_operate(operation)).await.unwrap();
    };
    let device = || "DEV1".to_owned();
    operate(Operation::AddDevice { device: device() }).await;

    put_for_device(&running).await;
    let id = admin.messages(&device(), MessageQuery::default()).await.unwrap().items.remove(0).id;
    operate(Operation::RemoveMessage { device: device(), id, force: false }).await;

    std::fs::write(running.folder.path().join(reload::FILE), "[devices]\nlisted = ['DEV2']\n").unwrap();
    operate(Operation::Reload { remove: None, dry_run: false }).await;

    for command in ["DEFINE QLOCAL(NEW)", "MOVE QLOCAL(DEV.QUEUE.3) TOQLOCAL(NEW)"] {
        let answer =
            after_sync(&running, command, admin.try_mqsc(&command.into(), Who::named("token", "test"))).await;
        assert!(!answer.unwrap().failed, "{command}");
    }
    running.end().await;
}

#[tokio::test]
async fn a_display_waits_for_the_change_that_it_shows() {
    let running = Running::start().await;
    let shown = after_sync(&running, "DISPLAY", async {
        let command = Box::new(mqsc::read_command("DEFINE QLOCAL(NEW)").unwrap());
        running.service.core.ask(Lane::Control, |answer| Command::Mqsc { command, answer }).await.unwrap();
        running.service.backend.try_mqsc(&"DISPLAY QLOCAL(NEW)".into(), Who::named("token", "test")).await
    });
    assert!(!shown.await.unwrap().failed);
    running.end().await;
}
