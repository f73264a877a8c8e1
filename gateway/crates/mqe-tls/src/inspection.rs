//! Runs the handshake checks on loaded files, and decides whether they may replace the files in use.

use std::path::Path;

use rustls::pki_types::UnixTime;

use crate::authorities::{Authorities, Entry, VerifyParams};
use crate::certificate::date;
use crate::error::FileError;
use crate::files::{Files, TlsMaterial};
use crate::finding::{Finding, Severity};
use crate::identity::Identity;
use crate::parsed::ParsedCert;
use crate::rejection::{CertDefect, Rejection, Role};
use crate::revocation::Crls;
use crate::signature;

/// The number of days before a certificate expires at which warnings start.
#[doc(hidden)]
pub const EXPIRY_WARNING_DAYS: i64 = 30;
/// The maximum number of findings listed for a CA file. Further ones are only counted.
const ENTRIES_MAX: usize = 10;
/// The maximum number of CAs in a private CA file. A larger file is treated as a bundle of public CAs.
const PRIVATE_CAS_MAX: usize = 50;

/// An inspection of an endpoint's files at one point in time.
pub(crate) struct FileInspector<'a> {
    pub(crate) files: &'a Files,
    /// The role of the local endpoint.
    pub(crate) role: Role,
    pub(crate) now: UnixTime,
}

