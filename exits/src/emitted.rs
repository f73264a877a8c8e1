//! Collects the messages that one call of an exit emits, within their limits.

use crate::{ExitError, ExitMessage};

/// The maximum number of messages that exits may emit for one input, because they share a transaction.
pub(crate) const EMITTED_MAX: usize = 20_000;

/// The messages of the current call. Beyond a limit they are only counted, because the call will fail, and a
/// loop in it can outlast its time limit.
#[derive(Debug)]
pub(crate) struct Emitted {
    messages: Vec<ExitMessage>,
    count: usize,
    bytes: usize,
    pub(crate) bytes_max: usize,
}

impl Emitted {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { messages: Vec::new(), count: 0, bytes: 0, bytes_max }
    }

    pub(crate) fn push(&mut self, mut message: ExitMessage) {
        self.count = self.count.saturating_add(1);
        self.bytes = self.bytes.saturating_add(message.byte_count() + message.separate_property_bytes());
        if self.check().is_ok() {
            message.freeze();
            self.messages.push(message);
        } else {
            self.messages = Vec::new();
        }
    }

    /// Fails if the call has exceeded a limit.
    pub(crate) fn check(&self) -> Result<(), ExitError> {
        if self.bytes > self.bytes_max {
            Err(ExitError::TooLarge { bytes: self.bytes, bytes_max: self.bytes_max })
        } else if self.count > EMITTED_MAX {
            Err(ExitError::failed(format!("emitted more than {EMITTED_MAX} messages")))
        } else {
            Ok(())
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Removes and returns the messages, and starts the count for the next call.
    pub(crate) fn take(&mut self) -> Vec<ExitMessage> {
        std::mem::replace(self, Self::new(self.bytes_max)).messages
    }
}
