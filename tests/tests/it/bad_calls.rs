//! Replays recorded conversations of IBM's classes against the service, step by step, and corrupts one step.
//!
//! The corruptions are wrong lengths and counts, other clients' handles and conversations, and segments that
//! are truncated, duplicated, swapped or sent byte by byte. The handshake is replayed in full, so that the
//! corruption reaches the code that decodes and executes calls. `bad_input` covers input that is not a
//! conversation at all.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use integration_tests::mq::{Mq, persistent};
use integration_tests::seed::Seed;
use integration_tests::service::Service;
use integration_tests::{tools, wait};
use mq_client::ConnectOptions;
use mq_wire::{OpenOptions, PutOptions};
use rand::rngs::StdRng;
use rand::{Rng, RngExt};

use crate::GATEWAY;

/// One recording at FAP level 12 without shared conversations, and one at level 13 with several conversations
/// on the socket.
const RECORDINGS: [&str; 2] = ["base-fap12-tsh.jsonl", "jms-syncget.jsonl"];
/// Limits the FAP level to that of the second recording, so that the service rejects the client's first,
/// higher offer as the recorded queue manager did.
const CONFIG: &str = "[queue_manager]\nfap_level_max = 13\n";
/// Defines the well-behaved client's queue, and allows messages as long as the recorded channel did.
const SCRIPT: &str = "DEFINE QLOCAL(APP.GOOD)\n\
                      ALTER CHANNEL(DEV.APP.SVRCONN) CHLTYPE(SVRCONN) MAXMSGL(104857600)\n";
/// The number of corrupted conversations that run concurrently.
const CONCURRENCY: usize = 6;
/// The maximum growth in resident memory after all conversations, in KiB.
const GROWTH_KIB_MAX: u64 = 8 * 1024;
/// The timeout for a reply that must arrive.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout for the reply to a corrupted step, which may legitimately never arrive.
const SHORT_TIMEOUT: Duration = Duration::from_millis(30);

/// The wait interval given to each recorded MQGET, in milliseconds.
const WAIT_MS: u32 = 1;

const INITIAL_DATA: u8 = 0x01;
const STATUS: u8 = 0x05;
const NOTIFICATION: u8 = 0x0F;
const MQDISC_REPLY: u8 = 0x92;
/// The segment types of MQI calls. The type of each reply is 16 higher.
const CALLS: Range<u8> = 0x81..0x90;
/// The calls that carry an object handle, excluding SPI: MQCLOSE to MQINQ.
const WITH_HANDLE: Range<u8> = 0x84..0x8A;
/// The ControlFlags1 bits that mark the first and the last segment of a call.
const FIRST: u8 = 0x10;
const LAST: u8 = 0x20;

/// Boundary values to substitute for lengths, counts, offsets and handles.
const EXTREMES: [u32; 12] = [
    0,
    1,
    3,
    27,
    0x7FFF,
    0x1_0000,
    0x00FF_FFFF,
    0x0640_0001,
    0x7FFF_FFFF,
    0x8000_0000,
    0xFFFF_FFFE,
    0xFFFF_FFFF,
];

/// A client segment, and the type of the reply that the client waits for.
#[derive(Debug, Clone)]
struct Step {
    bytes: Vec<u8>,
    reply: Option<u8>,
    /// The object handle returned by the recorded reply.
    opened_handle: Option<u32>,
}

/// How the bytes of a step are split into writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WriteSplit {
    Whole,
    /// Pieces of this length, each in its own packet.
    FixedSize(usize),
}

/// Returns the offset of the fields that all types of transport header share.
fn common_offset(segment: &[u8]) -> usize {
    if segment.starts_with(b"TSH ") { 8 } else { 16 }
}

fn kind(segment: &[u8]) -> Option<u8> {
    segment.get(common_offset(segment) + 1).copied()
}

fn has_flag(segment: &[u8], flag: u8) -> bool {
    segment.get(common_offset(segment) + 2).is_some_and(|flags| flags & flag != 0)
}

