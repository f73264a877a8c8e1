//! Detects requests that come through an HTTP proxy, and fits response headers to its buffer (http.md#proxies).

use axum::http::{HeaderMap, Version, header};
use axum::response::{IntoResponse, Response};

use super::headers::{TRACE_CONTEXT, prefers};
use crate::settings::DeviceListener;

/// The headers by which a proxy shows itself. nginx adds none by default, but speaks HTTP/1.0 before version 1.29.7.
const PROXY_HEADERS: [&str; 4] = ["via", "forwarded", "x-forwarded-for", "x-real-ip"];
const DEFAULT_BUFFER_BYTES: usize = 4_096;
/// The length of a message's headers that fits nginx's default buffer, together with the listener's own.
const HEADER_BYTES_MAX: usize = 3_840;
/// The longest content type that a response with separate properties has.
const CONTENT_TYPE_BYTES_MAX: usize = 255;
/// The preference of a client that can fetch long properties with a request of their own.
const SEPARATE_PROPERTIES: &str = "mq-separate-properties";

/// Returns whether a request has passed a proxy. That reads each response to its end, whatever happens to the device's link.
pub(super) fn is_proxied(listener: &DeviceListener, version: Version, headers: &HeaderMap) -> bool {
    listener.behind_proxy
        || version == Version::HTTP_10
        || PROXY_HEADERS.into_iter().any(|name| headers.contains_key(name))
}

pub(super) fn header_bytes(response: &HeaderMap) -> usize {
    response.iter().map(|(name, value)| name.as_str().len() + value.len() + ": \r\n".len()).sum()
}

/// Returns whether a response's headers certainly fit a proxy's default buffer.
pub(super) fn fits(response: &HeaderMap) -> bool {
    header_bytes(response) <= HEADER_BYTES_MAX
}

/// Returns whether a response's headers certainly exceed a proxy's default buffer.
pub(super) fn exceeds_default_buffer(response: &HeaderMap) -> bool {
    header_bytes(response) > DEFAULT_BUFFER_BYTES
}

/// Makes the head of a 503 as long as that of a 200 with `length` bytes of headers.
pub(super) fn pad_refusal(refusal: Response, length: usize) -> Response {
    // Only the proxy's close shows at once that it has read the response.
    let refusal = ([(header::CONNECTION, "close")], refusal).into_response();
    let own_bytes =
        header_bytes(refusal.headers()) + "mq-padding: \r\n".len() + "Service Unavailable".len() - "OK".len();
    ([("mq-padding", "0".repeat(length.saturating_sub(own_bytes)))], refusal).into_response()
}

/// Replaces long properties with their length, if the client can fetch them. Returns whether a proxy can pass the headers on.
pub(super) fn fit_headers(request: &HeaderMap, response: &mut HeaderMap) -> bool {
    if fits(response) {
        return true;
    }
    if !prefers(request, SEPARATE_PROPERTIES) {
        // A proxy that has just passed the whole response must also pass its resumption.
        if response.contains_key(header::CONTENT_RANGE) && !exceeds_default_buffer(response) {
            response.remove(header::CONTENT_LOCATION);
        }
        return false;
    }

    if let Some(properties) = response.remove("mq-properties") {
        response.insert("mq-properties-length", properties.len().into());
    }
    for copy_of_property in TRACE_CONTEXT {
        response.remove(copy_of_property);
    }
    if response.get(header::CONTENT_TYPE).is_some_and(|value| value.len() > CONTENT_TYPE_BYTES_MAX) {
        response.insert(header::CONTENT_TYPE, header::HeaderValue::from_static("application/octet-stream"));
    }
    true
}
