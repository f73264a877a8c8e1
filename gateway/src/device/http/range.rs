//! Parses `Range`, `If-Range` and `If-Match`, and selects the part of a body that they ask for (RFC 9110, sections 13 and 14).

use std::ops::Range;

use axum::http::{HeaderMap, header};

use super::headers::required_tags;
use super::problem::Problem;

/// The part of a body that a request asks for, and its conditions.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct BodyRequest {
    range: Option<ByteRange>,
    if_range: Option<String>,
    if_match: Option<Vec<String>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ByteRange {
    From { first: u64, last: Option<u64> },
    Suffix { length: u64 },
    Several,
}

/// The part of a body that a response has.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Selection {
    Whole,
    Part(Range<u32>),
    Unsatisfiable,
    SeveralRanges,
    /// The body is not the one that `If-Match` names, or that the client has begun.
    OtherBody,
}

impl Selection {
    pub(super) fn range(&self, length: u32) -> Option<Range<u32>> {
        match self {
            Self::Whole => Some(0..length),
            Self::Part(range) => Some(range.clone()),
            Self::Unsatisfiable | Self::SeveralRanges | Self::OtherBody => None,
        }
    }
}

impl BodyRequest {
    pub(super) fn parse(headers: &HeaderMap) -> Result<Self, Problem> {
        let if_range =
            headers.get(header::IF_RANGE).map(|value| value.to_str().unwrap_or_default().to_owned());
        Ok(Self { range: ByteRange::parse(headers)?, if_range, if_match: required_tags(headers) })
    }

    /// Ignores the range, as a server must for HEAD.
    pub(super) fn without_range(self) -> Self {
        Self { range: None, ..self }
    }

    /// Returns whether it asks for the whole of any body.
    pub(super) fn is_plain(&self) -> bool {
        self.range.is_none() && self.if_match.is_none()
    }

    /// Returns whether the client has the start of a body.
    pub(super) fn is_resumption(&self) -> bool {
        matches!(self.range, Some(ByteRange::From { first: 1.., .. }))
    }

    /// Returns whether the client has the whole of this body, and asks for its last byte only to get the headers.
    pub(super) fn has_whole_body(&self, length: u32, tag: &str) -> bool {
        let is_to_end = matches!(self.range, Some(ByteRange::From { last: None, .. }));
        let last_byte = Selection::Part(length.saturating_sub(1)..length);
        is_to_end && self.if_range.is_some() && self.select(length, tag) == last_byte
    }

    /// Returns whether the client has only the start of this body.
    pub(super) fn lacks_end(&self, length: u32, tag: &str) -> bool {
        matches!(self.select(length, tag), Selection::Part(range) if range.start > 0)
            && !self.has_whole_body(length, tag)
    }

    /// Returns whether only a message that the client has been sent can satisfy it.
    pub(super) fn needs_earlier_delivery(&self) -> bool {
        self.unconditional_resumption().is_some() || self.names_body()
    }

    /// Returns whether a response without a message would look like a success to the client.
    pub(super) fn needs_message(&self) -> bool {
        self.if_match.is_some() || self.is_resumption() && self.if_range.is_none()
    }

    /// Returns the offset from which a client resumes without saying which body it has begun, as `curl -C -` does.
    pub(super) fn unconditional_resumption(&self) -> Option<u32> {
        match self.range {
            Some(ByteRange::From { first: first @ 1.., last: None })
                if self.if_range.is_none() && !self.names_body() =>
            {
                Some(clamp(first, u32::MAX))
            }
            _ => None,
        }
    }

    /// Selects from a body. Its entity tag ends with its digest, which alone decides whether a condition holds.
    pub(super) fn select(&self, length: u32, tag: &str) -> Selection {
        let matches = |condition: &String| {
            let named = condition.strip_prefix('"').and_then(|quoted| quoted.strip_suffix('"'));
            // The tag of a short message has no digest. It can recur, so it is not enough to join two parts.
            named.is_some_and(|named| {
                named.rsplit('-').next() == tag.rsplit('-').next()
                    || !self.is_resumption() && Some(named) == tag.split('-').next()
            })
        };
        if self.names_body() && !self.if_match.iter().flatten().any(matches) {
            return Selection::OtherBody;
        }
        // curl and wget take 416 for a complete file.
        if self.unconditional_resumption().is_some_and(|offset| offset > length) {
            return Selection::OtherBody;
        }

        let range = match self.range {
            None => return Selection::Whole,
            Some(_) if !self.if_range.as_ref().is_none_or(matches) => return Selection::Whole,
            Some(ByteRange::Several) => return Selection::SeveralRanges,
            // A client that asks for the start of every message must be able to get an empty one.
            Some(ByteRange::From { first: 0, .. }) if length == 0 => return Selection::Whole,
            Some(ByteRange::From { first, last }) => {
                clamp(first, length)..last.map_or(length, |last| clamp(last.saturating_add(1), length))
            }
            Some(ByteRange::Suffix { length: suffix }) => length - clamp(suffix, length)..length,
        };
        if range.is_empty() { Selection::Unsatisfiable } else { Selection::Part(range) }
    }

