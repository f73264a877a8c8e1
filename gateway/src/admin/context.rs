//! The context of an admin request: the service, the operator's role, and the audit trail.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::StatusCode;
use serde::Serialize;
use serde_json::{Value, json};
use tokio_util::task::TaskTracker;

use super::access::{AuthenticatedOperator, request_actor};
use super::params::DevicePath;
use super::router::Shared;
use super::{AdminService, Role};
use crate::audit::{Actor, Entry};
use crate::schema::{MessageQuery, MqscRequest, Problem};

/// A request extension: whether the console repeats a listing that the audit trail already has.
#[derive(Clone, Copy)]
pub(super) struct IsRepeat(pub(super) bool);

/// The first argument of every route's handler.
pub(crate) struct RequestContext<S: ?Sized> {
    pub(crate) backend: Arc<S>,
    pub(crate) actor: Actor,
    role: Role,
    is_repeat: bool,
    pub(super) tracker: TaskTracker,
}

impl<S: AdminService + ?Sized> RequestContext<S> {
    pub(super) fn new(backend: Arc<S>, shared: &Shared, request: &Request) -> Self {
        let role =
            request.extensions().get::<AuthenticatedOperator>().map_or(Role::ReadOnly, |bearer| bearer.role);
        let is_repeat = matches!(request.extensions().get(), Some(IsRepeat(true)));
        Self { backend, actor: request_actor(request), role, is_repeat, tracker: shared.tracker.clone() }
    }

    /// Refuses a read-only operator, and records the attempt.
    pub(super) fn require_admin(&self, action: &str) -> Result<(), Problem> {
        if self.role == Role::Admin {
            return Ok(());
        }
        let detail = "this token is read-only, and the request needs the admin role";
        self.backend.audit().record_access(&self.entry(action, Value::Null).mark_refused(detail));
        Err(Problem::new(StatusCode::FORBIDDEN, detail))
    }

    /// Requires the admin role for any command except DISPLAY. A command that cannot be parsed is allowed, so
    /// that the service reports the syntax error.
    pub(crate) fn authorize_mqsc(&self, request: &MqscRequest) -> Result<(), Problem> {
        match mqsc::read_command(&request.command) {
            Ok(mqsc::Command::Display(_)) | Err(_) => Ok(()),
            Ok(_) => self.require_admin("mqsc"),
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
        self.require_admin(action)?;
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
