//! The segments of asynchronous consumption on a shared socket: REQUEST_MSGS, ASYNC_MESSAGE and NOTIFICATION.
//! None has an API header.

use bytes::BytesMut;

use crate::{DecodeError, GetOptions, MatchOptions, Mqmd, MsgToken, QName, Reader, Reason, Writer};

const VERSION: u32 = 1;

flags! {
    /// The known bits of the RequestFlags field in REQUEST_MSGS.
    RequestFlags(u32) {
        /// The request is for a listener that has no buffered message.
        LISTENER_IDLE = 0x01;
        /// The request is for an MQGET, not for a listener.
        GET = 0x08;
        /// A [`MessageSelection`] follows.
        SELECTION = 0x10;
    }
}

/// A REQUEST_MSGS segment, which requests messages for one handle and replaces that handle's previous
/// request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestMessages {
    /// The handle of the open queue.
    pub handle: i32,
    /// The credit in bytes of data and descriptors. 1 requests a single message, and larger values enable
    /// read-ahead.
    pub requested_bytes: u32,
    /// The length of the client's buffer.
    pub max_msg_length: u32,
    /// The get-message options (MQGMO_*).
    pub options: GetOptions,
    /// The wait interval in milliseconds; -1 is unlimited.
    pub wait_interval: i32,
    /// Flags that identify the requester as an MQGET or a listener.
    pub flags: RequestFlags,
    /// The `global_index` of the last message that the client has seen in this conversation.
    pub global_index: u32,
    /// The message selection. If it is `None`, the handle's previous selection applies.
    pub selection: Option<MessageSelection>,
}

/// The fields of MQMD and MQGMO that select a message and control its conversion.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MessageSelection {
    /// The selection's index, which is echoed in the messages delivered for it.
    pub index: u16,
    /// The requested descriptor version, identifiers, character set and encoding.
    pub md: Mqmd,
    /// The match options (MQMO_*).
    pub match_options: MatchOptions,
    /// The token to match with MQMO_MATCH_MSG_TOKEN.
    pub token: MsgToken,
}

impl RequestMessages {
    const TITLE: &str = "REQUEST_MSGS";

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.take(Self::TITLE, "Version", 4)?;
        let handle = reader.field(Self::TITLE, "Handle")?;
        reader.take(Self::TITLE, "ReceivedBytes", 4)?;
        let requested_bytes = reader.field(Self::TITLE, "RequestedBytes")?;
        let max_msg_length = reader.field(Self::TITLE, "MaxMsgLength")?;
        let options = reader.field(Self::TITLE, "Options")?;
        let wait_interval = reader.field(Self::TITLE, "WaitInterval")?;
        reader.take(Self::TITLE, "QueueStatus", 4)?;
        let flags: RequestFlags = reader.field(Self::TITLE, "RequestFlags")?;
        let global_index = reader.field(Self::TITLE, "GlobalMsgIndex")?;
        let selection =
            flags.contains(RequestFlags::SELECTION).then(|| Self::decode_selection(reader)).transpose()?;
        Ok(Self {
            handle,
            requested_bytes,
            max_msg_length,
            options,
            wait_interval,
            flags,
            global_index,
            selection,
        })
    }

    fn decode_selection(reader: &mut Reader<'_>) -> Result<MessageSelection, DecodeError> {
        let index = reader.field(Self::TITLE, "SelectionIndex")?;
        let version: u16 = reader.field(Self::TITLE, "MQMDVersion")?;
        let mut md = Mqmd {
            version: version.clamp(1, 2).into(),
            ccsid: reader.field(Self::TITLE, "CCSID")?,
            encoding: reader.field(Self::TITLE, "Encoding")?,
            msg_seq_number: reader.field(Self::TITLE, "MsgSeqNumber")?,
            offset: reader.field(Self::TITLE, "Offset")?,
            ..Mqmd::default()
        };
        let match_options: MatchOptions = reader.field(Self::TITLE, "MatchOptions")?;
        if match_options.contains(MatchOptions::MSG_ID) {
            md.msg_id = reader.field(Self::TITLE, "MsgId")?;
        }
        if match_options.contains(MatchOptions::CORREL_ID) {
            md.correl_id = reader.field(Self::TITLE, "CorrelId")?;
        }
        if match_options.contains(MatchOptions::GROUP_ID) {
            md.group_id = reader.field(Self::TITLE, "GroupId")?;
        }
        let mut token = MsgToken::default();
        if match_options.contains(MatchOptions::MSG_TOKEN) {
            token = reader.field(Self::TITLE, "MsgToken")?;
        }
        Ok(MessageSelection { index, md, match_options, token })
    }
}

