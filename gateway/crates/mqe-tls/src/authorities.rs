//! The certificates of a CA file, and chain verification against them.
//!
//! webpki finds the paths from a certificate to an entry of the file and verifies their signatures. It treats
//! that entry as a trust anchor with only a name and a key. This module therefore checks the entry like any
//! other issuer, together with its own issuers in the file.

use std::cell::RefCell;
use std::collections::HashMap;

use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};

use crate::der::Element;
use crate::name::Name;
use crate::parsed::ParsedCert;
use crate::rejection::{CertDefect, Rejection, Role};
use crate::revocation::Crls;
use crate::signature::{self, ALGORITHMS};

#[derive(Debug, Default)]
pub(crate) struct Authorities {
    entries: Vec<Entry>,
    by_subject: HashMap<Name, Vec<usize>>,
}

#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) certificate: ParsedCert,
    /// The indexes of the entries that signed this certificate.
    issuers: Vec<usize>,
}

/// The parameters of one verification.
#[derive(Clone, Copy)]
pub(crate) struct VerifyParams<'a> {
    pub(crate) crls: &'a Crls,
    pub(crate) role: Role,
    pub(crate) now: UnixTime,
}

/// The state for checking a certification path from the end-entity certificate up through the CA file.
struct PathChecker<'a> {
    authorities: &'a Authorities,
    params: VerifyParams<'a>,
    /// The intermediate certificates that the peer sent.
    peer_intermediates: &'a [ParsedCert],
    /// Returns `true` if the path satisfies the given encoded name constraints.
    satisfies_constraints: &'a dyn Fn(&[u8]) -> bool,
}

impl Entry {
    pub(crate) fn is_ca(&self) -> bool {
        self.certificate.check_authority(self.issuers.is_empty()).is_ok()
    }
}

impl Authorities {
    pub(crate) fn new(certificates: impl IntoIterator<Item = ParsedCert>) -> Self {
        let mut all = Self::default();
        for (index, certificate) in certificates.into_iter().enumerate() {
            all.by_subject.entry(certificate.subject.clone()).or_default().push(index);
            all.entries.push(Entry { certificate, issuers: Vec::new() });
        }
        for index in 0..all.entries.len() {
            let certificate = &all.entries[index].certificate;
            let named = all.by_subject.get(&certificate.issuer).filter(|_| !certificate.is_self_signed());
            let signed = |issuer: &usize| certificate.is_issued_by(&all.entries[*issuer].certificate);
            all.entries[index].issuers = named.into_iter().flatten().copied().filter(signed).collect();
        }
        all
    }

    pub(crate) fn entries(&self) -> &[Entry] {
        &self.entries
    }

