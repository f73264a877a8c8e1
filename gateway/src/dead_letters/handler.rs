//! The dead-letter handler's main loop. It browses each message on the queue, applies the first matching
//! rule, and retries the failures in later passes.
//!
//! The get and the put of a dead letter are in one unit of work, so a crash neither loses nor duplicates it.
//! Several dead letters share a unit. If one of them fails, the unit is backed out and its messages are
//! retried one at a time. Only a failure in a unit of its own counts as an attempt.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io::Write;
use std::time::{Duration, Instant};

use mq_client::{ClientError, Connection, GetResult};
use mq_wire::{
    CorrelId, Feedback, GetOptions, Mqdlh, Mqgmo, Mqmd, Mqod, Mqpmo, MsgId, MsgToken, OpenOptions,
    PutOptions, QMgrName, QName, Reason,
};

use super::forecast::PutPredictor;
use super::rule::{Action, ParsedDeadLetter, Put};
use super::table::{Table, Wait};
use crate::clock;
use crate::core::EVERY_RECORD_SIGNAL;
use crate::refusal::is_too_long;
use crate::remote::supports_properties;
use crate::schema::human;

/// The maximum number of dead letters in one unit of work.
const UNIT_LETTERS_MAX: usize = 50;
/// The number of times that a dead letter may return to the queue before it is left there. This breaks loops
/// between two rules or two queue managers.
const RETURNS_MAX: u32 = 10;
/// The maximum number of dead letters that are tracked for loop detection.
const TRACKED_LETTERS_MAX: usize = 100_000;

/// The options for one run of the handler.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) table: Table,
    /// Whether to only report what would be done.
    pub(crate) dry_run: bool,
    /// Whether this is `re-drive`, which has no rules file to quote and handles only the dead letters that
    /// are on the queue when it starts.
    pub(crate) is_re_drive: bool,
    /// If set, only the dead letter with this id is handled.
    pub(crate) msg_id_filter: Option<MsgId>,
    /// The maximum number of dead letters per second.
    pub(crate) rate_max: Option<u32>,
}

/// The number of dead letters with each outcome.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) put: u64,
    pub(crate) discarded: u64,
    /// The dead letters that remain on the queue at the end, because they were ignored, matched no rule or
    /// failed permanently.
    pub(crate) remaining: u64,
    /// Those of the remaining dead letters for which a rule has failed.
    pub(crate) refused: u64,
}

/// A group of dead letters with the same predicted outcome.
#[derive(Debug, Default)]
struct PredictedGroup {
    /// The first explanation by an exit.
    explanation: Option<String>,
    count: u64,
    /// When the oldest of the group was dead-lettered, as (`YYYYMMDD`, `HHMMSSTH`).
    oldest: Option<(String, String)>,
}

/// Identifies a dead letter on the queue.
type Key = (MsgId, CorrelId, MsgToken);

fn key(message: &GetResult) -> Key {
    (message.md.msg_id, message.md.correl_id, message.gmo.msg_token)
}

/// The handler's state for a dead letter that is still on the queue.
#[derive(Debug, Clone, Copy, Default)]
struct DeadLetterState {
    /// The index of the current rule. `tries` counts the attempts with that rule.
    rule: usize,
    tries: u32,
    /// The number of the queue scan in which the last attempt was made.
    last_attempt_pass: u64,
    /// The number of the last queue scan that browsed this dead letter.
    last_seen_pass: u64,
    /// Whether the dead letter is left on the queue with no further attempts.
    is_finished: bool,
    /// Whether a rule has used up its attempts.
    has_failed: bool,
}

/// How the scan continues after handling a dead letter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ScanAction {
    Next,
    /// Other dead letters were backed out with this one, so restart from the head of the queue.
    Restart,
}

/// A dead-letter handler and its connection.
#[derive(Debug)]
pub(crate) struct Handler<W> {
    connection: Connection,
    queue: QName,
    handle: i32,
    settings: Settings,
    states: HashMap<Key, DeadLetterState>,
    /// For `re-drive`, the dead letters that were on the queue at the start.
    initial_keys: Option<HashSet<Key>>,
    /// Whether a dead letter was put to a device or another queue manager, which accepts or refuses it only
    /// later.
    resubmitted: bool,
    /// The number of committed puts of each message, keyed by a digest of its id, put time and data. Used to
    /// detect loops.
    put_counts: HashMap<u64, u32>,
    /// The digests of the messages put in the open unit of work. They are added to `put_counts` only if the
    /// unit commits.
    uncommitted_puts: Vec<u64>,
    pass: u64,
    /// Whether to use one unit of work per dead letter, until the one that failed is found.
    batching_disabled: bool,
    /// Whether a dead letter is waiting for its next rule, so that the queue is scanned again immediately.
    rescan: bool,
    /// The number of dead letters (put, discarded) in the open unit of work.
    uncommitted_counts: (u64, u64),
    totals: Totals,
    /// For a dry run, the predicted outcomes, grouped by reason, destination and action.
    predictions: BTreeMap<(Reason, String, String), PredictedGroup>,
    predictor: PutPredictor,
    out: W,
}

