//! The error responses of the HTTP listener for devices.

use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use mq_wire::Reason;
use mqe::frame::ErrorCode;
use mqe::frame::download::GoneCause;
use serde_json::json;

use super::session::unavailable;
use crate::device::core_connection::{Failure, Refusal};
use crate::device::download::DownloadError;

/// An error response.
pub(super) struct Problem {
    pub(super) status: StatusCode,
    pub(super) text: String,
    pub(super) reason: Option<Reason>,
    pub(super) retry_after_ms: u32,
    /// Whether the device itself is temporarily refused, regardless of the request's content.
    pub(super) is_about_device: bool,
    /// Why a message was withdrawn.
    pub(super) cause: Option<&'static str>,
}

impl Problem {
    pub(super) fn new(status: StatusCode, text: impl Into<String>) -> Self {
        Self {
            status,
            text: text.into(),
            reason: None,
            retry_after_ms: 0,
            is_about_device: false,
            cause: None,
        }
    }

    pub(super) fn malformed(text: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, text.to_string())
    }

    pub(super) fn into_parts(self) -> (StatusCode, HeaderMap, String) {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if self.retry_after_ms > 0 {
            headers.insert(header::RETRY_AFTER, self.retry_after_ms.div_ceil(1_000).into());
        }
        if self.status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        let mut body = json!({ "error": self.text });
        if let Some(reason) = self.reason {
            body["reason"] = reason.0.into();
        }
        if let Some(cause) = self.cause {
            body["cause"] = cause.into();
        }
        (self.status, headers, body.to_string())
    }
}

impl From<Refusal> for Problem {
    fn from(Refusal { code, retry_after_ms, text, .. }: Refusal) -> Self {
        let status = match code {
            ErrorCode::NOT_AUTHENTICATED => StatusCode::UNAUTHORIZED,
            ErrorCode::UNKNOWN_DEVICE | ErrorCode::DISABLED => StatusCode::FORBIDDEN,
            ErrorCode::FENCED | ErrorCode::INCARNATION | ErrorCode::SEQUENCE => StatusCode::CONFLICT,
            ErrorCode::TIMED_OUT => StatusCode::REQUEST_TIMEOUT,
            ErrorCode::MOVED => StatusCode::MISDIRECTED_REQUEST,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        let is_about_device =
            matches!(code, ErrorCode::UNKNOWN_DEVICE | ErrorCode::DISABLED | ErrorCode::FENCED);
        Self { retry_after_ms, is_about_device, ..Self::new(status, text) }
    }
}

impl From<DownloadError> for Problem {
    fn from(error: DownloadError) -> Self {
        let gone = |cause| Self { cause: Some(cause), ..Self::new(StatusCode::GONE, error.to_string()) };
        match &error {
            DownloadError::Gone(GoneCause::Cancelled) => gone("cancelled"),
            DownloadError::Gone(GoneCause::Replaced) => gone("replaced"),
            DownloadError::Gone(_) => Self::new(StatusCode::NOT_FOUND, error.to_string()),
            DownloadError::Failed(Failure::Refused(refusal)) => refusal.clone().into(),
            DownloadError::Failed(_) => unavailable().into(),
        }
    }
}

impl From<QueryRejection> for Problem {
    fn from(rejection: QueryRejection) -> Self {
        Self::malformed(rejection.body_text())
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let (status, headers, body) = self.into_parts();
        (status, headers, Body::from(body)).into_response()
    }
}
