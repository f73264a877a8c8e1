//! Negotiation of the parameters of a message channel.

use mq_wire::{
    ByteOrder, CapFlags1, CapFlags2, CapFlags3, Ccsid, ChannelName, Chars, ErrFlags1, InitialData, Mqxqh,
    Msh, QMgrName, SegmentKind,
};

use super::error::{MessageError, WRAP};
use crate::link::SEGMENT_BYTES_MIN;
use crate::negotiate::{refuse_compression, selected_compression};

/// The highest supported FAP level, which the sender in a public packet capture uses.
const FAP_LEVEL: u8 = 13;
/// The lowest FAP level whose initial data includes the queue manager name and heartbeat interval.
const FAP_LEVEL_MIN: u8 = 4;
/// The maximum segment size that both ends announce.
const MAX_TRANSMISSION_SIZE: u32 = 32_748;
/// The size of the headers in a MESSAGE segment.
const SEGMENT_OVERHEAD_BYTES: u32 = (SegmentKind::Tsh.header_length() + Msh::WHOLE + Mqxqh::LENGTH) as u32;

/// The capabilities that a sending end announces.
const SENDER_CAPS: CapFlags1 =
    CapFlags1::MSG_SEQ.union(CapFlags1::CONVERSION_CAPABLE).union(CapFlags1::SPLIT_MESSAGE);
const CAP_1: CapFlags1 = SENDER_CAPS.union(CapFlags1::REQUEST_INITIATION).union(CapFlags1::REQUEST_SECURITY);
/// The supported CapFlags2. Headers are sent in the local storage format, and the receiving end converts
/// them.
const CAP_2: CapFlags2 = CapFlags2::FAST_MESSAGES_REQUIRED.union(CapFlags2::RESPONDER_CONVERSION);
/// The supported CapFlags3. Message properties are not negotiated, because they travel as an MQRFH2 in the
/// data (PROPCTL).
const CAP_3: CapFlags3 = CapFlags3::empty();

/// The settings from one end's channel definition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MessageChannelConfig {
    /// The channel name.
    pub channel: ChannelName,
    /// The local queue manager's name.
    pub qmgr_name: QMgrName,
    /// The local queue manager's identifier.
    pub qmgr_id: Chars<48>,
    /// The product identifier: four letters followed by eight digits.
    pub product_id: Chars<12>,
    /// The local queue manager's character set.
    pub ccsid: Ccsid,
    /// BATCHSZ: the maximum number of messages in a batch. The lower of the two ends' values applies.
    pub batch_messages: u16,
    /// MAXMSGL: the maximum message length in bytes, excluding the transmission header. The lower of the two
    /// ends' values applies.
    pub max_msg_length: u32,
    /// SEQWRAP: the highest sequence number. Both ends must use the same value.
    pub wrap: u32,
    /// HBINT: the heartbeat interval in seconds, or 0 for no heartbeats. The larger of the two ends' values
    /// applies.
    pub heartbeat_s: u32,
    /// NPMSPEED(FAST): whether non-persistent messages are sent outside batches. Both ends must enable it.
    pub fast: bool,
    /// SCYEXIT: whether this end starts a security exchange when it is the calling end.
    pub secures: bool,
}

/// The negotiated parameters of a message channel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NegotiatedChannelParams {
    /// The protocol level.
    pub fap_level: u8,
    /// The maximum number of messages in a batch.
    pub batch_messages: u16,
    /// The maximum segment size in bytes, including the header.
    pub segment_bytes_max: u32,
    /// The maximum message length in bytes, excluding the transmission header.
    pub max_msg_length: u32,
    /// The highest sequence number.
    pub wrap: u32,
    /// The heartbeat interval in seconds, or 0 for no heartbeats.
    pub heartbeat_s: u32,
    /// Whether non-persistent messages are sent outside batches.
    pub fast: bool,
    /// The queue manager at the other end.
    pub partner: Partner,
}

/// The channel partner, as it describes itself in its initial data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Partner {
    /// The peer's queue manager name.
    pub qmgr_name: QMgrName,
    /// The peer's queue manager identifier.
    pub qmgr_id: Chars<48>,
    /// The peer's product and version.
    pub product_id: Chars<12>,
    /// The peer's character set.
    pub ccsid: Ccsid,
    /// The byte order of the peer's integers.
    pub order: ByteOrder,
}

impl Partner {
    pub(crate) fn from_initial_data(id: &InitialData, order: ByteOrder) -> Self {
        Self {
            qmgr_name: id.q_mgr_name,
            qmgr_id: id.q_mgr_id,
            product_id: id.product_id,
            ccsid: id.sender_ccsid(),
            order,
        }
    }
}

