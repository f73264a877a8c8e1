//! An exit and an undelivered rule that perform the workload's scripted action for each message.

use std::sync::Arc;
use std::time::Duration;

use mqe_exits::{
    ExitContext, ExitError, ExitMessage, ExitResponse, ReceiveExit, Registry, UndeliveredAction,
    UndeliveredMessage, UndeliveredRule, async_trait,
};

use super::history::Event;
use super::run::Run;
use super::scenario::{EXIT_TIME_LIMIT_MS, device_name};
use super::workload::{EXIT_EXPIRY, ExitAction, Message, SUFFIX, find_tag};
use super::world::FAULT_PERIOD;

/// The time at which the cause of the permanent refusals and failures is repaired, after the other faults
/// have stopped.
const REPAIRED_AT: Duration = FAULT_PERIOD.saturating_add(Duration::from_secs(5));

pub(super) fn registry(run: &Arc<Run>) -> Registry {
    let (exit, mut registry) = (Arc::new(ScriptedExit(Arc::clone(run))), Registry::with_shipped());
    let rule = Arc::clone(&exit);
    registry.register("scripted", move |_| Ok(exit.clone()));
    registry.register_inline_rule("scripted", move |_| Ok(rule.clone()));
    registry
}

/// Returns the scripted rule's final action for a message.
pub(super) fn final_action(message: &Message) -> UndeliveredAction {
    [UndeliveredAction::Discard, UndeliveredAction::Park, UndeliveredAction::ReportOptions]
        [message.number % 3]
}

struct ScriptedExit(Arc<Run>);

impl ScriptedExit {
    /// Returns the plan for a message, or `None` for a control message.
    fn planned_message(&self, message: &ExitMessage) -> Option<&Message> {
        Some(&self.0.scenario.messages[find_tag(message.bytes())?.0])
    }

    /// Returns `true`, and records the event, if the exit is to stop the message. It stops the first
    /// `attempts` attempts, but none after `REPAIRED_AT`.
    fn should_stop(&self, message: &Message, attempts: u32) -> bool {
        let earlier = self
            .0
            .history()
            .events_for_message(message.number)
            .filter(|event| **event == Event::StoppedByExit)
            .count();
        let stops = earlier < attempts as usize && self.0.now() < REPAIRED_AT;
        if stops {
            self.0.record(message.number, Event::StoppedByExit);
        }
        stops
    }
}

#[async_trait]
impl ReceiveExit for ScriptedExit {
    async fn receive(
        &self,
        _: &mut ExitContext,
        message: &mut ExitMessage,
    ) -> Result<ExitResponse, ExitError> {
        let Some(planned) = self.planned_message(message) else { return Ok(ExitResponse::Ok) };
        let limit = Duration::from_millis(EXIT_TIME_LIMIT_MS);
        match planned.exit {
            ExitAction::Refuse(attempts) if self.should_stop(planned, attempts) => {
                return Ok(ExitResponse::suppress("scripted refusal"));
            }
            ExitAction::Fail(attempts) if self.should_stop(planned, attempts) => {
                return Err(ExitError::failed("scripted failure"));
            }
            ExitAction::StopSource(attempts) if self.should_stop(planned, attempts) => {
                return Ok(ExitResponse::CloseChannel);
            }
            ExitAction::Stall(attempts) if self.should_stop(planned, attempts) => {
                tokio::time::sleep(2 * limit).await;
            }
            ExitAction::Delay => tokio::time::sleep(limit / 2).await,
            ExitAction::AppendSuffix => message.payload_mut()?.append(SUFFIX),
            ExitAction::SetExpiry => {
                message.xqh_mut()?.msg_desc.expiry = (EXIT_EXPIRY.as_millis() / 100) as i32;
            }
            ExitAction::SetPriority(priority) => message.xqh_mut()?.msg_desc.priority = priority,
            ExitAction::Redirect(device) => {
                message.xqh_mut()?.remote_q_mgr_name = device_name(device).parse().unwrap();
            }
            _ => {}
        }
        Ok(ExitResponse::Ok)
    }
}

#[async_trait]
impl UndeliveredRule for ScriptedExit {
    async fn decide(&self, undelivered: &UndeliveredMessage) -> Result<UndeliveredAction, ExitError> {
        let message = self.planned_message(&undelivered.message).expect("control messages bypass the rule");
        let retries = message.number % 2 == 1 && undelivered.attempt < 3;
        Ok(if retries { UndeliveredAction::Retry(Duration::from_millis(300)) } else { final_action(message) })
    }
}
