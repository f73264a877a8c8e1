//! Object definitions, their cached attributes, and their format in the store.
//!
//! # Format
//!
//! The data is stored as keyed state. Every key starts with `q`:
//!
//! | key | value |
//! |---|---|
//! | `q` `Q` name | a queue of any type (all types share one namespace) |
//! | `q` and `C` `V` `P` `N` `L` `S` `A` `T` `U` or `I`, name | a channel, client-connection channel, process, namelist, listener, service, authentication information, topic, subscription, communication information |
//! | `q` `M` name | the queue manager |
//! | `q` `k` | the key for hashing ids: two u64 |
//! | `q` `d` | the version of the installed default objects: u8 |
//! | `q` `n` | object numbers below this value may have been assigned: u64 |
//! | `q` `b` id (u64, big-endian) | the backout count of a persistent message, if it was ever backed out: u16 |
//! | `q` `c` object number (u64, big-endian) | the id up to which the queue is being cleared: version (u8, 1), u64 |
//! | `q` `H` number (u64, big-endian) | a channel authentication record, see `authority::channels` |
//! | `q` `R` | an authority record, see `authority::records` |
//! | `q` `s` id (u64, big-endian) | the extra attributes of a message, see `extra_attributes` |
//! | `q` `t` | the arrival times of messages, see `ages` |
//! | `q` and `y` or `z`, a channel | the persistent state of a message channel, see `channels` |
//! | `q` `x` object number (u64, big-endian) | the total number of messages that have expired on the queue: u64 |
//!
//! A definition consists of: version (u8, 1), kind (u8), object number (u64), creation and alteration time
//! (u64 each, milliseconds since 1970), dynamic (u8: 0 predefined, 1 permanent), attribute count (u16), and
//! the attributes.
//!
//! An attribute consists of its keyword (u8 length, characters), a type tag (u8) and a value. The tags are: 0
//! an i32, 1 text (u16 length, UTF-8), 2 a keyword (u8 length, characters), 3 a flag (u8), 4 a name (u8
//! length, characters), 5 a list (u8 count, values), 6 a list (u16 count, values).
//!
//! Integers are little-endian. Bytes after the last attribute are ignored, so later releases can append
//! fields without changing the version. A temporary dynamic queue has no record. The store uses a queue's
//! object number as the owner id of its messages.

pub(super) mod defaults;
pub(super) mod resolve;
pub(super) mod route;

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use mq_wire::{Chars, ObjectName, QName};
use mqsc::{Attribute, Attributes, Keyword, Name, Namespace, ObjectKind, Value};

use crate::error::RecordError;
use crate::monitoring::settings::own_setting;
use crate::trigger::TriggerAttributes;

/// How a queue was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DefinitionType {
    /// Created by DEFINE.
    Predefined,
    /// Created from a model queue, and kept until it is deleted.
    Permanent,
    /// Created from a model queue, and deleted when the creating handle is closed.
    Temporary,
}

/// The definition of an MQ object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Definition {
    pub(crate) kind: ObjectKind,
    pub(crate) name: Name,
    /// The object number, which is never reused.
    pub(crate) number: u64,
    pub(crate) created_ms: u64,
    pub(crate) altered_ms: u64,
    pub(crate) dynamic: DefinitionType,
    pub(crate) attributes: Attributes,
}

/// Frequently used attributes, extracted once from a definition.
#[derive(Debug, Clone)]
pub(crate) struct CachedAttributes {
    pub(crate) put_enabled: bool,
    pub(crate) get_enabled: bool,
    pub(crate) def_priority: u8,
    pub(crate) def_persistent: bool,
    pub(crate) max_depth: u64,
    pub(crate) max_msgl: u32,
    pub(crate) share: bool,
    pub(crate) def_exclusive: bool,
    pub(crate) fifo: bool,
    pub(crate) transmission: bool,
    pub(crate) harden_backout: bool,
    /// NPMCLASS(HIGH): non-persistent messages survive a restart if they reached the store.
    pub(crate) npm_class_high: bool,
    pub(crate) target: QName,
    /// TARGTYPE(TOPIC): the target of the alias is a topic.
    pub(crate) targets_topic: bool,
    pub(crate) rname: QName,
    pub(crate) rqmname: QName,
    pub(crate) xmitq: QName,
    /// The MONQ setting, or `None` if the queue manager's setting applies. The next two fields are STATQ and
    /// ACCTQ, with the same meaning of `None`.
    pub(crate) monitoring: Option<bool>,
    pub(crate) statistics: Option<bool>,
    pub(crate) accounting: Option<bool>,
    pub(crate) trigger: TriggerAttributes,
}

