//! The queue manager's monitoring attributes, cached because every call checks them.

use mqsc::{Attribute, Attributes, Keyword};

/// The kinds of monitoring data that the queue manager's attributes enable.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MonitoringSettings {
    /// PERFMEV
    pub(crate) performance: bool,
    /// MONQ
    pub(crate) queue_monitoring: InheritedSetting,
    /// STATMQI
    pub(crate) call_statistics: bool,
    /// STATQ
    pub(crate) queue_statistics: InheritedSetting,
    /// STATCHL, which channels inherit in the same way as queues inherit STATQ.
    pub(crate) channel_statistics: InheritedSetting,
    /// ACCTMQI
    pub(crate) call_accounting: bool,
    /// ACCTQ
    pub(crate) queue_accounting: InheritedSetting,
}

impl MonitoringSettings {
    pub(crate) fn from_attributes(attributes: &Attributes) -> Self {
        let inherited = |attribute| match attributes.keyword(attribute) {
            Some(Keyword::NONE) => InheritedSetting::Never,
            Some(Keyword::OFF) | None => InheritedSetting::Off,
            Some(_) => InheritedSetting::On,
        };
        Self {
            performance: attributes.is(Attribute::PERFMEV, Keyword::ENABLED),
            queue_monitoring: inherited(Attribute::MONQ),
            call_statistics: attributes.is(Attribute::STATMQI, Keyword::ON),
            queue_statistics: inherited(Attribute::STATQ),
            channel_statistics: inherited(Attribute::STATCHL),
            call_accounting: attributes.is(Attribute::ACCTMQI, Keyword::ON),
            queue_accounting: inherited(Attribute::ACCTQ),
        }
    }

    /// Returns whether calls need to be counted at all. A queue can enable counting for itself, unless the
    /// queue manager forbids it.
    pub(crate) fn counts_calls(&self) -> bool {
        self.call_statistics
            || self.call_accounting
            || self.queue_statistics != InheritedSetting::Never
            || self.queue_accounting != InheritedSetting::Never
    }
}

/// A queue manager setting that its queues or channels inherit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InheritedSetting {
    /// NONE: off for every object, regardless of the object's own setting.
    Never,
    /// Off unless an object turns it on.
    Off,
    /// On unless an object turns it off.
    On,
}

impl InheritedSetting {
    /// Returns the effective setting of an object. `own` is the object's own setting, or `None` if it
    /// inherits.
    pub(crate) fn is_on(self, own: Option<bool>) -> bool {
        self != Self::Never && own.unwrap_or(self == Self::On)
    }
}

/// Returns an object's own setting, or `None` if it inherits the queue manager's.
pub(crate) fn own_setting(attributes: &Attributes, attribute: Attribute) -> Option<bool> {
    match attributes.keyword(attribute) {
        None | Some(Keyword::QMGR) => None,
        Some(keyword) => Some(keyword != Keyword::OFF),
    }
}
