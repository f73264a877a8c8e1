//! `devices enrol|rotate|revoke|disable|enable|pause|resume|reset|remove`: changes the selected devices.
//!
//! Tokens are generated here, and the service receives only their digests. The token file is written first,
//! so that a token cannot be set and then lost.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, Subcommand};

use super::bulk::{self, Action, LISTED_DEVICES_MAX, Selection};
use super::device_list::{DeviceList, GroupLists, ListPurpose};
use super::groups;
use crate::cli::destructive;
use crate::cli::http::OperationError;
use crate::device::token_digest;
use crate::schema::human::count;
use crate::schema::{
    BATCH_OPERATIONS_MAX, DeviceToken, Intake, Operation, OperationReport, RemoveMode, long_name_warning,
};

/// The maximum number of devices per request, which keeps a request within the admin listener's size limit.
pub(super) const REQUEST_DEVICES_MAX: usize = 100;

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
        #[arg(long, value_name = "HEADING", conflicts_with_all = ["names", "member_of", "class", "state"])]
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
    #[command(
        after_help = "Example:\n  mqe-gateway devices pause PUMP7\n  mqe-gateway devices pause 'TILL*' --group north"
    )]
    Pause(Selection),
    /// Resume delivery to paused devices
    #[command(
        after_help = "Example:\n  mqe-gateway devices resume PUMP7\n  mqe-gateway devices resume --state paused"
    )]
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
            tokens.issue(Action::harmless("enrolled"), group_column, |devices| Operation::EnrolDevices {
                devices,
            })
        }
        RegistryCommand::ImportPasswords(ref import) => import.run(),
        RegistryCommand::Rotate { ref tokens, at_once } => {
            let verb = "given new tokens";
            let action = if at_once { Action::destructive(verb) } else { Action::harmless(verb) };
            tokens.issue(action, &[], |devices| Operation::RotateTokens { devices, at_once })
        }
        RegistryCommand::Revoke(ref devices) => {
            devices.apply_to_each(Action::destructive("revoked"), |device| Operation::RevokeDevice { device })
        }
        RegistryCommand::Disable { ref devices, intake } => {
            devices.apply_to_each(Action::destructive("disabled"), |device| Operation::DisableDevice {
                device,
                intake,
            })
        }
        RegistryCommand::Enable(ref devices) => {
            devices.apply_to_each(Action::harmless("enabled"), |device| Operation::EnableDevice { device })
        }
        RegistryCommand::Pause(ref devices) => {
            devices.apply_to_each(Action::destructive("paused"), |device| Operation::PauseDevice { device })
        }
        RegistryCommand::Resume(ref devices) => {
            devices.apply_to_each(Action::harmless("resumed"), |device| Operation::ResumeDevice { device })
        }
        RegistryCommand::Reset(ref devices) => {
            devices.apply_to_each(Action::destructive("reset"), |device| Operation::ResetDevice { device })
        }
        RegistryCommand::Remove { ref devices, mode, force } => {
            let verb = if mode == RemoveMode::Drain { "set to drain and be removed" } else { "removed" };
            devices.apply_to_each(Action::destructive(verb), |device| Operation::RemoveDevice {
                device,
                mode,
                force,
            })
        }
    }
}

impl TokenArgs {
    fn issue(
        &self,
        action: Action<'_>,
        group_columns: &[String],
        operation: impl Fn(Vec<DeviceToken>) -> Operation,
    ) -> anyhow::Result<()> {
        let Some(list) = self.devices.read_devices(action, ListPurpose::SetTokens, group_columns)? else {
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
        for (device, token) in lines.iter().cloned() {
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
        let regroup = match groups.is_empty() {
            true => "",
            false => {
                ", without --group-column; then run `groups import` with the original --file and --group-column"
            }
        };
        let progress = |applied| match &self.out {
            // The tokens of an unanswered request may already be in effect, so the same ones must be sent again.
            Some(file) if file.exists() => {
                format!(
                    "{applied} of {} (to resume, use --file {}, which has their tokens{regroup})",
                    count(lines.len(), "device"),
                    file.display()
                )
            }
            _ => bulk::progress(&lines, applied),
        };
        let (mut report, mut applied) = (OperationReport::default(), 0);
        for (chunk, secrets) in devices.chunks(REQUEST_DEVICES_MAX).zip(secrets.chunks(REQUEST_DEVICES_MAX)) {
            let result = service.post_operation(&operation(chunk.to_vec()));
            let is_refused =
                |error: &anyhow::Error| error.downcast_ref().is_some_and(OperationError::is_refusal);
            let is_unused = applied == 0 && result.as_ref().is_err_and(is_refused);
            if let Some(file) = self.out.as_ref().filter(|_| is_unused) {
                let _ = std::fs::remove_file(file);
            }
            let result = result.with_context(|| format!("stopped after {}", progress(applied)))?;
            applied += chunk.len();
            if prints_tokens {
                io::stdout().write_all(secrets.concat().as_bytes()).with_context(|| {
                    let set = count(chunk.len(), "new token");
                    format!(
                        "stopped after {}, and cannot print the last {set}; `devices rotate` issues others",
                        progress(applied)
                    )
                })?;
            }
            if applied < devices.len() && applied % BATCH_OPERATIONS_MAX == 0 {
                eprintln!("{}", progress(applied));
            }
            // Report to standard error, because standard output is reserved for the tokens.
            if self.devices.output.json || devices.len() <= LISTED_DEVICES_MAX {
                self.devices.report_result(result, &mut report, &mut io::stderr())?;
            }
        }
        if !self.devices.output.json && applied > LISTED_DEVICES_MAX {
            let file = self.out.as_ref().map(|file| format!("; their tokens are in {}", file.display()));
            eprintln!("{applied} devices are {}{}", action.verb(), file.unwrap_or_default());
            let mut warnings =
                devices.iter().filter_map(|token| Some((&token.device, long_name_warning(&token.device)?)));
            if let Some((device, warning)) = warnings.next() {
                eprintln!(
                    "warning: device {device}: {warning}; this also applies to {}",
                    count(warnings.count(), "more name")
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
                format!("the command would stop after {applied} of {}", count(devices.len(), "device"))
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
