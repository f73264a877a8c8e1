//! The outcome of a message at each of its devices.

use std::str::FromStr;

use mq_wire::MsgId;
use mqe::area::{CopyCounts, CopyState, DeliveryView, ResultState};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::pattern;
use super::rollout::{ResultsReport, RolloutReport, WaveReport};

/// The maximum number of addresses that a report names.
const ADDRESSES_MAX: usize = 10;
/// The states before `finished`. Where the members differ, the earliest applies.
const UNFINISHED_STATES: [&str; 6] =
    ["scheduled", "paused", "rolling-out", "copying", "cancelling", "pending"];

/// The progress of a message.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct DeliveryReport {
    /// MsgId, in hexadecimal.
    pub(crate) message_id: String,
    /// `QUEUE%/group` or `QUEUE%DEVICE`. If the MsgId was used for several, up to 10 are separated by commas.
    pub(crate) address: String,
    /// The sender's UserIdentifier.
    pub(crate) user: String,
    /// Value of the property `mqe_replace`.
    pub(crate) replace_key: Option<String>,
    /// `scheduled`, `paused` or `rolling-out` while copies are yet to be released; `copying` or `cancelling` while the counts
    /// are incomplete; `pending` while a copy has no outcome or result; or `finished`.
    pub(crate) state: String,
    /// Whether the message was cancelled.
    pub(crate) is_cancelled: bool,
    /// Time the gateway accepted it, in Unix milliseconds.
    pub(crate) arrived_ms: u64,
    /// Time the last copy got its outcome, in Unix milliseconds.
    pub(crate) finished_ms: Option<u64>,
    /// Number of copies: the sum of `counts`.
    pub(crate) copies: u64,
    /// Copies by state.
    pub(crate) counts: DeliveryCounts,
    /// Whether the message has no record, so that this is from the message history, which a crash can leave incomplete.
    pub(crate) from_history: bool,
    /// The number of waiting copies that a move holds at this gateway.
    #[serde(skip)]
    pub(crate) moving: u64,
    /// Whether copies are being made.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_copying: bool,
    /// Whether it is its group's current message, which new members get.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_current: bool,
    /// Value of the property `mqe_not_before`, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) not_before_ms: Option<u64>,
    /// The devices' results, if the message has the property `mqe_result`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) results: Option<ResultsReport>,
    /// Its rollout, if it has the property `mqe_waves`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rollout: Option<RolloutReport>,
    /// The waves of that rollout.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) waves: Vec<WaveReport>,
}

/// The number of copies in each state.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct DeliveryCounts {
    /// The device does not have it yet.
    pub(crate) waiting: u64,
    /// It was sent, and the device may have it.
    pub(crate) in_doubt: u64,
    /// The device has confirmed it, or it was sent at QoS 0.
    pub(crate) delivered: u64,
    /// It expired.
    pub(crate) expired: u64,
    /// A newer message took its place.
    pub(crate) replaced: u64,
    /// The sender or an operator withdrew it.
    pub(crate) cancelled: u64,
    /// It became a dead letter.
    pub(crate) dead_lettered: u64,
    /// It went to the device's new gateway.
    pub(crate) moved: u64,
    /// An operator deleted it, or a limit displaced it.
    pub(crate) discarded: u64,
}

impl DeliveryCounts {
    /// Returns the counts in the order of [`CopyState::ALL`].
    pub(crate) fn to_array(self) -> [u64; CopyState::ALL.len()] {
        let Self {
            waiting,
            in_doubt,
            delivered,
            expired,
            replaced,
            cancelled,
            dead_lettered,
            moved,
            discarded,
        } = self;
        [waiting, in_doubt, delivered, expired, replaced, cancelled, dead_lettered, moved, discarded]
    }
}

impl DeliveryReport {
    pub(crate) fn new(view: &DeliveryView, counts: CopyCounts) -> Self {
        let state = match view {
            DeliveryView { rollout: Some(rollout), .. } if rollout.pause().is_some() => "paused",
            DeliveryView { is_scheduled: true, .. } => "scheduled",
            DeliveryView { rollout: Some(rollout), .. } if rollout.ending().is_none() => "rolling-out",
            DeliveryView { is_copying: true, .. } => "copying",
            DeliveryView { is_cancelling: true, .. } => "cancelling",
            DeliveryView { finished_ms: None, .. } => "pending",
            _ => "finished",
        };
        Self {
            message_id: view.msg_id.to_string(),
            address: Vec::from_iter(view.addresses.iter().map(|(queue, to)| format!("{queue}%{to}")))
                .join(", "),
            user: view.user.text(),
            replace_key: view.key.as_deref().map(str::to_owned),
            state: state.to_owned(),
            is_cancelled: view.is_cancelled,
            arrived_ms: view.arrived_ms,
            finished_ms: view.finished_ms,
            is_copying: view.is_copying,
            is_current: view.is_current,
            not_before_ms: view.not_before_ms,
            results: view.results.as_ref().map(ResultsReport::new),
            rollout: view.rollout.as_ref().map(RolloutReport::new),
            waves: WaveReport::all(view.rollout.as_ref(), &view.waves),
            ..Self::from_counts(counts)
        }
    }

