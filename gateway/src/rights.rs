//! The rights of an operator: a role, and the devices to which it applies.

use std::fmt;
use std::sync::Arc;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use mq_wire::UserId;
use mqe::DeviceName;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};

/// An operator's permission level. Each includes the earlier ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Role {
    /// Reports, lists and MQSC DISPLAY; no message content and no changes
    #[default]
    ReadOnly,
    /// Also pauses and resumes devices, and retries dead letters
    Support,
    /// Everything
    Admin,
}

/// The groups and classes to whose members a role is limited. With none, it covers the whole gateway.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Scope(Arc<[DeviceName]>);

/// A role with its scope.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Grant {
    pub(crate) role: Role,
    pub(crate) scope: Scope,
}

impl Role {
    /// Parses a name in any letter case, with `_` or no separator in place of `-`.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        match name.to_ascii_lowercase().trim() {
            "admin" => Some(Self::Admin),
            "support" => Some(Self::Support),
            "read-only" | "read_only" | "readonly" => Some(Self::ReadOnly),
            _ => None,
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ReadOnly => "read-only",
            Self::Support => "support",
            Self::Admin => "admin",
        })
    }
}

impl<'de> Deserialize<'de> for Role {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::parse(&String::deserialize(deserializer)?).ok_or_else(|| D::Error::custom("unknown role"))
    }
}

impl Scope {
    pub(crate) fn is_limited(&self) -> bool {
        !self.0.is_empty()
    }

    pub(crate) fn is_unlimited(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the addresses of the groups.
    pub(crate) fn groups(&self) -> &[DeviceName] {
        &self.0
    }

    /// Returns whether all members of a group are certain to be in the scope.
    pub(crate) fn covers_group(&self, address: &DeviceName) -> bool {
        self.is_unlimited() || self.0.contains(address)
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.0.iter().map(|address| address.group_name().to_owned()).collect()
    }
}

impl FromIterator<DeviceName> for Scope {
    fn from_iter<I: IntoIterator<Item = DeviceName>>(addresses: I) -> Self {
        Self(std::collections::BTreeSet::from_iter(addresses).into_iter().collect())
    }
}

impl Serialize for Scope {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.names().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Scope {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let names = Vec::<String>::deserialize(deserializer)?;
        names
            .iter()
            .map(|name| parse_group(name).ok_or_else(|| D::Error::custom("invalid group name")))
            .collect()
    }
}

impl Grant {
    pub(crate) fn unlimited(role: Role) -> Self {
        Self { role, scope: Scope::default() }
    }

    /// Combines the grants of one person: the highest role, for all devices to which any grant of that role applies.
    pub(crate) fn combine(grants: &[Self]) -> Option<Self> {
        let role = grants.iter().map(|grant| grant.role).max()?;
        let scopes = || grants.iter().filter(|grant| grant.role == role).map(|grant| &grant.scope);
        if scopes().any(Scope::is_unlimited) {
            return Some(Self::unlimited(role));
        }
        Some(Self { role, scope: scopes().flat_map(Scope::groups).copied().collect() })
    }
}

/// Returns the address of a group or class. As in a device's id, each `-` and `:` stands for `_`, because MQ names have neither.
pub(crate) fn parse_group(name: &str) -> Option<DeviceName> {
    DeviceName::of_class(&name.strip_prefix('/').unwrap_or(name).replace(['-', ':'], "_")).ok()
}

/// Like [`sender_id`], and `admin` for the data directory's token, which has no name.
pub(crate) fn operator_user(operator: Option<&str>) -> UserId {
    sender_id(operator.unwrap_or("admin"))
}

/// Returns the MQ user as which an operator sends. A name that MQ cannot hold is shortened with a digest, because
/// truncating it would give people with similar names each other's rights.
pub(crate) fn sender_id(operator: &str) -> UserId {
    const KEPT_CHARS: usize = 4;
    const USER_ID_BYTES: usize = 12;
    let is_plain = |it: &char| it.is_ascii_graphic() && !matches!(it, '~' | '*');
    if operator.len() <= USER_ID_BYTES && operator.chars().all(|it| is_plain(&it)) {
        return UserId::truncated(operator);
    }
    let start = String::from_iter(operator.chars().take(KEPT_CHARS).take_while(is_plain));
    UserId::truncated(&format!("{start}~{}", BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(operator))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(role: Role, groups: &str) -> Grant {
        Grant { role, scope: groups.split_whitespace().map(|name| parse_group(name).unwrap()).collect() }
    }

    #[test]
    fn highest_role_keeps_only_its_own_groups() {
        let check = |grants: &[Grant], expected| assert_eq!(Grant::combine(grants), expected);
        check(&[], None);
        check(
            &[grant(Role::Support, "south"), grant(Role::Support, "north")],
            Some(grant(Role::Support, "north south")),
        );
        check(&[grant(Role::Support, "north"), grant(Role::Support, "")], Some(grant(Role::Support, "")));
        check(&[grant(Role::ReadOnly, ""), grant(Role::Admin, "north")], Some(grant(Role::Admin, "north")));
    }

    #[test]
    fn similar_names_get_different_users() {
        assert_eq!(sender_id("alexandra.pe"), UserId::truncated("alexandra.pe"));
        let long = sender_id("alexandra.petrova");
        assert!(long.to_string().starts_with("alex~"), "{long}");
        for other in ["alexandra.pe", "alexandra.peters", &long.to_string()] {
            assert_ne!(sender_id(other), long);
        }
    }
}