/// Returns the conversation id of a segment on a shared socket. It is empty for other segments.
fn conversation(segment: &[u8]) -> Vec<u8> {
    segment[8..common_offset(segment)].iter().copied().take(4).collect()
}

/// Returns the offset of the segment's body.
fn body_offset(segment: &[u8]) -> usize {
    common_offset(segment) + 20
}

/// Returns the ObjectHandle of the API header. Both ends are little-endian in these recordings.
fn handle(segment: &[u8]) -> Option<u32> {
    let at = body_offset(segment) + 12;
    segment.get(at..at + 4).and_then(|bytes| bytes.try_into().ok()).map(u32::from_le_bytes)
}

fn set_u32(segment: &mut [u8], at: usize, value: [u8; 4]) {
    if let Some(field) = segment.get_mut(at..at + 4) {
        field.copy_from_slice(&value);
    }
}

/// Sets SegmentLength to the segment's actual length.
fn fix_length(segment: &mut [u8]) {
    let length = u32::try_from(segment.len()).unwrap();
    set_u32(segment, 4, length.to_be_bytes());
}

/// Parses a recording into steps, up to the first unsolicited notification. Omits calls whose first segment
/// was too long to be recorded.
fn load_steps(recording: &str) -> Vec<Step> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/wire").join(recording);
    let text = std::fs::read_to_string(file).unwrap();
    let mut steps: Vec<Step> = Vec::new();
    let mut is_skipped = false;
    for line in text.lines() {
        let segment: serde_json::Value = serde_json::from_str(line).unwrap();
        let hex = segment["hex"].as_str().unwrap().as_bytes().chunks(2);
        let mut bytes: Vec<u8> =
            hex.map(|pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap()).collect();
        let kind = kind(&bytes).unwrap();
        if kind == NOTIFICATION {
            break;
        }
        if segment["dir"] == "c>s" {
            if let Some(gmo) = bytes.windows(4).position(|id| id == b"GMO ") {
                // Shorten WaitInterval, because the message that arrived in the recording does not arrive in
                // the replay.
                set_u32(&mut bytes, gmo + 12, WAIT_MS.to_le_bytes());
            }
            let is_continuation = steps.last().is_some_and(|step: &Step| {
                self::kind(&step.bytes) == Some(kind) && !has_flag(&step.bytes, LAST)
            });
            is_skipped = CALLS.contains(&kind) && !has_flag(&bytes, FIRST) && !is_continuation;
            if !is_skipped {
                // Expect a reply even if it was too long to be recorded.
                let reply = (CALLS.contains(&kind) && has_flag(&bytes, LAST)).then_some(kind + 0x10);
                steps.push(Step { bytes, reply, opened_handle: None });
            }
        } else if let Some(step) = steps.last_mut().filter(|_| !is_skipped) {
            let request_kind = self::kind(&step.bytes).unwrap();
            let is_reply = kind == request_kind + 0x10
                || (request_kind == INITIAL_DATA && kind == INITIAL_DATA)
                || (kind == STATUS && !CALLS.contains(&request_kind));
            if is_reply {
                step.reply = Some(kind);
                step.opened_handle = handle(&bytes).filter(|_| matches!(request_kind, 0x83 | 0x8C));
            }
        }
    }
    assert!(steps.len() > 30, "{recording}: {} steps", steps.len());
    steps
}

/// The result of a replayed conversation.
#[derive(Debug, Default)]
struct ReplayStats {
    /// The number of segments that the service sent.
    replies: usize,
    /// The number of MQDISC replies. Each shows that the conversation was valid up to that point.
    disconnect_replies: usize,
}

/// Replays a recording on one socket.
struct Replayer {
    stream: TcpStream,
    received: Vec<u8>,
    /// Maps the conversation id and handle in the recording to the handle that the service returned.
    handles: BTreeMap<(Vec<u8>, u32), u32>,
    stats: ReplayStats,
}

