//! The `[ha]` section.

use std::path::{Path, PathBuf};
use std::time::Duration;

use mqe_tls::Files;
use pg_mirror::{ConnectionStringError, Servers};
use toml::de::DeValue;

use super::section::section;
use super::{Config, Problem, Replication, Setting};

/// The maximum length of a schema name. PostgreSQL truncates longer identifiers.
const SCHEMA_BYTES_MAX: usize = 63;
const NODE_BYTES_MAX: usize = 64;
/// The minimum `bytes_max`, in segments. Space is freed a segment at a time, so with a lower limit the
/// gateway could refuse new messages permanently.
const SEGMENTS_MIN: u64 = 4;

section! {
    /// High availability: an active gateway and standbys, with the store mirrored into PostgreSQL.
    pub struct Ha, "ha" {
        /// The database's connection string. If empty, the gateway runs alone on its data directory.
        postgres: Option<Servers> = None;
        /// File whose first line is the database password, read on every connection.
        password_file: Option<PathBuf> = None;
        /// CAs that sign the database's certificates. If empty, the system's are used.
        ca_file: Option<PathBuf> = None;
        /// A client certificate for the database.
        cert_file: Option<PathBuf> = None;
        /// The client certificate's private key. If empty, it is read from cert_file.
        key_file: Option<PathBuf> = None;
        /// The gateway's schema. If empty, it is `mqe_` followed by the gateway's name.
        schema: String = String::new();
        /// This node's name. If empty, it is the host name.
        node: String = String::new();
        /// Milliseconds without a write from the active node after which a standby takes over.
        lease_ms: u32 = 10_000, in 1_000..=600_000;
        /// How the database is replicated.
        replication: Replication = Replication::Synchronous;
        /// Size of the mirrored files above which new messages are refused, in bytes; 0 is no limit.
        bytes_max: u64 = 0, in 0..=1 << 50;
    }
}

impl Setting for Option<Servers> {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        let text = String::read(value)?;
        (!text.is_empty()).then(|| text.parse::<Servers>().map_err(|error| error.to_string())).transpose()
    }

    fn rebase(&mut self, folder: &Path) {
        self.iter_mut().for_each(|servers| servers.rebase(folder));
    }
}

impl Ha {
    /// Returns `true` if the store is mirrored.
    pub fn is_on(&self) -> bool {
        self.postgres.is_some()
    }

    /// Returns the lease time.
    pub fn lease(&self) -> Duration {
        Duration::from_millis(self.lease_ms.into())
    }

    /// Returns the files for TLS to the database, from this section and from its connection string.
    pub(crate) fn certificates(&self) -> Result<Files, ConnectionStringError> {
        let mut files = Files::default();
        (files.ca, files.cert, files.key) =
            (self.ca_file.clone(), self.cert_file.clone(), self.key_file.clone());
        self.postgres.as_ref().map_or(Ok(files.clone()), |servers| servers.certificates(&files))
    }
}

impl Config {
    /// Returns the effective name of the gateway's schema.
    pub fn ha_schema(&self) -> String {
        if !self.ha.schema.is_empty() {
            return self.ha.schema.clone();
        }
        let member = self.sharding.member.map(|member| format!("_{member}")).unwrap_or_default();
        let name = format!("{}{member}", self.gateway.name).to_ascii_lowercase();
        format!("mqe_{}", name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_"))
    }

    pub(super) fn check_ha_conflicts(&self, problems: &mut Vec<Problem>) {
        let ha = &self.ha;
        let is_identifier = |name: &str| {
            let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_');
            name.len() <= SCHEMA_BYTES_MAX && name.bytes().all(is_allowed) && !name.starts_with("pg_")
        };
        let has_certificates = ha.ca_file.is_some() || ha.cert_file.is_some();
        let files = ha.certificates().unwrap_or_else(|conflict| {
            problems.push(Problem::without_location(format!("[ha]: {conflict}")));
            Files::default()
        });
        let checks = [
            (!ha.is_on() && *ha != Ha::default(), "its other keys have no effect without a valid postgres"),
            (
                !is_identifier(&ha.schema),
                "schema must have at most 63 lowercase letters, digits and underscores, and not start with pg_",
            ),
            (
                ha.node.len() > NODE_BYTES_MAX || !ha.node.bytes().all(|byte| byte.is_ascii_graphic()),
                "node must have at most 64 ASCII characters without spaces",
            ),
            (
                files.key.is_some() && files.cert.is_none(),
                "key_file needs cert_file, and sslkey needs sslcert",
            ),
            (
                has_certificates && ha.postgres.as_ref().is_some_and(Servers::disables_tls),
                "ca_file and cert_file have no effect with sslmode=disable",
            ),
            (
                (1..SEGMENTS_MIN * self.store.segment_bytes).contains(&ha.bytes_max),
                "bytes_max must be 0, or at least four times [store] segment_bytes",
            ),
        ];
        let failed = checks.into_iter().filter(|(is_invalid, _)| *is_invalid);
        problems.extend(failed.map(|(_, message)| Problem::without_location(format!("[ha]: {message}"))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(keys: &str) -> String {
        let (config, mut problems) = Config::parse("f.toml".as_ref(), &format!("[ha]\n{keys}"));
        config.check_ha_conflicts(&mut problems);
        problems.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn rejects_invalid_settings_without_showing_password() {
        let on = "postgres = 'host=db user=gate sslmode=disable'\n";
        assert_eq!(problems(on), "");
        for (keys, expected) in [
            ("node = 'a'".to_owned(), "without a valid postgres"),
            ("postgres = 'host=db user=gate password=hush'".to_owned(), "use password_file"),
            (format!("{on}schema = 'a;b'"), "schema must"),
            (format!("{on}node = 'a b'"), "node must"),
            (format!("{on}ca_file = 'ca.pem'"), "sslmode=disable"),
            ("postgres = 'host=db user=gate sslmode=verify-ca'".to_owned(), "ca_file or sslrootcert"),
            (format!("{on}bytes_max = 1000"), "four times"),
        ] {
            let found = problems(&keys);
            assert!(found.contains(expected) && !found.contains("hush"), "{keys}: {found}");
        }
    }

    #[test]
    fn default_schema_follows_gateway_name() {
        let config = Config::parse("f.toml".as_ref(), "[gateway]\nname = 'EU.GATE1'").0;
        assert_eq!(config.ha_schema(), "mqe_eu_gate1");
    }
}
