//! `certificates show|renew|create`: manages the listeners' certificate files. The service does not have to be
//! running.

pub(super) mod create;
mod renew;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::PathBuf;

use clap::{Args, Subcommand};
use mqe_tls::{Acceptor, Certificate, ClientAuth, Files, ServedCertificate};
use serde_json::{Value, json};

use super::location::LocationArgs;
use super::table::format_pairs;
use crate::net::renewal_advice;
use crate::schema::human::count;
use crate::settings::{Admin, QueueManager, Section};

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway certificates show\n  mqe-gateway certificates renew")]
pub(super) struct CertificatesArgs {
    #[command(subcommand)]
    command: CertificatesCommand,
}

#[derive(Debug, Subcommand)]
enum CertificatesCommand {
    /// Show the names, issuer and expiry of the listeners' certificate files
    #[command(alias = "list", after_help = "Example:\n  mqe-gateway certificates show")]
    Show {
        #[command(flatten)]
        location: LocationArgs,
        /// Print the list as JSON
        #[arg(long)]
        json: bool,
    },
    /// Renew the server certificate of the trial CA; devices need no change
    Renew(renew::RenewArgs),
    /// Create a trial CA, and certificates for a server, a client and devices
    Create(create::CreateArgs),
}

/// A certificate file, and the listeners that use it.
struct CertificateFile {
    path: PathBuf,
    files: Files,
    listeners: Vec<String>,
    served: ServedCertificate,
}

pub(super) fn run(args: &CertificatesArgs) -> anyhow::Result<()> {
    let text = match &args.command {
        CertificatesCommand::Renew(args) => return renew::run(args),
        CertificatesCommand::Create(args) => return create::run(args),
        CertificatesCommand::Show { location, json: true } => {
            format!("{}\n", Value::from_iter(configured(location)?.iter().map(CertificateFile::to_json)))
        }
        CertificatesCommand::Show { location, json: false } => {
            Vec::from_iter(configured(location)?.iter().map(CertificateFile::describe)).join("\n")
        }
    };
    Ok(io::stdout().write_all(text.as_bytes())?)
}

/// Reads the certificate files of the configured listeners, and fails if there are none.
fn configured(location: &LocationArgs) -> anyhow::Result<Vec<CertificateFile>> {
    let (config, mut found) = (location.config()?, BTreeMap::new());
    let devices = config.device_listeners().map(|(listener, _)| listener.title());
    for section in [QueueManager::NAME.to_owned()].into_iter().chain(devices).chain([Admin::NAME.to_owned()])
    {
        let Some(files) = config.listener_files(&section) else { continue };
        let served = Acceptor::new(files.clone(), ClientAuth::Optional)?.served_certificate();
        let Some((path, served)) = files.cert.clone().zip(served) else { continue };
        let entry = found.entry(path.canonicalize()?);
        entry
            .or_insert(CertificateFile { path, files, listeners: Vec::new(), served })
            .listeners
            .push(section);
    }
    match location.file() {
        _ if !found.is_empty() => Ok(found.into_values().collect()),
        Some(file) => anyhow::bail!("no listener in {} has tls = true", file.display()),
        None => {
            anyhow::bail!("found no configuration; pass --config FILE, or use sudo for the installed service")
        }
    }
}

impl CertificateFile {
    fn describe(&self) -> String {
        let ServedCertificate { certificate, hosts, root, .. } = &self.served;
        let mut lines = vec![
            ("file", self.path.display().to_string()),
            ("listeners", self.listeners.join(", ")),
            ("names", hosts.join(", ")),
            ("issuer", certificate.issuer.clone()),
            ("expires", format_expiry(certificate)),
        ];
        lines.extend(root.iter().map(|root| ("CA expires", format_expiry(root))));
        lines.push(("to renew", renewal_advice(certificate, &self.path)));
        format_pairs(&lines)
    }

    fn to_json(&self) -> Value {
        let ServedCertificate { certificate, hosts, root, .. } = &self.served;
        json!({
            "file": self.path.to_string_lossy(),
            "listeners": self.listeners,
            "names": hosts,
            "issuer": certificate.issuer,
            "serial": certificate.serial,
            "expires_s": certificate.not_after,
            "ca_expires_s": root.as_ref().map(|root| root.not_after),
        })
    }
}

fn format_expiry(certificate: &Certificate) -> String {
    let date = certificate.expiry_date();
    match certificate.not_after - (crate::clock::now().wall_ms / 1_000).cast_signed() {
        ..0 => format!("{date} (expired)"),
        remaining_s => format!("{date} (in {})", count(remaining_s / 86_400, "day")),
    }
}
