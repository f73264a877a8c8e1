//! Remembers recent events that nobody was told about in a response, for `status`: a request that had no effect, or an
//! effect that nobody requested.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use store::Batch;

use crate::clock;
use crate::core::exit_state::{ExitState, Note, NoteTable};
use crate::core::turn::format_time;

/// How long `status` reports an incident.
pub(super) const REPORTED_FOR: Duration = Duration::from_secs(3_600);
/// The shortest time between two stored incidents of a kind, because one can occur for every message.
const STORING_INTERVAL: Duration = Duration::from_secs(1);
/// The kinds that concern what a device has received, and that a restart therefore does not end, with their stored keys.
const LASTING: [(IncidentKind, &[u8]); 6] = [
    (IncidentKind::UnconvertedText, b"text"),
    (IncidentKind::UnmarkedPart, b"unmarked"),
    (IncidentKind::MissingPart, b"missing"),
    (IncidentKind::UnjoinedMessage, b"unjoined"),
    (IncidentKind::RepeatedOrder, b"repeated"),
    (IncidentKind::OutrankedPut, b"outranked"),
];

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
    RepeatedOrder,
    OutrankedPut,
}

#[derive(Debug, Serialize, Deserialize)]
struct Incident {
    description: String,
    wall_ms: u64,
    /// The number of incidents of its kind so far.
    count: u64,
}

#[derive(Debug)]
struct Latest {
    incident: Incident,
    reported_until: Instant,
    is_stored: bool,
    next_storing: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Incidents(BTreeMap<IncidentKind, Latest>);

impl Incidents {
    pub(super) fn recover(state: &ExitState) -> Self {
        let now = clock::now();
        let mut incidents = Self::default();
        for (kind, key) in LASTING {
            let Some(stored) = state.note(NoteTable::Incidents, key) else { continue };
            let Ok(incident) = serde_json::from_slice::<Incident>(&stored) else { continue };
            let age = Duration::from_millis(now.wall_ms.saturating_sub(incident.wall_ms));
            let reported_until = now.instant + REPORTED_FOR.saturating_sub(age);
            incidents.0.insert(
                kind,
                Latest { incident, reported_until, is_stored: true, next_storing: now.instant },
            );
        }
        incidents
    }

    pub(super) fn record(&mut self, kind: IncidentKind, description: String) {
        tracing::warn!(?kind, what = description, "incident");
        let now = clock::now();
        let earlier = self.0.get(&kind);
        let count = earlier.map_or(0, |latest| latest.incident.count) + 1;
        let latest = Latest {
            incident: Incident { description, wall_ms: now.wall_ms, count },
            reported_until: now.instant + REPORTED_FOR,
            is_stored: false,
            next_storing: earlier.map_or(now.instant, |latest| latest.next_storing),
        };
        self.0.insert(kind, latest);
    }

    /// Stores the new incidents of the lasting kinds that are due, or all if the core `is_stopping`.
    pub(super) fn save(&mut self, is_stopping: bool, state: &mut ExitState, batch: &mut Batch) {
        for (kind, key) in LASTING {
            let Some(latest) = self.0.get_mut(&kind).filter(|latest| !latest.is_stored) else { continue };
            let now = clock::now();
            if now.instant < latest.next_storing && !is_stopping {
                continue;
            }
            let value = &serde_json::to_vec(&latest.incident).unwrap_or_default();
            let note = Note { table: NoteTable::Incidents, key, value, ttl_s: REPORTED_FOR.as_secs() };
            state.commit_note(&note, now.wall_ms, batch);
            latest.is_stored = true;
            latest.next_storing = now.instant + STORING_INTERVAL;
        }
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = String> {
        let now = clock::instant();
        self.0.values().filter(move |latest| now < latest.reported_until).map(|latest| {
            let Incident { description, wall_ms, count } = &latest.incident;
            let others = if *count > 1 {
                format!("; the last of {count} such cases in the log")
            } else {
                String::new()
            };
            format!("{description} ({}{others})", format_time(*wall_ms))
        })
    }
}
