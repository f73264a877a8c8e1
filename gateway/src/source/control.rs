//! The requested and actual state of a source, shared between its task and the admin API.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use mq_wire::QName;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::blocking::Blocking;
use crate::clock;
use crate::core::STALLED_AFTER;
use crate::schema::SourceReport;

/// The state that an operator has requested for a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DesiredState {
    /// Move messages.
    Run,
    /// Move no messages, but keep the connection unless a call is waiting on it.
    Pause,
    /// Disconnect.
    Stop,
}

/// The kind of task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SourceKind {
    /// The listener on a transmission queue of the embedded queue manager.
    Local,
    /// The listener on a transmission queue of another queue manager.
    Remote,
    /// The outbox for another queue manager.
    Outbox,
}

impl SourceKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Remote => "remote",
            Self::Outbox => "outbox",
        }
    }
}

/// The actual state of a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    /// The source is connecting, or resolving its last batch.
    Starting,
    Running,
    /// A temporary error occurred, and the source retries automatically.
    Retrying,
    Stopping,
    /// The source stays stopped until an operator starts it.
    Stopped,
    /// An operator has paused the source.
    Paused,
}

impl State {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Starting => "STARTING",
            Self::Running => "RUNNING",
            Self::Retrying => "RETRYING",
            Self::Stopping => "STOPPING",
            Self::Stopped => "STOPPED",
            Self::Paused => "PAUSED",
        }
    }
}

/// The desired state and status report of a source, shared between its task and the admin API.
#[derive(Debug)]
pub(crate) struct SourceControl {
    kind: SourceKind,
    desired: watch::Sender<DesiredState>,
    report: Mutex<SourceReport>,
    /// The time of the task's last step, and how long its next step is allowed to wait for work.
    last_step: Mutex<(Instant, Duration)>,
    remote_dead_letters: AtomicU64,
    pub(crate) blocking: Blocking,
}

impl SourceControl {
    pub(crate) fn new(name: &str, queue: &QName, kind: SourceKind, desired: DesiredState) -> Arc<Self> {
        let report = SourceReport {
            name: name.to_owned(),
            kind: kind.name().to_owned(),
            queue: queue.to_string(),
            state: State::Starting.name().to_owned(),
            since_ms: clock::now().wall_ms,
            ..SourceReport::default()
        };
        Arc::new(Self {
            kind,
            desired: watch::channel(desired).0,
            report: Mutex::new(report),
            last_step: Mutex::new((clock::instant(), Duration::ZERO)),
            remote_dead_letters: AtomicU64::new(0),
            blocking: Blocking::default(),
        })
    }

    /// Records that the task is alive, and that its next step may wait this long for work. An idle task calls
    /// it periodically.
    pub(crate) fn record_progress(&self, wait: Duration) {
        *self.last_step.lock().unwrap_or_else(PoisonError::into_inner) = (clock::instant(), wait);
    }

    /// Returns the time since the task's last step, if the task has stalled. A retrying, paused or stopped
    /// task never counts as stalled, because its reason is reported instead.
    pub(crate) fn stalled_for(&self) -> Option<Duration> {
        let (at, wait) = *self.last_step.lock().unwrap_or_else(PoisonError::into_inner);
        let idle = clock::instant().saturating_duration_since(at);
        let working = [State::Starting, State::Running, State::Stopping].map(State::name);
        let is_working = self.edit(|report| working.contains(&report.state.as_str()));
        (is_working && idle >= wait + STALLED_AFTER).then_some(idle)
    }

    /// Counts a committed batch.
    pub(crate) fn count(&self, result: &crate::core::TransferResult) {
        if self.kind() == SourceKind::Remote {
            self.add_remote_dead_letters(result.dead_lettered);
        }
        self.edit(|report| {
            report.moved += result.moved;
            report.parked += result.parked;
            report.dead_lettered += result.dead_lettered;
            report.discarded += result.discarded;
        });
    }

    /// Counts dead letters that were committed in the remote queue manager.
    pub(crate) fn add_remote_dead_letters(&self, count: u64) {
        self.remote_dead_letters.fetch_add(count, Ordering::Relaxed);
    }

    pub(crate) fn remote_dead_letters(&self) -> u64 {
        self.remote_dead_letters.load(Ordering::Relaxed)
    }

    /// Returns whether to list this source. The re-drive source is listed only once it has something to
    /// report.
    fn is_listed(&self) -> bool {
        self.edit(|report| {
            let handled = report.moved + report.parked + report.dead_lettered + report.discarded;
            report.name != super::REDRIVE_SOURCE || handled > 0 || report.reason.is_some()
        })
    }

    pub(crate) fn kind(&self) -> SourceKind {
        self.kind
    }

    pub(crate) fn name(&self) -> String {
        self.edit(|report| report.name.clone())
    }

    /// Returns whether the source has stopped, for any reason.
    pub(crate) fn is_stopped(&self) -> bool {
        self.edit(|report| report.state == State::Stopped.name())
    }