impl<W: Write> Handler<W> {
    /// Opens the queue and creates a handler for it.
    pub(crate) async fn open(
        mut connection: Connection,
        queue: QName,
        settings: Settings,
        out: W,
    ) -> Result<Self, ClientError> {
        let od = Mqod { object_name: queue.into(), ..Mqod::default() };
        let input = OpenOptions::INPUT_AS_Q_DEF | OpenOptions::SAVE_ALL_CONTEXT;
        let get = if settings.dry_run { OpenOptions::empty() } else { input };
        let options = OpenOptions::BROWSE | OpenOptions::FAIL_IF_QUIESCING | get;
        let handle = connection.open(od, options).await?.handle;
        Ok(Self {
            connection,
            queue,
            handle,
            settings,
            states: HashMap::new(),
            initial_keys: None,
            resubmitted: false,
            put_counts: HashMap::new(),
            uncommitted_puts: Vec::new(),
            pass: 1,
            batching_disabled: false,
            rescan: false,
            uncommitted_counts: (0, 0),
            totals: Totals::default(),
            predictions: BTreeMap::new(),
            predictor: PutPredictor::default(),
            out,
        })
    }

    /// Runs until the table's WAIT setting ends the handler.
    pub(crate) async fn run(mut self) -> Result<Totals, HandlerError> {
        if self.settings.is_re_drive && !self.settings.dry_run {
            // A dead letter that is refused again returns with a new token, and must not be retried in the
            // same run.
            let mut initial = HashSet::new();
            while let Some(message) = self.browse(initial.is_empty(), Duration::ZERO).await? {
                initial.insert(key(&message));
            }
            self.initial_keys = Some(initial);
        }
        let retry_after = self.settings.table.control.retry_after;
        let mut last_progress = clock::instant();
        let mut next_pass = last_progress + retry_after;
        let mut first = true;
        loop {
            let mut message = self.browse(first, Duration::ZERO).await?;
            first = false;
            if message.is_none() {
                if self.uncommitted_counts != (0, 0) {
                    // Commit and keep browsing, because the messages that were put may return to this queue.
                    self.commit().await?;
                    continue;
                }
                if std::mem::take(&mut self.rescan) {
                    first = true;
                    continue;
                }
                let Some(wait) = self.wait_time(clock::instant(), last_progress, next_pass) else {
                    return self.finish();
                };
                message = match self.browse(false, wait).await {
                    // A handler that runs as a SERVICE object exits when the queue manager quiesces.
                    Err(error) if error.reason() == Reason::Q_MGR_QUIESCING => return self.finish(),
                    message => message?,
                };
                let now = clock::instant();
                if now >= next_pass {
                    self.begin_pass();
                    (first, next_pass) = (true, now + retry_after);
                }
            }
            if let Some(message) = message {
                let before = (self.totals, self.uncommitted_counts);
                first |= self.handle(message).await? == ScanAction::Restart;
                if (self.totals, self.uncommitted_counts) != before {
                    last_progress = clock::instant();
                }
            }
        }
    }

    /// Returns how long to wait for another dead letter, or `None` if the handler should exit.
    fn wait_time(&self, now: Instant, last_progress: Instant, next_pass: Instant) -> Option<Duration> {
        let to_pass = next_pass.saturating_duration_since(now).max(Duration::from_millis(1));
        let is_pending = self.states.values().any(|state| !state.is_finished);
        match self.settings.table.control.wait {
            _ if self.settings.dry_run => None,
            Wait::For(limit) if !is_pending => {
                let remaining = (last_progress + limit).saturating_duration_since(now);
                (remaining > Duration::ZERO).then_some(remaining.min(to_pass))
            }
            _ => Some(to_pass),
        }
    }

    /// Starts a new scan of the queue, and drops the state of dead letters that are no longer on it.
    fn begin_pass(&mut self) {
        let previous_pass = self.pass;
        self.states.retain(|_, state| state.last_seen_pass == previous_pass);
        self.pass += 1;
    }

