//! Decodes, displays and compares distinguished names.

use std::fmt::Write;

use x509_parser::asn1_rs::Tag;
use x509_parser::prelude::{AttributeTypeAndValue, RelativeDistinguishedName, X509Name};

/// Attribute types by OID, with the names that MQ's SSLPEER uses.
const ATTRIBUTES: &[(&str, &str)] = &[
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("2.5.4.12", "T"),
    ("2.5.4.17", "PC"),
    ("2.5.4.46", "DNQ"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.3", "MAIL"),
    ("0.9.2342.19200300.100.1.25", "DC"),
    ("1.2.840.113549.1.9.1", "MAIL"),
    ("1.2.840.113549.1.9.2", "UNSTRUCTUREDNAME"),
    ("1.2.840.113549.1.9.8", "UNSTRUCTUREDADDRESS"),
];

/// A distinguished name, normalized for X.509 comparison. String types, letter case and extra whitespace are
/// ignored.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Name(Vec<Vec<String>>);

impl Name {
    pub(crate) fn new(name: &X509Name<'_>) -> Self {
        let attribute = |attribute: &AttributeTypeAndValue<'_>| {
            let value = text(attribute).split_whitespace().collect::<Vec<_>>().join(" ");
            format!("{}={}", attribute.attr_type().to_id_string(), value.to_lowercase())
        };
        let component = |component: &RelativeDistinguishedName<'_>| {
            let mut attributes: Vec<_> = component.iter().map(attribute).collect();
            attributes.sort();
            attributes
        };
        Self(name.iter().map(component).collect())
    }

    /// Returns whether this name is in the subtree of a name constraint.
    pub(crate) fn is_within(&self, subtree: &Self) -> bool {
        self.0.starts_with(&subtree.0)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Decodes a value by its ASN.1 string type.
pub(crate) fn text(attribute: &AttributeTypeAndValue<'_>) -> String {
    let bytes = attribute.as_slice();
    let units = |width: usize| {
        bytes.chunks(width).map(move |unit| match unit.len() == width {
            true => unit.iter().fold(0, |number, byte| number << 8 | u32::from(*byte)),
            false => char::REPLACEMENT_CHARACTER.into(),
        })
    };
    match (attribute.attr_value().tag(), str::from_utf8(bytes)) {
        (Tag::BmpString, _) => {
            String::from_utf16_lossy(&units(2).map(|unit| unit as u16).collect::<Vec<_>>())
        }
        (Tag::UniversalString, _) => {
            units(4).map(|unit| char::from_u32(unit).unwrap_or(char::REPLACEMENT_CHARACTER)).collect()
        }
        (Tag::Utf8String, Err(_)) => String::from_utf8_lossy(bytes).into_owned(),
        // A TeletexString may hold either UTF-8 or ISO 8859-1, depending on the CA.
        (_, Ok(text)) => text.to_owned(),
        (_, Err(_)) => bytes.iter().copied().map(char::from).collect(),
    }
}

/// Formats a name as IBM MQ displays it.
pub(crate) fn display(name: &X509Name<'_>) -> String {
    let mut parts = Vec::new();
    for attribute in name.iter_attributes() {
        let oid = attribute.attr_type().to_id_string();
        let kind = ATTRIBUTES.iter().find(|(known, _)| *known == oid).map_or(oid.as_str(), |(_, kind)| kind);
        let mut part = format!("{kind}=");
        let value = text(attribute);
        for (at, character) in value.char_indices() {
            let is_outer_space = character == ' ' && (at == 0 || at + 1 == value.len());
            let _ = match character {
                _ if character.is_control() => write!(part, "{}", char::REPLACEMENT_CHARACTER),
                _ if is_outer_space || ",;+\"\\*".contains(character) => write!(part, "\\{character}"),
                _ => write!(part, "{character}"),
            };
        }
        parts.push(part);
    }
    parts.reverse();
    parts.join(",")
}
