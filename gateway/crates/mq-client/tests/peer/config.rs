//! The configuration of the scripted peer: its negotiable options and the limits that it announces.

use crate::coding::Coding;

#[derive(Clone, Debug)]
pub(crate) struct PeerConfig {
    pub(crate) coding: Coding,
    pub(crate) fap: u8,
    /// The channel's SHARECNV. 0 disables sharing, so plain TSH is used.
    pub(crate) conversations: u32,
    /// Whether the peer accepts SPIREQUEST, so that asynchronous puts get no reply.
    pub(crate) spi: bool,
    pub(crate) transmission_bytes_max: u32,
    pub(crate) message_bytes_max: u32,
    pub(crate) heartbeat_seconds: u32,
    /// Whether the peer accepts the first proposal without a second round.
    pub(crate) accepts_first_proposal: bool,
    /// Overrides the length of the MQCONN reply's body, in bytes.
    pub(crate) connect_body_length: Option<usize>,
    /// Overrides the length of the first negotiation response, in bytes.
    pub(crate) response_bytes: Option<usize>,
}

pub(crate) const QUEUE_MANAGER: &str = "QM.PEER";
pub(crate) const CHANNEL: &str = "APP.SVRCONN";
pub(crate) const QM_ID: &str = "QM.PEER_2026-01-02_03.04.05";
pub(crate) const CONNECTION_ID: [u8; 24] = *b"AMQCQM.PEER     \x01\x02\x03\x04\x05\x06\x07\x08";

impl Default for PeerConfig {
    /// Returns a distributed queue manager with the usual defaults, but without conversation sharing.
    fn default() -> PeerConfig {
        PeerConfig {
            coding: Coding { big_endian: false, ccsid: 819 },
            fap: 12,
            conversations: 0,
            spi: false,
            transmission_bytes_max: 32748,
            message_bytes_max: 4_194_304,
            heartbeat_seconds: 300,
            accepts_first_proposal: false,
            connect_body_length: None,
            response_bytes: None,
        }
    }
}

impl PeerConfig {
    pub(crate) fn big_endian(self) -> PeerConfig {
        let coding = Coding { big_endian: true, ..self.coding };
        PeerConfig { coding, ..self }
    }

    pub(crate) fn ccsid(self, ccsid: u16) -> PeerConfig {
        let coding = Coding { ccsid, ..self.coding };
        PeerConfig { coding, ..self }
    }

    pub(crate) fn fap(self, fap: u8) -> PeerConfig {
        PeerConfig { fap, ..self }
    }

    pub(crate) fn shared(self, conversations: u32) -> PeerConfig {
        PeerConfig { conversations, ..self }
    }

    pub(crate) fn spi(self) -> PeerConfig {
        PeerConfig { spi: true, ..self }
    }

    pub(crate) fn max_segment_bytes(self, transmission_bytes_max: u32) -> PeerConfig {
        PeerConfig { transmission_bytes_max, ..self }
    }

    pub(crate) fn max_message_bytes(self, message_bytes_max: u32) -> PeerConfig {
        PeerConfig { message_bytes_max, ..self }
    }

    pub(crate) fn heartbeat(self, heartbeat_seconds: u32) -> PeerConfig {
        PeerConfig { heartbeat_seconds, ..self }
    }
}
