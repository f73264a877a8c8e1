//! Supervises the service's tasks. If one of them panics or returns early, the service stops with an error.
//!
//! A failed task is not restarted. It may have left locks or an open unit of work, and store recovery at the
//! next start is the only tested way to clean those up. Connections are not supervised: a panic closes only
//! that connection.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Starts tasks and reports the first that fails.
#[derive(Debug, Clone, Default)]
pub(crate) struct Supervisor {
    /// Tracks all tasks of the service, for an orderly shutdown.
    pub(crate) tracker: TaskTracker,
    /// Cancelled when the service begins to stop. After that, tasks may return.
    pub(crate) stopping: CancellationToken,
    failure: Arc<OnceLock<TaskFailed>>,
    failed: CancellationToken,
}

/// A task failure that stops the service.
#[derive(Debug, Clone, thiserror::Error)]
#[error(
    "the task \"{task}\" {cause}; the service exits so that it can be restarted, and stored messages are safe"
)]
pub(crate) struct TaskFailed {
    task: String,
    cause: &'static str,
}

impl Supervisor {
    /// Starts a task that must run until the service stops.
    pub(crate) fn spawn(&self, name: impl Into<String>, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_until(name, self.stopping.clone(), task);
    }

    /// Starts a task that never returns, and that is dropped when the service stops.
    pub(crate) fn spawn_cancellable(
        &self,
        name: impl Into<String>,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let stopping = self.stopping.clone();
        self.spawn(name, async move { stopping.run_until_cancelled(task).await.unwrap_or_default() });
    }

    /// Starts a task that may also return once `stop` is cancelled.
    pub(crate) fn spawn_until(
        &self,
        name: impl Into<String>,
        stop: CancellationToken,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let stopping = self.stopping.clone();
        self.tracker.spawn(self.supervise(
            name.into(),
            move || stop.is_cancelled() || stopping.is_cancelled(),
            task,
        ));
    }

    /// Starts a task that may return at any time. A panic is still a failure, because it would leave the
    /// task's work unfinished.
    pub(crate) fn spawn_job(&self, name: &str, task: impl Future<Output = ()> + Send + 'static) {
        self.tracker.spawn(self.supervise(name.to_owned(), || true, task));
    }

    /// Waits until a task fails.
    pub(crate) async fn failure(&self) -> TaskFailed {
        self.failed.cancelled().await;
        match self.failure.get() {
            Some(failure) => failure.clone(),
            None => std::future::pending().await,
        }
    }

    /// Wraps a task so that a panic or an early return is reported. The future is boxed so that tokio's task
    /// code is compiled once, not once per caller.
    fn supervise(
        &self,
        name: String,
        may_return: impl FnOnce() -> bool + Send + 'static,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let supervisor = self.clone();
        Box::pin(async move {
            let guard = TaskGuard { supervisor, name };
            task.await;
            if !may_return() {
                guard.fail("returned unexpectedly");
            }
        })
    }
}

/// A guard that lives as long as its task, and reports a failure if a panic drops it.
struct TaskGuard {
    supervisor: Supervisor,
    name: String,
}

impl TaskGuard {
    fn fail(&self, cause: &'static str) {
        self.supervisor.failure.get_or_init(|| TaskFailed { task: self.name.clone(), cause });
        self.supervisor.failed.cancel();
    }
}

impl Drop for TaskGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.fail("panicked");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn failure(start: impl FnOnce(&Supervisor)) -> Option<(String, &'static str)> {
        let supervisor = Supervisor::default();
        start(&supervisor);
        supervisor.tracker.close();
        supervisor.tracker.wait().await;
        let failed = if supervisor.failed.is_cancelled() { Some(supervisor.failure().await) } else { None };
        failed.map(|failed| (failed.task, failed.cause))
    }

    #[tokio::test]
    async fn panic_or_early_return_is_failure() {
        let panicked = failure(|tasks| tasks.spawn("source hq", async { panic!("a bug") })).await;
        assert_eq!(panicked, Some(("source hq".to_owned(), "panicked")));
        let job = failure(|tasks| tasks.spawn_job("reader", async { panic!("a bug") })).await;
        assert_eq!(job, Some(("reader".to_owned(), "panicked")));
        let returned = failure(|tasks| tasks.spawn("outbox hq", async {})).await;
        assert_eq!(returned, Some(("outbox hq".to_owned(), "returned unexpectedly")));
    }

    #[tokio::test]
    async fn stopped_task_may_return() {
        let stopped = |tasks: &Supervisor| {
            let stop = CancellationToken::new();
            tasks.spawn_until("listener", stop.clone(), async move { stop.cancel() });
            tasks.spawn_job("reader", async {});
        };
        assert_eq!(failure(stopped).await, None);
        let stopping = |tasks: &Supervisor| {
            tasks.stopping.cancel();
            tasks.spawn("source", async {});
        };
        assert_eq!(failure(stopping).await, None);
    }
}
