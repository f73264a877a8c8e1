//! Configuration value types that need their own parsing, such as keywords, patterns and addresses.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use mq_wire::QName;
use mqsc::{Name, Pattern};
use toml::de::DeValue;

use super::nearest::suggestion;
use super::setting::{Setting, read_text};

/// Declares an enum whose variants are keywords in the configuration file.
macro_rules! words {
    (
        $(#[$meta:meta])*
        pub enum $name:ident, $expected:literal { $($(#[$variant_meta:meta])+ $variant:ident = $word:literal;)+ }
    ) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $name {
            $($(#[$variant_meta])+ $variant,)+
        }

        impl $name {
            /// The keywords accepted in the configuration file and on the command line.
            pub const WORDS: &'static [&'static str] = &[$($word),+];
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(match self { $(Self::$variant => $word,)+ })
            }
        }

        impl FromStr for $name {
            type Err = String;
            fn from_str(text: &str) -> Result<Self, String> {
                match &*text.to_ascii_lowercase() {
                    $($word => Ok(Self::$variant),)+
                    _ => Err(format!(
                        "{text:?} is not one of {}{}",
                        Self::WORDS.join(", "),
                        suggestion(text, Self::WORDS.iter().copied()),
                    )),
                }
            }
        }

        impl Setting for $name {
            fn read(value: &DeValue<'_>) -> Result<Self, String> {
                read_text($expected, value)?.parse()
            }
        }
    };
}

/// A queue name, or a prefix followed by `*`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueuePattern(pub(crate) Pattern);

impl FromStr for QueuePattern {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let name =
            |text: &str| QName::new(text).map(Name::from).map_err(|error| format!("{text:?}: {error}"));
        match text.strip_suffix('*') {
            Some("") => Err("\"*\" would match every transmission queue; specify a name prefix".to_owned()),
            Some(prefix) => name(prefix).map(|name| Self(Pattern::Generic(name))),
            None => name(text).map(|name| Self(Pattern::Specific(name))),
        }
    }
}

impl Setting for QueuePattern {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        read_text("a queue name, or a prefix followed by \"*\"", value)?.parse()
    }
}

words! {
    /// How devices are created.
    pub enum Onboarding, "\"auto\", \"listed\", \"pattern\", \"open\" or \"registered\"" {
        /// `pattern` if all device listeners are on loopback and developer objects are enabled, otherwise
        /// `registered`.
        Auto = "auto";
        /// Only the names in `listed`.
        Listed = "listed";
        /// Enrols the listed devices, and any device that matches `pattern` at its first message or login.
        Pattern = "pattern";
        /// Any name.
        Open = "open";
        /// Listed names, and names that match `pattern` if the device presents the enrolment key.
        Registered = "registered";
    }
}

words! {
    /// How to handle a message for a device that has reached its limits.
    pub enum WhenFull, "\"expired-first\", \"reject\" or \"drop-oldest\"" {
        /// Remove expired messages; if that is not enough, treat the new message as undelivered.
        ExpiredFirst = "expired-first";
        /// Treat the new message as undelivered.
        Reject = "reject";
        /// Remove expired messages, then the oldest of the lowest priority.
        DropOldest = "drop-oldest";
    }
}

words! {
    /// The order in which a device receives its messages, like MSGDLVSQ.
    pub enum DeliveryOrder, "\"priority\" or \"fifo\"" {
        /// The highest priority first.
        Priority = "priority";
        /// In order of arrival.
        Fifo = "fifo";
    }
}

words! {
    /// What becomes of a device's versions when it leaves a group.
    pub enum OnLeave, "\"keep\" or \"follow\"" {
        /// It keeps them until a later version arrives.
        Keep = "keep";
        /// It gets the current versions of its other groups.
        Follow = "follow";
    }
}

words! {
    /// The certificate field that holds a device's name.
    pub enum CertificateName, "\"cn\" or \"san\"" {
        /// The subject's common name.
        CommonName = "cn";
        /// A subject alternative name.
        AlternativeName = "san";
    }
}

impl Setting for mq_client::Sni {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        read_text("\"channel\" or \"host\"", value)?.parse()
    }
}

words! {
    /// The protocol of a device listener.
    pub enum DeviceProtocol, "\"mqtt\", \"http\" or \"native\"" {
        /// MQTT 3.1.1 and 5.
        Mqtt = "mqtt";
        /// HTTP, and MQTT over WebSocket.
        Http = "http";
        /// The gateway's own protocol.
        Native = "native";
    }
}

