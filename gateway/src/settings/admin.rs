//! The `[admin]` section.

use std::net::SocketAddr;
use std::path::PathBuf;

use super::section::section;
use super::sections::loopback;

section! {
    /// The admin API (HTTP).
    pub struct Admin, "admin" {
        /// Listen address; port 0 selects a free port.
        listen: SocketAddr = loopback(9414);
        /// Whether the listener uses TLS.
        tls: bool = false;
        /// Certificate of this listener. If empty, the certificate in `[tls]` is used.
        cert_file: Option<PathBuf> = None;
        /// Private key of this listener's own certificate.
        key_file: Option<PathBuf> = None;
        /// CAs that sign the certificates of this listener's clients.
        client_ca_file: Option<PathBuf> = None;
        /// Whether the listener serves the web console at /console/.
        console: bool = true;
        /// Whether destructive bulk commands need `--yes` or an answer on the terminal, even in a script.
        require_confirmation: bool = false;
        /// Address of a second listener that serves only health checks, metrics and a hub's slots. If empty, there is none.
        monitoring_listen: Option<SocketAddr> = None;
        /// Maximum number of concurrent connections; further connections wait.
        connections_max: u32 = 32, in 1..=10_000;
        /// Request timeout, in seconds.
        request_seconds_max: u32 = 30, in 1..=3600;
        /// Number of events kept in memory for `trace`.
        trace_events_max: u32 = 100_000, in 0..=10_000_000;
        /// Size at which each audit file (audit.jsonl, audit-access.jsonl) is rotated, in bytes.
        audit_file_bytes_max: u64 = 16 << 20, in 4096..=1 << 40;
    }
}
