//! The plan of a run, with its device kinds and message flows. The options of `fleet` and a scenario file
//! are both translated into a plan. Times are real seconds since the start of the run.

use std::ops::Range;
use std::str::FromStr;

use anyhow::ensure;
use mq_wire::QName;
use mqe::{DeviceId, DeviceName};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::content::Content;
use super::external::ExternalChecks;
use super::link::LinkShape;
use super::online::Online;
use super::options::FleetOptions;
use super::pattern::Pattern;
use super::payload::{Id, MessageDirection, Stream};
use super::protocols::{DeviceProtocol, FleetProtocols, Protocol};
use super::results::ScenarioInfo;
use super::schedule::Schedule;
use super::thresholds::Threshold;
use super::tls::FleetTls;

#[derive(Debug, Clone, Default)]
pub(crate) struct Plan {
    /// `None` for `fleet`, which has no duration and connects its devices as [`FleetOptions`] says.
    pub(super) scenario: Option<ScenarioInfo>,
    pub(super) kinds: Vec<Kind>,
    /// The flows, indexed by [`MessageDirection`].
    pub(super) flows: [Vec<Flow>; 2],
    /// Set if the user's application takes the place of the simulated one.
    pub(super) external: Option<ExternalChecks>,
    /// Whether exits may change payloads, so that labels must travel in a property.
    pub(super) payloads_may_change: bool,
    pub(crate) thresholds: Vec<Threshold>,
    pub(crate) shard: Shard,
    /// The agreed start of all shards, in microseconds since the Unix epoch.
    pub(crate) start_at_us: Option<u64>,
    /// Whether the devices consume messages that do not belong to the run.
    pub(crate) takes_leftovers: bool,
}

/// Devices that behave alike.
#[derive(Debug, Clone, Default)]
pub(super) struct Kind {
    pub(super) name: String,
    pub(super) prefix: String,
    /// The devices' numbers in the whole fleet. Their names are numbered from 1 within the kind.
    pub(super) numbers: Range<u32>,
    pub(super) protocol: Protocol,
    pub(super) qos: Vec<u8>,
    pub(super) online: Online,
    pub(super) link: Option<LinkShape>,
    /// The reply to a request of the user's application.
    pub(super) reply: Option<Content>,
    /// The share of the requested results that are failures.
    pub(super) failure_rate: f64,
}

/// Messages of one type. Each of the flow's devices has one [`Stream`] of them.
#[derive(Debug, Clone)]
pub(super) struct Flow {
    pub(super) way: MessageDirection,
    /// The queue number of its streams. Replies have the number of their requests.
    pub(super) number: u32,
    /// The destination. Blank for puts to the simulated application.
    pub(super) queue: QName,
    /// The numbers of the devices, for each kind. Only a flow to a group has more than one range.
    pub(super) devices: Vec<Range<u32>>,
    pub(super) schedule: Schedule,
    pub(super) content: Content,
    pub(super) delivery: Delivery,
}

/// The options of a flow to devices.
#[derive(Debug, Clone, Default)]
pub(super) struct Delivery {
    /// The group to which each message is put once, for all devices.
    pub(super) group: Option<String>,
    pub(super) reply: Option<Content>,
    pub(super) expiry: Option<f64>,
    pub(super) priority: Option<i32>,
    /// Whether each message replaces a waiting one.
    pub(super) replaces: bool,
}

/// The part of the fleet that one process simulates: every `count`th device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shard {
    /// From 1 to `count`.
    pub(super) number: u32,
    pub(super) count: u32,
}

impl Default for Shard {
    fn default() -> Self {
        Self { number: 1, count: 1 }
    }
}

impl FromStr for Shard {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.split_once('/')
            .and_then(|(number, count)| {
                Some(Self { number: number.parse().ok()?, count: count.parse().ok()? })
            })
            .filter(|shard| (1..=shard.count).contains(&shard.number) && shard.count <= 1_000)
            .ok_or("expected I/N with I from 1 to N and N up to 1000, such as 2/4")
    }
}

impl Shard {
    /// Returns the numbers that belong to this shard.
    pub(super) fn select(self, numbers: Range<u32>) -> impl ExactSizeIterator<Item = u32> + Clone {
        let skipped = (self.number + self.count - numbers.start % self.count) % self.count;
        (numbers.start + skipped..numbers.end).step_by(self.count as usize)
    }
}

impl Flow {
    pub(super) fn stream(&self, device: u32) -> Stream {
        Stream { way: self.way, device, queue: self.number }
    }

    pub(super) fn members(&self, shard: Shard) -> impl Iterator<Item = u32> {
        self.devices.iter().flat_map(move |numbers| shard.select(numbers.clone()))
    }

    /// Returns the number of devices that take turns with this one, and its index among them.
    fn turn(&self, device: u32) -> Option<(u64, u64)> {
        let numbers = self.devices.iter().find(|numbers| numbers.contains(&device))?;
        Some((numbers.len() as u64, u64::from(device - numbers.start)))
    }