    pub(crate) fn from_counts(counts: CopyCounts) -> Self {
        Self::default().with_counts(CopyState::ALL.map(|(state, _)| counts[state]))
    }

    /// Adds another member's copies of the same message.
    pub(crate) fn add(&mut self, other: Self) {
        let progress = |state: &str| UNFINISHED_STATES.iter().position(|known| *known == state);
        if progress(&other.state).is_some_and(|theirs| progress(&self.state).is_none_or(|ours| theirs < ours))
        {
            self.state = other.state;
        }
        let mut addresses = Vec::from_iter(self.address.split(", "));
        addresses
            .extend(Vec::from_iter(other.address.split(", ").filter(|address| !addresses.contains(address))));
        self.address = addresses[..addresses.len().min(ADDRESSES_MAX)].join(", ");
        // A member without a copy may only have withdrawn a retained message that all have refused.
        self.is_cancelled = match (self.copies, other.copies) {
            (1.., 0) => self.is_cancelled,
            (0, 1..) => other.is_cancelled,
            _ => self.is_cancelled || other.is_cancelled,
        };
        self.from_history |= other.from_history;
        self.is_copying |= other.is_copying;
        self.is_current |= other.is_current;
        self.not_before_ms = self.not_before_ms.or(other.not_before_ms);
        self.rollout = self.rollout.take().or(other.rollout);
        other.results.into_iter().for_each(|results| self.results.get_or_insert_default().add(results));
        self.waves.resize(self.waves.len().max(other.waves.len()), WaveReport::default());
        self.waves.iter_mut().zip(other.waves).for_each(|(sum, wave)| sum.add(wave));
        self.arrived_ms = self.arrived_ms.min(other.arrived_ms);
        self.finished_ms = self.finished_ms.zip(other.finished_ms).map(|(ours, theirs)| ours.max(theirs));
        let [ours, theirs] = [self.counts, other.counts].map(DeliveryCounts::to_array);
        *self = std::mem::take(self).with_counts(std::array::from_fn(|at| ours[at] + theirs[at]));
    }

    pub(crate) fn add_copy(&mut self, copy: &CopyReport) {
        if let Some(result) = copy.result_state() {
            self.results.get_or_insert_default().add(ResultsReport::of_one(result, copy.text.as_deref()));
        }
        self.is_cancelled |= copy.state == CopyState::Cancelled.name();
        let counts = self.counts.to_array();
        let counts = std::array::from_fn(|at| counts[at] + u64::from(CopyState::ALL[at].1 == copy.state));
        *self = std::mem::take(self).with_counts(counts);
    }

    pub(crate) fn remove_copy(&mut self, copy: &CopyReport) {
        if let Some((results, result)) = self.results.as_mut().zip(copy.result_state()) {
            results.subtract(&ResultsReport::of_one(result, copy.text.as_deref()));
        }
        let counts = self.counts.to_array();
        let counts = std::array::from_fn(|at| {
            counts[at].saturating_sub(u64::from(CopyState::ALL[at].1 == copy.state))
        });
        *self = std::mem::take(self).with_counts(counts);
    }

    pub(crate) fn pause_reason(&self) -> Option<&str> {
        self.rollout.as_ref()?.pause_reason.as_deref()
    }

    /// Returns whether copies of it may yet be released.
    pub(crate) fn is_held(&self) -> bool {
        UNFINISHED_STATES[..3].contains(&&*self.state)
    }

    /// Leaves out the copies that have moved between members, because their new members count them.
    pub(crate) fn without_moved(self) -> Self {
        let counts = DeliveryCounts { moved: 0, ..self.counts };
        self.with_counts(counts.to_array())
    }

    fn with_counts(self, all: [u64; CopyState::ALL.len()]) -> Self {
        let [waiting, in_doubt, delivered, expired, replaced, cancelled, dead_lettered, moved, discarded] =
            all;
        let counts = DeliveryCounts {
            waiting,
            in_doubt,
            delivered,
            expired,
            replaced,
            cancelled,
            dead_lettered,
            moved,
            discarded,
        };
        Self { copies: all.iter().sum(), counts, ..self }
    }
}

/// One device's copy of a message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct CopyReport {
    /// Device name, unless it has been removed. It is `/group` if the message ended before it was copied.
    pub(crate) name: Option<String>,
    /// The id with which the device logs in, if it differs from its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<String>,
    /// One of the keys of `counts`.
    pub(crate) state: String,
    /// `awaited`, `applied`, `failed` or `no_result`, once the device has a message that requests a result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) result: Option<String>,
    /// The text of its failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) text: Option<String>,
}

