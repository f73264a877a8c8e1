//! Finds the dead letters that match a filter, and summarises them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mq_wire::{Feedback, MsgId, QMgrName, QName, Reason};
use mqe::DeviceName;
use mqe::area::matches;
use mqe_exits::Stage;
use qmgr::RouteOutcome;
use store::Id;

use crate::core::{DESTINATION_PROPERTY, RetryRoute, SENDER_PROPERTY};
use crate::dead_letters::{ParsedDeadLetter, describe_reason, format_put_time, suggested_fix};
use crate::message_dump::Message;
use crate::schema::{DeadLetter, DeadLetterQuery, Problem, Scope};
use crate::service::api::backend::Backend;
use crate::service::api::gather;
use crate::service::api::queues::{QueueCursor, QueuedMessage, put_time_ms};
use crate::settings::LOCAL_SOURCE;
use crate::source::Rewrites;

/// The maximum number of cached summaries, which then take about 50 MB.
const CACHED_MAX: usize = 100_000;

/// The summaries of dead letters, so that a console's refresh does not read every letter again.
#[derive(Debug, Default)]
pub(in crate::service) struct SummaryCache(Mutex<BTreeMap<Id, Arc<DeadLetter>>>);

impl SummaryCache {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Id, Arc<DeadLetter>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn forget(&self, id: Id) {
        self.lock().remove(&id);
    }
}

/// An address, with the way to reach it.
pub(super) struct Destination {
    pub(super) queue: QName,
    pub(super) q_mgr: QMgrName,
    pub(super) route: RetryRoute,
}

/// A pass over the dead-letter queue.
pub(super) struct Selection<'a> {
    backend: &'a Backend,
    pub(super) cursor: QueueCursor,
    entries: BTreeSet<Id>,
    message_ids: BTreeSet<String>,
    device_pattern: Option<String>,
    ignore_case: bool,
    reason: Option<i32>,
    gateway_names: Arc<[QMgrName]>,
    rewrites: Rewrites,
    /// The first letters that [`Self::next`] has visited. Summaries of any others are dropped at the end.
    visited: Vec<Id>,
    /// The members' answers so far to [`Self::is_members_device`].
    members_devices: Mutex<BTreeMap<DeviceName, bool>>,
    pub(super) scope: Scope,
    /// Whether each device so far is in a limited scope.
    scope_answers: Mutex<BTreeMap<String, bool>>,
}

impl<'a> Selection<'a> {
    pub(super) async fn open(
        backend: &'a Backend,
        query: &DeadLetterQuery,
        scope: &Scope,
    ) -> Result<Self, Problem> {
        let (mut entries, mut message_ids) = (BTreeSet::new(), BTreeSet::new());
        for id in query.id.iter().flat_map(|ids| ids.split(',')) {
            let invalid = |_| {
                Problem::invalid(
                    "id",
                    format!("{id:?} is neither a MsgId (48 hexadecimal digits) nor an entry such as 3-17"),
                )
            };
            match id.parse() {
                Ok(entry) => entries.insert(entry),
                Err(_) => message_ids.insert(
                    MsgId(hex::FromHex::from_hex(id.trim_start_matches("ID:")).map_err(invalid)?).to_string(),
                ),
            };
        }
        let config = backend.config().await;
        Ok(Self {
            backend,
            entries,
            message_ids,
            device_pattern: query.device.as_deref().map(parse_device_pattern).transpose()?,
            ignore_case: query.ignore_case,
            reason: query.reason.as_deref().map(parse_reason).transpose()?,
            gateway_names: config.gateway_names(),
            rewrites: Rewrites::new(&config),
            visited: Vec::new(),
            members_devices: Mutex::default(),
            scope: scope.clone(),
            scope_answers: Mutex::default(),
            cursor: QueueCursor::open(backend, super::queue_name(backend, query.queue.as_deref()).await?)
                .await?,
        })
    }

    /// Returns the next matching letter.
    pub(super) async fn next(&mut self) -> Result<Option<QueuedMessage>, Problem> {
        while let Some(message) = self.cursor.next().await? {
            if self.visited.len() < CACHED_MAX {
                self.visited.push(message.entry.id);
            }
            if self.contains(&message).await? {
                return Ok(Some(message));
            }
        }
        self.visited.sort_unstable();
        self.backend.dead_letters.lock().retain(|id, _| self.visited.binary_search(id).is_ok());
        Ok(None)
    }

