//! Makes one answer of those of all members, for a request at the hub. Each member answers for its own devices through its
//! ordinary routes, so it checks the operator's role and keeps the audit trail.
//!
//! `lists` merges what is read, `history` the events, and `operations` passes each change to the members that it concerns.

mod history;
mod lists;
mod operations;
mod scheduled;
mod status;

use std::sync::Arc;

use bytes::Bytes;
use mq_wire::MsgId;
use mqe::slots::Slot;
use mqe::{DeviceId, DeviceName};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::task::JoinSet;

pub(super) use self::operations::wait_for_routed_cancellations;
use super::backend::Backend;
use crate::admin::{BodyOptions, RelayedRequest};
use crate::core::sharding::MemberName;
use crate::erased::{Erased, boxed};
use crate::schema::{
    BatchRequest, Grant, GroupReport, Operation, Problem, RetryReport, Role, RollbackReport, Scope,
};
use crate::sharding::{Client, Shard};

/// The number of times that a query is made while slots change their owners.
const ATTEMPTS_MAX: usize = 3;

/// The answer of each member.
type Answers<T> = Vec<(MemberName, Result<T, Problem>)>;

/// A request that concerns more than the hub.
enum Route<'a> {
    Status,
    Devices,
    DeviceIds,
    /// Any route of one device, with its URL-encoded id.
    Device(&'a str),
    Groups,
    Group,
    GroupMembers,
    Deliveries,
    Delivery(&'a str),
    Copies,
    Rollback,
    Retry,
    Behind,
    Parked,
    Trace,
    Events,
    Operate {
        is_dry_run: bool,
    },
    Batch,
}

impl<'a> Route<'a> {
    fn find(target: &'a str, is_post: bool) -> Option<Self> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        Some(match (is_post, &Vec::from_iter(path.split('/').skip(1))[..]) {
            (false, ["status"]) => Self::Status,
            (false, ["devices"]) => Self::Devices,
            (false, ["device-ids"]) => Self::DeviceIds,
            (false, ["devices" | "park", device, ..]) => Self::Device(device),
            (false, ["groups"]) => Self::Groups,
            (false, ["groups", _]) => Self::Group,
            (false, ["groups", _, "members"]) => Self::GroupMembers,
            (false, ["deliveries"]) => Self::Deliveries,
            (false, ["deliveries", id]) => Self::Delivery(id),
            (false, ["deliveries", _, "devices"]) => Self::Copies,
            (false, ["deliveries", _, "rollback"]) => Self::Rollback,
            (false, ["deliveries", _, "retry"]) => Self::Retry,
            (false, ["behind"]) => Self::Behind,
            (false, ["park"]) => Self::Parked,
            (false, ["trace", _]) => Self::Trace,
            (false, ["events"]) => Self::Events,
            // The hub's own route refuses these.
            (true, ["operate"] | ["operate", "dry-run"]) if names_option::<Operation>(query) => return None,
            (true, ["operate", "batch"]) if names_option::<BatchRequest>(query) => return None,
            (true, ["operate"]) => Self::Operate { is_dry_run: false },
            (true, ["operate", "dry-run"]) => Self::Operate { is_dry_run: true },
            (true, ["operate", "batch"]) => Self::Batch,
            _ => return None,
        })
    }
}

/// Returns whether the query of a POST has an option that belongs in its body.
fn names_option<B: JsonSchema>(query: &str) -> bool {
    !query.is_empty() && BodyOptions::of::<B>().check_query(query).is_err()
}

pub(super) fn concerns_members(target: &str, is_post: bool) -> bool {
    Route::find(target, is_post).is_some()
}

