//! Parses the standard headers `Content-Type`, `Content-Encoding`, `Accept-Encoding` and `If-Match` (RFC 9110), `Prefer` (RFC 7240), and those of W3C Trace Context.

use axum::http::{HeaderMap, HeaderName, header};

/// The maximum number of entity tags in a request.
const TAGS_MAX: usize = 16;
/// The prefixes of the names of common character sets that extend ASCII.
const ASCII_SUPERSETS: [&str; 5] = ["us-ascii", "ascii", "iso-8859-", "latin", "windows-125"];

/// The headers of W3C Trace Context, which are also the names of their message properties.
pub(super) const TRACE_CONTEXT: [&str; 2] = ["traceparent", "tracestate"];

/// Returns a request's trace context as properties. It has none without a `traceparent`.
pub(super) fn trace_context(headers: &HeaderMap) -> Vec<(String, String)> {
    let property = |name: &str| {
        let lines = Vec::from_iter(headers.get_all(name).into_iter().filter_map(|line| line.to_str().ok()));
        Some((name.to_owned(), lines.join(","))).filter(|(_, value)| !value.is_empty())
    };
    TRACE_CONTEXT.into_iter().map_while(property).collect()
}

/// The parts of a content type, in lower case.
pub(in crate::device) struct MediaType {
    /// The type and subtype, such as `text/plain`.
    pub(in crate::device) essence: String,
    /// The character set, unless it is UTF-8.
    pub(in crate::device) charset: Option<String>,
}

impl MediaType {
    pub(in crate::device) fn parse(text: &str) -> Self {
        let text = text.to_ascii_lowercase();
        let mut parts = split_unquoted(&text, ';');
        let essence = parts.next().unwrap_or_default().to_owned();
        let charset = parts.find_map(|part| Some(part.strip_prefix("charset=")?.replace(['"', '\\'], "")));
        Self { essence, charset: charset.filter(|name| !["utf-8", "utf8"].contains(&name.as_str())) }
    }

    /// Returns whether a payload of this type is text that can be read as UTF-8.
    pub(super) fn is_utf8_text(&self, payload: &[u8]) -> bool {
        let is_textual = self.essence.starts_with("text/")
            || ["json", "xml"].iter().any(|kind| self.essence.contains(kind));
        is_textual
            && match &self.charset {
                None => std::str::from_utf8(payload).is_ok(),
                Some(name) => {
                    ASCII_SUPERSETS.iter().any(|known| name.starts_with(known)) && payload.is_ascii()
                }
            }
    }
}

/// Returns the codings that were applied to the body, if any.
pub(super) fn content_encoding(headers: &HeaderMap) -> Option<String> {
    let codings =
        list(headers, header::CONTENT_ENCODING).filter(|name| !name.eq_ignore_ascii_case("identity"));
    Some(Vec::from_iter(codings).join(", ")).filter(|text| !text.is_empty())
}

pub(super) fn accepts_gzip(headers: &HeaderMap) -> bool {
    list(headers, header::ACCEPT_ENCODING).any(|element| {
        let mut parts = split_unquoted(element, ';');
        let is_refused =
            |parameter: &str| parameter.strip_prefix("q=").is_some_and(|weight| weight.parse() == Ok(0.0));
        parts.next().is_some_and(|coding| coding.eq_ignore_ascii_case("gzip")) && !parts.any(is_refused)
    })
}

/// Returns whether a request has a preference without a value.
pub(super) fn prefers(headers: &HeaderMap, preference: &str) -> bool {
    list(headers, HeaderName::from_static("prefer")).any(|name| name.eq_ignore_ascii_case(preference))
}

/// Returns the entity tags in `If-Match`, if there is such a header.
pub(super) fn required_tags(headers: &HeaderMap) -> Option<Vec<String>> {
    let tags = list(headers, header::IF_MATCH).map(str::to_owned);
    headers.contains_key(header::IF_MATCH).then(|| tags.collect())
}

#[derive(Debug, thiserror::Error)]
#[error("invalid header If-Match: expected *, or up to {TAGS_MAX} ETags in quotes")]
pub(super) struct InvalidIfMatch;

/// Returns the packet ids of the deliveries that a request applies to. `None` stands for any delivery.
///
/// A weak tag matches too, because a proxy that compresses a response weakens its tag.
pub(super) fn if_match(headers: &HeaderMap) -> Result<Vec<Option<u16>>, InvalidIfMatch> {
    let tags = Vec::from_iter(list(headers, header::IF_MATCH));
    if !headers.contains_key(header::IF_MATCH) || tags == ["*"] {
        return Ok(vec![None]);
    }
    if !(1..=TAGS_MAX).contains(&tags.len()) {
        return Err(InvalidIfMatch);
    }
    let packet = |tag: &str| match tag.trim_start_matches("W/").strip_prefix('"') {
        // No delivery has the id 0, so a foreign tag matches nothing. That of a download ends with its digest.
        Some(quoted) => Some(quoted.strip_suffix('"')?.split('-').next()?.parse().unwrap_or(0)),
        None => tag.parse().ok(),
    };
    tags.into_iter().map(|tag| packet(tag).map(Some).ok_or(InvalidIfMatch)).collect()
}

/// Returns the elements of a list, which may span several header lines.
fn list(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(name).into_iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| split_unquoted(line, ',')).filter(|element| !element.is_empty())
}

/// Splits at each separator that is not in a quoted string, and trims the parts.
fn split_unquoted(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let is_separator = move |next| {
        is_quoted ^= next == '"' && !is_escaped;
        is_escaped = is_quoted && next == '\\' && !is_escaped;
        next == separator && !is_quoted
    };
    text.split(is_separator).map(str::trim)
}
