//! Applies the commands that define, display and start queue manager objects.

use std::sync::Arc;

use mq_wire::{Mqtm, QName, Reason, UserId};
use mqsc::{Display, Name, ObjectKind};
use qmgr::{DisplayCursor, TriggerExplanation, TriggerStartError};
use store::Position;
use tokio::sync::oneshot;

use crate::core::channels::ChannelStarterRequest;
use crate::core::command_server::{DisplayPage, display_step, run_command, run_script};
use crate::core::event_loop::Core;
use crate::core::messages::MqscResult;
use crate::core::turn::{Turn, reply};

#[derive(Debug)]
pub(crate) enum ObjectCommand {
    /// A listener, service or channel initiator has started or stopped.
    RunStateChanged { kind: ObjectKind, name: Name, process: Option<u32> },
    /// Starts the objects that are set to start with the queue manager.
    StartWithQueueManager,
    /// Starts the channel that a trigger message names.
    StartTriggered { message: Box<Mqtm>, responder: oneshot::Sender<Result<Name, TriggerStartError>> },
    /// Runs a script's commands, and stops after the first outcome for which `should_stop` returns `true`.
    Script {
        commands: Vec<mqsc::Command>,
        should_stop: fn(&mqsc::Outcome) -> bool,
        responder: oneshot::Sender<(Vec<mqsc::Outcome>, Position)>,
    },
    /// Runs an MQSC command with administrator rights.
    Mqsc { command: Box<mqsc::Command>, responder: oneshot::Sender<MqscResult> },
    /// Runs an MQSC command as `user`, subject to the authority records.
    MqscAs { user: UserId, command: Box<mqsc::Command>, responder: oneshot::Sender<MqscResult> },
    /// Runs one step of a DISPLAY. If `user` is set, returns only the objects that the user may see.
    DisplayStep {
        display: Arc<Display>,
        user: Option<UserId>,
        cursor: Option<DisplayCursor>,
        responder: oneshot::Sender<DisplayPage>,
    },
    /// Explains what the next message on a queue would trigger.
    ExplainTrigger { queue: QName, responder: oneshot::Sender<Result<TriggerExplanation, Reason>> },
}

impl Core {
    pub(super) fn handle_object_command(&mut self, command: ObjectCommand, turn: &mut Turn) {
        match command {
            ObjectCommand::RunStateChanged { kind, name, process } => {
                self.stores.queue_manager.set_running_process(turn.qmgr_now(), kind, name, process);
            }
            ObjectCommand::StartWithQueueManager => {
                self.stores.queue_manager.start_with_queue_manager(turn.qmgr_now(), &mut turn.mq_effects);
            }
            ObjectCommand::StartTriggered { message, responder } => {
                let (now, queues) = (turn.qmgr_now(), &mut self.stores.queue_manager);
                reply(
                    responder,
                    queues.start_triggered(now, &message, &mut turn.batch, &mut turn.mq_effects),
                );
            }
            ObjectCommand::Mqsc { command, responder } => {
                let outcome = run_command(&command, None, &mut self.stores, turn);
                let after_durable = (!turn.batch.is_empty()).then(|| turn.batch.position());
                let result = MqscResult { outcome, after_durable };
                if let (mqsc::Command::PingChannel { channel: name, length }, mqsc::Outcome::Done { .. }) =
                    (&*command, &result.outcome)
                    && let Some(plan) = self.stores.queue_manager.ping_plan(*name)
                {
                    // The final result depends on the partner's response.
                    let (name, bytes) = (*name, usize::try_from(*length).unwrap_or_default());
                    let ping = ChannelStarterRequest::Ping { name, plan, bytes, responder, result };
                    drop(self.context.channels.send(ping));
                    return;
                }
                reply(responder, result);
            }
            ObjectCommand::Script { commands, should_stop, responder } => {
                reply(responder, run_script(&commands, should_stop, &self.storage, &mut self.stores, turn));
            }
            ObjectCommand::MqscAs { user, command, responder } => {
                let outcome = run_command(&command, Some(user), &mut self.stores, turn);
                let after_durable = (!turn.batch.is_empty()).then(|| turn.batch.position());
                reply(responder, MqscResult { outcome, after_durable });
            }
            ObjectCommand::DisplayStep { display, user, cursor, responder } => {
                display_step(&display, user, cursor, responder, &self.storage, &mut self.stores, turn);
            }
            ObjectCommand::ExplainTrigger { queue, responder } => {
                reply(responder, self.stores.queue_manager.explain_trigger(turn.qmgr_now(), queue));
            }
        }
    }
}
