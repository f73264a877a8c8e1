//! The route with which an operator sends a message to a device or group.

use std::sync::Arc;

use mq_wire::{ApplName, ApplType, Mqmd, MsgId, Persistence};
use mqe_exits::Origin;
use qmgr::TransactionalPut;
use serde_json::json;

use super::backend::Backend;
use super::dry_run::test_message;
use super::history;
use super::messages::wait_until_durable;
use super::routes::Context;
use super::submitter::{
    StoredData, Submitter, check_scope, is_in_scope, parse_queue, parse_recipient, store_submission,
};
use crate::admin::ApiBuilder;
use crate::core::{Delivery, ExitAttempt, Submission, SubmitError, Transfer};
use crate::rights::operator_user;
use crate::schema::{Problem, RouteRequest, SEND_DATA_MIB_MAX, Scope, SendReport, SendRequest, StoredAt};
use crate::source::Exits;
use crate::{clock, system};

/// The longest expiry that an MQMD can hold.
const EXPIRY_S_MAX: u64 = 99_999_999;

pub(super) fn routes(api: &mut ApiBuilder<Backend>) {
    let summary = "Send a message through the exits to a device or group";
    api.post("/send", "send", summary, (SEND_DATA_MIB_MAX << 20) / 2 * 3, send).filtered();
}

async fn send(context: Context, request: SendRequest) -> Result<SendReport, Problem> {
    let mut msg_id = MsgId::NONE;
    system::random(&mut msg_id.0).map_err(Problem::unavailable)?;
    // The audit trail gets no content, but the MsgId with which `trace` resolves an unknown outcome.
    let details = json!({ "to": request.to, "queue": request.queue, "message_id": msg_id.to_string() });
    let user = operator_user(context.actor.operator.as_deref());
    let work = async {
        let backend = &context.backend;
        let source = request.from.clone();
        let to = request.to.clone();
        let began_ms = clock::now().wall_ms;
        if !is_in_scope(backend, context.scope(), &to).await? {
            if to.starts_with('/') {
                context.require_unlimited("send")?;
            }
            return Err(Problem::invalid("to", context.unknown_device(&to)));
        }
        let mut put = to_put(backend, request).await?;
        put.md = Mqmd { msg_id, user_identifier: user, ..put.md };
        let stored = submit(backend, put, source.as_deref(), context.scope()).await?;
        history::note_action(&backend.core, (&context.actor, "send"), &[&to], began_ms).await;
        Ok(SendReport { message_id: msg_id.to_string(), stored })
    };
    context.run_audited("send", details, work).await
}

/// Runs a message through the exits of a source, and returns its destinations once it is durable.
pub(crate) async fn submit(
    backend: &Backend,
    put: TransactionalPut,
    source: Option<&str>,
    scope: &Scope,
) -> Result<Vec<StoredAt>, Problem> {
    let config = backend.config().await;
    let core = backend.core.live_connection().await?;
    let submitter = Submitter {
        exits: Exits::new(&config, Arc::clone(&backend.chain), false),
        origin: backend.routing.origin(source, Origin::new)?,
        q_mgr: config.queue_manager.name,
    };
    let expiry_ms = u64::try_from(put.md.expiry).map_or(0, |tenths| clock::now().wall_ms + tenths * 100);
    let destination = |transfer: &Transfer| match &transfer.delivery {
        Delivery::Device { device, message } => {
            Some(StoredAt { to: device.to_string(), queue: message.queue.to_string() })
        }
        Delivery::Queue { message } => {
            Some(StoredAt { to: backend.gateway.clone(), queue: message.queue.to_string() })
        }
        Delivery::Emitted(put) => {
            Some(StoredAt { to: put.q_mgr.to_string(), queue: put.message.queue.to_string() })
        }
        _ => None,
    };
    let mut attempt = ExitAttempt::default();
    let stored = loop {
        let transfers =
            submitter.run_exits(&core, put.clone(), expiry_ms, StoredData::default(), &mut attempt).await?;
        check_scope(backend, scope, &transfers).await?;
        let shown = if scope.is_limited() { 1 } else { transfers.len() };
        let stored = transfers.iter().take(shown).filter_map(destination).collect();
        match store_submission(&core, Submission::Transfers(transfers), None, false).await? {
            Ok(_) => break stored,
            Err(SubmitError::Outdated(next)) => attempt = *next,
            Err(SubmitError::Refused { reason, detail }) => {
                return Err(Problem::refused(detail).with_reason(reason));
            }
            Err(error) => return Err(Problem::refused(error)),
        }
    };
    drop(attempt);
    wait_until_durable(&core).await?;
    Ok(stored)
}

async fn to_put(backend: &Backend, request: SendRequest) -> Result<TransactionalPut, Problem> {
    let SendRequest { to, queue, data_base64, properties, priority, expiry_s, ccsid, .. } = request;
    let recipient = match parse_recipient(backend, "to", &to).await {
        // An MQ address has the queue first.
        Err(problem) if problem.field.is_some() && parse_recipient(backend, "to", &queue).await.is_ok() => {
            let advice = format!("the device comes before the queue, as in `send {queue} {to}`");
            return Err(Problem::invalid("to", format!("unknown device {to}; {advice}")));
        }
        recipient => recipient?,
    };
    let queue = parse_queue("queue", &queue)?;
    let content = RouteRequest { data_base64, properties, ccsid, ..RouteRequest::default() };
    let message =
        system::blocking(move || test_message(&content, queue)).await.map_err(Problem::unavailable)??;
    if message.payload.len() > SEND_DATA_MIB_MAX << 20 {
        return Err(Problem::invalid(
            "data_base64",
            format!("the data is longer than {SEND_DATA_MIB_MAX} MiB"),
        ));
    }
    if ccsid == Some(0) {
        return Err(Problem::invalid("ccsid", "the CCSID must be from 1 to 65535"));
    }
    if priority > Some(9) {
        return Err(Problem::invalid("priority", "the priority must be from 0 to 9"));
    }
    if expiry_s.is_some_and(|seconds| !(1..=EXPIRY_S_MAX).contains(&seconds)) {
        return Err(Problem::invalid("expiry_s", "the expiry must be from one second to three years"));
    }
    let (put_date, put_time) = qmgr::put_date_time(clock::now().wall_ms);
    let (md, body) = message.to_mq_with_descriptor(Mqmd {
        persistence: Persistence::PERSISTENT,
        priority: priority.unwrap_or(0).into(),
        expiry: expiry_s.map_or(-1, |seconds| seconds as i32 * 10),
        put_appl_type: ApplType::UNIX,
        put_appl_name: ApplName::truncated("mqe-gateway send"),
        put_date,
        put_time,
        ..message.descriptor.clone()
    });
    Ok(TransactionalPut { queue, q_mgr: recipient.queue_manager(), md, body })
}
