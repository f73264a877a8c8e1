//! Compares random replacements and cancellations with a model, amid offloading, compaction and crashes.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

const DEVICES: usize = 20;

/// The key and state of each copy, by message number and device.
#[derive(Default)]
struct Model(BTreeMap<(u32, usize), (u8, CopyState)>);

impl Model {
    fn end(&mut self, outcome: CopyState, selects: impl Fn(u32, usize, u8) -> bool) {
        for ((number, device), (key, state)) in &mut self.0 {
            if *state == Waiting && selects(*number, *device, *key) {
                *state = outcome;
            }
        }
    }

    fn add(&mut self, number: u32, device: usize, key: u8) {
        self.end(Replaced, |_, other, other_key| (other, other_key) == (device, key));
        self.0.insert((number, device), (key, Waiting));
    }

    fn states(&self, number: u32) -> Vec<CopyState> {
        self.0.range((number, 0)..(number + 1, 0)).map(|(_, (_, state))| *state).collect()
    }

    fn queue(&self, device: usize) -> Vec<u32> {
        let waiting = self.0.iter().filter(|((_, other), (_, state))| *other == device && *state == Waiting);
        waiting.map(|((number, _), _)| *number).collect()
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn records_and_queues_match_model(steps in prop::collection::vec((0..12, 0..3usize, 0..3u8, 1..5u32), 40)) {
        let (mut pair, mut model) = (fleet(DEVICES), Model::default());
        for (number, (action, device, key, back)) in (5..).zip(steps) {
            let message = version(number, &key.to_string());
            match action {
                0..=1 => {
                    pair.send(all(), &[message]);
                    (0..DEVICES).for_each(|device| model.add(number, device, key));
                }
                2..=3 => {
                    pair.send(device_name(device), &[message]);
                    model.add(number, device, key);
                }
                4..=5 if !model.states(number - back).is_empty() => {
                    pair.cancel(number - back);
                    model.end(Cancelled, |other, _, _| other == number - back);
                }
                6 => {
                    pair.turn(|area, _, batch, _| area.clear(&device_name(device), batch)).unwrap();
                    model.end(Discarded, |_, other, _| other == device);
                }
                7 => {
                    // The crash loses this message, and so it replaces nothing.
                    pair.offer(device_name(device), &message).unwrap();
                    if back == 1 {
                        pair.offloaded = Some(BTreeMap::new());
                    }
                    pair.crash_gateway();
                }
                8 => pair.compact(|at| at % 3 == device),
                9 => prop_assert_eq!(pair.loaded_queue(device), model.queue(device)),
                _ => pair.wait_until_offloaded(),
            }
            pair.run_for(0);
            for number in 0..=number {
                prop_assert_eq!(pair.states(number), model.states(number));
            }
            for (device, view) in pair.area.devices(None).enumerate() {
                prop_assert_eq!((view.waiting, view.bytes == 0), (model.queue(device).len(), view.waiting == 0));
            }
        }
        (0..45).filter(|number| !model.states(*number).is_empty()).for_each(|number| pair.cancel(number));
        [1, 600, RETENTION_S].into_iter().for_each(|seconds| pair.run_for(seconds));
        let keys = pair.disk.values(b"dJ").len() + pair.disk.values(b"dj").len();
        prop_assert_eq!((pair.stored_messages(), pair.area.bytes(), keys), (0, 0, 0));
    }
}
