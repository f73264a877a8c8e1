//! Redirects the messages that are parked under a mistyped name.

use std::time::Duration;

use mqe::area::EnqueueError;
use mqe::{DeviceMessage, DeviceName};
use store::Id;

use super::backend::Backend;
use super::messages::{device_name, inspect_entries, wait_until_durable};
use super::operations::as_refusal;
use super::submitter::parse_recipient;
use crate::clock;
use crate::core::check_redirect;
use crate::core::{CoreHandle, InspectedMessage, MessageOperation, MessageOwner, read};
use crate::schema::{Problem, human};

/// The maximum number of messages that one operation redirects.
const MESSAGES_MAX: usize = 10_000;
/// How long and how often a message is tried while its new device's queue is being loaded.
const LOAD_TIME_MAX: Duration = Duration::from_secs(10);
const LOAD_RETRY: Duration = Duration::from_millis(2);

/// Redirects the messages in the order of their arrival, and stops at the first that is refused.
pub(super) async fn parked(
    backend: &Backend,
    (from, to): (&str, &str),
    dry_run: bool,
) -> Result<Vec<String>, Problem> {
    let name = device_name(from)?;
    if backend.config().await.gateway_names().contains(&name.queue_manager()) {
        return Err(Problem::refused(format!(
            "the messages under {from} have no device's address; `park release {from}` retries them"
        )));
    }
    let target = device_name(to)?;
    // The hub of a sharded gateway has checked the device, which may be at another member.
    if backend.shard.is_none() {
        parse_recipient(backend, "to", to).await?;
    }
    if target == name {
        return Err(Problem::refused(format!(
            "they are parked for {to} already; `park release {to}` delivers them"
        )));
    }
    let core = backend.core.live_connection().await?;
    let list = |responder| MessageOperation::List { from: Id::from_u64(0), count: MESSAGES_MAX, responder };
    let messages = inspect_entries(&core, MessageOwner::Parked(name), list).await.map_err(as_refusal)?;
    let more =
        if messages.len() == MESSAGES_MAX { "; more may remain, so run the command again" } else { "" };
    if messages.is_empty() {
        return Err(Problem::refused(format!("nothing is parked for device {from}")));
    }
    if dry_run {
        let count = human::count(messages.len(), "message");
        if let Some(first) = messages.into_iter().next().filter(|_| backend.shard.is_none()) {
            let message = read_message(first).await?;
            core.query(move |core| check_redirect(target, &message, &core.stores))
                .await?
                .map_err(Problem::refused)?;
        }
        return Ok(vec![format!("{count} for {from} would be redirected to device {to}")]);
    }
    let mut count = 0;
    let mut refusal = None;
    for message in messages {
        match redirect(&core, (name, target), message).await {
            Ok(is_redirected) => count += u64::from(is_redirected),
            Err(problem) => {
                refusal = Some(problem);
                break;
            }
        }
    }
    wait_until_durable(&core).await?;
    let done = format!("redirected {} for {from} to device {to}{more}", human::count(count, "message"));
    match refusal {
        None => Ok(vec![done]),
        Some(problem) if count == 0 => Err(problem),
        Some(problem) => {
            Err(Problem::unavailable(format!("{done}, but the others remain parked: {problem}")))
        }
    }
}

async fn read_message(
    InspectedMessage { view, body, .. }: InspectedMessage,
) -> Result<DeviceMessage, Problem> {
    let message = async {
        let record = read(body).await?;
        anyhow::Ok(DeviceMessage::from_envelope(&record.envelope, record.body)?.with_file(record.file))
    };
    message.await.map_err(|error| Problem::refused(format!("message {} cannot be read: {error}", view.id)))
}

async fn redirect(
    core: &CoreHandle,
    (from, to): (DeviceName, DeviceName),
    parked: InspectedMessage,
) -> Result<bool, Problem> {
    let id = parked.view.id;
    let message = read_message(parked).await?;
    let deadline = clock::instant() + LOAD_TIME_MAX;
    loop {
        let message = message.clone();
        match core
            .update(move |core, turn| {
                core.placement.redirect_parked(from, id, to, message, &mut core.stores, turn)
            })
            .await?
            .0
        {
            Err(EnqueueError::NotInMemory { .. }) if clock::instant() < deadline => {
                tokio::time::sleep(LOAD_RETRY).await;
            }
            outcome => return outcome.map_err(Problem::refused),
        }
    }
}