/// Returns the answer for all members, or `None` if the hub's own is the right one, as it is for a malformed request.
pub(super) async fn answer(
    backend: Arc<Backend>,
    request: RelayedRequest,
    body: Bytes,
) -> Result<Option<Value>, Problem> {
    let members = Members { shard: Arc::clone(backend.hub()?), request: request.clone() };
    let Some(route) = Route::find(&request.target, request.is_post) else { return Ok(None) };
    Ok(Some(match route {
        Route::Status => json!(members.status().await?),
        Route::Devices => json!(members.devices(members.query()?).await?),
        Route::DeviceIds => json!(members.device_ids(members.query()?).await?),
        Route::Device(id) => {
            return members.of_device_with_scheduled(&percent_decode_str(id).decode_utf8_lossy()).await;
        }
        Route::Groups => json!(members.groups().await?),
        Route::Group => json!(members.group().await?),
        Route::GroupMembers => json!(members.group_members(members.query()?).await?),
        Route::Deliveries => json!(members.deliveries(members.query()?).await?),
        Route::Delivery(id) => json!(members.delivery(&percent_decode_str(id).decode_utf8_lossy()).await?),
        Route::Copies => json!(members.copies(members.query()?).await?),
        Route::Rollback => json!(members.rollback().await?),
        Route::Retry => json!(members.retry().await?),
        Route::Behind => json!(members.behind().await?),
        Route::Parked => json!(members.parked().await?),
        Route::Trace => json!(members.trace().await?),
        Route::Events => json!(members.events(members.query()?).await?),
        _ if request.grant().role < Role::Support || body.trim_ascii_start().starts_with(b"[") => {
            return Ok(None);
        }
        Route::Operate { is_dry_run } => {
            let Ok(operation) = serde_json::from_slice(&body) else { return Ok(None) };
            if !request.grant().allows(&operation) {
                return Ok(None);
            }
            if let Operation::RedirectParked { to, .. } = &operation {
                super::submitter::parse_recipient(&backend, "to", to).await?;
            }
            return Ok(members.operate(operation, is_dry_run).await?.map(|report| json!(report)));
        }
        Route::Batch => {
            let Ok(batch) = serde_json::from_slice::<BatchRequest>(&body) else { return Ok(None) };
            if !batch.operations.iter().all(|operation| request.grant().allows(operation)) {
                return Ok(None);
            }
            return Ok(members.operate_batch(batch).await?.map(|report| json!(report)));
        }
    }))
}

/// Returns a group or class, with the devices of all members.
pub(super) async fn group(shard: &Arc<Shard>, address: DeviceName) -> Result<Option<GroupReport>, Problem> {
    let target = format!("/groups/{}", utf8_percent_encode(address.as_str(), NON_ALPHANUMERIC));
    Members { shard: Arc::clone(shard), request: RelayedRequest::get(target) }.group().await
}

/// Counts the devices that a rollback concerns at all members.
pub(super) async fn rollback(shard: &Arc<Shard>, msg_id: MsgId) -> Result<RollbackReport, Problem> {
    let request = RelayedRequest::get(format!("/deliveries/{msg_id}/rollback"));
    Members { shard: Arc::clone(shard), request }.rollback().await
}

/// Counts the devices that a retry concerns at all members.
pub(super) async fn retry(shard: &Arc<Shard>, msg_id: MsgId) -> Result<RetryReport, Problem> {
    let request = RelayedRequest::get(format!("/deliveries/{msg_id}/retry"));
    Members { shard: Arc::clone(shard), request }.retry().await
}

/// Returns whether a device is in a scope at the member that has it.
pub(super) async fn is_in_scope(shard: &Arc<Shard>, scope: &Scope, device: &str) -> Result<bool, Problem> {
    let target = format!("/devices/{}/identity", utf8_percent_encode(device, NON_ALPHANUMERIC));
    let request =
        RelayedRequest::get(target).with_grant(Grant { role: Role::ReadOnly, scope: scope.clone() });
    match (Members { shard: Arc::clone(shard), request }).of_device(device).await {
        Err(problem) if problem.is_unavailable() => Err(problem),
        outcome => Ok(matches!(outcome, Ok(Some(_)))),
    }
}

/// Returns whether any member has a device or group. Fails if one that may have it does not respond.
pub(super) async fn exists(shard: &Arc<Shard>, name: DeviceName) -> Result<bool, Problem> {
    shard.exists(name).await.map_err(|error| Problem::unavailable(format!("member {error}")))
}

/// The members, as one operator's request reaches them.
#[derive(Clone)]
struct Members {
    shard: Arc<Shard>,
    request: RelayedRequest,
}

impl Members {
    fn path(&self) -> &str {
        self.request.target.split('?').next().unwrap_or_default()
    }

    fn query<Q: DeserializeOwned>(&self) -> Result<Q, Problem> {
        let query = self.request.target.split_once('?').map_or("", |(_, query)| query);
        serde_urlencoded::from_str(query)
            .map_err(|error| Problem::malformed(format!("invalid query: {error}")))
    }

