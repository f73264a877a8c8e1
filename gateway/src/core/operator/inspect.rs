//! Lets an operator inspect or delete a device's messages. The requesting task reads the bodies.

use std::time::{Duration, Instant};

use mqe::DeviceName;
use mqe::area::{
    EventCursor, Happening, HistoryEntry, HistoryPage, HistorySearch, KeptMessage, MessageState, MessageView,
    TraceKey, device_of_owner,
};
use store::{BodyRef, Candidates, Id, Lookup, Position};
use tokio::sync::oneshot;

use super::listing::DeviceListBuilder;
use super::operate::OperationResult;
use super::scan::DeviceScan;
use crate::core::event_loop::Core;
use crate::core::operator::scheduled::ScheduledBacklog;
use crate::core::placement::peer_claims::{QueuedOrder, forget_ended_resends};
use crate::core::turn::{Turn, reply};
use crate::schema::{Problem, RemoveMode, Scope, StatusReport, human};

/// The maximum time to wait for an offloaded queue to load.
const LOAD_TIME_MAX: Duration = Duration::from_secs(10);
/// The maximum number of devices checked in one step of a search.
const STEP_DEVICES_MAX: usize = 4_000;

type ResultSender<T> = oneshot::Sender<Result<T, Problem>>;

/// An operator's query about devices.
#[derive(Debug)]
pub(crate) enum InspectCommand {
    /// Builds one page of the device list.
    Devices { list: Box<DeviceListBuilder>, responder: oneshot::Sender<Box<DeviceListBuilder>> },
    /// Counts the devices of a limited role.
    Status { scope: Scope, responder: oneshot::Sender<StatusReport> },
    /// Lists or removes a device's messages. Waits until its queue is loaded.
    Messages { device: MessageOwner, operation: MessageOperation },
    /// Runs a search over the stored history.
    History { search: HistorySearch, responder: oneshot::Sender<HistorySearch> },
    /// Finishes a search, and returns its events and the time range that the history covers.
    Trace { search: HistorySearch, responder: oneshot::Sender<TraceResult> },
    /// Starts a search of the queue index for a message.
    SearchIndex { key: TraceKey, responder: oneshot::Sender<Option<Lookup>> },
    /// Returns the device of the live message among the results of an index search.
    FindDeviceInIndex { candidates: Candidates, responder: oneshot::Sender<Option<DeviceName>> },
    /// Runs one step of the search for a message. Returns the last device checked, and whether it has the
    /// message.
    FindOwner {
        key: TraceKey,
        cursor: Option<DeviceName>,
        responder: oneshot::Sender<Option<(DeviceName, bool)>>,
    },
    /// Requests the position that the responses so far depend on.
    Position { responder: oneshot::Sender<Position> },
}

/// The result of a search of the message history.
#[derive(Debug)]
pub(crate) struct TraceResult {
    /// The newest events, oldest first.
    pub(crate) events: Vec<HistoryEntry>,
    /// The total number of matching events of each kind.
    pub(crate) totals: Vec<(Happening, u64)>,
    pub(crate) since_ms: u64,
    pub(crate) events_max: usize,
    pub(crate) cursor: EventCursor,
}

/// The device whose messages are inspected.
#[derive(Debug, Clone, Copy)]
pub(crate) enum MessageOwner {
    Device(DeviceName),
    /// An unknown device whose messages are parked.
    Parked(DeviceName),
}

/// An operation that needs a device's whole queue in memory.
#[derive(Debug)]
pub(crate) enum MessageOperation {
    /// Lists the `count` messages with the lowest ids, starting at `from`.
    List { from: Id, count: usize, responder: ResultSender<Vec<InspectedMessage>> },
    /// Looks up one message by its id or uid.
    Find { name: String, responder: ResultSender<Vec<InspectedMessage>> },
    /// Removes one message, by its id or uid.
    Remove { name: String, force: bool, dry_run: bool, responder: ResultSender<String> },
    /// Cancels one message that has no delivery record, if it is waiting.
    Cancel { id: Id, responder: ResultSender<()> },
    /// Withdraws those of an arriving device's messages that repeat one from its previous gateway.
    WithdrawResends { orders: Vec<QueuedOrder>, responder: ResultSender<()> },
}

