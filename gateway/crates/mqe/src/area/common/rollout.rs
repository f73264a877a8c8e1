//! The plan of a rollout, and the rules by which it proceeds, pauses and ends (rollouts.md).

mod brought;

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use self::brought::brought_failures;
use super::error::{TrackingError, WAVES, WAVES_MAX};
use super::release::{Audience, Release, Version};
use super::wave_minimum::WaveMinimum;
use crate::DeviceName;

/// One step of a rollout.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Wave {
    /// The recipients that are in this group.
    Group(DeviceName),
    /// This share of all recipients, including those of the earlier waves.
    Percent(u8),
}

/// The waves of a rollout. The last reaches every recipient.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Waves(Vec<Wave>);

/// The copies of one wave, without those that were withdrawn or have moved.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, Default, PartialEq)]
#[non_exhaustive]
pub struct WaveCounts {
    /// All of them.
    pub copies: u64,
    /// Those that were applied or, if no result is requested, delivered.
    pub succeeded: u64,
    /// Those that have failed, became dead letters, or had no result in time.
    pub failed: u64,
    /// Those whose result is awaited.
    pub unanswered: u64,
    /// Those that have yet to be delivered.
    pub waiting: u64,
    /// Those among the last two that were sent again after a failure.
    pub retrying: u64,
    /// Whether a store has offered it to all its members, and left out any that have had the message.
    pub has_omitted: bool,
    /// Whether a device whose copy was dropped has asked for a message since.
    pub is_requested: bool,
    /// In the latest wave: the devices that have brought the same data from a peer, or taken their copy to one. They are in none of
    /// the other counts.
    pub brought: u64,
    /// Those of them at which it has failed.
    pub brought_failed: u64,
}

/// The state of a rollout.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Rollout {
    pub(crate) waves: Waves,
    /// The share of a wave that must succeed.
    pub(crate) success_percent: u8,
    /// The share of a wave that may fail.
    pub(crate) failure_percent: u8,
    /// The successes that each wave needs in any case, if the message says so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) minimum: Option<WaveMinimum>,
    pub(crate) timeout_s: u32,
    pub(crate) is_retained: bool,
    #[serde(default)]
    progress: Progress,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Progress {
    /// The numbers of waves that were released, that have passed, and whose failures were accepted by resuming.
    released: u8,
    passed: u8,
    accepted: u8,
    wave_began_ms: u64,
    pause: Option<Pause>,
    /// Whether failures have taken the place of a requested pause, which a retry must not end.
    was_paused_by_request: bool,
    owes_report: bool,
    owes_retry: bool,
    /// Whether a message that may have replaced some of its copies has been withdrawn.
    owes_repeat: bool,
    /// Whether the rollout resumes automatically once enough of the retried devices have succeeded.
    is_retrying: bool,
    /// Whether it was halted by incomplete counts, and so resumes automatically if the complete ones are within the limit.
    is_provisional: bool,
    /// The failures in the waves before the latest, when they were last judged.
    earlier_failures: u64,
    /// The wave in which the last retry counts, and how many of its devices had failed in waves that passed all the same.
    tolerated_retries: (u8, u64),
    /// The failures, with those of copies from or at a peer, that have not halted it. `None` until they are first counted.
    tolerated_brought: Option<u64>,
    /// The failures of those copies that a resume has accepted.
    accepted_brought: u64,
    /// Whether the stores have been told to withdraw its waiting copies.
    is_halted: bool,
    /// Whether it has ever been halted. Its waves then keep their sizes, because the withdrawn copies leave them when the halt
    /// ends, which would halt it again with no new failure.
    was_halted: bool,
    /// Whether it was paused when it ended, so that its copies stay withdrawn.
    ends_halted: bool,
    /// Whether it was replaced while it was running, so that failures must still stop the copies that stay.
    is_watched: bool,
    /// Whether its copies are withdrawn at its end for another reason than failures: a pause, or a lack of space.
    is_blameless: bool,
    /// The size of each wave in the last complete counts. A member that is down reports none, and after the end only those with
    /// failures do.
    wave_sizes: Vec<u64>,
    /// For each wave: since when devices have not taken it or a rollout that it has replaced, and how many.
    absences: Vec<Option<(u64, u64)>>,
    /// Whether failures have taken back its completion.
    was_completed: bool,
    /// Whether the report of that waits for the counts of all members.
    awaits_counts: bool,
    ending: Option<Ending>,
    /// Whether the ending has been released to the stores.
    has_ended: bool,
}

