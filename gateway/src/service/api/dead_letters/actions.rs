//! Retries, redirects or discards a batch of dead letters.
//!
//! A letter is not locked while the exits run. It is removed in the transaction that stores its message, and only if
//! it is still there, so concurrent requests and crashes neither lose nor duplicate it.

use std::sync::Arc;
use std::time::Duration;

use mq_wire::{QMgrName, QName, Reason};
use mqe::DeviceName;
use mqe_exits::{Chain, Origin, Registry, StableId, Stage, Trail};
use qmgr::{QueuePosition, RouteOutcome, TransactionalPut};
use store::{Id, Record};

use super::selection::{Destination, Selection};
use crate::clock;
use crate::core::{
    Core, ExitAttempt, LetterRecord, RetryRoute, Submission, SubmitError, Submitted, application_data,
    write_body_file,
};
use crate::dead_letters::ParsedDeadLetter;
use crate::schema::{
    DeadLetterAction, DeadLetterFailure, DeadLetterOutcome, DeadLetterQuery, DeadLetterRequest, Problem,
    Scope,
};
use crate::service::api::backend::Backend;
use crate::service::api::messages::wait_until_durable;
use crate::service::api::queues::QueuedMessage;
use crate::service::api::submitter::{
    StoredData, Submitter, check_scope, parse_queue, parse_recipient, store_submission,
};
use crate::settings::LOCAL_SOURCE;
use crate::source::Exits;

const BATCH_LETTERS_MAX: u64 = 1_000;
/// The time after which a batch ends, so that slow exits do not make the request time out.
const BATCH_TIME_MAX: Duration = Duration::from_secs(2);

pub(crate) async fn perform(
    backend: &Backend,
    request: &DeadLetterRequest,
    scope: &Scope,
) -> Result<DeadLetterOutcome, Problem> {
    let mut batch = Batch::new(backend, request, scope).await?;
    if request.skip_exits {
        let empty = Chain::builder(&Registry::default(), Vec::new()).as_tasks().start().await;
        batch.submitter.exits.chain = Arc::new(empty.map_err(Problem::refused)?);
    } else if request.dry_run && request.action != DeadLetterAction::Discard {
        batch.submitter.exits.chain =
            Arc::new(backend.chain.start_temporary().await.map_err(Problem::refused)?);
    }
    let outcome = batch.run().await;
    // Only a temporary chain has no other owner.
    if let Some(temporary) = Arc::into_inner(batch.submitter.exits.chain) {
        temporary.term().await;
    }
    outcome
}

struct Batch<'a> {
    backend: &'a Backend,
    request: &'a DeadLetterRequest,
    selection: Selection<'a>,
    submitter: Submitter,
    through: Option<Id>,
    to_device: Option<DeviceName>,
    to_queue: Option<QName>,
    has_segments: bool,
    /// Whether the chain has a `deduplicate` exit.
    has_keys: bool,
    /// Whether the latest submission bypasses that.
    is_unchecked: bool,
}

