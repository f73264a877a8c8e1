//! Counts calls for statistics and accounting, and publishes the counts on SYSTEM.ADMIN.STATISTICS.QUEUE and
//! SYSTEM.ADMIN.ACCOUNTING.QUEUE (IBM MQ reference, "Accounting and statistics message reference").
//!
//! | Attributes | Scope | Published |
//! |---|---|---|
//! | STATMQI, STATQ, STATCHL | All calls; each queue; each message channel | Every STATINT seconds, and at RESET QMGR TYPE(STATISTICS) |
//! | ACCTMQI, ACCTQ | The calls of a connection; each queue that it used | When the connection closes, and every ACCTINT seconds |

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use mq_wire::pcf::{CommandId, Header, Message, Parameter, ParameterId, Type};
use mq_wire::{FormatName, GetOptions, Reason};
use mqsc::Attribute;

use crate::channels::{ChannelEnd, ChannelStatistics};
use crate::clock::definition_date_time;
use crate::manager::QueueManager;
use crate::monitoring::counters::{CallCounters, ObjectCounts};
use crate::monitoring::events::PendingEvent;
use crate::mqi::connection::{Connection, Target};
use crate::mqi::verb::{ConnId, Now, Reply, Verb};
use crate::object::DefinitionType;
use crate::queue::QueueObject;

/// The maximum number of queues or channels in one message.
const OBJECTS_MAX: usize = 100;

/// The queue manager's statistics for the current interval.
#[derive(Debug, Default)]
pub(crate) struct Statistics {
    calls: CallCounters,
    pub(crate) channels: BTreeMap<ChannelEnd, ChannelStatistics>,
    connects: i32,
    connects_failed: i32,
    connections_max: usize,
    disconnects: [i32; 2],
    /// The start of the interval in wall clock milliseconds, or 0 for the queue manager's start.
    since_ms: u64,
    /// The time at which the statistics are next published.
    pub(crate) due: Option<Instant>,
    /// The time at which the accounting data of open connections is next published.
    pub(crate) accounting_due: Option<Instant>,
}

/// A queue's statistics for the current interval.
#[derive(Debug, Default)]
pub(crate) struct QueueStatistics {
    counters: CallCounters,
    expired_baseline: u64,
}

/// The accounting data of a connection.
#[derive(Debug, Default)]
pub(crate) struct Accounting {
    calls: CallCounters,
    queues: BTreeMap<u64, CallCounters>,
    /// The time of the connect, in wall clock milliseconds. `since_ms` is the time of the last accounting
    /// message.
    connected_ms: u64,
    since_ms: u64,
    messages: i32,
}

impl Accounting {
    pub(crate) fn new(connected_ms: u64) -> Self {
        Self { connected_ms, ..Self::default() }
    }
}

/// The kind of a call for statistics, with the MQOT type of its object where that is counted.
#[derive(Debug, Clone, Copy)]
enum CallKind {
    NotCounted,
    Connect,
    Open(usize),
    Close(usize),
    Inquire(usize),
    Set(usize),
    Put,
    Put1,
    Get,
    Browse,
    Commit,
    Back,
}

/// A call for statistics. Its queue is found before it runs, because a close removes the handle.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CountedCall {
    kind: CallKind,
    queue: Option<u64>,
}

