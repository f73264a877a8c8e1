//! Negotiation of the parameters of an MQI channel.
//!
//! The server always negotiates in two rounds. Its first response carries ERROR and its own values. The
//! client resends its initial data with those values, and the second response accepts them. A first response
//! without ERROR would accept the proposal as is, and clients would ignore any values changed in it.

use bytes::{Bytes, BytesMut};
use mq_wire::{CapFlags1, CapFlags2, CapFlags3, Coding, ErrFlags1, ErrFlags2, InitialData, Writer};

use crate::client::ClientConfig;
use crate::error::{ConnectionError, PeerError};
use crate::event::ChannelTerms;
use crate::link::{CALL_OVERHEAD_BYTES, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN};
use crate::server::ServerConfig;

/// The FAP level of the unshared mode. FAP 13 and later protect passwords with an unpublished scheme.
const PLAIN_FAP_LEVEL: u8 = 12;
/// The lowest FAP level at which clients can use MQGET on a shared socket.
const SYNC_GET_FAP_LEVEL_MIN: u8 = 13;
/// The lowest FAP level that supports shared sockets.
const SHARED_FAP_LEVEL_MIN: u8 = 9;
/// The product ids of IBM's JMS and Jakarta Messaging clients in normal mode.
const JMS_PRODUCTS: [&[u8]; 2] = [b"MQJM", b"MQJJ"];
/// The lowest FAP level whose initial data includes the queue manager name and heartbeat interval. IBM's
/// client has been observed to work down to this level.
const FAP_LEVEL_MIN: u8 = 4;

/// The maximum segment size that both ends announce.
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
pub(crate) enum Shape {
    /// One conversation, in TSH segments (shape A).
    Plain {
        /// The highest FAP level offered.
        fap_level: u8,
    },
    /// Several conversations, in TSHM segments (shape B).
    Shared {
        /// Whether gets use MQGET. Otherwise they use REQUEST_MSGS.
        sync_get: bool,
        /// The highest FAP level offered.
        fap_level: u8,
        /// The maximum number of conversations.
        conversations: u32,
    },
}

impl Shape {
    /// Chooses the mode to offer. The client's first segment lists its capabilities, but not whether it will
    /// send a password, so that decision depends only on the channel and queue manager settings.
    pub(crate) fn offer(proposal: &InitialData, fap_level_max: u8, terms: &ChannelTerms, jms: bool) -> Self {
        let plain = Self::Plain { fap_level: proposal.fap_level.min(fap_level_max).min(PLAIN_FAP_LEVEL) };
        let fap_level = proposal.fap_level.min(fap_level_max);
        let wanted = u32::try_from(proposal.conv_per_socket).unwrap_or_default();
        let conversations = wanted.min(terms.conversations).min(CONVERSATIONS_MAX);
        if terms.exit_space.is_some() || conversations == 0 {
            return plain;
        }
        let sync_get = proposal.cap_flags_3.contains(CapFlags3::MULTIPLEX_SYNCGET);
        if sync_get && fap_level >= SYNC_GET_FAP_LEVEL_MIN && !terms.passwords_in_clear {
            return Self::Shared { sync_get, fap_level, conversations };
        }
        // JMS loses most features without sharing. Other clients lose little, so they stay unshared and use
        // MQGET.
        let is_jms = JMS_PRODUCTS.iter().any(|product| proposal.product_id.trimmed().starts_with(product));
        if jms && is_jms && plain.fap_level() >= SHARED_FAP_LEVEL_MIN {
            return Self::Shared { sync_get: false, fap_level: plain.fap_level(), conversations };
        }
        plain
    }

    fn fap_level(self) -> u8 {
        match self {
            Self::Plain { fap_level } | Self::Shared { fap_level, .. } => fap_level,
        }
    }

