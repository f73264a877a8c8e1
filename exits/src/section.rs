//! A whole `[[exit]]` section: the released [`ExitConfig`], and the keys that it has no fields for.

use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use mq_wire::{QName, field_text};
use serde::{Deserialize, Deserializer, de};

use crate::access_list::{matches, name_pattern};
use crate::config::{default_message_bytes_max, default_start_limit, default_time_limit, millis};
use crate::{
    DeviceDirectory, Direction, ExitConfig, ExitMessage, OnFailure, OptionsTable, Origin, ReceiveExit,
};

/// The maximum number of overlapping calls.
const CONCURRENCY_MAX: usize = 1_000;
const STATE_BYTES_MAX_DEFAULT: u64 = 256 << 20;

/// The configuration of an exit in the chain.
#[doc(hidden)]
#[derive(Clone, PartialEq, Deserialize)]
#[serde(from = "Keys")]
#[non_exhaustive]
pub struct ExitSection {
    pub config: ExitConfig,
    pub selector: Selector,
    /// The number of calls that one object may have in progress in each direction. With `None`, each instance has
    /// its own object, with one call at a time.
    pub concurrency: Option<usize>,
    /// Whether `on_failure` is `retry`, which overrides the value in `config`.
    pub retries_failures: bool,
    /// The number of retries after which a message is refused, or `None` for no limit.
    pub retries_max: Option<NonZeroU32>,
    /// The size of the exit's state beyond which a message that enlarges it must wait.
    pub state_bytes_max: u64,
    /// Patterns for the destinations that the exit's emitted messages may go to, whatever their sender's rights.
    pub may_emit: Arc<[String]>,
    /// Whether a message, those that the exit emits for it and its changes to the state are committed together or not at all.
    pub is_atomic: bool,
    /// The queue for the messages that the exit discards.
    pub keep_discarded: Option<QName>,
    pub options: OptionsTable,
}

/// The nodes of a gateway compare a digest of this text, so it omits the newer keys while they have their defaults.
impl fmt::Debug for ExitSection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            config,
            selector,
            concurrency,
            retries_failures,
            retries_max,
            state_bytes_max,
            may_emit,
            is_atomic,
            keep_discarded,
            options,
        } = self;
        let mut text = f.debug_struct("ExitSection");
        text.field("config", config).field("selector", selector).field("concurrency", concurrency);
        text.field("retries_failures", retries_failures)
            .field("retries_max", retries_max)
            .field("options", options);
        if *state_bytes_max != STATE_BYTES_MAX_DEFAULT || !may_emit.is_empty() {
            text.field("state_bytes_max", state_bytes_max).field("may_emit", may_emit);
        }
        if *is_atomic || keep_discarded.is_some() {
            text.field("is_atomic", is_atomic).field("keep_discarded", keep_discarded);
        }
        text.finish()
    }
}

/// The messages that an exit is called for. An empty list selects all.
#[doc(hidden)]
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Selector {
    pub direction: Option<Direction>,
    /// The sources of messages from MQ.
    pub sources: Vec<String>,
    /// Patterns for the destination queue.
    pub queues: Vec<String>,
    /// The classes of the receiving device, or for a device's put, of the sending one.
    pub classes: Vec<String>,
}

impl Selector {
    /// Returns the only direction that can be selected, if there is one.
    pub(crate) fn only_direction(&self) -> Option<Direction> {
        self.direction.or((!self.sources.is_empty()).then_some(Direction::FromMq))
    }

    /// Returns whether an exit with this selector must be called for the copies of group messages.
    pub(crate) fn needs_copies(&self, exit: &dyn ReceiveExit) -> bool {
        if self.direction == Some(Direction::FromDevice) {
            return false;
        }
        exit.receives_copies() || exit.is_restriction() && !self.classes.is_empty()
    }

    /// Returns whether `sources` is certain to select the copies of a selected message. A copy knows only its queue
    /// manager, which several remote sources can share.
    pub(crate) fn selects_source_of_copies(&self, origin: &Origin) -> bool {
        self.sources.is_empty() || origin.is_local
    }

    pub(crate) fn selects(&self, message: &ExitMessage, devices: &dyn DeviceDirectory) -> bool {
        let direction = message.origin().direction();
        let source = message.origin().configured_source();
        if self.only_direction().is_some_and(|only| only != direction)
            || !allows(&self.sources, |it| it == source)
        {
            return false;
        }
        if self.queues.is_empty() && self.classes.is_empty() {
            return true;
        }
        let Ok((queue, q_mgr)) = message.destination() else { return false };
        allows(&self.queues, |pattern| matches(pattern, &field_text(queue.trimmed())))
            && allows(&self.classes, |class| match direction {
                Direction::FromMq => devices.class_of(&field_text(q_mgr.trimmed())) == Some(class),
                Direction::FromDevice => devices.class_of(source) == Some(class),
            })
    }
}

fn allows(list: &[String], is_match: impl Fn(&str) -> bool) -> bool {
    list.is_empty() || list.iter().any(|entry| is_match(entry))
}

