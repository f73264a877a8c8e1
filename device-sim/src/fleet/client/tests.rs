//! Tests of the downloads of MQTT and HTTP devices, against an HTTP listener that follows a script.

use mq_client::ConnectOptions;
use sha2::{Digest, Sha256};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;
use crate::fleet::content::read_device_label;
use crate::fleet::{FleetOptions, FleetProtocols, FleetTls, Label, MessageDirection, Plan, Stream};

const LENGTH: usize = 5_000;
const MQTT: DeviceProtocol = DeviceProtocol::Mqtt(rumqttc::v5::mqttbytes::QoS::ExactlyOnce);

struct Script {
    http: TcpListener,
    /// Never responds.
    mqtt: TcpListener,
    socket: Option<TcpStream>,
    protocols: FleetProtocols,
    /// The start of the URL in a notice.
    public_url: String,
    disk: Disk,
}

fn label(sequence: u32) -> Label {
    Label {
        run: 1,
        stream: Stream { way: MessageDirection::Down, device: 1, queue: 1 },
        sequence,
        made_us: 0,
    }
}

fn uid(sequence: u32) -> Uid {
    Uid::from_text(&format!("{}-1-{sequence}", "a".repeat(32))).unwrap()
}

fn digest(sequence: u32) -> String {
    hex::encode(Sha256::digest(label(sequence).payload(LENGTH)))
}

impl Script {
    async fn new() -> Self {
        let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let http = bind().await;
        let public_url = format!("http://{}", http.local_addr().unwrap());
        let protocols = FleetProtocols::default();
        Self { http, mqtt: bind().await, socket: None, protocols, public_url, disk: Disk::default() }
    }

    async fn switch_on(&self, protocol: DeviceProtocol) -> Client {
        let listener = if protocol == MQTT { &self.mqtt } else { &self.http };
        let address = listener.local_addr().unwrap().to_string();
        let mq = ConnectOptions::parse_list("C/TCP/127.0.0.1(1)").unwrap().remove(0);
        let fleet = FleetOptions::new(address.clone(), mq, "G".parse().unwrap());
        let plan = Plan::for_fleet(&fleet, &FleetProtocols::default()).unwrap();
        let shared = Shared::open(fleet, FleetTls::default(), self.protocols.clone(), plan).await.unwrap();
        let id = DeviceId::new("D").unwrap();
        let options = DeviceOptions {
            token: "secret".into(),
            pause_first: Duration::ZERO,
            ..DeviceOptions::new(address, id.name())
        };
        Client::open(protocol, id, options, self.disk.open().unwrap(), Network::default(), &shared).unwrap()
    }

    async fn notify(&self, client: &Client, sequence: u32, sha256: String) {
        let Client::Standard { endpoint, .. } = client else { unreachable!() };
        let uid = uid(sequence).to_string();
        let url = format!("{}/v1/devices/D/messages/{uid}/body", self.public_url);
        let notice = serde_json::json!({ "mqe_download": { "url": url, "uid": uid, "sha256": sha256 } });
        notices::accept(endpoint, DeviceMessage::new("Q".parse().unwrap(), notice.to_string().into()))
            .await
            .unwrap();
    }

    /// Reads the next request, and checks its start and the offset from which it resumes.
    async fn expect(&mut self, method: &str, path: &str, resumes: Option<(usize, u32)>) {
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            match &mut self.socket {
                None => self.socket = Some(self.http.accept().await.unwrap().0),
                Some(socket) => match socket.read_u8().await {
                    Ok(byte) => request.push(byte),
                    Err(_) => self.socket = None,
                },
            }
        }
        let request = String::from_utf8(request).unwrap();
        assert!(request.starts_with(&format!("{method} /v1/devices/D/messages/{path}")), "{request}");
        assert!(request.contains("authorization: Bearer secret\r\n"), "{request}");
        let range = resumes
            .map(|(first, sequence)| format!("range: bytes={first}-\r\nif-range: \"{}\"", digest(sequence)));
        assert!(range.map_or(!request.contains("range"), |range| request.contains(&range)), "{request}");
    }

    async fn respond(&mut self, status: u16) {
        let response = format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n");
        self.socket.as_mut().unwrap().write_all(response.as_bytes()).await.unwrap();
    }

    /// Responds with a message from `first` on, and closes the connection if `end` is before its end.
    async fn send(&mut self, sequence: u32, first: usize, end: usize) {
        let head = format!(
            "HTTP/1.1 {} X\r\nmq-uid: {}\r\nmq-queue: Q\r\nmq-sha256: {}\r\ncontent-length: {}\r\n\
             content-range: bytes {first}-{}/{LENGTH}\r\n\r\n",
            if first == 0 { 200 } else { 206 },
            uid(sequence),
            digest(sequence),
            LENGTH - first,
            LENGTH - 1
        );
        let response = [head.as_bytes(), &label(sequence).payload(LENGTH)[first..end]].concat();
        self.socket.as_mut().unwrap().write_all(&response).await.unwrap();
        self.socket.take_if(|_| end < LENGTH);
    }

    async fn expect_stored(&mut self, client: &mut Client, sequence: u32) {
        self.expect("DELETE", &uid(sequence).to_string(), None).await;
        assert_eq!(read_device_label(&client.try_next().unwrap().message), Ok(label(sequence)));
        assert!(client.try_next().is_none());
    }
}

