//! Runs mosquitto for benchmarks, and an MQTT 3.1.1 client that uses QoS 1 and persistent sessions.
//!
//! A client library would add its own overhead, so this client encodes the few packets by hand, and sends as
//! many as possible in one write.

use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, BytesMut};
use mq_client::Transport;
use tempfile::TempDir;
use tokio::io::AsyncWriteExt;

use crate::process::{self, Process};
use crate::service::free_address;
use crate::swarm::{self, PIPELINE, Payload, SENDERS, device_name};
use crate::{tools, wait};

/// The first bytes of MQTT packets (MQTT 3.1.1, section 2.2).
const CONNECT: u8 = 0x10;
const CONNACK: u8 = 0x20;
const PUBLISH_QOS_1: u8 = 0x32;
const PUBACK: u8 = 0x40;
const SUBSCRIBE: u8 = 0x82;
const SUBACK: u8 = 0x90;
const DISCONNECT: u8 = 0xE0;

/// A running mosquitto. It acknowledges messages without syncing them.
#[derive(Debug)]
pub struct Mosquitto {
    /// The plain listener.
    pub broker: Broker,
    /// The server process.
    pub process: Process,
    _folder: TempDir,
}

impl Mosquitto {
    /// Starts the broker with `extra_config` appended to its configuration. Reports a skip and returns `None`
    /// if it is not installed.
    pub fn start(extra_config: &str) -> Option<Self> {
        let debian = std::path::PathBuf::from("/usr/sbin/mosquitto");
        let mut command =
            Command::new(if debian.is_file() { debian } else { tools::optional_peer("mosquitto")? });
        let (folder, address) = (process::folder(), free_address());
        let (data, port) = (folder.path().display(), address.port());
        // `user` only matters when run as root. Without it, mosquitto switches to a user that cannot write to
        // the folder.
        let config = format!(
            "listener {port} 127.0.0.1\nallow_anonymous true\npersistence true\npersistence_location {data}/\n\
             max_queued_messages 0\nset_tcp_nodelay true\nconnection_messages false\nuser root\n{extra_config}"
        );
        let file = folder.path().join("broker.conf");
        std::fs::write(&file, config).unwrap();
        command.arg("-c").arg(file);
        let process = Process::start("mosquitto", command, folder.path());
        wait::until("mosquitto", Duration::from_secs(30), || std::net::TcpStream::connect(address).ok());
        Some(Self { broker: Broker(address), process, _folder: folder })
    }
}

/// The address of an MQTT server.
#[derive(Debug, Clone, Copy)]
pub struct Broker(pub SocketAddr);

impl Broker {
    /// Subscribes each device and disconnects it, so that the broker stores messages for it.
    pub async fn register(self, devices: &[usize], concurrency: usize) {
        let register = move |device| async move { self.subscribe_device(device).await.disconnect().await };
        swarm::map_concurrent(devices.to_vec(), concurrency, register).await;
    }

    /// Adds a filter to a device's session. `{id}` stands for the device's name.
    pub async fn add_filter(self, device: usize, filter: &str) {
        let name = device_name(device);
        self.subscribe(&name, &filter.replace("{id}", &name)).await.disconnect().await;
    }

    /// Publishes `messages` messages for each device in the pattern of [`swarm::put_backlog`], and waits for
    /// all acknowledgements.
    pub async fn publish_backlog(
        self,
        devices: &[usize],
        messages: usize,
        payload: Payload,
        addressing: Addressing,
    ) {
        let senders = (0..SENDERS).map(|sender| swarm::sender_destinations(devices, sender, messages));
        swarm::map_concurrent(senders, SENDERS, move |devices| async move {
            let name = format!("DEVSENDER{}", devices[0]);
            let mut client = self.connect(&name).await;
            for unit in devices.chunks(PIPELINE) {
                for (id, device) in (1_u16..).zip(unit) {
                    let topic = addressing.topic(&name, *device);
                    client.send(PUBLISH_QOS_1, &[&topic, &id.to_be_bytes(), &payload.generate()]);
                }
                for _ in unit {
                    client.receive(PUBACK).await;
                }
            }
        })
        .await;
    }

    /// Publishes `messages` messages as a device at QoS 1, with up to `window` of them unacknowledged.
    pub async fn publish(self, device: usize, messages: u16, window: u16, payload: Payload) {
        let name = device_name(device);
        let (mut client, topic) =
            (self.connect(&name).await, string(&format!("devices/{name}/out/DEV.QUEUE.1")));
        for id in 1..=messages + window {
            if id > window {
                client.receive(PUBACK).await;
            }
            if id <= messages {
                client.send(PUBLISH_QOS_1, &[&topic, &id.to_be_bytes(), &payload.generate()]);
            }
        }
        client.disconnect().await;
    }

    /// Connects a device, and a client that publishes to it.
    pub async fn connect_pair(self, device: usize, addressing: Addressing) -> Pair {
        let name = "DEVTIMER";
        Pair {
            topic: addressing.topic(name, device),
            receiver: self.subscribe_device(device).await,
            sender: self.connect(name).await,
        }
    }

