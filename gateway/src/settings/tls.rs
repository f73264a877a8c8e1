//! The `[tls]` section, and the files that each listener and outgoing connection uses.

use std::path::PathBuf;

use mqe_tls::Files;

use super::section::section;
use super::{Admin, Config, Devices, Http, Mqtt, Problem, QueueManager, Section};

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
struct ListenerTlsSettings<'a> {
    tls: bool,
    cert: &'a Option<PathBuf>,
    key: &'a Option<PathBuf>,
    client_ca: &'a Option<PathBuf>,
}

impl Config {
    /// Returns the TLS files for the listener configured in `section`, or `None` if it does not use TLS.
    pub(crate) fn listener_files(&self, section: &str) -> Option<Files> {
        let (_, listener) = self
            .listener_tls_settings()
            .into_iter()
            .find(|(name, listener)| *name == section && listener.tls)?;
        let mut files = self.tls.common_files();
        if listener.cert.is_some() {
            (files.cert, files.key) = (listener.cert.clone(), listener.key.clone());
        }
        // The admin listener does not inherit the client CA, because the CA that signs device certificates
        // must not admit administrators.
        let inherited = self.tls.client_ca_file.clone().filter(|_| section != Admin::NAME);
        files.ca = listener.client_ca.clone().or(inherited);
        Some(files)
    }

    pub(super) fn has_client_ca(&self, section: &str) -> bool {
        self.listener_files(section).is_some_and(|files| files.ca.is_some())
    }

    fn listener_tls_settings(&self) -> [(&'static str, ListenerTlsSettings<'_>); 5] {
        macro_rules! settings_of {
            ($section:ident) => {{
                let own = &self.$section;
                ListenerTlsSettings {
                    tls: own.tls,
                    cert: &own.cert_file,
                    key: &own.key_file,
                    client_ca: &own.client_ca_file,
                }
            }};
        }
        [
            (QueueManager::NAME, settings_of!(queue_manager)),
            (Devices::NAME, settings_of!(devices)),
            (Mqtt::NAME, settings_of!(mqtt)),
            (Http::NAME, settings_of!(http)),
            (Admin::NAME, settings_of!(admin)),
        ]
    }

    pub(super) fn check_tls_conflicts(&self, problems: &mut Vec<Problem>) {
        let mut check = |is_invalid: bool, section: &str, message: &str| {
            problems.extend(is_invalid.then(|| Problem::without_location(format!("[{section}] {message}"))));
        };
        let has_cert = self.tls.cert_file.is_some();
        check(self.tls.key_file.is_some() && !has_cert, Tls::NAME, "key_file needs cert_file");
        let lacks_cert = self.tls.outgoing_key_file.is_some() && self.tls.outgoing_cert_file.is_none();
        check(lacks_cert, Tls::NAME, "outgoing_key_file needs outgoing_cert_file");
        for (section, ListenerTlsSettings { tls, cert, key, client_ca }) in self.listener_tls_settings() {
            let missing =
                "tls = true needs cert_file, here or in [tls]; `mqe-gateway gen-certs` makes one for trials";
            check(tls && cert.is_none() && !has_cert, section, missing);
            check(key.is_some() && cert.is_none(), section, "key_file needs cert_file");
            check(
                !tls && (cert.is_some() || client_ca.is_some()),
                section,
                "names certificates, but lacks tls = true",
            );
        }
        for (section, ..) in self.device_listeners() {
            let key = if section == Devices::NAME { "" } else { "[devices] " };
            let requirement =
                format!("{key}require_certificate needs tls = true, and client_ca_file here or in [tls]");
            check(self.devices.require_certificate && !self.has_client_ca(section), section, &requirement);
        }
        let QueueManager { tls, require_tls, .. } = self.queue_manager;
        check(require_tls && !tls, QueueManager::NAME, "require_tls needs tls = true");
    }
}