/// Why a rollout is paused. Waves are counted from 1.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Pause {
    #[error("an operator or application paused it")]
    Requested,
    #[error("{failed} of the {copies} devices in wave {wave} failed")]
    Failures { wave: u8, failed: u64, copies: u64 },
    #[error("only {succeeded} of the {copies} devices in wave {wave} had succeeded when it ended")]
    TooFewSucceeded { wave: u8, succeeded: u64, copies: u64 },
    #[error("wave {wave} has no devices to send it to")]
    NoDevices { wave: u8 },
}

/// How a rollout has ended.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Ending {
    /// Every wave has passed.
    Completed,
    /// The message was cancelled.
    Cancelled,
    /// A newer message has its key.
    Replaced,
    /// The message has expired.
    Expired,
}

/// A request about a rollout.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum RolloutRequest {
    /// Releases no further wave.
    Pause,
    /// Ends a pause. If the rollout has paused itself, its waves so far count as passed.
    Resume,
    /// Sends the message again to the devices that have failed.
    Retry,
}

/// The next action for a rollout.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
#[expect(clippy::large_enum_variant, reason = "nearly every step is a release")]
pub enum RolloutStep {
    /// Tell the sender of the pause.
    Report,
    /// Release the message.
    Release(Release),
}

impl FromStr for Waves {
    type Err = TrackingError;

    fn from_str(text: &str) -> Result<Self, TrackingError> {
        let invalid = TrackingError::InvalidValue {
            name: WAVES,
            expected: "up to 20 groups and rising percentages that end with 100%, such as \"pilot,10%,100%\"",
        };
        let mut waves = Vec::new();
        let mut reached = 0;
        for part in text.split(',').map(str::trim) {
            let wave = match part.strip_suffix('%') {
                Some(digits) => digits
                    .parse()
                    .ok()
                    .filter(|percent| (reached + 1..=100).contains(percent))
                    .map(Wave::Percent),
                None => DeviceName::of_class(part.strip_prefix('/').unwrap_or(part)).ok().map(Wave::Group),
            };
            // A bare number is a percentage without its sign, rather than a group.
            let is_valid = |wave: &Wave| part.parse::<f64>().is_err() && !waves.contains(wave);
            let wave = wave.filter(is_valid).ok_or(invalid.clone())?;
            if let Wave::Percent(percent) = wave {
                reached = percent;
            }
            waves.push(wave);
            if waves.len() > WAVES_MAX {
                return Err(invalid);
            }
        }
        if waves.last() == Some(&Wave::Percent(100)) { Ok(Self(waves)) } else { Err(invalid) }
    }
}

impl fmt::Display for Wave {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Group(group) => f.write_str(group.group_name()),
            Self::Percent(percent) => write!(f, "{percent}%"),
        }
    }
}

impl WaveCounts {
    /// Returns the counts in the order of the first five fields.
    pub fn from_array([copies, succeeded, failed, unanswered, waiting]: [u64; 5]) -> Self {
        Self { copies, succeeded, failed, unanswered, waiting, ..Self::default() }
    }
}

impl Ending {
    /// Returns the name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Completed => "completed",
            Self::Cancelled => "cancelled",
            Self::Replaced => "replaced",
            Self::Expired => "expired",
        }
    }
}

impl Rollout {
    pub(crate) fn new(
        waves: Waves,
        [success_percent, failure_percent]: [u8; 2],
        timeout_s: u32,
        is_retained: bool,
    ) -> Self {
        Self {
            waves,
            success_percent,
            failure_percent,
            minimum: None,
            timeout_s,
            is_retained,
            progress: Progress::default(),
        }
    }

    /// Returns all waves.
    pub fn waves(&self) -> &[Wave] {
        &self.waves.0
    }

    /// Returns the number of waves that were released.
    pub fn released(&self) -> u8 {
        self.progress.released
    }

    /// Returns why the rollout is paused, if it is.
    pub fn pause(&self) -> Option<Pause> {
        self.progress.pause
    }

