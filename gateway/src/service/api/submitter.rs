//! Runs an operator's message through the exits, as a source would after getting it from a transmission queue.

use std::time::Duration;

use mq_wire::{Mqxqh, QMgrName, QName, Reason};
use mqe::{DeviceId, DeviceName};
use mqe_exits::{ExitMessage, Origin, StableId};
use qmgr::TransactionalPut;
use store::{BodyFile, SharedBody};

use super::backend::Backend;
use super::gather;
use crate::clock;
use crate::core::sharding::ShardingError;
use crate::core::{
    CoreHandle, Delivery, ExitAttempt, LetterRecord, MessageKey, QueueEntry, StateUse, Stopped, Submission,
    SubmitError, Submitted, Transfer,
};
use crate::schema::{Problem, Scope};
use crate::settings::group_or_class_address;
use crate::source::{Exits, Interruption, Joiner, SourceMessage};

/// The time for which a message waits if an exit, such as a rate limit, asks for a retry.
const RETRY_TIME_MAX: Duration = Duration::from_secs(2);
/// How long and how often a submission is tried while its device's queue is being loaded.
const LOAD_TIME_MAX: Duration = Duration::from_secs(10);
const LOAD_RETRY: Duration = Duration::from_millis(2);

pub(super) struct Submitter {
    pub(super) exits: Exits,
    pub(super) origin: Origin,
    /// The embedded queue manager.
    pub(super) q_mgr: QMgrName,
}

/// The storage of a message's data, if it has been stored before.
#[derive(Default)]
pub(super) struct StoredData {
    pub(super) file: Option<BodyFile>,
    pub(super) shared_body: Option<SharedBody>,
    /// The id for the exits, if the message has already run through them under that of its MsgId.
    pub(super) stable_id: Option<StableId>,
    /// The verified record of its dead letter.
    pub(super) record: Option<LetterRecord>,
}

impl Submitter {
    /// Returns what the exits make of a message. `expiry_ms` is its deadline, or 0. It is refused unless they pass
    /// it or emit another.
    pub(super) async fn run_exits(
        &self,
        core: &CoreHandle,
        put: TransactionalPut,
        expiry_ms: u64,
        StoredData { file, shared_body, stable_id, record }: StoredData,
        attempt: &mut ExitAttempt,
    ) -> Result<Vec<Transfer>, Problem> {
        let mut message = SourceMessage {
            key: MessageKey::new(0),
            message: stable_id.into_iter().fold(self.wrap(put), ExitMessage::with_stable_id),
            file,
            shared_body,
            expiry_ms,
            routed: None,
            segments: None,
        };
        if let Some(record) = record {
            message.message.set_retry(record.trail, Reason(record.reason));
        }

        let deadline = clock::instant() + RETRY_TIME_MAX;
        loop {
            let resolved = self
                .exits
                .run(core, self.q_mgr, vec![message.clone()], attempt, &mut Joiner::default())
                .await;
            let state = resolved.deliveries.first().and_then(|own| own.state.as_deref());
            match resolved.interruption {
                // A dry run would not learn of that from the core.
                None if state.is_some_and(StateUse::is_outdated) => *attempt = ExitAttempt::default(),
                None if resolved
                    .deliveries
                    .iter()
                    .all(|transfer| matches!(transfer.delivery, Delivery::DiscardedByExit)) =>
                {
                    // The exit may have based this on state that a crash could still undo.
                    core.update_durably(|_, _| ()).await?;
                    let advice = if message.message.trail().is_some() { "; discard its letter" } else { "" };
                    return Err(Problem::refused(describe_discard(&resolved.deliveries) + advice));
                }
                None => return Ok(resolved.deliveries),
                Some(Interruption::Retry { after, .. }) if clock::instant() + after < deadline => {
                    *attempt = ExitAttempt::default();
                    tokio::time::sleep(after).await;
                }
                Some(Interruption::Retry { detail, .. } | Interruption::Stop(detail)) => {
                    return Err(Problem::refused(format!("it cannot be accepted now ({detail})")));
                }
                Some(_) => return Err(Stopped.into()),
            }
        }
    }