    /// Creates an offline subscriber for the devices' messages, so that the broker must store them as a queue
    /// would. Discards the previous subscriber and its messages.
    pub async fn reset_offline_subscriber(self) {
        Client::log_in(swarm::connect(self.0, None).await, "collector", true).await.disconnect().await;
        self.subscribe("collector", "devices/+/out/#").await.disconnect().await;
    }

    /// Connects as a device, and subscribes to its messages.
    pub async fn subscribe_device(self, device: usize) -> Client {
        let name = device_name(device);
        self.subscribe(&name, &format!("devices/{name}/in/#")).await
    }

    /// Connects as a device, receives `messages` messages, and disconnects once the broker has processed the
    /// acknowledgements.
    pub async fn drain(self, device: usize, messages: usize, tls: Option<&swarm::ClientTls>) {
        let mut client = Client::log_in(swarm::connect(self.0, tls).await, &device_name(device), false).await;
        for _ in 0..messages {
            client.receive_and_acknowledge().await;
        }
        client.disconnect().await;
    }

    async fn subscribe(self, name: &str, filter: &str) -> Client {
        let mut client = self.connect(name).await;
        client.send(SUBSCRIBE, &[&[0, 1], &string(filter), &[1]]);
        assert_eq!(client.receive(SUBACK).await[2], 1, "the subscription is refused");
        client
    }

    async fn connect(self, name: &str) -> Client {
        Client::log_in(swarm::connect(self.0, None).await, name, false).await
    }
}

/// How a publisher addresses a device.
#[derive(Debug, Clone, Copy)]
pub enum Addressing {
    /// With the topic to which the device subscribes.
    Broker,
    /// With a topic of the publisher's own, which names the device.
    Gateway,
}

impl Addressing {
    fn topic(self, publisher: &str, device: usize) -> Vec<u8> {
        let device = device_name(device);
        match self {
            Self::Broker => string(&format!("devices/{device}/in/Q")),
            Self::Gateway => string(&format!("devices/{publisher}/out/Q@{device}")),
        }
    }
}

/// A publisher, and the connected device that it publishes to.
#[derive(Debug)]
pub struct Pair {
    topic: Vec<u8>,
    sender: Client,
    receiver: Client,
}

impl Pair {
    /// Publishes one message, and returns the time until the device has it.
    pub async fn time_delivery(&mut self, payload: Payload) -> Duration {
        self.sender.send(PUBLISH_QOS_1, &[&self.topic, &1_u16.to_be_bytes(), &payload.generate()]);
        let started = Instant::now();
        self.sender.flush().await;
        self.receiver.receive_and_acknowledge().await;
        let elapsed = started.elapsed();
        self.receiver.flush().await;
        self.sender.receive(PUBACK).await;
        elapsed
    }
}

/// A broker client. Output is buffered until the client has to wait for input.
#[derive(Debug)]
pub struct Client {
    stream: Box<dyn Transport>,
    input: BytesMut,
    output: Vec<u8>,
}

impl Client {
    async fn log_in(stream: Box<dyn Transport>, name: &str, clean: bool) -> Self {
        let mut client = Self { stream, input: BytesMut::new(), output: Vec::new() };
        // Protocol level 4, and a keep-alive of ten minutes.
        client.send(
            CONNECT,
            &[&string("MQTT"), &[4, u8::from(clean) << 1], &600_u16.to_be_bytes(), &string(name)],
        );
        assert_eq!(client.receive(CONNACK).await[1], 0, "the connection is refused");
        client
    }

    fn send(&mut self, kind: u8, parts: &[&[u8]]) {
        self.output.put_u8(kind);
        let mut length: usize = parts.iter().map(|part| part.len()).sum();
        while length > 0x7F {
            self.output.put_u8(length as u8 | 0x80);
            length >>= 7;
        }
        self.output.put_u8(length as u8);
        parts.iter().for_each(|part| self.output.put_slice(part));
    }

    async fn receive(&mut self, kind: u8) -> BytesMut {
        self.fill(1).await;
        assert_eq!(self.input.get_u8(), kind);
        let mut length = 0;
        for shift in [0, 7, 14, 21] {
            self.fill(1).await;
            let byte = self.input.get_u8();
            length |= usize::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                break;
            }
        }
        self.fill(length).await;
        self.input.split_to(length)
    }

    async fn receive_and_acknowledge(&mut self) {
        let mut packet = self.receive(PUBLISH_QOS_1).await;
        let topic = usize::from(packet.get_u16());
        self.send(PUBACK, &[&packet[topic..topic + 2]]);
    }

    async fn disconnect(mut self) {
        self.send(DISCONNECT, &[]);
        while self.flush_and_read().await {}
    }

    async fn fill(&mut self, bytes: usize) {
        while self.input.len() < bytes {
            assert!(self.flush_and_read().await, "the broker closed the connection");
        }
    }

    async fn flush(&mut self) {
        self.stream.write_all(&self.output).await.unwrap();
        self.stream.flush().await.unwrap();
        self.output.clear();
    }

    async fn flush_and_read(&mut self) -> bool {
        self.flush().await;
        swarm::read(&mut self.stream, |bytes| self.input.put_slice(bytes)).await
    }
}

fn string(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}
