//! Suggests the closest known name for a misspelled one.

use strsim::osa_distance as distance;

/// Returns the closest known name, if at most a third of its letters differ.
pub fn nearest<'a>(unknown: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    // Truncate the input to bound the cost of the edit distance. No known name is nearly this long.
    let unknown = unknown[..unknown.floor_char_boundary(128)].to_lowercase().replace('-', "_");
    known
        .into_iter()
        .map(|name| (distance(&unknown, &name.to_lowercase().replace('-', "_")), name))
        .filter(|(distance, name)| *distance <= (name.chars().count() / 3).max(1))
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, name)| name)
}

/// Returns `, did you mean ...?`, or an empty string if no name is close.
pub fn suggestion<'a>(unknown: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    nearest(unknown, known).map(|name| format!(", did you mean `{name}`?")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_only_close_names() {
        let known = ["heartbeat_seconds", "pattern", "listen", "name"];
        let check = |unknown: &str, expected: Option<&str>| {
            assert_eq!(nearest(unknown, known), expected, "{unknown}");
        };
        check("pattren", Some("pattern"));
        check("Pattern", Some("pattern"));
        check("heartbeat", None);
        check("heartbeat-seconds", Some("heartbeat_seconds"));
        check("lisen", Some("listen"));
        check("nam", Some("name"));
        check("colour", None);
        check("", None);
    }
}
