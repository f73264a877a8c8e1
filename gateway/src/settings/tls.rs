//! The `[tls]` section, and the files that each listener and outgoing connection uses.

use std::path::PathBuf;

use mqe_tls::Files;

use super::section::section;
use super::{Admin, Config, Devices, IdentitySource, Problem, QueueManager, Section};

/// The largest TLS record, and the smallest that a client can request (RFC 6066).
pub(crate) const TLS_RECORD_BYTES_MAX: u32 = 16_384;
pub(super) const TLS_RECORD_BYTES_MIN: u32 = 512;

section! {
    /// Certificates for all listeners and outgoing connections.
    pub struct Tls, "tls" {
        /// The gateway's certificate and its intermediates.
        cert_file: Option<PathBuf> = None;
        /// The certificate's private key. If empty, it is read from cert_file.
        key_file: Option<PathBuf> = None;
        /// File whose first line is the password of the PKCS#12 files.
        key_password_file: Option<PathBuf> = None;
        /// CAs that sign the certificates of clients, devices and calling queue managers.
        client_ca_file: Option<PathBuf> = None;
        /// CAs that sign the certificates of the servers that the gateway connects to.
        ca_file: Option<PathBuf> = None;
        /// Certificate revocation lists.
        crl_file: Option<PathBuf> = None;
        /// Certificate for outgoing connections. If empty, cert_file is used if it is valid for client
        /// authentication.
        outgoing_cert_file: Option<PathBuf> = None;
        /// The outgoing certificate's private key. If empty, it is read from outgoing_cert_file.
        outgoing_key_file: Option<PathBuf> = None;
    }
}

impl Tls {
    /// Returns the files for connections that the gateway opens.
    pub(crate) fn outbound_files(&self) -> Files {
        let mut files = self.common_files();
        if self.outgoing_cert_file.is_some() {
            (files.cert, files.key) = (self.outgoing_cert_file.clone(), self.outgoing_key_file.clone());
        } else {
            files.is_cert_optional = true;
        }
        files
    }

    fn common_files(&self) -> Files {
        let mut files = Files::default();
        files.cert.clone_from(&self.cert_file);
        files.key.clone_from(&self.key_file);
        files.password.clone_from(&self.key_password_file);
        files.ca.clone_from(&self.ca_file);
        files.crl.clone_from(&self.crl_file);
        files
    }
}

/// The TLS settings in a listener's section.
struct ListenerTlsSettings {
    tls: bool,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    client_ca: Option<PathBuf>,
}

impl Config {
    /// Returns the TLS files for the listener configured in `section`, or `None` if it does not use TLS.
    pub(crate) fn listener_files(&self, section: &str) -> Option<Files> {
        let (_, listener) =
            self.listener_tls_settings().find(|(name, listener)| *name == section && listener.tls)?;
        let mut files = self.tls.common_files();
        if listener.cert.is_some() {
            (files.cert, files.key) = (listener.cert, listener.key);
        }
        // The admin listener does not inherit the client CA, because the CA that signs device certificates
        // must not admit administrators.
        let inherited = self.tls.client_ca_file.clone().filter(|_| section != Admin::NAME);
        files.ca = listener.client_ca.or(inherited);
        Some(files)
    }

    pub(crate) fn has_client_ca(&self, section: &str) -> bool {
        self.listener_files(section).is_some_and(|files| files.ca.is_some())
    }

    fn listener_tls_settings(&self) -> impl Iterator<Item = (String, ListenerTlsSettings)> {
        macro_rules! settings_of {
            ($section:expr) => {
                ListenerTlsSettings {
                    tls: $section.tls,
                    cert: $section.cert_file.clone(),
                    key: $section.key_file.clone(),
                    client_ca: $section.client_ca_file.clone(),
                }
            };
        }
        std::iter::once((QueueManager::NAME.to_owned(), settings_of!(self.queue_manager)))
            .chain(self.device_listener_sections().map(|listener| (listener.title(), settings_of!(listener))))
            .chain([(Admin::NAME.to_owned(), settings_of!(self.admin))])
    }

    pub(super) fn check_tls_conflicts(&self, problems: &mut Vec<Problem>) {
        let mut check = |is_invalid: bool, section: &str, message: &str| {
            problems.extend(is_invalid.then(|| Problem::without_location(format!("[{section}] {message}"))));
        };
        let has_cert = self.tls.cert_file.is_some();
        check(self.tls.key_file.is_some() && !has_cert, Tls::NAME, "key_file needs cert_file");
        let lacks_cert = self.tls.outgoing_key_file.is_some() && self.tls.outgoing_cert_file.is_none();
        check(lacks_cert, Tls::NAME, "outgoing_key_file needs outgoing_cert_file");
        for (ref section, ListenerTlsSettings { tls, cert, key, client_ca }) in self.listener_tls_settings() {
            let missing = "tls = true needs cert_file, here or in [tls]; `mqe-gateway certificates create` makes one for trials";
            check(tls && cert.is_none() && !has_cert, section, missing);
            check(key.is_some() && cert.is_none(), section, "key_file needs cert_file");
            check(
                !tls && (cert.is_some() || client_ca.is_some()),
                section,
                "names certificates, but lacks tls = true",
            );
        }
        for (listener, _) in self.device_listeners() {
            let section = &listener.title();
            let key = match listener.identity {
                IdentitySource::Certificate => "identity = \"certificate\"",
                _ if section != Devices::NAME && self.devices.require_certificate => {
                    "[devices] require_certificate"
                }
                _ => "require_certificate",
            };
            let requirement = format!("{key} needs tls = true, and client_ca_file here or in [tls]");
            check(listener.needs_certificate() && !self.has_client_ca(section), section, &requirement);
        }
        let QueueManager { tls, require_tls, .. } = self.queue_manager;
        check(require_tls && !tls, QueueManager::NAME, "require_tls needs tls = true");
    }
}
