//! The application on a fleet device: it processes messages, and records them in the run's state. The
//! `devices` module decides when a device is switched on, connects or crashes.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use mq_wire::{MsgType, QMgrName};
use mqe::{DeviceMessage, Sequence, Uid};
use mqe_device::{NewPut, PutOutcome, Received, StoreContent};

use super::client::Client;
use super::content::{Content, read_device_label};
use super::external::ExternalChecks;
use super::inject::Injector;
use super::ledger::{Observation, Outcome};
use super::mq_reports::PROBE_QUEUE;
use super::payload::{Id, Label, MessageDirection, Stream};
use super::plan::Flow;
use super::protocols::DeviceProtocol;
use super::run_state::{Event, LATENCY_US_MAX};
use super::shared::{Shared, lock};

const FAILURE_TEXT: &str = "simulated failure";

/// The puts that a device stores in one write.
#[derive(Default)]
struct Puts {
    labelled: Vec<(Label, NewPut)>,
    /// These are for the gateway, so the ledger does not await them.
    results: Vec<NewPut>,
}

#[derive(Debug)]
pub(super) struct Application {
    shared: Arc<Shared>,
    number: u32,
    injector: Option<Injector>,
    /// The number of messages that the device must receive.
    pub(super) expected: u64,
    /// The number of messages that the device has put, and of those that it put with a store that it has lost.
    pub(super) put: u64,
    puts_before_wipe: u64,
    /// The sequence number of the next message in each flow from devices.
    next_sequences: Vec<u32>,
    /// The puts that the gateway has neither accepted nor refused yet.
    outbox: VecDeque<(Sequence, Label)>,
    /// The message id for each uid. Kept only for a device that will lose its store.
    pub(super) ids: Option<HashMap<Uid, Id>>,
}

impl Application {
    pub(super) fn new(shared: Arc<Shared>, number: u32) -> Self {
        let expected = match &shared.plan.external {
            Some(checks) => checks.messages_per_device.unwrap_or(u64::MAX),
            None => shared.plan.flows(MessageDirection::Down).iter().map(|flow| flow.count_for(number)).sum(),
        };
        Self {
            injector: shared.options.self_test.then(Injector::default),
            next_sequences: vec![1; shared.plan.flows(MessageDirection::Up).len()],
            shared,
            number,
            expected,
            put: 0,
            puts_before_wipe: 0,
            outbox: VecDeque::new(),
            ids: None,
        }
    }

    /// Returns the number of distinct messages that have reached this application, or are known not to.
    pub(super) fn resolved_count(&self) -> u64 {
        let (withheld, state) = (self.injector.as_ref().map_or(0, Injector::lost), self.shared.run_state());
        state.ledger.resolved_for(self.number) + state.external.delivered_to(self.number) + withheld
    }

    /// Returns when the next scheduled put is due, and the index of its flow.
    pub(super) fn next_put(&self) -> Option<(f64, usize)> {
        let flows = self.shared.plan.flows(MessageDirection::Up).iter().zip(&self.next_sequences);
        let heads = flows
            .enumerate()
            .filter_map(|(index, (flow, next))| Some((flow.due(self.number, *next)?, index)));
        heads.min_by(|a, b| a.0.total_cmp(&b.0))
    }

