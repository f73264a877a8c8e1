//! Reads certificates, keys and revocation lists from PEM, DER and PKCS#12 files.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use p12_keystore::Pkcs12Archive;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;
use user_input::Kind;
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Error};

use crate::certificate::{self, Revocable};
use crate::error::FileError;

/// Leaves room for framing in a handshake message of 64 KiB.
const CHAIN_BYTES_MAX: usize = 60 << 10;
/// The magic numbers of JKS and JCEKS key stores.
const JAVA_MAGIC: [[u8; 4]; 2] = [[0xFE, 0xED, 0xFE, 0xED], [0xCE; 4]];

/// The files of one end of a connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Files {
    /// This end's certificate followed by its intermediates: PEM, DER or PKCS#12.
    pub cert: Option<PathBuf>,
    /// This end's private key. If `None`, it is read from `cert`.
    pub key: Option<PathBuf>,
    /// A file whose first line is the password of the PKCS#12 files. If `None`, the password is empty.
    pub password: Option<PathBuf>,
    /// The CAs that sign the other end's certificates. If `None`, a client trusts the system's CAs, and a server does not ask
    /// for a certificate.
    pub ca: Option<PathBuf>,
    /// Certificate revocation lists: PEM or DER.
    pub crl: Option<PathBuf>,
}

impl Files {
    /// Sets this end's certificate and key.
    pub fn with_identity(self, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        Self { cert: Some(cert.into()), key: Some(key.into()), ..self }
    }

    /// Sets the trusted CAs.
    pub fn with_ca(self, ca: impl Into<PathBuf>) -> Self {
        Self { ca: Some(ca.into()), ..self }
    }

    /// Sets the revocation lists.
    pub fn with_crl(self, crl: impl Into<PathBuf>) -> Self {
        Self { crl: Some(crl.into()), ..self }
    }

    pub(crate) fn read(&self) -> Result<Contents, FileError> {
        let read = |path: &Option<PathBuf>| path.as_deref().map(Content::read).transpose();
        let password = |path| user_input::first_line(path).map_err(|error| unreadable(path, &error));
        Ok(Contents {
            cert: read(&self.cert)?,
            key: read(&self.key)?,
            password: self.password.as_deref().map(password).transpose()?,
            ca: read(&self.ca)?,
            crl: read(&self.crl)?,
        })
    }
}

/// The bytes of all files, read together.
#[derive(Hash)]
pub(crate) struct Contents {
    cert: Option<Content>,
    key: Option<Content>,
    password: Option<String>,
    ca: Option<Content>,
    crl: Option<Content>,
}

/// The parsed and checked contents.
pub(crate) struct Material {
    pub(crate) identity: Option<Arc<CertifiedKey>>,
    pub(crate) authorities: Vec<CertificateDer<'static>>,
    pub(crate) roots: Option<Arc<RootCertStore>>,
    pub(crate) crls: Vec<CertificateRevocationListDer<'static>>,
    pub(crate) revoked: HashSet<Revocable>,
}

impl Contents {
    pub(crate) fn parse(&self) -> Result<Material, FileError> {
        let password = self.password.as_deref().unwrap_or_default();
        let identity = match (&self.cert, &self.key) {
            (Some(cert), key) => Some(identity(cert, key.as_ref().unwrap_or(cert), password)?),
            (None, Some(key)) => return Err(key.invalid("a key was given without its certificate")),
            (None, None) => None,
        };
        let (mut authorities, mut roots) = (Vec::new(), None);
        if let Some(ca) = &self.ca {
            authorities = ca.certificates(password)?;
            let mut store = RootCertStore::empty();
            for authority in &authorities {
                store.add(authority.clone()).map_err(|error| ca.invalid(format!("unusable CA: {error}")))?;
            }
            roots = Some(Arc::new(store));
        }
        let (crls, revoked) =
            self.crl.as_ref().map(|crl| crl.revocations(&authorities)).transpose()?.unwrap_or_default();
        Ok(Material { identity, authorities, roots, crls, revoked })
    }
}

