//! Tests of pending reports and dead letters, the park area, and prepared units, with a crash at each step.

use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::{Persistence, QMgrName, Reason, ReportOptions};
use store::mem::MemStore;
use store::{Commit, Prepare, Recovered, Store};

use super::pair::{Decision, Pair, device_name, message};
use crate::area::{
    Area, AreaEffect, AreaSettings, Counter, EnqueueError, EnqueueOutcome, NonPersistent, Onboarding,
    ParkLimits, PendingReport,
};
use crate::{DeviceMessage, DeviceName, Now, StoreIdentity};

fn message_with_reports(number: u32) -> DeviceMessage {
    let mut message = message(number, 0);
    message.descriptor.report = ReportOptions::COD | ReportOptions::EXPIRATION;
    message
}

fn pending_reports(pair: &Pair) -> Vec<PendingReport> {
    let to_report = |effect: &AreaEffect| match effect {
        AreaEffect::Owes { owed: report, .. } => Some(*report),
        _ => None,
    };
    pair.pending_reports.iter().filter_map(to_report).collect()
}

/// Returns the number of distinct reports and dead letters that were created.
fn reports_created(pair: &Pair) -> usize {
    pair.disk.values(b"y").len()
}

/// The pending report is recorded in the confirm's transaction. Otherwise the report could be lost or
/// duplicated (exactly-once.md#device-to-mq).
#[test]
fn confirm_creates_one_report_despite_crashes() {
    // The crash happens after: 1 the confirm is durable, 2 the pending report is passed to the caller, 3 the
    // report is created, 4 the report is durable.
    for crash in 1..5 {
        let mut pair = Pair::new();
        pair.offer(device_name(0), &message_with_reports(1)).unwrap();
        pair.offer(device_name(0), &message(2, 0)).unwrap();
        pair.sync_all();
        pair.connect(0);
        pair.run_until_idle();
        assert_eq!((pair.received(0).len(), pair.area.pending_report_count()), (2, 1));
        if crash >= 2 {
            pair.turn(Area::handle_timeout);
        }
        if crash >= 3 {
            pair.send_pending_report();
        }
        if crash >= 4 {
            pair.sync_all();
        }
        pair.crash_gateway();
        pair.crash_device(0);
        pair.connect(0);
        pair.run_until_idle();
        pair.gateway_timeout();
        pair.run_until_idle();
        assert_eq!(pair.received(0), [1, 2], "crash {crash}");
        assert_eq!((reports_created(&pair), pair.area.pending_report_count()), (1, 0), "crash {crash}");
        assert_eq!(pair.view().counters.get(Counter::Delivered), 2, "crash {crash}");
        pair.crash_gateway();
        assert_eq!((pair.area.pending_report_count(), pair.view().bytes), (0, 0), "crash {crash}");
    }
}

#[test]
fn expiry_report_is_retried_and_sent_once() {
    let mut pair = Pair::new();
    let mut expiring = message_with_reports(1);
    expiring.expiry_ms = Some(pair.wall_ms + 1_000);
    pair.offer(device_name(0), &expiring).unwrap();
    pair.sync_all();
    pair.advance(Duration::from_secs(40));
    pair.gateway_timeout();
    pair.gateway_timeout();
    assert_eq!(pending_reports(&pair), [PendingReport::Expired]);
    assert_eq!((pair.view().counters.get(Counter::Expired), pair.view().bytes), (1, 0));
    let Some(AreaEffect::Owes { id, .. }) = pair.pending_reports.pop_front() else { panic!() };
    pair.turn(|area, now, _, _| area.report_failed(id, now.instant));
    pair.gateway_timeout();
    assert_eq!(pending_reports(&pair), []);
    pair.advance(Duration::from_secs(5));
    pair.gateway_timeout();
    assert_eq!(pending_reports(&pair), [PendingReport::Expired]);
    pair.send_pending_report();
    pair.sync_all();
    assert_eq!((reports_created(&pair), pair.area.pending_report_count()), (1, 0));
    pair.turn(|area, _, _, _| assert!(!area.report_sent(id, &mut Commit::default()), "once"));
}

