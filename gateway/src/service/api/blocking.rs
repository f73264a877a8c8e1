//! Reports the messages that hold up others, and sets one aside as a dead letter.

use std::sync::Arc;
use std::time::Duration;

use mqe::DeviceName;

use super::backend::Backend;
use crate::core::CoreHandle;
use crate::core::Stopped;
use crate::core::retry_outbox_entry;
use crate::schema::{Blocked, BlockingMessage, DeviceDiagnosis, Problem, ProblemKind, StatusReport, human};
use crate::source::{DesiredState, SourceControl, SourceKind, State};

/// The number of messages that the status lists, and that it describes as problems.
const LISTED_MAX: usize = 100;
const DESCRIBED_MAX: usize = 5;
/// The time that a source or outbox gets to set a message aside.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(20);

/// Adds the messages that block sources and outboxes to those that block devices, and describes them.
pub(super) fn add_to_status(backend: &Backend, status: &mut StatusReport) {
    let mut all = Vec::from_iter(of_sources(backend).map(|(_, message)| message));
    all.append(&mut status.blocking);
    // A blocked source concerns every device.
    all.sort_by_key(|message| message.blocks != Blocked::Source);
    status.add_problems(ProblemKind::Blocking, all.iter().take(DESCRIBED_MAX).map(BlockingMessage::advice));
    if all.len() > DESCRIBED_MAX {
        let more =
            human::count_with(all.len() - DESCRIBED_MAX, "further message blocks", "further messages block");
        let problem =
            format!("{more} the puts of devices; `mqe-gateway devices show NAME` names that of a device");
        status.add_problems(ProblemKind::Blocking, [problem]);
    }
    all.truncate(LISTED_MAX);
    status.blocking = all;
}

/// Adds the messages that block a device's puts to its diagnosis.
pub(super) async fn add_to_diagnosis(
    backend: &Backend,
    diagnosis: &mut DeviceDiagnosis,
) -> Result<(), Stopped> {
    let Ok(device) = DeviceName::new(&diagnosis.device.name) else { return Ok(()) };
    let in_outboxes = of_sources(backend).map(|(_, message)| message);
    let mut all =
        Vec::from_iter(in_outboxes.filter(|message| message.device.as_deref() == Some(device.as_str())));
    all.extend(backend.core.query(move |core| core.devices.blocking_puts_of(device)).await?);
    for message in all {
        diagnosis.note("blocked-put", message.advice());
    }
    for id in backend.core.query(move |core| core.devices.set_aside_puts_of(device)).await? {
        let text =
            format!("message {id} is set aside, and becomes a dead letter when the device sends it again");
        diagnosis.note("set-aside-put", text);
    }
    Ok(())
}

pub(super) async fn predict_set_aside(backend: &Backend, id: &str) -> Result<Vec<String>, Problem> {
    let (_, message) = find(backend, id).await?;
    Ok(vec![format!("{}; it would become a dead letter", message.description())])
}

pub(super) async fn set_aside(backend: &Backend, id: &str) -> Result<Vec<String>, Problem> {
    let (control, message) = find(backend, id).await?;
    let core = backend.core.live_connection().await?;
    if message.blocks == Blocked::Schedule {
        return set_aside_scheduled(&core, message.id).await;
    }
    let Some(control) = control else {
        let (done, position) = core
            .update(move |core, turn| core.devices.set_aside_put(&message.id, &core.stores, turn))
            .await?;
        core.wait_durable(Some(position)).await?;
        return Ok(vec![done?]);
    };
    let source = control.name();
    let entry = if control.kind() == SourceKind::Outbox { message.id.parse().ok() } else { None };
    let outcome = control.blocking.request_set_aside(message);
    if let Some(entry) = entry {
        let source = source.clone();
        core.update(move |core, turn| retry_outbox_entry(source, entry, &mut core.stores, turn)).await?;
    }
    match tokio::time::timeout(RESPONSE_TIME_MAX, outcome).await {
        Ok(Ok(outcome)) => Ok(vec![outcome?]),
        _ => Err(Problem::unavailable(format!(
            "source {source} has not confirmed it; `mqe-gateway status` shows whether the message still blocks"
        ))),
    }
}

async fn set_aside_scheduled(core: &CoreHandle, id: String) -> Result<Vec<String>, Problem> {
    let subject = format!("message {id}");
    let (outcome, _) = core
        .update(move |core, turn| {
            core.releases.request_set_aside(&id, &mut core.placement, &core.stores, turn)
        })
        .await?;
    match tokio::time::timeout(RESPONSE_TIME_MAX, outcome).await {
        Ok(Ok(Ok(()))) => {
            Ok(core.update_durably(move |_, _| vec![format!("{subject} is now a dead letter")]).await?)
        }
        Ok(Ok(Err(reason))) => Err(Problem::refused(format!(
            "{subject} was not set aside, because its dead letter is refused with {reason}"
        ))),
        _ => Err(Problem::refused(format!(
            "{subject} was not set aside; `mqe-gateway status` shows whether it still blocks"
        ))),
    }
}

fn of_sources(backend: &Backend) -> impl Iterator<Item = (&Arc<SourceControl>, BlockingMessage)> {
    let controls = backend.sources.iter_including_hidden();
    controls
        .flat_map(|control| control.blocking.messages().into_iter().map(move |message| (control, message)))
}

/// Finds a message that can be set aside now, with the source or outbox that has it.
async fn find(backend: &Backend, id: &str) -> Result<(Option<Arc<SourceControl>>, BlockingMessage), Problem> {
    let Some((control, message)) =
        of_sources(backend).find(|(_, message)| message.id.eq_ignore_ascii_case(id))
    else {
        let id = id.to_owned();
        return Ok((
            None,
            backend
                .core
                .query(move |core| {
                    let due = core
                        .releases
                        .blocking_messages(&core.stores)
                        .find(|message| message.id.eq_ignore_ascii_case(&id));
                    due.cloned().map_or_else(|| core.devices.find_blocking_put(&id, &core.stores), Ok)
                })
                .await??,
        ));
    };
    let name = control.name();
    if *control.watch().borrow() != DesiredState::Run {
        return Err(Problem::refused(format!(
            "an operator has stopped or paused source {name}; run `mqe-gateway sources start {name}` first"
        )));
    }
    let report = control.report();
    if control.kind() == SourceKind::Outbox && report.state != State::Running.name() {
        return Err(Problem::refused(format!(
            "the outbox of {name} is {}, so the queue manager may already have the message; try again when it runs",
            report.state
        )));
    }
    Ok((Some(Arc::clone(control)), message))
}