    /// Returns the get option that keeps a dead letter's properties with its data, whatever the queue's
    /// `PROPCTL`.
    fn properties_option(&self) -> GetOptions {
        if supports_properties(&self.connection) {
            GetOptions::PROPERTIES_FORCE_MQRFH2
        } else {
            GetOptions::empty()
        }
    }

    /// Browses the first or next dead letter. Reads only the start of its data.
    async fn browse(&mut self, first: bool, wait: Duration) -> Result<Option<GetResult>, ClientError> {
        let cursor = if first { GetOptions::BROWSE_FIRST } else { GetOptions::BROWSE_NEXT };
        let waits = if wait.is_zero() { GetOptions::empty() } else { GetOptions::WAIT };
        let options = cursor
            | waits
            | GetOptions::FAIL_IF_QUIESCING
            | GetOptions::ACCEPT_TRUNCATED_MSG
            | self.properties_option();
        let wait_interval = i32::try_from(wait.as_millis()).unwrap_or(i32::MAX);
        let gmo =
            Mqgmo { version: 3, options, wait_interval, signal_2: EVERY_RECORD_SIGNAL, ..Mqgmo::default() };
        self.connection.get(self.handle, match_any_descriptor(), gmo, super::rule::HEADER_BYTES_MAX).await
    }

    async fn handle(&mut self, message: GetResult) -> Result<ScanAction, HandlerError> {
        let key = key(&message);
        let (pass, unread) = (self.pass, (message.total_length as usize).saturating_sub(message.data.len()));
        let mut state = self.states.get(&key).copied().unwrap_or_default();
        state.last_seen_pass = pass;
        if !state.is_finished && state.last_attempt_pass < pass {
            let is_selected = self.settings.msg_id_filter.is_none_or(|id| id == message.md.msg_id)
                && self.initial_keys.as_ref().is_none_or(|initial| initial.contains(&key));
            match ParsedDeadLetter::parse(message.md, message.data).filter(|_| is_selected) {
                Some(letter) if self.settings.dry_run => {
                    let outcome = self.predict(&letter, unread).await?;
                    self.record_prediction(&letter, &outcome)?;
                    state.is_finished = true;
                }
                Some(letter) => return self.apply_next_rule(key, state, letter).await,
                None => {
                    state.is_finished = true;
                    if is_selected {
                        writeln!(self.out, "message {}: no dead-letter header; left on the queue", key.0)?;
                    }
                }
            }
        }
        self.states.insert(key, state);
        Ok(ScanAction::Next)
    }

    /// Describes what an actual run would do with a dead letter. `unread` is the number of data bytes that
    /// were not browsed.
    async fn predict(&mut self, letter: &ParsedDeadLetter, unread: usize) -> Result<String, ClientError> {
        let mut refusal = None;
        let rules: Vec<_> =
            self.settings.table.rules.iter().filter(|rule| rule.matches(letter)).cloned().collect();
        for rule in rules {
            let refused = match rule.put(letter, self.connection.qmgr_name()) {
                Ok(None) => None,
                Ok(Some(put)) => match self.loop_error(&put) {
                    None => {
                        let od = put.descriptor(rule.as_user);
                        let length = unread
                            + put.without_optional_record().map_or(put.data.len(), |(_, data)| data.len());
                        self.predictor.predict_put(&mut self.connection, od, rule.as_user, length).await?
                    }
                    loop_error => loop_error,
                },
                Err(reason) => Some(reason.to_string()),
            };
            if refused.is_none() {
                let (line, action) = (rule.line, &rule.action);
                return Ok(match self.settings.is_re_drive {
                    false => format!("line {line}: {action}"),
                    true if self.is_local(letter.header.dest_q_mgr_name) => format!("would be {action}"),
                    true => format!("would be {action}, and return if the cause persists"),
                });
            }
            refusal = refused;
        }
        Ok(format!("left on the queue: {}", refusal.as_deref().unwrap_or("no rule matches")))
    }

    /// Returns an error message if the put targets the handler's own input queue.
    fn loop_error(&self, put: &Put) -> Option<String> {
        (self.is_local(put.q_mgr) && put.queue == self.queue)
            .then(|| format!("{} is the handler's own input queue", put.queue))
    }

    fn is_local(&self, q_mgr: QMgrName) -> bool {
        q_mgr.0.trimmed().is_empty() || q_mgr == self.connection.qmgr_name()
    }

