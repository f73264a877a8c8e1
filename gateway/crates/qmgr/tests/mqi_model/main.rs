//! Model test of the queue manager. It runs random MQI calls on several connections, with crashes, and
//! compares the results with a simple in-memory queue manager that was written from IBM's documentation
//! alone. A seed gives the same calls on every platform.
//!
//! Environment variables:
//! - `MQI_MODEL_SEEDS`: the number of seeds (default 4, or 200 with `MQE_TESTS=full`).
//! - `MQI_MODEL_FIRST`: the first seed (default 1).
//! - `MQI_MODEL_FEATURES`: features to enable or disable; see `generate::Features`.
//! - `MQI_MODEL_AUDIT`: the number of calls between checks of all queues (default 1,000).
//! - `MQI_MODEL_SHOWN`: the number of preceding calls to print for a mismatch (default 20).

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a panic is an ordinary test failure"
)]

mod adapter;
mod calls;
mod compare;
mod generate;
mod model;

use calls::value::SEL_DEPTH;
use calls::{Call, Outcome, Output, Retrieved, Step};
use compare::{DifferentialRunner, env_number};
use generate::{Features, Generator};
use model::Model;

/// Runs the model alone, to check that it handles every call and that the interesting reason codes occur.
#[test]
fn generator_covers_expected_reason_codes() {
    let mut seen = std::collections::BTreeMap::<i32, usize>::new();
    for seed in 1..=10 {
        let mut model = Model::new(generate::settings(), generate::definitions());
        let mut generator = Generator::new(seed, Features::ALL);
        for _ in 0..5000 {
            let call = generator.next(&model);
            let step = model.apply(&call);
            *seen.entry(step.outcome.reason).or_default() += 1;
        }
    }
    println!("reasons of 50,000 calls: {seen:?}");
    let expected_reasons = [
        0, 2001, 2016, 2024, 2033, 2034, 2042, 2045, 2051, 2052, 2053, 2055, 2079, 2080, 2082, 2085, 2087,
        2185, 2209, 2241, 2242, 2245,
    ];
    for reason in expected_reasons {
        assert!(seen.contains_key(&reason), "no call ended with {reason}");
    }
}

/// Returns the seeds to run: `MQI_MODEL_SEEDS` of them, starting at `MQI_MODEL_FIRST`.
fn seeds() -> std::ops::RangeInclusive<u64> {
    let is_full_run = std::env::var("MQE_TESTS").is_ok_and(|tests| tests == "full");
    let first = env_number("MQI_MODEL_FIRST", 1) as u64;
    let count = env_number("MQI_MODEL_SEEDS", if is_full_run { 200 } else { 4 }) as u64;
    first..=first + count - 1
}

/// Returns `Features::IMPLEMENTED` with the changes from `MQI_MODEL_FEATURES`.
fn features() -> Features {
    Features::IMPLEMENTED.changed(&std::env::var("MQI_MODEL_FEATURES").unwrap_or_default())
}

#[test]
fn random_calls_match_model() {
    let seeds = seeds();
    let features = features();
    println!("seeds {seeds:?}, 5,000 calls each, {features:?}");
    for seed in seeds {
        if let Err(text) = DifferentialRunner::new(seed, features).run(5000, &mut |_, _| {}) {
            panic!("{text}");
        }
    }
}

/// Corrupts a step if the fault applies to it, and returns whether it did.
type FaultInjector = Box<dyn FnMut(&Call, &mut Step) -> bool>;

/// The comparison must detect each kind of injected fault. Each fault corrupts the first outcome to which it
/// applies.
#[test]
fn comparison_detects_injected_faults() {
    let mut injectors: Vec<(&str, FaultInjector)> = vec![
        (
            "a message is lost",
            Box::new(|_, step| match &step.outcome.output {
                Output::Retrieved(_) => {
                    step.outcome = Outcome::failed(2033);
                    true
                }
                _ => false,
            }),
        ),
        (
            "a message has different data",
            Box::new(|_, step| {
                modify_retrieved(step, |got| match got.data.bytes.0.first_mut() {
                    Some(byte) => {
                        *byte ^= 1;
                        true
                    }
                    None => false,
                })
            }),
        ),
        (
            "the backout count is one too high",
            Box::new(|_, step| {
                modify_retrieved(step, |got| {
                    got.md.backout += 1;
                    true
                })
            }),
        ),
        (
            "two messages have one id",
            Box::new({
                let mut before = None;
                move |_, step| match &mut step.outcome.output {
                    Output::Put { msg_id, .. } => {
                        let first = *before.get_or_insert(*msg_id);
                        let other = first != *msg_id;
                        *msg_id = first;
                        other
                    }
                    _ => false,
                }
            }),
        ),
        (
            "the depth is one too low",
            Box::new(|call, step| match &mut step.outcome.output {
                Output::Values(values) if matches!(call, Call::Inquire { selectors, .. } if selectors[0] == SEL_DEPTH) =>
                {
                    values[0] -= 1;
                    true
                }
                _ => false,
            }),
        ),
        (
            "a full queue accepts a put",
            Box::new(|_, step| {
                let full = step.outcome.reason == 2053;
                if full {
                    (step.outcome.cc, step.outcome.reason) = (0, 0);
                }
                full
            }),
        ),
        ("a waiting call is not woken", Box::new(|_, step| step.woken.pop().is_some())),
        (
            "another call is woken too",
            Box::new(|_, step| {
                let woken = step.woken.first().cloned();
                step.woken.extend(woken.map(|(conn, outcome)| (conn + 1, outcome)));
                !step.woken.is_empty()
            }),
        ),
        (
            "a warning is reported as success",
            Box::new(|_, step| {
                let warning = step.outcome.cc == 1;
                if warning {
                    step.outcome.cc = 0;
                }
                warning
            }),
        ),
    ];
    for (description, inject) in &mut injectors {
        let mut injected = false;
        let mut fault = |call: &Call, step: &mut Step| injected = injected || inject(call, step);
        let found = DifferentialRunner::new(1, Features::IMPLEMENTED).run(5000, &mut fault);
        assert!(injected, "{description}: the fault was never injected");
        let text = found.expect_err(description).to_string();
        assert!(
            text.starts_with("seed 1 step ") && text.contains("\nexpected ") && text.contains("\ncame "),
            "{text}"
        );
    }
}

fn modify_retrieved(step: &mut Step, change: impl FnOnce(&mut Retrieved) -> bool) -> bool {
    if let Output::Retrieved(got) = &mut step.outcome.output { change(got) } else { false }
}