#[test]
fn refused_reports_do_not_back_off_while_others_succeed() {
    let mut pair = Pair::new();
    for number in 0..6 {
        let expiry_ms = Some(pair.wall_ms + 1_000);
        pair.offer(device_name(0), &DeviceMessage { expiry_ms, ..message_with_reports(number) }).unwrap();
    }
    pair.sync_all();
    pair.advance(Duration::from_secs(40));
    pair.gateway_timeout();
    // The destination is full at first, and then has room for one report at a time.
    for round in 0..7 {
        pair.gateway_timeout();
        if round > 0 {
            assert_eq!(pending_reports(&pair).len(), 7 - round, "round {round}");
            pair.send_pending_report();
        }
        while let Some(AreaEffect::Owes { id, .. }) = pair.pending_reports.pop_front() {
            pair.turn(|area, now, _, _| area.report_failed(id, now.instant));
        }
        pair.sync_all();
        pair.advance(Duration::from_secs(5));
    }
    assert_eq!((reports_created(&pair), pair.area.pending_report_count()), (6, 0));
}

fn pair_without_enrolment(park: ParkLimits) -> Pair {
    Pair::with(|settings| {
        settings.onboarding = Onboarding::default();
        settings.park = park;
    })
}

fn unknown_device() -> DeviceName {
    DeviceName::new("STRANGER").unwrap()
}

fn park(pair: &mut Pair, number: u32) -> Result<EnqueueOutcome, EnqueueError> {
    park_message(pair, &message(number, (number % 3) as u8))
}

fn park_message(pair: &mut Pair, message: &DeviceMessage) -> Result<EnqueueOutcome, EnqueueError> {
    pair.turn(|area, now, batch, out| {
        let unit = batch.new_unit();
        let accepted = area.park(now, &unknown_device(), message, unit, batch)?;
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        area.seal_unit(now, unit, &mut commit);
        batch.commit(commit);
        area.on_commit(now, unit, batch, out);
        Ok(accepted)
    })
}

#[test]
fn parked_messages_survive_restarts() {
    for crash in [false, true] {
        let mut pair = pair_without_enrolment(ParkLimits::default());
        (1..=5).for_each(|number| assert!(park(&mut pair, number).is_ok()));
        pair.sync_all();
        if crash {
            pair.crash_gateway();
        }
        assert!(pair.area.device(&unknown_device()).is_none());
        assert!(pair.area.devices(None).all(|view| view.name != unknown_device()));
        let parked: Vec<_> = pair.area.parked().collect();
        assert_eq!((parked.len(), parked[0].device, parked[0].messages), (1, unknown_device(), 5));
        assert_eq!(pair.area.parked_totals().0, 5);
        // A HELLO does not enrol the device. An operator has to release its messages.
        let released = pair.turn(|area, _, batch, _| area.park_release(&unknown_device(), batch));
        assert_eq!(released, Ok(5));
        pair.sync_all();
        if crash {
            pair.crash_gateway();
        }
        let view = pair.area.device(&unknown_device()).unwrap();
        assert_eq!((view.waiting, view.listed), (5, true));
        assert_eq!((pair.area.parked().count(), pair.area.parked_totals()), (0, (0, 0)));
        assert_eq!(pair.disk.values(b"dK").len(), 0);
        let order: Vec<u8> =
            pair.area.messages(&unknown_device()).unwrap().map(|message| message.priority).collect();
        assert_eq!(order, [2, 2, 1, 1, 0]);
    }
}

