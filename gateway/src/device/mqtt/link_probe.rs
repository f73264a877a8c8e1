//! Tells a crash from a broken link behind a proxy, which closes its socket in both cases (limits.md#behind-a-proxy).
//!
//! The last byte of a suspect is withheld for a while. A client cannot crash on a message that it lacks, so a close in that
//! time shows a bad link, and a close within as long after that byte shows a crash. A WebSocket ping would be more direct,
//! but Paho for C and Java disconnect at one.

use std::ops::Range;
use std::time::{Duration, Instant};

use crate::clock;
use crate::net::Pipe;

/// The delay varies, so that a link that always lasts equally long also breaks during it.
const DELAY_MS: Range<u64> = 1_000..5_000;

/// The probe of a connection's latest delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LinkProbe {
    None,
    /// The delivery ends at the offset `end` in the next output.
    Due {
        end: usize,
        delay: Duration,
    },
    /// The connection ended before the last byte.
    Broken,
    /// The link has held, and a close is evidence until this time.
    Passed {
        until: Instant,
        input: Input,
    },
}

/// Where the client's input stands after a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Input {
    /// Input from before the last byte waits in the pipe.
    EarlierWaits,
    /// The latest input is from before the last byte.
    Earlier,
    Later,
}

impl LinkProbe {
    /// Probes half of the deliveries, so that a link that lasts only briefly still gets the message through.
    pub(super) fn plan(end: usize) -> Self {
        let mut bytes = [0; 8];
        let number = crate::system::random(&mut bytes).map_or(1, |()| u64::from_be_bytes(bytes));
        let delay = Duration::from_millis(DELAY_MS.start + number / 2 % (DELAY_MS.end - DELAY_MS.start));
        if number.is_multiple_of(2) { Self::Due { end, delay } } else { Self::None }
    }

    /// Waits before the last byte.
    pub(super) async fn run(pipe: &mut Pipe, delay: Duration) -> Self {
        if tokio::time::timeout(delay, pipe.closed()).await.is_ok() {
            return Self::Broken;
        }
        let input = if pipe.has_input() { Input::EarlierWaits } else { Input::Earlier };
        Self::Passed { until: clock::instant() + delay, input }
    }

    pub(super) fn on_read(&mut self) {
        if let Self::Passed { input, .. } = self {
            *input = if *input == Input::EarlierWaits { Input::Earlier } else { Input::Later };
        }
    }

    /// Returns whether a close at this moment follows from the message.
    pub(super) fn explains_close(self) -> bool {
        matches!(self, Self::Passed { until, .. } if clock::instant() <= until)
    }

    /// Returns whether a DISCONNECT or a close frame in the latest input does.
    pub(super) fn explains_departure(self) -> bool {
        self.explains_close() && matches!(self, Self::Passed { input: Input::Later, .. })
    }
}
