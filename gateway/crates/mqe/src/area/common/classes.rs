//! Device classes: the names that belong to each, and the limits and policies that apply to them.
//!
//! Membership is derived from the name and is not stored, so a configuration change needs no migration.

use std::time::Duration;

use super::token::TokenDigest;
use crate::DeviceName;

/// The handling of a new message when the device's queue is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueueFullPolicy {
    /// Delete expired messages to free space, and refuse the new message if there are none.
    ExpiredFirst,
    /// Refuse the new message.
    Reject,
    /// Delete expired messages first, then the oldest messages of the lowest priority.
    DropOldest,
}

/// The limits and policies that apply to each device of a class.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// The maximum number of messages, including those in doubt.
    pub messages_max: u32,
    /// The maximum total size of the messages, in bytes.
    pub bytes_max: u64,
    /// The behaviour when `messages_max` or `bytes_max` is reached.
    pub when_full: QueueFullPolicy,
    /// The maximum age of a message, measured from when it was accepted. An older message expires.
    pub age_max: Option<Duration>,
    /// The maximum time that a message may stay in doubt before it is forcibly removed
    /// (exactly-once.md#gateway-to-device).
    pub in_doubt_age_max: Option<Duration>,
    /// The poison limit: the number of times that a device may return a message for redelivery before it is
    /// dead-lettered.
    pub releases_max: u8,
    /// Whether messages are delivered in arrival order, regardless of priority.
    pub fifo: bool,
    /// The digest of the key that lets a device set its own token.
    pub enrolment_key: Option<TokenDigest>,
}

impl Default for Policy {
    /// Returns the defaults of the `[devices]` section.
    fn default() -> Self {
        Self {
            messages_max: 100_000,
            bytes_max: 1 << 30,
            when_full: QueueFullPolicy::ExpiredFirst,
            age_max: None,
            in_doubt_age_max: Some(Duration::from_secs(7 * 24 * 60 * 60)),
            releases_max: 10,
            fifo: false,
            enrolment_key: None,
        }
    }
}

impl Policy {
    /// Returns the priority at which a message with this priority waits.
    pub(crate) fn priority_of(&self, priority: u8) -> u8 {
        if self.fifo { 0 } else { priority }
    }
}

/// A group of devices whose names match a pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Class {
    /// The name of the class.
    pub name: String,
    /// The pattern for member names, in which `*` matches any characters.
    pub pattern: String,
    /// The policy that applies to each member.
    pub policy: Policy,
    /// The maximum number of messages across all members.
    pub total_messages_max: u64,
    /// The maximum total size of the messages of all members, in bytes.
    pub total_bytes_max: u64,
}

/// The configured classes. A device belongs to the first class whose pattern matches.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Classes {
    /// The classes, in matching order.
    pub named: Vec<Class>,
    /// The policy for devices that belong to no class.
    pub default: Policy,
}

impl Classes {
    /// Returns the index of a device's class in [`Self::named`].
    pub fn index_of(&self, device: &DeviceName) -> Option<usize> {
        let fits = |class: &Class| !device.is_class() && matches(class.pattern.as_bytes(), device.trimmed());
        self.named.iter().position(fits)
    }

    /// Returns the class of a device.
    pub fn class_for(&self, device: &DeviceName) -> Option<&Class> {
        self.named.get(self.index_of(device)?)
    }

    /// Returns the policy that applies to a device.
    pub fn policy(&self, device: &DeviceName) -> Policy {
        if device.is_class() {
            // A class's policy applies only to the members' copies of a message. The original must not age
            // out or be dropped.
            return Policy { fifo: true, ..Policy::default() };
        }
        self.class_for(device).map_or(self.default, |class| class.policy)
    }

    /// Returns the index in [`Self::named`] of the class with this address.
    pub fn index_of_address(&self, address: &DeviceName) -> Option<usize> {
        let name = address.trimmed().strip_prefix(b"/")?;
        self.named.iter().position(|class| class.name.as_bytes() == name)
    }
}

/// Returns whether `name` matches `pattern`, in which `*` matches any characters.
pub fn matches(pattern: &[u8], name: &[u8]) -> bool {
    let pattern = wildcard::WildcardBuilder::new(pattern).without_escape().without_one_metasymbol().build();
    pattern.is_ok_and(|pattern| pattern.is_match(name))
}

#[cfg(test)]
mod tests {
    use super::matches;

    #[test]
    fn matches_wildcard_patterns() {
        let check = |pattern: &str, name: &str| matches(pattern.as_bytes(), name.as_bytes());
        assert!(check("DEV*", "DEV00042"));
        assert!(check("DEV*", "DEV"));
        assert!(!check("DEV*", "XDEV1"));
        assert!(check("*", "ANY"));
        assert!(check("A*B*C", "AxBByC"));
        assert!(!check("A*B*C", "AxC"));
        assert!(check("EXACT", "EXACT"));
        assert!(!check("EXACT", "EXACTLY"));
        assert!(!check("AB*BA", "ABA"));
        assert!(!check("A?", "AB"));
        assert!(check("A\\*", "A\\B"));
    }
}
