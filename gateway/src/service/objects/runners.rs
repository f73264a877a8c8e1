//! Runs the queue manager's listeners, service programs and channel initiators. Starts and stops them at the
//! queue manager's request, and reports their state back.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use mqsc::{Attribute, Attributes, Name, ObjectKind};
use qmgr::RunRequest;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;

use super::initiator::Initiator;
use super::programs::{ProgramEnvironment, Programs};
use crate::core::{Command, CoreHandle, Lane, ObjectCommand};
use crate::mq::{self, MqServer};
use crate::net;
use crate::service::Service;
use crate::service::listeners::{OpenListeners, mq_tls};
use crate::supervisor::Supervisor;

/// The port of a listener with PORT(0).
const DEFAULT_PORT: u16 = 1414;

/// The task that starts and stops objects at the queue manager's request.
pub(crate) struct ObjectRunner {
    pub(crate) core: CoreHandle,
    pub(crate) requests: mpsc::UnboundedReceiver<RunRequest>,
    pub(crate) mq: Arc<MqServer>,
    /// The connection limit that all MQ listeners share.
    pub(crate) connections: Arc<Semaphore>,
    pub(crate) tasks: Supervisor,
    pub(crate) stop: CancellationToken,
    pub(crate) objects: BTreeMap<(ObjectKind, Name), RunningObject>,
    pub(in crate::service) listening: Arc<OpenListeners>,
    /// Starts the programs of SERVICE objects.
    programs: Programs,
    /// Receives the names of services whose programs have exited.
    pub(crate) exited: mpsc::UnboundedReceiver<Name>,
}

/// A running listener, service program or channel initiator.
pub(crate) struct RunningObject {
    pid: u32,
    /// Stops the object when it is cancelled.
    stop: CancellationToken,
}

impl Service {
    pub(in crate::service) fn object_runner(
        &self,
        requests: mpsc::UnboundedReceiver<RunRequest>,
        connections: Arc<Semaphore>,
        data: &Path,
    ) -> anyhow::Result<ObjectRunner> {
        let (exited_tx, exited_rx) = mpsc::unbounded_channel();
        let mq = self.backend.listeners.mq.parse().context("the MQ listener has no address")?;
        let programs = Programs {
            environment: Arc::new(ProgramEnvironment::new(
                &self.names.0,
                data,
                mq,
                self.backend.reloader.invocation.is_tool,
            )?),
            count: Arc::clone(&self.programs),
            tasks: self.tasks.clone(),
            quiesce: self.quiesce.clone(),
            stop: self.close_connections.clone(),
            exited: exited_tx,
        };
        Ok(ObjectRunner {
            core: self.core.connection(),
            requests,
            mq: Arc::clone(&self.mq),
            connections,
            tasks: self.tasks.clone(),
            stop: self.close_connections.clone(),
            objects: BTreeMap::new(),
            listening: Arc::clone(&self.backend.open_listeners),
            programs,
            exited: exited_rx,
        })
    }
}

impl ObjectRunner {
    /// Runs until the service stops.
    pub(crate) async fn run(mut self) {
        let stop = self.stop.clone();
        loop {
            let core = tokio::select! {
                () = stop.cancelled() => return,
                core = self.core.live_connection() => core,
            };
            let Ok(core) = core else { return };
            // After a recovery, the queue manager does not know which objects are running, so report them
            // again.
            for (&(kind, name), running) in &self.objects {
                report_state(&core, kind, name, Some(running.pid)).await;
            }
            loop {
                tokio::select! {
                    biased;
                    () = stop.cancelled() => return,
                    () = core.wait_for_journal_failure() => break,
                    request = self.requests.recv() => match request {
                        Some(request) => self.handle_request(&core, request).await,
                        None => return,
                    },
                    Some(service) = self.exited.recv() => {
                        self.objects.remove(&(ObjectKind::Service, service));
                        report_state(&core, ObjectKind::Service, service, None).await;
                    }
                }
            }
        }
    }

    async fn handle_request(&mut self, core: &CoreHandle, request: RunRequest) {
        let RunRequest { kind, name, start } = request;
        let Some(attributes) = start else { return self.stop(core, kind, name).await };
        let started = match kind {
            ObjectKind::Listener => self.listen(name, &attributes).map(Some),
            ObjectKind::LocalQueue => Ok(Some(self.start_initiator(name))),
            _ => self.programs.start(name, &attributes).map_err(Into::into),
        };
        let running = match started {
            Ok(running) => running,
            Err(error) => {
                tracing::error!(%kind, %name, why = error.to_string(), "cannot start the object");
                // START has already been answered. If the core has stopped, there is no `status` to report to.
                let description = format!("{}({name}) could not be started: {error}", kind.noun());
                let _ = core.update(|core, _| core.record_failed_start(description)).await;
                None
            }
        };
        report_state(core, kind, name, running.as_ref().map(|(process, _)| *process)).await;
        if let Some((process, stop)) = running {
            self.objects.insert((kind, name), RunningObject { pid: process, stop });
        }
    }

