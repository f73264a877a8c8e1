//! Notifies systemd of readiness, reloads and shutdown, and feeds its watchdog. Does nothing without systemd.

use sd_notify::NotifyState;

use crate::core::CoreHandle;

pub(super) fn ready() {
    notify(&[NotifyState::Ready]);
}

/// Reports that a reload has started. The caller must call [`ready`] when it has finished.
pub(super) fn reloading() {
    if let Ok(now) = NotifyState::monotonic_usec_now() {
        notify(&[NotifyState::Reloading, now]);
    }
}

pub(super) fn stopping() {
    notify(&[NotifyState::Stopping]);
}

/// Feeds the watchdog while the core responds. A recovery counts as alive, because a restart would only begin
/// it again.
pub(super) async fn feed_watchdog(core: CoreHandle) {
    let Some(limit) = sd_notify::watchdog_enabled() else { return std::future::pending().await };
    let period = limit / 4;
    loop {
        let response = tokio::time::timeout(period, core.query(|_| ())).await;
        if matches!(response, Ok(Ok(()))) || core.is_recovering() {
            notify(&[NotifyState::Watchdog]);
        }
        tokio::time::sleep(period).await;
    }
}

/// Feeds the watchdog while the node is a standby or is taking over, when there is no core to query.
pub(super) async fn feed_watchdog_unless(is_serving: impl Fn() -> bool) {
    let Some(limit) = sd_notify::watchdog_enabled() else { return };
    loop {
        if !is_serving() {
            notify(&[NotifyState::Watchdog]);
        }
        tokio::time::sleep(limit / 4).await;
    }
}

fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}
