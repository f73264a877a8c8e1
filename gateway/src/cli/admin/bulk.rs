//! Applies an action to the selected devices: counts them, asks for confirmation, and reports progress.

use std::io::{self, IsTerminal, Write};

use anyhow::Context;
use clap::Args;
use user_input::CappedErrors;

use super::device_list::{DeviceList, ListPurpose, ListedDevice};
use super::selector::{DeviceSelector, count_waiting};
use crate::cli::destructive::{self, ConfirmArgs};
use crate::cli::http::{OperationError, ServiceArgs};
use crate::cli::response::ResultArgs;
use crate::schema::human::count;
use crate::schema::{
    BATCH_OPERATIONS_MAX, BatchReport, BatchRequest, BatchResult, MoveTarget, Operation, OperationReport,
};

/// The maximum number of devices that are listed individually. Larger sets get a summary.
pub(super) const LISTED_DEVICES_MAX: usize = 10;

#[derive(Debug, Args)]
pub(in crate::cli) struct Selection {
    #[command(flatten)]
    pub(super) selector: DeviceSelector,
    /// Show the outcome without changing anything; fails if the real command would. Redirected standard
    /// output gets the selected names
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Record this reason in the audit trail and in each device's history
    #[arg(long, value_name = "TEXT")]
    note: Option<String>,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    pub(super) output: ResultArgs,
}

/// An action on devices.
#[derive(Debug, Clone, Copy)]
pub(super) struct Action<'a> {
    /// A past participle, such as "paused".
    verb: &'a str,
    /// Whether it can lose or duplicate messages, or stops them from reaching devices.
    is_destructive: bool,
}

impl<'a> Action<'a> {
    pub(super) fn harmless(verb: &'a str) -> Self {
        Self { verb, is_destructive: false }
    }

    pub(super) fn destructive(verb: &'a str) -> Self {
        Self { verb, is_destructive: true }
    }

    pub(super) fn verb(self) -> &'a str {
        self.verb
    }
}

/// The results of an action on several devices.
#[derive(Default)]
pub(super) struct BulkOutcome {
    pub(super) succeeded: Vec<String>,
    pub(super) failed: CappedErrors,
    /// The effects, if they are to be printed as JSON.
    pub(super) report: OperationReport,
}

impl Selection {
    /// Applies `operation` to each selected device. A failure for one device does not stop the others.
    pub(super) fn apply_to_each(
        &self,
        action: Action<'_>,
        operation: impl Fn(String) -> Operation,
    ) -> anyhow::Result<()> {
        let Some(DeviceList { devices, .. }) = self.read_devices(action, ListPurpose::Select, &[])? else {
            return Ok(());
        };
        self.finish(action.verb, self.apply_in_batches(&devices, operation)?)
    }