    /// Applies the next matching rule to a dead letter.
    async fn apply_next_rule(
        &mut self,
        key: Key,
        mut state: DeadLetterState,
        letter: ParsedDeadLetter,
    ) -> Result<ScanAction, HandlerError> {
        let rules = &self.settings.table.rules;
        let next = rules.iter().enumerate().skip(state.rule).find(|(_, rule)| rule.matches(&letter));
        let Some((index, rule)) = next else { return Ok(self.leave_on_queue(key, state)) };
        let (rule, line) = (rule.clone(), rule.line);
        if index != state.rule {
            (state.rule, state.tries) = (index, 0);
        }
        if rule.action == Action::Ignore {
            return Ok(self.leave_on_queue(key, state));
        }
        self.throttle().await;
        let letter = match self.get_under_cursor().await {
            Ok(Some(letter)) => letter,
            Ok(None) => return Ok(ScanAction::Next),
            Err(reason @ ClientError::TooLongForChannel { .. }) => {
                writeln!(self.out, "message {}: {reason}; left on the queue", key.0)?;
                return Ok(self.leave_on_queue(key, state));
            }
            Err(error) => return Err(error.into()),
        };
        let letter = ParsedDeadLetter::parse(letter.md, letter.data);
        let failure = match letter.as_ref().map(|letter| rule.put(letter, self.connection.qmgr_name())) {
            Some(Ok(None)) => None,
            Some(Ok(Some(put))) => self.put(put, rule.as_user).await?,
            Some(Err(reason)) => Some(reason.to_string()),
            None => Some("it no longer has a dead-letter header".to_owned()),
        };
        let Some(reason) = failure else {
            self.states.remove(&key);
            if rule.action == Action::Discard {
                self.uncommitted_counts.1 += 1;
            } else {
                self.uncommitted_counts.0 += 1;
            }
            if self.batching_disabled
                || self.uncommitted_counts.0 + self.uncommitted_counts.1 >= UNIT_LETTERS_MAX as u64
            {
                self.commit().await?;
            }
            return Ok(ScanAction::Next);
        };
        self.connection.back().await?;
        self.uncommitted_puts.clear();
        if self.uncommitted_counts != (0, 0) {
            self.uncommitted_counts = (0, 0);
            self.batching_disabled = true;
            return Ok(ScanAction::Restart);
        }
        self.batching_disabled = false;
        (state.tries, state.last_attempt_pass) = (state.tries + 1, self.pass);
        let (id, tries, action) = (key.0, state.tries, &rule.action);
        if self.settings.is_re_drive {
            writeln!(self.out, "message {id}: left on the queue: {reason}")?;
        } else {
            writeln!(
                self.out,
                "message {id}: line {line}, attempt {tries} of {}, {action}: {reason}",
                rule.tries
            )?;
        }
        if state.tries >= rule.tries {
            // The attempts are exhausted, so try the next rule immediately.
            state = DeadLetterState {
                rule: index + 1,
                has_failed: true,
                last_seen_pass: self.pass,
                ..DeadLetterState::default()
            };
            self.rescan = true;
        }
        self.states.insert(key, state);
        Ok(ScanAction::Next)
    }

    /// Leaves a dead letter on the queue permanently.
    fn leave_on_queue(&mut self, key: Key, state: DeadLetterState) -> ScanAction {
        self.states.insert(key, DeadLetterState { is_finished: true, ..state });
        ScanAction::Next
    }

    /// Gets the whole message under the browse cursor, under syncpoint. Returns `None` if another application
    /// has removed it.
    async fn get_under_cursor(&mut self) -> Result<Option<GetResult>, ClientError> {
        let options = GetOptions::MSG_UNDER_CURSOR
            | GetOptions::SYNCPOINT
            | GetOptions::FAIL_IF_QUIESCING
            | self.properties_option();
        let gmo = Mqgmo { options, signal_2: EVERY_RECORD_SIGNAL, ..Mqgmo::default() };
        match self.connection.get_whole(self.handle, match_any_descriptor(), gmo).await {
            Err(ClientError::Call { reason: Reason::NO_MSG_UNDER_CURSOR, .. }) => Ok(None),
            message => message,
        }
    }