    fn conversations(self) -> u32 {
        match self {
            Self::Plain { .. } => 0,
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
pub(crate) struct Agreed {
    pub(crate) fap_level: u8,
    pub(crate) segment_bytes_max: u32,
    pub(crate) max_msg_length: u32,
    pub(crate) heartbeat_s: u32,
    /// The maximum number of conversations on a shared socket, or 0 without sharing.
    pub(crate) conversations: u32,
    /// Whether SPIREQUEST was negotiated, in which case asynchronous puts get no reply.
    pub(crate) spi: bool,
}

impl Agreed {
    pub(crate) fn is_shared(&self) -> bool {
        self.conversations != 0
    }

    /// Returns the maximum size of a call: the longest message plus its structures.
    pub(crate) fn call_bytes_max(&self) -> usize {
        self.max_msg_length as usize + CALL_OVERHEAD_BYTES
    }
}

impl From<&InitialData> for Agreed {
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
        return Err(refuse("FAP level", FAP_LEVEL_MIN, proposal.fap_level));
    }
    if proposal.max_transmission_size < SEGMENT_BYTES_MIN {
        return Err(refuse("MaxTransmissionSize", SEGMENT_BYTES_MIN, proposal.max_transmission_size));
    }
    Ok(())
}

/// Builds the server's first response. It has the proposal's length, and echoes unknown fields unchanged.
pub(crate) fn first_answer(
    proposal: &InitialData,
    config: &ServerConfig,
    terms: &ChannelTerms,
    jms: bool,
) -> InitialData {
    let shape = Shape::offer(proposal, config.fap_level_max, terms, jms);
    let cap_3 = shape.cap_flags_3();
    let mut answer = InitialData {
        fap_level: shape.fap_level(),
        max_transmission_size: proposal.max_transmission_size.min(config.max_transmission),
        max_msg_size: proposal.max_msg_size.min(terms.max_msg_length),
        heartbeat_interval: heartbeat(proposal.heartbeat_interval, terms.heartbeat_s),
        cap_flags_1: proposal.cap_flags_1 & CAP_1,
        ecap_flags_1: proposal.cap_flags_1 - CAP_1,
        cap_flags_2: proposal.cap_flags_2 & CAP_2,
        ecap_flags_2: proposal.cap_flags_2 - CAP_2,
        cap_flags_3: proposal.cap_flags_3 & cap_3,
        // Connection tags require a higher FAP level than ours, so clear the flag without reporting it as
        // refused.
        ecap_flags_3: proposal.cap_flags_3 - cap_3 - CapFlags3::GEN_CONNTAG_CAP,
        conv_per_socket: i32::try_from(shape.conversations()).unwrap_or_default(),
        // Echo the client's list of password protection algorithms, because its first entry must remain
        // first.
        ..proposal.clone()
    };
    let mut changed = ErrFlags1::empty();
    changed.set(ErrFlags1::FAP_LEVEL, answer.fap_level != proposal.fap_level);
    changed.set(
        ErrFlags1::MAX_TRANSMISSION_SIZE,
        answer.max_transmission_size != proposal.max_transmission_size,
    );
    changed.set(ErrFlags1::MAX_MSG_SIZE, answer.max_msg_size != proposal.max_msg_size);
    changed.set(ErrFlags1::HEARTBEAT_INTERVAL, answer.heartbeat_interval != proposal.heartbeat_interval);
    answer.err_flags_1 = changed;
    answer.err_flags_2 = refuse_compression(&mut answer);
    sign(&mut answer, config);
    answer
}

/// Checks the client's second proposal against the server's offer, and builds the response that accepts it.
pub(crate) fn second_answer(
    offer: &InitialData,
    again: &InitialData,
    config: &ServerConfig,
) -> Result<InitialData, ConnectionError> {
    check_initiator(again)?;
    let conversations = u32::try_from(again.conv_per_socket).unwrap_or_default();
    let not_above: [(&'static str, u32, u32); 4] = [
        ("FAP level", offer.fap_level.into(), again.fap_level.into()),
        ("MaxTransmissionSize", offer.max_transmission_size, again.max_transmission_size),
        ("MaxMsgSize", offer.max_msg_size, again.max_msg_size),
        ("ConvPerSocket", u32::try_from(offer.conv_per_socket).unwrap_or_default(), conversations),
    ];
    for (what, ours, theirs) in not_above {
        if theirs > ours {
            return Err(refuse(what, ours, theirs));
        }
    }
    let sync_get = conversations != 0 && offer.cap_flags_3.contains(CapFlags3::MULTIPLEX_SYNCGET);
    let fap_level_min = if sync_get { SYNC_GET_FAP_LEVEL_MIN } else { SHARED_FAP_LEVEL_MIN };
    if conversations != 0 && again.fap_level < fap_level_min {
        return Err(refuse("FAP level", fap_level_min, again.fap_level));
    }
    if sync_get && !again.cap_flags_3.contains(CapFlags3::MULTIPLEX_SYNCGET) {
        return Err(refuse("MULTIPLEX_SYNCGET", 1_u8, 0_u8));
    }
    if again.cap_flags_2.contains(CapFlags2::SPIREQUEST) && !offer.cap_flags_2.contains(CapFlags2::SPIREQUEST)
    {
        return Err(refuse("SPIREQUEST", 0_u8, 1_u8));
    }
    check_uncompressed(again)?;
    if again.channel_name != offer.channel_name {
        return Err(PeerError::OtherChannel.into());
    }
    let cap_3 = if sync_get { SHARED_CAP_3 } else { CAP_3 };
    let mut answer = InitialData {
        heartbeat_interval: heartbeat(again.heartbeat_interval, offer.heartbeat_interval),
        conv_per_socket: i32::try_from(conversations).unwrap_or_default(),
        cap_flags_1: again.cap_flags_1 & CAP_1,
        ecap_flags_1: CapFlags1::empty(),
        err_flags_1: ErrFlags1::empty(),
        cap_flags_2: again.cap_flags_2 & CAP_2,
        ecap_flags_2: CapFlags2::empty(),
        cap_flags_3: again.cap_flags_3 & cap_3,
        ecap_flags_3: CapFlags3::empty(),
        err_flags_2: ErrFlags2::empty(),
        ..again.clone()
    };
    refuse_compression(&mut answer);
    sign(&mut answer, config);
    Ok(answer)
}

/// Builds a client's first proposal.
pub(crate) fn propose(config: &ClientConfig) -> InitialData {
    InitialData {
        length: length_at(PLAIN_FAP_LEVEL),
        fap_level: PLAIN_FAP_LEVEL,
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
pub(crate) fn adopt(ours: &InitialData, theirs: &InitialData) -> Result<InitialData, ConnectionError> {
    if theirs.fap_level < FAP_LEVEL_MIN {
        return Err(refuse("FAP level", FAP_LEVEL_MIN, theirs.fap_level));
    }
    if theirs.max_transmission_size < SEGMENT_BYTES_MIN {
        return Err(refuse("MaxTransmissionSize", SEGMENT_BYTES_MIN, theirs.max_transmission_size));
    }
    if theirs.conv_per_socket > 0 {
        return Err(refuse("ConvPerSocket", 0, u32::try_from(theirs.conv_per_socket).unwrap_or_default()));
    }
    check_uncompressed(theirs)?;
    let fap_level = ours.fap_level.min(theirs.fap_level);
    Ok(InitialData {
        length: length_at(fap_level),
        fap_level,
        max_transmission_size: ours.max_transmission_size.min(theirs.max_transmission_size),
        max_msg_size: ours.max_msg_size.min(theirs.max_msg_size),
        heartbeat_interval: heartbeat(ours.heartbeat_interval, theirs.heartbeat_interval),
        cap_flags_1: ours.cap_flags_1 & theirs.cap_flags_1,
        cap_flags_2: ours.cap_flags_2 & theirs.cap_flags_2,
        cap_flags_3: ours.cap_flags_3 & theirs.cap_flags_3,
        ccsid: theirs.ccsid,
        q_mgr_id: theirs.q_mgr_id,
        ..ours.clone()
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
pub(crate) fn refuse_compression(answer: &mut InitialData) -> ErrFlags2 {
    let offers = |list: &[u8]| list.iter().any(|entry| compresses(*entry));
    let mut refused = ErrFlags2::empty();
    refused.set(ErrFlags2::HDR_COMP_LIST, offers(&answer.hdr_comp_list));
    refused.set(ErrFlags2::MSG_COMP_LIST, offers(&answer.msg_comp_list));
    let InitialData { hdr_comp_list, msg_comp_list, .. } = InitialData::default();
    (answer.hdr_comp_list, answer.msg_comp_list) = (hdr_comp_list, msg_comp_list);
    // MQ's own key reset uses renegotiation, which is not supported.
    answer.ssl_key_reset = 0;
    refused
}

/// Returns the compression that initial data selects, if any: the first entry of a list.
pub(crate) fn compression(id: &InitialData) -> Option<u8> {
    [id.hdr_comp_list[0], id.msg_comp_list[0]].into_iter().find(|entry| compresses(*entry))
}

/// Returns `true` unless the entry is 0 (MQCOMPRESS_NONE) or 0xFF (unused).
fn compresses(entry: u8) -> bool {
    !matches!(entry, 0 | 0xFF)
}

fn check_uncompressed(id: &InitialData) -> Result<(), ConnectionError> {
    compression(id).map_or(Ok(()), |theirs| Err(refuse("compression", 0, theirs)))
}

/// Returns the larger interval, or 0 if either end has disabled heartbeats.
fn heartbeat(ours: u32, theirs: u32) -> u32 {
    if ours == 0 || theirs == 0 { 0 } else { ours.max(theirs) }
}

/// Fills in the fields that identify the server.
fn sign(answer: &mut InitialData, config: &ServerConfig) {
    answer.random = config.random;
    answer.q_mgr_name = config.qmgr_name;
    answer.q_mgr_id = config.qmgr_id;
    answer.product_id = config.product_id;
    answer.efl_length = 0;
}

/// Returns the length of the initial data that a client sends at `fap_level`.
fn length_at(fap_level: u8) -> usize {
    match fap_level {
        ..=8 => 128,
        9 => 160,
        _ => 208,
    }
}

fn refuse(what: &'static str, ours: impl Into<i64>, theirs: impl Into<i64>) -> ConnectionError {
    ConnectionError::Negotiation { what, ours: ours.into(), theirs: theirs.into() }
}

const _: () = assert!(MAX_TRANSMISSION_SIZE <= SEGMENT_BYTES_MAX);

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first proposal of IBM's Java client.
    fn java() -> InitialData {
        InitialData {
            fap_level: 17,
            cap_flags_1: CAP_1,
            cap_flags_3: SHARED_CAP_3,
            conv_per_socket: 10,
            ..InitialData::default()
        }
    }

    #[test]
    fn only_implemented_options_are_agreed() {
        let everything = InitialData {
            cap_flags_1: CapFlags1::all(),
            cap_flags_2: CapFlags2::all(),
            cap_flags_3: CapFlags3::all(),
            hdr_comp_list: [8, 0],
            msg_comp_list: [2; 16],
            ssl_key_reset: 1,
            max_transmission_size: MAX_TRANSMISSION_SIZE,
            ..java()
        };
        let config = ServerConfig::new(mq_wire::QMgrName::BLANK, mq_wire::Chars::BLANK);
        let offer = first_answer(&everything, &config, &ChannelTerms::default(), false);
        assert_eq!(
            (offer.cap_flags_1.bits(), offer.cap_flags_2.bits(), offer.cap_flags_3.bits()),
            (0x26, 0x40, 0x08)
        );
        assert_eq!((offer.err_flags_2.bits(), compression(&offer), offer.ssl_key_reset), (3, None, 0));
        assert!(second_answer(&offer, &offer, &config).unwrap().err_flags_2.is_empty());
        let insists = InitialData { msg_comp_list: [2; 16], ..offer.clone() };
        assert_eq!(second_answer(&offer, &insists, &config), Err(refuse("compression", 0, 2)));
        let imposes = InitialData { conv_per_socket: 0, ..insists };
        assert_eq!(adopt(&offer, &imposes), Err(refuse("compression", 0, 2)));
    }

    #[test]
    fn channel_and_first_segment_decide_about_the_shape() {
        let check = |proposal: InitialData, fap_level_max, terms: ChannelTerms, fap_level, conversations| {
            let shape = Shape::offer(&proposal, fap_level_max, &terms, false);
            assert_eq!((shape.fap_level(), shape.conversations()), (fap_level, conversations), "{terms:?}");
            let gets = shape.cap_flags_3().contains(CapFlags3::MULTIPLEX_SYNCGET);
            assert_eq!(gets, conversations != 0);
        };
        let terms = ChannelTerms::default();
        check(java(), 14, terms, 14, 10);
        check(java(), 13, terms, 13, 10);
        check(java(), 12, terms, 12, 0);
        check(java(), 14, ChannelTerms { conversations: 1, ..terms }, 14, 1);
        check(java(), 14, ChannelTerms { conversations: u32::MAX, ..terms }, 14, 10);
        check(java(), 14, ChannelTerms { conversations: 0, ..terms }, 12, 0);
        check(java(), 14, ChannelTerms { passwords_in_clear: true, ..terms }, 12, 0);
        check(InitialData { conv_per_socket: 0, ..java() }, 14, terms, 12, 0);
        check(InitialData { conv_per_socket: -1, ..java() }, 14, terms, 12, 0);
        check(InitialData { conv_per_socket: i32::MAX, ..java() }, 14, terms, 14, 10);
        check(InitialData { fap_level: 12, ..java() }, 14, terms, 12, 0);
        check(InitialData { fap_level: 13, ..java() }, 14, terms, 13, 10);
        check(InitialData { fap_level: 4, ..java() }, 14, terms, 4, 0);
        check(InitialData { cap_flags_3: CAP_3, ..java() }, 14, terms, 12, 0);
        let many = ChannelTerms { conversations: u32::MAX, ..terms };
        check(InitialData { conv_per_socket: i32::MAX, ..java() }, 14, many, 14, CONVERSATIONS_MAX);
    }
}