    fn names_body(&self) -> bool {
        self.if_match.as_ref().is_some_and(|tags| *tags != ["*"])
    }
}

impl ByteRange {
    /// Returns `None` without a range, or with one in a unit other than bytes, which a server must ignore.
    fn parse(headers: &HeaderMap) -> Result<Option<Self>, Problem> {
        let invalid = || {
            Problem::malformed(
                "invalid header Range: expected bytes=FIRST-, bytes=FIRST-LAST or bytes=-LENGTH",
            )
        };
        let mut lines = headers.get_all(header::RANGE).into_iter();
        let Some(line) = lines.next() else { return Ok(None) };
        let (unit, ranges) = line.to_str().ok().and_then(|line| line.split_once('=')).ok_or_else(invalid)?;
        if !unit.eq_ignore_ascii_case("bytes") {
            return Ok(None);
        }
        if ranges.contains(',') || lines.next().is_some() {
            return Ok(Some(Self::Several));
        }

        // A number that is too large is beyond any body.
        let number = |text: &str| {
            let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
            is_number.then(|| text.parse().unwrap_or(u64::MAX)).ok_or_else(invalid)
        };
        Ok(Some(match ranges.trim().split_once('-').ok_or_else(invalid)? {
            ("", length) => Self::Suffix { length: number(length)? },
            (first, "") => Self::From { first: number(first)?, last: None },
            (first, last) if number(first)? <= number(last)? => {
                Self::From { first: number(first)?, last: Some(number(last)?) }
            }
            _ => return Err(invalid()),
        }))
    }
}

fn clamp(number: u64, max: u32) -> u32 {
    u32::try_from(number).map_or(max, |number| number.min(max))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn select(range: &str, condition: Option<&str>) -> Result<Selection, u16> {
        let mut headers = HeaderMap::new();
        headers.insert(header::RANGE, range.parse().unwrap());
        headers.extend(condition.map(|condition| (header::IF_RANGE, condition.parse().unwrap())));
        let request = BodyRequest::parse(&headers).map_err(|problem| problem.status.as_u16())?;
        Ok(request.select(100, "7-abc"))
    }

    #[test]
    fn ranges_select_bytes() {
        for (range, expected) in [
            ("bytes=0-", Ok(Selection::Part(0..100))),
            ("Bytes=10-19", Ok(Selection::Part(10..20))),
            ("bytes=99-99999999999999999999999", Ok(Selection::Part(99..100))),
            ("bytes=-10", Ok(Selection::Part(90..100))),
            ("bytes=-500", Ok(Selection::Part(0..100))),
            ("bytes=-0", Ok(Selection::Unsatisfiable)),
            ("bytes=100-", Ok(Selection::Unsatisfiable)),
            ("bytes=4294967296-", Ok(Selection::OtherBody)),
            ("lines=1-2", Ok(Selection::Whole)),
            ("bytes=0-1,3-4", Ok(Selection::SeveralRanges)),
            ("bytes=5-4", Err(400)),
            ("bytes=+1-", Err(400)),
            ("bytes=-", Err(400)),
            ("bytes", Err(400)),
        ] {
            assert_eq!(select(range, None), expected, "{range}");
        }
    }

    #[test]
    fn only_a_strong_tag_with_the_digest_matches() {
        for (condition, matches) in [
            ("\"7-abc\"", true),
            ("\"9-abc\"", true),
            ("\"abc\"", true),
            ("\"7\"", false),
            ("\"7-abd\"", false),
            ("W/\"7-abc\"", false),
            ("Thu, 31 Dec 2026 13:00:00 GMT", false),
        ] {
            let expected = if matches { Selection::Part(5..100) } else { Selection::Whole };
            assert_eq!(select("bytes=5-", Some(condition)), Ok(expected), "{condition}");
        }
    }
}
