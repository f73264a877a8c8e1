//! Matches and ranks names with wildcards. In authority records, names consist of qualifiers (IBM MQ, "Using
//! OAM generic profiles"): `?` matches one character, `*` any characters within a qualifier, and `**` any
//! number of qualifiers. In channel records, `*` matches any characters.

use std::cmp::Ordering;

/// Returns whether a profile contains wildcards.
pub(crate) fn is_generic(profile: &[u8]) -> bool {
    profile.iter().any(|byte| matches!(byte, b'*' | b'?'))
}

/// Returns whether the profile of an authority record matches an object name.
pub(crate) fn matches(profile: &[u8], name: &[u8]) -> bool {
    let mut qualifiers = profile.split(|byte| *byte == b'.');
    let mut names = name.split(|byte| *byte == b'.');
    // `**` appears at most once in a profile. The part before it matches from the left, and the part after it
    // from the right.
    loop {
        match (qualifiers.next(), names.clone().next()) {
            (Some(b"**"), _) => break,
            (Some(qualifier), Some(name)) if matches_text(qualifier, name) => _ = names.next(),
            (None, None) => return true,
            _ => return false,
        }
    }
    while let Some(qualifier) = qualifiers.next_back() {
        if !names.next_back().is_some_and(|name| matches_text(qualifier, name)) {
            return false;
        }
    }
    true
}

/// Returns whether `text` matches `pattern`, in which `*` matches any characters and `?` matches one. The
/// running time is bounded by the product of the two lengths, for any pattern.
pub(crate) fn matches_text(pattern: &[u8], text: &[u8]) -> bool {
    let pattern = wildcard::WildcardBuilder::new(pattern).without_escape().build();
    pattern.is_ok_and(|pattern| pattern.is_match(text))
}

/// Orders two profiles so that the more specific one is less. The first difference decides, in this order: a
/// literal character, `?`, `*`, `**`.
pub(crate) fn cmp_specificity(one: &[u8], other: &[u8]) -> Ordering {
    let differ = one.iter().zip(other).position(|(a, b)| a != b);
    let at = differ.unwrap_or(one.len().min(other.len()));
    let rank = |profile: &[u8]| match (profile.get(at), profile.get(at + 1)) {
        // Both have a `*` just before, and this profile continues it as `**`.
        (Some(b'*'), _) if at > 0 && profile[at - 1] == b'*' => 4,
        (Some(b'*'), Some(b'*')) => 4,
        (Some(b'*'), _) => 3,
        (Some(b'?'), _) => 2,
        (Some(_), _) => 1,
        // This profile ends here, so extra literal characters make the other one more specific.
        (None, _) => 2,
    };
    rank(one).cmp(&rank(other)).then_with(|| one.cmp(other))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The examples of IBM MQ's "Using OAM generic profiles", and edge cases that it omits.
    #[test]
    fn generic_profiles_match_by_qualifier() {
        let check = |profile: &str, yes: &[&str], no: &[&str]| {
            for name in yes {
                assert!(matches(profile.as_bytes(), name.as_bytes()), "{profile} {name}");
            }
            for name in no {
                assert!(!matches(profile.as_bytes(), name.as_bytes()), "{profile} {name}");
            }
        };
        check("AB.?D", &["AB.CD", "AB.ED"], &["AB.D", "AB.CCD", "AB.CD.E"]);
        check("ABC.*.JKL", &["ABC.DEF.JKL"], &["ABC.JKL", "ABC.D.E.JKL"]);
        check("ABC.DE*.JKL", &["ABC.DE.JKL", "ABC.DEGH.JKL"], &["ABC.D.JKL"]);
        check("**", &["A", "A.B.C"], &[]);
        check("SYSTEM.**", &["SYSTEM", "SYSTEM.A.B"], &["SYSTEMS.A"]);
        check("**.ZZZ", &["ZZZ", "A.ZZZ", "A.B.ZZZ"], &["A.ZZZ.B"]);
        check("A.**.Z", &["A.Z", "A.B.C.Z"], &["A", "Z"]);
        check("*", &["A"], &["A.B"]);
        check("A*", &["A", "AB"], &["A.B", "BA"]);
        check("Q", &["Q"], &["QQ", "q"]);
    }

    #[test]
    fn star_matches_any_characters() {
        for (pattern, text, expected) in [
            ("*", "", true),
            ("*", "ANY.THING", true),
            ("SYSTEM.*", "SYSTEM.DEF.SVRCONN", true),
            ("SYSTEM.*", "SYSTEM", false),
            ("*.SVRCONN", "DEV.APP.SVRCONN", true),
            ("A*B*C", "AxxBxxBC", true),
            ("A*B*C", "AxxC", false),
            ("", "A", false),
        ] {
            assert_eq!(matches_text(pattern.as_bytes(), text.as_bytes()), expected, "{pattern} {text}");
        }
        // A naive matcher would take years for these patterns.
        assert!(!matches_text("a*".repeat(24).as_bytes(), "b".repeat(48).as_bytes()));
        assert!(!matches_text(format!("{}b", "a*".repeat(20)).as_bytes(), "a".repeat(48).as_bytes()));
    }

    /// Follows IBM MQ's "Profile priorities".
    #[test]
    fn most_specific_profile_sorts_first() {
        for (first, second) in [
            ("AB.C*", "AB.*"),
            ("AB.CD", "AB.C*"),
            ("AB.?D", "AB.*"),
            ("AB.*", "AB.**"),
            ("SYSTEM.**", "**"),
            ("SYSTEM.*", "*"),
            ("A.*", "A.**"),
            ("A.*.B", "A.**"),
        ] {
            let (one, other) = (first.as_bytes(), second.as_bytes());
            assert_eq!(cmp_specificity(one, other), Ordering::Less, "{first} {second}");
            assert_eq!(cmp_specificity(other, one), Ordering::Greater, "{second} {first}");
        }
    }
}