impl NegotiatedChannelParams {
    fn from_initial_data(id: &InitialData, partner: Partner) -> Self {
        Self {
            fap_level: id.fap_level,
            batch_messages: id.max_msgs_per_batch,
            segment_bytes_max: id.max_transmission_size,
            max_msg_length: id.max_msg_size,
            wrap: id.seq_wrap_value,
            heartbeat_s: id.heartbeat_interval,
            fast: id.cap_flags_2.contains(CapFlags2::FAST_MESSAGES_REQUIRED),
            partner,
        }
    }
}

/// Builds the calling end's first proposal.
pub(crate) fn build_proposal(terms: &MessageChannelConfig, sends: bool) -> InitialData {
    let mut id = InitialData {
        fap_level: FAP_LEVEL,
        cap_flags_1: if sends { SENDER_CAPS } else { CapFlags1::REQUEST_INITIATION },
        cap_flags_2: local_cap_flags_2(terms),
        max_msgs_per_batch: terms.batch_messages,
        max_transmission_size: MAX_TRANSMISSION_SIZE,
        max_msg_size: terms.max_msg_length,
        seq_wrap_value: terms.wrap,
        heartbeat_interval: terms.heartbeat_s,
        efl_length: EFL_LENGTH,
        ..InitialData::default()
    };
    id.cap_flags_1.set(CapFlags1::REQUEST_SECURITY, terms.secures);
    set_identity(&mut id, terms);
    id
}

/// The number of bytes that follow the `efl_length` field in full-length initial data.
const EFL_LENGTH: u16 = (InitialData::WHOLE - 102) as u16;

/// Builds the responder's reply, which has the proposal's length and the values that this end accepts. If any
/// value differs, the peer must resend its proposal with the new values.
pub(crate) fn build_response(
    proposal: &InitialData,
    terms: &MessageChannelConfig,
) -> Result<InitialData, MessageError> {
    check_compatible(proposal, terms)?;
    let mut cap_2 = local_cap_flags_2(terms);
    if proposal.cap_flags_1.contains(CapFlags1::REQUEST_INITIATION) && !is_gateway(proposal, terms) {
        cap_2 -= CapFlags2::FAST_MESSAGES_REQUIRED;
    }
    let mut response = InitialData {
        fap_level: proposal.fap_level.min(FAP_LEVEL),
        max_msgs_per_batch: negotiate_batch_size(proposal.max_msgs_per_batch, terms.batch_messages),
        max_transmission_size: proposal.max_transmission_size.min(MAX_TRANSMISSION_SIZE),
        max_msg_size: effective_max_msg_size(proposal, proposal.max_msg_size.min(terms.max_msg_length)),
        heartbeat_interval: negotiate_heartbeat(proposal.heartbeat_interval, terms.heartbeat_s),
        cap_flags_1: proposal.cap_flags_1 & CAP_1,
        ecap_flags_1: proposal.cap_flags_1 - CAP_1,
        cap_flags_2: proposal.cap_flags_2 & cap_2,
        ecap_flags_2: proposal.cap_flags_2 - cap_2,
        cap_flags_3: proposal.cap_flags_3 & CAP_3,
        ecap_flags_3: proposal.cap_flags_3 - CAP_3,
        conv_per_socket: 0,
        efl_length: 0,
        ..proposal.clone()
    };
    let mut changed = ErrFlags1::empty();
    changed.set(ErrFlags1::FAP_LEVEL, response.fap_level != proposal.fap_level);
    changed.set(ErrFlags1::MAX_MSG_PER_BATCH, response.max_msgs_per_batch != proposal.max_msgs_per_batch);
    changed.set(
        ErrFlags1::MAX_TRANSMISSION_SIZE,
        response.max_transmission_size != proposal.max_transmission_size,
    );
    changed.set(ErrFlags1::MAX_MSG_SIZE, response.max_msg_size != proposal.max_msg_size);
    changed.set(ErrFlags1::HEARTBEAT_INTERVAL, response.heartbeat_interval != proposal.heartbeat_interval);
    response.err_flags_1 = changed;
    response.err_flags_2 = refuse_compression(&mut response);
    set_identity(&mut response, terms);
    Ok(response)
}

/// Returns `true` if the response accepts the proposal unchanged.
pub(crate) fn is_accepted(response: &InitialData) -> bool {
    response.err_flags_1.is_empty()
        && response.err_flags_2.is_empty()
        && response.ecap_flags_1.is_empty()
        && response.ecap_flags_2.is_empty()
        && response.ecap_flags_3.is_empty()
}