impl CachedAttributes {
    pub(crate) fn from_attributes(attributes: &Attributes) -> Self {
        let enabled = |attribute| !attributes.is(attribute, Keyword::DISABLED);
        let number = |attribute| attributes.int(attribute).unwrap_or_default();
        let name = |attribute| QName::from(attributes.name(attribute).unwrap_or_default());
        Self {
            put_enabled: enabled(Attribute::PUT),
            get_enabled: enabled(Attribute::GET),
            def_priority: number(Attribute::DEFPRTY).clamp(0, 9) as u8,
            def_persistent: attributes.is(Attribute::DEFPSIST, Keyword::YES),
            max_depth: number(Attribute::MAXDEPTH).max(0) as u64,
            max_msgl: number(Attribute::MAXMSGL).max(0) as u32,
            share: attributes.flag(Attribute::SHARE).unwrap_or(true),
            def_exclusive: attributes.is(Attribute::DEFSOPT, Keyword::EXCL),
            fifo: attributes.is(Attribute::MSGDLVSQ, Keyword::FIFO),
            transmission: attributes.is(Attribute::USAGE, Keyword::XMITQ),
            npm_class_high: attributes.is(Attribute::NPMCLASS, Keyword::HIGH),
            harden_backout: attributes.flag(Attribute::HARDENBO).unwrap_or(true),
            target: name(Attribute::TARGET),
            targets_topic: attributes.is(Attribute::TARGTYPE, Keyword::TOPIC),
            rname: name(Attribute::RNAME),
            rqmname: name(Attribute::RQMNAME),
            xmitq: name(Attribute::XMITQ),
            monitoring: own_setting(attributes, Attribute::MONQ),
            statistics: own_setting(attributes, Attribute::STATQ),
            accounting: own_setting(attributes, Attribute::ACCTQ),
            trigger: TriggerAttributes::from_attributes(attributes),
        }
    }

    /// Returns `true` if the attributes that determine where messages go, or who may get them, are equal. A
    /// change to any of them invalidates open handles.
    pub(crate) fn same_route(&self, other: &Self) -> bool {
        (self.target, self.targets_topic, self.rname, self.rqmname, self.xmitq, self.transmission)
            == (
                other.target,
                other.targets_topic,
                other.rname,
                other.rqmname,
                other.xmitq,
                other.transmission,
            )
    }
}

/// The format version of a definition record.
const VERSION: u8 = 1;

/// The stored code of each object kind.
const KINDS: &[(u8, ObjectKind)] = &[
    (0, ObjectKind::QueueManager),
    (1, ObjectKind::LocalQueue),
    (2, ObjectKind::ModelQueue),
    (3, ObjectKind::AliasQueue),
    (6, ObjectKind::RemoteQueue),
    (7, ObjectKind::ServerConnection),
    (8, ObjectKind::Sender),
    (9, ObjectKind::Server),
    (10, ObjectKind::Receiver),
    (11, ObjectKind::Requester),
    (12, ObjectKind::ClientConnection),
    (13, ObjectKind::ClusterReceiver),
    (14, ObjectKind::ClusterSender),
    (15, ObjectKind::TelemetryChannel),
    (16, ObjectKind::AmqpChannel),
    (17, ObjectKind::Process),
    (18, ObjectKind::Namelist),
    (19, ObjectKind::Listener),
    (20, ObjectKind::Service),
    (21, ObjectKind::CrlLdap),
    (22, ObjectKind::Ocsp),
    (23, ObjectKind::IdpwOs),
    (24, ObjectKind::IdpwLdap),
    (25, ObjectKind::Topic),
    (26, ObjectKind::Subscription),
    (27, ObjectKind::CommInfo),
    (28, ObjectKind::BlockAddress),
    (29, ObjectKind::BlockUser),
    (30, ObjectKind::SslPeerMap),
    (31, ObjectKind::AddressMap),
    (32, ObjectKind::UserMap),
    (33, ObjectKind::QueueManagerMap),
];

