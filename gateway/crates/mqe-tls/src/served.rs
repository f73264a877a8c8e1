//! Describes a server's certificate, and finds the CA that its clients must trust.

use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};

use crate::content::FileContent;
use crate::files::TlsMaterial;
use crate::parsed::ParsedCert;
use crate::{Certificate, Files};

/// The name of the file, next to a server's certificate, that may hold its CA.
pub(crate) const CA_FILE: &str = "ca.pem";

/// The certificate that a server presents.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ServedCertificate {
    /// The certificate itself.
    pub certificate: Certificate,
    /// The host names and IP addresses for which it is valid.
    pub hosts: Vec<String>,
    /// Its root CA, if that is in its own file, in `ca.pem` next to it, or among the CAs of its clients.
    pub root: Option<Certificate>,
    /// The same CA as PEM.
    pub root_pem: Option<String>,
}

impl ServedCertificate {
    pub(crate) fn new(files: &Files, material: &TlsMaterial) -> Option<Self> {
        let identity = material.identity.as_ref()?;
        let (top, nearby) = (identity.path().last()?, authorities_next_to(files.cert.as_ref()?));
        let candidates = [top].into_iter().chain(&nearby).chain(material.trusted());
        let roots = candidates.filter(|ca| ca.is_self_signed() && top.is_issued_by(ca));
        let root = roots.max_by_key(|root| root.not_after);
        Some(Self {
            certificate: Certificate::parse(&identity.leaf.der)?,
            hosts: identity.leaf.host_names(),
            root: root.and_then(|root| Certificate::parse(&root.der)),
            root_pem: root.map(to_pem),
        })
    }
}

/// Returns the certificates in [`CA_FILE`], or none if it cannot be read.
pub(crate) fn authorities_next_to(cert_file: &Path) -> Vec<ParsedCert> {
    let objects = FileContent::read(&cert_file.with_file_name(CA_FILE)).and_then(|file| file.objects(""));
    objects.iter().flat_map(|objects| &objects.certificates).filter_map(|der| ParsedCert::new(der)).collect()
}

pub(crate) fn to_pem(certificate: &ParsedCert) -> String {
    let lines: String = certificate.der.chunks(48).map(|line| BASE64_STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}
