//! Operator queries about devices and their messages. The core finds the messages, and this module reads
//! their bodies.

use base64::prelude::{BASE64_STANDARD, Engine};
use mq_wire::MsgId;
use mqe::area::{HistorySearch, MessageState, TraceKey};
use mqe::fields::{Fields, Value as Field};
use mqe::{DeviceId, DeviceMessage, DeviceName, Uid};
use serde_json::{Map, Value, json};
use store::Id;
use tokio::sync::oneshot;

use crate::core::{
    Command, CoreHandle, DeviceListBuilder, InspectCommand, InspectedMessage, Lane, MessageOperation,
    MessageOwner, Stopped, TraceResult, read,
};
use crate::schema::Problem;
use crate::schema::{
    DeviceDiagnosis, DevicePage, DeviceQuery, MessageContent, MessageQuery, MessageReport, Page, Scope,
};
use crate::{clock, system};

const PAGE_MESSAGES_MAX: usize = 1_000;
/// The number of bytes read after which a page ends. Listing a message reads and verifies its whole record.
const PAGE_BYTES_MAX: u64 = 64 << 20;

pub(crate) async fn devices(core: &CoreHandle, query: DeviceQuery) -> Result<DevicePage, Problem> {
    Ok(scan_devices(core, query, &Scope::default()).await?.into_page())
}

pub(super) async fn scan_devices(
    core: &CoreHandle,
    query: DeviceQuery,
    scope: &Scope,
) -> Result<Box<DeviceListBuilder>, Problem> {
    let mut list = Box::new(DeviceListBuilder::new(query, clock::now().wall_ms)?);
    list.scope = scope.clone();
    if let Some(group) = list.group {
        if !scope.covers_group(&group) {
            return Err(Problem::invalid(
                "group",
                format!("your role is limited to the devices in {}", scope.names().join(", ")),
            ));
        }
        core.query(move |core| core.find_group(&group).map(drop)).await??;
    }
    let command = |responder| Command::Inspect(InspectCommand::Devices { list: list.clone(), responder });
    Ok(core.call_with_retry(command).await?)
}

pub(in crate::service) async fn device(core: &CoreHandle, name: &str) -> Result<DeviceDiagnosis, Problem> {
    let device = device_name(name)?;
    core.query(move |core| core.diagnose(&device)).await?
}

pub(crate) async fn device_messages(
    core: &CoreHandle,
    device: &str,
    query: MessageQuery,
) -> Result<Page<MessageReport>, Problem> {
    messages(core, MessageOwner::Device(device_name(device)?), query).await
}

pub(in crate::service) async fn messages(
    core: &CoreHandle,
    owner: MessageOwner,
    query: MessageQuery,
) -> Result<Page<MessageReport>, Problem> {
    let after = query.after.as_deref().map(str::parse::<Id>).transpose();
    let after = after.map_err(|error| Problem::malformed(format!("`after`: {error}")))?;
    let from = Id::from_u64(after.map_or(0, |id| id.as_u64().saturating_add(1)));
    let limit = query.limit.unwrap_or(PAGE_MESSAGES_MAX).clamp(1, PAGE_MESSAGES_MAX);
    let found = inspect_entries(core, owner, |responder| MessageOperation::List {
        from,
        count: limit + 1,
        responder,
    })
    .await?;
    let (mut items, mut last, mut bytes) = (Vec::new(), None, 0);
    for (index, found) in found.into_iter().enumerate() {
        if index == limit || bytes >= PAGE_BYTES_MAX {
            return Ok(Page { items, next: last });
        }
        let (report, _) = describe(found).await;
        (last, bytes) = (Some(report.id.clone()), bytes + u64::from(report.bytes));
        // Always list an unreadable message, because its queue is unknown.
        if query.queue.is_none() || report.queue.is_none() || query.queue == report.queue {
            items.push(report);
        }
    }
    Ok(Page { items, next: None })
}

