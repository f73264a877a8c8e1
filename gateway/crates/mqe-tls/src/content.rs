//! Finds the certificates, keys and revocation lists in a PEM, DER, PKCS#7 or PKCS#12 file.

use std::path::{Path, PathBuf};

use p12_keystore::Pkcs12Archive;

use crate::der::{self, Element};
use crate::error::FileError;
use crate::finding::{Finding, Severity};
use crate::pem;

/// The magic numbers of JKS and JCEKS key stores.
const JAVA_MAGIC: [[u8; 4]; 2] = [[0xFE, 0xED, 0xFE, 0xED], [0xCE; 4]];
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

/// The path and bytes of a file.
#[derive(Hash)]
pub(crate) struct FileContent {
    pub(crate) path: PathBuf,
    bytes: Vec<u8>,
}

/// The DER-encoded objects found in a file.
#[derive(Default)]
pub(crate) struct DerObjects {
    pub(crate) certificates: Vec<Vec<u8>>,
    pub(crate) keys: Vec<Vec<u8>>,
    pub(crate) has_encrypted_key: bool,
    pub(crate) crls: Vec<Vec<u8>>,
    /// Findings about the parts of the file that were skipped.
    pub(crate) findings: Vec<Finding>,
}

impl FileContent {
    pub(crate) fn read(path: &Path) -> Result<Self, FileError> {
        let bytes = user_input::read_bytes(path, user_input::Kind::CERTIFICATES);
        Ok(Self { path: path.to_owned(), bytes: bytes.map_err(|error| FileError::unreadable(path, &error))? })
    }

    pub(crate) fn invalid(&self, problem: impl ToString) -> FileError {
        FileError::invalid(&self.path, problem)
    }

    pub(crate) fn objects(&self, password: &str) -> Result<DerObjects, FileError> {
        let mut objects = DerObjects::default();
        let lossy = String::from_utf8_lossy(&self.bytes);
        let is_wide = matches!(self.bytes[..], [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..] | [0, 0, 0xFE, 0xFF, ..]);
        match user_input::decode(&self.bytes, user_input::Kind::CERTIFICATES) {
            Ok(text) if text.contains("-----BEGIN ") => {
                self.read_pem(&text, &mut objects)?;
                if is_wide && lossy.contains("-----BEGIN ") {
                    let text = "the file mixes UTF-16 with another encoding; save each part as UTF-8, and join them again";
                    objects.findings.push(Finding::new(Severity::Fault, &self.path, text));
                }
            }
            Err(error) if is_wide => return Err(FileError::unreadable(&self.path, &error)),
            _ if lossy.contains("-----BEGIN ") => self.read_pem(&lossy, &mut objects)?,
            _ => self.read_binary(password, &mut objects)?,
        }
        Ok(objects)
    }

    fn read_pem(&self, text: &str, objects: &mut DerObjects) -> Result<(), FileError> {
        let pem = pem::parse(text).map_err(|error| self.invalid(error))?;
        let mut findings = Vec::new();
        let mut report = |severity, text: String| findings.push(Finding::new(severity, &self.path, text));
        if let Some(line) = pem.stray_line {
            let remedy = "repair its BEGIN line, or convert it to PEM";
            report(
                Severity::Fault,
                format!("line {line} has data outside a PEM section, which is not read; {remedy}"),
            );
        }
        for pem::Section { line, label, der, is_encrypted } in pem.sections {
            let unread = |remedy| format!("the PEM section that starts on line {line} is not read; {remedy}");
            match label {
                _ if is_encrypted => objects.has_encrypted_key = true,
                "EC PARAMETERS" => {}
                _ if label.ends_with("PRIVATE KEY") => objects.keys.push(der),
                // A trusted certificate may carry usage restrictions, which would be lost.
                "TRUSTED CERTIFICATE" => {
                    report(
                        Severity::Fault,
                        unread("convert it to a plain certificate with `openssl x509 -clrtrust`"),
                    );
                }
                // Detect the type from the content, because Windows labels a PKCS#7 bundle as a certificate.
                "CERTIFICATE" | "X509 CERTIFICATE" | "PKCS7" | "CMS" | "X509 CRL" | "CRL" => {
                    if !objects.add_all(&der).is_empty() || der.is_empty() {
                        report(Severity::Fault, unread("it is damaged, so copy it again from its source"));
                    }
                }
                _ => report(
                    Severity::Note,
                    unread("it is not a certificate, key or revocation list, so remove it"),
                ),
            }
        }
        objects.findings.extend(findings);
        Ok(())
    }

