//! The rules between MQTT topics and queues: `routes` for publications, and `deliver` for messages to a device.

use std::fmt;
use std::str::FromStr;

use toml::de::DeValue;

use super::class::DeviceQueues;
use super::protocols::InvalidQueueAddress;
use super::setting::read_text;
use super::{QueueAddress, Setting};

/// The maximum length of a topic that comes from a template or is remembered for a reply.
pub(crate) const TOPIC_BYTES_MAX: usize = 1024;
/// The maximum length of a device id.
const ID_BYTES_MAX: usize = 48;

/// Returns `true` if `filter` is a non-empty MQTT topic filter whose wildcards are in valid positions.
pub(crate) fn is_topic_filter(filter: &str) -> bool {
    let levels = if filter == "#" { "" } else { filter.strip_suffix("/#").unwrap_or(filter) };
    !filter.is_empty() && levels.split('/').all(|level| level == "+" || !level.contains(['+', '#']))
}

/// Returns `true` if a valid topic filter matches a topic.
pub(crate) fn filter_matches(filter: &str, topic: &str) -> bool {
    // Wildcards do not match the first level of a system topic.
    if topic.starts_with('$') && filter.starts_with(['+', '#']) {
        return false;
    }
    let is_separator = |byte: &u8| *byte == b'/';
    let mut levels = topic.as_bytes().split(is_separator);
    for filter_level in filter.as_bytes().split(is_separator) {
        match (filter_level, levels.next()) {
            (b"#", _) => return true,
            (_, Some(level)) if filter_level == b"+" || filter_level == level => {}
            _ => return false,
        }
    }
    levels.next().is_none()
}

/// Returns `true` for a wildcard, and for a character at which a client may close its connection.
fn is_forbidden_in_topic(character: char) -> bool {
    let is_noncharacter = matches!(character, '\u{FDD0}'..='\u{FDEF}') || character as u32 & 0xFFFE == 0xFFFE;
    matches!(character, '+' | '#') || character.is_control() || is_noncharacter
}

/// The reason why text is not a [`Route`] or a [`DeliveryRule`].
#[derive(Debug, thiserror::Error)]
pub enum RuleError {
    #[error("expected {0}")]
    MissingArrow(&'static str),
    #[error("expected a topic filter, in which + is a whole level and # the last one")]
    Filter,
    #[error(transparent)]
    Queue(#[from] InvalidQueueAddress),
    #[error("expected a queue name before the arrow, using A-Z a-z 0-9 . / _ and *")]
    DeviceQueue,
    #[error(
        "the placeholders are {{id}}, {{id[FROM:TO]}}, {{queue}}, {{message_id}}, {{property:NAME}}, {{encoded:NAME}} and \
         {{properties}}; write NAME=DEFAULT for an optional property"
    )]
    Placeholder,
    #[error("the default of a property cannot start with $, or contain /, +, # or a control character")]
    Default,
    #[error("expected a part of the id that is not empty, such as {{id[5:]}} or {{id[:-13]}}")]
    Slice,
    #[error("a topic cannot contain {0:?}")]
    Character(char),
    #[error("a topic has 1 to {TOPIC_BYTES_MAX} bytes")]
    Length,
    #[error("no device can subscribe to a topic under $share/")]
    Shared,
}

/// A part of a device's id. Negative positions count from the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IdSlice {
    from: i8,
    to: i8,
}

impl IdSlice {
    const WHOLE: Self = Self { from: 0, to: i8::MAX };

    /// Parses `FROM:TO]`.
    fn parse(text: &str) -> Option<Self> {
        let (from, to) = text.strip_suffix(']')?.split_once(':')?;
        let position = |text: &str, default| if text.is_empty() { Some(default) } else { text.parse().ok() };
        let slice = Self { from: position(from, Self::WHOLE.from)?, to: position(to, Self::WHOLE.to)? };
        (1..=ID_BYTES_MAX).any(|length| slice.of(&"x".repeat(length)).is_some()).then_some(slice)
    }

    /// Returns this part of an id, or `None` if the id is too short to have it.
    pub(crate) fn of(self, id: &str) -> Option<&str> {
        let offset = |position: i8| match usize::try_from(position) {
            Ok(position) => position.min(id.len()),
            Err(_) => id.len().saturating_sub(position.unsigned_abs().into()),
        };
        id.get(offset(self.from)..offset(self.to)).filter(|part| !part.is_empty())
    }
}

/// A piece of a topic template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TemplatePart {
    Text(String),
    Id(IdSlice),
    Queue,
    MessageId,
    Property(PropertyPart),
    /// All properties, as a query string.
    Properties,
}

/// A placeholder for one message property.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PropertyPart {
    pub(crate) name: String,
    /// Whether the value is percent-encoded.
    pub(crate) is_encoded: bool,
    /// The value for a message that lacks the property.
    pub(crate) default: Option<String>,
}

