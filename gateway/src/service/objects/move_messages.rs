//! MOVE QLOCAL: moves a queue's messages to another queue, in order and unchanged. The queue manager has
//! already validated the command.

use mq_wire::{ApplName, ApplType, Coding, Mqmd, QMgrName, QName, Reader, Reason, UserId};
use mqsc::{Name, Outcome, Refusal};
use qmgr::{LockOwner, PutContext, PutIdentity, Rights, TransactionalPut};

use crate::core::{
    APPL_NAME, BatchLimits, Command, CoreHandle, Lane, LockedBody, ReplaceMessages, SourceCommand, Stopped,
    read,
};

/// The owner of the move's message locks.
const LOCK_OWNER: LockOwner = LockOwner(3);
/// The limits on one unit of work.
const LIMITS: BatchLimits = BatchLimits { messages_max: 256, bytes_max: 4 << 20 };

/// Moves all available messages. Stops if the target queue refuses a batch; earlier batches stay moved.
pub(in crate::service) async fn move_messages(
    core: &CoreHandle,
    from: Name,
    to: Name,
    success: Outcome,
) -> Result<Outcome, Stopped> {
    let (queue, mut moved) = (Some(from.queue()), 0);
    let refused = |reason| Outcome::Failed(Refusal::Reason { name: to, reason });
    let outcome = loop {
        let lock = |responder| {
            Command::Source(SourceCommand::LockNext {
                queue,
                lock_owner: LOCK_OWNER,
                limits: LIMITS,
                responder,
            })
        };
        let locked = match core.call(Lane::Control, lock).await? {
            Ok(locked) if locked.is_empty() => break success,
            Ok(locked) => locked,
            Err(reason) => break refused(reason),
        };
        let count = locked.len();
        let exchange = match build_exchange(locked, to.queue()).await {
            Ok(exchange) => Box::new(exchange),
            Err(error) => {
                tracing::error!(%from, why = error.to_string(), "cannot move a message");
                break refused(Reason::OBJECT_DAMAGED);
            }
        };
        match core
            .call(Lane::Completion, |responder| {
                Command::Source(SourceCommand::ReplaceMessages { exchange, responder })
            })
            .await?
        {
            Ok(position) => {
                moved += count;
                core.wait_durable(Some(position)).await.map_err(|_| Stopped)?;
            }
            Err(reason) => break refused(reason),
        }
    };
    core.send(Lane::Completion, Command::Source(SourceCommand::Unlock { lock_owner: LOCK_OWNER })).await?;
    tracing::info!(%from, %to, moved, "messages were moved");
    Ok(outcome)
}

async fn build_exchange(locked: Vec<LockedBody>, queue: QName) -> anyhow::Result<ReplaceMessages> {
    let mut exchange = ReplaceMessages {
        requested_by: None,
        lock_owner: LOCK_OWNER,
        to_delete: Vec::with_capacity(locked.len()),
        putter: PutIdentity {
            user: UserId::BLANK,
            appl_name: ApplName::truncated(APPL_NAME),
            appl_type: ApplType::QMGR,
            rights: Rights::Admin,
            context: PutContext::SetAll,
        },
        puts: Vec::with_capacity(locked.len()),
        dead_letter_on_refusal: false,
        is_move: true,
    };
    for LockedBody { body, expiry_ms, .. } in locked {
        exchange.to_delete.push(body.id());
        let record = read(body).await?;
        let mut md = Mqmd::decode(&mut Reader::new(&record.envelope, Coding::NATIVE))?;
        if expiry_ms > 0 {
            // The remaining lifetime, in tenths of a second.
            let remaining = expiry_ms.saturating_sub(crate::clock::now().wall_ms) / 100;
            md.expiry = i32::try_from(remaining.max(1)).unwrap_or(i32::MAX);
        }
        let put = TransactionalPut { queue, q_mgr: QMgrName::BLANK, md, body: record.body };
        exchange.puts.push((put, record.file));
    }
    Ok(exchange)
}