/// Merges the acceptable values of a response into the calling end's proposal.
pub(crate) fn merge_response(
    proposed: &InitialData,
    response: &InitialData,
    terms: &MessageChannelConfig,
) -> Result<InitialData, MessageError> {
    check_compatible(response, terms)?;
    if let Some(remote) = selected_compression(response) {
        return Err(MessageError::Negotiation { what: "compression", ours: 0, theirs: remote.into() });
    }
    let mut cap_flags_2 = proposed.cap_flags_2 & response.cap_flags_2;
    if !proposed.cap_flags_1.contains(CapFlags1::REQUEST_INITIATION) && !is_gateway(response, terms) {
        cap_flags_2 -= CapFlags2::FAST_MESSAGES_REQUIRED;
    }
    let optional = CapFlags1::CONVERSION_CAPABLE | CapFlags1::SPLIT_MESSAGE;
    Ok(InitialData {
        fap_level: proposed.fap_level.min(response.fap_level),
        max_msgs_per_batch: negotiate_batch_size(proposed.max_msgs_per_batch, response.max_msgs_per_batch),
        max_transmission_size: proposed.max_transmission_size.min(response.max_transmission_size),
        max_msg_size: effective_max_msg_size(response, proposed.max_msg_size.min(response.max_msg_size)),
        heartbeat_interval: negotiate_heartbeat(proposed.heartbeat_interval, response.heartbeat_interval),
        // The peer does not echo a requester's flags, so remove only those that it explicitly rejected.
        cap_flags_1: proposed.cap_flags_1 - (response.ecap_flags_1 & optional),
        cap_flags_2,
        ..proposed.clone()
    })
}

/// Returns the parameters in the initial data that both ends have accepted.
pub(crate) fn negotiated_terms(id: &InitialData, partner: Partner) -> NegotiatedChannelParams {
    NegotiatedChannelParams::from_initial_data(id, partner)
}

/// Returns `true` if the peer is this product, which sends no process id. Fast messages are sent only to such
/// peers. It is unknown how IBM MQ numbers them, and an incorrect number would stop the channel at the next
/// persistent message.
fn is_gateway(remote: &InitialData, terms: &MessageChannelConfig) -> bool {
    remote.product_id == terms.product_id && remote.process_id == 0
}

/// Checks the values that cannot be negotiated by taking the lower one.
fn check_compatible(remote: &InitialData, terms: &MessageChannelConfig) -> Result<(), MessageError> {
    let refuse = |attribute, local: u32, remote: u32| {
        Err(MessageError::Negotiation { what: attribute, ours: local.into(), theirs: remote.into() })
    };
    if remote.fap_level < FAP_LEVEL_MIN {
        return refuse("the FAP level", FAP_LEVEL_MIN.into(), remote.fap_level.into());
    }
    if remote.max_transmission_size < SEGMENT_BYTES_MIN {
        return refuse("the maximum segment size", SEGMENT_BYTES_MIN, remote.max_transmission_size);
    }
    if remote.seq_wrap_value != terms.wrap {
        return refuse(WRAP, terms.wrap, remote.seq_wrap_value);
    }
    // A requester sets only REQUEST_INITIATION, so MSG_SEQ is not required of it.
    let requester = remote.cap_flags_1.contains(CapFlags1::REQUEST_INITIATION);
    if !requester && !remote.cap_flags_1.contains(CapFlags1::MSG_SEQ) {
        return refuse("sequence numbers", 1, 0);
    }
    Ok(())
}

/// Limits the message size to one segment if the peer cannot split messages.
fn effective_max_msg_size(remote: &InitialData, max_msg_size: u32) -> u32 {
    let splits = remote.cap_flags_1.intersects(CapFlags1::SPLIT_MESSAGE | CapFlags1::REQUEST_INITIATION);
    if splits {
        return max_msg_size;
    }
    max_msg_size
        .min(remote.max_transmission_size.min(MAX_TRANSMISSION_SIZE).saturating_sub(SEGMENT_OVERHEAD_BYTES))
}

/// Returns the lower batch size. A value of 0 means unspecified.
fn negotiate_batch_size(one: u16, other: u16) -> u16 {
    match (one, other) {
        (0, messages) | (messages, 0) => messages.max(1),
        _ => one.min(other),
    }
}

/// Returns the larger interval, or 0 if either end has disabled heartbeats.
fn negotiate_heartbeat(one: u32, other: u32) -> u32 {
    if one == 0 || other == 0 { 0 } else { one.max(other) }
}

fn local_cap_flags_2(terms: &MessageChannelConfig) -> CapFlags2 {
    if terms.fast { CAP_2 } else { CAP_2 - CapFlags2::FAST_MESSAGES_REQUIRED }
}