impl QueueManager {
    /// Classifies a call for statistics, before it runs.
    pub(crate) fn classify_call(&self, conn: ConnId, verb: &Verb) -> CountedCall {
        if !self.monitoring.counts_calls() {
            return CountedCall { kind: CallKind::NotCounted, queue: None };
        }
        let queue = match verb {
            Verb::Close { handle, .. } => self.queue_for_handle(conn, *handle),
            Verb::Put(put) | Verb::PutFile(put, _) => self.queue_for_handle(conn, put.handle),
            Verb::Get(get) => self.queue_for_handle(conn, get.handle),
            Verb::Put1(put) | Verb::Put1File(put, _) => {
                let found =
                    self.resolver().resolve(put.od.object_q_mgr_name, put.od.object_name.into(), &mut ());
                found.ok().map(|found| found.local_queue)
            }
            _ => None,
        };
        let browse = GetOptions::BROWSE_FIRST | GetOptions::BROWSE_NEXT | GetOptions::BROWSE_MSG_UNDER_CURSOR;
        let object_type = |handle: &i32| {
            let handle = self.connections.get(&conn).and_then(|connection| connection.handles.get(handle));
            // Map the handle to its MQOT value.
            handle.map_or(0, |handle| match &handle.target {
                Target::Queue(_) => 1,
                Target::Other(mqsc::Namespace::Process, _) => 3,
                Target::Other(..) => 2,
                Target::QueueManager => 5,
            })
        };
        let kind = match verb {
            Verb::Connect(_) => CallKind::Connect,
            Verb::Open(open) => CallKind::Open(open.od.object_type.0.try_into().unwrap_or_default()),
            Verb::Close { handle, .. } => CallKind::Close(object_type(handle)),
            Verb::Inquire { handle, .. } => CallKind::Inquire(object_type(handle)),
            Verb::Set(set) => CallKind::Set(object_type(&set.handle)),
            Verb::Put(_) | Verb::PutFile(..) => CallKind::Put,
            Verb::Put1(_) | Verb::Put1File(..) => CallKind::Put1,
            Verb::Get(get) if get.gmo.options.intersects(browse) => CallKind::Browse,
            Verb::Get(_) => CallKind::Get,
            Verb::Commit => CallKind::Commit,
            Verb::Back => CallKind::Back,
            Verb::Reserve | Verb::Disconnect => CallKind::NotCounted,
        };
        CountedCall { kind, queue }
    }

    /// Counts a completed or failed call. Successful puts and gets are counted elsewhere, where the message
    /// is known.
    pub(crate) fn count_call(&mut self, conn: ConnId, call: CountedCall, reply: Result<&Reply, Reason>) {
        let succeeded = !matches!(reply, Err(_) | Ok(Reply::NotGot(_)));
        let queue = match reply {
            Ok(Reply::Opened(opened)) => self.queue_for_handle(conn, opened.handle),
            _ => call.queue,
        };
        let by_type = |pick: fn(&mut CallCounters) -> &mut ObjectCounts, object_type: usize| {
            move |counters: &mut CallCounters| pick(counters).count(object_type, succeeded)
        };
        match call.kind {
            CallKind::NotCounted => {}
            CallKind::Connect if succeeded => {
                self.statistics.connects = self.statistics.connects.saturating_add(1);
                self.statistics.connections_max = self.statistics.connections_max.max(self.connections.len());
            }
            CallKind::Connect => {
                self.statistics.connects_failed = self.statistics.connects_failed.saturating_add(1);
            }
            CallKind::Open(object_type) => {
                self.count(conn, queue, by_type(|counters| &mut counters.opens, object_type));
            }
            CallKind::Close(object_type) => {
                self.count(conn, queue, by_type(|counters| &mut counters.closes, object_type));
            }
            CallKind::Inquire(object_type) => {
                self.count(conn, None, by_type(|counters| &mut counters.inquires, object_type));
            }
            CallKind::Set(object_type) => {
                self.count(conn, None, by_type(|counters| &mut counters.sets, object_type));
            }
            CallKind::Put if !succeeded => self.count(conn, queue, |counters| counters.puts.fail()),
            CallKind::Put1 if !succeeded => self.count(conn, queue, |counters| counters.put1s.fail()),
            CallKind::Get if !succeeded => self.count(conn, queue, |counters| counters.gets.fail()),
            CallKind::Browse if !succeeded => self.count(conn, queue, |counters| counters.browses.fail()),
            CallKind::Put | CallKind::Put1 | CallKind::Get | CallKind::Browse => {}
            CallKind::Commit => self.count(conn, None, |counters| counters.commits += 1),
            CallKind::Back => self.count(conn, None, |counters| counters.back_outs += 1),
        }
    }

