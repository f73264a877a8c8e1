//! Tests of downloads and long puts against a scripted gateway.

mod faults;
mod mock;

use std::fs;
use std::path::Path;

use mqe::device_end::LONG_PUT_BYTES;
use mqe::frame::Frame;
use mqe::frame::download::{DownloadFrame, GoneCause, PAYLOAD_BYTES_MAX};
use tokio::time::timeout;

use super::*;
use crate::{Device, MemoryDisk, QMgrName, StateError, StateLocation, StoreContent, Value};
use mock::{DEADLINE, Gateway, Message, Request};

const LENGTH: usize = 1_200_000;
const AS_FILES: DownloadOptions =
    DownloadOptions { threshold_bytes: 1000, overtaking: false, as_files: true };
const OVERTAKING: DownloadOptions = DownloadOptions { overtaking: true, as_files: false, ..AS_FILES };

fn in_directory(gateway: &Gateway, directory: &Path) -> DeviceOptions {
    DeviceOptions { place: StateLocation::Directory(directory.to_owned()), ..gateway.options() }
}

async fn open(options: &DeviceOptions, downloads: DownloadOptions) -> Device {
    Device::open_with_downloads(options.name.into(), options.clone(), None, downloads).await.unwrap()
}

/// Stops a device without waiting for the gateway. Unlike a crash, this leaves no write that still holds the lock.
async fn stop(device: Device) {
    device.close(Duration::ZERO).await.unwrap();
}

async fn wait_for_progress(device: &Device, received: usize) {
    let mut progress = device.watch_download();
    let reached = progress.wait_for(|progress| progress.is_some_and(|it| it.received as usize == received));
    timeout(DEADLINE, reached).await.unwrap().unwrap();
}

async fn expect_payload(device: &mut Device, message: &Message) {
    let received = device.next(DEADLINE).await.unwrap().unwrap();
    assert_eq!(received.uid, message.uid);
    assert!(received.message.payload == message.payload);
}

fn count_files(directory: &Path, name: &str) -> usize {
    fs::read_dir(directory.join(name)).unwrap().count()
}

fn log_length(directory: &Path) -> u64 {
    fs::metadata(directory.join("device.log")).unwrap().len()
}

fn new_put(payload: Bytes) -> NewPut {
    let queue = "Q".parse().unwrap();
    NewPut { queue, queue_manager: QMgrName::BLANK, message: DeviceMessage::new(queue, payload) }
}

#[tokio::test]
async fn download_resumes_after_disconnect_and_reopening() {
    let directory = tempfile::tempdir().unwrap();
    for place in
        [StateLocation::Directory(directory.path().into()), StateLocation::Memory(MemoryDisk::default())]
    {
        let gateway = Gateway::start().await;
        let options = DeviceOptions { place, ..gateway.options() };
        let message = Message::new(1, LENGTH);
        let device = Device::open(options.clone()).await.unwrap();
        for (start, end) in [(0, 300_001), (300_001, 700_000)] {
            let mut connection = gateway.accept().await;
            assert_eq!(connection.hello.get("download_bytes"), Some(&Value::Long(256 * 1024)));
            assert_eq!(connection.resume, Frame::Resume { stored: vec![], refused: vec![] });
            connection.offer(&message).await;
            connection.serve(&message, start, end).await;
            wait_for_progress(&device, end).await;
        }
        let _connection = gateway.accept().await;
        stop(device).await;

        // A move to another gateway changes the uid.
        let message = Message { uid: mock::uid(2), ..message };
        let mut device = Device::open(options.clone()).await.unwrap();
        let mut connection = gateway.accept().await;
        connection.offer(&message).await;
        connection.serve(&message, 700_000, LENGTH).await;
        connection.expect_confirm(&message).await;
        expect_payload(&mut device, &message).await;
        assert_eq!(*device.watch_download().borrow(), None);
        stop(device).await;

        let mut device = Device::open(options).await.unwrap();
        expect_payload(&mut device, &message).await;
        device.used(&[message.uid]).await.unwrap();
    }
    assert!(log_length(directory.path()) < 2_000);
    assert_eq!(count_files(directory.path(), "downloads"), 0);
}

