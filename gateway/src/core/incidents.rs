//! Remembers recent events that nobody was told about in a response, for `status`: a request that had no effect, or an
//! effect that nobody requested.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::clock;
use crate::core::turn::format_time;

/// How long `status` reports an incident.
const REPORTED_FOR: Duration = Duration::from_secs(3_600);

/// The kinds of incident. `status` has one line for each, so that a frequent kind cannot hide another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum IncidentKind {
    ScriptOverride,
    FailedStart,
    ReplacedUser,
    ReusedNumber,
    OldRepeat,
    IgnoredProperty,
    UnreadableHeader,
    UnconvertedText,
    UnmarkedPart,
    MissingPart,
    UnjoinedMessage,
    UnwrittenBody,
}

#[derive(Debug)]
struct Latest {
    description: String,
    at: Instant,
    wall_ms: u64,
    /// The number of incidents of this kind since the start.
    count: u64,
}

#[derive(Debug, Default)]
pub(super) struct Incidents(BTreeMap<IncidentKind, Latest>);

impl Incidents {
    pub(super) fn record(&mut self, kind: IncidentKind, description: String) {
        tracing::warn!(?kind, what = description, "incident");
        let now = clock::now();
        let count = self.0.get(&kind).map_or(0, |latest| latest.count) + 1;
        self.0.insert(kind, Latest { description, at: now.instant, wall_ms: now.wall_ms, count });
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = String> {
        let now = clock::instant();
        self.0.values().filter(move |latest| now < latest.at + REPORTED_FOR).map(|latest| {
            let Latest { description, count, .. } = latest;
            let others = if *count > 1 {
                format!("; the last of {count} such cases in the log")
            } else {
                String::new()
            };
            format!("{description} ({}{others})", format_time(latest.wall_ms))
        })
    }
}