words! {
    /// Where an MQTT client's device id comes from.
    pub enum IdentitySource, "\"client-id\", \"user-name\" or \"certificate\"" {
        /// The client id. The user name is ignored.
        ClientId = "client-id";
        /// The user name. The client id is ignored.
        UserName = "user-name";
        /// The client's certificate, which is then required.
        Certificate = "certificate";
    }
}

words! {
    /// The topics that an MQTT device uses.
    pub enum TopicStyle, "\"devices\" or \"telemetry\"" {
        /// `devices/ID/in/QUEUE` and `devices/ID/out/QUEUE`.
        Devices = "devices";
        /// The bare queue name, as in IBM MQ Telemetry.
        Telemetry = "telemetry";
    }
}

words! {
    /// How to handle grouped and segmented messages.
    pub enum Segments, "\"carry\" or \"refuse\"" {
        /// Pass the group and segment fields through with the message.
        Carry = "carry";
        /// Treat the messages as undelivered.
        Refuse = "refuse";
    }
}

words! {
    /// How to handle grouped and segmented messages. [`Segments`] is its released part.
    #[non_exhaustive]
    pub enum SegmentMode, "\"join\", \"carry\" or \"refuse\"" {
        /// Join the segments of a message before the exits, and pass the group fields through.
        Join = "join";
        /// See [`Segments::Carry`].
        Carry = "carry";
        /// See [`Segments::Refuse`].
        Refuse = "refuse";
    }
}

impl From<Segments> for SegmentMode {
    fn from(released: Segments) -> Self {
        if released == Segments::Refuse { Self::Refuse } else { Self::Carry }
    }
}

impl From<SegmentMode> for Segments {
    fn from(mode: SegmentMode) -> Self {
        if mode == SegmentMode::Refuse { Self::Refuse } else { Self::Carry }
    }
}

words! {
    /// How the database is replicated.
    pub enum Replication, "\"synchronous\" or \"external\"" {
        /// PostgreSQL's synchronous replication, which every write checks.
        Synchronous = "synchronous";
        /// Replicated storage below PostgreSQL.
        External = "external";
    }
}

words! {
    /// How to handle device puts while a source is stopped.
    pub enum PutsWhenStopped, "\"keep\" or \"refuse\"" {
        /// Queue them in the outbox.
        Keep = "keep";
        /// Refuse them, so that the device retries later.
        Refuse = "refuse";
    }
}

words! {
    /// The user id that device messages carry in the remote queue manager.
    pub enum MessageContext, "\"default\" or \"set-identity\"" {
        /// The channel's user.
        Default = "default";
        /// The device name. The channel's user needs authority to set identity context.
        SetIdentity = "set-identity";
    }
}

words! {
    /// The byte order of integers.
    pub enum ByteOrder, "\"little\" or \"big\"" {
        /// Little-endian.
        Little = "little";
        /// Big-endian.
        Big = "big";
    }
}

words! {
    /// The log format.
    pub enum LogFormat, "\"text\" or \"json\"" {
        /// Human-readable text.
        Text = "text";
        /// One JSON object per line.
        Json = "json";
    }
}

/// The character that separates the queue name from the device name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Separator(char);

impl Separator {
    /// The default, `%`.
    pub const PERCENT: Self = Self('%');

    /// Returns the character, which is one of `%`, `/`, `.` and `_`.
    pub fn char(self) -> char {
        self.0
    }
}

impl fmt::Display for Separator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl FromStr for Separator {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        // The separator must be valid in MQ names. Letters and digits are excluded because they would split
        // ordinary names.
        match text {
            "%" | "/" | "." | "_" => Ok(Self(text.chars().next().unwrap_or('%'))),
            _ => Err(format!("invalid separator {text:?}: use one of % / . _")),
        }
    }
}

impl Setting for Separator {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        read_text("a character such as \"%\"", value)?.parse()
    }
}

/// A device name, or a prefix followed by `*`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DevicePattern {
    prefix: String,
    has_wildcard: bool,
}

impl DevicePattern {
    /// Returns `true` if `name` matches the pattern.
    pub fn matches(&self, name: &str) -> bool {
        if self.has_wildcard { name.starts_with(&self.prefix) } else { name == self.prefix }
    }

