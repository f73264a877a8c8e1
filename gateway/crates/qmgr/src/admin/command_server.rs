//! The command server's side of the queue manager: whether it runs, and which commands come next. The owner reads the messages,
//! has their commands done and puts the answers, since messages are not kept here.

use mq_wire::{Chars, QName, Reason};
use mqsc::{Attribute, Attributes, Keyword};

use crate::local::{Holder, Locked};
use crate::manager::QueueManager;
use crate::mqi::inquire::COMMAND_QUEUE;
use crate::mqi::verb::{Effect, Now};

/// Whether it starts with the queue manager (SCMDSERV).
pub(crate) fn starts(queue_manager: &Attributes) -> bool {
    !queue_manager.is(Attribute::SCMDSERV, Keyword::MANUAL)
}

impl QueueManager {
    /// The queue for commands in messages.
    pub fn command_queue() -> QName {
        QName(Chars::cut(COMMAND_QUEUE))
    }

    /// Locks the next commands, as [`Self::lock_next`]; none while the command server is stopped. When more come, or it is started,
    /// the owner hears it with [`Effect::Arrived`].
    pub fn next_commands(
        &mut self,
        now: Now,
        holder: Holder,
        messages_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<Locked>, Reason> {
        let queue = Self::command_queue();
        // Each time: the queue may have been defined again.
        self.watch(&queue);
        if !self.serves_commands {
            return Ok(Vec::new());
        }
        self.lock_next(now, &queue, holder, messages_max, bytes_max)
    }

    /// START and STOP CMDSERV. That it runs already, or does not run, is no mistake.
    pub(crate) fn run_command_server(&mut self, run: bool, out: &mut Vec<Effect>) {
        self.serves_commands = run;
        out.push(Effect::Arrived { queue: Self::command_queue() });
    }
}