impl ExitSection {
    /// Returns the explanation of the refusal if a message that has had `retries` may have no more. `why` is the
    /// reason for the next one.
    pub(crate) fn explain_exhaustion(&self, retries: u32, why: &str) -> Option<String> {
        if retries < self.retries_max?.get() {
            return None;
        }
        let noun = if retries == 1 { "retry" } else { "retries" };
        Some(format!("gave up after {retries} {noun} (retries_max): {why}"))
    }
}

impl From<ExitConfig> for ExitSection {
    fn from(config: ExitConfig) -> Self {
        Self {
            config,
            selector: Selector::default(),
            concurrency: None,
            retries_failures: false,
            retries_max: None,
            state_bytes_max: STATE_BYTES_MAX_DEFAULT,
            may_emit: Arc::default(),
            is_atomic: false,
            keep_discarded: None,
            options: OptionsTable::default(),
        }
    }
}

impl From<ExitSection> for ExitConfig {
    fn from(section: ExitSection) -> Self {
        section.config
    }
}

/// The keys of the section. They repeat those of [`ExitConfig`], because `serde(flatten)` loses error positions.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Keys {
    kind: String,
    #[serde(default)]
    name: String,
    #[serde(default)]
    data: String,
    #[serde(default = "default_time_limit", deserialize_with = "millis")]
    time_limit_ms: Duration,
    #[serde(default = "default_start_limit", deserialize_with = "millis")]
    start_limit_ms: Duration,
    #[serde(default = "default_message_bytes_max")]
    message_bytes_max: usize,
    on_failure: Option<FailureAction>,
    #[serde(default)]
    retries_max: u32,
    state_bytes_max: Option<u64>,
    #[serde(default)]
    may_emit: Vec<String>,
    #[serde(default)]
    atomic: bool,
    #[serde(default, deserialize_with = "optional_queue")]
    keep_discarded: Option<QName>,
    direction: Option<Directions>,
    #[serde(default)]
    sources: Vec<String>,
    #[serde(default, deserialize_with = "queue_patterns")]
    queues: Vec<String>,
    #[serde(default)]
    classes: Vec<String>,
    #[serde(default, deserialize_with = "concurrency")]
    concurrency: Option<usize>,
    #[serde(default)]
    options: toml::Table,
}

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "kebab-case")]
enum FailureAction {
    DeadLetter,
    Pass,
    Stop,
    Retry,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Directions {
    Both,
    FromMq,
    FromDevice,
}

impl From<Keys> for ExitSection {
    fn from(keys: Keys) -> Self {
        let Keys { kind, name, data, message_bytes_max, sources, queues, classes, .. } = keys;
        let time_limit = keys.time_limit_ms;
        let start_limit = keys.start_limit_ms;
        let direction = match keys.direction {
            None | Some(Directions::Both) => None,
            Some(Directions::FromMq) => Some(Direction::FromMq),
            Some(Directions::FromDevice) => Some(Direction::FromDevice),
        };
        let on_failure = match keys.on_failure {
            None | Some(FailureAction::DeadLetter) => OnFailure::DeadLetter,
            Some(FailureAction::Pass) => OnFailure::Pass,
            Some(FailureAction::Stop | FailureAction::Retry) => OnFailure::Stop,
        };
        Self {
            config: ExitConfig { kind, name, data, time_limit, start_limit, message_bytes_max, on_failure },
            selector: Selector { direction, sources, queues, classes },
            concurrency: keys.concurrency,
            retries_failures: keys.on_failure == Some(FailureAction::Retry),
            retries_max: NonZeroU32::new(keys.retries_max),
            state_bytes_max: keys.state_bytes_max.unwrap_or(STATE_BYTES_MAX_DEFAULT),
            may_emit: keys.may_emit.into(),
            is_atomic: keys.atomic,
            keep_discarded: keys.keep_discarded,
            options: OptionsTable::new(keys.options),
        }
    }
}

fn queue_patterns<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    let check = |pattern: &String| {
        name_pattern(pattern).map_err(|why| de::Error::custom(format!("{pattern:?} can never match: {why}")))
    };
    Vec::deserialize(deserializer)?.iter().map(check).collect()
}

fn optional_queue<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<QName>, D::Error> {
    match String::deserialize(deserializer)?.as_str() {
        "" => Ok(None),
        name if name.starts_with("SYSTEM.") => Err(de::Error::custom(format!("{name} is a system queue"))),
        name => QName::new(name)
            .map(Some)
            .map_err(|error| de::Error::custom(format!("{name:?} is not a queue name: {error}"))),
    }
}

fn concurrency<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<usize>, D::Error> {
    match usize::deserialize(deserializer)? {
        0 => Ok(None),
        calls @ 1..=CONCURRENCY_MAX => Ok(Some(calls)),
        calls => Err(de::Error::custom(format!("{calls} is not between 0 and {CONCURRENCY_MAX}"))),
    }
}
