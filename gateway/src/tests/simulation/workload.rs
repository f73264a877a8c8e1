//! The messages of a run. Each has a number, and a tag with that number at the start of its data.

use std::time::Duration;

use bytes::Bytes;
use mq_wire::ReportOptions;

use super::context::{chance, pick, random_below, random_duration};
use super::feature::Feature::*;
use super::scenario::{
    GROUP_MEMBERS, MEMBERS, Protocol, REMOVED_DEVICE, ROAMING_DEVICE, Scenario, SecondaryHttp, TILLS,
    TILLS_KEY,
};
use super::world::FAULT_PERIOD;

const TAG: &[u8] = b"<message ";
const TAG_DIGITS: usize = 4;
/// The bytes that [`ExitAction::AppendSuffix`] appends to the data.
pub(super) const SUFFIX: &[u8] = b" changed";
/// The expiry that an exit sets.
pub(super) const EXIT_EXPIRY: Duration = Duration::from_secs(5);
/// An attempt count that lasts until the operator repairs the cause.
pub(super) const ALWAYS: u32 = u32::MAX;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Route {
    ToDevice(usize),
    #[default]
    ToClass,
    ToGroup,
    /// To the group whose members change. All its messages are versions of one.
    ToTills,
    /// To the devices that never connect.
    ToCrowd,
    FromDevice {
        device: usize,
        over_http: bool,
        to_unknown_queue: bool,
    },
}

/// The scripted exit's action on a message. A count is the number of attempts to which the action applies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum ExitAction {
    #[default]
    Pass,
    Refuse(u32),
    Fail(u32),
    /// Exceeds its time limit.
    Stall(u32),
    /// Runs slowly, but within its time limit.
    Delay,
    StopSource(u32),
    AppendSuffix,
    SetExpiry,
    SetPriority(i32),
    Redirect(usize),
    Retry(u32),
    /// Asks for a retry every time. Nobody repairs the cause.
    RetryForever,
    /// Makes the descriptor one that MQ refuses, which matters once the message becomes a dead letter.
    Invalidate,
    /// Discards the message, and emits this many of the following ones.
    Split(usize),
    /// Passes the message, and also emits the following one.
    Emit,
}

/// A device's reaction to a message. A reaction that its protocol cannot express becomes `Store`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Reaction {
    #[default]
    Store,
    /// Releases the message this many times, and then stores it.
    Release(u32),
    Reject,
    /// The firmware crashes whenever it has read the message.
    Crash,
    /// An MQTT client never acknowledges the message, and soon leaves with DISCONNECT.
    Ignore,
}

/// A reason why MQ refuses a device's put.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Defect {
    RequestWithoutReplyQueue,
    InvalidType,
    /// The format names an MQRFH2, but the data has none.
    MissingHeader,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Message {
    pub(super) number: usize,
    pub(super) route: Route,
    /// The time at which the sender first tries to put the message.
    pub(super) due: Duration,
    pub(super) filler_bytes: usize,
    pub(super) priority: i32,
    pub(super) expiry: Option<Duration>,
    pub(super) report: ReportOptions,
    pub(super) has_unknown_reply_queue: bool,
    pub(super) is_non_persistent: bool,
    pub(super) has_property: bool,
    /// The earlier message whose property it repeats, which is the key of `deduplicate`.
    pub(super) duplicates: Option<usize>,
    /// The key that the exit `claim` takes for a device's put. Not every protocol has properties.
    pub(super) put_key: Option<usize>,
    pub(super) is_grouped: bool,
    /// The value of `mqe_replace`.
    pub(super) key: Option<i32>,
    pub(super) wants_summary: bool,
    pub(super) not_before: Option<Duration>,
    /// The seconds that a device has for its result, if one is requested.
    pub(super) result_seconds: Option<i32>,
    /// Whether no device can apply it.
    pub(super) is_bad: bool,
    pub(super) is_retained: bool,
    /// Whether it goes to the class first, and then to half of the group.
    pub(super) has_waves: bool,
    /// A message that the sender cancels right after it has put this one.
    pub(super) cancels: Option<usize>,
    pub(super) exit: ExitAction,
    /// Whether an exit emits the message, instead of a sender putting it.
    pub(super) is_emitted: bool,
    /// Whether the operator may send the message, once, instead of an application.
    pub(super) is_from_operator: bool,
    /// Whether its address has [`MISSPELT_NAME`](super::scenario::MISSPELT_NAME) for the unknown device.
    pub(super) is_misspelt: bool,
    pub(super) reaction: Reaction,
    pub(super) defect: Option<Defect>,
    /// Whether a device puts the message to a queue that never allows puts.
    pub(super) is_for_closed_queue: bool,
}

