//! Reports a later part of a group that expires while it blocks its source. The queue manager deletes it without notice,
//! although its device may have the earlier parts.

use std::time::{Duration, Instant};

use mq_wire::{Mqmd, Reason};
use mqe_exits::ExitMessage;

use super::listener::{Listener, TransmissionQueue};
use crate::clock;
use crate::core::{CoreHandle, dead_letter, is_later_part};

/// The unit of MQMD.Expiry.
const EXPIRY_UNIT: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct BlockedPart {
    recipient: String,
    md: Mqmd,
    reason: Reason,
    expires_at: Instant,
}

impl BlockedPart {
    /// Returns `None` unless the message is such a part, and can expire.
    pub(super) fn of(message: &ExitMessage, reason: Reason) -> Option<Self> {
        let letter = dead_letter(message, None, reason);
        let remaining = u32::try_from(letter.md.expiry).ok()?;
        // The remaining time is rounded, and has run since the message was fetched.
        let expires_at = clock::instant() + EXPIRY_UNIT * remaining.saturating_sub(2);
        is_later_part(&letter.md).then(|| Self {
            recipient: letter.recipient(None),
            md: letter.md,
            reason,
            expires_at,
        })
    }
}

impl<Q: TransmissionQueue> Listener<Q> {
    /// Records the part that blocks the source now, if any, and reports the previous one if it has expired.
    pub(super) async fn set_blocked_part(&mut self, core: &CoreHandle, next: Option<BlockedPart>) {
        let next_id = next.as_ref().map(|part| part.md.msg_id);
        let Some(part) = std::mem::replace(&mut self.waiting.blocked_part, next) else { return };
        if next_id != Some(part.md.msg_id) && part.expires_at <= clock::instant() {
            // If the core has stopped, the next step of the source finds that out.
            _ = core
                .update(move |core, _| core.stores.note_refused_part(part.recipient, &part.md, part.reason))
                .await;
        }
    }
}