    /// Returns how the rollout has ended, if it has.
    pub fn ending(&self) -> Option<Ending> {
        self.progress.ending
    }

    /// Returns when the time of the latest wave is up, if the rollout is waiting for it.
    pub fn deadline_ms(&self) -> Option<u64> {
        let Progress { released, passed, pause, ending, owes_retry, wave_began_ms, .. } = self.progress;
        let is_waiting = passed < released && pause.is_none() && ending.is_none() && !owes_retry;
        (is_waiting && !self.progress.is_halted).then(|| wave_began_ms + u64::from(self.timeout_s) * 1_000)
    }

    /// Returns whether its counts can change its state.
    pub fn needs_review(&self) -> bool {
        let Progress { is_retrying, owes_retry, is_halted, awaits_counts, accepted, released, .. } =
            self.progress;
        let may_fail_late =
            self.is_completed() && accepted < released && !self.progress.wave_sizes.is_empty();
        let is_paused_otherwise =
            released > 0 && self.progress.pause.is_some() && self.failed_wave().is_none();
        self.deadline_ms().is_some()
            || (is_retrying || self.progress.is_provisional || may_fail_late || is_paused_otherwise)
                && !owes_retry
            || awaits_counts && is_halted
            || self.progress.is_watched && !self.progress.ends_halted
    }

    pub(crate) fn is_watched(&self) -> bool {
        self.progress.is_watched
    }

    /// Has the copies of a replaced rollout withdrawn for lack of space, in its last step.
    pub(crate) fn evict(&mut self) {
        self.progress.is_blameless |= !self.progress.ends_halted;
        self.progress.ends_halted = true;
    }

    pub(crate) fn is_completed(&self) -> bool {
        self.progress.has_ended && self.progress.ending == Some(Ending::Completed)
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.progress.has_ended
    }

    /// Returns whether the message may be needed again.
    pub(crate) fn needs_message(&self) -> bool {
        !self.progress.has_ended
            || self.progress.ending == Some(Ending::Completed)
            || self.progress.is_watched
    }

    /// Halts it if the counts that are known, which need not be complete, show too many failures.
    pub(crate) fn review_failures(&mut self, counts: &[WaveCounts]) {
        if !self.needs_review() || self.take_awaited_counts() || self.failed_wave().is_some() {
            return;
        }
        self.progress.is_provisional = self.halt_on_failures(counts, false) && !self.progress.is_watched;
    }

    fn take_awaited_counts(&mut self) -> bool {
        self.progress.is_halted && std::mem::take(&mut self.progress.awaits_counts)
    }

    /// Returns the failures in a wave. Each stands while its device is retried.
    fn failures_in(&self, wave: u8, counts: &[WaveCounts]) -> u64 {
        let WaveCounts { failed, retrying, .. } = counts_of(wave, counts);
        let (retried_wave, tolerated) = self.progress.tolerated_retries;
        failed + retrying.saturating_sub(if wave == retried_wave { tolerated } else { 0 })
    }

    fn last_size(&self, wave: u8) -> u64 {
        self.progress.wave_sizes.get(usize::from(wave) - 1).copied().unwrap_or(0)
    }

    fn is_too_many(&self, failed: u64, copies: u64) -> bool {
        failed * 100 > copies * u64::from(self.failure_percent)
    }

    /// Returns the first wave with too many failures, with those and its size.
    fn find_failed_wave(&self, counts: &[WaveCounts], is_complete: bool) -> Option<(u8, u64, u64)> {
        (self.progress.accepted + 1..=self.progress.released).find_map(|wave| {
            let mut copies = counts_of(wave, counts).copies;
            if self.progress.has_ended || self.progress.was_halted || !is_complete {
                copies = copies.max(self.last_size(wave));
            }
            let failed = self.failures_in(wave, counts);
            self.is_too_many(failed, copies).then_some((wave, failed, copies))
        })
    }

