//! The queue manager's part of the command server: whether it is running, and which commands are next. The
//! caller reads the messages, runs their commands and puts the responses, because message bodies are not kept
//! here.

use mq_wire::{Chars, QName, Reason};
use mqsc::{Attribute, Attributes, Keyword};

use crate::local::{LockOwner, LockedMessage};
use crate::manager::QueueManager;
use crate::mqi::inquire::COMMAND_QUEUE;
use crate::mqi::verb::{Effect, Now};

/// Returns whether the command server starts with the queue manager (SCMDSERV).
pub(crate) fn starts_automatically(queue_manager: &Attributes) -> bool {
    !queue_manager.is(Attribute::SCMDSERV, Keyword::MANUAL)
}

impl QueueManager {
    /// Returns the name of the queue that receives command messages.
    pub fn command_queue() -> QName {
        QName(Chars::truncated(COMMAND_QUEUE))
    }

    /// Locks the next command messages, like [`Self::lock_next`]. Returns none while the command server is
    /// stopped. [`Effect::Arrived`] notifies the caller when more arrive or the server is started.
    pub fn next_commands(
        &mut self,
        now: Now,
        lock_owner: LockOwner,
        messages_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<LockedMessage>, Reason> {
        let queue = Self::command_queue();
        // Watch on every call, because the queue may have been redefined.
        self.watch(&queue);
        if !self.command_server_running {
            return Ok(Vec::new());
        }
        self.lock_next(now, &queue, lock_owner, messages_max, bytes_max)
    }

    /// Runs START CMDSERV or STOP CMDSERV. It is not an error if the server is already in that state.
    pub(crate) fn set_command_server_running(&mut self, run: bool, out: &mut Vec<Effect>) {
        self.command_server_running = run;
        out.push(Effect::Arrived { queue: Self::command_queue() });
    }
}