impl Message {
    /// Returns whether the message is for the queue SETTINGS instead of ORDERS. With templates, an MQTT device
    /// subscribes to that queue's topics late.
    pub(super) fn is_setting(&self) -> bool {
        self.has_property && self.key.is_none()
    }

    pub(super) fn property(&self) -> Option<i32> {
        self.has_property.then(|| self.duplicates.unwrap_or(self.number) as i32)
    }

    /// Returns whether the message is refused for a temporary reason that never ends.
    pub(super) fn is_blocker(&self) -> bool {
        self.exit == ExitAction::RetryForever || self.is_for_closed_queue
    }

    /// Returns whether the gateway keeps the message outside any queue.
    pub(super) fn is_kept(&self) -> bool {
        self.not_before.is_some() || self.is_retained || self.has_waves
    }

    /// Returns the device that puts the message, if any.
    pub(super) fn sender(&self) -> Option<usize> {
        match self.route {
            Route::FromDevice { device, .. } => Some(device),
            _ => None,
        }
    }

    /// Returns the data as its sender puts it.
    pub(super) fn data(&self) -> Bytes {
        let mut data = [TAG, format!("{:0TAG_DIGITS$}>", self.number).as_bytes()].concat();
        // A period of 23 bytes exposes parts that are swapped or repeated.
        let period: Vec<u8> = (0..23).map(|at| b'a' + ((self.number + at) % 26) as u8).collect();
        data.extend_from_slice(&period.repeat(self.filler_bytes / 23 + 1)[..self.filler_bytes]);
        data.into()
    }

    pub(super) fn data_bytes(&self) -> usize {
        TAG.len() + TAG_DIGITS + 1 + self.filler_bytes
    }

    /// Returns the data after the exits.
    pub(super) fn changed_data(&self) -> Bytes {
        let suffix = if self.exit == ExitAction::AppendSuffix { SUFFIX } else { b"" };
        [&self.data()[..], suffix].concat().into()
    }

    /// Returns the devices that should receive the message. The crowd is not among them.
    pub(super) fn recipients(&self) -> std::ops::Range<usize> {
        match (self.route, self.exit) {
            (Route::FromDevice { .. } | Route::ToCrowd, _) | (_, ExitAction::Split(_)) => 0..0,
            (_, ExitAction::Redirect(device)) | (Route::ToDevice(device), _) => device..device + 1,
            (Route::ToClass, _) => 0..MEMBERS,
            (Route::ToGroup, _) => GROUP_MEMBERS,
            (Route::ToTills, _) => TILLS,
        }
    }
}

/// Finds a tag after any headers. Returns the message's number and the bytes from the tag on.
pub(super) fn find_tag(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let tagged = &bytes[bytes.windows(TAG.len()).take(2_048).position(|window| window == TAG)?..];
    let digits = tagged.get(TAG.len()..TAG.len() + TAG_DIGITS)?;
    Some((str::from_utf8(digits).ok()?.parse().ok()?, tagged))
}

