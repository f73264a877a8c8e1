//! The configuration of an exit: one `[[exit]]` table. The registry defines the available kinds.

use std::time::Duration;

use serde::{Deserialize, Deserializer, de};

/// The configuration of one exit. Exits run in the order of their tables.
///
/// ```toml
/// [[exit]]
/// kind = "destination-rewrite"
/// data = "sep=% prefix=DEV"
/// time_limit_ms = 200
/// on_failure = "dead-letter"
/// ```
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExitConfig {
    /// The kind of exit: a shipped one, or one that the program registered.
    pub kind: String,
    /// The exit's name in status output and messages. Default: its kind.
    #[serde(default)]
    pub name: String,
    /// The user data string passed to the exit. Default: empty.
    #[serde(default)]
    pub data: String,
    /// `time_limit_ms`: the time limit per message. Default: 1000.
    #[serde(rename = "time_limit_ms", default = "default_time_limit", deserialize_with = "millis")]
    pub time_limit: Duration,
    /// `start_limit_ms`: the time limit for startup, and for shutdown. Default: 10000.
    #[serde(rename = "start_limit_ms", default = "default_start_limit", deserialize_with = "millis")]
    pub start_limit: Duration,
    /// The maximum size of a returned message in bytes, including headers. Default: 104923136, which is MQ's maximum and
    /// 64 KiB for headers.
    #[serde(default = "default_message_bytes_max")]
    pub message_bytes_max: usize,
    /// The action to take on a message when the exit fails. Default: `dead-letter`.
    #[serde(default)]
    pub on_failure: OnFailure,
}

/// Omits the data, which may contain a secret.
impl std::fmt::Debug for ExitConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ExitConfig")
            .field("kind", &self.kind)
            .field("name", &self.name)
            .field("time_limit", &self.time_limit)
            .field("start_limit", &self.start_limit)
            .field("message_bytes_max", &self.message_bytes_max)
            .field("on_failure", &self.on_failure)
            .finish_non_exhaustive()
    }
}

/// The action to take on a message when an exit panics, times out, or returns an error or an oversized
/// message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnFailure {
    /// The original message is undelivered. By default it goes to the dead-letter queue.
    #[default]
    DeadLetter,
    /// The message continues to the next exit as if this one had not been called.
    Pass,
    /// The message stays at its source, and the source is stopped.
    Stop,
}

impl ExitConfig {
    /// Returns the default configuration for an exit of this kind.
    pub fn new(kind: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            name: String::new(),
            data: String::new(),
            time_limit: default_time_limit(),
            start_limit: default_start_limit(),
            message_bytes_max: default_message_bytes_max(),
            on_failure: OnFailure::default(),
        }
    }

    /// Sets the user data string.
    pub fn with_data(self, data: &str) -> Self {
        Self { data: data.to_owned(), ..self }
    }

    /// Returns the exit's name, or its kind if it has no name.
    pub fn display_name(&self) -> &str {
        if self.name.is_empty() { &self.kind } else { &self.name }
    }
}

pub(crate) fn default_time_limit() -> Duration {
    Duration::from_secs(1)
}

pub(crate) fn default_start_limit() -> Duration {
    Duration::from_secs(10)
}

pub(crate) fn default_message_bytes_max() -> usize {
    104_923_136
}

pub(crate) fn millis<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    const DAY_MS: u64 = 24 * 60 * 60 * 1000;
    match u64::deserialize(deserializer)? {
        ms @ 1..=DAY_MS => Ok(Duration::from_millis(ms)),
        ms => Err(de::Error::custom(format!("{ms} is not between 1 and {DAY_MS} milliseconds"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<ExitConfig, toml::de::Error> {
        toml::from_str(text)
    }

    #[test]
    fn parsed_defaults_match_new() {
        assert_eq!(parse("kind = 'header-stamp'"), Ok(ExitConfig::new("header-stamp")));
    }

    #[test]
    fn every_key_is_read() {
        let text = "kind = 'a'\nname = 'b'\ndata = 'c'\ntime_limit_ms = 5\nstart_limit_ms = 6\n\
                    message_bytes_max = 7\non_failure = 'stop'";
        let expected = ExitConfig {
            kind: "a".into(),
            name: "b".into(),
            data: "c".into(),
            time_limit: Duration::from_millis(5),
            start_limit: Duration::from_millis(6),
            message_bytes_max: 7,
            on_failure: OnFailure::Stop,
        };
        assert_eq!(parse(text), Ok(expected));
    }

    #[test]
    fn errors_name_the_problem() {
        let error = |text: &str| parse(text).unwrap_err().message().to_owned();
        assert!(error("name = 'x'").contains("missing field `kind`"));
        assert!(error("kind = 'a'\ntime_limit = 5").contains("unknown field `time_limit`"));
        assert!(error("kind = 'a'\ntime_limit_ms = 0").contains("not between 1 and"));
        assert!(error("kind = 'a'\non_failure = 'ignore'").contains("unknown variant `ignore`"));
    }
}
