//! The core's commands for MQTT and HTTP devices, whose protocol state it keeps in hosted sessions.

use mq_wire::{MsgId, Reason};
use mqe::area::{Step, WillId};
use mqe::frame::Put;
use mqe::{ConnId, DeviceName, Incarnation, RequestId};
use store::{Commit, Position, Room};
use tokio::sync::oneshot;

use super::is_temporary;
use crate::core::command::DevicePutBody;
use crate::core::turn::{Core, Turn, reply};

/// A command about a hosted session. Without a session, answers are dropped.
#[derive(Debug)]
pub(crate) enum HostedCommand {
    /// See [`mqe::area::Area::steps`].
    Steps { conn: ConnId, request: RequestId, steps: Vec<Step> },
    /// Reserves an incarnation for a device that numbers its puts.
    Reserve { conn: ConnId, answer: oneshot::Sender<(Incarnation, Position)> },
    /// See [`mqe::area::Area::number_puts`].
    NumberPuts { conn: ConnId, reserved: Option<Incarnation>, answer: oneshot::Sender<bool> },
    /// A device was refused something outside the core; `devices show` reports it.
    Refused { device: DeviceName, what: &'static str, why: String },
    /// Asks for wills that are due.
    DueWills { answer: oneshot::Sender<Vec<(WillId, DeviceName, Put)>> },
    /// A will that has been through the exits.
    Will { will: WillId, device: DeviceName, body: Result<Box<DevicePutBody>, Reason> },
}

impl Core {
    pub(in crate::core) fn hosted_command(&mut self, command: HostedCommand, turn: &mut Turn) {
        match command {
            HostedCommand::Steps { conn, request, steps } => {
                self.area.steps(turn.mqe_now(), (conn, request), &steps, &mut turn.batch, &mut turn.area);
            }
            HostedCommand::Reserve { conn, answer } => {
                if let Some(incarnation) = self.area.reserve_incarnation(conn, &mut turn.batch) {
                    reply(answer, (incarnation, self.position(turn)));
                }
            }
            HostedCommand::NumberPuts { conn, reserved, answer } => {
                if let Some(is_valid) = self.area.number_puts(conn, reserved, &mut turn.batch) {
                    reply(answer, is_valid);
                }
            }
            HostedCommand::Refused { device, what, why } => {
                self.inspector.refusals.note_of(device, what, &why);
            }
            HostedCommand::DueWills { answer } => reply(answer, self.area.take_due_wills(turn.now.wall_ms)),
            HostedCommand::Will { will, device, body } => self.put_will(will, device, body, turn),
        }
    }

    /// Puts a will and removes it in one unit. One that finds no room stays, and is due again later.
    fn put_will(
        &mut self,
        will: WillId,
        device: DeviceName,
        body: Result<Box<DevicePutBody>, Reason>,
        turn: &mut Turn,
    ) {
        if !self.area.has_will(will) || self.store.room() == Room::Short {
            return;
        }
        let unit = turn.batch.new_unit();
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        let (mut msg_id, mut token) = (MsgId::default(), None);
        let written = body.and_then(|body| {
            self.write_put(device, *body, (&mut msg_id, &mut token), (unit, &mut commit), turn)
        });
        let Err(reason) = written else {
            self.area.note_put(&device, &msg_id, None);
            self.area.end_will(will, &mut commit);
            return self.make_real(commit, turn);
        };
        token.iter().for_each(|token| self.tokens.forget(token));
        self.drop_unit(unit, turn);
        if !is_temporary(reason) {
            self.note_refused_put(device, "its will", &msg_id, reason);
            let mut commit = Commit::default();
            self.area.end_will(will, &mut commit);
            turn.batch.commit(commit);
        }
    }
}
