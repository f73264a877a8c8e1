//! Devices that record the text of each message, and reconnect after any failure. Each protocol is used in its exactly-once form.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use mqe_device::{Device, DeviceOptions, MemoryDisk, StateLocation};
use rumqttc::v5::mqttbytes::Error::InsufficientBytes;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;

use crate::mqtt::{self, ConnectReturnCode, Filter, Packet, PubComp, PubRec, QoS, Subscribe};

const RETRY_DELAY: Duration = Duration::from_millis(700);

/// The texts that each device has received, in order.
pub type Received = BTreeMap<String, Vec<String>>;

type Arrivals = BTreeMap<String, Vec<(String, Instant)>>;

/// The protocol of a device.
#[derive(Debug, Clone, Copy)]
pub enum Protocol {
    /// The gateway's own.
    Native,
    /// MQTT 5 at QoS 2, with a persistent session.
    Mqtt,
    /// HTTP with long polls.
    Http,
}

/// A set of running devices. They stop when it is dropped.
#[derive(Debug)]
pub struct Recorders {
    runtime: Runtime,
    received: Arc<Mutex<Arrivals>>,
}

struct Recorder {
    name: String,
    address: SocketAddr,
    received: Arc<Mutex<Arrivals>>,
    /// The MQTT packet ids that have not been released.
    unreleased: BTreeSet<u16>,
    /// The id of the last HTTP message.
    last_uid: String,
}

impl Default for Recorders {
    fn default() -> Self {
        // This raises the limit on open files.
        drop(crate::swarm::runtime());
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        Self { runtime: runtime.unwrap(), received: Arc::default() }
    }
}

impl Recorders {
    /// Starts a device.
    pub fn start(&self, name: &str, protocol: Protocol, address: SocketAddr) {
        self.received.lock().unwrap().insert(name.to_owned(), Vec::new());
        let mut recorder = Recorder {
            name: name.to_owned(),
            address,
            received: Arc::clone(&self.received),
            unreleased: BTreeSet::new(),
            last_uid: String::new(),
        };
        self.runtime.spawn(async move {
            loop {
                _ = match protocol {
                    Protocol::Native => recorder.receive_natively().await,
                    Protocol::Mqtt => recorder.receive_over_mqtt().await,
                    Protocol::Http => recorder.receive_over_http().await,
                };
                tokio::time::sleep_until((Instant::now() + RETRY_DELAY).into()).await;
            }
        });
    }

    /// Returns what the devices have received so far.
    pub fn received(&self) -> Received {
        let texts = |arrivals: &[(String, Instant)]| arrivals.iter().map(|(text, _)| text.clone()).collect();
        self.received.lock().unwrap().iter().map(|(name, arrivals)| (name.clone(), texts(arrivals))).collect()
    }

    /// Returns when each device received its messages, in the order of the devices' names.
    pub fn arrivals(&self) -> Vec<Vec<Instant>> {
        let times = |arrivals: &Vec<(String, Instant)>| arrivals.iter().map(|(_, at)| *at).collect();
        self.received.lock().unwrap().values().map(times).collect()
    }
}

impl Recorder {
    fn record(&self, data: &[u8]) {
        let text = String::from_utf8_lossy(data).into_owned();
        self.received.lock().unwrap().get_mut(&self.name).unwrap().push((text, Instant::now()));
    }

    async fn receive_natively(&self) -> io::Result<()> {
        let options = DeviceOptions::new(self.address.to_string(), self.name.parse().unwrap());
        let options = DeviceOptions { place: StateLocation::Memory(MemoryDisk::default()), ..options };
        let mut device = Device::open(options).await.unwrap();
        loop {
            if let Some(received) = device.next(Duration::from_secs(60)).await.unwrap() {
                self.record(&received.message.payload);
                device.used(&[received.uid]).await.unwrap();
            }
        }
    }

    async fn receive_over_mqtt(&mut self) -> io::Result<()> {
        let mut stream = TcpStream::connect(self.address).await?;
        let mut input = BytesMut::new();
        let mut reply = Some(Packet::Connect(mqtt::connect(&self.name, false), None, None));
        loop {
            if let Some(packet) = reply.take() {
                let mut bytes = BytesMut::new();
                packet.write(&mut bytes, None).unwrap();
                stream.write_all(&bytes).await?;
            }
            reply = match Packet::read(&mut input, None) {
                Err(InsufficientBytes(_)) if stream.read_buf(&mut input).await? > 0 => None,
                Ok(Packet::ConnAck(ack)) if ack.code == ConnectReturnCode::Success => {
                    let filter = Filter::new(format!("devices/{}/in/#", self.name), QoS::ExactlyOnce);
                    Some(Packet::Subscribe(Subscribe { pkid: 1, ..Subscribe::new(filter, None) }))
                }
                Ok(Packet::SubAck(_)) => None,
                Ok(Packet::Publish(publish)) => {
                    if self.unreleased.insert(publish.pkid) {
                        self.record(&publish.payload);
                    }
                    Some(Packet::PubRec(PubRec::new(publish.pkid, None)))
                }
                Ok(Packet::PubRel(release)) => {
                    self.unreleased.remove(&release.pkid);
                    Some(Packet::PubComp(PubComp::new(release.pkid, None)))
                }
                _ => return Ok(()),
            };
        }
    }

    async fn receive_over_http(&mut self) -> io::Result<()> {
        let mut stream = BufReader::new(TcpStream::connect(self.address).await?);
        loop {
            let (Some(uid), body) = self.call(&mut stream, "GET", "next?wait=25").await? else { continue };
            if uid != self.last_uid {
                self.record(&body);
            }
            self.last_uid.clone_from(&uid);
            self.call(&mut stream, "DELETE", &uid).await?;
        }
    }

    /// Returns the message id and the body of a successful response.
    async fn call(
        &self,
        stream: &mut BufReader<TcpStream>,
        method: &str,
        message: &str,
    ) -> io::Result<(Option<String>, Vec<u8>)> {
        let request = format!(
            "{method} /v1/devices/{}/messages/{message} HTTP/1.1\r\nHost: gateway\r\n\r\n",
            self.name
        );
        stream.write_all(request.as_bytes()).await?;
        let mut head = String::new();
        while stream.read_line(&mut head).await? > 2 {}
        if !head.starts_with("HTTP/1.1 20") || !head.ends_with("\r\n\r\n") {
            return Err(io::Error::other(head));
        }
        let header = |name| head.lines().find_map(|line| line.strip_prefix(name));
        let mut body = vec![0; header("content-length: ").map_or(0, |length| length.parse().unwrap())];
        stream.read_exact(&mut body).await?;
        Ok((header("mq-uid: ").map(str::to_owned), body))
    }
}