impl Replayer {
    fn connect(to: SocketAddr) -> Self {
        let stream = TcpStream::connect(to).unwrap();
        stream.set_nodelay(true).unwrap();
        Self { stream, received: Vec::new(), handles: BTreeMap::new(), stats: ReplayStats::default() }
    }

    /// Sends a step, substituting the handle that the service returned. Returns `false` if the service has
    /// closed the connection.
    fn send(&mut self, bytes: &[u8], pieces: WriteSplit) -> bool {
        let mut bytes = bytes.to_vec();
        let recorded =
            handle(&bytes).filter(|_| kind(&bytes).is_some_and(|kind| WITH_HANDLE.contains(&kind)));
        if let Some(actual) =
            recorded.and_then(|recorded| self.handles.get(&(conversation(&bytes), recorded)))
        {
            let at = body_offset(&bytes) + 12;
            set_u32(&mut bytes, at, actual.to_le_bytes());
        }
        match pieces {
            WriteSplit::Whole => self.stream.write_all(&bytes).is_ok(),
            WriteSplit::FixedSize(length) => {
                bytes.chunks(length).all(|piece| self.stream.write_all(piece).is_ok())
            }
        }
    }

    /// Reads until the reply to `step` arrives. Returns `false` on a timeout or at the end of the stream.
    fn wait_for_reply(&mut self, step: &Step, timeout: Duration) -> bool {
        let Some(expected) = step.reply else { return true };
        self.stream.set_read_timeout(Some(timeout)).unwrap();
        while let Some(segment) = self.read_segment() {
            self.stats.replies += 1;
            self.stats.disconnect_replies += usize::from(kind(&segment) == Some(MQDISC_REPLY));
            if kind(&segment) == Some(expected)
                && (has_flag(&segment, LAST) || !CALLS.contains(&(expected.wrapping_sub(0x10))))
            {
                if let Some((recorded, actual)) = step.opened_handle.zip(handle(&segment)) {
                    self.handles.insert((conversation(&step.bytes), recorded), actual);
                }
                return true;
            }
        }
        false
    }

    fn read_segment(&mut self) -> Option<Vec<u8>> {
        let mut buffer = [0; 8192];
        loop {
            if let Some(length) = self.received.get(4..8) {
                let length = u32::from_be_bytes(length.try_into().unwrap()) as usize;
                assert!((28..=1 << 16).contains(&length), "the service sends a segment of {length} bytes");
                if self.received.len() >= length {
                    return Some(self.received.drain(..length).collect());
                }
            }
            match self.stream.read(&mut buffer) {
                Ok(0) | Err(_) => return None,
                Ok(count) => self.received.extend(&buffer[..count]),
            }
        }
    }

    /// Shuts down the write side, and waits until the service closes the connection.
    fn close(mut self) -> ReplayStats {
        let _ = self.stream.shutdown(Shutdown::Write);
        self.stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut buffer = [0; 8192];
        loop {
            match self.stream.read(&mut buffer) {
                Ok(0) => return self.stats,
                Err(error) if error.kind() == ErrorKind::ConnectionReset => return self.stats,
                Ok(_) => {}
                Err(error) => panic!("the service did not close the connection: {error}"),
            }
        }
    }
}

/// Replays a conversation without corruption, splitting the writes as `pieces` specifies.
fn play(to: SocketAddr, steps: &[Step], pieces: WriteSplit) -> ReplayStats {
    let mut player = Replayer::connect(to);
    for (number, step) in steps.iter().enumerate() {
        let sent = player.send(&step.bytes, pieces);
        assert!(sent && player.wait_for_reply(step, TIMEOUT), "{pieces:?}: no reply to step {number}");
    }
    player.close()
}