    /// Subscribes to the desired state. Setting the same state again also notifies, which restarts a source
    /// that stopped on an error.
    pub(crate) fn watch(&self) -> watch::Receiver<DesiredState> {
        self.desired.subscribe()
    }

    /// Sets the desired state.
    pub(crate) fn request(&self, desired: DesiredState) {
        self.desired.send_replace(desired);
    }

    pub(crate) fn report(&self) -> SourceReport {
        self.edit(|report| report.clone())
    }

    /// Sets the actual state, its reason and the time of the next retry. Changes are logged.
    pub(crate) fn set(&self, state: State, reason: Option<String>, next_try: Option<Instant>) {
        self.record_progress(Duration::ZERO);
        let now = clock::now();
        self.edit(|report| {
            if report.state != state.name() || report.reason != reason {
                let (source, kind, queue) = (&report.name, &report.kind, &report.queue);
                match &reason {
                    None if report.name == super::REDRIVE_SOURCE => {}
                    Some(reason) => tracing::warn!(source, kind, queue, state = state.name(), reason),
                    None => tracing::info!(source, kind, queue, state = state.name()),
                }
                report.since_ms = now.wall_ms;
            }
            state.name().clone_into(&mut report.state);
            report.reason = reason;
            report.next_try_ms = next_try.map(|at| {
                let remaining_ms = at.saturating_duration_since(now.instant).as_millis();
                now.wall_ms.saturating_add(u64::try_from(remaining_ms).unwrap_or(u64::MAX))
            });
        });
    }

    /// Sets a state that an operator requested.
    pub(crate) fn set_by_operator(&self, state: State) {
        self.set(state, Some("by an operator".to_owned()), None);
    }

    /// Calls `edit` with the locked report.
    pub(crate) fn edit<T>(&self, edit: impl FnOnce(&mut SourceReport) -> T) -> T {
        edit(&mut self.report.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Waits until `until`, or until the desired state is set. Returns `false` if the service is stopping.
pub(crate) async fn wait_to_resume(
    until: Option<Instant>,
    desired: &mut watch::Receiver<DesiredState>,
    stop: &CancellationToken,
) -> bool {
    tokio::select! {
        biased;
        () = stop.cancelled() => false,
        // This cannot fail, because the control lives as long as its source.
        _ = desired.changed() => true,
        () = clock::sleep_until(until) => true,
    }
}

/// Waits until an operator requests a stop or a pause. A repeated start does not interrupt a running source.
pub(crate) async fn stop_or_pause_requested(desired: &mut watch::Receiver<DesiredState>) {
    // This cannot fail, because the control lives as long as its source.
    let _ = desired.wait_for(|desired| *desired != DesiredState::Run).await;
}

/// The controls of all sources, and of their outboxes.
#[derive(Debug, Default)]
pub(crate) struct Sources(Vec<Arc<SourceControl>>);

impl Sources {
    pub(crate) fn add(&mut self, control: Arc<SourceControl>) {
        self.0.push(control);
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<SourceControl>> {
        self.0.iter().filter(|control| control.is_listed())
    }

    pub(crate) fn iter_including_hidden(&self) -> impl Iterator<Item = &Arc<SourceControl>> {
        self.0.iter()
    }

    /// Returns the source with this name and its outbox, or all of them if `name` is `None`.
    pub(crate) fn find_by_name<'a>(
        &'a self,
        name: Option<&'a str>,
    ) -> impl Iterator<Item = &'a Arc<SourceControl>> {
        self.all().filter(move |control| name.is_none_or(|name| control.name() == name))
    }

    pub(crate) fn reports(&self) -> Vec<SourceReport> {
        self.all().map(|control| control.report()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_reflects_state() {
        let control =
            SourceControl::new("local", &QName::new("GATE1").unwrap(), SourceKind::Local, DesiredState::Run);
        let at = clock::instant() + Duration::from_secs(5);
        control.set(State::Retrying, Some("no room".to_owned()), Some(at));
        let report = control.report();
        assert_eq!((report.state.as_str(), report.reason.as_deref()), ("RETRYING", Some("no room")));
        assert!(report.next_try_ms > Some(report.since_ms));
        control.set(State::Running, None, None);
        let report = control.report();
        assert_eq!((report.state.as_str(), report.next_try_ms), ("RUNNING", None));
    }

    #[test]
    fn source_and_outbox_share_name() {
        let mut sources = Sources::default();
        let queue = QName::new("GATE1").unwrap();
        for (name, kind) in
            [("local", SourceKind::Local), ("hq", SourceKind::Remote), ("hq", SourceKind::Outbox)]
        {
            sources.add(SourceControl::new(name, &queue, kind, DesiredState::Run));
        }
        sources.find_by_name(Some("hq")).for_each(|control| control.request(DesiredState::Stop));
        let desired: Vec<DesiredState> = sources.all().map(|control| *control.watch().borrow()).collect();
        assert_eq!(desired, [DesiredState::Run, DesiredState::Stop, DesiredState::Stop]);
        assert_eq!(sources.find_by_name(None).count(), 3);
    }
}
