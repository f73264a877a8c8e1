//! `devices enrol|rotate|revoke|disable|enable|pause|resume|reset|remove`: changes the devices named on the
//! command line or in a file.
//!
//! Tokens are generated here, and the service receives only their digests. The token file is written first,
//! so that a token cannot be set and then lost.

use std::fs::OpenOptions;
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, Subcommand};
use mqe::DeviceId;
use user_input::CappedErrors;

use super::device_list::{self, DeviceList, GroupLists, ListPurpose};
use super::groups;
use crate::cli::destructive;
use crate::cli::http::OperationError;
use crate::cli::response::ResultArgs;
use crate::device::token_digest;
use crate::schema::{DeviceToken, Intake, Operation, OperationReport, RemoveMode, long_name_warning};

/// The maximum number of devices per request, which keeps a request within the admin listener's size limit.
pub(super) const REQUEST_DEVICES_MAX: usize = 100;
/// The maximum number of devices that are listed individually when tokens are issued. Larger sets get a
/// summary.
pub(super) const LISTED_DEVICES_MAX: usize = 10;

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum RegistryCommand {
    /// Add devices and issue their tokens; each new token is printed once, as NAME TOKEN
    #[command(
        alias = "enroll",
        after_help = "Example:\n  mqe-gateway devices enrol PUMP7 --out pump7.token\n  mqe-gateway devices enrol --file names.txt --out tokens.txt"
    )]
    Enrol {
        #[command(flatten)]
        tokens: TokenArgs,
        /// Add each device to the groups in this column of the file, separated by ; , or |. Can be repeated
        #[arg(long, value_name = "HEADING", conflicts_with = "names")]
        group_column: Vec<String>,
    },
    /// Add devices with the passwords that they had on another broker
    #[command(
        after_help = "Example:\n  mqe-gateway devices import-passwords passwd --skip dashboard\n  mqe-gateway devices import-passwords passwd --user DVES_USER --devices plugs.txt"
    )]
    ImportPasswords(super::passwords::ImportArgs),
    /// Issue new tokens; each old token stays valid until its replacement is first used
    #[command(after_help = "Example:\n  mqe-gateway devices rotate --file names.txt --out new-tokens.txt")]
    Rotate {
        #[command(flatten)]
        tokens: TokenArgs,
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
    #[arg(value_name = "DEVICE", required_unless_present = "file", conflicts_with = "file", value_parser = DeviceId::new)]
    names: Vec<DeviceId>,
    /// Read devices from a file (- for standard input): NAME or NAME TOKEN lines, CSV whose header has a
    /// name and optionally a token column, or JSON such as the output of `devices list --json`
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Show the outcome without changing anything; fails if the real command would. Redirected standard
    /// output gets the selected names
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    output: ResultArgs,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct TokenArgs {
    #[command(flatten)]
    devices: Selection,
    /// Write the tokens to this new file, readable only by its owner, instead of standard output
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

pub(in crate::cli) fn run(command: &RegistryCommand) -> anyhow::Result<()> {
    match *command {
        RegistryCommand::Enrol { ref tokens, ref group_column } => {
            tokens.issue("are enrolled", group_column, |devices| Operation::EnrolDevices { devices })
        }
        RegistryCommand::ImportPasswords(ref import) => import.run(),
        RegistryCommand::Rotate { ref tokens, at_once } => {
            tokens.issue("have new tokens", &[], |devices| Operation::RotateTokens { devices, at_once })
        }
        RegistryCommand::Revoke(ref devices) => {
            devices.apply_to_each(|device| Operation::RevokeDevice { device })
        }
        RegistryCommand::Disable { ref devices, intake } => {
            devices.apply_to_each(|device| Operation::DisableDevice { device, intake })
        }
        RegistryCommand::Enable(ref devices) => {
            devices.apply_to_each(|device| Operation::EnableDevice { device })
        }
        RegistryCommand::Pause(ref devices) => {
            devices.apply_to_each(|device| Operation::PauseDevice { device })
        }
        RegistryCommand::Resume(ref devices) => {
            devices.apply_to_each(|device| Operation::ResumeDevice { device })
        }
        RegistryCommand::Reset(ref devices) => {
            devices.apply_to_each(|device| Operation::ResetDevice { device })
        }
        RegistryCommand::Remove { ref devices, mode, force } => {
            devices.apply_to_each(|device| Operation::RemoveDevice { device, mode, force })
        }
    }
}

impl Selection {
    /// Returns the selected devices, or `None` if this is a dry run that can only list them because the
    /// service cannot predict the outcome.
    fn read_devices(
        &self,
        purpose: ListPurpose,
        group_columns: &[String],
    ) -> anyhow::Result<Option<DeviceList>> {
        let list = match &self.file {
            Some(file) => device_list::read(file, purpose, group_columns)?,
            None => DeviceList {
                devices: self.names.iter().map(|name| (name.to_string(), None)).collect(),
                groups: GroupLists::new(),
            },
        };
        // Check the service first, so that an unreachable one is reported only once and before any token is
        // generated.
        let health_check = self.output.service.get("/healthz");
        if !self.dry_run {
            return health_check.map(|_| Some(list));
        }
        let probe = Operation::EnrolDevices { devices: Vec::new() };
        let can_predict = health_check.and_then(|_| destructive::predict(&self.output.service, &probe));
        // Print the names for scripts that read standard output, and so that a list can be checked without a
        // service.
        if can_predict.is_err() || !(self.output.json || io::stdout().is_terminal()) {
            list.devices.iter().try_for_each(|(name, _)| writeln!(io::stdout(), "{name}"))?;
        }
        if let Err(error) = can_predict {
            eprintln!("warning: only the list was checked, and the outcome was not predicted: {error:#}");
            return Ok(None);
        }
        Ok(Some(list))
    }

    /// Performs an operation, or predicts it in a dry run.
    fn apply(&self, operation: &Operation) -> anyhow::Result<OperationReport> {
        let service = &self.output.service;
        if self.dry_run {
            destructive::predict(service, operation)
        } else {
            service.post_operation(operation)
        }
    }

    /// Applies `operation` to each selected device. A failure for one device does not stop the others.
    pub(super) fn apply_to_each(&self, operation: impl Fn(String) -> Operation) -> anyhow::Result<()> {
        let Some(DeviceList { devices: lines, .. }) = self.read_devices(ListPurpose::Select, &[])? else {
            return Ok(());
        };
        let (count, mut report, mut failed) =
            (lines.len(), OperationReport::default(), CappedErrors::default());
        for (device, _) in lines {
            match self.apply(&operation(device)) {
                Ok(result) if self.dry_run => self.report_result(result, &mut report, &mut io::stderr())?,
                Ok(result) => self.report_result(result, &mut report, &mut io::stdout())?,
                Err(error) if count == 1 => return Err(error),
                Err(error) => failed.push(format!("{error:#}")),
            }
        }
        self.print_json_report(&report)?;
        match failed.count() {
            0 => Ok(()),
            failures if self.dry_run => {
                Err(failed).context(format!("{failures} of {count} devices would fail"))
            }
            failures => Err(failed).context(format!("{failures} of {count} devices failed")),
        }
    }

    fn report_result(
        &self,
        result: OperationReport,
        combined: &mut OperationReport,
        writer: &mut impl Write,
    ) -> io::Result<()> {
        if self.output.json {
            combined.done.extend(result.done);
            return Ok(());
        }
        result.done.iter().try_for_each(|line| writeln!(writer, "{}", user_input::escape(line)))
    }

    fn print_json_report(&self, combined: &OperationReport) -> anyhow::Result<()> {
        if self.output.json {
            writeln!(io::stdout(), "{}", serde_json::to_string(combined)?)?;
        }
        Ok(())
    }
}

impl TokenArgs {
    fn issue(
        &self,
        outcome_text: &str,
        group_columns: &[String],
        operation: impl Fn(Vec<DeviceToken>) -> Operation,
    ) -> anyhow::Result<()> {
        let Some(list) = self.devices.read_devices(ListPurpose::SetTokens, group_columns)? else {
            return Ok(());
        };
        let (DeviceList { devices: lines, groups }, service) = (list, &self.devices.output.service);
        // Check the groups without their devices, which may not exist yet.
        for group in groups.keys() {
            let operation = Operation::AddToGroup { group: group.to_string(), devices: Vec::new() };
            destructive::predict(service, &operation).context("no changes were made")?;
        }
        let prints_tokens =
            !self.devices.dry_run && self.out.is_none() && lines.iter().any(|(_, token)| token.is_none());
        anyhow::ensure!(
            !(prints_tokens && self.devices.output.json),
            "--json requires --out FILE for the new tokens"
        );
        let (mut secrets, mut devices) = (Vec::new(), Vec::new());
        for (device, token) in lines {
            let token = token.map_or_else(new_token, Ok)?;
            secrets.push(format!("{device} {token}\n"));
            devices.push(DeviceToken { device, token_sha256: token_digest(&token)?.to_hex() });
        }
        if self.devices.dry_run {
            return self.predict(&devices, &groups, operation);
        }
        if let Some(file) = &self.out {
            save_tokens(file, secrets.concat().as_bytes())
                .with_context(|| format!("cannot create {}", file.display()))?;
        }
        let (mut report, mut applied) = (OperationReport::default(), 0);
        for (chunk, secrets) in devices.chunks(REQUEST_DEVICES_MAX).zip(secrets.chunks(REQUEST_DEVICES_MAX)) {
            let result = service.post_operation(&operation(chunk.to_vec()));
            let is_refused =
                |error: &anyhow::Error| error.downcast_ref().is_some_and(OperationError::is_refusal);
            let is_unused = applied == 0 && result.as_ref().is_err_and(is_refused);
            if let Some(file) = self.out.as_ref().filter(|_| is_unused) {
                let _ = std::fs::remove_file(file);
            }
            let result = result.with_context(|| {
                // If the response was lost, the tokens in the file may already be in effect.
                let kept = self.out.as_ref().filter(|_| !is_unused).map(|file| {
                    format!(" ({0} was kept; use --file {0} to continue with its tokens)", file.display())
                });
                format!("stopped after {applied} of {} devices{}", devices.len(), kept.unwrap_or_default())
            })?;
            applied += chunk.len();
            if prints_tokens {
                io::stdout().write_all(secrets.concat().as_bytes())?;
            }
            // Report to standard error, because standard output is reserved for the tokens.
            if self.devices.output.json || devices.len() <= LISTED_DEVICES_MAX {
                self.devices.report_result(result, &mut report, &mut io::stderr())?;
            }
        }
        if !self.devices.output.json && applied > LISTED_DEVICES_MAX {
            let file = self.out.as_ref().map(|file| format!("; their tokens are in {}", file.display()));
            eprintln!("{applied} devices {outcome_text}{}", file.unwrap_or_default());
            let mut warnings =
                devices.iter().filter_map(|token| Some((&token.device, long_name_warning(&token.device)?)));
            if let Some((device, warning)) = warnings.next() {
                eprintln!(
                    "warning: device {device}: {warning}; {} more names are similarly long",
                    warnings.count()
                );
            }
        }
        let added = groups::perform(service, &groups::operations(&groups, true));
        let added =
            added.context("the devices are enrolled; add them to their groups with `groups import`")?;
        self.devices.report_result(added, &mut report, &mut io::stderr())?;
        if !self.devices.output.json {
            super::client_command::print(service, &secrets, self.out.as_deref(), prints_tokens);
        }
        self.devices.print_json_report(&report)
    }

    fn predict(
        &self,
        devices: &[DeviceToken],
        groups: &GroupLists,
        operation: impl Fn(Vec<DeviceToken>) -> Operation,
    ) -> anyhow::Result<()> {
        if let Some(file) = &self.out {
            let failed = || format!("cannot create {}", file.display());
            anyhow::ensure!(!file.exists(), "{}: it already exists", failed());
            tempfile::tempfile_in(std::path::absolute(file)?.parent().unwrap_or(file))
                .with_context(failed)?;
        }
        let mut report = OperationReport::default();
        for (applied, chunk) in (0..).step_by(REQUEST_DEVICES_MAX).zip(devices.chunks(REQUEST_DEVICES_MAX)) {
            let result = self.devices.apply(&operation(chunk.to_vec()));
            let result = result.with_context(|| {
                format!("the command would stop after {applied} of {} devices", devices.len())
            })?;
            self.devices.report_result(result, &mut report, &mut io::stderr())?;
        }
        let done = groups.iter().map(|(group, devices)| {
            format!("{} of them would be in group {}", devices.len(), group.group_name())
        });
        self.devices.report_result(
            OperationReport { done: done.collect() },
            &mut report,
            &mut io::stderr(),
        )?;
        self.devices.print_json_report(&report)
    }
}

fn new_token() -> io::Result<String> {
    let mut bits = [0; 24];
    crate::system::random(&mut bits)?;
    Ok(hex::encode(bits))
}

fn save_tokens(path: &Path, secrets: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(secrets)?;
    file.sync_all()
}
