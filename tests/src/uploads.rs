//! Puts a long message by each of the ways into the gateway.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use bytes::{Bytes, BytesMut};
use mq_wire::{GroupId, MessageFlags, Mqmd, QMgrName};
use mqe::frame::{Frame, Hello, Put, PutOutcome};
use mqe::parts::{PART_BYTES, PartSpan};
use mqe::{DeviceMessage, Sequence};

use crate::frames::FrameClient;
use crate::mq::{self, Mq};
use crate::mqtt::{self, Packet, QoS};
use crate::service::Service;

/// The queue for the devices' puts. The other routes send to `DEV_0`.
pub const QUEUE: &str = "DEV.QUEUE.1";
const SEGMENT_BYTES: usize = 4_000_000;

/// A way to put a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// The command `send`, with the file `upload` in the service's folder.
    Send,
    /// An MQ client.
    Mq,
    /// An MQ client whose message is segmented.
    Segments,
    /// An HTTP device.
    Http,
    /// An MQTT device.
    Mqtt,
    /// A native device.
    Native,
}

impl Route {
    /// Every route.
    pub const ALL: [Self; 6] = [Self::Send, Self::Mq, Self::Segments, Self::Http, Self::Mqtt, Self::Native];

    /// Returns a function that puts `data` once, as device `DEV_number` if it needs one. It panics unless that succeeds.
    pub fn prepare(self, service: &Service, number: usize, data: Bytes) -> impl FnOnce() + Send + use<> {
        let device = format!("DEV_{number}");
        let options = service.connect_options("DEV.APP.SVRCONN");
        let [http, mqtt, native] = [service.http(), service.mqtt(), service.devices()];
        let mut send = Command::new(service.program());
        send.args(["send", "DEV_0", "UPDATES", "--file", "upload", "--data"])
            .arg(service.data())
            .current_dir(service.folder());
        move || match self {
            Self::Send => {
                let output = send.output().unwrap();
                assert!(output.status.success(), "{output:?}");
            }
            Self::Mq => {
                _ = Mq::connect(&options)
                    .unwrap()
                    .put_md("UPDATES%DEV_0", "GATE1", mq::persistent(), data)
                    .unwrap();
            }
            Self::Segments => put_segments(Mq::connect(&options).unwrap(), number, &data),
            Self::Http => post(TcpStream::connect(http).unwrap(), &device, &data),
            Self::Mqtt => publish(TcpStream::connect(mqtt).unwrap(), &device, data),
            Self::Native => {
                let hello = Hello { part_bytes: PART_BYTES, ..Hello::new(device.parse().unwrap()) };
                put_in_parts(FrameClient::resume(native, hello, Vec::new()), &data);
            }
        }
    }
}

fn put_segments(mut app: Mq, number: usize, data: &Bytes) {
    for offset in (0..data.len()).step_by(SEGMENT_BYTES) {
        let end = data.len().min(offset + SEGMENT_BYTES);
        let md = Mqmd {
            version: 2,
            group_id: GroupId([number as u8 + 1; 24]),
            offset: offset as i32,
            msg_flags: if end < data.len() { MessageFlags::SEGMENT } else { MessageFlags::LAST_SEGMENT },
            ..mq::persistent()
        };
        app.put_md("UPDATES%DEV_0", "GATE1", md, data.slice(offset..end)).unwrap();
    }
}

fn post(mut stream: TcpStream, device: &str, data: &[u8]) {
    let headers = format!("Host: g\r\nConnection: close\r\nContent-Length: {}", data.len());
    write!(stream, "POST /v1/devices/{device}/queues/{QUEUE} HTTP/1.1\r\n{headers}\r\n\r\n").unwrap();
    stream.write_all(data).unwrap();
    let response = std::io::read_to_string(stream).unwrap();
    assert!(response.starts_with("HTTP/1.1 201"), "{response}");
}

fn publish(mut stream: TcpStream, device: &str, payload: Bytes) {
    let mut exchange = |packet: Packet| {
        let mut bytes = BytesMut::new();
        packet.write(&mut bytes, None).unwrap();
        stream.write_all(&bytes).unwrap();
        let mut response = [0; 1_024];
        let length = stream.read(&mut response).unwrap();
        Packet::read(&mut response[..length].into(), None).unwrap()
    };
    exchange(Packet::Connect(mqtt::connect(device, true), None, None));
    let empty = mqtt::publish(&format!("devices/{device}/out/{QUEUE}"), QoS::AtLeastOnce, 1, "");
    let response = exchange(Packet::Publish(mqtt::Publish { payload, ..empty }));
    assert!(
        matches!(&response, Packet::PubAck(ack) if ack.reason == mqtt::PubAckReason::Success),
        "{response:?}"
    );
}

fn put_in_parts(mut client: FrameClient, data: &Bytes) {
    let message = DeviceMessage::new(QUEUE.parse().unwrap(), Bytes::new());
    let mut span = PartSpan { offset: 0, total: data.len() as u32, checksum: crc32fast::hash(data) };
    for part in data.chunks(PART_BYTES as usize) {
        let put = Put {
            sequence: Sequence(1),
            queue: message.queue,
            queue_manager: QMgrName::BLANK,
            envelope: message.envelope(),
            payload: data.slice_ref(part),
        };
        client.send(&Frame::PutPart(span, put));
        span.offset += PART_BYTES;
    }
    client.wait_without_limit();
    let response = client.receive();
    assert!(matches!(response, Frame::PutAnswer(_, PutOutcome::Taken)), "{response:?}");
}
