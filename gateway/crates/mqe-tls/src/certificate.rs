//! The names and validity of an X.509 certificate.

use x509_parser::prelude::{ASN1Time, FromDer, GeneralName, X509Certificate};

use crate::name;

/// The identity and expiry time from a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Certificate {
    /// The subject's distinguished name, most specific attribute first, as in `CN=app,O=Example`. Separators,
    /// quotes and asterisks in values are escaped with a backslash.
    pub subject: String,
    /// The issuer's distinguished name, in the same form.
    pub issuer: String,
    /// The serial number, as in `01:A4`.
    pub serial: String,
    /// The subject's common names.
    pub common_names: Vec<String>,
    /// The subject alternative names that are DNS names or URIs.
    pub alternative_names: Vec<String>,
    /// The expiry time, in seconds since the Unix epoch.
    pub not_after: i64,
}

impl Certificate {
    pub(crate) fn parse(der: &[u8]) -> Option<Self> {
        let certificate = parse(der)?;
        let alternatives = certificate.subject_alternative_name().ok().flatten();
        let alternatives = alternatives.iter().flat_map(|extension| &extension.value.general_names);
        let common_names = certificate.subject().iter_common_name();
        let serial: Vec<_> = certificate.raw_serial().iter().map(|byte| format!("{byte:02X}")).collect();
        Some(Self {
            subject: name::display(certificate.subject()),
            issuer: name::display(certificate.issuer()),
            serial: serial.join(":"),
            common_names: common_names.map(name::text).collect(),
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

    /// Returns the expiry date as text.
    pub fn expiry_date(&self) -> String {
        date(self.not_after)
    }
}

pub(crate) fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

pub(crate) fn date(unix_seconds: i64) -> String {
    ASN1Time::from_timestamp(unix_seconds)
        .map_or_else(|_| unix_seconds.to_string(), |time| time.to_datetime().date().to_string())
}
