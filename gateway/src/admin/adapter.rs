//! Runs the admin listener on a program's own [`AdminBackend`]. The trait and its routes are frozen, and the
//! service does not use them.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use mq_wire::{QName, Reason};
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use super::params::{
    BACKUP, BACKUP_BYTES_MAX, COMMAND_BYTES_MAX, DefinitionsQuery, DevicePath, MQSC, MessagePath, NoParams,
    OPERATION_BYTES_MAX, QueueQuery, RouteQuery, TracePath,
};
use super::{AccessConfig, AdminBounds, AdminService, ApiBuilder, BackupError, RequestContext, serve_api};
use crate::audit::{Actor, Audit, action_and_details};
use crate::net::Stream;
use crate::report::{
    BackupReport, BackupRequest, DeviceDiagnosis, DeviceQuery, DeviceReport, ExitReport, HaReport,
    HealthReport, MessageContent, MessageQuery, MessageReport, MqscAnswer, MqscRequest, Operation,
    OperationReport, Page, ParkedReport, Problem, RouteReport, SourceReport, StatusReport, StoreReport,
    TraceReport, TriggerReport, convert,
};
use crate::schema;
use crate::settings::Admin;

/// A source of data for [`serve`].
#[async_trait]
pub trait AdminBackend: std::any::Any + Send + Sync {
    /// Returns whether recovery has finished and all listeners are accepting connections.
    fn ready(&self) -> bool;
    /// Returns the roles of the nodes, if the store is mirrored.
    fn ha(&self) -> Option<HaReport> {
        None
    }
    /// Returns the audit trail for operations and refused requests.
    fn audit(&self) -> Audit;
    /// Returns the service status.
    async fn status(&self) -> StatusReport;
    /// Returns the service status and the measurements from which its problems are derived.
    async fn status_and_health(&self) -> (StatusReport, HealthReport) {
        (self.status().await, HealthReport::default())
    }
    /// Serves an authenticated operator's connection as an MQ client with every permission. The default
    /// closes it.
    fn serve_mq(&self, _stream: TcpStream, _peer: SocketAddr) {}
    /// Like [`serve_mq`](Self::serve_mq), for a connection over TLS.
    fn serve_mq_over_tls(&self, _stream: mqe_tls::Stream, _peer: SocketAddr) {}
    /// Returns store statistics.
    async fn store(&self) -> StoreReport;
    /// Writes a consistent backup of the store. Only one backup runs at a time, and it has no timeout.
    async fn backup(&self, request: BackupRequest) -> Result<BackupReport, BackupError>;
    /// Returns a page of devices.
    async fn devices(&self, query: DeviceQuery) -> Result<Page<DeviceReport>, Problem>;
    /// Returns a device and the reasons why it is not receiving messages.
    async fn device(&self, name: &str) -> Result<DeviceDiagnosis, Problem>;
    /// Returns a page of a device's messages.
    async fn messages(&self, device: &str, query: MessageQuery) -> Result<Page<MessageReport>, Problem>;
    /// Returns one of a device's messages with its content.
    async fn message(&self, device: &str, id: &str) -> Result<MessageContent, Problem>;
    /// Returns the delivery history of a message.
    async fn trace(&self, id: &str) -> Result<TraceReport, Problem>;
    /// Returns the sources and their outboxes.
    async fn sources(&self) -> Vec<SourceReport>;
    /// Returns the parked messages by device.
    async fn parked(&self) -> Vec<ParkedReport>;
    /// Returns the exits in chain order.
    fn exits(&self) -> Vec<ExitReport>;
    /// Returns how a message would be routed. Fails if a name is invalid.
    async fn route(&self, queue: &str, q_mgr: &str) -> Result<RouteReport, String>;
    /// Returns whether the next message on a queue would fire its trigger. Fails if the queue does not exist.
    async fn trigger(&self, queue: &str) -> Result<TriggerReport, String>;
    /// Runs an MQSC command. Fails on a syntax error.
    async fn mqsc(&self, request: &MqscRequest, who: Actor) -> Result<MqscAnswer, String>;
    /// Exports the objects that match a type and a possibly generic name as MQSC.
    async fn definitions(&self, kind: &str, name: &str) -> Result<String, String>;
    /// Performs an operation. The error explains why it was refused.
    async fn operate(&self, operation: Operation) -> Result<OperationReport, String>;
}

/// Serves the admin API with the default limits until `stop` is cancelled.
pub async fn serve(
    listener: TcpListener,
    token: String,
    backend: Arc<dyn AdminBackend>,
    stop: CancellationToken,
) -> io::Result<()> {
    serve_bounded(listener, token, backend, AdminBounds::from(&Admin::default()), stop).await
}

/// Serves the admin API until `stop` is cancelled, then finishes the requests in progress.
pub async fn serve_bounded(
    listener: TcpListener,
    token: String,
    backend: Arc<dyn AdminBackend>,
    bounds: AdminBounds,
    stop: CancellationToken,
) -> io::Result<()> {
    let access =
        AccessConfig { token, operators: None, provider: None, tls: None, socket: None, console: false };
    serve_api(listener, access, Arc::new(Adapter(backend)), routes, bounds, stop).await;
    Ok(())
}

pub(super) struct Adapter(Arc<dyn AdminBackend>);

#[async_trait]
impl AdminService for Adapter {
    fn is_ready(&self) -> bool {
        self.0.ready()
    }

    fn ha(&self) -> Option<HaReport> {
        self.0.ha()
    }

    fn audit(&self) -> Audit {
        self.0.audit()
    }

