//! Checks whether a TLS session satisfies a channel's SSLCIPH, SSLCAUTH and SSLPEER.

use std::str::FromStr;
use std::sync::Arc;

use mq_wire::tls::{CipherSpec, PeerName};
use mq_wire::{ChannelName, StatusCode, UserId};
use mqsc::{Attribute, Attributes, Keyword, Name, Namespace, ObjectKind, Refusal, Value};

use super::channels::ChannelRule;
use super::{AccessRefusal, ConnectionOrigin};
use crate::channels::ChannelInstanceId;
use crate::manager::QueueManager;
use crate::mqi::verb::ConnId;

/// The result of a TLS handshake.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TlsSession {
    /// The IANA number of the cipher suite.
    pub suite: u16,
    /// The serial number and subject of the verified certificate, or empty if none was presented.
    pub peer: String,
    /// The certificate's issuer.
    pub issuer: String,
}

/// Why a connection cannot use a channel.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TlsRefusal {
    /// The connection is in clear text.
    #[error(
        "AMQ9639: the channel has SSLCIPH({0}), but the connection does not use TLS; enable it at the other end"
    )]
    Plain(String),
    /// The handshake chose a suite that SSLCIPH does not allow.
    #[error(
        "AMQ9631: the channel has SSLCIPH({wanted}), but the connection uses {found}; set the same cipher spec at both ends"
    )]
    Cipher {
        /// The channel's cipher spec.
        wanted: CipherSpec,
        /// The negotiated cipher spec.
        found: String,
    },
    /// SSLCAUTH or SSLPEER needs a certificate.
    #[error(
        "AMQ9637: the channel requires a client certificate, but none was presented; check the other end's \
         certificate, and client_ca_file here"
    )]
    NoCertificate,
    /// The certificate does not match SSLPEER.
    #[error(
        "AMQ9636: the certificate is named {found}, which does not match SSLPEER({wanted}); use another certificate, or change SSLPEER"
    )]
    PeerName {
        /// The channel's pattern.
        wanted: String,
        /// The certificate's name.
        found: String,
    },
    /// A definition stored by an earlier release has a value that is now refused.
    #[error("AMQ9635: {0}")]
    Definition(String),
}

impl TlsRefusal {
    /// Returns the status to send to the other end.
    pub fn status(&self) -> StatusCode {
        match self {
            Self::Plain(_) | Self::Cipher { .. } | Self::Definition(_) => StatusCode::CIPHER_SPEC,
            Self::NoCertificate => StatusCode::SSL_CLIENT_CERTIFICATE,
            Self::PeerName { .. } => StatusCode::PEER_NAME,
        }
    }
}

/// Returns a channel's SSLCIPH and SSLPEER, or `None` if it does not require TLS.
pub fn tls_of_channel(channel: &Attributes) -> Result<Option<(CipherSpec, Option<PeerName>)>, TlsRefusal> {
    let Some(cipher) = parse_attribute(channel, Attribute::SSLCIPH).map_err(invalid_definition)? else {
        return Ok(None);
    };
    Ok(Some((cipher, parse_attribute(channel, Attribute::SSLPEER).map_err(invalid_definition)?)))
}

/// Checks an incoming connection against its channel. A channel without SSLCIPH accepts any.
pub fn check_tls(channel: &Attributes, session: Option<&TlsSession>) -> Result<(), TlsRefusal> {
    let Some((wanted, pattern)) = tls_of_channel(channel)? else { return Ok(()) };
    let session = session.ok_or_else(|| TlsRefusal::Plain(wanted.to_string()))?;
    if !wanted.allows(session.suite) {
        return Err(TlsRefusal::Cipher { wanted, found: session.cipher() });
    }
    if session.peer.is_empty() && (pattern.is_some() || channel.is(Attribute::SSLCAUTH, Keyword::REQUIRED)) {
        return Err(TlsRefusal::NoCertificate);
    }
    match pattern.filter(|pattern| !pattern.matches(&session.peer)) {
        Some(pattern) => {
            Err(TlsRefusal::PeerName { wanted: pattern.to_string(), found: session.peer.clone() })
        }
        None => Ok(()),
    }
}

