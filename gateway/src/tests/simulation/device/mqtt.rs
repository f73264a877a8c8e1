//! A simulated MQTT 3.1.1 or 5 device that stores its session. It shares no code with the gateway's codec.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes};

use super::http::Notices;
use super::{Device, IncomingMessage, Link, destination_queue, now};
use crate::clock;
use crate::tests::simulation::application::PROPERTY;
use crate::tests::simulation::context::{chance, random_duration};
use crate::tests::simulation::feature::Feature;
use crate::tests::simulation::history::Event;
use crate::tests::simulation::host::MQTT_PORT;
use crate::tests::simulation::scenario::{MqttClient, PASSWORD, Session};
use crate::tests::simulation::workload::{Message, Reaction, find_tag};

const KEEP_ALIVE: Duration = Duration::from_secs(5);
/// With templates, a device subscribes to its settings up to this long after CONNACK.
const LATE_FILTER_MS_MAX: u64 = 12_000;
/// How long a client stays connected after it has ignored a message.
const LEAVE_AFTER: Duration = Duration::from_millis(500);
const PUTS_IN_FLIGHT_MAX: usize = 4;
/// The packet id of the run's first result.
const FIRST_RESULT: u16 = 0x4000;

// The first byte of each packet, without the flags of PUBLISH.
const CONNECT: u8 = 0x10;
const CONNACK: u8 = 0x20;
const PUBLISH: u8 = 0x30;
const PUBACK: u8 = 0x40;
const PUBREC: u8 = 0x50;
const PUBREL: u8 = 0x62;
const PUBCOMP: u8 = 0x70;
const SUBSCRIBE: u8 = 0x82;
const SUBACK: u8 = 0x90;
const PINGREQ: u8 = 0xC0;
const PINGRESP: u8 = 0xD0;
const DISCONNECT: u8 = 0xE0;

const QUOTA_EXCEEDED: u8 = 0x97;
const PAYLOAD_FORMAT_INVALID: u8 = 0x99;

#[derive(Debug, Default)]
pub(super) struct State {
    has_session: bool,
    is_subscribed: bool,
    has_requested_settings: bool,
    /// The packet ids of received QoS 2 messages that await their PUBREL.
    received: BTreeSet<u16>,
    /// The publications in flight by packet id, which is the message's number plus one, and whether PUBREC
    /// has arrived.
    in_flight: BTreeMap<u16, bool>,
}

struct Connection<'a> {
    device: &'a Device,
    client: MqttClient,
    notices: &'a Notices,
    link: Link,
    output: Vec<u8>,
    is_accepted: bool,
    late_filter_at: Option<Instant>,
    leave_at: Option<Instant>,
}

pub(super) async fn connect(device: &Device, client: MqttClient, notices: &Notices) -> io::Result<()> {
    // The device has given up on this connection, whose clean start arrives only after the next login.
    let mut abandoned = None;
    if client.session == Session::Persistent && !device.run.faults_have_stopped() && chance(10) {
        abandoned = Some(Connection::open(device, client, notices).await?);
    }
    let mut connection = Connection::open(device, client, notices).await?;
    connection.send_connect(client.session == Session::Clean);
    let (mut last_read, mut last_write): (Instant, Instant) = (now(), now());
    loop {
        if !connection.output.is_empty() {
            connection.link.write(&std::mem::take(&mut connection.output)).await?;
            last_write = now();
        }
        if connection.is_accepted
            && let Some(mut abandoned) = abandoned.take()
        {
            abandoned.send_connect(true);
            // The gateway may have closed it.
            let _ = abandoned.link.write(&abandoned.output).await;
        }
        let put = connection.next_put();
        let is_new = |index| !device.mqtt.borrow().in_flight.contains_key(&(FIRST_RESULT + index as u16));
        tokio::select! {
            biased;
            read = connection.link.read() => {
                read?;
                last_read = now();
                while let Some((first, body)) = connection.next_packet() {
                    connection.handle(first, body)?;
                }
                // A bad link breaks at a part of a message as it does at the whole.
                if find_tag(&connection.link.input).is_some_and(|(number, _)| device.breaks_behind_proxy(number)) {
                    return Err(io::Error::other("the link broke behind the proxy"));
                }
            }
            () = clock::sleep_until(connection.leave_at) => return connection.link.write(&[DISCONNECT, 0]).await,
            () = clock::sleep_until(Some(last_read + 2 * KEEP_ALIVE)) => return Err(io::Error::other("no PINGRESP")),
            () = clock::sleep_until(Some(last_write + KEEP_ALIVE)) => connection.send(PINGREQ, &[]),
            () = clock::sleep_until(connection.late_filter_at) => {
                (connection.late_filter_at, device.mqtt.borrow_mut().has_requested_settings) = (None, true);
                connection.subscribe("$cfg/+/#");
            }
            Some(put) = async { device.run.sleep_until_due(put?).await; put } => connection.publish(put, false),
            index = device.next_result(is_new), if connection.is_accepted => connection.publish_result(index, false),
        }
    }
}

