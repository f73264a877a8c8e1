//! Test helpers that build certificates and revocation lists with arbitrary defects, and connect with them.

use std::io;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

use base64::prelude::{BASE64_STANDARD, Engine};
use mqe_tls::{Acceptor, ClientAuth, Connector, Files, Stream};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType, DnValue,
    IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SigningKey,
};
use time::{Duration, OffsetDateTime};
use x509_parser::asn1_rs::{Any, FromDer, Sequence, ToDer};

use crate::Pki;
use crate::handshakes::connect;

/// The side whose certificate is under test.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Side {
    Client,
    Server,
}

pub(crate) struct Cert {
    pub(crate) params: CertificateParams,
    pub(crate) key: KeyPair,
    pub(crate) der: Vec<u8>,
}

pub(crate) fn days(days: i64) -> OffsetDateTime {
    OffsetDateTime::now_utc() + Duration::days(days)
}

pub(crate) fn name(organization: &str, common_name: Option<DnValue>) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::OrganizationName, organization);
    common_name.into_iter().for_each(|value| name.push(DnType::CommonName, value));
    name
}

/// Returns the parameters of a certificate for localhost that is not a CA. The top bit of its serial number
/// is set.
pub(crate) fn leaf(common_name: impl Into<DnValue>) -> CertificateParams {
    static SERIAL: AtomicU64 = AtomicU64::new(0x80_0000);
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.distinguished_name = name("Example", Some(common_name.into()));
    params.serial_number = Some(SERIAL.fetch_add(1, Ordering::Relaxed).into());
    (params.not_before, params.not_after) = (days(-10), days(100));
    (params.is_ca, params.use_authority_key_identifier_extension) = (IsCa::ExplicitNoCa, true);
    params
}

pub(crate) fn ca(common_name: &str) -> CertificateParams {
    with(leaf(common_name), |params| {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.subject_alt_names.clear();
    })
}

pub(crate) fn with(
    mut params: CertificateParams,
    change: impl FnOnce(&mut CertificateParams),
) -> CertificateParams {
    change(&mut params);
    params
}

pub(crate) fn expired(params: CertificateParams) -> CertificateParams {
    with(params, |params| params.not_after = days(-2))
}

