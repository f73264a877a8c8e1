//! Tests of a short request-reply exchange: undisturbed, disconnected at every byte, and with a device that
//! crashes at every write.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use device_sim::device::{
    Counts, Device, DeviceError, DeviceOptions, DeviceStore, Entry, MemoryDisk, MemoryStore, NewPut,
    ReceiveMode, Route, StateError, StateLocation, StoreContent, text_message,
};
use device_sim::proxy::{DisconnectPoint, Proxy};
use mq_wire::{QMgrName, QName, Reason};
use mqe::{DeviceName, Uid};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::gateway::Gateway;

/// A timeout that no passing test reaches.
const TIMEOUT: Duration = Duration::from_secs(20);

fn name() -> DeviceName {
    "DEV00001".parse().unwrap()
}

fn options(address: impl Into<String>) -> DeviceOptions {
    DeviceOptions {
        pause_first: Duration::from_millis(1),
        pause_max: Duration::from_millis(5),
        ..DeviceOptions::new(address, name())
    }
}

fn new_put(text: &str) -> NewPut {
    let queue = QName::new("REPLIES").unwrap();
    NewPut { queue, queue_manager: QMgrName::BLANK, message: text_message(queue, text.to_owned()) }
}

/// The three requests, each of which gets a reply.
const REQUESTS: [&str; 3] = ["one", "two", "three"];
const REPLIES: [&str; 3] = ["re: one", "re: two", "re: three"];

/// Receives messages and replies to them, until `requests` contains `count` messages.
async fn reply_to_requests(
    device: &mut Device,
    requests: &mut Vec<String>,
    count: usize,
) -> Result<(), DeviceError> {
    while requests.len() < count {
        let received = device.next(TIMEOUT).await?.expect("a message arrives before the timeout");
        let text = String::from_utf8(received.message.payload.to_vec()).unwrap();
        device.answer(&[received.uid], vec![new_put(&format!("re: {text}"))]).await?;
        requests.push(text);
    }
    Ok(())
}

async fn gateway() -> Gateway {
    let gateway = Gateway::start().await;
    REQUESTS.iter().for_each(|text| gateway.enqueue(name(), text));
    gateway
}

#[tokio::test]
async fn requests_and_replies_arrive_once() {
    let gateway = gateway().await;
    let counts = Arc::new(Counts::default());
    let options = DeviceOptions { counts: Arc::clone(&counts), ..options(gateway.address.to_string()) };
    let mut device = Device::open(options).await.unwrap();
    let mut requests = Vec::new();
    reply_to_requests(&mut device, &mut requests, 3).await.unwrap();
    assert_eq!(requests, REQUESTS);
    let flushed = device.flush(TIMEOUT).await.unwrap();
    assert_eq!((flushed.outcomes.len(), flushed.open), (3, 0));
    assert!(device.close(TIMEOUT).await.unwrap());
    assert_eq!(gateway.accepted_puts(), REPLIES);
    assert_eq!(counts.confirmed.load(Ordering::Relaxed), 3);
    assert_eq!(counts.sessions.load(Ordering::Relaxed), 1);
}

/// Runs the exchange with `cut` applied to the first connection only. Returns whether it had an effect.
async fn disconnect_once(cut: DisconnectPoint) -> bool {
    let gateway = gateway().await;
    let proxy = Proxy::start(gateway.address.to_string(), move |_| cut).await.unwrap();
    let (proxied, direct) = (proxy.address().to_string(), gateway.address.to_string());
    let route = Route::Each(Arc::new(
        move |connection| if connection == 0 { proxied.clone() } else { direct.clone() },
    ));
    let mut device = Device::open(DeviceOptions { route, ..options("") }).await.unwrap();
    let mut requests = Vec::new();
    reply_to_requests(&mut device, &mut requests, 3).await.unwrap();
    // No further message may arrive.
    let sessions = device.status().sessions;
    assert!(device.settle(TIMEOUT).await.unwrap(), "{cut:?}");
    assert!(device.try_next().is_none(), "{cut:?}");
    assert_eq!(requests, REQUESTS, "{cut:?}");
    assert_eq!(gateway.accepted_puts(), REPLIES, "{cut:?}");
    proxy.cuts() > 0 || sessions > 1
}