    /// Halts it if it has too many failures, and returns whether it has.
    fn halt_on_failures(&mut self, counts: &[WaveCounts], is_complete: bool) -> bool {
        self.progress.accepted_brought = self.progress.accepted_brought.min(brought_failures(counts));
        let found = self.find_failed_wave(counts, is_complete).or_else(|| self.judge_brought(counts));
        let Some((wave, failed, copies)) = found else {
            self.progress.tolerated_brought = Some(self.failures_with_brought(counts));
            return false;
        };
        if self.progress.is_watched {
            self.progress.ends_halted = true;
            return true;
        }
        if self.is_completed() {
            self.reopen();
        }

        let retrying = counts_of(wave, counts).retrying;
        let is_reported =
            std::mem::take(&mut self.progress.is_provisional) || self.progress.is_retrying && retrying > 0;
        self.progress.owes_report |= !is_reported;
        self.progress.was_paused_by_request |= self.progress.pause == Some(Pause::Requested);
        self.progress.pause = Some(Pause::Failures { wave, failed, copies });
        self.progress.is_retrying = retrying > 0;
        true
    }

    /// Judges the released waves by their counts, which must be complete. `default_minimum` applies unless the message has its
    /// own, but not to the last wave, which releases no other.
    pub(crate) fn review(&mut self, counts: &[WaveCounts], default_minimum: WaveMinimum, now_ms: u64) {
        if !self.needs_review() || self.take_awaited_counts() {
            return;
        }
        let wave = self.progress.released;
        self.progress.earlier_failures = (1..wave).map(|wave| counts_of(wave, counts).failed).sum();
        if !self.progress.has_ended {
            let kept = |wave| Some(self.last_size(wave)).filter(|size| self.progress.was_halted && *size > 0);
            let sizes = counts.iter().zip(1..).map(|(counts, wave)| kept(wave).unwrap_or(counts.copies));
            self.progress.wave_sizes = sizes.collect();
        }
        if self.halt_on_failures(counts, true) {
            return;
        }
        self.progress.is_watched &= counts.iter().any(|counts| counts.waiting > 0);
        if self.progress.is_retrying || self.progress.is_provisional {
            let remaining = self.progress.was_paused_by_request.then_some(Pause::Requested);
            self.end_pause(now_ms);
            self.progress.pause = remaining;
        }

        if counts.iter().any(|wave| wave.is_requested) {
            return self.repeat_owed();
        }
        let Some(deadline_ms) = self.deadline_ms() else { return };
        let WaveCounts { copies, succeeded, unanswered, waiting, .. } = counts_of(wave, counts);
        let is_last = usize::from(wave) == self.waves().len();
        let minimum = self.minimum.unwrap_or(if is_last { WaveMinimum::default() } else { default_minimum });
        let is_enough_of = |total: u64| {
            succeeded >= minimum.of(copies).max(1)
                && succeeded * 100 >= total * u64::from(self.success_percent)
        };
        let reached = copies.min(succeeded + self.failures_in(wave, counts) + unanswered);
        let is_over = now_ms >= deadline_ms || unanswered + waiting == 0;
        // Earlier waves may have covered a percentage.
        let is_covered =
            copies == 0 && wave > 1 && matches!(self.waves()[usize::from(wave) - 1], Wave::Percent(_));
        // In the end only the devices that have had the message count, so that offline ones cannot hold the rollout up.
        let is_needless =
            counts.iter().all(|wave| wave.copies == 0) && counts.iter().any(|wave| wave.has_omitted);
        let is_enough = is_enough_of(copies);
        let is_enough_of_reached = is_enough_of(reached);
        let has_waited = self.note_absent(waiting, now_ms) && unanswered == 0;
        if is_covered || is_needless || is_enough || ((is_over || has_waited) && is_enough_of_reached) {
            self.progress.passed = wave;
        } else if copies == 0 {
            self.set_pause(Pause::NoDevices { wave });
        } else if is_over {
            self.set_pause(Pause::TooFewSucceeded { wave, succeeded, copies });
        }
    }

    /// Records the number of devices that have yet to take the latest wave. Returns whether as many have been absent for a whole
    /// timeout, including their time in the rollouts that this one has replaced.
    fn note_absent(&mut self, waiting: u64, now_ms: u64) -> bool {
        let Progress { absences, released, wave_began_ms, .. } = &mut self.progress;
        absences.resize(absences.len().max(usize::from(*released)), None);
        let absence = &mut absences[usize::from(*released) - 1];
        let (since_ms, earlier) = absence.unwrap_or((*wave_began_ms, waiting));
        *absence = (waiting > 0).then_some((since_ms, waiting.min(earlier)));
        waiting <= earlier && since_ms + u64::from(self.timeout_s) * 1_000 <= now_ms
    }

