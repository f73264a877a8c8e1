//! SET CHLAUTH, SET AUTHREC and DELETE AUTHREC. Each command adds, changes or removes records durably and
//! atomically.

use mqsc::{
    Amq, Attribute, Attributes, Keyword, Name, ObjectKind, RecordAction, Refusal, SetAuthority,
    SetChannelAuth, Value,
};
use store::Commit;

use super::authority_set::{AuthoritySet, ObjectType};
use super::channels::{self, ChannelRule, text_values};
use super::connect::queue_manager_profile;
use super::records::{Entity, RecordKey};
use crate::error::RecordError;
use crate::manager::QueueManager;
use crate::object::{Definition, DefinitionType};

impl QueueManager {
    pub(crate) fn set_authority(&mut self, set: &SetAuthority, commit: &mut Commit) -> Result<(), Refusal> {
        let attributes = &set.attributes;
        let object_type = ObjectType(attributes.keyword(Attribute::OBJTYPE).unwrap_or(Keyword::QUEUE));
        let profile = if object_type == ObjectType::QMGR { queue_manager_profile() } else { set.profile };
        let list = |attribute| text_values(attributes.list(attribute).unwrap_or_default());
        let principals =
            list(Attribute::PRINCIPAL).into_iter().map(|name| Entity::Principal(name.to_owned()));
        let groups = list(Attribute::GROUP).into_iter().map(|name| Entity::Group(name.to_owned()));
        let keys: Vec<RecordKey> =
            principals.chain(groups).map(|entity| RecordKey { profile, object_type, entity }).collect();
        let authorities = &mut self.rules.authorities;
        if set.delete {
            if keys.iter().any(|key| authorities.get(key).is_none()) {
                return Err(Refusal::NotFound { kind: ObjectKind::AuthorityRecord, name: profile });
            }
            for key in &keys {
                authorities.remove(key, commit);
            }
            return Ok(());
        }
        let parse_list = |attribute| {
            AuthoritySet::from_keywords(object_type, attributes.list(attribute).unwrap_or_default())
        };
        let (removed, added) = (parse_list(Attribute::AUTHRMV), parse_list(Attribute::AUTHADD));
        for key in keys {
            let granted = authorities.get(&key).unwrap_or_default().without(removed) | added;
            authorities.set(key, granted, commit);
        }
        Ok(())
    }

    pub(crate) fn set_channel_auth(
        &mut self,
        now_ms: u64,
        set: &SetChannelAuth,
        commit: &mut Commit,
    ) -> Result<(), Refusal> {
        let name = set.profile;
        let missing = |kind| Refusal::NotFound { kind, name };
        let Some(kind) = set.kind.filter(|_| set.action != RecordAction::RemoveAll) else {
            let numbers = self.rules.channels.numbers_for_profile(name, set.kind);
            if numbers.is_empty() {
                return Err(missing(set.kind.unwrap_or(ObjectKind::AddressMap)));
            }
            numbers.into_iter().for_each(|number| self.remove_rule(number, commit));
            return Ok(());
        };
        let existing = self.rules.channels.find_by_identity(kind, name, &set.attributes);
        let old = existing.and_then(|number| self.rules.channels.by_number.get(&number));
        let old = old.map(|rule| rule.definition.attributes.clone());
        let list = [Attribute::ADDRLIST, Attribute::USERLIST]
            .into_iter()
            .find(|attribute| set.attributes.contains(*attribute));
        let mut attributes = Attributes::defaults(kind);
        match (set.action, &old, list) {
            (RecordAction::Remove, None, _) => return Err(missing(kind)),
            (RecordAction::Remove, Some(old), Some(list)) => {
                attributes = old.clone();
                let removed_items = set.attributes.list(list).unwrap_or_default();
                let mut remaining = old.list(list).unwrap_or_default().to_vec();
                remaining.retain(|item| !removed_items.contains(item));
                if remaining.is_empty() {
                    existing.into_iter().for_each(|number| self.remove_rule(number, commit));
                    return Ok(());
                }
                attributes.set(list, Value::List(remaining));
            }
            (RecordAction::Remove, Some(_), None) => {
                existing.into_iter().for_each(|number| self.remove_rule(number, commit));
                return Ok(());
            }
            (RecordAction::Add, Some(old), Some(list)) => {
                attributes = old.clone();
                attributes.merge(&set.attributes);
                let mut all = old.list(list).unwrap_or_default().to_vec();
                let added_items = set.attributes.list(list).unwrap_or_default();
                all.extend(
                    added_items
                        .iter()
                        .filter(|item| !old.list(list).unwrap_or_default().contains(item))
                        .cloned(),
                );
                attributes.set(list, Value::List(all));
            }
            (RecordAction::Add, Some(_), None) => {
                let why = "the record already exists; use ACTION(REPLACE) to replace it".to_owned();
                return Err(Refusal::State { name, message: Amq::CHANNEL_AUTH_EXISTS, why });
            }
            _ => attributes.merge(&set.attributes),
        }
        super::tls::check_definition(kind, name, &attributes)?;
        let definition = Definition {
            kind,
            name,
            number: 0,
            created_ms: now_ms,
            altered_ms: now_ms,
            dynamic: DefinitionType::Predefined,
            attributes,
        };
        let rule = ChannelRule::new(definition);
        // Nothing can fail after this point, so the commit may safely reserve a new number.
        let number = existing.unwrap_or_else(|| self.new_object_number(commit));
        commit.set(key(number), encode(&rule.definition));
        self.rules.channels.insert(number, rule);
        Ok(())
    }