/// Replays a conversation with one random step corrupted, and continues for as long as the service replies.
fn play_corrupted(to: SocketAddr, steps: &[Step], rng: &mut StdRng) -> ReplayStats {
    let chosen = rng.random_range(0..steps.len());
    let (damaged, is_final) = corrupt_step(steps, chosen, rng);
    let pieces = if rng.random_range(0..8) == 0 {
        WriteSplit::FixedSize(rng.random_range(1..64))
    } else {
        WriteSplit::Whole
    };
    let mut player = Replayer::connect(to);
    for step in &steps[..chosen] {
        // Another conversation may have consumed an expected message, so a missing reply is not a failure.
        if !player.send(&step.bytes, WriteSplit::Whole) || !player.wait_for_reply(step, TIMEOUT) {
            return player.close();
        }
    }
    for bytes in &damaged {
        player.send(bytes, pieces);
    }
    player.wait_for_reply(&steps[chosen], SHORT_TIMEOUT);
    if !is_final {
        for step in &steps[chosen + 1..] {
            if !player.send(&step.bytes, WriteSplit::Whole) || !player.wait_for_reply(step, SHORT_TIMEOUT) {
                break;
            }
        }
    }
    player.close()
}

/// Returns the segments to send in place of a step, and whether the conversation must end after them.
fn corrupt_step(steps: &[Step], chosen: usize, rng: &mut StdRng) -> (Vec<Vec<u8>>, bool) {
    let mut bytes = steps[chosen].bytes.clone();
    let common = common_offset(&bytes);
    let start = body_offset(&bytes);
    let extreme = EXTREMES[rng.random_range(0..EXTREMES.len())];
    match rng.random_range(0..14) {
        // An incomplete segment.
        0 => {
            bytes.truncate(rng.random_range(0..bytes.len()));
            return (vec![bytes], true);
        }
        // A well-formed segment whose body is shorter or longer than its structures require.
        1 => {
            bytes.truncate(rng.random_range(start.min(bytes.len())..=bytes.len()));
            fix_length(&mut bytes);
        }
        2 => {
            let mut more = vec![0; rng.random_range(1..1000)];
            rng.fill_bytes(&mut more);
            bytes.extend(more);
            fix_length(&mut bytes);
        }
        3 => set_u32(&mut bytes, 4, extreme.to_be_bytes()),
        // A boundary value in a field of the body, such as a length, count, offset, version, options or
        // handle.
        4..=7 => {
            let fields = (bytes.len() - start.min(bytes.len())) / 4;
            if fields > 0 {
                let at = start + 4 * rng.random_range(0..fields);
                set_u32(&mut bytes, at, extreme.to_le_bytes());
            }
        }
        8 => {
            for _ in 0..rng.random_range(1..8) {
                let at = rng.random_range(0..bytes.len());
                bytes[at] = rng.random();
            }
        }
        // A wrong conversation id or request id.
        9 => {
            let at =
                if common == 8 { 4 + 4 * rng.random_range(1..6) } else { 8 + 4 * rng.random_range(0..2) };
            set_u32(&mut bytes, at, rng.random_range(0_u32..8).to_be_bytes());
        }
        // Another client's handle.
        10 => set_u32(&mut bytes, start + 12, rng.random_range(0_u32..24).to_le_bytes()),
        // A wrong segment type or wrong control flags.
        11 => {
            let at = common + rng.random_range(1..3);
            bytes[at] = rng.random();
        }
        12 => return (vec![bytes.clone(), bytes], false),
        _ => {
            let other = steps[rng.random_range(0..steps.len())].bytes.clone();
            return (vec![other, bytes], false);
        }
    }
    (vec![bytes], false)
}

/// Puts and gets on a separate queue until `stop` is set, and returns the number of rounds. Every round must
/// succeed.
fn run_good_client(options: &ConnectOptions, stop: &AtomicBool) -> usize {
    let mut app = Mq::connect(options).unwrap();
    let handle = app.open("APP.GOOD", "", OpenOptions::OUTPUT | OpenOptions::INPUT_SHARED).unwrap();
    let mut rounds = 0;
    while !stop.load(Ordering::Relaxed) {
        let text = format!("round {rounds}");
        app.put(handle, persistent(), PutOptions::SYNCPOINT, text.clone()).unwrap();
        app.commit().unwrap();
        assert_eq!(app.get_one(handle, Duration::ZERO).data, text);
        rounds += 1;
    }
    rounds
}

