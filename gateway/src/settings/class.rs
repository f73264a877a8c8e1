//! The `[[class]]` tables, which override some `[devices]` keys for the devices that match a name pattern.

use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use mqe::DeviceName;
use mqe::area::{PayloadLimits, TrackingRules};
use mqe::frame::download::PAYLOAD_BYTES_MAX;
use toml::Spanned;
use toml::de::DeValue;

use super::section::read_with_defaults;
use super::sections::{MESSAGE_BYTES_DEFAULT, MESSAGE_BYTES_MIN};
use super::setting::read_text;
use super::{Config, Devices, Onboarding, Problem, Section, Setting, Source};

/// MQ_MSG_HEADER_LENGTH: the part of a transmission queue's MAXMSGL that is reserved for headers.
const TRANSMISSION_HEADER_BYTES: u32 = 4_000;

/// A class of devices.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct DeviceClass {
    /// The class name.
    pub name: String,
    /// The effective `[devices]` settings for members; `pattern` selects the members.
    pub devices: Devices,
}

impl Section for DeviceClass {
    const NAME: &'static str = "class";
    const KEYS: &'static [&'static str] = &[
        "name",
        "pattern",
        "enrolment_key_file",
        "message_bytes_max",
        "notice_above_bytes",
        "bytes_per_second_max",
        "messages_max",
        "bytes_max",
        "when_full",
        "age_seconds_max",
        "total_messages_max",
        "total_bytes_max",
        "in_doubt_seconds_max",
        "retire_after_seconds",
        "releases_max",
        "deliveries_max",
        "order",
        "newest_only",
        "user",
        "may_put",
        "may_reply_to",
        "sender_property",
        "convert_text",
        "compress",
        "topics",
        "qos",
        "qos_min",
        "routes",
        "deliver",
        "subscribe_wait_ms",
        "resume_wait_ms",
        "repeat_expired",
        "mqtt3_window",
        "burst_messages_max",
        "burst_pause_ms",
        "tls_record_bytes_max",
        "topic_properties",
        "disconnect_on_refusal",
    ];

    fn set(&mut self, key: &str, value: &DeValue<'_>) -> Result<(), String> {
        if key != "name" {
            return self.devices.set(key, value);
        }
        self.name = String::read(value)?;
        DeviceName::of_class(&self.name).map(drop).map_err(|error| error.to_string())
    }

    fn suggest_spelling(key: &str, value: &DeValue<'_>) -> Option<String> {
        Devices::suggest_spelling(key, value)
    }

    fn shown(&self, key: &str) -> String {
        if key == "name" { self.name.clone() } else { self.devices.shown(key) }
    }

    fn rebase(&mut self, key: &str, folder: &Path) {
        self.devices.rebase(key, folder);
    }
}

/// The destinations a device can send to: `QUEUE` or `QUEUE@QMGR`, where `*` matches any characters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Destinations {
    pub(crate) queue: String,
    /// The pattern for queue managers or devices. `None` matches a queue manager that the gateway is
    /// connected to.
    pub(crate) q_mgr: Option<String>,
}

impl Destinations {
    /// Returns `*@*`, which matches every destination.
    pub fn any() -> Self {
        Self { queue: "*".to_owned(), q_mgr: Some("*".to_owned()) }
    }
}

impl FromStr for Destinations {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let part = |part: &str| {
            let is_valid = !part.is_empty()
                && part.replace('*', "").len() <= 48
                && part.bytes().all(|byte| byte == b'*' || mq_wire::is_name_byte(byte));
            let invalid = || {
                format!(
                    "invalid destination {text:?}: expected QUEUE or QUEUE@QMGR, using up to 48 of A-Z a-z 0-9 . / _ \
                     % and the wildcard *"
                )
            };
            is_valid.then(|| part.to_owned()).ok_or_else(invalid)
        };
        match text.split_once('@') {
            Some((queue, q_mgr)) => Ok(Self { queue: part(queue)?, q_mgr: Some(part(q_mgr)?) }),
            None => Ok(Self { queue: part(text)?, q_mgr: None }),
        }
    }
}

impl Setting for Destinations {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        read_text("a pattern such as \"METER.*\" or \"ORDERS@DEV*\"", value)?.parse()
    }
}

/// A pattern for the names of a device's queues, where `*` matches any characters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceQueues(pub(super) String);

impl DeviceQueues {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let Destinations { queue, q_mgr } = text.parse().ok()?;
        (q_mgr.is_none() && !queue.contains('%')).then_some(Self(queue))
    }
}

impl Setting for DeviceQueues {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        let text = read_text("a queue name such as \"PRICES\" or \"STOCK.*\"", value)?;
        Self::parse(text).ok_or_else(|| {
            format!("invalid queue {text:?}: expected its name at the device, using A-Z a-z 0-9 . / _ and *")
        })
    }
}

impl Setting for mq_wire::UserId {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        let text = String::read(value)?;
        if let Some(operator) =
            text.strip_prefix("operator:").filter(|name| !name.is_empty() && !name.contains('*'))
        {
            return Ok(crate::rights::sender_id(operator));
        }
        let is_valid = (1..=12).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic());
        is_valid.then(|| Self::truncated(&text)).ok_or_else(|| {
            format!("invalid user {text:?}: expected 1 to 12 visible ASCII characters, or operator:NAME")
        })
    }
}

