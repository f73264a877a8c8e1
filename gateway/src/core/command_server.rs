//! What the command server and other tasks want of the queue manager beside single commands: a DISPLAY in steps, and units in
//! which locked messages are taken and others are put.

use std::sync::Arc;

use mq_wire::{QName, Reason, UserId};
use mqsc::{Display, DisplayedObject, Outcome};
use qmgr::{DisplayCursor, Holder, Putter, UnitPut};
use store::{BodyFile, Commit, Id, Position};
use tokio::sync::oneshot;

use super::command::{DeadLetter, LockedBody};
use super::turn::{Core, LockAnswer, Turn, reply};
use crate::core::BatchLimits;

/// Objects of a DISPLAY, and where it goes on.
#[derive(Debug)]
pub(crate) struct Shown {
    pub(crate) objects: Vec<DisplayedObject>,
    /// None: that was all.
    pub(crate) after: Option<DisplayCursor>,
    /// When this is on disk, it may be told.
    pub(crate) needs: Option<Position>,
}

/// Messages that go, and others that come instead: all of it or nothing.
#[derive(Debug)]
pub(crate) struct Exchange {
    /// Who has locked those that go.
    pub(crate) holder: Holder,
    /// One that is not locked any more is passed over.
    pub(crate) taken: Vec<Id>,
    pub(crate) putter: Putter,
    /// Whose message says where they go, if one does: that user must be allowed to put there.
    pub(crate) asked_by: Option<UserId>,
    /// Each with the file that holds the end of its data, if one does.
    pub(crate) puts: Vec<(UnitPut, Option<BodyFile>)>,
    /// Whether what its queue refuses becomes a dead letter, or the whole is refused.
    pub(crate) dead_letters: bool,
}

impl Core {
    /// Locks the next messages of a queue, or the next commands.
    pub(super) fn lock_next(
        &mut self,
        queue: Option<QName>,
        holder: Holder,
        limits: BatchLimits,
        answer: LockAnswer,
        turn: &mut Turn,
    ) {
        let BatchLimits { messages_max, bytes_max } = limits;
        let (now, queues) = (turn.qmgr_now(), &mut self.queue_manager);
        let locked = match queue {
            Some(queue) => queues.lock_next(now, &queue, holder, messages_max, bytes_max),
            None => queues.next_commands(now, holder, messages_max, bytes_max),
        };
        self.give_locked(locked, answer, turn);
    }

    /// Answers from the open batch: who drains a queue does not wait for a sync between two of its own.
    pub(super) fn give_locked(
        &self,
        locked: Result<Vec<qmgr::Locked>, Reason>,
        answer: LockAnswer,
        turn: &mut Turn,
    ) {
        match locked {
            // Moved messages can be read when the batch is with the store.
            Ok(locked) if turn.moved => turn.locked.push((answer, locked)),
            Ok(locked) => {
                let body = |locked: qmgr::Locked| LockedBody {
                    body: turn
                        .batch
                        .body(locked.id)
                        .unwrap_or_else(|| self.store.body(locked.id, locked.place)),
                    length: locked.body_length as usize,
                    expiry_ms: locked.expiry_ms,
                };
                reply(answer, Ok(locked.into_iter().map(body).collect()));
            }
            Err(reason) => reply(answer, Err(reason)),
        }
    }

    /// What became of the commands that were run, and when that is on disk.
    pub(super) fn script(
        &mut self,
        commands: &[mqsc::Command],
        ends: fn(&Outcome) -> bool,
        turn: &mut Turn,
    ) -> (Vec<Outcome>, Position) {
        let mut outcomes = Vec::with_capacity(commands.len());
        for command in commands {
            if outcomes.last().is_some_and(ends) {
                break;
            }
            outcomes.push(self.queue_manager.run(turn.qmgr_now(), command, &mut turn.batch, &mut turn.mq));
        }
        (outcomes, self.position(turn))
    }

    /// One step of a DISPLAY.
    pub(super) fn show(
        &mut self,
        display: &Arc<Display>,
        user: Option<UserId>,
        after: Option<DisplayCursor>,
        answer: oneshot::Sender<Shown>,
        turn: &Turn,
    ) {
        if after.is_none() {
            self.queue_manager.tell_displayed(user, display);
        }
        let (mut objects, after) = self.queue_manager.display(turn.qmgr_now(), display, after);
        if let Some(user) = user {
            objects = self.queue_manager.visible(user, objects);
        }
        let needs = Some(self.position(turn));
        reply(answer, Shown { objects, after, needs });
    }

    /// Takes and puts in one unit. An error is that of the first put that was refused: then everything is as before.
    pub(super) fn exchange(&mut self, exchange: Exchange, turn: &mut Turn) -> Result<Position, Reason> {
        let Exchange { holder, taken, putter, asked_by, puts, dead_letters } = exchange;
        let unit = turn.batch.new_unit();
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        let mut outcome = Ok(());
        for (put, file) in puts {
            let (now, batch) = (turn.qmgr_now(), &mut turn.batch);
            let copy = put.clone();
            let queues = &mut self.queue_manager;
            let allowed = asked_by.map_or(Ok(()), |user| queues.may_put_for(user, put.queue, put.q_mgr));
            let done = allowed.and_then(|()| {
                queues.put_in_unit_with_file(now, &putter, put, file.clone(), &mut commit, batch)
            });
            let Err(reason) = done else { continue };
            let UnitPut { queue, q_mgr, md, body } = copy;
            outcome = match dead_letters {
                true => self.letter(DeadLetter { reason, queue, q_mgr, md, body, file }, &mut commit, turn),
                false => Err(reason),
            };
            if outcome.is_err() {
                break;
            }
        }
        if let Err(reason) = outcome {
            self.queue_manager.unit_dropped(unit, &mut turn.batch);
            return Err(reason);
        }
        self.queue_manager.take_locked(holder, &taken, &mut commit);
        turn.batch.commit(commit);
        self.queue_manager.unit_is_real(turn.qmgr_now(), unit, &mut turn.batch, &mut turn.mq);
        Ok(turn.batch.position())
    }
}
