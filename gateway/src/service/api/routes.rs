//! Declares every route of the admin API. A handler's argument and result types become its OpenAPI entry.
//!
//! [`CoreHandle::query`](crate::core::CoreHandle::query) reads the core's state. A new change to the service
//! is usually an [`Operation`] and needs no route.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::backend::Backend;
use super::exit_calls::Detail;
use super::{dead_letters, deliveries, groups, history, messages, operations, trigger};
use crate::admin::params::{
    BACKUP, BACKUP_BYTES_MAX, COMMAND_BYTES_MAX, DefinitionsQuery, DevicePath, MQSC, MessagePath, NoParams,
    OPERATION_BYTES_MAX, QueueQuery, RouteQuery, TracePath,
};
use crate::admin::{AdminService, ApiBuilder, RequestContext};
use crate::audit::action_and_details;
use crate::clock;
use crate::core::{Core, MessageOwner};
use crate::schema::policy::CommandPolicy;
use crate::schema::{
    BackupReport, BackupRequest, DeviceDiagnosis, DeviceIdentity, DevicePage, DeviceQuery, HaReport,
    HealthReport, IndexReport, MessageContent, MessageQuery, MessageReport, MqscAnswer, MqscRequest,
    Operation, OperationReport, Page, ParkedReport, Problem, ROUTE_DATA_MIB_MAX, Role, RouteReport,
    RouteRequest, SelectedDevice, SourceReport, StatusReport, StoreReport, TraceReport, TriggerReport,
    definition_filter,
};
use crate::service::objects::execute;

pub(super) type Context = RequestContext<Backend>;
type Response<T> = Result<T, Problem>;

/// The maximum size of a request without parameters.
const EMPTY_BYTES_MAX: usize = 1_024;

pub(crate) fn routes(api: &mut ApiBuilder<Backend>) {
    api.get("/status", "status", "Get the service status", status).filtered();
    api.get("/health", "health", "Get the measurements behind the problems in status", health);
    api.get("/ha", "ha", "Get the roles of the nodes; a standby answers it too", ha).filtered();
    api.get("/peers", "peers", "List the gateways to which devices can move", peers);
    api.get("/policy", "policy", "Get the rules that commands follow for this gateway", policy).filtered();
    api.get("/sources", "sources", "List sources and outboxes", sources);
    super::exits::routes(api);
    super::exit_state::routes(api);
    super::connection::routes(api);

    api.get("/store", "store", "Get store statistics", store);
    api.get("/store/index", "store-index", "Get what sled holds", index);
    api.post(BACKUP, "backup", "Back up the store", BACKUP_BYTES_MAX, backup);

    api.get("/devices", "devices", "List devices", devices).filtered();
    api.get("/device-ids", "device-ids", "List only the ids of devices, to act on them", device_ids)
        .filtered();
    api.get("/devices/{device}", "device", "Get a device", device).for_own_device();
    api.get("/devices/{device}/identity", "device-identity", "Get a device's id and MQ address", identity)
        .for_own_device();
    api.get("/devices/{device}/messages", "messages", "List a device's messages", device_messages)
        .for_own_device();
    api.get("/devices/{device}/messages/{id}", "message", "Get a message and its content", device_message)
        .reads_content()
        .for_own_device();
    api.get("/trace/{id}", "trace", "Get the history of a message or device", trace).filtered();
    api.get("/route", "route", "Show how a message would be routed", route);
    api.post(
        "/route/test",
        "test-route",
        "Show what the exits do with a test message",
        2 * (ROUTE_DATA_MIB_MAX << 20),
        test_route,
    );
    groups::routes(api);
    super::members::routes(api);
    deliveries::routes(api);
    super::versions::routes(api);

    api.get("/park", "park", "List parked messages by device", parked);
    api.get(
        "/park/{device}/messages",
        "parked-messages",
        "List the messages parked for a device",
        parked_messages,
    );
    api.get(
        "/park/{device}/messages/{id}",
        "parked-message",
        "Get a parked message and its content",
        parked_message,
    )
    .reads_content();
    dead_letters::routes(api);
    super::queues::routes(api);
    super::send::routes(api);
    super::events::routes(api);
    super::batch::routes(api);
    super::server::routes(api);

    api.post(MQSC, "mqsc", "Run an MQSC command", COMMAND_BYTES_MAX, mqsc).needs(Role::ReadOnly);
    api.get("/display", "display", "Run an MQSC DISPLAY and get the objects as JSON", display);
    api.get("/definitions", "definitions", "Export object definitions as MQSC", definitions);
    api.get("/trigger", "trigger", "Explain whether a queue would trigger", explain_trigger);

    api.post("/operate", "operate", "Perform an administrative operation", OPERATION_BYTES_MAX, operate)
        .needs(Role::Support)
        .filtered();
    // A dry run has its own route, so that an older service rejects it instead of performing the operation.
    api.post(
        "/operate/dry-run",
        "predict",
        "Predict the outcome of an operation",
        OPERATION_BYTES_MAX,
        predict,
    )
    .needs(Role::Support)
    .filtered();
    api.post("/clock/accept", "accept-clock", "Accept a system clock jump", EMPTY_BYTES_MAX, accept_clock);
}

