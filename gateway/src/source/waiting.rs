//! Handles the wait of a source whose next message cannot be stored. It applies the cancellations behind that message,
//! which may free the space that it needs, and notices when there is room.
//!
//! A cancellation overtakes other messages only if its own message is stored already. Any other keeps its place,
//! because its message may be among those ahead of it. A hub's note that frees keys always overtakes.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use mq_wire::MsgId;
use mqe::area::Usage;
use mqe_exits::ExitMessage;

use super::address::{original_destination, resolve_delivery};
use super::blocked_part::BlockedPart;
use super::listener::{Interruption, Listener, PendingCounts, TransmissionQueue};
use super::segments::Joiner;
use crate::clock;
use crate::core::would_cancel;
use crate::core::{CoreHandle, Delivery, ExitAttempt, is_cancel_queue};

/// The number of messages that one step browses.
pub(super) const STEP_MESSAGES_MAX: usize = 200;
/// The length above which a message is not read to see whether it is a cancellation.
pub(super) const CANCELLATION_BYTES_MAX: usize = 4_096;
/// The pause after the end of the queue.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a step, as a multiple of its duration. It limits the cost of searching a long queue.
const PAUSE_FACTOR: u32 = 4;
const REFUSED_MAX: usize = 10_000;

/// The result of one step of browsing a transmission queue.
pub(crate) struct BrowseStep<B> {
    /// The messages of up to [`CANCELLATION_BYTES_MAX`], each with the means to fetch it.
    pub(crate) messages: Vec<(B, ExitMessage)>,
    /// Whether the next step starts at the front again.
    pub(crate) is_last: bool,
}

/// The state of a source's wait.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    /// Whether messages of the last batch were held behind scheduled ones.
    pub(super) has_followers: bool,
    /// The capacity that the blocked message needs, if it waits for a gateway-wide limit.
    pub(super) needed: Option<Usage>,
    pub(super) blocked_part: Option<BlockedPart>,
    next_step: Option<Instant>,
    /// The cancellations that the exits did not pass. They are not offered to them again before their turn.
    refused: HashSet<MsgId>,
}

impl<Q: TransmissionQueue> Listener<Q> {
    /// Gives such messages a moment to enter, so that a busy source does not send all further ones through the schedule.
    pub(super) async fn wait_for_followers(&mut self, core: &CoreHandle) {
        const POLL_INTERVAL: Duration = Duration::from_millis(5);
        const POLLS_MAX: usize = 100;
        if !std::mem::take(&mut self.waiting.has_followers) {
            return;
        }
        for _ in 0..POLLS_MAX {
            if !core.query(|core| core.placement.is_releasing(&core.stores)).await.unwrap_or(false) {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Applies cancellations until `resume` completes, or the blocked message has room.
    pub(super) async fn wait_while_blocked(
        &mut self,
        resume: impl Future<Output = ()>,
        pending_counts: &mut PendingCounts,
    ) {
        let mut resume = std::pin::pin!(resume);
        let stop = self.stop.clone();
        loop {
            let next_step = self.waiting.next_step.unwrap_or_else(clock::instant);
            tokio::select! {
                biased;
                () = &mut resume => return,
                () = clock::sleep_until(Some(next_step)) => {}
            }
            let started = clock::instant();
            // Only a shutdown interrupts a step, because it may have a unit of work open.
            let outcome = stop.run_until_cancelled(self.search_step(pending_counts)).await;
            self.queue.release().await;
            let now = clock::instant();
            let pause = if outcome == Some(Ok(false)) { Duration::ZERO } else { SEARCH_INTERVAL };
            self.waiting.next_step = Some(now + pause + (now - started) * PAUSE_FACTOR);
            if let Some(needed) = self.waiting.needed
                && self.core.query(move |core| core.has_room(needed)).await.is_ok_and(|has_room| has_room)
            {
                self.waiting.needed = None;
                return;
            }
        }
    }

    /// Applies the cancellations among the next messages. Returns whether the search has reached the end.
    async fn search_step(&mut self, pending_counts: &mut PendingCounts) -> Result<bool, Interruption> {
        let core = self.core.live_connection().await?;
        pending_counts.count_durable(&core, &self.control);
        let BrowseStep { messages, is_last } = self.queue.browse().await?;
        for (bookmark, message) in messages {
            let id = message.descriptor().msg_id;
            let is_new = !self.waiting.refused.contains(&id) && self.waiting.refused.len() < REFUSED_MAX;
            let may_overtake =
                self.queue.is_unordered(&bookmark) || is_new && self.may_overtake(&core, message).await?;
            if may_overtake && !self.apply_early(&core, bookmark, pending_counts).await? {
                self.queue.release().await;
                self.waiting.refused.insert(id);
            }
        }
        Ok(is_last)
    }

    async fn may_overtake(&self, core: &CoreHandle, message: ExitMessage) -> Result<bool, Interruption> {
        if !is_cancel_queue(&original_destination(&message).0) {
            return Ok(false);
        }
        let addressing = self.exits.addressing(self.queue.q_mgr());
        match resolve_delivery(message.clone(), &addressing, &message, 0) {
            Delivery::Queue { message } => {
                Ok(core.query(move |core| would_cancel(&message, &core.stores)).await?)
            }
            _ => Ok(false),
        }
    }

    /// Fetches a message that may overtake, runs the exits and applies it. Returns `false` if it must wait for its turn.
    async fn apply_early(
        &mut self,
        core: &CoreHandle,
        bookmark: Q::Bookmark,
        pending_counts: &mut PendingCounts,
    ) -> Result<bool, Interruption> {
        let mut attempt = ExitAttempt::default();
        while let Some(fetched) = self.queue.fetch_browsed(bookmark.clone()).await? {
            let transfers = self
                .exits
                .run(core, self.queue.q_mgr(), vec![fetched], &mut attempt, &mut Joiner::default())
                .await
                .deliveries;
            let is_cancellation = |delivery: &Delivery| matches!(delivery, Delivery::Queue { message } if is_cancel_queue(&message.queue));
            let is_still_cancellation =
                transfers.first().is_some_and(|first| is_cancellation(&first.delivery));
            if !is_still_cancellation && !self.queue.is_unordered(&bookmark) {
                return Ok(false);
            }
            let result = pending_counts.add(self.queue.transfer(transfers.into()).await?);
            if result.outdated.is_none() {
                return Ok(result.remaining.is_empty());
            }
            attempt = ExitAttempt::after_conflict(result.remaining.iter().flat_map(|it| &it.state));
            self.queue.release().await;
        }
        Ok(true)
    }
}