    /// Returns the number of messages in a device's stream.
    pub(super) fn count_for(&self, device: u32) -> u64 {
        self.turn(device)
            .map_or(0, |(devices, index)| self.schedule.len(devices).saturating_sub(index).div_ceil(devices))
    }

    /// Returns when a message is due, or `None` if the stream ends before it.
    pub(super) fn due(&self, device: u32, sequence: u32) -> Option<f64> {
        let (devices, index) = self.turn(device)?;
        let position = u64::from(sequence - 1) * devices + index;
        (position < self.schedule.len(devices)).then(|| self.schedule.due(devices, position))
    }

    /// Returns the number of a shard's messages that are due by `time`.
    pub(super) fn due_by(&self, shard: Shard, time: f64) -> u64 {
        let count = |numbers: &Range<u32>| {
            let devices = numbers.len() as u64;
            let due = self.schedule.due_by(devices, time);
            let among_first =
                |count: u64| shard.select(numbers.start..numbers.start + count as u32).len() as u64;
            due / devices * among_first(devices) + among_first(due % devices)
        };
        self.devices.iter().map(count).sum()
    }
}

impl Plan {
    /// Translates the options of `fleet`.
    pub(crate) fn for_fleet(options: &FleetOptions, protocols: &FleetProtocols) -> anyhow::Result<Self> {
        options.check()?;
        let numbers = 1..options.devices.saturating_add(1);
        let per_second = if let Pattern::Steady(rate) = options.arrivals { Some(rate) } else { None };
        let content = Content::generated(options.size);
        let mut flows = [Vec::new(), Vec::new()];
        for slot in 0..options.queues {
            let up = Flow {
                way: MessageDirection::Up,
                number: slot + 1,
                queue: QName::BLANK,
                devices: vec![numbers.clone()],
                schedule: Schedule::Counted {
                    messages: options.messages,
                    slot,
                    slots: options.queues,
                    per_second,
                },
                content: content.clone(),
                delivery: Delivery::default(),
            };
            let mut down =
                Flow { way: MessageDirection::Down, queue: options.queue_name(slot + 1)?, ..up.clone() };
            down.delivery.reply = options.request_reply.then(|| content.clone());
            flows[0].extend(options.direction.is_down().then_some(down));
            flows[1].extend((options.direction.is_up() && !options.request_reply).then_some(up));
        }
        let (prefix, protocol, qos) =
            (options.device_prefix.clone(), protocols.protocol, protocols.qos.clone());
        Ok(Self {
            kinds: vec![Kind { prefix, numbers, protocol, qos, ..Kind::default() }],
            flows,
            ..Self::default()
        })
    }

    /// Refuses options that cannot work with this plan.
    pub(super) fn check(&self, options: &FleetOptions, tls: &FleetTls) -> anyhow::Result<()> {
        options.check()?;
        ensure!(
            tls.devices.is_none() || options.faults.reconfirm == 0.0,
            "the fault reconfirm cannot be injected into TLS connections; name the other faults one by one"
        );
        ensure!(
            self.external.is_none() || options.faults.wipe == 0.0,
            "the fault wipe does not work with [devices_only]; name the other faults one by one"
        );
        ensure!(self.devices().len() > 0, "this shard has no devices; use fewer shards");
        for flow in self
            .flows(MessageDirection::Down)
            .iter()
            .filter(|it| it.delivery.group.is_some() && self.shard.count > 1)
        {
            ensure!(
                self.start_at_us.is_some(),
                "the shards of a scenario with a [[group_message]] need the same --start-at"
            );
            let first = Shard { number: 1, ..self.shard };
            ensure!(
                flow.members(first).next().is_some(),
                "shard 1 has no member of a group; use fewer shards"
            );
        }
        for device in self.devices().take_while(|_| !options.tokens.is_empty()) {
            let name = self.device_id(device)?.name();
            ensure!(options.tokens.get(name).is_some(), "--token-file has no line for {name}");
        }
        Ok(())
    }

    /// Returns what must not change when the run is resumed.
    pub(super) fn resume_key(&self, options: &FleetOptions, protocols: &FleetProtocols) -> Value {
        let fleet = protocols.describe(options.resume_key());
        let Some(scenario) = &self.scenario else { return fleet };
        let mut key = json!({ "scenario": scenario.fingerprint, "shard": self.shard });
        for name in ["via", "mq_connections", "state_queue", "get_state_queue", "reply_queue"] {
            key[name] = fleet[name].clone();
        }
        key
    }

    pub(super) fn duration(&self) -> Option<f64> {
        self.scenario.as_ref().map(|scenario| scenario.seconds)
    }

