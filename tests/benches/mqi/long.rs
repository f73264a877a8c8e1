//! Compares MQI calls on a long queue with the same calls on a short one.

use std::thread;
use std::time::{Duration, Instant};

use integration_tests::mq::Mq;
use integration_tests::service::Service;
use mq_wire::{CorrelId, GetOptions, MatchOptions, Mqgmo, Mqmd, MsgId, OpenOptions, Persistence, PutOptions};

use crate::{median, service};

const SHORT_DEPTH: usize = 1_000;
const CONNECTIONS: usize = 8;
const UNIT_MESSAGES: usize = 500;
const SAMPLES: usize = 9;
/// The number of calls in one sample.
const CALLS: usize = 100;
/// The distance on the short queue between the messages that are retrieved by id.
const SPREAD: usize = SHORT_DEPTH / CALLS;

pub(crate) fn run(messages: usize) {
    let service = service(
        "DEFINE QLOCAL(SHORT) MAXDEPTH(999999999)\nDEFINE QLOCAL(LONG) MAXDEPTH(999999999)\nALTER QMGR MAXUMSGS(999999)",
    );
    fill(&service, "SHORT", SHORT_DEPTH);
    let started = Instant::now();
    fill(&service, "LONG", messages);
    println!("{messages} messages put in {:.0} s", started.elapsed().as_secs_f64());
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    let (short, long) =
        (Queue::open(&mut app, "SHORT", SHORT_DEPTH), Queue::open(&mut app, "LONG", messages));
    println!("{:<28} {:>12} {:>12} {:>7}", "", "1,000 us", format!("{messages} us"), "ratio");
    let parts: [(&str, Call); 5] = [
        ("put by priority", Queue::put),
        ("get of the first", |queue, app, _| queue.get(app, Mqmd::default(), MatchOptions::empty())),
        ("get by MsgId", |queue, app, number| {
            queue.get(app, queue.existing_message(number), MatchOptions::MSG_ID)
        }),
        ("get by CorrelId", |queue, app, number| {
            queue.get(app, queue.existing_message(number), MatchOptions::CORREL_ID)
        }),
        ("browse of the next", |queue, app, _| queue.browse(app)),
    ];
    for (name, call) in parts {
        let mut samples = [Vec::new(), Vec::new()];
        // Discard the first sample, which pays for structures created on first use, such as an index by id.
        for sample in 0..=SAMPLES {
            for (samples, queue) in samples.iter_mut().zip([&short, &long]) {
                let times: Vec<f64> =
                    (0..CALLS).map(|number| call(queue, &mut app, number).as_secs_f64() * 1e6).collect();
                if sample > 0 {
                    samples.push(times.iter().sum::<f64>() / CALLS as f64);
                }
            }
        }
        let [short, long] = samples.map(median);
        println!("{name:<28} {short:>12.1} {long:>12.1} {:>7.2}", long / short);
    }
    app.disconnect().unwrap();
}

/// A function that makes the call with the given number, and returns its duration.
type Call = fn(&Queue, &mut Mq, usize) -> Duration;

struct Queue {
    handle: i32,
    messages: usize,
}

impl Queue {
    fn open(app: &mut Mq, name: &str, messages: usize) -> Self {
        let options = OpenOptions::INPUT_SHARED | OpenOptions::OUTPUT | OpenOptions::BROWSE;
        Self { handle: app.open(name, "", options).unwrap(), messages }
    }

    /// Returns the descriptor of an existing message. Successive numbers are spread over the whole queue.
    fn existing_message(&self, number: usize) -> Mqmd {
        message(number % CALLS * SPREAD * (self.messages / SHORT_DEPTH))
    }

    fn put(&self, app: &mut Mq, number: usize) -> Duration {
        let started = Instant::now();
        self.put_message(app, message(self.messages + number));
        started.elapsed()
    }

    fn put_message(&self, app: &mut Mq, md: Mqmd) {
        app.put(self.handle, md, PutOptions::NO_SYNCPOINT, vec![b'x'; 64]).unwrap();
    }

    /// Times a get. The message is then put back, untimed, so that the queue depth stays the same.
    fn get(&self, app: &mut Mq, md: Mqmd, match_options: MatchOptions) -> Duration {
        let options = GetOptions::NO_SYNCPOINT;
        let gmo = Mqgmo { version: 2, options, match_options, ..Mqgmo::default() };
        let started = Instant::now();
        let got = app.get_matching(self.handle, md, gmo).unwrap();
        let time = started.elapsed();
        self.put_message(app, got.unwrap().md);
        time
    }

    fn browse(&self, app: &mut Mq) -> Duration {
        let gmo = Mqgmo { options: GetOptions::BROWSE_NEXT, ..Mqgmo::default() };
        let started = Instant::now();
        app.get_matching(self.handle, Mqmd::default(), gmo).unwrap().unwrap();
        started.elapsed()
    }
}

fn message(number: usize) -> Mqmd {
    let (mut msg_id, mut correl_id) = ([1; 24], [2; 24]);
    msg_id[..8].copy_from_slice(&(number as u64).to_be_bytes());
    correl_id[..8].copy_from_slice(&(number as u64).to_be_bytes());
    Mqmd {
        persistence: Persistence::NOT_PERSISTENT,
        priority: (number % 10) as i32,
        msg_id: MsgId(msg_id),
        correl_id: CorrelId(correl_id),
        ..Mqmd::default()
    }
}

fn fill(service: &Service, queue: &str, messages: usize) {
    let options = service.connect_options("DEV.APP.SVRCONN");
    thread::scope(|scope| {
        for first in 0..CONNECTIONS {
            let options = &options;
            scope.spawn(move || {
                let mut app = Mq::connect(options).unwrap();
                let handle = app.open(queue, "", OpenOptions::OUTPUT).unwrap();
                for (count, number) in (first..messages).step_by(CONNECTIONS).enumerate() {
                    app.put(handle, message(number), PutOptions::SYNCPOINT, vec![b'x'; 64]).unwrap();
                    if (count + 1) % UNIT_MESSAGES == 0 {
                        app.commit().unwrap();
                    }
                }
                app.disconnect().unwrap();
            });
        }
    });
}
