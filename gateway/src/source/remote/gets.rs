//! Sizes a remote source's MQGETs from earlier results: the buffer length, and the number of gets to
//! pipeline.

/// The initial and minimum buffer length.
const BUFFER_BYTES_MIN: u32 = 4096;
/// The number of messages after which the buffer shrinks to the longest of them.
const MESSAGES_BEFORE_SHRINKING: u32 = 200;
/// The maximum number of pipelined gets. The requests must fit the socket buffers, because no reply is read
/// until all are written.
const WINDOW_MAX: usize = 64;

/// The buffer length and the pipeline window of one source. Survives reconnects.
#[derive(Debug)]
pub(super) struct GetSizer {
    buffer_bytes: u32,
    /// The greatest length and the number of the messages seen since the buffer last shrank.
    recent: (u32, u32),
    window: usize,
    /// Whether every get of the last pipeline returned a message.
    has_backlog: bool,
}

impl GetSizer {
    pub(super) fn new() -> Self {
        Self { buffer_bytes: BUFFER_BYTES_MIN, recent: (0, 0), window: WINDOW_MAX, has_backlog: false }
    }

    pub(super) fn buffer_bytes(&self) -> u32 {
        self.buffer_bytes
    }

    /// Returns how many gets to send at once, so that their messages fit both limits. Below two, use a single
    /// get. At the start of a batch (`is_first`), a pipeline helps only if messages are likely to be waiting.
    pub(super) fn window(&self, is_first: bool, messages_max: usize, bytes_max: usize) -> usize {
        if is_first && !self.has_backlog {
            return 1;
        }
        self.window.min(messages_max).min(bytes_max / self.buffer_bytes as usize)
    }

    /// Records the length of a message.
    pub(super) fn record_length(&mut self, length: u32) {
        let (longest, count) = (self.recent.0.max(length), self.recent.1 + 1);
        if count == MESSAGES_BEFORE_SHRINKING {
            (self.buffer_bytes, self.recent) = (longest.max(BUFFER_BYTES_MIN), (0, 0));
        } else {
            (self.buffer_bytes, self.recent) = (self.buffer_bytes.max(length), (longest, count));
        }
    }

    /// Adapts the window, so that a nearly empty queue is not sent dozens of gets for each message.
    pub(super) fn record_pipeline(&mut self, sent: usize, found: usize) {
        self.has_backlog = found == sent;
        self.window = (if self.has_backlog { self.window * 4 } else { found * 2 }).clamp(2, WINDOW_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_tracks_longest_recent_message() {
        let mut sizes = GetSizer::new();
        sizes.record_length(100_000);
        (1..MESSAGES_BEFORE_SHRINKING).for_each(|_| sizes.record_length(5000));
        assert_eq!(sizes.buffer_bytes(), 100_000);
        (0..MESSAGES_BEFORE_SHRINKING).for_each(|_| sizes.record_length(5000));
        assert_eq!(sizes.buffer_bytes(), 5000);
    }

    #[test]
    fn window_adapts_to_backlog_and_limits() {
        let mut sizes = GetSizer::new();
        assert_eq!([true, false].map(|is_first| sizes.window(is_first, 50, usize::MAX)), [1, 50]);
        assert_eq!(sizes.window(false, 50, 3 * 4096), 3);
        sizes.record_pipeline(50, 0);
        assert_eq!(sizes.window(false, 50, usize::MAX), 2);
        sizes.record_pipeline(2, 2);
        assert_eq!(sizes.window(true, 50, usize::MAX), 8);
    }
}
