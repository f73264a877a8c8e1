//! Tells systemd about readiness, reloads and shutdown, and feeds its watchdog. Without systemd this does nothing.

use sd_notify::NotifyState;

use crate::core::CoreHandle;

pub(super) fn ready() {
    notify(&[NotifyState::Ready]);
}

/// [`ready`] must follow.
pub(super) fn reloading() {
    if let Ok(now) = NotifyState::monotonic_usec_now() {
        notify(&[NotifyState::Reloading, now]);
    }
}

pub(super) fn stopping() {
    notify(&[NotifyState::Stopping]);
}

/// Feeds the watchdog while the core answers. A recovery counts as alive: a restart would only begin it again.
pub(super) async fn feed_watchdog(core: CoreHandle) {
    let Some(limit) = sd_notify::watchdog_enabled() else { return std::future::pending().await };
    let period = limit / 4;
    loop {
        let answer = tokio::time::timeout(period, core.query(|_| ())).await;
        if matches!(answer, Ok(Ok(()))) || core.is_recovering() {
            notify(&[NotifyState::Watchdog]);
        }
        tokio::time::sleep(period).await;
    }
}

/// Feeds the watchdog of a standby or a takeover, which have no core to ask.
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
