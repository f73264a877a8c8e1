//! Seeded simulation with messages in both directions, disconnects at any byte, crashes of either end, lost
//! responses and refusals. Each run then settles, and is checked against the ledger.

use std::collections::BTreeSet;
use std::time::Duration;

use mq_wire::ReportOptions;

use super::pair::{Decision, Pair, PutMode, device_name, message};
use crate::area::{AreaEffect, Counter};
use crate::{ConnId, DeviceMessage};

/// A SplitMix64 random number generator, which is small and gives the same sequence on every platform.
pub(super) struct Rng(pub(super) u64);

impl Rng {
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (z ^ (z >> 31)) % bound
    }
}

/// The faults and features that a run includes in addition to normal traffic.
#[derive(Debug, Clone, Copy)]
struct Faults {
    gateway_crashes: bool,
    device_crashes: bool,
    refusals: bool,
    expiry: bool,
    compaction: bool,
    evictions: bool,
    /// Whether messages request reports, and prepared units are resolved late.
    reports: bool,
}

struct Run {
    pair: Pair,
    rng: Rng,
    faults: Faults,
    next: u32,
    next_put: u32,
    /// The slowness of the gateway's disk: on average, one in this many sync attempts succeeds.
    sync_one_in: u64,
    expiring: BTreeSet<u32>,
    /// The numbers of the messages that request reports.
    report_requests: BTreeSet<u32>,
}

impl Run {
    fn new(seed: u64, faults: Faults) -> Self {
        let mut pair = Pair::with(|settings| {
            settings.limits.window_messages_max = 3;
            settings.limits.put_credit = 3;
            if faults.evictions {
                settings.index_bytes_max = 0;
            }
        })
        .with_offloading();
        pair.early_get = seed % 2 == 1;
        pair.connect(0);
        let mut rng = Rng(seed);
        let sync_one_in = 1 + rng.below(4);
        Self {
            pair,
            rng,
            faults,
            next: 1,
            next_put: 1,
            sync_one_in,
            expiring: BTreeSet::new(),
            report_requests: BTreeSet::new(),
        }
    }

    fn message(&mut self) -> DeviceMessage {
        let number = self.next;
        self.next += 1;
        let mut message = message(number, (self.rng.below(3) * 4) as u8);
        if self.faults.expiry && self.rng.below(3) == 0 {
            message.expiry_ms = Some(self.pair.wall_ms + 1 + self.rng.below(60_000));
            self.expiring.insert(number);
        }
        if self.faults.reports && self.rng.below(2) == 0 {
            message.descriptor.report = ReportOptions::COD | ReportOptions::EXPIRATION;
            self.report_requests.insert(number);
        }
        message
    }

    fn random_link(&mut self) -> Option<ConnId> {
        let conns: Vec<ConnId> = self.pair.links.keys().copied().collect();
        let at = self.rng.below(conns.len().max(1) as u64) as usize;
        conns.get(at).copied()
    }