/// Disconnects at each byte offset, until the offset is past the end of the exchange. The cases run
/// concurrently in groups, each with its own gateway.
async fn disconnect_at_every_byte(cut: fn(u64) -> DisconnectPoint) {
    let mut at = 0;
    loop {
        let mut cases = JoinSet::new();
        for _ in 0..32 {
            cases.spawn(disconnect_once(cut(at)));
            at += 1;
        }
        let were_cut = cases.join_all().await;
        if !were_cut.contains(&true) {
            break;
        }
    }
    assert!(at > 200, "the exchange has only {at} bytes");
}

#[suite::long]
#[tokio::test]
async fn survives_disconnect_at_every_sent_byte() {
    disconnect_at_every_byte(DisconnectPoint::Up).await;
}

#[suite::long]
#[tokio::test]
async fn survives_disconnect_at_every_received_byte() {
    disconnect_at_every_byte(DisconnectPoint::Down).await;
}

#[tokio::test]
async fn survives_disconnect_before_every_response() {
    disconnect_at_every_byte(DisconnectPoint::Answer).await;
}

/// A store that hangs forever at one write, before or after its sync, and notifies the test.
#[derive(Debug)]
struct HangingStore {
    store: MemoryStore,
    /// The number of writes that still succeed.
    writes_left: usize,
    is_synced: bool,
    stopped: mpsc::UnboundedSender<()>,
}

impl DeviceStore for HangingStore {
    fn content(&self) -> &StoreContent {
        self.store.content()
    }

    async fn write(&mut self, entries: Vec<Entry>) -> Result<(), StateError> {
        if self.writes_left > 0 {
            self.writes_left -= 1;
            return self.store.write(entries).await;
        }
        if self.is_synced {
            self.store.write(entries).await?;
        }
        self.stopped.send(()).unwrap();
        std::future::pending().await
    }
}

/// The application's own state, which survives a crash of its device.
#[derive(Default)]
struct AppState {
    texts: Vec<String>,
    /// The last message, until its reply is known to be stored.
    pending: Option<Uid>,
}

impl AppState {
    async fn reply_to_requests(&mut self, device: &mut Device) {
        while self.texts.len() < 3 {
            let received = device.next(TIMEOUT).await.unwrap().expect("a message arrives before the timeout");
            let text = String::from_utf8(received.message.payload.to_vec()).unwrap();
            self.texts.push(text.clone());
            self.pending = Some(received.uid);
            device.answer(&[received.uid], vec![new_put(&format!("re: {text}"))]).await.unwrap();
            self.pending = None;
        }
        assert!(device.settle(TIMEOUT).await.unwrap());
    }

    /// After a crash, forgets the last message if the device's store shows that it got no reply.
    fn recover(&mut self, disk: &MemoryDisk) {
        if let Some(uid) = self.pending.take()
            && disk.content().unused().any(|stored| stored.uid == uid)
        {
            self.texts.pop();
        }
    }
}

/// Runs the exchange with a crash at the given write. Returns whether the crash happened before the exchange
/// completed.
async fn crash_at(write: usize, is_synced: bool) -> bool {
    let gateway = gateway().await;
    let disk = MemoryDisk::default();
    let options = options(gateway.address.to_string());
    let (stopped, mut stops) = mpsc::unbounded_channel();
    let store = HangingStore { store: disk.open(), writes_left: write, is_synced, stopped };
    let mut device = Device::open_on(options.clone(), store);
    let mut requests = AppState::default();
    let is_crash = tokio::select! {
        () = requests.reply_to_requests(&mut device) => false,
        _ = stops.recv() => true,
    };
    device.crash().await;
    requests.recover(&disk);
    let mut device = Device::open_on(options, disk.open());
    requests.reply_to_requests(&mut device).await;
    assert!(device.try_next().is_none(), "write {write}, {is_synced}");
    assert_eq!(requests.texts, REQUESTS, "write {write}, {is_synced}");
    assert_eq!(gateway.accepted_puts(), REPLIES, "write {write}, {is_synced}");
    is_crash
}