#[test]
fn parked_messages_are_dead_lettered_after_timeout() {
    let mut pair =
        pair_without_enrolment(ParkLimits { time_max: Duration::from_secs(100), ..ParkLimits::default() });
    park(&mut pair, 1).unwrap();
    pair.advance(Duration::from_secs(60));
    park(&mut pair, 2).unwrap();
    pair.sync_all();
    pair.crash_gateway();
    pair.advance(Duration::from_secs(41));
    pair.gateway_timeout();
    pair.gateway_timeout();
    let expected = [PendingReport::DeadLetter(Reason::UNKNOWN_REMOTE_Q_MGR)];
    assert_eq!((pending_reports(&pair), pair.area.parked_totals().0), (expected.to_vec(), 1));
    pair.sync_all();
    pair.crash_gateway();
    pair.gateway_timeout();
    assert_eq!(pending_reports(&pair), expected, "the pending dead letter survives a crash");
    pair.send_pending_report();
    pair.advance(Duration::from_secs(60));
    (0..2).for_each(|_| pair.gateway_timeout());
    pair.send_pending_report();
    pair.advance(Duration::from_secs(60));
    (0..2).for_each(|_| pair.gateway_timeout());
    pair.sync_all();
    assert_eq!(
        (reports_created(&pair), pair.area.pending_report_count(), pair.area.parked().count()),
        (2, 0, 0)
    );
    pair.crash_gateway();
    assert_eq!(pair.disk.values(b"dK").len() + pair.disk.values(b"dO").len(), 0);
    assert_eq!(pair.area.bytes(), 0);
}

#[test]
fn park_area_is_bounded_and_purgeable() {
    let mut pair = pair_without_enrolment(ParkLimits { messages_max: 3, ..ParkLimits::default() });
    (1..=3).for_each(|number| assert!(park(&mut pair, number).is_ok()));
    assert!(matches!(park(&mut pair, 4), Err(EnqueueError::ParkFull { messages: 3, .. })));
    let purged = pair.turn(|area, _, batch, _| area.park_purge(&unknown_device(), batch));
    assert_eq!((purged, pair.area.parked_totals()), (Ok(3), (0, 0)));
    assert!(park(&mut pair, 5).is_ok());
    // Once the device is enrolled, its parked messages join its queue immediately.
    pair.turn(|area, _, batch, _| area.add_device(unknown_device(), batch)).unwrap();
    assert!(park(&mut pair, 6).is_ok());
    assert_eq!(pair.area.device(&unknown_device()).unwrap().waiting, 2);
}

/// A remote source's batch is prepared: it is durable but invisible until it is committed or backed out.
#[test]
fn prepared_transaction_is_invisible_until_committed() {
    let settings = || AreaSettings {
        onboarding: Onboarding { patterns: vec!["DEV*".to_owned()], devices_max: 10 },
        ..AreaSettings::new(QMgrName::new("GATE1").unwrap(), StoreIdentity::default())
    };
    let now = Now { wall_ms: 1_000, instant: Instant::now() };
    let start = |store: &mut MemStore, recovered: &Recovered| {
        let mut batch = store.begin();
        let area = Area::new(settings(), recovered, now, &mut batch).unwrap();
        store.submit(batch);
        area
    };
    for (crash, commit) in [(false, true), (true, true), (false, false), (true, false)] {
        let (mut store, recovered) = MemStore::new(None);
        let mut area = start(&mut store, &recovered);
        let mut expired = message(9, 0);
        expired.expiry_ms = Some(now.wall_ms);
        let mut batch = store.begin();
        let unit = batch.new_unit();
        for number in 1..=3 {
            area.accept(now, &device_name(0), &message(number, 0), unit, &mut batch).unwrap();
        }
        area.accept(now, &device_name(0), &expired, unit, &mut batch).unwrap();
        batch.prepare(Prepare { unit, kills: Vec::new(), note: Bytes::from_static(b"note") });
        store.submit(batch);
        if crash {
            let expired_in_unit = area.unit_expired(unit);
            let (restarted, recovered) = store.restart();
            store = restarted;
            area = start(&mut store, &recovered);
            area.adopt_expired(unit, expired_in_unit);
        }
        let view = area.device(&device_name(0)).unwrap();
        assert_eq!((view.waiting, view.arriving, view.counters.get(Counter::Expired)), (0, 3, 0));
        let mut batch = store.begin();
        if commit {
            let mut commit = Commit { unit: Some(unit), ..Commit::default() };
            area.seal_unit(now, unit, &mut commit);
            batch.commit(commit);
            area.on_commit(now, unit, &mut batch, &mut Vec::new());
        } else {
            let deletions = area.on_rollback(unit);
            batch.back_out(unit, deletions);
        }
        store.submit(batch);
        for _ in 0..2 {
            let view = area.device(&device_name(0)).unwrap();
            let expected = if commit { (3, 0, 1) } else { (0, 0, 0) };
            assert_eq!((view.waiting, view.arriving, view.counters.get(Counter::Expired)), expected);
            assert_eq!(view.bytes == 0, !commit);
            let (restarted, recovered) = store.restart();
            assert!(recovered.prepared.is_empty());
            store = restarted;
            area = start(&mut store, &recovered);
        }
    }
}