impl<'a> Batch<'a> {
    async fn new(
        backend: &'a Backend,
        request: &'a DeadLetterRequest,
        scope: &Scope,
    ) -> Result<Self, Problem> {
        let DeadLetterRequest {
            action,
            queue,
            ids,
            device,
            ignore_case,
            reason,
            all,
            through,
            to_device,
            to_queue,
            skip_exits,
            dry_run,
            after,
        } = request.clone();
        if !all && ids.is_empty() && device.is_none() && reason.is_none() {
            return Err(Problem::invalid(
                "all",
                "select letters by `ids`, `device` or `reason`, or set `all`",
            ));
        }
        match (action == DeadLetterAction::Redirect, to_device.is_some() || to_queue.is_some()) {
            (true, false) => {
                return Err(Problem::invalid("to_device", "a redirect needs a device, a queue or both"));
            }
            (false, true) => return Err(Problem::invalid("action", "only a redirect takes a destination")),
            _ => {}
        }
        if skip_exits && action == DeadLetterAction::Discard {
            return Err(Problem::invalid("skip_exits", "only a retry or redirect runs the exits"));
        }
        let id = (!ids.is_empty()).then(|| ids.join(","));
        let mut selection = Selection::open(
            backend,
            &DeadLetterQuery { queue, id, device, ignore_case, reason, ..DeadLetterQuery::default() },
            scope,
        )
        .await?;
        let invalid =
            |field| Problem::invalid(field, format!("`{field}` must come from an earlier response"));
        selection.cursor.after =
            after.map(|text| QueuePosition::parse(&text).ok_or_else(|| invalid("after"))).transpose()?;
        let config = backend.config().await;
        Ok(Self {
            backend,
            request,
            selection,
            has_segments: false,
            has_keys: config.exits.iter().any(|exit| exit.config.kind == mqe_exits::Deduplicate::KIND),
            is_unchecked: false,
            submitter: Submitter {
                exits: Exits::new(&config, Arc::clone(&backend.chain), false)
                    .with_budget(&backend.mq_server.incoming),
                origin: backend
                    .routing
                    .origin(Some(LOCAL_SOURCE), if dry_run { Origin::dry_run } else { Origin::new })?,
                q_mgr: config.queue_manager.name,
            },
            through: through.map(|text| text.parse().map_err(|_| invalid("through"))).transpose()?,
            to_queue: to_queue.map(|text| parse_queue("to_queue", &text)).transpose()?,
            to_device: match to_device {
                Some(text) => Some(parse_recipient(backend, "to_device", &text).await?),
                None => None,
            },
        })
    }

    async fn run(&mut self) -> Result<DeadLetterOutcome, Problem> {
        let mut outcome = DeadLetterOutcome::default();
        let deadline = clock::instant() + BATCH_TIME_MAX;
        while let Some(message) = self.selection.cursor.next().await? {
            if self.through.is_none_or(|newest| message.entry.id <= newest)
                && self.selection.contains(&message).await?
            {
                self.handle_and_count(&message, &mut outcome).await?;
            }
            if outcome.selected == BATCH_LETTERS_MAX || clock::instant() >= deadline {
                outcome.next = Some(message.entry.position.to_string());
                break;
            }
        }
        let core = &self.selection.cursor.core;
        if self.has_segments && !self.request.dry_run {
            outcome.incomplete_messages = Some(core.query(Core::incomplete_message_count).await?);
        }
        wait_until_durable(core).await?;
        Ok(outcome)
    }

    async fn handle_and_count(
        &mut self,
        message: &QueuedMessage,
        outcome: &mut DeadLetterOutcome,
    ) -> Result<(), Problem> {
        let letter = self.selection.summary(message).await?;
        match self.handle(message).await {
            Ok(None) => return Ok(()),
            Ok(Some(submitted)) => {
                outcome.succeeded += 1;
                outcome.forwarded += u64::from(submitted == Submitted::Forwarded);
                outcome.withdrawn += u64::from(submitted == Submitted::Withdrawn);
                outcome.unchecked += u64::from(self.is_unchecked && submitted != Submitted::Withdrawn);
                outcome.message_ids.push(letter.message_id.clone());
                if !self.request.dry_run {
                    self.backend.dead_letters.forget(message.entry.id);
                }
            }
            Err(problem) if problem.is_unavailable() => return Err(problem),
            Err(Problem { detail: error, .. }) => {
                let device = match self.request.action {
                    DeadLetterAction::Redirect => self.request.to_device.clone(),
                    _ => letter.device.clone(),
                };
                outcome.failed += 1;
                outcome.list_failure(DeadLetterFailure {
                    device,
                    destination: letter.destination(),
                    error,
                    letters: 1,
                });
            }
        }
        outcome.selected += 1;
        Ok(())
    }

    /// Returns `None` if another operator or application has removed the letter first.
    async fn handle(&mut self, message: &QueuedMessage) -> Result<Option<Submitted>, Problem> {
        let mut attempt = ExitAttempt::default();
        loop {
            let submission = match self.request.action {
                DeadLetterAction::Discard => Submission::Nothing,
                _ => self.prepare(message, &mut attempt).await?,
            };
            let core = &self.selection.cursor.core;
            match store_submission(core, submission, Some(message.entry), self.request.dry_run).await? {
                Err(SubmitError::Outdated(next)) => attempt = *next,
                Err(SubmitError::Gone) => return Ok(None),
                outcome => return outcome.map(Some).map_err(Problem::refused),
            }
        }
    }