    async fn status_and_health(&self) -> Result<(schema::StatusReport, HealthReport), schema::Problem> {
        let (status, health) = self.0.status_and_health().await;
        Ok((schema::StatusReport { ha: self.ha(), ..convert(&status) }, health))
    }

    fn serve_mq(&self, stream: Stream, peer: SocketAddr, _user: mq_wire::UserId) {
        match stream {
            Stream::Tcp(stream) => self.0.serve_mq(stream, peer),
            Stream::Tls(stream) => self.0.serve_mq_over_tls(*stream, peer),
            // `serve` opens no other kind of socket.
            _ => {}
        }
    }
}

type Context = RequestContext<Adapter>;
type Response<T> = Result<T, schema::Problem>;

pub(super) fn routes(api: &mut ApiBuilder<Adapter>) {
    api.get("/status", "status", "Get the service status", |context, NoParams {}, NoParams {}| async move {
        Ok(context.backend.status_and_health().await?.0)
    });
    api.get(
        "/ha",
        "ha",
        "Get the roles of the nodes; a standby answers it too",
        |context, NoParams {}, NoParams {}| async move {
            context
                .backend
                .ha()
                .ok_or_else(|| schema::Problem::not_found("the configuration has no [ha] postgres"))
        },
    );
    api.get("/store", "store", "Get store statistics", |context, NoParams {}, NoParams {}| async move {
        Ok(context.backend.0.store().await)
    });
    api.get("/devices", "devices", "List devices", |context, NoParams {}, query| async move {
        context.backend.0.devices(query).await.map_err(Problem::into_internal)
    });
    api.get(
        "/devices/{device}",
        "device",
        "Get a device",
        |context, path: DevicePath, NoParams {}| async move {
            context.backend.0.device(&path.device).await.map_err(Problem::into_internal)
        },
    );
    api.get("/devices/{device}/messages", "messages", "List a device's messages", messages);
    api.get("/devices/{device}/messages/{id}", "message", "Get a message and its content", message);
    api.get(
        "/trace/{id}",
        "trace",
        "Get the delivery history of a message",
        |context, path: TracePath, NoParams {}| async move {
            context.backend.0.trace(&path.id).await.map_err(Problem::into_internal)
        },
    );
    api.get(
        "/sources",
        "sources",
        "List sources and outboxes",
        |context, NoParams {}, NoParams {}| async move { Ok(context.backend.0.sources().await) },
    );
    api.get(
        "/park",
        "park",
        "List parked messages by device",
        |context, NoParams {}, NoParams {}| async move { Ok(context.backend.0.parked().await) },
    );
    api.get("/exits", "exits", "List the exits", |context, NoParams {}, NoParams {}| async move {
        Ok(context.backend.0.exits())
    });
    api.get(
        "/route",
        "route",
        "Show how a message would be routed",
        |context, NoParams {}, to: RouteQuery| async move {
            context.backend.0.route(&to.queue, &to.q_mgr).await.map_err(refused)
        },
    );
    api.get("/trigger", "trigger", "Explain whether a queue would trigger", trigger);
    api.get("/definitions", "definitions", "Export object definitions as MQSC", definitions);
    api.post("/operate", "operate", "Perform an administrative operation", OPERATION_BYTES_MAX, operate);
    api.post(MQSC, "mqsc", "Run an MQSC command", COMMAND_BYTES_MAX, |context, request| async move {
        context.authorize_mqsc(&request)?;
        context.backend.0.mqsc(&request, context.actor).await.map_err(refused)
    })
    .needs(schema::Role::ReadOnly);
    api.post(
        BACKUP,
        "backup",
        "Back up the store",
        BACKUP_BYTES_MAX,
        |context, to: BackupRequest| async move {
            context.run_audited("backup", json!(to), async { Ok(context.backend.0.backup(to).await?) }).await
        },
    );
}

async fn messages(context: Context, path: DevicePath, query: MessageQuery) -> Response<Page<MessageReport>> {
    let page = context.backend.0.messages(&path.device, query.clone()).await;
    context.audited_list(&path, &query, page.map_err(Problem::into_internal)).await
}

async fn message(
    context: Context,
    MessagePath { device, id }: MessagePath,
    _: NoParams,
) -> Response<MessageContent> {
    let read = async { context.backend.0.message(&device, &id).await.map_err(Problem::into_internal) };
    context
        .audited_read(json!({ "device": device, "id": id }), read, |read| read.message.message_id.as_ref())
        .await
}

async fn trigger(context: Context, _: NoParams, query: QueueQuery) -> Response<TriggerReport> {
    QName::new(&query.queue).map_err(schema::Problem::malformed)?;
    context.backend.0.trigger(&query.queue).await.map_err(|detail| match refused(detail) {
        schema::Problem { reason: Some(reason), detail, .. } => {
            schema::Problem::from_reason(Reason(reason), detail)
        }
        problem => problem,
    })
}

async fn definitions(context: Context, _: NoParams, query: DefinitionsQuery) -> Response<String> {
    schema::definition_filter(&query.kind, &query.name).map_err(schema::Problem::malformed)?;
    context.backend.0.definitions(&query.kind, &query.name).await.map_err(refused)
}

async fn operate(context: Context, operation: Operation) -> Response<OperationReport> {
    let (action, details) = action_and_details(&operation);
    context
        .run_audited(&action, details, async { context.backend.0.operate(operation).await.map_err(refused) })
        .await
}

fn refused(detail: String) -> schema::Problem {
    Problem::from(detail).into_internal()
}