    pub(crate) fn with_subject(&self, subject: &Name) -> impl Iterator<Item = &Entry> + use<'_> {
        self.by_subject.get(subject).into_iter().flatten().map(|index| &self.entries[*index])
    }

    /// Verifies an end-entity certificate, except for its host name. It must be in the CA file or chain to a
    /// CA in it.
    pub(crate) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        params: VerifyParams<'_>,
    ) -> Result<(), Rejection> {
        let leaf = ParsedCert::new(leaf).ok_or(CertDefect::Malformed)?;
        leaf.check_as_end_entity(params.role, params.seconds())?;
        let sent: Vec<_> = intermediates.iter().filter_map(|der| ParsedCert::new(der)).collect();
        let checker = PathChecker {
            authorities: self,
            params,
            peer_intermediates: &sent,
            satisfies_constraints: &|_| true,
        };
        if let Some(pinned) = self.with_subject(&leaf.subject).find(|entry| entry.certificate.der == leaf.der)
        {
            return checker.check_ancestors(pinned, &[&leaf]);
        }
        // webpki compares names byte by byte, so give each anchor the exact issuer encoding of the
        // certificate that it issued.
        let mut spellings: Vec<_> = sent.iter().chain([&leaf]).collect();
        spellings.sort_by_key(|issued| &issued.encoded_issuer);
        spellings.dedup_by_key(|issued| &issued.encoded_issuer);
        let (entries, anchors): (Vec<_>, Vec<_>) = spellings
            .into_iter()
            .flat_map(|issued| {
                self.with_subject(&issued.issuer).map(move |entry| (entry, anchor(issued, entry)))
            })
            .unzip();
        let end_entity = EndEntityCert::try_from(&leaf.der).map_err(|_| CertDefect::Malformed)?;
        let usage =
            if params.role == Role::Client { KeyUsage::client_auth() } else { KeyUsage::server_auth() };
        let rejected = RefCell::new(None);
        let accept = |path: &VerifiedPath<'_>| {
            let index = anchors.iter().position(|anchor| std::ptr::eq(anchor, path.anchor()));
            let entry = entries[index.ok_or(webpki::Error::UnknownIssuer)?];
            let used: Vec<_> = path.intermediate_certificates().map(webpki::Cert::der).collect();
            let obeys = |constraints: &[u8]| {
                let anchor =
                    [TrustAnchor { name_constraints: Some(constraints.into()), ..path.anchor().clone() }];
                end_entity
                    .verify_for_usage(ALGORITHMS.all, &anchor, &used, params.now, usage, None, None)
                    .is_ok()
            };
            PathChecker { satisfies_constraints: &obeys, ..checker }.check_path(&leaf, &used, entry).map_err(
                |rejection| {
                    rejected.borrow_mut().get_or_insert(rejection);
                    // Let webpki try the next path.
                    webpki::Error::UnknownIssuer
                },
            )
        };
        end_entity
            .verify_for_usage(ALGORITHMS.all, &anchors, intermediates, params.now, usage, None, Some(&accept))
            .map(drop)
            .map_err(|error| {
                rejected.take().unwrap_or_else(|| self.to_rejection(error, &leaf, &sent, params.role))
            })
    }

    /// Checks that an entry can be used to accept a connection, either as a CA or as a pinned peer
    /// certificate.
    pub(crate) fn check_entry(&self, entry: &Entry, params: VerifyParams<'_>) -> Result<(), Rejection> {
        let (certificate, now) = (&entry.certificate, params.seconds());
        if !entry.is_ca() {
            certificate.check_as_end_entity(params.role, now)?;
        } else if signature::is_supported_key(&certificate.key) {
            let outcome = certificate.check_as_issuer(&[], entry.issuers.is_empty(), params.role, now);
            outcome.map_err(|rejection| rejection.defect().clone())?;
        } else {
            return Err(CertDefect::UnsupportedKey.into());
        }
        // For a CA, the first element is a placeholder for a certificate that it issued, so that the CA
        // counts towards path length limits.
        let path = vec![certificate; 1 + usize::from(entry.is_ca())];
        PathChecker { authorities: self, params, peer_intermediates: &[], satisfies_constraints: &|_| true }
            .check_ancestors(entry, &path)
    }

    /// Converts webpki's error for a chain without a valid path to a `Rejection`.
    fn to_rejection(
        &self,
        error: webpki::Error,
        leaf: &ParsedCert,
        sent: &[ParsedCert],
        role: Role,
    ) -> Rejection {
        use webpki::Error as E;
        let seconds = |time: UnixTime| time.as_secs().cast_signed();
        let defect = match error {
            E::CertExpired { not_after, .. } => CertDefect::Expired(seconds(not_after)),
            E::CertNotValidYet { not_before, .. } => CertDefect::NotYetValid(seconds(not_before)),
            E::RequiredEkuNotFoundContext(_) | E::EmptyEkuExtension => CertDefect::WrongPurpose(role),
            E::EndEntityUsedAsCa => CertDefect::NotCa,
            E::PathLenConstraintViolated => CertDefect::PathTooLong,
            E::UnsupportedCriticalExtension => CertDefect::CriticalExtension,
            E::NameConstraintViolation => return CertDefect::NameConstraint.into(),
            E::CaUsedAsEndEntity if !leaf.is_self_signed() => return CertDefect::IsCa.into(),
            E::MaximumPathDepthExceeded
            | E::MaximumPathBuildCallsExceeded
            | E::MaximumSignatureChecksExceeded
            | E::MaximumNameConstraintComparisonsExceeded => return CertDefect::TooComplex.into(),
            _ => return self.untrusted_rejection(leaf, sent),
        };
        Rejection::Issuer { issuer: "an intermediate certificate".to_owned(), defect }
    }

    fn untrusted_rejection(&self, leaf: &ParsedCert, sent: &[ParsedCert]) -> Rejection {
        let known = sent.iter().chain([leaf]).flat_map(|below| self.with_subject(&below.issuer));
        let mut issuers = sent.iter().chain(known.map(|entry| &entry.certificate));
        if let Some(issuer) = issuers.find(|issuer| !signature::is_supported_key(&issuer.key)) {
            return issuer.issuer_rejection(CertDefect::UnsupportedKey);
        }
        let mut issued = sent.iter().chain([leaf]).filter(|cert| !cert.is_self_signed());
        if let Some(algorithm) = issued.find_map(|cert| signature::unsupported_algorithm(&cert.der)) {
            return CertDefect::UnsupportedAlgorithm(algorithm).into();
        }
        Rejection::Leaf(match self.with_subject(&leaf.subject).next() {
            Some(_) => CertDefect::Replaced,
            None if leaf.is_self_signed() => CertDefect::SelfSigned,
            None => CertDefect::Untrusted,
        })
    }
}

