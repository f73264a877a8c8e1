//! Minimal devices, cheap enough to run by the ten thousand, and the application that puts their messages.
//! They are used to measure the gateway.
//!
//! Each device is the protocol's state machine on a socket, and stores nothing.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_client::{Connection, Transport};
use mq_wire::{FormatName, Mqmd, Mqod, Mqpmo, PutOptions};
use mqe::device_end::{Action, Device, DeviceSettings, DeviceState};
use mqe_tls::{Connector, Server};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

use crate::mq::persistent;
use crate::service::Service;
use crate::wait;

/// The number of connections that put messages.
pub const SENDERS: usize = 4;
/// The number of messages that a sender puts before it waits for their acknowledgement.
pub const PIPELINE: usize = 64;
const TIMEOUT: Duration = Duration::from_secs(120);

/// The kind and length of generated message bodies. All bodies are random, so that no server gains by
/// compressing or deduplicating them.
#[derive(Debug, Clone, Copy)]
pub enum Payload {
    /// Any bytes.
    Binary(usize),
    /// Printable ASCII in the format MQSTR, which is subject to code page conversion.
    Text(usize),
    /// Any bytes, with a random UUID as the property `order`.
    Keyed(usize),
}

impl Payload {
    /// Returns a new body.
    pub fn generate(self) -> Bytes {
        static SEED: AtomicUsize = AtomicUsize::new(0);
        let (Self::Binary(length) | Self::Text(length) | Self::Keyed(length)) = self;
        let mut body = vec![0; length];
        let mut random = SmallRng::seed_from_u64(SEED.fetch_add(1, Ordering::Relaxed) as u64);
        random.fill_bytes(&mut body);
        if let Self::Keyed(_) = self {
            let mut key = format!("{:016x}{:016x}", random.next_u64(), random.next_u64());
            [8, 13, 18, 23].into_iter().for_each(|at| key.insert(at, '-'));
            return with_key(key, &body.into()).1;
        }
        if let Self::Text(_) = self {
            body.iter_mut().for_each(|byte| *byte = b'0' + (*byte & 63));
        }
        body.into()
    }

    /// Returns the descriptor of a persistent message with such a body.
    pub fn descriptor(self) -> Mqmd {
        match self {
            Self::Binary(_) => Mqmd { format: FormatName::NONE, ..persistent() },
            Self::Text(_) => persistent(),
            Self::Keyed(_) => {
                let mut md = persistent();
                with_key(String::new(), &Bytes::new()).0.apply_to(&mut md);
                md
            }
        }
    }
}

