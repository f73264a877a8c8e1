//! The MQ application that puts to devices. Each unit of work covers several addresses, and is repeated if it
//! did not commit.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mq_client::{AsyncPuts, ClientError, Connection};
use mq_wire::{Chars, Mqmd, Mqod, Mqpmo, MsgType, ObjectName, PutOptions, Reason, ReportOptions};
use tokio::time;

use super::mq_reports::message_id;
use super::payload::{Id, Label, MessageDirection};
use super::plan::Flow;
use super::run_state::{Event, UnitOfWork};
use super::shared::Shared;
use super::units::{MqSession, OpenConnection, UnitFailure};

/// The delay before a backed-out unit of work is retried.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The initial delay after a full queue. It doubles up to [`RETRY_DELAY`].
const QUEUE_FULL_FIRST_DELAY: Duration = Duration::from_millis(2);
/// The maximum number of bytes of asynchronous puts that are sent in one write.
const GATHERED_BYTES_MAX: usize = 64 * 1024;

/// A message to put. For a message to a group, `device` is the first member.
#[derive(Debug, Clone, Copy)]
struct Item<'a> {
    flow: &'a Flow,
    device: u32,
    sequence: u32,
    due: f64,
}

impl Item<'_> {
    /// Returns the ids of the copies that this process must receive.
    fn ids(&self, shared: &Shared) -> Vec<Id> {
        let id = |device| (self.flow.stream(device), self.sequence);
        match self.flow.delivery.group {
            Some(_) => self.flow.members(shared.plan.shard).map(id).collect(),
            None => vec![id(self.device)],
        }
    }

    fn is_due(&self, shared: &Shared) -> bool {
        !self.flow.schedule.is_paced() || self.due <= shared.elapsed().as_secs_f64()
    }
}

/// Returns the messages that a worker has not put yet, in the order in which they are due.
fn agenda(shared: &Shared, worker: u32) -> impl Iterator<Item = Item<'_>> + Send {
    let messages = |flow| flow_agenda(shared, flow, worker).peekable();
    let mut flows = Vec::from_iter(shared.plan.flows(MessageDirection::Down).iter().map(messages));
    // The bits of non-negative numbers have the same order as the numbers.
    let key = |index: usize, item: &Item<'_>| Reverse((item.due.to_bits(), index));
    let mut heads: BinaryHeap<_> =
        (0..flows.len()).filter_map(|index| Some(key(index, flows[index].peek()?))).collect();
    std::iter::from_fn(move || {
        let Reverse((_, index)) = heads.pop()?;
        let item = flows[index].next();
        heads.extend(flows[index].peek().map(|next| key(index, next)));
        item
    })
}

fn flow_agenda<'a>(shared: &'a Shared, flow: &'a Flow, worker: u32) -> impl Iterator<Item = Item<'a>> + Send {
    let members = flow.members(shared.plan.shard);
    let devices: Vec<u32> = match flow.delivery.group {
        Some(_) => members.take(usize::from(worker == 0)).collect(),
        None => members.filter(|device| shared.worker(*device) == worker).collect(),
    };
    let items = (0_usize..).map_while(move |turn| {
        let (device, sequence) =
            (devices[turn.checked_rem(devices.len())?], (turn / devices.len()) as u32 + 1);
        Some(Item { flow, device, sequence, due: flow.due(device, sequence)? })
    });
    items.skip_while(|item| {
        item.sequence <= shared.run_state().ledger.last_sent(item.flow.stream(item.device))
    })
}

/// Puts the messages of every `mq_connections`th device. A unit of work takes the messages that are due, so a
/// worker that has fallen behind catches up with larger units.
pub(super) async fn run(shared: Arc<Shared>, worker: u32) -> anyhow::Result<()> {
    let options = &shared.options;
    let mut session =
        MqSession::start(Arc::clone(&shared), options.put_state_queue, format!("put {worker}")).await?;
    session.connect_early().await?;
    let mut agenda = agenda(&shared, worker).peekable();
    while let Some(first) = agenda.next() {
        if !options.holds_units {
            wait_until_due(&shared, first).await;
        }
        let mut items = vec![first];
        while items.len() < options.unit_messages as usize
            && let Some(item) = agenda.next_if(|item| options.holds_units || item.is_due(&shared))
        {
            items.push(item);
        }
        // The first shard puts to groups for all of them.
        for item in
            items.extract_if(.., |item| item.flow.delivery.group.is_some() && shared.plan.shard.number > 1)
        {
            shared.record(Event::Sent(item.ids(&shared)))?;
        }
        if !items.is_empty() {
            put_unit(&shared, &mut session, &items).await?;
        }
        if first.flow.schedule.is_paced() && !options.holds_units {
            shared.bottlenecks.record_put_delay(shared.instant(first.due).elapsed());
        }
    }
    session.finish().await;
    Ok(())
}

