//! Channel authentication records (CHLAUTH), and which of them counts for a connection.
//!
//! Of several that match, one that names the channel goes before one with wildcards; then one for a certificate before one for a
//! user or a queue manager, and that before one for an address (IBM MQ, "Interaction between channel authentication records");
//! then the more specific one.
//!
//! # Format
//!
//! Key: `q` `H`, number (u64, big-endian). Value: that of a definition (`object`), whose name is the profile and whose
//! attributes tell the rest.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::net::IpAddr;

use mq_wire::tls::PeerName;
use mq_wire::{ChannelName, UserId};
use mqsc::{AddressPattern, Attribute, Keyword, Name, ObjectKind, Unmatchable, Value};

use super::profile;
use super::tls::{TlsSession, parsed};
use crate::object::Definition;

pub(crate) const PREFIX: &[u8] = b"qH";

/// Stands for all administrators in USERLIST.
pub(crate) const ALL_ADMINISTRATORS: &str = "*MQADMIN";

/// All records. Change them only with [`ChannelRules::insert`] and [`ChannelRules::remove`].
#[derive(Debug, Default)]
pub(crate) struct ChannelRules {
    pub(crate) by_number: BTreeMap<u64, ChannelRule>,
    by_identity: BTreeMap<Identity, u64>,
}

/// Profile, type, and what [`identity_of`] returns.
type Identity = (Name, ObjectKind, Vec<String>);

/// A record, and what of it is compared.
#[derive(Debug, Clone)]
pub(crate) struct ChannelRule {
    pub(crate) definition: Definition,
    pub(crate) unmatchable: Option<Box<Unmatchable>>,
    /// ADDRESS, or each of ADDRLIST; none matches any. A host name is left out, and so matches nothing.
    addresses: Vec<Option<AddressPattern>>,
    /// SSLPEER and SSLCERTI. `None` matches nothing: an earlier release stored these values unchecked.
    certificate: Option<(PeerName, Option<PeerName>)>,
}

/// What a connection shows of itself.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Shown<'a> {
    pub(crate) channel: ChannelName,
    pub(crate) address: IpAddr,
    pub(crate) user: &'a str,
    /// Of message channels.
    pub(crate) q_mgr: Option<&'a str>,
    pub(crate) tls: Option<&'a TlsSession>,
}

impl ChannelRule {
    pub(crate) fn new(definition: Definition) -> Self {
        let attributes = &definition.attributes;
        let texts = match attributes.list(Attribute::ADDRLIST) {
            Some(list) => texts(list),
            None => vec![attributes.text(Attribute::ADDRESS).unwrap_or_default()],
        };
        let addresses = texts.into_iter().flat_map(AddressPattern::read).collect();
        let unmatchable =
            Unmatchable::in_channel_rule(definition.kind, definition.name, attributes).map(Box::new);
        let [peer, issuer] =
            [Attribute::SSLPEER, Attribute::SSLCERTI].map(|name| parsed(attributes, name).ok());
        Self { addresses, certificate: peer.flatten().zip(issuer), definition, unmatchable }
    }

    fn identity(&self) -> Identity {
        (self.definition.name, self.kind(), identity_of(&self.definition.attributes))
    }

    pub(crate) fn kind(&self) -> ObjectKind {
        self.definition.kind
    }

    pub(crate) fn text(&self, attribute: Attribute) -> &str {
        self.definition.attributes.text(attribute).unwrap_or_default()
    }

    /// As whom it lets act; none leaves that to the channel.
    pub(crate) fn user(&self) -> Option<UserId> {
        let leaves = self.definition.attributes.is(Attribute::USERSRC, Keyword::CHANNEL);
        (!leaves).then(|| UserId::cut(self.text(Attribute::MCAUSER)))
    }

    /// Whether it is for queue managers, or for certain addresses. One for all addresses is usually meant for clients with passwords.
    pub(crate) fn names_caller(&self) -> bool {
        self.kind() == ObjectKind::QueueManagerMap || self.addresses.iter().any(Option::is_some)
    }

    /// Whether it only says what it would refuse.
    pub(crate) fn warns(&self) -> bool {
        self.definition.attributes.is(Attribute::WARN, Keyword::YES)
    }

