//! Channel authentication records (CHLAUTH), and which one applies to a connection.
//!
//! If several records match, one that names the channel takes precedence over one with wildcards. Next, a
//! record for a certificate precedes one for a user or queue manager, which precedes one for an address (IBM
//! MQ, "Interaction between channel authentication records"). After that, the more specific record wins.
//!
//! # Format
//!
//! Key: `q` `H`, number (u64, big-endian). Value: an encoded definition (`object`), whose name is the profile
//! and whose attributes hold the rest.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::net::IpAddr;

use mq_wire::tls::PeerName;
use mq_wire::{ChannelName, UserId};
use mqsc::{AddressPattern, Attribute, Keyword, Name, ObjectKind, UnmatchableValue, Value};

use super::profile;
use super::tls::{TlsSession, parse_attribute};
use crate::object::Definition;

pub(crate) const PREFIX: &[u8] = b"qH";

/// The USERLIST entry that matches all administrators.
pub(crate) const ALL_ADMINISTRATORS: &str = "*MQADMIN";

/// All CHLAUTH records. Change them only with [`ChannelRules::insert`] and [`ChannelRules::remove`].
#[derive(Debug, Default)]
pub(crate) struct ChannelRules {
    pub(crate) by_number: BTreeMap<u64, ChannelRule>,
    by_identity: BTreeMap<Identity, u64>,
}

/// A record's profile, its type, and the result of [`identity_fields`].
type Identity = (Name, ObjectKind, Vec<String>);

/// A CHLAUTH record, with its patterns parsed for matching.
#[derive(Debug, Clone)]
pub(crate) struct ChannelRule {
    pub(crate) definition: Definition,
    pub(crate) unmatchable: Option<Box<UnmatchableValue>>,
    /// The ADDRESS, or each item of ADDRLIST. `None` matches any address. Host names are omitted, so they
    /// match nothing.
    addresses: Vec<Option<AddressPattern>>,
    /// The parsed SSLPEER and SSLCERTI. `None` matches nothing, and can occur because an earlier release
    /// stored these values unchecked.
    certificate: Option<(PeerName, Option<PeerName>)>,
}

/// The properties of a connection that records are matched against.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PeerInfo<'a> {
    pub(crate) channel: ChannelName,
    pub(crate) address: IpAddr,
    pub(crate) user: &'a str,
    /// The partner's queue manager. Set only for message channels.
    pub(crate) q_mgr: Option<&'a str>,
    pub(crate) tls: Option<&'a TlsSession>,
}

impl ChannelRule {
    pub(crate) fn new(definition: Definition) -> Self {
        let attributes = &definition.attributes;
        let texts = match attributes.list(Attribute::ADDRLIST) {
            Some(list) => text_values(list),
            None => vec![attributes.text(Attribute::ADDRESS).unwrap_or_default()],
        };
        let addresses = texts.into_iter().flat_map(AddressPattern::read).collect();
        let unmatchable =
            UnmatchableValue::in_channel_rule(definition.kind, definition.name, attributes).map(Box::new);
        let [peer, issuer] =
            [Attribute::SSLPEER, Attribute::SSLCERTI].map(|name| parse_attribute(attributes, name).ok());
        Self { addresses, certificate: peer.flatten().zip(issuer), definition, unmatchable }
    }

    fn identity(&self) -> Identity {
        (self.definition.name, self.kind(), identity_fields(&self.definition.attributes))
    }

    pub(crate) fn kind(&self) -> ObjectKind {
        self.definition.kind
    }

    pub(crate) fn text(&self, attribute: Attribute) -> &str {
        self.definition.attributes.text(attribute).unwrap_or_default()
    }

    /// Returns the user that the record maps to, or `None` if the channel decides.
    pub(crate) fn user(&self) -> Option<UserId> {
        let uses_channel_user = self.definition.attributes.is(Attribute::USERSRC, Keyword::CHANNEL);
        (!uses_channel_user).then(|| UserId::truncated(self.text(Attribute::MCAUSER)))
    }

