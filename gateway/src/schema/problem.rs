//! The admin API's errors, which are sent as problem details (RFC 9457).

use std::fmt::Display;

use axum::Json;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use mq_wire::Reason;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(crate) const CONTENT_TYPE: &str = "application/problem+json";

/// An error response (RFC 9457).
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[error("{detail}")]
pub(crate) struct Problem {
    /// The HTTP status.
    pub(crate) status: u16,
    /// The reason phrase of the HTTP status.
    pub(crate) title: String,
    /// What failed and how to fix it.
    pub(crate) detail: String,
    /// The MQ reason code, if the detail names one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<i32>,
    /// The field of the request that is at fault.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) field: Option<String>,
    /// The detail as a fact and a typed remedy, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) advice: Option<Box<super::Advice>>,
}

impl Problem {
    pub(crate) fn new(status: StatusCode, detail: impl Display) -> Self {
        let title = status.canonical_reason().unwrap_or_default().to_owned();
        Self {
            status: status.as_u16(),
            title,
            detail: detail.to_string(),
            reason: None,
            field: None,
            advice: None,
        }
    }

    pub(crate) fn malformed(detail: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, detail)
    }

    pub(crate) fn not_found(detail: impl Display) -> Self {
        Self::new(StatusCode::NOT_FOUND, detail)
    }

    /// Reports a request that the service understood, but did not apply.
    pub(crate) fn refused(detail: impl Display) -> Self {
        Self::new(StatusCode::CONFLICT, detail)
    }

    /// Reports a request that the service could not finish. It may or may not have been applied.
    pub(crate) fn unavailable(detail: impl Display) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, detail)
    }

    /// Reports a failed MQ call: as not found if the object does not exist, and otherwise as refused.
    pub(crate) fn from_reason(reason: Reason, detail: impl Display) -> Self {
        let is_missing = reason == Reason::UNKNOWN_OBJECT_NAME;
        if is_missing { Self::not_found(detail) } else { Self::refused(detail) }.with_reason(reason)
    }

    /// Reports an invalid value in a field of the request.
    pub(crate) fn invalid(field: &str, detail: impl Display) -> Self {
        Self::malformed(detail).with_field(field)
    }

    pub(crate) fn with_field(self, field: &str) -> Self {
        Self { field: Some(field.to_owned()), ..self }
    }

    pub(crate) fn with_reason(self, reason: impl Into<Option<Reason>>) -> Self {
        Self { reason: reason.into().map(|reason| reason.0), ..self }
    }

    /// Returns whether the service could not finish the request. The outcome of an operation is then unknown.
    pub(crate) fn is_unavailable(&self) -> bool {
        self.status == StatusCode::SERVICE_UNAVAILABLE.as_u16()
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        (status, [(header::CONTENT_TYPE, CONTENT_TYPE)], Json(self)).into_response()
    }
}
