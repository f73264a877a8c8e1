//! Patterns for the distinguished names of certificates, as in SSLPEER and SSLCERTI.

use std::fmt;
use std::str::FromStr;

const SERIAL_NUMBER: &str = "SERIALNUMBER";
/// The attribute types that a pattern can name, from the most to the least specific.
const TYPES: [&str; 16] = [
    SERIAL_NUMBER,
    "MAIL",
    "UID",
    "CN",
    "T",
    "OU",
    "DC",
    "O",
    "STREET",
    "L",
    "ST",
    "PC",
    "C",
    "UNSTRUCTUREDNAME",
    "UNSTRUCTUREDADDRESS",
    "DNQ",
];

/// A distinguished name pattern, such as `CN=till-*,O=Example`.
///
/// A name matches if it has every attribute of the pattern, ignoring case. A value can start or end with `*`.
/// OU and DC can be repeated, and are compared by position. A name that repeats any other attribute of the
/// pattern does not match. SERIALNUMBER is a hexadecimal number, in which colons, blanks and leading zeros
/// are ignored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerName {
    text: String,
    parse_attributes: Vec<Attribute>,
}

/// An invalid pattern.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid distinguished name pattern: {0}; expected a form such as CN=app*,O=Example")]
pub struct PeerNameError(String);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Attribute {
    kind: String,
    /// The value in lower case, without its wildcards.
    value: String,
    leading_wildcard: bool,
    trailing_wildcard: bool,
}

impl PeerName {
    /// Returns whether a certificate's distinguished name matches.
    pub fn matches(&self, name: &str) -> bool {
        let Ok(name) = parse_attributes(name) else { return false };
        TYPES.iter().all(|kind| {
            let [expected, found] = [&self.parse_attributes, &name]
                .map(|all| all.iter().filter(|attribute| attribute.kind == *kind).collect::<Vec<_>>());
            let counts_fit =
                if is_repeatable(kind) { found.len() >= expected.len() } else { found.len() == 1 };
            expected.is_empty()
                || counts_fit
                    && expected.iter().zip(found).all(|(expected, found)| expected.matches(&found.value))
        })
    }

    /// Returns whether the pattern has a serial number, which the name of an issuer never has.
    #[doc(hidden)]
    pub fn has_serial_number(&self) -> bool {
        self.parse_attributes.iter().any(|attribute| attribute.kind == SERIAL_NUMBER)
    }

    /// Returns a key that is greater for a more specific pattern. Attributes are compared in order of their
    /// types: an exact value ranks above a wildcard, and a longer value above a shorter one.
    pub fn specificity(&self) -> Vec<Vec<(bool, usize)>> {
        let rank = |attribute: &Attribute| {
            (!attribute.leading_wildcard && !attribute.trailing_wildcard, attribute.value.len())
        };
        let of_kind = |kind| {
            self.parse_attributes.iter().filter(|attribute| attribute.kind == kind).map(rank).collect()
        };
        TYPES.into_iter().map(of_kind).collect()
    }
}

impl FromStr for PeerName {
    type Err = PeerNameError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let attributes = if text.trim() == "*" { Vec::new() } else { parse_attributes(text)? };
        for (index, Attribute { kind, value, leading_wildcard, .. }) in attributes.iter().enumerate() {
            if kind == SERIAL_NUMBER
                && (value.is_empty() && !leading_wildcard || value.contains(|c: char| !c.is_ascii_hexdigit()))
            {
                return Err(PeerNameError(format!("{kind} is not a hexadecimal number such as C1:A2")));
            }
            if !TYPES.contains(&kind.as_str()) {
                return Err(PeerNameError(format!("{kind:?} is not one of {}", TYPES.join(", "))));
            }
            if !is_repeatable(kind) && attributes[..index].iter().any(|earlier| earlier.kind == *kind) {
                return Err(PeerNameError(format!("{kind} occurs twice")));
            }
        }
        Ok(Self { text: text.trim().to_owned(), parse_attributes: attributes })
    }
}

impl fmt::Display for PeerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Attribute {
    /// Parses `TYPE=value`. Each character is paired with a flag that is `true` if it was escaped.
    fn parse(characters: &[(char, bool)]) -> Result<Self, PeerNameError> {
        let equals = characters.iter().position(|character| *character == ('=', false));
        let equals = equals.ok_or_else(|| PeerNameError("an attribute has no =".to_owned()))?;
        let text = |part: &[(char, bool)]| part.iter().map(|(character, _)| character).collect::<String>();
        let kind = match text(&characters[..equals]).trim().to_ascii_uppercase().as_str() {
            "E" => "MAIL".to_owned(),
            "USERID" => "UID".to_owned(),
            "S" | "SP" => "ST".to_owned(),
            kind => kind.to_owned(),
        };
        let mut value = &characters[equals + 1..];
        while let [(' ', false), rest @ ..] | [rest @ .., (' ', false)] = value {
            value = rest;
        }
        let after_start = value.strip_prefix(&[('*', false)]);
        let value = after_start.unwrap_or(value);
        let before_end = value.strip_suffix(&[('*', false)]);
        let mut value = text(before_end.unwrap_or(value)).to_lowercase();
        if kind == SERIAL_NUMBER {
            value = value.strip_prefix("0x").unwrap_or(&value).replace([':', ' '], "");
        }
        Ok(Self {
            kind,
            value,
            leading_wildcard: after_start.is_some(),
            trailing_wildcard: before_end.is_some(),
        })
    }