    fn read_binary(&self, password: &str, objects: &mut DerObjects) -> Result<(), FileError> {
        let rest = objects.add_all(&self.bytes);
        if rest.len() == self.bytes.len() {
            let archive = self.archive(password)?;
            objects.certificates.extend(archive.certs.iter().map(|bag| bag.cert.as_der().to_vec()));
            objects.keys.extend(archive.keys.iter().map(|bag| bag.key.as_der().to_vec()));
        } else if !rest.iter().all(|byte| byte.is_ascii_whitespace() || *byte == 0) {
            let offset = self.bytes.len() - rest.len();
            let text =
                format!("the data after byte {offset} is not read; convert each part to PEM, and join those");
            objects.findings.push(Finding::new(Severity::Fault, &self.path, text));
        }
        Ok(())
    }

    /// Returns `true` if the file looks like PKCS#12, which starts like a PKCS#8 key but has version 3.
    fn is_pkcs12(&self) -> bool {
        self.bytes.windows(3).take(6).any(|window| window == [0x02, 0x01, 0x03])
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
            _ if self.path.extension().is_some_and(|suffix| suffix.eq_ignore_ascii_case("kdb")) => {
                self.invalid(format!(
                    "CMS key databases are not supported; convert it with `runmqakm -keydb -convert -db {from} \
                     -stashed -new_format pkcs12 -target {to} -new_pw PASSWORD`"
                ))
            }
            p12_keystore::error::Error::MacError(_) | p12_keystore::error::Error::UnpadError => {
                self.invalid("the PKCS#12 password is wrong or missing (see key_password_file or --key-password-file), or the file is damaged")
            }
            _ if !self.is_pkcs12() => self.invalid("the file is not PEM, DER or PKCS#12, or is incomplete; check that it is the right file"),
            _ => self.invalid(format!(
                "cannot read the PKCS#12 file, which is damaged or has an unsupported cipher; convert it with `openssl pkcs12 -in {from} -noenc -out all.pem`"
            )),
        })
    }
}

impl DerObjects {
    /// Adds consecutive DER values, and returns the remaining bytes from the first unrecognised value.
    fn add_all<'a>(&mut self, mut bytes: &'a [u8]) -> &'a [u8] {
        while let Some((value, rest)) = Element::split(bytes)
            && self.add(value)
        {
            bytes = rest;
        }
        bytes
    }

    fn add(&mut self, value: Element<'_>) -> bool {
        let fields = der::fields(value.raw);
        let is_time = |field: &Element<'_>| matches!(field.tag, UTC_TIME | GENERALIZED_TIME);
        match fields.iter().map(|field| field.tag).collect::<Vec<_>>()[..] {
            [der::SEQUENCE, der::SEQUENCE, der::BIT_STRING] => {
                let is_list = fields[0].children().iter().any(is_time);
                if is_list { &mut self.crls } else { &mut self.certificates }.push(value.raw.to_vec());
            }
            [der::INTEGER, _, ..] if matches!(fields[0].content, [0 | 1]) => {
                self.keys.push(value.raw.to_vec());
            }
            [der::SEQUENCE, der::OCTET_STRING] => self.has_encrypted_key = true,
            // PKCS#7 SignedData has its certificates in `[0]` and its revocation lists in `[1]`.
            [der::OBJECT_IDENTIFIER, _] => {
                for field in der::fields(fields[1].content) {
                    let objects = field.children().into_iter().map(|object| object.raw.to_vec());
                    match der::CONTEXT.iter().position(|tag| *tag == field.tag) {
                        Some(0) => self.certificates.extend(objects),
                        Some(_) => self.crls.extend(objects),
                        None => {}
                    }
                }
            }
            _ => return false,
        }
        true
    }
}
