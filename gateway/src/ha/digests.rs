//! Digests of the configuration that an operator deploys to each node, so that `ha status` can show a node
//! that differs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

use crate::settings::{Config, section_values};

/// The keys that version 0.1.14 lacks, with the values at which a node behaves as that version does.
const NEWER_DEFAULTS: [(&str, &str); 9] = [
    ("behind_proxy", "false"),
    ("compress", "true"),
    ("convert_text", "true"),
    ("count_proxied_deliveries", "false"),
    ("mqtt3_window", "16"),
    ("on_leave", "keep"),
    ("resend_on_reset", "false"),
    ("segment_wait_seconds_max", "600"),
    ("wave_minimum", "1"),
];

/// Returns a short digest of each part of the configuration. Omits settings that may differ between nodes:
/// listen addresses, paths, resource limits and each node's own certificates.
pub(crate) fn digests(config: &Config, admin_token: &str) -> BTreeMap<String, String> {
    let sections = [
        vec![
            section_values(&config.queue_manager),
            section_values(&config.gateway),
            section_values(&config.park),
        ],
        vec![section_values(&config.devices), section_values(&config.mqtt), section_values(&config.http)],
        config.sources.iter().map(section_values).collect(),
        config.classes.iter().map(section_values).collect(),
        config.peers.iter().map(section_values).collect(),
        config.listeners.iter().map(section_values).collect(),
        config.sharding.is_on().then(|| section_values(&config.sharding)).into_iter().collect(),
    ];
    let shared = sections.into_iter().flatten().flatten().filter(is_compared);
    let settings =
        shared.map(|(_, value)| value).chain([format!("{:?} {}", config.exits, config.ha.lease_ms)]);
    let classes = config.classes.iter().filter_map(|class| class.devices.enrolment_key_file.as_ref());
    let keys = config.peers.iter().map(|peer| &peer.secret_file).chain(classes);
    let keys = keys
        .chain(&config.devices.enrolment_key_file)
        .chain(&config.tls.client_ca_file)
        .chain(&config.sharding.secret_file);
    let parts = [
        ("configuration", digest(settings)),
        ("admin token", digest([admin_token])),
        ("MQSC scripts", digest_files(&config.queue_manager.mqsc)),
        ("keys and CAs", digest_files(keys)),
    ];
    parts.into_iter().map(|(name, digest)| (name.to_owned(), digest)).collect()
}

/// Returns a short digest of each part of the configuration that the hub and its members must share.
pub(crate) fn member_digests(config: &Config) -> BTreeMap<String, String> {
    let of_sections = |sections: Vec<Vec<(&str, String)>>| {
        digest(sections.into_iter().flatten().filter(is_compared).map(|(_, value)| value))
    };
    let classes = config.classes.iter().filter_map(|class| class.devices.enrolment_key_file.as_ref());
    let names = config.gateway_names();
    let parts = [
        ("[gateway] name or aliases", digest(names.iter().map(ToString::to_string))),
        ("[queue_manager] name", digest([config.queue_manager.name.to_string()])),
        ("[devices]", of_sections(vec![section_values(&config.devices)])),
        ("[[class]]", of_sections(config.classes.iter().map(section_values).collect())),
        ("[[group]]", of_sections(config.groups.iter().map(section_values).collect())),
        ("[[exit]]", digest([format!("{:?}", config.exits)])),
        ("the enrolment keys", digest_files(classes.chain(&config.devices.enrolment_key_file))),
    ];
    parts.into_iter().map(|(name, digest)| (name.to_owned(), digest)).collect()
}

fn is_compared((key, value): &(&str, String)) -> bool {
    !key.ends_with("_file") && !["listen", "mqsc"].contains(key) && !NEWER_DEFAULTS.contains(&(key, value))
}

fn digest_files<'a>(files: impl IntoIterator<Item = &'a PathBuf>) -> String {
    digest(files.into_iter().map(|file| std::fs::read::<&Path>(file).unwrap_or_default()))
}

/// Returns a 32-bit digest, which is enough to detect a difference but too short to identify a secret.
fn digest(parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> String {
    let hasher =
        parts.into_iter().fold(Sha256::new(), |hasher, part| hasher.chain_update(Sha256::digest(part)));
    hex::encode(&hasher.finalize()[..4])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_have_the_digests_of_version_0_1_14() {
        let config = Config::parse("f.toml".as_ref(), "").0;
        assert_eq!(
            [&digests(&config, "token")["configuration"], &member_digests(&config)["[devices]"]],
            ["f160902f", "2e69228e"]
        );
    }

    #[test]
    fn digests_ignore_node_specific_settings() {
        let digests_for = |file: &str, text: &str| digests(&Config::parse(file.as_ref(), text).0, "token");
        let local = "[store]\ndirectory = 'd'\n[devices]\nlisten = '127.0.0.1:1'\n[ha]\nnode = 'b'";
        assert_eq!(digests_for("a/f.toml", ""), digests_for("b/f.toml", local));
        let listed = |last: &str| format!("[devices]\nlisted = [{}'{last}']", "'DEVICE', ".repeat(50));
        assert_ne!(digests_for("f.toml", &listed("A")), digests_for("f.toml", &listed("B")));
    }
}