impl PropertyPart {
    /// Parses `property:NAME` or `encoded:NAME`, each with an optional `=DEFAULT`.
    fn parse(text: &str) -> Option<Self> {
        let (kind, rest) = text.split_once(':').filter(|(kind, _)| ["property", "encoded"].contains(kind))?;
        let (name, default) = match rest.split_once('=') {
            Some((name, default)) => (name, Some(default.to_owned())),
            None => (rest, None),
        };
        let part = Self { name: name.to_owned(), is_encoded: kind == "encoded", default };
        mqe::fields::is_name(name.as_bytes()).then_some(part)
    }

    /// Returns whether a value leaves the shape of the topic unchanged.
    pub(crate) fn accepts(&self, value: &str) -> bool {
        if value.is_empty() {
            return self.default.is_some();
        }
        self.is_encoded
            || !(value.starts_with('$') || value.contains('/') || value.contains(is_forbidden_in_topic))
    }
}

/// Splits a template. Braces that enclose no placeholder stay text. Only a template that `has_message` can refer
/// to a queue or property.
fn parse_template(template: &str, has_message: bool) -> Result<Vec<TemplatePart>, RuleError> {
    let mut parts = Vec::new();
    for piece in template.split_inclusive('}') {
        let (text, name) = piece.strip_suffix('}').and_then(|open| open.rsplit_once('{')).unwrap_or_default();
        let placeholder = match (name, name.strip_prefix("id["), PropertyPart::parse(name)) {
            ("id", ..) => Some(TemplatePart::Id(IdSlice::WHOLE)),
            (_, Some(slice), _) => Some(TemplatePart::Id(IdSlice::parse(slice).ok_or(RuleError::Slice)?)),
            ("queue", ..) if has_message => Some(TemplatePart::Queue),
            ("message_id", ..) if has_message => Some(TemplatePart::MessageId),
            ("properties", ..) if has_message => Some(TemplatePart::Properties),
            (.., Some(property)) if has_message => {
                if property.default.as_ref().is_some_and(|value| !property.accepts(value)) {
                    return Err(RuleError::Default);
                }
                Some(TemplatePart::Property(property))
            }
            _ => None,
        };
        parts.push(TemplatePart::Text(if placeholder.is_some() { text } else { piece }.to_owned()));
        parts.extend(placeholder);
    }
    Ok(parts)
}

/// A rule that sends publications matching an MQTT topic filter to a queue: `FILTER -> QUEUE`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    pub(crate) filter: String,
    parts: Vec<TemplatePart>,
    pub(crate) to: QueueAddress,
}

impl Route {
    /// Returns `true` if a device's topic matches the filter, in which `{id}` is replaced by the device's id.
    pub(crate) fn matches(&self, topic: &str, id: &str) -> bool {
        self.filter_for(id).is_some_and(|filter| filter_matches(&filter, topic))
    }

    /// Returns the filter for a device, or `None` if its id is too short.
    pub(crate) fn filter_for(&self, id: &str) -> Option<String> {
        let pieces = self.parts.iter().map(|part| match part {
            TemplatePart::Text(text) => Some(text.as_str()),
            TemplatePart::Id(slice) => slice.of(id),
            TemplatePart::Queue
            | TemplatePart::MessageId
            | TemplatePart::Property(_)
            | TemplatePart::Properties => None,
        });
        pieces.collect()
    }
}

impl FromStr for Route {
    type Err = RuleError;
    fn from_str(text: &str) -> Result<Self, RuleError> {
        let (filter, to) = text.rsplit_once("->").ok_or(RuleError::MissingArrow("FILTER -> QUEUE"))?;
        let filter = Some(filter.trim()).filter(|filter| is_topic_filter(filter)).ok_or(RuleError::Filter)?;
        Ok(Self { filter: filter.to_owned(), parts: parse_template(filter, false)?, to: to.trim().parse()? })
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} -> {}", self.filter, self.to)
    }
}

impl Setting for Route {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        let text = read_text("a route such as \"sensors/{id}/# -> READINGS\"", value)?;
        text.parse().map_err(|reason| format!("invalid route {text:?}: {reason}"))
    }
}

/// A rule that gives the messages of a device's queues their topic: `QUEUE -> TEMPLATE`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeliveryRule {
    queues: DeviceQueues,
    template: String,
    pub(crate) parts: Vec<TemplatePart>,
}

impl DeliveryRule {
    /// Returns a filter that matches every topic of this rule for a device, or `None` if its id is too short.
    pub(crate) fn filter_for(&self, id: &str) -> Option<String> {
        let pieces = self.parts.iter().map(|part| match part {
            TemplatePart::Text(text) => Some(text.as_str()),
            TemplatePart::Id(slice) => slice.of(id),
            // A queue's name can span several levels.
            TemplatePart::Queue => Some(if self.queues.0.contains('*') { "#" } else { &self.queues.0 }),
            TemplatePart::MessageId | TemplatePart::Property(_) | TemplatePart::Properties => Some("+"),
        });
        let (topic, mut levels) = (pieces.collect::<Option<String>>()?, Vec::new());
        for level in topic.split('/') {
            levels.push(["#", "+"].into_iter().find(|wildcard| level.contains(wildcard)).unwrap_or(level));
            if level.contains('#') {
                break;
            }
        }
        Some(levels.join("/"))
    }

