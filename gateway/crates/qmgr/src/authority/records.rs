//! Authority records (AUTHREC), and the effective authorities of a user.
//!
//! For the user and for each of the user's groups, the most specific matching profile applies, and the
//! results are combined (IBM MQ, "Profile priorities", "setmqaut"). The result is cached for each user until
//! records or accounts change.
//!
//! # Format
//!
//! Key: `q` `R`, entity type (u8: 0 user, 1 group), length of the profile (u8), the profile, length of the
//! object type's keyword (u8), that keyword, the entity. Value: version (u8, 1), the bits of the [`Granted`]
//! (u32, little-endian).

use std::collections::BTreeMap;
use std::fmt;
use std::ops::BitOr;

use mq_wire::UserId;
use mqsc::{Keyword, Name};
use store::Commit;

use super::granted::{Granted, ObjectType};
use super::{ADMINISTRATORS, Accounts, EVERYBODY, profile};
use crate::error::RecordError;

pub(crate) const PREFIX: &[u8] = b"qR";
const VERSION: u8 = 1;
/// The maximum number of users whose authorities are cached.
const KNOWN_MAX: usize = 10_000;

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
    pub(crate) fn word(&self) -> Keyword {
        match self {
            Self::Principal(_) => Keyword::PRINCIPAL,
            Self::Group(_) => Keyword::GROUP,
        }
    }
}

impl fmt::Display for Entity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}('{}')", self.word(), self.name())
    }
}

/// The identity of an authority record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RecordKey {
    pub(crate) profile: Name,
    pub(crate) of: ObjectType,
    pub(crate) entity: Entity,
}

impl RecordKey {
    fn encode(&self) -> Vec<u8> {
        let (kind, entity) = match &self.entity {
            Entity::Principal(name) => (0, name),
            Entity::Group(name) => (1, name),
        };
        let (object, word) = (self.profile.object(), self.of.0.word());
        let profile = object.0.trimmed();
        // Both lengths fit in a byte, because profiles have at most 48 characters and keywords are shorter.
        let mut key = [PREFIX, &[kind, profile.len() as u8], profile, &[word.len() as u8]].concat();
        key.extend_from_slice(word.as_bytes());
        key.extend_from_slice(entity.as_bytes());
        key
    }

    fn decode(key: &[u8]) -> Option<Self> {
        let (kind, rest) = key.get(2..)?.split_first()?;
        let (length, rest) = rest.split_first()?;
        let (profile, rest) = rest.split_at_checked(usize::from(*length))?;
        let (length, rest) = rest.split_first()?;
        let (word, entity) = rest.split_at_checked(usize::from(*length))?;
        let entity = std::str::from_utf8(entity).ok()?.to_owned();
        Some(Self {
            profile: Name::from(mq_wire::QName(mq_wire::Chars::cut(std::str::from_utf8(profile).ok()?))),
            of: ObjectType(Keyword::from_word(std::str::from_utf8(word).ok()?)?),
            entity: if *kind == 0 { Entity::Principal(entity) } else { Entity::Group(entity) },
        })
    }
}

/// All authority records.
#[derive(Debug, Default)]
pub(crate) struct Authorities {
    records: BTreeMap<RecordKey, Granted>,
    /// The cached authorities of each user. `accounts` is the version of the accounts that they were computed
    /// with.
    known: BTreeMap<UserId, Known>,
    accounts: u64,
}

/// The effective authorities of a user.
#[derive(Debug, Default)]
struct Known {
    administrator: bool,
    /// The records of the user, and of each of the user's groups that has any.
    of: Vec<OfEntity>,
}

impl Known {
    fn granted(&self, of: ObjectType, name: Name) -> Granted {
        if self.administrator {
            return Granted::EVERYTHING;
        }
        self.of.iter().map(|entity| entity.granted(of, name)).fold(Granted::NONE, BitOr::bitor)
    }
}

/// The records of one user or group.
#[derive(Debug, Default)]
struct OfEntity {
    exact: BTreeMap<(ObjectType, Name), Granted>,
    /// The generic profiles, most specific first.
    generic: Vec<(ObjectType, Name, Granted)>,
}

impl OfEntity {
    fn granted(&self, of: ObjectType, name: Name) -> Granted {
        if let Some(granted) = self.exact.get(&(of, name)) {
            return *granted;
        }
        let object = name.object();
        let text = object.0.trimmed();
        let about = |profile: &Name| profile::matches(profile.object().0.trimmed(), text);
        let found = self.generic.iter().find(|(known, profile, _)| *known == of && about(profile));
        found.map_or(Granted::NONE, |(.., granted)| *granted)
    }
}

impl Authorities {
    /// Computes and caches a user's authorities, unless they are already cached.
    pub(crate) fn learn(&mut self, user: UserId, accounts: &dyn Accounts) {
        let version = accounts.version();
        if self.accounts != version || self.known.len() >= KNOWN_MAX {
            self.known.clear();
            self.accounts = version;
        }
        if !self.known.contains_key(&user) {
            let known = self.work_out(user, accounts);
            self.known.insert(user, known);
        }
    }