async fn status(context: Context, _: NoParams, _: NoParams) -> Response<StatusReport> {
    if context.scope().is_limited() {
        return context.backend.status_within(context.scope()).await;
    }
    Ok(context.backend.status_and_health().await?.0)
}

async fn health(context: Context, _: NoParams, _: NoParams) -> Response<HealthReport> {
    Ok(context.backend.status_and_health().await?.1)
}

async fn ha(context: Context, _: NoParams, _: NoParams) -> Response<HaReport> {
    context.backend.ha().ok_or_else(|| Problem::not_found("the configuration has no [ha] postgres"))
}

async fn peers(context: Context, _: NoParams, _: NoParams) -> Response<Vec<String>> {
    Ok(context.backend.config().await.peers.iter().map(|peer| peer.name.to_string()).collect())
}

async fn policy(context: Context, _: NoParams, _: NoParams) -> Response<CommandPolicy> {
    Ok(CommandPolicy { require_confirmation: context.backend.config().await.admin.require_confirmation })
}

async fn sources(context: Context, _: NoParams, _: NoParams) -> Response<Vec<SourceReport>> {
    context.backend.source_reports().await
}

async fn store(context: Context, _: NoParams, _: NoParams) -> Response<StoreReport> {
    context.backend.store().await
}

async fn index(context: Context, _: NoParams, _: NoParams) -> Response<IndexReport> {
    Ok(context.backend.core.query(Core::index_report).await?)
}

async fn backup(context: Context, request: BackupRequest) -> Response<BackupReport> {
    let details = json!(BackupRequest { caller_sees: None, ..request.clone() });
    context.run_audited("backup", details, async { Ok(context.backend.backup(request).await?) }).await
}

async fn devices(context: Context, _: NoParams, query: DeviceQuery) -> Response<DevicePage> {
    Ok(messages::scan_devices(&context.backend.core, query, context.scope()).await?.into_page())
}

async fn device_ids(context: Context, _: NoParams, query: DeviceQuery) -> Response<Page<SelectedDevice>> {
    if query.count {
        return Err(Problem::invalid("count", "only /devices counts the matching devices"));
    }
    Ok(messages::scan_devices(&context.backend.core, query, context.scope()).await?.into_ids())
}

async fn device(context: Context, path: DevicePath, _: NoParams) -> Response<DeviceDiagnosis> {
    let mut diagnosis = context.backend.device(&path.device).await?;
    if context.scope().is_limited() {
        diagnosis.hide_other_devices();
    }
    Ok(diagnosis)
}

async fn identity(context: Context, path: DevicePath, _: NoParams) -> Response<DeviceIdentity> {
    let device = path.device;
    context.backend.core.query(move |core| core.identity(&device)).await?
}

async fn device_messages(
    context: Context,
    path: DevicePath,
    query: MessageQuery,
) -> Response<Page<MessageReport>> {
    let page = messages::device_messages(&context.backend.core, &path.device, query.clone()).await;
    context.audited_list(&path, &query, page).await
}

async fn device_message(context: Context, path: MessagePath, _: NoParams) -> Response<MessageContent> {
    let read = async {
        let owner = MessageOwner::Device(messages::device_name(&path.device)?);
        messages::message(&context.backend.core, owner, &path.id).await
    };
    let details = json!({ "device": path.device, "id": path.id });
    context.audited_read(details, read, |read| read.message.message_id.as_ref()).await
}

