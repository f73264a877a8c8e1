//! `init`: the files that somebody starts from, and what an administrator of IBM MQ has to define for a gateway.

pub(super) mod ibm_mq;

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::PathBuf;

use anyhow::Context;
use clap::Args;

use crate::settings::{ANNOTATED, Config, DEFAULT_FILE, Overrides};

/// Name and content of the example script.
const SCRIPT: (&str, &str) = ("objects.mqsc", include_str!("../../examples/objects.mqsc"));

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway init /etc/mqe && mqe-gateway run --config /etc/mqe/mqe-gateway.toml\n  \
                  mqe-gateway init --ibm-mq > for-the-administrator.mqsc"
)]
pub(super) struct InitArgs {
    /// Output directory; created if missing
    #[arg(value_name = "DIR", default_value = ".")]
    directory: PathBuf,
    /// Print the MQSC setup script for an IBM MQ administrator instead of writing files
    #[arg(long)]
    ibm_mq: bool,
    /// Configuration file whose sources --ibm-mq uses [default: ./mqe-gateway.toml, if present]
    #[arg(long, value_name = "FILE", requires = "ibm_mq")]
    config: Option<PathBuf>,
}

pub(super) fn run(args: &InitArgs) -> anyhow::Result<()> {
    if args.ibm_mq {
        let config = Config::load(args.config.as_deref(), &Overrides::default())?;
        return Ok(io::stdout().write_all(ibm_mq::commands(&config)?.as_bytes())?);
    }
    let files = [(DEFAULT_FILE, ANNOTATED), SCRIPT].map(|(name, text)| (args.directory.join(name), text));
    // All are looked at first: either both files are written or none.
    if let Some((file, _)) = files.iter().find(|(file, _)| file.symlink_metadata().is_ok()) {
        anyhow::bail!(
            "{} already exists and was not overwritten; move it or choose another directory",
            file.display()
        );
    }
    fs::create_dir_all(&args.directory)
        .with_context(|| format!("cannot create {}", args.directory.display()))?;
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
