//! A fleet device's client for any protocol. A client lasts from the device's startup until it crashes or is
//! switched off.
//!
//! A native device uses the device library. MQTT and HTTP devices keep their inbox, outbox and protocol state
//! in the same kind of store, so crashes and lost stores test them in the same way.

mod download;
mod http;
mod mqtt;
mod notices;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{self, Poll};
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use mq_client::Transport;
use mq_wire::{CorrelId, MsgId, MsgType, Reason, ReportOptions};
use mqe::device_end::{DeviceRecord, DeviceState, OutboxPut};
use mqe::{DeviceId, DeviceMessage, Sequence, Uid};
use mqe_device::{
    Connector, Device, DeviceError, DeviceOptions, DeviceStore, DownloadOptions, Entry, NewPut, PutOutcome,
    Received, Relay, Route, SocketFactory, StateError, Status, Traffic,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::{Mutex, Notify, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time;

pub(super) use self::download::PartialBody;
use self::notices::Notices;
use super::content::{device_properties, property_text};
use super::disk::{Disk, Store};
use super::link::Link;
use super::ports::socket_factory;
use super::protocols::DeviceProtocol;
use super::shared::{Shared, lock};
use crate::proxy::nth_address;

/// The means by which a device reaches the gateway.
#[derive(Default)]
pub(super) struct Network {
    pub(super) tls: Option<Connector>,
    pub(super) link: Option<Link>,
    /// The route to the HTTP listeners, for an MQTT device's downloads.
    pub(super) http: Option<Route>,
    pub(super) traffic: Arc<Traffic>,
}

pub(super) enum Client {
    Native(Device, Disk),
    Standard { endpoint: Arc<Endpoint>, inbox: mpsc::UnboundedReceiver<Box<Received>>, task: JoinSet<()> },
}

impl Client {
    /// Creates the client and starts connecting in the background.
    pub(super) fn open(
        protocol: DeviceProtocol,
        id: DeviceId,
        options: DeviceOptions,
        store: Store,
        network: Network,
        shared: &Shared,
    ) -> anyhow::Result<Self> {
        let (timeout, sockets) = (shared.protocols.timeout, socket_factory(&shared.plan));
        let disk = store.disk.clone();
        if protocol == DeviceProtocol::Native {
            let mut transport = mqe_device::Transport::default();
            transport.tls = network.tls;
            transport.relay =
                network.link.map(|link| Box::new(move |socket| link.clone().relay(socket)) as Relay);
            transport.sockets = sockets;
            transport.traffic = network.traffic;
            let mut downloads = DownloadOptions::default();
            downloads.as_files = true;
            return Ok(Self::Native(
                Device::open_with_transport(id, options, store, transport, downloads),
                disk,
            ));
        }
        let (inbox_sender, inbox) = mpsc::unbounded_channel();
        for stored in store.content().unused() {
            let message = DeviceMessage::from_envelope(&stored.envelope, stored.payload.clone())?;
            inbox_sender.send(Box::new(Received {
                uid: stored.uid,
                deliveries: stored.deliveries,
                again: true,
                message,
            }))?;
        }
        let status =
            watch::Sender::new(Status { open_puts: store.content().state.outbox.len(), ..Status::default() });
        let (store, outbox_notify, connections) = (Mutex::new(store), Notify::new(), AtomicU64::new(0));
        let node = AtomicUsize::new(0);
        let mqtt_listeners = match &options.route {
            _ if protocol == DeviceProtocol::Http => String::new(),
            Route::To(listeners) => listeners.clone(),
            // This route leads to the local proxies that inject faults.
            Route::Each(_) => shared.protocols.mqtt.clone(),
        };
        let endpoint = Arc::new(Endpoint {
            id,
            options,
            network,
            store,
            disk,
            notices: Notices::default(),
            http_listeners: if protocol == DeviceProtocol::Http {
                String::new()
            } else {
                shared.protocols.http.clone()
            },
            mqtt_listeners,
            inbox_sender,
            outcomes: std::sync::Mutex::default(),
            sockets,
            status,
            outbox_notify,
            connections,
            node,
            timeout,
        });
        let (mut task, running) = (JoinSet::new(), Arc::clone(&endpoint));
        task.spawn(async move {
            let error = match protocol {
                DeviceProtocol::Mqtt(qos) => tokio::select! {
                    error = running.run_with_reconnect(|| Box::pin(mqtt::run(&running, qos))) => error,
                    error = running.run_with_reconnect(|| notices::run(&running)) => error,
                },
                _ => tokio::select! {
                    error = running.run_with_reconnect(|| Box::pin(http::receive(&running))) => error,
                    error = running.run_with_reconnect(|| Box::pin(http::send(&running))) => error,
                },
            };
            running.status.send_modify(|status| status.error = Some(error));
        });
        Ok(Self::Standard { endpoint, inbox, task })
    }

    /// Waits for the next message. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<Received, DeviceError> {
        match self {
            Self::Native(device, disk) => loop {
                if let Some(received) = device.next(Duration::from_secs(30)).await? {
                    return Ok(with_abridged_payload(received, disk));
                }
            },
            Self::Standard { inbox, .. } => {
                inbox.recv().await.map(|received| *received).ok_or(DeviceError::Closed)
            }
        }
    }

    pub(super) fn try_next(&mut self) -> Option<Received> {
        match self {
            Self::Native(device, disk) => {
                device.try_next().map(|received| with_abridged_payload(received, disk))
            }
            Self::Standard { inbox, .. } => inbox.try_recv().ok().map(|received| *received),
        }
    }

    /// Returns whether a download has been offered and is not complete.
    pub(super) fn is_downloading(&self) -> bool {
        match self {
            Self::Native(device, _) => device.watch_download().borrow().is_some(),
            Self::Standard { endpoint, .. } => {
                !endpoint.notices.is_empty()
                    || endpoint.disk.memory().partial.as_ref().is_some_and(|it| !it.is_idle)
            }
        }
    }

    pub(super) fn try_outcome(&mut self) -> Option<(Sequence, PutOutcome)> {
        match self {
            Self::Native(device, _) => device.try_outcome(),
            Self::Standard { endpoint, .. } => lock(&endpoint.outcomes).pop_front(),
        }
    }

    /// See [`Device::answer`].
    pub(super) async fn answer(&self, used: &[Uid], puts: Vec<NewPut>) -> Result<(), DeviceError> {
        let endpoint = match self {
            Self::Native(device, _) => return device.answer(used, puts).await.map(drop),
            Self::Standard { endpoint, .. } => endpoint,
        };
        let count = puts.len();
        // Only the application adds puts, so the next sequence number cannot change before the write.
        let first = endpoint.read(|state| state.next_sequence.0).await;
        let puts = (first..).zip(puts).map(|(sequence, NewPut { queue, queue_manager, message })| {
            let put =
                OutboxPut { queue, queue_manager, envelope: message.envelope(), payload: message.payload };
            Entry::Record(DeviceRecord::Put { sequence: Sequence(sequence), put })
        });
        endpoint.write(puts.chain([Entry::Used(used.to_vec())]).collect()).await?;
        add(&endpoint.options.counts.put, count);
        endpoint.outbox_notify.notify_one();
        Ok(())
    }

    pub(super) fn watch(&self) -> watch::Receiver<Status> {
        match self {
            Self::Native(device, _) => device.watch(),
            Self::Standard { endpoint, .. } => endpoint.status.subscribe(),
        }
    }

    /// Stops immediately, without notifying the gateway.
    pub(super) async fn crash(self) {
        match self {
            Self::Native(device, _) => device.crash().await,
            Self::Standard { mut task, .. } => task.shutdown().await,
        }
    }
}

/// Completes a message that the device library delivered as a file, with what the store found in that file.
fn with_abridged_payload(received: Received, disk: &Disk) -> Received {
    let abridged = &mut disk.memory().abridged;
    match abridged.iter().position(|(uid, _)| *uid == received.uid) {
        Some(index) => Received { message: abridged.swap_remove(index).1, ..received },
        None => received,
    }
}

/// The state that an MQTT or HTTP device's connections share with its application.
pub(super) struct Endpoint {
    id: DeviceId,
    options: DeviceOptions,
    network: Network,
    store: Mutex<Store>,
    disk: Disk,
    notices: Notices,
    /// For an MQTT device, the addresses to which [`Network::http`] leads.
    http_listeners: String,
    /// For an MQTT device: the listeners whose hosts it trusts, if it was given no HTTP listener.
    mqtt_listeners: String,
    inbox_sender: mpsc::UnboundedSender<Box<Received>>,
    outcomes: std::sync::Mutex<VecDeque<(Sequence, PutOutcome)>>,
    sockets: Option<SocketFactory>,
    status: watch::Sender<Status>,
    /// Notified when a put is added to the outbox, or a notice has been dealt with.
    outbox_notify: Notify,
    connections: AtomicU64,
    /// The index into the list of addresses. It advances when a connection fails.
    node: AtomicUsize,
    /// See [`FleetProtocols::timeout`](super::FleetProtocols::timeout).
    timeout: Option<Duration>,
}

/// The result of a connection, which runs until it fails. A [`DeviceError`] or [`StateError`] is fatal for
/// the device, and any other error is retried.
type ConnectionResult = anyhow::Result<std::convert::Infallible>;

impl Endpoint {
    async fn run_with_reconnect<F: Future<Output = ConnectionResult>>(
        &self,
        connection: impl Fn() -> F,
    ) -> DeviceError {
        let mut pause = self.options.pause_first;
        loop {
            let started = time::Instant::now();
            let node = self.node.load(Ordering::Relaxed);
            let Err(error) = connection().await;
            // An HTTP device's other connection may already have advanced the index.
            self.node.fetch_max(node + 1, Ordering::Relaxed);
            let error = match error
                .downcast::<StateError>()
                .map(DeviceError::from)
                .or_else(anyhow::Error::downcast)
            {
                Ok(fatal) => return fatal,
                Err(error) => error,
            };
            add(&self.options.counts.breaks, 1);
            self.status.send_modify(|status| status.trouble = Some(format!("{error:#}")));
            if started.elapsed() > self.options.pause_max {
                pause = self.options.pause_first;
            }
            time::sleep(pause).await;
            pause = self.options.pause_max.min(2 * pause);
        }
    }

    async fn dial(&self) -> anyhow::Result<Box<dyn Transport>> {
        self.dial_route(&self.options.route, self.network.tls.as_ref()).await
    }

    async fn dial_route(&self, route: &Route, tls: Option<&Connector>) -> anyhow::Result<Box<dyn Transport>> {
        let list = match route {
            Route::To(address) => address.clone(),
            Route::Each(choose) => choose(self.connections.fetch_add(1, Ordering::Relaxed)),
        };
        let address = nth_address(&list, self.node.load(Ordering::Relaxed));
        let socket = Box::pin(connect(address, tls, self.sockets, self.options.connect_timeout)).await?;
        add(&self.options.counts.connections, 1);
        add(&self.network.traffic.connections, 1);
        let socket =
            if let Some(link) = self.network.link.clone() { Box::new(link.relay(socket)) } else { socket };
        Ok(Box::new(Metered { socket, traffic: Arc::clone(&self.network.traffic) }))
    }

    /// Fails if `step` takes longer than `wait` plus the timeout.
    async fn with_timeout<T>(&self, wait: Duration, step: impl Future<Output = T>) -> anyhow::Result<T> {
        let Some(timeout) = self.timeout else { return Ok(step.await) };
        time::timeout(wait + timeout, step).await.ok().context("timed out waiting for the gateway")
    }

    async fn read<T>(&self, inspect: impl FnOnce(&DeviceState) -> T) -> T {
        inspect(&self.store.lock().await.content().state)
    }

    async fn write(&self, entries: Vec<Entry>) -> Result<(), StateError> {
        let mut store = self.store.lock().await;
        store.write(entries).await?;
        let state = &store.content().state;
        self.status.send_modify(|status| {
            status.open_puts = state.outbox.len();
            status.settled &= state.outbox.is_empty() && state.noted.is_empty();
        });
        Ok(())
    }

    async fn record(&self, record: DeviceRecord) -> Result<(), StateError> {
        self.write(vec![Entry::Record(record)]).await
    }

    /// Stores a message and passes it to the application. `uid` remains in the store's `noted` set until the
    /// protocol releases it.
    async fn store_and_deliver(&self, uid: Uid, message: DeviceMessage) -> Result<(), StateError> {
        self.record(DeviceRecord::Noted {
            uid,
            envelope: message.envelope(),
            payload: message.payload.clone(),
        })
        .await?;
        add(&self.options.counts.stored, 1);
        // The send cannot fail, because the application outlives this task.
        let _ = self.inbox_sender.send(Box::new(Received { uid, deliveries: 1, again: false, message }));
        Ok(())
    }

    async fn record_put_outcome(
        &self,
        sequence: Sequence,
        refusal: Option<Reason>,
    ) -> Result<(), StateError> {
        let counts = &self.options.counts;
        lock(&self.outcomes).push_back((sequence, refusal.map_or(PutOutcome::Taken, PutOutcome::Refused)));
        add(if refusal.is_none() { &counts.taken } else { &counts.put_refused }, 1);
        self.record(DeviceRecord::PutDecided { sequence }).await
    }

    /// Updates the `settled` status. Call this when the gateway has received everything that the device has
    /// sent.
    async fn update_settled(&self) {
        let store = self.store.lock().await;
        let state = &store.content().state;
        let is_settled = state.outbox.is_empty() && state.noted.is_empty() && self.notices.is_empty();
        self.status.send_modify(|status| status.settled = is_settled);
    }

    /// Marks the device as connected until the returned guard is dropped.
    fn session(&self) -> SessionGuard<'_> {
        add(&self.options.counts.sessions, 1);
        self.status.send_modify(|status| (status.ready, status.trouble) = (true, None));
        SessionGuard(self)
    }
}

