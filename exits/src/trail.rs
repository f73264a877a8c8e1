//! Records which exits have changed a message, so that the retry of its dead letter continues after them.

use std::sync::Arc;

use mq_wire::{Chars, Mqmd, MsgId, QMgrName, QName, Reason, ReportOptions};
use serde::{Deserialize, Serialize};

use crate::{Claim, ExitMessage, Origin, StableId};

/// The earlier attempt at a message that returns from a dead-letter queue or from the park area. See
/// [`ExitContext::retry_of`](crate::ExitContext::retry_of).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct EarlierAttempt {
    /// The MsgId of the dead letter, which is the application's.
    pub msg_id: MsgId,
    /// The stable id of the first attempt. It is known if the message was refused at its source.
    pub stable_id: Option<StableId>,
    /// The reason in the dead letter, or `Reason::NONE` for a parked message.
    pub reason: Reason,
}

/// Which exits a message is subject to.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Stage {
    /// A message from a transmission queue.
    #[default]
    FromMq,
    /// One member's copy of such a message.
    Copy,
    /// A device's put that has yet to pass the exits.
    UncheckedPut,
    /// A device's put that has passed them.
    CheckedPut,
}

/// A message's origin, and what the exits have done to it. It is stored as JSON.
#[doc(hidden)]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Trail {
    /// Which exits apply.
    #[serde(skip_serializing_if = "is_default")]
    pub stage: Stage,
    /// The remote source or the device that it came from.
    #[serde(skip_serializing_if = "is_default")]
    pub origin: Option<String>,
    /// The exits that have changed more than its address, emitted messages or written state, in their order.
    #[serde(skip_serializing_if = "is_default")]
    pub changed_by: Vec<String>,
    /// The same for the calls for one member's copy.
    #[serde(skip_serializing_if = "is_default")]
    pub copy_changed_by: Vec<String>,
    /// Its queue and queue manager after the last of these exits, with which it continues. Without them, the earlier
    /// exits that have not changed it run again too.
    #[serde(skip_serializing_if = "is_default")]
    pub address: Option<[String; 2]>,
    /// Whether the messages that exits emit for it have had their outcomes already.
    #[serde(skip_serializing_if = "is_default")]
    pub has_emitted: bool,
    /// The stable id of its first attempt.
    #[serde(skip_serializing_if = "is_default")]
    pub first_id: Option<String>,
    /// The time of a group's message that has entered ahead of due messages for some members. Their copies follow those.
    #[serde(skip_serializing_if = "is_default")]
    pub due_ms: Option<u64>,
    /// Whether it is a retried letter that has had to wait behind a due message.
    #[serde(skip_serializing_if = "is_default")]
    pub is_held_retry: bool,
    /// Whether it is an unchecked put that the exits had accepted, before its refusal undid their work.
    #[serde(skip_serializing_if = "is_default")]
    pub was_accepted: bool,
    /// Whether it is the retry of one member's copy.
    #[serde(skip_serializing_if = "is_default")]
    pub is_retried_copy: bool,
    /// Tells that retry from the others of its message.
    #[serde(skip_serializing_if = "is_default")]
    pub retry_id: u32,
    /// Whether it is a discarded message on its way to the queue that keeps it. No further exit sees it, and it never waits.
    #[serde(skip_serializing_if = "is_default")]
    pub is_kept: bool,
    /// Whether it is a segment that may belong to either of two messages, and so must never be joined.
    #[serde(skip_serializing_if = "is_default")]
    pub is_stray_segment: bool,
    /// If it is for a group, and has taken the key of messages that may have reached some devices: the earliest
    /// [`Claim::until_s`] among those.
    #[serde(skip_serializing_if = "is_default")]
    pub repeats_until_s: Option<u64>,
    /// The reason and the explanation of a letter without a destination, while it is parked, or the reason for which the exits have
    /// refused a copy.
    #[serde(skip_serializing_if = "is_default")]
    pub refusal: Option<(i32, Option<String>)>,
    /// The keys that it owns.
    #[serde(skip_serializing_if = "is_default")]
    pub claims: Vec<Claim>,
}

impl Trail {
    /// Returns the trail of a discarded message that is kept, and changes its descriptor so that no report says that it has arrived.
    pub fn for_kept(descriptor: &mut Mqmd) -> Self {
        descriptor.report = ReportOptions::default();
        Self { is_kept: true, ..Self::default() }
    }

    /// Returns the trail of a device's put with the same changes.
    #[must_use]
    pub fn put_by(self, device: &str, stage: Stage) -> Self {
        Self {
            stage,
            origin: Some(device.to_owned()),
            changed_by: self.changed_by,
            claims: self.claims,
            ..Self::default()
        }
    }

    /// Returns the device that has put the message.
    pub fn sender(&self) -> Option<&str> {
        match self.stage {
            Stage::UncheckedPut | Stage::CheckedPut => self.origin.as_deref(),
            Stage::FromMq | Stage::Copy => None,
        }
    }

    /// Returns whether any exit must not see the message again.
    pub fn is_changed(&self) -> bool {
        !self.changed_by.is_empty() || !self.copy_changed_by.is_empty()
    }

    /// Returns whether it is a device's put whose retry must go through the gateway, whatever its destination.
    pub fn is_unfinished_put(&self) -> bool {
        self.stage == Stage::UncheckedPut
            || self.stage == Stage::CheckedPut && self.address.is_none() && !self.claims.is_empty()
    }

