//! The messages of the crash simulation: new bodies, body files, and copies that share a stored body.

use std::sync::Arc;

use bytes::Bytes;

use super::RecordingWatch;
use super::index::message_owner;
use super::world::{CheckResult, World};
use crate::bodies::BodyFile;
use crate::format::group::GroupHeader;
use crate::journal::{Journal, OpenOptions};
use crate::{Batch, Id, NewMessage, ShareableRecord, SharedBody, Store, UnitId};

/// Returns a message's envelope, which compresses well.
pub(super) fn make_envelope(id: Id) -> String {
    format!("{:<90}", id.to_string())
}

fn make_body(seed: u64) -> Bytes {
    let length = (seed.wrapping_mul(2_654_435_761) >> 7) % 6000;
    format!("{seed}/").into_bytes().into_iter().cycle().take(length as usize).collect()
}

impl World {
    /// Adds a message with a new body, or with one of a few that recur as they do in a move.
    pub(super) fn put(&mut self, batch: &mut Batch, unit: Option<UnitId>) -> Id {
        let mut body = make_body(batch.next_id << 8 | u64::from(batch.start() & 0xFF));
        if self.random.one_in(4) {
            body = make_body(1 + u64::from(self.random.below(3)));
            batch.deduplicate_next();
        }
        let file = if self.random.one_in(4) { self.write_file(&body) } else { None };
        self.put_body(batch, unit, body, file)
    }

    /// Adds a message with the body of `original`, sometimes with a header added or removed.
    pub(super) fn put_copy(&mut self, batch: &mut Batch, unit: Option<UnitId>, original: Id) -> Id {
        let (body, location) = (self.bodies[&original].clone(), self.locations[&original]);
        let read = self.journal().body(original, location).read_shareable();
        let (record, shared) = read.ok().map(ShareableRecord::into_parts).unzip();
        if let Some(file) = record.and_then(|record| record.file) {
            return self.put_body(batch, unit, body, Some(file));
        }
        batch.share_body(shared.unwrap_or_else(|| SharedBody::new(body.clone())));
        self.put_offered(batch, unit, &body)
    }

    /// Adds a message whose body has the same end as `offered`.
    pub(super) fn put_offered(&mut self, batch: &mut Batch, unit: Option<UnitId>, offered: &Bytes) -> Id {
        let body = match self.random.below(4) {
            0 => offered.slice(offered.len().min(30)..),
            1 => [b"a new header", &offered[..]].concat().into(),
            _ => offered.clone(),
        };
        self.put_body(batch, unit, body, None)
    }

    /// Writes the second half of a body to a body file. Returns `None` if the write fails.
    fn write_file(&mut self, body: &[u8]) -> Option<BodyFile> {
        let file = self.journal().body_files().write(&body[body.len() / 2..]).ok();
        self.coverage.files += u32::from(file.is_some());
        file
    }

    fn put_body(
        &mut self,
        batch: &mut Batch,
        unit: Option<UnitId>,
        body: Bytes,
        file: Option<BodyFile>,
    ) -> Id {
        // The envelope contains the id, which the batch only assigns later. Predict the id here and check it
        // below.
        let id = Id::new(batch.start(), batch.next_id);
        let message = NewMessage {
            unit,
            owner: message_owner(id),
            order: None,
            priority: 4,
            persistent: true,
            expiry_ms: 0,
            tags: [1, 2],
            envelope: make_envelope(id).into(),
            body: body.clone(),
            file,
        };
        let stored = match self.random.below(3) {
            0 => batch.message(message),
            n => batch.packed_message(message, 20 * (n as usize - 1)),
        };
        assert_eq!(stored.id, id);
        let (planned, message) = batch.find(id).unwrap();
        let place = batch.body_place(planned, message);
        self.coverage.shared += u32::from(place.is_some_and(|place| place.tail.end <= stored.place.offset));
        self.locations.insert(id, stored.place);
        self.bodies.insert(id, body);
        id
    }
}

/// Kills a store whose last batch refers many times to an earlier body, and starts it on a full disk. The start
/// group must be no larger than that batch was counted.
pub(super) fn check_full_disk_start(seed: u64) -> CheckResult {
    let mut world = World::new(seed);
    let files = world.files.clone();
    let options = OpenOptions {
        index: false,
        segment_bytes: 0,
        ..OpenOptions::new("", Arc::<RecordingWatch>::default())
    };
    let open = || Journal::open_inline(Arc::new(files.clone()), &options);
    world.journal = Some(Box::new(open()?.0));
    let body = Bytes::from_iter((0..10_000 + seed * 997 % 10_000).map(|at| (at * at / 7) as u8));
    let mut batch = world.journal().begin();
    let original = world.put_body(&mut batch, None, body.clone(), None);
    world.journal().submit(batch);
    world.journal().process_jobs_inline();
    let (mut batch, location) = (world.journal().begin(), world.locations[&original]);
    batch.share_body(world.journal().body(original, location).read_shareable()?.into_parts().1);
    for _ in 0..40 {
        world.put_body(&mut batch, None, body.clone(), None);
    }
    let counted = batch.bytes();
    world.journal().submit(batch);
    world.journal().process_jobs_inline();
    world.journal = None;
    files.kill();
    files.set_free_space(Some(0));
    let (journal, recovered) = open()?;
    let (start_group, _) = GroupHeader::decode(&files.content("journal/00000002.seg").unwrap()).unwrap();
    let is_intact = |id, place| journal.body(id, place).read().is_ok_and(|record| record.body == body);
    let intact = recovered.messages.iter().filter(|message| is_intact(message.id, message.place)).count();
    if (intact, start_group.records) != (41, 40) || start_group.payload_length as usize > counted {
        return Err(
            format!("{intact} messages are intact, and {counted} bytes became {start_group:?}").into()
        );
    }
    Ok(())
}

#[test]
fn start_on_full_disk_copies_shared_body_once() {
    (1..4).for_each(|seed| check_full_disk_start(seed).unwrap());
}