    /// Restores a letter's original message, and runs the exits if it is for the gateway.
    async fn prepare(
        &mut self,
        message: &QueuedMessage,
        attempt: &mut ExitAttempt,
    ) -> Result<Submission, Problem> {
        let (md, read) = message.stored.read_shareable().await?;
        let (Record { body: bytes, file, .. }, shared_body) = read.into_parts();
        let data = application_data(&md, &bytes);
        // A longer file also has the letter's headers.
        let file = file.filter(|file| file.length() <= data.len() as u64);
        let letter = ParsedDeadLetter::parse(md.clone(), bytes.clone());
        let mut destination = self.destination(letter.as_ref()).await?;
        if self.request.skip_exits && matches!(destination.route, RetryRoute::Gateway) {
            let address = self.selection.device_address(&destination);
            let (queue, device) =
                address.ok_or_else(|| Problem::refused("its address names no device; redirect it"))?;
            destination.queue = queue;
            destination.q_mgr = device.queue_manager();
        }
        let record = letter.as_ref().and_then(|letter| self.record_of(letter, &mut destination));

        let Destination { queue, q_mgr, route } = destination;
        self.check_bypass(&route, letter.as_ref(), record.as_ref())?;
        // Another gateway may drain that transmission queue, and have made the letter.
        let is_passed_on = matches!(route, RetryRoute::QueueManager(RouteOutcome::Remote { .. }));
        let (md, body) = match letter {
            Some(letter)
                if is_passed_on
                    && letter.trail().is_some_and(|trail| record.is_none() || trail.is_essential()) =>
            {
                letter.with_record()
            }
            Some(letter) => letter.original(),
            None => (md, bytes),
        };
        let put = TransactionalPut { queue, q_mgr, md, body };
        let core = &self.selection.cursor.core;
        match route {
            RetryRoute::QueueManager(RouteOutcome::Local { queue }) if queue == message.entry.queue => {
                Err(Problem::refused(format!("{queue} is the dead-letter queue itself")))
            }
            // Such a message has no transmission header, or it would name its destination.
            RetryRoute::QueueManager(RouteOutcome::Local { queue })
                if self.backend.routing.source_queues.contains(queue) =>
            {
                Err(Problem::refused(format!(
                    "{queue} is a transmission queue; redirect the message to a device"
                )))
            }
            RetryRoute::QueueManager(_) => {
                let file = match file {
                    Some(file) => Some(file),
                    None => write_body_file(core, &put.body).await.map_err(Problem::refused)?,
                };
                Ok(Submission::Put(Box::new(put), file))
            }
            RetryRoute::Gateway | RetryRoute::Outbox => {
                self.submitter.exits.redrives = matches!(route, RetryRoute::Outbox);
                let stable_id =
                    Some(StableId::derive(&[&put.md.msg_id.0, &message.entry.id.as_u64().to_be_bytes()]));
                let stored =
                    StoredData { file, shared_body: Some(shared_body.recurring(data)), stable_id, record };
                let transfers = self
                    .submitter
                    .run_exits(core, put, message.stored.locked.expiry_ms, stored, attempt)
                    .await?;
                check_scope(self.backend, &self.selection.scope, &transfers).await?;
                self.has_segments |= transfers.iter().any(|transfer| transfer.segments.is_some());
                Ok(Submission::Transfers(transfers))
            }
        }
    }

    /// Notes whether nothing checks a letter's key on its route. One that was refused as a possible duplicate needs `skip_exits` then.
    fn check_bypass(
        &mut self,
        route: &RetryRoute,
        letter: Option<&ParsedDeadLetter>,
        record: Option<&LetterRecord>,
    ) -> Result<(), Problem> {
        let is_bypass = match route {
            RetryRoute::QueueManager(_) => self.to_queue.is_some(),
            // The keys of a changed message are checked without its exits.
            _ => self.request.skip_exits && record.is_none_or(|record| record.trail.claims.is_empty()),
        };
        self.is_unchecked = self.has_keys && is_bypass;
        let is_possible_duplicate =
            letter.is_some_and(|letter| letter.header.reason == Reason::UOW_IN_PROGRESS);
        if self.is_unchecked && is_possible_duplicate && !self.request.skip_exits {
            return Err(Problem::refused(
                "it may be a duplicate, and a redirect to a queue bypasses the exits; retry it, or add --skip-exits to put it unchecked",
            ));
        }
        Ok(())
    }