    /// Returns whether a retry without this trail would have a wrong result.
    pub fn is_essential(&self) -> bool {
        // A put that has not reached a device's queue usually returns to an application, and not to the exits.
        let is_outbound = self.stage == Stage::CheckedPut && self.address.is_none();
        self.is_changed() && !is_outbound || self.has_emitted
    }

    /// Sets the address with which a changed message continues.
    pub fn set_address(&mut self, queue: QName, q_mgr: QMgrName) {
        self.address = self.is_changed().then(|| [queue.to_string(), q_mgr.to_string()]);
    }

    /// Gives a message that an operator sends to another device the keys for that one.
    pub fn redirect_claims(&mut self, from: &str, to: &str) {
        let is_copy = self.stage == Stage::Copy || self.is_retried_copy;
        if is_copy && from != to && !self.claims.iter().any(|claim| claim.is_for_copy) {
            let added = Vec::from_iter(self.claims.iter().filter_map(|claim| claim.for_copy(from, to)));
            return self.claims.extend(added);
        }
        for claim in self.claims.iter_mut().filter(|claim| claim.is_for_copy == is_copy) {
            claim.redirect(from, to);
        }
    }

    /// Returns the address with which a changed message continues.
    pub fn destination(&self) -> Option<(QName, QMgrName)> {
        let [queue, q_mgr] = self.address.as_ref()?;
        Some((QName(Chars::truncated(queue)), QMgrName(Chars::truncated(q_mgr))))
    }

    /// Returns the exits that have changed the message in this kind of call.
    pub(crate) fn exits(&self, origin: &Origin) -> &[String] {
        if origin.is_copy { &self.copy_changed_by } else { &self.changed_by }
    }

    /// Records that an exit has produced this message.
    pub(crate) fn add(&mut self, exit: &str, message: &ExitMessage) {
        let exits = if message.origin().is_copy { &mut self.copy_changed_by } else { &mut self.changed_by };
        exits.push(exit.to_owned());
        let (queue, q_mgr) = message.destination().unwrap_or_default();
        self.set_address(queue, q_mgr);
    }

    /// Returns the trail of a message that the last exit has emitted for this one.
    pub(crate) fn for_emitted(&self, message: &ExitMessage) -> Self {
        let mut trail = Self { claims: Vec::new(), ..self.clone() };
        let (queue, q_mgr) = message.destination().unwrap_or_default();
        trail.set_address(queue, q_mgr);
        trail
    }
}

#[doc(hidden)]
impl ExitMessage {
    /// Returns the trail with which the message has entered or left the chain, unless that is empty.
    pub fn trail(&self) -> Option<&Trail> {
        self.trail.as_deref()
    }

    /// Returns the earlier attempt, if the message is a dead letter or a parked one that has been put again.
    pub fn earlier_attempt(&self) -> Option<&EarlierAttempt> {
        self.earlier_attempt.as_deref()
    }

    /// Returns the trail for modification.
    pub fn trail_mut(&mut self) -> &mut Trail {
        Arc::make_mut(self.trail.get_or_insert_default())
    }

    /// Returns the trail with the id that the exits have seen, if this message was their input.
    pub fn trail_for_letter(&self) -> Trail {
        let mut trail = self.trail().cloned().unwrap_or_default();
        if self.earlier_attempt.is_none()
            && !trail.is_changed()
            && self.stable_id != Some(StableId::default())
        {
            trail.first_id = Some(StableId::of(self).to_string());
        }
        trail
    }

    /// Marks the message as the retry of a dead letter with this trail and reason.
    pub fn set_retry(&mut self, mut trail: Trail, reason: Reason) {
        trail.is_retried_copy |= trail.stage == Stage::Copy && !trail.claims.is_empty();
        if trail.is_retried_copy {
            let (queue, q_mgr) = self.destination().unwrap_or_default();
            let id = StableId::derive(&[StableId::of(self).as_ref(), queue.trimmed(), q_mgr.trimmed()]);
            trail.retry_id = id.as_ref().first_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes));
        }
        trail.is_kept = false;
        // The member has freed these keys, and does not learn of the retry.
        for claim in &mut trail.claims {
            claim.checked_by = None;
        }

        let msg_id = self.xqh().map(|header| header.msg_desc.msg_id).unwrap_or_default();
        let stable_id = trail.first_id.as_deref().and_then(StableId::from_hex);
        if let (Stage::FromMq | Stage::Copy, Some(source)) = (trail.stage, &trail.origin) {
            self.origin = self.origin.with_source(source, crate::Direction::FromMq);
        }
        self.earlier_attempt = Some(Arc::new(EarlierAttempt { msg_id, stable_id, reason }));
        self.trail = Some(Arc::new(trail));
    }

    /// Makes this message another form of a retried one.
    #[must_use]
    pub fn in_place_of(mut self, retried: &Self) -> Self {
        self.trail.clone_from(&retried.trail);
        self.earlier_attempt.clone_from(&retried.earlier_attempt);
        self.with_stable_id(StableId::of(retried))
    }

    /// Returns the message with the address in its trail.
    #[must_use]
    pub fn resumed(mut self) -> Self {
        if let Some((queue, q_mgr)) = self.trail().and_then(Trail::destination)
            && let Ok(mut header) = self.xqh_mut()
        {
            header.remote_q_name = queue;
            header.remote_q_mgr_name = q_mgr;
        }
        self
    }
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
