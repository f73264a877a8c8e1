//! Negotiation of the parameters of an MQI channel.
//!
//! The server always negotiates in two rounds. Its first response carries ERROR and its own values. The
//! client resends its initial data with those values, and the second response accepts them. A first response
//! without ERROR would accept the proposal as is, and clients would ignore any values changed in it.

use bytes::{Bytes, BytesMut};
use mq_wire::{CapFlags1, CapFlags2, CapFlags3, Coding, ErrFlags1, ErrFlags2, InitialData, Writer};

use crate::client::ClientConfig;
use crate::error::{ConnectionError, PeerError};
use crate::event::ServerChannelConfig;
use crate::link::{CALL_OVERHEAD_BYTES, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN};
use crate::server::ServerConfig;

/// The FAP level of the unshared mode. FAP 13 and later protect passwords with an unpublished scheme.
const UNSHARED_FAP_LEVEL: u8 = 12;
/// The lowest FAP level at which clients can use MQGET on a shared socket.
const SYNC_GET_FAP_LEVEL_MIN: u8 = 13;
/// The lowest FAP level that supports shared sockets.
const SHARED_FAP_LEVEL_MIN: u8 = 9;
/// The prefix of the product ids of all IBM clients that are written in Java.
const JAVA_PRODUCTS: &[u8] = b"MQJ";
/// The product ids of IBM's JMS and Jakarta Messaging clients in normal mode.
const JMS_PRODUCTS: [&[u8]; 2] = [b"MQJM", b"MQJJ"];
/// The lowest FAP level whose initial data includes the queue manager name and heartbeat interval. IBM's
/// client has been observed to work down to this level.
const FAP_LEVEL_MIN: u8 = 4;

/// The maximum segment size that the client proposes.
const MAX_TRANSMISSION_SIZE: u32 = 32_748;

const CAP_1: CapFlags1 =
    CapFlags1::CONVERSION_CAPABLE.union(CapFlags1::SPLIT_MESSAGE).union(CapFlags1::MQREQUEST);
/// The server's CapFlags2. SPIREQUEST lets clients reserve message ids and put without waiting for a reply.
/// Distribution lists and XA are not implemented, so they are refused.
const CAP_2: CapFlags2 = CapFlags2::SPIREQUEST;
/// The client's CapFlags2. The client never opens a distribution list, but the flag also enables version 2 of
/// MQOD and MQPMO, which it does send.
const CLIENT_CAP_2: CapFlags2 = CapFlags2::DIST_LIST_CAPABLE;
const CAP_3: CapFlags3 = CapFlags3::empty();
/// The CapFlags3 of a shared socket. Without MULTIPLEX_SYNCGET, a client uses REQUEST_MSGS instead of MQGET.
const SHARED_CAP_3: CapFlags3 = CapFlags3::MULTIPLEX_SYNCGET;

/// The protocol mode of a socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SharingMode {
    /// One conversation per socket, in TSH segments.
    Unshared {
        /// The highest FAP level offered.
        fap_level: u8,
    },
    /// Several conversations per socket, in TSHM segments.
    Shared {
        /// Whether clients retrieve messages with MQGET instead of REQUEST_MSGS.
        sync_get: bool,
        /// The highest FAP level offered.
        fap_level: u8,
        /// The maximum number of conversations.
        conversations: u32,
    },
}