#[tokio::test]
async fn own_store_gets_the_whole_payload() {
    #[derive(Debug, Default)]
    struct Store(StoreContent);

    impl DeviceStore for Store {
        fn content(&self) -> &StoreContent {
            &self.0
        }

        async fn write(&mut self, entries: Vec<Entry>) -> Result<(), StateError> {
            entries.iter().for_each(|entry| self.0.apply(entry));
            assert!(self.0.unused().all(|stored| stored.payload.len() == 50_000));
            Ok(())
        }
    }

    let gateway = Gateway::start().await;
    let message = Message::new(1, 50_000);
    let mut device = Device::open_on(gateway.options(), Store::default());
    for (start, end) in [(0, 20_000), (20_000, 50_000)] {
        let mut connection = gateway.accept().await;
        connection.offer(&message).await;
        connection.serve(&message, start, end).await;
        if end < message.payload.len() {
            wait_for_progress(&device, end).await;
        } else {
            connection.expect_confirm(&message).await;
        }
    }
    expect_payload(&mut device, &message).await;
}

#[tokio::test]
async fn abandoned_downloads_are_bounded_and_deleted() {
    let directory = tempfile::tempdir().unwrap();
    let gateway = Gateway::start().await;
    let mut device = Device::open(in_directory(&gateway, directory.path())).await.unwrap();
    for number in 1..=6 {
        let message = Message::new(number, 10_000);
        let mut connection = gateway.accept().await;
        connection.offer(&message).await;
        connection.serve(&message, 0, number.into()).await;
        wait_for_progress(&device, number.into()).await;
    }
    let mut connection = gateway.accept().await;
    let get = connection.expect_get().await;
    assert_eq!(count_files(directory.path(), "downloads"), 4);

    let message = Message::new(6, 10_000);
    connection.offer_to(get, &message).await;
    connection.serve(&message, 6, 100).await;
    for _ in 0..2 {
        connection.send_download(DownloadFrame::Gone { uid: message.uid, cause: GoneCause::Cancelled }).await;
    }
    let (get, _) = connection.hold_fetches().await;
    assert_eq!(count_files(directory.path(), "downloads"), 3);

    connection.end(get, 0).await;
    assert!(device.until(DEADLINE, |status| status.empty == 1 && status.settled).await.unwrap());
    assert_eq!(count_files(directory.path(), "downloads"), 0);
    assert_eq!(device.try_next(), None);
}

#[tokio::test]
async fn mismatch_restarts_from_zero() {
    let gateway = Gateway::start().await;
    let message = Message::new(1, 50_000);
    let damaged = Message { payload: vec![0; 50_000].into(), ..message.clone() };
    let mut device = Device::open(gateway.options()).await.unwrap();
    let mut connection = gateway.accept().await;
    connection.offer(&message).await;
    connection.serve(&damaged, 0, 50_000).await;
    connection.serve(&message, 0, 50_000).await;
    connection.expect_confirm(&message).await;
    expect_payload(&mut device, &message).await;
}

#[tokio::test]
async fn third_mismatch_rejects_even_across_reopening() {
    let directory = tempfile::tempdir().unwrap();
    let gateway = Gateway::start().await;
    let message = Message { sha256: [0; 32], ..Message::new(1, 3_000) };
    for attempt in 1..=3 {
        let device = Device::open(in_directory(&gateway, directory.path())).await.unwrap();
        let mut connection = gateway.accept().await;
        connection.offer(&message).await;
        connection.serve(&message, 0, 3_000).await;
        if attempt < 3 {
            assert!(matches!(connection.request().await, Request::Fetch { offset: 0, .. }));
        } else {
            assert_eq!(
                connection.frame().await.1,
                Frame::Reject { uid: message.uid, reason: Reason::FORMAT_ERROR }
            );
            connection.expect_get().await;
        }
        stop(device).await;
    }
    assert_eq!(count_files(directory.path(), "downloads"), 0);
}

#[tokio::test]
async fn get_waits_until_the_download_is_confirmed() {
    let gateway = Gateway::start().await;
    let short = Message::new(1, 10);
    let long = Message::new(2, 50_000);
    let mut device = Device::open(gateway.options()).await.unwrap();
    let mut connection = gateway.accept().await;
    let get = connection.expect_get().await;
    connection.send_whole(get, &short).await;
    // The download's CONFIRM has to wait for the response to this one, and the GET must not pass it.
    let (confirm, _) = connection.frame().await;
    connection.offer(&long).await;
    connection.serve(&long, 0, 50_000).await;
    expect_payload(&mut device, &short).await;
    expect_payload(&mut device, &long).await;
    connection.send(confirm, Frame::Confirmed { ended: 1 }).await;
    connection.expect_confirm(&long).await;
    connection.expect_get().await;
}

