//! The queues of the embedded queue manager that a source drains.

use std::sync::Arc;

use mq_wire::QName;
use mqsc::Pattern;

#[derive(Debug, Clone)]
pub(crate) struct SourceQueues {
    pub(crate) main: QName,
    /// The name patterns of further transmission queues.
    pub(crate) further: Arc<[Pattern]>,
}

impl SourceQueues {
    pub(crate) fn only(main: QName) -> Self {
        Self { main, further: Arc::default() }
    }

    /// Returns whether a transmission queue is one of them.
    pub(crate) fn contains(&self, queue: QName) -> bool {
        queue == self.main || self.further.iter().any(|pattern| pattern.matches(queue.into()))
    }
}