#[test]
fn park_expiry_pauses_after_clock_jump() {
    let mut pair =
        pair_without_enrolment(ParkLimits { time_max: Duration::from_secs(100), ..ParkLimits::default() });
    park(&mut pair, 1).unwrap();
    let mut expiring = message(2, 0);
    expiring.expiry_ms = Some(pair.wall_ms + 100_000_000);
    park_message(&mut pair, &expiring).unwrap();
    pair.gateway_timeout();
    pair.wall_ms += 3_600_000;
    pair.advance(Duration::from_secs(61));
    pair.gateway_timeout();
    pair.gateway_timeout();
    assert!(pair.area.sweep_paused_until().is_some());
    assert!(pair.area.poll_timeout().is_some_and(|at| at > pair.time), "no work is due during the pause");
    assert_eq!((pending_reports(&pair), pair.area.parked_totals().0), (Vec::new(), 2));
    // After the pause, the new wall clock time is trusted.
    pair.advance(Duration::from_secs(600));
    (0..3).for_each(|_| pair.gateway_timeout());
    assert_eq!((pending_reports(&pair).len(), pair.area.parked_totals().0), (2, 0));
}

#[test]
fn restart_drops_non_persistent_parked_messages() {
    let mut pair = Pair::with(|settings| {
        settings.onboarding = Onboarding::default();
        settings.non_persistent = NonPersistent::Lost;
    });
    let mut non_persistent = message(1, 0);
    non_persistent.descriptor.persistence = Persistence::NOT_PERSISTENT;
    park_message(&mut pair, &non_persistent).unwrap();
    pair.sync_all();
    pair.crash_gateway();
    assert_eq!(pair.disk.values(b"dK").len(), 0);
    (0..2).for_each(|_| pair.gateway_timeout());
    pair.sync_all();
    assert_eq!(pair.disk.values(b"dD").len(), 0, "the device is forgotten");
    for _ in 0..2 {
        assert_eq!(pair.area.unknown_counters().get(Counter::LostNonPersistent), 1);
        pair.crash_gateway();
    }
}

/// Each accepted message has exactly one outcome, which stays counted after the device is forgotten.
#[test]
fn parked_message_counters_survive_device_removal() {
    let mut pair =
        pair_without_enrolment(ParkLimits { time_max: Duration::from_secs(100), ..ParkLimits::default() });
    let mut expiring = message(2, 0);
    expiring.expiry_ms = Some(pair.wall_ms + 50_000);
    park(&mut pair, 1).unwrap();
    park_message(&mut pair, &expiring).unwrap();
    pair.sync_all();
    for _ in 0..6 {
        pair.advance(Duration::from_secs(31));
        (0..2).for_each(|_| pair.gateway_timeout());
        pair.send_pending_report();
        pair.sync_all();
    }
    assert_eq!(pair.disk.values(b"dD").len() + pair.disk.values(b"dC").len(), 0, "the device is forgotten");
    for _ in 0..2 {
        let counters = pair.area.unknown_counters();
        let counted = [Counter::Accepted, Counter::DeadLettered, Counter::Expired];
        assert_eq!(counted.map(|counter| counters.get(counter)), [2, 1, 1]);
        pair.crash_gateway();
    }
}