pub(super) async fn connect(
    address: &str,
    tls: Option<&Connector>,
    sockets: Option<SocketFactory>,
    limit: Duration,
) -> anyhow::Result<Box<dyn Transport>> {
    let connecting = async {
        let Some(create) = sockets else { return TcpStream::connect(address).await };
        let mut outcome = Err(io::ErrorKind::AddrNotAvailable.into());
        for peer in tokio::net::lookup_host(address).await? {
            if outcome.is_err() {
                outcome = async { create(peer)?.connect(peer).await }.await;
            }
        }
        outcome
    };
    let socket = time::timeout(limit, connecting).await??;
    socket.set_nodelay(true)?;
    let Some(tls) = tls else { return Ok(Box::new(socket)) };
    let (host, _) = address.rsplit_once(':').context("the address has no port")?;
    Ok(Box::new(tls.connect(socket, host.trim_matches(['[', ']']), limit).await?))
}

/// A connection that counts the bytes that it receives.
#[derive(Debug)]
struct Metered {
    socket: Box<dyn Transport>,
    traffic: Arc<Traffic>,
}

impl AsyncRead for Metered {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut task::Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.socket).poll_read(context, buffer);
        add(&self.traffic.received_bytes, buffer.filled().len() - before);
        read
    }
}

impl AsyncWrite for Metered {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut task::Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

struct SessionGuard<'a>(&'a Endpoint);