    fn wrap(&self, TransactionalPut { queue, q_mgr, md, body }: TransactionalPut) -> ExitMessage {
        let header =
            Mqxqh { remote_q_name: queue, remote_q_mgr_name: q_mgr, msg_desc: md, ..Mqxqh::default() };
        crate::source::wrap(self.origin.clone(), header, &[&body])
    }
}

/// Stores a submission, after waiting for any queue that the limits need. The outcome is not durable yet.
pub(super) async fn store_submission(
    core: &CoreHandle,
    mut submission: Submission,
    replaced: Option<QueueEntry>,
    is_dry_run: bool,
) -> Result<Result<Submitted, SubmitError>, Stopped> {
    let deadline = clock::instant() + LOAD_TIME_MAX;
    loop {
        let (outcome, _) = core
            .update(move |core, turn| core.store_submission(submission, replaced, is_dry_run, turn))
            .await?;
        match outcome {
            Err(SubmitError::Loading(returned)) if clock::instant() < deadline => submission = *returned,
            outcome => return Ok(outcome),
        }
        tokio::time::sleep(LOAD_RETRY).await;
    }
}

/// Names the exit that discarded a message, with its explanation.
fn describe_discard(transfers: &[Transfer]) -> String {
    match transfers.first().and_then(|own| own.state.as_ref()?.why_discarded().split_once(": ")) {
        Some((exit, why)) => format!("{exit} discards the message: {why}"),
        None => "an exit discards the message".to_owned(),
    }
}

/// Parses the device id or group address in a field of a request.
pub(super) async fn parse_recipient(
    backend: &Backend,
    field: &'static str,
    text: &str,
) -> Result<DeviceName, Problem> {
    let invalid = move |detail: String| Problem::invalid(field, detail);
    let (name, found) = if text.starts_with('/') {
        let address = group_or_class_address(text)
            .map_err(|error| invalid(format!("invalid group {text:?}: {error}")))?;
        (address, backend.core.query(move |core| core.find_group(&address).map(|group| group.address)).await?)
    } else {
        let id =
            DeviceId::new(text).map_err(|error| invalid(format!("invalid device name {text:?}: {error}")))?;
        (id.name(), backend.core.query(move |core| core.recipient(id.as_str())).await?)
    };
    match (found, backend.hub()) {
        // The message can wait for a member that does not respond.
        (Err(problem), Ok(hub))
            if problem.status == 404 && gather::exists(hub, name).await.unwrap_or(true) =>
        {
            Ok(name)
        }
        (_, Err(error @ ShardingError::NotTheHub)) => Err(error.into()),
        (found, _) => found.map_err(|problem| invalid(problem.detail)),
    }
}

pub(super) fn parse_queue(field: &str, text: &str) -> Result<QName, Problem> {
    QName::new(text).map_err(|error| Problem::invalid(field, format!("invalid queue name {text:?}: {error}")))
}

/// Returns whether a device, or every member of a group, is in a scope.
pub(super) async fn is_in_scope(backend: &Backend, scope: &Scope, to: &str) -> Result<bool, Problem> {
    if scope.is_limited() && to.starts_with('/') {
        return Ok(group_or_class_address(to).is_ok_and(|address| scope.covers_group(&address)));
    }
    backend.is_in_scope_anywhere(scope, to).await
}

/// Checks that the exits have kept an operator's message in a scope. Those that they emit are the configuration's.
pub(super) async fn check_scope(
    backend: &Backend,
    scope: &Scope,
    transfers: &[Transfer],
) -> Result<(), Problem> {
    let is_allowed = match transfers.first().filter(|_| scope.is_limited()).map(|own| &own.delivery) {
        Some(Delivery::Device { device, .. }) => is_in_scope(backend, scope, device.as_str()).await?,
        Some(
            Delivery::Park { .. }
            | Delivery::Outbox { .. }
            | Delivery::DevicePut { .. }
            | Delivery::Queue { .. },
        ) => false,
        _ => true,
    };
    is_allowed
        .then_some(())
        .ok_or_else(|| Problem::refused("the exits send the message beyond the devices of your role"))
}
