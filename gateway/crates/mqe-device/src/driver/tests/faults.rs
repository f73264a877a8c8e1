//! Tests of proxies, a full disk, refused puts and a new token.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::mock::{Connection, DEADLINE, Gateway, Message};
use super::*;
use crate::{ForwardProxy, MemoryStore, Route};

/// A store whose writes fail while `is_full` is set.
#[derive(Debug)]
struct SmallStore {
    store: MemoryStore,
    is_full: Arc<AtomicBool>,
    unwritten: Option<Vec<Entry>>,
}

impl DeviceStore for SmallStore {
    fn content(&self) -> &StoreContent {
        self.store.content()
    }

    async fn write(&mut self, entries: Vec<Entry>) -> Result<(), StateError> {
        if self.is_full.load(Ordering::Relaxed) {
            self.unwritten = Some(entries);
            return Err(StateError::Io { action: "write", path: "log".into(), error: "full".into() });
        }
        self.store.write(entries).await
    }

    fn take_unwritten(&mut self) -> Option<Vec<Entry>> {
        self.unwritten.take()
    }
}

/// Returns a device whose disk has filled up, and its connection with the pending GET.
async fn connect_and_fill_disk(is_full: &Arc<AtomicBool>) -> (Device, Connection, mqe::RequestId) {
    let gateway = Gateway::start().await;
    let store =
        SmallStore { store: MemoryDisk::default().open(), is_full: Arc::clone(is_full), unwritten: None };
    let mut device = Device::open_on(gateway.options(), store);
    let mut connection = gateway.accept().await;
    let get = connection.expect_get().await;
    assert!(device.settle(DEADLINE).await.unwrap());
    is_full.store(true, Ordering::Relaxed);
    (device, connection, get)
}

async fn expect_trouble(device: &mut Device, text: &str) {
    let has_text = |status: &Status| status.trouble.as_ref().is_some_and(|trouble| trouble.contains(text));
    assert!(device.until(DEADLINE, has_text).await.unwrap(), "{:?}", device.status());
}

/// Accepts a connection as a proxy, and returns it with the request.
async fn accept_request(gateway: &Gateway) -> (TcpStream, String) {
    let mut stream = gateway.accept_stream().await;
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        request.push(timeout(DEADLINE, stream.read_u8()).await.unwrap().unwrap());
    }
    (stream, String::from_utf8(request).unwrap())
}

#[tokio::test]
async fn message_waits_for_free_space_on_the_same_connection() {
    let is_full = Arc::default();
    let (mut device, mut connection, get) = connect_and_fill_disk(&is_full).await;
    let message = Message::new(1, 10);
    connection.send_whole(get, &message).await;
    expect_trouble(&mut device, "cannot write log: full; retrying").await;
    assert_eq!(device.try_next(), None);

    is_full.store(false, Ordering::Relaxed);
    expect_payload(&mut device, &message).await;
    connection.expect_confirm(&message).await;
    let status = device.status();
    assert_eq!((status.ready, status.trouble, status.sessions), (true, None, 1));
}