    pub(crate) fn applies_to_every_queue(&self) -> bool {
        self.queues.0 == "*"
    }

    pub(crate) fn applies_to(&self, queue: &mq_wire::QName) -> bool {
        mqe::area::matches(self.queues.0.as_bytes(), queue.trimmed())
    }
}

impl FromStr for DeliveryRule {
    type Err = RuleError;
    fn from_str(text: &str) -> Result<Self, RuleError> {
        let (queues, template) = text.split_once("->").ok_or(RuleError::MissingArrow("QUEUE -> TOPIC"))?;
        let queues = DeviceQueues::parse(queues.trim()).ok_or(RuleError::DeviceQueue)?;
        let (template, parts) = (template.trim().to_owned(), parse_template(template.trim(), true)?);
        let shortest: String =
            parts.iter().map(|part| if let TemplatePart::Text(text) = part { text } else { "x" }).collect();
        match shortest.chars().find(|character| is_forbidden_in_topic(*character)) {
            Some(character) => Err(RuleError::Character(character)),
            None if shortest.contains(['{', '}']) => Err(RuleError::Placeholder),
            None if !(1..=TOPIC_BYTES_MAX).contains(&shortest.len()) => Err(RuleError::Length),
            None if shortest.starts_with("$share/") => Err(RuleError::Shared),
            None => Ok(Self { queues, template, parts }),
        }
    }
}

impl fmt::Display for DeliveryRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} -> {}", self.queues.0, self.template)
    }
}

impl Setting for DeliveryRule {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        let text = read_text("a rule such as \"RELAY -> shellies/{id}/relay/0/command\"", value)?;
        let start = &text[..text.floor_char_boundary(120)];
        text.parse().map_err(|reason| format!("invalid rule {start:?}: {reason}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_templates_without_a_valid_topic() {
        let long = format!("Q -> {}{{id}}", "x".repeat(TOPIC_BYTES_MAX));
        for (rule, error) in [
            ("a/b", "QUEUE -> TOPIC"),
            ("a/{id} -> Q", "queue name"),
            ("Q@QM -> a", "queue name"),
            ("Q -> ", "1 to 1024"),
            (&long, "1 to 1024"),
            ("Q -> a/+", "'+'"),
            ("Q -> a/#", "'#'"),
            ("Q -> a\0", "'\\0'"),
            ("Q -> {ID}", "placeholders"),
            ("Q -> {id", "placeholders"),
            ("Q -> {property:}", "placeholders"),
            ("Q -> {encoded:=a}", "placeholders"),
            ("Q -> {property:a=b/c}", "default"),
            ("Q -> {id[5:3]}", "not empty"),
            ("Q -> {id[48:]}", "not empty"),
            ("Q -> $share/a/b", "$share"),
        ] {
            assert!(rule.parse::<DeliveryRule>().unwrap_err().to_string().contains(error), "{rule}");
        }
    }

    #[test]
    fn filter_covers_delivery_topics() {
        for (rule, filter) in [
            ("A/B -> s/{id[2:]}/{queue}/set", Some("s/1/A/B/set")),
            ("A* -> s/{id}/x{queue}/set", Some("s/S-1/#")),
            ("A -> s/till{property:n}/set", Some("s/+/set")),
            ("A -> {id[5:]}", None),
        ] {
            assert_eq!(rule.parse::<DeliveryRule>().unwrap().filter_for("S-1").as_deref(), filter);
        }
    }

    #[test]
    fn routes_match_like_mqtt_topic_filters() {
        for (filter, topic, expected) in [
            ("a/+/c", "a/b/c", true),
            ("a/+/c", "a//c", true),
            ("a/+", "a", false),
            ("a/+", "a/b/c", false),
            ("a/#", "a", true),
            ("#", "a/b", true),
            ("#", "$SYS/b", false),
            ("shop/{id}/till", "shop/S-1/till", true),
            ("shop/{id}/till", "shop/S-2/till", false),
            ("{id[:-2]}/x{id[2:]}", "S/x1", true),
            ("a/{id[3:]}", "a/", false),
            ("{queue}/{{id}}", "{queue}/{S-1}", true),
        ] {
            let route: Route = format!("{filter} -> Q@QM").parse().unwrap();
            assert_eq!(route.matches(topic, "S-1"), expected, "{filter} {topic}");
        }
        for text in ["a/#/b -> Q", "a+ -> Q", " -> Q", "a", "a -> ", "a -> Q-1", "a -> Q@"] {
            assert!(text.parse::<Route>().is_err(), "{text}");
        }
    }
}
