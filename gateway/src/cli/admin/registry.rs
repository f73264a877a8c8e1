//! `devices enrol|rotate|revoke|disable|enable|pause|resume|reset|remove`: each for some devices, or for a file of them.
//!
//! Tokens are made here and the service hears only their digests. Their file is written first, so that none is set and lost.

use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, Subcommand};
use mqe::DeviceName;

use crate::cli::response::ResultArgs;
use crate::device::token_digest;
use crate::report::{DeviceReport, DeviceToken, Intake, Operation, OperationReport, RemoveMode};

/// Devices in one request, so that it stays below what the admin listener takes.
const REQUEST_DEVICES_MAX: usize = 100;
/// Up to so many devices get a line each when they are given tokens; more get a summary.
const LISTED_DEVICES_MAX: usize = 10;

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum RegistryCommand {
    /// Add devices and issue their tokens; each new token is printed once, as NAME TOKEN
    #[command(
        alias = "enroll",
        after_help = "Example:\n  mqe-gateway devices enrol PUMP7 --out pump7.token\n  mqe-gateway devices enrol --file names.txt --out tokens.txt"
    )]
    Enrol(Tokens),
    /// Issue new tokens; each old token stays valid until its replacement is first used
    #[command(after_help = "Example:\n  mqe-gateway devices rotate --file names.txt --out new-tokens.txt")]
    Rotate {
        #[command(flatten)]
        tokens: Tokens,
        /// Invalidate the old tokens and close their connections immediately
        #[arg(long)]
        at_once: bool,
    },
    /// Revoke tokens, locking devices out until `rotate` issues new ones; messages are kept
    #[command(after_help = "Example:\n  mqe-gateway devices revoke --file stolen.txt")]
    Revoke(Selection),
    /// Disconnect devices and refuse their connections until they are enabled
    #[command(after_help = "Example:\n  mqe-gateway devices disable PUMP7 --intake refuse")]
    Disable {
        #[command(flatten)]
        devices: Selection,
        /// How to handle new messages for the devices
        #[arg(long, value_enum, default_value_t)]
        intake: Intake,
    },
    /// Enable disabled devices, or cancel a pending removal
    #[command(after_help = "Example:\n  mqe-gateway devices enable PUMP7")]
    Enable(Selection),
    /// Suspend delivery to devices; they can still connect and put messages
    #[command(after_help = "Example:\n  mqe-gateway devices pause PUMP7")]
    Pause(Selection),
    /// Resume delivery to paused devices
    #[command(after_help = "Example:\n  mqe-gateway devices resume PUMP7")]
    Resume(Selection),
    /// Readmit devices that are refused because the gateway does not recognise their stored state
    #[command(
        after_help = "Example:\n  mqe-gateway devices reset DEV00042\n  mqe-gateway devices reset --file \
             tokens.txt\n\n\
             After a reset, a put that the device sent but never saw acknowledged can be duplicated. \
             Reset only devices that are being refused."
    )]
    Reset(Selection),
    /// Remove devices and their tokens
    #[command(
        after_help = "Example:\n  mqe-gateway devices remove PUMP7 --mode return\n  mqe-gateway devices list --unseen-for 90d --json | mqe-gateway devices remove --file - --dry-run"
    )]
    Remove {
        #[command(flatten)]
        devices: Selection,
        /// How to handle the devices' messages
        #[arg(long, value_enum, default_value_t)]
        mode: RemoveMode,
        /// Also return or purge in-doubt messages, which the device may already have
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Selection {
    /// Device names
    #[arg(value_name = "D", required_unless_present = "file", conflicts_with = "file", value_parser = DeviceName::checked)]
    names: Vec<DeviceName>,
    /// Read devices from a file (- for standard input): one NAME, NAME TOKEN or NAME,TOKEN per line, or the
    /// output of `devices list --json`
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Print the selected device names without changing anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    output: ResultArgs,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Tokens {
    #[command(flatten)]
    devices: Selection,
    /// Write the tokens to this new file, readable only by its owner, instead of standard output
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// A device, and its token if the file has one.
type Line = (String, Option<String>);

pub(in crate::cli) fn run(command: &RegistryCommand) -> anyhow::Result<()> {
    match *command {
        RegistryCommand::Enrol(ref tokens) => {
            tokens.give("are enrolled", |devices| Operation::EnrolDevices { devices })
        }
        RegistryCommand::Rotate { ref tokens, at_once } => {
            tokens.give("have new tokens", |devices| Operation::RotateTokens { devices, at_once })
        }
        RegistryCommand::Revoke(ref devices) => devices.each(|device| Operation::RevokeDevice { device }),
        RegistryCommand::Disable { ref devices, intake } => {
            devices.each(|device| Operation::DisableDevice { device, intake })
        }
        RegistryCommand::Enable(ref devices) => devices.each(|device| Operation::EnableDevice { device }),
        RegistryCommand::Pause(ref devices) => devices.each(|device| Operation::PauseDevice { device }),
        RegistryCommand::Resume(ref devices) => devices.each(|device| Operation::ResumeDevice { device }),
        RegistryCommand::Reset(ref devices) => devices.each(|device| Operation::ResetDevice { device }),
        RegistryCommand::Remove { ref devices, mode, force } => {
            devices.each(|device| Operation::RemoveDevice { device, mode, force })
        }
    }
}

impl Selection {
    /// The devices that are meant; none after a dry run.
    fn lines(&self) -> anyhow::Result<Option<Vec<Line>>> {
        let lines = match &self.file {
            Some(file) => {
                let text = if file == Path::new("-") {
                    io::read_to_string(io::stdin())
                } else {
                    std::fs::read_to_string(file)
                };
                parse(file, &text.with_context(|| format!("cannot read {}", file.display()))?)?
            }
            None => self.names.iter().map(|name| (name.to_string(), None)).collect(),
        };
        if self.dry_run {
            lines.iter().try_for_each(|(name, _)| writeln!(io::stdout(), "{name}"))?;
            return Ok(None);
        }
        // A service that cannot be reached is said once, and before any token is made.
        self.output.service.get("/healthz")?;
        Ok(Some(lines))
    }

    /// One device that is refused does not hold up the others.
    fn each(&self, operation: impl Fn(String) -> Operation) -> anyhow::Result<()> {
        let Some(lines) = self.lines()? else { return Ok(()) };
        let (count, mut report, mut failed) = (lines.len(), OperationReport::default(), Vec::new());
        for (device, _) in lines {
            match self.output.service.operated(&operation(device)) {
                Ok(done) => self.tell(done, &mut report, &mut io::stdout())?,
                Err(error) if count == 1 => return Err(error),
                Err(error) => failed.push(format!("{error:#}")),
            }
        }
        self.finish(&report)?;
        anyhow::ensure!(
            failed.is_empty(),
            "{} of {count} devices failed:\n{}",
            failed.len(),
            failed.join("\n")
        );
        Ok(())
    }

    fn tell(&self, done: OperationReport, all: &mut OperationReport, to: &mut impl Write) -> io::Result<()> {
        if self.output.json {
            all.done.extend(done.done);
            return Ok(());
        }
        done.done.iter().try_for_each(|line| writeln!(to, "{line}"))
    }

    fn finish(&self, all: &OperationReport) -> anyhow::Result<()> {
        if self.output.json {
            writeln!(io::stdout(), "{}", serde_json::to_string(all)?)?;
        }
        Ok(())
    }
}

impl Tokens {
    fn give(&self, what: &str, operation: impl Fn(Vec<DeviceToken>) -> Operation) -> anyhow::Result<()> {
        let Some(lines) = self.devices.lines()? else { return Ok(()) };
        let prints = self.out.is_none() && lines.iter().any(|(_, token)| token.is_none());
        anyhow::ensure!(
            !(prints && self.devices.output.json),
            "--json requires --out FILE for the new tokens"
        );
        let (mut secrets, mut devices) = (Vec::new(), Vec::new());
        for (device, token) in lines {
            let token = token.map_or_else(new_token, Ok)?;
            secrets.push(format!("{device} {token}\n"));
            devices.push(DeviceToken { device, token_sha256: token_digest(&token)?.to_hex() });
        }
        if let Some(file) = &self.out {
            save(file, secrets.concat().as_bytes())
                .with_context(|| format!("cannot create {}", file.display()))?;
        }
        let (mut report, mut set) = (OperationReport::default(), 0);
        for (some, secrets) in devices.chunks(REQUEST_DEVICES_MAX).zip(secrets.chunks(REQUEST_DEVICES_MAX)) {
            let done = self.devices.output.service.operated(&operation(some.to_vec()));
            let done = done.with_context(|| {
                // It is not removed: where the answer was lost, its tokens are in force.
                let kept = self.out.as_ref().map(|file| {
                    format!(" ({0} was kept; use --file {0} to continue with its tokens)", file.display())
                });
                format!("stopped after {set} of {} devices{}", devices.len(), kept.unwrap_or_default())
            })?;
            set += some.len();
            if prints {
                io::stdout().write_all(secrets.concat().as_bytes())?;
            }
            // Standard output is for the tokens.
            if self.devices.output.json || devices.len() <= LISTED_DEVICES_MAX {
                self.devices.tell(done, &mut report, &mut io::stderr())?;
            }
        }
        if !self.devices.output.json && set > LISTED_DEVICES_MAX {
            let file = self.out.as_ref().map(|file| format!("; their tokens are in {}", file.display()));
            eprintln!("{set} devices {what}{}", file.unwrap_or_default());
        }
        self.devices.finish(&report)
    }
}

fn new_token() -> io::Result<String> {
    let mut bits = [0; 24];
    crate::system::random(&mut bits)?;
    Ok(hex::encode(bits))
}

fn save(path: &Path, secrets: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(secrets)?;
    file.sync_all()
}

/// All lines, or all that is wrong with them.
fn parse(file: &Path, text: &str) -> anyhow::Result<Vec<Line>> {
    if text.starts_with('[') {
        let list: Vec<DeviceReport> = serde_json::from_str(text)
            .with_context(|| format!("{} is not valid output of `devices list --json`", file.display()))?;
        return Ok(list.into_iter().map(|device| (device.name, None)).collect());
    }
    let (mut lines, mut problems, mut seen) = (Vec::new(), Vec::new(), BTreeSet::new());
    // Spreadsheets begin their files with a byte order mark.
    for (index, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
        let mut words = line.split([' ', '\t', ',']).filter(|word| !word.is_empty());
        let Some(name) = words.next().filter(|name| !name.starts_with('#')) else { continue };
        let token = words.next();
        let mut check = || {
            anyhow::ensure!(words.next().is_none(), "expected NAME or NAME TOKEN");
            anyhow::ensure!(seen.insert(DeviceName::checked(name)?), "device {name} is listed twice");
            token.map(token_digest).transpose()
        };
        match check() {
            Ok(_) => lines.push((name.to_owned(), token.map(str::to_owned))),
            Err(error) => problems.push(format!("{}:{}: {error}", file.display(), index + 1)),
        }
    }
    anyhow::ensure!(problems.is_empty(), "no changes were made:\n{}", problems.join("\n"));
    anyhow::ensure!(!lines.is_empty(), "{} contains no device names", file.display());
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_read_whole_or_each_wrong_line_is_named_without_its_token() {
        let lines = parse(Path::new("f"), "\u{feff}# depot\r\nA\r\n\r\nB,0123456789abcdef\r\n").unwrap();
        assert_eq!(lines, [("A".to_owned(), None), ("B".to_owned(), Some("0123456789abcdef".to_owned()))]);
        let said = parse(Path::new("f"), "A\nA\nB secret\nC;secret\nD x y\n").unwrap_err().to_string();
        let places: Vec<&str> = said.lines().skip(1).map(|line| &line[..3]).collect();
        assert_eq!(places, ["f:2", "f:3", "f:4", "f:5"]);
        assert!(!said.contains("secret"), "{said}");
    }
}