/// An ASYNC_MESSAGE segment without its data. It delivers a message, or reports why a request failed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AsyncMessage {
    /// The handle of the open queue.
    pub handle: i32,
    /// The message's sequence number for this handle, starting at 1.
    pub index: u32,
    /// The message's sequence number in the conversation, starting at 1.
    pub global_index: u32,
    /// The index of the selection that this message is delivered for.
    pub selection_index: u16,
    /// The reason code of the get.
    pub reason: Reason,
    /// The number of data bytes in all segments together.
    pub delivered_length: u32,
    /// The length of the whole message in bytes.
    pub whole_length: u32,
    /// The token with which the client can request this message again.
    pub token: MsgToken,
    /// The resolved queue name.
    pub queue: QName,
    pub md: Mqmd,
}

impl AsyncMessage {
    /// The maximum number of bytes that [`Self::encode`] writes.
    pub const HEAD_BYTES_MAX: usize = 104 + 364;

    /// Appends the header that precedes `data_length` bytes of data in a segment. Only segment 0 describes
    /// the message.
    pub fn encode(&self, segment_index: u16, data_length: u32, writer: &mut Writer<'_>) {
        writer.field(&VERSION);
        writer.field(&self.handle);
        writer.field(&self.index);
        writer.field(&self.global_index);
        writer.field(&data_length);
        writer.field(&segment_index);
        writer.field(&self.selection_index);
        if segment_index > 0 {
            return;
        }
        writer.field(&self.reason);
        writer.field(&self.delivered_length);
        writer.field(&self.whole_length);
        writer.field(&self.token);
        // The status field. Its bits are undocumented, so use the value that IBM MQ 9.1 sends.
        writer.field(&1_u16);
        let (mut name, length) = (BytesMut::new(), self.queue.trimmed().len());
        writer.with_buffer(&mut name).field(&self.queue);
        writer.field(&(length as u8));
        writer.raw(&name[..length]);
        writer.raw(&[0; 3][..(3 + length).next_multiple_of(4) - (3 + length)]);
        self.md.encode(writer);
    }
}

constants! {
    /// The type of a NOTIFICATION.
    pub struct NotificationCode(u32), "" {
        CONN_STATE = 3, "the client starts, suspends or stops its listeners";
        CONN_STATE_REPLY = 4, "reply to CONN_STATE";
        Q_STATE = 5, "the client registers or removes the listener of a handle";
        Q_STATE_REPLY = 6, "reply to Q_STATE";
        TXN_ALLOWED = 8, "the client is ready for a message under syncpoint";
        CHECK_MSG = 11, "the request is complete";
    }
}

/// A NOTIFICATION segment, which reports a state change in asynchronous consumption.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Notification {
    /// The handle of the open queue, or -1 for the conversation.
    pub handle: i32,
    /// The type of notification.
    pub code: NotificationCode,
    /// A value whose meaning depends on `code`.
    pub value: u32,
}

impl Notification {
    const TITLE: &str = "NOTIFICATION";
    /// The value of CONN_STATE that starts the listeners.
    pub const STARTED: u32 = 2;

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.take(Self::TITLE, "Version", 4)?;
        Ok(Self {
            handle: reader.field(Self::TITLE, "Handle")?,
            code: reader.field(Self::TITLE, "Code")?,
            value: reader.field(Self::TITLE, "Value")?,
        })
    }

    pub fn encode(&self, writer: &mut Writer<'_>) {
        writer.field(&VERSION);
        writer.field(&self.handle);
        writer.field(&self.code);
        writer.field(&self.value);
    }
}