    /// Returns whether the record names queue managers or specific addresses. A record for all addresses is
    /// usually meant for clients with passwords.
    pub(crate) fn identifies_peer(&self) -> bool {
        self.kind() == ObjectKind::QueueManagerMap || self.addresses.iter().any(Option::is_some)
    }

    /// Returns whether the record only warns instead of refusing.
    pub(crate) fn is_warn_only(&self) -> bool {
        self.definition.attributes.is(Attribute::WARN, Keyword::YES)
    }

    /// Returns a short form of the command that created the record, so that an operator can find it.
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
                text.push_str(&format!(" {attribute}({})", text_values(list).join(",")));
            }
        }
        text
    }

    /// Returns a command that would admit a connection that this record refuses.
    pub(crate) fn unblock_command(&self, channel: ChannelName, address: IpAddr) -> String {
        let (_, kind) = self.kind().type_words().unwrap_or_default();
        match self.kind() {
            ObjectKind::BlockAddress => {
                let list =
                    text_values(self.definition.attributes.list(Attribute::ADDRLIST).unwrap_or_default());
                let matches = |(_, pattern): &(_, &Option<AddressPattern>)| {
                    pattern.as_ref().is_none_or(|candidate| candidate.matches(address))
                };
                let item = list.into_iter().zip(&self.addresses).find(matches).map_or("*", |(item, _)| item);
                format!("SET CHLAUTH('*') TYPE({kind}) ADDRLIST('{item}') ACTION(REMOVE)")
            }
            // A record for the exact channel name overrides this one.
            ObjectKind::BlockUser => {
                format!("SET CHLAUTH('{channel}') TYPE({kind}) USERLIST('nobody') ACTION(REPLACE)")
            }
            _ => {
                let peer_match =
                    [Attribute::SSLPEER, Attribute::SSLCERTI, Attribute::CLNTUSER, Attribute::QMNAME].map(
                        |attribute| match self.text(attribute) {
                            "" => String::new(),
                            text => format!(" {attribute}('{text}')"),
                        },
                    );
                let peer_match = peer_match.concat();
                format!(
                    "SET CHLAUTH('{channel}') TYPE({kind}){peer_match} ADDRESS('{address}') USERSRC(CHANNEL) ACTION(REPLACE)"
                )
            }
        }
    }

    /// Returns whether the record's profile matches the channel name.
    pub(crate) fn matches_channel(&self, channel: ChannelName) -> bool {
        profile::matches_text(self.definition.name.object().0.trimmed(), channel.trimmed())
    }

    fn matches_address(&self, address: IpAddr) -> bool {
        let matches = |pattern: &Option<AddressPattern>| {
            pattern.as_ref().is_none_or(|candidate| candidate.matches(address))
        };
        self.addresses.iter().any(matches)
    }

    /// Returns whether the record is a mapping that matches the connection.
    fn matches_mapping(&self, peer_info: &PeerInfo<'_>) -> bool {
        let peer_match = match self.kind() {
            ObjectKind::AddressMap => true,
            ObjectKind::UserMap => self.text(Attribute::CLNTUSER) == peer_info.user,
            ObjectKind::QueueManagerMap => peer_info.q_mgr.is_some_and(|q_mgr| {
                profile::matches_text(self.text(Attribute::QMNAME).as_bytes(), q_mgr.as_bytes())
            }),
            ObjectKind::SslPeerMap => {
                peer_info.tls.zip(self.certificate.as_ref()).is_some_and(|(tls, (peer, issuer))| {
                    peer.matches(&tls.peer)
                        && issuer.as_ref().is_none_or(|issuer| issuer.matches(&tls.issuer))
                })
            }
            _ => false,
        };
        peer_match && self.matches_channel(peer_info.channel) && self.matches_address(peer_info.address)
    }

    /// Orders two records by precedence. The one that applies compares as less.
    fn cmp_precedence(&self, other: &Self) -> Ordering {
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
                profile::cmp_specificity(one.0.trimmed(), two.0.trimmed())
            })
            .then_with(|| names(other).cmp(&names(self)))
            .then_with(|| wildcards(self).cmp(&wildcards(other)))
            .then_with(|| specificity(other).cmp(&specificity(self)))
    }
}

