//! The protocol-independent parts of a simulated device: the firmware's reaction to a message, its puts, and
//! its link.

mod batches;
mod downloads;
mod http;
mod mqtt;
mod native;
mod results;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use mq_wire::Reason;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::context::{chance, pick, random_duration};
use super::feature::Feature;
use super::history::Event;
use super::net::Stream;
use super::run::Run;
use super::scenario::{self, Protocol, device_name};
use super::workload::{ExitAction, Message, Reaction, Route, find_tag};
use crate::clock;

/// The reason with which devices reject a message. It must be one that an MQTT reason code maps to.
pub(super) const REJECTED: Reason = Reason::FORMAT_ERROR;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RECONNECT_MS_MAX: u64 = 2_000;
/// While faults are injected, a device stays online and offline for up to these times.
const ONLINE_MS_MAX: u64 = 20_000;
const OFFLINE_MS_MAX: u64 = 12_000;
/// This is enough for a message to become a suspect, and then to reach the delivery limit.
const BREAKS_BEHIND_PROXY: u8 = 9;

/// A device, with the state that survives its crashes.
#[derive(Debug)]
pub(super) struct Device {
    run: Arc<Run>,
    index: usize,
    native: RefCell<mqe::device_end::DeviceState>,
    /// The put that has each sequence number of the native protocol.
    native_puts: RefCell<Vec<native::Put>>,
    mqtt: RefCell<mqtt::State>,
    http: RefCell<http::State>,
    /// The bytes of each unfinished download, by its digest.
    partial_payloads: RefCell<BTreeMap<[u8; 32], Vec<u8>>>,
    /// How often the link has broken after a proxy had read a message, by the message's number.
    breaks_behind_proxy: RefCell<BTreeMap<usize, u8>>,
    /// Whether the firmware has crashed on a message since it last connected.
    has_crashed: Cell<bool>,
}

/// A message as a device receives it. A field is `None` if the protocol does not carry it.
#[derive(Debug, Default)]
struct IncomingMessage<'a> {
    data: &'a [u8],
    property: Option<Option<String>>,
    has_expiry: Option<bool>,
    group: Option<[u8; 24]>,
}

impl Device {
    pub(super) fn new(run: &Arc<Run>, index: usize) -> Rc<Self> {
        Rc::new(Self {
            run: Arc::clone(run),
            index,
            native: RefCell::default(),
            native_puts: RefCell::default(),
            mqtt: RefCell::default(),
            http: RefCell::default(),
            partial_payloads: RefCell::default(),
            breaks_behind_proxy: RefCell::default(),
            has_crashed: Cell::default(),
        })
    }

    /// Runs until the host crashes.
    pub(super) async fn run_forever(self: Rc<Self>) {
        let device = &*self;
        let notices = &http::Notices::default();
        let has_batches = self.run.scenario.exchanges_batches(self.index);
        let main_protocol = async {
            match self.config().protocol {
                Protocol::Native => native::run_forever(device).await,
                Protocol::Mqtt(client) => self.reconnect(|| mqtt::connect(device, client, notices)).await,
                Protocol::Http if has_batches => self.reconnect(|| batches::receive(device)).await,
                Protocol::Http => self.reconnect(|| http::receive(device)).await,
            }
        };
        let second_receiver = async {
            if self.config().has_two_receivers() {
                self.reconnect(|| http::receive(device)).await;
            }
        };
        let results = async {
            if self.config().protocol == Protocol::Http {
                self.reconnect(|| http::report_results(device)).await;
            }
        };
        let fetches = async {
            if self.run.scenario.has(Feature::Downloads) {
                self.reconnect(|| http::follow_notices(device, notices)).await;
            }
        };
        let puts = async {
            if has_batches {
                self.reconnect(|| batches::put(device)).await;
            }
            self.reconnect(|| http::put(device)).await;
        };
        tokio::join!(biased; main_protocol, second_receiver, results, fetches, puts);
    }

    fn name(&self) -> String {
        device_name(self.index)
    }

    fn config(&self) -> scenario::Device {
        self.run.scenario.devices[self.index]
    }

    async fn reconnect<F: Future<Output = io::Result<()>>>(&self, connection: impl Fn() -> F) {
        loop {
            self.run_connection_then_pause(connection()).await;
        }
    }

    /// Runs a connection until it fails or the device goes offline, and then waits before the next reconnect.
    async fn run_connection_then_pause(&self, connection: impl Future<Output = io::Result<()>>) {
        let goes_offline = async {
            tokio::time::sleep(random_duration(ONLINE_MS_MAX)).await;
            if self.run.faults_have_stopped() || chance(30) {
                std::future::pending::<()>().await;
            }
        };
        let pause_ms_max = tokio::select! {
            biased;
            outcome = connection => {
                tracing::debug!(device = self.name(), ?outcome, "the connection ended");
                RECONNECT_MS_MAX
            }
            () = goes_offline => OFFLINE_MS_MAX,
        };
        tokio::time::sleep(random_duration(pause_ms_max)).await;
    }