#[tokio::test]
async fn closing_on_a_full_disk_resets_the_connection() {
    let (mut device, mut connection, get) = connect_and_fill_disk(&Arc::default()).await;
    connection.send_whole(get, &Message::new(1, 10)).await;
    expect_trouble(&mut device, "full").await;
    assert!(!timeout(DEADLINE, device.close(Duration::ZERO)).await.unwrap().unwrap());
    assert_eq!(connection.read_to_end().await.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn put_fails_on_a_full_disk_but_answer_waits() {
    let (device, _connection, _) = connect_and_fill_disk(&Arc::default()).await;
    assert!(matches!(device.put(new_put("sale".into())).await, Err(DeviceError::State(_))));

    let is_full = Arc::default();
    let (device, _connection, _) = connect_and_fill_disk(&is_full).await;
    let free_space = async {
        let mut status = device.watch();
        timeout(DEADLINE, status.wait_for(|status| status.trouble.is_some())).await.unwrap().unwrap();
        is_full.store(false, Ordering::Relaxed);
    };
    let used = [mock::uid(1)];
    let (sequences, ()) = tokio::join!(device.answer(&used, vec![new_put("reply".into())]), free_space);
    assert_eq!(sequences.unwrap(), [Sequence(1)]);
}

#[tokio::test]
async fn page_in_place_of_the_gateway_is_an_outage() {
    let gateway = Gateway::start().await;
    let mut device = Device::open(gateway.options()).await.unwrap();
    let sequence = device.put(new_put("sale".into())).await.unwrap();
    for status in [200, 400, 403, 413, 502] {
        let mut stream = gateway.accept_stream().await;
        stream.write_all(format!("HTTP/1.1 {status} X\r\n\r\n<html></html>").as_bytes()).await.unwrap();
        let _ = timeout(DEADLINE, stream.read_to_end(&mut Vec::new())).await.unwrap();
    }

    let _connection = gateway.accept().await;
    assert!(device.until(DEADLINE, |status| status.ready).await.unwrap());
    let flushed = device.flush(Duration::ZERO).await.unwrap();
    assert_eq!((sequence, flushed.open, flushed.outcomes), (Sequence(1), 1, vec![]));
}

#[tokio::test]
async fn tunnel_tries_each_address_and_reports_refusals() {
    let gateway = Gateway::start().await;
    let options = gateway.options();
    let proxy: ForwardProxy = format!("http://{}", options.route.address(0)).parse().unwrap();
    let options = DeviceOptions { route: Route::To("one.invalid:1, two.invalid:2".into()), ..options };
    let mut device =
        Device::builder(options).proxy(proxy.with_credentials("till", "secret")).open().await.unwrap();

    for (response, trouble) in [
        ("HTTP/1.1 407 Log in\r\n\r\n", "status 407; give the device"),
        ("HTTP/1.0 502 Bad Gateway\n\n", "status 502"),
        ("SSH-2.0\r\n\r\n", "not HTTP"),
    ] {
        for target in ["one.invalid:1", "two.invalid:2"] {
            let (mut stream, request) = accept_request(&gateway).await;
            let login = "Proxy-Authorization: Basic dGlsbDpzZWNyZXQ=";
            assert_eq!(request, format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{login}\r\n\r\n"));
            stream.write_all(response.as_bytes()).await.unwrap();
        }
        expect_trouble(&mut device, trouble).await;
    }

    // A tunnel that closes without a session must not keep the device at its address.
    let (mut stream, _) = accept_request(&gateway).await;
    stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n<html></html>").await.unwrap();
    drop(stream);
    let (mut stream, request) = accept_request(&gateway).await;
    assert!(request.starts_with("CONNECT two.invalid:2 "), "{request}");
    stream.write_all(b"HTTP/1.1 200 OK\r\nVia: proxy\r\n\r\n").await.unwrap();

    let mut connection = gateway.handshake(stream).await;
    let get = connection.expect_get().await;
    let message = Message::new(1, 10);
    connection.send_whole(get, &message).await;
    expect_payload(&mut device, &message).await;
}

#[tokio::test]
async fn refused_put_outlasts_a_crash_until_it_is_sent_again_or_removed() {
    let gateway = Gateway::start().await;
    let options = DeviceOptions { intake: ReceiveMode::Off, ..gateway.options() };
    let builder = Device::builder(options.clone()).keep_refused(true);
    let mut device = builder.clone().open().await.unwrap();
    let mut connection = gateway.accept().await;
    let puts = ["sale", "test"].map(|text| new_put(text.into()));
    for put in &puts {
        let sequence = device.put(put.clone()).await.unwrap();
        let (request, _) = connection.frame().await;
        connection.send(request, Frame::PutAnswer(sequence, PutOutcome::Refused(Reason::FORMAT_ERROR))).await;
    }
    device.flush(DEADLINE).await.unwrap();
    device.crash().await;

    let StateLocation::Memory(disk) = &options.place else { panic!("expected a store in memory") };
    let content = disk.open().content().clone();
    let mut compacted = StoreContent::default();
    for entry in content.snapshot() {
        compacted.apply(&entry);
    }
    assert_eq!(compacted, content);

    let mut device = builder.open().await.unwrap();
    let [sale, test] = &device.refused().await.unwrap()[..] else { panic!("expected two refused puts") };
    assert_eq!((sale.reason, [&sale.put, &test.put]), (Reason::FORMAT_ERROR, puts.each_ref()));
    assert_eq!(device.resend(sale.clone()).await, Ok(Some(Sequence(3))));
    assert_eq!(device.resend(sale.clone()).await, Ok(None));
    device.remove_refused(test).await.unwrap();
    assert_eq!((device.refused().await, device.status().open_puts), (Ok(Vec::new()), 1));
}

#[tokio::test]
async fn only_a_device_that_cannot_have_crashed_on_a_message_retracts_a_failure() {
    for (intake, is_first_cleared) in [(ReceiveMode::Store, true), (ReceiveMode::Ask, false)] {
        let gateway = Gateway::start().await;
        let _device = Device::open(DeviceOptions { intake, ..gateway.options() }).await.unwrap();
        for is_cleared in [is_first_cleared, true] {
            let mut connection = gateway.accept().await;
            let get = connection.expect_get().await;
            connection.end(get, 0).await;
            // A second request shows that the session has begun.
            connection.expect_get().await;
            assert_eq!(
                connection.hello.get("retract_failure"),
                Some(&Value::Int(is_cleared.into())),
                "{intake:?}"
            );
        }
    }
}

#[tokio::test]
async fn next_run_knows_whether_a_message_can_have_ended_the_last() {
    for intake in [ReceiveMode::Ask, ReceiveMode::Store] {
        let gateway = Gateway::start().await;
        let options = DeviceOptions { intake, ..gateway.options() };
        let message = Message::new(1, 50_000);
        let mut device = open(&options, AS_FILES).await;
        let mut connection = gateway.accept().await;
        connection.offer(&message).await;
        connection.serve(&message, 0, 1_000).await;
        wait_for_progress(&device, 1_000).await;
        stop(device).await;

        // Each run makes one connection, on which nothing arrives.
        for is_known in [intake == ReceiveMode::Ask, true] {
            device = open(&options, AS_FILES).await;
            connection = gateway.accept().await;
            assert_eq!(
                connection.hello.get("retract_failure"),
                Some(&Value::Int(is_known.into())),
                "{intake:?}"
            );
            connection.expect_get().await;
            assert!(device.until(DEADLINE, |status| status.ready).await.unwrap());
            stop(device).await;
        }
        let StateLocation::Memory(disk) = &options.place else { panic!("expected a store in memory") };
        let mut compacted = StoreContent::default();
        disk.open().content().snapshot().iter().for_each(|entry| compacted.apply(entry));
        assert!(compacted.is_safe);

        device = open(&options, AS_FILES).await;
        connection = gateway.accept().await;
        connection.offer(&message).await;
        connection.serve(&message, 1_000, 50_000).await;
        device.receive(DEADLINE).await.unwrap().unwrap();
        device.crash().await;
        assert!(!disk.open().content().is_safe, "{intake:?}");
    }
}

#[tokio::test]
async fn orderly_close_is_safe_once_every_message_is_decided() {
    for is_decided in [false, true] {
        let gateway = Gateway::start().await;
        let options = DeviceOptions { intake: ReceiveMode::Ask, ..gateway.options() };
        let mut device = Device::open(options.clone()).await.unwrap();
        let mut connection = gateway.accept().await;
        let get = connection.expect_get().await;
        connection.send_whole(get, &Message::new(1, 10)).await;
        let received = device.next(DEADLINE).await.unwrap().unwrap();
        if is_decided {
            device.accept(received.uid).await.unwrap();
        }
        stop(device).await;

        let _device = Device::open(options).await.unwrap();
        assert_eq!(gateway.accept().await.hello.get("retract_failure"), Some(&Value::Int(is_decided.into())));
    }
}

#[tokio::test]
async fn next_connection_has_the_new_token() {
    let gateway = Gateway::start().await;
    let device = Device::open(DeviceOptions { token: "old".into(), ..gateway.options() }).await.unwrap();
    let mut connection = gateway.accept().await;
    let get = connection.expect_get().await;
    assert_eq!(connection.hello.get("token"), Some(&Value::Bytes("old".into())));

    device.set_token("new").await.unwrap();
    let refusal = Frame::error(ErrorCode::NOT_AUTHENTICATED, 0, "the token was revoked");
    connection.send(get, refusal).await;
    assert_eq!(gateway.accept().await.hello.get("token"), Some(&Value::Bytes("new".into())));
}