impl FileInspector<'_> {
    pub(crate) fn findings(&self, material: &TlsMaterial) -> Vec<Finding> {
        let mut findings = material.unused_findings.clone();
        if let (Some(path), Some(identity)) = (&self.files.cert, &material.identity) {
            findings.extend(self.identity_finding(path, identity, &material.crls));
        }
        if let (Some(path), Some(authorities)) = (&self.files.ca, &material.authorities) {
            findings.extend(self.authority_findings(path, authorities, &material.crls));
        }
        if let Some(path) = &self.files.crl {
            findings.extend(material.crls.findings(path, self.seconds()));
        }
        findings
    }

    /// Rejects new files that would break handshakes. Faults that the current files also have are ignored, so
    /// that an expired certificate cannot block a new revocation list.
    pub(crate) fn check_replacement(
        &self,
        current: &TlsMaterial,
        new: &TlsMaterial,
    ) -> Result<(), FileError> {
        let mut known = self.findings(current);
        // A revocation list takes effect even if it revokes the local certificate.
        if let (Some(path), Some(identity)) = (&self.files.cert, &current.identity) {
            known.extend(self.identity_finding(path, identity, &new.crls));
        }
        let is_new_fault =
            |finding: &Finding| finding.severity == Severity::Fault && !known.contains(finding);
        if let Some(fault) = self.findings(new).into_iter().find(is_new_fault) {
            return Err(FileError::invalid(&fault.file, fault.text));
        }
        if let (Some(path), Some(old), Some(identity)) = (&self.files.cert, &current.identity, &new.identity)
            && let Some(problem) = self
                .missing_names_problem(&old.leaf, &identity.leaf)
                .or_else(|| missing_issuer_problem(old, identity, new))
        {
            return Err(FileError::invalid(path, problem));
        }
        match (&self.files.ca, &current.authorities, &new.authorities) {
            (Some(path), Some(current), Some(new)) => self.check_new_authorities(path, current, new),
            _ => Ok(()),
        }
    }

    /// Returns `true` if the endpoint presents its certificate in handshakes.
    pub(crate) fn sends_certificate(&self, identity: &Identity) -> bool {
        !self.files.is_cert_optional || identity.leaf.check_usage(self.role).is_ok()
    }

    /// Returns an error message if no client that verifies the host name would accept the server's new
    /// certificate.
    fn missing_names_problem(&self, current: &ParsedCert, new: &ParsedCert) -> Option<String> {
        if self.role != Role::Server || !current.has_alternative_names {
            return None;
        }
        let remedy = "reissue it with the host names, or restart if no client checks them";
        if !new.has_alternative_names {
            return Some(format!("the certificate no longer has subject alternative names; {remedy}"));
        }
        let names = current.host_names();
        // Either certificate may have a wildcard.
        let is_shared =
            |names: &[String], other: &ParsedCert| names.iter().any(|name| other.is_for_host(name));
        let is_lost = !names.is_empty() && !is_shared(&names, new) && !is_shared(&new.host_names(), current);
        is_lost.then(|| {
            format!("the certificate is for none of the current names, such as {}; {remedy}", names[0])
        })
    }

    fn identity_finding(&self, path: &Path, identity: &Identity, crls: &Crls) -> Option<Finding> {
        let (severity, description) = self.identity_defect(identity, crls)?;
        Some(Finding::new(
            severity,
            path,
            format!("the certificate {} {description}", identity.leaf.display_name),
        ))
    }

    fn identity_defect(&self, identity: &Identity, crls: &Crls) -> Option<(Severity, String)> {
        let Identity { leaf, issuers, .. } = identity;
        if !self.sends_certificate(identity) {
            let description = "is not for clients, so outgoing connections present no certificate; if they need one, set \
                        outgoing_cert_file in [tls]";
            return Some((Severity::Note, description.to_owned()));
        }
        // The peer's trusted CAs are unknown, so verify against the issuers in the file, or else against the
        // certificate itself.
        let has_issuer = !leaf.is_self_signed() && issuers.iter().any(|issuer| leaf.is_issued_by(issuer));
        let trusted = Authorities::new(if has_issuer { issuers.clone() } else { vec![leaf.clone()] });
        let verified = trusted.verify(&leaf.der, &[], VerifyParams { crls, role: self.role, now: self.now });
        let mut signed = issuers.iter().filter(|issuer| has_issuer && !issuer.is_self_signed()).chain([leaf]);
        let obsolete = signed.find(|cert| !cert.is_self_signed() && signature::is_obsolete(&cert.der));
        let algorithm = |cert: &ParsedCert| {
            signature::unsupported_algorithm(&cert.der).map(CertDefect::UnsupportedAlgorithm)
        };
        if let Some(flaw) = obsolete.and_then(algorithm) {
            return Some((Severity::Fault, flaw.to_string()));
        }
        let limitation = match verified {
            Err(limitation)
                if matches!(
                    limitation.defect(),
                    CertDefect::UnsupportedAlgorithm(_) | CertDefect::UnsupportedKey | CertDefect::IsCa
                ) =>
            {
                Some(limitation)
            }
            Err(rejection) => return Some((Severity::Fault, rejection.to_string())),
            Ok(()) if leaf.is_self_signed() => None,
            Ok(()) => algorithm(leaf).map(Rejection::from),
        };
        if let Some(limitation) = limitation {
            let description = format!(
                "may work with other TLS implementations, but not with this one, because it {limitation}"
            );
            return Some((Severity::Note, description));
        }
        if has_issuer || leaf.is_self_signed() || issuers.is_empty() {
            return None;
        }
        // A key store may also hold unrelated root CAs that are trusted locally.
        let is_mixed_up =
            issuers.iter().any(|issuer| issuer.subject == leaf.issuer || !issuer.is_self_signed());
        let description =
            "is not signed by any other certificate in the file; replace them with its own intermediates";
        Some((if is_mixed_up { Severity::Fault } else { Severity::Note }, description.to_owned()))
    }

    fn authority_findings(&self, path: &Path, authorities: &Authorities, crls: &Crls) -> Vec<Finding> {
        let entries = authorities.entries();
        let is_useless = !entries.iter().any(|entry| self.check_entry(authorities, entry).is_ok());
        let last_expiry = entries.iter().map(|entry| entry.certificate.not_after).max();
        // A bundle of public CAs always contains expired ones, so they get only a note.
        let is_public_bundle = entries.iter().filter(|entry| entry.is_ca()).count() > PRIVATE_CAS_MAX;
        let expiry = if is_public_bundle { Severity::Note } else { Severity::Warning };
        let mut findings = Vec::new();
        for entry in entries {
            let ParsedCert { display_name, subject, not_after, .. } = &entry.certificate;
            let has_successor =
                || authorities.with_subject(subject).any(|other| other.certificate.not_after > *not_after);
            let is_due = *not_after < self.seconds() + EXPIRY_WARNING_DAYS * 86_400 && !has_successor();
            let (severity, description) = match authorities.check_entry(entry, self.peer_verify_params(crls)) {
                Err(rejection) if is_useless => (Severity::Fault, rejection.to_string()),
                Err(Rejection::Leaf(CertDefect::Expired(_))) if is_due => (
                    expiry,
                    format!("expired on {}, and admits nobody; renew or remove it", date(*not_after)),
                ),
                Err(rejection) => (Severity::Note, format!("is not used, because it {rejection}")),
                // The latest expiry is already reported as the expiry of the whole file.
                Ok(()) if is_due && Some(*not_after) != last_expiry => {
                    (expiry, format!("expires on {}; renew or remove it", date(*not_after)))
                }
                Ok(()) if entry.is_ca() && !is_public_bundle && entry.certificate.resembles_end_entity(entries.len() > 1) => (
                    Severity::Note,
                    "is marked as a CA, so its key can vouch for any name; if it belongs to one client or server, \
                     reissue it with basicConstraints=CA:FALSE"
                        .to_owned(),
                ),
                Ok(()) if entry.is_ca() => continue,
                Ok(()) => (
                    Severity::Note,
                    "is not a CA, so it admits only itself and nothing that it signed".to_owned(),
                ),
            };
            findings.push(Finding::new(
                severity,
                path,
                format!("the certificate {display_name} {description}"),
            ));
        }
        findings.sort();
        if let Some(next) = findings.get(ENTRIES_MAX).map(|next| next.severity) {
            let more = findings.drain(ENTRIES_MAX..).count();
            findings.push(Finding::new(
                next,
                path,
                format!("there are remarks on {}", user_input::count(more, "more certificate")),
            ));
        }
        findings
    }

    /// Rejects a CA file in which a working entry was replaced by an unusable certificate. Removing a CA is
    /// allowed, because that is deliberate.
    fn check_new_authorities(
        &self,
        path: &Path,
        current: &Authorities,
        new: &Authorities,
    ) -> Result<(), FileError> {
        let working = || current.entries().iter().filter(|entry| self.check_entry(current, entry).is_ok());
        for old in working() {
            let successors = new.with_subject(&old.certificate.subject).map(|entry| match old.is_ca() {
                true if entry.certificate.key == old.certificate.key && !entry.is_ca() => {
                    Err(CertDefect::NotCa.into())
                }
                _ => self.check_entry(new, entry),
            });
            if let Some(Err(rejection)) = successors.reduce(Result::or) {
                return Err(FileError::invalid(
                    path,
                    format!("the certificate {} {rejection}", old.certificate.display_name),
                ));
            }
        }
        let is_trust_point = |entry: &Entry| entry.is_ca() || entry.certificate.is_self_signed();
        if working().any(Entry::is_ca) && !new.entries().iter().any(is_trust_point) {
            let problem = "the file no longer has a CA, only certificates that one issued; put the CA's certificate \
                           there, or restart if only these are to be admitted";
            return Err(FileError::invalid(path, problem));
        }
        Ok(())
    }

    /// Checks an entry without the revocation lists, because a revocation is never a reason to refuse a file.
    fn check_entry(&self, authorities: &Authorities, entry: &Entry) -> Result<(), Rejection> {
        authorities.check_entry(entry, self.peer_verify_params(&Crls::default()))
    }

    pub(crate) fn peer_verify_params<'a>(&self, crls: &'a Crls) -> VerifyParams<'a> {
        let role = if self.role == Role::Client { Role::Server } else { Role::Client };
        VerifyParams { crls, role, now: self.now }
    }

    fn seconds(&self) -> i64 {
        self.now.as_secs().cast_signed()
    }
}

/// Returns an error message if the new certificate lacks its issuer although the current one needs an
/// intermediate.
fn missing_issuer_problem(current: &Identity, new: &Identity, material: &TlsMaterial) -> Option<String> {
    let intermediate = current.path().nth(1).filter(|issuer| !issuer.is_self_signed())?;
    let mut roots = current.issuers.iter().chain(material.trusted()).filter(|cert| cert.is_self_signed());
    if new.leaf.is_self_signed()
        || new.path().nth(1).is_some()
        || roots.any(|root| new.leaf.is_issued_by(root))
    {
        return None;
    }
    Some(match new.leaf.is_issued_by(intermediate) {
        true => format!("the file no longer has the intermediate certificate {}; append it", intermediate.display_name),
        false => "the file no longer has an intermediate certificate; append the certificate of the new issuer, even \
                  if that is a root"
            .to_owned(),
    })
}