    fn matches(&self, value: &str) -> bool {
        let is_number = self.kind == SERIAL_NUMBER;
        let [expected_digits, digits] = [&self.value, value].map(|number| number.trim_start_matches('0'));
        match (self.leading_wildcard, self.trailing_wildcard) {
            (false, false) if is_number => digits == expected_digits,
            (false, true) if is_number && !expected_digits.is_empty() => digits.starts_with(expected_digits),
            (false, false) => value == self.value,
            (false, true) => value.starts_with(&self.value),
            (true, false) => value.ends_with(&self.value),
            (true, true) => value.contains(&self.value),
        }
    }
}

fn is_repeatable(kind: &str) -> bool {
    matches!(kind, "OU" | "DC")
}

fn parse_attributes(text: &str) -> Result<Vec<Attribute>, PeerNameError> {
    let (mut attributes, mut current, mut is_quoted) = (Vec::new(), Vec::new(), false);
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => {
                let escaped = characters.next().ok_or_else(|| PeerNameError("it ends with \\".to_owned()))?;
                current.push((escaped, true));
            }
            '"' => is_quoted = !is_quoted,
            ',' | ';' if !is_quoted => attributes.push(Attribute::parse(&std::mem::take(&mut current))?),
            _ => current.push((character, is_quoted && character != '*')),
        }
    }
    if is_quoted {
        return Err(PeerNameError("a quotation mark is not closed".to_owned()));
    }
    attributes.push(Attribute::parse(&current)?);
    Ok(attributes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_by_attribute() {
        let name = r"SERIALNUMBER=01:A4,CN=Till-42,OU=North,OU=Tills,O=Grocer\, Ltd,ST=Utrecht";
        for (pattern, expected) in [
            ("cn=till-42", true),
            (r#" O="Grocer, Ltd" ; CN=Till* "#, true),
            ("CN=*42,S=*trec*,SERIALNUMBER=01:a4", true),
            ("OU=*,OU=Tills", true),
            ("*", true),
            ("OU=Tills", false),
            ("OU=North,OU=Tills,OU=*", false),
            ("CN=Till", false),
            (r"CN=Till\*", false),
            ("C=*", false),
        ] {
            assert_eq!(pattern.parse::<PeerName>().unwrap().matches(name), expected, "{pattern}");
        }
    }

    #[test]
    fn serial_numbers_match_as_numbers() {
        let matches = |serial: &str| {
            format!("SERIALNUMBER={serial}")
                .parse::<PeerName>()
                .unwrap()
                .matches("SERIALNUMBER=00:C1:A2,CN=a")
        };
        for serial in ["C1A2", "c1:a2", "00:C1:A2", "0x0C1A2", "00 c1 a2", "C1*", "00:C1:*", "*:A2", "*"] {
            assert!(matches(serial), "{serial}");
        }
        for serial in ["C1A20", "1A2", "0", "A2*", "*C1", "49570"] {
            assert!(!matches(serial), "{serial}");
        }
    }

    #[test]
    fn crafted_names_do_not_match() {
        let pattern: PeerName = "CN=admin".parse().unwrap();
        for name in [r"O=x\,CN=admin", "CN=admin,CN=guest", r"CN=\*", r"CN=admin\ ", ""] {
            assert!(!pattern.matches(name), "{name}");
        }
    }

    #[test]
    fn invalid_patterns_are_refused() {
        for pattern in [
            "",
            "app",
            "CN=a,",
            "XY=a",
            "CN=a,CN=b",
            "CN=\"a",
            "CN=a\\",
            "SERIALNUMBER=",
            "SERIALNUMBER=C1-G2",
        ] {
            assert!(pattern.parse::<PeerName>().is_err(), "{pattern}");
        }
    }

    #[test]
    fn specific_patterns_rank_higher() {
        let ranks = ["*", "O=Example", "CN=*", "CN=a*", "CN=a", "CN=a,O=Example"]
            .map(|pattern| pattern.parse::<PeerName>().unwrap().specificity());
        assert!(ranks.is_sorted_by(|lower, higher| lower < higher));
    }
}
