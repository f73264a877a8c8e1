//! Authority records (AUTHREC), and the effective authorities of a user.
//!
//! For the user and for each of the user's groups, the most specific matching profile applies, and the
//! results are combined (IBM MQ, "Profile priorities", "setmqaut"). The result is cached for each user until
//! records or accounts change.
//!
//! # Format
//!
//! Key: `q` `R`, entity type (u8: 0 user, 1 group), length of the profile (u8), the profile, length of the
//! object type's keyword (u8), that keyword, the entity. Value: version (u8, 1), the bits of the
//! [`AuthoritySet`] (u32, little-endian).

use std::collections::BTreeMap;
use std::fmt;
use std::ops::BitOr;

use mq_wire::UserId;
use mqsc::{Keyword, Name};
use store::Commit;

use super::authority_set::{AuthoritySet, ObjectType};
use super::{ADMINISTRATORS, Accounts, PUBLIC_GROUP, profile};
use crate::error::RecordError;

pub(crate) const PREFIX: &[u8] = b"qR";
const VERSION: u8 = 1;
/// The maximum number of users whose authorities are cached.
const CACHED_USERS_MAX: usize = 10_000;

/// The profile of the queue manager's own records, as MQ shows it.
pub(crate) const SELF: &str = "SELF";
/// The profile that grants the right to create objects of a type (IBM MQ, "@class").
const CLASS: &str = "@class";

/// The user or group that a record applies to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Entity {
    Principal(String),
    Group(String),
}

impl Entity {
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Principal(name) | Self::Group(name) => name,
        }
    }

    /// Returns the ENTTYPE keyword.
    pub(crate) fn keyword(&self) -> Keyword {
        match self {
            Self::Principal(_) => Keyword::PRINCIPAL,
            Self::Group(_) => Keyword::GROUP,
        }
    }
}

impl fmt::Display for Entity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}('{}')", self.keyword(), self.name())
    }
}

/// The identity of an authority record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RecordKey {
    pub(crate) profile: Name,
    pub(crate) object_type: ObjectType,
    pub(crate) entity: Entity,
}

impl RecordKey {
    fn encode(&self) -> Vec<u8> {
        let (kind, entity) = match &self.entity {
            Entity::Principal(name) => (0, name),
            Entity::Group(name) => (1, name),
        };
        let (object, keyword) = (self.profile.object(), self.object_type.0.word());
        let profile = object.0.trimmed();
        // Both lengths fit in a byte, because profiles have at most 48 characters and keywords are shorter.
        let mut key = [PREFIX, &[kind, profile.len() as u8], profile, &[keyword.len() as u8]].concat();
        key.extend_from_slice(keyword.as_bytes());
        key.extend_from_slice(entity.as_bytes());
        key
    }

    fn decode(key: &[u8]) -> Option<Self> {
        let (kind, rest) = key.get(2..)?.split_first()?;
        let (length, rest) = rest.split_first()?;
        let (profile, rest) = rest.split_at_checked(usize::from(*length))?;
        let (length, rest) = rest.split_first()?;
        let (keyword, entity) = rest.split_at_checked(usize::from(*length))?;
        let entity = std::str::from_utf8(entity).ok()?.to_owned();
        Some(Self {
            profile: Name::from(mq_wire::QName(mq_wire::Chars::truncated(
                std::str::from_utf8(profile).ok()?,
            ))),
            object_type: ObjectType(Keyword::from_word(std::str::from_utf8(keyword).ok()?)?),
            entity: if *kind == 0 { Entity::Principal(entity) } else { Entity::Group(entity) },
        })
    }
}

/// All authority records.
#[derive(Debug, Default)]
pub(crate) struct Authorities {
    records: BTreeMap<RecordKey, AuthoritySet>,
    /// The cached authorities of each user. `accounts_version` is the version of the accounts that they were
    /// computed with.
    cache: BTreeMap<UserId, UserAuthorities>,
    accounts_version: u64,
}

/// The effective authorities of a user.
#[derive(Debug, Default)]
struct UserAuthorities {
    administrator: bool,
    /// The records of the user, and of each of the user's groups that has any.
    entities: Vec<EntityAuthorities>,
}