fn unreadable(path: &Path, error: &user_input::ReadError) -> FileError {
    FileError::invalid(path, format!("cannot read the file: {error}"))
}

fn identity(cert: &Content, key: &Content, password: &str) -> Result<Arc<CertifiedKey>, FileError> {
    let mut chain = cert.certificates(password)?;
    let signer =
        rustls::crypto::ring::sign::any_supported_type(&key.private_key(password)?).map_err(|_| {
            key.invalid("unsupported key; use RSA with 2048 to 4096 bits, ECDSA P-256 or P-384, or Ed25519")
        })?;
    // PKCS#12 files keep their certificates in any order, and the key's own must be sent first.
    let public = signer.public_key();
    let is_own = |der: &CertificateDer<'_>| {
        certificate::parse(der).is_some_and(|parsed| Some(parsed.public_key().raw) == public.as_deref())
    };
    let own = chain.iter().position(is_own).ok_or_else(|| {
        key.invalid(format!("the key does not match the certificate in {}", cert.path.display()))
    })?;
    chain[..=own].rotate_right(1);
    // The other end would close the connection without an alert.
    if chain.iter().map(|der| der.len()).sum::<usize>() > CHAIN_BYTES_MAX {
        return Err(
            cert.invalid("the chain is larger than 60 KiB; keep only the certificate and its intermediates")
        );
    }
    Ok(Arc::new(CertifiedKey::new(chain, signer)))
}

#[derive(Hash)]
struct Content {
    path: PathBuf,
    bytes: Vec<u8>,
}

impl Content {
    fn read(path: &Path) -> Result<Self, FileError> {
        let mut bytes =
            user_input::read_bytes(path, Kind::CERTIFICATES).map_err(|error| unreadable(path, &error))?;
        // DER, PKCS#12 and other binary formats stay as they are.
        match user_input::decode(&bytes, Kind::CERTIFICATES) {
            Ok(text) if text.contains("-----BEGIN ") => {
                // Pasting into a document or YAML indents the lines.
                bytes = text.lines().flat_map(|line| [line.trim(), "\n"]).collect::<String>().into_bytes();
            }
            Err(error)
                if matches!(bytes[..], [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..] | [0, 0, 0xFE, 0xFF, ..]) =>
            {
                return Err(unreadable(path, &error));
            }
            _ => {}
        }
        Ok(Self { path: path.to_owned(), bytes })
    }

    fn invalid(&self, problem: impl ToString) -> FileError {
        FileError::invalid(&self.path, problem)
    }

    fn has(&self, text: &str) -> bool {
        self.bytes.windows(text.len()).any(|window| window == text.as_bytes())
    }

    fn is_pem(&self) -> bool {
        self.has("-----BEGIN ")
    }

    /// An archive starts like a PKCS#8 key, except that its version is 3.
    fn is_pkcs12(&self) -> bool {
        self.bytes.windows(3).take(6).any(|window| window == [0x02, 0x01, 0x03])
    }

    /// The library's error is not passed on, because it may quote a line of a key.
    fn pem_sections<T: PemObject>(&self) -> Result<Vec<T>, FileError> {
        let sections: Result<_, _> = T::pem_slice_iter(&self.bytes).collect();
        sections.map_err(|_| self.invalid("a PEM section is damaged or incomplete"))
    }