    fn queue_for_handle(&self, conn: ConnId, handle: i32) -> Option<u64> {
        match &self.connections.get(&conn)?.handles.get(&handle)?.target {
            Target::Queue(route) => Some(route.local_queue),
            _ => None,
        }
    }

    /// Applies `add` to all enabled statistics and accounting counters for this connection and queue.
    pub(crate) fn count(&mut self, conn: ConnId, queue: Option<u64>, add: impl Fn(&mut CallCounters)) {
        let enabled = self.monitoring;
        if enabled.call_statistics {
            add(&mut self.statistics.calls);
            self.schedule_statistics();
        }
        let object = queue.and_then(|number| self.directory.get_mut(number));
        let accounts_queue =
            object.as_ref().is_some_and(|object| enabled.queue_accounting.is_on(object.attrs.accounting));
        if let Some(object) = object.filter(|object| enabled.queue_statistics.is_on(object.attrs.statistics))
            && let Some(local) = object.local.as_deref_mut()
        {
            let expired_baseline = local.expired;
            let collected = local.statistics.get_or_insert_with(|| {
                Box::new(QueueStatistics { expired_baseline, ..QueueStatistics::default() })
            });
            add(&mut collected.counters);
            self.schedule_statistics();
        }
        if !accounts_queue && !enabled.call_accounting {
            return;
        }
        let Some(connection) = self.connections.get_mut(&conn) else { return };
        if enabled.call_accounting {
            add(&mut connection.accounting.calls);
        }
        if let Some(number) = queue.filter(|_| accounts_queue) {
            add(connection.accounting.queues.entry(number).or_default());
        }
        let seconds = self.int_attribute(Attribute::ACCTINT).try_into().unwrap_or_default();
        if seconds > 0 {
            self.statistics.accounting_due.get_or_insert(self.last_step + Duration::from_secs(seconds));
        }
    }

    pub(crate) fn schedule_statistics(&mut self) {
        if self.statistics.due.is_none() {
            let seconds = self.int_attribute(Attribute::STATINT).try_into().unwrap_or_default();
            // With STATINT(0), statistics are published only on request.
            self.statistics.due = (seconds > 0).then(|| self.last_step + Duration::from_secs(seconds));
        }
    }

    /// Publishes the statistics and accounting messages that are due.
    pub(crate) fn publish_due_statistics(&mut self, now: Now) {
        let is_due = |due: Option<Instant>| due.is_some_and(|due| due <= now.instant);
        if is_due(self.statistics.due) {
            self.publish_statistics(now);
        }
        if is_due(self.statistics.accounting_due) {
            self.statistics.accounting_due = None;
            for conn in self.connections.keys().copied().collect::<Vec<_>>() {
                self.publish_accounting(now, conn, None);
            }
        }
    }

    /// Publishes the statistics, and starts a new interval.
    pub(crate) fn publish_statistics(&mut self, now: Now) {
        self.last_step = now.instant;
        let collected = std::mem::take(&mut self.statistics);
        self.statistics.since_ms = now.wall_ms;
        self.statistics.accounting_due = collected.accounting_due;
        let since_ms = collected.since_ms.max(self.started_ms);
        let number = |count: usize| i32::try_from(count).unwrap_or(i32::MAX);
        if self.monitoring.call_statistics {
            // An idle queue manager publishes statistics too.
            self.schedule_statistics();
            let mut parameters = self.interval_parameters(since_ms, now);
            parameters.extend([
                Parameter::int(ParameterId::IAMO_CONNS, collected.connects),
                Parameter::int(ParameterId::IAMO_CONNS_FAILED, collected.connects_failed),
                Parameter::int(
                    ParameterId::IAMO_CONNS_MAX,
                    number(collected.connections_max.max(self.connections.len())),
                ),
                // The explicit disconnects, the implicit ones, and those forced by the queue manager.
                Parameter::ints(
                    ParameterId::IAMO_DISCS,
                    [collected.disconnects[0], collected.disconnects[1], 0],
                ),
            ]);
            parameters.extend(collected.calls.mqi_parameters());
            self.publish_message(CommandId::STATISTICS_MQI, parameters);
        }
        let mut queues = Vec::new();
        let enabled: Vec<u64> =
            self.directory.iter().filter(|object| has_statistics(object)).map(QueueObject::number).collect();
        for object in enabled {
            let Some(object) = self.directory.get_mut(object) else { continue };
            let mut members = queue_parameters(object);
            let Some(local) = object.local.as_deref_mut() else { continue };
            let Some(collected) = local.statistics.take() else { continue };
            let expired = local.expired.saturating_sub(collected.expired_baseline);
            members.extend(collected.counters.queue_parameters());
            members.push(Parameter::int(ParameterId::IAMO_MSGS_EXPIRED, number(expired as usize)));
            queues.push(Parameter::group(ParameterId::GACF_Q_STATISTICS_DATA, members));
        }
        self.publish_object_groups(CommandId::STATISTICS_Q, self.interval_parameters(since_ms, now), queues);
        let channels = collected.channels.iter().map(|(end, stats)| stats.to_pcf_group(end)).collect();
        self.publish_object_groups(
            CommandId::STATISTICS_CHANNEL,
            self.interval_parameters(since_ms, now),
            channels,
        );
    }