/// A message's details, with a reference to its body.
#[derive(Debug)]
pub(crate) struct InspectedMessage {
    pub(crate) view: MessageView,
    pub(crate) arrived_ms: Option<u64>,
    /// Set if the message is scheduled.
    pub(crate) kept: Option<KeptMessage>,
    pub(crate) body: BodyRef,
}

/// The core's state for operator queries.
#[derive(Debug, Default)]
pub(in crate::core) struct Inspector {
    loading: Vec<(MessageOwner, MessageOperation, Instant)>,
    /// The results to send after the batch is submitted, when their bodies are readable.
    found: Vec<(ResultSender<Vec<InspectedMessage>>, Vec<MessageView>)>,
}

impl Core {
    pub(in crate::core) fn inspect(&mut self, inspection: InspectCommand, turn: &mut Turn) {
        match inspection {
            InspectCommand::Devices { list, responder } => {
                self.begin_device_scan(DeviceScan::devices(list, responder));
            }
            InspectCommand::Status { scope, responder } => {
                self.begin_device_scan(DeviceScan::status_within(scope, responder));
            }
            InspectCommand::Messages { device, operation } => {
                self.inspector.loading.push((device, operation, turn.now.instant + LOAD_TIME_MAX));
                self.run_pending_inspections(turn);
            }
            InspectCommand::History { search, responder } => {
                self.storage.search_history(search, responder, &mut self.stores);
            }
            InspectCommand::Trace { search, responder } => {
                let (since_ms, events_max) = self.stores.area.history_coverage();
                let stored_since_ms = self.storage.history_stats().0.since_ms;
                let (events, totals) = self.stores.area.finish_history_search(search);
                reply(
                    responder,
                    TraceResult {
                        events,
                        totals,
                        since_ms: stored_since_ms.unwrap_or(since_ms),
                        events_max,
                        cursor: self.stores.area.event_cursor(),
                    },
                );
            }
            InspectCommand::SearchIndex { key, responder } => {
                let id = self.stores.area.resolve_trace_key(key);
                reply(
                    responder,
                    self.storage.store.queue_index().zip(id).and_then(|(mut index, id)| index.search(id)),
                );
            }
            InspectCommand::FindDeviceInIndex { candidates, responder } => {
                let message =
                    self.storage.store.queue_index().and_then(|index| index.resolve(candidates).pop());
                reply(
                    responder,
                    message.and_then(|message| self.stores.area.name_of(device_of_owner(message.owner)?)),
                );
            }
            InspectCommand::FindOwner { key, cursor, responder } => {
                let Some(id) = self.stores.area.resolve_trace_key(key) else { return reply(responder, None) };
                let step =
                    self.stores.area.scan_devices_for_message(id, cursor.as_ref()).take(STEP_DEVICES_MAX);
                reply(responder, step.reduce(|found, next| if found.1 { found } else { next }));
            }
            InspectCommand::Position { responder } => reply(responder, self.storage.position(turn)),
        }
    }

    /// Starts a history search for a message, or otherwise for a device if that exists.
    pub(crate) fn begin_trace(
        &self,
        message: Option<TraceKey>,
        device: Option<DeviceName>,
    ) -> Option<HistorySearch> {
        message
            .map(|key| self.stores.area.search_message(key))
            .or_else(|| self.stores.area.search_device(&device?))
    }

    /// Adds an operator's action, which began at `at_ms`, to the history of each device.
    pub(crate) fn note_action(&mut self, devices: &[DeviceName], at_ms: u64, text: &str) {
        devices.iter().for_each(|device| self.stores.area.note_action(device, at_ms, text));
    }

