//! SOCKET_ACTION, which starts and ends conversations on a shared socket.

use crate::{DecodeError, Reader, Writer};

constants! {
    /// The operation of a SOCKET_ACTION.
    pub struct SocketActionType(u32), "" {
        START = 1, "the client starts a conversation";
        END = 2, "the client ends a conversation; there is no reply";
        STARTED = 8, "the server's reply to START";
    }
}

const TITLE: &str = "SOCKET_ACTION";

/// An action on a conversation. Unlike in the segment header, the ids use the segment's byte order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SocketAction {
    /// The conversation that the action applies to.
    pub conversation_id: u32,
    pub request_id: u32,
    /// The operation to perform.
    pub action: SocketActionType,
    /// The sender's thread id, for information only.
    pub parm_1: u32,
    /// The sender's trace id, for information only.
    pub parm_2: u32,
}

impl SocketAction {
    /// The encoded length in bytes.
    pub const LENGTH: usize = 20;

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            conversation_id: reader.field(TITLE, "ConversationId")?,
            request_id: reader.field(TITLE, "RequestId")?,
            action: reader.field(TITLE, "Type")?,
            parm_1: reader.field(TITLE, "Parm1")?,
            parm_2: reader.field(TITLE, "Parm2")?,
        })
    }

    pub fn encode(&self, writer: &mut Writer<'_>) {
        writer.field(&self.conversation_id);
        writer.field(&self.request_id);
        writer.field(&self.action);
        writer.field(&self.parm_1);
        writer.field(&self.parm_2);
    }
}