#[test]
fn discarded_parked_message_never_shows_as_dead_lettered() {
    let mut pair =
        pair_without_enrolment(ParkLimits { time_max: Duration::from_secs(100), ..ParkLimits::default() });
    let counts = |pair: &Pair| {
        [Counter::Accepted, Counter::DeadLettered, Counter::Purged]
            .map(|counter| pair.area.unknown_counters().get(counter))
    };
    park(&mut pair, 1).unwrap();
    for _ in 0..6 {
        pair.advance(Duration::from_secs(31));
        pair.gateway_timeout();
        pair.sync_all();
        assert_eq!(counts(&pair), [1, 0, 0]);
    }
    let Some(AreaEffect::Owes { id, .. }) = pair.pending_reports.pop_front() else {
        panic!("no letter is pending")
    };
    pair.crash_gateway();
    assert_eq!(counts(&pair), [1, 0, 0]);

    for _ in 0..2 {
        pair.turn(|area, _, batch, _| area.letter_read(id, true, batch));
        pair.sync_all();
        pair.crash_gateway();
        assert_eq!(counts(&pair), [1, 0, 1]);
    }
}

#[test]
fn mark_of_a_letter_that_an_older_version_has_sent_is_removed() {
    let mut pair = Pair::new();
    pair.turn(|_, _, batch, _| {
        let mut commit = Commit::default();
        commit.set([&b"eL"[..], &[1; 12]].concat(), Vec::new());
        batch.commit(commit);
    });
    pair.sync_all();
    assert_eq!(pair.disk.values(b"eL").len(), 1);
    pair.crash_gateway();
    pair.sync_all();
    assert_eq!(pair.disk.values(b"eL").len(), 0);
}

/// A message that commits late with an id below the high-water mark was never sent, so it is not in doubt and
/// can still expire (exactly-once.md#gateway-to-device).
#[test]
fn late_commit_is_not_in_doubt() {
    let mut pair = Pair::new();
    let mut expiring = message(1, 0);
    expiring.expiry_ms = Some(pair.wall_ms + 10_000);
    pair.prepare(&expiring, true);
    pair.sync_all();
    pair.connect(0);
    pair.run_until_idle();
    pair.devices[0].decision = Decision::Hold;
    pair.offer(device_name(0), &message(2, 0)).unwrap();
    pair.run_until_idle();
    pair.crash_device(0);
    let conns: Vec<_> = pair.links.keys().copied().collect();
    conns.into_iter().for_each(|conn| pair.close_at_gateway(conn));
    pair.resolve_prepared();
    pair.sync_all();
    for _ in 0..2 {
        let view = pair.view();
        assert_eq!((view.waiting, view.in_doubt), (1, 1));
        pair.crash_gateway();
    }
    pair.advance(Duration::from_secs(45));
    pair.gateway_timeout();
    let view = pair.view();
    assert_eq!((view.in_doubt, view.counters.get(Counter::Expired)), (1, 1));
}

#[test]
fn age_limit_spares_what_is_parked_under_the_gateway_name() {
    for is_gateway_name in [false, true] {
        let mut pair = Pair::with(|settings| {
            settings.classes.default.age_max = Some(Duration::from_secs(8));
            if is_gateway_name {
                settings.gateway = unknown_device().queue_manager();
            }
        });
        park(&mut pair, 1).unwrap();
        pair.advance(Duration::from_secs(600));
        (0..3).for_each(|_| pair.gateway_timeout());
        assert_eq!(pair.area.parked_totals().0, u64::from(is_gateway_name));
    }
}