/// Puts `items` in one unit of work, retrying until it commits.
async fn put_unit(shared: &Shared, session: &mut MqSession, items: &[Item<'_>]) -> anyhow::Result<()> {
    let mut full_pause = QUEUE_FULL_FIRST_DELAY;
    loop {
        let mut in_unit = 0;
        let attempted = try_put_unit(shared, session, items, &mut in_unit).await;
        shared.progress.in_unit.fetch_sub(in_unit, Ordering::Relaxed);
        match attempted {
            Ok(AttemptOutcome::Committed) => break,
            Ok(AttemptOutcome::QueueFull) => {
                shared.record_error("the putting application found its queue full");
                time::sleep(full_pause).await;
                full_pause = RETRY_DELAY.min(full_pause * 2);
            }
            Err(UnitFailure::Fatal(error)) => return Err(error),
            Err(UnitFailure::InDoubt) => {
                shared.record_error("a unit of work of the putting application was in doubt");
                if session.was_committed().await? {
                    break;
                }
                time::sleep(RETRY_DELAY).await;
            }
        }
    }
    Ok(())
}

enum AttemptOutcome {
    Committed,
    /// The unit of work was backed out, and the connection is still usable.
    QueueFull,
}

async fn try_put_unit(
    shared: &Shared,
    session: &mut MqSession,
    items: &[Item<'_>],
    in_unit: &mut u64,
) -> Result<AttemptOutcome, UnitFailure> {
    session.begin().await?;
    let OpenConnection { connection, .. } = session.open()?;
    if let Err(failure) = put_all(shared, connection, items).await {
        let (queue_name, error) = *failure;
        if error.reason() != Reason::Q_FULL {
            return Err(session
                .classify_error(format!("cannot put to {queue_name} at {}", shared.options.via), error));
        }
        // Call MQSTAT to reset the asynchronous put counts.
        if let Err(error) = connection.stat().await {
            return Err(session.classify_error("cannot check the puts", error));
        }
        return session.back_out().await.map(|()| AttemptOutcome::QueueFull);
    }
    *in_unit = items.len() as u64;
    shared.progress.in_unit.fetch_add(*in_unit, Ordering::Relaxed);
    if let (true, Some(last)) = (shared.options.holds_units, items.last()) {
        wait_until_due(shared, *last).await;
    }
    session
        .commit(UnitOfWork {
            sent: items.iter().flat_map(|item| item.ids(shared)).collect(),
            ..UnitOfWork::default()
        })
        .await
        .map(|()| AttemptOutcome::Committed)
}

/// Puts asynchronously where the queue manager allows it, and checks the outcome with MQSTAT. An error names
/// the queue.
async fn put_all(
    shared: &Shared,
    connection: &mut Connection,
    items: &[Item<'_>],
) -> Result<(), Box<(ObjectName, ClientError)>> {
    connection.gather_puts(GATHERED_BYTES_MAX);
    let mut last_async = None;
    for &Item { flow, device, sequence, due } in items {
        let (od, delivery) = (address(shared, flow, flow.delivery.group.as_deref(), device), &flow.delivery);
        let queue_name = od.object_name;
        let (run, addressee) =
            if delivery.group.is_some() { (shared.group_run, 0) } else { (shared.run, device) };
        let made_us = if flow.schedule.is_paced() { (due * 1e6) as u64 } else { shared.elapsed_us() };
        let label = Label { run, stream: flow.stream(addressee), sequence, made_us };
        let defaults = Mqmd::default();
        let mut md = Mqmd {
            msg_type: if delivery.reply.is_some() { MsgType::REQUEST } else { MsgType::DATAGRAM },
            msg_id: message_id(label),
            correl_id: shared.correl_id(shared.worker(device)),
            reply_to_q: shared.options.reply_queue,
            report: ReportOptions::EXCEPTION
                | ReportOptions::EXPIRATION
                | ReportOptions::PASS_MSG_ID
                | ReportOptions::PASS_CORREL_ID,
            expiry: delivery.expiry.map_or(defaults.expiry, |seconds| (seconds * 10.0).ceil() as i32),
            priority: delivery.priority.unwrap_or(defaults.priority),
            ..defaults
        };
        let options = PutOptions::SYNCPOINT | PutOptions::FAIL_IF_QUIESCING | PutOptions::ASYNC_RESPONSE;
        let pmo = Mqpmo { options, ..Mqpmo::default() };
        let payload = flow.content.build(label, shared.plan.payloads_may_change, delivery.replaces, &mut md);
        if !connection.put1(od, md, pmo, payload).await.map_err(|error| (queue_name, error))?.answered {
            last_async = Some(queue_name);
        }
    }
    let Some(last) = last_async else { return Ok(()) };
    match connection.stat().await.map_err(|error| (last, error))? {
        AsyncPuts { failures: 0, .. } => Ok(()),
        AsyncPuts { reason, object, .. } => {
            Err(Box::new((object.name, ClientError::Call { call: "MQPUT1", reason })))
        }
    }
}

async fn wait_until_due(shared: &Shared, item: Item<'_>) {
    // Skip the sleep if the time has passed, because even an expired timer waits for the next clock tick.
    let idle_time = shared.options.arrivals.idle_time(shared.elapsed());
    if !item.is_due(shared) {
        time::sleep_until(shared.instant(item.due)).await;
    } else if !idle_time.is_zero() {
        time::sleep(idle_time).await;
    }
}

/// Returns the address of a flow's queue at a group, or else at a device. Both were validated with the plan.
pub(super) fn address(shared: &Shared, flow: &Flow, group: Option<&str>, device: u32) -> Mqod {
    let addressee = match group {
        Some(group) => format!("/{group}"),
        None => shared.plan.device_id(device).map(|id| id.name().to_string()).unwrap_or_default(),
    };
    let name = format!("{}{}{addressee}", flow.queue, shared.options.separator);
    Mqod {
        object_name: ObjectName(Chars::truncated(&name)),
        object_q_mgr_name: shared.options.via,
        ..Mqod::default()
    }
}