    /// Makes a request at one member. It is a POST if it has a body.
    async fn call<T: DeserializeOwned>(
        &self,
        member: MemberName,
        target: &str,
        body: Option<&Value>,
    ) -> Result<T, Problem> {
        let mut request = self.request.clone();
        request.target = target.to_owned();
        request.is_post = body.is_some();
        let body = body.map(Value::to_string).unwrap_or_default();
        let response = Client::new(&self.shard, member).relay(request, body.as_bytes()).await;
        let (status, body) = response.map_err(|error| Problem::unavailable(format!("member {error}")))?;
        let unreadable =
            |error| Problem::unavailable(format!("cannot read the answer of member {member}: {error}"));
        if status == 200 {
            return serde_json::from_slice(&body).map_err(unreadable);
        }
        let problem: Problem = serde_json::from_slice(&body).map_err(unreadable)?;
        Err(if problem.is_unavailable() {
            Problem::unavailable(format!("member {member}: {problem}"))
        } else {
            problem
        })
    }

    /// Makes a request at every member. The new owner of moving slots is asked last, so that no device is missed.
    async fn call_all<T: DeserializeOwned + Send + 'static>(
        &self,
        target: impl Fn(MemberName) -> String,
        body: Option<Value>,
    ) -> Answers<T> {
        let topology = self.shard.topology();
        let mut order = topology.in_order_of_moves();
        let last = topology.step.as_ref().and_then(|_| order.pop());
        let mut calls = JoinSet::new();
        for (index, member) in order.into_iter().enumerate() {
            let this = self.clone();
            let target = target(member);
            let body = body.clone();
            calls.spawn(boxed(async move {
                let answer = this.call::<T>(member, &target, body.as_ref()).await;
                (index, Erased::new((member, answer)))
            }));
        }
        let mut answers = calls.join_all().await;
        answers.sort_by_key(|(index, _)| *index);
        let mut answers = Vec::from_iter(answers.into_iter().map(|(_, answer)| answer.into_inner()));
        if let Some(member) = last {
            answers.push((member, self.call(member, &target(member), body.as_ref()).await));
        }
        answers
    }

    /// Gets a resource from the members that have it. Fails if any does not respond, or none has it.
    async fn get_all<T: DeserializeOwned + Send + 'static>(&self, target: &str) -> Result<Vec<T>, Problem> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let epoch = self.shard.topology().epoch;
            let answers = self.call_all(|_| target.to_owned(), None).await;
            if self.shard.topology().epoch == epoch || attempts == ATTEMPTS_MAX {
                return Ok(successes(answers)?.into_iter().map(|(_, answer)| answer).collect());
            }
        }
    }

    /// Passes the request to the member that has a device.
    async fn of_device(&self, id: &str) -> Result<Option<Value>, Problem> {
        let Some(name) = DeviceId::new(id)
            .ok()
            .map(|id| id.name())
            .filter(|name| name.queue_manager() != self.shard.hub.0)
        else {
            return Ok(None);
        };
        let mut outcome = Ok(None);
        for _ in 0..ATTEMPTS_MAX {
            let topology = self.shard.topology();
            for member in topology.holders(Slot::of(&name)) {
                outcome = self.call(member, &self.request.target, None).await;
                if !outcome.as_ref().is_err_and(|problem: &Problem| problem.status == 404) {
                    return outcome;
                }
            }
            if self.shard.topology().version == topology.version {
                break;
            }
        }
        outcome
    }
}

/// Returns the answers of the members that have what was asked for. Fails if any member is missing, or all have refused.
fn successes<T>(answers: Answers<T>) -> Result<Vec<(MemberName, T)>, Problem> {
    let mut found = Vec::new();
    let mut missing = Vec::new();
    let mut refusal = None;
    for (member, answer) in answers {
        match answer {
            Ok(answer) => found.push((member, answer)),
            Err(problem) if problem.status >= 500 => missing.push(problem.detail),
            Err(problem) => _ = refusal.get_or_insert(problem),
        }
    }
    match refusal.filter(|_| found.is_empty()) {
        _ if !missing.is_empty() => {
            Err(Problem::unavailable(format!("the answer would be incomplete: {}", missing.join("; "))))
        }
        Some(refusal) => Err(refusal),
        None => Ok(found),
    }
}

fn with_query(path: &str, query: &impl Serialize) -> String {
    format!("{path}?{}", serde_urlencoded::to_string(query).unwrap_or_default())
}