    /// Continues from the store's content, and records the puts whose call a crash interrupted.
    pub(super) fn recover(&mut self, content: &StoreContent) -> anyhow::Result<()> {
        let (shared, device) = (&self.shared, self.number);
        let recorded = shared.run_state().device(device).clone();
        self.puts_before_wipe = recorded.puts_before_wipe.unwrap_or(0);
        let put = self.puts_before_wipe + content.state.next_sequence.0 - 1;
        if put > std::mem::replace(&mut self.put, put) {
            let queues = u64::from(shared.options.queues);
            shared.record(Event::Sent(match recorded.putting {
                Some((after, ids)) => ids.into_iter().take(put.saturating_sub(after) as usize).collect(),
                // Journals of older releases have no such event. Their puts went to the queues in turn.
                None => (self.puts_before_wipe..put)
                    .map(|index| (self.up_stream((index % queues) as u32 + 1), (index / queues) as u32 + 1))
                    .collect(),
            }))?;
        }
        for (flow, next) in shared.plan.flows(MessageDirection::Up).iter().zip(&mut self.next_sequences) {
            *next = shared.run_state().ledger.last_sent(flow.stream(device)) + 1;
        }
        self.outbox.clear();
        for (sequence, put) in &content.state.outbox {
            let message = DeviceMessage::from_envelope(&put.envelope, put.payload.clone())?;
            self.outbox.extend(read_device_label(&message).map(|label| (*sequence, label)));
        }
        if shared.plan.external.is_none() {
            return Ok(());
        }
        // Puts that left the outbox just before a crash count as accepted, without a latency.
        let has_left = |id: &Id| self.outbox.iter().all(|(_, label)| label.id() != *id);
        let awaited = Vec::from_iter(shared.run_state().ledger.awaited_for(MessageDirection::Up, device));
        self.record_decided(
            awaited.into_iter().filter(has_left).map(|id| Observation::Message(id, u64::MAX, 0)).collect(),
        )
    }

    /// Consumes messages, and replies to those that are requests.
    pub(super) async fn consume(&mut self, device: &Client, messages: Vec<Received>) -> anyhow::Result<()> {
        let replies = self.record_received(&messages)?;
        let uids: Vec<Uid> = messages.into_iter().map(|message| message.uid).collect();
        self.store(device, &uids, replies).await?;
        self.shared.record(Event::Used { device: self.number })
    }

    /// Puts up to `limit` messages that are due, and returns their number.
    pub(super) async fn put(&mut self, device: &Client, limit: u64) -> anyhow::Result<u64> {
        let (shared, mut puts) = (Arc::clone(&self.shared), Vec::new());
        while let Some((due, index)) = self.next_put().filter(|_| (puts.len() as u64) < limit) {
            let (flow, now_us) = (&shared.plan.flows(MessageDirection::Up)[index], shared.elapsed_us());
            let due_us = if flow.schedule.is_paced() { (due * 1e6) as u64 } else { now_us };
            if due_us > now_us {
                break;
            }
            let queue = if flow.queue.is_blank() { shared.options.reply_queue } else { flow.queue };
            let put = NewPut {
                queue,
                queue_manager: QMgrName::BLANK,
                message: DeviceMessage::new(queue, Bytes::new()),
            };
            puts.push(self.fill(
                put,
                &flow.content,
                (flow.stream(self.number), self.next_sequences[index]),
                due_us,
            ));
            self.next_sequences[index] += 1;
        }
        let count = puts.len() as u64;
        self.store(device, &[], Puts { labelled: puts, results: Vec::new() }).await.map(|()| count)
    }

    /// Records the puts that the gateway refused. If the user's application reads the others, they count as
    /// delivered once the gateway has accepted them. After a crash, the gateway can repeat that answer.
    pub(super) fn record_outcomes(&mut self, device: &mut Client) -> anyhow::Result<()> {
        let mut decided = Vec::new();
        while let Some((sequence, outcome)) = device.try_outcome() {
            let position = self.outbox.iter().position(|(open, _)| *open == sequence);
            if position.is_none() && matches!(outcome, PutOutcome::Refused(_)) {
                self.warn_of_refused_result();
            }
            let position = position.filter(|_| !matches!(outcome, PutOutcome::Busy(_)));
            let Some((_, label)) = position.and_then(|position| self.outbox.remove(position)) else {
                continue;
            };
            if let PutOutcome::Refused(reason) = outcome {
                self.shared.queue_capacity.release(1);
                decided.push(Observation::Ended(label.id(), Outcome::Refused(reason.0)));
            } else if self.shared.plan.external.is_some()
                && !self.shared.run_state().ledger.has_arrived(label.id())
            {
                decided.push(self.shared.with_offline_time(Observation::Message(
                    label.id(),
                    label.made_us,
                    0,
                )));
            }
        }
        self.record_decided(decided)
    }