pub(crate) fn pem(label: &str, der: &[u8]) -> String {
    let lines: Vec<_> = der.chunks(48).map(|line| BASE64_STANDARD.encode(line)).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

pub(crate) fn bundle(certs: &[&Cert]) -> String {
    certs.iter().map(|cert| pem("CERTIFICATE", &cert.der)).collect()
}

impl Cert {
    pub(crate) fn new(params: CertificateParams, issuer: Option<&Self>) -> Self {
        Self::with_key(params, KeyPair::generate().unwrap(), issuer)
    }

    pub(crate) fn with_key(params: CertificateParams, key: KeyPair, issuer: Option<&Self>) -> Self {
        let signed = match issuer {
            Some(issuer) => params.signed_by(&key, &Issuer::from_params(&issuer.params, &issuer.key)),
            None => params.self_signed(&key),
        };
        Self { der: signed.unwrap().der().to_vec(), params, key }
    }

    pub(crate) fn issue(&self, params: CertificateParams) -> Self {
        Self::new(params, Some(self))
    }

    /// Returns another certificate for the same key.
    pub(crate) fn reissue(&self, params: CertificateParams, issuer: Option<&Self>) -> Self {
        Self::with_key(params, KeyPair::from_pem(&self.key.serialize_pem()).unwrap(), issuer)
    }

    /// Removes the version and the extensions, which are the first and the last field.
    pub(crate) fn into_version_1(mut self, issuer: Option<&Self>) -> Self {
        self.der = resign_as_version_1(&self.der, &issuer.unwrap_or(&self).key);
        self
    }

    pub(crate) fn crl(&self, revoked: &[&Self]) -> String {
        pem("X509 CRL", &self.crl_until(days(30), revoked))
    }

    pub(crate) fn crl_until(&self, next_update: OffsetDateTime, revoked: &[&Self]) -> Vec<u8> {
        self.crl_between(days(-5), next_update, revoked)
    }

    pub(crate) fn crl_between(
        &self,
        this_update: OffsetDateTime,
        next_update: OffsetDateTime,
        revoked: &[&Self],
    ) -> Vec<u8> {
        let entry = |cert: &&Self| RevokedCertParams {
            serial_number: cert.params.serial_number.clone().unwrap(),
            revocation_time: days(-5),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update,
            next_update,
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: revoked.iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let signer = with(self.params.clone(), |params| params.key_usages.clear());
        list.signed_by(&Issuer::new(signer, &self.key)).unwrap().der().to_vec()
    }
}

/// Returns the encoded fields of a sequence.
pub(crate) fn fields(sequence: &[u8]) -> Vec<&[u8]> {
    let (mut fields, mut rest) = (Vec::new(), Any::from_der(sequence).unwrap().1.data);
    while let Ok((after, _)) = Any::from_der(rest) {
        fields.push(&rest[..rest.len() - after.len()]);
        rest = after;
    }
    fields
}

pub(crate) fn sequence(fields: &[&[u8]]) -> Vec<u8> {
    Sequence::new(fields.concat().into()).to_der_vec().unwrap()
}

/// Converts a certificate or revocation list to version 1, and signs it again.
pub(crate) fn resign_as_version_1(signed: &[u8], key: &KeyPair) -> Vec<u8> {
    let outer = fields(signed);
    let inner = fields(outer[0]);
    let data = sequence(&inner[1..inner.len() - 1]);
    let signature = key.sign(&data).unwrap();
    sequence(&[&data, outer[1], &[3, signature.len() as u8 + 1, 0], &signature])
}

impl Pki {
    /// Returns the files for an endpoint that presents `chain` and trusts the default test CA.
    pub(crate) fn files_with_chain(&self, chain: &[&Cert]) -> Files {
        let (cert, key) =
            (self.write("own.pem", bundle(chain)), self.write("own.key", chain[0].key.serialize_pem()));
        self.server.clone().with_identity(cert, key)
    }

    /// Returns the files for an endpoint that has the default test certificate and trusts `trusted`.
    pub(crate) fn files_with_trusted(&self, trusted: &[&Cert], crls: &str) -> Files {
        let mut files = self.server.clone().with_ca(self.write("trusted.pem", bundle(trusted)));
        files.crl = (!crls.is_empty()).then(|| self.write("lists.pem", crls));
        files
    }

    /// Runs openssl in the directory, and returns its error output if it fails.
    pub(crate) fn openssl(&self, args: &str) -> io::Result<()> {
        let output = Command::new("openssl")
            .args(args.split_whitespace())
            .current_dir(&self.folder)
            .output()
            .expect("openssl must be on the PATH");
        output
            .status
            .success()
            .then_some(())
            .ok_or_else(|| io::Error::other(String::from_utf8_lossy(&output.stderr)))
    }
}

impl Side {
    pub(crate) const BOTH: [Self; 2] = [Self::Client, Self::Server];

    pub(crate) fn pair(self, presenter: Files, verifier: Files) -> (Acceptor, Connector) {
        let (server, client) =
            if self == Self::Server { (presenter, verifier) } else { (verifier, presenter) };
        (Acceptor::new(server, ClientAuth::Required).unwrap(), Connector::new(client).unwrap())
    }

    /// Connects, and returns the streams or the error, giving priority to the verifying side.
    pub(crate) async fn connect(self, pair: &(Acceptor, Connector)) -> io::Result<(Stream, Stream)> {
        let [server, client] = connect(pair, "localhost").await;
        let (verifier, presenter) = if self == Self::Server { (client, server) } else { (server, client) };
        Ok((verifier?, presenter?))
    }

    pub(crate) async fn verify(
        self,
        pki: &Pki,
        chain: &[&Cert],
        trusted: &[&Cert],
        crls: &str,
    ) -> io::Result<()> {
        self.connect(&self.pair(pki.files_with_chain(chain), pki.files_with_trusted(trusted, crls)))
            .await
            .map(drop)
    }
}
