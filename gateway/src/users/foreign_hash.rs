//! Recognises the password hashes of other programs, so that an import does not take one for a password.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};

/// The ids of the modular crypt format, as in `$2b$`, that are not named after their function.
const CRYPT_IDS: [&str; 19] =
    ["1", "2", "2a", "2b", "2x", "2y", "3", "4", "5", "6", "7", "8", "9", "y", "gy", "apr1", "p", "h", "s"];
/// The starts of the labels that name a hash function or an encryption.
const FUNCTIONS: [&str; 13] = [
    "argon2", "bcrypt", "crypt", "enc", "md5", "mqxr", "pbkdf2", "scram", "scrypt", "sha", "smd5", "ssha",
    "yescrypt",
];
/// The length of the shortest hash, that of DES crypt.
const HASH_BYTES_MIN: usize = 13;
/// The sizes of MD5, SHA-1 and SHA-2 digests, and of SHA-256 and SHA-512 with RabbitMQ's salt.
const DIGEST_BYTES: [usize; 8] = [16, 20, 28, 32, 36, 48, 64, 68];

/// The evidence that text is a hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ForeignHash {
    /// It names its function, as `$2b$…`, `{SSHA}…` and `pbkdf2_sha256$…` do.
    Labelled,
    /// It has the form of a digest, which a random password can have too.
    Possible,
}

impl ForeignHash {
    /// Returns `None` for text that does not look like a hash.
    pub(crate) fn recognise(text: &str) -> Option<Self> {
        // An export may quote its values, and a locked Unix account has a ! before its hash.
        let text = text.trim().trim_matches(['"', '\'']).trim_start_matches('!');
        let label = |open: &str, close: &[char]| {
            let (label, rest) = text.strip_prefix(open)?.split_once(close)?;
            (rest.len() >= HASH_BYTES_MIN).then(|| label.to_ascii_lowercase())
        };
        let names_function = |label: &str| FUNCTIONS.iter().any(|name| label.starts_with(name));
        let crypt_id = label("$", &['$']);
        let enclosed = label("{", &['}']).or_else(|| label("<", &['>']));
        if crypt_id.as_deref().is_some_and(|id| CRYPT_IDS.contains(&id) || names_function(id))
            || enclosed.as_deref().is_some_and(names_function)
        {
            return Some(Self::Labelled);
        }
        // Ordinary words start like "sha" and "enc", so a bare label needs more evidence.
        let prefix = label("", &['$', ':', '(']).filter(|label| names_function(label));
        let has_digest = text.split(['$', ':', ',', ';', '*']).any(is_digest);
        match prefix.as_deref() {
            Some("enc" | "argon2" | "bcrypt" | "bcrypt_sha256") => Some(Self::Labelled),
            Some(_) if has_digest => Some(Self::Labelled),
            _ => (has_digest || crypt_id.is_some() || enclosed.is_some()).then_some(Self::Possible),
        }
    }
}

fn is_digest(field: &str) -> bool {
    // PostgreSQL writes md5 before the digits, and SQL dumps write 0x or \x.
    let digits = ["md5", "0x", "\\x"].iter().find_map(|prefix| field.strip_prefix(prefix)).unwrap_or(field);
    let decoded = [hex::decode(digits).ok(), STANDARD.decode(field).ok(), URL_SAFE.decode(field).ok()];
    decoded.iter().flatten().any(|bytes| DIGEST_BYTES.contains(&bytes.len()))
}