/// The key prefix for the definitions of each namespace that has stored definitions.
const PREFIXES: &[(Namespace, &[u8])] = &[
    (Namespace::QueueManager, b"qM"),
    (Namespace::Queue, b"qQ"),
    (Namespace::Channel, b"qC"),
    (Namespace::ClientChannel, b"qV"),
    (Namespace::Process, b"qP"),
    (Namespace::Namelist, b"qN"),
    (Namespace::Listener, b"qL"),
    (Namespace::Service, b"qS"),
    (Namespace::AuthInfo, b"qA"),
    (Namespace::Topic, b"qT"),
    (Namespace::Subscription, b"qU"),
    (Namespace::CommInfo, b"qI"),
];

/// Returns `true` if `key` belongs to an object other than a queue or the queue manager.
pub(crate) fn is_other_object_key(key: &[u8]) -> bool {
    let namespace =
        PREFIXES.iter().find(|(_, prefix)| key.get(..2) == Some(prefix)).map(|(namespace, _)| *namespace);
    namespace.is_some_and(|namespace| !matches!(namespace, Namespace::QueueManager | Namespace::Queue))
}

/// The store keys for state other than definitions.
pub(crate) mod key {
    pub(crate) const HASH: &[u8] = b"qk";
    pub(crate) const NUMBER: &[u8] = b"qn";
    pub(crate) const DEFAULTS: &[u8] = b"qd";
    pub(crate) const AGES: &[u8] = b"qt";
    const BACKOUTS: &[u8] = b"qb";
    const EXPIRED: &[u8] = b"qx";
    const CLEARING: &[u8] = b"qc";
    const EXTRA_ATTRIBUTES: &[u8] = b"qs";

    pub(crate) fn backouts(id: store::Id) -> Vec<u8> {
        [BACKOUTS, &id.as_u64().to_be_bytes()].concat()
    }

    pub(crate) fn extra_attributes(id: store::Id) -> Vec<u8> {
        [EXTRA_ATTRIBUTES, &id.as_u64().to_be_bytes()].concat()
    }

    pub(crate) fn expired(number: u64) -> Vec<u8> {
        [EXPIRED, &number.to_be_bytes()].concat()
    }

    pub(crate) fn clearing(number: u64) -> Vec<u8> {
        [CLEARING, &number.to_be_bytes()].concat()
    }

    /// Returns the number that follows the prefix in a key built by this module.
    pub(crate) fn parse_number(key: &[u8]) -> Option<u64> {
        Some(u64::from_be_bytes(key.get(2..)?.try_into().ok()?))
    }
}

impl Definition {
    pub(crate) fn queue_name(&self) -> QName {
        self.name.queue()
    }

    /// Returns the definition's key in the store.
    pub(crate) fn key(&self) -> Vec<u8> {
        let namespace = self.kind.namespace();
        let prefix =
            PREFIXES.iter().find(|(known, _)| *known == namespace).map_or(&b"q?"[..], |(_, prefix)| prefix);
        [prefix, self.name.object().0.trimmed()].concat()
    }

