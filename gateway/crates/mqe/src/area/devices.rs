//! The table of all devices, indexed by number and by name.
//!
//! There may be a million devices, most of them idle. They are therefore stored in chunks instead of
//! individual allocations, and the name index holds only their numbers.

use std::collections::BTreeMap;

use super::Classes;
use super::device::Device;
use super::usage::{Usage, UsageTotals};
use crate::DeviceName;

/// The number of devices per chunk.
const CHUNK: u32 = 32;
/// The maximum number of devices in one page of the name index.
const PAGE_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Devices {
    /// The devices, keyed by `number / CHUNK`. Numbers are assigned sequentially, so chunks are nearly full.
    chunks: BTreeMap<u32, Box<[Option<Device>]>>,
    names: Vec<NamePage>,
    count: usize,
    /// The usage totals of all devices except `borrowed`.
    pub(super) totals: UsageTotals,
    /// The device that was last borrowed mutably, and so may have changed.
    borrowed: Option<u32>,
}

/// A page of the name index.
#[derive(Debug)]
struct NamePage {
    /// A lower bound for the names in this page.
    lower_bound: DeviceName,
    /// Device numbers, sorted by name. Never empty.
    numbers: Vec<u32>,
}

impl Devices {
    pub(super) fn new(classes: &Classes) -> Self {
        Self { totals: UsageTotals::new(classes), ..Self::default() }
    }

    /// Recomputes the usage totals for a new set of classes. `evicted` returns the number of a device's
    /// offloaded entries.
    pub(super) fn recompute_usage(&mut self, classes: &Classes, evicted: impl Fn(u32) -> usize) {
        let mut totals = UsageTotals::new(classes);
        for device in self.iter_from(0) {
            totals.add(device);
            totals.add_offloaded(&device.name, evicted(device.number));
        }
        (self.totals, self.borrowed) = (totals, None);
    }

    /// Returns the usage of one class, or of all devices if `class` is `None`.
    pub(super) fn usage(&self, class: Option<usize>) -> Usage {
        self.totals.get(class, self.borrowed.and_then(|number| self.get(number)))
    }

    pub(super) fn len(&self) -> usize {
        self.count
    }

    pub(super) fn get(&self, number: u32) -> Option<&Device> {
        self.chunks.get(&(number / CHUNK))?.get((number % CHUNK) as usize)?.as_ref()
    }

    pub(super) fn get_mut(&mut self, number: u32) -> Option<&mut Device> {
        if let Some(borrowed) = self.borrowed.take_if(|borrowed| *borrowed != number)
            && let Some(Some(device)) =
                self.chunks.get(&(borrowed / CHUNK)).map(|chunk| &chunk[(borrowed % CHUNK) as usize])
        {
            self.totals.add(device);
        }
        let device = self.chunks.get_mut(&(number / CHUNK))?.get_mut((number % CHUNK) as usize)?.as_mut()?;
        if self.borrowed.replace(number).is_none() {
            self.totals.subtract(device);
        }
        Some(device)
    }

    /// Returns the number of the device with this name.
    pub(super) fn number(&self, name: &DeviceName) -> Option<u32> {
        let (page, at) = self.find(name).ok()?;
        Some(self.names[page].numbers[at])
    }

    /// Adds a device whose name and number are new.
    pub(super) fn insert(&mut self, device: Device) {
        let (name, number) = (device.name, device.number);
        self.totals.add(&device);
        match self.find(&name) {
            Ok((page, at)) => self.names[page].numbers[at] = number,
            Err((page, at)) => self.insert_name(name, number, page, at),
        }
        let chunk = self.chunks.entry(number / CHUNK).or_insert_with(|| (0..CHUNK).map(|_| None).collect());
        if chunk[(number % CHUNK) as usize].replace(device).is_none() {
            self.count += 1;
        }
    }

    pub(super) fn remove(&mut self, number: u32) -> Option<Device> {
        // `get_mut` subtracts the device from the usage totals, and clearing `borrowed` keeps it from being
        // added back.
        let name = self.get_mut(number)?.name;
        self.borrowed = None;
        if let Ok((page, at)) = self.find(&name) {
            self.names[page].numbers.remove(at);
            if self.names[page].numbers.is_empty() {
                self.names.remove(page);
            }
        }
        let chunk = self.chunks.get_mut(&(number / CHUNK))?;
        let device = chunk[(number % CHUNK) as usize].take()?;
        self.count -= 1;
        if chunk.iter().all(Option::is_none) {
            self.chunks.remove(&(number / CHUNK));
        }
        Some(device)
    }