    /// Returns whether a letter matches. It is read only if the filter needs that.
    pub(super) async fn contains(&self, message: &QueuedMessage) -> Result<bool, Problem> {
        let is_named = self.entries.contains(&message.entry.id)
            || self.entries.is_empty() && self.message_ids.is_empty();
        if self.message_ids.is_empty()
            && self.device_pattern.is_none()
            && self.reason.is_none()
            && self.scope.is_unlimited()
        {
            return Ok(is_named);
        }
        let letter = self.summary(message).await?;
        let is_for = |pattern: &String| {
            letter.device.as_ref().is_some_and(|name| match self.ignore_case {
                true => {
                    matches(pattern.to_ascii_uppercase().as_bytes(), name.to_ascii_uppercase().as_bytes())
                }
                false => matches(pattern.as_bytes(), name.as_bytes()),
            })
        };
        Ok((is_named || self.message_ids.contains(&letter.message_id))
            && self.device_pattern.as_ref().is_none_or(is_for)
            && self.reason.is_none_or(|reason| reason == letter.reason.unwrap_or(0))
            && self.is_in_scope(&letter).await?)
    }

    async fn is_in_scope(&self, letter: &DeadLetter) -> Result<bool, Problem> {
        let Some(device) = letter.device.as_ref().filter(|_| self.scope.is_limited()) else {
            return Ok(self.scope.is_unlimited());
        };
        let answers = || self.scope_answers.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(answer) = answers().get(device) {
            return Ok(*answer);
        }
        let answer = self.backend.is_in_scope_anywhere(&self.scope, device).await?;
        answers().insert(device.clone(), answer);
        Ok(answer)
    }

    pub(super) async fn summary(&self, message: &QueuedMessage) -> Result<Arc<DeadLetter>, Problem> {
        if let Some(cached) = self.backend.dead_letters.lock().get(&message.entry.id) {
            return Ok(Arc::clone(cached));
        }
        let mut letter = DeadLetter {
            entry: message.entry.id.to_string(),
            bytes: message.stored.locked.length as u32,
            meaning: "the message has no readable dead-letter header".into(),
            remedy: "redirect it to a queue, or discard it".into(),
            ..DeadLetter::default()
        };
        let (md, bytes) = match message.stored.read().await {
            Ok(read) => read,
            Err(problem) => return Ok(Arc::new(DeadLetter { explanation: Some(problem.detail), ..letter })),
        };
        letter.message_id = md.msg_id.to_string();
        letter.payload_bytes = Message::from_stored(&md, &bytes, 0).data_length();
        let mut is_certain = true;
        if let Some(parsed) = ParsedDeadLetter::parse(md, bytes) {
            let header = &parsed.header;
            let ((name, meaning), since) =
                (describe_reason(header.reason), (header.put_date.text(), header.put_time.text()));
            let resolved = self.resolve(header.dest_q_name, header.dest_q_mgr_name).await;
            is_certain = resolved.is_ok();
            let destination = resolved.unwrap_or_else(|_| Destination::possible_device(header));
            letter = DeadLetter {
                reason: Some(header.reason.0),
                reason_name: name.into(),
                meaning: meaning.into(),
                explanation: parsed.explanation.clone(),
                remedy: suggested_fix(header.reason).into(),
                queue: header.dest_q_name.to_string(),
                q_mgr: header.dest_q_mgr_name.to_string(),
                since: format_put_time(Some(&since)),
                since_ms: put_time_ms(&since.0, &since.1),
                device: self.device_address(&destination).map(|(_, device)| device.to_string()),
                ..letter
            };
            if let Some(trail) = parsed.trail() {
                let kind =
                    if matches!(trail.stage, Stage::FromMq | Stage::Copy) { "source" } else { "device" };
                letter.origin = Some(format!("{kind} {}", trail.origin.as_deref().unwrap_or(LOCAL_SOURCE)));
                letter.changed_by = [trail.changed_by, trail.copy_changed_by].concat();
            }
            if header.dest_q_name.is_blank() {
                describe_refused_put(&parsed, &mut letter);
            }
        }
        let (letter, mut cache) = (Arc::new(letter), self.backend.dead_letters.lock());
        if is_certain && cache.len() < CACHED_MAX {
            cache.insert(message.entry.id, Arc::clone(&letter));
        }
        Ok(letter)
    }

