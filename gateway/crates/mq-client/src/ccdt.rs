//! Reads a client channel definition table (CCDT) in IBM MQ's JSON format.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use mq_wire::tls::{CipherSpec, CipherSpecError, PeerName, PeerNameError};
use mq_wire::{Chars, NameError, QMgrName};
use serde::Deserialize;
use serde_json::Value;
use user_input::{Kind, ReadError};

use crate::options::{ConnectOptions, DEFAULT_PORT};

/// Attributes that affect where or how securely a client connects, and that this client does not implement.
const UNSUPPORTED: [&str; 2] = ["/exits", "/connectionManagement/localAddress"];
/// Attributes that are only preferences and are ignored, each with what this client does instead.
const PREFERENCES: [(&str, &str); 2] = [
    ("/compression", "messages are sent uncompressed"),
    ("/connectionManagement/clientWeight", "the addresses are tried in the order of the file"),
];

/// One address of a client-connection channel.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CcdtEntry {
    /// The channel, host, port, maximum message length and heartbeat interval. The queue manager name is left
    /// blank, because in a table it may name a group.
    pub options: ConnectOptions,
    /// SSLCIPH. If it is set, the channel must use TLS.
    pub cipher: Option<CipherSpec>,
    /// SSLPEER.
    pub peer_name: Option<PeerName>,
    certificate_label: String,
    notes: Vec<String>,
}

impl CcdtEntry {
    /// Returns a note for each attribute that is ignored. `has_certificate` specifies whether the client has
    /// a certificate to present.
    #[doc(hidden)]
    pub fn notes(&self, has_certificate: bool) -> Result<Vec<String>, CertificateNeeded> {
        let label =
            Some(&self.certificate_label).filter(|label| !label.trim().is_empty() && self.cipher.is_some());
        if let Some(label) = label.filter(|_| !has_certificate) {
            return Err(CertificateNeeded(label.clone()));
        }
        let note = label.map(|label| {
            format!("the CCDT's certificateLabel {label:?} is replaced by the certificate file")
        });
        Ok(self.notes.iter().cloned().chain(note).collect())
    }
}

/// The error for a channel that names a client certificate when the client has none.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[error("the CCDT's certificateLabel {0:?} refers to a key repository, which this client does not use")]
pub struct CertificateNeeded(String);

/// Parses the name of a queue manager or of a queue manager group. As in MQCONN, a group name starts with
/// `*`.
#[doc(hidden)]
pub fn parse_qmgr_or_group(text: &str) -> Result<QMgrName, NameError> {
    match text.strip_prefix('*') {
        Some("") => Ok(QMgrName(Chars::truncated(text))),
        Some(group) if text.len() <= 48 => QMgrName::new(group).map(|_| QMgrName(Chars::truncated(text))),
        _ => text.parse(),
    }
}

/// Returns the name that the queue manager must have, or `None` for a group.
#[doc(hidden)]
pub fn expected_qmgr(selected: QMgrName) -> Option<QMgrName> {
    (!selected.0.trimmed().starts_with(b"*")).then_some(selected)
}

/// The error for a CCDT that cannot be read or used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the CCDT {}: {problem}", path.display())]
pub struct CcdtError {
    path: PathBuf,
    problem: String,
}

/// The reason why a table cannot be used.
#[derive(Debug, thiserror::Error)]
enum TableError {
    #[error("cannot read the file: {0}")]
    Read(ReadError),
    #[error("binary tables are not supported; use the JSON format")]
    Binary,
    #[error(transparent)]
    Decode(ReadError),
    #[error("not a JSON table: expected an object with a \"channel\" list at line {line}")]
    InvalidStructure { line: usize },
    #[error("not a JSON table: {0}")]
    Syntax(serde_json::Error),
    #[error("it has several queue managers; name one of {0:?}")]
    SeveralQueueManagers(BTreeSet<String>),
    #[error("channel {number}: {error}")]
    Channel { number: usize, error: ChannelError },
    #[error("it defines no channel")]
    NoChannel,
    #[error("it defines no channel for queue manager {0}")]
    NoChannelFor(QMgrName),
}

