//! An exit and an undelivered rule that perform the workload's scripted action for each message, an
//! exit that counts the messages in its state, and one that discards duplicate puts.

use std::sync::Arc;
use std::time::Duration;

use mq_wire::{Mqmd, Mqxqh, MsgType};
use mqe_exits::{
    ExitContext, ExitError, ExitMessage, ExitResponse, ReceiveExit, Registry, UndeliveredAction,
    UndeliveredMessage, UndeliveredRule, async_trait,
};

use super::application::{PROPERTY, to_mq};
use super::feature::Feature;
use super::history::Event;
use super::run::Run;
use super::scenario::{EXIT_TIME_LIMIT_MS, RETRIES_MAX, device_name};
use super::workload::{EXIT_EXPIRY, ExitAction, Message, Route, SUFFIX, find_tag};
use super::world::FAULT_PERIOD;

/// The time at which the cause of the permanent refusals and failures is repaired, after the other faults
/// have stopped.
pub(super) const REPAIRED_AT: Duration = FAULT_PERIOD.saturating_add(Duration::from_secs(5));

pub(super) fn registry(run: &Arc<Run>) -> Registry {
    let (exit, mut registry) = (Arc::new(ScriptedExit(Arc::clone(run))), Registry::with_shipped());
    let rule = Arc::clone(&exit);
    registry.register("scripted", move |_| Ok(exit.clone()));
    registry.register_inline_rule("scripted", move |_| Ok(rule.clone()));
    let tally = Arc::new(TallyExit);
    registry.register("tally", move |_| Ok(tally.clone()));
    let claim = Arc::new(ClaimExit(Arc::clone(run)));
    registry.register("claim", move |_| Ok(claim.clone()));
    registry
}

/// The number of keys in which the exit `tally` sums up. Messages of all sources and devices compete for them.
pub(super) const TALLY_SUMS: usize = 3;

struct TallyExit;

#[async_trait]
impl ReceiveExit for TallyExit {
    async fn receive(
        &self,
        cx: &mut ExitContext,
        message: &mut ExitMessage,
    ) -> Result<ExitResponse, ExitError> {
        let Some((number, _)) = find_tag(message.bytes()) else { return Ok(ExitResponse::Ok) };
        for key in [format!("sum {}", number % TALLY_SUMS), format!("message {number}")] {
            let count = cx.state().get(&key)?.map_or(0, |value| tally_count(&value));
            // Let other calls overlap between the read and the write.
            tokio::time::sleep(Duration::from_millis(number as u64 % 4)).await;
            cx.state().set(&key, (count + 1).to_be_bytes(), Duration::MAX)?;
        }
        Ok(ExitResponse::Ok)
    }
}

pub(super) fn tally_count(value: &[u8]) -> u32 {
    u32::from_be_bytes(value.try_into().unwrap())
}

struct ClaimExit(Arc<Run>);

#[async_trait]
impl ReceiveExit for ClaimExit {
    async fn receive(
        &self,
        cx: &mut ExitContext,
        message: &mut ExitMessage,
    ) -> Result<ExitResponse, ExitError> {
        if let Some((number, _)) = find_tag(message.bytes())
            && let Some(key) = self.0.scenario.messages[number].put_key
            && cx.claim(message, "", &key.to_string(), Duration::MAX)?.is_some()
        {
            self.0.record(number, Event::FoundDuplicate);
            return Ok(ExitResponse::discard("scripted duplicate"));
        }
        Ok(ExitResponse::Ok)
    }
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

    fn emit_parts(
        &self,
        cx: &mut ExitContext,
        planned: &Message,
        message: &ExitMessage,
    ) -> Result<(), ExitError> {
        for part in self.0.scenario.parts(planned) {
            let ((od, md, data), Mqmd { reply_to_q_mgr, put_date, put_time, .. }) =
                (to_mq(part), message.xqh()?.msg_desc);
            let address = od.object_name.to_string();
            let (queue, device) = address.split_once('%').unwrap();
            let header = Mqxqh {
                remote_q_name: queue.parse().unwrap(),
                msg_desc: Mqmd { reply_to_q_mgr, put_date, put_time, ..md },
                ..message.xqh()?
            };
            let mut part = ExitMessage::wrap(message.origin().clone(), &header, &data);
            part.set_device(device)?;
            cx.emit(part);
        }
        Ok(())
    }

    /// Returns `true`, and records the event, if the exit is to stop the message. It stops the first
    /// `attempts` attempts, but none after `REPAIRED_AT`.
    fn should_stop(&self, message: &Message, attempts: u32) -> bool {
        let is_retry = matches!(message.exit, ExitAction::Retry(_));
        let stop = if is_retry { Event::RetriedByExit } else { Event::StoppedByExit };
        let earlier =
            self.0.history().events_for_message(message.number).filter(|event| **event == stop).count();
        let stops = earlier < attempts as usize && self.0.now() < REPAIRED_AT;
        if stops {
            self.0.record(message.number, stop);
        }
        stops
    }
}

#[async_trait]
impl ReceiveExit for ScriptedExit {
    fn receives_copies(&self) -> bool {
        self.0.scenario.has(Feature::ExitPerCopy)
    }

    async fn receive(
        &self,
        cx: &mut ExitContext,
        message: &mut ExitMessage,
    ) -> Result<ExitResponse, ExitError> {
        let Some(planned) = self.planned_message(message) else { return Ok(ExitResponse::Ok) };
        if !cx.is_copy() {
            self.0.record(planned.number, Event::ExitCalled);
            self.0.require(planned, !message.bytes().ends_with(SUFFIX), "an exit got its own changes");
        }
        let limit = Duration::from_millis(EXIT_TIME_LIMIT_MS);
        // Devices check the property, which only the call for their copy restores.
        if planned.route == Route::ToCrowd {
            return Ok(ExitResponse::Ok);
        } else if cx.is_copy() {
            if let Some(value) = planned.property() {
                message.set_property(PROPERTY, value)?;
            }
            let retries =
                !self.0.faults_have_stopped() && cx.attempt() <= RETRIES_MAX && super::context::chance(20);
            return Ok(if retries { ExitResponse::retry("scripted retry") } else { ExitResponse::Ok });
        } else if self.receives_copies() && message.is_for_group() && planned.recipients().len() > 1 {
            message.remove_property(PROPERTY)?;
        }
        match planned.exit {
            ExitAction::Retry(attempts) if self.should_stop(planned, attempts) => {
                return Ok(ExitResponse::retry("scripted retry"));
            }
            ExitAction::RetryForever => {
                self.0.record(planned.number, Event::RetriedByExit);
                return Ok(ExitResponse::retry("scripted endless retry"));
            }
            ExitAction::Emit => self.emit_parts(cx, planned, message)?,
            ExitAction::Split(_) => {
                self.emit_parts(cx, planned, message)?;
                return Ok(ExitResponse::discard("scripted split"));
            }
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
            ExitAction::Invalidate => message.xqh_mut()?.msg_desc.msg_type = MsgType(0),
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
