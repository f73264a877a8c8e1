//! The segments of asynchronous consumption on a shared socket: REQUEST_MSGS, ASYNC_MESSAGE and NOTIFICATION. None has an API header.

use bytes::BytesMut;

use crate::{DecodeError, GetOptions, MatchOptions, Mqmd, MsgToken, QName, Reader, Reason, Writer};

const VERSION: u32 = 1;

flags! {
    /// The RequestFlags of a REQUEST_MSGS, as far as they are understood.
    RequestFlags(u32) {
        /// The request is for a listener that has no buffered message.
        LISTENER_IDLE = 0x01;
        /// The request is for an MQGET, not for a listener.
        GET = 0x08;
        /// A selection follows.
        SELECTION = 0x10;
    }
}

/// REQUEST_MSGS: asks for messages of one handle, and replaces that handle's previous request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestMessages {
    /// The open queue.
    pub handle: i32,
    /// The credit in bytes of data and descriptors. 1 asks for one message, more for read-ahead.
    pub requested_bytes: u32,
    /// The buffer length.
    pub max_msg_length: u32,
    /// MQGMO_*.
    pub options: GetOptions,
    /// Milliseconds; -1 is unlimited.
    pub wait_interval: i32,
    /// Who asks.
    pub flags: RequestFlags,
    /// The number of the conversation's last message that the client has seen.
    pub global_index: u32,
    /// Which messages are wanted. Without it, the handle's previous selection applies.
    pub selection: Option<MessageSelection>,
}

/// The parts of MQMD and MQGMO that select a message and say how to convert it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MessageSelection {
    /// Repeated in the messages that answer this selection.
    pub index: u16,
    /// The version, identifiers, character set and encoding that are wanted.
    pub md: Mqmd,
    /// MQMO_*.
    pub match_options: MatchOptions,
    /// For MQMO_MATCH_MSG_TOKEN.
    pub token: MsgToken,
}

impl RequestMessages {
    const TITLE: &str = "REQUEST_MSGS";

    /// Reads it.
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

/// ASYNC_MESSAGE without its data: a message, or the reason why a request failed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AsyncMessage {
    /// The open queue.
    pub handle: i32,
    /// Counts the messages of the handle, from 1.
    pub index: u32,
    /// Counts the messages of the conversation, from 1.
    pub global_index: u32,
    /// The selection that it answers.
    pub selection_index: u16,
    /// The reason code of the get.
    pub reason: Reason,
    /// Bytes of data in all segments.
    pub delivered_length: u32,
    /// Bytes of the whole message.
    pub whole_length: u32,
    /// Lets the client ask for this message again.
    pub token: MsgToken,
    /// The resolved queue name.
    pub queue: QName,
    /// The descriptor.
    pub md: Mqmd,
}

impl AsyncMessage {
    /// The most bytes that [`Self::encode`] writes.
    pub const HEAD_BYTES_MAX: usize = 104 + 364;

    /// Appends what precedes `data_length` bytes of data in a segment. Only segment 0 describes the message.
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
        // Status. Its bits are not published; this is what IBM MQ 9.1 sends.
        writer.field(&1_u16);
        let (mut name, length) = (BytesMut::new(), self.queue.trimmed().len());
        writer.beside(&mut name).field(&self.queue);
        writer.field(&(length as u8));
        writer.raw(&name[..length]);
        writer.raw(&[0; 3][..(3 + length).next_multiple_of(4) - (3 + length)]);
        self.md.encode(writer);
    }
}

constants! {
    /// What a NOTIFICATION is about.
    pub struct NotificationCode(u32), "" {
        CONN_STATE = 3, "the client starts, suspends or stops its listeners";
        CONN_STATE_REPLY = 4, "answer to CONN_STATE";
        Q_STATE = 5, "the client registers or removes the listener of a handle";
        Q_STATE_REPLY = 6, "answer to Q_STATE";
        TXN_ALLOWED = 8, "the client is ready for a message under syncpoint";
        CHECK_MSG = 11, "the request is complete";
    }
}

/// NOTIFICATION.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Notification {
    /// The open queue, or -1 for the conversation.
    pub handle: i32,
    /// What it is about.
    pub code: NotificationCode,
    /// Depends on the code.
    pub value: u32,
}

impl Notification {
    const TITLE: &str = "NOTIFICATION";
    /// The value of CONN_STATE that starts the listeners.
    pub const STARTED: u32 = 2;

    /// Reads it.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.take(Self::TITLE, "Version", 4)?;
        Ok(Self {
            handle: reader.field(Self::TITLE, "Handle")?,
            code: reader.field(Self::TITLE, "Code")?,
            value: reader.field(Self::TITLE, "Value")?,
        })
    }

    /// Appends it.
    pub fn encode(&self, writer: &mut Writer<'_>) {
        writer.field(&VERSION);
        writer.field(&self.handle);
        writer.field(&self.code);
        writer.field(&self.value);
    }
}
