//! The certificate files of a TLS endpoint, and their parsed contents.

use std::path::PathBuf;
use std::sync::{Arc, LazyLock};

use crate::authorities::Authorities;
use crate::content::{DerObjects, FileContent};
use crate::error::FileError;
use crate::finding::{Finding, Severity};
use crate::identity::Identity;
use crate::parsed::ParsedCert;
use crate::rejection::Role;
use crate::reloading::digest;
use crate::revocation::Crls;

static SYSTEM_AUTHORITIES: LazyLock<Arc<Authorities>> = LazyLock::new(|| {
    let certificates = rustls_native_certs::load_native_certs().certs;
    Arc::new(Authorities::new(certificates.iter().filter_map(|der| ParsedCert::new(der))))
});

/// The certificate files of a TLS endpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Files {
    /// The local certificate followed by its intermediates, as PEM, DER, PKCS#7 or PKCS#12.
    pub cert: Option<PathBuf>,
    /// The local private key. If `None`, it is read from `cert`.
    pub key: Option<PathBuf>,
    /// A file whose first line is the password of the PKCS#12 files. If `None`, the password is empty.
    pub password: Option<PathBuf>,
    /// The CAs that sign peer certificates. If `None`, a client trusts the system's CAs, and a server does
    /// not request a certificate.
    pub ca: Option<PathBuf>,
    /// Certificate revocation lists: PEM or DER.
    pub crl: Option<PathBuf>,
    /// Whether a client omits its certificate if it is not valid for client authentication.
    #[doc(hidden)]
    pub is_cert_optional: bool,
}

impl Files {
    /// Sets the local certificate and key.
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