    fn warn_of_refused_result(&self) {
        let warning = "the gateway refused a result; its log has the reason".to_owned();
        let has_results = !self.shared.run_state().external.results.is_empty();
        let mut warnings = lock(&self.shared.warnings);
        if has_results && !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }

    fn record_decided(&self, got: Vec<Observation>) -> anyhow::Result<()> {
        if got.is_empty() {
            Ok(())
        } else {
            self.shared.record(Event::Decided { got, at_us: self.shared.elapsed_us() })
        }
    }

    /// Handles the loss of the store, which held `content`. Messages that had reached it count as delivered.
    /// Records exactly which messages the protocol now allows to be duplicated or lost (see "Guarantees" in
    /// device-protocol.md).
    pub(super) fn handle_store_loss(&mut self, content: &StoreContent) -> anyhow::Result<()> {
        self.recover(content)?;
        let mut unused = Vec::new();
        for stored in content.unused() {
            let message = DeviceMessage::from_envelope(&stored.envelope, stored.payload.clone())?;
            unused.push(Received { uid: stored.uid, deliveries: stored.deliveries, again: true, message });
        }
        let replies = self.record_received(&unused)?.labelled;
        let ids = self.ids.take().unwrap_or_default();
        let confirming = match self.shared.plan.protocol(self.number) {
            // MQTT has no response to the final acknowledgement, so the store cannot know which ones the
            // gateway received.
            DeviceProtocol::Mqtt(_) => ids.into_values().collect(),
            _ => content.state.noted.iter().filter_map(|uid| ids.get(uid).copied()).collect(),
        };
        let outbox = self.outbox.iter().map(|(_, label)| label.id());
        let putting = outbox.chain(replies.iter().map(|(label, _)| label.id())).collect();
        self.put += replies.len() as u64;
        self.shared.record(Event::Wiped { device: self.number, puts: self.put, confirming, putting })
    }

    /// Records the messages as received, and returns their replies and results.
    fn record_received(&mut self, messages: &[Received]) -> anyhow::Result<Puts> {
        let (shared, device) = (Arc::clone(&self.shared), self.number);
        if let Some(checks) = &shared.plan.external {
            return self.record_external(checks, messages);
        }
        let mut unmarked = shared.run_state().device(device).redeliverable.clone();
        let (mut observations, mut replies) = (Vec::new(), Vec::new());
        for received @ Received { uid, again, message, .. } in messages {
            let label = shared.label_at(device, message);
            if label.is_ok_and(|label| label.stream.queue == PROBE_QUEUE) {
                shared.device(device).has_probe.store(true, Ordering::Relaxed);
                continue;
            }
            let is_addressed_here = |flow: &&Flow| {
                flow.queue == message.queue && flow.devices.iter().any(|numbers| numbers.contains(&device))
            };
            let flow = label
                .ok()
                .and_then(|label| shared.plan.down_flow(label.stream.queue))
                .filter(is_addressed_here);
            // The queue number 0 matches no message.
            let queue = flow.map_or(0, |flow| flow.number);
            let seen =
                Observation::classify(shared.run, label, MessageDirection::Down, Some(device), Some(queue));
            if let (Observation::Message(id @ (_, sequence), due_us, _), Some(flow)) = (seen, flow) {
                if let Some(ids) = &mut self.ids {
                    ids.insert(*uid, id);
                }
                // Do not reply again to a request that is redelivered. The reply has the time of the request, so
                // that its latency is the round-trip time.
                if let Some(content) = &flow.delivery.reply
                    && sequence > self.last_reply(queue, &replies)
                    && let Some(put) = received.reply(Bytes::new())
                {
                    replies.push(self.fill(put, content, (self.up_stream(queue), sequence), due_us));
                }
                // The device crashed after the message was recorded, but before the store marked it as
                // consumed. Allow this duplicate only if it came from the store, and only once.
                if *again && let Some(position) = unmarked.iter().position(|recorded| *recorded == id) {
                    unmarked.swap_remove(position);
                    continue;
                }
                observations.extend(flow.delivery.replaces.then_some(Observation::Replacing(id)));
            }
            match (&mut self.injector, shared.with_offline_time(seen)) {
                (Some(injector), seen) => observations.extend(injector.inject(seen)),
                (None, seen) => observations.push(seen),
            }
        }
        shared.record(Event::Took { device, got: observations, at_us: shared.elapsed_us() })?;
        Ok(Puts { labelled: replies, results: Vec::new() })
    }