impl VerifyParams<'_> {
    pub(crate) fn seconds(&self) -> i64 {
        self.now.as_secs().cast_signed()
    }
}

impl<'a> PathChecker<'a> {
    /// Checks each issuer of a path whose signatures webpki has verified.
    fn check_path(
        &self,
        leaf: &'a ParsedCert,
        used: &[CertificateDer<'_>],
        entry: &'a Entry,
    ) -> Result<(), Rejection> {
        let mut path = vec![leaf];
        for der in used {
            let issuer =
                self.peer_intermediates.iter().find(|sent| sent.der == *der).ok_or(CertDefect::Malformed)?;
            self.check_link(&path, issuer, false)?;
            path.push(issuer);
        }
        self.check_trusted_issuer(entry, &path)
    }

    /// Checks an entry as the next issuer of `path`, and then checks the entry's own issuers.
    fn check_trusted_issuer(&self, entry: &'a Entry, path: &[&'a ParsedCert]) -> Result<(), Rejection> {
        let issuer = &entry.certificate;
        self.check_link(path, issuer, entry.issuers.is_empty())?;
        if !issuer.host_constraints.as_deref().is_none_or(self.satisfies_constraints) {
            return Err(CertDefect::NameConstraint.into());
        }
        self.check_ancestors(entry, &[path, &[issuer]].concat())
    }

    /// Checks the issuers of `entry`, which is the last certificate in `path`. One valid chain of issuers is
    /// sufficient.
    fn check_ancestors(&self, entry: &Entry, path: &[&'a ParsedCert]) -> Result<(), Rejection> {
        let is_new = |other: &ParsedCert| {
            !path.iter().any(|cert| cert.subject == other.subject && cert.key == other.key)
        };
        let issuers = entry.issuers.iter().map(|index| &self.authorities.entries[*index]);
        let mut rejected = None;
        for issuer in issuers.filter(|issuer| is_new(&issuer.certificate)) {
            let Err(rejection) = self.check_trusted_issuer(issuer, path) else { return Ok(()) };
            rejected.get_or_insert(rejection);
        }
        rejected.map_or(Ok(()), Err)?;
        // An entry's issuers may be missing from the CA file, but their CRLs can still revoke the entry. If
        // the peer sent those issuers, they are checked for revocation too.
        let (top, crls) = (&entry.certificate, self.params.crls);
        let is_revoked = match top.is_self_signed() {
            true => crls.is_revoked(top, Some(&top.key)),
            false => self
                .peer_intermediates
                .iter()
                .filter(|sent| is_new(sent))
                .chain([top])
                .any(|cert| crls.is_revoked(cert, None)),
        };
        if is_revoked { Err(CertDefect::Revoked.into()) } else { Ok(()) }
    }

    fn check_link(&self, path: &[&ParsedCert], issuer: &ParsedCert, is_top: bool) -> Result<(), Rejection> {
        if path.last().is_some_and(|issued| self.params.crls.is_revoked(issued, Some(&issuer.key))) {
            return Err(CertDefect::Revoked.into());
        }
        issuer.check_as_issuer(path, is_top, self.params.role, self.params.seconds())
    }
}

fn anchor<'a>(issued: &'a ParsedCert, entry: &'a Entry) -> TrustAnchor<'a> {
    let content = |encoded| Element::split(encoded).map_or(&[][..], |(element, _)| element.content).into();
    TrustAnchor {
        subject: content(&issued.encoded_issuer),
        subject_public_key_info: content(&entry.certificate.key),
        name_constraints: None,
    }
}