impl TlsSession {
    fn cipher(&self) -> String {
        CipherSpec::from_suite(self.suite)
            .map_or_else(|| format!("{:#06X}", self.suite), |spec| spec.to_string())
    }

    /// Returns an attribute of DISPLAY CHSTATUS.
    pub(crate) fn status_value(&self, attribute: Attribute) -> Option<Value> {
        Some(Value::Text(match attribute {
            Attribute::SSLCIPH => self.cipher(),
            Attribute::SSLPEER => self.peer.clone(),
            Attribute::SSLCERTI => self.issuer.clone(),
            _ => return None,
        }))
    }
}

fn invalid_definition(error: impl std::error::Error) -> TlsRefusal {
    TlsRefusal::Definition(error.to_string())
}

/// Parses an attribute unless it is blank.
pub(super) fn parse_attribute<T: FromStr>(
    attributes: &Attributes,
    attribute: Attribute,
) -> Result<Option<T>, T::Err> {
    let text = attributes.text(attribute).filter(|text| !text.trim().is_empty());
    text.map(str::parse).transpose()
}

/// Refuses TLS attributes that could never be satisfied. Client-connection and other channels that never run
/// here keep any value.
pub(crate) fn check_definition(kind: ObjectKind, name: Name, attributes: &Attributes) -> Result<(), Refusal> {
    use ObjectKind::{Receiver, Requester, Sender, Server, ServerConnection, SslPeerMap};
    if !matches!(kind, Sender | Server | Receiver | Requester | ServerConnection | SslPeerMap) {
        return Ok(());
    }
    let refusal = |attribute, why| Refusal::Attribute { name, attribute, why };
    parse_attribute::<CipherSpec>(attributes, Attribute::SSLCIPH)
        .map_err(|error| refusal(Attribute::SSLCIPH, error.to_string()))?;
    for attribute in [Attribute::SSLPEER, Attribute::SSLCERTI] {
        parse_attribute::<PeerName>(attributes, attribute)
            .map_err(|error| refusal(attribute, error.to_string()))?;
    }
    Ok(())
}

impl QueueManager {
    /// Records that a connection uses TLS. Call this before its MQCONN.
    pub fn connection_secured(&mut self, conn: ConnId, session: Arc<TlsSession>) {
        self.tls_sessions.insert(conn, session);
    }

    /// Records the TLS session, if any, of a channel that this end started.
    pub fn channel_secured(&mut self, run: ChannelInstanceId, session: Option<Arc<TlsSession>>) {
        if let Some(run) = self.channels.instances.get_mut(&run) {
            run.tls = session;
        }
    }

    /// Checks the session against the channel's current definition, which may have changed since the socket
    /// was accepted.
    pub(super) fn recheck_tls(
        &self,
        user: UserId,
        origin: &ConnectionOrigin,
        session: Option<&TlsSession>,
    ) -> Result<(), Box<AccessRefusal>> {
        let Some(channel) = self.channel_attributes(origin.channel) else { return Ok(()) };
        check_tls(channel, session).map_err(|refusal| {
            origin.refusal(user, refusal.to_string(), "reconnect with the channel's TLS settings".to_owned())
        })
    }

    /// Returns whether an SSLPEERMAP record or the channel's SSLPEER names the peer's certificate. Being
    /// signed by the client CA is not enough, because that CA may also sign a fleet of devices.
    pub(super) fn has_named_certificate(
        &self,
        channel: ChannelName,
        session: Option<&TlsSession>,
        mapping: Option<&ChannelRule>,
    ) -> bool {
        let Some(session) = session.filter(|session| !session.peer.is_empty()) else { return false };
        let required = self.channel_attributes(channel).and_then(|channel| tls_of_channel(channel).ok()?);
        mapping.is_some_and(|rule| rule.kind() == ObjectKind::SslPeerMap)
            || required.and_then(|(_, pattern)| pattern).is_some_and(|pattern| pattern.matches(&session.peer))
    }

    fn channel_attributes(&self, channel: ChannelName) -> Option<&Attributes> {
        self.other_definitions
            .get(&(Namespace::Channel, Name::from(channel)))
            .map(|definition| &definition.attributes)
    }
}
