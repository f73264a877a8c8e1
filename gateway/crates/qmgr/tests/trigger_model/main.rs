//! Model test of triggering, against a model that was written from IBM's documentation alone. For any
//! sequence of calls, commands and crashes, the trigger messages must match the model's, and
//! `explain-trigger` must predict them.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a panic is an ordinary test failure"
)]

mod driver;
mod model;

use std::cell::Cell;

use driver::Driver;
use model::{Change, DEAD, INIT1, INIT2, Model, QUEUES, Step, Type};
use proptest::prelude::*;
use proptest::test_runner::TestRunner;

/// Picks any queue, favouring the application queues.
fn queue() -> impl Strategy<Value = usize> {
    prop_oneof![4 => 0..3_usize, 1 => 0..QUEUES.len()]
}

fn conn() -> impl Strategy<Value = usize> {
    0..3_usize
}

fn trigger_type() -> impl Strategy<Value = Type> {
    prop_oneof![1 => Just(Type::None), 3 => Just(Type::First), 3 => Just(Type::Every), 3 => Just(Type::Depth)]
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        3 => any::<bool>().prop_map(Change::Trigger),
        3 => trigger_type().prop_map(Change::Type),
        1 => (0..3_u8).prop_map(Change::Priority),
        1 => (1..4_u64).prop_map(Change::Depth),
        1 => any::<bool>().prop_map(Change::Get),
        1 => prop::bool::weighted(0.8).prop_map(Change::Put),
        1 => prop::option::of(prop_oneof![Just(INIT1), Just(INIT2), 0..QUEUES.len()]).prop_map(Change::InitQ),
        1 => any::<bool>().prop_map(Change::Process),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    let initiation = prop_oneof![3 => Just(INIT1), 3 => Just(INIT2), 1 => Just(DEAD)];
    prop_oneof![
        4 => (conn(), initiation.clone()).prop_map(|(conn, queue)| Step::Open { conn, queue }),
        2 => (conn(), queue()).prop_map(|(conn, queue)| Step::Open { conn, queue }),
        1 => (conn(), queue()).prop_map(|(conn, queue)| Step::Browse { conn, queue }),
        4 => (conn(), queue()).prop_map(|(conn, queue)| Step::Close { conn, queue }),
        12 => (conn(), queue(), 0..4_u8, any::<bool>())
            .prop_map(|(conn, queue, priority, in_unit)| Step::Put { conn, queue, priority, in_unit }),
        6 => (conn(), queue(), any::<bool>())
            .prop_map(|(conn, queue, in_unit)| Step::Get { conn, queue, in_unit }),
        4 => (conn(), initiation, any::<bool>())
            .prop_map(|(conn, queue, in_unit)| Step::Get { conn, queue, in_unit }),
        3 => conn().prop_map(|conn| Step::Commit { conn }),
        3 => conn().prop_map(|conn| Step::Backout { conn }),
        1 => conn().prop_map(|conn| Step::ConnectionLost { conn }),
        6 => (queue(), change()).prop_map(|(queue, change)| Step::Alter { queue, change }),
        1 => Just(Step::DefineProcess),
        1 => Just(Step::DeleteProcess),
        1 => prop_oneof![Just(0), Just(1_000), Just(999_999_999)].prop_map(|ms| Step::TrigInt { ms }),
        1 => prop_oneof![Just(999), Just(1)].prop_map(|ms| Step::AdvanceTime { ms }),
        1 => Just(Step::Restart),
    ]
}

/// Returns the number of test cases, which is 100 times higher with `MQE_TESTS=full`.
fn cases() -> u32 {
    if std::env::var("MQE_TESTS").is_ok_and(|tests| tests == "full") { 10_000 } else { 100 }
}

#[test]
fn trigger_messages_match_model() {
    let config = ProptestConfig { cases: cases(), failure_persistence: None, ..ProptestConfig::default() };
    let triggered = Cell::new(0);
    let sequences = prop::collection::vec(step(), 1..80);
    let result = TestRunner::new(config).run(&sequences, |steps| {
        let (mut model, mut driver) = (Model::new(), Driver::new());
        for (number, step) in steps.iter().enumerate() {
            let expected = model.apply(*step);
            prop_assert_eq!(driver.apply(*step), expected, "step {}: {:?}", number, step);
            let messages = model.trigger_messages();
            for (actual, expected) in driver.trigger_messages().into_iter().zip(&messages) {
                if let Some(actual) = actual {
                    prop_assert_eq!(&actual, expected, "after step {}: {:?}", number, step);
                }
            }
            let (predicted, expected) = (driver.predicted_triggers(), model.predicted_triggers());
            prop_assert_eq!(predicted, expected, "prediction after step {}: {:?}", number, step);
            triggered.set(triggered.get() + messages.iter().filter(|messages| !messages.is_empty()).count());
        }
        prop_assert_eq!(driver.trigger_flags(), model.trigger_flags());
        Ok(())
    });
    result.unwrap_or_else(|error| panic!("{error}"));
    assert!(triggered.get() > 10 * cases() as usize, "too few trigger messages were compared");
}