    /// Returns the events after a cursor, or `None` if none are recorded.
    pub(crate) fn events_after(
        &self,
        after: Option<EventCursor>,
        search: Option<&mut HistorySearch>,
    ) -> Option<HistoryPage> {
        let (_, events_max) = self.stores.area.history_coverage();
        (events_max > 0)
            .then(|| self.stores.area.history_after(after.unwrap_or(self.stores.area.event_cursor()), search))
    }

    /// Runs the pending operations whose queues are loaded. They must run immediately, because a queue may be
    /// offloaded again.
    pub(in crate::core) fn run_pending_inspections(&mut self, turn: &mut Turn) {
        for (owner, operation, deadline) in std::mem::take(&mut self.inspector.loading) {
            let (MessageOwner::Device(device) | MessageOwner::Parked(device)) = owner;
            let loaded = match owner {
                // Its device may be unknown, or belong to another member.
                MessageOwner::Device(_)
                    if self.stores.area.device(&device).is_none()
                        && self.stores.area.scheduled_for(device).next().is_some() =>
                {
                    Ok(true)
                }
                MessageOwner::Device(_) => {
                    self.stores.area.ensure_loaded(&device).map_err(|_| self.unknown_device_error(&device))
                }
                MessageOwner::Parked(_) => {
                    let not_found = || Problem::not_found(format!("no messages are parked for {device}"));
                    self.stores.area.ensure_parked_loaded(&device).ok_or_else(not_found)
                }
            };
            let ready = match loaded {
                Ok(true) => Ok(()),
                Ok(false) if turn.now.instant < deadline => {
                    self.inspector.loading.push((owner, operation, deadline));
                    continue;
                }
                Ok(false) => {
                    Err(Problem::unavailable("the device's messages cannot be loaded: see `status`"))
                }
                Err(problem) => Err(problem),
            };

            let (responder, views) = match operation {
                MessageOperation::List { from, count, responder } => {
                    (responder, ready.map(|()| self.messages_from(&device, from, count)))
                }
                MessageOperation::Find { name, responder } => {
                    (responder, ready.and_then(|()| Ok(vec![self.find_message(&device, &name)?])))
                }
                MessageOperation::Cancel { id, responder } => {
                    reply(
                        responder,
                        ready.map(|()| self.stores.area.cancel_untracked(&device, id, &mut turn.batch)),
                    );
                    continue;
                }
                MessageOperation::WithdrawResends { orders, responder } => {
                    forget_ended_resends(&device, &mut self.stores, turn);
                    for order in orders.iter().filter(|_| ready.is_ok()) {
                        order.withdraw_if_resend(&device, &mut self.stores, turn);
                    }
                    reply(responder, ready);
                    continue;
                }
                MessageOperation::Remove { name, force, dry_run: true, responder } => {
                    let checked = ready.and_then(|()| self.check_message_removal(&device, &name, force));
                    let predicted = checked.map(|(view, remark)| {
                        format!("message {} of device {device} would be removed{remark}", view.id)
                    });
                    reply(responder, predicted);
                    continue;
                }
                MessageOperation::Remove { name, force, responder, .. } => {
                    reply(responder, ready.and_then(|()| self.remove_message(&device, &name, force, turn)));
                    continue;
                }
            };

            match views {
                Ok(views) => self.inspector.found.push((responder, views)),
                Err(problem) => reply(responder, Err(problem)),
            }
        }
    }

    /// Sends the results of inspections. The batch must have been submitted.
    pub(in crate::core) fn reply_to_inspections(&mut self) {
        for (responder, views) in self.inspector.found.drain(..) {
            let found = |view: MessageView| InspectedMessage {
                view,
                arrived_ms: self.stores.area.arrived_ms(view.id),
                kept: self.stores.area.kept_message(view.id),
                body: self.storage.store.body(view.id, view.place),
            };
            reply(responder, Ok(views.into_iter().map(found).collect()));
        }
    }

