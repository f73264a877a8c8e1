//! The model: checks the history of a run against the manual's guarantees. It shares no code with the
//! services.
//!
//! 1. Every accepted message has exactly one accounted outcome for each recipient, and a cause for it.
//! 2. Messages arrive in order.
//! 3. Every requested report arrives once, or is counted as dropped.
//! 4. Nothing is acknowledged before it is durable.
//! 5. Each device's presence events form an unbroken chain.
//! 6. Delivery records agree with the devices, and a copy is withdrawn only for a cause.
//! 7. A message is refused permanently, or set aside, only if it could never succeed or the operator chose to.
//! 8. Nothing is delivered before its time or its wave, every member gets the last version, and the recorded results are
//!    those that the devices reported.
//! 9. An exit's state is committed once with each accepted message, never with a refused one, and loses no update.
//! 10. However a message returns, each exit changes it once, and nothing that an exit emitted is repeated.
//! 11. A scheduled message counts as put at its due time, and until then belongs to its device's backlog.
//! 12. Of two messages with one key, a device gets at most one, and neither is discarded for one that did not arrive.
//! 13. A till ends on the version that it should have or is named, goes back only on request, gets none that was stopped,
//!     and is counted once.
//!
//! `world` checks that everything drains. Applications and devices check each message's content when they
//! receive it.

mod blocked;
mod causes;
mod duplicates;
mod excuses;
mod order;
mod outcome;
mod presence;
mod records;
mod releases;
mod scheduled;
mod state;
#[cfg(test)]
mod tests;
mod timeline;
mod versions;

use mq_wire::Reason;

pub(super) use excuses::Excuses;
use timeline::Timeline;

use super::feature::Feature;
use super::history::{Entry, Event, ReportKind};
use super::scenario::{CROWD, Device, Scenario, Session};
use super::workload::{ExitAction, Message, Route};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Violation {
    /// The messages whose history explains the violation.
    pub(super) messages: Vec<usize>,
    pub(super) text: String,
}

/// The services' counters of outcomes that no application sees.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Counters {
    pub(super) reports_dropped: u64,
    pub(super) purged: u64,
    pub(super) displaced: u64,
    pub(super) forced: u64,
    pub(super) expired: u64,
    pub(super) delivered: u64,
    /// The copies that wait for the crowd.
    pub(super) crowd_copies: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::enum_variant_names, reason = "the usual names of the guarantees")]
enum Guarantee {
    AtMostOnce,
    AtLeastOnce,
    ExactlyOnce,
}

struct Model<'a> {
    scenario: &'a Scenario,
    history: &'a [Entry],
    /// The events of each message.
    events: Vec<Vec<&'a Event>>,
    /// The same events with their times.
    entries: Vec<Vec<&'a Entry>>,
    /// The entries that concern no single message.
    global: Vec<&'a Entry>,
    timelines: Vec<Timeline>,
    violations: Vec<Violation>,
}

pub(super) fn check(
    scenario: &Scenario,
    history: &[Entry],
    counters: Counters,
    excuses: &mut Excuses,
) -> Vec<Violation> {
    let observed = history.iter().filter_map(|entry| match &entry.event {
        Event::Violation(text) | Event::Mismatch(text) => {
            Some(Violation { messages: Vec::from_iter(entry.message), text: text.clone() })
        }
        _ => None,
    });
    let mut model = Model::new(scenario, history);
    model.check_durability();
    model.check_order();
    model.check_discards();
    model.check_duplicates();
    model.check_duplicate_puts();
    model.check_releases();
    model.check_versions();
    model.check_presence();
    let observed: Vec<_> = observed.collect();
    // A run that has stopped early has messages without an outcome.
    if !history.iter().any(|entry| matches!(entry.event, Event::Violation(_))) {
        model.check_device_puts();
        model.check_refused_splits();
        model.check_outcomes(counters);
        model.check_records();
        model.check_results();
        model.check_scheduled();
        model.check_backlog(counters);
        model.check_state();
        model.count_excuses(excuses);
    }
    [observed, model.violations].concat()
}