    /// Returns a letter's verified record, adjusted to the request. A put that needs the exits is routed to them.
    fn record_of(&self, letter: &ParsedDeadLetter, destination: &mut Destination) -> Option<LetterRecord> {
        let (md, body) = letter.with_record();
        let mut record = self.selection.cursor.core.seal().verify(&md, &body)?;
        // An application can put a copy of a letter with another header.
        if record.queue != letter.header.dest_q_name.to_string()
            || record.q_mgr != letter.header.dest_q_mgr_name.to_string()
        {
            return None;
        }

        let trail = &mut record.trail;
        // Wherever such a put goes, the exits' state must learn of it.
        let needs_state = trail.was_accepted
            || trail.is_unfinished_put()
                && !trail.claims.is_empty()
                && matches!(destination.route, RetryRoute::QueueManager(_));
        if needs_state && !self.request.skip_exits {
            if destination.q_mgr.is_blank() && self.to_queue.is_some() {
                destination.q_mgr = self.submitter.q_mgr;
            }
            destination.route = RetryRoute::Gateway;
            return Some(record);
        }

        let is_directed = self.request.skip_exits || self.request.action == DeadLetterAction::Redirect;
        if is_directed {
            // The exits that have routed a changed message to its queue do not run again.
            let routed = trail.destination().and_then(|(queue, q_mgr)| {
                self.selection.device_address(&Destination { queue, q_mgr, route: RetryRoute::Gateway })
            });
            if let (None, false, Some((queue, _))) = (self.to_queue, self.request.skip_exits, routed) {
                destination.queue = queue;
            }
            let device = self.selection.device_address(destination);
            if let (Some((_, from)), Some((_, to))) = (routed, device) {
                trail.redirect_claims(from.as_str(), to.as_str());
            }
            let (queue, q_mgr) = device.map_or((destination.queue, destination.q_mgr), |(queue, device)| {
                (queue, device.queue_manager())
            });
            trail.set_address(queue, q_mgr);
        }

        // A put that an operator redirects is no longer the device's.
        match trail.stage {
            Stage::UncheckedPut if is_directed => *trail = Trail::default(),
            Stage::UncheckedPut => destination.route = RetryRoute::Gateway,
            _ => {}
        }
        Some(record)
    }

    async fn destination(&self, letter: Option<&ParsedDeadLetter>) -> Result<Destination, Problem> {
        let to = |queue, device: DeviceName| Destination {
            queue,
            q_mgr: device.queue_manager(),
            route: RetryRoute::Gateway,
        };
        let original = match (self.to_queue, self.to_device, letter) {
            (Some(queue), Some(device), _) => return Ok(to(queue, device)),
            (Some(queue), None, _) => return self.selection.resolve(queue, QMgrName::BLANK).await,
            (None, _, None) => {
                return Err(Problem::refused("it has no dead-letter header; redirect it, and name a queue"));
            }
            (None, _, Some(letter)) if letter.header.dest_q_name.is_blank() => {
                return Err(Problem::refused("its header names no queue; redirect it, and name a queue"));
            }
            (None, _, Some(letter)) => {
                match self.selection.resolve(letter.header.dest_q_name, letter.header.dest_q_mgr_name).await {
                    Ok(destination) => destination,
                    Err(_) if self.to_device.is_some() => Destination::possible_device(&letter.header),
                    Err(problem) => return Err(Problem::refused(problem.detail)),
                }
            }
        };
        let Some(device) = self.to_device else { return Ok(original) };
        Ok(to(self.selection.device_address(&original).map_or(original.queue, |(queue, _)| queue), device))
    }
}