    /// Encodes the definition as a record.
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(1024);
        out.put_u8(VERSION);
        out.put_u8(KINDS.iter().find(|(_, kind)| *kind == self.kind).map_or(u8::MAX, |(code, _)| *code));
        out.put_u64_le(self.number);
        out.put_u64_le(self.created_ms);
        out.put_u64_le(self.altered_ms);
        out.put_u8(u8::from(self.dynamic == DefinitionType::Permanent));
        out.put_u16_le(self.attributes.len() as u16);
        for (attribute, value) in self.attributes.iter() {
            put_short_string(&mut out, attribute.word().as_bytes());
            put_value(&mut out, value);
        }
        out.freeze()
    }

    /// Decodes a definition from a record.
    pub(crate) fn decode(key: &[u8], record: &[u8]) -> Result<Self, RecordError> {
        Self::decode_next(key, record, &mut AttributeDecodeCache::default())
    }

    /// Like `decode`, for a sequence of records. An attribute whose bytes equal those in the previous record
    /// is not parsed again, and shares its value.
    pub(crate) fn decode_next<'a>(
        key: &'a [u8],
        record: &'a [u8],
        AttributeDecodeCache(last): &mut AttributeDecodeCache<'a>,
    ) -> Result<Self, RecordError> {
        let mut reader = RecordReader { key, rest: record };
        let version = reader.byte()?;
        if version != VERSION {
            return Err(RecordError::Version { key: key_to_string(key), version });
        }
        let code = reader.byte()?;
        let kind = KINDS.iter().find(|(known, _)| *known == code).map(|(_, kind)| *kind);
        let kind = kind.ok_or_else(|| reader.corruption_error("its kind is not known"))?;
        let name =
            Name::from(QName(Chars::truncated(&String::from_utf8_lossy(key.get(2..).unwrap_or_default()))));
        let (number, created_ms, altered_ms) = (reader.number()?, reader.number()?, reader.number()?);
        let dynamic =
            if reader.byte()? == 0 { DefinitionType::Predefined } else { DefinitionType::Permanent };
        let count = u16::from_le_bytes(reader.take()?);
        let mut attributes = Attributes::with_capacity(count.into());
        for at in 0..usize::from(count) {
            match last.get(at).map(|known| reader.rest.strip_prefix(known.bytes)) {
                Some(Some(rest)) => reader.rest = rest,
                Some(None) => last[at] = reader.attribute()?,
                None => last.push(reader.attribute()?),
            }
            attributes.set_shared(last[at].attribute, Arc::clone(&last[at].value));
        }
        Ok(Self { kind, name, number, created_ms, altered_ms, dynamic, attributes })
    }
}

fn put_short_string(out: &mut BytesMut, text: &[u8]) {
    let text = &text[..text.len().min(usize::from(u8::MAX))];
    out.put_u8(text.len() as u8);
    out.put_slice(text);
}

fn put_value(out: &mut BytesMut, value: &Value) {
    match value {
        Value::Int(number) => {
            out.put_u8(0);
            out.put_i32_le(*number);
        }
        Value::Text(text) => {
            let text = &text.as_bytes()[..text.len().min(usize::from(u16::MAX))];
            out.put_u8(1);
            out.put_u16_le(text.len() as u16);
            out.put_slice(text);
        }
        Value::Keyword(keyword) => {
            out.put_u8(2);
            put_short_string(out, keyword.word().as_bytes());
        }
        Value::Flag(on) => {
            out.put_u8(3);
            out.put_u8(u8::from(*on));
        }
        Value::Name(name) => {
            out.put_u8(4);
            put_short_string(out, name.0.trimmed());
        }
        Value::List(values) => {
            match u8::try_from(values.len()) {
                Ok(count) => {
                    out.put_u8(5);
                    out.put_u8(count);
                }
                Err(_) => {
                    out.put_u8(6);
                    out.put_u16_le(values.len().min(usize::from(u16::MAX)) as u16);
                }
            }
            for value in values.iter().take(usize::from(u16::MAX)) {
                put_value(out, value);
            }
        }
    }
}

/// The most recently decoded attribute at each index of a record.
#[derive(Default)]
pub(crate) struct AttributeDecodeCache<'a>(Vec<DecodedAttribute<'a>>);

struct DecodedAttribute<'a> {
    bytes: &'a [u8],
    attribute: Attribute,
    value: Arc<Value>,
}

/// A cursor over a record that is being decoded.
struct RecordReader<'a> {
    key: &'a [u8],
    rest: &'a [u8],
}

impl<'a> RecordReader<'a> {
    fn corruption_error(&self, what: &'static str) -> RecordError {
        RecordError::Damaged { key: key_to_string(self.key), what }
    }