    fn step(&mut self) {
        let roll = self.rng.below(100);
        let faults = self.faults;
        match roll {
            0..4 if faults.reports => {
                let message = self.message();
                let will_commit = self.rng.below(3) > 0;
                self.pair.prepare(&message, will_commit);
            }
            4..7 if faults.reports => drop(self.pair.resolve_prepared()),
            0..12 => {
                let message = self.message();
                self.pair.offer(device_name(0), &message).unwrap();
            }
            12..18 => {
                self.pair.put(0, self.next_put);
                self.next_put += 1;
            }
            18..38 => {
                let bytes = 1 + self.rng.below(200) as usize;
                if let Some(conn) = self.random_link() {
                    self.pair.transmit_to_gateway(conn, bytes);
                }
            }
            38..58 => {
                let bytes = 1 + self.rng.below(200) as usize;
                if let Some(conn) = self.random_link() {
                    self.pair.transmit_to_device(conn, bytes);
                }
            }
            58..70 => {
                if self.rng.below(self.sync_one_in) == 0 {
                    // Sync either all pending batches as a group, or only the oldest.
                    let all = self.rng.below(2) == 0;
                    while self.pair.sync() && all {}
                }
            }
            70..84 => drop(self.pair.device_sync(0)),
            84..87 => {
                self.pair.advance(Duration::from_millis(self.rng.below(40_000)));
                self.pair.gateway_timeout();
                self.pair.device_timeout(0);
            }
            87..89 if faults.reports && self.rng.below(3) == 0 => {
                if let Some(AreaEffect::Owes { id, .. }) = self.pair.pending_reports.front() {
                    let id = *id;
                    self.pair.pending_reports.pop_front();
                    self.pair.turn(|area, now, _, _| area.report_failed(id, now.instant));
                }
            }
            87..89 => self.pair.send_pending_report(),
            89 => self.pair.finish_next_put(),
            90 => drop(self.pair.offload_step()),
            91 => {
                self.pair.put_mode = match self.rng.below(4) {
                    0 if faults.refusals => PutMode::Busy,
                    1 => PutMode::Hold,
                    _ => PutMode::Accept,
                };
            }
            92 if faults.refusals => {
                self.pair.devices[0].decision = match self.rng.below(5) {
                    0 => Decision::Reject,
                    1 => Decision::Release,
                    2 => Decision::Hold,
                    _ => Decision::Store,
                };
                self.pair.apply_decision(0);
                self.pair.run_device(0);
            }
            93 => {
                if let Some(conn) = self.random_link() {
                    self.pair.close_at_gateway(conn);
                }
            }
            94 if faults.evictions => {
                self.pair.close_at_device(0);
                let conns: Vec<ConnId> = self.pair.links.keys().copied().collect();
                conns.into_iter().for_each(|conn| self.pair.close_at_gateway(conn));
                for _ in 0..self.rng.below(8) {
                    self.pair.advance(Duration::from_millis(400));
                    self.pair.gateway_timeout();
                    let _ = self.rng.below(3) > 0 && self.pair.offload_step();
                }
            }
            94 => self.pair.close_at_device(0),
            95 if faults.gateway_crashes => self.pair.crash_gateway(),
            96 if faults.device_crashes => self.pair.crash_device(0),
            97 => drop(self.pair.connect(0)),
            98 if faults.compaction => {
                let part = self.rng.below(2);
                self.pair.compact(|at| at as u64 % 2 == part);
                if faults.refusals && self.rng.below(8) == 0 {
                    self.pair.turn(|area, _, batch, _| area.clear(&device_name(0), batch)).ok();
                }
            }
            _ => {
                if self.pair.devices[0].conn.is_none() {
                    self.pair.connect(0);
                }
            }
        }
    }