impl<'a> Model<'a> {
    fn new(scenario: &'a Scenario, history: &'a [Entry]) -> Self {
        let mut entries = vec![Vec::new(); scenario.messages.len()];
        let mut global = Vec::new();
        for entry in history.iter().filter(|entry| !matches!(entry.event, Event::Note(_) | Event::Recounted))
        {
            match entry.message {
                Some(number) => entries[number].push(entry),
                None => global.push(entry),
            }
        }
        let events = entries.iter().map(|own| own.iter().map(|entry| &entry.event).collect()).collect();

        let mut model = Self {
            scenario,
            history,
            events,
            entries,
            global,
            timelines: Vec::new(),
            violations: Vec::new(),
        };
        for message in &scenario.messages {
            let original = &model.entries[model.original(message).number];
            model.timelines.push(Timeline::new(message, &model.entries[message.number], original));
        }
        model
    }

    fn require(&mut self, message: &Message, condition: bool, text: impl Into<String>) {
        if !condition {
            self.violations.push(Violation { messages: vec![message.number], text: text.into() });
        }
    }

    fn count(&self, message: &Message, event: &Event) -> usize {
        self.events[message.number].iter().filter(|other| **other == event).count()
    }

    fn has_event(&self, message: &Message, matches: impl Fn(&Event) -> bool) -> bool {
        self.events[message.number].iter().any(|event| matches(event))
    }

    /// Returns the guarantee of a device's main protocol. HTTP is always exactly once.
    fn guarantee(&self, device: usize) -> Guarantee {
        match self.scenario.devices.get(device).and_then(Device::mqtt) {
            Some(client) if client.qos == 0 => Guarantee::AtMostOnce,
            Some(client) if client.qos == 1 || client.session != Session::Persistent => {
                Guarantee::AtLeastOnce
            }
            _ => Guarantee::ExactlyOnce,
        }
    }

    /// Returns the guarantee for deliveries to a device. A message that is unsettled over HTTP is delivered
    /// again over the native protocol.
    fn delivery_guarantee(&self, device: usize) -> Guarantee {
        match self.scenario.devices.get(device) {
            Some(plan) if plan.has_two_receivers() && plan.mqtt().is_none() => Guarantee::AtLeastOnce,
            _ => self.guarantee(device),
        }
    }

    fn check_durability(&mut self) {
        for message in self.scenario.messages.iter().filter(|message| !message.is_non_persistent) {
            // A put that an exit discards is never stored.
            if matches!((message.route, message.exit), (Route::FromDevice { .. }, ExitAction::Split(_)))
                || self.count(message, &Event::FoundDuplicate) > 0
            {
                continue;
            }
            let is_written = |event: &&&Event| matches!(event, Event::Written { .. });
            let first = self.events[message.number]
                .iter()
                .find(|event| is_written(event) || ***event == Event::Accepted);
            self.require(
                message,
                first != Some(&&Event::Accepted),
                "it was acknowledged before it was durable",
            );
        }
    }

    fn check_discards(&mut self) {
        for message in
            self.scenario.messages.iter().filter(|message| matches!(message.exit, ExitAction::Split(_)))
        {
            let has_arrived = self.events[message.number].iter().any(|event| match event {
                Event::Report(ReportKind::Exception) if self.returns(message) > 0 => false,
                // `check_device_puts` checks the dead letters of puts that never reached the exit.
                Event::DeadLetter { .. } | Event::Report(_) => {
                    message.sender().is_none() && !self.is_refused_whole(message)
                }
                _ => matches!(event, Event::Read { .. } | Event::Retrieved),
            });
            self.require(message, !has_arrived, "an exit discarded it, but it has another outcome");
        }
    }

    /// Checks that the crowd still has a copy of each message that nothing could have removed, and no others.
    fn check_backlog(&mut self, counters: Counters) {
        let mut copies = 0..=0;
        for message in self.scenario.messages.iter().filter(|message| message.route == Route::ToCrowd) {
            let may_be_refused = self.may_be_discarded_when_refused(message)
                || self.meets_purge(message, None)
                || self.has_event(message, |event| matches!(event, Event::DeadLetter { .. }));
            let may_be_gone = self.may_expire(message)
                || may_be_refused && self.may_fill_gateway(message) && !self.scenario.has(Feature::FleetRule)
                || self.was_set_aside_early(message)
                || self.count(message, &Event::CancelRequested) > 0;
            copies = copies.start() + if may_be_gone { 0 } else { CROWD }..=copies.end() + CROWD;
        }
        if !copies.contains(&counters.crowd_copies) {
            let text = format!("the crowd has {} copies, not {copies:?}", counters.crowd_copies);
            self.violations.push(Violation { messages: Vec::new(), text });
        }
    }