async fn trace(context: Context, path: TracePath, _: NoParams) -> Response<TraceReport> {
    history::trace(&context, &path.id).await
}

async fn route(context: Context, _: NoParams, to: RouteQuery) -> Response<RouteReport> {
    let request = RouteRequest { queue: to.queue, q_mgr: to.q_mgr, ..RouteRequest::default() };
    context.backend.routing.explain(&request, Detail::NoContent).await
}

/// Audited, because the response can hold what only an exit can produce, such as a signature.
async fn test_route(context: Context, request: RouteRequest) -> Response<RouteReport> {
    let details = json!({ "queue": request.queue, "q_mgr": request.q_mgr, "direction": request.direction, "from": request.from });
    let report = context.backend.routing.explain(&request, Detail::Content);
    context.audited_content("test-route", details, report, "ends", |report| json!(report.ends)).await
}

async fn parked(context: Context, _: NoParams, _: NoParams) -> Response<Vec<ParkedReport>> {
    Ok(context.backend.core.query(Core::parked_reports).await?)
}

async fn parked_messages(
    context: Context,
    path: DevicePath,
    query: MessageQuery,
) -> Response<Page<MessageReport>> {
    let owner = MessageOwner::Parked(messages::device_name(&path.device)?);
    messages::messages(&context.backend.core, owner, query).await
}

async fn parked_message(context: Context, path: MessagePath, _: NoParams) -> Response<MessageContent> {
    let owner = MessageOwner::Parked(messages::device_name(&path.device)?);
    let read = messages::message(&context.backend.core, owner, &path.id);
    let details = json!({ "device": path.device, "id": path.id });
    context.audited_read(details, read, |read| read.message.message_id.as_ref()).await
}

async fn mqsc(context: Context, request: MqscRequest) -> Response<MqscAnswer> {
    context.authorize_mqsc(&request)?;
    context.backend.mqsc(&request, context.actor).await
}

async fn display(
    context: Context,
    _: NoParams,
    request: MqscRequest,
) -> Response<Page<BTreeMap<String, String>>> {
    execute::display(&context.backend.core, request).await
}

async fn definitions(context: Context, _: NoParams, query: DefinitionsQuery) -> Response<String> {
    let (kinds, pattern) = definition_filter(&query.kind, &query.name).map_err(Problem::malformed)?;
    Ok(execute::definitions(&context.backend.core.connection(), kinds, pattern).await?)
}

async fn explain_trigger(context: Context, _: NoParams, query: QueueQuery) -> Response<TriggerReport> {
    trigger::explain(&context.backend, &query.queue).await
}

async fn operate(context: Context, operation: Operation) -> Response<OperationReport> {
    authorize(&context, &operation).await?;
    let (action, details) = action_and_details(&operation);
    let began_ms = clock::now().wall_ms;
    let work = async {
        let report = context.backend.operate(operation.clone()).await?;
        let devices = match &operation {
            Operation::RedirectParked { to, .. } => vec![to.as_str()],
            operation => operation.devices(),
        };
        history::note_action(&context.backend.core, (&context.actor, &action), &devices, began_ms).await;
        Ok(report)
    };
    context.run_audited(&action, details, work).await
}

/// Checks an operation against the operator's role and scope.
pub(super) async fn authorize(context: &Context, operation: &Operation) -> Response<()> {
    context.authorize(operation)?;
    for device in operation.devices() {
        context.require_device(device).await.map_err(operations::as_refusal)?;
    }
    Ok(())
}

async fn predict(context: Context, operation: Operation) -> Response<OperationReport> {
    authorize(&context, &operation).await?;
    Ok(OperationReport { done: operations::predict(&context.backend, operation).await? })
}

async fn accept_clock(context: Context, _: NoParams) -> Response<OperationReport> {
    let accept = async {
        let jump = clock::accept_jump()
            .ok_or_else(|| Problem::refused("the system clock has not jumped: there is nothing to accept"))?;
        let done = format!("accepted the system clock jump of {:+} s", jump.delta_ms / 1_000);
        Ok(OperationReport { done: vec![done] })
    };
    context.run_audited("accept-clock", Value::Null, accept).await
}
