//! Tests of delivery records, replacement and cancellation.

mod current;
mod model;
mod starvation;

use std::time::Duration;

use mq_wire::{Chars, MessageFlags, MsgId, QName, Reason, UserId};
use store::{Commit, Prepare};

use super::pair::{Decision, Pair, device_name, message};
use crate::area::CopyState::{self, *};
use crate::area::{
    AreaSettings, Class, CopyRef, Counter, EnqueueError, Intake, Policy, QueueFullPolicy, RemovalMode,
    TrackingError, TrackingRules,
};
use crate::fields::Value;
use crate::{DeviceMessage, DeviceName};

const RETENTION_S: u64 = 100_000;

impl Pair {
    pub(super) fn track(&mut self, change: impl FnOnce(&mut TrackingRules)) {
        let retention = Duration::from_secs(RETENTION_S);
        let mut rules = TrackingRules { retention, retained_bytes_max: u64::MAX, ..TrackingRules::default() };
        change(&mut rules);
        self.area.set_tracking_rules(rules.clone());
        self.tracking = Some(rules);
    }

    pub(super) fn states(&self, number: u32) -> Vec<CopyState> {
        self.area.copies(msg_id(number), CopyRef::MIN).map(|copy| copy.state).collect()
    }

    pub(super) fn cancel(&mut self, number: u32) {
        self.turn(|area, now, batch, _| area.cancel(now, msg_id(number), batch)).unwrap();
        self.sync_all();
    }

    /// Commits messages in one unit. The ledger does not see them, because it expects each to be delivered.
    pub(super) fn send(&mut self, to: DeviceName, messages: &[DeviceMessage]) {
        self.turn(|area, now, batch, out| {
            let unit = batch.new_unit();
            messages.iter().for_each(|message| _ = area.accept(now, &to, message, unit, batch).unwrap());
            let mut commit = Commit { unit: Some(unit), ..Commit::default() };
            area.seal_unit(now, unit, &mut commit);
            batch.commit(commit);
            area.on_commit(now, unit, batch, out);
        });
        self.sync_all();
    }

    fn wait_until_offloaded(&mut self) {
        (0..12).for_each(|_| self.run_for(1));
    }

    pub(super) fn loaded_queue(&mut self, device: usize) -> Vec<u32> {
        self.area.ensure_loaded(&device_name(device)).unwrap();
        self.run_until_idle();
        self.queued(device)
    }

    fn stored_messages(&self) -> usize {
        self.disk.recovered().messages.len()
    }
}

pub(super) fn fleet_with(policy: Policy, count: usize) -> Pair {
    let mut pair = Pair::with_policy(policy).with_offloading();
    pair.track(|_| {});
    pair.turn(|area, _, batch, _| (0..count).for_each(|at| area.add_device(device_name(at), batch).unwrap()));
    pair.sync_all();
    pair
}

fn fleet(count: usize) -> Pair {
    fleet_with(Policy::default(), count)
}

pub(super) fn all() -> DeviceName {
    DeviceName::of_class("all").unwrap()
}

fn msg_id(number: u32) -> MsgId {
    MsgId([number as u8; 24])
}

fn with_property(number: u32, name: &str, value: Value) -> DeviceMessage {
    let mut message = message(number, 0);
    let md = &mut message.descriptor;
    (md.msg_id, md.user_identifier) = (msg_id(number), UserId::truncated("pricing"));
    (md.put_date, md.put_time) = (Chars::truncated("19700101"), Chars::truncated(&format!("{number:08}")));
    message.properties.set(name, value).unwrap();
    message
}

/// Returns a message whose put time rises with its number.
pub(super) fn version(number: u32, key: &str) -> DeviceMessage {
    with_property(number, "mqe_replace", Value::Unicode(key.to_owned()))
}

