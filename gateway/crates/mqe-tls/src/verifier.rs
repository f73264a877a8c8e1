//! The rustls certificate verifiers for clients and servers.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::authorities::{Authorities, VerifyParams};
use crate::rejection::Role;
use crate::revocation::Crls;
use crate::signature::ALGORITHMS;

/// The maximum total size of the CA hints. Java rejects a handshake message larger than 32 KiB.
const HINT_BYTES_MAX: usize = 30 << 10;

/// The host name that a server's certificate must have.
#[derive(Debug, Clone)]
pub(crate) enum HostName {
    /// The name that was sent as SNI.
    Requested,
    Fixed(ServerName<'static>),
    Any,
}

#[derive(Debug, Clone)]
pub(crate) struct ServerVerifier {
    pub(crate) authorities: Arc<Authorities>,
    pub(crate) crls: Arc<Crls>,
    pub(crate) name: HostName,
}

#[derive(Debug)]
pub(crate) struct ClientVerifier {
    authorities: Arc<Authorities>,
    crls: Arc<Crls>,
    is_mandatory: bool,
    /// The issuer names that a client uses to choose its certificate. If there are none, it may choose any.
    hints: Vec<DistinguishedName>,
}

impl ClientVerifier {
    pub(crate) fn new(authorities: Arc<Authorities>, crls: Arc<Crls>, is_mandatory: bool) -> Self {
        let names = authorities.entries().iter().map(|entry| match entry.is_ca() {
            true => &entry.certificate.encoded_subject,
            false => &entry.certificate.encoded_issuer,
        });
        let fit = names.clone().map(|name| name.len() + 2).sum::<usize>() <= HINT_BYTES_MAX;
        let hints = names.filter(|_| fit).map(|name| name.clone().into()).collect();
        Self { authorities, crls, is_mandatory, hints }
    }
}

/// Implements the methods that rustls's two verifier traits have in common.
macro_rules! handshake_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, certificate, signature, &ALGORITHMS)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, certificate, signature, &ALGORITHMS)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            ALGORITHMS.supported_schemes()
        }
    };
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.authorities.verify(
            end_entity,
            intermediates,
            VerifyParams { crls: &self.crls, role: Role::Client, now },
        )?;
        Ok(ClientCertVerified::assertion())
    }

    handshake_signatures!();
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        requested: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.authorities.verify(
            end_entity,
            intermediates,
            VerifyParams { crls: &self.crls, role: Role::Server, now },
        )?;
        match &self.name {
            HostName::Requested => verify_server_name(&ParsedCertificate::try_from(end_entity)?, requested)?,
            HostName::Fixed(name) => verify_server_name(&ParsedCertificate::try_from(end_entity)?, name)?,
            HostName::Any => {}
        }
        Ok(ServerCertVerified::assertion())
    }

    handshake_signatures!();
}
