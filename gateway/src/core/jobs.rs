//! Runs a part's slow work outside the core, and returns the result to that part as a command.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};

use mqe_exits::Chain;

use crate::core::bodies::BodyBudget;
use crate::core::lanes::{Lane, LaneSender};
use crate::supervisor::Supervisor;

type Sending = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The exit chain, once the service has started it.
pub(crate) type SharedChain = Arc<OnceLock<Weak<Chain>>>;

/// Starts the jobs whose results have the type `T`.
pub(super) struct Jobs<T> {
    pub(super) tasks: Supervisor,
    /// The memory budget for the bodies that the jobs read.
    pub(super) bodies: BodyBudget,
    send: Box<dyn Fn(T) -> Sending + Send + Sync>,
}

impl<T: 'static> Jobs<T> {
    pub(super) fn new<C: Send + 'static>(
        tasks: &Supervisor,
        bodies: &BodyBudget,
        lanes: &LaneSender<C>,
        lane: Lane,
        to_command: fn(T) -> C,
    ) -> Arc<Self> {
        let lanes = lanes.for_connection();
        let send = move |result| -> Sending {
            let sender = lanes.for_connection();
            let command = to_command(result);
            Box::pin(async move { _ = sender.send(lane, command).await })
        };
        Arc::new(Self { tasks: tasks.clone(), bodies: bodies.clone(), send: Box::new(send) })
    }

    pub(super) fn spawn<F>(self: &Arc<Self>, name: &'static str, job: impl FnOnce(Arc<Self>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.tasks.spawn_job(name, job(Arc::clone(self)));
    }

    /// Queues a result for the core. If that has stopped, the result is dropped, and the next start repeats the work.
    pub(super) fn finish(&self, result: T) -> impl Future<Output = ()> + use<T> {
        (self.send)(result)
    }
}

impl<T> fmt::Debug for Jobs<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Jobs")
    }
}
