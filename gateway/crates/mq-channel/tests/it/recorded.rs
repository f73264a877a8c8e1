//! Replays recordings of IBM MQ classes for Java against the server. The events must match the client's
//! calls, and the replies must have the same format as those that the client accepted.

use std::sync::Arc;
use std::time::Instant;

use mq_channel::{Event, OpenDefaults, Reply, Request, ServerChannelConfig, ServerConfig, ServerConnection};
use mq_wire::{
    Ccsid, Coding, CompCode, ControlFlags1, GetOptions, MsgId, OpenOptions, PutOptions, Reason,
    SegmentHeader, SegmentType, Selector,
};

use crate::pair::{connect_reply, server_config};

pub(crate) struct RecordedSegment {
    line_number: u64,
    pub(crate) from_client: bool,
    pub(crate) bytes: Vec<u8>,
}

pub(crate) fn load_recording(file: &str) -> Vec<RecordedSegment> {
    let path = format!("{}/../../../tests/golden/wire/{file}", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(path).unwrap();
    text.lines()
        .map(|line| {
            let line: serde_json::Value = serde_json::from_str(line).unwrap();
            let hex = line["hex"].as_str().unwrap();
            let byte = |i: usize| u8::from_str_radix(&hex[i..i + 2], 16).unwrap();
            RecordedSegment {
                line_number: line["n"].as_u64().unwrap(),
                from_client: line["dir"] == "c>s",
                bytes: (0..hex.len()).step_by(2).map(byte).collect(),
            }
        })
        .collect()
}

/// Returns `true` unless the segment is part of a split call. The recordings omit segments above 3000 bytes,
/// so split calls are incomplete.
pub(crate) fn is_unsplit(bytes: &[u8]) -> bool {
    let (header, _) = SegmentHeader::peek(bytes, 40_000).unwrap().unwrap();
    !header.segment_type.is_call()
        || header.control_flags_1.contains(ControlFlags1::FIRST | ControlFlags1::LAST)
}

/// Returns a short description of a request, and a reply to it.
pub(crate) fn describe_and_reply(request: &Request) -> (String, Reply) {
    let (cc, reason) = (CompCode::OK, Reason::NONE);
    match request {
        Request::Connect(connect) => {
            let password = connect.password.as_ref().map_or(&b""[..], |password| password.as_bytes());
            let password = String::from_utf8_lossy(password);
            (
                format!("connect {} {} {} {password}", connect.qmgr_name, connect.appl_name, connect.user),
                connect_reply(),
            )
        }
        Request::Open { od, options } => {
            let description = format!("open {} {:x}", od.object_name, options.bits());
            if od.object_name.to_string() == "SYSTEM.PROTECTION.POLICY.QUEUE"
                || od.object_name.to_string() == "NO.SUCH"
            {
                return (description, Reply::failed(Reason::UNKNOWN_OBJECT_NAME));
            }
            let defaults = OpenDefaults::default();
            (description, Reply::Open { cc, reason, handle: 2, od: od.clone(), defaults })
        }
        Request::Close { .. } => ("close".to_owned(), Reply::DONE),
        Request::Put { md, pmo, data, .. } => {
            let description = format!("put {} {:?}", pmo.options.bits(), String::from_utf8_lossy(data));
            (description, Reply::Put { cc, reason, md: md.clone(), pmo: pmo.clone() })
        }
        Request::Put1 { od, md, pmo, data } => {
            let description = format!("put1 {} {:?}", od.object_name, String::from_utf8_lossy(data));
            (description, Reply::Put1 { cc, reason, od: od.clone(), md: md.clone(), pmo: pmo.clone() })
        }
        Request::Get { gmo, buffer_length, .. } => {
            let description = format!("get {:x} {} {buffer_length}", gmo.options.bits(), gmo.wait_interval);
            (description, Reply::failed(Reason::NO_MSG_AVAILABLE))
        }
        Request::Inquire { selectors, int_count, char_length, .. } => {
            let selectors: Vec<i32> = selectors.iter().map(|selector| selector.0).collect();
            let description = format!("inquire {selectors:?} {int_count} {char_length}");
            (
                description,
                Reply::Inquire { cc, reason, ints: vec![], chars: vec![b' '; *char_length as usize] },
            )
        }
        Request::Set { selectors, ints, .. } => {
            assert_eq!(selectors, &[Selector::IA_INHIBIT_PUT]);
            (format!("set {ints:?}"), Reply::DONE)
        }
        Request::Reserve => ("reserve".to_owned(), Reply::Reserved { base: MsgId([7; 24]) }),
        Request::Commit => ("commit".to_owned(), Reply::DONE),
        Request::Back => ("back".to_owned(), Reply::DONE),
        Request::Disconnect => ("disconnect".to_owned(), Reply::DONE),
        Request::Stat { .. } => ("stat".to_owned(), Reply::DONE),
    }
}

/// Returns a configuration with the FAP level and coding of the queue manager in a recording.
pub(crate) fn recorded_config(file: &str) -> ServerConfig {
    let lines = load_recording(file);
    let response = lines.iter().find(|line| !line.from_client).unwrap();
    let (header, _) = SegmentHeader::peek(&response.bytes, 40_000).unwrap().unwrap();
    let coding = Coding { order: header.order, ccsid: Ccsid(header.ccsid.into()) };
    ServerConfig { fap_level_max: response.bytes[32], coding, ..server_config() }
}

/// Replays the client's side of a recording. Returns descriptions of the events, and the server's replies by
/// line number.
fn replay(file: &str) -> (Vec<String>, Vec<(u64, Vec<u8>)>) {
    let now = Instant::now();
    let mut server = ServerConnection::new(Arc::new(recorded_config(file)), now);
    let (mut events, mut replies) = (Vec::new(), Vec::new());
    for line in load_recording(file).iter().filter(|line| line.from_client && is_unsplit(&line.bytes)) {
        // Deliver the segment in chunks, as a socket might.
        for piece in line.bytes.chunks(100) {
            server
                .handle_bytes(now, piece)
                .unwrap_or_else(|error| panic!("line {}: {error}", line.line_number));
        }
        while let Some(event) = server.poll_event() {
            match event {
                Event::Security(_) => panic!("the channel has no exits"),
                Event::ChannelRequested(request) => {
                    events.push(format!("channel {} {}", request.channel, request.product_id));
                    let max_msg_length = 104_857_600;
                    let terms = ServerChannelConfig {
                        max_msg_length,
                        heartbeat_s: 300,
                        ..ServerChannelConfig::default()
                    };
                    server.channel_accepted(terms).unwrap();
                }
                Event::Call { call, request, .. } => {
                    let (description, reply) = describe_and_reply(&request);
                    events.push(description);
                    server.reply(now, call, reply).unwrap();
                }
                Event::ConversationEnded { conversation } => events.push(format!("{conversation} ended")),
                Event::Ended => events.push("ended".to_owned()),
            }
        }
        while let Some(bytes) = server.poll_output() {
            replies.push((line.line_number, bytes.to_vec()));
        }
    }
    assert!(server.is_finished());
    (events, replies)
}

#[test]
fn recorded_calls_produce_expected_events() {
    let (events, _) = replay("base-fap12-tsh.jsonl");
    let policy = "open SYSTEM.PROTECTION.POLICY.QUEUE 8";
    let expected = [
        "channel DEV.APP.SVRCONN MQJB09040100",
        "connect QM1 base.Ping app secretpw1",
        "open  2020",
        "inquire [31, 32, 2, 2015, 2032, 273] 4 100",
        "close",
        "open  2020",
        "inquire [2006] 0 48",
        "close",
        "open  20",
        "inquire [32, 31] 2 0",
        "close",
        "open  20",
        // SPI QUERY is handled internally, and SPI OPEN appears as an ordinary open.
        "open DEV.QUEUE.1 2079",
        policy,
    ];
    assert_eq!(events[..expected.len()], expected);
    let end = ["open NO.SUCH 10", "close", "close", "commit", "back", "disconnect", "ended"];
    assert_eq!(events[events.len() - end.len()..], end);
}

#[test]
fn shared_socket_produces_same_events() {
    let (plain, _) = replay("base-fap12-tsh.jsonl");
    for file in ["base-fap17-tshm-syncget.jsonl", "base-fap13-tshm-bigendian.jsonl"] {
        let (events, _) = replay(file);
        assert_eq!(events[..2], ["channel DEV.APP.SVRCONN MQJB09040100", "connect QM1 base.Ping app "]);
        let end = ["commit", "back", "disconnect", "1 ended", "ended"];
        assert_eq!(events[events.len() - end.len()..], end, "{file}");
        // The recordings are of the same program, so its calls are the same too.
        let calls = |events: &[String], verb: &str| {
            events.iter().filter(|description| description.starts_with(verb)).cloned().collect::<Vec<_>>()
        };
        for verb in ["open", "inquire", "set", "get", "close"] {
            assert_eq!(calls(&events, verb), calls(&plain, verb), "{file}: {verb}");
        }
    }
}

#[test]
fn replies_match_recorded_format() {
    for file in ["base-fap12-tsh.jsonl", "base-fap17-tshm-syncget.jsonl", "base-fap13-tshm-bigendian.jsonl"] {
        compare_replies(file);
    }
}

fn compare_replies(file: &str) {
    let recorded = load_recording(file);
    let (_, replies) = replay(file);
    let mut compared = 0;
    for (n, response) in replies {
        // The reply that the client accepted is on the line after the request.
        let Some(accepted) = recorded.iter().find(|line| line.line_number == n + 1 && !line.from_client)
        else {
            continue;
        };
        let (actual_header, actual_length) = SegmentHeader::peek(&response, 40_000).unwrap().unwrap();
        let (recorded_header, length) = SegmentHeader::peek(&accepted.bytes, 40_000).unwrap().unwrap();
        assert_eq!(actual_header.segment_type, recorded_header.segment_type, "{file} line {n}");
        if !is_unsplit(&accepted.bytes) {
            continue;
        }
        let addressing = |header: &SegmentHeader| {
            (header.kind, header.conversation_id, header.request_id, header.order, header.ccsid)
        };
        assert_eq!(addressing(&actual_header), addressing(&recorded_header), "{file} line {n}");
        // The recorded server acknowledged credentials without the flag that IBM MQ sets.
        let flags = actual_header.control_flags_1 - ControlFlags1::REQUEST_ACCEPTED;
        assert_eq!(flags, recorded_header.control_flags_1, "{file} line {n}");
        // MQGET replies differ in length. Here they are failures, but the recorded server returned messages.
        if recorded_header.segment_type != SegmentType::MQGET_REPLY {
            assert_eq!(actual_length, length, "{file} line {n}: {}", recorded_header.segment_type);
        }
        let body = actual_header.length();
        if recorded_header.segment_type == SegmentType::SPI_REPLY && length == body + 296 {
            assert_eq!(response[body..], accepted.bytes[body..], "{file}: the table of SPI QUERY");
        }
        if recorded_header.segment_type == SegmentType::MQSET_REPLY {
            assert_eq!(response[body..], accepted.bytes[body..]);
        }
        compared += 1;
    }
    assert!(compared > 30, "{file}: {compared} replies were compared");
}

#[test]
fn command_level_600_client_uses_mqopen() {
    let (events, _) = replay("base-fap12-tsh-level600.jsonl");
    assert!(events.iter().any(|description| description.starts_with("open DEV.QUEUE.1 ")), "{events:?}");
    assert_eq!(events.last().unwrap(), "ended");
}

#[test]
fn decodes_recorded_call_options() {
    let (events, _) = replay("base-fap12-tsh.jsonl");
    let put = |options: PutOptions| {
        events.iter().any(|description| description.starts_with(&format!("put {} ", options.bits())))
    };
    assert!(put(PutOptions::NO_SYNCPOINT) && put(PutOptions::SYNCPOINT));
    let get = |options: GetOptions| {
        let options = options | GetOptions::PROPERTIES_FORCE_MQRFH2;
        events.iter().any(|description| description.starts_with(&format!("get {:x} ", options.bits())))
    };
    assert!(get(GetOptions::NO_SYNCPOINT | GetOptions::BROWSE_FIRST));
    assert!(get(GetOptions::NO_SYNCPOINT | GetOptions::BROWSE_NEXT));
    assert!(get(GetOptions::NO_SYNCPOINT | GetOptions::WAIT));
    let open = OpenOptions::INQUIRE;
    assert!(events.contains(&format!("open  {:x}", open.bits())));
}
