//! The identifiers of selectors, and their values for a message (IBM MQ documentation, "Mapping JMS fields
//! onto IBM MQ fields").

use mq_wire::{DataDescription, MessageFlags, Mqmd, Persistence, Properties, PropertyValue};

use super::evaluate::Value;

/// The header or property that an identifier refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Field {
    MessageId,
    CorrelationId,
    /// An index into [`HEADERS`].
    Header(usize),
    Property(String),
}

/// The descriptor and properties of a message.
#[derive(Debug)]
pub(crate) struct Fields {
    md: Mqmd,
    properties: Properties,
}

type Getter = fn(&Fields) -> Option<Value>;

const HEADERS: &[(&str, Getter)] = &[
    ("JMSDeliveryMode", |m| {
        text(if m.md.persistence == Persistence::PERSISTENT { "PERSISTENT" } else { "NON_PERSISTENT" })
    }),
    ("JMSPriority", |m| integer(m.md.priority)),
    ("JMSTimestamp", |m| m.number("jms.Tms").or_else(|| m.put_time())),
    ("JMSType", |m| m.property("mcd.Type")),
    ("JMSExpiration", |m| m.number("jms.Exp").or(integer(0))),
    ("JMSDeliveryTime", |m| m.number("mqext.Dtm").or_else(|| m.number("jms.Tms")).or_else(|| m.put_time())),
    ("JMSDestination", |m| m.property("jms.Dst")),
    ("JMSReplyTo", |m| m.property("jms.Rto")),
    ("JMSRedelivered", |m| Some(Value::Bool(m.md.backout_count > 0))),
    ("JMSXDeliveryCount", |m| integer(m.md.backout_count + 1)),
    ("JMSXUserID", |m| text(m.md.user_identifier)),
    ("JMSXAppID", |m| text(m.md.put_appl_name)),
    ("JMSXGroupID", |m| m.property("jms.Gid").or_else(|| text(id_text(&m.md.group_id.0)?))),
    ("JMSXGroupSeq", |m| {
        m.number("jms.Seq").or(integer(m.md.msg_seq_number).filter(|_| !m.md.group_id.is_none()))
    }),
    ("JMS_IBM_Last_Msg_In_Group", |m| {
        Some(Value::Bool(m.md.msg_flags.contains(MessageFlags::LAST_MSG_IN_GROUP)))
    }),
    ("JMS_IBM_MsgType", |m| integer(m.md.msg_type.0)),
    ("JMS_IBM_Feedback", |m| integer(m.md.feedback.0)),
    ("JMS_IBM_PutApplType", |m| integer(m.md.put_appl_type.0)),
    ("JMS_IBM_PutDate", |m| text(m.md.put_date)),
    ("JMS_IBM_PutTime", |m| text(m.md.put_time)),
];

impl Field {
    /// Looks up an identifier. IBM's other header names are refused, because as properties they would always
    /// be NULL.
    pub(super) fn from_name(name: &str) -> Option<Self> {
        match (name, HEADERS.iter().position(|(header, _)| *header == name)) {
            (_, Some(index)) => Some(Self::Header(index)),
            ("JMSMessageID", _) => Some(Self::MessageId),
            ("JMSCorrelationID", _) => Some(Self::CorrelationId),
            _ if name.starts_with("JMS_IBM_") || name.starts_with("Root.") => None,
            _ => Some(Self::Property(name.to_owned())),
        }
    }

    /// Normalizes an id of the form `ID:` plus hexadecimal digits to the format of this field's values.
    pub(super) fn canonical(&self, text: String) -> String {
        let is_id = matches!(self, Self::MessageId | Self::CorrelationId) && hex_id(&text).is_some();
        if is_id { format!("ID:{}", hex::encode(id_bytes(&text))) } else { text }
    }
}

impl Fields {
    pub(crate) fn new(md: Mqmd, data: &[u8]) -> Self {
        Self { properties: mq_wire::parse_properties(DataDescription::from_md(&md), data), md }
    }

    pub(super) fn get(&self, field: &Field) -> Option<Value> {
        match field {
            Field::MessageId => text(id_text(&self.md.msg_id.0)?),
            // Use the sender's string only if it agrees with the CorrelId, so that the index finds every
            // match.
            Field::CorrelationId => match self.properties.get("jms.Cid") {
                Some(PropertyValue::String(id)) if id_bytes(id) == self.md.correl_id.0 => {
                    text(field.canonical(id.clone()))
                }
                _ => text(id_text(&self.md.correl_id.0)?),
            },
            Field::Header(index) => HEADERS[*index].1(self),
            Field::Property(name) => self.property(name),
        }
    }

    fn property(&self, name: &str) -> Option<Value> {
        match self.properties.get(name)? {
            PropertyValue::Null => None,
            PropertyValue::Boolean(value) => Some(Value::Bool(*value)),
            PropertyValue::Int8(value) => integer(*value),
            PropertyValue::Int16(value) => integer(*value),
            PropertyValue::Int32(value) => integer(*value),
            PropertyValue::Int64(value) => integer(*value),
            PropertyValue::Float32(value) => Some(Value::Float((*value).into())),
            PropertyValue::Float64(value) => Some(Value::Float(*value)),
            PropertyValue::Bytes(_) => Some(Value::Opaque),
            PropertyValue::String(value) => text(value),
        }
    }

    /// Returns a property as a number. The JMS client writes the numbers in its own folders without a type.
    fn number(&self, name: &str) -> Option<Value> {
        match self.property(name)? {
            Value::Text(digits) => integer(digits.parse::<i64>().ok()?),
            other => Some(other),
        }
    }

    /// Returns PutDate and PutTime as milliseconds since 1970.
    fn put_time(&self) -> Option<Value> {
        let time = self.md.put_time.to_string();
        let (seconds, hundredths) = time.split_at_checked(6)?;
        let start =
            jiff::Timestamp::strptime("%Y%m%d%H%M%S%z", format!("{}{seconds}+0000", self.md.put_date));
        integer(start.ok()?.as_millisecond() + 10 * hundredths.parse::<i64>().ok()?)
    }
}

/// Returns the MsgId or CorrelId that JMS stores for a string: the bytes of an `ID:` form, or else the start
/// of the text.
pub(super) fn id_bytes(text: &str) -> [u8; 24] {
    let bytes = hex_id(text).unwrap_or_else(|| text.as_bytes().to_vec());
    std::array::from_fn(|index| bytes.get(index).copied().unwrap_or_default())
}

fn hex_id(text: &str) -> Option<Vec<u8>> {
    hex::decode(text.strip_prefix("ID:")?).ok().filter(|bytes| (1..=24).contains(&bytes.len()))
}

fn id_text(id: &[u8; 24]) -> Option<String> {
    (*id != [0; 24]).then(|| format!("ID:{}", hex::encode(id)))
}

#[expect(clippy::unnecessary_wraps, reason = "must match the return type of Getter")]
fn text(value: impl std::fmt::Display) -> Option<Value> {
    Some(Value::Text(value.to_string()))
}

#[expect(clippy::unnecessary_wraps, reason = "must match the return type of Getter")]
fn integer(value: impl Into<i64>) -> Option<Value> {
    Some(Value::Integer(value.into()))
}