#[tokio::test]
async fn higher_priorities_overtake() {
    let gateway = Gateway::start().await;
    let low = Message::new(1, 16 * 1024 + 1);
    let middle = Message::new(2, 3_000);
    let high = Message::new(3, 10);
    let mut device = open(&DeviceOptions { get_wait: Duration::ZERO, ..gateway.options() }, OVERTAKING).await;
    let mut connection = gateway.accept().await;
    connection.offer(&low).await;
    let (get, mut held) = connection.hold_fetches().await;
    while held.len() < 4 {
        let Request::Fetch { offset, length, .. } = connection.request().await else {
            panic!("expected FETCH")
        };
        held.push((offset, length));
    }
    assert_eq!(held.iter().map(|(_, length)| length).sum::<usize>(), 16 * 1024);

    connection.end(get, 0).await;
    let get = connection.expect_get().await;
    connection.send_whole(get, &high).await;
    connection.expect_confirm(&high).await;
    expect_payload(&mut device, &high).await;

    connection.offer(&middle).await;
    let get = connection.expect_get().await;
    for (offset, length) in held {
        connection.chunk(&low, offset, length).await;
    }
    connection.serve(&middle, 0, 3_000).await;
    connection.serve(&low, 16 * 1024, 16 * 1024 + 1).await;
    connection.expect_confirm(&middle).await;
    connection.expect_confirm(&low).await;
    expect_payload(&mut device, &middle).await;
    expect_payload(&mut device, &low).await;

    // This GET was sent during a download, so its END does not show that nothing is left.
    connection.end(get, 0).await;
    let get = connection.expect_get().await;
    assert_eq!(device.status().empty, 0);
    connection.end(get, 0).await;
    assert!(device.until(DEADLINE, |status| status.empty == 1).await.unwrap());
}

#[tokio::test]
async fn file_lasts_until_used_and_may_be_moved() {
    let directory = tempfile::tempdir().unwrap();
    let gateway = Gateway::start().await;
    let options = in_directory(&gateway, directory.path());
    let first = Message::new(1, 50_000);
    let second = Message { uid: mock::uid(2), ..first.clone() };
    let mut device = open(&options, AS_FILES).await;
    let mut connection = gateway.accept().await;
    let mut files = Vec::new();
    for message in [&first, &second] {
        connection.offer(message).await;
        connection.serve(message, 0, 50_000).await;
        connection.expect_confirm(message).await;
        let Delivery { received, file } = device.receive(DEADLINE).await.unwrap().unwrap();
        assert!(received.message.payload.is_empty());
        files.push(file.unwrap());
    }
    let moved = directory.path().join("moved");
    fs::rename(&files[0], &moved).unwrap();
    // This put makes the log long enough to be compacted.
    device.put(new_put(vec![0; LENGTH].into())).await.unwrap();
    stop(device).await;

    let mut device = open(&options, AS_FILES).await;
    for file in &files {
        let delivery = device.receive(DEADLINE).await.unwrap().unwrap();
        assert!(delivery.received.again);
        assert_eq!(delivery.file.as_ref(), Some(file));
    }
    assert!(fs::read(&files[1]).unwrap() == second.payload);
    device.used(&[first.uid, second.uid]).await.unwrap();
    assert_eq!(count_files(directory.path(), "downloads"), 0);
    assert!(fs::read(moved).unwrap() == first.payload);
}

#[tokio::test]
async fn undecided_or_released_download_is_not_fetched_again() {
    let directory = tempfile::tempdir().unwrap();
    let gateway = Gateway::start().await;
    let options = DeviceOptions { intake: ReceiveMode::Ask, ..in_directory(&gateway, directory.path()) };
    let message = Message::new(1, 50_000);
    let mut device = Device::open(options).await.unwrap();
    let mut connection = gateway.accept().await;
    connection.offer(&message).await;
    connection.serve(&message, 0, 50_000).await;
    expect_payload(&mut device, &message).await;
    drop(connection);

    let mut connection = gateway.accept().await;
    connection.offer(&message).await;
    connection.serve(&message, 49_999, 50_000).await;
    expect_payload(&mut device, &message).await;
    device.release(message.uid).await.unwrap();
    let (request, frame) = connection.frame().await;
    assert_eq!(frame, Frame::Release(message.uid));
    connection.send(request, Frame::Released(message.uid)).await;

    connection.offer(&message).await;
    connection.serve(&message, 49_999, 50_000).await;
    expect_payload(&mut device, &message).await;
    device.accept(message.uid).await.unwrap();
    connection.expect_confirm(&message).await;
    assert_eq!(count_files(directory.path(), "downloads"), 1);
}

