//! Installs symbolic links under the IBM MQ tool names, and dispatches invocations made through those links.

use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, Command};

use crate::cli::PROGRAM;

/// The commands that have the same names as IBM MQ tools.
const NAMES: &[&str] = &[
    "runmqsc", "amqsput", "amqsget", "amqsbcg", "runmqtrm", "mqrc", "runmqdlq", "dspmq", "dmpmqcfg",
    "setmqaut", "dspmqaut", "dmpmqaut",
];

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway install-links /usr/local/bin\n  amqsget DEV.QUEUE.1")]
pub(super) struct LinksArgs {
    /// Directory for the links; created if missing
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Replace links that point elsewhere; regular files are never replaced
    #[arg(long)]
    force: bool,
}

/// The file system entry found at the path of a link to be installed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExistingEntry {
    Nothing,
    /// A link that already points to this executable.
    OwnLink,
    /// A symbolic link to another target.
    OtherLink,
    /// An entry that is not a symbolic link.
    File,
}

/// Returns the entries of `NAMES` that are subcommands of `program`.
fn names(program: &Command) -> impl Iterator<Item = &'static str> {
    NAMES.iter().copied().filter(|name| program.find_subcommand(name).is_some())
}

/// Returns the tool name in `arg0` if the program was invoked through one of its links.
pub(super) fn invoked_as(program: &Command, arg0: Option<&OsStr>) -> Option<&'static str> {
    let invoked_name = Path::new(arg0?).file_name()?;
    names(program).find(|name| invoked_name == *name)
}

/// Returns the parser and arguments to use. If the program was invoked through a link, the parser treats the
/// link's name as the command, so that usage and error messages show that name.
pub(super) fn command_line(program: Command, mut args: Vec<OsString>) -> (Command, Vec<OsString>) {
    match invoked_as(&program, args.first().map(OsString::as_os_str)) {
        Some(name) => {
            args[0] = name.into();
            (program.multicall(true), args)
        }
        None => (program, args),
    }
}

pub(super) fn run(args: &LinksArgs, program: &Command) -> anyhow::Result<()> {
    let executable = std::env::current_exe().context("cannot determine the path of this executable")?;
    let names: Vec<_> = names(program).collect();
    install(&args.directory, &executable, &names, args.force, &mut io::stdout())
}

/// Creates all the links, or none if any path is already taken by something else.
fn install(
    directory: &Path,
    executable: &Path,
    names: &[&str],
    force: bool,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    std::fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))?;
    let mut planned = Vec::new();
    let mut conflicts = Vec::new();
    for name in names {
        let path = directory.join(name);
        let existing =
            inspect_entry(&path, executable).with_context(|| format!("cannot access {}", path.display()))?;
        match existing {
            ExistingEntry::File => conflicts.push(format!("{} exists and is not a link", path.display())),
            ExistingEntry::OtherLink if !force => {
                conflicts
                    .push(format!("{} links to something else (use --force to replace it)", path.display()));
            }
            _ => planned.push((path, existing)),
        }
    }
    anyhow::ensure!(conflicts.is_empty(), "no links were created: {}", conflicts.join("; "));
    for (path, existing) in planned {
        if existing != ExistingEntry::OwnLink {
            link(&path, executable).with_context(|| format!("cannot link {}", path.display()))?;
        }
        let suffix = if existing == ExistingEntry::OwnLink { " (already exists)" } else { "" };
        writeln!(out, "{} -> {}{suffix}", path.display(), executable.display())?;
    }
    Ok(())
}

fn inspect_entry(path: &Path, executable: &Path) -> io::Result<ExistingEntry> {
    let kind = match std::fs::symlink_metadata(path) {
        Ok(metadata) => metadata.file_type(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(ExistingEntry::Nothing),
        Err(error) => return Err(error),
    };
    if !kind.is_symlink() {
        return Ok(ExistingEntry::File);
    }
    let same = std::fs::read_link(path)? == executable
        || std::fs::canonicalize(path).is_ok_and(|existing| existing == executable);
    Ok(if same { ExistingEntry::OwnLink } else { ExistingEntry::OtherLink })
}

/// Creates or replaces the link atomically, so that a concurrent invocation finds either the old link or the
/// new one.
fn link(path: &Path, executable: &Path) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(format!(".{PROGRAM}-new"));
    let temporary = PathBuf::from(temporary);
    // Remove a temporary link left by an interrupted run.
    if temporary.is_symlink() {
        std::fs::remove_file(&temporary)?;
    }
    std::os::unix::fs::symlink(executable, &temporary)?;
    std::fs::rename(&temporary, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run_install(folder: &Path, force: bool) -> anyhow::Result<String> {
        let mut out = Vec::new();
        let created =
            install(&folder.join("bin"), &folder.join("program"), &["amqsput", "mqrc"], force, &mut out);
        let shorten = |text: String| text.replace(&folder.display().to_string(), "F");
        created.map_err(|error| anyhow::anyhow!(shorten(format!("{error:#}"))))?;
        Ok(shorten(String::from_utf8(out)?))
    }

    #[test]
    fn install_is_idempotent_and_preserves_files() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        std::fs::write(folder.join("program"), "").unwrap();
        let created = "F/bin/amqsput -> F/program\nF/bin/mqrc -> F/program\n";
        assert_eq!(run_install(folder, false).unwrap(), created);
        let existing =
            "F/bin/amqsput -> F/program (already exists)\nF/bin/mqrc -> F/program (already exists)\n";
        assert_eq!(run_install(folder, false).unwrap(), existing);

        let mqrc = folder.join("bin/mqrc");
        std::fs::remove_file(&mqrc).unwrap();
        std::fs::remove_file(folder.join("bin/amqsput")).unwrap();
        std::os::unix::fs::symlink(folder.join("other"), &mqrc).unwrap();
        let refused = "no links were created: F/bin/mqrc links to something else (use --force to replace it)";
        assert_eq!(run_install(folder, false).unwrap_err().to_string(), refused);
        assert!(!folder.join("bin/amqsput").exists());
        assert_eq!(run_install(folder, true).unwrap(), created);
        assert_eq!(std::fs::read_link(&mqrc).unwrap(), folder.join("program"));

        std::fs::remove_file(&mqrc).unwrap();
        std::fs::write(&mqrc, "mine").unwrap();
        for force in [false, true] {
            assert_eq!(
                run_install(folder, force).unwrap_err().to_string(),
                "no links were created: F/bin/mqrc exists and is not a link"
            );
        }
        assert_eq!(std::fs::read_to_string(&mqrc).unwrap(), "mine");
    }
}
