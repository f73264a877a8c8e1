//! Compares two configurations, and determines which changes a running service can apply without a restart.

use std::net::SocketAddr;
use std::path::PathBuf;

use ipnet::IpNet;
use mq_client::Sni;
use mq_wire::{QMgrName, QName, UserId};
use pg_mirror::Servers;

use super::class::DeviceQueues;
use super::protocols::BaseUrl;
use super::{
    Address, Addresses, ByteOrder, CertificateName, Config, DeliveryOrder, DeliveryRule, Destinations,
    DevicePattern, DeviceProtocol, Devices, IdentitySource, LogFormat, LogLevel, MessageContext, OnLeave,
    Onboarding, PutsWhenStopped, QueueAddress, QueuePattern, Replication, Route, Section, SegmentMode,
    Separator, TopicStyle, WhenFull,
};

/// The maximum number of bytes shown of a value, because `listed` can hold thousands of names.
const SHOWN_BYTES_MAX: usize = 100;

impl Config {
    /// Returns this configuration with those settings from `requested` that can be applied without a restart.
    pub(crate) fn with_reloadable_settings(&self, requested: &Self) -> Self {
        // Keep the listener settings, and the limits that WELCOME has already announced to connected devices.
        let fixed = self.devices.clone();
        let Self { devices, classes, groups, park, exits, peers, oidc_roles, .. } = requested.clone();
        let devices = Devices {
            listen: fixed.listen,
            tls: fixed.tls,
            cert_file: fixed.cert_file,
            key_file: fixed.key_file,
            client_ca_file: fixed.client_ca_file,
            require_certificate: fixed.require_certificate,
            certificate_name: fixed.certificate_name,
            tls_record_bytes_max: fixed.tls_record_bytes_max,
            heartbeat_seconds: fixed.heartbeat_seconds,
            window_messages_max: fixed.window_messages_max,
            window_bytes_max: fixed.window_bytes_max,
            long_poll_seconds_max: fixed.long_poll_seconds_max,
            ..devices
        };
        // A sharded gateway has no peers, and the file may have dropped `[sharding]` for the next start.
        let peers = if self.sharding.is_on() { Vec::new() } else { peers };
        Self { devices, classes, groups, park, exits, peers, oidc_roles, ..self.clone() }
    }

    /// Returns a line describing each setting that differs in `new`.
    pub(crate) fn changes(&self, new: &Self) -> Vec<String> {
        // Destructure exhaustively, so that a new section cannot be forgotten.
        let Self {
            queue_manager,
            gateway,
            sources,
            exits,
            park,
            devices,
            mqtt,
            http,
            listeners,
            classes,
            groups,
            peers,
            tls,
            store,
            ha,
            sharding,
            admin,
            oidc,
            oidc_roles,
            log,
            limits,
            insecure: _,
        } = self;
        let mut lines = [
            diff_section(queue_manager, &new.queue_manager),
            diff_section(gateway, &new.gateway),
            diff_tables(sources, &new.sources),
            diff_section(park, &new.park),
            diff_section(devices, &new.devices),
            diff_section(mqtt, &new.mqtt),
            diff_section(http, &new.http),
            diff_tables(listeners, &new.listeners),
            diff_tables(classes, &new.classes),
            diff_tables(groups, &new.groups),
            diff_tables(peers, &new.peers),
            diff_section(tls, &new.tls),
            diff_section(store, &new.store),
            diff_section(ha, &new.ha),
            diff_section(sharding, &new.sharding),
            diff_section(admin, &new.admin),
            diff_section(oidc, &new.oidc),
            diff_tables(oidc_roles, &new.oidc_roles),
            diff_section(log, &new.log),
            diff_section(limits, &new.limits),
        ]
        .concat();
        if *exits != new.exits {
            // List only the exits' names, because their data may be secret.
            let names: Vec<String> =
                new.exits.iter().map(|exit| exit.config.display_name().to_string()).collect();
            lines.push(format!("[[exit]]: the chain changed to {}", names.display_value()));
        }
        lines
    }
}

pub(super) fn truncate(text: String, bytes_max: usize) -> String {
    match text.floor_char_boundary(bytes_max) {
        end if end < text.len() => format!("{}...", &text[..end]),
        _ => text,
    }
}

/// Returns each key of a section with its value.
pub(crate) fn section_values<S: Section>(section: &S) -> Vec<(&'static str, String)> {
    S::KEYS.iter().map(|key| (*key, section.shown(key))).collect()
}

fn diff_section<S: Section>(old: &S, new: &S) -> Vec<String> {
    diff_keys(&format!("[{}]", S::NAME), Some(old), new)
}

