//! Splits PEM text into sections. Unlike the readers of the TLS libraries, it reports what it cannot read.

use base64::Engine;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

pub(crate) struct Section<'a> {
    pub(crate) line: usize,
    pub(crate) label: &'a str,
    /// The decoded content. Empty if the section is encrypted.
    pub(crate) der: Vec<u8>,
    pub(crate) is_encrypted: bool,
}

#[derive(Default)]
pub(crate) struct Pem<'a> {
    pub(crate) sections: Vec<Section<'a>>,
    /// The number of the first line outside any section that looks like PEM data rather than a comment.
    pub(crate) stray_line: Option<usize>,
}

/// A malformed PEM section, identified by its first line. The error never quotes the text, which may be a
/// key.
#[derive(Debug, thiserror::Error)]
#[error("the PEM section that starts on line {0} is damaged or incomplete; copy it again from its source")]
pub(crate) struct MalformedSection(usize);

/// Parses the sections. Two markers may share a line, which happens when files without a final newline are
/// concatenated.
pub(crate) fn parse(text: &str) -> Result<Pem<'_>, MalformedSection> {
    let mut pem = Pem::default();
    let mut open: Option<(usize, &str)> = None;
    let mut body = String::new();
    for (number, mut rest) in (1..).zip(text.lines()) {
        while !rest.is_empty() {
            // Skip the indentation added by pasting into a document or YAML, and the byte order marks of
            // concatenated files.
            rest = rest.trim_start_matches(|c: char| c.is_whitespace() || c == '\u{feff}' || c == '\u{1a}');
            let Some((line, label)) = open else {
                let Some((label, after)) =
                    rest.strip_prefix("-----BEGIN ").and_then(|rest| rest.split_once("-----"))
                else {
                    pem.stray_line = pem.stray_line.or(is_stray(rest).then_some(number));
                    break;
                };
                (open, rest) = (Some((number, label)), after);
                continue;
            };
            let Some((last, marker)) = rest.split_once("-----END ") else {
                body.extend(rest.split_whitespace());
                break;
            };
            body.extend(last.split_whitespace());
            rest = marker
                .strip_prefix(label)
                .and_then(|rest| rest.strip_prefix("-----"))
                .ok_or(MalformedSection(line))?;
            let is_encrypted = label.starts_with("ENCRYPTED ") || body.starts_with("Proc-Type:4,ENCRYPTED");
            let der = if is_encrypted {
                Vec::new()
            } else {
                BASE64.decode(&body).map_err(|_| MalformedSection(line))?
            };
            pem.sections.push(Section { line, label, der, is_encrypted });
            body.clear();
            open = None;
        }
    }
    open.map_or(Ok(pem), |(line, _)| Err(MalformedSection(line)))
}

fn is_stray(line: &str) -> bool {
    let is_marker = ["BEGIN ", "END "].iter().any(|word| line.contains(word))
        && ["CERTIFICATE", "X509 CRL", "PKCS7", "PRIVATE KEY"].iter().any(|label| line.contains(label));
    // The Base64 encoding of a DER sequence of more than 127 bytes starts with `MI`.
    let is_body = line.len() >= 60 && line.starts_with("MI") && !line.trim_end().contains(' ');
    let is_binary = line.contains(|c: char| c.is_ascii_control() && !c.is_ascii_whitespace());
    is_binary || !line.starts_with('#') && (is_marker || is_body)
}