    /// Publishes a connection's accounting data, if any was collected. `ended` is set if the connection has
    /// closed.
    pub(crate) fn publish_accounting(&mut self, now: Now, conn: ConnId, ended: Option<DisconnectType>) {
        if let Some(disconnect_type) = ended.filter(|_| self.monitoring.call_statistics) {
            let count = &mut self.statistics.disconnects[disconnect_type as usize];
            *count = count.saturating_add(1);
        }
        let Some(connection) = self.connections.get_mut(&conn) else { return };
        let connected_ms = connection.accounting.connected_ms;
        let collected = std::mem::take(&mut connection.accounting);
        let number = collected.messages.saturating_add(1);
        connection.accounting =
            Accounting { connected_ms, since_ms: now.wall_ms, messages: number, ..Accounting::default() };
        let accounts_calls = self.monitoring.call_accounting;
        if !accounts_calls && collected.queues.is_empty() {
            return;
        }
        let mut parameters = self.interval_parameters(collected.since_ms.max(connected_ms), now);
        parameters.push(Parameter::bytes(ParameterId::BACF_CONNECTION_ID, self.connection_id(conn).to_vec()));
        parameters.push(Parameter::int(ParameterId::IACF_SEQUENCE_NUMBER, number - 1));
        if let Some(connection) = self.connections.get(&conn) {
            parameters.extend(connection_parameters(connection, now, ended));
        }
        if accounts_calls {
            let calls = parameters.iter().cloned().chain(collected.calls.mqi_parameters()).collect();
            self.publish_message(CommandId::ACCOUNTING_MQI, calls);
        }
        let queues = collected.queues.iter().filter_map(|(number, counters)| {
            let mut members = queue_parameters(self.directory.get(*number)?);
            members.extend(counters.queue_parameters());
            Some(Parameter::group(ParameterId::GACF_Q_ACCOUNTING_DATA, members))
        });
        let queues = queues.collect();
        self.publish_object_groups(CommandId::ACCOUNTING_Q, parameters, queues);
    }

    fn publish_object_groups(
        &mut self,
        command: CommandId,
        parameters: Vec<Parameter>,
        objects: Vec<Parameter>,
    ) {
        for chunk in objects.chunks(OBJECTS_MAX) {
            let count = i32::try_from(chunk.len()).unwrap_or(i32::MAX);
            let count = Parameter::int(ParameterId::IAMO_OBJECT_COUNT, count);
            let all = parameters.iter().cloned().chain([count]).chain(chunk.iter().cloned());
            self.publish_message(command, all.collect());
        }
    }

