//! Admin routes that use the service directly. Add new queries here: their route, parameters and response
//! type need no other file, and [`CoreHandle::query`](crate::core::CoreHandle::query) reads the core's state.

use std::any::Any;
use std::sync::Arc;

use serde_json::{Value, json};

use super::backend::Backend;
use super::{dead_letters, messages, operations};
use crate::admin::{
    AdminBackend, ApiBuilder, Nothing, OPERATION_BYTES_MAX, OfDevice, OfMessage, RequestContext, audited,
    audited_read,
};
use crate::clock;
use crate::core::{Core, MessageOwner};
use crate::report::{
    DeviceIdentity, HealthReport, IndexReport, MessageContent, MessageQuery, MessageReport, MqscRequest,
    Operation, OperationReport, Page, Problem,
};
use crate::service::objects::execute;

/// The maximum size of a request without parameters.
const EMPTY_BYTES_MAX: usize = 1_024;

pub(crate) fn routes(api: &mut ApiBuilder) {
    api.get("/health", "health", "Get the measurements behind the problems in status", health);
    api.get("/store/index", "store-index", "Get what sled holds", index);
    api.get("/devices/{device}/identity", "device-identity", "Get a device's id and MQ address", identity);
    api.post("/clock/accept", "accept-clock", "Accept a system clock jump", EMPTY_BYTES_MAX, accept_clock);
    // A dry run has its own route, so that an older service rejects it instead of performing the operation.
    api.post(
        "/operate/dry-run",
        "predict",
        "Predict the outcome of an operation",
        OPERATION_BYTES_MAX,
        predict,
    );
    api.get(
        "/display",
        "display",
        "Run an MQSC DISPLAY and get the objects as JSON",
        |context, Nothing {}, request: MqscRequest| async move {
            execute::display(&backend(&context)?.core, request).await
        },
    );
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
    );
    dead_letters::routes(api);
}

async fn parked_messages(
    context: RequestContext,
    params: OfDevice,
    query: MessageQuery,
) -> Result<Page<MessageReport>, Problem> {
    messages::messages(
        &backend(&context)?.core,
        MessageOwner::Parked(messages::device_name(&params.device)?),
        query,
    )
    .await
}

async fn parked_message(
    context: RequestContext,
    params: OfMessage,
    _: Nothing,
) -> Result<MessageContent, Problem> {
    let (backend, holder) =
        (backend(&context)?, MessageOwner::Parked(messages::device_name(&params.device)?));
    let details = json!({ "device": params.device, "id": params.id });
    audited_read(&context, details, messages::message(&backend.core, holder, &params.id), |read| {
        read.message.message_id.as_ref()
    })
    .await
}

async fn predict(context: RequestContext, operation: Operation) -> Result<OperationReport, Problem> {
    Ok(operations::predict(&*backend(&context)?, operation).await?)
}

async fn health(context: RequestContext, _: Nothing, _: Nothing) -> Result<HealthReport, Problem> {
    Ok(backend(&context)?.try_status().await?.1)
}

async fn index(context: RequestContext, _: Nothing, _: Nothing) -> Result<IndexReport, Problem> {
    Ok(backend(&context)?.core.query(Core::index_report).await?)
}

async fn identity(
    context: RequestContext,
    OfDevice { device }: OfDevice,
    _: Nothing,
) -> Result<DeviceIdentity, Problem> {
    backend(&context)?.core.query(move |core| core.identity(&device)).await?
}

async fn accept_clock(context: RequestContext, _: Nothing) -> Result<OperationReport, Problem> {
    let accept = async {
        let jump = clock::accept_jump()
            .ok_or("the system clock has not jumped: there is nothing to accept".to_owned())?;
        let done = format!("accepted the system clock jump of {:+} s", jump.by_ms / 1_000);
        Ok(OperationReport { done: vec![done] })
    };
    audited(&context, "accept-clock", Value::Null, accept).await
}

fn backend(context: &RequestContext) -> Result<Arc<Backend>, Problem> {
    let backend: Arc<dyn Any + Send + Sync> = Arc::<dyn AdminBackend>::clone(&context.backend);
    backend.downcast().map_err(|_| Problem::not_found("no service is attached to this listener"))
}