    /// Iterates in name order over the devices whose names sort after `name`.
    pub(super) fn iter_after(&self, name: Option<&DeviceName>) -> impl Iterator<Item = &Device> + use<'_> {
        let (page, at) = match name.map(|name| self.find(name)) {
            None => (0, 0),
            Some(Ok((page, at))) => (page, at + 1),
            Some(Err(position)) => position,
        };
        let first = self.names.get(page).map_or(&[][..], |page| page.numbers.get(at..).unwrap_or_default());
        let rest = self.names.iter().skip(page + 1).flat_map(|page| page.numbers.iter());
        first.iter().chain(rest).filter_map(|number| self.get(*number))
    }

    /// Iterates in numeric order over the devices from `number` upwards.
    pub(super) fn iter_from(&self, number: u32) -> impl Iterator<Item = &Device> {
        let chunks = self.chunks.range(number / CHUNK..).flat_map(|(_, chunk)| chunk.iter().flatten());
        chunks.filter(move |device| device.number >= number)
    }

    /// Iterates over all devices in numeric order. Do not use this to change their usage, because the totals
    /// would not be updated.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Device> {
        self.chunks.values_mut().flat_map(|chunk| chunk.iter_mut().flatten())
    }

    /// Returns the page and index of a name, or as the error, where it would be inserted.
    fn find(&self, name: &DeviceName) -> Result<(usize, usize), (usize, usize)> {
        let page = self.names.partition_point(|page| page.lower_bound <= *name).saturating_sub(1);
        let numbers = self.names.get(page).map_or(&[][..], |page| &page.numbers);
        let found = numbers.binary_search_by(|number| {
            // Every number in the name index refers to an existing device.
            self.get(*number).map_or(std::cmp::Ordering::Less, |device| device.name.cmp(name))
        });
        found.map(|at| (page, at)).map_err(|at| (page, at))
    }

    fn insert_name(&mut self, name: DeviceName, number: u32, mut page: usize, mut at: usize) {
        let last = page + 1 >= self.names.len();
        let full = self.names.get(page).is_none_or(|found| found.numbers.len() >= PAGE_MAX);
        if full && last && self.names.get(page).is_none_or(|found| at == found.numbers.len()) {
            // Start a new page instead of splitting, so that names inserted in order fill their pages
            // completely.
            self.names.push(NamePage { lower_bound: name, numbers: vec![number] });
            return;
        }
        if full {
            let middle = PAGE_MAX / 2;
            let following = self.names[page].numbers.split_off(middle);
            self.names[page].numbers.shrink_to_fit();
            let lower_bound =
                following.first().and_then(|number| self.get(*number)).map_or(name, |device| device.name);
            self.names.insert(page + 1, NamePage { lower_bound, numbers: following });
            if at > middle {
                (page, at) = (page + 1, at - middle);
            }
        }
        let NamePage { lower_bound, numbers } = &mut self.names[page];
        *lower_bound = (*lower_bound).min(name);
        if numbers.len() == numbers.capacity() {
            numbers.reserve_exact(1 + numbers.len() / 8);
        }
        numbers.insert(at, number);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn name(number: u32) -> DeviceName {
        DeviceName::new(&format!("DEV{number:06}")).unwrap()
    }

    fn check(devices: &Devices, expected: &BTreeMap<DeviceName, u32>) {
        assert_eq!(devices.len(), expected.len());
        assert!(
            devices
                .iter_after(None)
                .map(|device| (device.name, device.number))
                .eq(expected.iter().map(|(a, b)| (*a, *b)))
        );
    }

    #[test]
    fn finds_devices_by_name_and_number() {
        let (mut devices, mut expected) = (Devices::default(), BTreeMap::new());
        // Insert names in ascending, descending and mixed order, then remove every third one.
        let mixed = (0..3_000).map(|number| number * 7_919 % 3_000);
        for (number, name) in (5_000..6_000).chain((3_000..5_000).rev()).chain(mixed).map(name).enumerate() {
            devices.insert(Device::new(name, number as u32));
            expected.insert(name, number as u32);
        }
        check(&devices, &expected);
        assert!(devices.names.iter().all(|page| page.numbers.len() <= PAGE_MAX));
        for number in (0..6_000).filter(|number| number % 3 == 0) {
            let found = devices.number(&name(number)).unwrap();
            assert_eq!(devices.get(found).map(|device| device.name), Some(name(number)));
            assert_eq!(devices.remove(found).map(|device| device.number), expected.remove(&name(number)));
            assert_eq!(devices.number(&name(number)), None);
        }
        check(&devices, &expected);
        for after in [0, 1, 2, 2_999, 3_000, 5_999, 9_999] {
            let following =
                expected.range((std::ops::Bound::Excluded(name(after)), std::ops::Bound::Unbounded));
            assert!(
                devices
                    .iter_after(Some(&name(after)))
                    .map(|device| device.name)
                    .eq(following.map(|(name, _)| *name))
            );
        }
        for number in expected.values() {
            devices.remove(*number);
        }
        assert!(devices.chunks.is_empty() && devices.names.is_empty());
    }

    /// Checks the memory cost per idle device, including allocator overhead.
    #[test]
    fn idle_device_is_small() {
        let mut devices = Devices::default();
        let count = 10_000;
        (0..count).for_each(|number| devices.insert(Device::new(name(number), number)));
        let block = |bytes: usize| (bytes + 8).next_multiple_of(16);
        let chunk = block(CHUNK as usize * size_of::<Option<Device>>());
        // A B-tree node has eleven key and pointer slots, and may be only half full.
        let chunks = devices.chunks.len() * (chunk + 2 * (4 + 16 + 2));
        let names: usize = devices.names.iter().map(|page| block(page.numbers.capacity() * 4)).sum();
        let bytes = chunks + names + devices.names.capacity() * size_of::<NamePage>();
        assert!(bytes <= 161 * count as usize, "{}", bytes as f64 / f64::from(count));
    }
}
