//! `init`: writes a starter configuration, or prints the definitions that an IBM MQ administrator must create
//! for a gateway.

pub(super) mod ibm_mq;
mod production;

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;

use super::location::LocationArgs;
use super::owner;
use crate::settings::{ANNOTATED, DEFAULT_FILE};

/// The file name and contents of the example script.
const SCRIPT: (&str, &str) = ("objects.mqsc", include_str!("../../examples/objects.mqsc"));

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway init /etc/mqe && mqe-gateway run --config /etc/mqe/mqe-gateway.toml\n  \
                  mqe-gateway init --production --mqtt /etc/mqe-gateway --host gate.example.com\n  \
                  mqe-gateway init --ibm-mq > for-the-administrator.mqsc"
)]
pub(super) struct InitArgs {
    /// Output directory; created if missing
    #[arg(value_name = "DIR", default_value = ".")]
    directory: PathBuf,
    /// Write a secure configuration and a first certificate: TLS, passwords and tokens, no developer objects
    /// and no puts between devices
    #[arg(long, conflicts_with = "ibm_mq")]
    production: bool,
    /// Also listen for MQTT devices, on port 8883
    #[arg(long, requires = "production", conflicts_with = "ibm_mq")]
    mqtt: bool,
    /// Also listen for HTTP and WebSocket devices, on port 8443
    #[arg(long, requires = "production", conflicts_with = "ibm_mq")]
    http: bool,
    /// Host name or address by which clients reach the gateway, for the certificate; can be repeated
    #[arg(long, value_name = "HOST", requires = "production")]
    host: Vec<String>,
    /// Data directory for that configuration [default: /var/lib/mqe-gateway]
    #[arg(long, value_name = "DIR", requires = "production")]
    data: Option<PathBuf>,
    /// Print the MQSC setup script for an IBM MQ administrator instead of writing files
    #[arg(long)]
    ibm_mq: bool,
    /// Configuration file whose sources --ibm-mq uses [default: as for other commands]
    #[arg(long, value_name = "FILE", requires = "ibm_mq")]
    config: Option<PathBuf>,
}

pub(super) fn run(args: &InitArgs) -> anyhow::Result<()> {
    if args.ibm_mq {
        let config = LocationArgs::from_config_file(args.config.as_deref()).config()?;
        return Ok(io::stdout().write_all(ibm_mq::commands(&config)?.as_bytes())?);
    }
    if args.production {
        return production::write(args);
    }
    owner::adopt_file_owner(&args.directory, &[]);
    // The default must stay as it is for existing configurations.
    let config = ANNOTATED.replace("\nsegments = \"carry\"", "\nsegments = \"join\"");
    write_new(&args.directory, [(DEFAULT_FILE, &config), SCRIPT])
}

/// Writes `files`, given as name and contents. Writes nothing if any of them already exists.
fn write_new(directory: &Path, files: [(&str, &str); 2]) -> anyhow::Result<()> {
    let files = files.map(|(name, text)| (directory.join(name), text));
    if let Some((file, _)) = files.iter().find(|(file, _)| file.symlink_metadata().is_ok()) {
        anyhow::bail!(
            "{} already exists and was not overwritten; move it or choose another directory",
            file.display()
        );
    }
    fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))?;
    for (file, text) in &files {
        OpenOptions::new()
            .write(true)
            .create_new(true)
            .open(file)
            .and_then(|mut file| file.write_all(text.as_bytes()))
            .with_context(|| format!("cannot write {}", file.display()))?;
        writeln!(io::stdout(), "wrote {}", file.display())?;
    }
    Ok(())
}
