//! A small certificate authority for trials and tests. Keys are ECDSA P-256.

mod renewal;

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams,
    SerialNumber,
};
use time::{Duration, OffsetDateTime};

use crate::Files;
use crate::rejection::Role;
use crate::served::CA_FILE;
#[doc(hidden)]
pub use renewal::{RenewError, is_trial_certificate, renew};

/// The organization in every subject.
pub const ORGANIZATION: &str = "mqe-gateway trial";
/// The validity period of trial certificates, in days.
pub const DAYS: i64 = 365;
/// The validity period of a CA whose key is kept, in years. It is meant to outlast the devices that trust it.
#[doc(hidden)]
pub const CA_YEARS: i64 = 20;
const CA_NAME: &str = "mqe-gateway trial CA";
const CA_KEY_FILE: &str = "ca.key";

/// A CA that keeps its certificate in `ca.pem` in a directory, and issues certificates into that directory.
#[derive(Debug)]
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    directory: PathBuf,
}

impl Authority {
    /// Creates the directory and a new CA, whose key is not written.
    pub fn create(directory: &Path) -> io::Result<Self> {
        Self::valid_for(directory, DAYS)
    }

    /// Creates the directory and a long-lived CA, and writes its key to `ca.key` for [`renew`].
    #[doc(hidden)]
    pub fn create_with_key_file(directory: &Path) -> io::Result<Self> {
        let authority = Self::valid_for(directory, CA_YEARS * 365 + CA_YEARS / 4)?;
        write_key(&directory.join(CA_KEY_FILE), authority.issuer.key())?;
        Ok(authority)
    }

    fn valid_for(directory: &Path, days: i64) -> io::Result<Self> {
        let params = ca_params(days)?;
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(io::Error::other)?;
        let issuer = CertifiedIssuer::self_signed(params, key).map_err(io::Error::other)?;
        std::fs::create_dir_all(directory)?;
        let authority = Self { issuer, directory: directory.to_owned() };
        std::fs::write(authority.ca_file(), authority.issuer.pem())?;
        Ok(authority)
    }

    /// Returns the path of `ca.pem`.
    pub fn ca_file(&self) -> PathBuf {
        self.directory.join(CA_FILE)
    }

    /// Writes `server.pem` and `server.key`, valid for localhost and `hosts`.
    pub fn server(&self, hosts: &[String]) -> io::Result<Files> {
        let local = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
        self.issue("server", "localhost", [&local, hosts].concat(), DAYS)
    }

    /// Writes `NAME.pem` and `NAME.key` with the common name `NAME`.
    pub fn client(&self, name: &str) -> io::Result<Files> {
        self.issue(name, name, Vec::new(), DAYS)
    }

    /// Writes `STEM.pem` and `STEM.key`, and returns them with the CA file. A certificate with `hosts` is
    /// valid for servers as well as clients. With negative `days` it has already expired.
    pub fn issue(&self, stem: &str, common_name: &str, hosts: Vec<String>, days: i64) -> io::Result<Files> {
        let params = leaf_params(common_name, hosts, days)?;
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(io::Error::other)?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(io::Error::other)?;
        let [cert_file, key_file] =
            ["pem", "key"].map(|extension| self.directory.join(format!("{stem}.{extension}")));
        write_key(&key_file, &key)?;
        std::fs::write(&cert_file, certificate.pem())?;
        Ok(Files::default().with_identity(cert_file, key_file).with_ca(self.ca_file()))
    }

    /// Writes `crl.pem`, which revokes exactly the certificates of `revoked`, and returns its path.
    pub fn revoke(&self, revoked: &[&Files]) -> io::Result<PathBuf> {
        let now = OffsetDateTime::now_utc();
        let mut revoked_certs = Vec::new();
        for files in revoked {
            let material = files.read().and_then(|contents| contents.parse(Role::Server));
            let material = material.map_err(io::Error::other)?;
            revoked_certs.extend(material.identity.map(|identity| RevokedCertParams {
                serial_number: SerialNumber::from_slice(&identity.leaf.serial),
                revocation_time: now,
                reason_code: None,
                invalidity_date: None,
            }));
        }
        let params = CertificateRevocationListParams {
            this_update: now,
            next_update: now + Duration::days(DAYS),
            crl_number: now.unix_timestamp().cast_unsigned().into(),
            issuing_distribution_point: None,
            revoked_certs,
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let path = self.directory.join("crl.pem");
        let pem = params.signed_by(&self.issuer).and_then(|crl| crl.pem()).map_err(io::Error::other)?;
        std::fs::write(&path, pem)?;
        Ok(path)
    }
}

fn write_key(file: &Path, key: &KeyPair) -> io::Result<()> {
    let mut private = OpenOptions::new();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut private, 0o600);
    private.write(true).create(true).truncate(true);
    private.open(file)?.write_all(key.serialize_pem().as_bytes())
}

fn ca_params(days: i64) -> io::Result<CertificateParams> {
    let mut params = subject(CA_NAME, Vec::new(), days)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn leaf_params(common_name: &str, hosts: Vec<String>, days: i64) -> io::Result<CertificateParams> {
    let mut params = subject(common_name, hosts, days)?;
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if !params.subject_alt_names.is_empty() {
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    Ok(params)
}

fn subject(common_name: &str, hosts: Vec<String>, days: i64) -> io::Result<CertificateParams> {
    let mut params = CertificateParams::new(hosts).map_err(io::Error::other)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, ORGANIZATION);
    params.distinguished_name.push(DnType::CommonName, common_name);
    let now = OffsetDateTime::now_utc();
    params.not_after = now + Duration::days(days);
    // Start a day early, to allow for devices with slow clocks.
    params.not_before = now.min(params.not_after) - Duration::days(1);
    Ok(params)
}