impl SharingMode {
    /// Chooses the mode to offer. The client's first segment lists its capabilities, but not whether it will
    /// send a password, so that decision depends only on the channel and queue manager settings.
    pub(crate) fn offer(
        proposal: &InitialData,
        fap_level_max: u8,
        terms: &ServerChannelConfig,
        jms: bool,
    ) -> Self {
        let unshared =
            Self::Unshared { fap_level: proposal.fap_level.min(fap_level_max).min(UNSHARED_FAP_LEVEL) };
        let fap_level = proposal.fap_level.min(fap_level_max);
        let requested = u32::try_from(proposal.conv_per_socket).unwrap_or_default();
        let conversations = requested.min(terms.conversations).min(CONVERSATIONS_MAX);
        if terms.exit_space.is_some() || conversations == 0 {
            return unshared;
        }
        let is_product = |prefix: &[u8]| proposal.product_id.trimmed().starts_with(prefix);
        let is_jms = jms && JMS_PRODUCTS.into_iter().any(is_product);
        let sync_get = proposal.cap_flags_3.contains(CapFlags3::MULTIPLEX_SYNCGET);
        if sync_get && fap_level >= SYNC_GET_FAP_LEVEL_MIN && !terms.passwords_in_clear {
            // IBM MQ refuses MQGET on a socket with several conversations, so a client may never have run
            // that way. JMS gets the same refusal and uses REQUEST_MSGS. The classes for Java are tested
            // with both together, and any other client gets a socket for each conversation.
            let conversations = if is_product(JAVA_PRODUCTS) { conversations } else { 1 };
            return Self::Shared { sync_get: !is_jms || conversations == 1, fap_level, conversations };
        }
        // JMS clients lose most features without conversation sharing. Other clients lose little, so they get
        // an unshared socket and use MQGET.
        if is_jms && unshared.fap_level() >= SHARED_FAP_LEVEL_MIN {
            return Self::Shared { sync_get: false, fap_level: unshared.fap_level(), conversations };
        }
        unshared
    }

    fn fap_level(self) -> u8 {
        match self {
            Self::Unshared { fap_level } | Self::Shared { fap_level, .. } => fap_level,
        }
    }

    fn conversations(self) -> u32 {
        match self {
            Self::Unshared { .. } => 0,
            Self::Shared { conversations, .. } => conversations,
        }
    }

    fn cap_flags_3(self) -> CapFlags3 {
        match self {
            Self::Shared { sync_get: true, .. } => SHARED_CAP_3,
            _ => CAP_3,
        }
    }
}

/// The hard limit on conversations per socket, regardless of the channel and client settings, because each
/// conversation uses memory.
const CONVERSATIONS_MAX: u32 = 999;

/// The negotiated parameters of an MQI channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NegotiatedMqiParams {
    pub(crate) fap_level: u8,
    pub(crate) segment_bytes_max: u32,
    pub(crate) max_msg_length: u32,
    pub(crate) heartbeat_s: u32,
    /// The maximum number of conversations on a shared socket, or 0 without sharing.
    pub(crate) conversations: u32,
    /// Whether SPIREQUEST was negotiated, in which case asynchronous puts get no reply.
    pub(crate) spi: bool,
}

impl NegotiatedMqiParams {
    pub(crate) fn is_shared(&self) -> bool {
        self.conversations != 0
    }

    /// Returns the maximum size of a call: the longest message plus its structures.
    pub(crate) fn call_bytes_max(&self) -> usize {
        self.max_msg_length as usize + CALL_OVERHEAD_BYTES
    }
}

impl From<&InitialData> for NegotiatedMqiParams {
    fn from(id: &InitialData) -> Self {
        Self {
            fap_level: id.fap_level,
            segment_bytes_max: id.max_transmission_size,
            max_msg_length: id.max_msg_size,
            heartbeat_s: id.heartbeat_interval,
            conversations: u32::try_from(id.conv_per_socket).unwrap_or_default(),
            spi: id.cap_flags_2.contains(CapFlags2::SPIREQUEST),
        }
    }
}

/// Checks that the peer is a client, not a sender or requester channel, and meets the minimum FAP level and
/// segment size.
pub(crate) fn check_initiator(proposal: &InitialData) -> Result<(), ConnectionError> {
    if !proposal.cap_flags_1.contains(CapFlags1::MQREQUEST) {
        return Err(PeerError::NotAClient.into());
    }
    if proposal.fap_level < FAP_LEVEL_MIN {
        return Err(negotiation_error("FAP level", FAP_LEVEL_MIN, proposal.fap_level));
    }
    if proposal.max_transmission_size < SEGMENT_BYTES_MIN {
        return Err(negotiation_error(
            "MaxTransmissionSize",
            SEGMENT_BYTES_MIN,
            proposal.max_transmission_size,
        ));
    }
    Ok(())
}