    async fn stop(&mut self, core: &CoreHandle, kind: ObjectKind, name: Name) {
        let key = (kind, name);
        if let Some(running) = self.objects.get(&key) {
            running.stop.cancel();
            if kind == ObjectKind::Service {
                // The service is reported as stopped once its program has exited.
                return;
            }
            self.objects.remove(&key);
            if kind == ObjectKind::Listener {
                self.listening.remove(&format!("LISTENER({name})"));
            }
            tracing::info!(%kind, %name, "stopped");
        }
        report_state(core, kind, name, None).await;
    }

    /// Starts a channel initiator.
    fn start_initiator(&self, name: Name) -> (u32, CancellationToken) {
        let stop = self.stop.child_token();
        let (core, bodies) = (self.core.connection(), self.mq.bodies.clone());
        let initiator = Initiator { core, bodies, queue: name.queue(), stop: stop.clone() };
        self.tasks.spawn_until(format!("channel initiator on {name}"), stop.clone(), initiator.run());
        (std::process::id(), stop)
    }

    /// Opens the socket of a listener.
    fn listen(&self, name: Name, attributes: &Attributes) -> anyhow::Result<(u32, CancellationToken)> {
        let address = listener_address(attributes)?;
        let socket = net::listen("mq", address)?;
        net::set_backlog(&socket, attributes.int(Attribute::BACKLOG))?;
        let running = self.stop.child_token();
        let mq = Arc::clone(&self.mq);
        let serve = move |accepted| mq::serve(Arc::clone(&mq), accepted);
        let (connections, tracker) = (Arc::clone(&self.connections), self.tasks.tracker.clone());
        let listener = net::Listener::Tcp(socket);
        let accept = net::accept(listener, net::SocketKind::Mq, connections, tracker, running.clone(), serve);
        self.tasks.spawn_until(format!("listener {name}"), running.clone(), accept);
        self.listening.add(&format!("LISTENER({name})"), address, mq_tls(&self.mq));
        tracing::info!(%name, %address, "listener started");
        Ok((std::process::id(), running))
    }
}

/// Reports the id of the process that runs an object, or `None` if the object has stopped.
async fn report_state(core: &CoreHandle, kind: ObjectKind, name: Name, process: Option<u32>) {
    // Ignore a core that has stopped. `run` reports the state again after the core restarts.
    let _ = core
        .send(Lane::Control, Command::Object(ObjectCommand::RunStateChanged { kind, name, process }))
        .await;
}

/// Parses IPADDR and PORT. The defaults are all local addresses and port 1414.
fn listener_address(attributes: &Attributes) -> anyhow::Result<SocketAddr> {
    let text = attributes.text(Attribute::IPADDR).unwrap_or_default();
    let ip = match text {
        "" | "*" => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        text => text
            .parse()
            .map_err(|_| anyhow::anyhow!("IPADDR({text}) must be a local IP address such as 127.0.0.1"))?,
    };
    let port = match attributes.int(Attribute::PORT).unwrap_or_default() {
        0 => DEFAULT_PORT,
        port => u16::try_from(port).map_err(|_| anyhow::anyhow!("PORT({port}) is not a valid port"))?,
    };
    Ok(SocketAddr::new(ip, port))
}

#[cfg(test)]
mod tests {
    use mqsc::Value;

    use super::*;

    #[test]
    fn parses_listener_addresses() {
        let check = |ip: &str, port: i32, expected: Result<&str, &str>| {
            let mut attributes = Attributes::new();
            attributes.set(Attribute::IPADDR, Value::Text(ip.to_owned()));
            attributes.set(Attribute::PORT, Value::Int(port));
            let found = listener_address(&attributes);
            match expected {
                Ok(address) => assert_eq!(found.unwrap(), address.parse().unwrap()),
                Err(part) => assert!(found.unwrap_err().to_string().contains(part), "{ip} {port}"),
            }
        };
        check("", 0, Ok("0.0.0.0:1414"));
        check("127.0.0.1", 2414, Ok("127.0.0.1:2414"));
        check("::1", 1, Ok("[::1]:1"));
        check("mq.example.com", 1, Err("IPADDR(mq.example.com)"));
    }
}