impl UserAuthorities {
    fn granted_authorities(&self, object_type: ObjectType, name: Name) -> AuthoritySet {
        if self.administrator {
            return AuthoritySet::EVERYTHING;
        }
        self.entities
            .iter()
            .map(|entity| entity.granted_authorities(object_type, name))
            .fold(AuthoritySet::NONE, BitOr::bitor)
    }
}

/// The records of one user or group.
#[derive(Debug, Default)]
struct EntityAuthorities {
    exact: BTreeMap<(ObjectType, Name), AuthoritySet>,
    /// The generic profiles, most specific first.
    generic: Vec<(ObjectType, Name, AuthoritySet)>,
}

impl EntityAuthorities {
    fn granted_authorities(&self, object_type: ObjectType, name: Name) -> AuthoritySet {
        if let Some(granted) = self.exact.get(&(object_type, name)) {
            return *granted;
        }
        let object = name.object();
        let text = object.0.trimmed();
        let is_match = |profile: &Name| profile::matches(profile.object().0.trimmed(), text);
        let found =
            self.generic.iter().find(|(known, profile, _)| *known == object_type && is_match(profile));
        found.map_or(AuthoritySet::NONE, |(.., granted)| *granted)
    }
}

impl Authorities {
    /// Computes and caches a user's authorities, unless they are already cached.
    pub(crate) fn cache_user(&mut self, user: UserId, accounts: &dyn Accounts) {
        let version = accounts.version();
        if self.accounts_version != version || self.cache.len() >= CACHED_USERS_MAX {
            self.cache.clear();
            self.accounts_version = version;
        }
        if !self.cache.contains_key(&user) {
            let known = self.compute_for_user(user, accounts);
            self.cache.insert(user, known);
        }
    }

    fn compute_for_user(&self, user: UserId, accounts: &dyn Accounts) -> UserAuthorities {
        let name = user.to_string();
        let mut groups = accounts.groups(&user);
        let administrator = name == ADMINISTRATORS || groups.iter().any(|group| group == ADMINISTRATORS);
        groups.push(PUBLIC_GROUP.to_owned());
        UserAuthorities { administrator, entities: self.entity_authorities(Some(&name), &groups) }
    }

    /// Returns the records of a user and of these groups, grouped by entity.
    fn entity_authorities(&self, user: Option<&str>, groups: &[String]) -> Vec<EntityAuthorities> {
        let mut entities: BTreeMap<&Entity, EntityAuthorities> = BTreeMap::new();
        for (key, granted) in &self.records {
            let applies = match &key.entity {
                Entity::Principal(principal) => Some(principal.as_str()) == user,
                Entity::Group(group) => groups.contains(group),
            };
            if !applies {
                continue;
            }
            let object_type = entities.entry(&key.entity).or_default();
            if profile::is_generic(key.profile.object().0.trimmed()) {
                object_type.generic.push((key.object_type, key.profile, *granted));
            } else {
                object_type.exact.insert((key.object_type, key.profile), *granted);
            }
        }
        let mut object_type: Vec<EntityAuthorities> = entities.into_values().collect();
        for entity in &mut object_type {
            entity.generic.sort_by(|(_, one, _), (_, other, _)| {
                profile::cmp_specificity(one.object().0.trimmed(), other.object().0.trimmed())
            });
        }
        object_type
    }

    /// Returns a user's authorities for an object. The user must have been cached with [`Self::cache_user`].
    pub(crate) fn granted_authorities(
        &self,
        user: UserId,
        object_type: ObjectType,
        name: Name,
    ) -> AuthoritySet {
        match self.cache.get(&user) {
            Some(known) => known.granted_authorities(object_type, name),
            None => AuthoritySet::NONE,
        }
    }

    /// Returns a user's authorities for an object, and computes them if they are not cached.
    pub(crate) fn get_or_compute_authorities(
        &self,
        user: UserId,
        object_type: ObjectType,
        name: Name,
        accounts: &dyn Accounts,
    ) -> AuthoritySet {
        let known = self.cache.get(&user).filter(|_| self.accounts_version == accounts.version());
        known.map_or_else(
            || self.compute_for_user(user, accounts).granted_authorities(object_type, name),
            |known| known.granted_authorities(object_type, name),
        )
    }