impl CopyReport {
    pub(crate) fn is_missing(&self) -> bool {
        CopyState::ALL.iter().any(|(state, name)| {
            *name == self.state && CopyFilter::Missing.matches(*state, self.result_state())
        })
    }

    fn result_state(&self) -> Option<ResultState> {
        ResultState::ALL
            .iter()
            .find(|(_, name)| self.result.as_deref() == Some(name))
            .map(|(state, _)| *state)
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct DeliveryQuery {
    /// Lists only the `current` messages, or only the `scheduled` ones.
    pub(crate) only: Option<DeliveryKind>,
    /// The `next` value of the previous page.
    #[schemars(regex(pattern = pattern::PAGE_CURSOR))]
    pub(crate) after: Option<String>,
    /// Maximum number of items, up to the default of 1,000.
    pub(crate) limit: Option<usize>,
}

/// A kind of message to list.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum DeliveryKind {
    /// Those that new members of their groups get.
    Current,
    /// Those that wait for their time.
    Scheduled,
}

impl DeliveryKind {
    pub(crate) fn matches(self, report: &DeliveryReport) -> bool {
        match self {
            Self::Current => report.is_current,
            Self::Scheduled => report.state == "scheduled",
        }
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CopyQuery {
    /// One of the keys of `counts` or a result; `missing` for the copies that were not delivered or have failed; or `too_late` for the copies that a device has or can still get.
    pub(crate) state: Option<String>,
    /// The `next` value of the previous page.
    #[schemars(regex(pattern = pattern::COPY_CURSOR))]
    pub(crate) after: Option<String>,
    /// Maximum number of devices, up to the default of 1,000.
    pub(crate) limit: Option<usize>,
}

/// A selection of copies by their state.
#[derive(Debug, Clone, Copy)]
pub(crate) enum CopyFilter {
    All,
    Missing,
    TooLate,
    Only(CopyState),
    Result(ResultState),
}

#[derive(Debug, thiserror::Error)]
#[error("the state must be missing, too_late, {}, {}", CopyState::ALL.map(|(_, name)| name).join(", "), ResultState::ALL.map(|(_, name)| name).join(", "))]
pub(crate) struct UnknownState;

impl CopyFilter {
    pub(crate) fn matches(self, state: CopyState, result: Option<ResultState>) -> bool {
        match self {
            Self::All => true,
            Self::Missing => state != CopyState::Delivered || result.is_some_and(ResultState::is_failure),
            Self::Result(only) => result == Some(only),
            Self::TooLate => state.is_pending() || matches!(state, CopyState::Delivered | CopyState::Moved),
            Self::Only(only) => state == only,
        }
    }
}

impl FromStr for CopyFilter {
    type Err = UnknownState;

    fn from_str(text: &str) -> Result<Self, UnknownState> {
        match &*text.replace(['-', ' '], "_") {
            "missing" => Ok(Self::Missing),
            "too_late" => Ok(Self::TooLate),
            text if let Some((result, _)) = ResultState::ALL.iter().find(|(_, name)| *name == text) => {
                Ok(Self::Result(*result))
            }
            text => CopyState::ALL
                .iter()
                .find(|(_, name)| *name == text)
                .map(|(state, _)| Self::Only(*state))
                .ok_or(UnknownState),
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("a MsgId has 48 hexadecimal digits, which are not all zero; JMS shows it with the prefix ID:")]
pub(crate) struct InvalidMsgId;

pub(crate) fn parse_msg_id(text: &str) -> Result<MsgId, InvalidMsgId> {
    let text = text.trim();
    let digits = text.strip_prefix("ID:").unwrap_or(text);
    MsgId::from_hex(digits).filter(|id| digits.len() == 2 * id.0.len() && !id.is_none()).ok_or(InvalidMsgId)
}

/// Counts of delivery records.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct TrackingReport {
    /// Messages with a delivery record.
    pub(crate) records: u64,
    /// Those of them with a copy that has no outcome yet.
    pub(crate) pending: u64,
    /// Requested summaries and cancellations that are not complete.
    pub(crate) requests: u64,
    /// Copies replaced since the start.
    pub(crate) replaced: u64,
    /// Copies cancelled since the start.
    pub(crate) cancelled: u64,
    /// Replaced and cancelled copies that still use disk space.
    pub(crate) uncollected: u64,
    /// Messages without waves that wait for their time.
    #[serde(default)]
    pub(crate) scheduled: u64,
    /// Current messages.
    #[serde(default)]
    pub(crate) current: u64,
    /// Rollouts that have not ended.
    #[serde(default)]
    pub(crate) rollouts: u64,
    /// Those of them that are paused.
    #[serde(default)]
    pub(crate) paused_rollouts: u64,
}
