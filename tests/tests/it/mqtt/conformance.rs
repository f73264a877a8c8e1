//! The normative statements of MQTT 3.1.1 and 5. `tests/cases/mqtt/README.md` describes the case files.

use std::net::SocketAddr;
use std::str::Chars;
use std::thread;

use super::*;

const FILES: [&str; 3] = [
    include_str!("../../../cases/mqtt/packets.txt"),
    include_str!("../../../cases/mqtt/sessions.txt"),
    include_str!("../../../cases/mqtt/messages.txt"),
];

/// The bytes of a packet, in which `None` stands for any number of bytes.
type Pattern = Vec<Option<u8>>;

/// One case in one version of MQTT.
struct Run {
    address: SocketAddr,
    id: String,
    is_v5: bool,
    client: Option<Client>,
    spare: Option<Client>,
}

impl Run {
    fn steps(&mut self, steps: &str) {
        for step in steps.lines().filter(|line| !line.starts_with('#')) {
            let (verb, rest) = step.split_once(' ').unwrap_or((step, ""));
            match verb {
                "open" => self.client = Some(Client::open_at(self.address)),
                "swap" => std::mem::swap(&mut self.client, &mut self.spare),
                "closed" => assert_eq!(self.client().read_to_end(), b""),
                ">" | "raw" => {
                    let mut bytes: Vec<u8> = self.pattern(rest).into_iter().flatten().collect();
                    if verb == ">" {
                        bytes = encode_v3_packet(bytes[0], &[&bytes[1..]]);
                    }
                    self.client().send_bytes(&bytes);
                }
                "<" => {
                    let packet = self.receive();
                    assert!(matches(&self.pattern(rest), &packet), "expected {rest}, got {packet:02x?}");
                }
                _ => self.steps(&self.expand(verb, rest)),
            }
        }
    }

    /// Returns the steps that a compound step stands for.
    fn expand(&self, verb: &str, rest: &str) -> String {
        let (first, others) = rest.split_once(' ').unwrap_or_default();
        match verb {
            "connect" => format!("open\n> 10 'MQTT' [04] (05) {first} 0000 {others}"),
            "accepted" => format!("< 20 {rest} 00 (*)"),
            "start" => "connect 00 {11 ffffffff} $ID\naccepted 00".into(),
            "resume" => "connect 00 {11 ffffffff} $ID\naccepted 01".into(),
            "subscribe" => format!("> 82 0100 {{}} $ALL {rest}\n< 90 0100 {{}} *"),
            "put" => format!("> 32 $OUT 0100 {{}} {rest}\n< 40 0100"),
            // A message could follow the first response, but not the second.
            "idle" => "> a2 0100 {} 'none'\n< b0 0100 (*)\n".repeat(2),
            "refused" | "disconnected" if !self.is_v5 => "closed".into(),
            "refused" => format!("< 20 00 {rest} *\nclosed"),
            "disconnected" => format!("< e0 {rest} *\nclosed"),
            "malformed" => format!("connect {rest}\nrefused 81"),
            "invalid" => format!("connect 02 {{}} $ID\naccepted 00\n> {others}\ndisconnected {first}"),
            _ => panic!("unknown step {verb}"),
        }
    }

    fn client(&mut self) -> &mut Client {
        self.client.as_mut().unwrap()
    }

    /// Receives a packet of less than 16 KiB, and returns it without its length.
    fn receive(&mut self) -> Vec<u8> {
        let client = self.client();
        let header = client.receive_bytes(2);
        let high = if header[1] < 128 { 0 } else { client.receive_bytes(1)[0] };
        [&header[..1], &client.receive_bytes(usize::from(high) * 128 + usize::from(header[1] % 128))].concat()
    }

    fn pattern(&self, text: &str) -> Pattern {
        let text = text
            .replace("$ID", "'$NAME'")
            .replace("$IN", "'devices/$NAME/in/Q'")
            .replace("$OUT", "'devices/$NAME/out/Q%$NAME'")
            .replace("$ALL", "'devices/$NAME/in/#'")
            .replace("$NAME", &self.id);
        self.parse(&mut text.chars())
    }

    /// Parses up to the next closing bracket.
    fn parse(&self, text: &mut Chars<'_>) -> Pattern {
        let mut pattern = Pattern::new();
        while let Some(next) = text.next().filter(|next| !")]}".contains(*next)) {
            match next {
                ' ' => {}
                '*' => pattern.push(None),
                '\'' => {
                    let quoted: String = text.take_while(|next| *next != '\'').collect();
                    pattern.extend(string(&quoted).into_iter().map(Some));
                }
                '(' | '[' | '{' => {
                    let inner = self.parse(text);
                    if self.is_v5 != (next == '[') {
                        pattern.extend((next == '{').then_some(Some(inner.len() as u8)));
                        pattern.extend(inner);
                    }
                }
                _ => {
                    let digits = String::from_iter([next, text.next().unwrap()]);
                    pattern.push(Some(u8::from_str_radix(&digits, 16).unwrap()));
                }
            }
        }
        pattern
    }
}

fn matches(pattern: &[Option<u8>], bytes: &[u8]) -> bool {
    match pattern {
        [] => bytes.is_empty(),
        [None, rest @ ..] => (0..=bytes.len()).any(|skipped| matches(rest, &bytes[skipped..])),
        [Some(byte), rest @ ..] => bytes.first() == Some(byte) && matches(rest, &bytes[1..]),
    }
}

#[test]
fn all_cases_conform() {
    let service = start("[devices]\nqos_min = 0\n");
    let cases = FILES.iter().flat_map(|file| file.split("\n\n"));
    let runs = cases.flat_map(|case| [(case, "MQTT 5:"), (case, "MQTT 3.1.1:")]);
    thread::scope(|scope| {
        for (index, (case, version)) in runs.filter(|(case, version)| case.contains(version)).enumerate() {
            let (id, is_v5) = (format!("DEV{index}"), version == "MQTT 5:");
            let mut run = Run { address: service.mqtt(), id, is_v5, client: None, spare: None };
            let thread = thread::Builder::new().name(format!("{version} {}", case.lines().next().unwrap()));
            thread.spawn_scoped(scope, move || run.steps(case)).unwrap();
        }
    });
}

/// MQTT 5: 3.3.4-7
#[test]
fn unreleased_publications_count_toward_receive_maximum() {
    let service = start("");
    let publish_all = |client: &mut Client, ids: std::ops::Range<u16>| {
        ids.clone().for_each(|id| client.send(Packet::Publish(publish(OUT, QoS::ExactlyOnce, id, "x"))));
        ids.for_each(|id| expect!(client, Packet::PubRec(ack) if ack.pkid == id));
    };
    // Each connection has the whole quota, whatever the previous one left unreleased.
    for (first, qos) in [(100, QoS::ExactlyOnce), (200, QoS::AtLeastOnce)] {
        let mut client = Client::connect(&service, connect("DEV1", false), first > 100);
        publish_all(&mut client, first..first + 64);
        client.send(Packet::PubRel(PubRel::new(first, None)));
        expect!(client, Packet::PubComp(_));
        // The second round is a repeat, which needs no quota.
        (0..2).for_each(|_| publish_all(&mut client, first + 64..first + 65));
        client.send(Packet::Publish(publish(OUT, qos, 1, "too many")));
        client.send_bytes(&[0xE0, 0]);
        assert_eq!(client.expect_disconnect(), DisconnectReasonCode::ReceiveMaximumExceeded);
    }
    assert_eq!(service.depth("DEV.QUEUE.1"), 130);
}
