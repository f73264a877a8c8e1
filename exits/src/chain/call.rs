//! Calls the exits of a stage for one message, and checks and counts their results.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tracing::{debug, info};

use super::guard::guarded_since;
use super::instance::{StartedExit, WorkerSlot};
use super::pool::Pool;
use super::progress::{Halt, Item, Step};
use crate::emitted::EMITTED_MAX;
use crate::monitor::ExitMonitor;
use crate::registry::Constructor;
use crate::state::Call;
use crate::{
    CallSample, ExitError, ExitMessage, ExitResponse, ExitSection, OnFailure, ProblemReporter,
    STOPPED_BY_MSG_EXIT,
};

/// An exit of a running chain.
pub(super) struct ExitSpec {
    pub(super) section: ExitSection,
    pub(super) constructor: Constructor,
    /// The position in the chain, from 1.
    pub(super) number: usize,
    /// Its name in a trail. Later exits with the same name get a count after it.
    pub(super) trail_name: String,
    pub(super) monitor: Arc<ExitMonitor>,
    /// Unlike the monitor, this does not survive a reload, which replaces the objects that would clear it.
    pub(super) problem: ProblemReporter,
    /// Whether the exit has returned MQXCC_SUPPRESS_EXIT.
    pub(super) is_suppressed: AtomicBool,
    /// Whether the exit is called for group copies. Set when an instance starts.
    pub(super) receives_copies: AtomicBool,
    pub(super) checks_every_attempt: AtomicBool,
}

/// Runs a message through the remaining exits of the stage. Returns `None` if the worker is abandoned meanwhile.
///
/// Without a `slot`, the call is in the caller's task, and stops before the first exit that may block.
pub(super) async fn run_exits(
    pool: &Pool,
    slot: Option<&WorkerSlot>,
    exits: &mut [Option<StartedExit>],
    mut item: Item,
) -> Option<Step> {
    // These are known from the previous call, if there was one.
    let mut now = None;
    let mut has_header = None;
    while let Some(spec) = pool.exits.get(item.next_exit) {
        let config = &spec.section.config;
        let is_copy = item.message.origin().is_copy;
        if spec.is_suppressed.load(Relaxed)
            || item.has_passed(spec)
            || is_copy && !spec.receives_copies.load(Relaxed)
            || !spec.section.selector.selects(&item.message, &*pool.settings.devices)
        {
            item.next_exit += 1;
            continue;
        }
        let started = exits.get_mut(item.next_exit).and_then(Option::as_mut);
        let may_run =
            |it: &&mut StartedExit| slot.is_some() || Some(item.message.byte_count()) <= it.inline_bytes_max;
        let Some(StartedExit { exit, context, .. }) = started.filter(may_run) else { break };

        let is_tapped = spec.monitor.taps.is_active();
        item.message.freeze();
        let input = item.message.clone();
        let before = (config.on_failure == OnFailure::Pass || is_tapped).then(|| item.clone());
        let start = now.unwrap_or_else(|| pool.settings.mode.now());
        slot.inspect(|slot| slot.enter_exit(item.next_exit, before.as_ref(), start));
        let had_header = has_header.unwrap_or_else(|| item.message.has_xqh());
        context.begin(item.message.origin(), item.number);
        context.stable_id = item.stable_id;
        context.earlier_attempt = item.earlier_attempt.as_deref().copied();
        context.state.begin(Call {
            run: Arc::clone(&item.run),
            input: item.input,
            is_copy,
            is_out_of_turn: item.is_out_of_turn,
        });
        context.retries = item.retries.of(spec.name());
        context.receives_copies = pool.settings.is_gateway
            && spec.receives_copies.load(Relaxed)
            && spec.section.selector.selects_source_of_copies(item.message.origin());
        context.selects_classes = !spec.section.selector.classes.is_empty();
        let result = {
            let mut call = pin!(guarded_since(start.into(), "receive", config.time_limit, || exit
                .receive(context, &mut item.message)));
            poll_fn(|cx| match slot {
                Some(slot) => slot.poll_call(|| call.as_mut().poll(cx)),
                None => call.as_mut().poll(cx).map(Some),
            })
            .await?
        };
        let elapsed = *now.insert(pool.settings.mode.now()) - start;
        spec.monitor.stats.record_call(elapsed);

        let result = result.and_then(|response| context.emitted.check().map(|()| response));
        let emitted = context.emitted.take();
        let lost_header = !*has_header.insert(item.message.has_xqh()) && had_header;
        let copy = is_copy.then_some(&input);
        let result =
            result.and_then(|response| spec.check(response, &item.message, &emitted, lost_header, copy));
        if spec.section.is_atomic && !is_copy {
            context.state.require_outcome();
            item.run.update(item.input, |access| access.is_atomic |= item.is_emitted || !emitted.is_empty());
        }
        let has_written = context.state.end(result.as_ref().is_ok_and(ExitResponse::accepts));
        if result.is_ok() && (has_written || !emitted.is_empty() || item.message.is_changed_from(&input)) {
            item.record_change(spec, &mut context.state.claims);
        }
        if is_tapped && let Some(before) = &before {
            item.message.freeze();
            spec.monitor.taps.offer(&CallSample {
                exit: spec.name().to_owned(),
                message_number: item.number,
                before: before.message.clone(),
                after: item.message.clone(),
                emitted: emitted.clone(),
                response: result.as_ref().ok().cloned(),
                failure: result.as_ref().err().map(ToString::to_string),
                elapsed,
            });
        }
        let step = match result {
            Ok(ExitResponse::Ok) if emitted.is_empty() => None,
            Ok(response) => return Some(spec.on_response(response, item, emitted)),
            Err(error) => {
                item = before.unwrap_or(item);
                has_header = None;
                spec.on_failure(&error, &item)
            }
        };
        if step.is_some() {
            return step;
        }
        item.next_exit += 1;
    }
    item.message.freeze();
    Some(Step::Done(item))
}

