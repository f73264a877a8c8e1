//! The admin API's error responses, as problem details (RFC 9457).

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
pub struct Problem {
    /// The HTTP status.
    pub status: u16,
    /// The reason phrase of the HTTP status.
    pub title: String,
    /// What failed and how to fix it.
    pub detail: String,
}

/// An error response (RFC 9457).
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Problem")]
pub(crate) struct Body {
    #[serde(flatten)]
    problem: Problem,
    /// The MQ reason code, if the detail names one.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<i32>,
}

/// Why an operator's request did not succeed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RequestError {
    /// The request was not applied.
    #[error("{0}")]
    Refused(String),
    /// The service could not finish the request, which may or may not have been applied.
    #[error("{0}")]
    Unavailable(String),
}

impl From<String> for RequestError {
    fn from(why: String) -> Self {
        Self::Refused(why)
    }
}

impl From<Problem> for RequestError {
    fn from(problem: Problem) -> Self {
        if problem.is_unavailable() {
            Self::Unavailable(problem.detail)
        } else {
            Self::Refused(problem.detail)
        }
    }
}

impl From<RequestError> for Problem {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Refused(why) => why.into(),
            RequestError::Unavailable(why) => Self::unavailable(why),
        }
    }
}

/// Extracts the reason code from an error message that contains text such as
/// `2085 (MQRC_UNKNOWN_OBJECT_NAME)`. The backend's errors are plain strings.
fn parse_reason_code(detail: &str) -> Option<i32> {
    detail.split_once(" (MQRC_")?.0.rsplit(' ').next()?.parse().ok()
}

impl Problem {
    /// Builds the error for a failed object lookup: 404 if the object does not exist.
    pub(crate) fn from_lookup_error(why: String) -> Self {
        if parse_reason_code(&why) == Some(Reason::UNKNOWN_OBJECT_NAME.0) {
            Self::not_found(why)
        } else {
            why.into()
        }
    }

    pub(crate) fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        let title = status.canonical_reason().unwrap_or_default().to_owned();
        Self { status: status.as_u16(), title, detail: detail.into() }
    }

    pub(crate) fn malformed(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, detail)
    }

    pub(crate) fn not_found(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, detail)
    }

    pub(crate) fn unavailable(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, detail)
    }

    /// Returns whether the service could not finish the request. The outcome of an operation is then unknown.
    pub(crate) fn is_unavailable(&self) -> bool {
        self.status == StatusCode::SERVICE_UNAVAILABLE.as_u16()
    }
}

/// Converts the message of a request that the service understood but refused.
impl From<String> for Problem {
    fn from(why: String) -> Self {
        Self::new(StatusCode::CONFLICT, why)
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let body = Json(Body { reason: parse_reason_code(&self.detail), problem: self });
        (status, [(header::CONTENT_TYPE, CONTENT_TYPE)], body).into_response()
    }
}
