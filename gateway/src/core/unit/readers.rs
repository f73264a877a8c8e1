//! Wakes the tasks that drain the outboxes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use mq_wire::QMgrName;
use tokio::sync::{Notify, oneshot};

#[derive(Debug)]
pub(in crate::core) struct OutboxReaders {
    tasks: BTreeMap<String, Arc<OutboxShared>>,
    /// The requests that wait for an entry, by the name of their outbox. Dropping a sender wakes its request.
    pulls: BTreeMap<String, oneshot::Sender<()>>,
}

impl OutboxReaders {
    pub(in crate::core) fn new(tasks: BTreeMap<String, Arc<OutboxShared>>) -> Self {
        Self { tasks, pulls: BTreeMap::new() }
    }

    /// Returns a channel that closes when the outbox may have new entries.
    pub(in crate::core) fn watch(&mut self, outbox: String) -> oneshot::Receiver<()> {
        let (waker, changed) = oneshot::channel();
        self.pulls.insert(outbox, waker);
        changed
    }

    pub(in crate::core) fn wake(&mut self, outbox: &str) {
        self.pulls.remove(outbox);
        if let Some(task) = self.tasks.get(outbox) {
            task.wakeup.notify_one();
        }
    }

    pub(in crate::core) fn wake_pulls(&mut self) {
        self.pulls.clear();
    }
}

/// The state shared between the core and an outbox task.
#[derive(Debug, Default)]
pub(crate) struct OutboxShared {
    /// Notified when the outbox has new work.
    pub(crate) wakeup: Notify,
    /// Whether device puts are refused because the source is stopped.
    pub(crate) closed: AtomicBool,
    /// Whether the response to a device's put waits until the remote queue manager has the message.
    pub(crate) put_wait: bool,
    /// The queue manager name that the configuration requires, if any.
    pub(crate) q_mgr: Option<QMgrName>,
    /// Whether the source starts with the service.
    pub(crate) auto_start: bool,
}