#[test]
fn offloaded_queues_are_not_loaded() {
    let mut pair = fleet(600);
    pair.send(all(), &[version(1, "a"), version(2, "b")]);
    pair.wait_until_offloaded();
    pair.send(all(), &[version(3, "a")]);
    pair.cancel(2);
    pair.crash_gateway();
    // A cancellation makes one step each time the clock advances.
    (0..60).for_each(|_| pair.run_for(1));
    pair.wait_until_offloaded();
    pair.crash_gateway();
    assert_eq!(
        [1, 2, 3].map(|number| pair.states(number)),
        [[Replaced; 600], [Cancelled; 600], [Waiting; 600]]
    );
    assert_eq!((pair.view().waiting, pair.counters([Counter::Accepted, Counter::Purged])), (1, [3, 2]));
    assert_eq!(pair.stored_messages(), 1_800, "a load would have deleted the withdrawn messages");
    let bytes = pair.area.bytes();
    [1, 600].into_iter().for_each(|seconds| pair.run_for(seconds));
    assert_eq!((pair.stored_messages(), pair.area.bytes(), pair.loaded_queue(599)), (600, bytes, vec![3]));
}

#[test]
fn key_applies_to_one_queue_of_one_device() {
    let mut pair = fleet(2);
    let other_queue = DeviceMessage { queue: QName::new("STOCK").unwrap(), ..version(2, "a") };
    pair.send(device_name(1), &[version(1, "a")]);
    pair.send(
        device_name(0),
        &[other_queue, version(3, "A"), message(4, 0), version(5, "a"), version(6, "a")],
    );
    assert_eq!((pair.queued(0), pair.queued(1)), (vec![2, 3, 4, 6], vec![1]));
}

#[test]
fn newest_only_ignores_keys_and_spares_segments() {
    let mut pair = fleet(1);
    pair.send(device_name(0), &[version(1, "a")]);
    pair.track(|rules| rules.newest_only = vec![(None, "ORD*".to_owned())]);
    let mut segment = message(3, 0);
    segment.descriptor.msg_flags = MessageFlags::SEGMENT;
    pair.send(device_name(0), &[message(2, 0), segment.clone(), version(4, "b"), segment]);
    assert_eq!(pair.queued(0), [3, 4, 3]);
}

#[test]
fn full_device_accepts_a_replacement() {
    let mut pair = fleet_with(Policy { messages_max: 1, ..Policy::default() }, 1);
    pair.send(device_name(0), &[version(1, "a"), version(2, "a")]);
    pair.wait_until_offloaded();
    pair.send(all(), &[version(3, "a"), version(4, "b")]);
    pair.run_for(0);
    assert_eq!([2, 3, 4].map(|number| pair.states(number)), [[Replaced], [Waiting], [DeadLettered]]);
}

#[test]
fn replacement_never_displaces_itself() {
    let sized = |mut message: DeviceMessage, priority, bytes| {
        message.descriptor.priority = priority;
        message.payload = format!("{:0bytes$}", super::pair::message_number(&message.payload)).into();
        message
    };
    for (other_priority, expected) in [(9, vec![2, 1]), (0, vec![3])] {
        for is_offloaded in [false, true] {
            let when_full = QueueFullPolicy::DropOldest;
            let mut pair = fleet_with(Policy { bytes_max: 10_000, when_full, ..Policy::default() }, 1);
            pair.send(device_name(0), &[version(1, "a"), sized(message(2, 0), other_priority, 6_000)]);
            if is_offloaded {
                pair.wait_until_offloaded();
            }
            pair.send(all(), &[sized(version(3, "a"), 0, 5_000)]);
            (0..3).for_each(|_| pair.run_for(1));
            assert_eq!(pair.loaded_queue(0), expected);
            assert_eq!(pair.states(3), [if expected == [3] { Waiting } else { DeadLettered }]);
        }
    }
}

fn dropping_fleet(messages_max: u32) -> Pair {
    let when_full = QueueFullPolicy::DropOldest;
    fleet_with(Policy { messages_max, when_full, ..Policy::default() }, 1)
}

fn urgent(number: u32) -> DeviceMessage {
    message(number, 9)
}

#[test]
fn replaced_message_in_doubt_does_not_displace_its_successor() {
    for to in [device_name(0), all()] {
        let mut pair = dropping_fleet(2);
        pair.send(device_name(0), &[version(1, "a")]);
        pair.reconnect(Decision::Hold);
        pair.crash_gateway();
        pair.send(device_name(0), &[urgent(2)]);
        pair.send(to, &[version(3, "a")]);
        pair.run_for(0);
        pair.reconnect(Decision::Hold);
        assert_eq!((pair.states(1), pair.queued(0)), (vec![Replaced], vec![2, 3]));
    }
}

