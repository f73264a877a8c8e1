//! Tests of certificate files, and of handshakes between an acceptor and a connector on loopback.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests may panic")]

mod builder;
mod differential;
mod files;
mod formats;
mod handshakes;
mod inspection;
mod trust;

use std::path::Path;

use mqe_tls::Files;
use mqe_tls::issue::Authority;
use tempfile::TempDir;

/// A temporary test CA with a server certificate and a client certificate.
struct Pki {
    folder: TempDir,
    ca: Authority,
    server: Files,
    client: Files,
}

impl Pki {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let ca = Authority::create(folder.path()).unwrap();
        Self { server: ca.server(&[]).unwrap(), client: ca.client("client").unwrap(), ca, folder }
    }

    fn read(&self, name: impl AsRef<Path>) -> String {
        std::fs::read_to_string(self.folder.path().join(name)).unwrap()
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> std::path::PathBuf {
        let path = self.folder.path().join(name);
        std::fs::write(&path, content).unwrap();
        path
    }
}