    /// Continues the waits of a running rollout that this one replaces. Frequent versions would otherwise never pass a wave.
    pub(crate) fn inherit_absences(&mut self, replaced: &Self) {
        if replaced.waves == self.waves && replaced.pause().is_none() && replaced.ending().is_none() {
            self.progress.absences.clone_from(&replaced.progress.absences);
        }
    }

    pub(crate) fn check_request(&self, request: RolloutRequest) -> Result<(), TrackingError> {
        match self.progress.ending {
            Some(Ending::Completed) if request == RolloutRequest::Retry => Ok(()),
            Some(ending) => Err(TrackingError::RolloutEnded(ending.name())),
            None => Ok(()),
        }
    }

    /// Applies a request. Repeating it changes nothing.
    pub(crate) fn apply_request(&mut self, request: RolloutRequest, counts: &[WaveCounts], now_ms: u64) {
        if self.check_request(request).is_err() {
            return;
        }
        self.progress.is_provisional &= request == RolloutRequest::Pause;
        let has_paused_itself = self.progress.pause.is_some_and(|pause| pause != Pause::Requested);
        match request {
            RolloutRequest::Pause if self.progress.pause.is_none() => self.set_pause(Pause::Requested),
            RolloutRequest::Pause => {
                self.progress.is_retrying = false;
                self.progress.was_paused_by_request |= self.progress.is_provisional;
            }
            RolloutRequest::Resume if self.progress.pause.is_some() => {
                if has_paused_itself {
                    self.progress.passed = self.progress.released;
                    self.progress.accepted = self.progress.released;
                    self.progress.accepted_brought = brought_failures(counts);
                    self.progress.tolerated_brought = Some(0);
                }
                self.end_pause(now_ms);
            }
            RolloutRequest::Retry if self.progress.released > 0 => {
                self.progress.owes_retry = true;
                self.progress.is_retrying = self.failed_wave().is_some();
                self.progress.pause.take_if(|_| has_paused_itself && !self.progress.is_retrying);
            }
            _ => {}
        }
    }

    /// Has the copies made again that its devices are owed. A wave that had lost all its devices then continues.
    pub(crate) fn repeat_owed(&mut self) {
        if self.progress.released > 0 && self.progress.ending.is_none() && !self.progress.is_halted {
            self.progress.owes_repeat = true;
        }
    }

    pub(crate) fn owes_repeat(&self) -> bool {
        self.progress.owes_repeat
    }

    /// Ends the rollout early. One that has completed can no longer be retried.
    pub(crate) fn end(&mut self, ending: Ending) {
        if !self.progress.has_ended {
            self.progress.ending = self.progress.ending.or(Some(ending));
            self.progress.is_blameless |=
                ending == Ending::Replaced && self.progress.pause.is_some() && self.failed_wave().is_none();
            // The copies of an expired message expire too.
            self.progress.ends_halted |=
                self.progress.is_halted || self.progress.pause.is_some() && ending != Ending::Expired;
        }
        self.progress.pause = None;
        self.progress.owes_retry = false;
        self.progress.owes_repeat = false;
        self.progress.is_retrying = false;
        self.progress.is_provisional = false;
        self.progress.awaits_counts = false;
    }

    /// Takes back its completion. It then completes again when it is resumed.
    fn reopen(&mut self) {
        self.progress.ending = None;
        self.progress.has_ended = false;
        self.progress.was_completed = true;
        self.progress.awaits_counts = true;
    }