    pub(crate) fn purge_device(&mut self, device: &str, turn: &mut Turn) -> OperationResult {
        let device = self.resolve_device(device)?;
        let cleared = self.stores.area.clear(&device, &mut turn.batch)?;
        let mut lines = vec![format!(
            "purged {} ({} bytes) of device {device}",
            human::count(cleared.messages, "message"),
            cleared.bytes
        )];
        lines.extend(ScheduledBacklog::of(device, &self.stores).remove(
            RemoveMode::Purge,
            &mut self.stores,
            turn,
        )?);
        if cleared.kept > 0 {
            lines.push(format!(
                "kept {} in doubt or still arriving: see `messages list {device}`",
                human::count_with(cleared.kept, "message that is", "messages that are")
            ));
        }
        Ok(lines)
    }

    fn messages_from(&self, device: &DeviceName, from: Id, count: usize) -> Vec<MessageView> {
        let mut taken = [0; 10];
        // Waiting messages are ordered by priority and then id, so only the first `count` of each priority
        // can qualify.
        let is_candidate = |view: &MessageView| {
            let waits = matches!(view.state, MessageState::Waiting | MessageState::Deferred);
            let taken = &mut taken[usize::from(view.priority.min(9))];
            *taken += usize::from(waits);
            *taken <= count
        };
        let all = self.stores.area.held_messages(device).into_iter().flatten();
        let mut views: Vec<_> = all.filter(|view| view.id >= from).filter(is_candidate).collect();
        views.extend(
            ScheduledBacklog::of(*device, &self.stores).views(&self.stores).filter(|view| view.id >= from),
        );
        views.sort_unstable_by_key(|view| view.id);
        views.truncate(count);
        views
    }

    fn find_message(&self, device: &DeviceName, name: &str) -> Result<MessageView, Problem> {
        let (id, uid) = (name.parse::<Id>().ok(), mqe::Uid::from_text(name));
        let scheduled = ScheduledBacklog::of(*device, &self.stores);
        let mut all =
            self.stores.area.held_messages(device).into_iter().flatten().chain(scheduled.views(&self.stores));
        all.find(|view| Some(view.id) == id || Some(view.uid) == uid).ok_or_else(|| {
            Problem::not_found(format!(
                "device {device} has no message {name}; use `messages list {device}` to list ids, or `trace` \
                 to see a message's history"
            ))
        })
    }

    /// Returns a message that may be removed, and a remark if it is in doubt.
    fn check_message_removal(
        &self,
        device: &DeviceName,
        name: &str,
        force: bool,
    ) -> Result<(MessageView, &'static str), Problem> {
        let view = self.find_message(device, name)?;
        let (allowed, remark) = match view.state {
            _ if self.stores.area.is_kept(view.id) => (Ok(()), " from the schedule"),
            MessageState::Waiting | MessageState::Deferred => {
                (self.stores.area.may_clear(device).map(drop), "")
            }
            _ if force => {
                (self.stores.area.access_state(device).map(drop), " by force; the device may already have it")
            }
            _ => {
                let detail = format!(
                    "message {} is in doubt and the device may already have it; use --force to remove it anyway",
                    view.id
                );
                return Err(Problem::refused(detail));
            }
        };
        allowed.map_err(Problem::refused)?;
        Ok((view, remark))
    }

    fn remove_message(
        &mut self,
        device: &DeviceName,
        name: &str,
        force: bool,
        turn: &mut Turn,
    ) -> Result<String, Problem> {
        let (MessageView { id, uid, state, .. }, remark) = self.check_message_removal(device, name, force)?;
        let removed = match state {
            _ if self.stores.area.is_kept(id) => {
                self.stores.area.cancel_scheduled(id, &mut turn.batch);
                Ok(true)
            }
            MessageState::Waiting | MessageState::Deferred => {
                self.stores.area.clear_one(device, id, &mut turn.batch)
            }
            _ => self.stores.area.force(turn.mqe_now(), device, uid, &mut turn.batch),
        };
        match removed.map_err(Problem::refused)? {
            true => Ok(format!("message {id} of device {device} was removed{remark}")),
            false => Err(Problem::refused(format!(
                "message {id} cannot be removed now: see `devices show {device}`"
            ))),
        }
    }
}
