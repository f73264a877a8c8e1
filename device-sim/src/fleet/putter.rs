//! The MQ application that puts to devices. Each unit of work covers several addresses, and is repeated if it
//! did not commit.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mq_client::{AsyncPuts, ClientError, Connection};
use mq_wire::{
    Ccsid, Chars, Mqmd, Mqod, Mqpmo, MsgType, ObjectName, Persistence, PutOptions, Reason, ReportOptions,
};
use tokio::time;

use super::payload::{Id, MessageDirection, Stream};
use super::run_state::UnitOfWork;
use super::shared::Shared;
use super::units::{MqSession, OpenConnection, UnitFailure};

/// The delay before a backed-out unit of work is retried.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The initial delay after a full queue. It doubles up to [`RETRY_DELAY`].
const QUEUE_FULL_FIRST_DELAY: Duration = Duration::from_millis(2);
/// The maximum number of bytes of asynchronous puts that are sent in one write.
const GATHERED_BYTES_MAX: usize = 64 * 1024;

/// Puts the messages of every `mq_connections`th device.
pub(super) async fn run(shared: Arc<Shared>, worker: u32) -> anyhow::Result<()> {
    let options = &shared.options;
    let mut session =
        MqSession::start(Arc::clone(&shared), options.put_state_queue, format!("put {worker}")).await?;
    let devices: Vec<u32> =
        (1..=options.devices).filter(|device| device % options.mq_connections == worker).collect();
    let (count, queues, unit) =
        (devices.len() as u64, u64::from(options.queues), u64::from(options.unit_messages));
    // Interleave the devices in round-robin order, so that each unit of work covers many devices.
    let id = |index: u64| {
        let (round, device) = (index / count, devices[(index % count) as usize]);
        (
            Stream { way: MessageDirection::Down, device, queue: (round % queues) as u32 + 1 },
            (round / queues) as u32 + 1,
        )
    };
    let total = count * options.messages_per_device(MessageDirection::Down);
    while session.last_committed * unit < total {
        let first = session.last_committed * unit;
        let items: Vec<Id> = (first..total.min(first + unit)).map(id).collect();
        if !options.holds_units {
            pace(&shared, &items).await;
        }
        put_unit(&shared, &mut session, &items).await?;
    }
    session.finish().await;
    Ok(())
}

/// Puts `items` in one unit of work, retrying until it commits.
async fn put_unit(shared: &Shared, session: &mut MqSession, items: &[Id]) -> anyhow::Result<()> {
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
    items: &[Id],
    in_unit: &mut u64,
) -> Result<AttemptOutcome, UnitFailure> {
    session.begin().await?;
    let OpenConnection { connection, .. } = session.open()?;
    if let Err((queue_name, error)) = put_all(shared, connection, items).await {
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
    if shared.options.holds_units {
        pace(shared, items).await;
    }
    session
        .commit(UnitOfWork { sent: items.to_vec(), ..UnitOfWork::default() })
        .await
        .map(|()| AttemptOutcome::Committed)
}

/// Puts asynchronously where the queue manager allows it, and checks the outcome with MQSTAT. An error names
/// the queue.
async fn put_all(
    shared: &Shared,
    connection: &mut Connection,
    items: &[Id],
) -> Result<(), (ObjectName, ClientError)> {
    connection.gather_puts(GATHERED_BYTES_MAX);
    let mut last_async = None;
    for item in items {
        let (stream, _) = *item;
        let od = address(shared, stream);
        let queue_name = od.object_name;
        let mut md = Mqmd {
            format: Chars::truncated("MQSTR"),
            ccsid: Ccsid::UTF_8,
            persistence: Persistence::PERSISTENT,
            ..Mqmd::default()
        };
        if shared.options.request_reply {
            md.msg_type = MsgType::REQUEST;
            md.reply_to_q = shared.options.reply_queue;
            md.report = ReportOptions::PASS_CORREL_ID;
            md.correl_id = shared.correl_id(stream.device % shared.options.mq_connections);
        }
        let options = PutOptions::SYNCPOINT
            | PutOptions::NEW_MSG_ID
            | PutOptions::FAIL_IF_QUIESCING
            | PutOptions::ASYNC_RESPONSE;
        let pmo = Mqpmo { options, ..Mqpmo::default() };
        let payload = shared.payload(*item, shared.elapsed_us());
        if !connection.put1(od, md, pmo, payload).await.map_err(|error| (queue_name, error))?.answered {
            last_async = Some(queue_name);
        }
    }
    let Some(last) = last_async else { return Ok(()) };
    match connection.stat().await.map_err(|error| (last, error))? {
        AsyncPuts { failures: 0, .. } => Ok(()),
        AsyncPuts { reason, object, .. } => Err((object.name, ClientError::Call { call: "MQPUT1", reason })),
    }
}

async fn pace(shared: &Shared, items: &[Id]) {
    let at = shared.reserve_put_time(MessageDirection::Down, items.len() as u32);
    // Skip the sleep if the time has passed, because even an expired timer waits for the next clock tick.
    if at > time::Instant::now() {
        time::sleep_until(at).await;
    }
}

fn address(shared: &Shared, stream: Stream) -> Mqod {
    let options = &shared.options;
    let Stream { device, queue, .. } = stream;
    let name =
        format!("{}{}{}{device:05}", options.queue_text(queue), options.separator, options.device_prefix);
    // The name is valid, because the options were validated with the highest queue and device numbers.
    Mqod {
        object_name: ObjectName(Chars::truncated(&name)),
        object_q_mgr_name: options.via,
        ..Mqod::default()
    }
}