    /// Resolves an address. One that leads to a transmission queue of the gateway is routed directly to the exits.
    pub(super) async fn resolve(&self, queue: QName, q_mgr: QMgrName) -> Result<Destination, Problem> {
        if self.gateway_names.contains(&q_mgr) {
            return Ok(Destination { queue, q_mgr, route: RetryRoute::Gateway });
        }
        Ok(match self.cursor.core.query(move |core| core.retry_route(queue, q_mgr)).await? {
            RetryRoute::QueueManager(RouteOutcome::Remote { queue, q_mgr, transmission_queue })
                if self.gateway_names.contains(&q_mgr)
                    || self.backend.routing.source_queues.contains(transmission_queue) =>
            {
                Destination { queue, q_mgr, route: RetryRoute::Gateway }
            }
            RetryRoute::Outbox if self.is_members_device(queue, q_mgr).await? => {
                Destination { queue, q_mgr, route: RetryRoute::Gateway }
            }
            route => Destination { queue, q_mgr, route },
        })
    }

    /// Returns whether the queue manager in an address is a device of any member of a sharded gateway.
    async fn is_members_device(&self, queue: QName, q_mgr: QMgrName) -> Result<bool, Problem> {
        let Ok(hub) = self.backend.hub() else { return Ok(false) };
        let lock = || self.members_devices.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(device) = self
            .cursor
            .core
            .query(move |core| core.placement.possible_device(queue, q_mgr, &core.stores))
            .await?
        else {
            return Ok(false);
        };
        if let Some(exists) = lock().get(&device) {
            return Ok(*exists);
        }
        let exists = gather::exists(hub, device).await?;
        lock().insert(device, exists);
        Ok(exists)
    }

    /// Returns the queue and the device or group that an address names, by the rules of `destination-rewrite`.
    pub(super) fn device_address(&self, destination: &Destination) -> Option<(QName, DeviceName)> {
        let Destination { queue, q_mgr, route: RetryRoute::Gateway } = *destination else { return None };
        self.rewrites.device_address(queue, q_mgr)
    }
}

/// Adds the sender, address and remedy to the summary of a device's put that is kept without a destination.
fn describe_refused_put(parsed: &ParsedDeadLetter, letter: &mut DeadLetter) {
    letter.sent_to = parsed.property(DESTINATION_PROPERTY).or_else(|| parsed.property("_mqtt_topic"));
    if letter.sent_to.is_none() {
        return;
    }
    letter.sender = parsed.property(SENDER_PROPERTY);
    letter.remedy = match parsed.header.reason {
        Reason::NOT_AUTHORIZED => {
            "correct the device's topic, or permit it with may_put of its class; redirect or discard these letters"
        }
        Reason::UNKNOWN_OBJECT_NAME => {
            "correct the device's topic, or add it to the routes of its class; redirect or discard these letters"
        }
        _ => "correct what the device publishes; redirect or discard these letters",
    }
    .into();
}

fn parse_device_pattern(text: &str) -> Result<String, Problem> {
    let pattern = text.replace(['-', ':'], "_");
    if pattern.is_empty() || !pattern.bytes().all(|byte| byte == b'*' || mq_wire::is_name_byte(byte)) {
        return Err(Problem::invalid(
            "device",
            format!("{text:?} is not a device name, or a pattern such as SHOP*"),
        ));
    }
    Ok(pattern)
}

/// Parses a reason or feedback code, as a number or name.
fn parse_reason(text: &str) -> Result<i32, Problem> {
    /// MQ's own feedback codes are below this.
    const FEEDBACK_END: i32 = 1_000;
    let is_named = |code: &i32| Feedback(*code).name().is_some_and(|name| name.eq_ignore_ascii_case(text));
    let named =
        || Reason::from_name(text).map(|reason| reason.0).or_else(|| (0..FEEDBACK_END).find(is_named));
    let invalid = || Problem::invalid("reason", format!("{text:?} is not a reason such as 2053 or Q_FULL"));
    text.parse().ok().or_else(named).ok_or_else(invalid)
}

impl Destination {
    /// Returns the destination of a letter whose queue manager may be a device of a member that does not respond.
    pub(super) fn possible_device(header: &mq_wire::Mqdlh) -> Self {
        Self { queue: header.dest_q_name, q_mgr: header.dest_q_mgr_name, route: RetryRoute::Gateway }
    }
}
