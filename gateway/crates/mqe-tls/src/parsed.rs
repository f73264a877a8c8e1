//! The certificate fields that verification uses, and the checks on a single certificate.

use std::net::IpAddr;

use rustls::pki_types::{CertificateDer, ServerName};
use x509_parser::prelude::{
    GeneralName, GeneralSubtree, ParsedExtension, X509Certificate, X509Extension, X509Version,
};

use crate::name::{self, Name};
use crate::rejection::{CertDefect, Rejection, Role};
use crate::signature::{self, Signature};
use crate::{certificate, der};

/// The tag of a GeneralName that is a distinguished name.
const DIRECTORY_NAME: u8 = 0xA4;

#[derive(Debug, Clone)]
pub(crate) struct ParsedCert {
    pub(crate) der: CertificateDer<'static>,
    /// The subject, formatted for error messages.
    pub(crate) display_name: String,
    pub(crate) subject: Name,
    pub(crate) issuer: Name,
    pub(crate) encoded_subject: Vec<u8>,
    pub(crate) encoded_issuer: Vec<u8>,
    /// The serial number without leading zeros.
    pub(crate) serial: Vec<u8>,
    /// The SubjectPublicKeyInfo.
    pub(crate) key: Vec<u8>,
    pub(crate) issuer_key_id: KeyId,
    pub(crate) not_before: i64,
    pub(crate) not_after: i64,
    /// The name constraints that webpki checks. This is the extension's content with the distinguished names
    /// removed.
    pub(crate) host_constraints: Option<Vec<u8>>,
    pub(crate) has_alternative_names: bool,
    key_id: KeyId,
    is_version_1: bool,
    /// The CA flag of basicConstraints.
    is_ca: Option<bool>,
    path_length: Option<u32>,
    key_usage: Option<x509_parser::prelude::KeyUsage>,
    /// The roles that the extended key usage allows.
    roles: Option<Vec<Role>>,
    permitted: Vec<Name>,
    excluded: Vec<Name>,
    extension_error: Option<CertDefect>,
}

/// A key identifier, which may be absent.
#[derive(Debug, Clone, Default)]
pub(crate) struct KeyId(Option<Vec<u8>>);

impl KeyId {
    /// Extracts the authority key identifier from the extensions of a certificate or revocation list.
    pub(crate) fn from_authority_extension(extensions: &[X509Extension<'_>]) -> Self {
        Self(extensions.iter().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(id) => Some(id.key_identifier.as_ref()?.0.to_vec()),
            _ => None,
        }))
    }

    /// Returns whether the identifiers are equal, or `None` if either is absent.
    pub(crate) fn equals(&self, other: &Self) -> Option<bool> {
        Some(self.0.as_ref()? == other.0.as_ref()?)
    }
}

impl ParsedCert {
    pub(crate) fn new(der: &[u8]) -> Option<Self> {
        let certificate = certificate::parse(der)?;
        let mut parsed = Self::without_extensions(&certificate);
        for extension in certificate.extensions() {
            parsed.read(extension);
        }
        if certificate.extensions_map().is_err() {
            parsed.extension_error = Some(CertDefect::Malformed);
        }
        Some(parsed)
    }

    pub(crate) fn is_self_signed(&self) -> bool {
        self.subject == self.issuer && self.key_id.equals(&self.issuer_key_id) != Some(false)
    }

    /// Returns `true` if `issuer` signed this certificate. If the algorithm is unsupported, compares only
    /// names and key identifiers.
    pub(crate) fn is_issued_by(&self, issuer: &Self) -> bool {
        self.issuer == issuer.subject
            && match signature::verify(&self.der, &issuer.key) {
                Signature::Unverifiable => self.issuer_key_id.equals(&issuer.key_id) != Some(false),
                signature => signature == Signature::Valid,
            }
    }

    /// Returns `true` if this CA certificate looks like one that `openssl req -x509` created for a single
    /// client or server.
    pub(crate) fn resembles_end_entity(&self, is_one_of_several: bool) -> bool {
        let has_no_usage = self.is_ca.is_some() && self.key_usage.is_none();
        self.is_self_signed() && (self.has_alternative_names || is_one_of_several && has_no_usage)
    }

