//! What the attributes of the queue manager ask to be collected, read once: calls look at it all the time.

use mqsc::{Attribute, Attributes, Keyword};

/// See the module's text.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Asked {
    /// PERFMEV
    pub(crate) performance: bool,
    /// MONQ
    pub(crate) monitoring: OfQueues,
    /// STATMQI
    pub(crate) call_statistics: bool,
    /// STATQ
    pub(crate) queue_statistics: OfQueues,
    /// STATCHL, which is to channels what STATQ is to queues.
    pub(crate) channel_statistics: OfQueues,
    /// ACCTMQI
    pub(crate) call_accounting: bool,
    /// ACCTQ
    pub(crate) queue_accounting: OfQueues,
}

impl Asked {
    pub(crate) fn of(attributes: &Attributes) -> Self {
        let of_queues = |attribute| match attributes.keyword(attribute) {
            Some(Keyword::NONE) => OfQueues::Never,
            Some(Keyword::OFF) | None => OfQueues::Off,
            Some(_) => OfQueues::On,
        };
        Self {
            performance: attributes.is(Attribute::PERFMEV, Keyword::ENABLED),
            monitoring: of_queues(Attribute::MONQ),
            call_statistics: attributes.is(Attribute::STATMQI, Keyword::ON),
            queue_statistics: of_queues(Attribute::STATQ),
            channel_statistics: of_queues(Attribute::STATCHL),
            call_accounting: attributes.is(Attribute::ACCTMQI, Keyword::ON),
            queue_accounting: of_queues(Attribute::ACCTQ),
        }
    }

    /// Whether calls are counted at all. A queue may ask by itself, as long as the queue manager does not forbid it.
    pub(crate) fn calls(&self) -> bool {
        self.call_statistics
            || self.call_accounting
            || self.queue_statistics != OfQueues::Never
            || self.queue_accounting != OfQueues::Never
    }
}

/// What the queue manager says for its queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OfQueues {
    /// NONE: of no queue, whatever it says itself.
    Never,
    /// Of those that say so themselves.
    Off,
    /// Of all that do not say otherwise.
    On,
}

impl OfQueues {
    /// What is in force for a queue that says this itself; none: as the queue manager.
    pub(crate) fn is_on(self, own: Option<bool>) -> bool {
        self != Self::Never && own.unwrap_or(self == Self::On)
    }
}

/// What a queue says itself.
pub(crate) fn own(attributes: &Attributes, attribute: Attribute) -> Option<bool> {
    match attributes.keyword(attribute) {
        None | Some(Keyword::QMGR) => None,
        Some(word) => Some(word != Keyword::OFF),
    }
}