impl ExitSpec {
    pub(super) fn new(
        number: usize,
        section: ExitSection,
        constructor: Constructor,
        monitor: Arc<ExitMonitor>,
    ) -> Self {
        let (is_suppressed, receives_copies) = Default::default();
        Self {
            trail_name: section.config.display_name().to_owned(),
            section,
            constructor,
            number,
            monitor,
            problem: ProblemReporter::default(),
            is_suppressed,
            receives_copies,
            checks_every_attempt: AtomicBool::new(false),
        }
    }

    pub(super) fn name(&self) -> &str {
        self.section.config.display_name()
    }

    /// Counts a failure and returns its result, or `None` if the message continues to the next exit.
    pub(super) fn on_failure(&self, error: &ExitError, item: &Item) -> Option<Step> {
        self.monitor.stats.record_failure(error);
        let why = self.explain(&error.to_string());
        debug!(why, "an exit failed");
        match self.section.config.on_failure {
            _ if self.section.retries_failures => Some(self.retry(&error.to_string(), item)),
            OnFailure::DeadLetter => Some(Step::Refuse(error.reason(), why)),
            OnFailure::Pass => None,
            OnFailure::Stop => Some(Step::Halt(Halt::Stop(why))),
        }
    }

    /// Turns an invalid result into a failure. `copy` is the exit's input, if that was a group message's copy.
    fn check(
        &self,
        response: ExitResponse,
        message: &ExitMessage,
        emitted: &[ExitMessage],
        lost_header: bool,
        copy: Option<&ExitMessage>,
    ) -> Result<ExitResponse, ExitError> {
        let bytes = message.byte_count();
        let bytes_max = self.section.config.message_bytes_max;
        let continues = matches!(response, ExitResponse::Ok | ExitResponse::SuppressExit);
        if bytes > bytes_max {
            Err(ExitError::TooLarge { bytes, bytes_max })
        } else if continues && lost_header || !emitted.iter().all(ExitMessage::has_xqh) {
            Err(ExitError::HeaderLost)
        } else if copy.is_some_and(|copy| !emitted.is_empty() || continues && !message.has_content_of(copy)) {
            Err(ExitError::failed("a call for a group message's copy may only change its properties"))
        } else {
            Ok(response)
        }
    }

    fn on_response(&self, response: ExitResponse, mut item: Item, emitted: Vec<ExitMessage>) -> Step {
        let stats = &self.monitor.stats;
        let exit = self.name();
        item.message.freeze();
        item.next_exit += 1;
        if !emitted.is_empty() {
            item.emitted_count.get_or_insert_default();
        }
        let mut items = match response {
            ExitResponse::Ok => vec![item.clone()],
            ExitResponse::SuppressExit => {
                if !self.is_suppressed.swap(true, Relaxed) {
                    info!(exit, "the exit asked not to be called again");
                }
                vec![item.clone()]
            }
            ExitResponse::Discard { why } => {
                stats.discarded.inc();
                let why = self.explain(&why);
                debug!(why, message = item.number, "discarded a message");
                let is_copy = item.message.origin().is_copy;
                if !item.is_emitted && !is_copy {
                    item.run.update(item.input, |access| access.discarded = Some(why));
                }
                match self.section.keep_discarded {
                    Some(queue) if !is_copy => vec![item.kept_on(queue)],
                    _ => Vec::new(),
                }
            }
            ExitResponse::SuppressFunction { reason, why } => {
                stats.refused.inc();
                return Step::Refuse(reason, self.explain(&why));
            }
            ExitResponse::Retry { why } => return self.retry(&why, &item),
            ExitResponse::CloseChannel => {
                return Step::Halt(Halt::Close(format!("exit {exit} closed the channel")));
            }
        };
        if let Some(count) = &item.emitted_count {
            if item.is_emitted && items.is_empty() {
                count.update(Relaxed, Relaxed, |count| count.saturating_sub(1));
            }
            // Check after each call, because exits that emit for each other's messages multiply them.
            if !emitted.is_empty() && count.fetch_add(emitted.len(), Relaxed) + emitted.len() > EMITTED_MAX {
                let why = format!("the exits emitted more than {EMITTED_MAX} messages");
                return Step::Refuse(STOPPED_BY_MSG_EXIT, why);
            }
        }
        stats.emitted.inc_by(emitted.len() as u64);
        items.extend(emitted.into_iter().enumerate().map(|(index, message)| Item {
            trail: item.trail.as_deref().map(|trail| Arc::new(trail.for_emitted(&message))),
            message,
            stable_id: item.stable_id.of_emitted(exit, index),
            is_emitted: true,
            may_emit: Some(&self.section.may_emit).filter(|patterns| !patterns.is_empty()).cloned(),
            ..item.clone()
        }));
        Step::Replace(items)
    }

    /// Holds the message for a retry, or refuses it at the limit.
    fn retry(&self, why: &str, item: &Item) -> Step {
        if let Some(why) = self.section.explain_exhaustion(item.retries.of(self.name()), why) {
            self.monitor.stats.refused.inc();
            // A failure's own reason could be one that the gateway treats as temporary.
            return Step::Refuse(STOPPED_BY_MSG_EXIT, self.explain(&why));
        }
        self.monitor.stats.retries.inc();
        Step::Halt(Halt::Retry { exit: self.name().to_owned(), why: self.explain(why) })
    }

    fn explain(&self, why: &str) -> String {
        format!("exit {}: {}", self.name(), crate::mask_secrets(why))
    }
}
