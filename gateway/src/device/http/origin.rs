//! Distinguishes the `Origin` header of an MQTT library from that of a web page (http.md#web-pages).

use axum::http::{HeaderMap, HeaderValue};

/// Headers that browsers add to a WebSocket handshake, and that a page cannot remove.
const BROWSER_HEADERS: [&str; 3] = ["user-agent", "accept-language", "sec-fetch-mode"];

/// Returns whether a library has derived `origin` from the address to which it connects.
///
/// Equal hosts are not enough, because DNS rebinding gives a page the same. Schemes and ports are ignored,
/// because proxies change them, and Paho for Python 1.6 always sends `https`.
pub(super) fn is_from_library(origin: &HeaderValue, headers: &HeaderMap) -> bool {
    let Some((_, authority)) = origin.to_str().unwrap_or_default().split_once("://") else { return false };
    let first_value = |name| headers.get(name)?.to_str().ok()?.split(',').next();
    let mut targets = ["host", "x-forwarded-host"].into_iter().filter_map(first_value);
    targets.any(|target| host(target).eq_ignore_ascii_case(host(authority)))
        && !BROWSER_HEADERS.into_iter().any(|name| headers.contains_key(name))
}

fn host(authority: &str) -> &str {
    let with_port = authority.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    with_port.map_or(authority, |(host, _)| host)
}
