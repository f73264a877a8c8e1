//! The known name that somebody who wrote an unknown one most likely meant.

use strsim::osa_distance as distance;

/// Returns the closest known name, if at most a third of its letters differ.
pub fn nearest<'a>(unknown: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    // No name is nearly as long, and the distance costs by the letter.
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
    fn near_names_are_found_and_far_ones_are_not() {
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