    fn certificates(&self, password: &str) -> Result<Vec<CertificateDer<'static>>, FileError> {
        let certificates = if self.is_pem() {
            self.pem_sections()?
        } else if certificate::parse(&self.bytes).is_some() {
            vec![self.bytes.clone().into()]
        } else {
            self.archive(password)?.certs.iter().map(|bag| bag.cert.as_der().to_vec().into()).collect()
        };
        if certificates.is_empty() {
            return Err(self.invalid("the file contains no certificate"));
        }
        match certificates.iter().position(|der: &CertificateDer<'_>| certificate::parse(der).is_none()) {
            Some(index) => Err(self.invalid(format!("certificate {} is not valid X.509", index + 1))),
            None => Ok(certificates),
        }
    }

    fn private_key(&self, password: &str) -> Result<PrivateKeyDer<'static>, FileError> {
        if self.has("BEGIN ENCRYPTED PRIVATE KEY") || self.has("Proc-Type: 4,ENCRYPTED") {
            return Err(self.invalid(format!(
                "encrypted PEM keys are not supported; use PKCS#12, or decrypt the key with `openssl pkey -in {} \
                 -out plain.key`",
                self.path.display()
            )));
        }
        let mut keys: Vec<PrivateKeyDer<'static>> = if self.is_pem() {
            self.pem_sections()?
        } else if certificate::parse(&self.bytes).is_some() {
            Vec::new()
        } else if let Ok(key) = PrivateKeyDer::try_from(self.bytes.as_slice())
            && !self.is_pkcs12()
        {
            vec![key.clone_key()]
        } else {
            let bags = self.archive(password)?.keys;
            bags.iter().map(|bag| PrivatePkcs8KeyDer::from(bag.key.as_der().to_vec()).into()).collect()
        };
        match (keys.pop(), keys.len()) {
            (Some(key), 0) => Ok(key),
            (Some(_), _) => Err(self.invalid("the file contains several private keys; keep only one")),
            (None, _) => Err(self.invalid("the file contains no private key; specify the key file")),
        }
    }

    fn archive(&self, password: &str) -> Result<Pkcs12Archive, FileError> {
        let (from, to) = (self.path.display(), self.path.with_extension("p12"));
        let to = to.display();
        if JAVA_MAGIC.iter().any(|magic| self.bytes.starts_with(magic)) {
            return Err(self.invalid(format!(
                "Java key stores are not supported; convert it with `keytool -importkeystore -srckeystore {from} \
                 -destkeystore {to} -deststoretype PKCS12`"
            )));
        }
        Pkcs12Archive::from_pkcs12(&self.bytes, password).map_err(|error| match error {
            _ if self.path.extension().is_some_and(|end| end.eq_ignore_ascii_case("kdb")) => {
                self.invalid(format!(
                    "CMS key databases are not supported; convert it with `runmqakm -keydb -convert -db {from} \
                     -stashed -new_format pkcs12 -target {to} -new_pw PASSWORD`"
                ))
            }
            p12_keystore::error::Error::MacError(_) | p12_keystore::error::Error::UnpadError => {
                self.invalid("the PKCS#12 password is wrong or missing (see key_password_file or --key-password-file), or the file is damaged")
            }
            _ if !self.is_pkcs12() => self.invalid("the file is not PEM, DER or PKCS#12"),
            error => self.invalid(format!(
                "cannot read the PKCS#12 file ({error}); convert it with `openssl pkcs12 -in {from} -noenc -out all.pem`"
            )),
        })
    }

    /// A list with a bad signature is refused here, because it would fail every handshake.
    fn revocations(
        &self,
        authorities: &[CertificateDer<'_>],
    ) -> Result<(Vec<CertificateRevocationListDer<'static>>, HashSet<Revocable>), FileError> {
        let crls = if self.is_pem() { self.pem_sections()? } else { vec![self.bytes.clone().into()] };
        if crls.is_empty() {
            return Err(self.invalid("the file contains no revocation list"));
        }
        let authorities: Vec<_> = authorities.iter().filter_map(|der| certificate::parse(der)).collect();
        let mut revoked = HashSet::new();
        for der in &crls {
            let der: &CertificateRevocationListDer<'_> = der;
            let (_, crl) = CertificateRevocationList::from_der(der)
                .map_err(|_| self.invalid("the file is not a certificate revocation list"))?;
            let issuer = crl.issuer().as_raw();
            let mut signers = authorities.iter().filter(|ca| ca.subject().as_raw() == issuer).peekable();
            if signers.peek().is_some()
                && signers.all(|ca| {
                    crl.verify_signature(ca.public_key()) == Err(X509Error::SignatureVerificationError)
                })
            {
                return Err(self.invalid("the revocation list is not signed by the CA that it names"));
            }
            revoked.extend(
                crl.iter_revoked_certificates().map(|entry| (issuer.into(), entry.raw_serial().into())),
            );
        }
        Ok((crls, revoked))
    }
}