    /// The command that made it, in short: what an operator looks for.
    pub(crate) fn describe(&self) -> String {
        let (_, kind) = self.kind().type_words().unwrap_or_default();
        let mut text = format!("CHLAUTH({}) TYPE({kind})", self.definition.name);
        for attribute in [
            Attribute::SSLPEER,
            Attribute::SSLCERTI,
            Attribute::ADDRESS,
            Attribute::CLNTUSER,
            Attribute::QMNAME,
        ] {
            match self.text(attribute) {
                "" => {}
                value => text.push_str(&format!(" {attribute}({value})")),
            }
        }
        for attribute in [Attribute::ADDRLIST, Attribute::USERLIST] {
            if let Some(list) = self.definition.attributes.list(attribute) {
                text.push_str(&format!(" {attribute}({})", texts(list).join(",")));
            }
        }
        text
    }

    /// The command that lets a connection through which it refuses.
    pub(crate) fn lifted_for(&self, channel: ChannelName, address: IpAddr) -> String {
        let (_, kind) = self.kind().type_words().unwrap_or_default();
        match self.kind() {
            ObjectKind::BlockAddress => {
                let list = texts(self.definition.attributes.list(Attribute::ADDRLIST).unwrap_or_default());
                let matches = |(_, pattern): &(_, &Option<AddressPattern>)| {
                    pattern.as_ref().is_none_or(|of| of.matches(address))
                };
                let item = list.into_iter().zip(&self.addresses).find(matches).map_or("*", |(item, _)| item);
                format!("SET CHLAUTH('*') TYPE({kind}) ADDRLIST('{item}') ACTION(REMOVE)")
            }
            // The record of the channel itself counts instead.
            ObjectKind::BlockUser => {
                format!("SET CHLAUTH('{channel}') TYPE({kind}) USERLIST('nobody') ACTION(REPLACE)")
            }
            _ => {
                let who = [Attribute::SSLPEER, Attribute::SSLCERTI, Attribute::CLNTUSER, Attribute::QMNAME]
                    .map(|attribute| match self.text(attribute) {
                        "" => String::new(),
                        text => format!(" {attribute}('{text}')"),
                    });
                let who = who.concat();
                format!(
                    "SET CHLAUTH('{channel}') TYPE({kind}){who} ADDRESS('{address}') USERSRC(CHANNEL) ACTION(REPLACE)"
                )
            }
        }
    }

    /// Whether it is about channels of this name.
    pub(crate) fn is_about(&self, channel: ChannelName) -> bool {
        profile::matches_text(self.definition.name.object().0.trimmed(), channel.trimmed())
    }

    fn matches_address(&self, address: IpAddr) -> bool {
        let matches =
            |pattern: &Option<AddressPattern>| pattern.as_ref().is_none_or(|of| of.matches(address));
        self.addresses.iter().any(matches)
    }

    /// Whether it is a mapping, and for such a connection.
    fn maps(&self, shown: &Shown<'_>) -> bool {
        let who = match self.kind() {
            ObjectKind::AddressMap => true,
            ObjectKind::UserMap => self.text(Attribute::CLNTUSER) == shown.user,
            ObjectKind::QueueManagerMap => shown.q_mgr.is_some_and(|q_mgr| {
                profile::matches_text(self.text(Attribute::QMNAME).as_bytes(), q_mgr.as_bytes())
            }),
            ObjectKind::SslPeerMap => {
                shown.tls.zip(self.certificate.as_ref()).is_some_and(|(tls, (peer, issuer))| {
                    peer.matches(&tls.peer)
                        && issuer.as_ref().is_none_or(|issuer| issuer.matches(&tls.issuer))
                })
            }
            _ => false,
        };
        who && self.is_about(shown.channel) && self.matches_address(shown.address)
    }

