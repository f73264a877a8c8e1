//! Adapts the size of a batch to what the queue manager accepts in one unit of work (MAXUMSGS, or the size of
//! its log).

use mq_wire::Reason;

use super::link::LinkError;

/// The number of commits after which a reduced limit is doubled, in case its cause is gone.
const COMMITS_BEFORE_GROWING: u32 = 1000;

/// A learned limit on the messages in a unit of work, applied in addition to the configured one.
#[derive(Debug, Default)]
pub(crate) struct UnitLimit {
    reduced: Option<usize>,
    commits: u32,
    /// Whether the queue manager backed out the last unit of work.
    backed_out: bool,
}

impl UnitLimit {
    /// Returns the lower of `configured` and the learned limit.
    pub(crate) fn apply(&self, configured: usize) -> usize {
        self.reduced.map_or(configured, |reduced| reduced.min(configured))
    }

    /// Records a commit.
    pub(crate) fn record_commit(&mut self) {
        self.backed_out = false;
        self.commits += 1;
        if self.commits == COMMITS_BEFORE_GROWING {
            self.commits = 0;
            self.reduced = self.reduced.and_then(|reduced| reduced.checked_mul(2));
        }
    }

    /// Records why a unit of work with this many messages failed, and halves the limit if the unit was too
    /// large. One back-out can have any cause; a second one in a row suggests a full log.
    pub(crate) fn record_failure(&mut self, source: &str, error: &LinkError, messages: usize) {
        let LinkError::UnitOfWork(reason, _) = error else { return };
        if *reason == Reason::BACKED_OUT && !std::mem::replace(&mut self.backed_out, true) {
            return;
        }
        let messages_max = (messages / 2).max(1);
        (self.reduced, self.commits) = (Some(messages_max), 0);
        tracing::warn!(source, %reason, messages_max, "the queue manager refused a unit of work: using smaller batches");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_halves_on_overflow_and_grows_back() {
        let mut limit = UnitLimit::default();
        let mut fail = |reason, messages| {
            limit.record_failure("hq", &LinkError::UnitOfWork(reason, String::new()), messages);
            limit.apply(50)
        };
        assert_eq!(fail(Reason::BACKED_OUT, 50), 50);
        assert_eq!(fail(Reason::BACKED_OUT, 50), 25);
        assert_eq!(fail(Reason::SYNCPOINT_LIMIT_REACHED, 20), 10);
        assert_eq!(fail(Reason::SYNCPOINT_LIMIT_REACHED, 1), 1);
        (0..COMMITS_BEFORE_GROWING).for_each(|_| limit.record_commit());
        assert_eq!(limit.apply(50), 2);
    }
}
