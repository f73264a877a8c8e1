//! The context of an admin request: the service, the operator's role, and the audit trail.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::StatusCode;
use serde::Serialize;
use serde_json::{Value, json};
use tokio_util::task::TaskTracker;

use super::AdminService;
use super::access::{AuthenticatedOperator, request_actor};
use super::params::DevicePath;
use super::router::Shared;
use crate::audit::{Actor, Entry, action_and_details};
use crate::schema::{Grant, MessageQuery, MqscRequest, Operation, Problem, Role, Scope};

/// A request extension: whether the console repeats a listing that the audit trail already has.
#[derive(Clone, Copy)]
pub(super) struct IsRepeat(pub(super) bool);

/// The first argument of every route's handler.
pub(crate) struct RequestContext<S: ?Sized> {
    pub(crate) backend: Arc<S>,
    pub(crate) actor: Actor,
    grant: Grant,
    is_repeat: bool,
    pub(super) tracker: TaskTracker,
}

impl<S: AdminService + ?Sized> RequestContext<S> {
    pub(super) fn new(backend: Arc<S>, shared: &Shared, request: &Request) -> Self {
        let grant = request
            .extensions()
            .get::<AuthenticatedOperator>()
            .map(|it| it.grant.clone())
            .unwrap_or_default();
        let is_repeat = matches!(request.extensions().get(), Some(IsRepeat(true)));
        Self { backend, actor: request_actor(request), grant, is_repeat, tracker: shared.tracker.clone() }
    }

    /// Returns the devices that the operator may see.
    pub(crate) fn scope(&self) -> &Scope {
        &self.grant.scope
    }

    /// Refuses an operator with a lower role, and records the attempt.
    pub(crate) fn require(&self, role: Role, action: &str) -> Result<(), Problem> {
        match self.grant.role {
            own if own >= role => Ok(()),
            Role::ReadOnly if role == Role::Support => {
                Err(self.refuse(action, "this token is read-only, and the request needs the admin role, or for some actions the support role"))
            }
            Role::ReadOnly => Err(self.refuse(action, "this token is read-only, and the request needs the admin role")),
            _ => Err(self.refuse(action, "the support role can pause, resume and retry; this request needs the admin role")),
        }
    }

    /// Refuses an operator whose role is limited to groups, and records the attempt.
    pub(crate) fn require_unlimited(&self, action: &str) -> Result<(), Problem> {
        if self.scope().is_unlimited() {
            return Ok(());
        }
        let groups = self.scope().names().join(", ");
        let detail =
            format!("your role is limited to the devices in {groups}, and this request reaches beyond them");
        Err(self.refuse(action, &detail))
    }

    /// Checks that the operator may perform this kind of operation, on the devices in their scope.
    pub(crate) fn authorize(&self, operation: &Operation) -> Result<(), Problem> {
        if self.grant.allows(operation) {
            return Ok(());
        }
        let (action, _) = action_and_details(operation);
        self.require(operation.role_needed(), &action)?;
        self.require_unlimited(&action)
    }

    /// Fails in the same way for a device outside the operator's scope as for one that does not exist.
    pub(crate) async fn require_device(&self, device: &str) -> Result<(), Problem> {
        if self.scope().is_unlimited() || self.backend.is_in_scope(self.scope(), device).await? {
            return Ok(());
        }
        Err(self.unknown_device(device))
    }

    pub(crate) fn unknown_device(&self, device: &str) -> Problem {
        Problem::not_found(format!("unknown device {device} in {}", self.scope().names().join(", ")))
    }

    fn refuse(&self, action: &str, detail: &str) -> Problem {
        self.backend.audit().record_access(&self.entry(action, Value::Null).mark_refused(detail));
        Problem::new(StatusCode::FORBIDDEN, detail)
    }

    /// Requires the admin role for any command except DISPLAY. A command that cannot be parsed is allowed, so
    /// that the service reports the syntax error.
    pub(crate) fn authorize_mqsc(&self, request: &MqscRequest) -> Result<(), Problem> {
        match mqsc::read_command(&request.command) {
            Ok(mqsc::Command::Display(_)) | Err(_) => Ok(()),
            Ok(_) => self.require(Role::Admin, "mqsc"),
        }
    }

    /// Performs an operator's action, and records it in the audit trail.
    pub(crate) async fn run_audited<T: Serialize>(
        &self,
        action: &str,
        details: Value,
        work: impl Future<Output = Result<T, Problem>>,
    ) -> Result<T, Problem> {
        self.backend.audit().perform(self.entry(action, details), work).await
    }

    /// Records that a device's messages were listed, and returns the result.
    pub(crate) async fn audited_list<T>(
        &self,
        path: &DevicePath,
        query: &MessageQuery,
        page: Result<T, Problem>,
    ) -> Result<T, Problem> {
        if self.is_repeat {
            return page;
        }
        let details = json!({ "device": path.device, "queue": query.queue, "after": query.after });
        self.backend.audit().record_unsynced(self.entry("list-messages", details).with_outcome(&page)).await;
        page
    }

    /// Reads a message's content. This requires the admin role, and the content is returned only after the
    /// read is recorded in the audit trail.
    pub(crate) async fn audited_read<T>(
        &self,
        details: Value,
        read: impl Future<Output = Result<T, Problem>>,
        message_id: fn(&T) -> Option<&String>,
    ) -> Result<T, Problem> {
        self.audited_content("read-message", details, read, "message_id", |content| {
            json!(message_id(content))
        })
        .await
    }

    /// Like [`Self::audited_read`], for any action. The entry gets the content's summary under `key`.
    pub(crate) async fn audited_content<T>(
        &self,
        action: &str,
        mut details: Value,
        read: impl Future<Output = Result<T, Problem>>,
        key: &str,
        summary: impl FnOnce(&T) -> Value,
    ) -> Result<T, Problem> {
        self.require(Role::Admin, action)?;
        let content = read.await;
        details[key] = content.as_ref().map(summary).unwrap_or_default();
        let entry = self.entry(action, details).with_outcome(&content);
        self.backend.audit().record(entry).await.map_err(|error| {
            Problem::unavailable(format!(
                "messages cannot be shown while the audit trail is not writable: {error}"
            ))
        })?;
        content
    }

    fn entry(&self, action: &str, details: Value) -> Entry {
        Entry::new(self.actor.clone(), action, details)
    }
}
