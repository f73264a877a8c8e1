//! Dry-run and confirmation support shared by destructive commands.
//!
//! A command asks if its standard input is a terminal. With `[admin] require_confirmation`, a destructive bulk command
//! always asks, and fails if it has no terminal.

use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Write};

use anyhow::Context;
use clap::Args;

use super::http::{OperationError, ServiceArgs};
use super::response::{self, ResultArgs};
use crate::schema::policy::CommandPolicy;
use crate::schema::{Operation, OperationReport};
use crate::settings::Config;

/// The maximum number of predicted effects shown in a confirmation prompt.
const SHOWN_LINES_MAX: usize = 20;

/// The options of a command whose operation can be predicted.
#[derive(Debug, Args)]
pub(super) struct DryRunArgs {
    /// Show the outcome without changing anything; fails if the real command would
    #[arg(long)]
    pub(super) dry_run: bool,
    #[command(flatten)]
    pub(super) result: ResultArgs,
}

/// The `--dry-run` option of a command that predicts its outcome without the service.
#[derive(Debug, Args)]
pub(super) struct DryRun {
    /// Show the outcome without changing anything; fails if the real command would
    #[arg(id = "dry_run", long = "dry-run")]
    pub(super) is_on: bool,
}

/// The `--yes` option of a command that asks for confirmation before a bulk or destructive change.
#[derive(Debug, Args)]
pub(super) struct ConfirmArgs {
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

/// The error returned when the running service is too old to support dry runs.
#[derive(Debug, thiserror::Error)]
#[error("the running service is too old to predict operations; restart it with this version")]
pub(super) struct PredictionUnsupported;

impl DryRunArgs {
    /// Performs or predicts the operation, and prints the report.
    pub(super) fn operate(&self, operation: &Operation) -> anyhow::Result<()> {
        if self.dry_run { print_prediction(&self.result, operation) } else { self.result.operate(operation) }
    }
}

impl ConfirmArgs {
    /// Returns `true` if standard input is a terminal and `--yes` was not given.
    pub(super) fn is_interactive(&self) -> bool {
        !self.yes && io::stdin().is_terminal()
    }

    /// Returns `true` if the service requires confirmation and `--yes` was not given.
    pub(super) fn is_required_by(&self, service: &ServiceArgs) -> anyhow::Result<bool> {
        if self.yes {
            return Ok(false);
        }
        let reply = service.get("/policy")?;
        // An older service has neither the route nor the setting.
        if reply.status == 404 {
            return Ok(false);
        }
        Ok(response::parse::<CommandPolicy>(&reply.into_success_body()?)?.require_confirmation)
    }

    /// Returns `true` if a destructive bulk command must ask before it changes a running service.
    pub(super) fn needs_confirmation(&self, service: &ServiceArgs) -> anyhow::Result<bool> {
        Ok(self.is_interactive() || self.is_required_by(service)?)
    }

    /// Like [`Self::needs_confirmation`], for a command that works without the service.
    pub(super) fn needs_confirmation_offline(&self, config: &Config) -> bool {
        self.is_interactive() || (!self.yes && config.admin.require_confirmation)
    }

    /// Shows what an operation would do, and fails unless the operator agrees.
    pub(super) fn confirm(&self, service: &ServiceArgs, operation: &Operation) -> anyhow::Result<()> {
        if self.needs_confirmation(service)? { prompt_with_prediction(service, operation) } else { Ok(()) }
    }

    /// Like [`Self::confirm`], but asks only if the service requires it.
    pub(super) fn confirm_if_required(
        &self,
        service: &ServiceArgs,
        operation: &Operation,
    ) -> anyhow::Result<()> {
        if self.is_required_by(service)? { prompt_with_prediction(service, operation) } else { Ok(()) }
    }
}

/// Asks the service what an operation would do.
pub(super) fn predict(service: &ServiceArgs, operation: &Operation) -> anyhow::Result<OperationReport> {
    let reply = service.request("POST", "/operate/dry-run", &serde_json::to_string(operation)?)?;
    // A 404 means that the route is missing, because an unknown device or message is reported with 409, as
    // for real operations.
    anyhow::ensure!(reply.status != 404, PredictionUnsupported);
    anyhow::ensure!(reply.status == 200, OperationError::from_response(&reply));
    response::parse(&reply.body)
}

/// Prints what an operation would do.
pub(super) fn print_prediction(output: &ResultArgs, operation: &Operation) -> anyhow::Result<()> {
    let report = predict(&output.service, operation)?;
    if !output.json {
        return print_effects(&report.done);
    }
    Ok(writeln!(io::stdout(), "{}", user_input::escape_lines(&serde_json::to_string(&report)?))?)
}

/// Prints the result of a dry run.
pub(super) fn print_effects(effects: &[String]) -> anyhow::Result<()> {
    let text = [effects, &["dry run: nothing was changed".to_owned()]].concat().join("\n");
    Ok(writeln!(io::stdout(), "{}", user_input::escape_lines(&text))?)
}

/// Shows the effects of a command on the terminal, and fails unless the operator agrees.
pub(super) fn prompt_to_continue(effects: &[String]) -> anyhow::Result<()> {
    let mut lines = Vec::from_iter(effects.iter().take(SHOWN_LINES_MAX).map(|line| user_input::escape(line)));
    if let Some(more @ 1..) = effects.len().checked_sub(SHOWN_LINES_MAX) {
        lines.push(format!("... and {more} more; --dry-run lists all").into());
    }
    let question = lines.join("\n") + "\nContinue? [y/N] ";
    let mut reply = String::new();
    // Prefer the controlling terminal, because standard input may be a pipe and standard error a log.
    if let Ok(mut terminal) = File::options().read(true).write(true).open("/dev/tty") {
        terminal.write_all(question.as_bytes())?;
        BufReader::new(terminal).read_line(&mut reply).context("cannot read the answer")?;
    } else if io::stdin().is_terminal() {
        io::stderr().write_all(question.as_bytes())?;
        io::stdin().read_line(&mut reply).context("cannot read the answer")?;
    } else {
        _ = writeln!(io::stderr(), "{}", lines.join("\n"));
        anyhow::bail!(
            "nothing was changed: this gateway has [admin] require_confirmation, and there is no terminal to ask on; \
             add --yes to proceed"
        );
    }
    anyhow::ensure!(["y", "yes"].contains(&&*reply.trim().to_lowercase()), "cancelled; nothing was changed");
    Ok(())
}

fn prompt_with_prediction(service: &ServiceArgs, operation: &Operation) -> anyhow::Result<()> {
    match predict(service, operation) {
        Ok(report) if report.done.is_empty() => Ok(()),
        Ok(report) => prompt_to_continue(&report.done),
        Err(error) if error.is::<PredictionUnsupported>() => {
            prompt_to_continue(&["no name limits this command".to_owned()])
        }
        Err(error) => Err(error),
    }
}
