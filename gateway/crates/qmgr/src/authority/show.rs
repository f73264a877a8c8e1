//! DISPLAY CHLAUTH, AUTHREC and ENTAUTH, including MATCH(RUNCHECK), which explains how a connection would be
//! treated.

use std::net::{IpAddr, Ipv4Addr};

use mq_wire::UserId;
use mqsc::{
    Attribute, Display, DisplayedObject, Kinds, MatchMode, Name, Namespace, ObjectKind, Pattern, Value,
};

use super::authority_set::{AuthoritySet, ObjectType};
use super::channels::{ChannelRule, text_values};
use super::connect::{Decision, queue_manager_profile};
use super::profile;
use super::records::{Entity, RecordKey};
use super::{ConnectionOrigin, Login, TlsSession};
use crate::clock::definition_date_time;
use crate::manager::QueueManager;

impl QueueManager {
    /// Returns the requested CHLAUTH and authority records.
    pub(crate) fn display_rules(&self, display: &Display) -> Vec<DisplayedObject> {
        let kinds = display.kinds;
        let mut objects = Vec::new();
        if kinds.iter().any(|kind| Kinds::CHANNEL_AUTHS.contains(kind)) {
            if display.matching == MatchMode::RunCheck {
                return self.simulate_connection(display);
            }
            let mut rules: Vec<_> = self.rules.channels.by_number.values().collect();
            rules.sort_by_key(|rule| (rule.definition.name, rule.kind()));
            let selected = rules.into_iter().filter(|rule| kinds.contains(rule.kind()));
            let selected =
                selected.filter(|rule| is_selected(display, rule.definition.name, profile::matches_text));
            objects.extend(selected.filter_map(|rule| show_rule(display, rule)));
        }
        if kinds.contains(ObjectKind::AuthorityRecord) {
            let records = self.rules.authorities.iter();
            let selected = records.filter(|(key, _)| is_selected(display, key.profile, profile::matches));
            objects.extend(selected.filter_map(|(key, granted)| show_record(display, key, granted)));
        }
        if kinds.contains(ObjectKind::EntityAuthority) {
            objects.extend(self.show_entity(display));
        }
        objects
    }

    /// Simulates a connection. Returns the applicable record, and the user that the connection would act as
    /// or the reason for refusing it.
    fn simulate_connection(&self, display: &Display) -> Vec<DisplayedObject> {
        let Pattern::Specific(name) = display.pattern else { return Vec::new() };
        let text = |wanted| {
            let selected = display.select.iter().find(|(attribute, _)| *attribute == wanted);
            match selected {
                Some((_, Value::Text(text))) => text.as_str(),
                _ => "",
            }
        };
        let exposed = self.settings.exposed;
        // Credentials are not under test, so assume that any required ones are valid.
        let login = match self.conn_auth_policy(exposed).check {
            mqsc::Keyword::REQUIRED => Login::Right,
            _ => Login::None,
        };
        let origin = ConnectionOrigin {
            channel: name.channel(),
            address: text(Attribute::ADDRESS).parse().unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST)),
            login,
            exposed,
            exit_user: None,
        };
        let (peer, issuer) = (text(Attribute::SSLPEER).to_owned(), text(Attribute::SSLCERTI).to_owned());
        let tls = Some(TlsSession { suite: 0, peer, issuer }).filter(|tls| !tls.peer.is_empty());
        let decision = match text(Attribute::QMNAME) {
            "" => self.decide_admission(UserId::truncated(text(Attribute::CLNTUSER)), &origin, tls.as_ref()),
            partner => {
                let channel = self.other_definitions.get(&(Namespace::Channel, name));
                let mca_user = channel.and_then(|channel| channel.attributes.text(Attribute::MCAUSER));
                let mut decision = Decision::new(UserId::truncated(mca_user.unwrap_or_default()));
                decision.refusal = self.check_partner(&origin, tls.as_ref(), partner, &mut decision).err();
                decision
            }
        };
        let unfiltered = Display::new(display.kinds, display.pattern, mqsc::AttributeSelection::All);
        let mut objects: Vec<_> =
            decision.record.and_then(|rule| show_rule(&unfiltered, rule)).into_iter().collect();
        let outcome = match &decision.refusal {
            Some(refusal) => format!("refused: {refusal}"),
            None => "let in".to_owned(),
        };
        let user = Value::Text(decision.user.to_string());
        let attributes = vec![(Attribute::MCAUSER, user), (Attribute::DESCR, Value::Text(outcome))];
        objects.push(DisplayedObject { kind: ObjectKind::ChannelCheck, name, attributes });
        objects
    }

    /// Returns the effective authorities of a user or group for an object.
    fn show_entity(&self, display: &Display) -> Option<DisplayedObject> {
        let selected = |wanted| {
            let found = display.select.iter().find(|(attribute, _)| *attribute == wanted)?;
            Some(&found.1)
        };
        let first = |wanted| match selected(wanted) {
            Some(Value::List(list)) => text_values(list).first().map(|text| (*text).to_owned()),
            _ => None,
        };
        let object_type = match selected(Attribute::OBJTYPE) {
            Some(Value::Keyword(keyword)) => ObjectType(*keyword),
            _ => ObjectType::QMGR,
        };
        let name = match display.pattern {
            _ if object_type == ObjectType::QMGR => queue_manager_profile(),
            Pattern::Specific(name) | Pattern::Generic(name) => name,
        };
        let (entity, granted) = match (first(Attribute::PRINCIPAL), first(Attribute::GROUP)) {
            // Truncating a name that is too long would show another user's authority.
            (Some(user), _) if UserId::truncated(&user).text() != user => {
                (Entity::Principal(user), AuthoritySet::NONE)
            }
            (Some(user), _) => {
                let granted =
                    self.effective_authorities_uncached(UserId::truncated(&user), object_type, name);
                (Entity::Principal(user), granted)
            }
            (None, Some(group)) => {
                let granted = self.rules.authorities.group_authorities(&group, object_type, name);
                (Entity::Group(group), granted)
            }
            (None, None) => return None,
        };
        let all = AuthoritySet::from_keywords(object_type, &[Value::Keyword(mqsc::Keyword::ALL)]);
        let granted = if granted == AuthoritySet::EVERYTHING { all } else { granted };
        let value = |attribute| match attribute {
            Attribute::OBJTYPE => Some(Value::Keyword(object_type.0)),
            Attribute::AUTHLIST => Some(granted.to_keywords()),
            attribute => entity_value(&entity, attribute),
        };
        let unfiltered = Display::new(display.kinds, display.pattern, display.show.clone());
        unfiltered.object(ObjectKind::EntityAuthority, name, value)
    }

    /// Like [`Self::effective_authorities`], but does not cache the result.
    pub(crate) fn effective_authorities_uncached(
        &self,
        user: UserId,
        object_type: ObjectType,
        name: Name,
    ) -> AuthoritySet {
        self.rules.authorities.get_or_compute_authorities(user, object_type, name, &*self.settings.accounts)
    }
}