    fn publish_message(&mut self, command: CommandId, parameters: Vec<Parameter>) {
        let is_statistics =
            [CommandId::STATISTICS_MQI, CommandId::STATISTICS_Q, CommandId::STATISTICS_CHANNEL]
                .contains(&command);
        let (message_type, queue) = match is_statistics {
            true => (Type::STATISTICS, "SYSTEM.ADMIN.STATISTICS.QUEUE"),
            false => (Type::ACCOUNTING, "SYSTEM.ADMIN.ACCOUNTING.QUEUE"),
        };
        let header = Header { message_type, version: Header::VERSION_MAX, ..Header::command(command) };
        self.pending_events.push(PendingEvent {
            queue,
            format: FormatName::ADMIN,
            message: Message { header, parameters },
        });
    }

    /// Returns the parameters that start every statistics and accounting message.
    fn interval_parameters(&self, since_ms: u64, now: Now) -> Vec<Parameter> {
        let ((start_date, start_time), (end_date, end_time)) =
            (definition_date_time(since_ms), definition_date_time(now.wall_ms));
        vec![
            Parameter::text(ParameterId::CA_Q_MGR_NAME, format!("{:48}", self.settings.name.to_string())),
            Parameter::text(ParameterId::CAMO_START_DATE, start_date),
            Parameter::text(ParameterId::CAMO_START_TIME, start_time),
            Parameter::text(ParameterId::CAMO_END_DATE, end_date),
            Parameter::text(ParameterId::CAMO_END_TIME, end_time),
            Parameter::int(ParameterId::IA_COMMAND_LEVEL, self.settings.command_level),
        ]
    }
}

/// How a connection ended (MQDISCONNECT).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DisconnectType {
    /// The application called MQDISC.
    Normal = 0,
    /// The application exited or its socket closed.
    Implicit = 1,
}

fn has_statistics(object: &QueueObject) -> bool {
    object.local.as_ref().is_some_and(|local| local.statistics.is_some())
}

/// Returns the parameters that identify a queue.
fn queue_parameters(object: &QueueObject) -> Vec<Parameter> {
    let (date, time) = definition_date_time(object.definition.created_ms);
    // The MQQDT value.
    let definition = match object.definition.dynamic {
        DefinitionType::Predefined => 1,
        DefinitionType::Permanent => 2,
        DefinitionType::Temporary => 3,
    };
    vec![
        Parameter::text(ParameterId::CA_Q_NAME, format!("{:48}", object.definition.name.to_string())),
        Parameter::text(CREATION_DATE, date),
        Parameter::text(CREATION_TIME, time),
        Parameter::int(ParameterId::IA_Q_TYPE, object.definition.kind.type_number().unwrap_or_default()),
        Parameter::int(ParameterId::IA_DEFINITION_TYPE, definition),
    ]
}

/// MQCA_CREATION_DATE and MQCA_CREATION_TIME.
const CREATION_DATE: ParameterId = ParameterId(2004);
const CREATION_TIME: ParameterId = ParameterId(2005);

/// Returns the parameters that identify a connection's application.
fn connection_parameters(connection: &Connection, now: Now, ended: Option<DisconnectType>) -> Vec<Parameter> {
    let (date, time) = definition_date_time(connection.accounting.connected_ms);
    let mut parameters = vec![
        Parameter::text(ParameterId::CACF_APPL_NAME, format!("{:28}", connection.appl_name)),
        Parameter::text(ParameterId::CACF_USER_IDENTIFIER, format!("{:12}", connection.user)),
        Parameter::text(ParameterId::CAMO_CONN_DATE, date),
        Parameter::text(ParameterId::CAMO_CONN_TIME, time),
    ];
    if let Some((channel, address)) = connection.origin {
        parameters.push(Parameter::text(ParameterId::CACH_CONNECTION_NAME, address.to_string()));
        parameters
            .push(Parameter::text(ParameterId::CACH_CHANNEL_NAME, format!("{:20}", channel.to_string())));
    }
    if let Some(disconnect_type) = ended {
        let (date, time) = definition_date_time(now.wall_ms);
        parameters.extend([
            Parameter::text(ParameterId::CAMO_DISC_DATE, date),
            Parameter::text(ParameterId::CAMO_DISC_TIME, time),
            Parameter::int(ParameterId::IAMO_DISC_TYPE, disconnect_type as i32),
        ]);
    }
    parameters
}