    /// Returns the DNS names and IP addresses among the alternative names.
    pub(crate) fn host_names(&self) -> Vec<String> {
        let certificate = certificate::parse(&self.der);
        let names = certificate.iter().filter_map(|item| item.subject_alternative_name().ok().flatten());
        let host = |name: &GeneralName<'_>| match name {
            GeneralName::DNSName(name) => Some((*name).to_owned()),
            GeneralName::IPAddress(bytes) => {
                let address = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                address
                    .or(<[u8; 16]>::try_from(*bytes).map(IpAddr::from))
                    .ok()
                    .map(|address| address.to_string())
            }
            _ => None,
        };
        names.flat_map(|names| &names.value.general_names).filter_map(host).collect()
    }

    /// Returns `true` if a client would accept this certificate for `host`. A wildcard in `host` is replaced
    /// by an arbitrary label.
    pub(crate) fn is_for_host(&self, host: &str) -> bool {
        let (host, own) =
            (ServerName::try_from(host.replace('*', "any")), webpki::EndEntityCert::try_from(&self.der));
        host.ok().zip(own.ok()).is_some_and(|(host, own)| own.verify_is_valid_for_subject_name(&host).is_ok())
    }

    /// Checks that this certificate is valid as the end-entity certificate for `role`.
    pub(crate) fn check_as_end_entity(&self, role: Role, now: i64) -> Result<(), CertDefect> {
        if self.is_version_1 {
            return Err(CertDefect::Version1);
        }
        self.check_validity(now)?;
        self.check_usage(role)?;
        if !signature::is_supported_key(&self.key) {
            return Err(CertDefect::UnsupportedKey);
        }
        match webpki::EndEntityCert::try_from(&self.der) {
            Ok(_) => self.extension_error.clone().map_or(Ok(()), Err),
            Err(webpki::Error::UnsupportedCriticalExtension) => Err(CertDefect::CriticalExtension),
            Err(_) => Err(CertDefect::Malformed),
        }
    }

    /// Checks the key usage and extended key usage of an end-entity certificate.
    pub(crate) fn check_usage(&self, role: Role) -> Result<(), CertDefect> {
        self.check_role(role)?;
        // Accept the same usages as OpenSSL, although only digitalSignature is strictly correct for ECDHE.
        let may_sign = self.key_usage.is_none_or(|usage| {
            usage.digital_signature()
                || usage.key_agreement()
                || role == Role::Server && usage.key_encipherment()
        });
        if may_sign { Ok(()) } else { Err(CertDefect::MayNotSign) }
    }

    /// Checks that this certificate may issue others. Only the top of a chain may lack basicConstraints, as
    /// old roots do.
    pub(crate) fn check_authority(&self, is_top: bool) -> Result<(), CertDefect> {
        let may_issue = self.key_usage.map(|usage| usage.key_cert_sign());
        let is_old_root = is_top && (self.is_version_1 && self.is_self_signed() || may_issue == Some(true));
        if !self.is_ca.unwrap_or(is_old_root) {
            return Err(CertDefect::NotCa);
        }
        if may_issue == Some(false) { Err(CertDefect::MayNotIssue) } else { Ok(()) }
    }

    /// Checks this certificate as the issuer of the path `below`, which starts with the end-entity
    /// certificate.
    pub(crate) fn check_as_issuer(
        &self,
        below: &[&Self],
        is_top: bool,
        role: Role,
        now: i64,
    ) -> Result<(), Rejection> {
        let own = self.check_authority(is_top).and(self.check_validity(now)).and(self.check_role(role));
        own.and(self.extension_error.clone().map_or(Ok(()), Err))
            .map_err(|flaw| self.issuer_rejection(flaw))?;
        // Self-issued certificates, as used for CA key rollover, are exempt from path length and name
        // constraints (RFC 5280, 6.1).
        let authorities = below.iter().skip(1).filter(|item| item.subject != item.issuer);
        if self.path_length.is_some_and(|limit| authorities.clone().count() > limit as usize) {
            return Err(self.issuer_rejection(CertDefect::PathTooLong));
        }
        let is_allowed = |name: &Name| {
            let is_in = |subtrees: &[Name]| subtrees.iter().any(|subtree| name.is_within(subtree));
            name.is_empty() || (self.permitted.is_empty() || is_in(&self.permitted)) && !is_in(&self.excluded)
        };
        let are_allowed = below.first().into_iter().chain(authorities).all(|item| is_allowed(&item.subject));
        if are_allowed { Ok(()) } else { Err(CertDefect::NameConstraint.into()) }
    }

    /// Returns the rejection for a chain in which this certificate is an issuer with `defect`.
    pub(crate) fn issuer_rejection(&self, defect: CertDefect) -> Rejection {
        Rejection::Issuer { issuer: format!("the certificate {}", self.display_name), defect }
    }

    pub(crate) fn check_validity(&self, now: i64) -> Result<(), CertDefect> {
        if now > self.not_after {
            return Err(CertDefect::Expired(self.not_after));
        }
        if now < self.not_before { Err(CertDefect::NotYetValid(self.not_before)) } else { Ok(()) }
    }

    fn check_role(&self, role: Role) -> Result<(), CertDefect> {
        if self.roles.as_ref().is_none_or(|roles| roles.contains(&role)) {
            Ok(())
        } else {
            Err(CertDefect::WrongPurpose(role))
        }
    }

    fn without_extensions(certificate: &X509Certificate<'_>) -> Self {
        Self {
            der: certificate.as_raw().to_vec().into(),
            display_name: name::display(certificate.subject()),
            subject: Name::new(certificate.subject()),
            issuer: Name::new(certificate.issuer()),
            encoded_subject: certificate.subject().as_raw().to_vec(),
            encoded_issuer: certificate.issuer().as_raw().to_vec(),
            serial: der::without_leading_zeros(certificate.raw_serial()).to_vec(),
            key: certificate.public_key().raw.to_vec(),
            issuer_key_id: KeyId::from_authority_extension(certificate.extensions()),
            not_before: certificate.validity().not_before.timestamp(),
            not_after: certificate.validity().not_after.timestamp(),
            host_constraints: None,
            has_alternative_names: matches!(certificate.subject_alternative_name(), Ok(Some(_))),
            key_id: KeyId::default(),
            is_version_1: certificate.version() == X509Version::V1,
            is_ca: None,
            path_length: None,
            key_usage: None,
            roles: None,
            permitted: Vec::new(),
            excluded: Vec::new(),
            extension_error: None,
        }
    }

    fn read(&mut self, extension: &X509Extension<'_>) {
        match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => self.key_id = KeyId(Some(id.0.to_vec())),
            ParsedExtension::BasicConstraints(basic) => {
                (self.is_ca, self.path_length) = (Some(basic.ca), basic.path_len_constraint);
            }
            ParsedExtension::KeyUsage(usage) => self.key_usage = Some(*usage),
            ParsedExtension::ExtendedKeyUsage(usage) => {
                let roles =
                    [usage.client_auth.then_some(Role::Client), usage.server_auth.then_some(Role::Server)];
                self.roles = Some(roles.into_iter().flatten().collect());
            }
            ParsedExtension::NameConstraints(constraints) => {
                self.permitted = directory_names(constraints.permitted_subtrees.as_deref());
                self.excluded = directory_names(constraints.excluded_subtrees.as_deref());
                self.host_constraints = Some(without_directory_names(extension.value));
            }
            // The OID arc 2.5.29 holds the standard extensions. An unparsable restriction must not be
            // ignored.
            _ => match extension.oid.as_bytes() {
                [0x55, 0x1D, 15 | 19 | 30 | 37] => self.extension_error = Some(CertDefect::Malformed),
                // Alternative names, distribution points and policy extensions are accepted even if they are
                // critical. No certificate policy is ever required.
                [0x55, 0x1D, 17 | 31 | 32 | 33 | 36 | 54] => {}
                _ if extension.oid == x509_parser::oid_registry::OID_X509_EXT_CERT_TYPE => {}
                _ if extension.critical => self.extension_error = Some(CertDefect::CriticalExtension),
                _ => {}
            },
        }
    }
}

fn directory_names(subtrees: Option<&[GeneralSubtree<'_>]>) -> Vec<Name> {
    let name = |subtree: &GeneralSubtree<'_>| match &subtree.base {
        GeneralName::DirectoryName(name) => Some(Name::new(name)),
        _ => None,
    };
    subtrees.unwrap_or_default().iter().filter_map(name).collect()
}

/// Removes the distinguished names from encoded name constraints. webpki rejects every certificate under such
/// a constraint, so this crate checks them itself.
fn without_directory_names(constraints: &[u8]) -> Vec<u8> {
    let filter = |subtrees: der::Element<'_>| {
        let kept =
            subtrees.children().into_iter().filter(|item| item.content.first() != Some(&DIRECTORY_NAME));
        der::encode(subtrees.tag, &kept.map(|subtree| subtree.raw).collect::<Vec<_>>().concat())
    };
    der::fields(constraints).into_iter().flat_map(filter).collect()
}