/// Fills in the fields that identify this end.
fn set_identity(id: &mut InitialData, terms: &MessageChannelConfig) {
    id.channel_name = terms.channel;
    id.ccsid = u16::try_from(terms.ccsid.0).unwrap_or_default();
    id.q_mgr_name = terms.qmgr_name;
    id.q_mgr_id = terms.qmgr_id;
    id.product_id = terms.product_id;
    (id.process_id, id.thread_id, id.trace_id) = (0, 0, 0);
    // Message channels never send a password.
    id.password_algorithms = [0, 0xFFFF, 0xFFFF, 0xFFFF, 0xFFFF, 0xFFFF, 0xFFFF, 0xFFFF, 0xFFFF, 0xFFFF];
    id.random = [0; 12];
}

#[cfg(test)]
mod tests {
    use super::*;

    fn terms() -> MessageChannelConfig {
        MessageChannelConfig {
            channel: ChannelName::new("QM1.TO.QM2").unwrap(),
            qmgr_name: QMgrName::new("QM1").unwrap(),
            qmgr_id: Chars::truncated("QM1_2026"),
            product_id: Chars::truncated("MQMM09040100"),
            ccsid: Ccsid::LATIN_1,
            batch_messages: 50,
            max_msg_length: 4_194_304,
            wrap: 999_999_999,
            heartbeat_s: 300,
            fast: true,
            secures: false,
        }
    }

    #[test]
    fn negotiates_lower_limits_and_slower_heartbeat() {
        let check =
            |local: MessageChannelConfig, remote: MessageChannelConfig, expected: (u16, u32, u32, bool)| {
                let mut proposal = build_proposal(&local, true);
                let mut rounds = 0;
                let agreed = loop {
                    rounds += 1;
                    let response = build_response(&proposal, &remote).unwrap();
                    let adopted = merge_response(&proposal, &response, &local).unwrap();
                    if is_accepted(&response) {
                        break negotiated_terms(
                            &adopted,
                            Partner::from_initial_data(&response, ByteOrder::Little),
                        );
                    }
                    proposal = adopted;
                };
                assert!(rounds <= 2, "{rounds} rounds");
                let found = (agreed.batch_messages, agreed.max_msg_length, agreed.heartbeat_s, agreed.fast);
                assert_eq!(found, expected);
            };
        let small = MessageChannelConfig {
            batch_messages: 10,
            max_msg_length: 1_000,
            heartbeat_s: 5,
            fast: false,
            ..terms()
        };
        check(terms(), terms(), (50, 4_194_304, 300, true));
        check(terms(), small.clone(), (10, 1_000, 300, false));
        check(small.clone(), terms(), (10, 1_000, 300, false));
        check(terms(), MessageChannelConfig { heartbeat_s: 0, ..small }, (10, 1_000, 0, false));
    }

    #[test]
    fn compression_is_never_negotiated() {
        let proposal = InitialData { msg_comp_list: [2; 16], ..build_proposal(&terms(), true) };
        let response = build_response(&proposal, &terms()).unwrap();
        assert_eq!(
            (is_accepted(&response), response.err_flags_2.bits(), selected_compression(&response)),
            (false, 2, None)
        );
        assert!(merge_response(&build_proposal(&terms(), true), &proposal, &terms()).is_err());
    }

    #[test]
    fn sends_fast_messages_only_to_gateways() {
        let is_fast = |id: InitialData| id.cap_flags_2.contains(CapFlags2::FAST_MESSAGES_REQUIRED);
        for (process_id, fast) in [(0, true), (4321, false)] {
            let partner = |sends| InitialData { process_id, ..build_proposal(&terms(), sends) };
            assert_eq!(
                is_fast(merge_response(&build_proposal(&terms(), true), &partner(true), &terms()).unwrap()),
                fast
            );
            assert_eq!(is_fast(build_response(&partner(false), &terms()).unwrap()), fast);
            assert!(
                is_fast(build_response(&partner(true), &terms()).unwrap()),
                "fast messages are accepted from any peer"
            );
        }
    }

    #[test]
    fn both_ends_reject_seqwrap_mismatch() {
        let other = MessageChannelConfig { wrap: 1_000, ..terms() };
        let refused = MessageError::Negotiation { what: WRAP, ours: 1_000, theirs: 999_999_999 };
        let proposal = build_proposal(&terms(), true);
        assert_eq!(build_response(&proposal, &other), Err(refused.clone()));
        assert_eq!(merge_response(&build_proposal(&other, true), &proposal, &other), Err(refused));
    }

    #[test]
    fn non_splitting_peer_is_limited_to_one_segment() {
        let mut proposal = build_proposal(&terms(), true);
        proposal.cap_flags_1 = CapFlags1::MSG_SEQ;
        assert_eq!(build_response(&proposal, &terms()).unwrap().max_msg_size, 32_748 - 476);
    }
}
