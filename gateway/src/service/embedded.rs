//! Runs the service inside another program, without signal handlers, systemd or other process-wide state.

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::{Invocation, Service, Sockets, close_store, offline, runtime, start_core, undelivered_rule};
use crate::channels::exit_names;
use crate::schema::{ListenerReport, Problem};
use crate::settings::Config;

/// Requests a reload, and receives the lines that describe it.
pub(crate) type ReloadRequest = oneshot::Sender<Result<Vec<String>, Problem>>;

/// Blocks until `stop` is cancelled or the service fails. Sends the listeners to `ready` once they are open.
pub(crate) fn run(
    config: Config,
    invocation: Invocation,
    ready: oneshot::Sender<Vec<ListenerReport>>,
    mut reloads: mpsc::Receiver<ReloadRequest>,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    runtime()?.block_on(async {
        let (config, registry) = (Arc::new(config), &invocation.registry);
        let rule = Arc::new(undelivered_rule(&config, registry)?);
        let open = offline::open_indexed(&config, None);
        let (mut core, parts) = start_core(&config, exit_names(registry), open, None).await?;
        let chain = Arc::new(parts.start_chain(registry).await?);
        core.storage.start_history(&config)?;
        let mut service = Service::new(&config, parts, chain, rule, invocation, Sockets::listen(&config)?)?;
        let core_task = tokio::spawn(core.serve());
        let serve = stop.run_until_cancelled(async {
            service.start(&config).await?;
            service.set_serving(true);
            let _ = ready.send(service.backend.open_listeners.report());
            loop {
                tokio::select! {
                    biased;
                    failure = service.tasks.failure() => return Err(failure.into()),
                    Some(responder) = reloads.recv() => drop(responder.send(service.backend.reloader.reload_all().await)),
                }
            }
        });
        let outcome = serve.await.unwrap_or(Ok(()));
        service.abort().await;
        close_store(core_task).await.and(outcome)
    })
}
