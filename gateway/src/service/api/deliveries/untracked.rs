//! Answers from the message history for a message to single devices, which has a record only on request.

use std::collections::BTreeMap;

use mq_wire::MsgId;
use mqe::DeviceName;
use mqe::area::{CopyCounts, CopyState, Counter, HistoryEntry, TraceEntry, TraceEventKind, TraceKey};
use store::Id;

use crate::core::{CoreHandle, MessageOperation, MessageOwner};
use crate::schema::{CopyFilter, CopyReport, DeliveryReport, Page, Problem};
use crate::service::api::messages;

pub(super) struct Untracked {
    msg_id: MsgId,
    /// The times of the first and the last event.
    span_ms: (u64, u64),
    copies: BTreeMap<Id, (Option<DeviceName>, CopyState)>,
}

impl Untracked {
    /// Returns `None` unless the search finds all of the message's events, and it was not sent to a group here.
    pub(super) async fn find(core: &CoreHandle, msg_id: MsgId) -> Result<Option<Self>, Problem> {
        let Some(found) = messages::search_history(core, Some(TraceKey::MsgId(msg_id)), None).await? else {
            return Ok(None);
        };
        let is_complete =
            found.totals.iter().map(|(_, count)| count).sum::<u64>() == found.events.len() as u64;
        let mut copies = BTreeMap::new();
        for TraceEntry { id, device, happened, .. } in
            found.events.iter().filter_map(HistoryEntry::of_message)
        {
            let Some(id) = id else { continue };
            let state = match happened {
                TraceEventKind::Stored | TraceEventKind::Parked => CopyState::Waiting,
                // The history does not say whether the device released it, or kept it and began a new session.
                TraceEventKind::HandedOut | TraceEventKind::WaitsAgain => CopyState::InDoubt,
                TraceEventKind::REPLACED => CopyState::Replaced,
                TraceEventKind::CANCELLED => CopyState::Cancelled,
                TraceEventKind::Discarded(Some(_)) => CopyState::Discarded,
                // These were rolled back or put again, so another id stands for them.
                TraceEventKind::Withdrawn
                | TraceEventKind::Discarded(None)
                | TraceEventKind::Ended(Counter::Returned, None) => {
                    copies.remove(&id);
                    continue;
                }
                TraceEventKind::Ended(outcome, reason) => CopyState::after(outcome, reason.is_some()),
            };
            copies.insert(id, (device, state));
        }
        let is_to_group = copies.values().any(|(device, _)| device.is_some_and(|name| name.is_class()));
        let span = found
            .events
            .first()
            .zip(found.events.last())
            .filter(|_| is_complete && !is_to_group && !copies.is_empty());
        Ok(span.map(|(first, last)| Self { msg_id, span_ms: (first.at_ms, last.at_ms), copies }))
    }

    pub(super) fn report(&self) -> DeliveryReport {
        let mut counts = CopyCounts::default();
        self.copies.values().for_each(|(_, state)| counts[*state] += 1);
        let is_pending = self.copies.values().any(|(_, state)| state.is_pending());
        DeliveryReport {
            message_id: self.msg_id.to_string(),
            state: if is_pending { "pending" } else { "finished" }.to_owned(),
            is_cancelled: counts[CopyState::Cancelled] > 0,
            arrived_ms: self.span_ms.0,
            finished_ms: (!is_pending).then_some(self.span_ms.1),
            from_history: true,
            ..DeliveryReport::from_counts(counts)
        }
    }

    /// Counts the waiting copies that a move holds.
    pub(super) async fn count_moving(&self, core: &CoreHandle) -> Result<u64, Problem> {
        let waiting = self.copies.values().filter(|(_, state)| *state == CopyState::Waiting);
        let devices = Vec::from_iter(waiting.filter_map(|(device, _)| *device));
        Ok(core.query(move |core| core.count_moving(&devices)).await?)
    }

    pub(super) fn page(&self, filter: CopyFilter, from: usize, limit: usize) -> Page<CopyReport> {
        let mut selected = self
            .copies
            .values()
            .enumerate()
            .skip(from)
            .filter(|(_, (_, state))| filter.matches(*state, None));
        let items = selected.by_ref().take(limit).map(|(_, (device, state))| CopyReport {
            id: None,
            result: None,
            text: None,
            name: device.map(|name| name.to_string()),
            state: state.name().to_owned(),
        });
        Page { items: items.collect(), next: selected.next().map(|(at, _)| at.to_string()) }
    }

    /// Cancels each copy that is waiting, or whose download is incomplete. This loads its device's queue.
    pub(super) async fn cancel(&self, core: &CoreHandle) -> Result<(), Problem> {
        for (&id, (device, state)) in &self.copies {
            let Some(device) = device.filter(|_| state.is_pending()) else { continue };
            // After a restart, only the history knows that a waiting message was sent before.
            if *state != CopyState::Waiting
                && !core.query(move |core| core.is_downloading(&device, id)).await?
            {
                continue;
            }
            let cancel = |owner| {
                messages::inspect_entries(core, owner, move |responder| MessageOperation::Cancel {
                    id,
                    responder,
                })
            };
            if let Err(problem) = cancel(MessageOwner::Device(device)).await {
                cancel(MessageOwner::Parked(device)).await.or(Err(problem))?;
            }
        }
        Ok(())
    }
}