    /// Returns the authorities from records that name the user, ignoring the user's groups.
    pub(crate) fn user_record_authorities(
        &self,
        user: UserId,
        object_type: ObjectType,
        name: Name,
    ) -> AuthoritySet {
        UserAuthorities {
            administrator: false,
            entities: self.entity_authorities(Some(&user.to_string()), &[]),
        }
        .granted_authorities(object_type, name)
    }

    /// Returns the authorities that a group gives its members.
    pub(crate) fn group_authorities(&self, group: &str, object_type: ObjectType, name: Name) -> AuthoritySet {
        let administrator = group == ADMINISTRATORS;
        UserAuthorities { administrator, entities: self.entity_authorities(None, &[group.to_owned()]) }
            .granted_authorities(object_type, name)
    }

    /// Like [`Self::granted_authorities`], but includes the right to create objects that `@class` grants.
    pub(crate) fn authorities_including_class(
        &self,
        user: UserId,
        object_type: ObjectType,
        name: Name,
    ) -> AuthoritySet {
        let class = Name::from(mq_wire::QName(mq_wire::Chars::truncated(CLASS)));
        self.granted_authorities(user, object_type, name) | self.granted_authorities(user, object_type, class)
    }

    /// Returns whether any record names the user.
    pub(crate) fn has_principal(&self, user: UserId) -> bool {
        let names_user =
            |key: &RecordKey| matches!(&key.entity, Entity::Principal(name) if *name == user.text());
        self.records.keys().any(names_user)
    }

    pub(crate) fn get(&self, key: &RecordKey) -> Option<AuthoritySet> {
        self.records.get(key).copied()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&RecordKey, AuthoritySet)> {
        self.records.iter().map(|(key, granted)| (key, *granted))
    }

    pub(crate) fn set(&mut self, key: RecordKey, granted: AuthoritySet, commit: &mut Commit) {
        let mut value = vec![VERSION];
        value.extend_from_slice(&granted.bits().to_le_bytes());
        commit.set(key.encode(), value);
        self.records.insert(key, granted);
        self.cache.clear();
    }

    /// Removes a record, and returns whether it existed.
    pub(crate) fn remove(&mut self, key: &RecordKey, commit: &mut Commit) -> bool {
        let removed = self.records.remove(key).is_some();
        if removed {
            commit.remove(key.encode());
            self.cache.clear();
        }
        removed
    }

    /// Loads a record from the store.
    pub(crate) fn recover(&mut self, key: &[u8], value: &[u8]) -> Result<(), RecordError> {
        let key_text = || String::from_utf8_lossy(key).into_owned();
        match value.first() {
            Some(&VERSION) => {}
            Some(version) => return Err(RecordError::Version { key: key_text(), version: *version }),
            None => return Err(RecordError::Damaged { key: key_text(), what: "it is empty" }),
        }
        let bits = value.get(1..5).and_then(|bits| bits.try_into().ok()).map(u32::from_le_bytes);
        let (Some(found), Some(bits)) = (RecordKey::decode(key), bits) else {
            return Err(RecordError::Damaged { key: key_text(), what: "it is not an authority record" });
        };
        self.records.insert(found, AuthoritySet::from_bits(bits));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_round_trip_and_reject_truncation() {
        for entity in [Entity::Principal("app".to_owned()), Entity::Group("a group".to_owned())] {
            let profile = Name::from(mq_wire::QName(mq_wire::Chars::truncated("SYSTEM.**")));
            let key = RecordKey { profile, object_type: ObjectType::QUEUE, entity };
            let bytes = key.encode();
            assert_eq!(RecordKey::decode(&bytes), Some(key));
            // Truncation within the entity name cannot be detected.
            let head = 2 + 1 + 1 + "SYSTEM.**".len() + 1 + "QUEUE".len();
            for length in 0..head {
                assert_eq!(RecordKey::decode(&bytes[..length]), None, "{length}");
            }
        }
        let mut authorities = Authorities::default();
        for value in [&[][..], &[9, 0, 0, 0, 0], &[1, 0]] {
            assert!(authorities.recover(b"qR\0\x01Q\x05QUEUEapp", value).is_err());
        }
    }
}