    /// Returns the numbers of the devices that this process simulates.
    pub(super) fn devices(&self) -> impl ExactSizeIterator<Item = u32> + Clone + use<> {
        self.shard.select(1..self.kinds.last().map_or(1, |kind| kind.numbers.end))
    }

    /// Returns the kind of a device. An unknown number, as in a forged label, gets the last kind.
    pub(super) fn kind(&self, device: u32) -> &Kind {
        &self.kinds[self.kind_index(device)]
    }

    pub(super) fn kind_index(&self, device: u32) -> usize {
        self.kinds.partition_point(|kind| kind.numbers.end <= device).min(self.kinds.len() - 1)
    }

    pub(super) fn device_id(&self, device: u32) -> Result<DeviceId, mqe::InvalidDeviceId> {
        let kind = self.kind(device);
        format!("{}{:05}", kind.prefix, device - (kind.numbers.start - 1)).parse()
    }

    /// Returns the number of the device with this name, if this process simulates it.
    pub(super) fn device_number(&self, name: DeviceName) -> Option<u32> {
        let text = name.to_string();
        self.kinds.iter().find_map(|kind| {
            let device =
                text.get(kind.prefix.len()..)?.parse::<u32>().ok()?.checked_add(kind.numbers.start - 1)?;
            let is_match = kind.numbers.contains(&device) && self.device_id(device).ok()?.name() == name;
            is_match.then(|| self.shard.select(device..device + 1).next())?
        })
    }

    pub(super) fn protocol(&self, device: u32) -> DeviceProtocol {
        let kind = self.kind(device);
        kind.protocol.for_device((device - kind.numbers.start) as usize, &kind.qos)
    }

    pub(super) fn flows(&self, way: MessageDirection) -> &[Flow] {
        &self.flows[way as usize]
    }

    /// Returns the flow to devices that has this number.
    pub(super) fn down_flow(&self, number: u32) -> Option<&Flow> {
        self.flows(MessageDirection::Down).get((number as usize).checked_sub(1)?)
    }

    /// Returns whether devices may receive payloads that are too long to keep in memory.
    pub(super) fn may_have_long_messages(&self) -> bool {
        self.external.is_some()
            || self.flows(MessageDirection::Down).iter().any(|flow| flow.content.is_long())
    }

    pub(super) fn has_groups(&self) -> bool {
        self.flows(MessageDirection::Down).iter().any(|flow| flow.delivery.group.is_some())
    }

    /// Returns whether the run cannot finish without reading the reply queue.
    pub(super) fn needs_reply_queue(&self) -> bool {
        let [down, up] = &self.flows;
        let is_answered = |flow: &Flow| flow.delivery.reply.is_some() || flow.delivery.expiry.is_some();
        self.external.is_none() && (!up.is_empty() || down.iter().any(is_answered))
    }

    /// Returns the number of scheduled messages, which excludes replies.
    pub(super) fn scheduled(&self, way: MessageDirection) -> u64 {
        self.flows(way).iter().map(|flow| flow.due_by(self.shard, f64::MAX)).sum()
    }

    /// Returns a message's name in reports.
    pub(super) fn message_name(&self, (stream, sequence): Id) -> String {
        let (Some(_), Ok(device)) = (&self.scenario, self.device_id(stream.device)) else {
            return format!("{stream}/{sequence}");
        };
        match (stream.way, self.down_flow(stream.queue)) {
            (MessageDirection::Down, Some(flow)) => format!("down/{device}/{}/{sequence}", flow.queue),
            (_, Some(flow)) => format!("up/{device}/reply to {}/{sequence}", flow.queue),
            (_, None) => {
                let sends = self.flows(stream.way).iter().filter(|flow| flow.turn(stream.device).is_some());
                match sends.take_while(|flow| flow.number <= stream.queue).count() {
                    0 => format!("up/{device}/reply/{sequence}"),
                    nth => format!("up/{device}/send {nth}/{sequence}"),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::schedule::Stage;
    use super::*;

    #[test]
    fn shards_divide_the_messages_of_a_flow() {
        let flow = Flow {
            way: MessageDirection::Down,
            number: 1,
            queue: QName::BLANK,
            devices: vec![5..12, 20..21],
            schedule: Schedule::Every { interval: 3.0, stages: vec![Stage::constant(0.0..10.0)] },
            content: Content::generated(0),
            delivery: Delivery::default(),
        };
        for count in 1..=9 {
            let mut total = 0;
            for shard in (1..=count).map(|number| Shard { number, count }) {
                let is_due = |device, sequence| flow.due(device, sequence).is_some_and(|due| due <= 4.5);
                let due =
                    flow.members(shard).map(|device| (1..9).filter(|n| is_due(device, *n)).count() as u64);
                assert_eq!(flow.due_by(shard, 4.5), due.sum::<u64>());
                total += flow.members(shard).map(|device| flow.count_for(device)).sum::<u64>();
            }
            assert_eq!(total, 23 + 3);
        }
    }
}