/// Returns a single-threaded runtime for all clients, and raises the file descriptor limit to its maximum.
pub fn runtime() -> Runtime {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// Returns the name of the device with this number.
pub fn device_name(number: usize) -> String {
    format!("DEV{number:07}")
}

/// Runs `work` for every item, with at most `concurrency` running concurrently.
pub async fn map_concurrent<T: Send + 'static, R: Send + 'static, F: Future<Output = R> + Send>(
    items: impl IntoIterator<Item = T>,
    concurrency: usize,
    work: impl Fn(T) -> F + Send + Sync + 'static,
) -> Vec<R> {
    let shared = Arc::new((Mutex::new(Vec::from_iter(items).into_iter()), work));
    let worker = |_| {
        let shared = Arc::clone(&shared);
        async move {
            let (items, work) = &*shared;
            let mut results = Vec::with_capacity(1);
            for item in std::iter::from_fn(|| items.lock().unwrap().next()) {
                results.push(work(item).await);
            }
            results
        }
    };
    let all = (0..concurrency).map(worker).collect::<JoinSet<_>>().join_all();
    tokio::time::timeout(TIMEOUT, all)
        .await
        .expect("all tasks finish in time")
        .into_iter()
        .flatten()
        .collect()
}

/// Returns the destination device of each message of one sender, in sending order. Its devices are served
/// round robin.
pub fn sender_destinations(devices: &[usize], sender: usize, messages: usize) -> Vec<usize> {
    devices.iter().copied().skip(sender).step_by(SENDERS).collect::<Vec<_>>().repeat(messages)
}

/// Puts `messages` persistent messages for each device, and waits until all are on the devices' own queues.
pub async fn put_backlog(service: &Service, devices: &[usize], messages: usize, bytes: usize) {
    put_payloads(service, devices, messages, Payload::Binary(bytes)).await;
}

/// Returns binary data with the property `order` in front.
fn with_key(key: String, data: &Bytes) -> (mq_wire::DataDescription, Bytes) {
    let mut properties = mq_wire::Properties::default();
    properties.set("order", mq_wire::PropertyValue::String(key)).unwrap();
    mq_wire::prepend_properties(
        &properties,
        mq_wire::DataDescription::from_md(&Payload::Binary(0).descriptor()),
        data,
    )
}

/// Like [`put_backlog`], but for any kind of body.
pub async fn put_payloads(service: &Service, devices: &[usize], messages: usize, payload: Payload) {
    let options = service.connect_options("DEV.APP.SVRCONN");
    let senders =
        (0..SENDERS).map(|sender| (options.clone(), sender_destinations(devices, sender, messages)));
    map_concurrent(senders, SENDERS, move |(options, devices)| async move {
        let mut app = Connection::connect(&options).await.unwrap();
        app.gather_puts(64 * 1024);
        let pmo = Mqpmo { options: PutOptions::SYNCPOINT | PutOptions::ASYNC_RESPONSE, ..Mqpmo::default() };
        let od = Mqod { object_q_mgr_name: "GATE1".parse().unwrap(), ..Mqod::default() };
        for unit in devices.chunks(PIPELINE) {
            for device in unit {
                let od = Mqod {
                    object_name: format!("ORDERS%{}", device_name(*device)).parse().unwrap(),
                    ..od.clone()
                };
                app.put1(od, payload.descriptor(), pmo.clone(), payload.generate()).await.unwrap();
            }
            app.commit().await.unwrap();
        }
        app.disconnect().await.unwrap();
    })
    .await;
    wait_until_stored(service);
}

/// Waits until the messages for devices have left the transmission queue.
pub fn wait_until_stored(service: &Service) {
    // Use MQSC instead of `status`, which visits every device.
    let is_empty = || service.mqsc("DISPLAY QLOCAL(GATE1) CURDEPTH").contains("CURDEPTH(0)");
    wait::until("an empty transmission queue", TIMEOUT, || is_empty().then_some(()));
}

/// Makes each device connect, receive and confirm `messages` messages, and disconnect.
pub async fn drain(devices: Vec<MinimalDevice>, concurrency: usize, messages: usize) -> Vec<MinimalDevice> {
    map_concurrent(devices, concurrency, move |mut device| async move {
        device.receive(messages, || {}).await;
        device.stream = None;
        device
    })
    .await
}

/// Makes each device receive and confirm `messages` messages, and stay connected.
pub async fn receive(devices: Vec<MinimalDevice>, concurrency: usize, messages: usize) -> Vec<MinimalDevice> {
    map_concurrent(devices, concurrency, move |mut device| async move {
        device.receive(messages, || {}).await;
        device
    })
    .await
}

/// Makes all devices connect at once, receive `messages` messages, and stay connected with a pending GET.
pub async fn receive_and_wait(devices: Vec<MinimalDevice>, messages: usize) -> Vec<MinimalDevice> {
    let all = devices.len();
    map_concurrent(devices, all, move |mut device| async move {
        device.receive(messages, || {}).await;
        device.protocol.ask(Instant::now());
        device.flush().await;
        device
    })
    .await
}

/// Measures fairness. All devices connect at once, and then receive their backlog as fast as they can.
/// Returns the lowest count that any device had received when the first one finished.
pub async fn measure_fairness(devices: Vec<MinimalDevice>, backlog: usize) -> usize {
    let all = devices.len();
    let connected = receive(devices, all, 0);
    let received: Arc<[AtomicUsize]> = (0..all).map(|_| AtomicUsize::new(0)).collect();
    let min_received = Arc::new(OnceLock::new());
    let racers = connected
        .await
        .into_iter()
        .enumerate()
        .map(|racer| (racer, Arc::clone(&received), Arc::clone(&min_received)));
    map_concurrent(racers, all, move |((index, mut device), received, min_received)| async move {
        let count = || {
            if received[index].fetch_add(1, Ordering::Relaxed) + 1 == backlog {
                min_received.get_or_init(|| {
                    received.iter().map(|count| count.load(Ordering::Relaxed)).min().unwrap()
                });
            }
        };
        device.receive(backlog, count).await;
    })
    .await;
    *min_received.get().unwrap()
}

/// A minimal device without a store.
#[derive(Debug)]
pub struct MinimalDevice {
    gateway: SocketAddr,
    protocol: Box<Device>,
    stream: Option<Box<dyn Transport>>,
    /// The TLS settings, if the device connects over TLS.
    pub tls: Option<ClientTls>,
}

/// The TLS settings of a client.
#[derive(Debug, Clone)]
pub struct ClientTls {
    /// The connector, which holds the certificates.
    pub connector: Connector,
    /// Whether the client resumes TLS sessions.
    pub resume_sessions: bool,
}

impl MinimalDevice {
    /// Creates new devices that each request up to `window_messages` messages at a time.
    pub fn create_many(service: &Service, numbers: &[usize], window_messages: u32) -> Vec<Self> {
        let new = |number: &usize| {
            let defaults = DeviceSettings::new(device_name(*number).parse().unwrap());
            let settings = DeviceSettings { receive: false, window_messages, ..defaults };
            let protocol =
                Box::new(Device::new(Instant::now(), settings, DeviceState::default()).with_early_get());
            Self { gateway: service.devices(), protocol, stream: None, tls: None }
        };
        numbers.iter().map(new).collect()
    }

    /// Receives one message, and returns the time from its arrival to the response to its confirm.
    pub async fn time_confirm(&mut self) -> Duration {
        let arrived = OnceLock::new();
        self.receive(1, || arrived.set(Instant::now()).unwrap()).await;
        arrived.get().unwrap().elapsed()
    }

    /// Connects if necessary, and returns once `messages` messages have arrived and their confirms are
    /// acknowledged.
    async fn receive(&mut self, mut messages: usize, on_message: impl Fn()) {
        loop {
            if self.stream.is_none() {
                self.stream = Some(connect(self.gateway, self.tls.as_ref()).await);
                self.protocol.connected(Instant::now());
            }
            if messages > 0 {
                self.protocol.ask(Instant::now());
            } else if self.protocol.is_ready() && self.protocol.is_settled() {
                return;
            }
            self.flush().await;
            let protocol = &mut self.protocol;
            let is_open =
                read(self.stream.as_mut().unwrap(), |bytes| protocol.handle_bytes(Instant::now(), bytes))
                    .await;
            assert!(is_open, "the gateway closed the connection");
            let now = Instant::now();
            while let Some(action) = protocol.poll_action() {
                match action {
                    Action::Persist { token, .. } => protocol.persisted(now, token),
                    Action::Deliver { head, .. } => {
                        messages = messages.checked_sub(1).expect("no more messages arrive than were put");
                        protocol.stored(now, head.uid);
                        on_message();
                    }
                    Action::Ended { why: reason, retry_after } => {
                        self.stream = None;
                        let pause = retry_after.unwrap_or_else(|| panic!("{reason}"));
                        tokio::time::sleep_until((now + pause).into()).await;
                    }
                    _ => {}
                }
            }
        }
    }

    async fn flush(&mut self) {
        let output = std::iter::from_fn(|| self.protocol.poll_output()).collect::<Vec<_>>().concat();
        let stream = self.stream.as_mut().unwrap();
        stream.write_all(&output).await.unwrap();
        stream.flush().await.unwrap();
    }
}

/// Connects with `TCP_NODELAY`, over TLS if `tls` is given.
pub async fn connect(address: SocketAddr, tls: Option<&ClientTls>) -> Box<dyn Transport> {
    let stream = TcpStream::connect(address).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let Some(ClientTls { connector, resume_sessions }) = tls else { return Box::new(stream) };
    let server = Server::new(address.ip().to_string());
    let handshake = async {
        match resume_sessions {
            true => connector.connect(stream, &server.host, TIMEOUT).await,
            false => connector.connect_to(stream, &server, TIMEOUT).await,
        }
    };
    Box::new(Box::pin(handshake).await.unwrap())
}

/// Passes the next bytes to `take`, and returns `false` at the end of the stream. No buffer is held while
/// waiting.
pub async fn read(stream: &mut impl Transport, mut take: impl FnMut(&[u8])) -> bool {
    std::future::poll_fn(|cx| {
        let mut storage = [const { std::mem::MaybeUninit::uninit() }; 32 * 1024];
        let mut buffer = ReadBuf::uninit(&mut storage);
        std::pin::Pin::new(&mut *stream).poll_read(cx, &mut buffer).map(|read| {
            take(buffer.filled());
            read.is_ok() && !buffer.filled().is_empty()
        })
    })
    .await
}