pub(in crate::service) async fn message(
    core: &CoreHandle,
    owner: MessageOwner,
    id: &str,
) -> Result<MessageContent, Problem> {
    let mut found =
        inspect_entries(core, owner, |responder| MessageOperation::Find { name: id.to_owned(), responder })
            .await?;
    let (report, message) = describe(found.pop().ok_or(Stopped)?).await;
    let message =
        message.map_err(|error| Problem::refused(format!("message {id} cannot be read: {error}")))?;
    let md = &message.descriptor;
    Ok(MessageContent {
        message: report,
        correlation_id: md.correl_id.to_string(),
        user: md.user_identifier.to_string(),
        application: md.put_appl_name.to_string(),
        origin_qmgr: message.origin_qmgr.to_string(),
        reply_to: md.reply_to_q.to_string(),
        reply_to_qmgr: md.reply_to_q_mgr.to_string(),
        persistent: message.is_persistent(),
        format: md.format.text(),
        encoding: md.encoding.0,
        ccsid: md.ccsid.0,
        properties: properties(&message.properties),
        payload_base64: BASE64_STANDARD.encode(&message.payload),
    })
}

pub(in crate::service) async fn remove(
    core: &CoreHandle,
    device: &str,
    name: String,
    force: bool,
    dry_run: bool,
) -> Result<String, Problem> {
    inspect_entries(core, MessageOwner::Device(device_name(device)?), |responder| MessageOperation::Remove {
        name,
        force,
        dry_run,
        responder,
    })
    .await
}

/// Returns the message and the device that a text can name.
pub(super) fn parse_trace_subject(name: &str) -> (Option<TraceKey>, Option<DeviceName>) {
    let key = name.parse().ok().map(TraceKey::Id).or_else(|| Uid::from_text(name).map(TraceKey::Uid));
    // JMS prefixes a MsgId with `ID:`.
    let key = key.or_else(|| MsgId::from_hex(name.trim_start_matches("ID:")).map(TraceKey::MsgId));
    (key, DeviceId::new(name).ok().map(|id| id.name()))
}

pub(super) fn unknown_trace_subject(name: &str) -> Problem {
    Problem::malformed(format!(
        "{name:?} is neither a known device nor a message: expected a device name, an id (such as 3-17), \
         a uid or a MsgId (48 hexadecimal digits); trace the messages of a removed device by their ids"
    ))
}

/// Offers a search the events on disk.
pub(super) async fn search_stored(
    core: &CoreHandle,
    search: HistorySearch,
) -> Result<HistorySearch, Problem> {
    let search = inspect(core, |responder| InspectCommand::History { search, responder }).await;
    search.map_err(|_| Problem::unavailable("the message history is busy: retry the request"))
}

/// Searches the history for a message, or otherwise for a device. Returns `None` if that device is unknown.
pub(super) async fn search_history(
    core: &CoreHandle,
    key: Option<TraceKey>,
    device: Option<DeviceName>,
) -> Result<Option<TraceResult>, Problem> {
    let Some(search) = core.query(move |core| core.begin_trace(key, device)).await? else { return Ok(None) };
    let search = search_stored(core, search).await?;
    Ok(Some(inspect_when_durable(core, |responder| InspectCommand::Trace { search, responder }).await?))
}

/// Finds the device that holds a message. Searches memory first, and then the queue index.
pub(super) async fn find_device(core: &CoreHandle, key: TraceKey) -> Result<Option<DeviceName>, Stopped> {
    let mut cursor = None;
    while let Some((name, has_message)) =
        inspect(core, |responder| InspectCommand::FindOwner { key, cursor, responder }).await?
    {
        if has_message {
            return Ok(Some(name));
        }
        cursor = Some(name);
    }
    let lookup = inspect(core, |responder| InspectCommand::SearchIndex { key, responder }).await?;
    match system::blocking(|| lookup?.read()).await.ok().flatten() {
        Some(candidates) => {
            inspect(core, |responder| InspectCommand::FindDeviceInIndex { candidates, responder }).await
        }
        None => Ok(None),
    }
}

async fn inspect<T>(
    core: &CoreHandle,
    inspection: impl FnOnce(oneshot::Sender<T>) -> InspectCommand,
) -> Result<T, Stopped> {
    core.call(Lane::Control, |answer| Command::Inspect(inspection(answer))).await
}

