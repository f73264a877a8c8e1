//! Removes devices that have not been seen for their class's `retire_after_seconds`.

use std::sync::Arc;
use std::time::Duration;

use super::api::backend::Backend;
use super::api::messages;
use crate::admin::AdminService;
use crate::audit::{Actor, Entry, action_and_details};
use crate::clock;
use crate::core::{AdminCommand, Command, Lane, Uptime};
use crate::schema::{DeviceQuery, DeviceReport, Operation, Problem, RemoveMode};
use crate::settings::Config;

/// The maximum interval between checks.
const PERIOD_MAX: Duration = Duration::from_secs(600);
/// The grace period after startup, capped at the retirement limit. Until it has passed, the gateway's own
/// downtime does not count towards a device's absence.
const GRACE_SECONDS_MAX: u64 = 24 * 60 * 60;

/// Periodically retires devices, until the future is dropped.
pub(super) async fn run(backend: Arc<Backend>) {
    let started_ms = clock::now().wall_ms;
    loop {
        let config = Arc::clone(&backend.reloader.current.lock().await.config);
        let all = config.classes.iter().map(|class| &class.devices).chain([&config.devices]);
        let limits = all.map(|devices| u64::from(devices.retire_after_seconds));
        let shortest = limits.filter(|seconds| *seconds > 0).min();
        if let Some(seconds) = shortest
            && let Err(error) = retire_inactive_devices(&backend, &config, seconds, started_ms).await
        {
            tracing::warn!(%error, "cannot list the devices to retire");
        }
        let period =
            shortest.map_or(PERIOD_MAX, |seconds| (Duration::from_secs(seconds) / 10).min(PERIOD_MAX));
        let _ = tokio::time::timeout(period, backend.reloader.changed.notified()).await;
    }
}

async fn retire_inactive_devices(
    backend: &Backend,
    config: &Config,
    shortest_s: u64,
    started_ms: u64,
) -> Result<(), Problem> {
    let core = backend.core.live_connection().await?;
    let uptime = core
        .call(Lane::Control, |responder| Command::Admin(AdminCommand::RecordUptime { started_ms, responder }))
        .await?;
    let is_due = |device: &DeviceReport| is_due_for_retirement(device, backend, config, &uptime);
    let mut query = DeviceQuery { unseen_for_s: Some(shortest_s), ..DeviceQuery::default() };
    loop {
        let page = messages::devices(&backend.core, query.clone()).await?;
        for listed in page.items.iter().filter(|device| is_due(device)) {
            // Check again, because the device may have connected while earlier devices were being removed.
            if backend.device(&listed.name).await.is_ok_and(|now| is_due(&now.device)) {
                retire(backend, listed.name.clone()).await;
            }
        }
        query.after = page.next;
        if query.after.is_none() {
            return Ok(());
        }
    }
}

/// Returns whether a device is due for retirement. Removal frees its name, so a device that an operator has
/// paused, locked out or listed is never due. A device that has never connected is also exempt, because it
/// may not have been installed yet.
fn is_due_for_retirement(device: &DeviceReport, backend: &Backend, config: &Config, uptime: &Uptime) -> bool {
    let class = config.classes.iter().find(|class| Some(&class.name) == device.class.as_ref());
    let limit_s = u64::from(class.map_or(&config.devices, |class| &class.devices).retire_after_seconds);
    let now = clock::now();
    let grace_is_over =
        now.instant.duration_since(backend.started_at).as_secs() >= limit_s.min(GRACE_SECONDS_MAX);
    let unseen_ms = |seen_ms| {
        if grace_is_over { now.wall_ms.saturating_sub(seen_ms) } else { uptime.uptime_since(seen_ms) }
    };
    limit_s > 0
        && device.last_seen_ms.is_some_and(|seen_ms| unseen_ms(seen_ms) / 1_000 >= limit_s)
        && !device.connected
        && !device.paused
        && device.in_doubt == 0
        && device.moving.is_none()
        && device.state == "enabled"
        && device.credential != "revoked"
        && !config.devices.listed.iter().any(|listed| listed.to_string() == device.name)
}

async fn retire(backend: &Backend, device: String) {
    let operation =
        Operation::RemoveDevice { device: device.clone(), mode: RemoveMode::Return, force: false };
    let (action, details) = action_and_details(&operation);
    let entry = Entry::new(Actor::with_name("gateway", "retirement"), &action, details);
    match backend.audit().perform(entry, Box::pin(backend.operate(operation))).await {
        Ok(_) => tracing::info!(device, "retired a device that was not seen for retire_after_seconds"),
        Err(error) if error.is_unavailable() => {
            tracing::warn!(device, %error, "the device may not have been retired");
        }
        Err(error) => tracing::warn!(device, error = error.detail, "cannot retire the device"),
    }
}
