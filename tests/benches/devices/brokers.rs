//! Runs the brokers that the gateway is compared with, using clients as minimal as the gateway's:
//!
//! - mosquitto, with MQTT 3.1.1, QoS 1 and persistent sessions.
//! - NATS JetStream, with a file-based work queue and one consumer per device.
//!
//! Both acknowledge before anything is synced. A client library would add its own overhead, so these clients
//! encode the few packets by hand, and send as many as possible in one write.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use integration_tests::process::{self, Process};
use integration_tests::service::free_address;
use integration_tests::swarm::{self, PIPELINE, device_name};
use integration_tests::wait;
use mq_client::Transport;
use tempfile::TempDir;
use tokio::io::AsyncWriteExt;

/// The first bytes of MQTT packets (MQTT 3.1.1, section 2.2).
const CONNECT: u8 = 0x10;
const CONNACK: u8 = 0x20;
const PUBLISH_QOS_1: u8 = 0x32;
const PUBACK: u8 = 0x40;
const SUBSCRIBE: u8 = 0x82;
const SUBACK: u8 = 0x90;
const DISCONNECT: u8 = 0xE0;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Mosquitto,
    Nats,
}

impl Kind {
    /// Returns the name of the program, which is also that of its Debian package.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Mosquitto => "mosquitto",
            Self::Nats => "nats-server",
        }
    }

    fn program(self) -> Option<PathBuf> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let folders = std::env::split_paths(&path).chain(["/usr/sbin".into()]);
        folders.map(|folder| folder.join(self.name())).find(|file| file.is_file())
    }

    /// Starts the broker, installing it first if `install` is set. Returns `None` if it is unavailable.
    /// `extra_config` is appended to its configuration.
    pub(crate) async fn start(
        self,
        install: bool,
        extra_config: &str,
    ) -> Option<(Broker, (Process, TempDir))> {
        if install && self.program().is_none() {
            Command::new("apt-get")
                .args(["install", "-y", "-qq", "--no-install-recommends", self.name()])
                .status()
                .ok()?;
        }
        let (folder, address) = (process::folder(), free_address());
        let (data, port) = (folder.path().display(), address.port());
        let config = match self {
            // `user` only matters when run as root. Without it, mosquitto switches to a user that cannot
            // write to the folder.
            Self::Mosquitto => format!(
                "listener {port} 127.0.0.1\nallow_anonymous true\npersistence true\npersistence_location {data}/\n\
                 max_queued_messages 0\nset_tcp_nodelay true\nconnection_messages false\nuser root\n"
            ),
            Self::Nats => format!("listen: \"{address}\"\njetstream {{ store_dir: \"{data}\" }}\n"),
        };
        let file = folder.path().join("broker.conf");
        std::fs::write(&file, config + extra_config).unwrap();
        let mut command = Command::new(self.program()?);
        command.arg("-c").arg(file);
        let process = Process::start(self.name(), command, folder.path());
        wait::until(self.name(), Duration::from_secs(30), || std::net::TcpStream::connect(address).ok());
        let broker = Broker { kind: self, address };
        if self == Self::Nats {
            let stream = r#"{"name":"S","subjects":["to.*"],"retention":"workqueue","storage":"file","max_consumers":100000}"#;
            let mut client = broker.connect("admin").await;
            client.nats_send("$JS.API.STREAM.CREATE.S", "admin", stream.as_bytes());
            client.nats_receive().await;
        }
        Some((broker, (process, folder)))
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Broker {
    pub(crate) kind: Kind,
    /// The broker's address. With `Kind::Mosquitto`, this can be any MQTT server.
    pub(crate) address: SocketAddr,
}

impl Broker {
    /// Creates the device's subscription or consumer, so that the broker stores messages for it.
    pub(crate) async fn register(self, device: usize) {
        let name = device_name(device);
        match self.kind {
            Kind::Mosquitto => {
                self.subscribe(&name, &format!("devices/{name}/in/#")).await.mqtt_disconnect().await;
            }
            Kind::Nats => {
                let mut client = self.connect(&name).await;
                let config = serde_json::json!({ "durable_name": name, "ack_policy": "explicit", "filter_subject": format!("to.{name}") });
                let request = serde_json::json!({ "stream_name": "S", "config": config }).to_string();
                client.nats_send(
                    &format!("$JS.API.CONSUMER.DURABLE.CREATE.S.{name}"),
                    &name,
                    request.as_bytes(),
                );
                client.nats_receive().await;
            }
        }
    }

    /// Publishes one message for each entry of `devices` on a single connection, and waits for all
    /// acknowledgements.
    pub(crate) async fn publish_backlog(self, devices: Vec<usize>, bytes: usize) {
        let (sender, body) = (format!("sender{}", devices[0]), vec![b'x'; bytes]);
        let mut client = self.connect(&sender).await;
        for unit in devices.chunks(PIPELINE) {
            for (id, name) in (1_u16..).zip(unit.iter().copied().map(device_name)) {
                match self.kind {
                    Kind::Mosquitto => client.mqtt_send(
                        PUBLISH_QOS_1,
                        &[&string(&format!("devices/{name}/in/Q")), &id.to_be_bytes(), &body],
                    ),
                    Kind::Nats => client.nats_send(&format!("to.{name}"), &sender, &body),
                }
            }
            for _ in unit {
                match self.kind {
                    Kind::Mosquitto => drop(client.mqtt_receive(PUBACK).await),
                    Kind::Nats => drop(client.nats_receive().await),
                }
            }
        }
    }

    /// Publishes `messages` messages as a device at QoS 1, with up to `window` of them unacknowledged.
    pub(crate) async fn publish(self, device: usize, messages: u16, window: u16, bytes: usize) {
        let (name, body) = (device_name(device), vec![b'x'; bytes]);
        let (mut client, topic) =
            (self.connect(&name).await, string(&format!("devices/{name}/out/DEV.QUEUE.1")));
        for id in 1..=messages + window {
            if id > window {
                client.mqtt_receive(PUBACK).await;
            }
            if id <= messages {
                client.mqtt_send(PUBLISH_QOS_1, &[&topic, &id.to_be_bytes(), &body]);
            }
        }
        client.mqtt_disconnect().await;
    }

    /// Creates an offline subscriber for the devices' messages, so that the broker must store them as a queue
    /// would. Discards the previous subscriber and its messages.
    pub(crate) async fn reset_offline_subscriber(self) {
        let mut client = Client::new(swarm::connect(self.address, None).await);
        client.mqtt_log_in("collector", true).await;
        client.mqtt_disconnect().await;
        self.subscribe("collector", "devices/+/out/#").await.mqtt_disconnect().await;
    }

    /// Connects an MQTT client and subscribes at QoS 1.
    pub(crate) async fn subscribe(self, name: &str, filter: &str) -> Client {
        let mut client = self.connect(name).await;
        client.mqtt_send(SUBSCRIBE, &[&[0, 1], &string(filter), &[1]]);
        assert_eq!(client.mqtt_receive(SUBACK).await[2], 1, "the subscription is refused");
        client
    }

    /// Connects as a device, receives `messages` messages, and disconnects once the broker has processed the
    /// acknowledgements.
    pub(crate) async fn drain(self, device: usize, messages: usize) {
        self.drain_connection(swarm::connect(self.address, None).await, device, messages).await;
    }

    /// Like `drain`, but on an existing connection.
    pub(crate) async fn drain_connection(self, stream: Box<dyn Transport>, device: usize, messages: usize) {
        let name = device_name(device);
        let mut client = self.log_in(stream, &name).await;
        match self.kind {
            Kind::Mosquitto => {
                for _ in 0..messages {
                    let mut packet = client.mqtt_receive(PUBLISH_QOS_1).await;
                    let topic = usize::from(packet.get_u16());
                    client.mqtt_send(PUBACK, &[&packet[topic..topic + 2]]);
                }
                client.mqtt_disconnect().await;
            }
            Kind::Nats => {
                client.nats_send(
                    &format!("$JS.API.CONSUMER.MSG.NEXT.S.{name}"),
                    &name,
                    messages.to_string().as_bytes(),
                );
                for number in 1..=messages {
                    let ack_subject = client.nats_receive().await;
                    client.nats_send(&ack_subject, if number == messages { &name } else { "" }, b"");
                }
                client.nats_receive().await;
            }
        }
    }

    async fn connect(self, name: &str) -> Client {
        self.log_in(swarm::connect(self.address, None).await, name).await
    }

    async fn log_in(self, stream: Box<dyn Transport>, name: &str) -> Client {
        let mut client = Client::new(stream);
        match self.kind {
            Kind::Mosquitto => client.mqtt_log_in(name, false).await,
            Kind::Nats => client.output = format!("CONNECT {{\"verbose\":false}}\r\nSUB {name} 1\r\n").into(),
        }
        client
    }
}

/// A broker client. Output is buffered until the client has to wait for input.
pub(crate) struct Client {
    stream: Box<dyn Transport>,
    input: BytesMut,
    output: Vec<u8>,
}

impl Client {
    fn new(stream: Box<dyn Transport>) -> Self {
        Self { stream, input: BytesMut::new(), output: Vec::new() }
    }

    async fn mqtt_log_in(&mut self, name: &str, clean: bool) {
        // Protocol level 4, and a keep-alive of ten minutes.
        self.mqtt_send(
            CONNECT,
            &[&string("MQTT"), &[4, u8::from(clean) << 1], &600_u16.to_be_bytes(), &string(name)],
        );
        assert_eq!(self.mqtt_receive(CONNACK).await[1], 0, "the connection is refused");
    }

    fn mqtt_send(&mut self, kind: u8, parts: &[&[u8]]) {
        self.output.put_u8(kind);
        let mut length: usize = parts.iter().map(|part| part.len()).sum();
        while length > 0x7F {
            self.output.put_u8(length as u8 | 0x80);
            length >>= 7;
        }
        self.output.put_u8(length as u8);
        parts.iter().for_each(|part| self.output.put_slice(part));
    }

    async fn mqtt_receive(&mut self, kind: u8) -> BytesMut {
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

    async fn mqtt_disconnect(mut self) {
        self.mqtt_send(DISCONNECT, &[]);
        while self.flush_and_read().await {}
    }

    fn nats_send(&mut self, subject: &str, reply_to: &str, body: &[u8]) {
        self.output.put_slice(format!("PUB {subject} {reply_to} {}\r\n", body.len()).as_bytes());
        self.output.put_slice(body);
        self.output.put_slice(b"\r\n");
    }

    /// Receives the next message, and returns its reply subject.
    async fn nats_receive(&mut self) -> String {
        loop {
            let Some(end) = self.input.iter().position(|byte| *byte == b'\n') else {
                self.fill(self.input.len() + 1).await;
                continue;
            };
            let line = self.input.split_to(end + 1);
            let words: Vec<&str> = str::from_utf8(&line).unwrap().split_ascii_whitespace().collect();
            match words[..] {
                ["MSG", .., reply_to, length] => {
                    let length = length.parse::<usize>().unwrap() + 2;
                    self.fill(length).await;
                    let body = self.input.split_to(length);
                    assert!(
                        body[0] != b'{' || !String::from_utf8_lossy(&body).contains("\"error\""),
                        "{body:?}"
                    );
                    return reply_to.to_owned();
                }
                ["PING"] => self.output.put_slice(b"PONG\r\n"),
                _ => assert_eq!(words[0], "INFO", "{words:?}"),
            }
        }
    }

    async fn fill(&mut self, bytes: usize) {
        while self.input.len() < bytes {
            assert!(self.flush_and_read().await, "the broker closed the connection");
        }
    }

    async fn flush_and_read(&mut self) -> bool {
        self.stream.write_all(&self.output).await.unwrap();
        self.stream.flush().await.unwrap();
        self.output.clear();
        swarm::read(&mut self.stream, |bytes| self.input.put_slice(bytes)).await
    }
}

fn string(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}