    fn check_device_puts(&mut self) {
        for message in &self.scenario.messages {
            let Route::FromDevice { device, over_http, to_unknown_queue } = message.route else { continue };
            let guarantee = if over_http { Guarantee::ExactlyOnce } else { self.guarantee(device) };
            let dead_letters = self.events[message.number]
                .iter()
                .filter(|event| matches!(event, Event::DeadLetter { .. }))
                .count();
            let (accepted, refused) =
                (self.count(message, &Event::Accepted), self.count(message, &Event::Refused));
            let copies = self.count(message, &Event::Retrieved) + dead_letters;

            self.require(
                message,
                self.may_refuse_put(message) || refused + dead_letters == 0,
                "the put was refused without a cause",
            );
            // A put that is set aside, or refused after its acknowledgement, is parked if the dead-letter queue refuses it.
            // The letter of one that is too long for the outbox is too long as well.
            let has_refused_letter = to_unknown_queue && self.scenario.has(Feature::BlockedDeadLetterQueue)
                || self.scenario.has(Feature::Sharding) && self.exceeds_outbox(message);
            let may_be_purged = self.may_be_set_aside(message) && self.meets_purge(message, None)
                || has_refused_letter
                    && super::history::is_deleted_by_park_purge(self.history, message.number);
            let is_discarded =
                message.exit == ExitAction::Split(0) || may_be_purged || self.may_be_duplicate_put(message);
            self.require(
                message,
                accepted == 0 || copies > 0 || is_discarded,
                "the put was acknowledged, but is lost",
            );
            if guarantee != Guarantee::AtLeastOnce {
                self.require(message, copies <= 1, format!("the put arrived {copies} times"));
                self.require(
                    message,
                    refused == 0 || accepted + copies == 0,
                    "the put was both refused and accepted",
                );
            }
        }
    }

    fn may_refuse_put(&self, message: &Message) -> bool {
        let Route::FromDevice { device, over_http, to_unknown_queue } = message.route else { return false };
        // A QoS 0 publication does not wait for a full queue, for exits that an earlier put has stopped, or beside a put that
        // waits for the outcome of its duplicate.
        let stopped_exits = Event::DeadLetter { device: None, reason: Reason::Q_MGR_QUIESCING };
        let life = self.timeline(message).life;
        let mut earlier = self.history.iter().take_while(|entry| entry.at <= life.end);
        let has_key = |put: &Message| {
            put.put_key.is_some()
                && put.due <= life.end
                && matches!(put.route, Route::FromDevice { device: own, .. } if own == device)
        };
        // A put that has waited for five seconds for a key of the exits' state is retried, like one that an exit holds.
        let has_waited_for_key = |put: &Message| {
            let calls = self.entries[put.number].iter().filter(|entry| entry.event == Event::ExitCalled);
            let times = Vec::from_iter(calls.map(|entry| entry.at).filter(|at| *at <= life.end));
            put.sender() == Some(device)
                && self.scenario.has(Feature::ExitState)
                && times.windows(2).any(|pair| (pair[1] - pair[0]).as_millis() >= 4_900)
        };
        let was_blocked = self.count(message, &stopped_exits) > 0
            && (earlier.any(|entry| matches!(entry.event, Event::StoppedByExit | Event::RetriedByExit))
                || self.scenario.messages.iter().any(|put| has_key(put) || has_waited_for_key(put)));
        let may_be_full = || {
            self.scenario.has_small_outbox()
                || self.scenario.may_roam(device) && self.scenario.has(Feature::BlockedPutQueue)
                || self.applied_in(life, &Event::PutQueueBlocked, &Event::PutQueueUnblocked)
                || self.has_full_disk_in(life)
        };

        to_unknown_queue
            || message.defect.is_some()
            || self.exceeds_outbox(message)
            || self.may_exceed_retry_limit(message)
            || self.may_be_set_aside(message)
            || self.count(message, &Event::StoppedByExit) > 0
            || !over_http && self.guarantee(device) == Guarantee::AtMostOnce && (was_blocked || may_be_full())
    }
}
