//! Segment bodies. This is the only module that maps segment types to the structures they carry.

use bytes::Bytes;

use crate::{
    ApiHeader, Call, ConnAuth, DecodeError, InitialData, Msh, Ping, Reader, Reset, Resync, SegmentHeader,
    SegmentType, SocketAction, Status, UserIdData, Writer,
};

/// The body of a segment, or of a call reassembled from several segments.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Body {
    /// An INITIAL_DATA segment, which negotiates the channel's parameters.
    InitialData(Box<InitialData>),
    /// A USERID segment.
    UserId(Box<UserIdData>),
    /// A CONAUTH_INFO segment, which carries credentials.
    ConnAuth(ConnAuth),
    /// A STATUS segment. `None` is an empty body, which is a plain acknowledgement.
    Status(Option<Status>),
    /// A SOCKET_ACTION segment.
    SocketAction(SocketAction),
    /// A MESSAGE segment: the header, and the part of the message that this segment carries.
    Message(Msh, Bytes),
    /// A RESET segment.
    Reset(Reset),
    /// A RESYNC segment.
    Resync(Resync),
    /// A PING segment.
    Ping(Ping),
    /// An MQI call or its reply.
    Call(ApiHeader, Call),
    /// The raw body of a segment type that this crate does not decode.
    Opaque(Bytes),
}

impl Body {
    /// Decodes the bytes that follow the segment header.
    ///
    /// For a call that spans several segments, pass the first segment's header and the reassembled body.
    /// `fap_level` is the negotiated level, or the proposed level if negotiation has not finished.
    pub fn decode(header: &SegmentHeader, body: &Bytes, fap_level: u8) -> Result<Self, DecodeError> {
        let coding = header.coding();
        let reader = &mut Reader::new(body, coding);
        Ok(match header.segment_type {
            SegmentType::INITIAL_DATA => {
                Self::InitialData(Box::new(InitialData::decode(reader, body.len())?))
            }
            SegmentType::USERID => Self::UserId(Box::new(UserIdData::decode(reader, body.len())?)),
            SegmentType::CONAUTH_INFO => Self::ConnAuth(ConnAuth::decode(reader, fap_level)?),
            SegmentType::STATUS => Self::Status(Status::decode(reader)?),
            SegmentType::SOCKET_ACTION => Self::SocketAction(SocketAction::decode(reader)?),
            SegmentType::MESSAGE => {
                let header = Msh::decode(reader, Msh::WHOLE)?;
                Self::Message(header, body.slice(Msh::WHOLE..))
            }
            SegmentType::RESET => Self::Reset(Reset::decode(reader)?),
            SegmentType::RESYNC => Self::Resync(Resync::decode(reader)?),
            SegmentType::PING => Self::Ping(Ping::decode(reader)?),
            segment_type if segment_type.is_call() => {
                let api = ApiHeader::decode(reader)?;
                Self::Call(api, Call::decode(segment_type, &api, &body.slice(ApiHeader::LENGTH..), coding)?)
            }
            _ => Self::Opaque(body.clone()),
        })
    }

    /// Appends the body, without a segment header.
    pub fn encode(&self, writer: &mut Writer<'_>) {
        match self {
            Self::InitialData(body) => body.encode(writer),
            Self::UserId(body) => body.encode(writer),
            Self::ConnAuth(body) => body.encode(writer),
            Self::Status(None) => {}
            Self::Status(Some(body)) => body.encode(writer),
            Self::SocketAction(body) => body.encode(writer),
            Self::Message(header, part) => {
                header.encode(writer);
                writer.raw(part);
            }
            Self::Reset(body) => body.encode(writer),
            Self::Resync(body) => body.encode(writer),
            Self::Ping(body) => body.encode(writer),
            Self::Call(api, call) => {
                api.encode(writer);
                call.encode(writer);
            }
            Self::Opaque(bytes) => writer.raw(bytes),
        }
    }
}
