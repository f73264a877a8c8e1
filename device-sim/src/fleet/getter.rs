//! The MQ application that reads the devices' puts, and reports, in units of work. Messages count as received when their
//! unit commits. Each connection reads the puts of every `mq_connections`th device, so that it can verify
//! their order.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mq_client::{ClientError, Connection, GetResult};
use mq_wire::{GetOptions, Mqgmo, Mqmd, Mqod, MsgType, OpenOptions, Selector};
use tokio::time;

use super::content::read_label;
use super::ledger::Observation;
use super::mq_reports;
use super::payload::MessageDirection;
use super::run_state::UnitOfWork;
use super::shared::{Shared, lock};
use super::units::{MqSession, OpenConnection, UnitFailure, by_correl_id};

/// The time that a get waits for the first message of a unit of work.
const WAIT: Duration = Duration::from_millis(500);
/// The delay before a backed-out unit of work is retried.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The buffer space beyond `--size`. A longer message costs a second call.
const EXTRA_BUFFER_BYTES: usize = 64 * 1024;
/// The time after which a run without replies starts to read reports. Shorter runs have no need of them.
const REPORTS_AFTER: Duration = Duration::from_secs(1);

pub(super) async fn run(shared: Arc<Shared>, worker: u32) -> anyhow::Result<()> {
    if shared.plan.needs_reply_queue() {
        return read(shared, worker).await;
    }
    // A run without replies must also work where the reply queue does not exist.
    let mut devices_done = shared.devices_done.subscribe();
    let is_running = time::timeout(REPORTS_AFTER, devices_done.wait_for(|done| *done)).await.is_err();
    if is_running && let (Err(error), 0) = (read(Arc::clone(&shared), worker).await, worker) {
        lock(&shared.warnings)
            .push(format!("dead letters count as lost, because reports cannot be read: {error}"));
    }
    Ok(())
}

/// Reads until the devices are done, all expected messages have arrived and the queue is empty.
async fn read(shared: Arc<Shared>, worker: u32) -> anyhow::Result<()> {
    let (mut is_drained, mut last_empty) = (false, time::Instant::now());
    let is_paced = shared.plan.flows.iter().flatten().all(|flow| flow.schedule.is_paced());
    let queue = shared.options.get_state_queue;
    let mut session = MqSession::start(Arc::clone(&shared), queue, format!("get {worker}")).await?;
    loop {
        let are_devices_done = *shared.devices_done.borrow();
        match try_get_unit(&shared, worker, &mut session).await {
            Ok(0) if are_devices_done && shared.run_state().ledger.awaited(MessageDirection::Up) == 0 => {
                break;
            }
            Ok(0) if are_devices_done && !is_drained => {
                is_drained = true;
                shared.drained_getters.fetch_add(1, Ordering::Relaxed);
            }
            Ok(count) if is_paced && count == shared.options.unit_messages as usize && count > 1 => {
                shared.bottlenecks.record_reading_time(last_empty.elapsed());
            }
            Ok(_) => last_empty = time::Instant::now(),
            Err(UnitFailure::Fatal(error)) => return Err(error),
            Err(UnitFailure::InDoubt) => {
                shared.record_error("a unit of work of the getting application was in doubt");
                if !session.was_committed().await? {
                    time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }
    session.finish().await;
    Ok(())
}

/// Runs one unit of work and returns the number of messages it got. An empty unit is backed out.
async fn try_get_unit(shared: &Shared, worker: u32, session: &mut MqSession) -> Result<usize, UnitFailure> {
    session.begin().await?;
    let options = &shared.options;
    let od = Mqod { object_name: options.reply_queue.into(), ..Mqod::default() };
    let OpenConnection { connection, reply_queue_handle, .. } = session.open()?;
    if !shared.queue_capacity.is_known() {
        shared.queue_capacity.set_capacity(
            inquire(connection, od.clone(), [Selector::IA_MAX_Q_DEPTH]).await.map(|[depth]| depth),
        );
    }
    let handle = match *reply_queue_handle {
        Some(handle) => handle,
        None => match connection.open(od, OpenOptions::INPUT_SHARED | OpenOptions::FAIL_IF_QUIESCING).await {
            Ok(opened) => *reply_queue_handle.insert(opened.handle),
            Err(error) => {
                return Err(session.classify_error(format!("cannot open {}", options.reply_queue), error));
            }
        },
    };
    let (queue_manager, mut received, mut count) = (connection.qmgr_name(), Vec::new(), 0);
    while count < options.unit_messages as usize {
        match get_next(shared, worker, session, handle, count == 0).await? {
            Ok(Some(GetResult { md, .. })) if md.msg_type == MsgType::REPORT => {
                received.extend(mq_reports::interpret(shared, &md, queue_manager));
            }
            Ok(Some(GetResult { md, data, .. })) => {
                let seen = Observation::classify(
                    shared.run,
                    read_label(&md, &data),
                    MessageDirection::Up,
                    None,
                    None,
                );
                received.push(shared.with_offline_time(seen));
            }
            Ok(None) => break,
            Err(error) => {
                return Err(session.classify_error(format!("cannot get from {}", options.reply_queue), error));
            }
        }
        count += 1;
    }
    match count {
        0 => session.back_out().await?,
        _ => session.commit(UnitOfWork { got: received, ..UnitOfWork::default() }).await?,
    }
    // If the wait timed out, release all capacity. The permits still held belong to puts that are delayed or
    // were lost with a device's store.
    shared.queue_capacity.release(if count == 0 { usize::MAX } else { count });
    Ok(count)
}

/// Returns attributes of a queue, if it has them and the user is authorized to inquire.
pub(super) async fn inquire<const N: usize>(
    connection: &mut Connection,
    od: Mqod,
    selectors: [Selector; N],
) -> Option<[usize; N]> {
    let handle = connection.open(od, OpenOptions::INQUIRE).await.ok()?.handle;
    let values = connection.inquire(handle, selectors.to_vec(), 0).await.ok()?.ints;
    Vec::from_iter(values.into_iter().flat_map(usize::try_from)).try_into().ok()
}

async fn get_next(
    shared: &Shared,
    worker: u32,
    session: &mut MqSession,
    handle: i32,
    is_first: bool,
) -> Result<Result<Option<GetResult>, ClientError>, UnitFailure> {
    let md = Mqmd { correl_id: shared.correl_id(worker), ..Mqmd::default() };
    let wait = if is_first { GetOptions::WAIT } else { GetOptions::empty() };
    let gmo = Mqgmo {
        options: GetOptions::SYNCPOINT
            | GetOptions::FAIL_IF_QUIESCING
            | GetOptions::PROPERTIES_FORCE_MQRFH2
            | wait,
        wait_interval: WAIT.as_millis() as i32,
        ..by_correl_id()
    };
    let buffer_length = (shared.options.size + EXTRA_BUFFER_BYTES) as u32;
    let OpenConnection { connection, .. } = session.open()?;
    Ok(connection.get_growing(handle, md, gmo, buffer_length).await)
}