    fn work_out(&self, user: UserId, accounts: &dyn Accounts) -> Known {
        let name = user.to_string();
        let mut groups = accounts.groups(&user);
        let administrator = name == ADMINISTRATORS || groups.iter().any(|group| group == ADMINISTRATORS);
        groups.push(EVERYBODY.to_owned());
        Known { administrator, of: self.of(Some(&name), &groups) }
    }

    /// Returns the records of a user and of these groups, grouped by entity.
    fn of(&self, user: Option<&str>, groups: &[String]) -> Vec<OfEntity> {
        let mut entities: BTreeMap<&Entity, OfEntity> = BTreeMap::new();
        for (key, granted) in &self.records {
            let concerned = match &key.entity {
                Entity::Principal(principal) => Some(principal.as_str()) == user,
                Entity::Group(group) => groups.contains(group),
            };
            if !concerned {
                continue;
            }
            let of = entities.entry(&key.entity).or_default();
            if profile::is_generic(key.profile.object().0.trimmed()) {
                of.generic.push((key.of, key.profile, *granted));
            } else {
                of.exact.insert((key.of, key.profile), *granted);
            }
        }
        let mut of: Vec<OfEntity> = entities.into_values().collect();
        for entity in &mut of {
            entity.generic.sort_by(|(_, one, _), (_, other, _)| {
                profile::by_specificity(one.object().0.trimmed(), other.object().0.trimmed())
            });
        }
        of
    }

    /// Returns a user's authorities for an object. The user must have been cached with [`Self::learn`].
    pub(crate) fn granted(&self, user: UserId, of: ObjectType, name: Name) -> Granted {
        match self.known.get(&user) {
            Some(known) => known.granted(of, name),
            None => Granted::NONE,
        }
    }

    /// Returns a user's authorities for an object, and computes them if they are not cached.
    pub(crate) fn granted_now(
        &self,
        user: UserId,
        of: ObjectType,
        name: Name,
        accounts: &dyn Accounts,
    ) -> Granted {
        let known = self.known.get(&user).filter(|_| self.accounts == accounts.version());
        known.map_or_else(|| self.work_out(user, accounts).granted(of, name), |known| known.granted(of, name))
    }

    /// Returns the authorities from records that name the user, ignoring the user's groups.
    pub(crate) fn granted_to_user(&self, user: UserId, of: ObjectType, name: Name) -> Granted {
        Known { administrator: false, of: self.of(Some(&user.to_string()), &[]) }.granted(of, name)
    }

    /// Returns the authorities that a group gives its members.
    pub(crate) fn granted_to_group(&self, group: &str, of: ObjectType, name: Name) -> Granted {
        let administrator = group == ADMINISTRATORS;
        Known { administrator, of: self.of(None, &[group.to_owned()]) }.granted(of, name)
    }

    /// Like [`Self::granted`], but includes the right to create objects that `@class` grants.
    pub(crate) fn granted_with_class(&self, user: UserId, of: ObjectType, name: Name) -> Granted {
        let class = Name::from(mq_wire::QName(mq_wire::Chars::cut(CLASS)));
        self.granted(user, of, name) | self.granted(user, of, class)
    }

    /// Returns whether any record names the user.
    pub(crate) fn names(&self, user: UserId) -> bool {
        let is_theirs =
            |key: &RecordKey| matches!(&key.entity, Entity::Principal(name) if *name == user.text());
        self.records.keys().any(is_theirs)
    }

    pub(crate) fn get(&self, key: &RecordKey) -> Option<Granted> {
        self.records.get(key).copied()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&RecordKey, Granted)> {
        self.records.iter().map(|(key, granted)| (key, *granted))
    }

    pub(crate) fn set(&mut self, key: RecordKey, granted: Granted, commit: &mut Commit) {
        let mut value = vec![VERSION];
        value.extend_from_slice(&granted.bits().to_le_bytes());
        commit.set(key.encode(), value);
        self.records.insert(key, granted);
        self.known.clear();
    }

    /// Removes a record, and returns whether it existed.
    pub(crate) fn remove(&mut self, key: &RecordKey, commit: &mut Commit) -> bool {
        let removed = self.records.remove(key).is_some();
        if removed {
            commit.remove(key.encode());
            self.known.clear();
        }
        removed
    }

    /// Loads a record from the store.
    pub(crate) fn recover(&mut self, key: &[u8], value: &[u8]) -> Result<(), RecordError> {
        let shown = || String::from_utf8_lossy(key).into_owned();
        match value.first() {
            Some(&VERSION) => {}
            Some(version) => return Err(RecordError::Version { key: shown(), version: *version }),
            None => return Err(RecordError::Damaged { key: shown(), what: "it is empty" }),
        }
        let bits = value.get(1..5).and_then(|bits| bits.try_into().ok()).map(u32::from_le_bytes);
        let (Some(found), Some(bits)) = (RecordKey::decode(key), bits) else {
            return Err(RecordError::Damaged { key: shown(), what: "it is not an authority record" });
        };
        self.records.insert(found, Granted::from_bits(bits));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_read_back_and_every_truncation_is_refused() {
        for entity in [Entity::Principal("app".to_owned()), Entity::Group("a group".to_owned())] {
            let profile = Name::from(mq_wire::QName(mq_wire::Chars::cut("SYSTEM.**")));
            let key = RecordKey { profile, of: ObjectType::QUEUE, entity };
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
