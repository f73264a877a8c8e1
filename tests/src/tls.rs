//! A test CA that issues certificates for services, clients and devices.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use mqe_tls::issue::Authority;
use mqe_tls::{Connector, Files};
use tempfile::TempDir;

use crate::process::{self, Process};

/// The password of every PKCS#12 file.
pub const PASSWORD: &str = "store-password";

/// A directory with `ca.pem`, `server.pem`, `server.key` and an empty `crl.pem`.
#[derive(Debug)]
pub struct Pki {
    /// The CA, which can issue further certificates into the directory.
    pub ca: Authority,
    folder: TempDir,
}

impl Default for Pki {
    fn default() -> Self {
        let folder = process::folder();
        let ca = Authority::create(folder.path()).unwrap();
        ca.server(&[]).unwrap();
        ca.revoke(&[]).unwrap();
        Self { ca, folder }
    }
}

impl Pki {
    /// Returns the directory that holds the files.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Returns the path of a file in the directory.
    pub fn file(&self, name: &str) -> PathBuf {
        self.folder().join(name)
    }

    /// Returns a `[tls]` section that uses the server's certificate and trusts the CA in both directions.
    pub fn config_section(&self) -> String {
        let folder = self.folder().display();
        format!(
            "[tls]\ncert_file = '{folder}/server.pem'\nkey_file = '{folder}/server.key'\n\
             client_ca_file = '{folder}/ca.pem'\nca_file = '{folder}/ca.pem'\ncrl_file = '{folder}/crl.pem'\n"
        )
    }

    /// Issues a certificate with this common name, and returns a connector that presents it.
    pub fn connector(&self, name: &str) -> Connector {
        Connector::new(self.ca.client(name).unwrap()).unwrap()
    }

    /// Returns a connector that trusts the CA and presents no certificate.
    pub fn anonymous_connector(&self) -> Connector {
        Connector::new(Files::default().with_ca(self.ca.ca_file())).unwrap()
    }

    /// Runs a program in the directory, with space-separated arguments.
    #[track_caller]
    pub fn run(&self, program: &str, args: &str) -> process::ProcessOutput {
        let mut command = Command::new(program);
        command.args(args.split_whitespace()).current_dir(self.folder()).stdin(std::process::Stdio::null());
        // Each run gets its own log.
        Process::run("program", command, process::folder().path(), Duration::from_secs(120))
    }

    /// Returns the options with which IBM's Java classes use a cipher suite, trust the CA, and present
    /// `identity` if given.
    #[track_caller]
    pub fn java_options(&self, suite: &str, identity: Option<&str>) -> Vec<String> {
        let trust = self.file("trust.p12");
        if !trust.exists() {
            let import =
                format!("-importcert -noprompt -file ca.pem -keystore trust.p12 -storepass {PASSWORD}");
            self.run("keytool", &import).assert_success();
        }
        let mut stores = vec![("trust", trust)];
        if let Some(name) = identity {
            self.ca.client(name).unwrap();
            let export = format!("pkcs12 -export -in {name}.pem -inkey {name}.key -out {name}.p12");
            self.run("openssl", &format!("{export} -passout pass:{PASSWORD}")).assert_success();
            stores.push(("key", self.file(&format!("{name}.p12"))));
        }
        let mut options =
            vec![format!("-Dsuite={suite}"), "-Dcom.ibm.mq.cfg.useIBMCipherMappings=false".to_owned()];
        for (kind, store) in stores {
            options.push(format!("-Djavax.net.ssl.{kind}Store={}", store.display()));
            options.push(format!("-Djavax.net.ssl.{kind}StorePassword={PASSWORD}"));
        }
        options
    }
}
