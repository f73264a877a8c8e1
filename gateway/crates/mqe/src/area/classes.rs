//! Classes of devices: which names belong to one, and the limits and policies that hold for them.
//!
//! Membership follows from the name and is not stored, so a changed configuration needs no migration.

use std::time::Duration;

use super::TokenDigest;
use crate::DeviceName;

/// What happens to a message for a device that is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WhenFull {
    /// Expired messages make room; if there are none it is refused.
    ExpiredFirst,
    /// It is refused.
    Reject,
    /// Expired messages make room, then the oldest of the lowest priority.
    DropOldest,
}

/// What holds for each device of a class.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// Most messages, those in doubt included.
    pub messages_max: u32,
    /// Most bytes.
    pub bytes_max: u64,
    /// What happens beyond these two.
    pub when_full: WhenFull,
    /// A message expires at the latest so long after it was taken in.
    pub age_max: Option<Duration>,
    /// A message that is in doubt for so long is ended by force (exactly-once.md#gateway-to-device).
    pub in_doubt_age_max: Option<Duration>,
    /// The poison limit: a message that is released so often is a dead letter.
    pub releases_max: u8,
    /// Messages are handed out as they came, whatever their priority.
    pub fifo: bool,
    /// The key with which a device may give itself a token.
    pub enrolment_key: Option<TokenDigest>,
}

impl Default for Policy {
    /// The defaults of the `[devices]` section.
    fn default() -> Self {
        Self {
            messages_max: 100_000,
            bytes_max: 1 << 30,
            when_full: WhenFull::ExpiredFirst,
            age_max: None,
            in_doubt_age_max: Some(Duration::from_secs(7 * 24 * 60 * 60)),
            releases_max: 10,
            fifo: false,
            enrolment_key: None,
        }
    }
}

/// Devices whose names fit a pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Class {
    /// Its name.
    pub name: String,
    /// Its members; `*` stands for any characters.
    pub pattern: String,
    /// What holds for each of them.
    pub policy: Policy,
    /// Most messages of all of them together.
    pub total_messages_max: u64,
    /// Most bytes of all of them together.
    pub total_bytes_max: u64,
}

/// All classes. A device belongs to the first that fits.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Classes {
    /// In the order in which they are tried.
    pub named: Vec<Class>,
    /// For devices of no class.
    pub default: Policy,
}

impl Classes {
    /// Where the class of a device stands in [`Self::named`].
    pub fn index_of(&self, device: &DeviceName) -> Option<usize> {
        let fits = |class: &Class| !device.is_class() && matches(class.pattern.as_bytes(), device.trimmed());
        self.named.iter().position(fits)
    }

    /// The class of a device.
    pub fn of(&self, device: &DeviceName) -> Option<&Class> {
        self.named.get(self.index_of(device)?)
    }

    /// What holds for a device.
    pub fn policy(&self, device: &DeviceName) -> Policy {
        if device.is_class() {
            // The policy of the members is for their copies: the original must neither age nor be displaced.
            return Policy { fifo: true, ..Policy::default() };
        }
        self.of(device).map_or(self.default, |class| class.policy)
    }

    /// Where the class with this address stands in [`Self::named`].
    pub fn addressed(&self, address: &DeviceName) -> Option<usize> {
        let name = address.trimmed().strip_prefix(b"/")?;
        self.named.iter().position(|class| class.name.as_bytes() == name)
    }
}

/// Whether the name fits a pattern in which `*` stands for any characters.
pub fn matches(pattern: &[u8], name: &[u8]) -> bool {
    let pattern = wildcard::WildcardBuilder::new(pattern).without_escape().without_one_metasymbol().build();
    pattern.is_ok_and(|pattern| pattern.is_match(name))
}

#[cfg(test)]
mod tests {
    use super::matches;

    #[test]
    fn patterns() {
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