/// Returns the messages in the order in which their senders put them.
pub(super) fn generate(scenario: &Scenario) -> Vec<Message> {
    let mut messages: Vec<Message> = Vec::new();
    let series = if scenario.has(Scheduling) { 2 } else { 0 };
    for _ in 0..series {
        add_scheduled_series(scenario, &mut messages);
    }
    // Bursts put several messages for one device into one batch.
    for _ in 2 * series..8 + random_below(12) {
        let (due, favourite) = (random_duration(FAULT_PERIOD.as_millis() as u64), recipient(scenario));
        for _ in 0..=random_below(8) {
            let route = if chance(60) { favourite } else { recipient(scenario) };
            let not_before = random_schedule(scenario, due);
            messages.push(Message { route, due, not_before, ..random_device_message(scenario) });
            if scenario.has(ExitSplits) && chance(12) {
                add_split(scenario, due, &mut messages);
            } else if scenario.has(ExitSplits) && scenario.has(LetterRetries) && chance(15) {
                add_companion(&mut messages);
            }
        }
    }
    for (device, plan) in scenario.devices.iter().enumerate() {
        for _ in 0..random_below(4) {
            let due = random_duration(FAULT_PERIOD.as_millis() as u64);
            for _ in 0..=random_below(3) {
                let over_http =
                    plan.protocol == Protocol::Http || plan.secondary_http != SecondaryHttp::No && chance(50);
                let route = Route::FromDevice { device, over_http, to_unknown_queue: chance(5) };
                let defects = [Defect::RequestWithoutReplyQueue, Defect::InvalidType, Defect::MissingHeader];
                let has_descriptor = over_http || plan.protocol == Protocol::Native;
                let is_invalid = scenario.has(InvalidMessages) && has_descriptor && chance(15);
                messages.push(Message {
                    route,
                    due,
                    defect: is_invalid.then(|| pick(&defects)),
                    exit: exit_action(scenario, false),
                    is_for_closed_queue: scenario.has(Blockers) && chance(5),
                    ..Message::default()
                });
            }
        }
    }
    for _ in 0..if scenario.has(OperatorSends) { 8 } else { 0 } {
        let (route, due) = (recipient(scenario), random_duration(FAULT_PERIOD.as_millis() as u64));
        let Message { priority, has_property, exit, reaction, .. } = random_device_message(scenario);
        messages.push(Message {
            route,
            due,
            priority,
            has_property,
            exit,
            reaction,
            is_from_operator: true,
            ..Message::default()
        });
    }
    if scenario.has(Backlog) {
        add_backlog(scenario, &mut messages);
    }
    if scenario.has(CurrentMessages) || scenario.has(Rollouts) {
        messages.extend((0..2 + random_below(4)).map(|_| random_version(scenario)));
    }
    messages.sort_by_key(|message| message.due);
    for (number, message) in messages.iter_mut().enumerate() {
        message.number = number;
        message.filler_bytes += random_below(200) as usize;
        let cancels = scenario.has(Cancellations) && chance(12);
        message.cancels = cancels.then(|| number.saturating_sub(random_below(6) as usize));
    }
    // The crowd's messages keep their sizes, so that they fit within the gateway's limit.
    let mut others: Vec<_> = messages.iter_mut().filter(|message| message.route != Route::ToCrowd).collect();
    let count = others.len() as u64;
    for _ in 0..if scenario.has(LargeMessages) { 3 } else { 0 } {
        others[random_below(count) as usize].filler_bytes = 20_000 + random_below(20_000) as usize;
    }
    if scenario.has(TightMemory) {
        // Create a burst in which no two messages fit in the budget together.
        let burst = &mut others[random_below(count) as usize..];
        let due = burst[0].due;
        for message in burst.iter_mut().take(6) {
            message.due = due;
            message.filler_bytes = 500_000 + random_below(100_000) as usize;
        }
    }
    if scenario.has(BodyFiles) {
        others[random_below(count) as usize].filler_bytes = store::BODY_FILE_BYTES + 1;
    }
    if scenario.has(PoisonMessages) {
        others[random_below(count) as usize].reaction = Reaction::Crash;
    }
    for _ in 0..if scenario.has(Ignoring) { 2 } else { 0 } {
        others[random_below(count) as usize].reaction = Reaction::Ignore;
    }
    messages
}

/// Adds messages that stay for the crowd, between large ones that are soon delivered. Their records share segments,
/// but differ in size and lifetime by orders of magnitude.
fn add_backlog(scenario: &Scenario, messages: &mut Vec<Message>) {
    let segment_bytes = scenario.segment_bytes as usize;
    for round in 0..8 + random_below(12) {
        let due = random_duration(FAULT_PERIOD.as_millis() as u64);
        let expiry = pick(&[None, None, None, Some(2), Some(20), Some(3_600)]).map(Duration::from_secs);
        let filler_bytes = if round == 0 { 30_000 } else { 0 };
        messages.push(Message { route: Route::ToCrowd, due, expiry, filler_bytes, ..Message::default() });
        let route = Route::ToDevice(random_below(scenario.devices.len() as u64) as usize);
        let filler_bytes = pick(&[segment_bytes / 4, segment_bytes / 2, segment_bytes]).min(100_000);
        let filler_bytes = if round == 1 { segment_bytes } else { filler_bytes };
        messages.push(Message { route, due, filler_bytes, ..Message::default() });
    }
}

