//! The queue manager's monitoring attributes, cached because every call checks them.

use mqsc::{Attribute, Attributes, Keyword};

/// The kinds of monitoring data that the queue manager's attributes enable.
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
    /// STATCHL, which channels inherit in the same way as queues inherit STATQ.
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

    /// Returns whether calls need to be counted at all. A queue can enable counting for itself, unless the
    /// queue manager forbids it.
    pub(crate) fn calls(&self) -> bool {
        self.call_statistics
            || self.call_accounting
            || self.queue_statistics != OfQueues::Never
            || self.queue_accounting != OfQueues::Never
    }
}

/// A queue manager setting that its queues or channels inherit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OfQueues {
    /// NONE: off for every object, regardless of the object's own setting.
    Never,
    /// Off unless an object turns it on.
    Off,
    /// On unless an object turns it off.
    On,
}

impl OfQueues {
    /// Returns the effective setting of an object. `own` is the object's own setting, or `None` if it
    /// inherits.
    pub(crate) fn is_on(self, own: Option<bool>) -> bool {
        self != Self::Never && own.unwrap_or(self == Self::On)
    }
}

/// Returns an object's own setting, or `None` if it inherits the queue manager's.
pub(crate) fn own(attributes: &Attributes, attribute: Attribute) -> Option<bool> {
    match attributes.keyword(attribute) {
        None | Some(Keyword::QMGR) => None,
        Some(word) => Some(word != Keyword::OFF),
    }
}