/// The reason why a channel of a table cannot be used.
#[derive(Debug, thiserror::Error)]
enum ChannelError {
    #[error("its type must be \"clientConnection\"")]
    WrongType,
    #[error("unknown attribute {0:?}")]
    UnknownAttribute(String),
    #[error("{} is not supported; remove it", pointer[1..].replace('/', "."))]
    Unsupported { pointer: &'static str },
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("name: {0}")]
    Name(NameError),
    #[error(transparent)]
    Cipher(#[from] CipherSpecError),
    #[error(transparent)]
    PeerName(#[from] PeerNameError),
    #[error("clientConnection.connection needs a host")]
    NoHost,
}

#[derive(Deserialize)]
struct Table {
    channel: Vec<Value>,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
struct Channel {
    name: String,
    client_connection: ClientConnection,
    general: General,
    connection_management: Management,
    transmission_security: Security,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct ClientConnection {
    connection: Vec<Address>,
}

#[derive(Deserialize)]
struct Address {
    host: String,
    port: Option<std::num::NonZeroU16>,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
struct General {
    maximum_message_length: Option<u32>,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
struct Management {
    #[serde(alias = "heartInterval")]
    heartbeat_interval: Option<u32>,
}

/// Unknown keys are rejected in this section, because a misspelt one would disable TLS or the peer name
/// check.
#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct Security {
    cipher_specification: String,
    certificate_peer_name: String,
    certificate_label: String,
}

/// Returns the addresses for a queue manager in file order. The result is never empty. A leading `*` is
/// ignored. A blank name or `*` alone selects the channels without a queue manager name, or else those of the
/// table's only queue manager.
pub fn read_ccdt(path: &Path, qmgr: QMgrName) -> Result<Vec<CcdtEntry>, CcdtError> {
    user_input::read_bytes(path, Kind::CCDT)
        .map_err(TableError::Read)
        .and_then(|bytes| parse(&bytes, qmgr))
        .map_err(|problem| CcdtError { path: path.to_owned(), problem: problem.to_string() })
}

fn parse(bytes: &[u8], qmgr: QMgrName) -> Result<Vec<CcdtEntry>, TableError> {
    if bytes.starts_with(b"AMQR") {
        return Err(TableError::Binary);
    }
    let text = user_input::decode(bytes, Kind::CCDT).map_err(TableError::Decode)?;
    // Do not use serde's message for a type mismatch. It quotes the value, which could be a secret if the
    // path names a different file.
    let table: Table = serde_json::from_str(&text).map_err(|error| match error.is_data() {
        true => TableError::InvalidStructure { line: error.line() },
        false => TableError::Syntax(error),
    })?;
    let mut entries = Vec::new();
    let channel_qmgr = |channel: &Value| {
        channel["clientConnection"]["queueManager"].as_str().unwrap_or_default().trim().to_owned()
    };
    let qmgr_names: BTreeSet<_> = table.channel.iter().map(channel_qmgr).collect();
    let has_unnamed = qmgr_names.iter().any(|name| name.trim_start_matches('*').is_empty());
    if qmgr.is_blank() && qmgr_names.len() > 1 && !has_unnamed {
        return Err(TableError::SeveralQueueManagers(qmgr_names));
    }
    let requested = qmgr.to_string();
    let requested = requested.strip_prefix('*').unwrap_or(&requested);
    for (index, channel) in table.channel.iter().enumerate() {
        if channel_qmgr(channel).trim_start_matches('*') == requested
            || (requested.is_empty() && qmgr_names.len() == 1)
        {
            entries.extend(
                parse_channel(channel).map_err(|error| TableError::Channel { number: index + 1, error })?,
            );
        }
    }
    match entries.is_empty() {
        true if qmgr.is_blank() => Err(TableError::NoChannel),
        true => Err(TableError::NoChannelFor(qmgr)),
        false => Ok(entries),
    }
}

fn parse_channel(value: &Value) -> Result<Vec<CcdtEntry>, ChannelError> {
    const SECTIONS: [&str; 9] = [
        "name",
        "type",
        "clientConnection",
        "compression",
        "connectionManagement",
        "exits",
        "general",
        "timestamps",
        "transmissionSecurity",
    ];
    if value["type"] != "clientConnection" {
        return Err(ChannelError::WrongType);
    }
    let mut keys = value.as_object().into_iter().flat_map(|object| object.keys());
    if let Some(key) = keys.find(|key| !SECTIONS.contains(&key.as_str())) {
        return Err(ChannelError::UnknownAttribute(key.clone()));
    }
    if let Some(pointer) = UNSUPPORTED.iter().find(|pointer| value.pointer(pointer).is_some_and(is_set)) {
        return Err(ChannelError::Unsupported { pointer });
    }
    let channel = Channel::deserialize(value)?;
    let name = channel.name.parse().map_err(ChannelError::Name)?;
    let cipher = parse_optional(&channel.transmission_security.cipher_specification)?;
    let peer_name = parse_optional(&channel.transmission_security.certificate_peer_name)?;
    let addresses = channel.client_connection.connection;
    if addresses.is_empty() || addresses.iter().any(|address| address.host.trim().is_empty()) {
        return Err(ChannelError::NoHost);
    }
    let ignored = PREFERENCES.iter().filter(|(pointer, _)| value.pointer(pointer).is_some_and(is_set));
    let notes: Vec<_> = ignored
        .map(|(pointer, instead)| {
            format!("the CCDT's {} is not used: {instead}", pointer[1..].replace('/', "."))
        })
        .collect();
    let certificate_label = &channel.transmission_security.certificate_label;
    let entry = |Address { host, port }| {
        let mut options = ConnectOptions::new(name, host.trim(), port.map_or(DEFAULT_PORT, u16::from));
        let length = channel.general.maximum_message_length.filter(|length| *length > 0);
        options.max_msg_length = length.unwrap_or(options.max_msg_length);
        options.heartbeat_s = channel.connection_management.heartbeat_interval.unwrap_or(options.heartbeat_s);
        CcdtEntry {
            options,
            cipher,
            peer_name: peer_name.clone(),
            certificate_label: certificate_label.clone(),
            notes: notes.clone(),
        }
    };
    Ok(addresses.into_iter().map(entry).collect())
}

fn parse_optional<T: std::str::FromStr>(text: &str) -> Result<Option<T>, T::Err> {
    (!text.trim().is_empty()).then(|| text.parse()).transpose()
}

/// Returns `true` if the attribute has a non-empty value. Generated tables list every attribute, and leave
/// unused ones empty.
fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(flag) => *flag,
        Value::Number(number) => number.as_u64() != Some(0),
        Value::String(text) => !text.trim().is_empty() && !text.eq_ignore_ascii_case("none"),
        Value::Array(values) => values.iter().any(is_set),
        Value::Object(values) => values.values().any(is_set),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn table() -> Value {
        let channel = |name, qmgr, connection| {
            let client = json!({ "queueManager": qmgr, "connection": connection });
            json!({ "name": name, "type": "clientConnection", "clientConnection": client })
        };
        let mut secure = channel("TO.B", "B", json!([{ "host": "b1", "port": 443 }, { "host": "b2" }]));
        secure["transmissionSecurity"] =
            json!({ "cipherSpecification": "ANY_TLS13", "certificatePeerName": "CN=b" });
        secure["compression"] = json!({ "header": ["none"] });
        json!({ "channel": [channel("TO.A", "A", json!([{ "host": "a" }])), secure] })
    }

    fn read(table: &Value, qmgr: &str) -> Result<Vec<CcdtEntry>, TableError> {
        parse(table.to_string().as_bytes(), parse_qmgr_or_group(qmgr).unwrap_or(QMgrName::BLANK))
    }

    #[test]
    fn addresses_are_selected_by_queue_manager() {
        assert!(read(&table(), "").unwrap_err().to_string().contains("several queue managers"));
        let entries = read(&table(), "B").unwrap();
        let addresses: Vec<_> =
            entries.iter().map(|entry| (&*entry.options.host, entry.options.port)).collect();
        assert_eq!(addresses, [("b1", 443), ("b2", 1414)]);
        assert_eq!(entries[1].cipher, "ANY_TLS13".parse().ok());
        assert_eq!(entries[1].peer_name, "CN=b".parse().ok());
        assert!(read(&table(), "C").unwrap_err().to_string().contains("no channel for queue manager C"));
    }

    #[test]
    fn blank_name_selects_channel_without_queue_manager() {
        let mut table = table();
        table["channel"][0]["clientConnection"]["queueManager"] = json!("");
        let hosts = Vec::from_iter(read(&table, "").unwrap().into_iter().map(|entry| entry.options.host));
        assert_eq!(hosts, ["a"]);
    }

    #[test]
    fn group_selects_channels_and_accepts_any_name() {
        assert_eq!(read(&table(), "*B").unwrap(), read(&table(), "B").unwrap());
        let expected = |text| expected_qmgr(parse_qmgr_or_group(text).unwrap());
        assert_eq!([expected("*B"), expected("*"), expected("B")], [None, None, "B".parse().ok()]);
        assert!(parse_qmgr_or_group("**").is_err() && parse_qmgr_or_group("B*").is_err());
    }

    #[test]
    fn ignored_attributes_produce_warnings() {
        let mut table = table();
        table["channel"][1]["compression"] = json!({ "message": ["zlibfast", "none"] });
        table["channel"][1]["connectionManagement"] = json!({ "clientWeight": 5, "affinity": "preferred" });
        table["channel"][1]["transmissionSecurity"]["certificateLabel"] = json!("shop");
        let entry = &read(&table, "B").unwrap()[0];
        assert_eq!(entry.notes(true).unwrap().len(), 3);
        assert!(entry.notes(false).unwrap_err().to_string().contains("shop"));
    }

    #[test]
    fn rejects_unsupported_and_invalid_attributes() {
        for (key, value, expected) in [
            ("exits", json!({ "security": { "name": "x" } }), "exits is not supported"),
            ("transmissionSecurity", json!({ "cipherSpecification": "RC4_MD5_US" }), "not supported"),
            ("transmissionSecurity", json!({ "cipherSpec": "ANY" }), "cipherSpec"),
            ("transmissionsecurity", json!({}), "unknown attribute"),
            ("clientConnection", json!({ "connection": [] }), "needs a host"),
            ("type", json!("sender"), "clientConnection"),
        ] {
            let mut table = table();
            table["channel"][1][key] = value;
            table["channel"][1]["clientConnection"]["queueManager"] = json!("B");
            let problem = read(&table, "B").unwrap_err().to_string();
            assert!(problem.starts_with("channel 2: ") && problem.contains(expected), "{problem}");
        }
    }
}
