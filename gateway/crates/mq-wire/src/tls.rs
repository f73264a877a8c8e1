//! MQ's names for TLS parameters: cipher specs (SSLCIPH), distinguished name patterns (SSLPEER) and a
//! channel's SNI name.

mod peer_name;

use std::fmt;
use std::str::FromStr;

pub use peer_name::{PeerName, PeerNameError};

use crate::ChannelName;

/// The supported cipher specs with their IANA numbers, TLS 1.3 first.
const SUITES: [(&str, u16); 7] = [
    ("TLS_AES_128_GCM_SHA256", 0x1301),
    ("TLS_AES_256_GCM_SHA384", 0x1302),
    ("TLS_CHACHA20_POLY1305_SHA256", 0x1303),
    ("ECDHE_ECDSA_AES_128_GCM_SHA256", 0xC02B),
    ("ECDHE_ECDSA_AES_256_GCM_SHA384", 0xC02C),
    ("ECDHE_RSA_AES_128_GCM_SHA256", 0xC02F),
    ("ECDHE_RSA_AES_256_GCM_SHA384", 0xC030),
];

/// The aliases, each with its range of [`SUITES`].
const ALIASES: [(&str, usize, usize); 5] = [
    ("ANY", 0, 7),
    ("ANY_TLS12_OR_HIGHER", 0, 7),
    ("ANY_TLS12", 3, 7),
    ("ANY_TLS13", 0, 3),
    ("ANY_TLS13_OR_HIGHER", 0, 3),
];

/// A supported value of SSLCIPH: one cipher suite, or an alias for several.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CipherSpec {
    name: &'static str,
    suites: &'static [(&'static str, u16)],
}

/// An SSLCIPH value that is unknown or not supported.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "cipher spec {0:?} is not supported (nor is any with RSA key exchange, CBC, CCM, RC4, DES or no encryption); \
     use one of {names}",
    names = CipherSpec::all().map(|spec| spec.name).collect::<Vec<_>>().join(", ")
)]
pub struct CipherSpecError(String);

impl CipherSpec {
    /// `ANY_TLS12_OR_HIGHER`: every supported suite.
    pub const ANY: Self = Self { name: ALIASES[1].0, suites: &SUITES };

    fn all() -> impl Iterator<Item = Self> {
        let suites: &'static [_] = &SUITES;
        let aliases = ALIASES.into_iter().map(|(name, from, to)| Self { name, suites: &suites[from..to] });
        aliases.chain(suites.chunks(1).map(|suites| Self { name: suites[0].0, suites }))
    }

    /// Returns the cipher spec of a negotiated suite, given its IANA number.
    pub fn from_suite(suite: u16) -> Option<Self> {
        Self::all().find(|spec| spec.suites().eq([suite]))
    }

    /// Returns the IANA numbers of the suites that this cipher spec allows.
    pub fn suites(self) -> impl Iterator<Item = u16> {
        self.suites.iter().map(|(_, number)| *number)
    }

    /// Returns `true` if this cipher spec allows the suite with this IANA number.
    pub fn allows(self, suite: u16) -> bool {
        self.suites().any(|allowed| allowed == suite)
    }
}

impl FromStr for CipherSpec {
    type Err = CipherSpecError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        Self::all()
            .find(|spec| spec.name.eq_ignore_ascii_case(text))
            .ok_or_else(|| CipherSpecError(text.into()))
    }
}

impl fmt::Display for CipherSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

/// Returns the SNI name by which IBM's clients announce a channel. Routers use it to select the queue
/// manager.
pub fn sni_name(channel: ChannelName) -> String {
    let encode = |byte: u8| match byte {
        b'A'..=b'Z' | b'0'..=b'9' => char::from(byte.to_ascii_lowercase()).to_string(),
        _ => format!("{byte:02x}-"),
    };
    channel.to_string().bytes().map(encode).chain([".chl.mq.ibm.com".to_owned()]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aliases_select_suites_by_protocol_version() {
        let allowed =
            |name: &str| [0x1302, 0xC030].map(|suite| name.parse::<CipherSpec>().unwrap().allows(suite));
        assert_eq!(allowed("ANY"), [true, true]);
        assert_eq!(allowed("ANY_TLS12"), [false, true]);
        assert_eq!(allowed("any_tls13_or_higher"), [true, false]);
        assert_eq!(allowed("TLS_AES_128_GCM_SHA256"), [false, false]);
        assert_eq!(CipherSpec::from_suite(0xC030).unwrap().to_string(), "ECDHE_RSA_AES_256_GCM_SHA384");
        let refused = "TLS_RSA_WITH_AES_128_CBC_SHA256".parse::<CipherSpec>().unwrap_err().to_string();
        assert!(refused.contains("ANY_TLS12_OR_HIGHER"), "{refused}");
    }

    #[test]
    fn sni_encodes_all_but_capitals_and_digits() {
        assert_eq!(sni_name("TO.QM1_a2".parse().unwrap()), "to2e-qm15f-61-2.chl.mq.ibm.com");
    }
}