    /// Like [`Application::record_received`], for the messages of the user's application.
    fn record_external(&self, checks: &ExternalChecks, messages: &[Received]) -> anyhow::Result<Puts> {
        let (shared, device, mut replies) = (&self.shared, self.number, Vec::new());
        let mut results = Vec::new();
        for received in messages {
            let message = checks.read(received, shared.plan.kind(device).failure_rate, shared.options.seed);
            let at_us = shared.elapsed_us();
            let result =
                |is_applied| if is_applied { received.applied() } else { received.failed(FAILURE_TEXT) };
            results.extend(message.is_applied.map(result));
            let latency_us = message.created_us.and_then(|created_us| {
                let in_run = lock(&shared.device(device).offline)
                    .total_since(created_us.saturating_sub(shared.begun_us));
                Some((
                    (shared.begun_us + at_us).checked_sub(created_us).filter(|age| *age <= LATENCY_US_MAX)?,
                    in_run + shared.begun_us.saturating_sub(created_us),
                ))
            });
            shared.record(Event::TookExternal { device, message, latency_us, at_us })?;
            if let Some(content) = &shared.plan.kind(device).reply
                && received.message.descriptor.msg_type == MsgType::REQUEST
                && let Some(put) = received.reply(Bytes::new())
            {
                replies.push(self.fill(
                    put,
                    content,
                    (self.up_stream(0), self.last_reply(0, &replies) + 1),
                    at_us,
                ));
            }
        }
        Ok(Puts { labelled: replies, results })
    }

    /// Returns the sequence number of a stream's latest reply, including those that are not stored yet.
    fn last_reply(&self, queue: u32, unstored: &[(Label, NewPut)]) -> u32 {
        match unstored.iter().rfind(|(label, _)| label.stream.queue == queue) {
            Some((label, _)) => label.sequence,
            None => self.shared.run_state().ledger.last_sent(self.up_stream(queue)),
        }
    }

    /// Gives an addressed put its data.
    fn fill(
        &self,
        mut put: NewPut,
        content: &Content,
        (stream, sequence): Id,
        made_us: u64,
    ) -> (Label, NewPut) {
        let (shared, md) = (&self.shared, &mut put.message.descriptor);
        let label = Label { run: shared.run, stream, sequence, made_us };
        if shared.plan.external.is_none() {
            md.correl_id = shared.correl_id(shared.worker(self.number));
        }
        content.fill(label, shared.plan.payloads_may_change, &mut put.message);
        (label, put)
    }

    /// Marks messages as used and adds puts to the outbox, atomically. The ledger then expects the puts to arrive.
    async fn store(
        &mut self,
        device: &Client,
        used: &[Uid],
        Puts { labelled, results }: Puts,
    ) -> anyhow::Result<()> {
        let (labels, mut puts): (Vec<Label>, Vec<NewPut>) = labelled.into_iter().unzip();
        puts.extend(results);
        let count = puts.len() as u64;
        if puts.is_empty() {
            return Ok(device.answer(used, puts).await?);
        }
        let (ids, at_us) = (Vec::from_iter(labels.iter().map(Label::id)), self.shared.elapsed_us());
        self.shared.record(Event::Putting {
            device: self.number,
            after: self.put,
            ids: ids.clone(),
            at_us,
        })?;
        device.answer(used, puts).await?;
        self.outbox.extend((self.put - self.puts_before_wipe + 1..).map(Sequence).zip(labels));
        self.put += count;
        self.shared.record(Event::Sent(ids))
    }

    fn up_stream(&self, queue: u32) -> Stream {
        Stream { way: MessageDirection::Up, device: self.number, queue }
    }
}
