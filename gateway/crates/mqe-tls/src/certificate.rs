//! The names and validity of an X.509 certificate.

use std::fmt::Write;

use x509_parser::prelude::{ASN1Time, FromDer, GeneralName, X509Certificate, X509Name};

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

/// What a certificate says about its owner.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Certificate {
    /// The subject's distinguished name, most specific attribute first, as in `CN=app,O=Example`. Separators, quotes and
    /// asterisks in values are escaped with a backslash.
    pub subject: String,
    /// The issuer's distinguished name, in the same form.
    pub issuer: String,
    /// The serial number, as in `01:A4`.
    pub serial: String,
    /// The subject's common names.
    pub common_names: Vec<String>,
    /// The subject alternative names that are DNS names or URIs.
    pub alternative_names: Vec<String>,
    /// The end of its validity, in seconds since the Unix epoch.
    pub not_after: i64,
}

/// Identifies a certificate in a revocation list: the encoded issuer, and the serial number.
pub(crate) type Revocable = (Box<[u8]>, Box<[u8]>);

impl Certificate {
    pub(crate) fn parse(der: &[u8]) -> Option<Self> {
        let certificate = parse(der)?;
        let alternatives = certificate.subject_alternative_name().ok().flatten();
        let alternatives = alternatives.iter().flat_map(|extension| &extension.value.general_names);
        let common_names = certificate.subject().iter_common_name();
        let serial: Vec<_> = certificate.raw_serial().iter().map(|byte| format!("{byte:02X}")).collect();
        Some(Self {
            subject: distinguished_name(certificate.subject()),
            issuer: distinguished_name(certificate.issuer()),
            serial: serial.join(":"),
            common_names: common_names.filter_map(|name| Some(name.as_str().ok()?.to_owned())).collect(),
            alternative_names: alternatives
                .filter_map(|name| match name {
                    GeneralName::DNSName(name) | GeneralName::URI(name) => Some((*name).to_owned()),
                    _ => None,
                })
                .collect(),
            not_after: certificate.validity().not_after.timestamp(),
        })
    }

    /// Returns the serial number and the subject, as MQ displays them in SSLPEER.
    pub fn peer_name(&self) -> String {
        format!("SERIALNUMBER={},{}", self.serial, self.subject).trim_end_matches(',').to_owned()
    }

    /// Returns the end of its validity as text.
    pub fn expiry_date(&self) -> String {
        date(self.not_after)
    }
}

pub(crate) fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

pub(crate) fn revocable(certificate: &X509Certificate<'_>) -> Revocable {
    (certificate.issuer().as_raw().into(), certificate.raw_serial().into())
}

pub(crate) fn date(unix_seconds: i64) -> String {
    ASN1Time::from_timestamp(unix_seconds)
        .map_or_else(|_| unix_seconds.to_string(), |time| time.to_datetime().date().to_string())
}

fn distinguished_name(name: &X509Name<'_>) -> String {
    let mut parts = Vec::new();
    for attribute in name.iter_attributes() {
        let oid = attribute.attr_type().to_id_string();
        let kind = ATTRIBUTES.iter().find(|(known, _)| *known == oid).map_or(oid.as_str(), |(_, kind)| kind);
        let mut part = format!("{kind}=");
        let value = String::from_utf8_lossy(attribute.as_slice());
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