impl<'a> Connection<'a> {
    async fn open(device: &'a Device, client: MqttClient, notices: &'a Notices) -> io::Result<Self> {
        Ok(Self {
            device,
            client,
            notices,
            link: Link::connect(device, MQTT_PORT).await?,
            output: Vec::new(),
            is_accepted: false,
            late_filter_at: None,
            leave_at: None,
        })
    }

    fn send(&mut self, first: u8, body: &[u8]) {
        self.output.push(first);
        let mut length = body.len();
        while length >= 0x80 {
            self.output.push(length as u8 | 0x80);
            length >>= 7;
        }
        self.output.push(length as u8);
        self.output.extend_from_slice(body);
    }

    fn acknowledge(&mut self, first: u8, id: u16, code: u8) {
        let [high, low] = id.to_be_bytes();
        self.send(first, &[high, low, code][..if code == 0 { 2 } else { 3 }]);
    }

    fn next_packet(&mut self) -> Option<(u8, Bytes)> {
        let input = &mut self.link.input;
        let mut rest = input.get(1..)?;
        let length = variable_length(&mut rest).filter(|length| *length <= rest.len())?;
        let head = input.split_to(input.len() - rest.len());
        Some((head[0], input.split_to(length).freeze()))
    }

    /// Returns an empty list of properties in MQTT 5, and nothing in 3.1.1.
    fn no_properties(&self) -> &'static [u8] {
        if self.client.is_v5 { &[0] } else { &[] }
    }

    fn send_connect(&mut self, is_clean: bool) {
        let MqttClient { is_v5, session, .. } = self.client;
        let mut body = string("MQTT");
        body.extend([4 + u8::from(is_v5), if is_clean { 0xC2 } else { 0xC0 }]);
        body.put_u16(KEEP_ALIVE.as_secs() as u16);
        if is_v5 {
            body.extend([5, 0x11]);
            body.put_u32([u32::MAX, 0, 3][session as usize]);
        }
        body.extend([&self.device.name(), "user", PASSWORD].map(string).concat());
        self.send(CONNECT, &body);
    }

    fn handle_connack(&mut self, is_present: bool) {
        self.is_accepted = true;
        let mut state = self.device.mqtt.borrow_mut();
        if !is_present {
            if state.has_session && self.client.session == Session::Persistent {
                let text = format!("the persistent MQTT session of {} was lost", self.device.name());
                self.device.run.record_global(Event::Violation(text));
            }
            *state = State::default();
        }
        state.has_session = true;
        let (is_subscribed, in_flight) = (state.is_subscribed, state.in_flight.clone());
        drop(state);
        let has_templates = self.device.run.scenario.has(Feature::Templates);
        // If the CONNACK of a new session was lost, the next one reports a session that has no subscription.
        if !is_subscribed || self.client.session == Session::Expiring {
            self.subscribe(&if has_templates {
                "#".to_owned()
            } else {
                format!("devices/{}/in/#", self.device.name())
            });
        }
        self.late_filter_at = has_templates.then(|| now() + random_duration(LATE_FILTER_MS_MAX));
        for (id, has_pubrec) in in_flight {
            if has_pubrec {
                self.acknowledge(PUBREL, id, 0);
            } else if let Some(index) = id.checked_sub(FIRST_RESULT) {
                self.publish_result(index.into(), true);
            } else {
                self.publish(&self.device.run.scenario.messages[usize::from(id - 1)], true);
            }
        }
    }

    fn subscribe(&mut self, filter: &str) {
        self.send(
            SUBSCRIBE,
            &[&[0xFF, 0xFF], self.no_properties(), &string(filter), &[self.client.qos]].concat(),
        );
    }

    fn check_topic(&self, topic: &str, qos: u8, data: &[u8]) {
        let (run, name) = (&self.device.run, self.device.name());
        let message = &run.scenario.messages[find_tag(data).expect("every message has a tag").0];
        let expected = match (run.scenario.has(Feature::Templates), message.is_setting()) {
            (false, false) => format!("devices/{name}/in/ORDERS"),
            (false, true) => format!("devices/{name}/in/SETTINGS"),
            (true, false) => format!("shop/{name}/orders"),
            (true, true) => format!("$cfg/SETTINGS/{}", message.property().unwrap()),
        };
        run.require(message, topic == expected && qos == self.client.qos, "wrong topic or QoS");
        let is_subscribed = !topic.starts_with('$') || self.device.mqtt.borrow().has_requested_settings;
        run.require(message, is_subscribed, "delivered without a subscription");
    }

    fn next_put(&self) -> Option<&'a Message> {
        let in_flight = &self.device.mqtt.borrow().in_flight;
        let mut puts =
            self.device.puts(false).filter(|_| self.is_accepted && in_flight.len() < PUTS_IN_FLIGHT_MAX);
        puts.find(|put| {
            !in_flight.contains_key(&(put.number as u16 + 1)) && !self.device.run.is_sent(put.number)
        })
    }

    fn publish(&mut self, message: &Message, is_resend: bool) {
        if self.client.qos == 0 {
            self.device.run.record(message.number, Event::SentAtQos0);
        }
        let topic = format!("out/{}", destination_queue(message));
        self.send_publication(&topic, message.number as u16 + 1, &message.data(), is_resend);
    }

    fn publish_result(&mut self, index: usize, is_resend: bool) {
        let (msg_id, data) = self.device.begin_result(index);
        if self.client.qos == 0 {
            self.device.end_result(index, None);
        }
        self.send_publication(
            &format!("result/{msg_id}"),
            FIRST_RESULT + index as u16,
            data.as_bytes(),
            is_resend,
        );
    }

    fn send_publication(&mut self, topic: &str, id: u16, data: &[u8], is_resend: bool) {
        let qos = self.client.qos;
        let mut body = string(&format!("devices/{}/{topic}", self.device.name()));
        if qos > 0 {
            body.put_u16(id);
            self.device.mqtt.borrow_mut().in_flight.insert(id, false);
        }
        self.send(
            PUBLISH | u8::from(is_resend) << 3 | qos << 1,
            &[&body, self.no_properties(), data].concat(),
        );
    }

    fn handle(&mut self, first: u8, mut body: Bytes) -> io::Result<()> {
        let state = &self.device.mqtt;
        match first {
            CONNACK if body[1] == 0 => self.handle_connack(body[0] == 1),
            SUBACK if body.last() == Some(&self.client.qos) => state.borrow_mut().is_subscribed = true,
            PUBACK | PUBREC => {
                let (id, is_accepted) = (body.get_u16(), body.first().is_none_or(|code| *code < 0x80));
                assert!(
                    state.borrow_mut().in_flight.remove(&id).is_some(),
                    "packet id {id} is not in flight"
                );
                match id.checked_sub(FIRST_RESULT) {
                    Some(index) => self.device.end_result(index.into(), Some(is_accepted)),
                    None => self.device.record_put_outcome(usize::from(id - 1), is_accepted),
                }
                if first == PUBREC && is_accepted {
                    state.borrow_mut().in_flight.insert(id, true);
                    self.acknowledge(PUBREL, id, 0);
                }
            }
            PUBCOMP => _ = state.borrow_mut().in_flight.remove(&body.get_u16()),
            PUBREL => {
                let id = body.get_u16();
                state.borrow_mut().received.remove(&id);
                self.acknowledge(PUBCOMP, id, 0);
            }
            PINGRESP => {}
            _ if first & 0xF0 == PUBLISH => self.receive(first >> 1 & 3, body)?,
            _ => return Err(io::Error::other(format!("the gateway sent {first:#x} {body:?}"))),
        }
        Ok(())
    }

    fn receive(&mut self, qos: u8, mut body: Bytes) -> io::Result<()> {
        let topic = take_string(&mut body);
        let id = if qos > 0 { body.get_u16() } else { 0 };
        let mut arrival = IncomingMessage::default();
        if self.client.is_v5 {
            let length = variable_length(&mut body).unwrap();
            read_properties(body.split_to(length), &mut arrival);
        }
        if body.starts_with(b"{\"mqe_download\":") {
            assert_eq!(qos, self.client.qos.min(1), "the QoS of a notice");
            self.notices.add(&body);
            if qos > 0 {
                self.acknowledge(PUBACK, id, 0);
            }
            return Ok(());
        }
        self.check_topic(&topic, qos, &body);
        let mut code = 0;
        if !self.device.mqtt.borrow().received.contains(&id) {
            match self.device.handle_arrival(&IncomingMessage { data: &body, ..arrival })? {
                (_, Reaction::Ignore) => {
                    self.leave_at = Some(now() + LEAVE_AFTER);
                    return Ok(());
                }
                (_, Reaction::Reject) => code = PAYLOAD_FORMAT_INVALID,
                (_, Reaction::Release(_)) => code = QUOTA_EXCEEDED,
                (number, _) => {
                    self.device.mqtt.borrow_mut().received.extend((qos == 2).then_some(id));
                    self.device.record_stored(number);
                }
            }
        }
        if qos > 0 {
            self.acknowledge(if qos == 1 { PUBACK } else { PUBREC }, id, code);
        }
        Ok(())
    }
}

fn read_properties(mut properties: Bytes, arrival: &mut IncomingMessage<'_>) {
    (arrival.property, arrival.has_expiry) = (Some(None), Some(false));
    while properties.has_remaining() {
        match properties.get_u8() {
            // Payload Format Indicator, Message Expiry Interval and User Property. The others are strings.
            0x01 => properties.advance(1),
            0x02 => arrival.has_expiry = Some(properties.get_u32() > 0),
            0x26 => {
                let (name, value) = (take_string(&mut properties), take_string(&mut properties));
                if name == PROPERTY {
                    arrival.property = Some(Some(value));
                }
            }
            _ => _ = take_string(&mut properties),
        }
    }
}

fn string(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}

fn take_string(bytes: &mut Bytes) -> String {
    let length = bytes.get_u16();
    String::from_utf8_lossy(&bytes.split_to(length.into())).into_owned()
}

fn variable_length(bytes: &mut impl Buf) -> Option<usize> {
    let mut length = 0;
    for shift in [0, 7, 14, 21] {
        let byte = bytes.try_get_u8().ok()?;
        length |= usize::from(byte & 0x7F) << shift;
        if byte < 0x80 {
            break;
        }
    }
    Some(length)
}
