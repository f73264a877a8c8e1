//! The application on a device of a fleet: what it does with messages, and what it tells the books. When the device is
//! switched on, connected or crashed is for `devices`.

use std::collections::HashMap;
use std::sync::Arc;

use mq_wire::{MsgType, QMgrName};
use mqe::{DeviceMessage, Uid};
use mqe_device::{Content, NewPut, Received, text_message};

use super::books::Event;
use super::client::Client;
use super::inject::Injector;
use super::ledger::Sighting;
use super::payload::{Id, Label, Stream, Way};
use super::protocols::Speech;
use super::shared::Shared;

#[derive(Debug)]
pub(super) struct Application {
    shared: Arc<Shared>,
    number: u32,
    injector: Option<Injector>,
    /// When the device was switched on: the time that a message waited before that is no latency.
    pub(super) since_us: u64,
    /// Messages that it has put.
    pub(super) put: u64,
    /// What the uids stand for; kept by a device that is going to lose its store.
    pub(super) ids: Option<HashMap<Uid, Id>>,
}

impl Application {
    pub(super) fn new(shared: Arc<Shared>, number: u32) -> Self {
        let injector = shared.options.self_test.then(Injector::default);
        Self { shared, number, injector, since_us: 0, put: 0, ids: None }
    }

    /// Different messages that the device has handed out.
    pub(super) fn got(&self) -> u64 {
        let withheld = self.injector.as_ref().map_or(0, Injector::lost);
        self.shared.books().ledger.delivered_to(self.number) + withheld
    }

    /// Learns from the store whether puts were made whose call never returned.
    pub(super) fn recover(&mut self, content: &Content) -> anyhow::Result<()> {
        let before = self.shared.books().device(self.number).wiped_after.unwrap_or(0);
        self.has_put(before + content.state.next_sequence.0 - 1)
    }

    /// Uses messages, and replies to those that are requests.
    pub(super) async fn take(&mut self, device: &Client, messages: Vec<Received>) -> anyhow::Result<()> {
        let (replies, put) = self.read(&messages)?;
        let uids: Vec<Uid> = messages.into_iter().map(|message| message.uid).collect();
        device.answer(&uids, replies).await?;
        self.shared.record(Event::Used { device: self.number })?;
        self.has_put(put)
    }

    /// Puts its next messages.
    pub(super) async fn put(&mut self, device: &Client, count: u64) -> anyhow::Result<()> {
        let Self { shared, number, .. } = &*self;
        let queue = shared.options.reply_queue;
        let puts = (self.put..self.put + count).map(|index| {
            let mut message = text_message(queue, shared.payload(self.put_id(index), shared.elapsed_us()));
            message.descriptor.correl_id = shared.correl_id(number % shared.options.mq_connections);
            NewPut { queue, queue_manager: QMgrName::BLANK, message }
        });
        device.answer(&[], puts.collect()).await?;
        self.has_put(self.put + count)
    }

    /// The store has died with this in it. What had reached it counts as delivered; the books learn which messages, and
    /// no others, the protocol now allows to come twice or never (device-protocol.md, "What is promised").
    pub(super) fn lose_store(&mut self, content: &Content) -> anyhow::Result<()> {
        self.recover(content)?;
        let mut unused = Vec::new();
        for kept in content.unused() {
            let message = DeviceMessage::from_envelope(&kept.envelope, kept.payload.clone())?;
            unused.push(Received { uid: kept.uid, deliveries: kept.deliveries, again: true, message });
        }
        let (replies, puts) = self.read(&unused)?;
        let ids = self.ids.take().unwrap_or_default();
        let confirming = match self.shared.protocols.of(self.number) {
            // MQTT does not answer the last acknowledgement, so the store cannot know which ones arrived.
            Speech::Mqtt(_) => ids.into_values().collect(),
            _ => content.state.noted.iter().filter_map(|uid| ids.get(uid).copied()).collect(),
        };
        let outbox = content.state.outbox.values().map(|put| &put.payload);
        let payloads = outbox.chain(replies.iter().map(|reply| &reply.message.payload));
        let putting =
            payloads.filter_map(|payload| Label::read(payload).ok()).map(|label| label.id()).collect();
        self.put = puts;
        self.shared.record(Event::Wiped { device: self.number, puts, confirming, putting })
    }

    /// Books messages. Gives the replies to them, and how many puts there are with those.
    fn read(&mut self, messages: &[Received]) -> anyhow::Result<(Vec<NewPut>, u64)> {
        let shared = Arc::clone(&self.shared);
        let mut unmarked = shared.books().device(self.number).unmarked.clone();
        let (mut got, mut replies, mut put) = (Vec::new(), Vec::new(), self.put);
        for received @ Received { uid, again, message, .. } in messages {
            // A queue of another name is number 0, and no message is for that.
            let queue = shared.options.queue_number(message.queue).unwrap_or(0);
            let (number, since_us) = (self.number, self.since_us);
            let see = |payload: &[u8]| {
                Sighting::of(shared.run, payload, Way::Down, Some(number), Some(queue)).not_before(since_us)
            };
            let sighting = see(&message.payload);
            if let Sighting::Message(id @ (stream, sequence), made_us) = sighting {
                if let Some(ids) = &mut self.ids {
                    ids.insert(*uid, id);
                }
                // A request that comes to a second store is not answered a second time.
                let index =
                    u64::from(sequence - 1) * u64::from(shared.options.queues) + u64::from(stream.queue - 1);
                if message.descriptor.msg_type == MsgType::REQUEST && index >= put {
                    // With the request's time: its latency is that of the round trip.
                    replies.extend(received.reply(shared.payload(self.put_id(index), made_us)));
                    put = index + 1;
                }
                // The end came between the books and the store. Only what the store had kept is let off, and once.
                if *again && let Some(place) = unmarked.iter().position(|booked| *booked == id) {
                    unmarked.swap_remove(place);
                    continue;
                }
            }
            match &mut self.injector {
                Some(injector) => {
                    got.extend(injector.pass(message.payload.clone()).iter().map(|payload| see(payload)));
                }
                None => got.push(sighting),
            }
        }
        shared.record(Event::Took { device: self.number, got, at_us: shared.elapsed_us() })?;
        Ok((replies, put))
    }

    /// So many puts are durable on the device: from here on they must arrive.
    fn has_put(&mut self, count: u64) -> anyhow::Result<()> {
        if count > self.put {
            self.shared.record(Event::Sent((self.put..count).map(|index| self.put_id(index)).collect()))?;
            self.put = count;
        }
        Ok(())
    }

    /// Its puts go round its queues.
    fn put_id(&self, index: u64) -> Id {
        let queues = u64::from(self.shared.options.queues);
        (
            Stream { way: Way::Up, device: self.number, queue: (index % queues) as u32 + 1 },
            (index / queues) as u32 + 1,
        )
    }
}
