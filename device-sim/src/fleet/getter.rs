//! The MQ application that reads the devices' puts in units of work. Messages count as received when their
//! unit commits. Each connection reads the puts of every `mq_connections`th device, so that it can verify
//! their order.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mq_client::{ClientError, Connection};
use mq_wire::{GetOptions, Mqgmo, Mqmd, Mqod, OpenOptions, Selector};
use tokio::time;

use super::ledger::Observation;
use super::payload::MessageDirection;
use super::run_state::UnitOfWork;
use super::shared::Shared;
use super::units::{MqSession, OpenConnection, UnitFailure, by_correl_id};

/// The time that a get waits for the first message of a unit of work.
const WAIT: Duration = Duration::from_millis(500);
/// The delay before a backed-out unit of work is retried.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The extra buffer space for a message's label, beyond the configured message size.
const LABEL_BYTES_MAX: usize = 1024;

/// Reads until the devices are done, all expected messages have arrived and the queue is empty.
pub(super) async fn run(shared: Arc<Shared>, worker: u32) -> anyhow::Result<()> {
    let queue = shared.options.get_state_queue;
    let mut session = MqSession::start(Arc::clone(&shared), queue, format!("get {worker}")).await?;
    loop {
        let are_devices_done = *shared.devices_done.borrow();
        match try_get_unit(&shared, worker, &mut session).await {
            Ok(0) if are_devices_done && shared.run_state().ledger.awaited(MessageDirection::Up) == 0 => {
                break;
            }
            Ok(_) => {}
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
        shared.queue_capacity.set_capacity(max_depth(connection, od.clone()).await);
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
    let mut received = Vec::new();
    while received.len() < options.unit_messages as usize {
        match get_next(shared, worker, session, handle, received.is_empty()).await? {
            Ok(Some(payload)) => {
                received.push(Observation::classify(shared.run, &payload, MessageDirection::Up, None, None));
            }
            Ok(None) => break,
            Err(error) => {
                return Err(session.classify_error(format!("cannot get from {}", options.reply_queue), error));
            }
        }
    }
    let count = received.len();
    match count {
        0 => session.back_out().await?,
        _ => session.commit(UnitOfWork { got: received, ..UnitOfWork::default() }).await?,
    }
    // If the wait timed out, release all capacity. The permits still held belong to puts that are delayed or
    // were lost with a device's store.
    shared.queue_capacity.release(if count == 0 { usize::MAX } else { count });
    Ok(count)
}

/// Returns the queue's MAXDEPTH, if it has one and the user is authorized to inquire.
async fn max_depth(connection: &mut Connection, od: Mqod) -> Option<usize> {
    let handle = connection.open(od, OpenOptions::INQUIRE).await.ok()?.handle;
    let inquired = connection.inquire(handle, vec![Selector::IA_MAX_Q_DEPTH], 0).await.ok()?;
    usize::try_from(*inquired.ints.first()?).ok()
}

async fn get_next(
    shared: &Shared,
    worker: u32,
    session: &mut MqSession,
    handle: i32,
    is_first: bool,
) -> Result<Result<Option<Bytes>, ClientError>, UnitFailure> {
    let md = Mqmd { correl_id: shared.correl_id(worker), ..Mqmd::default() };
    let wait = if is_first { GetOptions::WAIT } else { GetOptions::empty() };
    let gmo = Mqgmo {
        options: GetOptions::SYNCPOINT | GetOptions::FAIL_IF_QUIESCING | GetOptions::NO_PROPERTIES | wait,
        wait_interval: WAIT.as_millis() as i32,
        ..by_correl_id()
    };
    let buffer_length = (shared.options.size + LABEL_BYTES_MAX) as u32;
    let OpenConnection { connection, .. } = session.open()?;
    Ok(connection
        .get(handle, md, gmo, buffer_length)
        .await
        .map(|received| received.map(|received| received.data)))
}
