//! The application on a fleet device: it processes messages, and records them in the run's state. The
//! `devices` module decides when a device is switched on, connects or crashes.

use std::collections::HashMap;
use std::sync::Arc;

use mq_wire::{MsgType, QMgrName};
use mqe::{DeviceMessage, Uid};
use mqe_device::{NewPut, Received, StoreContent, text_message};

use super::client::Client;
use super::inject::Injector;
use super::ledger::Observation;
use super::payload::{Id, Label, MessageDirection, Stream};
use super::protocols::DeviceProtocol;
use super::run_state::Event;
use super::shared::Shared;

#[derive(Debug)]
pub(super) struct Application {
    shared: Arc<Shared>,
    number: u32,
    injector: Option<Injector>,
    /// The time when the device was switched on. Time that a message waited before this does not count as
    /// latency.
    pub(super) powered_on_us: u64,
    /// The number of messages that the device has put.
    pub(super) put: u64,
    /// The message id for each uid. Kept only for a device that will lose its store.
    pub(super) ids: Option<HashMap<Uid, Id>>,
}

impl Application {
    pub(super) fn new(shared: Arc<Shared>, number: u32) -> Self {
        let injector = shared.options.self_test.then(Injector::default);
        Self { shared, number, injector, powered_on_us: 0, put: 0, ids: None }
    }

    /// Returns the number of distinct messages that the device has delivered to this application.
    pub(super) fn received_count(&self) -> u64 {
        let withheld = self.injector.as_ref().map_or(0, Injector::lost);
        self.shared.run_state().ledger.delivered_to(self.number) + withheld
    }

    /// Records puts that reached the store, but whose call was interrupted by a crash.
    pub(super) fn recover(&mut self, content: &StoreContent) -> anyhow::Result<()> {
        let puts_before_wipe = self.shared.run_state().device(self.number).puts_before_wipe.unwrap_or(0);
        self.record_puts(puts_before_wipe + content.state.next_sequence.0 - 1)
    }

    /// Consumes messages, and replies to those that are requests.
    pub(super) async fn consume(&mut self, device: &Client, messages: Vec<Received>) -> anyhow::Result<()> {
        let (replies, put) = self.record_received(&messages)?;
        let uids: Vec<Uid> = messages.into_iter().map(|message| message.uid).collect();
        device.answer(&uids, replies).await?;
        self.shared.record(Event::Used { device: self.number })?;
        self.record_puts(put)
    }

    /// Puts the device's next `count` messages.
    pub(super) async fn put(&mut self, device: &Client, count: u64) -> anyhow::Result<()> {
        let Self { shared, number, .. } = &*self;
        let queue = shared.options.reply_queue;
        let puts = (self.put..self.put + count).map(|index| {
            let mut message = text_message(queue, shared.payload(self.put_id(index), shared.elapsed_us()));
            message.descriptor.correl_id = shared.correl_id(number % shared.options.mq_connections);
            NewPut { queue, queue_manager: QMgrName::BLANK, message }
        });
        device.answer(&[], puts.collect()).await?;
        self.record_puts(self.put + count)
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
        let (replies, puts) = self.record_received(&unused)?;
        let ids = self.ids.take().unwrap_or_default();
        let confirming = match self.shared.protocols.protocol_for(self.number) {
            // MQTT has no response to the final acknowledgement, so the store cannot know which ones the
            // gateway received.
            DeviceProtocol::Mqtt(_) => ids.into_values().collect(),
            _ => content.state.noted.iter().filter_map(|uid| ids.get(uid).copied()).collect(),
        };
        let outbox = content.state.outbox.values().map(|put| &put.payload);
        let payloads = outbox.chain(replies.iter().map(|reply| &reply.message.payload));
        let putting =
            payloads.filter_map(|payload| Label::read(payload).ok()).map(|label| label.id()).collect();
        self.put = puts;
        self.shared.record(Event::Wiped { device: self.number, puts, confirming, putting })
    }

    /// Records the messages as received. Returns their replies, and the total number of puts including these
    /// replies.
    fn record_received(&mut self, messages: &[Received]) -> anyhow::Result<(Vec<NewPut>, u64)> {
        let shared = Arc::clone(&self.shared);
        let mut unmarked = shared.run_state().device(self.number).redeliverable.clone();
        let (mut observations, mut replies, mut put) = (Vec::new(), Vec::new(), self.put);
        for received @ Received { uid, again, message, .. } in messages {
            // An unknown queue name maps to 0, which matches no message.
            let queue = shared.options.queue_number(message.queue).unwrap_or(0);
            let (number, since_us) = (self.number, self.powered_on_us);
            let observe = |payload: &[u8]| {
                Observation::classify(shared.run, payload, MessageDirection::Down, Some(number), Some(queue))
                    .clamp_start_time(since_us)
            };
            let observation = observe(&message.payload);
            if let Observation::Message(id @ (stream, sequence), created_us) = observation {
                if let Some(ids) = &mut self.ids {
                    ids.insert(*uid, id);
                }
                // Do not reply again to a request that is redelivered after the store was lost.
                let index =
                    u64::from(sequence - 1) * u64::from(shared.options.queues) + u64::from(stream.queue - 1);
                if message.descriptor.msg_type == MsgType::REQUEST && index >= put {
                    // The reply carries the request's timestamp, so that its latency is the round-trip time.
                    replies.extend(received.reply(shared.payload(self.put_id(index), created_us)));
                    put = index + 1;
                }
                // The device crashed after the message was recorded, but before the store marked it as
                // consumed. Allow this duplicate only if it came from the store, and only once.
                if *again && let Some(position) = unmarked.iter().position(|recorded| *recorded == id) {
                    unmarked.swap_remove(position);
                    continue;
                }
            }
            match &mut self.injector {
                Some(injector) => {
                    observations.extend(
                        injector.inject(message.payload.clone()).iter().map(|payload| observe(payload)),
                    );
                }
                None => observations.push(observation),
            }
        }
        shared.record(Event::Took { device: self.number, got: observations, at_us: shared.elapsed_us() })?;
        Ok((replies, put))
    }

    /// Records that `count` puts in total are durable on the device. From now on, the ledger expects them to
    /// arrive.
    fn record_puts(&mut self, count: u64) -> anyhow::Result<()> {
        if count > self.put {
            self.shared.record(Event::Sent((self.put..count).map(|index| self.put_id(index)).collect()))?;
            self.put = count;
        }
        Ok(())
    }

    /// Returns the id of the put at `index`. Puts go to the device's queues in round-robin order.
    fn put_id(&self, index: u64) -> Id {
        let queues = u64::from(self.shared.options.queues);
        (
            Stream { way: MessageDirection::Up, device: self.number, queue: (index % queues) as u32 + 1 },
            (index / queues) as u32 + 1,
        )
    }
}
