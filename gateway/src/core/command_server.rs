//! Multi-step operations for the command server and other tasks: scripts, a DISPLAY in steps, and units that
//! replace locked messages with others.

use std::sync::Arc;

use mq_wire::{QName, Reason, UserId};
use mqsc::{Display, DisplayedObject, Outcome};
use qmgr::{DisplayCursor, LockOwner, PutIdentity, TransactionalPut};
use store::{BodyFile, Id, Position};
use tokio::sync::oneshot;

use crate::core::messages::BatchLimits;
use crate::core::placement::Placement;
use crate::core::storage::Storage;
use crate::core::turn::{LockReply, Turn, reply};
use crate::core::undelivered::letter::DeadLetter;
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;

/// The result of one step of a DISPLAY.
#[derive(Debug)]
pub(crate) struct DisplayPage {
    pub(crate) objects: Vec<DisplayedObject>,
    /// The cursor for the next step, or `None` after the last one.
    pub(crate) next_cursor: Option<DisplayCursor>,
    /// The position that must be durable before the result is sent.
    pub(crate) after_durable: Option<Position>,
    /// Set if the user may not run the command at all.
    pub(crate) refusal: Option<mqsc::Refusal>,
}

/// A set of locked messages to delete and new messages to put, atomically.
#[derive(Debug)]
pub(crate) struct ReplaceMessages {
    /// The lock owner of the messages to delete.
    pub(crate) lock_owner: LockOwner,
    /// The messages to delete. Any that have lost their lock are skipped.
    pub(crate) to_delete: Vec<Id>,
    pub(crate) putter: PutIdentity,
    /// The user whose message chose the destinations, if any. That user must be authorised to put there.
    pub(crate) requested_by: Option<UserId>,
    /// The messages to put, each with the body file that holds the tail of its data, if any.
    pub(crate) puts: Vec<(TransactionalPut, Option<BodyFile>)>,
    /// Whether a refused put becomes a dead letter instead of failing the whole transaction.
    pub(crate) dead_letter_on_refusal: bool,
    /// Whether each put is the deleted message with the same index.
    pub(crate) is_move: bool,
}

/// Locks the next messages on `queue`, or the next command messages if it is `None`.
pub(super) fn lock_next_messages(
    queue: Option<QName>,
    lock_owner: LockOwner,
    limits: BatchLimits,
    responder: LockReply,
    storage: &Storage,
    stores: &mut Stores,
    turn: &mut Turn,
) {
    let BatchLimits { messages_max, bytes_max } = limits;
    let (now, manager) = (turn.qmgr_now(), &mut stores.queue_manager);
    let locked = match queue {
        Some(queue) => manager.lock_next(now, &queue, lock_owner, messages_max, bytes_max),
        None => manager.next_commands(now, lock_owner, messages_max, bytes_max),
    };
    storage.reply_with_locked_messages(locked, responder, turn);
}

/// Runs commands until `should_stop` matches an outcome. Returns the outcomes and the position at which
/// they are durable.
pub(super) fn run_script(
    commands: &[mqsc::Command],
    should_stop: fn(&Outcome) -> bool,
    storage: &Storage,
    stores: &mut Stores,
    turn: &mut Turn,
) -> (Vec<Outcome>, Position) {
    let mut outcomes = Vec::with_capacity(commands.len());
    for command in commands {
        if outcomes.last().is_some_and(should_stop) {
            break;
        }
        outcomes.push(run_command(command, None, stores, turn));
    }
    (outcomes, storage.position(turn))
}

/// Runs a command with the rights of a user, or else with all rights.
pub(super) fn run_command(
    command: &mqsc::Command,
    user: Option<UserId>,
    stores: &mut Stores,
    turn: &mut Turn,
) -> Outcome {
    let now = turn.qmgr_now();
    let Turn { batch, mq_effects, .. } = turn;
    let first_op = batch.ops().len();
    let outcome = match user {
        Some(user) => stores.queue_manager.run_as(user, now, command, batch, mq_effects),
        None => stores.queue_manager.run(now, command, batch, mq_effects),
    };
    let ops = &batch.ops()[first_op..];
    match command {
        mqsc::Command::Clear { .. } | mqsc::Command::Delete(_) => stores.watched.note_all_unsent(ops),
        mqsc::Command::ResolveChannel { commit: true, .. } => stores.watched.note_all_confirmed(ops),
        _ => {}
    }
    outcome
}

/// Runs one step of a DISPLAY.
pub(super) fn display_step(
    display: &Arc<Display>,
    user: Option<UserId>,
    after: Option<DisplayCursor>,
    responder: oneshot::Sender<DisplayPage>,
    storage: &Storage,
    stores: &mut Stores,
    turn: &Turn,
) {
    if let (Some(user), None) = (user, &after)
        && let Err(refusal) = stores.queue_manager.may_run(user, &mqsc::Command::Display((**display).clone()))
    {
        let refusal = Some(refusal);
        return reply(
            responder,
            DisplayPage { objects: Vec::new(), next_cursor: None, after_durable: None, refusal },
        );
    }

    if after.is_none() {
        stores.queue_manager.raise_display_event(user, display);
    }
    let (mut objects, after) = stores.queue_manager.display(turn.qmgr_now(), display, after);
    if let Some(user) = user {
        objects = stores.queue_manager.filter_visible(user, objects);
    }
    let after_durable = Some(storage.position(turn));
    reply(responder, DisplayPage { objects, next_cursor: after, after_durable, refusal: None });
}

/// Deletes and puts messages in one unit. On failure, returns the reason for the first refused put and
/// changes nothing.
pub(super) fn replace_messages(
    exchange: ReplaceMessages,
    placement: &mut Placement,
    storage: &Storage,
    stores: &mut Stores,
    turn: &mut Turn,
) -> Result<Position, Reason> {
    let ReplaceMessages {
        lock_owner,
        to_delete,
        putter,
        requested_by,
        puts,
        dead_letter_on_refusal,
        is_move,
    } = exchange;
    let mut unit = Unit::begin(stores, turn);

    let mut outcome = Ok(());
    for (index, (put, file)) in puts.into_iter().enumerate() {
        let copy = put.clone();
        let first_op = unit.turn.batch.ops().len();
        let manager = &mut unit.stores.queue_manager;
        let allowed = requested_by.map_or(Ok(()), |user| manager.may_put_for(user, put.queue, put.q_mgr));
        let result = allowed.and_then(|()| unit.put(&putter, put, file.clone()));
        let Err(reason) = result else {
            if is_move {
                unit.stores.watched.follow(to_delete[index], first_op, unit.id, &mut unit.turn.batch);
            }
            continue;
        };

        outcome = match dead_letter_on_refusal {
            true => unit.put_dead_letter_only(DeadLetter::new(copy, file, reason)),
            false => Err(reason),
        };
        if outcome.is_err() {
            break;
        }
    }
    if let Err(reason) = outcome {
        unit.back_out(placement);
        return Err(reason);
    }
    unit.stores.queue_manager.take_locked(lock_owner, &to_delete, &mut unit.record);
    unit.commit(placement);
    Ok(storage.position(turn))
}
