//! What the two ends of a message channel agree upon.

use mq_wire::{
    ByteOrder, CapFlags1, CapFlags2, CapFlags3, Ccsid, ChannelName, Chars, ErrFlags1, InitialData, Mqxqh,
    Msh, QMgrName, SegmentKind,
};

use super::error::{MessageError, WRAP};
use crate::link::SEGMENT_BYTES_MIN;
use crate::negotiate::{compression, refuse_compression};

/// The highest level: what the sender in a public capture speaks.
const FAP_LEVEL: u8 = 13;
/// The lowest level that names queue manager and heartbeat.
const FAP_LEVEL_MIN: u8 = 4;
/// What both ends announce.
const MAX_TRANSMISSION_SIZE: u32 = 32_748;
/// What a MESSAGE segment has beside data.
const OVERHEAD: u32 = (SegmentKind::Tsh.header_length() + Msh::WHOLE + Mqxqh::LENGTH) as u32;

/// What a sending end says of itself.
const SENDER: CapFlags1 =
    CapFlags1::MSG_SEQ.union(CapFlags1::CONVERSION_CAPABLE).union(CapFlags1::SPLIT_MESSAGE);
const CAP_1: CapFlags1 = SENDER.union(CapFlags1::REQUEST_INITIATION).union(CapFlags1::REQUEST_SECURITY);
/// Headers are written as they are stored here, and read as whoever sends them stores them.
const CAP_2: CapFlags2 = CapFlags2::FAST_MESSAGES_REQUIRED.union(CapFlags2::RESPONDER_CONVERSION);
/// Without message properties: they come and go as an MQRFH2 in the data (PROPCTL).
const CAP_3: CapFlags3 = CapFlags3::empty();

/// What the definition of a channel says, at one end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MessageTerms {
    /// The channel.
    pub channel: ChannelName,
    /// This queue manager.
    pub qmgr_name: QMgrName,
    /// Its identifier.
    pub qmgr_id: Chars<48>,
    /// Product and version: four letters, eight digits.
    pub product_id: Chars<12>,
    /// Its character set.
    pub ccsid: Ccsid,
    /// BATCHSZ: messages in a batch. The lower value counts.
    pub batch_messages: u16,
    /// MAXMSGL: the longest message in bytes, without its transmission header. The lower value counts.
    pub max_msg_length: u32,
    /// SEQWRAP: the highest sequence number. Both ends must have the same.
    pub wrap: u32,
    /// HBINT: seconds between heartbeats, 0 for none. The larger value counts.
    pub heartbeat_s: u32,
    /// NPMSPEED(FAST): messages that are not persistent are in no batch. Both ends must want it.
    pub fast: bool,
    /// SCYEXIT: whether this end, if it calls, begins a security exchange.
    pub secures: bool,
}

/// What counts once both ends have agreed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgreedTerms {
    /// Level of the protocol.
    pub fap_level: u8,
    /// Messages in a batch.
    pub batch_messages: u16,
    /// Longest segment in bytes, header included.
    pub segment_bytes_max: u32,
    /// The longest message in bytes, without its transmission header.
    pub max_msg_length: u32,
    /// The highest sequence number.
    pub wrap: u32,
    /// Seconds between heartbeats, 0 for none.
    pub heartbeat_s: u32,
    /// Messages that are not persistent are in no batch.
    pub fast: bool,
    /// Who is at the other end.
    pub partner: Partner,
}

/// What a partner says of itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Partner {
    /// Its queue manager.
    pub qmgr_name: QMgrName,
    /// The identifier of that.
    pub qmgr_id: Chars<48>,
    /// Product and version.
    pub product_id: Chars<12>,
    /// Its character set.
    pub ccsid: Ccsid,
    /// Byte order of its integers.
    pub order: ByteOrder,
}

impl Partner {
    pub(crate) fn of(id: &InitialData, order: ByteOrder) -> Self {
        Self {
            qmgr_name: id.q_mgr_name,
            qmgr_id: id.q_mgr_id,
            product_id: id.product_id,
            ccsid: id.sender_ccsid(),
            order,
        }
    }
}