    fn slice(&mut self, length: usize) -> Result<&'a [u8], RecordError> {
        let (taken, rest) =
            self.rest.split_at_checked(length).ok_or_else(|| self.corruption_error("it is too short"))?;
        self.rest = rest;
        Ok(taken)
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], RecordError> {
        let mut bytes = [0; N];
        bytes.copy_from_slice(self.slice(N)?);
        Ok(bytes)
    }

    fn byte(&mut self) -> Result<u8, RecordError> {
        self.take().map(|[byte]| byte)
    }

    fn number(&mut self) -> Result<u64, RecordError> {
        self.take().map(u64::from_le_bytes)
    }

    fn text(&mut self, length: usize) -> Result<&'a str, RecordError> {
        std::str::from_utf8(self.slice(length)?).map_err(|_| self.corruption_error("a text is not UTF-8"))
    }

    fn short_string(&mut self) -> Result<&'a str, RecordError> {
        let length = self.byte()?;
        self.text(length.into())
    }

    fn attribute(&mut self) -> Result<DecodedAttribute<'a>, RecordError> {
        let before = self.rest;
        let attribute = Attribute::from_word(self.short_string()?)
            .ok_or_else(|| self.corruption_error("an attribute is not known"))?;
        let value = Arc::new(self.value(0)?);
        Ok(DecodedAttribute { bytes: &before[..before.len() - self.rest.len()], attribute, value })
    }

    fn value(&mut self, depth: u8) -> Result<Value, RecordError> {
        Ok(match self.byte()? {
            0 => Value::Int(i32::from_le_bytes(self.take()?)),
            1 => {
                let length = u16::from_le_bytes(self.take()?);
                Value::Text(self.text(length.into())?.to_owned())
            }
            2 => {
                let keyword = Keyword::from_word(self.short_string()?);
                Value::Keyword(keyword.ok_or_else(|| self.corruption_error("a keyword is not known"))?)
            }
            3 => Value::Flag(self.byte()? != 0),
            4 => Value::Name(ObjectName(Chars::truncated(self.short_string()?))),
            5 if depth == 0 => {
                let count = self.byte()?;
                Value::List((0..count).map(|_| self.value(1)).collect::<Result<_, _>>()?)
            }
            6 if depth == 0 => {
                let count = u16::from_le_bytes(self.take()?);
                Value::List((0..count).map(|_| self.value(1)).collect::<Result<_, _>>()?)
            }
            _ => return Err(self.corruption_error("a value has an unknown type")),
        })
    }
}

fn key_to_string(key: &[u8]) -> String {
    String::from_utf8_lossy(key).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_round_trip_and_reject_truncation() {
        for kind in ObjectKind::ALL.iter().filter(|kind| kind.is_defined()) {
            let mut attributes = Attributes::defaults(*kind);
            let text = Value::Text("it's \u{fc}".to_owned());
            attributes.set(Attribute::DESCR, text.clone());
            attributes.set(Attribute::SENDEXIT, Value::List(vec![text, Value::Int(-1), Value::Flag(true)]));
            // Truncating at every byte takes quadratic time, so only one kind has the longest list.
            let count = if *kind == ObjectKind::AliasQueue { 256 } else { 2 };
            let names = Value::List(vec![Value::Name(ObjectName(Chars::truncated("A"))); count]);
            attributes.set(Attribute::NAMES, names);
            let definition = Definition {
                kind: *kind,
                name: Name::from(QName(Chars::truncated("A.NAME"))),
                number: 7,
                created_ms: 1,
                altered_ms: u64::MAX,
                dynamic: DefinitionType::Permanent,
                attributes,
            };
            let (key, record) = (definition.key(), definition.encode());
            assert_eq!(Definition::decode(&key, &record).unwrap(), definition);
            for before in [*kind, ObjectKind::AliasQueue] {
                let before =
                    Definition { attributes: Attributes::defaults(before), ..definition.clone() }.encode();
                let mut last = AttributeDecodeCache::default();
                Definition::decode_next(&key, &before, &mut last).unwrap();
                assert_eq!(Definition::decode_next(&key, &record, &mut last).unwrap(), definition);
            }
            let longer = [&record[..], b"later"].concat();
            assert_eq!(Definition::decode(&key, &longer).unwrap(), definition, "later versions may append");
            for length in 0..record.len() {
                assert!(Definition::decode(&key, &record[..length]).is_err(), "{length}");
            }
        }
    }

    #[test]
    fn newer_record_version_is_rejected() {
        let error = Definition::decode(b"qQX", &[2]).unwrap_err();
        assert_eq!(error, RecordError::Version { key: "qQX".to_owned(), version: 2 });
    }
}