    /// Returns this device's puts over HTTP, or those over its other protocol.
    fn puts(&self, by_http: bool) -> impl Iterator<Item = &Message> {
        self.run.scenario.messages.iter().filter(move |message| {
            matches!(message.route, Route::FromDevice { device, over_http, .. } if device == self.index && over_http == by_http)
        })
    }

    /// Checks a message that has arrived, and decides what to do with it. Fails if the firmware crashes.
    fn handle_arrival(&self, arrival: &IncomingMessage<'_>) -> io::Result<(usize, Reaction)> {
        let (run, device) = (&self.run, self.index);
        let (number, _) = find_tag(arrival.data).expect("every message has a tag");
        if self.breaks_behind_proxy(number) {
            return Err(io::Error::other("the link broke behind the proxy"));
        }
        let message = &run.scenario.messages[number];
        let earlier = run
            .history()
            .events_for_message(number)
            .filter(|event| **event == Event::Read { device })
            .count();
        run.record(number, Event::Read { device });

        run.require(message, arrival.data == message.changed_data(), "a device received other data");
        let property = message.property().map(|value| value.to_string());
        run.require(
            message,
            arrival.property.as_ref().is_none_or(|found| *found == property),
            "wrong properties",
        );
        let expires = message.expiry.is_some() || message.exit == ExitAction::SetExpiry;
        let has_expiry = |found| found == expires || found && run.scenario.has(Feature::AgeLimit);
        run.require(message, arrival.has_expiry.is_none_or(has_expiry), "wrong expiry");
        let group = if message.is_grouped { super::application::id(b'G', number) } else { [0; 24] };
        run.require(message, arrival.group.is_none_or(|found| found == group), "wrong group");

        let reaction = match message.reaction {
            Reaction::Crash => {
                self.has_crashed.set(true);
                return Err(io::Error::other("the firmware crashed"));
            }
            Reaction::Ignore if self.config().mqtt().is_some_and(|client| client.qos > 0) => Reaction::Ignore,
            Reaction::Ignore => Reaction::Store,
            Reaction::Release(times) if earlier >= times as usize => Reaction::Store,
            reaction if self.config().can_refuse() => reaction,
            _ => Reaction::Store,
        };
        Ok((number, reaction))
    }

    fn is_behind_proxy(&self) -> bool {
        self.run.scenario.is_behind_proxy(self.index)
    }

    /// Returns whether a message that the proxy has read does not reach the device. To the gateway, that looks like a crash.
    fn breaks_behind_proxy(&self, message: usize) -> bool {
        if !self.is_behind_proxy() || !message.is_multiple_of(5) || self.run.faults_have_stopped() {
            return false;
        }
        let mut breaks = self.breaks_behind_proxy.borrow_mut();
        let count = breaks.entry(message).or_default();
        *count = count.saturating_add(1);
        *count <= BREAKS_BEHIND_PROXY
    }

    fn record_stored(&self, message: usize) {
        self.run.record(message, Event::Stored { device: self.index });
        self.store_result(message);
    }

    fn record_put_outcome(&self, message: usize, is_accepted: bool) {
        self.run.record(message, if is_accepted { Event::Accepted } else { Event::Refused });
    }
}

/// Returns the queue to which a device puts a message.
pub(super) fn destination_queue(message: &Message) -> &'static str {
    if matches!(message.route, Route::FromDevice { to_unknown_queue: true, .. }) {
        "UNKNOWN"
    } else if message.is_for_closed_queue {
        "CLOSED"
    } else {
        "SALES"
    }
}

/// A connection to the gateway whose download may be slow.
struct Link {
    stream: Stream,
    input: BytesMut,
    bytes_per_second: Option<u64>,
    next_read: Instant,
}

impl Link {
    async fn connect(device: &Device, port: u16) -> io::Result<Self> {
        // The roaming device tries both gateways until one admits it.
        let may_have_moved = device.run.scenario.may_roam(device.index);
        let host = match device.run.scenario.has(Feature::Sharding) {
            // The proxy may be out of date.
            true if !device.run.faults_have_stopped() && chance(15) => pick(&scenario::SHARDS).0,
            true => device.run.owner_of(device.index),
            false if may_have_moved && chance(50) => "east",
            false => "gateway",
        };
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, Stream::connect(host, port)).await??;
        Ok(Self {
            stream,
            input: BytesMut::new(),
            bytes_per_second: device.config().link_rate,
            next_read: now(),
        })
    }

    /// Appends to the input. Cancel safe.
    async fn read(&mut self) -> io::Result<()> {
        if self.bytes_per_second.is_some() {
            clock::sleep_until(Some(self.next_read)).await;
        }
        let mut buffer = [0; 8_192];
        let bytes_max = self.bytes_per_second.map_or(buffer.len(), |rate| rate as usize / 4);
        let length = self.stream.read(&mut buffer[..bytes_max]).await?;
        if length == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.input.extend_from_slice(&buffer[..length]);
        self.next_read =
            now() + Duration::from_secs(length as u64) / self.bytes_per_second.unwrap_or(1) as u32;
        Ok(())
    }

    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await
    }
}

fn now() -> Instant {
    clock::instant()
}