#[test]
fn version_that_would_be_dropped_keeps_one_that_is_not_copied_yet() {
    let mut pair = dropping_fleet(1);
    pair.send(device_name(0), &[urgent(1)]);
    pair.send(all(), &[version(2, "a")]);
    assert!(matches!(pair.offer(device_name(0), &version(3, "a")), Err(EnqueueError::Full { .. })));
}

#[test]
fn replacing_copy_is_not_dropped_as_the_oldest() {
    let when_full = QueueFullPolicy::DropOldest;
    let mut pair = fleet_with(Policy { bytes_max: 10_000, when_full, ..Policy::default() }, 1);
    let large = |message, number: u32| DeviceMessage { payload: format!("{number:06000}").into(), ..message };
    pair.send(device_name(0), &[version(1, "a")]);
    pair.send(all(), &[large(version(2, "a"), 2)]);
    pair.offer(device_name(0), &large(message(3, 0), 3)).unwrap();
    pair.run_for(0);
    assert_eq!((pair.queued(0), pair.states(2)), (vec![1, 3], vec![DeadLettered]));
}

#[test]
fn retry_is_refused_if_it_would_be_dropped_at_once() {
    let mut pair = dropping_fleet(1);
    pair.send(device_name(0), &[urgent(1)]);
    let refusal = |message| pair.area.plan(pair.now(), device_name(0), &message, Intake::Retry, None).err();
    assert!(matches!(refusal(message(2, 0)), Some(EnqueueError::Full { .. })));
    assert!(refusal(urgent(3)).is_none());
}

#[test]
fn message_in_doubt_stays_until_it_is_released() {
    let mut pair = fleet(1);
    pair.send(device_name(0), &[version(1, "a"), version(2, "b")]);
    pair.reconnect(Decision::Hold);
    pair.crash_gateway();
    pair.send(device_name(0), &[version(3, "a")]);
    pair.cancel(2);
    assert_eq!(
        (pair.queued(0), pair.states(1), pair.states(2)),
        (vec![1, 2, 3], vec![InDoubt], vec![InDoubt])
    );
    pair.reconnect(Decision::Release);
    assert_eq!([pair.states(1), pair.states(2)], [[Replaced], [Cancelled]]);
}

#[test]
fn message_in_doubt_is_withdrawn_when_the_device_resumes_without_it() {
    for does_gateway_crash in [false, true] {
        let mut pair = fleet(1);
        pair.send(device_name(0), &[version(1, "a"), version(2, "b")]);
        pair.reconnect(Decision::Hold);
        if does_gateway_crash {
            pair.crash_gateway();
        }
        pair.send(device_name(0), &[version(3, "a")]);
        pair.cancel(2);
        pair.reconnect(Decision::Hold);
        assert_eq!([pair.states(1), pair.states(2)], [[Replaced], [Cancelled]]);
        assert_eq!(pair.queued(0), [3]);
    }
}

#[test]
fn cancelled_message_that_a_lost_store_may_have_is_discarded() {
    let mut pair = fleet(1);
    pair.send(device_name(0), &[version(1, "a")]);
    pair.reconnect(Decision::Hold);
    pair.lose_device_store(0);
    pair.turn(|area, now, batch, out| area.set_paused(now, &device_name(0), true, batch, out)).unwrap();
    pair.reconnect(Decision::Hold);
    pair.crash_gateway();
    pair.cancel(1);
    assert_eq!((pair.view().waiting, pair.states(1)), (1, vec![InDoubt]));
    pair.turn(|area, now, batch, out| area.set_paused(now, &device_name(0), false, batch, out)).unwrap();
    pair.reconnect(Decision::Store);
    assert_eq!((pair.received(0), pair.states(1)), (vec![], vec![Discarded]));
}

#[test]
fn slow_group_copy_yields_to_newer_message() {
    let mut pair = fleet(3);
    pair.send(all(), &[version(1, "a")]);
    (0..2).for_each(|device| _ = pair.offer(device_name(device), &version(2 + device as u32, "a")).unwrap());
    pair.reconnect(Decision::Store);
    pair.advance(Duration::from_secs(2 * RETENTION_S));
    pair.crash_gateway();
    pair.run_for(0);
    assert_eq!(
        (pair.states(1), pair.received(0), pair.queued(1)),
        (vec![Replaced, Replaced, Waiting], vec![2], vec![3])
    );
}

