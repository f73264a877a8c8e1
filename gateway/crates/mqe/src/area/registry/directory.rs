//! The table of all recipients, indexed by number and by name. The name index holds only their numbers, to keep an idle
//! device small.

use std::ops::Index;

use super::recipient::Recipient;
use crate::DeviceName;
use crate::area::common::{DeviceNumber, Table};

/// The maximum number of devices in one page of the name index.
const PAGE_MAX: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Directory {
    recipients: Table<Option<Recipient>>,
    names: Vec<NamePage>,
}

/// A page of the name index.
#[derive(Debug)]
struct NamePage {
    /// A lower bound for the names in this page.
    lower_bound: DeviceName,
    /// Device numbers, sorted by name. Never empty.
    numbers: Vec<DeviceNumber>,
}

impl Directory {
    /// Returns the recipient with a number that may be out of date.
    pub(crate) fn get(&self, number: DeviceNumber) -> Option<&Recipient> {
        self.recipients[number].as_ref()
    }

    pub(crate) fn find(&self, name: &DeviceName) -> Option<&Recipient> {
        let (page, at) = self.position(name).ok()?;
        Some(&self[self.names[page].numbers[at]])
    }

    /// Iterates in name order over the recipients whose names sort after `name`.
    pub(crate) fn iter_after(&self, name: Option<&DeviceName>) -> impl Iterator<Item = &Recipient> + use<'_> {
        let (page, at) = match name.map(|name| self.position(name)) {
            None => (0, 0),
            Some(Ok((page, at))) => (page, at + 1),
            Some(Err(position)) => position,
        };
        let first = self.names.get(page).map_or(&[][..], |page| page.numbers.get(at..).unwrap_or_default());
        let rest = self.names.iter().skip(page + 1).flat_map(|page| page.numbers.iter());
        first.iter().chain(rest).map(|number| &self[*number])
    }

    /// Iterates in numeric order over the recipients from `number` upwards.
    pub(crate) fn iter_from(&self, number: DeviceNumber) -> impl Iterator<Item = &Recipient> {
        self.recipients.iter_from(number).flatten()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Recipient> {
        self.iter_from(DeviceNumber::NONE)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Recipient> {
        self.recipients.iter_mut().flatten()
    }

    pub(super) fn get_mut(&mut self, number: DeviceNumber) -> &mut Recipient {
        self.recipients[number].as_mut().unwrap_or_else(|| missing(number))
    }

    /// Adds a recipient, or replaces the one with its name.
    pub(super) fn insert(&mut self, recipient: Recipient) {
        let number = recipient.number;
        match self.position(&recipient.name) {
            Ok((page, at)) => self.names[page].numbers[at] = number,
            Err((page, at)) => self.insert_name(recipient.name, number, page, at),
        }
        self.recipients[number] = Some(recipient);
    }

    pub(super) fn remove(&mut self, number: DeviceNumber) -> Option<Recipient> {
        let (page, at) = self.position(&self.get(number)?.name).ok()?;
        self.names[page].numbers.remove(at);
        if self.names[page].numbers.is_empty() {
            self.names.remove(page);
        }
        self.recipients.take(number, Option::is_none)
    }

    /// Returns the page and index of a name, or as the error, where it would be inserted.
    fn position(&self, name: &DeviceName) -> Result<(usize, usize), (usize, usize)> {
        let page = self.names.partition_point(|page| page.lower_bound <= *name).saturating_sub(1);
        let numbers = self.names.get(page).map_or(&[][..], |page| &page.numbers);
        let found = numbers.binary_search_by(|number| self[*number].name.cmp(name));
        found.map(|at| (page, at)).map_err(|at| (page, at))
    }

    fn insert_name(&mut self, name: DeviceName, number: DeviceNumber, mut page: usize, mut at: usize) {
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
            let lower_bound = self[following[0]].name;
            self.names.insert(page + 1, NamePage { lower_bound, numbers: following });
            if at > middle {
                page += 1;
                at -= middle;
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

/// Returns the recipient with a number that something still refers to, such as a message or a connection. A recipient is
/// removed only after all of those.
impl Index<DeviceNumber> for Directory {
    type Output = Recipient;

    fn index(&self, number: DeviceNumber) -> &Recipient {
        self.get(number).unwrap_or_else(|| missing(number))
    }
}

fn missing(number: DeviceNumber) -> ! {
    unreachable!("{number:?} is in use, but has no recipient")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ops::Bound;

    use super::*;
    use crate::area::common::Classes;
    use crate::area::registry::Kind;

    fn name(number: u32) -> DeviceName {
        DeviceName::new(&format!("DEV{number:06}")).unwrap()
    }

    fn device(name: DeviceName, number: u32) -> Recipient {
        Recipient::new(name, DeviceNumber(number), Kind::new_device(true), &Classes::default())
    }

    fn check(directory: &Directory, expected: &BTreeMap<DeviceName, u32>) {
        assert_eq!(directory.iter().count(), expected.len());
        assert!(directory.iter_after(None).map(|device| (device.name, device.number.0)).eq(expected.clone()));
    }

    #[test]
    fn finds_devices_by_name_and_number() {
        let mut directory = Directory::default();
        let mut expected = BTreeMap::new();
        // Insert names in ascending, descending and mixed order, then remove every third one.
        let mixed = (0..3_000).map(|number| number * 7_919 % 3_000);
        for (number, name) in (0..).zip((5_000..6_000).chain((3_000..5_000).rev()).chain(mixed).map(name)) {
            directory.insert(device(name, number));
            expected.insert(name, number);
        }
        check(&directory, &expected);
        assert!(directory.names.iter().all(|page| page.numbers.len() <= PAGE_MAX));
        for name in (0..6_000).step_by(3).map(name) {
            let number = directory.find(&name).unwrap().number;
            assert_eq!(directory[number].name, name);
            assert_eq!(directory.remove(number).map(|device| device.number.0), expected.remove(&name));
            assert!(directory.find(&name).is_none());
        }
        check(&directory, &expected);
        for after in [0, 1, 2, 2_999, 3_000, 5_999, 9_999].map(name) {
            let following = expected.range((Bound::Excluded(after), Bound::Unbounded)).map(|(name, _)| *name);
            assert!(directory.iter_after(Some(&after)).map(|device| device.name).eq(following));
        }
        for number in expected.values() {
            directory.remove(DeviceNumber(*number));
        }
        assert!(directory.recipients.iter_mut().next().is_none() && directory.names.is_empty());
    }

    /// An idle device may cost at most 300 bytes across the whole process, including its keys in the store.
    #[test]
    fn idle_device_is_small() {
        assert_eq!(size_of::<Option<Recipient>>(), 96);
        let mut directory = Directory::default();
        (0..10_000).for_each(|number| directory.insert(device(name(number), number)));
        let pages: usize = directory.names.iter().map(|page| page.numbers.capacity() * 4).sum();
        assert!(pages + directory.names.capacity() * size_of::<NamePage>() <= 5 * 10_000);
    }
}