    /// Creates a pattern that matches names with the given prefix, such as the default `DEV*`.
    pub(super) fn with_prefix(prefix: &str) -> Self {
        Self { prefix: prefix.to_owned(), has_wildcard: true }
    }
}

impl fmt::Display for DevicePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.prefix, if self.has_wildcard { "*" } else { "" })
    }
}

impl FromStr for DevicePattern {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        // Map `-` and `:` to `_`, because patterns match the MQ names that device ids are mapped to.
        let text = &text.replace(['-', ':'], "_");
        let (prefix, has_wildcard) = text.strip_suffix('*').map_or((&**text, false), |prefix| (prefix, true));
        if !has_wildcard || !prefix.is_empty() {
            mq_wire::QMgrName::new(prefix).map_err(|error| format!("{error}; a trailing * is allowed"))?;
        }
        Ok(Self { prefix: prefix.to_owned(), has_wildcard })
    }
}

impl Setting for DevicePattern {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        read_text("a name pattern such as \"DEV*\"", value)?.parse()
    }
}

/// The address of a queue manager: a server-connection channel, host and port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    /// The name of the server-connection channel.
    pub channel: mq_wire::ChannelName,
    /// The host name or IP address.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/TCP/{}({})", self.channel, self.host, self.port)
    }
}

/// Addresses to try in order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Addresses(pub Vec<Address>);

impl FromStr for Addresses {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let list = mq_client::ConnectOptions::parse_list(text).map_err(|error| error.to_string())?;
        Ok(Self(
            list.into_iter()
                .map(|options| Address { channel: options.channel, host: options.host, port: options.port })
                .collect(),
        ))
    }
}

impl Setting for Addresses {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        let expected = "an address such as \"CHANNEL/TCP/host(1414)\"";
        let DeValue::Array(values) = value else { return read_text(expected, value)?.parse() };
        let mut addresses = Vec::new();
        for value in values {
            let Self(more) = read_text(expected, value.get_ref())?.parse()?;
            addresses.extend(more);
        }
        Ok(Self(addresses))
    }

    fn suggest_spelling(key: &str, value: &DeValue<'_>) -> Option<String> {
        SocketAddr::suggest_spelling(key, value).filter(|_| !value.is_str())
    }
}

/// A log filter in `RUST_LOG` syntax: a level, or directives such as `info,mqe_gateway::device=debug`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLevel(String);

impl LogLevel {
    /// Returns the filter for `info` and above.
    pub fn info() -> Self {
        Self("info".to_owned())
    }

    /// Returns the filter directives.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for LogLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for LogLevel {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let levels = ["error", "warn", "info", "debug", "trace", "off"];
        // Reject a single word that is not a level, because it would be parsed as a crate name and nothing
        // would be logged.
        let lone_word = text.chars().all(|c| c.is_ascii_alphanumeric());
        if lone_word && !levels.contains(&text.to_ascii_lowercase().as_str()) {
            return Err(format!("{text:?} is not one of {}{}", levels.join(", "), suggestion(text, levels)));
        }
        tracing_subscriber::EnvFilter::try_new(text).map_err(|error| format!("{text:?}: {error}"))?;
        Ok(Self(text.to_owned()))
    }
}

impl Setting for LogLevel {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        read_text("a level such as \"info\"", value)?.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_address_lists() {
        let texts = |text: &str| {
            let Addresses(addresses) = text.parse().unwrap();
            addresses.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(texts("A/TCP/one"), ["A/TCP/one(1414)"]);
        assert_eq!(
            texts("A/TCP/one(1), two(2),B/TCP/three"),
            ["A/TCP/one(1)", "A/TCP/two(2)", "B/TCP/three(1414)"]
        );
        assert!("one(1)".parse::<Addresses>().is_err());
        assert!("A/TCP/one(1),".parse::<Addresses>().is_err());
    }

    #[test]
    fn device_patterns_match_name_or_prefix() {
        let check = |pattern: &str, name: &str, expected: bool| {
            let pattern: DevicePattern = pattern.parse().unwrap();
            assert_eq!(pattern.matches(name), expected, "{pattern} {name}");
        };
        check("DEV*", "DEV00001", true);
        check("DEV*", "DEV", true);
        check("DEV*", "dev1", false);
        check("DEV1", "DEV1", true);
        check("DEV1", "DEV11", false);
        check("*", "ANY", true);
        assert!("D*V".parse::<DevicePattern>().is_err());
        assert!("".parse::<DevicePattern>().is_err());
    }
}
