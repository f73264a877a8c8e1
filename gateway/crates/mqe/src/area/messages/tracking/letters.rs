//! Moves the records of dead letters with their slots, so that a retry finds them at the member that it reaches.

use bytes::{Buf, BufMut, Bytes};
use store::Batch;

use super::handover::{read_moving_record, unused_id, write_moving_record};
use super::intake::NewRecord;
use super::record::{CopyRef, CopyState, DeviceCopy, Origin, Record};
use super::refused::number_of;
use crate::DeviceName;
use crate::area::common::DeviceNumber;
use crate::area::messages::{Messages, Transaction};
use crate::area::registry::Registry;
use crate::slots::SlotSet;

/// The maximum number of copies that are encoded together.
const PAGE_COPIES_MAX: usize = 500;

impl Record {
    pub(super) fn absent_device(&self) -> Option<DeviceName> {
        self.extras.as_ref()?.absent_device
    }
}

impl Messages {
    /// Encodes the dead-lettered copies of the devices in these slots as pages, and counts them as moved.
    pub(crate) fn export_letters(&mut self, registry: &Registry, slots: &SlotSet) -> Vec<Bytes> {
        let letters = self.tracking.records.dead_lettered().filter_map(|(number, at, record)| {
            let device = registry.last_name(number).or(record.absent_device()).unwrap_or(record.address);
            (!device.is_class() && slots.covers(&device)).then_some((device, at))
        });

        let mut pages = Vec::new();
        for letters in Vec::from_iter(letters).chunks(PAGE_COPIES_MAX) {
            let mut page = Vec::new();
            for (device, at) in letters {
                self.export_letter(*device, *at, &mut page);
            }
            pages.push(page.into());
        }
        pages
    }

    fn export_letter(&mut self, device: DeviceName, at: CopyRef, page: &mut Vec<u8>) {
        let tracking = &mut self.tracking;
        let Some(record) = tracking.records.get(at.record) else { return };
        // Its retry returns to the hub's schedule, where its device will have no number.
        if record.is_due_after(self.now.wall_ms) && tracking.is_refusal(at, record) {
            return tracking.records.update(at, |copy| copy.number = DeviceNumber::NONE);
        }

        let mut moving = tracking.moving_record(at, record, true);
        moving.record.is_cancelled |= tracking.requests.is_cancelling(record.msg_id);
        // It stays a refusal, unless a summary waits for it as an imported copy.
        if tracking.is_refusal(at, record) && moving.reply.is_empty() {
            moving.record.origin = Origin::Local;
        }
        page.put_u8(device.trimmed().len() as u8);
        page.put_slice(device.trimmed());
        write_moving_record(&moving, page);
        tracking.records.update(at, |copy| copy.state = CopyState::Moved);
    }

    /// Adds the copies of a page. Returns `false` if some are unreadable.
    pub(crate) fn import_letters(
        &mut self,
        registry: &Registry,
        mut page: &[u8],
        tx: &mut Transaction,
        batch: &mut Batch,
    ) -> bool {
        while !page.is_empty() && self.tracking.is_enabled() {
            let Some((device, mut new)) = read_letter(&mut page) else { return false };
            let number = number_of(device, registry);
            new.record.extras.get_or_insert_default().absent_device =
                (number == DeviceNumber::NONE).then_some(device);
            let id = unused_id(number, tx, batch);
            let record = self.tracking.join_or_insert_record(id, new, tx);
            let copy = DeviceCopy { number, state: CopyState::DeadLettered, ..DeviceCopy::default() };
            self.tracking.records.append(record, None, copy);
        }
        true
    }
}

fn read_letter(page: &mut &[u8]) -> Option<(DeviceName, NewRecord)> {
    let length = usize::from(page.try_get_u8().ok()?);
    let device = DeviceName::from_stored(page.split_off(..length)?)?;
    Some((device, read_moving_record(page)?))
}