/// Adds a message that the exit discards, and the parts that it emits instead.
fn add_split(scenario: &Scenario, due: Duration, messages: &mut Vec<Message>) {
    let count = random_below(4) as usize;
    let (route, exit) = (Route::ToDevice(0), ExitAction::Split(count));
    messages.push(Message { route, due, exit, report: report_options(), ..Message::default() });
    for _ in 0..count {
        let Message { report, has_property, reaction, .. } = random_device_message(scenario);
        let route = recipient(scenario);
        messages.push(Message {
            route,
            due,
            report,
            has_property,
            reaction,
            is_emitted: true,
            ..Message::default()
        });
    }
}

/// Makes the exit emit a message to another device for the last one.
fn add_companion(messages: &mut Vec<Message>) {
    let original = messages.last_mut().unwrap();
    original.exit = ExitAction::Emit;
    let device = (0..REMOVED_DEVICE).find(|device| !original.recipients().contains(device)).unwrap();
    let Message { due, priority, .. } = *original;
    messages.push(Message {
        route: Route::ToDevice(device),
        due,
        priority,
        is_emitted: true,
        ..Message::default()
    });
}

/// Adds messages for one device that become due together or close together in any order, and puts that follow a due time closely.
fn add_scheduled_series(scenario: &Scenario, messages: &mut Vec<Message>) {
    let favourite =
        if scenario.has(Moves) && chance(50) { Route::ToDevice(ROAMING_DEVICE) } else { recipient(scenario) };
    // The series must pass the source before a refused message blocks it.
    let due = if scenario.has(DueWhileFull) { Duration::ZERO } else { random_duration(18_000) };
    let (spread_ms, step_ms) = pick(&[(300, 100), (1_000, 1), (3_000, 1)]);
    let first = due + Duration::from_secs(1) + random_duration(7_000);
    for _ in 0..6 {
        let route = if chance(80) { favourite } else { recipient(scenario) };
        let at =
            first + Duration::from_millis(random_duration(spread_ms).as_millis() as u64 / step_ms * step_ms);
        let message =
            if scenario.has(DueWhileFull) { Message::default() } else { random_device_message(scenario) };
        messages.push(Message { route, due, not_before: Some(at), priority: 0, ..message });
        if chance(40) {
            let due = at + random_duration(pick(&[60, 1_000]));
            // After an outage, the operator is faster than any source.
            messages.push(Message { route, due, is_from_operator: chance(40), ..Message::default() });
        }
    }
}

fn random_schedule(scenario: &Scenario, due: Duration) -> Option<Duration> {
    (scenario.has(Scheduling) && chance(15)).then(|| due + random_duration(15_000))
}

fn random_version(scenario: &Scenario) -> Message {
    let due = random_duration(FAULT_PERIOD.as_millis() as u64);
    let message = random_device_message(scenario);
    Message {
        route: Route::ToTills,
        due,
        key: Some(TILLS_KEY),
        is_grouped: false,
        wants_summary: chance(60),
        not_before: random_schedule(scenario, due),
        result_seconds: (scenario.has(Results) && chance(80)).then(|| pick(&[3, 40])),
        is_retained: scenario.has(CurrentMessages) && chance(85),
        has_waves: scenario.has(Rollouts) && chance(60),
        exit: if let ExitAction::Redirect(_) = message.exit { ExitAction::Pass } else { message.exit },
        ..message
    }
}

fn recipient(scenario: &Scenario) -> Route {
    match random_below(8) {
        0 if scenario.has(ClassMessages) => Route::ToClass,
        1 if scenario.has(RemovedDevice) => Route::ToDevice(REMOVED_DEVICE),
        2 if scenario.has(GroupMessages) => Route::ToGroup,
        3 if scenario.has(GroupMessages) && scenario.has(LetterRetries) => Route::ToGroup,
        _ => Route::ToDevice(random_below(scenario.devices.len() as u64) as usize),
    }
}