pub(in crate::service) fn device_name(name: &str) -> Result<DeviceName, Problem> {
    DeviceId::new(name)
        .map(|id| id.name())
        .map_err(|error| Problem::malformed(format!("invalid device name {name:?}: {error}")))
}

pub(super) async fn inspect_entries<T>(
    core: &CoreHandle,
    device: MessageOwner,
    work: impl FnOnce(oneshot::Sender<Result<T, Problem>>) -> MessageOperation,
) -> Result<T, Problem> {
    inspect_when_durable(core, |answer| InspectCommand::Messages { device, operation: work(answer) }).await?
}

/// Runs an inspection, and returns its result once the state that it reflects is durable.
async fn inspect_when_durable<T>(
    core: &CoreHandle,
    inspection: impl FnOnce(oneshot::Sender<T>) -> InspectCommand,
) -> Result<T, Stopped> {
    let core = core.live_connection().await?;
    let answer = inspect(&core, inspection).await?;
    wait_until_durable(&core).await.map(|()| answer)
}

/// Waits until all changes so far are durable.
pub(super) async fn wait_until_durable(core: &CoreHandle) -> Result<(), Stopped> {
    let position = inspect(core, |responder| InspectCommand::Position { responder }).await?;
    core.wait_durable(Some(position)).await.map_err(|_| Stopped)
}

/// Reads one message and builds its report. This bypasses the memory budget for bodies, so that an operator
/// can inspect messages even when slow readers hold all of it. The admin listener has few connections, which
/// bounds the memory used.
async fn describe(
    InspectedMessage { mut view, arrived_ms, kept, body }: InspectedMessage,
) -> (MessageReport, anyhow::Result<DeviceMessage>) {
    let message = async {
        let mut record = read(body).await?;
        let trailer_bytes = kept.map_or(0, |kept| kept.trailer_bytes as usize);
        record.body.truncate(record.body.len().saturating_sub(trailer_bytes));
        anyhow::Ok(DeviceMessage::from_envelope(&record.envelope, record.body)?)
    }
    .await;
    if let (Some(_), Ok(message)) = (kept, &message) {
        view.priority = message.priority();
        view.expiry_ms = message.expiry_ms;
    }

    let state = match view.state {
        _ if kept.is_some() => "scheduled",
        MessageState::Waiting => "waiting",
        MessageState::Deferred => "deferred",
        MessageState::InDoubt => "in-doubt",
        MessageState::Rejected => "rejected",
    };
    let report = MessageReport {
        id: view.id.to_string(),
        uid: view.uid.to_string(),
        state: state.to_owned(),
        arrived_ms,
        due_ms: kept.and_then(|kept| kept.due_ms),
        expiry_ms: view.expiry_ms,
        priority: view.priority,
        deliveries: view.deliveries,
        bytes: view.bytes,
        queue: message.as_ref().ok().map(|message| message.queue.to_string()),
        message_id: message.as_ref().ok().map(|message| message.descriptor.msg_id.to_string()),
        payload_bytes: message.as_ref().ok().map(|message| message.payload.len()),
        unreadable: message.as_ref().err().map(ToString::to_string),
    };
    (report, message)
}

fn properties(fields: &Fields) -> Map<String, Value> {
    fields.iter().map(|(name, value)| (name.to_owned(), property(value))).collect()
}

fn property(value: &Field) -> Value {
    match value {
        Field::Bytes(bytes) => json!({ "base64": BASE64_STANDARD.encode(bytes) }),
        Field::Ascii(text) | Field::Unicode(text) => json!(text),
        Field::Boolean(value) => json!(value),
        Field::Byte(value) => json!(value),
        Field::Short(value) => json!(value),
        Field::Int(value) => json!(value),
        Field::Long(value) => json!(value),
        Field::Float(value) => json!(value),
        Field::Double(value) => json!(value),
        Field::Array(values) => values.iter().map(property).collect(),
        Field::Fields(nested) => properties(nested).into(),
    }
}