    /// Without `may_halt`, failures only pause it, as in version 0.1.14.
    pub(crate) fn next_step(&self, version: Version, may_halt: bool) -> Option<RolloutStep> {
        let Progress { released, passed, pause, owes_report, owes_retry, ending, has_ended, .. } =
            self.progress;
        let mut release = Release {
            version,
            audience: Audience::Nobody,
            wave: Some(released.saturating_sub(1)),
            is_running: false,
            is_halted: (self.failed_wave().is_some() || self.progress.ends_halted)
                && (may_halt || self.progress.is_halted),
            is_blameless: self.progress.is_blameless,
            keeps_previous: false,
            replaces_current: false,
            is_retained: false,
            is_summarized: !has_ended && !self.progress.was_completed,
            unreleased: None,
            counts_as_put: None,
            deferral: None,
        };
        if ending.is_none() && (release.is_halted != self.progress.is_halted || self.progress.owes_repeat) {
            release.audience = if release.is_halted { Audience::Nobody } else { Audience::Percent(0) };
            release.is_running = true;
        } else if owes_report && pause.is_some() && !self.progress.awaits_counts {
            return Some(RolloutStep::Report);
        } else if owes_retry {
            release.audience = Audience::Failed;
            release.wave = self.failed_wave().map(|wave| wave - 1).or(release.wave);
            release.is_running = !has_ended;
        } else if self.progress.is_watched {
            return release.is_halted.then_some(RolloutStep::Release(release));
        } else if has_ended || pause.is_some() || (ending.is_none() && passed < released) {
            return None;
        } else if ending.is_none() {
            let wave = self.waves().get(usize::from(released));
            release.audience = match wave {
                Some(Wave::Group(group)) => Audience::Group(*group),
                Some(Wave::Percent(percent)) => Audience::Percent(*percent),
                None if self.is_retained => Audience::All,
                None => Audience::Nobody,
            };
            release.is_running = wave.is_some();
            release.wave = if wave.is_some() { Some(released) } else { release.wave };
            release.replaces_current = wave.is_none();
            release.is_retained = wave.is_none() && self.is_retained;
            release.keeps_previous = release.is_retained;
        } else if released > 0 && usize::from(released) < self.waves().len() {
            release.unreleased = ending;
        }
        Some(RolloutStep::Release(release))
    }

    /// Records that the result of [`Self::next_step`] was performed.
    pub(crate) fn complete_step(&mut self, step: &RolloutStep, now_ms: u64) {
        let progress = &mut self.progress;
        match step {
            RolloutStep::Report => progress.owes_report = false,
            RolloutStep::Release(Release { audience: Audience::Failed, wave, .. }) => {
                if wave.map(|index| index + 1) == Some(progress.released) {
                    progress.tolerated_retries =
                        (progress.released, std::mem::take(&mut progress.earlier_failures));
                }
                progress.owes_retry = false;
                progress.absences.clear();
                progress.wave_began_ms = now_ms;
                if !progress.has_ended {
                    progress.passed = progress.released - 1;
                }
            }
            RolloutStep::Release(Release {
                audience: Audience::Nobody | Audience::Percent(0),
                is_running: true,
                is_halted,
                ..
            }) => {
                progress.is_halted = *is_halted;
                progress.was_halted |= *is_halted;
                if std::mem::take(&mut progress.owes_repeat)
                    && progress.pause.take_if(|pause| matches!(pause, Pause::NoDevices { .. })).is_some()
                {
                    progress.wave_began_ms = now_ms;
                }
            }
            RolloutStep::Release(Release { is_running: true, .. }) => {
                progress.released += 1;
                progress.wave_began_ms = now_ms;
            }
            RolloutStep::Release(_) => {
                let ending = *progress.ending.get_or_insert(Ending::Completed);
                progress.is_watched = ending == Ending::Replaced
                    && progress.accepted < progress.released
                    && !progress.ends_halted;
                progress.has_ended = true;
            }
        }
    }

    /// Returns the wave whose failures have paused it.
    fn failed_wave(&self) -> Option<u8> {
        if let Some(Pause::Failures { wave, .. }) = self.progress.pause { Some(wave) } else { None }
    }

    fn set_pause(&mut self, pause: Pause) {
        self.progress.pause = Some(pause);
        self.progress.owes_report = true;
    }

    fn end_pause(&mut self, now_ms: u64) {
        self.progress.pause = None;
        self.progress.is_retrying = false;
        self.progress.is_provisional = false;
        self.progress.awaits_counts = false;
        self.progress.was_paused_by_request = false;
        self.progress.absences.clear();
        self.progress.wave_began_ms = now_ms;
    }
}

fn counts_of(wave: u8, counts: &[WaveCounts]) -> WaveCounts {
    counts.get(usize::from(wave) - 1).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests;
