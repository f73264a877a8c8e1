//! Segment types and control flags.

constants! {
    /// The type of a segment.
    pub struct SegmentType(u8), "" {
        INITIAL_DATA = 0x01, "proposed or accepted parameters when a channel starts";
        RESYNC = 0x02, "the last or in-doubt batch, on message channels";
        RESET = 0x03, "a new sequence number, on message channels";
        MESSAGE = 0x04, "a message, on message channels";
        STATUS = 0x05, "a status code, or an acknowledgement";
        SECURITY = 0x06, "data of a security exit";
        PING = 0x07, "data for the peer to echo";
        USERID = 0x08, "the user identity that the client asserts";
        HEARTBEAT = 0x09, "a heartbeat";
        CONAUTH_INFO = 0x0A, "user and password";
        RENEGOTIATE_DATA = 0x0B, "not observed in practice";
        SOCKET_ACTION = 0x0C, "start and end of conversations on a shared socket";
        ASYNC_MESSAGE = 0x0D, "a message requested by REQUEST_MSGS";
        REQUEST_MSGS = 0x0E, "a request for messages";
        NOTIFICATION = 0x0F, "a state change of a handle or conversation";
        MQCONN = 0x81, "connect";
        MQDISC = 0x82, "disconnect";
        MQOPEN = 0x83, "open";
        MQCLOSE = 0x84, "close";
        MQGET = 0x85, "get";
        MQPUT = 0x86, "put";
        MQPUT1 = 0x87, "open, put, close";
        MQSET = 0x88, "set attributes";
        MQINQ = 0x89, "inquire attributes";
        MQCMIT = 0x8A, "commit";
        MQBACK = 0x8B, "back out";
        SPI = 0x8C, "a verb of the system programming interface";
        MQSTAT = 0x8D, "status of asynchronous puts";
        MQSUB = 0x8E, "subscribe";
        MQSUBRQ = 0x8F, "request retained publications";
        MQCONN_REPLY = 0x91, "reply to connect";
        MQDISC_REPLY = 0x92, "reply to disconnect";
        MQOPEN_REPLY = 0x93, "reply to open";
        MQCLOSE_REPLY = 0x94, "reply to close";
        MQGET_REPLY = 0x95, "reply to get";
        MQPUT_REPLY = 0x96, "reply to put";
        MQPUT1_REPLY = 0x97, "reply to open, put, close";
        MQSET_REPLY = 0x98, "reply to set attributes";
        MQINQ_REPLY = 0x99, "reply to inquire attributes";
        MQCMIT_REPLY = 0x9A, "reply to commit";
        MQBACK_REPLY = 0x9B, "reply to back out";
        SPI_REPLY = 0x9C, "reply to a verb of the system programming interface";
        MQSTAT_REPLY = 0x9D, "reply to status";
        MQSUB_REPLY = 0x9E, "reply to subscribe";
        MQSUBRQ_REPLY = 0x9F, "reply to request retained publications";
        XA_START = 0xA1, "start a branch";
        XA_END = 0xA2, "end a branch";
        XA_OPEN = 0xA3, "open the resource manager";
        XA_CLOSE = 0xA4, "close the resource manager";
        XA_PREPARE = 0xA5, "prepare a branch";
        XA_COMMIT = 0xA6, "commit a branch";
        XA_ROLLBACK = 0xA7, "roll a branch back";
        XA_FORGET = 0xA8, "forget a branch";
        XA_RECOVER = 0xA9, "list prepared branches";
        XA_COMPLETE = 0xAA, "wait for an asynchronous verb";
        XA_START_REPLY = 0xB1, "reply to start a branch";
        XA_END_REPLY = 0xB2, "reply to end a branch";
        XA_OPEN_REPLY = 0xB3, "reply to open the resource manager";
        XA_CLOSE_REPLY = 0xB4, "reply to close the resource manager";
        XA_PREPARE_REPLY = 0xB5, "reply to prepare a branch";
        XA_COMMIT_REPLY = 0xB6, "reply to commit a branch";
        XA_ROLLBACK_REPLY = 0xB7, "reply to roll a branch back";
        XA_FORGET_REPLY = 0xB8, "reply to forget a branch";
        XA_RECOVER_REPLY = 0xB9, "reply to list prepared branches";
        XA_COMPLETE_REPLY = 0xBA, "reply to wait for an asynchronous verb";
    }
}

impl SegmentType {
    /// Returns `true` if the body starts with the API header, as in MQI and SPI calls and their replies.
    pub const fn is_call(self) -> bool {
        matches!(self.0, 0x81..=0x9F)
    }

    /// Returns `true` if this is the reply to a call.
    pub const fn is_reply(self) -> bool {
        matches!(self.0, 0x91..=0x9F | 0xB1..=0xBF)
    }

    /// Returns the reply type for this call, or `None` if this is not a call request.
    pub const fn reply(self) -> Option<Self> {
        match self.0 {
            0x81..=0x8F | 0xA1..=0xAF => Some(Self(self.0 + 0x10)),
            _ => None,
        }
    }
}

flags! {
    /// The first byte of a segment's control flags.
    ControlFlags1(u8) {
        /// The sender requests a confirmation.
        CONFIRM_REQUEST = 0x01;
        /// The proposal was not accepted, or the segment carries an error status.
        ERROR = 0x02;
        /// The sender asks the peer to close the channel.
        REQUEST_CLOSE = 0x04;
        /// The sender is closing the channel.
        CLOSE_CHANNEL = 0x08;
        /// The first segment of a call, reply or message.
        FIRST = 0x10;
        /// The last segment of a call, reply or message.
        LAST = 0x20;
        /// Acknowledges a confirm request, on message channels.
        REQUEST_ACCEPTED = 0x40;
        /// A message in the batch was put to the dead-letter queue.
        DLQ_USED = 0x80;
    }
    /// The second byte of a segment's control flags.
    ControlFlags2(u8) {
        /// Headers are compressed.
        HDRCOMP = 0x01;
        /// Message data is compressed.
        MSGCOMP = 0x02;
        /// A compression header follows.
        CSH = 0x04;
        /// Marks the commit interval, on message channels.
        CMIT_INTERVAL = 0x08;
    }
}