#[tokio::test]
async fn download_counts_towards_the_limits() {
    for (take_max, unused_max) in [(Some(1), 256), (None, 1)] {
        let gateway = Gateway::start().await;
        let message = Message::new(1, 50_000);
        let device = open(&DeviceOptions { take_max, unused_max, ..gateway.options() }, OVERTAKING).await;
        let mut connection = gateway.accept().await;
        connection.offer(&message).await;
        connection.serve(&message, 0, 50_000).await;
        connection.expect_confirm(&message).await;
        device.put(new_put("no GET precedes this".into())).await.unwrap();
        assert!(matches!(connection.frame().await.1, Frame::Put(_)));
    }
}

#[tokio::test]
async fn failed_write_stops_the_device_and_keeps_the_bytes() {
    let directory = tempfile::tempdir().unwrap();
    let gateway = Gateway::start().await;
    let options = in_directory(&gateway, directory.path());
    let message = Message::new(1, 50_000);
    let mut device = Device::open(options.clone()).await.unwrap();
    let mut connection = gateway.accept().await;
    connection.offer(&message).await;
    connection.serve(&message, 0, 100).await;
    wait_for_progress(&device, 100).await;
    let downloads = directory.path().join("downloads");
    let hidden = directory.path().join("hidden");
    fs::rename(&downloads, &hidden).unwrap();
    connection.chunk(&message, 100, 100).await;
    let error = device.receive(DEADLINE).await.unwrap_err();
    assert!(matches!(error, DeviceError::State(StateError::Io { action: "write", .. })), "{error}");
    device.crash().await;

    fs::rename(&hidden, &downloads).unwrap();
    let mut device = Device::open(options).await.unwrap();
    let mut connection = gateway.accept().await;
    connection.offer(&message).await;
    connection.serve(&message, 100, 50_000).await;
    expect_payload(&mut device, &message).await;
}

#[tokio::test]
async fn long_put_survives_reopening_and_resumes() {
    let directory = tempfile::tempdir().unwrap();
    let mut gateway = Gateway::start().await;
    let options = DeviceOptions { intake: ReceiveMode::Off, ..in_directory(&gateway, directory.path()) };
    let payload = Message::new(1, LONG_PUT_BYTES + 100_000).payload;
    let device = Device::open(options.clone()).await.unwrap();
    let _connection = gateway.accept().await;
    let long = device.put(new_put(payload.clone())).await.unwrap();
    // This put makes the log long enough to be compacted.
    let short = device.put(new_put(payload.slice(..LENGTH))).await.unwrap();
    stop(device).await;
    assert!(log_length(directory.path()) < LENGTH as u64 + 2_000);

    gateway.put_bytes_max = Some(PAYLOAD_BYTES_MAX);
    gateway.welcome.partial = Some((long, 1_000_000));
    let mut device = Device::open(options).await.unwrap();
    let mut connection = gateway.accept().await;
    assert!(connection.read_put(long).await == (1_000_000, payload[1_000_000..].to_vec()));
    assert_eq!(connection.read_put(short).await.0, 0);
    connection.send(mqe::RequestId(1), Frame::PutAnswer(long, PutOutcome::Busy(1))).await;
    for (sequence, length) in [(long, payload.len()), (short, LENGTH)] {
        assert!(connection.read_put(sequence).await == (0, payload[..length].to_vec()));
        connection.send(mqe::RequestId(1), Frame::PutAnswer(sequence, PutOutcome::Taken)).await;
    }
    assert_eq!(device.flush(DEADLINE).await.unwrap().open, 0);
    assert_eq!(count_files(directory.path(), "outbox"), 0);
}

#[tokio::test]
async fn put_above_a_limit_fails_quickly() {
    let mut gateway = Gateway::start().await;
    gateway.put_bytes_max = Some(100_000);
    let device = Device::open(DeviceOptions { intake: ReceiveMode::Off, ..gateway.options() }).await.unwrap();
    let mut connection = gateway.accept().await;
    let error = device.put(new_put(vec![0; PAYLOAD_BYTES_MAX as usize + 1].into())).await.unwrap_err();
    assert_eq!(error.to_string(), "cannot put a payload of 104857601 bytes: the limit is 100 MiB");
    for (length, first_offset) in [(100_001, 65_536), (131_072, 65_536), (100_000, 0)] {
        let sequence = device.put(new_put(vec![0; length].into())).await.unwrap();
        assert_eq!(connection.read_put(sequence).await.0, first_offset, "{length}");
    }
}