    /// Returns the selected devices, or `None` if this is a dry run that can only list them because the
    /// service cannot predict the outcome.
    pub(super) fn read_devices(
        &self,
        action: Action<'_>,
        purpose: ListPurpose,
        group_columns: &[String],
    ) -> anyhow::Result<Option<DeviceList>> {
        let list = self.selector.select(&self.output.service, purpose, group_columns)?;
        // Check the service first, so that an unreachable one is reported only once and before any token is
        // generated.
        let health_check = self.output.service.get("/healthz");
        if !self.dry_run {
            health_check?;
            return announce(&self.output.service, &self.selector, &list.devices, action, &self.confirm)
                .map(|()| Some(list));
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

    pub(super) fn apply_in_batches(
        &self,
        devices: &[ListedDevice],
        operation: impl Fn(String) -> Operation,
    ) -> anyhow::Result<BulkOutcome> {
        let (mut outcome, mut handled) = (BulkOutcome::default(), 0);
        // Scripts that name their devices get a line for each.
        let is_summarised = devices.len() > LISTED_DEVICES_MAX
            && !(self.dry_run || self.output.json)
            && (self.selector.is_search() || io::stdout().is_terminal());
        for batch in devices.chunks(BATCH_OPERATIONS_MAX) {
            let operations = Vec::from_iter(batch.iter().map(|(device, _)| operation(device.clone())));
            // These lines say which messages were deleted or kept, and can include a warning.
            let is_listed = !is_summarised
                || matches!(
                    operations[0],
                    Operation::PurgeDevice { .. }
                        | Operation::RemoveDevice { .. }
                        | Operation::MoveDevice { to: MoveTarget::Adopt, .. }
                );
            // A further line says which messages stay behind.
            let is_move = matches!(operations[0], Operation::MoveDevice { .. });
            let results = match &operations[..] {
                [only] if devices.len() == 1 => {
                    vec![BatchResult::from(Ok(self.apply(only)?.done))]
                }
                _ => self.send_batch(operations).map_err(|error| {
                    outcome.failed.lines().for_each(|line| eprintln!("{}", user_input::escape(&line)));
                    error.context(format!("stopped after {}", progress(devices, handled)))
                })?,
            };
            for ((device, _), BatchResult { done, error, outcome_unknown }) in batch.iter().zip(results) {
                match error {
                    Some(error) if outcome_unknown => outcome.failed.push(error),
                    Some(error) => outcome.failed.push(format!("not done: {error}")),
                    None => outcome.succeeded.push(device.clone()),
                }
                let is_listed = is_listed || is_move && done.len() > 1;
                let mut out: &mut dyn Write =
                    if self.dry_run { &mut io::stderr() } else { &mut io::stdout() };
                // A closed pipe must not leave the action half done.
                _ = is_listed
                    .then(|| self.report_result(OperationReport { done }, &mut outcome.report, &mut out));
            }
            handled += batch.len();
            if handled < devices.len() && !self.dry_run {
                _ = writeln!(io::stderr(), "{}", progress(devices, handled));
            }
        }
        Ok(outcome)
    }

    /// Prints the summary, and fails if any device did.
    pub(super) fn finish(
        &self,
        verb: &str,
        BulkOutcome { succeeded, failed, report }: BulkOutcome,
    ) -> anyhow::Result<()> {
        self.print_json_report(&report)?;
        let (failures, all) = (failed.count(), succeeded.len() + failed.count());
        if all > LISTED_DEVICES_MAX || self.selector.is_search() {
            let auxiliary = if self.dry_run { "would be " } else { "" };
            _ = writeln!(io::stderr(), "{} {auxiliary}{verb}", count(succeeded.len(), "device"));
        }
        if failures == 0 {
            return Ok(());
        }
        Err(failed).context(format!(
            "{failures} of {} {}",
            count(all, "device"),
            if self.dry_run { "would fail" } else { "failed" }
        ))
    }

    /// Performs an operation, or predicts it in a dry run.
    pub(super) fn apply(&self, operation: &Operation) -> anyhow::Result<OperationReport> {
        let service = &self.output.service.with_note(self.note.as_deref());
        if self.dry_run {
            destructive::predict(service, operation)
        } else {
            service.post_operation(operation)
        }
    }

    pub(super) fn report_result(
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

    pub(super) fn print_json_report(&self, combined: &OperationReport) -> anyhow::Result<()> {
        if self.output.json {
            writeln!(io::stdout(), "{}", serde_json::to_string(combined)?)?;
        }
        Ok(())
    }

    fn send_batch(&self, operations: Vec<Operation>) -> anyhow::Result<Vec<BatchResult>> {
        let request = BatchRequest { operations, dry_run: self.dry_run };
        let apply_alone = |operation| match self.apply(operation) {
            Ok(OperationReport { done }) => Ok(BatchResult::from(Ok(done))),
            Err(error) => match error.downcast::<OperationError>()? {
                error if error.is_refusal() => Ok(BatchResult::from(Err(error.detail))),
                error => Err(error.into()),
            },
        };
        match self.output.service.with_note(self.note.as_deref()).post_change("/operate/batch", &request) {
            Ok(BatchReport { results }) => Ok(results),
            // During an upgrade, the running service may be older than this command.
            Err(error) if error.downcast_ref().is_some_and(|error: &OperationError| error.status == 404) => {
                request.operations.iter().map(apply_alone).collect()
            }
            Err(error) => Err(error),
        }
    }
}

/// Shows how many devices are selected, and asks for confirmation if that is needed.
pub(super) fn announce(
    service: &ServiceArgs,
    selector: &DeviceSelector,
    devices: &[ListedDevice],
    action: Action<'_>,
    confirm: &ConfirmArgs,
) -> anyhow::Result<()> {
    let names = match devices {
        [] => return Ok(()),
        [(first, _), (second, _), _, .., (last, _)] => format!("{first}, {second}, ... {last}"),
        few => Vec::from_iter(few.iter().map(|(name, _)| name.as_str())).join(", "),
    };
    let line = format!("{} will be {}: {names}", count(devices.len(), "device"), action.verb);
    // A file counts even if it lists one device, so that a script does not depend on the length of its list.
    let is_bulk = selector.only_name().is_none();
    if (selector.is_search() && confirm.is_interactive())
        || (action.is_destructive && is_bulk && confirm.is_required_by(service)?)
    {
        let waiting =
            format!("waiting for this selection: {}", count(count_waiting(service, devices)?, "message"));
        return destructive::prompt_to_continue(&[line, waiting]);
    }
    if devices.len() > LISTED_DEVICES_MAX || selector.is_search() {
        _ = writeln!(io::stderr(), "{line}");
    }
    Ok(())
}

/// Describes how far an action has got, and how to continue it from there.
pub(super) fn progress(devices: &[ListedDevice], handled: usize) -> String {
    let resume =
        devices[..handled].last().map(|(last, _)| format!(" (to resume from here, add --after={last})"));
    format!("{handled} of {}{}", count(devices.len(), "device"), resume.unwrap_or_default())
}