fn diff_tables<S: Section>(old: &[S], new: &[S]) -> Vec<String> {
    let name = |table: &S| table.shown("name");
    let [before, after] = [old, new].map(|tables| Vec::from_iter(tables.iter().map(name)).join(", "));
    let title = format!("[[{}]]", S::NAME);
    let mut lines = Vec::from_iter(diff_line(&title, format!("[{before}]"), format!("[{after}]")));
    // Match each old table at most once, because unnamed sources all have the same name.
    let mut unmatched: Vec<&S> = old.iter().collect();
    for table in new {
        let known =
            unmatched.iter().position(|known| name(known) == name(table)).map(|at| unmatched.remove(at));
        lines.extend(diff_keys(&format!("{title} {}", name(table)), known, table));
    }
    lines
}

/// Describes the keys that differ. Without `old` the table is new, so its keys have no former value to show.
fn diff_keys<S: Section>(title: &str, old: Option<&S>, new: &S) -> Vec<String> {
    let default = S::default();
    let describe = |key: &&str| {
        let label = format!("{title} {key}");
        let line = diff_line(&label, old.unwrap_or(&default).shown(key), new.shown(key))?;
        Some(match old {
            // Do not show a rule's data, because it may be secret, like an exit's.
            _ if key.ends_with("_data") => format!("{label}: changed"),
            Some(_) => line,
            None => format!("{label}: set to {}", truncate(new.shown(key), SHOWN_BYTES_MAX)),
        })
    };
    // Skip the name of a table in an array, because it is already in the title.
    S::KEYS.iter().filter(|key| !(title.starts_with("[[") && **key == "name")).filter_map(describe).collect()
}

fn diff_line(label: &str, old: String, new: String) -> Option<String> {
    let truncate = |text| truncate(text, SHOWN_BYTES_MAX);
    (old != new).then(|| format!("{label}: {} -> {}", truncate(old), truncate(new)))
}

/// Formats a setting's value for display. Different values must produce different text.
pub(super) trait DisplaySetting {
    fn display_value(&self) -> String;
}

macro_rules! impl_display_setting {
    ($($ty:ty)+) => { $(
        impl DisplaySetting for $ty {
            fn display_value(&self) -> String {
                self.to_string()
            }
        }
    )+ };
}

impl_display_setting! {
    BaseUrl
    bool u32 u64 SocketAddr QMgrName QName UserId Address ByteOrder DeliveryOrder DevicePattern LogFormat LogLevel
    MessageContext OnLeave Onboarding PutsWhenStopped SegmentMode Separator WhenFull CertificateName Sni Route TopicStyle
    Replication Servers QueueAddress DeliveryRule DeviceProtocol IdentitySource IpNet mqe::area::WaveMinimum
}

impl DisplaySetting for String {
    fn display_value(&self) -> String {
        format!("{self:?}")
    }
}

impl DisplaySetting for PathBuf {
    fn display_value(&self) -> String {
        self.display().to_string()
    }
}

impl DisplaySetting for DeviceQueues {
    fn display_value(&self) -> String {
        self.0.display_value()
    }
}

impl DisplaySetting for QueuePattern {
    fn display_value(&self) -> String {
        self.0.to_string()
    }
}

impl DisplaySetting for Addresses {
    fn display_value(&self) -> String {
        self.0.display_value()
    }
}

impl DisplaySetting for Destinations {
    fn display_value(&self) -> String {
        self.q_mgr.as_ref().map_or_else(|| self.queue.clone(), |q_mgr| format!("{}@{q_mgr}", self.queue))
    }
}

impl<T: DisplaySetting> DisplaySetting for Option<T> {
    fn display_value(&self) -> String {
        self.as_ref().map_or_else(|| "(none)".to_owned(), T::display_value)
    }
}

impl<T: DisplaySetting> DisplaySetting for Vec<T> {
    fn display_value(&self) -> String {
        format!("[{}]", Vec::from_iter(self.iter().map(T::display_value)).join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(old: &str, new: &str, on_reload: &[&str], after_restart: &[&str]) {
        let [old, new] = [old, new].map(|text| Config::parse("f.toml".as_ref(), text).0);
        assert_eq!(old.changes(&old.with_reloadable_settings(&new)), on_reload);
        assert_eq!(old.with_reloadable_settings(&new).changes(&new), after_restart);
    }

    #[test]
    fn changes_apply_on_reload_or_restart() {
        check("", super::super::ANNOTATED, &[], &[]);
        check(
            "",
            "[devices]\nmay_put = ['A']\nheartbeat_seconds = 5",
            &["[devices] may_put: [*@*] -> [A]"],
            &["[devices] heartbeat_seconds: 60 -> 5"],
        );
        let [a, b] = ["a", "b"].map(|name| format!("[[class]]\nname = '{name}'\npattern = '{name}*'\n"));
        check("", &a, &["[[class]]: [] -> [a]", "[[class]] a pattern: set to a*"], &[]);
        check(
            &format!("{a}{b}"),
            &format!("{b}{a}releases_max = 3"),
            &["[[class]]: [a, b] -> [b, a]", "[[class]] a releases_max: 10 -> 3"],
            &[],
        );
        let sources = "[[source]]\nwait_seconds = 1\n[[source]]\n";
        check(sources, &format!("{sources}start = false"), &[], &["[[source]] \"\" start: true -> false"]);
    }
}