/// Builds the server's first response. It has the proposal's length, and echoes unknown fields unchanged.
pub(crate) fn first_response(
    proposal: &InitialData,
    config: &ServerConfig,
    terms: &ServerChannelConfig,
    jms: bool,
) -> InitialData {
    let mode = SharingMode::offer(proposal, config.fap_level_max, terms, jms);
    let cap_3 = mode.cap_flags_3();
    let mut response = InitialData {
        fap_level: mode.fap_level(),
        max_transmission_size: proposal.max_transmission_size.min(config.max_transmission),
        max_msg_size: proposal.max_msg_size.min(terms.max_msg_length),
        heartbeat_interval: negotiate_heartbeat(proposal.heartbeat_interval, terms.heartbeat_s),
        cap_flags_1: proposal.cap_flags_1 & CAP_1,
        ecap_flags_1: proposal.cap_flags_1 - CAP_1,
        cap_flags_2: proposal.cap_flags_2 & CAP_2,
        ecap_flags_2: proposal.cap_flags_2 - CAP_2,
        cap_flags_3: proposal.cap_flags_3 & cap_3,
        // Connection tags require a higher FAP level than ours, so clear the flag without reporting it as
        // refused.
        ecap_flags_3: proposal.cap_flags_3 - cap_3 - CapFlags3::GEN_CONNTAG_CAP,
        conv_per_socket: i32::try_from(mode.conversations()).unwrap_or_default(),
        // Echo the client's list of password protection algorithms, because its first entry must remain
        // first.
        ..proposal.clone()
    };
    let mut changed = ErrFlags1::empty();
    changed.set(ErrFlags1::FAP_LEVEL, response.fap_level != proposal.fap_level);
    changed.set(
        ErrFlags1::MAX_TRANSMISSION_SIZE,
        response.max_transmission_size != proposal.max_transmission_size,
    );
    changed.set(ErrFlags1::MAX_MSG_SIZE, response.max_msg_size != proposal.max_msg_size);
    changed.set(ErrFlags1::HEARTBEAT_INTERVAL, response.heartbeat_interval != proposal.heartbeat_interval);
    response.err_flags_1 = changed;
    response.err_flags_2 = refuse_compression(&mut response);
    set_identity(&mut response, config);
    response
}

