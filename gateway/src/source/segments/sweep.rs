//! The task that has incomplete messages and groups checked, and reads the segments of abandoned ones for their dead letters.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::read_segment;
use crate::clock;
use crate::core::{Core, CoreHandle, Stopped};
use crate::source::{SourceControl, State};

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the core stops. A message is overdue only if its source has been running for all of `wait_max`.
pub(crate) async fn sweep_segments(core: CoreHandle, sources: Vec<Arc<SourceControl>>, wait_max: Duration) {
    let mut last_idle = BTreeMap::new();
    while let Ok(live) = core.live_connection().await {
        let now = clock::instant();
        for source in sources.iter().filter(|source| source.report().state != State::Running.name()) {
            last_idle.insert(source.name(), now);
        }
        last_idle.retain(|_, at| now < *at + wait_max);

        if !step(&live, wait_max, last_idle.keys().cloned().collect()).await.unwrap_or(false) {
            drop(live);
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

/// Makes some dead letters, and returns whether there may be more to make now.
async fn step(core: &CoreHandle, wait_max: Duration, idle_sources: Vec<String>) -> Result<bool, Stopped> {
    if !core.query(Core::has_parts).await? {
        return Ok(false);
    }
    let (responder, bodies) = oneshot::channel();
    let (ids, _) =
        core.update(move |core, turn| core.check_parts(wait_max, &idle_sources, responder, turn)).await?;
    let bodies = bodies.await.map_err(|_| Stopped)?.unwrap_or_default();

    let mut has_progressed = false;
    let mut refused = None;
    for (id, locked) in ids.into_iter().zip(bodies) {
        if refused == Some(id) {
            continue;
        }
        let record = locked.body.id();
        let read = read_segment(locked.body).await;
        let (is_done, _) =
            core.update(move |core, turn| core.dead_letter_segment(id, record, read, turn)).await?;
        has_progressed |= is_done;
        refused = (!is_done).then_some(id);
    }
    Ok(has_progressed)
}