#[tokio::test]
async fn crash_at_any_write_delivers_once() {
    for is_synced in [false, true] {
        let mut write = 0;
        while crash_at(write, is_synced).await {
            write += 1;
        }
        assert!(write >= 5, "the exchange made only {write} writes");
    }
}

#[tokio::test]
async fn file_store_redelivers_unprocessed_messages() {
    let gateway = gateway().await;
    let directory = tempfile::tempdir().unwrap();
    let location = StateLocation::Directory(directory.path().to_owned());
    let options = DeviceOptions { place: location, ..options(gateway.address.to_string()) };
    let mut device = Device::open(options.clone()).await.unwrap();
    let first = device.next(TIMEOUT).await.unwrap().unwrap();
    assert!(!first.again);
    device.used(&[first.uid]).await.unwrap();
    let second = device.next(TIMEOUT).await.unwrap().unwrap();
    device.put(new_put("before the end")).await.unwrap();
    // The store is locked while the device is open.
    let error = Device::open(options.clone()).await.unwrap_err();
    assert!(matches!(error, DeviceError::State(StateError::InUse { .. })), "{error}");
    device.close(TIMEOUT).await.unwrap();
    let mut device = Device::open(options).await.unwrap();
    let again = device.next(TIMEOUT).await.unwrap().unwrap();
    assert_eq!((again.uid, again.again), (second.uid, true));
    let third = device.next(TIMEOUT).await.unwrap().unwrap();
    assert_eq!(third.message.payload, "three");
    assert_eq!(gateway.accepted_puts(), ["before the end"]);
}

#[tokio::test]
async fn application_accepts_rejects_and_releases() {
    let gateway = gateway().await;
    let options = DeviceOptions { intake: ReceiveMode::Ask, ..options(gateway.address.to_string()) };
    let mut device = Device::open(options).await.unwrap();
    let one = device.next(TIMEOUT).await.unwrap().unwrap();
    device.reject(one.uid, Reason::FORMAT_ERROR).await.unwrap();
    let two = device.next(TIMEOUT).await.unwrap().unwrap();
    device.release(two.uid).await.unwrap();
    let three = device.next(TIMEOUT).await.unwrap().unwrap();
    device.accept(three.uid).await.unwrap();
    assert_eq!(device.accept(three.uid).await, Err(DeviceError::TooLate));
    // The released message is redelivered.
    let again = device.next(TIMEOUT).await.unwrap().unwrap();
    assert_eq!((again.uid, again.deliveries), (two.uid, 2));
    device.accept(again.uid).await.unwrap();
    assert!(device.close(TIMEOUT).await.unwrap());
    assert_eq!(gateway.dead_letters(), ["one"]);
}

#[tokio::test]
async fn receive_limit_caps_received_messages() {
    let gateway = gateway().await;
    let disk = MemoryDisk::default();
    let take = |take_max| DeviceOptions {
        take_max: Some(take_max),
        place: StateLocation::Memory(disk.clone()),
        ..options(gateway.address.to_string())
    };
    let mut device = Device::open(take(2)).await.unwrap();
    for text in ["one", "two"] {
        let received = device.next(TIMEOUT).await.unwrap().unwrap();
        assert_eq!(received.message.payload, text);
        device.used(&[received.uid]).await.unwrap();
    }
    assert!(device.close(TIMEOUT).await.unwrap());
    let mut device = Device::open(take(1)).await.unwrap();
    let received = device.next(TIMEOUT).await.unwrap().unwrap();
    assert_eq!(received.message.payload, "three");
}

#[tokio::test]
async fn permanent_refusal_stops_the_device() {
    let gateway = Gateway::start().await;
    let unknown = DeviceOptions::new(gateway.address.to_string(), "OTHER".parse().unwrap());
    let mut device = Device::open(unknown).await.unwrap();
    let error = device.next(TIMEOUT).await.unwrap_err();
    assert!(matches!(error, DeviceError::Refused { .. }), "{error}");
    assert!(error.to_string().contains("OTHER"), "{error}");
}
