//! Reads and checks the `[[exit]]` sections.

use std::sync::Arc;

use mqe_exits::{
    AccessList, Audit, DataOptions, Decompress, Deduplicate, DestinationFrom, DestinationRewrite, Direction,
    ExitConfig, ExitSection, HeaderStamp, RateLimit, SizeLimit,
};
use serde::Deserialize;
use serde::de::IntoDeserializer;
use toml::Spanned;
use toml::de::DeValue;

use super::{Config, LOCAL_SOURCE, Problem, Source, nearest, suggestion};

/// The shipped exits that never change an address.
const NON_ROUTING_KINDS: [&str; 7] = [
    AccessList::KIND,
    Audit::KIND,
    Decompress::KIND,
    Deduplicate::KIND,
    HeaderStamp::KIND,
    RateLimit::KIND,
    SizeLimit::KIND,
];
const ROUTING_ADVICE: &str =
    "[[exit]] sections replace the default chain, so add one with kind = \"destination-rewrite\"";

/// A chain that lacks the shipped exits that find a message's device.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RoutingGap {
    #[error("no exit routes QUEUE%DEVICE, so such a message is undelivered: {ROUTING_ADVICE}")]
    Certain,
    #[error("no exit routes QUEUE%DEVICE, unless one of your own does: {ROUTING_ADVICE}")]
    Possible,
    #[error(
        "destination-from passes a message without its key, and no exit then routes QUEUE%DEVICE: {ROUTING_ADVICE}"
    )]
    WithoutKey,
    #[error("no exit routes QUEUE%DEVICE from source {0}: add it to `sources` of destination-rewrite")]
    ForSource(String),
}

impl Config {
    pub(crate) fn routing_gap(&self) -> Option<RoutingGap> {
        let mut from_mq =
            self.exits.iter().filter(|exit| exit.selector.direction != Some(Direction::FromDevice));
        let kinds = Vec::from_iter(from_mq.clone().map(|exit| exit.config.kind.as_str()));
        // A member's messages have been routed by its hub.
        if self.is_member() {
            return None;
        }
        if kinds.contains(&DestinationRewrite::KIND) {
            let routing = from_mq.filter(|exit| !NON_ROUTING_KINDS.contains(&exit.config.kind.as_str()));
            let is_routed = |name: &str| {
                let mut limits = routing.clone().map(|exit| &exit.selector.sources);
                limits.any(|sources| sources.is_empty() || sources.iter().any(|source| source == name))
            };
            let local = self.gateway.local.then_some(LOCAL_SOURCE);
            let mut names = local.into_iter().chain(self.sources.iter().map(|source| source.name.as_str()));
            return names.find(|name| !is_routed(name)).map(|name| RoutingGap::ForSource(name.to_owned()));
        }
        if let Some(last) = from_mq.rfind(|exit| exit.config.kind == DestinationFrom::KIND) {
            return last.config.data.contains("on_missing=pass").then_some(RoutingGap::WithoutKey);
        }
        let is_certain = kinds.iter().all(|kind| NON_ROUTING_KINDS.contains(kind));
        Some(if is_certain { RoutingGap::Certain } else { RoutingGap::Possible })
    }

    /// Returns the effective exit chain. `destination-rewrite` uses the gateway's separator unless its data
    /// sets one.
    pub fn chain(&self) -> Vec<ExitSection> {
        let mut exits = self.exits.clone();
        for ExitSection { config, .. } in &mut exits {
            let has_separator =
                DataOptions::parse(&config.data).is_ok_and(|mut data| data.take("sep").is_some());
            if config.kind == DestinationRewrite::KIND && !has_separator {
                config.data = format!("sep={} {}", self.gateway.separator, config.data).trim_end().to_owned();
            }
        }
        exits
    }

    /// Returns the names of the sources that are drained, starting with the local one.
    pub(crate) fn source_names(&self) -> Vec<String> {
        let remote = self.sources.iter().map(|source| self.source_name(source));
        self.gateway.local.then(|| LOCAL_SOURCE.to_owned()).into_iter().chain(remote).collect()
    }

    pub(crate) fn check_exit_conflicts(&self, problems: &mut Vec<Problem>) {
        let classes = Vec::from_iter(self.classes.iter().map(|class| class.name.clone()));
        let sources = [self.source_names(), vec![LOCAL_SOURCE.to_owned()]].concat();
        let mut add = |message| problems.push(Problem::without_location(message));
        for (index, ExitSection { config, selector, may_emit, .. }) in self.exits.iter().enumerate() {
            let name = config.display_name();
            if self.exits[..index].iter().any(|earlier| earlier.config.display_name() == name) {
                add(format!("two exits are named {name:?}; rename one"));
            }
            if selector.direction == Some(Direction::FromDevice) && !selector.sources.is_empty() {
                add(format!("[[exit]] {name}: a device's put has no source; select devices with `classes`"));
            }
            for error in may_emit.iter().filter_map(|pattern| pattern.parse::<super::Destinations>().err()) {
                add(format!("[[exit]] {name}: may_emit: {error}"));
            }
            for pattern in may_emit.iter().filter(|pattern| pattern.starts_with("SYSTEM.")) {
                add(format!(
                    "[[exit]] {name}: may_emit: {pattern} is a system queue, to which no exit may emit"
                ));
            }
            for (kind, selected, known) in
                [("source", &selector.sources, &sources), ("class", &selector.classes, &classes)]
            {
                // A member has the hub's exits, but not its sources.
                let is_checked = kind == "class" || !self.is_member();
                for unknown in selected.iter().filter(|selected| is_checked && !known.contains(selected)) {
                    let hint = suggestion(unknown, known.iter().map(String::as_str));
                    add(format!("[[exit]] {name}: there is no {kind} {unknown:?}{hint}"));
                }
            }
        }
    }
}

/// Returns the exit used when the file configures none. It splits `QUEUE%DEVICE` into a queue and a device.
pub(super) fn default_exit() -> ExitSection {
    ExitConfig::new(DestinationRewrite::KIND).into()
}

/// Reads the `[[exit]]` tables.
pub(super) fn read_exits(value: &Spanned<DeValue<'_>>, source: &mut Source<'_>) -> Vec<ExitSection> {
    let DeValue::Array(tables) = value.get_ref() else {
        source.problem(value.span(), "`exit` must be an array of tables; start each exit with [[exit]]");
        return Vec::new();
    };
    let (mut exits, text) = (Vec::new(), Arc::from(source.text));
    for (index, table) in tables.iter().enumerate() {
        match ExitSection::deserialize(table.clone().into_deserializer()) {
            Ok(mut exit) => {
                exit.options.set_source(source.file, Arc::clone(&text), Some(index));
                exits.push(exit);
            }
            Err(error) => {
                let message = format!("[[exit]] {}", rewrite_serde_error(error.message()));
                source.problem(error.span().unwrap_or(table.span()), message);
            }
        }
    }
    exits
}

/// Rewrites serde's error for an unknown key or value, suggesting the closest known one.
fn rewrite_serde_error(message: &str) -> String {
    let message = message.replace("unknown field", "unknown key").replace("unknown variant", "unknown value");
    let mut words = message.split('`').skip(1).step_by(2);
    match (message.starts_with("unknown "), words.next()) {
        (true, Some(unknown)) => match nearest(unknown, words) {
            Some(known) => {
                format!("{}, did you mean `{known}`?", message.split(',').next().unwrap_or(&message))
            }
            None => message,
        },
        _ => message,
    }
}