/// Returns whether the DISPLAY selects a record with this profile.
fn is_selected(display: &Display, name: Name, matches_profile: fn(&[u8], &[u8]) -> bool) -> bool {
    let (object, pattern) = (name.object(), display.pattern);
    let profile = object.0.trimmed();
    match display.matching {
        MatchMode::Exact => pattern.to_string().as_bytes() == profile,
        MatchMode::All => {
            let requested = pattern.to_string();
            pattern.matches(name) || matches_profile(profile, requested.as_bytes())
        }
        _ => pattern.matches(name),
    }
}

fn show_rule(display: &Display, rule: &ChannelRule) -> Option<DisplayedObject> {
    let definition = &rule.definition;
    let (date, time) = definition_date_time(definition.altered_ms);
    display.object(definition.kind, definition.name, |attribute| match attribute {
        Attribute::ALTDATE => Some(Value::Text(date.clone())),
        Attribute::ALTTIME => Some(Value::Text(time.clone())),
        attribute => definition.attributes.get(attribute).cloned(),
    })
}

fn show_record(display: &Display, key: &RecordKey, granted: AuthoritySet) -> Option<DisplayedObject> {
    // The requested principals and groups are given as lists.
    let matches_filter = |attribute: Attribute, value: &Value| match (attribute, value, &key.entity) {
        (Attribute::PRINCIPAL, Value::List(names), Entity::Principal(name))
        | (Attribute::GROUP, Value::List(names), Entity::Group(name)) => {
            text_values(names).contains(&name.as_str())
        }
        (Attribute::PRINCIPAL | Attribute::GROUP, ..) => false,
        (_, Value::Keyword(keyword), _) => *keyword == key.object_type.0,
        _ => true,
    };
    if !display.select.iter().all(|(attribute, value)| matches_filter(*attribute, value)) {
        return None;
    }
    let selected = Display { select: Vec::new(), ..display.clone() };
    selected.object(ObjectKind::AuthorityRecord, key.profile, |attribute| match attribute {
        Attribute::OBJTYPE => Some(Value::Keyword(key.object_type.0)),
        Attribute::AUTHLIST => Some(granted.to_keywords()),
        attribute => entity_value(&key.entity, attribute),
    })
}

fn entity_value(entity: &Entity, attribute: Attribute) -> Option<Value> {
    match attribute {
        Attribute::ENTITY => Some(Value::Text(entity.name().to_owned())),
        Attribute::ENTTYPE => Some(Value::Keyword(entity.keyword())),
        _ => None,
    }
}
