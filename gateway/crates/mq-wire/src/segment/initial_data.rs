//! ID, the initial data that both ends exchange when a channel starts.

use crate::{Ccsid, ChannelName, Chars, QMgrName};

sized_struct! {
    /// The channel parameters that one side proposes or accepts. Lengths of 44, 102, 104, 128, 160, 208 and
    /// 240 bytes have been observed.
    pub struct InitialData, "ID", id b"ID  ", least 44, whole 240 {
        /// The protocol level. The lower of the two sides' levels is used.
        fap_level: u8 = 0,
        /// The first byte of the sender's capabilities.
        cap_flags_1: CapFlags1 = CapFlags1::empty(),
        /// The peer's `cap_flags_1` that the sender rejects.
        ecap_flags_1: CapFlags1 = CapFlags1::empty(),
        /// The first byte of flags for the peer's values that the sender rejects.
        err_flags_1: ErrFlags1 = ErrFlags1::empty(),
        /// Reserved; zero.
        reserved: [u8; 2] = [0; 2],
        /// The maximum number of messages in a batch, on message channels.
        max_msgs_per_batch: u16 = 0,
        /// The maximum segment length, including the header.
        max_transmission_size: u32 = 0,
        /// The maximum message length.
        max_msg_size: u32 = 0,
        /// The highest sequence number before it wraps to 1, on message channels.
        seq_wrap_value: u32 = 0,
        channel_name: ChannelName = ChannelName::BLANK,
        /// The second byte of the sender's capabilities.
        cap_flags_2: CapFlags2 = CapFlags2::empty(),
        /// The peer's `cap_flags_2` that the sender rejects.
        ecap_flags_2: CapFlags2 = CapFlags2::empty(),
        /// The sender's character set.
        ccsid: u16 = 0,
        /// The name of the requested queue manager, or of the responding one.
        q_mgr_name: QMgrName = QMgrName::BLANK,
        /// The heartbeat interval in seconds; 0 disables heartbeats.
        heartbeat_interval: u32 = 0,
        /// An unreliable length field. A responder sends 0.
        efl_length: u16 = 0,
        /// The second byte of flags for the peer's values that the sender rejects.
        err_flags_2: ErrFlags2 = ErrFlags2::empty(),
        /// Reserved; zero.
        reserved_1: u8 = 0,
        /// Header compression methods in order of preference; 0xFF marks an unused entry.
        hdr_comp_list: [u8; 2] = [0, 0xFF],
        /// Message compression methods in order of preference; 0xFF marks an unused entry.
        msg_comp_list: [u8; 16] = NO_COMPRESSION,
        /// Reserved; zero.
        reserved_2: [u8; 2] = [0; 2],
        /// The number of bytes after which the TLS keys are renewed; 0 is never.
        ssl_key_reset: u32 = 0,
        /// The maximum number of conversations that share the socket; 0 disables sharing.
        conv_per_socket: i32 = 0,
        /// The third byte of the sender's capabilities.
        cap_flags_3: CapFlags3 = CapFlags3::empty(),
        /// The peer's `cap_flags_3` that the sender rejects.
        ecap_flags_3: CapFlags3 = CapFlags3::empty(),
        /// Reserved; zero.
        reserved_3: [u8; 2] = [0; 2],
        /// The sender's process id, for information only.
        process_id: u32 = 0,
        /// The sender's thread id, for information only.
        thread_id: u32 = 0,
        /// The sender's trace id, for information only.
        trace_id: u32 = 0,
        /// The product as four letters, followed by its version as eight digits.
        product_id: Chars<12> = Chars::BLANK,
        /// Identifier of the queue manager.
        q_mgr_id: Chars<48> = Chars::BLANK,
        /// Password protection algorithms in order of preference; 0xFFFF marks an unused entry.
        password_algorithms: [u16; 10] = [0xFFFF; 10],
        /// Random bytes used for password protection.
        random: [u8; 12] = [0; 12],
    }
}

const NO_COMPRESSION: [u8; 16] = {
    let mut list = [0xFF; 16];
    list[0] = 0;
    list
};

impl InitialData {
    /// Returns the sender's character set.
    pub const fn sender_ccsid(&self) -> Ccsid {
        Ccsid(self.ccsid as i32)
    }
}

flags! {
    /// The first byte of capability flags. A client initially sends 0x26, a sender channel 0x07, and a
    /// requester channel 0x08.
    CapFlags1(u8) {
        /// Messages have sequence numbers.
        MSG_SEQ = 0x01;
        /// The sender can convert data.
        CONVERSION_CAPABLE = 0x02;
        /// A message may span segments.
        SPLIT_MESSAGE = 0x04;
        /// The sender is a requester channel, so the peer must send the messages.
        REQUEST_INITIATION = 0x08;
        /// A security exchange is requested.
        REQUEST_SECURITY = 0x10;
        /// The channel is an MQI channel.
        MQREQUEST = 0x20;
        /// Security on server-connection channels.
        SVRCONN_SECURITY = 0x40;
        /// The meaning of this flag is undocumented.
        RUNTIME = 0x80;
    }
    /// The second byte of capability flags.
    CapFlags2(u8) {
        /// Distribution lists are supported.
        DIST_LIST_CAPABLE = 0x01;
        /// Non-persistent messages are sent outside batches.
        FAST_MESSAGES_REQUIRED = 0x02;
        /// The responder converts data.
        RESPONDER_CONVERSION = 0x04;
        /// Dual units of work are supported.
        DUAL_UOW = 0x08;
        /// XA calls are supported.
        XAREQUEST = 0x10;
        /// The meaning of this flag is undocumented.
        XARUNTIME_APP = 0x20;
        /// SPI verbs other than QUERY and OPEN are supported.
        SPIREQUEST = 0x40;
        /// Trace-route messages are supported.
        TRACE_ROUTE_CAPABLE = 0x80;
    }
    /// The third byte of capability flags.
    CapFlags3(u8) {
        /// Message properties are supported.
        MSG_PROP_CAPABLE = 0x01;
        /// Multicast is supported.
        MULTICAST_CAPABLE = 0x02;
        /// Message properties are handled separately.
        MSG_PROP_INT_SEPARATE = 0x04;
        /// MQGET is supported on a shared socket.
        MULTIPLEX_SYNCGET = 0x08;
        /// Password protection is supported.
        PROT_ALGORITHMS = 0x10;
        /// Connection tags can be generated on request.
        GEN_CONNTAG_CAP = 0x20;
    }
    /// The first byte of error flags. Each bit marks a proposed value that was rejected.
    ErrFlags1(u8) {
        /// The character set.
        CCSID = 0x01;
        /// The encoding.
        ENCODING = 0x02;
        /// The maximum segment length.
        MAX_TRANSMISSION_SIZE = 0x04;
        /// The protocol level.
        FAP_LEVEL = 0x08;
        /// The maximum message length.
        MAX_MSG_SIZE = 0x10;
        /// The maximum batch size.
        MAX_MSG_PER_BATCH = 0x20;
        /// The sequence number wrap value.
        SEQ_WRAP_VALUE = 0x40;
        /// The heartbeat interval.
        HEARTBEAT_INTERVAL = 0x80;
    }
    /// The second byte of error flags. Each bit marks a proposed value that was rejected.
    ErrFlags2(u8) {
        /// The header compression methods.
        HDR_COMP_LIST = 0x01;
        /// The message compression methods.
        MSG_COMP_LIST = 0x02;
        /// The TLS key reset interval.
        SSL_RESET = 0x04;
    }
}