#[test]
fn earlier_put_time_replaces_nothing() {
    let mut pair = fleet(1);
    pair.send(device_name(0), &[version(2, "a"), version(1, "a")]);
    assert_eq!(pair.queued(0), [2, 1]);
    pair.send(device_name(0), &[version(3, "a")]);
    assert_eq!(pair.queued(0), [3]);
}

#[test]
fn redriven_copy_continues_its_record() {
    let mut pair = fleet(1);
    pair.send(all(), &[version(1, "a"), version(2, "b"), version(3, "c")]);
    pair.run_for(0);
    pair.reconnect(Decision::Reject);
    pair.crash_gateway();
    assert_eq!(pair.states(1), [DeadLettered]);
    pair.cancel(2);
    pair.send(device_name(0), &[version(4, "a"), version(1, "a"), version(2, "b"), version(3, "c")]);
    pair.crash_gateway();
    assert_eq!([1, 2, 3].map(|number| pair.states(number)), [[Replaced], [Cancelled], [Waiting]]);
}

#[test]
fn records_guard_retries_while_dead_letters_exist() {
    let mut pair = fleet(1);
    pair.send(
        all(),
        &[version(1, "a"), with_property(2, "mqe_track", Value::Boolean(true)), version(3, "c")],
    );
    pair.run_for(0);
    pair.reconnect(Decision::Reject);
    pair.cancel(2);
    pair.offer(device_name(0), &version(5, "a")).unwrap();
    pair.reconnect(Decision::Store);
    pair.area.set_dead_letters(true);
    let wait = |pair: &mut Pair| {
        pair.advance(Duration::from_secs(2 * RETENTION_S));
        (0..3).for_each(|_| pair.run_for(1));
    };
    wait(&mut pair);
    pair.close_at_device(0);
    pair.run_until_idle();
    // The source refused version 4, so it has no record.
    for letter in [
        version(1, "a"),
        with_property(2, "mqe_track", Value::Boolean(true)),
        version(3, "c"),
        version(4, "a"),
    ] {
        pair.turn(|area, now, batch, out| {
            let unit = batch.new_unit();
            let admission = area.plan(now, device_name(0), &letter, Intake::Retry, Some(unit)).unwrap();
            area.apply(now, admission, unit, batch);
            let mut commit = Commit { unit: Some(unit), ..Commit::default() };
            area.seal_unit(now, unit, &mut commit);
            batch.commit(commit);
            area.on_commit(now, unit, batch, out);
        });
    }
    assert_eq!(
        [1, 2, 3, 4].map(|number| pair.states(number)),
        [[Replaced], [Cancelled], [Waiting], [Replaced]]
    );
    pair.cancel(3);
    pair.area.set_dead_letters(false);
    wait(&mut pair);
    assert_eq!(pair.area.tracking_stats().records, 0);
}

#[test]
fn prepared_unit_takes_effect_only_when_it_commits() {
    for (will_commit, expected) in [(true, vec![3]), (false, vec![1, 2])] {
        let mut pair = fleet(1);
        pair.send(device_name(0), &[version(1, "a"), version(2, "b")]);
        pair.prepare(&version(3, "a"), will_commit);
        pair.turn(|area, _, batch, _| {
            let unit = batch.new_unit();
            area.accept_cancellation(msg_id(2), &version(4, "c"), unit).unwrap();
            area.prepare_unit(unit, batch);
            batch.prepare(Prepare { unit, kills: Vec::new(), note: format!("4 {will_commit}").into() });
        });
        pair.sync_all();
        pair.crash_gateway();
        assert_eq!(pair.queued(0), [1, 2]);
        while pair.resolve_prepared() {}
        pair.sync_all();
        pair.crash_gateway();
        assert_eq!(pair.queued(0), expected);
    }
}

#[test]
fn cancelling_ends_copying_that_waits_for_space() {
    let mut pair = fleet(5);
    pair.settings.total_messages_max = 2;
    pair.crash_gateway();
    pair.send(all(), &[version(1, "a")]);
    pair.run_for(0);
    assert_eq!(pair.states(1), [Waiting; 2]);
    pair.cancel(1);
    pair.run_for(0);
    assert_eq!((pair.states(1), pair.stored_messages()), (vec![Cancelled; 5], 0));
}

