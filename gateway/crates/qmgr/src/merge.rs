//! Takes over messages that another history of the store had on its queues.

use std::collections::BTreeMap;

use mq_wire::{Mqod, OpenOptions, QName, Reason};
use store::{Batch, BodyFile, Commit, DiskSpace, Id, Recovered, RecoveredMessage};

use crate::error::RecordError;
use crate::local::TransactionalPut;
use crate::manager::QueueManager;
use crate::mqi::verb::{Now, Rights};
use crate::object::Definition;
use crate::queue::Directory;
use crate::queue::extra_attributes::ExtraAttributes;
use crate::start::StoredState;

/// The queues of a store that is only read.
#[derive(Debug)]
#[non_exhaustive]
pub struct StoredQueues {
    directory: Directory,
    extra_attributes: BTreeMap<u64, ExtraAttributes>,
    clearing: BTreeMap<u64, Id>,
}

/// The queue on which a message was stored, and the message's attributes that its record does not hold.
#[derive(Debug)]
#[non_exhaustive]
pub struct QueueOrigin {
    /// The queue's name.
    pub queue: QName,
    definition: Definition,
    extra: Option<ExtraAttributes>,
}

impl StoredQueues {
    /// Decodes the queues from a store's keyed state.
    pub fn decode(recovered: &Recovered, now: Now) -> Result<Self, RecordError> {
        let StoredState { directory, extra_attributes, clearing, .. } = StoredState::decode(recovered, now)?;
        Ok(Self { directory, extra_attributes, clearing })
    }

    /// Returns a message's origin, or `None` if its queue was cleared or deleted.
    pub fn origin(&self, message: &RecoveredMessage) -> Option<QueueOrigin> {
        let is_cleared = self.clearing.get(&message.owner.0).is_some_and(|up_to| message.id <= *up_to);
        let definition = self.directory.get(message.owner.0).filter(|_| !is_cleared)?.definition.clone();
        let extra = self.extra_attributes.get(&message.id.as_u64()).copied();
        Some(QueueOrigin { queue: definition.queue_name(), definition, extra })
    }
}

impl QueueManager {
    /// Like [`Self::put_in_unit_with_file`], for a message that was acknowledged already. The descriptor is
    /// stored unchanged, no report is generated, and the queue's limits and PUT(DISABLED) do not apply. The
    /// queue of `origin` is defined if it is missing.
    #[doc(hidden)]
    pub fn merge_message(
        &mut self,
        now: Now,
        put: TransactionalPut,
        file: Option<BodyFile>,
        origin: Option<&QueueOrigin>,
        commit: &mut Commit,
        batch: &mut Batch,
    ) -> Result<(), Reason> {
        let unit = commit.unit.ok_or(Reason::UOW_NOT_AVAILABLE)?;
        if self.disk_space == DiskSpace::Short {
            return Err(Reason::STORAGE_MEDIUM_FULL);
        }
        if let Some(origin) = origin.filter(|origin| self.directory.number(origin.queue).is_none()) {
            let Definition { kind, name, attributes, .. } = origin.definition.clone();
            self.add_definition(now, kind, name, attributes, batch.position(), commit);
        }
        let od = Mqod { object_name: put.queue.into(), object_q_mgr_name: put.q_mgr, ..Mqod::default() };
        let route = self.route(&od, OpenOptions::OUTPUT, Rights::Admin)?;
        self.check_not_model(&route)?;
        let extra = origin.and_then(|origin| origin.extra);
        let (properties, due_ms) = extra.map(|extra| (extra.properties, extra.due_ms)).unwrap_or_default();
        let held =
            self.write_one(now, &route, &put.md, put.body, file, properties, due_ms, Some(unit), batch)?;
        self.hold_until_commit(unit, vec![held], commit);
        Ok(())
    }
}