impl Drop for SessionGuard<'_> {
    fn drop(&mut self) {
        self.0.status.send_modify(|status| (status.ready, status.settled) = (false, false));
    }
}

/// Builds a received message, so that [`Received::reply`] echoes its correlation id.
fn build_message(
    queue: &str,
    reply_to: Option<&str>,
    correl_id: Option<CorrelId>,
    properties: Vec<(String, String)>,
    payload: Bytes,
) -> anyhow::Result<DeviceMessage> {
    let mut message = DeviceMessage::new(queue.parse()?, payload);
    let md = &mut message.descriptor;
    let msg_id = properties.iter().find(|(name, _)| name == "mq-message-id");
    md.msg_id = msg_id.and_then(|(_, id)| MsgId::from_hex(id)).unwrap_or_default();
    let own = properties.into_iter().filter(|(name, _)| !name.starts_with("mq-"));
    message.properties = device_properties(own);
    md.correl_id = correl_id.unwrap_or_default();
    if let Some(address) = reply_to {
        let (queue, q_mgr) = address.split_once('@').context("the reply-to address has no queue manager")?;
        (md.reply_to_q, md.reply_to_q_mgr) = (queue.parse()?, q_mgr.parse()?);
        (md.msg_type, md.report) = (MsgType::REQUEST, ReportOptions::PASS_CORREL_ID);
    }
    Ok(message)
}

/// The parts of a put that MQTT and HTTP carry.
struct OutgoingPut {
    address: String,
    correl_id: CorrelId,
    properties: Vec<(String, String)>,
    is_text: bool,
    payload: Bytes,
}

impl OutgoingPut {
    fn new(OutboxPut { queue, queue_manager, envelope, payload }: &OutboxPut) -> anyhow::Result<Self> {
        let DeviceMessage { descriptor: md, properties, payload, .. } =
            DeviceMessage::from_envelope(envelope, payload.clone())?;
        Ok(Self {
            address: if queue_manager.is_blank() {
                queue.to_string()
            } else {
                format!("{queue}@{queue_manager}")
            },
            correl_id: md.correl_id,
            properties: properties
                .iter()
                .filter_map(|(name, _)| Some((name.to_owned(), property_text(&properties, name)?)))
                .collect(),
            is_text: !md.format.is_blank(),
            payload,
        })
    }
}

fn add(counter: &AtomicU64, count: usize) {
    counter.fetch_add(count as u64, Ordering::Relaxed);
}
