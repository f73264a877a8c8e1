//! Runs `oidc-provider` as the OpenID Connect provider of a gateway under test.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use crate::process::Process;
use crate::service::{Service, free_address};
use crate::tools;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A provider that knows `nora` of the northern help desk and the administrator `ada`. Other people have no role.
#[derive(Debug)]
pub struct IdentityProvider {
    process: Option<Process>,
    address: SocketAddr,
    console_url: String,
    folder: PathBuf,
}

impl IdentityProvider {
    /// Prepares a provider for a service, without starting it.
    pub fn prepare(service: &Service) -> Self {
        tools::program("node");
        tools::require(modules().join("oidc-provider").exists(), "the npm package oidc-provider");
        std::fs::write(service.folder().join("oidc.secret"), "s3cret+&%\n").unwrap();
        Self {
            process: None,
            address: free_address(),
            console_url: format!("http://{}/console/", service.admin()),
            folder: service.folder().to_owned(),
        }
    }

    /// Returns the issuer. Its host makes it another site than the console.
    pub fn issuer(&self) -> String {
        format!("http://localhost:{}", self.address.port())
    }

    /// Returns the address at which it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the gateway's configuration for it.
    pub fn config(&self) -> String {
        format!(
            "[oidc]\nissuer = '{}'\nclient_id = 'console'\nclient_secret_file = 'oidc.secret'\nconsole_url = '{}'\n\
             audience = 'urn:gateway'\n\
             [[oidc_role]]\nname = 'operations'\nrole = 'admin'\n\
             [[oidc_role]]\nname = 'helpdesk-north'\nrole = 'support'\ngroups = ['north']\n",
            self.issuer(),
            self.console_url
        )
    }

    /// Starts or restarts it, with a new signing key.
    pub fn restart(&mut self) {
        self.stop();
        let mut command = Command::new("node");
        command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("interop/oidc/provider.js")).arg(modules());
        command.arg(self.address.port().to_string()).arg(&self.console_url);
        command.stdin(Stdio::piped());
        let process = self.process.insert(Process::start("provider", command, &self.folder));
        assert_eq!(process.line(TIMEOUT).as_deref(), Some("ready"), "{}", process.log());
    }

    /// Stops it, if it is running.
    pub fn stop(&mut self) {
        self.process.take().iter_mut().for_each(Process::kill);
    }

    /// Returns the running process.
    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("the provider is running")
    }

    /// Returns an access token of `ada` in which `claims` replace the usual ones. The provider's script lists the keys.
    pub fn token(&mut self, key: &str, claims: &Value) -> String {
        self.process().write_line(&json!({ "key": key, "claims": claims }).to_string());
        self.process().line(TIMEOUT).unwrap()
    }
}

fn modules() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/lint/node_modules")
}
