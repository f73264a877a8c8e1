//! The parts of long payloads that a device has on its disk, for every protocol.

use std::io;

use bytes::Bytes;
use mqe::frame::download::PayloadSummary;
use sha2::{Digest, Sha256};

use super::Device;
use crate::tests::simulation::context::chance;
use crate::tests::simulation::history::Event;

impl Device {
    /// Returns the offset at which a download continues. The last byte is always fetched.
    pub(super) fn resume_offset(&self, payload: PayloadSummary) -> u32 {
        let stored = self.partial_payloads.borrow().get(&payload.sha256).map_or(0, Vec::len);
        if stored > 0 {
            self.run.record_global(Event::Resumed);
        }
        (stored as u32).min(payload.length - 1)
    }

    /// Stores a range, and returns the payload if that was its last. Often fails, as a link would that never lasts for a whole
    /// message.
    pub(super) fn add_range(
        &self,
        payload: PayloadSummary,
        offset: u32,
        data: &[u8],
    ) -> io::Result<Option<Bytes>> {
        let mut all = self.partial_payloads.borrow_mut();
        let stored = all.entry(payload.sha256).or_default();
        let known =
            stored.len().checked_sub(offset as usize).ok_or_else(|| io::Error::other("it is stored"))?;
        stored.extend_from_slice(data.get(known..).unwrap_or_default());
        if offset + (data.len() as u32) < payload.length {
            let is_cut = known < data.len() && chance(if payload.length < 100_000 { 25 } else { 2 });
            return if is_cut { Err(io::Error::other("the link was cut")) } else { Ok(None) };
        }
        assert_eq!(Sha256::digest(&stored)[..], payload.sha256, "a download does not match its digest");
        Ok(Some(stored.clone().into()))
    }

    pub(super) fn discard_ranges(&self, payload: PayloadSummary) {
        self.partial_payloads.borrow_mut().remove(&payload.sha256);
    }
}
