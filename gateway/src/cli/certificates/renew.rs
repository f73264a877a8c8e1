//! `certificates renew`: replaces the listeners' trial certificates with new ones from the same CA.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use mqe_tls::issue::{self, RenewError};

use super::create::check_hosts;
use super::{CertificateFile, configured};
use crate::cli::destructive::{self, DryRun};
use crate::cli::http::ServiceArgs;
use crate::cli::location::LocationArgs;
use crate::schema::MqscRequest;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway certificates renew\n  \
    mqe-gateway certificates renew --host gate2.example.com\n\n\
    The certificate keeps its names, key and CA. A running service uses it for new connections, and open \
    connections continue.")]
pub(super) struct RenewArgs {
    /// Add this host name or address to the certificate; can be repeated
    #[arg(long, value_name = "HOST")]
    host: Vec<String>,
    /// The CA's private key [default: ca.key next to the certificate]
    #[arg(long, value_name = "FILE")]
    ca_key: Option<PathBuf>,
    #[command(flatten)]
    dry_run: DryRun,
    #[command(flatten)]
    location: LocationArgs,
}

pub(super) fn run(args: &RenewArgs) -> anyhow::Result<()> {
    check_hosts(&args.host)?;
    let is_trial = |file: &CertificateFile| issue::is_trial_certificate(&file.served.certificate);
    let (all, mut renewals) = (configured(&args.location)?, Vec::new());
    for CertificateFile { path, files, .. } in &all {
        match issue::renew(files, args.ca_key.as_deref(), &args.host) {
            Ok(pem) => renewals.push((path, pem)),
            Err(error @ RenewError::Foreign(_)) if all.iter().any(is_trial) => {
                eprintln!("skipped {}: {}", path.display(), user_input::escape(&error.to_string()));
            }
            Err(error) => anyhow::bail!("cannot renew {}: {}", path.display(), with_remedy(&error)),
        }
    }
    if args.dry_run.is_on {
        let effects = renewals.iter().map(|(path, _)| format!("{} would be renewed", path.display()));
        return destructive::print_effects(&Vec::from_iter(effects));
    }
    for (path, pem) in renewals {
        replace(path, &pem).with_context(|| format!("cannot replace {}", path.display()))?;
    }
    // Unlike `reload`, this applies no other pending change of the configuration.
    let refresh = MqscRequest::from("REFRESH SECURITY TYPE(SSL)");
    let refreshed = ServiceArgs::new(None, &args.location, &mqe_tls::TlsArgs::default()).mqsc(&refresh);
    let mut out = io::stdout();
    for CertificateFile { path, served, .. } in configured(&args.location)?.into_iter().filter(is_trial) {
        let (date, hosts) = (served.certificate.expiry_date(), served.hosts.join(", "));
        writeln!(out, "renewed {} until {date} for {hosts}", path.display())?;
    }
    let outcome = match refreshed {
        Ok(answer) if answer.failed => anyhow::bail!("the service could not load its files: {}", answer.text),
        Ok(_) => "the service has loaded it",
        Err(_) => "the service loads it when it starts, or within seconds if it is running",
    };
    Ok(writeln!(out, "{outcome}; devices need no change")?)
}

fn with_remedy(error: &RenewError) -> String {
    const NEW_CA: &str = "create a new CA with `mqe-gateway certificates create DIR --host HOST`, and give its \
        ca.pem to the devices before you install its files";
    match error {
        RenewError::MissingCaKey(_) => {
            format!(
                "{error}; if it is elsewhere, pass --ca-key FILE; if it is lost or was never kept, {NEW_CA}"
            )
        }
        RenewError::CaExpiring(_) => format!("{error}; {NEW_CA}"),
        _ => error.to_string(),
    }
}

/// Replaces a file atomically and durably, keeping its owner, its permissions and any symbolic link to it.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    let path = path.canonicalize()?;
    let (directory, old) = (path.parent().unwrap_or(&path), path.metadata()?);
    let mut new = tempfile::NamedTempFile::new_in(directory)?;
    new.write_all(text.as_bytes())?;
    std::os::unix::fs::fchown(&new, Some(old.uid()), Some(old.gid()))?;
    new.as_file().set_permissions(old.permissions())?;
    new.as_file().sync_all()?;
    new.persist(&path)?;
    File::open(directory)?.sync_all()
}