    pub(crate) fn read(&self) -> Result<RawFiles, FileError> {
        let read = |path: &Option<PathBuf>| path.as_deref().map(FileContent::read).transpose();
        let password =
            |path| user_input::first_line(path).map_err(|error| FileError::unreadable(path, &error));
        Ok(RawFiles {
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
pub(crate) struct RawFiles {
    cert: Option<FileContent>,
    key: Option<FileContent>,
    password: Option<String>,
    ca: Option<FileContent>,
    crl: Option<FileContent>,
}

/// The parsed certificates, key and revocation lists.
#[derive(Clone, Default)]
pub(crate) struct TlsMaterial {
    pub(crate) identity: Option<Arc<Identity>>,
    /// The trusted CAs, or `None` for a server without a CA file.
    pub(crate) authorities: Option<Arc<Authorities>>,
    pub(crate) crls: Arc<Crls>,
    /// Findings about the parts of the files that are not used.
    pub(crate) unused_findings: Vec<Finding>,
    crls_digest: u64,
}

impl RawFiles {
    /// Parses the files for an endpoint with the given role.
    pub(crate) fn parse(&self, role: Role) -> Result<TlsMaterial, FileError> {
        let mut material = TlsMaterial::default();
        let mut objects = |file: &FileContent| {
            let mut objects = file.objects(self.password.as_deref().unwrap_or_default())?;
            material.unused_findings.append(&mut objects.findings);
            material.unused_findings.extend(self.find_misplaced(file, &objects));
            Ok::<_, FileError>(objects)
        };
        match (&self.cert, &self.key) {
            (Some(cert), key) => {
                let in_cert = objects(cert)?;
                let chain = certificates(cert, &in_cert)?;
                let (key, in_key) = match key {
                    Some(key) if key.path != cert.path => (key, objects(key)?),
                    _ => (cert, in_cert),
                };
                material.identity =
                    Some(Arc::new(Identity::new(cert, chain, key, private_key(key, &in_key)?)?));
            }
            (None, Some(key)) => {
                return Err(key.invalid("a key was given without its certificate; specify that too"));
            }
            (None, None) => {}
        }
        material.authorities = match &self.ca {
            Some(ca) => Some(Arc::new(Authorities::new(certificates(ca, &objects(ca)?)?))),
            None => (role == Role::Client).then(|| Arc::clone(&SYSTEM_AUTHORITIES)),
        };
        if let Some(crl) = &self.crl {
            let in_crl = objects(crl)?;
            material.set_crls(crl, in_crl)?;
        }
        Ok(material)
    }

    /// Reports objects that are ignored because they are in the wrong file, such as a CRL in the CA file.
    fn find_misplaced(&self, file: &FileContent, objects: &DerObjects) -> Vec<Finding> {
        let is_same_file =
            |other: &Option<FileContent>| other.as_ref().is_some_and(|other| other.path == file.path);
        let is_key_file = is_same_file(if self.key.is_some() { &self.key } else { &self.cert });
        let cases = [
            (
                !objects.crls.is_empty() && !is_same_file(&self.crl),
                Severity::Warning,
                "its revocation lists are not applied; put them into crl_file",
            ),
            (
                !objects.certificates.is_empty() && !is_same_file(&self.cert) && !is_same_file(&self.ca),
                Severity::Note,
                "its certificates are not used; put them into the certificate file or the CA file",
            ),
            (
                (objects.has_encrypted_key || !objects.keys.is_empty()) && !is_key_file,
                Severity::Note,
                "its private key is not used here; remove it unless it is needed elsewhere",
            ),
        ];
        let found = cases.into_iter().filter(|(is_found, ..)| *is_found);
        found.map(|(_, severity, text)| Finding::new(severity, &file.path, text)).collect()
    }
}

impl TlsMaterial {
    pub(crate) fn local_chain(&self) -> impl Iterator<Item = &ParsedCert> {
        self.identity.iter().flat_map(|identity| [&identity.leaf].into_iter().chain(&identity.issuers))
    }

    pub(crate) fn trusted(&self) -> impl Iterator<Item = &ParsedCert> {
        self.authorities.iter().flat_map(|all| all.entries()).map(|entry| &entry.certificate)
    }

    /// Rereads the CRL file. Returns a copy with the new revocation lists, or `None` if the file is
    /// unchanged.
    pub(crate) fn with_changed_crls(&self, files: &Files) -> Result<Option<Self>, FileError> {
        let crl = files.crl.as_deref().map(FileContent::read).transpose()?;
        let Some(crl) = crl.filter(|crl| digest(crl) != self.crls_digest) else { return Ok(None) };
        let (mut material, mut objects) = (self.clone(), crl.objects("")?);
        material.unused_findings.append(&mut objects.findings);
        material.set_crls(&crl, objects)?;
        Ok(Some(material))
    }

    fn set_crls(&mut self, file: &FileContent, objects: DerObjects) -> Result<(), FileError> {
        if objects.crls.is_empty() {
            return Err(
                file.invalid("the file contains no revocation list; use the CRL that the CA publishes")
            );
        }
        let authorities = self.authorities.clone().unwrap_or_default();
        self.crls = Arc::new(Crls::new(&file.path, objects.crls, &authorities)?);
        self.crls_digest = digest(file);
        Ok(())
    }
}

fn certificates(file: &FileContent, objects: &DerObjects) -> Result<Vec<ParsedCert>, FileError> {
    if objects.certificates.is_empty() {
        return Err(file.invalid(
            "the file contains no certificate; it needs a PEM section BEGIN CERTIFICATE, and not a request, a key or a \
             TRUSTED CERTIFICATE",
        ));
    }
    let parse = |(number, der): (usize, &Vec<u8>)| {
        ParsedCert::new(der)
            .ok_or_else(|| file.invalid(format!("certificate {number} is not valid X.509; replace it")))
    };
    (1..).zip(&objects.certificates).map(parse).collect()
}

fn private_key<'a>(file: &FileContent, objects: &'a DerObjects) -> Result<&'a [u8], FileError> {
    match &objects.keys[..] {
        _ if objects.has_encrypted_key => Err(file.invalid(format!(
            "encrypted PEM keys are not supported; use PKCS#12, or decrypt the key with `openssl pkey -in {} -out \
             plain.key`",
            file.path.display()
        ))),
        [key] => Ok(key),
        [] => Err(file.invalid("the file contains no private key; specify the key file")),
        _ => Err(file.invalid("the file contains several private keys; keep only one")),
    }
}
