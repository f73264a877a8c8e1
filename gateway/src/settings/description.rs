//! The configuration in effect, for display.

use schemars::JsonSchema;
use serde::Serialize;

use super::changes::{DisplaySetting, section_values, truncate};
use super::{Config, Section};

const DESCRIBED_BYTES_MAX: usize = 2_000;
const MASK: &str = "********";

/// A section of the configuration in effect.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub(crate) struct ConfigSection {
    /// Its heading in the file, such as `[admin]`.
    pub(crate) title: String,
    /// Its keys.
    pub(crate) settings: Vec<ConfigSetting>,
}

/// A key of the configuration.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub(crate) struct ConfigSetting {
    /// The key.
    pub(crate) key: String,
    /// Its value for display. One that may hold a secret is masked, and a long one is truncated.
    pub(crate) value: String,
    /// Whether that is the default.
    pub(crate) is_default: bool,
}

impl Config {
    /// Returns every setting for display, without secrets.
    pub(crate) fn describe(&self) -> Vec<ConfigSection> {
        let exits = self.exits.iter().map(|exit| {
            let data = if exit.config.data.is_empty() { "\"\"" } else { MASK };
            let setting =
                |key: &str, value: String| ConfigSetting { key: key.to_owned(), value, is_default: false };
            let settings = vec![
                setting("kind", exit.config.kind.display_value()),
                setting("name", exit.config.display_name().to_string().display_value()),
                ConfigSetting { is_default: data != MASK, ..setting("data", data.to_owned()) },
            ];
            ConfigSection { title: "[[exit]]".to_owned(), settings }
        });
        [
            describe_section(&self.queue_manager),
            describe_section(&self.gateway),
            describe_tables(&self.sources),
            exits.collect(),
            describe_section(&self.park),
            describe_section(&self.devices),
            describe_section(&self.mqtt),
            describe_section(&self.http),
            describe_tables(&self.listeners),
            describe_tables(&self.classes),
            describe_tables(&self.groups),
            describe_tables(&self.peers),
            describe_section(&self.tls),
            describe_section(&self.store),
            describe_section(&self.ha),
            describe_section(&self.sharding),
            describe_section(&self.admin),
            describe_section(&self.oidc),
            describe_tables(&self.oidc_roles),
            describe_section(&self.log),
            describe_section(&self.limits),
        ]
        .concat()
    }
}

fn describe_section<S: Section>(section: &S) -> Vec<ConfigSection> {
    let defaults = S::default();
    let describe = |(key, value): (&str, String)| {
        let is_default = value == defaults.shown(key);
        // Every other secret is in a file of its own, of which the configuration has only the path.
        let value = if key.ends_with("_data") && !is_default { MASK.to_owned() } else { value };
        ConfigSetting { key: key.to_owned(), value: truncate(value, DESCRIBED_BYTES_MAX), is_default }
    };
    let settings = section_values(section).into_iter().map(describe).collect();
    vec![ConfigSection { title: format!("[{}]", S::NAME), settings }]
}

fn describe_tables<S: Section>(tables: &[S]) -> Vec<ConfigSection> {
    let tables = tables.iter().flat_map(describe_section);
    tables.map(|table| ConfigSection { title: format!("[{}]", table.title), ..table }).collect()
}