#[test]
fn only_sender_and_listed_users_may_cancel() {
    let mut pair = fleet(1);
    pair.track(|rules| rules.cancel_users = vec![UserId::truncated("ops*")]);
    pair.send(device_name(0), &[version(1, "a")]);
    let outcomes = [(1, "pricing"), (1, "ops7"), (1, "other"), (2, "pricing")].map(|(number, user)| {
        let mut request = message(9, 0);
        request.descriptor.user_identifier = UserId::truncated(user);
        let accepted = pair
            .turn(|area, _, batch, _| area.accept_cancellation(msg_id(number), &request, batch.new_unit()));
        accepted.err().as_ref().map(TrackingError::reason)
    });
    assert_eq!(outcomes, [None, None, Some(Reason::NOT_AUTHORIZED), Some(Reason::NO_MSG_AVAILABLE)]);
}

#[test]
fn device_with_withdrawn_messages_can_be_removed() {
    for is_draining in [false, true] {
        let mut pair = fleet(1);
        let retire = |pair: &mut Pair, mode| {
            pair.turn(|area, now, batch, out| area.retire(now, &device_name(0), mode, false, batch, out))
                .unwrap()
        };
        pair.send(all(), &[version(1, "a")]);
        pair.wait_until_offloaded();
        if is_draining {
            retire(&mut pair, RemovalMode::Drain);
        }
        pair.cancel(1);
        if !is_draining {
            retire(&mut pair, RemovalMode::Refuse);
        }
        pair.wait_until_offloaded();
        pair.crash_gateway();
        assert_eq!(
            (pair.area.device_count(), pair.stored_messages(), pair.states(1)),
            (0, 0, vec![Cancelled])
        );
    }
}

#[test]
fn offloaded_message_still_expires_after_a_withdrawal() {
    let mut pair = fleet(1);
    pair.send(all(), &[DeviceMessage { expiry_ms: Some(pair.wall_ms + 50_000), ..version(1, "a") }]);
    pair.wait_until_offloaded();
    pair.send(device_name(0), &[version(2, "b")]);
    pair.cancel(2);
    (0..3).for_each(|_| pair.run_for(40));
    assert_eq!(pair.states(1), [Expired]);
}

#[test]
fn summary_is_due_once_when_the_last_copy_ends() {
    let (mut pair, mut message) = (fleet(2), with_property(1, "mqe_summary", Value::Boolean(true)));
    message.descriptor.reply_to_q = QName::new("REPORTS").unwrap();
    pair.send(all(), &[message]);
    for device in 0..2 {
        pair.run_for(0);
        assert!(pair.area.next_summary().is_none());
        pair.turn(|area, _, batch, _| area.clear(&device_name(device), batch)).unwrap();
    }
    pair.run_for(0);
    let summary = pair.area.next_summary().unwrap();
    pair.area.summary_failed(&summary);
    pair.run_for(2 * RETENTION_S);
    assert!(pair.area.may_have_summary());
    pair.crash_gateway();
    let (summary, mut commit) = (pair.area.next_summary().unwrap(), Commit::default());
    assert_eq!(pair.states(1), [Discarded; 2]);
    pair.area.summary_sent(&summary, &mut commit);
    pair.turn(|_, _, batch, _| batch.commit(commit));
    pair.run_for(1);
    pair.crash_gateway();
    assert!(!pair.area.may_have_summary() && pair.states(1).is_empty());
}

#[test]
fn refused_summaries_take_turns_until_one_is_sent() {
    let mut pair = fleet(1);
    let mut messages = [1, 2, 3].map(|number| with_property(number, "mqe_summary", Value::Boolean(true)));
    messages.iter_mut().for_each(|message| message.descriptor.reply_to_q = QName::new("REPORTS").unwrap());
    pair.send(device_name(0), &messages);
    pair.turn(|area, _, batch, _| area.clear(&device_name(0), batch)).unwrap();
    let attempts = [false, false, false, true].map(|is_accepted| {
        pair.run_for(1);
        Vec::from_iter(std::iter::from_fn(|| {
            let summary = pair.area.next_summary()?;
            if is_accepted {
                pair.area.summary_sent(&summary, &mut Commit::default());
            } else {
                pair.area.summary_failed(&summary);
            }
            Some(summary.msg_id.0[0])
        }))
    });
    assert_eq!(attempts, [vec![1, 2, 3], vec![1], vec![2], vec![3, 1, 2]]);
}

