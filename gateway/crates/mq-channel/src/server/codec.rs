//! Records the wire format of a call, so that the reply can use the same one: MQOPEN or SPI OPEN, the
//! structure versions, and the lengths of LPOO and FOPA. Submodules decode calls, encode replies, and choose
//! reason codes for malformed calls.

mod decode;
mod encode;
mod malformed;
mod options;

use mq_wire::{
    ConnectBody, GetBody, InquireBody, Mqmd, Mqod, Mqpmo, OpenBody, OpenOptions, PutOptions, PutReplyBody,
    Reason, SegmentType, SpiHeader, SpiOpen, SpiQuery, StatBody,
};

use crate::event::CallDetails;
use crate::link::Message;
use crate::negotiate::NegotiatedMqiParams;
use crate::request::Request;

pub(crate) use decode::decode_call;
pub(crate) use encode::failure_reply;
pub(crate) use malformed::{malformed_open_reply, reason_for_decode_error, reject_truncated};

/// The result of decoding a call.
#[expect(clippy::large_enum_variant, reason = "rarely moved, and boxing would allocate on every call")]
#[derive(Debug)]
pub(crate) enum DecodedCall {
    /// A request to pass to the caller. For MQCONN, the credentials are not filled in yet.
    Dispatch(Request, ReplyFormat),
    /// A call that fails with this reason without reaching the caller.
    Refused(ReplyFormat, Reason),
    /// A call that the connection handles itself, with its reply.
    Handled(Message),
    /// SPI NOTIFY, with the id of the connection whose waiting get is interrupted, and the reply.
    Interrupt([u8; 24], Message),
}

/// The details of a call that determine the format of its reply.
#[derive(Debug)]
pub(crate) struct ReplyFormat {
    segment_type: SegmentType,
    handle: i32,
    name: &'static str,
    body: ReplyFormatKind,
    /// Set if the call is an asynchronous put.
    async_put: Option<AsyncPut>,
    details: CallDetails,
}

/// A put whose reply the client does not wait for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AsyncPut {
    /// Whether the put is part of the unit of work.
    pub(crate) in_unit_of_work: bool,
}

/// The structures of a request, without any message data. The reply to a failed call returns them.
#[derive(Debug)]
enum ReplyFormatKind {
    Connect(Box<ConnectBody>),
    Open(Box<OpenBody>),
    SpiOpen(SpiHeader, Box<SpiOpen>),
    SpiQuery(SpiHeader, SpiQuery),
    SpiReserve {
        header: SpiHeader,
        requested: u32,
    },
    SpiPut(SpiHeader, Box<PutReplyBody>),
    Put(Box<PutReplyBody>),
    Put1(Box<Mqod>, Box<PutReplyBody>),
    Get(Box<GetBody>),
    Inquire(InquireBody),
    Stat(Box<StatBody>),
    Close,
    Disconnect,
    /// MQSET, MQCMIT or MQBACK, whose reply has only a completion code and reason.
    Plain,
}

impl ReplyFormat {
    /// Takes the parameters of the call that its request has no field for.
    pub(crate) fn take_details(&mut self) -> CallDetails {
        std::mem::take(&mut self.details)
    }

    pub(crate) fn is_connect(&self) -> bool {
        matches!(self.body, ReplyFormatKind::Connect(_))
    }

    pub(crate) fn is_disconnect(&self) -> bool {
        matches!(self.body, ReplyFormatKind::Disconnect)
    }

    pub(crate) fn is_commit(&self) -> bool {
        self.segment_type == SegmentType::MQCMIT
    }

    pub(crate) fn is_back(&self) -> bool {
        self.segment_type == SegmentType::MQBACK
    }

    pub(crate) fn is_get(&self) -> bool {
        matches!(self.body, ReplyFormatKind::Get(_))
    }

    pub(crate) fn is_stat(&self) -> bool {
        matches!(self.body, ReplyFormatKind::Stat(_))
    }

    /// Returns `Some` if the call is an asynchronous put.
    pub(crate) fn async_put(&self) -> Option<AsyncPut> {
        self.async_put
    }

    /// Returns the target of a put: `Ok` with the descriptor for MQPUT1, or `Err` with the handle for MQPUT.
    pub(crate) fn put_target(&self) -> Result<&Mqod, i32> {
        match &self.body {
            ReplyFormatKind::Put1(od, _) => Ok(od),
            _ => Err(self.handle),
        }
    }

    /// For MQCLOSE, returns the handle that is being closed.
    pub(crate) fn closed_handle(&self) -> Option<i32> {
        matches!(self.body, ReplyFormatKind::Close).then_some(self.handle)
    }

    /// For an open for output, returns the object descriptor.
    pub(crate) fn output_object(&self) -> Option<&Mqod> {
        let (od, options) = match &self.body {
            ReplyFormatKind::Open(body) => (&body.od, body.options),
            ReplyFormatKind::SpiOpen(_, open) => (&open.od, open.lpoo.open_options),
            _ => return None,
        };
        options.contains(OpenOptions::OUTPUT).then_some(od)
    }
}

impl AsyncPut {
    fn from_options(negotiated: &NegotiatedMqiParams, options: PutOptions) -> Option<Self> {
        let is_async = negotiated.spi && options.contains(PutOptions::ASYNC_RESPONSE);
        is_async.then_some(Self { in_unit_of_work: options.contains(PutOptions::SYNCPOINT) })
    }
}

/// Returns the structures of a put, in the form of its reply.
fn put_structures(md: &Mqmd, pmo: &Mqpmo, data_length: usize) -> Box<PutReplyBody> {
    let pmo = Mqpmo { recs_present: 0, ..pmo.clone() };
    Box::new(PutReplyBody { md: md.clone(), pmo, data_length: data_length as u32, ..PutReplyBody::default() })
}
