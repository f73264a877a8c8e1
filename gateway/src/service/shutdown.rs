//! Stops a running service: gracefully, after a failure, or for a takeover.

use std::sync::Arc;
use std::time::Duration;

use super::Service;
use crate::core::{Command, CoreHandle, Lane};

/// How long shutdown waits for clients to receive the responses to the calls that it interrupts.
const FINAL_RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

impl Service {
    /// Shuts down after a failure. A node steps down, because the gateway continues on another node.
    pub(super) async fn abort(self) {
        if self.backend.node.is_some() {
            self.step_down().await;
        } else {
            self.shut_down(Duration::ZERO).await;
        }
    }

    /// Shuts down without notifying clients that the queue manager is stopping, so that they reconnect to the
    /// next node.
    pub(super) async fn step_down(self) {
        self.close_connections.cancel();
        self.shut_down(Duration::ZERO).await;
    }

    /// Shuts down gracefully: refuses new connections, waits up to `grace` for work in progress, then closes
    /// the remaining connections.
    pub(super) async fn shut_down(self, grace: Duration) {
        self.set_serving(false);
        self.quiesce.cancel();
        send_shutdown_command(&self.core, Command::Quiesce).await;
        self.tasks.tracker.close();
        // Admin connections are not waited for. The admin API stays available during a slow shutdown.
        let wait_until_idle = async || {
            while self.mq.count.current() + self.devices.count.current() + self.programs.current() > 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        if tokio::time::timeout(grace, wait_until_idle()).await.is_err() && grace > Duration::ZERO {
            tracing::warn!(
                mq = self.mq.count.current(),
                devices = self.devices.count.current(),
                "grace period expired; closing the remaining connections"
            );
            // Fail the calls that are still waiting with reason 2162, and give clients a moment to read that.
            send_shutdown_command(&self.core, Command::Stopping).await;
            let _ = tokio::time::timeout(FINAL_RESPONSE_TIMEOUT, wait_until_idle()).await;
        }
        self.close_connections.cancel();
        self.admin_stop.cancel();
        if tokio::time::timeout(Duration::from_secs(5), self.tasks.tracker.wait()).await.is_err() {
            tracing::warn!(tasks = self.tasks.tracker.len(), "tasks did not stop in time");
        }
        let Self { core, mq, devices, backend, source_tasks, chain, .. } = self;
        drop((mq, devices, backend, source_tasks));
        if let Some(chain) = Arc::into_inner(chain) {
            chain.term().await;
        }
        send_shutdown_command(&core, Command::Stop).await;
    }
}

/// Sends a shutdown command. Waits for a core that is recovering, and does nothing if the core has already
/// stopped.
async fn send_shutdown_command(core: &CoreHandle, command: Command) {
    if let Ok(core) = core.live_connection().await {
        let _ = core.send(Lane::Control, command).await;
    }
}
