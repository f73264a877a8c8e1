//! Parses `Range` and `If-Range`, and selects the part of a body that they ask for (RFC 9110, section 14).

use std::ops::Range;

use axum::http::{HeaderMap, StatusCode, header};

use super::problem::Problem;

/// A request for one range of bytes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RangeRequest {
    bytes: ByteRange,
    /// The value of `If-Range`.
    condition: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ByteRange {
    From { first: u64, last: Option<u64> },
    Suffix { length: u64 },
}

/// The part of a body that a response has.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Selection {
    Whole,
    Part(Range<u32>),
    Unsatisfiable,
}

impl Selection {
    pub(super) fn range(&self, length: u32) -> Option<Range<u32>> {
        match self {
            Self::Whole => Some(0..length),
            Self::Part(range) => Some(range.clone()),
            Self::Unsatisfiable => None,
        }
    }
}

impl RangeRequest {
    /// Returns `None` without a range, or with one in a unit other than bytes, which a server must ignore.
    pub(super) fn parse(headers: &HeaderMap) -> Result<Option<Self>, Problem> {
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
            return Err(Problem::new(StatusCode::RANGE_NOT_SATISFIABLE, "a request may have only one range"));
        }
        // A number that is too large is beyond any body.
        let number = |text: &str| {
            let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
            is_number.then(|| text.parse().unwrap_or(u64::MAX)).ok_or_else(invalid)
        };
        let bytes = match ranges.trim().split_once('-').ok_or_else(invalid)? {
            ("", length) => ByteRange::Suffix { length: number(length)? },
            (first, "") => ByteRange::From { first: number(first)?, last: None },
            (first, last) if number(first)? <= number(last)? => {
                ByteRange::From { first: number(first)?, last: Some(number(last)?) }
            }
            _ => return Err(invalid()),
        };
        let condition =
            headers.get(header::IF_RANGE).map(|value| value.to_str().unwrap_or_default().to_owned());
        Ok(Some(Self { bytes, condition }))
    }

    /// Returns the offset from which a client resumes without saying which body it has begun, as `curl -C -` does.
    pub(super) fn unconditional_resumption(&self) -> Option<u32> {
        match self.bytes {
            ByteRange::From { first, last: None } if self.condition.is_none() => Some(clamp(first, u32::MAX)),
            _ => None,
        }
    }

    /// Selects from a body. Its entity tag ends with its digest, which alone decides whether `If-Range` matches.
    pub(super) fn select(&self, length: u32, tag: &str) -> Selection {
        let matches = |condition: &String| {
            let named = condition.strip_prefix('"').and_then(|quoted| quoted.strip_suffix('"'));
            named.is_some_and(|named| named.rsplit('-').next() == tag.rsplit('-').next())
        };
        if !self.condition.as_ref().is_none_or(matches) {
            return Selection::Whole;
        }
        let range = match self.bytes {
            ByteRange::From { first, last } => {
                clamp(first, length)..last.map_or(length, |last| clamp(last.saturating_add(1), length))
            }
            ByteRange::Suffix { length: suffix } => length - clamp(suffix, length)..length,
        };
        match self.bytes {
            // A client that asks for the start of every message must be able to get an empty one.
            ByteRange::From { first: 0, .. } if length == 0 => Selection::Whole,
            _ if range.is_empty() => Selection::Unsatisfiable,
            _ => Selection::Part(range),
        }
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
        let request = RangeRequest::parse(&headers).map_err(|problem| problem.status.as_u16())?;
        Ok(request.map_or(Selection::Whole, |request| request.select(100, "7-abc")))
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
            ("bytes=4294967296-", Ok(Selection::Unsatisfiable)),
            ("lines=1-2", Ok(Selection::Whole)),
            ("bytes=0-1,3-4", Err(416)),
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