/// Checks the client's second proposal against the server's offer, and builds the response that accepts it.
pub(crate) fn second_response(
    offer: &InitialData,
    second_proposal: &InitialData,
    config: &ServerConfig,
) -> Result<InitialData, ConnectionError> {
    check_initiator(second_proposal)?;
    let conversations = u32::try_from(second_proposal.conv_per_socket).unwrap_or_default();
    let limits: [(&'static str, u32, u32); 4] = [
        ("FAP level", offer.fap_level.into(), second_proposal.fap_level.into()),
        ("MaxTransmissionSize", offer.max_transmission_size, second_proposal.max_transmission_size),
        ("MaxMsgSize", offer.max_msg_size, second_proposal.max_msg_size),
        ("ConvPerSocket", u32::try_from(offer.conv_per_socket).unwrap_or_default(), conversations),
    ];
    for (attribute, local, remote) in limits {
        if remote > local {
            return Err(negotiation_error(attribute, local, remote));
        }
    }
    let sync_get = conversations != 0 && offer.cap_flags_3.contains(CapFlags3::MULTIPLEX_SYNCGET);
    let fap_level_min = if sync_get { SYNC_GET_FAP_LEVEL_MIN } else { SHARED_FAP_LEVEL_MIN };
    if conversations != 0 && second_proposal.fap_level < fap_level_min {
        return Err(negotiation_error("FAP level", fap_level_min, second_proposal.fap_level));
    }
    if sync_get && !second_proposal.cap_flags_3.contains(CapFlags3::MULTIPLEX_SYNCGET) {
        return Err(negotiation_error("MULTIPLEX_SYNCGET", 1_u8, 0_u8));
    }
    if second_proposal.cap_flags_2.contains(CapFlags2::SPIREQUEST)
        && !offer.cap_flags_2.contains(CapFlags2::SPIREQUEST)
    {
        return Err(negotiation_error("SPIREQUEST", 0_u8, 1_u8));
    }
    check_uncompressed(second_proposal)?;
    if second_proposal.channel_name != offer.channel_name {
        return Err(PeerError::OtherChannel.into());
    }
    let cap_3 = if sync_get { SHARED_CAP_3 } else { CAP_3 };
    let mut response = InitialData {
        heartbeat_interval: negotiate_heartbeat(second_proposal.heartbeat_interval, offer.heartbeat_interval),
        conv_per_socket: i32::try_from(conversations).unwrap_or_default(),
        cap_flags_1: second_proposal.cap_flags_1 & CAP_1,
        ecap_flags_1: CapFlags1::empty(),
        err_flags_1: ErrFlags1::empty(),
        cap_flags_2: second_proposal.cap_flags_2 & CAP_2,
        ecap_flags_2: CapFlags2::empty(),
        cap_flags_3: second_proposal.cap_flags_3 & cap_3,
        ecap_flags_3: CapFlags3::empty(),
        err_flags_2: ErrFlags2::empty(),
        ..second_proposal.clone()
    };
    refuse_compression(&mut response);
    set_identity(&mut response, config);
    Ok(response)
}

/// Builds a client's first proposal.
pub(crate) fn build_proposal(config: &ClientConfig) -> InitialData {
    InitialData {
        length: initial_data_length(UNSHARED_FAP_LEVEL),
        fap_level: UNSHARED_FAP_LEVEL,
        cap_flags_1: CAP_1,
        cap_flags_2: CLIENT_CAP_2,
        max_transmission_size: MAX_TRANSMISSION_SIZE,
        max_msg_size: config.max_msg_length,
        channel_name: config.channel,
        ccsid: Coding::NATIVE.ccsid.0 as u16,
        q_mgr_name: config.qmgr_name,
        heartbeat_interval: config.heartbeat_s,
        // The number of bytes that follow this field.
        efl_length: 0x6A,
        conv_per_socket: 0,
        product_id: config.product_id,
        ..InitialData::default()
    }
}

/// Merges the server's response into the client's proposal, adopting every value that was lowered.
pub(crate) fn merge_response(
    local: &InitialData,
    remote: &InitialData,
) -> Result<InitialData, ConnectionError> {
    if remote.fap_level < FAP_LEVEL_MIN {
        return Err(negotiation_error("FAP level", FAP_LEVEL_MIN, remote.fap_level));
    }
    if remote.max_transmission_size < SEGMENT_BYTES_MIN {
        return Err(negotiation_error(
            "MaxTransmissionSize",
            SEGMENT_BYTES_MIN,
            remote.max_transmission_size,
        ));
    }
    if remote.conv_per_socket > 0 {
        return Err(negotiation_error(
            "ConvPerSocket",
            0,
            u32::try_from(remote.conv_per_socket).unwrap_or_default(),
        ));
    }
    check_uncompressed(remote)?;
    let fap_level = local.fap_level.min(remote.fap_level);
    Ok(InitialData {
        length: initial_data_length(fap_level),
        fap_level,
        max_transmission_size: local.max_transmission_size.min(remote.max_transmission_size),
        max_msg_size: local.max_msg_size.min(remote.max_msg_size),
        heartbeat_interval: negotiate_heartbeat(local.heartbeat_interval, remote.heartbeat_interval),
        cap_flags_1: local.cap_flags_1 & remote.cap_flags_1,
        cap_flags_2: local.cap_flags_2 & remote.cap_flags_2,
        cap_flags_3: local.cap_flags_3 & remote.cap_flags_3,
        ccsid: remote.ccsid,
        q_mgr_id: remote.q_mgr_id,
        ..local.clone()
    })
}

/// Encodes initial data as a segment body, and sets its CCSID field to the character set used.
pub(crate) fn encode(id: &InitialData, coding: Coding) -> Bytes {
    let mut body = BytesMut::with_capacity(InitialData::WHOLE);
    let ccsid = u16::try_from(coding.ccsid.0).unwrap_or_default();
    InitialData { ccsid, ..id.clone() }.encode(&mut Writer::new(&mut body, coding));
    body.freeze()
}

/// Replaces the compression lists with "none", and returns the flags of the lists that offered anything else.
/// Echoing a list would accept its first entry.
pub(crate) fn refuse_compression(response: &mut InitialData) -> ErrFlags2 {
    let offers = |list: &[u8]| list.iter().any(|entry| is_compression_method(*entry));
    let mut refused = ErrFlags2::empty();
    refused.set(ErrFlags2::HDR_COMP_LIST, offers(&response.hdr_comp_list));
    refused.set(ErrFlags2::MSG_COMP_LIST, offers(&response.msg_comp_list));
    let InitialData { hdr_comp_list, msg_comp_list, .. } = InitialData::default();
    (response.hdr_comp_list, response.msg_comp_list) = (hdr_comp_list, msg_comp_list);
    // MQ's own key reset uses renegotiation, which is not supported.
    response.ssl_key_reset = 0;
    refused
}

/// Returns the compression that initial data selects, if any: the first entry of a list.
pub(crate) fn selected_compression(id: &InitialData) -> Option<u8> {
    [id.hdr_comp_list[0], id.msg_comp_list[0]].into_iter().find(|entry| is_compression_method(*entry))
}

/// Returns `true` unless the entry is 0 (MQCOMPRESS_NONE) or 0xFF (unused).
fn is_compression_method(entry: u8) -> bool {
    !matches!(entry, 0 | 0xFF)
}

fn check_uncompressed(id: &InitialData) -> Result<(), ConnectionError> {
    selected_compression(id).map_or(Ok(()), |remote| Err(negotiation_error("compression", 0, remote)))
}

/// Returns the larger interval, or 0 if either end has disabled heartbeats.
fn negotiate_heartbeat(local: u32, remote: u32) -> u32 {
    if local == 0 || remote == 0 { 0 } else { local.max(remote) }
}

/// Fills in the fields that identify the server.
fn set_identity(response: &mut InitialData, config: &ServerConfig) {
    response.random = config.random;
    response.q_mgr_name = config.qmgr_name;
    response.q_mgr_id = config.qmgr_id;
    response.product_id = config.product_id;
    response.efl_length = 0;
}

/// Returns the length of the initial data that a client sends at `fap_level`.
fn initial_data_length(fap_level: u8) -> usize {
    match fap_level {
        ..=8 => 128,
        9 => 160,
        _ => 208,
    }
}

fn negotiation_error(
    attribute: &'static str,
    local: impl Into<i64>,
    remote: impl Into<i64>,
) -> ConnectionError {
    ConnectionError::Negotiation { what: attribute, ours: local.into(), theirs: remote.into() }
}

const _: () = assert!(MAX_TRANSMISSION_SIZE <= SEGMENT_BYTES_MAX);

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first proposal of IBM's Java client.
    fn java_proposal() -> InitialData {
        InitialData {
            fap_level: 17,
            cap_flags_1: CAP_1,
            cap_flags_3: SHARED_CAP_3,
            conv_per_socket: 10,
            product_id: mq_wire::Chars::truncated("MQJB09040100"),
            ..InitialData::default()
        }
    }

    #[test]
    fn negotiates_only_implemented_options() {
        let everything = InitialData {
            cap_flags_1: CapFlags1::all(),
            cap_flags_2: CapFlags2::all(),
            cap_flags_3: CapFlags3::all(),
            hdr_comp_list: [8, 0],
            msg_comp_list: [2; 16],
            ssl_key_reset: 1,
            max_transmission_size: MAX_TRANSMISSION_SIZE,
            ..java_proposal()
        };
        let config = ServerConfig::new(mq_wire::QMgrName::BLANK, mq_wire::Chars::BLANK);
        let offer = first_response(&everything, &config, &ServerChannelConfig::default(), false);
        assert_eq!(
            (offer.cap_flags_1.bits(), offer.cap_flags_2.bits(), offer.cap_flags_3.bits()),
            (0x26, 0x40, 0x08)
        );
        assert_eq!(
            (offer.err_flags_2.bits(), selected_compression(&offer), offer.ssl_key_reset),
            (3, None, 0)
        );
        assert!(second_response(&offer, &offer, &config).unwrap().err_flags_2.is_empty());
        let compressed_proposal = InitialData { msg_comp_list: [2; 16], ..offer.clone() };
        assert_eq!(
            second_response(&offer, &compressed_proposal, &config),
            Err(negotiation_error("compression", 0, 2))
        );
        let compressed_response = InitialData { conv_per_socket: 0, ..compressed_proposal };
        assert_eq!(merge_response(&offer, &compressed_response), Err(negotiation_error("compression", 0, 2)));
    }

    #[test]
    fn only_base_java_gets_on_socket_with_several_conversations() {
        let check = |product, channel_max, sync_get, conversations| {
            let proposal = InitialData { product_id: mq_wire::Chars::truncated(product), ..java_proposal() };
            let terms = ServerChannelConfig { conversations: channel_max, ..ServerChannelConfig::default() };
            let expected = SharingMode::Shared { sync_get, fap_level: 14, conversations };
            assert_eq!(SharingMode::offer(&proposal, 14, &terms, true), expected, "{product}");
        };
        check("MQJB09040100", 10, true, 10);
        check("MQJM09040100", 10, false, 10);
        check("MQJJ09040100", 5, false, 5);
        check("MQJM09040100", 1, true, 1);
        check("MQCC09040100", 10, true, 1);
        check("MQNM09040100", 10, true, 1);
    }

    #[test]
    fn channel_and_proposal_determine_sharing_mode() {
        let check =
            |proposal: InitialData, fap_level_max, terms: ServerChannelConfig, fap_level, conversations| {
                let mode = SharingMode::offer(&proposal, fap_level_max, &terms, false);
                assert_eq!((mode.fap_level(), mode.conversations()), (fap_level, conversations), "{terms:?}");
                let gets = mode.cap_flags_3().contains(CapFlags3::MULTIPLEX_SYNCGET);
                assert_eq!(gets, conversations != 0);
            };
        let terms = ServerChannelConfig::default();
        check(java_proposal(), 14, terms, 14, 10);
        check(java_proposal(), 13, terms, 13, 10);
        check(java_proposal(), 12, terms, 12, 0);
        check(java_proposal(), 14, ServerChannelConfig { conversations: 1, ..terms }, 14, 1);
        check(java_proposal(), 14, ServerChannelConfig { conversations: u32::MAX, ..terms }, 14, 10);
        check(java_proposal(), 14, ServerChannelConfig { conversations: 0, ..terms }, 12, 0);
        check(java_proposal(), 14, ServerChannelConfig { passwords_in_clear: true, ..terms }, 12, 0);
        check(InitialData { conv_per_socket: 0, ..java_proposal() }, 14, terms, 12, 0);
        check(InitialData { conv_per_socket: -1, ..java_proposal() }, 14, terms, 12, 0);
        check(InitialData { conv_per_socket: i32::MAX, ..java_proposal() }, 14, terms, 14, 10);
        check(InitialData { fap_level: 12, ..java_proposal() }, 14, terms, 12, 0);
        check(InitialData { fap_level: 13, ..java_proposal() }, 14, terms, 13, 10);
        check(InitialData { fap_level: 4, ..java_proposal() }, 14, terms, 4, 0);
        check(InitialData { cap_flags_3: CAP_3, ..java_proposal() }, 14, terms, 12, 0);
        let many = ServerChannelConfig { conversations: u32::MAX, ..terms };
        check(InitialData { conv_per_socket: i32::MAX, ..java_proposal() }, 14, many, 14, CONVERSATIONS_MAX);
    }
}
