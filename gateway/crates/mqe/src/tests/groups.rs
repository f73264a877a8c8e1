//! Tests of group membership, and of messages to groups.

use std::collections::BTreeSet;

use mq_wire::{Reason, UserId};
use proptest::prelude::*;

use super::pair::{Pair, device_name, message};
use crate::DeviceName;
use crate::area::{AreaEffect, GroupRules, PendingReport};

fn address(group: &str) -> DeviceName {
    DeviceName::of_class(group).unwrap()
}

/// Returns a gateway whose devices have numbers in another order than their names.
fn fleet(count: usize) -> Pair {
    let mut pair = Pair::with_class(|_, _| {});
    pair.turn(|area, _, batch, _| {
        (0..count).for_each(|at| area.add_device(device_name(at * 7_919 % count), batch).unwrap());
    });
    pair.sync_all();
    pair
}

pub(super) fn change(
    pair: &mut Pair,
    group: &str,
    devices: impl IntoIterator<Item = usize>,
    is_member: bool,
) {
    let devices = Vec::from_iter(devices.into_iter().map(device_name));
    let change = pair.area.check_member_change(address(group), &devices, is_member).unwrap();
    pair.turn(|area, _, batch, _| area.change_members(&change, batch));
    pair.sync_all();
}

fn set_pattern(pair: &mut Pair, group: &str, pattern: Option<&str>) {
    let mut rules = GroupRules::default();
    let rule = rules.groups.entry(address(group)).or_default();
    (rule.pattern, rule.senders) = (pattern.map(str::to_owned), vec![UserId::truncated("*")]);
    pair.area.set_group_rules(rules);
}

fn send(pair: &mut Pair, group: &str, number: u32) {
    pair.offer(address(group), &message(number, 0)).unwrap();
    pair.sync_all();
}

fn copy_one_step(pair: &mut Pair) {
    pair.gateway_timeout();
    pair.send_pending_report();
}

fn has_stored_members(pair: &Pair) -> bool {
    pair.disk.recovered().keyed.iter().any(|(key, _)| key.starts_with(b"dF"))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn members_at_start_get_one_copy(
        changes in prop::collection::vec((0..1_500usize, 1..9usize, any::<bool>(), 0..4u8), 8),
    ) {
        let (mut pair, first) = (fleet(1_500), BTreeSet::from_iter((0..1_500).filter(|at| at % 5 > 0)));
        let mut second = first.clone();
        change(&mut pair, "g", first.clone(), true);
        send(&mut pair, "g", 1);
        pair.gateway_timeout();
        for (from, step, is_member, action) in changes {
            let devices = BTreeSet::from_iter((from..1_500).step_by(step));
            second = if is_member { &second | &devices } else { &second - &devices };
            change(&mut pair, "g", devices, is_member);
            copy_one_step(&mut pair);
            match action {
                0 => {}
                1 => { pair.sync_all(); pair.crash_gateway() }
                _ => pair.crash_gateway(),
            }
        }
        send(&mut pair, "g", 2);
        while pair.area.pending_fan_outs("g") > 0 {
            copy_one_step(&mut pair);
        }
        for device in 0..1_500 {
            let expected = [(1, &first), (2, &second)].into_iter().filter(|(_, set)| set.contains(&device));
            prop_assert_eq!(pair.queued(device), Vec::from_iter(expected.map(|(number, _)| number)));
        }
    }
}

#[test]
fn pages_list_each_member_once() {
    let mut pair = fleet(10_000);
    // These are few enough to be sorted, and then so many that all devices are scanned.
    for added in [BTreeSet::from([0, 3_500, 9_999]), (7_000..10_000).chain([0, 3_500]).collect()] {
        change(&mut pair, "g", added.clone(), true);
        for (pattern, matching) in [(None, 0..0), (Some("DEV03*"), 3_000..4_000), (Some("*"), 0..10_000)] {
            set_pattern(&mut pair, "g", pattern);
            let expected = Vec::from_iter((&added | &matching.collect()).into_iter().map(device_name));
            for max in [500, usize::MAX] {
                let group = pair.area.group(&address("g")).unwrap();
                let page = |after| pair.area.members(&group, after, max);
                let pages = std::iter::successors(Some(page(None)), |last| last.next.map(Some).map(page));
                let pages = pages.inspect(|page| assert!(page.members.len() <= max.min(4_096)));
                let found = Vec::from_iter(pages.flat_map(|page| page.members).map(|(name, _)| name));
                assert!(found == expected, "{pattern:?} {max}");
            }
        }
    }
}

#[test]
fn small_group_does_not_overtake_large_one() {
    let mut pair = fleet(1_200);
    change(&mut pair, "g", [1_199], true);
    for (number, group) in (1..).zip(["g", "all", "g", "c", "g"]) {
        send(&mut pair, group, number);
    }
    (0..9).for_each(|_| copy_one_step(&mut pair));
    assert_eq!((pair.queued(1_199), pair.queued(0)), (vec![1, 2, 3, 4, 5], vec![2, 4]));
    pair.gateway_timeout();
    assert_eq!(pair.area.device_count(), 1_200);
}

#[test]
fn unreadable_original_blocks_only_its_group() {
    let mut pair = fleet(1);
    for (number, group) in (1..).zip(["c", "c", "all"]) {
        send(&mut pair, group, number);
    }
    pair.turn(|area, now, batch, out| {
        area.handle_timeout(now, batch, out);
        let Some(AreaEffect::Owes { id, owed: PendingReport::Copies, .. }) = out.pop() else { panic!() };
        area.report_failed(id, now.instant);
    });
    (0..2).for_each(|_| copy_one_step(&mut pair));
    assert_eq!(pair.queued(0), [3]);
}

#[test]
fn emptied_group_gets_its_message_and_disappears() {
    let mut pair = fleet(3);
    change(&mut pair, "g", 0..2, true);
    send(&mut pair, "g", 1);
    pair.gateway_timeout();
    change(&mut pair, "g", 0..2, false);
    pair.crash_gateway();
    pair.run_for(0);
    assert_eq!([0, 1, 2].map(|device| pair.queued(device).len()), [1, 1, 0]);
    assert!(!has_stored_members(&pair));
    assert_eq!(pair.offer(address("g"), &message(2, 0)).unwrap_err().reason(), Reason::UNKNOWN_OBJECT_Q_MGR);
}

#[test]
fn removed_device_leaves_its_groups() {
    let mut pair = fleet(1);
    change(&mut pair, "g", [0], true);
    assert!(has_stored_members(&pair));
    pair.turn(|area, _, batch, out| area.remove_device(&device_name(0), batch, out)).unwrap();
    pair.sync_all();
    assert!(!has_stored_members(&pair) && pair.area.group(&address("g")).is_none());
}

#[test]
fn class_named_all_keeps_its_address() {
    let mut pair = fleet(2);
    let class = &mut pair.settings.classes.named[0];
    (class.name, class.pattern) = ("all".to_owned(), device_name(1).to_string());
    pair.crash_gateway();
    send(&mut pair, "all", 1);
    pair.run_for(0);
    assert_eq!((pair.queued(0), pair.queued(1)), (vec![], vec![1]));
}