    fn remove_rule(&mut self, number: u64, commit: &mut Commit) {
        if self.rules.channels.remove(number) {
            commit.remove(key(number));
        }
    }

    /// Grants all authorities for a permanent dynamic queue to the user who created it.
    pub(crate) fn grant_to_creator(&mut self, user: mq_wire::UserId, name: Name, commit: &mut Commit) {
        let all = AuthoritySet::from_keywords(ObjectType::QUEUE, &[Value::Keyword(Keyword::ALL)]);
        let key = RecordKey {
            profile: name,
            object_type: ObjectType::QUEUE,
            entity: Entity::Principal(user.to_string()),
        };
        self.rules.authorities.set(key, all, commit);
    }

    /// Removes the records for exactly this object when it is deleted, because the next object with its name
    /// may belong to another user.
    pub(crate) fn remove_object_authorities(
        &mut self,
        object_type: ObjectType,
        name: Name,
        commit: &mut Commit,
    ) {
        let authorities = &mut self.rules.authorities;
        let keys =
            authorities.iter().filter(|(key, _)| key.object_type == object_type && key.profile == name);
        let keys: Vec<RecordKey> = keys.map(|(key, _)| key.clone()).collect();
        for key in &keys {
            authorities.remove(key, commit);
        }
    }
}

fn key(number: u64) -> Vec<u8> {
    [channels::PREFIX, &number.to_be_bytes()].concat()
}

/// Encodes a CHLAUTH record. The profile may contain wildcards and is not part of the key, so it is stored as
/// an attribute.
fn encode(definition: &Definition) -> bytes::Bytes {
    let mut record = definition.clone();
    record.attributes.set(Attribute::CHANNEL, Value::Name(definition.name.object()));
    record.encode()
}

/// Decodes a stored CHLAUTH record, and returns it with its number.
pub(crate) fn recover(key: &[u8], value: &[u8]) -> Result<(u64, ChannelRule), RecordError> {
    let damaged = |what| RecordError::Damaged { key: String::from_utf8_lossy(key).into_owned(), what };
    let number = crate::object::key::parse_number(key).ok_or_else(|| damaged("its key has no number"))?;
    let mut definition = Definition::decode(key, value)?;
    let profile =
        definition.attributes.name(Attribute::CHANNEL).ok_or_else(|| damaged("it has no profile"))?;
    definition.name = Name::from(mq_wire::QName(profile.0));
    definition.attributes = definition
        .attributes
        .iter()
        .filter(|(attribute, _)| *attribute != Attribute::CHANNEL)
        .map(|(attribute, value)| (attribute, value.clone()))
        .collect();
    Ok((number, ChannelRule::new(definition)))
}
