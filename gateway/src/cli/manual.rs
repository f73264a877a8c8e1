//! Generates shell completions and man pages from the command-line definition.

use std::io::{self, Write};
use std::path::PathBuf;

use anyhow::Context;
use clap::{Args, Command};
use clap_complete::Shell;

use super::PROGRAM;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  source <(mqe-gateway completions bash)")]
pub(super) struct CompletionsArgs {
    /// Shell to generate completions for
    #[arg(value_enum)]
    shell: Shell,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway man ~/.local/share/man/man1 && man mqe-gateway-runmqsc")]
pub(super) struct ManArgs {
    /// Directory for the man pages; created if missing
    #[arg(value_name = "DIR")]
    directory: PathBuf,
}

/// Prints the completion script for the selected shell.
pub(super) fn completions(args: &CompletionsArgs, mut program: Command) -> anyhow::Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut program, PROGRAM, &mut script);
    Ok(io::stdout().write_all(&script)?)
}

/// Writes a man page for the program and one for each command.
pub(super) fn write_man_pages(args: &ManArgs, program: Command) -> anyhow::Result<()> {
    let directory = &args.directory;
    std::fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))?;
    clap_mangen::generate_to(program, directory)
        .with_context(|| format!("cannot write to {}", directory.display()))
}
