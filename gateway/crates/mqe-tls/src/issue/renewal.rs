//! Reissues a server certificate of the trial CA.

use std::io;
use std::path::{Path, PathBuf};

use rcgen::{Issuer, KeyPair, PublicKeyData, SerialNumber};
use time::OffsetDateTime;

use super::{CA_KEY_FILE, CA_NAME, DAYS, ORGANIZATION, ca_params, leaf_params};
use crate::certificate::date;
use crate::content::FileContent;
use crate::parsed::ParsedCert;
use crate::rejection::Role;
use crate::served::{CA_FILE, authorities_next_to, to_pem};
use crate::{Certificate, EXPIRY_WARNING_DAYS, FileError, Files};

/// The reason why a certificate cannot be renewed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RenewError {
    /// Another CA, with this name, issued the certificate.
    #[error(
        "it was issued by {0}, not by the trial CA; get a new certificate from that CA and overwrite the file"
    )]
    Foreign(String),
    /// The certificate's file also holds its key.
    #[error("its file also holds its key; put the key into a file of its own, and set key_file")]
    CombinedFile,
    /// This file lacks the CA's certificate.
    #[error("{0} is missing or does not hold the CA that issued it; put that CA's certificate back")]
    MissingCa(PathBuf),
    /// The CA's key is not at this path.
    #[error("the CA's key {0} does not exist")]
    MissingCaKey(PathBuf),
    /// The CA expires on this date, too soon for a renewal to help.
    #[error("its CA is valid only until {0}")]
    CaExpiring(String),
    /// A file is unreadable or invalid.
    #[error(transparent)]
    File(#[from] FileError),
    /// The new certificate could not be built.
    #[error("cannot sign the certificate: {0}")]
    Signing(#[from] io::Error),
}

/// Returns `true` if a trial CA issued the certificate to a server or client.
pub fn is_trial_certificate(certificate: &Certificate) -> bool {
    certificate.issuer == format!("CN={CA_NAME},O={ORGANIZATION}")
        && certificate.subject != certificate.issuer
}

/// Returns the new content of a server's certificate file, valid for its current names and `further_hosts`.
/// `ca_key` defaults to `ca.key` next to that file.
///
/// The server's key stays the same, so that one rename completes the renewal.
pub fn renew(files: &Files, ca_key: Option<&Path>, further_hosts: &[String]) -> Result<String, RenewError> {
    let incomplete = || FileError::Incomplete("a TLS server needs a certificate");
    let material = Files { ca: None, crl: None, ..files.clone() }.read()?.parse(Role::Server)?;
    let (cert_file, identity) = files.cert.as_ref().zip(material.identity).ok_or_else(incomplete)?;
    let current = Certificate::parse(&identity.leaf.der).ok_or_else(incomplete)?;
    if !is_trial_certificate(&current) {
        return Err(RenewError::Foreign(current.issuer));
    }
    let key_file = files.key.as_ref().filter(|key| key.canonicalize().ok() != cert_file.canonicalize().ok());
    let key = read_key(key_file.ok_or(RenewError::CombinedFile)?, &identity.leaf)?;

    let ca = authorities_next_to(cert_file).into_iter().find(|ca| identity.leaf.is_issued_by(ca));
    let ca = ca.ok_or_else(|| RenewError::MissingCa(cert_file.with_file_name(CA_FILE)))?;
    let ca_key = ca_key.map_or_else(|| cert_file.with_file_name(CA_KEY_FILE), Path::to_owned);
    if matches!(ca_key.try_exists(), Ok(false)) {
        return Err(RenewError::MissingCaKey(ca_key));
    }
    let now = OffsetDateTime::now_utc();
    let days = DAYS.min((ca.not_after - now.unix_timestamp()) / 86_400);
    if days <= EXPIRY_WARNING_DAYS {
        return Err(RenewError::CaExpiring(date(ca.not_after)));
    }

    let mut hosts = identity.leaf.host_names();
    for host in further_hosts {
        if !hosts.iter().any(|known| known.eq_ignore_ascii_case(host)) {
            hosts.push(host.clone());
        }
    }
    let mut params = leaf_params(&current.common_names.concat(), hosts, days)?;
    // The default serial number is derived from the key, so it would repeat.
    params.serial_number = Some(SerialNumber::from_slice(&now.unix_timestamp_nanos().to_be_bytes()));
    let issuer = Issuer::new(ca_params(days)?, read_key(&ca_key, &ca)?);
    let renewed = params.signed_by(&key, &issuer).map_err(io::Error::other)?;
    Ok([renewed.pem()].into_iter().chain(identity.issuers.iter().map(to_pem)).collect())
}

fn read_key(file: &Path, certificate: &ParsedCert) -> Result<KeyPair, FileError> {
    let content = FileContent::read(file)?;
    let mut keys = content.objects("")?.keys.into_iter().filter_map(|key| KeyPair::try_from(&key[..]).ok());
    keys.find(|key| key.subject_public_key_info() == certificate.key).ok_or_else(|| {
        content.invalid(format!("this is not the unencrypted PKCS#8 key of {}", certificate.display_name))
    })
}