    /// Puts the message with its original context. Returns the reason if the put is refused.
    async fn put(&mut self, put: Put, as_user: bool) -> Result<Option<String>, ClientError> {
        if let Some(reason) = self.loop_error(&put) {
            return Ok(Some(reason));
        }
        let identity =
            [&put.md.msg_id.0[..], put.md.put_date.as_bytes(), put.md.put_time.as_bytes(), &put.data];
        let identity = mqe::digest(&identity.concat());
        if let Some(returned @ RETURNS_MAX..) = self.put_counts.get(&identity).copied() {
            return Ok(Some(format!(
                "it has returned {} and appears to be looping",
                human::count(returned, "time")
            )));
        }
        self.uncommitted_puts.push(identity);
        let od = put.descriptor(as_user);
        let mut options =
            PutOptions::SYNCPOINT | PutOptions::FAIL_IF_QUIESCING | PutOptions::PASS_ALL_CONTEXT;
        options.set(PutOptions::ALTERNATE_USER_AUTHORITY, as_user);
        let pmo = Mqpmo { options, context: self.handle, ..Mqpmo::default() };
        let mut outcome =
            self.connection.put1(od.clone(), put.md.clone(), pmo.clone(), put.data.clone()).await;
        if outcome.as_ref().is_err_and(|error| is_too_long(error.reason()))
            && let Some((md, data)) = put.without_optional_record()
        {
            outcome = self.connection.put1(od, md, pmo, data).await;
        }
        match outcome {
            Ok(_) => {
                self.resubmitted |= !self.is_local(put.q_mgr);
                Ok(None)
            }
            Err(error) if error.is_broken() || crate::remote::is_shutdown(error.reason()) => Err(error),
            Err(refused) => Ok(Some(format!("{} at {:?}: {refused}", put.queue, put.q_mgr.to_string()))),
        }
    }

    async fn commit(&mut self) -> Result<(), ClientError> {
        let (put, discarded) = std::mem::take(&mut self.uncommitted_counts);
        if put + discarded > 0 {
            self.connection.commit().await?;
            if self.put_counts.len() >= TRACKED_LETTERS_MAX {
                self.put_counts.clear();
            }
            for identity in self.uncommitted_puts.drain(..) {
                *self.put_counts.entry(identity).or_default() += 1;
            }
            self.totals.put += put;
            self.totals.discarded += discarded;
        }
        Ok(())
    }

    /// Sleeps to enforce the rate limit.
    async fn throttle(&self) {
        if let Some(rate) = self.settings.rate_max {
            tokio::time::sleep(Duration::from_secs(1) / rate.max(1)).await;
        }
    }

    fn record_prediction(&mut self, letter: &ParsedDeadLetter, outcome: &str) -> std::io::Result<()> {
        let Mqdlh { reason, dest_q_name, dest_q_mgr_name, .. } = letter.header;
        let queue = user_input::escape(&format!("{dest_q_name} at {dest_q_mgr_name}")).into_owned();
        if !self.settings.is_re_drive {
            writeln!(self.out, "message {} for {queue}, reason {}: {outcome}", letter.md.msg_id, reason.0)?;
        }
        let group = self.predictions.entry((reason, queue, outcome.to_owned())).or_default();
        let put_time = (letter.header.put_date.text(), letter.header.put_time.text());
        group.count += 1;
        group.explanation = group.explanation.take().or_else(|| letter.explanation.clone());
        group.oldest = Some(group.oldest.take().map_or(put_time.clone(), |oldest| oldest.min(put_time)));
        Ok(())
    }

    fn finish(mut self) -> Result<Totals, HandlerError> {
        let mut explained = None;
        for ((reason, queue, outcome), PredictedGroup { count, oldest, explanation }) in &self.predictions {
            if explained.replace(*reason) != Some(*reason) {
                let (name, meaning) = describe_reason(*reason);
                writeln!(self.out, "{} {name}: {meaning}", reason.0)?;
                writeln!(self.out, "     fix: {}", suggested_fix(*reason))?;
            }
            writeln!(
                self.out,
                "{count:8} for {queue}, since {}: {outcome}",
                format_put_time(oldest.as_ref())
            )?;
            if let Some(why) = explanation {
                writeln!(self.out, "         first: {}", user_input::escape(why))?;
            }
        }
        if self.settings.is_re_drive && self.resubmitted {
            writeln!(
                self.out,
                "Letters for devices or other queue managers return if the cause persists: `dead-letters retry` reports the outcome."
            )?;
        }
        self.totals.remaining = self.states.len() as u64;
        self.totals.refused = self.states.values().filter(|state| state.has_failed).count() as u64;
        self.out.flush()?;
        Ok(self.totals)
    }
}

/// Returns a version 2 descriptor that matches any message. With version 1, a message in a group would have
/// an MQMDE before its dead-letter header.
fn match_any_descriptor() -> Mqmd {
    Mqmd { version: 2, ..Mqmd::default() }
}