#[test]
fn memory_limit_keeps_messages_to_groups() {
    let mut pair = fleet(1);
    pair.track(|rules| rules.retained_bytes_max = 3_000);
    pair.send(all(), &[version(1, "a")]);
    pair.run_for(0);
    pair.send(device_name(0), &Vec::from_iter((2..=20).map(|number| version(number, "a"))));
    pair.run_for(1);
    assert_eq!(
        Vec::from_iter((1..=20).filter(|number| !pair.states(*number).is_empty())),
        [1, 17, 18, 19, 20]
    );
}

#[test]
fn invalid_options_are_refused() {
    let (mut pair, mut segment) = (fleet(1), version(1, "a"));
    segment.descriptor.msg_flags = MessageFlags::LAST_SEGMENT;
    for (message, error) in [
        (version(1, &"é".repeat(65)), "has 130 bytes; the limit is 128"),
        (version(1, ""), "non-empty"),
        (with_property(1, "mqe_track", Value::Int(1)), "true or false"),
        (with_property(1, "mqe_summary", Value::Boolean(true)), "needs a reply-to queue"),
        (segment, "a segment"),
    ] {
        assert!(pair.offer(all(), &message).unwrap_err().to_string().contains(error), "{error}");
    }
}

#[test]
fn store_that_is_not_upgraded_gets_no_records() {
    let mut pair = fleet(1);
    pair.area.suspend_tracking(true);
    assert!(pair.offer(all(), &version(1, "a")).unwrap_err().to_string().contains("`ha upgrade`"));
    pair.send(all(), &[message(2, 0)]);
    pair.run_for(0);
    assert_eq!((pair.queued(0), pair.disk.values(b"dJ").len()), (vec![2], 0));
}

#[test]
fn replacements_in_one_unit_fit_every_limit() {
    let limits: [fn(&mut Class, &mut AreaSettings); 3] = [
        |class, _| class.policy.messages_max = 2,
        |class, _| class.total_messages_max = 20,
        |_, settings| settings.total_messages_max = 20,
    ];
    for limit in limits {
        let mut pair = Pair::with_class(limit);
        pair.track(|_| {});
        (0..10).for_each(|device| pair.send(device_name(device), &[version(1, "a"), version(2, "b")]));
        pair.send(device_name(0), &[version(3, "a"), version(4, "b"), version(5, "a")]);
        pair.send(all(), &[version(6, "a")]);
        pair.run_for(0);
        assert_eq!((pair.states(6), pair.queued(0)), (vec![Waiting; 10], vec![4, 6]));
        assert!(pair.offer(device_name(0), &version(7, "c")).is_err());
    }
}

#[test]
fn cancellation_covers_redrive_to_new_device_or_group() {
    for members in [1, 0] {
        let mut pair = fleet(members);
        pair.send(all(), &[version(1, "a")]);
        pair.run_for(0);
        let removed = pair.turn(|area, now, batch, out| {
            area.retire(now, &device_name(0), RemovalMode::Return, false, batch, out)
        });
        pair.cancel(1);
        pair.turn(|area, _, batch, _| area.add_device(device_name(0), batch)).unwrap();
        pair.send(if removed.is_ok() { device_name(0) } else { all() }, &[version(1, "a")]);
        pair.run_for(0);
        assert_eq!((pair.states(1), pair.queued(0)), (vec![Cancelled], vec![]), "{members}");
    }
}

#[test]
fn uncollected_records_cannot_outgrow_memory_limit() {
    let mut pair = fleet(1);
    pair.track(|rules| rules.retained_bytes_max = 0);
    for number in 1..=2 {
        pair.send(device_name(0), &Vec::from_iter((0..1_500).map(|key| version(number, &key.to_string()))));
        pair.wait_until_offloaded();
    }
    assert_eq!(pair.area.tracking_stats().records, 1_500);
}