fn random_device_message(scenario: &Scenario) -> Message {
    let sometimes = |feature, percent| scenario.has(feature) && chance(percent);
    let reaction = match () {
        () if sometimes(Rejections, 10) => Reaction::Reject,
        () if sometimes(Releases, 10) => Reaction::Release(pick(&[1, 2, ALWAYS])),
        () => Reaction::Store,
    };
    let is_grouped = sometimes(Groups, 20);
    Message {
        priority: if sometimes(Priorities, 60) { pick(&[1, 5, 9]) } else { 0 },
        expiry: sometimes(Expiry, 30).then(|| Duration::from_millis(100 * pick(&[1, 3, 10, 30, 100]))),
        report: if sometimes(Reports, 70) { report_options() } else { ReportOptions::empty() },
        has_unknown_reply_queue: sometimes(UnknownReplyQueue, 20),
        is_non_persistent: sometimes(NonPersistent, 20),
        has_property: sometimes(Properties, 50),
        is_grouped,
        key: (sometimes(Replacements, 50) && !is_grouped).then(|| pick(&[1, 2])),
        wants_summary: sometimes(Cancellations, 50) || sometimes(Replacements, 20),
        result_seconds: sometimes(Results, 30).then(|| pick(&[3, 40])),
        is_bad: sometimes(Results, 25),
        exit: exit_action(scenario, true),
        reaction,
        ..Message::default()
    }
}

fn report_options() -> ReportOptions {
    use ReportOptions as R;
    let reports = [
        [R::COA, R::COA_WITH_DATA, R::COA_WITH_FULL_DATA],
        [R::COD, R::COD_WITH_DATA, R::COD_WITH_FULL_DATA],
        [R::EXPIRATION, R::EXPIRATION_WITH_DATA, R::EXPIRATION_WITH_FULL_DATA],
        [R::EXCEPTION, R::EXCEPTION_WITH_DATA, R::EXCEPTION_WITH_FULL_DATA],
    ];
    let flags = [
        (R::DISCARD_MSG, 40),
        (R::PASS_MSG_ID, 20),
        (R::PASS_CORREL_ID, 20),
        (R::PASS_DISCARD_AND_EXPIRY, 15),
    ];
    let reports = reports.iter().filter(|_| chance(65)).map(|forms| pick(forms));
    reports.chain(flags.iter().filter(|(_, percent)| chance(*percent)).map(|(flag, _)| *flag)).collect()
}

fn exit_action(scenario: &Scenario, is_to_device: bool) -> ExitAction {
    let attempts = pick(&[1, 1, 2, ALWAYS]);
    match random_below(40) {
        0..=4 if scenario.has(ExitRefuses) => ExitAction::Refuse(attempts),
        5..=6 if scenario.has(ExitFails) => ExitAction::Fail(attempts),
        7 if scenario.has(ExitStalls) => ExitAction::Stall(attempts),
        8..=11 if scenario.has(ExitStalls) => ExitAction::Delay,
        12..=13 if scenario.has(ExitStopsSource) => ExitAction::StopSource(1),
        14..=17 if scenario.has(ExitChanges) => ExitAction::AppendSuffix,
        18..=23 if scenario.has(ExitChanges) && is_to_device => pick(&[
            ExitAction::SetExpiry,
            ExitAction::SetPriority(7),
            ExitAction::Redirect(random_below(scenario.devices.len() as u64) as usize),
        ]),
        24..=27 if scenario.has(ExitRetries) => ExitAction::Retry(attempts),
        28..=31 if scenario.has(ExitSplits) && !is_to_device => ExitAction::Split(0),
        32..=35 if scenario.has(InvalidMessages) && is_to_device => ExitAction::Invalidate,
        36 if scenario.has(Blockers) => ExitAction::RetryForever,
        _ if scenario.has(ExitChanges) && scenario.has(LetterRetries) && chance(50) => {
            ExitAction::AppendSuffix
        }
        _ => ExitAction::Pass,
    }
}