#[tokio::test]
async fn http_device_resumes_after_a_break_and_a_crash() {
    let mut script = Script::new().await;
    let client = script.switch_on(DeviceProtocol::Http).await;
    script.expect("GET", "next", None).await;
    script.send(1, 0, 100).await;
    script.expect("GET", "next", Some((100, 1))).await;
    // The message was replaced, so the device must start again.
    script.send(2, 0, 3_000).await;
    script.expect("GET", "next", Some((3_000, 2))).await;
    client.crash().await;
    let mut client = script.switch_on(DeviceProtocol::Http).await;
    script.expect("GET", "next", Some((3_000, 2))).await;
    script.send(2, 3_000, LENGTH).await;
    script.expect_stored(&mut client, 2).await;
    script.respond(204).await;
    script.expect("GET", "next", None).await;
}

#[tokio::test]
async fn mqtt_device_keeps_its_bytes_after_404_but_not_after_410() {
    for (status, resumes) in [(404, Some((100, 1))), (410, None)] {
        let mut script = Script::new().await;
        let mut client = script.switch_on(MQTT).await;
        script.notify(&client, 9, digest(1)).await;
        script.expect("GET", &format!("{}/body", uid(9)), None).await;
        script.send(1, 0, 100).await;
        script.expect("GET", &format!("{}/body", uid(9)), Some((100, 1))).await;
        script.respond(status).await;
        script.notify(&client, 1, digest(1)).await;
        script.expect("GET", &format!("{}/body", uid(1)), resumes).await;
        script.send(1, resumes.map_or(0, |(first, _)| first), LENGTH).await;
        script.expect_stored(&mut client, 1).await;
    }
}

#[tokio::test]
async fn mqtt_device_takes_only_the_path_from_a_notice() {
    let stranger = TcpListener::bind("127.0.0.1:0").await.unwrap();
    for (scheme, prefix) in [("http", ""), ("https", "/shops")] {
        let mut script = Script::new().await;
        script.protocols.http = script.http.local_addr().unwrap().to_string();
        script.public_url = format!("{scheme}://{}{prefix}", stranger.local_addr().unwrap());
        let mut client = script.switch_on(MQTT).await;
        script.notify(&client, 1, digest(1)).await;
        let path = format!("{}/body", uid(1));
        tokio::select! {
            () = script.expect("GET", &path, None) => {}
            _ = stranger.accept() => panic!("the device connected to the notice's host"),
        }
        script.send(1, 0, LENGTH).await;
        script.expect_stored(&mut client, 1).await;
    }
}

#[tokio::test]
async fn mqtt_device_only_confirms_a_stored_message_and_rejects_a_damaged_one() {
    let mut script = Script::new().await;
    let mut client = script.switch_on(MQTT).await;
    script.notify(&client, 1, digest(1)).await;
    script.expect("GET", &format!("{}/body", uid(1)), None).await;
    script.notify(&client, 1, digest(1)).await;
    script.send(1, 0, LENGTH).await;
    script.expect_stored(&mut client, 1).await;
    client.answer(&[uid(1)], Vec::new()).await.unwrap();
    client.crash().await;
    let mut client = script.switch_on(MQTT).await;
    script.expect("DELETE", &uid(1).to_string(), None).await;
    script.notify(&client, 1, digest(1)).await;
    script.notify(&client, 2, digest(3)).await;
    script.respond(204).await;
    script.expect("GET", &format!("{}/body", uid(2)), None).await;
    script.send(2, 0, LENGTH).await;
    script.expect("POST", &format!("{}/reject?reason=2110", uid(2)), None).await;
    assert!(client.try_next().is_none());
}
