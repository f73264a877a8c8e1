//! The commands under their own names: links to this program, and what a call through one means.

use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, Command};

use crate::cli::PROGRAM;

/// Commands that IBM MQ has under these names.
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

/// What stands where a link should be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum There {
    Nothing,
    /// What is wanted.
    Ours,
    /// A link to something else.
    Link,
    /// No link at all.
    File,
}

/// The names that are commands of this program.
fn names(program: &Command) -> impl Iterator<Item = &'static str> {
    NAMES.iter().copied().filter(|name| program.find_subcommand(name).is_some())
}

/// The command that the program is called by, if it is called through a link.
pub(super) fn called_by(program: &Command, arg0: Option<&OsStr>) -> Option<&'static str> {
    let called = Path::new(arg0?).file_name()?;
    names(program).find(|name| called == *name)
}

/// The command line of the program, or of the one command that it was called by. Then usage and errors name that.
pub(super) fn command_line(program: Command, mut args: Vec<OsString>) -> (Command, Vec<OsString>) {
    match called_by(&program, args.first().map(OsString::as_os_str)) {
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

/// All of them, or none if one is in the way.
fn install(
    directory: &Path,
    executable: &Path,
    names: &[&str],
    force: bool,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    std::fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))?;
    let mut wanted = Vec::new();
    let mut in_the_way = Vec::new();
    for name in names {
        let path = directory.join(name);
        let there = look(&path, executable).with_context(|| format!("cannot access {}", path.display()))?;
        match there {
            There::File => in_the_way.push(format!("{} exists and is not a link", path.display())),
            There::Link if !force => {
                in_the_way
                    .push(format!("{} links to something else (use --force to replace it)", path.display()));
            }
            _ => wanted.push((path, there)),
        }
    }
    anyhow::ensure!(in_the_way.is_empty(), "no links were created: {}", in_the_way.join("; "));
    for (path, there) in wanted {
        if there != There::Ours {
            link(&path, executable).with_context(|| format!("cannot link {}", path.display()))?;
        }
        let so_far = if there == There::Ours { " (already exists)" } else { "" };
        writeln!(out, "{} -> {}{so_far}", path.display(), executable.display())?;
    }
    Ok(())
}

fn look(path: &Path, executable: &Path) -> io::Result<There> {
    let kind = match std::fs::symlink_metadata(path) {
        Ok(metadata) => metadata.file_type(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(There::Nothing),
        Err(error) => return Err(error),
    };
    if !kind.is_symlink() {
        return Ok(There::File);
    }
    let same = std::fs::read_link(path)? == executable
        || std::fs::canonicalize(path).is_ok_and(|there| there == executable);
    Ok(if same { There::Ours } else { There::Link })
}

/// In one step: whoever calls the name meanwhile finds the old link or the new one.
fn link(path: &Path, executable: &Path) -> io::Result<()> {
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(format!(".{PROGRAM}-new"));
    let unfinished = PathBuf::from(unfinished);
    // Of a call that was cut off.
    if unfinished.is_symlink() {
        std::fs::remove_file(&unfinished)?;
    }
    std::os::unix::fs::symlink(executable, &unfinished)?;
    std::fs::rename(&unfinished, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn installed(folder: &Path, force: bool) -> Result<String, String> {
        let mut out = Vec::new();
        let made =
            install(&folder.join("bin"), &folder.join("program"), &["amqsput", "mqrc"], force, &mut out);
        let text = String::from_utf8(out).unwrap().replace(&folder.display().to_string(), "F");
        made.map(|()| text).map_err(|error| format!("{error:#}").replace(&folder.display().to_string(), "F"))
    }

    #[test]
    fn links_are_made_once_and_nothing_else_is_touched() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        std::fs::write(folder.join("program"), "").unwrap();
        let made = "F/bin/amqsput -> F/program\nF/bin/mqrc -> F/program\n";
        assert_eq!(installed(folder, false).as_deref(), Ok(made));
        let there = "F/bin/amqsput -> F/program (already exists)\nF/bin/mqrc -> F/program (already exists)\n";
        assert_eq!(installed(folder, false).as_deref(), Ok(there));

        let mqrc = folder.join("bin/mqrc");
        std::fs::remove_file(&mqrc).unwrap();
        std::fs::remove_file(folder.join("bin/amqsput")).unwrap();
        std::os::unix::fs::symlink(folder.join("other"), &mqrc).unwrap();
        let refused = "no links were created: F/bin/mqrc links to something else (use --force to replace it)";
        assert_eq!(installed(folder, false).unwrap_err(), refused);
        assert!(!folder.join("bin/amqsput").exists());
        assert_eq!(installed(folder, true).as_deref(), Ok(made));
        assert_eq!(std::fs::read_link(&mqrc).unwrap(), folder.join("program"));

        std::fs::remove_file(&mqrc).unwrap();
        std::fs::write(&mqrc, "mine").unwrap();
        for force in [false, true] {
            assert_eq!(
                installed(folder, force).unwrap_err(),
                "no links were created: F/bin/mqrc exists and is not a link"
            );
        }
        assert_eq!(std::fs::read_to_string(&mqrc).unwrap(), "mine");
    }
}