    /// Which of two mappings counts: that one is less.
    fn before(&self, other: &Self) -> Ordering {
        let profile = |rule: &Self| rule.definition.name.object();
        let is_generic = |rule: &Self| profile::is_generic(profile(rule).0.trimmed());
        let rank =
            |rule: &Self| (rule.kind() != ObjectKind::SslPeerMap, rule.kind() == ObjectKind::AddressMap);
        let names = |rule: &Self| {
            let (peer, issuer) = rule.certificate.as_ref()?;
            Some((peer.specificity(), issuer.as_ref().map(PeerName::specificity)))
        };
        let specificity = |rule: &Self| match rule.addresses.first() {
            Some(Some(pattern)) => pattern.specificity(),
            _ => Vec::new(),
        };
        let wildcards = |rule: &Self| rule.text(Attribute::QMNAME).contains('*');
        is_generic(self)
            .cmp(&is_generic(other))
            .then_with(|| rank(self).cmp(&rank(other)))
            .then_with(|| {
                let (one, two) = (profile(self), profile(other));
                profile::by_specificity(one.0.trimmed(), two.0.trimmed())
            })
            .then_with(|| names(other).cmp(&names(self)))
            .then_with(|| wildcards(self).cmp(&wildcards(other)))
            .then_with(|| specificity(other).cmp(&specificity(self)))
    }
}

impl ChannelRules {
    /// The record that blocks the address, whatever the channel.
    pub(crate) fn blocked_address(&self, address: IpAddr) -> Option<&ChannelRule> {
        self.of(ObjectKind::BlockAddress).find(|rule| rule.matches_address(address))
    }

    /// The mappings that match, the one that counts first.
    pub(crate) fn mappings(&self, shown: &Shown<'_>) -> Vec<&ChannelRule> {
        let mut found: Vec<_> = self.by_number.values().filter(|rule| rule.maps(shown)).collect();
        found.sort_by(|one, other| one.before(other));
        found
    }

    /// The record that blocks the user that a connection would act as. The most specific profile says who is blocked.
    pub(crate) fn blocked_user(
        &self,
        channel: ChannelName,
        user: UserId,
        administrator: bool,
    ) -> Option<&ChannelRule> {
        let about = self.of(ObjectKind::BlockUser).filter(|rule| rule.is_about(channel));
        let rule = about.min_by(|one, other| one.before(other))?;
        let users = texts(rule.definition.attributes.list(Attribute::USERLIST).unwrap_or_default());
        let name = user.to_string();
        let blocks = |blocked: &str| blocked == name || (administrator && blocked == ALL_ADMINISTRATORS);
        users.into_iter().any(blocks).then_some(rule)
    }

    fn of(&self, kind: ObjectKind) -> impl Iterator<Item = &ChannelRule> {
        self.by_number.values().filter(move |rule| rule.kind() == kind)
    }

    /// The record with the same identity: what SET CHLAUTH is about.
    pub(crate) fn same(&self, kind: ObjectKind, profile: Name, attributes: &mqsc::Attributes) -> Option<u64> {
        self.by_identity.get(&(profile, kind, identity_of(attributes))).copied()
    }

    /// The numbers of a profile's records, of one type or of all.
    pub(crate) fn of_profile(&self, profile: Name, kind: Option<ObjectKind>) -> Vec<u64> {
        let from = self.by_identity.range((profile, ObjectKind::QueueManager, Vec::new())..);
        let records = from.take_while(|((name, ..), _)| *name == profile);
        records
            .filter(|((_, of, _), _)| kind.is_none_or(|kind| kind == *of))
            .map(|(_, number)| *number)
            .collect()
    }

    pub(crate) fn insert(&mut self, number: u64, rule: ChannelRule) {
        self.by_identity.insert(rule.identity(), number);
        self.by_number.insert(number, rule);
    }

    /// Returns whether there was such a record.
    pub(crate) fn remove(&mut self, number: u64) -> bool {
        self.by_number.remove(&number).and_then(|rule| self.by_identity.remove(&rule.identity())).is_some()
    }
}

/// What tells records of one type and profile apart.
fn identity_of(attributes: &mqsc::Attributes) -> Vec<String> {
    [Attribute::ADDRESS, Attribute::CLNTUSER, Attribute::QMNAME, Attribute::SSLPEER, Attribute::SSLCERTI]
        .map(|attribute| match attributes.text(attribute).unwrap_or_default() {
            "*" => String::new(),
            text => text.to_owned(),
        })
        .to_vec()
}

/// The texts of a list.
pub(crate) fn texts(list: &[Value]) -> Vec<&str> {
    list.iter()
        .filter_map(|value| if let Value::Text(text) = value { Some(text.as_str()) } else { None })
        .collect()
}