    fn settle_and_check(mut self, seed: u64) {
        self.pair.put_mode = PutMode::Accept;
        self.pair.devices[0].decision = Decision::Store;
        self.pair.apply_decision(0);
        self.pair.run_device(0);
        while self.pair.resolve_prepared() {}
        self.pair.connect(0);
        self.pair.run_until_idle();
        for _ in 0..3 {
            // Let the device retry after BUSY, and let delivery continue after a full window.
            self.pair.advance(Duration::from_secs(61));
            self.pair.device_timeout(0);
            self.pair.gateway_timeout();
            self.pair.run_until_idle();
        }
        for _ in 0..20 {
            // Let reports that could not be sent be retried.
            if self.pair.area.pending_report_count() > 0 {
                self.pair.advance(Duration::from_secs(61));
                self.pair.gateway_timeout();
                self.pair.run_until_idle();
            }
        }
        let pair = &self.pair;
        assert!(pair.devices[0].endpoint.is_settled(), "seed {seed}: {:?}", pair.devices[0].endpoint);
        let view = pair.view();
        assert_eq!((view.waiting, view.in_doubt, view.arriving, view.bytes), (0, 0, 0, 0), "seed {seed}");

        let count = |counter| view.counters.get(counter);
        let undelivered = count(Counter::Expired) + count(Counter::Rejected) + count(Counter::Purged);
        assert_eq!(count(Counter::Accepted), count(Counter::Delivered) + undelivered, "seed {seed}");
        assert_eq!(count(Counter::Rejected), pair.dead_letters() as u64, "seed {seed}");
        assert_eq!(count(Counter::Strange), 0, "seed {seed}");

        // The application cannot know which messages had another outcome than delivery, only how many.
        let received: BTreeSet<u32> = pair.received(0).into_iter().collect();
        assert_eq!(
            received.len(),
            pair.received(0).len(),
            "seed {seed}: duplicate delivery: {:?}",
            pair.received(0)
        );
        assert_eq!(received.len() as u64, count(Counter::Delivered), "seed {seed}");
        let missing: Vec<u32> = (1..self.next)
            .filter(|number| pair.ledger.uid(*number).is_some() && !received.contains(number))
            .collect();
        assert_eq!(missing.len() as u64, undelivered, "seed {seed}");
        if !self.faults.refusals {
            assert!(missing.iter().all(|number| self.expiring.contains(number)), "seed {seed}: {missing:?}");
        }
        // Each delivered or expired message that requests a report gets exactly one. Rejected and purged
        // messages get none.
        let requests_report = |number: &&u32| self.report_requests.contains(number);
        let delivered = received.iter().filter(requests_report).count();
        let expired = missing.iter().filter(requests_report).count();
        let reports = pair.disk.values(b"y").len();
        let expected = if self.faults.refusals {
            delivered..=delivered + expired
        } else {
            delivered + expired..=delivered + expired
        };
        assert!(expected.contains(&reports), "seed {seed}: {reports} reports, not {expected:?}");
        assert_eq!((pair.area.pending_report_count(), pair.area.bytes()), (0, 0), "seed {seed}");
        assert_eq!(pair.disk.values(b"dO").len(), 0, "seed {seed}");

        // Order is not checked if messages can be released, rejected or committed late, because these change
        // it.
        let faults = pair.ledger.check(&missing, !self.faults.refusals && !self.faults.reports);
        assert_eq!(faults, [], "seed {seed}");

        let puts = pair.messages_in_mq();
        assert!(
            puts.windows(2).all(|pair| pair[0] < pair[1]),
            "seed {seed}: puts reordered or duplicated: {puts:?}"
        );
        let acknowledged: BTreeSet<u64> =
            pair.devices[0].put_outcomes.iter().map(|(sequence, _)| sequence.0).collect();
        assert!(acknowledged.len() <= puts.len(), "seed {seed}: an acknowledged put was lost");
        if !self.faults.device_crashes {
            assert_eq!(puts, (1..self.next_put).collect::<Vec<_>>(), "seed {seed}");
        }
    }
}

/// Runs a simulation for each seed. Returns the total number of evictions.
fn run_seeds(seeds: std::ops::Range<u64>, faults: Faults) -> usize {
    let mut evictions = 0;
    for seed in seeds {
        let mut run = Run::new(seed, faults);
        for _ in 0..600 {
            run.step();
        }
        evictions += run.pair.evictions;
        run.settle_and_check(seed);
    }
    evictions
}

#[test]
fn survives_random_disconnects() {
    let faults = Faults {
        gateway_crashes: false,
        device_crashes: false,
        refusals: false,
        expiry: false,
        compaction: false,
        evictions: false,
        reports: false,
    };
    run_seeds(0..60, faults);
}

#[test]
fn survives_random_disconnects_and_crashes() {
    let faults = Faults {
        gateway_crashes: true,
        device_crashes: true,
        refusals: false,
        expiry: false,
        compaction: true,
        evictions: false,
        reports: false,
    };
    run_seeds(1_000..1_120, faults);
}

#[test]
fn survives_faults_with_refusals_and_expiry() {
    let faults = Faults {
        gateway_crashes: true,
        device_crashes: true,
        refusals: true,
        expiry: true,
        compaction: true,
        evictions: false,
        reports: false,
    };
    run_seeds(2_000..2_200, faults);
}

#[test]
fn survives_faults_with_offloading() {
    let faults = Faults {
        gateway_crashes: true,
        device_crashes: true,
        refusals: true,
        expiry: true,
        compaction: true,
        evictions: true,
        reports: false,
    };
    let evictions = run_seeds(3_000..3_200, faults);
    assert!(evictions > 500, "{evictions}");
}

#[test]
fn survives_faults_with_reports_and_prepared_units() {
    let faults = Faults {
        gateway_crashes: true,
        device_crashes: true,
        refusals: false,
        expiry: true,
        compaction: true,
        evictions: false,
        reports: true,
    };
    run_seeds(4_000..4_150, faults);
}

#[test]
fn survives_all_faults_combined() {
    let faults = Faults {
        gateway_crashes: true,
        device_crashes: true,
        refusals: true,
        expiry: true,
        compaction: true,
        evictions: true,
        reports: true,
    };
    run_seeds(5_000..5_150, faults);
}