#[suite::long]
#[test]
fn bad_calls_do_not_affect_other_clients() {
    let seed = Seed::new("bad_calls");
    let mut service = Service::prepare(GATEWAY).with_config(CONFIG).with_args(&["--mqsc", "good.mqsc"]);
    std::fs::write(service.folder().join("good.mqsc"), SCRIPT).unwrap();
    service.restart();
    let options = service.connect_options("DEV.APP.SVRCONN");
    let recordings = RECORDINGS.map(load_steps);
    let to = service.mq();
    for (number, (name, steps)) in RECORDINGS.iter().zip(&recordings).enumerate() {
        // The conversation must succeed however its bytes are split, even byte by byte.
        let splits = [
            WriteSplit::Whole,
            WriteSplit::FixedSize(1),
            WriteSplit::FixedSize(7),
            WriteSplit::FixedSize(29),
        ];
        for pieces in tools::sample(splits, number, 2) {
            let stats = play(to, steps, pieces);
            let expected = steps.iter().filter(|step| step.reply == Some(MQDISC_REPLY)).count();
            assert!(expected > 0 && stats.disconnect_replies == expected, "{name}, {pieces:?}: {stats:?}");
        }
    }

    let conversations = tools::count(480, 120);
    let next = AtomicUsize::new(0);
    let replies = AtomicUsize::new(0);
    let finished = AtomicUsize::new(0);
    let run_conversations = |until: usize| {
        thread::scope(|scope| {
            for _ in 0..CONCURRENCY {
                scope.spawn(|| {
                    while let Some(number) = next_index(&next, until) {
                        // Each conversation has its own generator, so that thread scheduling does not affect
                        // what a seed reproduces.
                        let mut rng = seed.worker_rng(number as u64);
                        let stats = play_corrupted(to, &recordings[number % RECORDINGS.len()], &mut rng);
                        replies.fetch_add(stats.replies, Ordering::Relaxed);
                        finished.fetch_add(usize::from(stats.disconnect_replies > 0), Ordering::Relaxed);
                    }
                });
            }
        });
    };
    service.warm_up_store();
    // Warm up, so that one-time allocations do not count as a leak.
    run_conversations(conversations / 6);
    let before = service.resident_kib();
    let stop = AtomicBool::new(false);
    let rounds = thread::scope(|scope| {
        let good = scope.spawn(|| run_good_client(&options, &stop));
        run_conversations(conversations);
        stop.store(true, Ordering::Relaxed);
        good.join().unwrap()
    });
    assert!(rounds > 0, "the good client did nothing meanwhile");

    wait::until("no connection", TIMEOUT, || (service.status()["mq_connections"] == 0).then_some(()));
    let mut app = Mq::connect(&options).unwrap();
    app.put_one("APP.GOOD", "", "afterwards").unwrap();
    assert_eq!(app.drain("APP.GOOD").len(), 1);
    let after = service.resident_kib();
    eprintln!(
        "bad_calls: {} replies, {} of {conversations} reached MQDISC, {rounds} good rounds; \
         memory {before} KiB before, {after} KiB after",
        replies.into_inner(),
        finished.into_inner()
    );
    // The allocator returns freed pages only after a delay, so wait. Leaked memory would never be returned.
    wait::until("memory to fall", Duration::from_secs(180), || {
        (service.resident_kib() <= before + GROWTH_KIB_MAX).then_some(())
    });
    let log = service.log();
    assert!(!log.contains("panicked"), "{log}");
}

fn next_index(next: &AtomicUsize, until: usize) -> Option<usize> {
    next.try_update(Ordering::Relaxed, Ordering::Relaxed, |number| (number < until).then_some(number + 1))
        .ok()
}