impl Config {
    /// Returns `true` if a device without a token is refused.
    pub fn requires_tokens(&self) -> bool {
        self.devices.require_token || self.has_enrolment_key()
    }

    pub(crate) fn tracking_rules(&self) -> TrackingRules {
        let mut rules = TrackingRules::default();
        rules.retention = Duration::from_secs(self.devices.delivery_record_seconds.into());
        rules.retained_bytes_max = self.devices.delivery_record_bytes_max;
        rules.cancel_users.clone_from(&self.devices.cancel_users);
        rules.wave_minimum = self.devices.wave_minimum;
        let classes = self.classes.iter().map(|class| (Some(class.name.clone()), &class.devices));
        for (class, devices) in classes.chain([(None, &self.devices)]) {
            rules
                .newest_only
                .extend(devices.newest_only.iter().map(|queues| (class.clone(), queues.0.clone())));
        }
        rules
    }

    pub(crate) fn payload_limits(&self) -> PayloadLimits {
        let mut limits = PayloadLimits::default();
        limits.classes = self.classes.iter().map(|class| class.devices.message_bytes_max).collect();
        limits.default = self.devices.message_bytes_max;
        limits
    }

    /// Returns the settings of the devices whose `message_bytes_max` is above the default, each with the name of its section.
    pub(crate) fn devices_with_long_messages(&self) -> impl Iterator<Item = (String, &Devices)> {
        let classes = self.classes.iter().map(|class| (format!("class {}", class.name), &class.devices));
        let all = classes.chain([("[devices]".to_owned(), &self.devices)]);
        all.filter(|(_, devices)| devices.message_bytes_max > MESSAGE_BYTES_DEFAULT)
    }

    /// Returns the MAXMSGL that the longest message needs on a transmission queue, if MQ's default is too low for it.
    pub(crate) fn needed_maxmsgl(&self) -> Option<u32> {
        let longest =
            self.devices_with_long_messages().map(|(_, devices)| devices.message_bytes_max).max()?;
        Some((longest + TRANSMISSION_HEADER_BYTES).min(PAYLOAD_BYTES_MAX))
    }

    fn has_enrolment_key(&self) -> bool {
        let mut all = self.classes.iter().map(|class| &class.devices).chain([&self.devices]);
        all.any(|devices| devices.enrolment_key_file.is_some())
    }

    /// Reads the `[[class]]` tables. `[devices]` must already have been read.
    pub(super) fn read_classes(&mut self, value: &Spanned<DeValue<'_>>, source: &mut Source<'_>) {
        const FORM: &str = "`class` must be an array of tables; start each class with [[class]]";
        let DeValue::Array(tables) = value.get_ref() else { return source.problem(value.span(), FORM) };
        for table in tables {
            let DeValue::Table(keys) = table.get_ref() else { return source.problem(table.span(), FORM) };
            let devices = Devices { total_messages_max: 0, total_bytes_max: 0, ..self.devices.clone() };
            let class = read_with_defaults(DeviceClass { name: String::new(), devices }, keys, source);
            let (name, pattern) = (&class.name, class.devices.pattern.to_string());
            let has = |required: &str| keys.keys().any(|key| key.get_ref() == required);
            if !has("name") || !has("pattern") {
                source.problem(
                    table.span(),
                    "a class needs a name and a pattern, such as name = \"pumps\" and pattern = \"PUMP*\"",
                );
            } else if self.classes.iter().any(|other| other.name == *name) {
                source.problem(table.span(), format!("two classes are named {name:?}; rename one"));
            } else if let Some(wider) =
                self.classes.iter().find(|other| other.devices.pattern.matches(&pattern))
            {
                let wider = &wider.name;
                source.problem(
                    table.span(),
                    format!(
                        "class {name:?} can never match: class {wider:?} already covers {pattern}; put the \
                     narrower class first"
                    ),
                );
            } else {
                self.classes.push(class);
            }
        }
    }

    pub(super) fn check_device_conflicts(&self, problems: &mut Vec<Problem>) {
        let classes = self.classes.iter();
        let totals = classes.map(|class| {
            (format!("[[class]] {} total_bytes_max", class.name), class.devices.total_bytes_max)
        });
        let others = [
            ("[devices] total_bytes_max", self.devices.total_bytes_max),
            ("[park] bytes_max", self.park.bytes_max),
        ];
        for (key, bytes) in totals.chain(others.map(|(key, bytes)| (key.to_owned(), bytes))) {
            if (1..MESSAGE_BYTES_MIN).contains(&bytes) {
                problems.push(Problem::without_location(format!(
                    "{key}: {bytes} bytes is too small for any message and its descriptor; use 0, or at \
                     least {MESSAGE_BYTES_MIN}"
                )));
            }
        }
        let takes_certificates =
            self.device_listeners().any(|(listener, _)| self.has_client_ca(&listener.title()));
        if self.devices.onboarding == Onboarding::Registered
            && !self.has_enrolment_key()
            && !takes_certificates
        {
            problems.push(Problem::without_location(
                "[devices] onboarding = \"registered\" requires an enrolment_key_file in [devices] or in \
                 a class"
                    .to_owned(),
            ));
        }
    }
}