/// Returns the name and meaning of a dead letter's reason, which can also be a feedback code.
pub(crate) fn describe_reason(reason: Reason) -> (&'static str, &'static str) {
    let feedback = Feedback(reason.0);
    // The gateway also uses these codes for devices.
    let meaning = match reason {
        Reason::PUT_INHIBITED => "the device is disabled, or puts are inhibited for the queue",
        Reason::Q_FULL => "the device or queue is full",
        Reason::Q_DELETED => "the device was removed, or the queue was deleted",
        Reason::UNKNOWN_REMOTE_Q_MGR => "the device or queue manager is unknown",
        _ => reason.meaning().or(feedback.meaning()).unwrap_or("application-defined reason"),
    };
    (reason.name().or(feedback.name()).unwrap_or_default(), meaning)
}

/// Returns advice on what to fix before retrying dead letters with this reason.
pub(crate) fn suggested_fix(reason: Reason) -> &'static str {
    match reason {
        Reason::Q_FULL => {
            "drain the queue or device, or raise its limit (MAXDEPTH, messages_max and bytes_max, or that of a rate-limit exit)"
        }
        Reason::PUT_INHIBITED => "enable the device, or ALTER the queue with PUT(ENABLED)",
        Reason::UNKNOWN_OBJECT_NAME | Reason::UNKNOWN_ALIAS_BASE_Q => {
            "DEFINE the queue, or redirect the messages; the queue name for a device is QUEUE%DEVICE"
        }
        Reason::UNKNOWN_REMOTE_Q_MGR => {
            "add the device, or DEFINE a transmission queue or alias for the queue manager"
        }
        Reason::NOT_AUTHORIZED => {
            "check that these messages should be allowed, also by any access-list exit; the handler puts them with its own authority"
        }
        Reason::MSG_TOO_BIG_FOR_Q | Reason::MSG_TOO_BIG_FOR_Q_MGR => {
            "raise MAXMSGL of the queue and the queue manager, or for a device the limits in [devices] or of a size-limit exit"
        }
        Reason::MSG_TOO_BIG_FOR_CHANNEL => "raise MAXMSGL at both ends of the channel, and restart it",
        Reason::UNKNOWN_OBJECT_Q_MGR => "create the group, or redirect the messages",
        Reason::Q_DELETED => "redirect the messages to a replacement, or discard them",
        Reason::BACKOUT_THRESHOLD_REACHED => "find out why the receiver keeps failing on these messages",
        Reason::OUTCOME_PENDING => {
            "check whether the device already has them, because a retry could deliver them twice"
        }
        Reason::UOW_IN_PROGRESS => {
            "wait until `status` shows no stopped link, and retry; a message is then delivered unless it is a duplicate"
        }
        mqe_exits::STOPPED_BY_MSG_EXIT => "correct the exit or its configuration, or discard the messages",
        Reason::INCOMPLETE_MSG => {
            "have the missing segments sent, and then retry all letters of the message together"
        }
        Reason::GROUP_ID_ERROR => {
            "discard these; unless they are repeats, have the whole message sent again with its own GroupId"
        }
        Reason::OFFSET_ERROR | Reason::INCONSISTENT_CCSIDS => {
            "correct the application's segments, have the whole message sent again, and discard these"
        }
        Reason::STORAGE_MEDIUM_FULL => "free disk space",
        Reason::Q_SPACE_NOT_AVAILABLE => {
            "free disk space, or for a device raise the gateway-wide limits in [devices]"
        }
        _ => "check the log for that time; a letter's descriptor shows which application put it",
    }
}

/// Formats a dead-letter header's date and time like `2026-12-24 20:15 GMT`. Malformed values are shown
/// verbatim.
pub(crate) fn format_put_time(put_time: Option<&(String, String)>) -> String {
    let Some((date, time)) = put_time else { return String::new() };
    match (date.get(..4), date.get(4..6), date.get(6..8), time.get(..2), time.get(2..4)) {
        (Some(year), Some(month), Some(day), Some(hour), Some(minute)) => {
            format!("{year}-{month}-{day} {hour}:{minute} GMT")
        }
        _ => format!("{date:?} {time:?}"),
    }
}

/// An error that stops the handler early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandlerError {
    /// An MQ call failed. Uncommitted dead letters remain on the queue.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The report could not be written, for example to a closed pipe.
    #[error("cannot write the report: {0}")]
    Output(#[from] std::io::Error),
}