impl AgreedTerms {
    fn of(id: &InitialData, partner: Partner) -> Self {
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

/// What the end that calls proposes.
pub(crate) fn propose(terms: &MessageTerms, sends: bool) -> InitialData {
    let mut id = InitialData {
        fap_level: FAP_LEVEL,
        cap_flags_1: if sends { SENDER } else { CapFlags1::REQUEST_INITIATION },
        cap_flags_2: own_flags(terms),
        max_msgs_per_batch: terms.batch_messages,
        max_transmission_size: MAX_TRANSMISSION_SIZE,
        max_msg_size: terms.max_msg_length,
        seq_wrap_value: terms.wrap,
        heartbeat_interval: terms.heartbeat_s,
        efl_length: EFL_LENGTH,
        ..InitialData::default()
    };
    id.cap_flags_1.set(CapFlags1::REQUEST_SECURITY, terms.secures);
    sign(&mut id, terms);
    id
}

/// Bytes behind that field in a structure of this length.
const EFL_LENGTH: u16 = (InitialData::WHOLE - 102) as u16;

/// What the end that was called answers: as long as the proposal, with the values that it accepts. If they are not all those that
/// were proposed, the proposal has to come again with them.
pub(crate) fn answer(proposal: &InitialData, terms: &MessageTerms) -> Result<InitialData, MessageError> {
    check(proposal, terms)?;
    let mut cap_2 = own_flags(terms);
    if proposal.cap_flags_1.contains(CapFlags1::REQUEST_INITIATION) && !is_gateway(proposal, terms) {
        cap_2 -= CapFlags2::FAST_MESSAGES_REQUIRED;
    }
    let mut answer = InitialData {
        fap_level: proposal.fap_level.min(FAP_LEVEL),
        max_msgs_per_batch: batch(proposal.max_msgs_per_batch, terms.batch_messages),
        max_transmission_size: proposal.max_transmission_size.min(MAX_TRANSMISSION_SIZE),
        max_msg_size: unsplit(proposal, proposal.max_msg_size.min(terms.max_msg_length)),
        heartbeat_interval: heartbeat(proposal.heartbeat_interval, terms.heartbeat_s),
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
    changed.set(ErrFlags1::FAP_LEVEL, answer.fap_level != proposal.fap_level);
    changed.set(ErrFlags1::MAX_MSG_PER_BATCH, answer.max_msgs_per_batch != proposal.max_msgs_per_batch);
    changed.set(
        ErrFlags1::MAX_TRANSMISSION_SIZE,
        answer.max_transmission_size != proposal.max_transmission_size,
    );
    changed.set(ErrFlags1::MAX_MSG_SIZE, answer.max_msg_size != proposal.max_msg_size);
    changed.set(ErrFlags1::HEARTBEAT_INTERVAL, answer.heartbeat_interval != proposal.heartbeat_interval);
    answer.err_flags_1 = changed;
    answer.err_flags_2 = refuse_compression(&mut answer);
    sign(&mut answer, terms);
    Ok(answer)
}

/// Whether an answer takes the proposal as it is.
pub(crate) fn consents(answer: &InitialData) -> bool {
    answer.err_flags_1.is_empty()
        && answer.err_flags_2.is_empty()
        && answer.ecap_flags_1.is_empty()
        && answer.ecap_flags_2.is_empty()
        && answer.ecap_flags_3.is_empty()
}

/// What the end that called makes of an answer: each value that this end can live with is taken over.
pub(crate) fn adopt(
    proposed: &InitialData,
    answer: &InitialData,
    terms: &MessageTerms,
) -> Result<InitialData, MessageError> {
    check(answer, terms)?;
    if let Some(theirs) = compression(answer) {
        return Err(MessageError::Negotiation { what: "compression", ours: 0, theirs: theirs.into() });
    }
    let mut cap_flags_2 = proposed.cap_flags_2 & answer.cap_flags_2;
    if !proposed.cap_flags_1.contains(CapFlags1::REQUEST_INITIATION) && !is_gateway(answer, terms) {
        cap_flags_2 -= CapFlags2::FAST_MESSAGES_REQUIRED;
    }
    let optional = CapFlags1::CONVERSION_CAPABLE | CapFlags1::SPLIT_MESSAGE;
    Ok(InitialData {
        fap_level: proposed.fap_level.min(answer.fap_level),
        max_msgs_per_batch: batch(proposed.max_msgs_per_batch, answer.max_msgs_per_batch),
        max_transmission_size: proposed.max_transmission_size.min(answer.max_transmission_size),
        max_msg_size: unsplit(answer, proposed.max_msg_size.min(answer.max_msg_size)),
        heartbeat_interval: heartbeat(proposed.heartbeat_interval, answer.heartbeat_interval),
        // What a requester says of itself its partner does not repeat.
        cap_flags_1: proposed.cap_flags_1 - (answer.ecap_flags_1 & optional),
        cap_flags_2,
        ..proposed.clone()
    })
}

/// What counts, by the initial data that both ends have accepted.
pub(crate) fn agreed(id: &InitialData, partner: Partner) -> AgreedTerms {
    AgreedTerms::of(id, partner)
}

/// Whether the partner is this product, which sends no process id. Fast messages are sent to no other: how IBM MQ numbers
/// them is not known, and a wrong number would stop the channel at the next persistent message.
fn is_gateway(theirs: &InitialData, terms: &MessageTerms) -> bool {
    theirs.product_id == terms.product_id && theirs.process_id == 0
}

/// What cannot be settled by taking the lower value.
fn check(theirs: &InitialData, terms: &MessageTerms) -> Result<(), MessageError> {
    let refuse = |what, ours: u32, theirs: u32| {
        Err(MessageError::Negotiation { what, ours: ours.into(), theirs: theirs.into() })
    };
    if theirs.fap_level < FAP_LEVEL_MIN {
        return refuse("the FAP level", FAP_LEVEL_MIN.into(), theirs.fap_level.into());
    }
    if theirs.max_transmission_size < SEGMENT_BYTES_MIN {
        return refuse("the maximum segment size", SEGMENT_BYTES_MIN, theirs.max_transmission_size);
    }
    if theirs.seq_wrap_value != terms.wrap {
        return refuse(WRAP, terms.wrap, theirs.seq_wrap_value);
    }
    // A requester says only that it is one.
    let requester = theirs.cap_flags_1.contains(CapFlags1::REQUEST_INITIATION);
    if !requester && !theirs.cap_flags_1.contains(CapFlags1::MSG_SEQ) {
        return refuse("sequence numbers", 1, 0);
    }
    Ok(())
}

/// Messages that may not be split have to fit one segment.
fn unsplit(theirs: &InitialData, max_msg_size: u32) -> u32 {
    let splits = theirs.cap_flags_1.intersects(CapFlags1::SPLIT_MESSAGE | CapFlags1::REQUEST_INITIATION);
    if splits {
        return max_msg_size;
    }
    max_msg_size.min(theirs.max_transmission_size.min(MAX_TRANSMISSION_SIZE).saturating_sub(OVERHEAD))
}

/// The lower one; a partner that says 0 says nothing.
fn batch(one: u16, other: u16) -> u16 {
    match (one, other) {
        (0, messages) | (messages, 0) => messages.max(1),
        _ => one.min(other),
    }
}

/// The larger one; none if one end has none.
fn heartbeat(one: u32, other: u32) -> u32 {
    if one == 0 || other == 0 { 0 } else { one.max(other) }
}

fn own_flags(terms: &MessageTerms) -> CapFlags2 {
    if terms.fast { CAP_2 } else { CAP_2 - CapFlags2::FAST_MESSAGES_REQUIRED }
}

/// What an end says about itself.
fn sign(id: &mut InitialData, terms: &MessageTerms) {
    id.channel_name = terms.channel;
    id.ccsid = u16::try_from(terms.ccsid.0).unwrap_or_default();
    id.q_mgr_name = terms.qmgr_name;
    id.q_mgr_id = terms.qmgr_id;
    id.product_id = terms.product_id;
    (id.process_id, id.thread_id, id.trace_id) = (0, 0, 0);
    // No password is ever sent here.
    id.password_algorithms = [0, 0xFFFF, 0xFFFF, 0xFFFF, 0xFFFF, 0xFFFF, 0xFFFF, 0xFFFF, 0xFFFF, 0xFFFF];
    id.random = [0; 12];
}

#[cfg(test)]
mod tests {
    use super::*;

    fn terms() -> MessageTerms {
        MessageTerms {
            channel: ChannelName::new("QM1.TO.QM2").unwrap(),
            qmgr_name: QMgrName::new("QM1").unwrap(),
            qmgr_id: Chars::cut("QM1_2026"),
            product_id: Chars::cut("MQMM09040100"),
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
    fn the_lower_value_counts_and_the_slower_heartbeat() {
        let check = |ours: MessageTerms, theirs: MessageTerms, expected: (u16, u32, u32, bool)| {
            let mut proposal = propose(&ours, true);
            let mut rounds = 0;
            let agreed = loop {
                rounds += 1;
                let answer = answer(&proposal, &theirs).unwrap();
                let adopted = adopt(&proposal, &answer, &ours).unwrap();
                if consents(&answer) {
                    break agreed(&adopted, Partner::of(&answer, ByteOrder::Little));
                }
                proposal = adopted;
            };
            assert!(rounds <= 2, "{rounds} rounds");
            let found = (agreed.batch_messages, agreed.max_msg_length, agreed.heartbeat_s, agreed.fast);
            assert_eq!(found, expected);
        };
        let small = MessageTerms {
            batch_messages: 10,
            max_msg_length: 1_000,
            heartbeat_s: 5,
            fast: false,
            ..terms()
        };
        check(terms(), terms(), (50, 4_194_304, 300, true));
        check(terms(), small.clone(), (10, 1_000, 300, false));
        check(small.clone(), terms(), (10, 1_000, 300, false));
        check(terms(), MessageTerms { heartbeat_s: 0, ..small }, (10, 1_000, 0, false));
    }

    #[test]
    fn compression_is_never_agreed() {
        let proposal = InitialData { msg_comp_list: [2; 16], ..propose(&terms(), true) };
        let answer = answer(&proposal, &terms()).unwrap();
        assert_eq!((consents(&answer), answer.err_flags_2.bits(), compression(&answer)), (false, 2, None));
        assert!(adopt(&propose(&terms(), true), &proposal, &terms()).is_err());
    }

    #[test]
    fn fast_messages_are_sent_only_to_another_gateway() {
        let is_fast = |id: InitialData| id.cap_flags_2.contains(CapFlags2::FAST_MESSAGES_REQUIRED);
        for (process_id, fast) in [(0, true), (4321, false)] {
            let partner = |sends| InitialData { process_id, ..propose(&terms(), sends) };
            assert_eq!(is_fast(adopt(&propose(&terms(), true), &partner(true), &terms()).unwrap()), fast);
            assert_eq!(is_fast(answer(&partner(false), &terms()).unwrap()), fast);
            assert!(is_fast(answer(&partner(true), &terms()).unwrap()), "they are received from anybody");
        }
    }

    #[test]
    fn another_wrap_is_refused_by_either_end() {
        let other = MessageTerms { wrap: 1_000, ..terms() };
        let refused = MessageError::Negotiation { what: WRAP, ours: 1_000, theirs: 999_999_999 };
        let proposal = propose(&terms(), true);
        assert_eq!(answer(&proposal, &other), Err(refused.clone()));
        assert_eq!(adopt(&propose(&other, true), &proposal, &other), Err(refused));
    }

    #[test]
    fn who_cannot_split_takes_what_fits_a_segment() {
        let mut proposal = propose(&terms(), true);
        proposal.cap_flags_1 = CapFlags1::MSG_SEQ;
        assert_eq!(answer(&proposal, &terms()).unwrap().max_msg_size, 32_748 - 476);
    }
}
