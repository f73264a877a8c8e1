//! Lets the chain call a shipped exit in the caller's task, although it is written without the hidden API.

use crate::prelude::*;

/// The size of the largest message that is parsed in the caller's task. Parsing time grows with the message.
pub(crate) const INLINE_BYTES_MAX: usize = 4 * 1024;

/// An exit that never waits, and implements only `receive`.
pub(crate) struct Quick<E>(pub(crate) E);

#[async_trait]
impl<E: ReceiveExit> ReceiveExit for Quick<E> {
    fn inline_bytes_max(&self) -> Option<usize> {
        Some(INLINE_BYTES_MAX)
    }

    async fn receive(&self, cx: &mut ExitContext, message: &mut ExitMessage) -> ExitResult {
        self.0.receive(cx, message).await
    }
}