impl ChannelRules {
    /// Returns the record that blocks the address on all channels.
    pub(crate) fn blocked_address(&self, address: IpAddr) -> Option<&ChannelRule> {
        self.rules_of_kind(ObjectKind::BlockAddress).find(|rule| rule.matches_address(address))
    }

    /// Returns the matching mappings in order of precedence.
    pub(crate) fn mappings(&self, peer_info: &PeerInfo<'_>) -> Vec<&ChannelRule> {
        let mut found: Vec<_> =
            self.by_number.values().filter(|rule| rule.matches_mapping(peer_info)).collect();
        found.sort_by(|one, other| one.cmp_precedence(other));
        found
    }

    /// Returns the record that blocks the user that a connection would act as. Only the most specific profile
    /// is consulted.
    pub(crate) fn blocked_user(
        &self,
        channel: ChannelName,
        user: UserId,
        administrator: bool,
    ) -> Option<&ChannelRule> {
        let matching = self.rules_of_kind(ObjectKind::BlockUser).filter(|rule| rule.matches_channel(channel));
        let rule = matching.min_by(|one, other| one.cmp_precedence(other))?;
        let users = text_values(rule.definition.attributes.list(Attribute::USERLIST).unwrap_or_default());
        let name = user.to_string();
        let blocks = |blocked: &str| blocked == name || (administrator && blocked == ALL_ADMINISTRATORS);
        users.into_iter().any(blocks).then_some(rule)
    }

    fn rules_of_kind(&self, kind: ObjectKind) -> impl Iterator<Item = &ChannelRule> {
        self.by_number.values().filter(move |rule| rule.kind() == kind)
    }

    /// Returns the number of the record with the same identity, which is the one that SET CHLAUTH changes.
    pub(crate) fn find_by_identity(
        &self,
        kind: ObjectKind,
        profile: Name,
        attributes: &mqsc::Attributes,
    ) -> Option<u64> {
        self.by_identity.get(&(profile, kind, identity_fields(attributes))).copied()
    }

    /// Returns the numbers of a profile's records, of one type or of all types.
    pub(crate) fn numbers_for_profile(&self, profile: Name, kind: Option<ObjectKind>) -> Vec<u64> {
        let from = self.by_identity.range((profile, ObjectKind::QueueManager, Vec::new())..);
        let records = from.take_while(|((name, ..), _)| *name == profile);
        records
            .filter(|((_, candidate, _), _)| kind.is_none_or(|kind| kind == *candidate))
            .map(|(_, number)| *number)
            .collect()
    }

    pub(crate) fn insert(&mut self, number: u64, rule: ChannelRule) {
        self.by_identity.insert(rule.identity(), number);
        self.by_number.insert(number, rule);
    }

    /// Removes a record, and returns whether it existed.
    pub(crate) fn remove(&mut self, number: u64) -> bool {
        self.by_number.remove(&number).and_then(|rule| self.by_identity.remove(&rule.identity())).is_some()
    }
}

/// Returns the values that distinguish records of the same type and profile.
fn identity_fields(attributes: &mqsc::Attributes) -> Vec<String> {
    [Attribute::ADDRESS, Attribute::CLNTUSER, Attribute::QMNAME, Attribute::SSLPEER, Attribute::SSLCERTI]
        .map(|attribute| match attributes.text(attribute).unwrap_or_default() {
            "*" => String::new(),
            text => text.to_owned(),
        })
        .to_vec()
}

/// Returns the text values of a list.
pub(crate) fn text_values(list: &[Value]) -> Vec<&str> {
    list.iter()
        .filter_map(|value| if let Value::Text(text) = value { Some(text.as_str()) } else { None })
        .collect()
}
