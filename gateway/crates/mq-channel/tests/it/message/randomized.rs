//! Randomized tests. The link breaks at arbitrary points and both ends restart from their durable state.
//! Every message must be stored exactly once, in order.

use std::time::Instant;

use bytes::Bytes;
use mq_channel::message::{LastBatch, ReceivingEnd, ReceivingEvent, SendingEnd, SendingEvent, next_sequence};
use mq_wire::Luwid;

use super::pair::{open, terms};
use super::partner::with_xqh;

/// A small deterministic random number generator (xorshift).
struct Rng(u64);

impl Rng {
    fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15))
    }

    fn next_below(&mut self, bound: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 % bound as u64) as usize
    }
}

/// The sender's durable state.
#[derive(Default)]
struct Sender {
    queue: Vec<u32>,
    last: LastBatch,
    /// The batch that may be in doubt, and its message count.
    in_doubt: Option<(LastBatch, usize)>,
    batches: u64,
}

/// The receiver's durable state.
#[derive(Default)]
struct Receiver {
    stored: Vec<u32>,
    last: LastBatch,
}

const WRAP: u32 = 100;

/// Runs one connection until it breaks or the queue is empty. Returns `true` if the queue was drained.
fn run_connection(rng: &mut Rng, sender: &mut Sender, receiver: &mut Receiver, disconnects: bool) -> bool {
    let now = Instant::now();
    let small = |name| super::MessageChannelConfig { wrap: WRAP, ..terms(name) };
    let (one, other) = open(now, small("QM1"), small("QM2"), true);
    let mut sending = SendingEnd::new(one).unwrap();
    let mut receiving = ReceivingEnd::new(other, receiver.last, None).unwrap();
    if let Some((batch, _)) = sender.in_doubt {
        sending.resolve(now, batch);
    }
    let mut batch: Vec<u32> = Vec::new();
    // The number of steps until the link breaks. It can also break in the middle of a write.
    let mut steps_left = if disconnects { rng.next_below(40) } else { usize::MAX };
    loop {
        if steps_left == 0 {
            return false;
        }
        steps_left -= 1;
        while let Some(event) = sending.poll_event() {
            match event {
                SendingEvent::Resolved { committed: true } | SendingEvent::Committed { .. } => {
                    let (last, count) = sender.in_doubt.take().unwrap();
                    sender.last = last;
                    sender.queue.drain(..count);
                }
                SendingEvent::Resolved { committed: false } => sender.in_doubt = None,
                other => panic!("{other:?}"),
            }
        }
        while let Some(event) = receiving.poll_event() {
            match event {
                ReceivingEvent::Message(message) => {
                    batch.push(u32::from_le_bytes(message.data[..4].try_into().unwrap()));
                }
                ReceivingEvent::Confirm(last) => {
                    // The commit is atomic, but the link may break before or after it.
                    if disconnects && rng.next_below(8) == 0 {
                        return false;
                    }
                    receiver.last = last;
                    receiver.stored.append(&mut batch);
                    if disconnects && rng.next_below(8) == 0 {
                        return false;
                    }
                    receiving.committed(now, false).unwrap();
                }
                other => panic!("{other:?}"),
            }
        }
        if sending.is_idle() && sender.in_doubt.is_none() {
            if sender.queue.is_empty() {
                return true;
            }
            let count = 1 + rng.next_below(sender.queue.len().min(5));
            sender.batches += 1;
            let luwid = Luwid(sender.batches.to_le_bytes());
            let mut sequence = sender.last.sequence;
            for number in &sender.queue[..count] {
                sequence = next_sequence(sequence, WRAP);
                let mut data = number.to_le_bytes().to_vec();
                // Make some messages longer than a segment.
                data.resize(4 + usize::from(rng.next_below(8) == 0) * 40_000, 0);
                sending.send(now, luwid, sequence, Bytes::from(with_xqh(&data, true)));
            }
            // Record the batch as in doubt before sending the confirmation request.
            sender.in_doubt = Some((LastBatch { luwid, sequence }, count));
            sending.confirm(now, None);
        }
        // Exchange the pending output in both directions.
        while let Some(bytes) = sending.poll_output() {
            let disconnect = disconnects && rng.next_below(10) == 0;
            let length = if disconnect { rng.next_below(bytes.len()) } else { bytes.len() };
            receiving.handle_bytes(now, &bytes[..length]).unwrap();
            if disconnect {
                return false;
            }
        }
        while let Some(bytes) = receiving.poll_output() {
            let disconnect = disconnects && rng.next_below(10) == 0;
            let length = if disconnect { rng.next_below(bytes.len()) } else { bytes.len() };
            sending.handle_bytes(now, &bytes[..length]).unwrap();
            if disconnect {
                return false;
            }
        }
    }
}

#[test]
fn disconnects_cause_no_loss_or_duplicates() {
    let mut disconnects = 0;
    for seed in 1..=100 {
        let mut rng = Rng::new(seed);
        let all: Vec<u32> = (0..250).collect();
        let (mut sender, mut receiver) =
            (Sender { queue: all.clone(), ..Sender::default() }, Receiver::default());
        for _ in 0..60 {
            disconnects += u32::from(!run_connection(&mut rng, &mut sender, &mut receiver, true));
        }
        assert!(run_connection(&mut rng, &mut sender, &mut receiver, false));
        assert_eq!(receiver.stored, all, "seed {seed}");
        assert!(sender.queue.is_empty());
    }
    assert!(disconnects > 3_000, "{disconnects} disconnects");
}

#[test]
fn corrupted_segments_never_cause_panic() {
    let now = Instant::now();
    let originals: Vec<Vec<u8>> = (1..=8).map(super::partner::transcript).collect();
    for seed in 1..=1_000 {
        let mut rng = Rng::new(seed);
        let (one, other) = open(now, terms("QM1"), terms("QM2"), true);
        let mut sending = SendingEnd::new(one).unwrap();
        let mut receiving = ReceivingEnd::new(other, LastBatch::default(), None).unwrap();
        sending.send(now, Luwid([1; 8]), 1, Bytes::from_static(b"x"));
        sending.confirm(now, None);
        for _ in 0..rng.next_below(12) {
            let mut segment = originals[rng.next_below(originals.len())].clone();
            for _ in 0..rng.next_below(4) {
                // Usually corrupt the header, which has the most effect on the protocol.
                let anywhere = rng.next_below(3) == 0;
                let at = rng.next_below(if anywhere { segment.len() } else { segment.len().min(60) });
                segment[at] = rng.next_below(256) as u8;
            }
            segment.truncate(segment.len() - if rng.next_below(5) == 0 { rng.next_below(20) } else { 0 });
            let _ = sending.handle_bytes(now, &segment);
            let _ = receiving.handle_bytes(now, &segment);
            if rng.next_below(4) == 0 {
                let _ = receiving.committed(now, false);
            }
        }
        while sending.poll_output().is_some() || receiving.poll_output().is_some() {}
    }
}
