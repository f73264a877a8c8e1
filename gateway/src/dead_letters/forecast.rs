//! Predicts whether a queue manager would accept a message, without putting it. Opens the destination as a
//! put would, and inquires about the queue that it resolves to.

use std::collections::HashMap;

use mq_client::{ClientError, Connection};
use mq_wire::{CloseOptions, Mqod, ObjectName, OpenOptions, QMgrName, Reason, Selector};

/// The remaining capacity of each queue after the puts predicted so far.
#[derive(Debug, Default)]
pub(super) struct PutPredictor(HashMap<ObjectName, Capacity>);

#[derive(Debug, Clone, Copy)]
struct Capacity {
    inhibited: bool,
    free_slots: i64,
    length_max: usize,
}

impl PutPredictor {
    /// Returns the reason why a put of `length` bytes would be refused, or `None` if it would succeed.
    pub(super) async fn predict_put(
        &mut self,
        connection: &mut Connection,
        od: Mqod,
        as_user: bool,
        length: usize,
    ) -> Result<Option<String>, ClientError> {
        match self.check(connection, od, as_user, length).await {
            Ok(reason) => Ok(reason.map(|reason| reason.to_string())),
            Err(error) if error.is_broken() => Err(error),
            Err(refused) => Ok(Some(refused.reason().to_string())),
        }
    }

    async fn check(
        &mut self,
        connection: &mut Connection,
        od: Mqod,
        as_user: bool,
        length: usize,
    ) -> Result<Option<Reason>, ClientError> {
        let is_local = od.object_q_mgr_name.is_blank() || od.object_q_mgr_name == connection.qmgr_name();
        let named = od.object_name;
        let mut options = OpenOptions::OUTPUT | OpenOptions::PASS_ALL_CONTEXT | OpenOptions::RESOLVE_LOCAL_Q;
        options.set(OpenOptions::ALTERNATE_USER_AUTHORITY, as_user);
        let opened = connection.open(Mqod { version: 3, ..od }, options).await?;
        connection.close(opened.handle, CloseOptions::empty()).await?;
        let resolved = opened.od.resolved_q_name;
        // An alias or a remote queue can be inhibited too.
        if is_local && named != resolved && self.capacity(connection, named).await?.inhibited {
            return Ok(Some(Reason::PUT_INHIBITED));
        }
        let capacity = self.capacity(connection, resolved).await?;
        Ok(match capacity {
            Capacity { inhibited: true, .. } => Some(Reason::PUT_INHIBITED),
            _ if length > capacity.length_max => Some(Reason::MSG_TOO_BIG_FOR_Q),
            Capacity { free_slots: ..=0, .. } => Some(Reason::Q_FULL),
            _ => {
                capacity.free_slots -= 1;
                None
            }
        })
    }

    async fn capacity(
        &mut self,
        connection: &mut Connection,
        queue: ObjectName,
    ) -> Result<&mut Capacity, ClientError> {
        let unknown = Capacity { inhibited: false, free_slots: i64::MAX, length_max: usize::MAX };
        let capacity = match self.0.get(&queue) {
            Some(capacity) => *capacity,
            None => match inquire(connection, queue).await {
                Ok(capacity) => capacity.unwrap_or(unknown),
                Err(error) if error.is_broken() => return Err(error),
                // The user may be authorized to put but not to inquire.
                Err(_) => unknown,
            },
        };
        Ok(self.0.entry(queue).or_insert(capacity))
    }
}

async fn inquire(connection: &mut Connection, queue: ObjectName) -> Result<Option<Capacity>, ClientError> {
    let od = Mqod { object_name: queue, object_q_mgr_name: QMgrName::BLANK, ..Mqod::default() };
    let handle = connection.open(od, OpenOptions::INQUIRE).await?.handle;
    let selectors = [
        Selector::IA_INHIBIT_PUT,
        Selector::IA_MAX_Q_DEPTH,
        Selector::IA_CURRENT_Q_DEPTH,
        Selector::IA_MAX_MSG_LENGTH,
    ];
    let found = connection.inquire(handle, selectors.to_vec(), 0).await;
    connection.close(handle, CloseOptions::empty()).await?;
    let [inhibit, depth_max, depth, length_max] = found?.ints[..] else { return Ok(None) };
    // MQINQ returns -1 for an attribute that does not apply to the queue's type.
    let free_slots = if depth_max < 0 { i64::MAX } else { i64::from(depth_max) - i64::from(depth) };
    Ok(Some(Capacity {
        inhibited: inhibit == 1,
        free_slots,
        length_max: usize::try_from(length_max).unwrap_or(usize::MAX),
    }))
}
