//! Resumes a message that returns from a dead-letter queue or the park area, where its record says that it left off.

use std::sync::{Arc, LazyLock};

use memchr::memmem::Finder;
use mq_wire::{DataDescription, Mqxqh, Reason};
use mqe::DeviceName;
use mqe_exits::{ChainOutcome, Direction, ExitMessage, Stage};

use super::address::{self, AddressSettings};
use super::exits::Exits;
use crate::clock;
use crate::core::{
    CoreHandle, Delivery, DevicePutBody, ExitAttempt, LetterRecord, StateUse, application_data,
    apply_copy_changes, copy_for_exits, split_xqh, without_record,
};
use crate::device::{unwrap_from_exits, wrap_message};
use crate::source::listener::SourceMessage;

/// The length of the start of a payload that is searched for a record.
const SEARCHED_BYTES_MAX: usize = 64 << 10;

#[expect(clippy::large_enum_variant, reason = "nearly every message has an outcome")]
pub(super) enum Resumed {
    /// The destinations of the message, and of those emitted for it.
    Resolved(Vec<Delivery>),
    /// The outcome of the exits, if there is one.
    Unresolved(Option<ChainOutcome>),
}

impl Exits {
    /// Moves the record of a message that a handler has put from its properties into its trail. Returns the message as it was,
    /// if it needs the record wherever it goes next.
    pub(super) fn read_record(&self, core: &CoreHandle, fetched: &mut SourceMessage) -> Option<ExitMessage> {
        static FOLDER: LazyLock<Finder<'_>> = LazyLock::new(|| Finder::new(b"<gateway"));
        let payload = fetched.message.payload().unwrap_or_default();
        if fetched.routed.is_some()
            || FOLDER.find(&payload[..payload.len().min(SEARCHED_BYTES_MAX)]).is_none()
        {
            return None;
        }
        let as_put = fetched.message.clone();
        let (header, body) = split_xqh(as_put.clone())?;
        LetterRecord::read(DataDescription::from_md(&header.msg_desc), &body)?;

        let record = core.seal().verify(&header.msg_desc, &body);
        let (mut msg_desc, body) = without_record(header.msg_desc.clone(), body);
        record.iter().for_each(|record| record.restore_put_time(&mut msg_desc));
        fetched.file.take_if(|file| file.length() > application_data(&msg_desc, &body).len() as u64);
        fetched.message = super::headers::rewrap(
            fetched.message.origin(),
            fetched.message.descriptor(),
            Mqxqh { msg_desc, ..header },
            &[&body],
        );

        let LetterRecord { reason, queue, q_mgr, mut trail, .. } = record?;
        let is_essential = trail.is_essential();
        let has_own_address = queue == header.remote_q_name.to_string()
            && (q_mgr == header.remote_q_mgr_name.to_string()
                || self.names.contains(&header.remote_q_mgr_name));
        if !has_own_address {
            if let Some((_, from)) =
                trail.destination().and_then(|(queue, q_mgr)| self.rewrites.device_address(queue, q_mgr))
                && let Some((_, to)) =
                    self.rewrites.device_address(header.remote_q_name, header.remote_q_mgr_name)
            {
                trail.redirect_claims(from.as_str(), to.as_str());
            }
            trail.is_retried_copy |= trail.stage == Stage::Copy && !trail.claims.is_empty();
            // The exits that check or route it have not seen the new address.
            trail.address = None;
            trail.origin = None;
            trail.stage = Stage::FromMq;
            trail.changed_by.append(&mut trail.copy_changed_by);
        }
        fetched.message.set_retry(trail, Reason(reason));
        is_essential.then_some(as_put)
    }

    /// Returns which exits a message needs.
    pub(super) fn stage_of(&self, message: &mut ExitMessage) -> Stage {
        let stage = message.trail().map(|trail| trail.stage).unwrap_or_default();
        // A put to the gateway's own name goes through its transmission queue.
        if stage == Stage::CheckedPut && self.names.contains(&address::original_destination(message).1) {
            let old = std::mem::take(message.trail_mut());
            // A letter that was redirected there has had its changes already.
            if old.address.is_some() {
                message.trail_mut().changed_by = old.changed_by;
                message.trail_mut().claims = old.claims;
            }
            return Stage::FromMq;
        }
        stage
    }

    /// Runs the letter of a member's copy through the remaining exits for copies.
    pub(super) async fn resume_copy(&self, fetched: &SourceMessage, addressing: &AddressSettings) -> Resumed {
        let original = &fetched.message;
        let mut delivery =
            address::resolve_delivery(original.clone().resumed(), addressing, original, fetched.expiry_ms);
        if let Delivery::Device { device, message } = &mut delivery
            && !device.is_class()
        {
            let copy = copy_for_exits(original.origin(), message, device).in_place_of(original);
            match self.chain.process(vec![copy]).await.pop() {
                Some(ChainOutcome::Passed { message: Some(passed), .. }) => {
                    if let Err(reason) = apply_copy_changes(&passed, message) {
                        delivery = Delivery::Undeliverable {
                            reason,
                            detail: "an exit has set an invalid property".to_owned(),
                        };
                    }
                }
                outcome => return Resumed::Unresolved(outcome),
            }
        }
        Resumed::Resolved(vec![delivery])
    }

    /// Runs the letter of a device's put through the exits, unless it has passed them.
    pub(super) async fn resume_put(
        &self,
        core: &CoreHandle,
        fetched: &SourceMessage,
        attempt: &mut ExitAttempt,
    ) -> (Resumed, Option<Arc<StateUse>>) {
        let original = &fetched.message;
        let Some(device) = original.trail().and_then(|trail| DeviceName::new(trail.origin.as_ref()?).ok())
        else {
            return (Resumed::Unresolved(None), None);
        };
        let (queue, q_mgr) = address::original_destination(original);
        let message = address::to_parkable(original, q_mgr).with_extracted_properties();
        let origin = original.origin().with_source(device.as_str(), Direction::FromDevice);
        let (body, wrapped) =
            wrap_message(origin, &device, message, q_mgr, self.device_addressing, clock::now().wall_ms);

        let wrapped = wrapped.in_place_of(original);
        let (outcome, state) = if original.trail().is_some_and(|trail| trail.stage == Stage::CheckedPut) {
            (Some(ChainOutcome::Passed { message: Some(wrapped), emitted: Vec::new() }), None)
        } else {
            attempt.process(core.exit_state(), &self.chain, vec![wrapped]).await.next().unzip()
        };
        let Some(ChainOutcome::Passed { message, emitted }) = outcome else {
            return (Resumed::Unresolved(outcome), state.flatten());
        };
        let to_delivery = |passed: ExitMessage| {
            let mut body = Box::new(DevicePutBody { may_emit: passed.may_emit(), ..body.clone() });
            match unwrap_from_exits(&mut body, passed) {
                Ok(()) => Delivery::DevicePut {
                    device,
                    is_authorised: body.queue == queue && body.q_mgr == q_mgr,
                    body,
                },
                Err(reason) => Delivery::Undeliverable {
                    reason,
                    detail: "the exits have made the put invalid".to_owned(),
                },
            }
        };
        let own = message.map_or(Delivery::DiscardedByExit, to_delivery);
        let deliveries = [own].into_iter().chain(emitted.into_iter().map(to_delivery)).collect();
        (Resumed::Resolved(deliveries), state.flatten())
    }
}
