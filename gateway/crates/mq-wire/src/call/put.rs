//! The request and reply bodies of MQPUT and MQPUT1.

use bytes::Bytes;

use super::open::od_records;
use super::{records_length, take_slice};
use crate::{Coding, DecodeError, Mqmd, Mqod, Mqpmo, Reader, Writer};

const TITLE: &str = "MQPUT";

/// An MQPUT request. The handle is in the API header.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PutBody {
    /// The descriptor as the application set it.
    pub md: Mqmd,
    /// The put-message options.
    pub pmo: Mqpmo,
    /// Put message and response records of a distribution list.
    pub records: Bytes,
    /// The data of the message.
    pub data: Bytes,
}

impl PutBody {
    /// Decodes the request. The data is a slice of `body`.
    pub fn decode(body: &Bytes, coding: Coding) -> Result<Self, DecodeError> {
        Self::decode_next(&mut Reader::new(body, coding), body)
    }

    pub fn encode(&self, writer: &mut Writer<'_>) {
        self.encode_before_data(writer);
        writer.raw(&self.data);
    }

    /// Appends everything except the message data, for callers that send the data without copying it.
    pub fn encode_before_data(&self, writer: &mut Writer<'_>) {
        self.md.encode(writer);
        self.pmo.encode(writer);
        writer.raw(&self.records);
        // The negotiated maximum message length fits in 32 bits.
        writer.field(&u32::try_from(self.data.len()).unwrap_or(u32::MAX));
    }

    fn decode_next(reader: &mut Reader<'_>, body: &Bytes) -> Result<Self, DecodeError> {
        let PutReplyBody { md, pmo, records, data_length } = PutReplyBody::decode_next(reader, body)?;
        let data = take_slice(reader, body, TITLE, "data", data_length as usize)?;
        Ok(Self { md, pmo, records, data })
    }
}

/// An MQPUT reply: the request's structures as updated by the queue manager.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PutReplyBody {
    /// The descriptor with ids and context filled in.
    pub md: Mqmd,
    /// The put-message options, with the resolved names.
    pub pmo: Mqpmo,
    /// Put message and response records of a distribution list.
    pub records: Bytes,
    /// Length of the message, as in the request.
    pub data_length: u32,
}

impl PutReplyBody {
    pub fn decode(body: &Bytes, coding: Coding) -> Result<Self, DecodeError> {
        Self::decode_next(&mut Reader::new(body, coding), body)
    }

    pub fn encode(&self, writer: &mut Writer<'_>) {
        self.md.encode(writer);
        self.pmo.encode(writer);
        writer.raw(&self.records);
        writer.field(&self.data_length);
    }

    fn decode_next(reader: &mut Reader<'_>, body: &Bytes) -> Result<Self, DecodeError> {
        let md = Mqmd::decode(reader)?;
        let pmo = Mqpmo::decode(reader)?;
        let records = pmo_records(reader, body, &pmo)?;
        Ok(Self { md, pmo, records, data_length: reader.field(TITLE, "DataLength")? })
    }
}

/// An MQPUT1 request.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Put1Body {
    /// The destination.
    pub od: Mqod,
    /// Object and response records of a distribution list.
    pub od_records: Bytes,
    /// The message and its put options.
    pub put: PutBody,
}

impl Put1Body {
    /// Decodes the request. The data is a slice of `body`.
    pub fn decode(body: &Bytes, coding: Coding) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(body, coding);
        let od = Mqod::decode(reader)?;
        let od_records = od_records(reader, body, &od)?;
        Ok(Self { od, od_records, put: PutBody::decode_next(reader, body)? })
    }

    pub fn encode(&self, writer: &mut Writer<'_>) {
        self.od.encode(writer);
        writer.raw(&self.od_records);
        self.put.encode(writer);
    }
}

/// An MQPUT1 reply.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Put1ReplyBody {
    /// The object descriptor, with the resolved names.
    pub od: Mqod,
    /// Object and response records of a distribution list.
    pub od_records: Bytes,
    /// The result of the put.
    pub put: PutReplyBody,
}

impl Put1ReplyBody {
    pub fn decode(body: &Bytes, coding: Coding) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(body, coding);
        let od = Mqod::decode(reader)?;
        let od_records = od_records(reader, body, &od)?;
        Ok(Self { od, od_records, put: PutReplyBody::decode_next(reader, body)? })
    }

    pub fn encode(&self, writer: &mut Writer<'_>) {
        self.od.encode(writer);
        writer.raw(&self.od_records);
        self.put.encode(writer);
    }
}

/// Reads the put message records and response records that follow an MQPMO.
fn pmo_records(reader: &mut Reader<'_>, body: &Bytes, pmo: &Mqpmo) -> Result<Bytes, DecodeError> {
    let fields = [(1, 24), (2, 24), (4, 24), (8, 4), (0x10, 32)];
    let record =
        fields.iter().filter(|(bit, _)| pmo.put_msg_rec_fields & bit != 0).map(|(_, length)| length).sum();
    let records = records_length(reader, Mqpmo::TITLE, pmo.recs_present, record, pmo.put_msg_rec_offset)?;
    let responses = records_length(reader, Mqpmo::TITLE, pmo.recs_present, 8, pmo.response_rec_offset)?;
    take_slice(reader, body, Mqpmo::TITLE, "PutMsgRecords", records.saturating_add(responses))
}
